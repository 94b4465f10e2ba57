//! Data directories of earlier versions open without loss. Each `tests/blackbox/fixtures/*.tar.gz` has the directory of
//! a ringd that was killed, and its responses from just before. `scripts/make-fixture` creates one.

use crate::compression::{self, MIGRATION_FINISHED, MIGRATION_STARTED};
use prost::Message;
use ringd_proto::authpb::permission::Type;
use ringd_proto::etcdserverpb as pb;
use ringd_proto::etcdserverpb::request_op::Request;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use support::grpc::Channel;
use support::server::{Program, Server};
use support::{block_on, etcd, incompressible, users, wait};

const KEYS: usize = 200;
const LEASES: [i64; 3] = [7, 8, 1 << 40];
/// A lease TTL that is longer than any test runs.
const TTL_S: i64 = 1_000_000;
/// The folder of recorded responses in a fixture.
const RESPONSES: &str = "answers";
/// The recorded users and roles. Fixtures from before authentication lack this file.
const USERS: &str = "users";

/// Describes all users and roles.
async fn users_and_roles(channel: &Channel) -> (String, Vec<u8>) {
    let users: pb::AuthUserListResponse =
        (channel.call(etcd::USER_LIST, &pb::AuthUserListRequest {}).await).expect("users");
    let roles: pb::AuthRoleListResponse =
        (channel.call(etcd::ROLE_LIST, &pb::AuthRoleListRequest {}).await).expect("roles");
    let status: pb::AuthStatusResponse =
        (channel.call(etcd::AUTH_STATUS, &pb::AuthStatusRequest {}).await).expect("a status");
    let mut description = format!("revision {}\n", status.auth_revision);
    for name in users.users {
        let request = pb::AuthUserGetRequest { name: name.clone() };
        let user: pb::AuthUserGetResponse = channel.call(etcd::USER_GET, &request).await.expect("a user");
        description += &format!("user {name}: {:?}\n", user.roles);
    }
    for role in roles.roles {
        let request = pb::AuthRoleGetRequest { role: role.clone() };
        let found: pb::AuthRoleGetResponse = channel.call(etcd::ROLE_GET, &request).await.expect("a role");
        description += &format!("role {role}: {:?}\n", found.perm);
    }
    (USERS.to_string(), description.into_bytes())
}

/// Adds a user with a role, without enabling authentication.
async fn make_users(channel: &Channel) {
    let role = pb::AuthRoleAddRequest { name: "role".into() };
    let permit = users::permit("role", Type::Read, "key/", "key0");
    let _: pb::AuthUserAddResponse = (channel.call(etcd::USER_ADD, &users::user("ann", "ann")).await).expect("a user");
    let _: pb::AuthRoleAddResponse = channel.call(etcd::ROLE_ADD, &role).await.expect("a role");
    let _: pb::AuthRoleGrantPermissionResponse =
        (channel.call(etcd::ROLE_GRANT_PERMISSION, &permit).await).expect("a permission");
    let _: pb::AuthUserGrantRoleResponse =
        (channel.call(etcd::USER_GRANT_ROLE, &users::grant("ann", "role")).await).expect("a role");
}

/// The encoded responses to a fixed set of requests, by name, without headers and remaining lease TTLs.
async fn responses(channel: &Channel, has_users: bool) -> Vec<(String, Vec<u8>)> {
    let mut all = Vec::new();
    if has_users {
        all.push(users_and_roles(channel).await);
    }
    let newest = channel.range(&etcd::get("key/000")).await;
    let newest = newest.header.expect("a header").revision;
    let hash: pb::HashKvResponse =
        (channel.call(etcd::HASH_KV, &pb::HashKvRequest { revision: 0 }).await).expect("a hash");
    let compacted = hash.compact_revision;
    assert!(0 < compacted && compacted < newest - 10, "{compacted} of {newest}");
    for revision in [compacted + 1, (compacted + newest) / 2, newest - 1, newest] {
        let hash: pb::HashKvResponse =
            (channel.call(etcd::HASH_KV, &pb::HashKvRequest { revision }).await).expect("a hash");
        let found = format!("{} since {}", hash.hash, hash.compact_revision);
        all.push((format!("hash at {revision}"), found.into_bytes()));
        let request = pb::RangeRequest {
            revision,
            ..etcd::get_range([0], [0])
        };
        let listed = channel.range(&request).await;
        assert!(listed.count > 10, "{} keys", listed.count);
        let listed = pb::RangeResponse { header: None, ..listed };
        all.push((format!("keys at {revision}"), listed.encode_to_vec()));
    }
    for id in LEASES {
        let request = pb::LeaseTimeToLiveRequest { id, keys: true };
        let lease: pb::LeaseTimeToLiveResponse =
            channel.call(etcd::LEASE_TIME_TO_LIVE, &request).await.expect("a lease");
        assert!(lease.ttl > 0 && !lease.keys.is_empty(), "{lease:?}");
        let lease = pb::LeaseTimeToLiveResponse {
            header: None,
            ttl: 0,
            ..lease
        };
        all.push((format!("lease {id}"), lease.encode_to_vec()));
    }
    let alarms = channel.alarms().await;
    assert_eq!(alarms.alarms.len(), 1);
    let alarms = pb::AlarmResponse { header: None, ..alarms };
    all.push(("alarms".to_string(), alarms.encode_to_vec()));
    all
}

fn value(key: usize, round: usize) -> Vec<u8> {
    // Most values are short, and some are too long for a leaf of the page file.
    let length = if key.is_multiple_of(50) {
        300_000
    } else {
        10 + key % 7 * 200
    };
    vec![b'a' + ((key + round) % 26) as u8; length]
}

/// Writes one round of test data: overwrites every key, puts more keys in a transaction, and deletes a few.
async fn write(channel: &Channel, round: usize) -> i64 {
    for key in 0..KEYS {
        let put = pb::PutRequest {
            lease: LEASES.get(key % 10).copied().unwrap_or(0),
            ..etcd::put(format!("key/{key:03}"), value(key, round))
        };
        channel.put_with(&put).await;
    }
    // Values for the per-family and per-class compression dictionaries, some never sampled, and an incompressible one.
    for (prefix, count, length) in [
        ("pods/a/web-", 40, 3000),
        ("minions/", 30, 1000),
        ("secrets/a/", 3, 3000),
    ] {
        for number in 0..count {
            let put = etcd::put(
                format!("/registry/{prefix}{number}"),
                compression::object(number, round, length),
            );
            channel.put_with(&put).await;
        }
    }
    channel.put("encrypted", incompressible(round, 2000)).await;
    let several = |numbers: std::ops::Range<usize>| {
        let put = |key| Request::RequestPut(etcd::put(format!("together/{key}"), value(key + 1, round)));
        numbers.map(|key| etcd::operation(put(key))).collect()
    };
    channel.txn(&etcd::txn_of(several(0..20))).await;
    let gone = etcd::delete_range(format!("key/{:03}", 20 * round), format!("key/{:03}", 20 * round + 15));
    let deleted = channel.delete(&gone).await;
    deleted.header.expect("a header").revision
}

/// Writes a partly compacted history to the page file, and more that is only in the WAL.
async fn fill(server: &mut Server) -> Channel {
    let channel = server.channel().await;
    for id in LEASES {
        channel.grant_lease(id, TTL_S).await;
    }
    let first = write(&channel, 0).await;
    write(&channel, 1).await;
    make_users(&channel).await;
    channel.compact(first, true).await;
    server.restart_cleanly();
    let channel = server.channel().await;
    let third = write(&channel, 2).await;
    channel.compact(third - 50, true).await;
    write(&channel, 3).await;
    channel.alarm(&etcd::raise_alarm(0, pb::AlarmType::Nospace)).await;
    channel
}

fn tar(arguments: &[&str], directory: &Path) {
    let done = Command::new("tar").arg("-C").arg(directory).args(arguments).status();
    assert!(done.expect("tar runs").success(), "tar {arguments:?}");
}

/// Creates a fixture. Run by `scripts/make-fixture`, with the program in `RINGD_BINARY`.
#[test]
#[ignore = "makes a fixture"]
fn make() {
    let into = std::env::var("RINGD_FIXTURE").expect("RINGD_FIXTURE is the file to make");
    let mut server = Server::start(Program::Ringd, &[]);
    let responses = block_on(async {
        let channel = fill(&mut server).await;
        responses(&channel, true).await
    });
    server.kill();
    let data = server.data_directory();
    let directory = data.join(RESPONSES);
    fs::create_dir(&directory).expect("a directory");
    for (name, response) in responses {
        fs::write(directory.join(name), response).expect("a response");
    }
    // The files are mostly zeros, which a sparse archive omits.
    let pack = [
        "--sparse",
        "--hole-detection=raw",
        "--owner=0",
        "--group=0",
        "-czf",
        &into,
        ".",
    ];
    tar(&pack, &data);
}

/// Polls `/readyz`, because `/health` fails on the stored alarm.
fn wait_until_ready(server: &Server) {
    wait::until("the server is ready", || {
        server.http_body("/readyz").is_ok_and(|body| body == "ok\n")
    });
}

fn assert_recorded_responses(server: &Server, fixture: &Path) {
    let stored = server.data_directory().join(RESPONSES);
    let responses = server.with_channel(async |channel| responses(&channel, stored.join(USERS).exists()).await);
    assert_eq!(
        fs::read_dir(&stored).expect("the recorded responses").count(),
        responses.len()
    );
    for (name, response) in responses {
        let expected = fs::read(stored.join(&name)).unwrap_or_else(|error| panic!("{name}: {error}"));
        assert!(response == expected, "{}: {name} differs", fixture.display());
    }
}

/// Opens a fixture's data directory, lets it migrate, and writes to it. Returns the page format that it had.
fn check_fixture(fixture: &Path) -> u32 {
    let mut server = Server::prepare(Program::Ringd, &["--log-level=info"]);
    let data = server.data_directory();
    fs::create_dir_all(&data).expect("a data directory");
    tar(&["--no-same-owner", "-xzf", fixture.to_str().expect("a name")], &data);
    let format = compression::page_format(&server);
    assert_eq!(compression::has_dictionaries(&server), format > 1);
    server.spawn().expect("startup");
    wait_until_ready(&server);
    assert_recorded_responses(&server, fixture);
    assert!(data.join("member/snap/db.ringd").symlink_metadata().is_err());
    if format == 1 {
        compression::wait_for_log(&server, 0, MIGRATION_FINISHED);
    }
    assert!(server.stop().success());
    assert_eq!(compression::page_format(&server), 2);
    server.spawn().expect("startup");
    wait_until_ready(&server);
    assert_recorded_responses(&server, fixture);
    assert_eq!(
        server.log().matches(MIGRATION_STARTED).count(),
        usize::from(format == 1)
    );
    // The member accepts new writes, and restarts with them.
    server.with_channel(async |channel| {
        channel.alarm(&etcd::disarm(0, pb::AlarmType::Nospace)).await;
        write(&channel, 4).await;
    });
    server.restart_cleanly();
    server.with_channel(async |channel| {
        let listed = channel.range(&etcd::get_prefix("key/")).await;
        assert_eq!(listed.count as usize, KEYS - 15);
    });
    format
}

#[test]
fn directories_of_earlier_versions_open_and_migrate_without_loss() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures");
    let entries = fs::read_dir(&directory).expect("the fixtures");
    let mut fixtures: Vec<PathBuf> = entries.map(|entry| entry.expect("a file").path()).collect();
    // Skip the subdirectory, which is a sample of a continuous backup and not a data directory.
    fixtures.retain(|path| path.is_file());
    fixtures.sort();
    let formats: Vec<u32> = fixtures.iter().map(|fixture| check_fixture(fixture)).collect();
    assert!(formats.contains(&1) && formats.contains(&2), "{formats:?}");
}
