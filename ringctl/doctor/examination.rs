//! Collects all that the checks need. Every step has a deadline, and none needs a quorum to end.

use super::cluster_probe::{ClusterProbe, Member};
use super::handshake::{Certificate, Handshake};
use super::hashes::Hashes;
use super::limits::{HISTORY_QUOTA_SHARE, PREFIX_DEPTH, SAMPLE_INTERVAL_MIN, SAMPLES_MAX, SPACE_TIMEOUT};
use super::ports::Port;
use super::probe::{Access, Fact, Probe, Unknown, by};
use super::restart::RestartReport;
use super::settings::Settings;
use super::text::clean;
use futures_util::future::join_all;
use ringctl_online::connect::read_pem;
use ringctl_online::load::LOAD;
use ringctl_online::metrics::Scrape;
use ringctl_source::{Keyspace, Scan, USAGE};
use ringd_client::proto::{AuthStatusRequest, AuthUserListRequest, AuthenticateRequest};
use ringd_client::{Bytes, Error, Method};
use ringd_proto::ringdpb::{ClientsRequest, ClientsResponse, LoadRequest, LoadResponse, UsageRequest, UsageResponse};
use ringd_state_machine::mvcc::usage::KeyspaceUsageTotals;
use std::time::Duration;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_rustls::rustls::pki_types::{CertificateDer, pem::PemObject};

const CLIENTS: Method = Method::read("/ringdpb.Diagnostics/Clients").local();
const DEFAULT_ELECTION_SECONDS: f64 = 1.0;
/// A member takes up to three seconds to dial its peers, and as long to read its files.
const RESTART_REPORT_TIMEOUT: Duration = Duration::from_secs(7);
/// How often a sync and a quorum's confirmation are timed, so that one outlier is no finding.
const TIMING_ROUNDS: usize = 3;
/// What etcd stores with each key besides its name and value: the revision, the other fields and a page element.
const ETCD_RECORD_OVERHEAD_BYTES: usize = 48;

#[derive(Clone, Copy)]
pub(crate) struct Plan {
    /// How long the metrics are sampled.
    pub duration: Duration,
    /// The timeout of each step.
    pub timeout: Duration,
    /// `None` skips the hashes.
    pub hash_timeout: Option<Duration>,
    pub expiry_warning: Duration,
}

impl Plan {
    fn deadline(&self) -> Instant {
        Instant::now() + self.timeout
    }

    pub(super) fn load_request(&self) -> LoadRequest {
        LoadRequest {
            duration_ms: self.duration.as_millis() as u32,
            depth: PREFIX_DEPTH,
            by_port: false,
        }
    }
}

pub(crate) struct Examination<'a> {
    pub plan: Plan,
    pub cluster_probe: &'a ClusterProbe,
    pub members: Vec<Observation<'a>>,
    /// Whether a call has passed through the log.
    pub commit: Fact<()>,
    pub has_authentication: Fact<bool>,
    /// Whether authentication is enabled, and root can log in with an empty password.
    pub is_root_open: Fact<bool>,
    /// The part of the keys and values that is only history, if that was measured.
    pub history_share: Option<f64>,
    /// The keys with the most history, if that is being compacted early.
    pub most_rewritten: Vec<String>,
    pub hashes: Hashes,
    /// The certificates of `--cert`, and those of the given endpoints if no member was found, each with its place.
    pub certificates: Vec<(String, Certificate)>,
    /// The certificates of `--cacert`.
    pub authorities: Vec<Certificate>,
    /// The metrics of replicators and continuous backups, each with its URL.
    pub copies: Vec<(String, Fact<Scrape>)>,
}

/// What was observed of one member.
pub(crate) struct Observation<'a> {
    pub member: &'a Member,
    pub settings: Settings,
    /// In seconds; the default if it is neither shown nor given.
    pub election_timeout: f64,
    restart: Fact<RestartReport>,
    pub client_port: Port,
    pub peer_port: Port,
    /// The seconds by which a linearizable read is slower than a local one.
    pub confirmation: Fact<f64>,
    pub samples: Vec<Scrape>,
    has_last_sample: bool,
    pub load: Fact<LoadResponse>,
    pub clients: Fact<ClientsResponse>,
    /// How it has failed since the cluster probe, which no longer describes it then.
    pub lapse: Option<Unknown>,
}

impl<'a> Examination<'a> {
    pub(super) async fn run(access: &Access, cluster_probe: &'a ClusterProbe, plan: Plan) -> Examination<'a> {
        let mut members = join_all(
            cluster_probe
                .members
                .iter()
                .map(|member| Observation::begin(access, member, plan)),
        )
        .await;
        join_all(members.iter_mut().map(|member| member.scrape(access, plan.deadline()))).await;
        let ((commit, has_authentication), _) = tokio::join!(
            call_through_log(access, cluster_probe, plan),
            join_all(members.iter_mut().map(|member| member.sample(access, plan))),
        );
        join_all(members.iter_mut().map(|member| member.finish(access, plan))).await;
        let is_root_open = match has_authentication {
            Ok(true) => try_empty_password(access, cluster_probe, plan.deadline()).await,
            _ => Ok(false),
        };
        let most_rewritten = find_most_rewritten(cluster_probe, plan).await.unwrap_or_default();
        let history_share = measure_history(access, cluster_probe, plan).await;
        // Hashing loads the members, so it follows the measurements.
        let hashes = match plan.hash_timeout {
            Some(timeout) => Hashes::fetch(cluster_probe, access.scans_etcd, Instant::now() + timeout).await,
            None => Hashes::default(),
        };
        let own = certificates_in(&access.connector.tls.cert).into_iter();
        let mut certificates = Vec::from_iter(own.map(|certificate| ("--cert".to_string(), certificate)));
        let deadline = plan.deadline();
        for url in access.connector.endpoints.iter().filter(|_| members.is_empty()) {
            let origin = access.origin(url);
            if origin.uses_tls
                && let Ok(seen) = Handshake::observe(&origin, deadline).await
            {
                certificates.extend(seen.chain.into_iter().map(|certificate| (clean(url), certificate)));
            }
        }
        let copies = join_all(
            access
                .copy_urls
                .iter()
                .map(|url| scrape_copy(access, url, plan.deadline())),
        )
        .await;
        let authorities = certificates_in(&access.connector.tls.cacert);
        Examination {
            plan,
            cluster_probe,
            members,
            commit,
            has_authentication,
            is_root_open,
            history_share,
            most_rewritten,
            hashes,
            certificates,
            authorities,
            copies,
        }
    }
}

async fn scrape_copy(access: &Access, url: &str, deadline: Instant) -> (String, Fact<Scrape>) {
    // These processes serve no TLS, whatever the cluster does.
    let scheme = if url.contains("://") { "" } else { "http://" };
    let origin = access.origin(&format!("{scheme}{url}"));
    let scrape = async { Scrape::of_any_program(&origin, origin.connect(&access.connector).await?).await };
    (clean(url), by(deadline, scrape).await)
}

/// The connector has validated the file, if the flag is set.
fn certificates_in(path: &str) -> Vec<Certificate> {
    let pem = read_pem(path.as_ref()).unwrap_or_default();
    CertificateDer::pem_slice_iter(&pem)
        .flatten()
        .filter_map(|der| Certificate::parse(&der))
        .collect()
}

/// Returns whether a read has passed through the log, and whether authentication is enabled. Repeating that read also
/// gives the members of an idle cluster some syncs to measure.
async fn call_through_log(access: &Access, cluster_probe: &ClusterProbe, plan: Plan) -> (Fact<()>, Fact<bool>) {
    let deadline = plan.deadline();
    let mut status = Err(Unknown::new("no member responds"));
    if let Some(best) = cluster_probe.best() {
        for _ in 0..TIMING_ROUNDS {
            status = status.or(authentication_status(access, best, deadline).await);
        }
    }
    match status {
        Ok(Some(is_enabled)) => (Ok(()), Ok(is_enabled)),
        Ok(None) => {
            let cause = Unknown::hidden("etcd 3.4 does not show whether authentication is enabled");
            (Ok(()), Err(cause))
        }
        Err(cause) if cause.is_denied() => (Ok(()), Ok(true)),
        Err(cause) => (Err(cause.clone()), Err(cause)),
    }
}

/// Returns `None` if the response does not tell.
async fn authentication_status(access: &Access, probe: &Probe, deadline: Instant) -> Fact<Option<bool>> {
    let client = probe.contact.client.with_require_leader(true);
    match by(deadline, client.call(AuthStatusRequest {})).await {
        Err(cause) if cause.is_hidden => {}
        status => return status.map(|status| Some(status.enabled)),
    }
    // etcd 3.4 lacks that call. With authentication it lists its users only for root, whom a certificate can name too.
    let client = access.anonymous_client(&probe.contact.url)?.with_require_leader(true);
    let users = by(deadline, client.call(AuthUserListRequest {})).await?.users;
    let may_be_root = !access.connector.tls.cert.is_empty() && users.iter().any(|user| user == "root");
    Ok((!may_be_root).then_some(false))
}

/// No call shows a password's hash, so only a login can tell.
async fn try_empty_password(access: &Access, cluster_probe: &ClusterProbe, deadline: Instant) -> Fact<bool> {
    let best = cluster_probe.best().ok_or(Unknown::new("no member responds"))?;
    let client = access.anonymous_client(&best.contact.url)?.with_require_leader(true);
    let request = AuthenticateRequest {
        name: "root".to_string(),
        password: String::new(),
    };
    let login = async {
        match client.call(request).await {
            Err(Error::Rejected(_)) => Ok(false),
            result => result.map(|_| true),
        }
    };
    by(deadline, login).await
}

/// The keys to which the most bytes were written, if there have been early compactions.
async fn find_most_rewritten(cluster_probe: &ClusterProbe, plan: Plan) -> Option<Vec<String>> {
    let best = cluster_probe.best()?;
    best.recent_early_compactions()?;
    let request = UsageRequest {
        key_limit: 50,
        ..UsageRequest::default()
    };
    let call = best.contact.client.unary::<_, UsageResponse>(USAGE, &request);
    let usage = by(plan.deadline(), call).await.ok()?;
    let mut keys = [usage.most_rewritten, usage.largest].concat();
    keys.retain(|usage| usage.version > 1);
    keys.sort_by_key(|usage| {
        (
            std::cmp::Reverse(usage.size.saturating_mul(usage.version as u64)),
            usage.key.clone(),
        )
    });
    keys.dedup();
    Some(
        keys.iter()
            .take(3)
            .map(|usage| ringd_keys::printable(&usage.key))
            .collect(),
    )
}

/// A member reads its whole index or its values for this, so it is asked only if the history could be a finding.
async fn measure_history(access: &Access, cluster_probe: &ClusterProbe, plan: Plan) -> Option<f64> {
    let best = cluster_probe.best()?;
    let limit = HISTORY_QUOTA_SHARE * best.quota()?;
    if best.size_in_use() < limit || !best.is_ringd() && !access.scans_etcd {
        return None;
    }
    if !best.is_ringd() {
        let measured = timeout(plan.timeout.max(SPACE_TIMEOUT), bound_etcd_history(best, limit)).await;
        return measured.ok()?.map(|bytes| bytes / best.size_in_use());
    }
    let request = UsageRequest::default();
    let call = best.contact.client.unary::<_, UsageResponse>(USAGE, &request);
    let usage = by(plan.deadline(), call).await.ok()?;
    let all = usage.prefixes.first()?;
    Some(all.history_bytes as f64 / (all.live_bytes + all.history_bytes).max(1) as f64)
}

/// etcd's history is the space in use that its live keys leave. They take up to twice their size in its pages, so this
/// returns a bound that is certain to be on the history's side of `limit`, if there is one.
async fn bound_etcd_history(probe: &Probe, limit: f64) -> Option<f64> {
    let keyspace = Keyspace::serializable(&probe.contact.client);
    let mut scan = Scan::new(&keyspace, Bytes::new(), None);
    let mut tally = KeyspaceUsageTotals::new(&UsageRequest::default()).ok()?;
    let mut live = 0.0;
    while scan.position.is_some() {
        let (keys, bytes) = scan.measure(&mut tally).await.ok()?;
        live += (bytes + keys * ETCD_RECORD_OVERHEAD_BYTES) as f64;
        if probe.size_in_use() - live < limit {
            return Some((probe.size_in_use() - live).max(0.0));
        }
    }
    Some(probe.size_in_use() - 2.0 * live).filter(|least| *least >= limit)
}

impl<'a> Observation<'a> {
    async fn begin(access: &Access, member: &'a Member, plan: Plan) -> Observation<'a> {
        let (settings, confirmation) = match &member.probe {
            Ok(probe) => tokio::join!(
                Settings::fetch(access, &probe.contact, plan.deadline()),
                time_confirmation(probe, plan.deadline()),
            ),
            Err(cause) => (Settings::default(), Err(cause.clone())),
        };
        let (client_port, peer_port) = tokio::join!(
            Port::for_clients(access, member, &settings, plan.deadline()),
            Port::for_peers(access, member, &settings, plan.deadline()),
        );
        let load = Err(Unknown::new("it does not respond"));
        let given = access.election_timeout.map(|timeout| timeout.as_secs_f64());
        let election_timeout = (settings.election_timeout().ok().or(given)).unwrap_or(DEFAULT_ELECTION_SECONDS);
        Observation {
            member,
            election_timeout,
            restart: Err(Unknown::new("it does not respond")),
            settings,
            client_port,
            peer_port,
            confirmation,
            samples: Vec::new(),
            has_last_sample: false,
            load,
            clients: Err(Unknown::new("it does not respond")),
            lapse: None,
        }
    }

    pub(super) fn probe(&self) -> Fact<&'a Probe> {
        if let Some(cause) = &self.lapse {
            return Err(cause.clone());
        }
        let member = self.member;
        member
            .probe
            .as_ref()
            .map_err(|_| Unknown::new(format!("it is {}", member.state().name())))
    }

    pub(super) fn restart(&self) -> Fact<&RestartReport> {
        self.probe()?;
        self.restart.as_ref().map_err(Unknown::clone)
    }

    /// The first and the last sample.
    pub(super) fn window(&self) -> Fact<(&Scrape, &Scrape)> {
        self.probe()?.metrics()?;
        match &self.samples[..] {
            [first, .., last] if self.has_last_sample => Ok((first, last)),
            _ => Err(Unknown::new("its /metrics stopped responding")),
        }
    }

    /// Takes the last sample, and makes sure that the member still does what it did for the cluster probe.
    async fn finish(&mut self, access: &Access, plan: Plan) {
        let Ok(probe) = self.probe() else { return };
        let earlier = self.samples.len();
        let confirming = async {
            probe.confirmation.as_ref().ok()?;
            probe.contact.confirm(access, plan.deadline()).await.err()
        };
        let listing = by(plan.deadline(), probe.contact.client.unary(CLIENTS, &ClientsRequest {}));
        let (unconfirmed, clients, ()) = tokio::join!(confirming, listing, self.scrape(access, plan.deadline()));
        self.clients = clients;
        self.lapse = unconfirmed.map(|cause| cause.after("it has failed during the examination"));
        self.has_last_sample = self.samples.len() > earlier;
    }

    async fn scrape(&mut self, access: &Access, deadline: Instant) {
        let Some(probe) = self.probe().ok().filter(|probe| probe.metrics().is_ok()) else {
            return;
        };
        let scrape = access.scrape(&probe.contact.origin, deadline).await.ok();
        self.samples
            .extend(scrape.filter(|scrape| scrape.member_id() == Some(probe.id)));
    }

    /// Measures the load, and takes the samples between the first and the last.
    async fn sample(&mut self, access: &Access, plan: Plan) {
        let Ok(probe) = self.probe() else { return };
        let end = Instant::now() + plan.duration;
        let interval = SAMPLE_INTERVAL_MIN.max(plan.duration / SAMPLES_MAX);
        let scraping = async {
            while Instant::now() + interval * 3 / 2 < end {
                tokio::time::sleep(interval).await;
                self.scrape(access, end).await;
            }
            sleep_until(end).await;
        };
        let request = plan.load_request();
        let measuring = by(
            end + plan.timeout,
            probe.contact.client.unary::<_, LoadResponse>(LOAD, &request),
        );
        let reporting = RestartReport::fetch(access, probe, Instant::now() + plan.timeout.max(RESTART_REPORT_TIMEOUT));
        let (load, restart, ()) = tokio::join!(measuring, reporting, scraping);
        self.restart = restart;
        self.load = load;
    }
}

/// Times the round trips between members as they are now. Their own metric is smoothed over minutes.
async fn time_confirmation(probe: &Probe, deadline: Instant) -> Fact<f64> {
    probe.confirmation.clone()?;
    let mut local = Duration::MAX;
    let mut confirmed = Duration::MAX;
    for round in 0..TIMING_ROUNDS {
        for (linearizable, fastest) in [(false, &mut local), (true, &mut confirmed)] {
            let began = Instant::now();
            match by(deadline, probe.contact.read(&probe.contact.client, linearizable)).await {
                Ok(_) => *fastest = began.elapsed().min(*fastest),
                Err(cause) if round == 0 => return Err(cause),
                Err(_) => {}
            }
        }
    }
    Ok(confirmed.saturating_sub(local).as_secs_f64())
}
