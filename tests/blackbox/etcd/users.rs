//! Sends random user, role, permission and data requests to ringd and etcd 3.7.5 with authentication enabled. All
//! responses must match. `RINGD_USERS=seed:count` repeats or lengthens a run.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use prost::Message;
use rand::{RngExt, SeedableRng, seq::IndexedRandom};
use rand_chacha::ChaCha8Rng;
use ringd_proto::authpb::permission::Type;
use ringd_proto::authpb::{Permission, UserAddOptions};
use ringd_proto::etcdserverpb as pb;
use ringd_proto::etcdserverpb::request_op::Request;

use super::differential::responses;
use support::{
    block_on, etcd,
    grpc::{Channel, Reply},
    server::{Program, Server},
    users::{self, AuthTokenClient},
};

const COUNT: u64 = 2500;
const USERS: [&str; 5] = ["root", "ann", "bob", "cid", ""];
const ROLES: [&str; 5] = ["root", "reader", "writer", "both", ""];
const KEYS: [&str; 6] = ["a", "a1", "b", "b\0", "c", "d"];
const ENDS: [&str; 8] = ["", "", "\0", "b", "c", "d", "a", "e"];
const UNAUTHENTICATED: i32 = 16;

/// A server, and a logged-in client for each user.
struct ServerWithUserClients {
    _server: Server,
    channel: Channel,
    clients: BTreeMap<&'static str, AuthTokenClient>,
}

impl ServerWithUserClients {
    async fn start(program: Program) -> ServerWithUserClients {
        let server = Server::start(program, &["--unsafe-no-fsync", "--bcrypt-cost=4"]);
        let channel = server.channel().await;
        let root = users::enable(&channel).await;
        ServerWithUserClients {
            _server: server,
            channel,
            clients: BTreeMap::from([("root", root)]),
        }
    }

    async fn send(&self, user: &str, method: &str, request: Bytes) -> Reply {
        let anonymous = AuthTokenClient::default();
        let client = self.clients.get(user).unwrap_or(&anonymous);
        let mut reply = client.call_raw(&self.channel, method, request).await;
        responses::normalize_go_text(&mut reply.status);
        reply
    }
}

struct AuthRequestGenerator(ChaCha8Rng);

impl AuthRequestGenerator {
    fn pick<T: Copy>(&mut self, from: &[T]) -> T {
        *from.choose(&mut self.0).expect("something")
    }

    fn coin(&mut self) -> bool {
        self.0.random()
    }

    fn text(&mut self, from: &[&str]) -> String {
        self.pick(from).into()
    }

    fn bytes(&mut self, from: &[&'static str]) -> Bytes {
        self.pick(from).into()
    }

    fn range(&mut self) -> pb::RangeRequest {
        pb::RangeRequest {
            key: self.bytes(&KEYS),
            range_end: self.bytes(&ENDS),
            serializable: self.coin(),
            ..Default::default()
        }
    }

    fn put(&mut self) -> pb::PutRequest {
        pb::PutRequest {
            key: self.bytes(&KEYS),
            value: "v".into(),
            prev_kv: self.coin(),
            lease: self.pick(&[0, 0, 1, 2, 3]),
            ..Default::default()
        }
    }

    fn delete(&mut self) -> pb::DeleteRangeRequest {
        pb::DeleteRangeRequest {
            key: self.bytes(&KEYS),
            range_end: self.bytes(&ENDS),
            prev_kv: self.coin(),
        }
    }

    fn txn(&mut self, depth: u32) -> pb::TxnRequest {
        let branch = |generator: &mut AuthRequestGenerator| -> Vec<pb::RequestOp> {
            let count = generator.0.random_range(0..3);
            let operation = |_| match generator.0.random_range(0..if depth > 0 { 5 } else { 4 }) {
                0 => Request::RequestPut(generator.put()),
                1 => Request::RequestDeleteRange(generator.delete()),
                4 => Request::RequestTxn(generator.txn(depth - 1)),
                _ => Request::RequestRange(generator.range()),
            };
            (0..count).map(operation).map(etcd::operation).collect()
        };
        let (success, failure) = (branch(self), branch(self));
        let mut compare = etcd::mod_revision_is(self.pick(&KEYS), 0);
        compare.range_end = self.bytes(&ENDS);
        let compare = if self.coin() { vec![compare] } else { vec![] };
        pb::TxnRequest {
            compare,
            success,
            failure,
        }
    }

    fn permission(&mut self) -> Permission {
        Permission {
            perm_type: self.pick(&[Type::Read, Type::Write, Type::Readwrite]) as i32,
            key: self.bytes(&KEYS),
            range_end: self.bytes(&ENDS),
        }
    }

    /// A KV, lease or maintenance request.
    fn data_request(&mut self) -> (&'static str, Vec<u8>) {
        let id = self.pick(&[1, 2, 3]);
        match self.0.random_range(0..20) {
            0..6 => (etcd::RANGE, self.range().encode_to_vec()),
            6 => {
                let stream = self.range();
                (etcd::RANGE_STREAM, stream.encode_to_vec())
            }
            7..10 => (etcd::PUT, self.put().encode_to_vec()),
            10 => (etcd::DELETE_RANGE, self.delete().encode_to_vec()),
            11..14 => (etcd::TXN, self.txn(2).encode_to_vec()),
            14 => (
                etcd::LEASE_GRANT,
                pb::LeaseGrantRequest { id, ttl: 9000 }.encode_to_vec(),
            ),
            15 => (etcd::LEASE_REVOKE, pb::LeaseRevokeRequest { id }.encode_to_vec()),
            16 => {
                let keys = self.coin();
                (
                    etcd::LEASE_TIME_TO_LIVE,
                    pb::LeaseTimeToLiveRequest { id, keys }.encode_to_vec(),
                )
            }
            17 => (etcd::LEASE_LEASES, vec![]),
            18 => {
                let maintenance = [
                    etcd::STATUS,
                    etcd::HASH_KV,
                    etcd::MEMBER_LIST,
                    etcd::DEFRAGMENT,
                    etcd::COMPACT,
                ];
                (self.pick(&maintenance), vec![])
            }
            _ => {
                let action = self.pick(&[0, 2]);
                let alarm = pb::AlarmRequest {
                    action,
                    ..Default::default()
                };
                (etcd::ALARM, alarm.encode_to_vec())
            }
        }
    }

    /// A user or role management request.
    fn auth_request(&mut self) -> (&'static str, Vec<u8>) {
        let (user, role) = (self.text(&USERS), self.text(&ROLES));
        match self.0.random_range(0..16) {
            0 => {
                let no_password = self.0.random_ratio(1, 5);
                let request = pb::AuthUserAddRequest {
                    options: Some(UserAddOptions { no_password }),
                    ..users::user(&user, &user)
                };
                (etcd::USER_ADD, request.encode_to_vec())
            }
            1 => (
                etcd::USER_DELETE,
                pb::AuthUserDeleteRequest { name: user }.encode_to_vec(),
            ),
            2 => {
                let (password, hashed_password) = (user.clone(), String::new());
                let request = pb::AuthUserChangePasswordRequest {
                    name: user,
                    password,
                    hashed_password,
                };
                (etcd::USER_CHANGE_PASSWORD, request.encode_to_vec())
            }
            3..6 => (etcd::USER_GRANT_ROLE, users::grant(&user, &role).encode_to_vec()),
            6 => {
                let request = pb::AuthUserRevokeRoleRequest { name: user, role };
                (etcd::USER_REVOKE_ROLE, request.encode_to_vec())
            }
            7 => (etcd::ROLE_ADD, pb::AuthRoleAddRequest { name: role }.encode_to_vec()),
            8 => (etcd::ROLE_DELETE, pb::AuthRoleDeleteRequest { role }.encode_to_vec()),
            9..12 => {
                let perm = (!self.0.random_ratio(1, 20)).then(|| self.permission());
                let request = pb::AuthRoleGrantPermissionRequest { name: role, perm };
                (etcd::ROLE_GRANT_PERMISSION, request.encode_to_vec())
            }
            12 => {
                let Permission { key, range_end, .. } = self.permission();
                let request = pb::AuthRoleRevokePermissionRequest { role, key, range_end };
                (etcd::ROLE_REVOKE_PERMISSION, request.encode_to_vec())
            }
            13 => (etcd::USER_GET, pb::AuthUserGetRequest { name: user }.encode_to_vec()),
            14 => (etcd::ROLE_GET, pb::AuthRoleGetRequest { role }.encode_to_vec()),
            _ => (
                self.pick(&[etcd::USER_LIST, etcd::ROLE_LIST, etcd::AUTH_STATUS]),
                vec![],
            ),
        }
    }
}

/// Logs a user in on both servers, which must both succeed or both fail. The password is the user name.
async fn login(sides: &mut [ServerWithUserClients; 2], name: &'static str) {
    let mut tokens = Vec::new();
    for side in &*sides {
        tokens.push(AuthTokenClient::login(&side.channel, name, name).await);
    }
    let codes: Vec<i32> = tokens
        .iter()
        .map(|token| token.as_ref().map_or_else(|status| status.code, |_| 0))
        .collect();
    // For a user without a password, etcd reports that fact, while ringd reports a wrong password.
    assert!(codes[0] == codes[1] || codes == [3, 2], "{name} logs in with {codes:?}");
    for (side, token) in sides.iter_mut().zip(tokens) {
        match token {
            Ok(client) => _ = side.clients.insert(name, client),
            Err(_) => _ = side.clients.remove(name),
        }
    }
}

async fn run(seed: u64, count: u64) -> BTreeMap<String, u64> {
    println!("RINGD_USERS={seed}:{count}");
    let mut sides = [
        ServerWithUserClients::start(Program::subject()).await,
        ServerWithUserClients::start(Program::Reference).await,
    ];
    let mut generator = AuthRequestGenerator(ChaCha8Rng::seed_from_u64(seed));
    let mut tally = BTreeMap::new();
    for number in 0..count {
        let manages = generator.0.random_ratio(1, 4);
        let (method, request) = if manages {
            generator.auth_request()
        } else {
            generator.data_request()
        };
        let caller = match manages {
            true if generator.0.random_ratio(9, 10) => "root",
            _ => generator.pick(&USERS),
        };
        let request: Bytes = request.into();
        let ours = sides[0].send(caller, method, request.clone()).await;
        let theirs = sides[1].send(caller, method, request.clone()).await;
        if let Err(problem) = responses::compare(method, &request, &ours, &theirs) {
            panic!(
                "{problem}: request {number} of {seed}:{count}, {method} {request:?} by {caller:?}\n{}\n{}",
                responses::describe(method, &ours),
                responses::describe(method, &theirs)
            );
        }
        *tally.entry(format!("{method}: {}", theirs.status.message)).or_default() += 1;
        let is_unknown = theirs.status.message.ends_with("user name is empty") && generator.0.random_ratio(1, 3);
        if theirs.status.code == UNAUTHENTICATED || is_unknown {
            login(&mut sides, caller).await;
        }
    }
    tally
}

#[test]
fn random_users_and_their_requests() {
    let runs = match std::env::var("RINGD_USERS") {
        Ok(spec) => {
            let (seed, count) = spec.split_once(':').expect("RINGD_USERS is seed:count");
            vec![(seed.parse().expect("a seed"), count.parse().expect("a count"))]
        }
        Err(_) => vec![(1, COUNT), (support::seed(2), COUNT)],
    };
    let mut seen = BTreeSet::new();
    for (seed, count) in runs {
        let tally = block_on(run(seed, count));
        tally
            .iter()
            .for_each(|(outcome, times)| println!("{times:6} {outcome}"));
        seen.extend(tally.into_keys());
    }
    // The fixed-seed run produces each of these outcomes often; a random run may miss some.
    for outcome in [
        "Range: ",
        "Txn: ",
        "Put: etcdserver: permission denied",
        "Txn: etcdserver: permission denied",
    ] {
        assert!(
            seen.iter().any(|found| found.ends_with(outcome)),
            "no {outcome:?} among them"
        );
    }
}
