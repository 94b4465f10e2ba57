//! The scratch members of one run.

use super::limits::CALL_TIMEOUT;
use super::process::{POLL_INTERVAL, Process};
use super::scratch::Scratch;
use futures_util::future::try_join_all;
use ringctl_online::http::Origin;
use ringctl_online::metrics::Scrape;
use ringd_client::proto::{RangeRequest, StatusRequest};
use ringd_client::{Client, ClientBuilder};
use serde::Serialize;
use std::cell::RefCell;
use std::error::Error;
use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use tempfile::TempDir;

type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// The snapshot from which the members are restored, in the scratch directory.
pub(super) const START: &str = "start.db";
/// etcd needs minutes to index a large database.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(900);
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Kind {
    Ringd,
    Etcd,
}

impl Kind {
    pub(super) fn name(self) -> &'static str {
        match self {
            Kind::Ringd => "ringd",
            Kind::Etcd => "etcd",
        }
    }
}

/// A server's program.
pub(super) struct Server {
    pub kind: Kind,
    pub version: String,
    pub program: PathBuf,
}

/// The settings that both servers get.
pub(super) struct Settings {
    pub members: usize,
    /// Otherwise the members start empty.
    pub is_restored: bool,
    /// Only ringd has one.
    pub memory_budget: u64,
    pub quota_bytes: u64,
    pub request_bytes: usize,
}

/// Dropping it stops the members, and then removes their data.
pub(super) struct Cluster<'a> {
    processes: RefCell<Vec<Process>>,
    pub endpoints: Vec<String>,
    directory: TempDir,
    scratch: &'a Scratch,
}

impl<'a> Cluster<'a> {
    /// Returns once every member serves reads.
    pub(super) async fn start(server: &Server, settings: &Settings, scratch: &'a Scratch) -> Result<Cluster<'a>> {
        let listeners = (0..2 * settings.members).map(|_| TcpListener::bind((scratch.address, 0)));
        let listeners = listeners.collect::<std::io::Result<Vec<_>>>()?;
        let mut endpoints = Vec::new();
        for listener in &listeners {
            endpoints.push(format!("https://{}", listener.local_addr()?));
        }
        let peers = endpoints.split_off(settings.members);
        let cluster = Cluster {
            processes: RefCell::default(),
            endpoints,
            directory: tempfile::tempdir_in(scratch.path(""))?,
            scratch,
        };
        let members = 0..settings.members;
        let identities = Vec::from_iter(members.clone().map(|member| cluster.identity(member, &peers)));
        if settings.is_restored {
            try_join_all(members.map(|member| cluster.restore(server, member, &identities[member]))).await?;
        }
        drop(listeners);
        for (member, mut flags) in identities.into_iter().enumerate() {
            flags.extend(cluster.flags(member, &peers[member], settings));
            if server.kind == Kind::Ringd {
                flags.push(format!("--memory-budget={}", settings.memory_budget));
            }
            let process = Process::start(&server.program, &flags, cluster.log(member))?;
            cluster.processes.borrow_mut().push(process);
        }
        cluster.await_startup().await?;
        Ok(cluster)
    }

    fn data(&self, member: usize) -> PathBuf {
        self.directory.path().join(member.to_string())
    }

    fn log(&self, member: usize) -> PathBuf {
        self.data(member).with_extension("log")
    }

    /// The flags that a member and its restore share.
    fn identity(&self, member: usize, peers: &[String]) -> Vec<String> {
        let entries = peers
            .iter()
            .enumerate()
            .map(|(member, url)| format!("replay{member}={url}"));
        vec![
            format!("--name=replay{member}"),
            format!("--data-dir={}", self.data(member).display()),
            format!("--initial-cluster={}", Vec::from_iter(entries).join(",")),
            format!("--initial-advertise-peer-urls={}", peers[member]),
        ]
    }

    fn flags(&self, member: usize, peer_url: &str, settings: &Settings) -> Vec<String> {
        let tls = &self.scratch.tls;
        let mut flags = vec![
            format!("--listen-client-urls={}", self.endpoints[member]),
            format!("--advertise-client-urls={}", self.endpoints[member]),
            format!("--listen-peer-urls={peer_url}"),
            format!("--quota-backend-bytes={}", settings.quota_bytes),
            format!("--max-request-bytes={}", settings.request_bytes),
            // No request has more operations than bytes.
            format!("--max-txn-ops={}", settings.request_bytes),
        ];
        if settings.members > 1 {
            // Members that share saturated CPUs would hold an election, which fails writes and so voids the run.
            flags.push("--election-timeout=5000".to_string());
        }
        for side in ["", "peer-"] {
            flags.extend([
                format!("--{side}client-cert-auth"),
                format!("--{side}trusted-ca-file={}", tls.cacert),
                format!("--{side}cert-file={}", tls.cert),
                format!("--{side}key-file={}", tls.key),
            ]);
        }
        flags
    }

    /// Runs ringctl's own commands as processes, which an interruption can stop at once.
    async fn restore(&self, server: &Server, member: usize, identity: &[String]) -> Result<()> {
        let ringctl = std::env::current_exe()?;
        let mut arguments = Vec::from(["snapshot", "restore", "--keep-revisions"].map(str::to_string));
        arguments.push(self.scratch.path(START).display().to_string());
        arguments.push(format!("--value-compression={}", server.kind == Kind::Ringd));
        arguments.extend_from_slice(identity);
        Process::run(&ringctl, &arguments, self.log(member)).await?;
        if server.kind == Kind::Etcd {
            let arguments = [
                "export".to_string(),
                format!("--data-dir={}", self.data(member).display()),
                format!("--etcd-version={}", server.version),
            ];
            Process::run(&ringctl, &arguments, self.log(member)).await?;
            // The export keeps ringd's files, which would count as etcd's disk space.
            for folder in ["member/snap", "member/wal"] {
                fs::remove_dir_all(self.data(member).join(folder).join("saved-1-ringd"))?;
            }
        }
        Ok(())
    }

    async fn await_startup(&self) -> Result<()> {
        let deadline = Instant::now() + STARTUP_TIMEOUT;
        for member in 0..self.endpoints.len() {
            loop {
                self.check_running()?;
                // A new client has no backoff from the earlier attempts.
                let client = self.client(member)?.connect_lazy()?.with_timeout(PROBE_TIMEOUT);
                let Err(error) = client.call(RangeRequest::key("health")).await else {
                    break;
                };
                if Instant::now() > deadline {
                    return Err(format!("a scratch member has not started within {STARTUP_TIMEOUT:?}: {error}").into());
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
        Ok(())
    }

    pub(super) fn check_running(&self) -> std::result::Result<(), String> {
        (self.processes.borrow_mut().iter_mut()).try_for_each(Process::check_running)
    }

    /// Completes once a member has ended, for which a client would wait until its timeout.
    pub(super) async fn ended(&self) {
        while self.check_running().is_ok() {
            tokio::time::sleep(PROBE_TIMEOUT).await;
        }
    }

    pub(super) fn process_ids(&self) -> Vec<u32> {
        self.processes.borrow().iter().map(Process::id).collect()
    }

    /// The options of a client of one member.
    pub(super) fn client(&self, member: usize) -> Result<ClientBuilder> {
        let tls = self.scratch.tls.load().map_err(|failure| failure.message)?;
        let builder = Client::builder([&self.endpoints[member]]).tls(tls.unwrap_or_default());
        // A saturated member can miss a ping, which would turn its slow writes into failed ones.
        let builder = builder.no_keep_alive().dial_timeout(CALL_TIMEOUT);
        Ok(builder.timeout(CALL_TIMEOUT).max_send_bytes(i32::MAX as usize))
    }

    pub(super) async fn scrape(&self, member: usize) -> Option<Scrape> {
        let origin = Origin::of(&self.endpoints[member], &self.scratch.tls);
        let fetch = async { Scrape::fetch(&origin, origin.connect(&self.scratch.tls).await?).await };
        tokio::time::timeout(CALL_TIMEOUT, fetch).await.ok()?.ok()
    }

    /// The space that the largest data directory takes.
    pub(super) fn disk_bytes(&self) -> u64 {
        let sizes = (0..self.endpoints.len()).map(|member| allocated_bytes(&self.data(member)));
        sizes.max().unwrap_or(0)
    }
}

pub(super) async fn is_leader(client: &Client) -> bool {
    let status = client.call(StatusRequest {}).await;
    status.is_ok_and(|status| status.header.is_some_and(|header| header.member_id == status.leader))
}

/// A file that the member removes meanwhile does not count.
fn allocated_bytes(directory: &Path) -> u64 {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let sizes = entries.filter_map(|entry| {
        let found = entry.metadata().ok()?;
        Some(if found.is_dir() {
            allocated_bytes(&entry.path())
        } else {
            found.blocks() * 512
        })
    });
    sizes.sum()
}
