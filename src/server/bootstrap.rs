//! Decides how a member starts: from its WAL, by bootstrapping a new cluster, or by joining an existing one.
//!
//! As in etcd, only a member without a WAL uses the `--initial-cluster*` flags. It fetches the member list from its
//! peers: before bootstrapping, to check that it has not run before; when joining, to learn its own ID.

use super::{ServerError, discovery};
use crate::limits::client::JOIN_TIMEOUT;
use crate::limits::{MEMBER_LIST_BYTES_MAX, MEMBER_LIST_TIMEOUT};
use ringd_api::limits::VERSION_MONITOR_POLL_INTERVAL;
use ringd_config::Config;
use ringd_config::cluster::{Discovery, has_log};
use ringd_config::urls::{Resolve, are_same_member};
use ringd_log_core::consensus::replica::Identity;
use ringd_peers::startup::client::{StartupClient, StartupRequestError};
use ringd_reactor::lookup::dns::Resolver;
use ringd_reactor::lookup::retry_unresolved;
use ringd_state_machine::state::identity::{cluster_id, member_id};
use ringd_state_machine::state::members::{Member, initial_members};
use ringd_state_machine::state::version::{self, MinorVersion};
use std::str::ParseBoolError;
use std::sync::mpsc;
use std::time::{Duration, Instant};

/// Why a member cannot join, whatever the state of the cluster.
pub(super) const NO_OTHER_MEMBER: &str = "--initial-cluster lists no other member";

/// How a member starts. The default is a restart from the WAL.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct MemberBootstrapPlan {
    /// The cluster and member ID, or `None` if they are read from the WAL.
    pub identity: Option<Identity>,
    /// The members of a new cluster, including this one. Empty when joining or restarting.
    pub initial_members: Vec<Member>,
    /// Whether to remove all other members, for `ringctl recover` or `--force-new-cluster`.
    pub forces_new_cluster: bool,
}

/// A peer's response to `/members`.
struct MemberList {
    cluster_id: u64,
    members: Vec<Member>,
}

/// Why a query of one peer has no result.
#[derive(Debug, thiserror::Error)]
enum PeerQueryError {
    #[error(transparent)]
    Request(#[from] StartupRequestError),
    #[error("response has no valid X-Etcd-Cluster-ID header")]
    NoClusterId,
    #[error("invalid member list: {0}")]
    MemberList(serde_json::Error),
    #[error(transparent)]
    Version(serde_json::Error),
    #[error(transparent)]
    Downgrade(ParseBoolError),
}

impl MemberBootstrapPlan {
    /// Inspects the WAL directory and, if it is empty, runs discovery and queries the peers.
    pub(super) fn determine(config: &Config, client: &StartupClient) -> Result<MemberBootstrapPlan, ServerError> {
        if has_log(&config.directories.wal) {
            return Ok(MemberBootstrapPlan::default());
        }
        if !config.bootstrap.initial_cluster.exists {
            config.bootstrap.refuse_empty_flag()?;
        }
        let found = match &config.bootstrap.discovery {
            None => config.clone(),
            Some(discovery) => discovered(config, discovery).map_err(|problem| ServerError::Discovery { problem })?,
        };
        let config = &found;
        if config.bootstrap.initial_cluster.exists {
            return join(config, client);
        }
        if config.bootstrap.discovery.is_none() {
            let cluster = &config.bootstrap.initial_cluster;
            let advertised = &config.member.advertise_peer_urls;
            retry_unresolved(|resolve| cluster.check_addresses(&config.member.name, advertised, resolve))?;
        }
        let initial_members = initial_members(
            &config.bootstrap.initial_cluster.members,
            &config.bootstrap.cluster_token,
        );
        let ids: Vec<u64> = initial_members.iter().map(|member| member.id).collect();
        let identity = Identity {
            cluster_id: cluster_id(&ids),
            member_id: own_id(config),
        };
        if ids.len() > 1 {
            check_not_bootstrapped(config, client, identity.member_id)?;
        }
        Ok(MemberBootstrapPlan {
            identity: Some(identity),
            initial_members,
            forces_new_cluster: false,
        })
    }
}

/// The ID of this member in a new cluster. It is derived from its URLs in `--initial-cluster`, which may be spelled
/// differently from the advertised ones.
fn own_id(config: &Config) -> u64 {
    let named = config.bootstrap.initial_cluster.members.get(&config.member.name);
    member_id(
        named.unwrap_or(&config.member.advertise_peer_urls),
        &config.bootstrap.cluster_token,
    )
}

/// Returns the configuration with the discovered initial cluster.
fn discovered(config: &Config, discovery: &Discovery) -> Result<Config, discovery::DiscoveryError> {
    let mut config = config.clone();
    match discovery {
        Discovery::Srv(records) => {
            config.bootstrap.initial_cluster = discovery::from_srv(&config, records, &Resolver::of_system())?;
        }
        Discovery::DiscoveryService(registry) => {
            config.bootstrap.cluster_token = registry.token.clone();
            let id = own_id(&config);
            config.bootstrap.initial_cluster = discovery::from_registry(&config.member, registry, id)?;
        }
    }
    Ok(config)
}

/// Fails if any reachable peer knows that this member has already run, which means that it has lost its data. After a
/// restore or a replacement, the peer knows it under another ID than the flags give.
fn check_not_bootstrapped(config: &Config, client: &StartupClient, own: u64) -> Result<(), ServerError> {
    for (url, list) in fetch_member_lists(config, client, MEMBER_LIST_TIMEOUT) {
        if let Ok(list) = list {
            let own_urls = &config.member.advertise_peer_urls;
            let has_own_url = |member: &&Member| member.peer_urls.iter().any(|url| own_urls.contains(url));
            let known = list.members.iter().find(has_own_url);
            check_never_ran(&list, &url, known.map_or(own, |member| member.id))?;
        }
    }
    Ok(())
}

/// Fails if the member list shows that this member has run before. Without its data it would have forgotten its votes
/// and the entries that it acknowledged.
///
/// A running member publishes its client URLs through the log, and only its removal clears them: a URL update, a
/// promotion or `--force-new-cluster` does not. A member that never had a log cannot have published them. A name proves
/// nothing, because initial members have one before they run.
///
/// etcd checks this only when bootstrapping. An etcd member that joins without its data keeps running, or exits when
/// the leader refers to entries that it has lost.
fn check_never_ran(list: &MemberList, url: &str, own: u64) -> Result<(), ServerError> {
    let has_run = |member: &Member| member.id == own && !member.client_urls.is_empty();
    if list.members.iter().any(has_run) {
        return Err(ServerError::AlreadyBootstrapped {
            id: own,
            url: url.to_string(),
        });
    }
    Ok(())
}

/// Learns this member's ID from its peers. A lagging peer may not know this member yet, so the first matching member
/// list is used. All lists are checked for an earlier run.
pub(super) fn join(config: &Config, client: &StartupClient) -> Result<MemberBootstrapPlan, ServerError> {
    let mut lists = Vec::new();
    let mut problems = Vec::new();
    for (url, list) in fetch_member_lists(config, client, JOIN_TIMEOUT) {
        match list {
            Ok(list) => lists.push((url, list)),
            Err(problem) => problems.push(format!("{url}: {problem}")),
        }
    }
    let (list, identity) = retry_unresolved(|resolve| {
        let mut refusal = None;
        for (url, list) in &lists {
            match find_identity(config, url, list, resolve) {
                Ok(identity) => return Ok((list, identity)),
                Err(refused) => refusal = refusal.or(Some(refused)),
            }
        }
        let problem = if problems.is_empty() {
            NO_OTHER_MEMBER.to_string()
        } else {
            format!("cannot fetch cluster info from peer urls: {}", problems.join("; "))
        };
        Err(refusal.unwrap_or(ServerError::Join { problem }))
    })?;
    // Member IDs are random enough not to collide across clusters.
    for (url, list) in &lists {
        check_never_ran(list, url, identity.member_id)?;
    }
    check_version(list, client, identity)?;
    Ok(MemberBootstrapPlan {
        identity: Some(identity),
        ..MemberBootstrapPlan::default()
    })
}

/// Finds this member in a member list by its peer URLs. The rest of the list must match `--initial-cluster`.
fn find_identity(config: &Config, url: &str, list: &MemberList, resolve: Resolve<'_>) -> Result<Identity, ServerError> {
    let refused = |problem: String| ServerError::Join {
        problem: format!("{problem} (according to {url}); use the --initial-cluster printed by `etcdctl member add`"),
    };
    let named = &config.bootstrap.initial_cluster.members;
    if list.members.len() != named.len() {
        return Err(refused(format!(
            "the cluster has {} members but --initial-cluster lists {}",
            list.members.len(),
            named.len()
        )));
    }
    // Resolve names only for members whose URLs are spelled differently: another member's name may no longer resolve.
    let matches_literally =
        |member: &Member, urls: &[String]| are_same_member(&member.peer_urls, urls, &mut |_, _| vec![]);
    let is_unmatched = |member: &&Member| !named.values().any(|urls| matches_literally(member, urls));
    let mut own = None;
    for (name, urls) in named {
        let mut unmatched = list.members.iter().filter(is_unmatched);
        let found = list.members.iter().find(|member| matches_literally(member, urls));
        let Some(member) = found.or_else(|| unmatched.find(|member| are_same_member(&member.peer_urls, urls, resolve)))
        else {
            return Err(refused(format!(
                "no member has the peer URLs that --initial-cluster lists for {name}"
            )));
        };
        if *name == config.member.name {
            own = Some(member.id);
        }
    }
    let member_id = own.ok_or_else(|| refused("--initial-cluster does not name this member".to_string()))?;
    Ok(Identity {
        cluster_id: list.cluster_id,
        member_id,
    })
}

/// Fails if the cluster version is incompatible. Members that are down are skipped; one response is enough.
fn check_version(list: &MemberList, client: &StartupClient, own: Identity) -> Result<(), ServerError> {
    let is_decided = |versions: &[String]| versions.iter().any(|version| MinorVersion::parse(version).is_some());
    let (mut versions, mut is_downgrading) = fetch_versions(list, client, own);
    // A new cluster takes requests before its leader has decided the version.
    if !versions.is_empty() && !is_decided(&versions) {
        tracing::info!("waiting for the cluster to decide its version");
        let deadline = Instant::now() + JOIN_TIMEOUT;
        while !is_decided(&versions) && Instant::now() < deadline {
            std::thread::sleep(VERSION_MONITOR_POLL_INTERVAL);
            (versions, is_downgrading) = fetch_versions(list, client, own);
        }
    }
    version::check_join(&versions, is_downgrading).map_err(|problem| ServerError::Join {
        problem: format!("incompatible with current running cluster: {problem}"),
    })
}

/// The cluster versions that the other members report, and whether a downgrade is in progress.
fn fetch_versions(list: &MemberList, client: &StartupClient, own: Identity) -> (Vec<String>, bool) {
    #[derive(serde::Deserialize)]
    struct Version {
        etcdcluster: String,
    }
    let others = list.members.iter().filter(|member| member.id != own.member_id);
    let client = client.clone();
    let query = move |urls: &Vec<String>| {
        let began = Instant::now();
        let version = first_response(urls, |url| {
            let (_, body) = client.get(url, "/version", JOIN_TIMEOUT, MEMBER_LIST_BYTES_MAX)?;
            serde_json::from_slice::<Version>(&body).map_err(PeerQueryError::Version)
        })?;
        // This request needs a quorum, which may depend on the joining member. A slow peer gets more time.
        let timeout = MEMBER_LIST_TIMEOUT + began.elapsed();
        let is_downgrading = first_response(urls, |url| {
            let (_, body) = client.get(url, "/downgrade/enabled", timeout, MEMBER_LIST_BYTES_MAX)?;
            let text = String::from_utf8_lossy(&body);
            text.parse::<bool>().map_err(PeerQueryError::Downgrade)
        });
        Some((version.etcdcluster, is_downgrading))
    };
    let responses = query_concurrently(others.map(|member| member.peer_urls.clone()), query, Option::is_some);
    let (versions, is_downgrading): (Vec<_>, Vec<_>) =
        responses.into_iter().filter_map(|(_, response)| response).unzip();
    // One response from any member is enough to know whether a downgrade is in progress.
    (versions, is_downgrading.into_iter().flatten().next().unwrap_or(false))
}

/// Runs `query` concurrently for all targets and returns the results in input order. After `MEMBER_LIST_TIMEOUT`, slow
/// targets are abandoned as soon as one result `is_enough`.
fn query_concurrently<A: Send + 'static, T: Send + 'static>(
    targets: impl Iterator<Item = A>,
    query: impl Fn(&A) -> T + Clone + Send + 'static,
    is_enough: impl Fn(&T) -> bool,
) -> Vec<(A, T)> {
    let (sender, results) = mpsc::channel();
    for (number, one) in targets.enumerate() {
        let sender = sender.clone();
        let query = query.clone();
        std::thread::spawn(move || {
            let result = query(&one);
            let _ = sender.send((number, one, result));
        });
    }
    drop(sender);
    let grace_end = Instant::now() + MEMBER_LIST_TIMEOUT;
    let mut found = Vec::<(usize, A, T)>::new();
    loop {
        let next = if found.iter().any(|(_, _, result)| is_enough(result)) {
            let left = grace_end.saturating_duration_since(Instant::now());
            results.recv_timeout(left).ok()
        } else {
            results.recv().ok()
        };
        let Some(next) = next else { break };
        found.push(next);
    }
    found.sort_by_key(|(number, ..)| *number);
    found.into_iter().map(|(_, one, result)| (one, result)).collect()
}

/// Fetches the member list from every other member in `--initial-cluster`.
fn fetch_member_lists(
    config: &Config,
    client: &StartupClient,
    timeout: Duration,
) -> Vec<(String, Result<MemberList, PeerQueryError>)> {
    let cluster = &config.bootstrap.initial_cluster;
    let client = client.clone();
    // Keep waiting if a peer has not yet applied the addition of this member.
    let is_current = |list: &MemberList| list.members.len() == cluster.members.len();
    query_concurrently(
        cluster.others(&config.member.name).cloned(),
        move |url: &String| fetch_members(url, &client, timeout),
        |list| list.as_ref().is_ok_and(is_current),
    )
}

/// Queries the URLs in order and returns the first successful result.
fn first_response<T>(urls: &[String], query: impl Fn(&str) -> Result<T, PeerQueryError>) -> Option<T> {
    urls.iter().find_map(|url| {
        let response = query(url);
        if let Err(problem) = &response {
            tracing::warn!(url, "failed to reach the peer URL: {problem}");
        }
        response.ok()
    })
}

/// Fetches the member list from one peer.
fn fetch_members(url: &str, client: &StartupClient, timeout: Duration) -> Result<MemberList, PeerQueryError> {
    let (head, body) = client.get(url, "/members", timeout, MEMBER_LIST_BYTES_MAX)?;
    let cluster_id = head
        .get("x-etcd-cluster-id")
        .and_then(|id| u64::from_str_radix(id, 16).ok());
    let cluster_id = cluster_id.ok_or(PeerQueryError::NoClusterId)?;
    let members = serde_json::from_slice(&body).map_err(PeerQueryError::MemberList)?;
    Ok(MemberList { cluster_id, members })
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringd_config::parse;
    use ringd_tls::TlsContext;
    use std::io::{Read, Write};
    use std::net::{TcpListener, TcpStream};

    /// This member's peer URL. Nothing listens there.
    const OWN: &str = "http://127.0.0.1:1";

    /// A listener for a mock peer, and its URL.
    fn peer() -> (TcpListener, String) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        (listener, url)
    }

    fn respond(mut stream: TcpStream, members: &str) {
        let mut request = Vec::new();
        let mut byte = [0];
        while !request.ends_with(b"\r\n\r\n") && matches!(stream.read(&mut byte), Ok(1)) {
            request.push(byte[0]);
        }
        let request = String::from_utf8_lossy(&request);
        let body = match request.split(' ').nth(1) {
            Some("/members") => members,
            Some("/version") => r#"{"etcdserver":"3.7.5","etcdcluster":"3.7.0"}"#,
            _ => "false",
        };
        let length = format!("Content-Length: {}", body.len());
        let head = format!("HTTP/1.1 200 OK\r\nX-Etcd-Cluster-Id: c\r\n{length}\r\nConnection: close");
        let _ = write!(stream, "{head}\r\n\r\n{body}");
    }

    fn serve_members(listener: TcpListener, members: &[Member]) {
        let members = serde_json::to_string(members).unwrap();
        std::thread::spawn(move || {
            for stream in listener.incoming() {
                let Ok(stream) = stream else { continue };
                respond(stream, &members);
            }
        });
    }

    fn bootstrap(config: &Config) -> Result<MemberBootstrapPlan, ServerError> {
        MemberBootstrapPlan::determine(
            config,
            &StartupClient::new(TlsContext::open(&config.tls.peers).unwrap()),
        )
    }

    fn member(id: u64, url: &str, name: &str, client_urls: &[&str]) -> Member {
        Member {
            id,
            name: name.to_string(),
            peer_urls: vec![url.to_string()],
            client_urls: client_urls.iter().map(|url| url.to_string()).collect(),
            ..Default::default()
        }
    }

    fn config(state: &str, others: &[(&str, &str)]) -> Config {
        let directory = tempfile::tempdir().unwrap();
        let named = others.iter().map(|(name, url)| format!(",{name}={url}"));
        let arguments = [
            format!("--data-dir={}", directory.path().display()),
            "--name=own".to_string(),
            format!("--initial-advertise-peer-urls={OWN}"),
            format!("--initial-cluster=own={OWN}{}", named.collect::<String>()),
            format!("--initial-cluster-state={state}"),
        ];
        match parse::read(arguments, []) {
            Ok(parse::CommandLineAction::Start(raw)) => Config::from_raw(raw).unwrap(),
            other => panic!("{other:?}"),
        }
    }

    /// Joins a cluster of members `a` and `b`, whose lists describe the joining member as `of_a` and `of_b`.
    fn join_by(of_a: &Member, of_b: &Member) -> Result<MemberBootstrapPlan, ServerError> {
        let [(a, a_url), (b, b_url)] = [peer(), peer()];
        let others = [
            member(1, &a_url, "a", &["http://a"]),
            member(2, &b_url, "b", &["http://b"]),
        ];
        serve_members(a, &[others[0].clone(), others[1].clone(), of_a.clone()]);
        serve_members(b, &[others[0].clone(), others[1].clone(), of_b.clone()]);
        bootstrap(&config("existing", &[("a", &a_url), ("b", &b_url)]))
    }

    #[test]
    fn join_is_refused_if_the_member_has_run_before() {
        let new = member(3, OWN, "", &[]);
        let identity = Some(Identity {
            cluster_id: 0xc,
            member_id: 3,
        });
        let initial_members = Vec::new();
        let joined = MemberBootstrapPlan {
            identity,
            initial_members,
            forces_new_cluster: false,
        };
        assert_eq!(join_by(&new, &new).unwrap(), joined);
        // An initial member has a name even if it has never run.
        let initial = member(3, OWN, "own", &[]);
        assert_eq!(join_by(&initial, &initial).unwrap(), joined);
        // One peer may not know yet that the member with this URL was replaced.
        let before = member(4, OWN, "own", &["http://own"]);
        assert_eq!(join_by(&new, &before).unwrap(), joined);

        let ran = member(3, OWN, "own", &["http://own"]);
        let learner = Member {
            is_learner: true,
            ..ran.clone()
        };
        for (of_a, of_b) in [(&ran, &ran), (&ran, &new), (&new, &ran), (&initial, &learner)] {
            let refused = join_by(of_a, of_b).unwrap_err();
            assert!(
                matches!(refused, ServerError::AlreadyBootstrapped { id: 3, .. }),
                "{refused}"
            );
            let message = refused.to_string();
            assert!(message.contains("etcdctl member remove 3`"), "{message}");
        }
    }

    /// `etcdctl member add` returns before every member has applied the change.
    #[test]
    fn lagging_peer_does_not_prevent_a_join() {
        let [(a, a_url), (b, b_url)] = [peer(), peer()];
        let others = [
            member(1, &a_url, "a", &["http://a"]),
            member(2, &b_url, "b", &["http://b"]),
        ];
        serve_members(a, &others);
        let behind = bootstrap(&config("existing", &[("a", &a_url), ("b", &b_url)])).unwrap_err();
        assert!(behind.to_string().contains("the cluster has 2 members"), "{behind}");
        let [first, second] = others;
        serve_members(b, &[first, second, member(3, OWN, "", &[])]);
        let joined = bootstrap(&config("existing", &[("a", &a_url), ("b", &b_url)])).unwrap();
        assert_eq!(joined.identity.map(|identity| identity.member_id), Some(3));
    }

    #[test]
    fn unresponsive_peer_does_not_prevent_a_bootstrap() {
        let (_silent, url) = peer();
        let origin = bootstrap(&config("new", &[("a", &url)])).unwrap();
        assert_eq!(origin.initial_members.len(), 2);
    }

    /// No peer responds before all have been asked, so the first of sequential requests would time out.
    #[test]
    fn peers_are_queried_concurrently() {
        let [(a, a_url), (b, b_url), (c, c_url)] = [peer(), peer(), peer()];
        let config = config("new", &[("a", &a_url), ("b", &b_url), ("c", &c_url)]);
        std::thread::spawn(move || {
            for stream in [a, b, c].map(|listener| listener.accept().unwrap().0) {
                respond(stream, "[]");
            }
        });
        let client = StartupClient::new(TlsContext::open(&config.tls.peers).unwrap());
        let lists = fetch_member_lists(&config, &client, Duration::from_secs(30));
        assert_eq!(lists.iter().filter(|(_, list)| list.is_ok()).count(), 3);
    }

    #[test]
    fn unreachable_peer_is_skipped() {
        let (listener, url) = peer();
        // The local port of a connection refuses other connections, and no other process can take it.
        let (_other, other_url) = peer();
        let held = TcpStream::connect(other_url.trim_start_matches("http://")).unwrap();
        let dead = format!("http://{}", held.local_addr().unwrap());
        let others = [
            member(1, &dead, "a", &["http://a"]),
            member(2, &url, "b", &["http://b"]),
        ];
        let [a, b] = others;
        serve_members(listener, &[a, b, member(3, OWN, "own", &["http://own"])]);
        let refused = bootstrap(&config("existing", &[("a", &dead), ("b", &url)])).unwrap_err();
        assert!(
            matches!(refused, ServerError::AlreadyBootstrapped { id: 3, .. }),
            "{refused}"
        );
        let unreachable = bootstrap(&config("existing", &[("a", &dead)])).unwrap_err();
        assert!(
            unreachable.to_string().contains("cannot fetch cluster info"),
            "{unreachable}"
        );
    }

    #[test]
    fn bootstrap_is_refused_if_the_member_has_run_before() {
        let (listener, url) = peer();
        let config = config("new", &[("a", &url)]);
        let own = own_id(&config);
        serve_members(
            listener,
            &[member(1, &url, "a", &["http://a"]), member(own, OWN, "own", &[])],
        );
        let origin = bootstrap(&config).unwrap();
        assert_eq!(origin.identity.map(|identity| identity.member_id), Some(own));
        assert_eq!(origin.initial_members.len(), 2);
        let (listener, url) = peer();
        let config = self::config("new", &[("a", &url)]);
        serve_members(listener, &[member(own, OWN, "own", &["http://own"])]);
        let refused = bootstrap(&config).unwrap_err();
        assert!(
            matches!(&refused, ServerError::AlreadyBootstrapped { id, .. } if *id == own),
            "{refused}"
        );
    }
}
