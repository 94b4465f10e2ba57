//! The metrics of the backup process, and their HTTP endpoint.

use super::fences::FenceMonitor;
use crate::format::LastProof;
use crate::limits::{METRICS_CONNECTIONS, METRICS_REQUEST_BYTES, TARGET_RETRY_DELAY};
use crate::{Error, Result};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, Semaphore};
use tokio::time::Instant;

/// How long one connection to the metrics listener may take.
const METRICS_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(crate) struct MetricValue(AtomicI64);

/// The instants that ages are counted from, so that a clock step does not change them. `None` is an unknown age.
#[derive(Clone, Copy, Default)]
struct Moments {
    /// The last moment that can be restored whole, and its revision.
    restorable: Option<(Instant, i64)>,
    newest_full: Option<Instant>,
    /// When the current timeline replaced another one.
    last_break: Option<Instant>,
    last_proof: Option<LastProof>,
}

#[derive(Default)]
pub(crate) struct Metrics {
    moments: Mutex<Moments>,
    pub fences: FenceMonitor,
    pub cluster_revision: MetricValue,
    pub cluster_up: MetricValue,
    pub target_up: MetricValue,
    /// Whether this process has written to the current timeline, and has read its full backup back.
    pub is_read_back: MetricValue,
    pub queued_bytes: MetricValue,
    pub written_bytes: MetricValue,
    pub cluster_errors: MetricValue,
    pub target_errors: MetricValue,
    pub full_backups: MetricValue,
    pub full_backup_errors: MetricValue,
    pub timeline_breaks: MetricValue,
    pub refused_deletions: MetricValue,
    pub proofs: MetricValue,
    pub proof_requested: Notify,
}

impl MetricValue {
    pub(crate) fn set(&self, value: i64) {
        self.0.store(value, Relaxed);
    }

    pub(crate) fn get(&self) -> i64 {
        self.0.load(Relaxed)
    }

    pub(crate) fn add(&self, amount: i64) {
        self.0.fetch_add(amount, Relaxed);
    }
}

impl Metrics {
    fn moments(&self) -> MutexGuard<'_, Moments> {
        self.moments.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn restorable_at(&self) -> Option<Instant> {
        self.moments().restorable.map(|(instant, _)| instant)
    }

    pub(super) fn advance_restorable(&self, instant: Instant, revision: i64) {
        let mut moments = self.moments();
        moments.restorable = moments.restorable.max(Some((instant, revision)));
    }

    /// Sets the last restorable moment, unless an earlier one is known. `None` makes it unknown.
    pub(super) fn limit_restorable(&self, moment: Option<(Instant, i64)>) {
        let mut moments = self.moments();
        moments.restorable = moments.restorable.or(moment).min(moment);
    }

    pub(super) fn set_newest_full(&self, taken: Option<Instant>) {
        self.moments().newest_full = taken;
    }

    pub(super) fn set_last_break(&self, instant: Option<Instant>) {
        self.moments().last_break = instant;
    }

    pub(crate) fn last_proof(&self) -> Option<LastProof> {
        self.moments().last_proof
    }

    pub(super) fn set_last_proof(&self, proof: LastProof) {
        self.moments().last_proof = Some(proof);
    }

    /// Fails with the reason why the backup is not ready.
    pub(super) fn readiness(&self) -> Result<(), &'static str> {
        let conditions = [
            (&self.target_up, "the backup target does not work"),
            (&self.cluster_up, "no member is being followed"),
            (&self.is_read_back, "no full backup has been written and read back yet"),
        ];
        let unmet = conditions.into_iter().find(|(value, _)| value.get() == 0);
        unmet.map_or(Ok(()), |(_, obstacle)| Err(obstacle))
    }

    /// Renders the metrics in the Prometheus text format.
    pub(super) fn render(&self) -> String {
        let Moments {
            restorable,
            newest_full,
            last_break,
            last_proof,
        } = *self.moments();
        let age =
            |since: Option<Instant>| since.map_or("+Inf".into(), |since| since.elapsed().as_secs_f64().to_string());
        let (restorable_at, revision) = (
            self.fences.limit(restorable.map(|moment| moment.0)),
            restorable.map_or(0, |moment| moment.1),
        );
        let passed = last_proof
            .and_then(|proof| proof.passed)
            .map_or(0, |time| time.0 / 1_000_000);
        let flag = |is_set: fn(LastProof) -> bool| u8::from(last_proof.is_some_and(is_set)).to_string();
        #[rustfmt::skip]
        let moments = [
            ("last_proof_timestamp_seconds", passed.to_string(), "When a proof last passed, as a Unix time; or 0."),
            ("proof_failed", flag(|proof| proof.has_failed), "Whether the last proof failed."),
            ("proof_partial", flag(|proof| proof.is_partial), "Whether the last proof lacked the private key."),
            ("age_seconds", age(restorable_at), "Time since the last moment that can be restored whole."),
            ("full_age_seconds", age(newest_full), "Time since the newest full backup."),
            ("break_age_seconds", age(last_break), "Running time since a timeline last ended."),
            ("revision", revision.to_string(), "The revision of the last moment that can be restored whole."),
        ];
        #[rustfmt::skip]
        let values = [
            ("cluster_revision", &self.cluster_revision, "The cluster's revision at the last poll."),
            ("cluster_up", &self.cluster_up, "Whether a member is being followed."),
            ("target_up", &self.target_up, "Whether the last operation on the target succeeded."),
            ("queued_bytes", &self.queued_bytes, "Bytes of segments that wait for the target."),
            ("written_bytes_total", &self.written_bytes, "Bytes of segments and full backups stored."),
            ("cluster_errors_total", &self.cluster_errors, "Failed connections to members."),
            ("target_errors_total", &self.target_errors, "Failed operations on the target."),
            ("full_backups_total", &self.full_backups, "Full backups stored."),
            ("full_backup_errors_total", &self.full_backup_errors, "Failed attempts to read a snapshot."),
            ("timeline_breaks_total", &self.timeline_breaks, "Timelines ended by a compaction or a restore."),
            ("refused_deletions_total", &self.refused_deletions, "Times that the target kept expired objects."),
            ("proofs_total", &self.proofs, "Proofs that have passed or failed."),
        ];
        let values = values.map(|(name, value, help)| (name, value.get().to_string(), help));
        let metrics = moments.into_iter().chain(values).chain([self.fences.metric()]);
        metrics.map(|metric| render_metric("ringd_backup", metric)).collect()
    }
}

/// One metric without labels in the Prometheus text format.
pub(crate) fn render_metric(prefix: &str, (name, value, help): (&str, String, &str)) -> String {
    let kind = if name.ends_with("_total") { "counter" } else { "gauge" };
    let name = format!("{prefix}_{name}");
    format!("# HELP {name} {help}\n# TYPE {name} {kind}\n{name} {value}\n")
}

/// The responses of a process's HTTP endpoint.
pub(crate) struct StatusPages {
    pub metrics: String,
    /// Whether the process is ready, or why not. `None` if it has no such probe.
    pub readiness: Option<Result<(), &'static str>>,
    /// The metrics of a backup, which takes requests for a proof.
    pub backup: Option<Arc<Metrics>>,
}

/// Serves what `render` returns as `/metrics` and `/readyz`, in the background.
pub(crate) async fn serve(
    address: SocketAddr,
    render: impl Fn() -> StatusPages + Clone + Send + 'static,
) -> Result<()> {
    let listener = match TcpListener::bind(address).await {
        // `[::]` is every address of the machine, also of one whose kernel has no IPv6.
        Err(error) if address.ip() == Ipv6Addr::UNSPECIFIED && error.kind() != std::io::ErrorKind::AddrInUse => {
            TcpListener::bind((Ipv4Addr::UNSPECIFIED, address.port())).await
        }
        bound => bound,
    };
    let listener = listener.map_err(|error| Error::Config(format!("failed to listen on {address}: {error}")))?;
    let permits = Arc::new(Semaphore::new(METRICS_CONNECTIONS));
    tokio::spawn(async move {
        while let Ok(permit) = permits.clone().acquire_owned().await {
            let Ok((socket, _)) = listener.accept().await else {
                tokio::time::sleep(TARGET_RETRY_DELAY).await;
                continue;
            };
            let response = tokio::time::timeout(METRICS_TIMEOUT, respond(socket, render.clone()));
            tokio::spawn(async move { (response.await, permit) });
        }
    });
    Ok(())
}

async fn respond(mut socket: TcpStream, render: impl Fn() -> StatusPages) -> std::io::Result<()> {
    let is_local = socket.peer_addr()?.ip().to_canonical().is_loopback();
    let mut lines = BufReader::new((&mut socket).take(METRICS_REQUEST_BYTES)).lines();
    let request = lines.next_line().await?.unwrap_or_default();
    while lines.next_line().await?.is_some_and(|header| !header.is_empty()) {}
    let is_call = |method, path| request.split([' ', '?']).take(2).eq([method, path]);
    let is_for = |path| is_call("GET", path);
    let pages = render();
    let (status, body) = match pages.readiness.filter(|_| is_for("/readyz")) {
        Some(Ok(())) => ("200 OK", "ok\n".to_string()),
        Some(Err(obstacle)) => ("503 Service Unavailable", format!("{obstacle}; see the log\n")),
        None if is_for("/metrics") => ("200 OK", pages.metrics),
        None => match pages.backup.filter(|_| is_call("POST", "/proof")) {
            // A proof reads the whole cluster and target, and this port has no authentication.
            Some(_) if !is_local => (
                "403 Forbidden",
                "request a proof from the loopback address\n".to_string(),
            ),
            Some(backup) => {
                backup.proof_requested.notify_one();
                ("202 Accepted", "a proof follows; see the log\n".to_string())
            }
            None => ("404 Not Found", "no such endpoint; try GET /metrics\n".to_string()),
        },
    };
    let headers = "Content-Type: text/plain; version=0.0.4\r\nConnection: close";
    let response = format!(
        "HTTP/1.1 {status}\r\n{headers}\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    socket.write_all(response.as_bytes()).await
}
