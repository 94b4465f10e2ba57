//! Authentication in mixed clusters: every member knows every user, and none serves anonymous callers.

use prost::Message;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use ringd_proto::authpb::permission::Type;
use ringd_proto::etcdserverpb as pb;

use support::{
    block_on,
    cluster::Cluster,
    conversion::ringctl,
    corruption::{KEY_ON_DISK, SMALL_BUDGET, fill, flip_bit},
    etcd,
    exited::ProcessOutput,
    grpc::{Channel, Status, Stream},
    proxy::PeerTrafficProxies,
    server::{Program, Server},
    users::{self, AuthTokenClient},
    wait,
};

const UNAVAILABLE: i32 = 14;

/// Adds a user whose password is its name, with read and write access to the keys that start with its name.
async fn add(root: &AuthTokenClient, channel: &Channel, name: &str) {
    let role = pb::AuthRoleAddRequest { name: name.into() };
    let end = String::from_utf8(etcd::prefix_end(name.as_bytes())).expect("text");
    let permit = users::permit(name, Type::Readwrite, name, &end);
    let made = async {
        root.call::<pb::AuthUserAddResponse>(channel, etcd::USER_ADD, &users::user(name, name))
            .await?;
        root.call::<pb::AuthRoleAddResponse>(channel, etcd::ROLE_ADD, &role)
            .await?;
        root.call::<pb::AuthRoleGrantPermissionResponse>(channel, etcd::ROLE_GRANT_PERMISSION, &permit)
            .await?;
        root.call::<pb::AuthUserGrantRoleResponse>(channel, etcd::USER_GRANT_ROLE, &users::grant(name, name))
            .await
    };
    made.await.expect("a user");
}

/// Checks that every member rejects anonymous calls of every kind, and for that reason rather than a missing leader.
async fn expect_anonymous_rejected(cluster: &Cluster) {
    let anonymous = AuthTokenClient::default();
    for (member, channel) in cluster.members.iter().zip(cluster.channels().await) {
        for (method, request) in [
            (etcd::RANGE, etcd::get("ann/1").encode_to_vec()),
            (etcd::RANGE_STREAM, etcd::get("ann/1").encode_to_vec()),
            (etcd::PUT, etcd::put("ann/1", "x").encode_to_vec()),
            (etcd::DELETE_RANGE, etcd::delete("ann/1").encode_to_vec()),
            (etcd::LEASE_LEASES, vec![]),
            (etcd::MEMBER_LIST, vec![]),
            (etcd::STATUS, vec![]),
            (etcd::HASH_KV, vec![]),
            (etcd::USER_LIST, vec![]),
            ("/etcdserverpb.Maintenance/Snapshot", vec![]),
        ] {
            let reply = anonymous.call_raw(&channel, method, request.into()).await;
            assert_eq!(
                (reply.status.message.as_str(), reply.messages.len()),
                ("etcdserver: user name is empty", 0),
                "{method} at {}",
                member.name()
            );
        }
    }
}

/// Waits until all members have the same hash at the latest revision.
async fn expect_same(cluster: &Cluster, root: &str) {
    wait::until_async("the members have the same hash", async || {
        let mut hashes = Vec::new();
        for channel in cluster.channels().await {
            let root = AuthTokenClient::login(&channel, root, root)
                .await
                .expect("root logs in");
            let hash: Result<pb::HashKvResponse, Status> = root
                .call(&channel, etcd::HASH_KV, &pb::HashKvRequest { revision: 0 })
                .await;
            hashes.push(hash.map(|hash| (hash.hash_revision, hash.hash)));
        }
        let are_equal = hashes.windows(2).all(|pair| pair[0].is_ok() && pair[0] == pair[1]);
        are_equal.then_some(()).ok_or(hashes)
    })
    .await;
}

/// Sends random requests as three users, for their own and each other's keys, through all members.
async fn load(cluster: &Cluster, seed: u64, count: usize) {
    let mut random = ChaCha8Rng::seed_from_u64(seed);
    let channels = cluster.channels().await;
    let mut clients = Vec::new();
    for name in ["ann", "bob", "root"] {
        for channel in &channels {
            // A token is valid on every member, whichever member issued it.
            clients.push((
                name,
                AuthTokenClient::login(channel, name, name).await.expect("a token"),
            ));
        }
    }
    for _ in 0..count {
        let (name, client) = &clients[random.random_range(0..clients.len())];
        let channel = &channels[random.random_range(0..channels.len())];
        let owner = ["ann", "bob"][random.random_range(0..2)];
        let key = format!("{owner}/{}", random.random_range(0..20));
        let result = match random.random_range(0..3) {
            0 => {
                let get: Result<pb::RangeResponse, Status> = client.call(channel, etcd::RANGE, &etcd::get(&key)).await;
                get.map(drop)
            }
            1 => {
                let put: Result<pb::PutResponse, Status> =
                    client.call(channel, etcd::PUT, &etcd::put(&key, *name)).await;
                put.map(drop)
            }
            _ => {
                let delete: Result<pb::DeleteRangeResponse, Status> =
                    client.call(channel, etcd::DELETE_RANGE, &etcd::delete(&key)).await;
                delete.map(drop)
            }
        };
        let is_permitted = [owner, "root"].contains(name);
        match result {
            Ok(()) => assert!(is_permitted, "{name} uses {key}"),
            Err(status) if status.code == UNAVAILABLE => {}
            Err(status) => assert!(
                !is_permitted && status.message == "etcdserver: permission denied",
                "{name} and {key}: {status:?}"
            ),
        }
    }
}

#[test]
fn mixed_cluster_enforces_the_same_permissions_everywhere() {
    let cluster = Cluster::start_with(
        &[Program::Ringd, Program::Reference, Program::Ringd],
        &["--bcrypt-cost=4"],
    );
    block_on(async {
        cluster.transfer_leadership(0).await;
        let first = cluster.channels().await.remove(0);
        let root = users::enable(&first).await;
        add(&root, &first, "ann").await;
        add(&root, &first, "bob").await;
        expect_anonymous_rejected(&cluster).await;
        tokio::join!(load(&cluster, 1, 400), load(&cluster, 2, 400), load(&cluster, 3, 400));
        expect_same(&cluster, "root").await;
        expect_anonymous_rejected(&cluster).await;
        for leader in [0, 1] {
            // An expired lease's keys are deleted whether ringd or etcd leads and proposes the revocation.
            let ann = AuthTokenClient::login(&first, "ann", "ann").await.expect("a token");
            let lease = pb::LeaseGrantRequest { ttl: 5, id: 7 };
            let granted: Result<pb::LeaseGrantResponse, Status> = ann.call(&first, etcd::LEASE_GRANT, &lease).await;
            granted.expect("a lease");
            let put = etcd::leased_put("ann/leased", "v", 7);
            let written: Result<pb::PutResponse, Status> = ann.call(&first, etcd::PUT, &put).await;
            written.expect("a put");
            wait::until_async(&format!("leader {leader} expires the lease"), async || {
                let found = ann
                    .call::<pb::RangeResponse>(&first, etcd::RANGE, &etcd::get("ann/leased"))
                    .await;
                found
                    .as_ref()
                    .is_ok_and(|found| found.kvs.is_empty())
                    .then_some(())
                    .ok_or(found)
            })
            .await;
            if leader == 0 {
                let target_id = pb::StatusRequest {};
                let second = cluster.channels().await.remove(1);
                let status: pb::StatusResponse = root.call(&second, etcd::STATUS, &target_id).await.expect("a status");
                let target_id = status.header.expect("a header").member_id;
                let moved: Result<pb::MoveLeaderResponse, Status> = root
                    .call(&first, etcd::MOVE_LEADER, &pb::MoveLeaderRequest { target_id })
                    .await;
                moved.expect("another leader");
            }
        }
        expect_same(&cluster, "root").await;
    });
}

/// The third member is down while users are created and the log is truncated, so it receives them in a snapshot.
fn learns_users(programs: [Program; 3]) {
    let flags = [
        "--snapshot-count=50",
        "--snapshot-catchup-entries=10",
        "--bcrypt-cost=4",
    ];
    let mut cluster = Cluster::start_with(&programs, &flags);
    block_on(async {
        cluster.transfer_leadership(0).await;
        cluster.members[2].kill();
        let first = cluster.members[0].channel().await;
        let root = users::enable(&first).await;
        add(&root, &first, "ann").await;
        for number in 0..200 {
            let put = etcd::put(format!("ann/{number}"), vec![b'v'; 100_000]);
            let written: Result<pb::PutResponse, Status> = root.call(&first, etcd::PUT, &put).await;
            written.expect("a put");
        }
        cluster.members[2].restart();
        expect_same(&cluster, "root").await;
        expect_anonymous_rejected(&cluster).await;
        expect_permissions(&cluster, 2).await;
    });
}

/// Checks that a user can read its own keys on this member, and no others.
async fn expect_permissions(cluster: &Cluster, member: usize) {
    let channel = cluster.members[member].channel().await;
    let ann = AuthTokenClient::login(&channel, "ann", "ann").await.expect("a token");
    let get = |key: &str| etcd::get_serializable(key);
    let own: Result<pb::RangeResponse, Status> = ann.call(&channel, etcd::RANGE, &get("ann/7")).await;
    assert_eq!(own.expect("a read").kvs.len(), 1);
    let others: Result<pb::RangeResponse, Status> = ann.call(&channel, etcd::RANGE, &get("bob/7")).await;
    assert_eq!(others.unwrap_err().message, "etcdserver: permission denied");
}

#[test]
fn lagging_etcd_gets_users_from_a_ringd_snapshot() {
    learns_users([Program::Ringd, Program::Ringd, Program::Reference]);
}

#[test]
fn lagging_ringd_gets_users_from_an_etcd_snapshot() {
    learns_users([Program::Reference, Program::Reference, Program::Ringd]);
}

/// The third member, a ringd, is cut off while users change and the log is truncated.
fn keeps_tokens(others: Program, kind: &str) {
    let kind_flag = format!("--auth-token={kind}");
    let flags = [
        kind_flag.as_str(),
        "--snapshot-count=50",
        "--snapshot-catchup-entries=10",
        "--bcrypt-cost=4",
    ];
    let mut cluster = Cluster::unstarted(&[others, others, Program::Ringd], &flags);
    let proxies = PeerTrafficProxies::start_cluster(&mut cluster);
    block_on(async {
        cluster.transfer_leadership(0).await;
        let (first, third) = (cluster.members[0].channel().await, cluster.members[2].channel().await);
        let root = users::enable(&first).await;
        let mut clients = Vec::new();
        for name in ["kept", "deleted", "recreated", "changed"] {
            add(&root, &first, name).await;
            clients.push((name, AuthTokenClient::login(&third, name, name).await.expect("a token")));
        }
        let mut kept = watch_own_key(&third, "kept").await;
        let mut recreated = watch_own_key(&third, "recreated").await;
        for other in [0, 1] {
            proxies.cut(other, 2);
            proxies.cut(2, other);
        }
        change_users(&root, &first).await;
        let root = AuthTokenClient::login(&first, "root", "root").await.expect("a token");
        for number in 0..200 {
            root.ok(&first, etcd::PUT, &etcd::put(number.to_string(), vec![b'v'; 100_000]))
                .await;
        }
        root.ok(&first, etcd::DEFRAGMENT, &()).await;
        proxies.sever();
        proxies.heal();
        cluster.await_count(&[2], "etcd_network_snapshot_receive_success", 1);
        for (name, client) in clients {
            let refusal = wait::until_async("the member serves reads", async || {
                match client.call::<()>(&third, etcd::RANGE, &etcd::get(name)).await {
                    Err(status) if status.code == UNAVAILABLE => Err(status),
                    read => Ok(read.err().map(|status| status.message)),
                }
            });
            let expected = match name {
                "kept" => None,
                "recreated" | "changed" if kind != "simple" => Some("etcdserver: revision of auth store is old"),
                _ => Some("etcdserver: invalid auth token"),
            };
            assert_eq!(refusal.await.as_deref(), expected, "{name}");
        }
        root.ok(&first, etcd::PUT, &etcd::put("kept", "")).await;
        root.ok(&first, etcd::PUT, &etcd::put("recreated", "")).await;
        assert_eq!(kept.watch_response().await.events.len(), 1);
        assert_eq!(recreated.next::<()>().await.expect_err("no event").code, UNAVAILABLE);
    });
}

/// Does to the users `deleted`, `recreated` and `changed` what their names say.
async fn change_users(root: &AuthTokenClient, channel: &Channel) {
    for name in ["deleted", "recreated"] {
        root.ok(
            channel,
            etcd::USER_DELETE,
            &pb::AuthUserDeleteRequest { name: name.into() },
        )
        .await;
    }
    root.ok(channel, etcd::USER_ADD, &users::user("recreated", "recreated"))
        .await;
    root.ok(channel, etcd::USER_GRANT_ROLE, &users::grant("recreated", "recreated"))
        .await;
    let change = users::change_password("changed", "new");
    root.ok(channel, etcd::USER_CHANGE_PASSWORD, &change).await;
}

async fn watch_own_key(channel: &Channel, name: &'static str) -> Stream {
    let client = AuthTokenClient::login(channel, name, name).await.expect("a token");
    let mut stream = client.stream(channel, etcd::WATCH).await.expect("a stream");
    stream.create_watch(etcd::watch(name));
    assert!(!stream.watch_response().await.canceled);
    stream
}

#[test]
fn watch_at_a_lagging_member_outlasts_a_new_password_but_not_a_new_user() {
    let cluster = Cluster::start_with(&[Program::Ringd; 3], &["--bcrypt-cost=4"]);
    block_on(async {
        cluster.transfer_leadership(0).await;
        let channels = cluster.channels().await;
        let root = users::enable(&channels[0]).await;
        for name in ["deleted", "recreated", "changed"] {
            add(&root, &channels[0], name).await;
        }
        let mut changed = watch_own_key(&channels[2], "changed").await;
        let mut recreated = watch_own_key(&channels[2], "recreated").await;
        cluster.members[2].signal("STOP");
        change_users(&root, &channels[0]).await;
        root.ok(&channels[0], etcd::PUT, &etcd::put("changed", "")).await;
        root.ok(&channels[0], etcd::PUT, &etcd::put("recreated", "")).await;
        cluster.members[2].signal("CONT");
        assert_eq!(changed.watch_response().await.events.len(), 1);
        assert_eq!(recreated.next::<()>().await.expect_err("no event").code, UNAVAILABLE);
        // Enabling authentication recomputes all permissions.
        root.ok(&channels[0], etcd::AUTH_DISABLE, &()).await;
        AuthTokenClient::default()
            .ok(&channels[0], etcd::AUTH_ENABLE, &())
            .await;
        let root = AuthTokenClient::login(&channels[0], "root", "root")
            .await
            .expect("a token");
        root.ok(&channels[0], etcd::PUT, &etcd::put("changed", "")).await;
        assert_eq!(changed.watch_response().await.events.len(), 1);
    });
}

#[test]
fn tokens_of_unchanged_users_outlast_a_native_snapshot() {
    keeps_tokens(Program::Ringd, "simple");
}

#[test]
fn tokens_of_unchanged_users_outlast_an_etcd_snapshot() {
    keeps_tokens(Program::Reference, "simple");
}

#[test]
fn jwts_of_unchanged_users_outlast_an_etcd_snapshot() {
    let secret = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(secret.path(), "a secret").expect("the file is written");
    let kind = format!("jwt,sign-method=HS256,priv-key={}", secret.path().display());
    keeps_tokens(Program::Reference, &kind);
}

#[test]
fn tokens_outlast_a_repair_of_the_page_file() {
    let cluster = Cluster::start_with(&[Program::Ringd; 3], &["--bcrypt-cost=4", SMALL_BUDGET]);
    block_on(async {
        cluster.transfer_leadership(0).await;
        fill(&cluster.members[0]).await;
        flip_bit(&cluster.members[2], KEY_ON_DISK).await;
        let channel = cluster.members[2].channel().await;
        let root = users::enable(&channel).await;
        let hash = async || root.call::<()>(&channel, etcd::HASH_KV, &()).await;
        assert_eq!(hash().await.unwrap_err().message, "etcdserver: corrupt cluster");
        cluster.await_count(&[2], "ringd_repairs_total", 1);
        wait::until_async("the token is accepted", hash).await;
    });
}

/// The names share a long start, so that their keys in the page file sort differently.
#[test]
fn long_names_from_etcd_survive_apply_restart_export_and_import() {
    let programs = [Program::Reference, Program::Reference, Program::Ringd];
    let mut cluster = Cluster::start_with(&programs, &["--bcrypt-cost=4"]);
    let mut names = Vec::from([1002, 1003, 1024, 1025, 1026, 2000, 32_768].map(|length| "n".repeat(length)));
    names.push("n".repeat(1010) + "z");
    let expect_names = async |member: &Server| {
        let channel = member.channel().await;
        let users: pb::AuthUserListResponse = channel.call(etcd::USER_LIST, &()).await.expect("the users");
        let roles: pb::AuthRoleListResponse = channel.call(etcd::ROLE_LIST, &()).await.expect("the roles");
        assert!(users.users == names && roles.roles == names);
        for name in &names {
            let granted = channel
                .call::<()>(etcd::USER_GRANT_ROLE, &users::grant(name, name))
                .await;
            granted.expect("both are found by name");
        }
    };
    block_on(async {
        cluster.transfer_leadership(0).await;
        let (first, anonymous) = (cluster.members[0].channel().await, AuthTokenClient::default());
        for name in &names {
            anonymous.ok(&first, etcd::USER_ADD, &users::user(name, "secret")).await;
            anonymous
                .ok(&first, etcd::ROLE_ADD, &pb::AuthRoleAddRequest { name: name.clone() })
                .await;
        }
        let member = &mut cluster.members[2];
        expect_names(member).await;
        for program in [Program::Ringd, Program::Reference, Program::Ringd] {
            member.stop();
            if program == Program::Reference {
                ProcessOutput::of(ringctl(member, &["export", "--etcd-version=3.7"])).expect(0, &[]);
            }
            member.set_program(program);
            member.set_arguments(&[]);
            member.restart();
            expect_names(member).await;
        }
    });
}
