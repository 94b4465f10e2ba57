//! What one client URL reports about its member.
//!
//! A login needs a quorum, and `/metrics` needs no login. So the metrics stand in for the calls that fail.

use super::text::clean;
use futures_util::future::join_all;
use ringctl_online::connect::{Connector, Credentials};
use ringctl_online::failure::Failure;
use ringctl_online::http::Origin;
use ringctl_online::metrics::{ACTIVE_PEERS, Scrape};
use ringctl_online::permissions::is_denied;
use ringctl_online::roles::MemberRaftRoles;
use ringctl_online::tls_check;
use ringd_backup::server_errors::StatusError;
use ringd_client::proto::admin::StandbyStatusRequest;
use ringd_client::proto::{MemberListRequest, RangeRequest, StatusRequest, StatusResponse};
use ringd_client::{Bytes, Client, Code, Error, Reason};
use ringd_keys::printable;
use ringd_state_machine::state::standby::ClusterIdPrefix;
use ringd_state_machine::state_table::MemberState;
use std::time::Duration;
use std::{fmt, io};
use tokio::time::{Instant, timeout_at};

const HEALTH: &str = "/health?exclude=NOSPACE&exclude=CORRUPT";

/// A fact, or why it is unknown.
pub(crate) type Fact<T> = Result<T, Unknown>;

#[derive(Clone)]
pub(crate) struct Unknown {
    pub reason: Option<Reason>,
    /// Whether the server responds, but for another cluster.
    pub is_other_cluster: bool,
    /// Whether the member has stopped serving, because another cluster or lineage serves in its place.
    pub is_contested: bool,
    /// Whether the member's program never shows this, however healthy it is.
    pub is_hidden: bool,
    /// Whether the server responds, but TLS keeps this client out.
    pub is_tls: bool,
    message: String,
}

impl Unknown {
    pub(super) fn new(message: impl Into<String>) -> Unknown {
        Unknown {
            reason: None,
            is_other_cluster: false,
            is_contested: false,
            is_hidden: false,
            is_tls: false,
            message: message.into(),
        }
    }

    pub(super) fn other_cluster(message: String) -> Unknown {
        Unknown {
            is_other_cluster: true,
            ..Unknown::new(message)
        }
    }

    pub(super) fn hidden(message: impl Into<String>) -> Unknown {
        Unknown::new(message).hidden_if(true)
    }

    pub(super) fn hidden_if(self, is_hidden: bool) -> Unknown {
        Unknown { is_hidden, ..self }
    }

    pub(super) fn unreported() -> Unknown {
        Unknown::hidden("only a current ringd reports this")
    }

    /// Names the URL or the member that the cause concerns.
    pub(super) fn at(self, url: &str) -> Unknown {
        Unknown {
            reason: None,
            ..self.after(&clean(url))
        }
    }

    /// Puts words in front of the cause.
    pub(super) fn after(self, words: &str) -> Unknown {
        Unknown {
            message: format!("{words}: {self}"),
            ..self
        }
    }

    pub(super) fn is_denied(&self) -> bool {
        matches!(self.reason, Some(Reason::UserEmpty | Reason::PermissionDenied))
    }
}

impl fmt::Display for Unknown {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.message)
    }
}

impl From<Error> for Unknown {
    fn from(error: Error) -> Unknown {
        let reason = error.reason();
        let message = match (reason, error.status()) {
            (Some(Reason::UserEmpty), _) => "this needs a login, which takes --user and a quorum".to_string(),
            (Some(Reason::PermissionDenied), _) => "this needs the role root".to_string(),
            _ if error.code() == Code::Unimplemented => return Unknown::unreported(),
            (_, Some(status)) => clean(status.message()),
            (_, None) => clean(&error),
        };
        Unknown {
            reason,
            ..Unknown::new(message)
        }
    }
}

impl From<io::Error> for Unknown {
    fn from(error: io::Error) -> Unknown {
        Unknown::new(clean(error))
    }
}

/// Gives up on a request at the deadline.
pub(super) async fn by<T, E: Into<Unknown>>(deadline: Instant, request: impl Future<Output = Result<T, E>>) -> Fact<T> {
    match timeout_at(deadline, request).await {
        Ok(result) => result.map_err(Into::into),
        Err(_) => Err(Unknown::new("no response in time (see --command-timeout)")),
    }
}

/// The clients from which those of the members are made. They share one login.
pub(crate) struct Access {
    pub connector: Connector,
    user: Client,
    anonymous: Client,
    /// Where to look for the metrics of a member whose client URL serves only gRPC.
    metrics_urls: Vec<String>,
    /// Where replicators and continuous backups serve their metrics.
    pub copy_urls: Vec<String>,
    /// The election timeout of the members that do not show theirs.
    pub election_timeout: Option<Duration>,
    /// Whether etcd members may be asked to read their whole store, which disturbs them.
    pub scans_etcd: bool,
}

/// A client URL that accepts connections.
pub(crate) struct Contact {
    pub url: String,
    pub origin: Origin,
    pub client: Client,
    pub metrics: Fact<Scrape>,
}

impl Access {
    pub(super) fn new(connector: Connector, metrics_urls: Vec<String>) -> Result<Access, Failure> {
        let without_login = Connector {
            credentials: Credentials::Anonymous,
            ..connector.clone()
        };
        let user = connector.lazy_client()?.with_timeout(None);
        let anonymous = match connector.credentials {
            Credentials::Anonymous => user.clone(),
            _ => without_login.lazy_client()?.with_timeout(None),
        };
        Ok(Access {
            connector,
            user,
            anonymous,
            metrics_urls,
            copy_urls: Vec::new(),
            election_timeout: None,
            scans_etcd: false,
        })
    }

    pub(super) fn origin(&self, url: &str) -> Origin {
        Origin::of(url, &self.connector)
    }

    /// A client of one URL that does not log in.
    pub(super) fn anonymous_client(&self, url: &str) -> Fact<Client> {
        Ok(self.anonymous.with_endpoint(url)?)
    }

    fn logs_in(&self) -> bool {
        matches!(self.connector.credentials, Credentials::Password { .. })
    }

    pub(super) async fn scrape(&self, origin: &Origin, deadline: Instant) -> Fact<Scrape> {
        let socket = by(deadline, origin.connect(&self.connector)).await?;
        by(deadline, Scrape::fetch(origin, socket)).await
    }

    /// A member's metrics at one of `--metrics-urls`, or else why the first of them does not have them.
    async fn find_metrics(&self, id: u64, deadline: Instant) -> Option<Fact<(Origin, Scrape)>> {
        let scrapes = self.metrics_urls.iter().map(|url| async move {
            let mut origin = self.origin(url);
            let mut scrape = self.scrape(&origin, deadline).await;
            // The TLS flags are for the client port. Metrics are often served without TLS, as by kubeadm.
            if scrape.is_err() && origin.uses_tls && !url.contains("://") {
                origin = origin.with_tls(false);
                scrape = self.scrape(&origin, deadline).await.or(scrape);
            }
            let own = scrape.and_then(|scrape| {
                let is_own = scrape.member_id() == Some(id);
                (is_own.then_some(scrape)).ok_or(Unknown::new("these are another member's"))
            });
            own.map(|scrape| (origin, scrape)).map_err(|cause| cause.at(url))
        });
        join_all(scrapes).await.into_iter().min_by_key(Result::is_err)
    }

    async fn check_tls(&self, url: &str, deadline: Instant) -> Fact<()> {
        // A port that stays silent must leave time for the calls.
        let soon = deadline - deadline.saturating_duration_since(Instant::now()) / 2;
        match tls_check::explain(url, &self.connector.tls, soon).await {
            Some(problem) => Err(Unknown {
                is_tls: true,
                ..Unknown::new(problem)
            }),
            None => Ok(()),
        }
    }

    /// What keeps a member from serving, unless that is only the lack of a leader.
    async fn obstacle(&self, origin: &Origin, deadline: Instant) -> Option<String> {
        let socket = by(deadline, origin.connect(&self.connector)).await.ok()?;
        let response = by(deadline, origin.exchange(socket, HEALTH)).await.ok()?;
        let health: serde_json::Value = serde_json::from_str(&response.body).ok()?;
        let reason = health["reason"].as_str()?;
        (!matches!(reason, "" | "RAFT NO LEADER")).then(|| clean(reason))
    }

    /// Fails at once if the URL refuses the connection or its member has not joined, where the client would retry until
    /// the deadline.
    pub(super) async fn contact(&self, url: &str, deadline: Instant) -> Fact<Contact> {
        let origin = self.origin(url);
        let mut client = self.user.with_endpoint(url)?;
        let connected = match by(deadline, origin.connect(&self.connector)).await {
            Ok(socket) => Ok(by(deadline, Scrape::fetch(&origin, socket)).await),
            Err(cause) => Err(cause),
        };
        if !matches!(connected, Ok(Ok(_))) {
            self.check_tls(url, deadline).await?;
        }
        let metrics = connected?;
        if is_leaderless(&metrics) && metrics.as_ref().is_ok_and(|metrics| metrics.member_id().is_none()) {
            let obstacle = self.obstacle(&origin, deadline).await;
            let cause = obstacle.as_deref().unwrap_or("its /readyz has the cause");
            return Err(Unknown::new(format!("it runs, but has not joined; {cause}")));
        }
        if metrics.as_ref().is_ok_and(is_contested)
            && let Some(obstacle) = self.obstacle(&origin, deadline).await
        {
            return Err(Unknown {
                is_contested: true,
                ..Unknown::new(obstacle)
            });
        }
        // A login there would wait for a leader, and the other members' calls would wait for that login.
        if is_leaderless(&metrics) && self.logs_in() {
            client = self.anonymous_client(url)?;
        }
        Ok(Contact {
            url: clean(url),
            origin,
            client,
            metrics,
        })
    }
}

fn is_contested(metrics: &Scrape) -> bool {
    let letter = MemberState::Contested.letter().to_string();
    metrics.labels("ringd_member_state", "state").contains(&letter)
}

fn is_leaderless(metrics: &Fact<Scrape>) -> bool {
    metrics
        .as_ref()
        .is_ok_and(|metrics| metrics.value("etcd_server_has_leader") == Some(0.0))
}

impl Contact {
    /// A read that needs no permission, and costs the same whatever the store holds.
    pub(super) async fn read(&self, client: &Client, linearizable: bool) -> Result<(), Error> {
        let metrics = self.metrics.iter();
        let mut versions = metrics.flat_map(|metrics| metrics.labels("etcd_server_version", "server_version"));
        if !versions.any(|version| version.starts_with("3.4.")) {
            return client.call(MemberListRequest { linearizable }).await.map(drop);
        }
        // etcd 3.4 always lists its members locally. It checks a range's permission after the quorum's confirmation.
        let range = RangeRequest {
            serializable: !linearizable,
            count_only: true,
            ..RangeRequest::key("\0")
        };
        match client.call(range).await {
            Err(error) if !is_denied(&error) => Err(error),
            _ => Ok(()),
        }
    }

    /// Has a quorum confirm that the member is up to date, by a linearizable read.
    pub(super) async fn confirm(&self, access: &Access, deadline: Instant) -> Fact<()> {
        let client = self.client.with_require_leader(true);
        // A slow login must not look like a lost quorum, and `/health` makes such a read without one.
        let health = async || Ok::<_, Unknown>(self.origin.get(&access.connector, HEALTH).await.is_ok());
        let is_healthy = async { access.logs_in() && by(deadline, health()).await.unwrap_or(false) };
        let obstacle = async {
            if is_leaderless(&self.metrics) {
                access.obstacle(&self.origin, deadline).await
            } else {
                None
            }
        };
        match tokio::join!(by(deadline, self.read(&client, true)), is_healthy, obstacle) {
            (Err(cause), _, Some(message)) => Err(Unknown { message, ..cause }),
            // A refusal proves no quorum. Without one, `/health` does not respond in time.
            (Err(cause), is_healthy, None) if cause.is_denied() && self.metrics.is_ok() => {
                (is_healthy || by(deadline, health()).await?).then_some(()).ok_or(cause)
            }
            (Err(cause), is_healthy, None) if cause.reason.is_some() || !is_healthy => Err(cause),
            _ => Ok(()),
        }
    }

    /// Only root gets these details. The cluster's role is also in the metrics.
    async fn describe_standby(&self, deadline: Instant) -> Vec<String> {
        let response = by(
            deadline,
            self.client
                .with_require_leader(true)
                .call(StandbyStatusRequest::default()),
        )
        .await;
        let response = response.unwrap_or_default();
        let state = response.state.unwrap_or_default();
        let keys = |prefixes: &[Bytes]| match prefixes {
            [] => "all keys".to_string(),
            _ => Vec::from_iter(prefixes.iter().map(|prefix| printable(prefix))).join(", "),
        };
        let source = state.source.iter().map(|source| {
            format!(
                "follows {} of {}, at its revision {}",
                keys(&source.prefixes),
                ClusterIdPrefix::of(source.cluster_id),
                source.revision
            )
        });
        let fences = state.fences.iter().map(|fence| {
            format!(
                "fence for cluster {} on {} since revision {}",
                ClusterIdPrefix::of(fence.destination_id),
                keys(&fence.prefixes),
                fence.revision
            )
        });
        let stale = (response.is_stale).then(|| "STALE: it refuses linearizable reads".to_string());
        source.chain(fences).chain(stale).collect()
    }
}

/// The responses of one member.
pub(crate) struct Probe {
    pub id: u64,
    pub contact: Contact,
    pub status: Fact<StatusResponse>,
    pub confirmation: Fact<()>,
    pub roles: Option<MemberRaftRoles>,
    /// The source of a standby cluster and the fences, in words.
    pub standby: Vec<String>,
}

/// A server that is no member may also have just been added or removed, and then has no leader of its own.
fn non_member(id: u64, has_other_leader: bool) -> Unknown {
    let message = format!("{id:x} responds there, which is not a member");
    if has_other_leader {
        Unknown::other_cluster(format!("{message}, and serves another cluster"))
    } else {
        Unknown::new(message)
    }
}

impl Probe {
    /// Queries a URL, unless its server is none of `members`, which then gets no credentials.
    pub(super) async fn take(access: &Access, url: &str, members: &[u64], deadline: Instant) -> Fact<Probe> {
        let mut contact = access.contact(url, deadline).await?;
        let scraped = contact.metrics.as_ref().ok().map(Scrape::member_id);
        match scraped {
            Some(Some(id)) if !members.contains(&id) => {
                let peers = contact
                    .metrics
                    .iter()
                    .flat_map(|metrics| metrics.ids(ACTIVE_PEERS, "Remote"));
                let is_apart = peers.filter(|peer| members.contains(peer)).count() == 0;
                return Err(non_member(id, is_apart && !is_leaderless(&contact.metrics)));
            }
            Some(None) => return Err(Unknown::new("its metrics name no member")),
            _ => {}
        }
        let (status, confirmation, roles, standby) = tokio::join!(
            by(deadline, contact.client.call(StatusRequest {})),
            contact.confirm(access, deadline),
            timeout_at(deadline, MemberRaftRoles::fetch(&contact.client)),
            contact.describe_standby(deadline),
        );
        let id = match (&status, scraped.flatten()) {
            (Ok(status), _) => status.header.map_or(0, |header| header.member_id),
            (Err(_), Some(id)) => id,
            (Err(cause), None) => return Err(contact.metrics.err().unwrap_or(cause.clone())),
        };
        if !members.contains(&id) {
            let leader = status.map_or(0, |status| status.leader);
            return Err(non_member(id, leader != 0 && !members.contains(&leader)));
        }
        if scraped.is_some_and(|scraped| scraped != Some(id)) {
            contact.metrics = Err(Unknown::new("several members share its URL"));
        }
        if let Err(cause) = &contact.metrics {
            contact.metrics = Err(Unknown::new(format!("{cause} (see --metrics-urls)")));
            match access.find_metrics(id, deadline).await {
                Some(Ok((origin, metrics))) => {
                    contact.origin = origin;
                    contact.metrics = Ok(metrics);
                }
                Some(Err(cause)) => contact.metrics = Err(cause.after("none of --metrics-urls has its metrics")),
                None => {}
            }
        }
        Ok(Probe {
            id,
            contact,
            status,
            confirmation,
            roles: roles.ok().flatten(),
            standby,
        })
    }

    pub(super) fn metrics(&self) -> Fact<&Scrape> {
        self.contact.metrics.as_ref().map_err(Unknown::clone)
    }

    pub(super) fn metric(&self, name: &str) -> Option<f64> {
        self.metrics().ok()?.value(name)
    }

    pub(super) fn labels(&self, name: &str, label: &str) -> Vec<String> {
        self.metrics()
            .map(|metrics| metrics.labels(name, label))
            .unwrap_or_default()
    }

    fn figure(&self, of_status: impl Fn(&StatusResponse) -> f64, metric: &str) -> f64 {
        let figure = self.status.as_ref().ok().map(of_status);
        figure.or(self.metric(metric)).unwrap_or(0.0)
    }

    pub(super) fn is_ringd(&self) -> bool {
        self.roles.is_some() || self.metric("ringd_core_turns_total").is_some()
    }

    /// The program's own version, which an older ringd does not report.
    pub(super) fn version(&self) -> Option<String> {
        match &self.status {
            _ if self.is_ringd() => self.labels("ringd_build_info", "version").pop(),
            Ok(status) => Some(clean(&status.version)),
            Err(_) => self.labels("etcd_server_version", "server_version").pop(),
        }
    }

    /// Whether it reports that it has no connection to a peer.
    pub(super) fn lacks_peer(&self, id: u64) -> bool {
        let metrics = self.metrics();
        metrics.is_ok_and(|metrics| !metrics.ids(ACTIVE_PEERS, "Remote").contains(&id))
    }

    pub(super) fn is_in(&self, state: MemberState) -> bool {
        let letters = self.labels("ringd_member_state", "state");
        letters.contains(&state.letter().to_string())
    }

    /// What it reports against itself, although it may still confirm reads.
    pub(super) fn complaints(&self) -> Vec<String> {
        let stays_a_learner = (self.roles.as_ref()).is_some_and(|roles| roles.is_meant_to_stay_a_learner(self.id));
        let states = MemberState::ALL.iter().filter(|state| match state {
            MemberState::Serving => false,
            MemberState::Newcomer if stays_a_learner => false,
            state => self.is_in(**state),
        });
        let is_stalled = self.metric("ringd_apply_stalled") == Some(1.0);
        let stall = is_stalled.then(|| "apply is stalled".to_string());
        states.map(MemberState::to_string).chain(stall).collect()
    }

    pub(super) fn has_leader(&self) -> bool {
        self.figure(|status| f64::from(status.leader != 0), "etcd_server_has_leader") > 0.0
    }

    pub(super) fn is_leader(&self) -> bool {
        self.figure(|status| f64::from(status.leader == self.id), "etcd_server_is_leader") > 0.0
    }

    pub(super) fn is_learner(&self) -> bool {
        self.figure(|status| f64::from(status.is_learner), "etcd_server_is_learner") > 0.0
    }

    pub(super) fn committed(&self) -> u64 {
        self.figure(
            |status| status.raft_index as f64,
            "etcd_server_proposals_committed_total",
        ) as u64
    }

    pub(super) fn applied(&self) -> u64 {
        self.figure(
            |status| status.raft_applied_index as f64,
            "etcd_server_proposals_applied_total",
        ) as u64
    }

    pub(super) fn size(&self) -> f64 {
        self.figure(|status| status.db_size as f64, "etcd_mvcc_db_total_size_in_bytes")
    }

    /// The early compactions since startup, if one was in the last hour.
    pub(super) fn recent_early_compactions(&self) -> Option<usize> {
        let count = self.metric("ringd_early_compactions_total")? as usize;
        (count > 0 && self.metric("ringd_early_compaction_age_seconds")? < 3600.0).then_some(count)
    }

    /// What the quota counts: ringd's data, or etcd's whole file.
    pub(super) fn quota_used(&self) -> f64 {
        self.metric("ringd_data_bytes").unwrap_or_else(|| self.size())
    }

    pub(super) fn size_in_use(&self) -> f64 {
        self.figure(
            |status| status.db_size_in_use as f64,
            "etcd_mvcc_db_total_size_in_use_in_bytes",
        )
    }

    /// The status of etcd 3.5 has no quota, so the metric comes first.
    pub(super) fn quota(&self) -> Option<f64> {
        let of_status = self.status.as_ref().ok().map(|status| status.db_size_quota as f64);
        self.metric("etcd_server_quota_backend_bytes")
            .or(of_status)
            .filter(|quota| *quota > 0.0)
    }

    /// The text of its status's error of this kind, if it has one.
    pub(super) fn error(&self, kind: StatusError<'_>) -> Option<String> {
        self.errors()
            .into_iter()
            .find(|error| StatusError::parse(error) == kind)
    }

    pub(super) fn errors(&self) -> Vec<String> {
        self.status
            .iter()
            .flat_map(|status| &status.errors)
            .map(clean)
            .collect()
    }
}
