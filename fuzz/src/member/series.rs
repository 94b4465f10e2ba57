//! A member through a series of inputs: its initial contents, the probe after each input, and the replay at the end.

use super::Target;
use super::grpc::Client;
use super::protobuf::{Generator, delimited, integer};
use super::server::{Files, Port, Server, URLS};
use super::wire::{Wait, Wire, wait_for};
use prost::Message;
use ringd_api::method::Method;
use ringd_log_core::core::FatalError;
use ringd_proto::depth::decode;
use ringd_proto::etcdserverpb as pb;
use ringd_proto::ringdpb::{StandbyChangeResponse, StandbyState, StandbyStatusResponse};
use ringd_server::ServerError;
use std::fs;
use tempfile::TempDir;

/// These bound the store, and the time to reproduce a finding.
const INPUTS_MAX: usize = 1_000;
const TRAFFIC_BYTES_MAX: usize = 32 << 20;

pub struct Series {
    pub target: Target,
    pub has_auth: bool,
    pub server: Server,
    pub generator: Generator,
    /// The tokens are empty without authentication.
    pub root_token: String,
    pub user_token: String,
    /// The header of the last probe's response.
    pub header: pb::ResponseHeader,
    /// The ID of the learner as which `peers` speaks.
    pub learner: u64,
    pub traffic: usize,
    inputs: usize,
}

/// The two members differ in more than authentication, which covers more code with no further member.
fn flags(target: Target, has_auth: bool) -> &'static [&'static str] {
    match (target, has_auth) {
        (_, false) => &[],
        // This mode waits some election timeouts before it bootstraps.
        (Target::Peers, true) => &[
            "--io-driver=epoll",
            "--initial-cluster-state=auto",
            "--heartbeat-interval=50",
            "--election-timeout=250",
        ],
        (_, true) => &["--io-driver=epoll", "--metrics=extensive"],
    }
}

impl Series {
    pub fn start(target: Target, has_auth: bool) -> Series {
        let words = URLS
            .into_iter()
            .chain(["3.6", "3.7.0", "k/0/1", "a/*/", "etcdserverpb.KV"]);
        let mut series = Series {
            target,
            has_auth,
            server: Server::start(&Files::new(), flags(target, has_auth)),
            generator: Generator {
                words: words.map(String::from).collect(),
                numbers: Vec::new(),
            },
            root_token: String::new(),
            user_token: String::new(),
            header: pb::ResponseHeader::default(),
            learner: 0,
            traffic: 0,
            inputs: 0,
        };
        series.header = header(series.prepare(Method::AuthStatus, &[]));
        // Only an empty cluster can become a standby.
        if target != Target::Standby {
            series.add_keys();
        }
        if target == Target::Peers {
            let added = series.prepare(Method::MemberAdd, &[delimited(1, URLS[1].as_bytes()), integer(2, 1)]);
            let added: pb::MemberAddResponse = decode(added.into()).expect("a response");
            series.learner = added.member.expect("a member").id;
        }
        if has_auth {
            series.enable_auth();
        }
        series.update_numbers();
        series
    }

    /// Makes a call that must succeed.
    fn prepare(&self, method: Method, fields: &[Vec<u8>]) -> Vec<u8> {
        wait_for(method.name(), || {
            assert!(!self.server.has_exited(), "the member has exited");
            Client::open(&self.server).call(method, &self.root_token, &fields.concat(), Wait::ForResponse)
        })
    }

    pub fn try_call(&self, method: Method, fields: &[Vec<u8>]) -> Option<Vec<u8>> {
        Client::open(&self.server).call(method, &self.root_token, &fields.concat(), Wait::UntilIdle)
    }

    /// Starts a new epoch as a standby cluster, and returns it.
    pub fn follow(&self) -> Option<u64> {
        let epoch = standby_state(self.try_call(Method::StandbyStatus, &[])?).epoch;
        let followed = self.try_call(
            Method::StandbyChange,
            &[integer(1, 1), integer(2, epoch), integer(3, 1)],
        )?;
        Some(
            decode::<StandbyChangeResponse>(followed.into())
                .expect("a response")
                .epoch,
        )
    }

    /// Adds enough keys that a scan for each part of a wide request shows in its cost.
    fn add_keys(&self) {
        self.prepare(Method::LeaseGrant, &[integer(1, 3_600), integer(2, 1)]);
        for batch in 0..if self.target == Target::Data { 8 } else { 1 } {
            let put = |number| {
                [
                    delimited(1, format!("k/{batch}/{number}").as_bytes()),
                    delimited(2, b"a"),
                ]
                .concat()
            };
            let puts = (0..128).map(|number| delimited(2, &delimited(2, &put(number))));
            self.prepare(Method::Txn, &Vec::from_iter(puts));
        }
    }

    /// Each user has a role and a password of the same name. `user` may read and write from `a` to `l`.
    fn enable_auth(&mut self) {
        for name in [b"root", b"user"] {
            self.prepare(Method::RoleAdd, &[delimited(1, name)]);
            for method in [Method::UserAdd, Method::UserGrantRole] {
                self.prepare(method, &[delimited(1, name), delimited(2, name)]);
            }
        }
        let permission = [integer(1, 2), delimited(2, b"a"), delimited(3, b"l")].concat();
        self.prepare(
            Method::RoleGrantPermission,
            &[delimited(1, b"user"), delimited(2, &permission)],
        );
        self.prepare(Method::AuthEnable, &[]);
        self.root_token = wait_for("a token", || log_in(&self.server, b"root"));
        self.user_token = wait_for("a token", || log_in(&self.server, b"user"));
    }

    fn update_numbers(&mut self) {
        let revision = self.header.revision as u64;
        let ids = [self.header.member_id, self.header.cluster_id, self.learner];
        self.generator.numbers = [[revision, revision.saturating_sub(2), revision + 1], ids].concat();
    }

    /// Saves an input before it runs, because a stack overflow leaves libFuzzer no chance to.
    pub fn record(&mut self, input: &[u8]) {
        self.inputs += 1;
        let name = format!("input-{:04}", self.inputs);
        fs::write(self.server.directory.path().join(name), input).expect("a file");
    }

    pub fn is_long(&self) -> bool {
        self.inputs >= INPUTS_MAX || self.traffic >= TRAFFIC_BYTES_MAX
    }

    /// How to wait for a unary call. A privileged input can take the quorum away.
    pub fn wait(&self) -> Wait {
        if self.target.is_privileged() {
            Wait::UntilIdle
        } else {
            Wait::ForResponse
        }
    }

    /// Whether another client can still write. Only a privileged input may prevent that.
    pub fn probe(&mut self) -> bool {
        let put = delimited(1, b"a");
        let response = if self.target == Target::Standby {
            self.follow().and_then(|_| self.try_call(Method::StandbyStatus, &[]))
        } else if self.target.is_privileged() {
            self.try_call(Method::Put, &[put])
        } else {
            Some(self.prepare(Method::Put, &[put]))
        };
        let Some(response) = response else { return false };
        self.header = header(response);
        self.update_numbers();
        true
    }

    pub fn replay(self) {
        // This call goes through the log, after all that the inputs have proposed. Without a quorum it fails, and the
        // second member only has to start.
        let barrier = Client::open(&self.server).call(Method::AuthStatus, "", &[], self.wait());
        let revision = barrier.map(|response| header(response).revision);
        let expected = revision.map(|revision| state(&self.server, revision));
        let files = self.server.files();
        let Some(_inputs) = stop(self.target, self.server) else {
            return;
        };
        let server = Server::start(&files, flags(self.target, self.has_auth));
        wait_for("the replay", || {
            let is_up = match revision {
                Some(_) => Client::open(&server)
                    .call(Method::AuthStatus, "", &[], Wait::ForResponse)
                    .is_some(),
                None => responds(&server),
            };
            (is_up || server.has_exited()).then_some(())
        });
        let replayed = revision.map(|revision| state(&server, revision));
        if stop(self.target, server).is_some() {
            assert_eq!(replayed, expected, "the replay differs");
        }
    }
}

/// Stops a member. `None` if it had obeyed an order to exit, and a panic if it had exited for another reason.
fn stop(target: Target, server: Server) -> Option<TempDir> {
    use FatalError::{LogLost, Removed, TooOld};
    use ServerError::{Fatal, Reassemble, Restart};
    let (result, directory) = server.stop();
    match result {
        Ok(()) => Some(directory),
        Err(Fatal(Removed)) if target.is_privileged() => None,
        // A member believes what a peer says about its log and about the cluster's version.
        Err(Fatal(LogLost(_) | TooOld(_)) | Restart | Reassemble) if target == Target::Peers => None,
        Err(error) => panic!("the member has exited: {error}"),
    }
}

fn responds(server: &Server) -> bool {
    let mut wire = Wire::open(server, Port::Peer);
    wire.queue(b"GET /version HTTP/1.0\r\n\r\n");
    while wire.advance(Wait::ForResponse) {}
    !wire.incoming.is_empty()
}

/// The header of any response. That of a compaction has no other field.
fn header(response: Vec<u8>) -> pb::ResponseHeader {
    let response: pb::CompactionResponse = decode(response.into()).expect("a response");
    response.header.expect("a header")
}

fn standby_state(response: Vec<u8>) -> StandbyState {
    let response: StandbyStatusResponse = decode(response.into()).expect("a response");
    response.state.unwrap_or_default()
}

fn log_in(server: &Server, name: &[u8]) -> Option<String> {
    let request = [delimited(1, name), delimited(2, name)].concat();
    let response = Client::open(server).call(Method::Authenticate, "", &request, Wait::ForResponse)?;
    Some(
        decode::<pb::AuthenticateResponse>(response.into())
            .expect("a response")
            .token,
    )
}

fn compact_revision(server: &Server, token: &str) -> Option<i64> {
    let response = Client::open(server).call(Method::HashKv, token, &[], Wait::ForResponse)?;
    let response: pb::HashKvResponse = decode(response.into()).expect("a response");
    Some(response.compact_revision)
}

/// The responses that a replay must preserve, without their headers. Leases expire, so keys are read at `revision`.
fn state(server: &Server, revision: i64) -> [(Method, Option<Vec<u8>>); 6] {
    let token = log_in(server, b"root").unwrap_or_default();
    // The reads are serializable, because a standby cluster refuses others while it is stale, as after a restart.
    let range = [delimited(1, b"\0"), delimited(2, b"\0")].concat();
    let all_keys = [range, integer(4, revision as u64), integer(7, 1)].concat();
    // As in etcd, the hash of the compact revision depends on whether this process has hashed that compaction yet. But
    // no history is left then, so the keys and values themselves are compared.
    let contents = match compact_revision(server, &token) == Some(revision) {
        true => (Method::Range, all_keys.clone()),
        false => (Method::HashKv, integer(1, revision as u64)),
    };
    let requests = [
        contents,
        (Method::Range, [all_keys, integer(9, 1)].concat()),
        (Method::AuthStatus, Vec::new()),
        (Method::AccountsExport, Vec::new()),
        (Method::Alarm, Vec::new()),
        (Method::StandbyStatus, Vec::new()),
    ];
    requests.map(|(method, request)| {
        let response = Client::open(server).call(method, &token, &request, Wait::ForResponse);
        let body = response.map(|response| match method {
            // The other fields describe the process and its peers.
            Method::StandbyStatus => standby_state(response).encode_to_vec(),
            _ => response[2 + usize::from(response[1])..].to_vec(),
        });
        (method, body)
    })
}
