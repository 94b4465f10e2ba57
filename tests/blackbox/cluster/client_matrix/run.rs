//! One run of a scenario: three members behind peer proxies, the clients, and the steps that scenarios are made of.

use std::thread::sleep;
use std::time::Duration;

use prost::Message;
use ringd_proto::etcdserverpb as pb;

use super::clients::{CLIENTS, Clients, LEASE_TTL, Session};
use super::control::{Control, Harms, describe, harms};
use support::cluster::Cluster;
use support::conversion::RootUserConnection;
use support::corruption::SMALL_BUDGET;
use support::proxy::PeerTrafficProxies;
use support::server::{Program, Server};
use support::{block_on, etcd, users, wait};

/// The member that goes through the states.
pub const SUBJECT: usize = 2;
/// A member that stays healthy.
pub const OTHER: usize = 0;
/// Half of the least time in a state. The whole outlasts a lease that is not renewed.
const HALF_HOLD: Duration = Duration::from_secs(LEASE_TTL.as_secs() / 2 + 2);
/// A session that makes no progress for this long is stuck, not slow.
const STUCK: Duration = Duration::from_secs(40);
/// A slow disk or an election must not fail a call.
const FLAGS: [&str; 3] = ["--unsafe-no-fsync", "--bcrypt-cost=4", "--log-level=info"];

pub struct Run {
    pub clients: Clients,
    pub cluster: Cluster,
    pub proxies: PeerTrafficProxies,
    program: Program,
    control: Control,
    /// The length of the subject's log when the clients connected.
    logged: usize,
    timeline: String,
}

impl Run {
    pub fn prepare(program: Program, control: Control) -> Run {
        let mut cluster = Cluster::unstarted(&[program; 3], &[]);
        Run {
            clients: Clients::start(),
            proxies: PeerTrafficProxies::between(&mut cluster),
            cluster,
            program,
            control,
            logged: 0,
            timeline: String::new(),
        }
    }

    /// Starts the members, with additional flags.
    pub fn bootstrap(&mut self, flags: &[&str]) -> &mut Run {
        for member in &mut self.cluster.members {
            let is_ringd = member.program() == Program::Ringd;
            let size: &[&str] = if is_ringd { &["--cores=1", SMALL_BUDGET] } else { &[] };
            member.set_arguments(&[&FLAGS, size, flags].concat());
        }
        self.cluster.bootstrap();
        self.proxies.register_processes(&self.cluster);
        self.cluster.wait();
        self
    }

    /// Enables authentication. Every client opens three sessions, each with another member first in its list.
    pub fn connect(&mut self, leader: usize) {
        block_on(async {
            self.cluster.transfer_leadership(leader).await;
            users::enable(&self.cluster.members[leader].channel().await).await;
        });
        // A health check returns only when its member has applied that.
        self.cluster.wait();
        // jetcd takes long to load, and longer beside the others' puts.
        for clients in [&CLIENTS[..1], &CLIENTS[1..]] {
            (0..3).for_each(|first| self.open(clients, &first.to_string(), first));
            wait::until("every session works", || {
                let sessions = self.clients.sessions();
                let all_work = sessions.values().all(|session| session.version > 0);
                all_work.then_some(()).ok_or_else(|| describe(&sessions))
            });
        }
        // Loading a client's code can outlast its first call, and a lagging etcd can refuse a new token.
        self.clients.forget_startup();
        self.logged = self.subject().log().len();
        self.mark("connected");
    }

    fn open(&self, clients: &[&str], suffix: &str, first: usize) {
        let mut endpoints = self.cluster.addresses();
        endpoints.rotate_left(first);
        self.clients.open(clients, suffix, &endpoints);
    }

    fn mark(&mut self, step: &str) {
        self.timeline += &format!(", {step} {:.1?}", self.clients.started.elapsed());
    }

    pub fn subject(&mut self) -> &mut Server {
        &mut self.cluster.members[SUBJECT]
    }

    /// Starts the subject, and does not wait for it.
    pub fn spawn(&mut self) {
        self.subject().spawn().expect("it starts");
        self.proxies.register_processes(&self.cluster);
    }

    /// Cuts the subject off from these peers, until the scenario ends.
    pub fn cut(&self, peers: &[usize]) {
        for &peer in peers {
            self.proxies.cut(peer, SUBJECT);
            self.proxies.cut(SUBJECT, peer);
        }
    }

    /// Makes a call as root.
    pub fn call<R: Message + Default>(&self, member: usize, method: &str, request: &impl Message) -> R {
        let member = &self.cluster.members[member];
        block_on(async { RootUserConnection::open(member).await.call(method, request).await })
    }

    #[track_caller]
    pub fn expect_log(&mut self, text: &str) {
        let logged = self.logged;
        wait::until(text, || self.subject().log()[logged..].contains(text));
    }

    #[track_caller]
    pub fn expect_http(&mut self, path: &str, text: &str) {
        wait::until(text, || {
            let response = self.subject().http_get(path).map_err(|error| error.to_string())?;
            response.contains(text).then_some(()).ok_or(response)
        });
    }

    /// Waits until the subject runs without being ready. ringd must give this reason; etcd responds to no probe.
    #[track_caller]
    pub fn expect_unready(&mut self, reason: &str) {
        if self.program == Program::Ringd {
            return self.expect_http("/readyz?verbose", reason);
        }
        self.expect_log("starting etcd server");
        let logged = self.logged;
        assert!(!self.subject().log()[logged..].contains("ready to serve client requests"));
    }

    /// Lets the clients work in the present state. Each opens one more session, with the subject first in its list.
    pub fn hold(&mut self) {
        self.mark("held from");
        self.open(&CLIENTS, "late", SUBJECT);
        sleep(HALF_HOLD);
        self.expect_progress("stalled");
        self.mark("to");
    }

    /// Records `harm` for the sessions whose puts or watches stand still from now on.
    fn expect_progress(&self, harm: &str) {
        let before = self.clients.sessions();
        let stands_still = |(name, now): &(String, Session)| {
            let is_watching = now.version > before[name].puts || now.incidents.contains_key("watch-ended");
            now.puts == before[name].puts || !is_watching
        };
        let stuck = || self.clients.sessions().into_iter().filter(stands_still);
        sleep(HALF_HOLD);
        let _ = wait::try_within(STUCK, || stuck().all(|(_, now)| self.control.excuses(&now, harm)));
        for (name, now) in stuck() {
            (self.clients).record(&name, harm, &format!("{} puts, {} events", now.puts, now.version));
        }
    }

    /// Lets the subject and the clients recover, prints what happened, and returns the harms.
    pub fn finish(mut self, scenario: &str) -> Harms {
        self.proxies.heal();
        self.expect_http("/readyz", "200 OK");
        self.mark("ready");
        self.expect_progress("stalled-for-good");
        let before = self.clients.sessions();
        // The login of this call is a write, so the list is current.
        let listed: pb::LeaseLeasesResponse = self.call(OTHER, etcd::LEASE_LEASES, &());
        for (name, session) in before {
            if session.lease != 0 && !listed.leases.iter().any(|lease| lease.id == session.lease) {
                self.clients.record(&name, "lease-lost", "it is not listed");
            }
        }
        let (sessions, program) = (self.clients.sessions(), self.program);
        println!("\n{scenario} on {program:?}{}\n{}", self.timeline, describe(&sessions));
        let harms = harms(&sessions);
        let excess = Vec::from_iter(harms.difference(&self.control.possible));
        // Failing here keeps the members' logs.
        assert!(
            program != Program::Ringd || excess.is_empty(),
            "{scenario}: worse than on etcd: {excess:?}"
        );
        harms
    }
}
