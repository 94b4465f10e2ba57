//! Where a member comes from: its log, a new cluster that it founds, or one that exists and that it joins.
//!
//! Only a member without a log looks at `--initial-cluster` and its neighbours, as etcd does. It asks the others who
//! they are: before it founds a cluster, whether they have done so with this member already; to join one, which of its
//! members it is.

use super::{ServerError, discovery};
use crate::client::get::get;
use crate::config::Config;
use crate::config::cluster::{Discovery, has_log};
use crate::config::urls::{NetAddress, Resolve, are_same_member, uses_tls};
use crate::consensus::replica::Identity;
use crate::limits::client::JOIN_TIMEOUT;
use crate::limits::{MEMBER_LIST_BYTES_MAX, MEMBER_LIST_TIMEOUT};
use crate::reactor::lookup::dns::Resolver;
use crate::reactor::lookup::retry_unresolved;
use crate::state::identity::{cluster_id, member_id};
use crate::state::members::{Member, founders};
use crate::state::version;
use crate::tls::Security;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

/// Where a member comes from.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Origin {
    /// Who it is; `None` when its log says so.
    pub identity: Option<Identity>,
    /// With whom it founds a cluster, this member among them.
    pub founders: Vec<Member>,
}

/// What another member says of its cluster.
struct Told {
    cluster_id: u64,
    members: Vec<Member>,
}

impl Origin {
    /// Finds out.
    pub fn of(config: &Config, security: &Arc<Security>) -> Result<Origin, ServerError> {
        if has_log(&config.wal_directory) {
            return Ok(Origin::default());
        }
        let found = match &config.discovery {
            None => config.clone(),
            Some(discovery) => discovered(config, discovery).map_err(|problem| ServerError::Discovery { problem })?,
        };
        let config = &found;
        if config.initial_cluster.exists {
            return join(config, security);
        }
        if config.discovery.is_none() {
            let (cluster, advertised) = (&config.initial_cluster, &config.advertise_peer_urls);
            retry_unresolved(|resolve| cluster.check_addresses(&config.name, advertised, resolve))?;
        }
        let founders = founders(&config.initial_cluster.members, &config.cluster_token);
        let ids: Vec<u64> = founders.iter().map(|member| member.id).collect();
        let identity = Identity {
            cluster_id: cluster_id(&ids),
            member_id: own_id(config),
        };
        if ids.len() > 1 {
            was_founded(config, security, identity.member_id)?;
        }
        Ok(Origin {
            identity: Some(identity),
            founders,
        })
    }
}

/// The id of a founder by its URLs in the cluster, which may not be letter for letter what it advertises.
fn own_id(config: &Config) -> u64 {
    let named = config.initial_cluster.members.get(&config.name);
    member_id(named.unwrap_or(&config.advertise_peer_urls), &config.cluster_token)
}

/// The configuration with the cluster that was found.
fn discovered(config: &Config, discovery: &Discovery) -> Result<Config, String> {
    let mut config = config.clone();
    match discovery {
        Discovery::Services(records) => {
            config.initial_cluster = discovery::by_services(&config, records, &Resolver::of_system())?;
        }
        Discovery::Registry(registry) => {
            config.cluster_token = registry.token.clone();
            let id = own_id(&config);
            config.initial_cluster = discovery::by_registry(&config, registry, id)?;
        }
    }
    Ok(config)
}

/// Refuses to found a cluster that was founded: this member has lost its data, and its id with it.
fn was_founded(config: &Config, security: &Arc<Security>, own: u64) -> Result<(), ServerError> {
    for (url, told) in ask_others(config, security, MEMBER_LIST_TIMEOUT) {
        if let Ok(told) = told {
            has_not_run(&told, &url, own)?;
        }
    }
    Ok(())
}

/// Refuses to begin without data where a member of the cluster knows that this one has run: it has forgotten its votes,
/// and what it acknowledged.
///
/// Once a member is up it says through the log where clients reach it, and nothing but its removal takes that away: no
/// change of URLs, no promotion, no restart of a cluster from one member. As long as it has no log of its own it can't
/// have said so. A name alone shows nothing: founders have theirs before they run.
///
/// etcd looks at this only before it founds a cluster. Its members that join without their data run on, or end when
/// their leader speaks of what they had.
fn has_not_run(told: &Told, url: &str, own: u64) -> Result<(), ServerError> {
    let has_run = |member: &Member| member.id == own && !member.client_urls.is_empty();
    if told.members.iter().any(has_run) {
        return Err(ServerError::HasRun {
            id: own,
            url: url.to_string(),
        });
    }
    Ok(())
}

/// The other members say which of the cluster's members this one is. Any of them may have fallen behind the others, and
/// not know of it yet, so the first that does counts, and all are asked whether it has run.
fn join(config: &Config, security: &Arc<Security>) -> Result<Origin, ServerError> {
    let (mut answers, mut problems) = (Vec::new(), Vec::new());
    for (url, told) in ask_others(config, security, JOIN_TIMEOUT) {
        match told {
            Ok(told) => answers.push((url, told)),
            Err(problem) => problems.push(format!("{url}: {problem}")),
        }
    }
    let (told, identity) = retry_unresolved(|resolve| {
        let mut refusal = None;
        for (url, told) in &answers {
            match joined(config, url, told, resolve) {
                Ok(identity) => return Ok((told, identity)),
                Err(refused) => refusal = refusal.or(Some(refused)),
            }
        }
        let problem = match problems.is_empty() {
            true => "--initial-cluster names no other member to ask".to_string(),
            false => format!("no member answered: {}", problems.join("; ")),
        };
        Err(refusal.unwrap_or(ServerError::Join { problem }))
    })?;
    // Ids are random enough to be those of one cluster only.
    for (url, told) in &answers {
        has_not_run(told, url, identity.member_id)?;
    }
    is_compatible(told, security, identity)?;
    Ok(Origin {
        identity: Some(identity),
        founders: Vec::new(),
    })
}

/// Finds this member among those of a cluster, by its peer URLs; the others have to be as the command line says.
fn joined(config: &Config, url: &str, told: &Told, resolve: Resolve<'_>) -> Result<Identity, ServerError> {
    let refused = |problem: String| ServerError::Join {
        problem: format!("{problem}, says {url}; give --initial-cluster as `etcdctl member add` printed it"),
    };
    let named = &config.initial_cluster.members;
    if told.members.len() != named.len() {
        return Err(refused(format!(
            "the cluster has {} members and --initial-cluster {}",
            told.members.len(),
            named.len()
        )));
    }
    // Names are looked up only for members whose URLs are spelled differently: that of another may be gone.
    let is_spelled = |member: &Member, urls: &[String]| are_same_member(&member.peer_urls, urls, &mut |_, _| vec![]);
    let is_left = |member: &&Member| !named.values().any(|urls| is_spelled(member, urls));
    let mut own = None;
    for (name, urls) in named {
        let mut left = told.members.iter().filter(is_left);
        let found = told.members.iter().find(|member| is_spelled(member, urls));
        let Some(member) = found.or_else(|| left.find(|member| are_same_member(&member.peer_urls, urls, resolve)))
        else {
            return Err(refused(format!(
                "no member has the peer URLs that --initial-cluster gives {name}"
            )));
        };
        if *name == config.name {
            own = Some(member.id);
        }
    }
    let member_id = own.ok_or_else(|| refused("--initial-cluster does not name this member".to_string()))?;
    Ok(Identity {
        cluster_id: told.cluster_id,
        member_id,
    })
}

/// Refuses to join a cluster of a version that this member can't follow. Members that are down say nothing, and one
/// that says something is enough.
fn is_compatible(told: &Told, security: &Arc<Security>, own: Identity) -> Result<(), ServerError> {
    #[derive(serde::Deserialize)]
    struct Version {
        etcdcluster: String,
    }
    let others = told.members.iter().filter(|member| member.id != own.member_id);
    let security = security.clone();
    let ask = move |urls: &Vec<String>| {
        let began = Instant::now();
        let version = first(urls, |url| {
            let (_, body) = fetch(url, &security, "version", JOIN_TIMEOUT)?;
            serde_json::from_slice::<Version>(&body).map_err(|error| error.to_string())
        })?;
        // This one needs a quorum, which may be waiting for this very member. A slow member gets more time.
        let timeout = MEMBER_LIST_TIMEOUT + began.elapsed();
        let is_downgrading = first(urls, |url| {
            let (_, body) = fetch(url, &security, "downgrade/enabled", timeout)?;
            let text = String::from_utf8_lossy(&body);
            text.parse::<bool>().map_err(|error| error.to_string())
        });
        Some((version.etcdcluster, is_downgrading))
    };
    let said = at_once(others.map(|member| member.peer_urls.clone()), ask, Option::is_some);
    let (versions, is_downgrading): (Vec<_>, Vec<_>) = said.into_iter().filter_map(|(_, said)| said).unzip();
    // Any member's answer is as good as another's.
    let is_downgrading = is_downgrading.into_iter().flatten().next();
    version::may_join(&versions, is_downgrading.unwrap_or(false)).map_err(|problem| ServerError::Join {
        problem: format!("incompatible with current running cluster: {problem}"),
    })
}

/// Runs `ask` for all of them concurrently, and returns the results in their order. All get `MEMBER_LIST_TIMEOUT`; after
/// that, the slow ones are left behind as soon as one result `is_enough`.
fn at_once<A: Send + 'static, T: Send + 'static>(
    asked: impl Iterator<Item = A>,
    ask: impl Fn(&A) -> T + Clone + Send + 'static,
    is_enough: impl Fn(&T) -> bool,
) -> Vec<(A, T)> {
    let (sender, results) = mpsc::channel();
    for (number, one) in asked.enumerate() {
        let (sender, ask) = (sender.clone(), ask.clone());
        std::thread::spawn(move || {
            let result = ask(&one);
            let _ = sender.send((number, one, result));
        });
    }
    drop(sender);
    let (grace_end, mut found) = (Instant::now() + MEMBER_LIST_TIMEOUT, Vec::<(usize, A, T)>::new());
    loop {
        let next = match found.iter().any(|(_, _, result)| is_enough(result)) {
            true => results
                .recv_timeout(grace_end.saturating_duration_since(Instant::now()))
                .ok(),
            false => results.recv().ok(),
        };
        let Some(next) = next else { break };
        found.push(next);
    }
    found.sort_by_key(|(number, ..)| *number);
    found.into_iter().map(|(_, one, result)| (one, result)).collect()
}

/// Asks the other members of `--initial-cluster` who is in their cluster.
fn ask_others(config: &Config, security: &Arc<Security>, timeout: Duration) -> Vec<(String, Result<Told, String>)> {
    let (cluster, security) = (&config.initial_cluster, security.clone());
    // A member that has not yet applied the addition of this one is no reason to stop waiting.
    let is_current = |told: &Told| told.members.len() == cluster.members.len();
    at_once(
        cluster.others(&config.name).cloned(),
        move |url: &String| ask(url, &security, timeout),
        |told| told.as_ref().is_ok_and(is_current),
    )
}

/// What the first URL that has an answer says.
fn first<T>(urls: &[String], ask: impl Fn(&str) -> Result<T, String>) -> Option<T> {
    urls.iter().find_map(|url| {
        let answer = ask(url);
        if let Err(problem) = &answer {
            tracing::warn!(url, "a member did not answer: {problem}");
        }
        answer.ok()
    })
}

/// Asks a member who is in its cluster.
fn ask(url: &str, security: &Security, timeout: Duration) -> Result<Told, String> {
    let (cluster_id, body) = fetch(url, security, "members", timeout)?;
    let cluster_id = cluster_id.ok_or("its answer does not name a cluster")?;
    let members = serde_json::from_slice(&body).map_err(|error| format!("its members are not etcd's JSON: {error}"))?;
    Ok(Told { cluster_id, members })
}

/// What a member has at a path, and the cluster that it names.
fn fetch(url: &str, security: &Security, path: &str, timeout: Duration) -> Result<(Option<u64>, Vec<u8>), String> {
    let place = NetAddress::for_dial(url)?;
    let security = uses_tls(url).then_some(security);
    let answer = get(&place, security, &format!("/{path}"), timeout, MEMBER_LIST_BYTES_MAX);
    let (head, body) = answer.map_err(|error| error.to_string())?;
    let id = head.get("x-etcd-cluster-id");
    Ok((id.and_then(|id| u64::from_str_radix(id, 16).ok()), body))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::parse;
    use std::io::{Read, Write};
    use std::net::TcpListener;

    /// This member's peer URL, at which nobody is.
    const OWN: &str = "http://127.0.0.1:1";

    /// A member that answers, and at which URL. It runs as long as the tests.
    fn peer() -> (TcpListener, String) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        (listener, url)
    }

    fn answer(listener: TcpListener, members: &[Member]) {
        let members = serde_json::to_string(members).unwrap();
        let serve = move || {
            for stream in listener.incoming() {
                let Ok(mut stream) = stream else { continue };
                let mut asked = Vec::new();
                let mut byte = [0];
                while !asked.ends_with(b"\r\n\r\n") && matches!(stream.read(&mut byte), Ok(1)) {
                    asked.push(byte[0]);
                }
                let asked = String::from_utf8_lossy(&asked);
                let body = match asked.split(' ').nth(1) {
                    Some("/members") => &members[..],
                    Some("/version") => r#"{"etcdserver":"3.7.4","etcdcluster":"3.7.0"}"#,
                    _ => "false",
                };
                let length = format!("Content-Length: {}", body.len());
                let head = format!("HTTP/1.1 200 OK\r\nX-Etcd-Cluster-Id: c\r\n{length}\r\nConnection: close");
                let _ = write!(stream, "{head}\r\n\r\n{body}");
            }
        };
        std::thread::spawn(serve);
    }

    fn found(config: &Config) -> Result<Origin, ServerError> {
        Origin::of(config, &Security::open(&config.peer_tls).unwrap())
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
            Ok(parse::Request::Start(raw)) => Config::from_raw(raw).unwrap(),
            other => panic!("{other:?}"),
        }
    }

    /// Joins a cluster of two others, `a` first; what each of the two says of this member.
    fn join_by(of_a: &Member, of_b: &Member) -> Result<Origin, ServerError> {
        let [(a, a_url), (b, b_url)] = [peer(), peer()];
        let others = [
            member(1, &a_url, "a", &["http://a"]),
            member(2, &b_url, "b", &["http://b"]),
        ];
        answer(a, &[others[0].clone(), others[1].clone(), of_a.clone()]);
        answer(b, &[others[0].clone(), others[1].clone(), of_b.clone()]);
        found(&config("existing", &[("a", &a_url), ("b", &b_url)]))
    }

    #[test]
    fn who_joins_has_not_run_before() {
        let new = member(3, OWN, "", &[]);
        let identity = Some(Identity {
            cluster_id: 0xc,
            member_id: 3,
        });
        let founders = Vec::new();
        let joined = Origin { identity, founders };
        assert_eq!(join_by(&new, &new).unwrap(), joined);
        // A founder has its name from the others, and may never have run.
        let founder = member(3, OWN, "own", &[]);
        assert_eq!(join_by(&founder, &founder).unwrap(), joined);
        // One of the two may not know yet that a member at this place was removed and another added.
        let before = member(4, OWN, "own", &["http://own"]);
        assert_eq!(join_by(&new, &before).unwrap(), joined);

        let ran = member(3, OWN, "own", &["http://own"]);
        let learner = Member {
            is_learner: true,
            ..ran.clone()
        };
        for (of_a, of_b) in [(&ran, &ran), (&ran, &new), (&new, &ran), (&founder, &learner)] {
            let refused = join_by(of_a, of_b).unwrap_err();
            assert!(matches!(refused, ServerError::HasRun { id: 3, .. }), "{refused}");
            let said = refused.to_string();
            assert!(said.contains("etcdctl member remove 3`"), "{said}");
        }
    }

    /// `etcdctl member add` is answered before every member has heard of the new one.
    #[test]
    fn who_is_behind_refuses_nobody() {
        let [(a, a_url), (b, b_url)] = [peer(), peer()];
        let others = [
            member(1, &a_url, "a", &["http://a"]),
            member(2, &b_url, "b", &["http://b"]),
        ];
        answer(a, &others);
        let behind = found(&config("existing", &[("a", &a_url), ("b", &b_url)])).unwrap_err();
        assert!(behind.to_string().contains("the cluster has 2 members"), "{behind}");
        let [first, second] = others;
        answer(b, &[first, second, member(3, OWN, "", &[])]);
        let joined = found(&config("existing", &[("a", &a_url), ("b", &b_url)])).unwrap();
        assert_eq!(joined.identity.map(|identity| identity.member_id), Some(3));
    }

    /// Each takes as long as it may, and all of them together no longer.
    #[test]
    fn founders_that_are_silent_are_waited_for_together() {
        let silent = [peer(), peer(), peer(), peer()];
        let named: Vec<(&str, &str)> = ["a", "b", "c", "d"]
            .into_iter()
            .zip(silent.iter().map(|(_, url)| &url[..]))
            .collect();
        let began = std::time::Instant::now();
        let origin = found(&config("new", &named)).unwrap();
        assert_eq!(origin.founders.len(), 5);
        assert!(began.elapsed() < 2 * MEMBER_LIST_TIMEOUT, "{:?}", began.elapsed());
    }

    #[test]
    fn who_does_not_answer_is_passed_over() {
        let (listener, url) = peer();
        let (nobody, dead) = peer();
        drop(nobody);
        let others = [
            member(1, &dead, "a", &["http://a"]),
            member(2, &url, "b", &["http://b"]),
        ];
        let [a, b] = others;
        answer(listener, &[a, b, member(3, OWN, "own", &["http://own"])]);
        let refused = found(&config("existing", &[("a", &dead), ("b", &url)])).unwrap_err();
        assert!(matches!(refused, ServerError::HasRun { id: 3, .. }), "{refused}");
        let unheard = found(&config("existing", &[("a", &dead)])).unwrap_err();
        assert!(unheard.to_string().contains("no member answered"), "{unheard}");
    }

    #[test]
    fn who_founds_has_not_run_before() {
        let (listener, url) = peer();
        let config = config("new", &[("a", &url)]);
        let own = own_id(&config);
        answer(
            listener,
            &[member(1, &url, "a", &["http://a"]), member(own, OWN, "own", &[])],
        );
        let origin = found(&config).unwrap();
        assert_eq!(origin.identity.map(|identity| identity.member_id), Some(own));
        assert_eq!(origin.founders.len(), 2);
        let (listener, url) = peer();
        let config = self::config("new", &[("a", &url)]);
        answer(listener, &[member(own, OWN, "own", &["http://own"])]);
        let refused = found(&config).unwrap_err();
        assert!(
            matches!(&refused, ServerError::HasRun { id, .. } if *id == own),
            "{refused}"
        );
    }
}
