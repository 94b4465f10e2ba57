//! Shared by the tests of import and export: the commands, a workload, and a description of a member's whole state.

use super::exited::ProcessOutput;
use super::grpc::Channel;
use super::server::{Program, Server};
use super::users::{self, AuthTokenClient};
use super::{block_on, cli::ringctl_path, etcd, incompressible, wait};
use prost::Message;
use ringd_proto::authpb::permission::Type;
use ringd_proto::etcdserverpb as pb;
use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::Mutex;
use std::time::Duration;

/// Flags with which etcd commits its database only when it must, so that a kill leaves the WAL far ahead. They also
/// avoid a bug of 3.5.1, whose periodic commit can record an entry as applied before it is.
pub const LAZY_COMMITS: [&str; 2] = ["--backend-batch-interval=1h", "--backend-batch-limit=1000000"];
const LEASE: i64 = 0x77;
const COMPACTED_AT: i64 = 20;

/// ringctl with these arguments, on the server's data directory.
pub fn ringctl(server: &Server, arguments: &[&str]) -> Command {
    let mut command = Command::new(ringctl_path());
    command.args(arguments).arg("--data-dir").arg(server.data_directory());
    command
}

/// The path, length and modification time of everything below `path`.
fn file_versions(path: &Path) -> BTreeSet<String> {
    let version = fs::metadata(path).map(|found| (found.len(), found.modified().ok()));
    let entries = fs::read_dir(path).into_iter().flatten().flatten();
    let below = entries.flat_map(|entry| file_versions(&entry.path()));
    below.chain([format!("{} {version:?}", path.display())]).collect()
}

/// Runs `import --dry-run` on a stopped member's directory, and asserts that it changes nothing.
pub fn dry_run(server: &Server, flags: &[&str]) -> ProcessOutput {
    let before = file_versions(&server.data_directory());
    let predicted = ProcessOutput::of(ringctl(server, &[&["import", "--dry-run"][..], flags].concat()));
    assert_eq!(file_versions(&server.data_directory()), before);
    predicted
}

/// Runs `ringctl import`, and asserts that a dry run has predicted its error, or its warnings, member and revision.
pub fn import(server: &Server, flags: &[&str]) -> ProcessOutput {
    let predicted = dry_run(server, flags);
    let real = ProcessOutput::of(ringctl(server, &[&["import"][..], flags].concat()));
    let mut expected = Vec::new();
    for line in real.output.lines() {
        if line.starts_with("Error: ") || line.starts_with("Warning: ") || line.ends_with("nothing to import") {
            expected.push(line);
        } else if let Some((_, summary)) = line.split_once(": member ") {
            expected.extend(summary.split([',', ';']).take(2));
        }
    }
    predicted.expect(real.code.expect("an exit code"), &expected);
    real
}

/// Makes ringd the program that starts next, and asserts that a dry run expects its import to succeed.
pub fn switch_to_ringd(server: &mut Server) {
    let command = server.command(Program::Ringd);
    let flags = command.get_args().filter_map(|flag| flag.to_str());
    let wal_flag = Vec::from_iter(flags.filter(|flag| flag.starts_with("--wal-dir=")));
    dry_run(server, &wal_flag).expect(0, &[]);
    server.set_program(Program::Ringd);
}

/// The `--etcd-version` of a program.
pub fn version_of(program: Program) -> &'static str {
    match program {
        Program::Etcd351 => "3.5",
        Program::Etcd36 => "3.6",
        Program::Reference | Program::Ringd => "3.7",
    }
}

/// Exports a stopped member's directory, and makes `program` the one that starts next.
pub fn export(server: &mut Server, program: Program) {
    let command = ringctl(server, &["export", "--etcd-version", version_of(program)]);
    ProcessOutput::of(command).expect(0, &["exported"]);
    server.set_program(program);
}

/// Gives a stopped member's directory the layout of releases up to 0.3.0: a guard file in the page file's place.
pub fn write_layout_1(server: &Server) {
    let database = server.page_file();
    fs::rename(&database, database.with_file_name("db.ringd")).expect("a page file");
    fs::write(database, format!("{:\0<8192}", "ringd data directory\n")).expect("a guard file");
}

/// Copies a directory as kubeadm does: file by file, over what is there, and removing nothing.
pub fn copy_over(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("a directory");
    for entry in fs::read_dir(from).expect("a directory") {
        let path = entry.expect("an entry").path();
        let target = to.join(path.file_name().expect("a name"));
        match path.is_dir() {
            true => copy_over(&path, &target),
            false => drop(fs::copy(&path, &target).expect("a copy")),
        }
    }
}

/// A connection as root.
pub struct RootUserConnection {
    pub channel: Channel,
    client: AuthTokenClient,
}

impl RootUserConnection {
    /// Waits until the server accepts the login. Unlike a health check, that works while an alarm is raised.
    pub async fn open(server: &Server) -> RootUserConnection {
        let log_in = async || {
            let channel = Channel::connect(&server.address()).await.ok()?;
            let client = AuthTokenClient::login(&channel, "root", "root").await.ok()?;
            Some(RootUserConnection { channel, client })
        };
        let attempt = async || tokio::time::timeout(Duration::from_secs(10), log_in()).await.ok()?;
        wait::until_async("root logs in", attempt).await
    }

    /// Makes a call that must succeed.
    pub async fn call<R: Message + Default>(&self, method: &str, request: &impl Message) -> R {
        let response = self.client.call(&self.channel, method, request).await;
        response.unwrap_or_else(|status| panic!("{method}: {status:?}"))
    }

    /// Makes a call whose response does not matter, and returns whether it succeeded.
    pub async fn succeeds(&self, method: &str, request: &impl Message) -> bool {
        self.client.call::<()>(&self.channel, method, request).await.is_ok()
    }

    /// Raises or clears a NOSPACE alarm.
    pub async fn set_alarm(&self, action: pb::alarm_request::AlarmAction) {
        let request = etcd::alarm(action, 0xa1, pb::AlarmType::Nospace);
        self.call::<()>(etcd::ALARM, &request).await;
    }

    /// Adds a learner that never starts. Returns whether the cluster accepted it.
    pub async fn add_learner(&self, peer_url: &str) -> bool {
        let request = etcd::add_member(peer_url, true);
        self.succeeds(etcd::MEMBER_ADD, &request).await
    }

    /// Everything that clients can see, except for remaining TTLs and the identity of the responding member.
    pub async fn describe(&self) -> Vec<String> {
        let all = |revision| etcd::get_prefix_at("/", revision);
        let current: pb::RangeResponse = self.call(etcd::RANGE, &all(0)).await;
        let header = current.header.expect("a header");
        let mut lines = vec![format!("cluster {:x} at {}", header.cluster_id, header.revision)];
        for revision in [COMPACTED_AT + 1, (COMPACTED_AT + header.revision) / 2, header.revision] {
            let hash: pb::HashKvResponse = self.call(etcd::HASH_KV, &pb::HashKvRequest { revision }).await;
            lines.push(format!(
                "hash at {revision}: {} from {}",
                hash.hash, hash.compact_revision
            ));
            let listed: pb::RangeResponse = self.call(etcd::RANGE, &all(revision)).await;
            lines.extend(listed.kvs.iter().map(|pair| format!("at {revision}: {pair:?}")));
        }
        let request = pb::LeaseTimeToLiveRequest { id: LEASE, keys: true };
        let mut lease: pb::LeaseTimeToLiveResponse = self.call(etcd::LEASE_TIME_TO_LIVE, &request).await;
        lease.keys.sort();
        let alarms: pb::AlarmResponse = self.call(etcd::ALARM, &pb::AlarmRequest::default()).await;
        let users: pb::AuthUserListResponse = self.call(etcd::USER_LIST, &pb::AuthUserListRequest {}).await;
        let request = pb::AuthRoleGetRequest { role: "reader".into() };
        let role: pb::AuthRoleGetResponse = self.call(etcd::ROLE_GET, &request).await;
        let auth: pb::AuthStatusResponse = self.call(etcd::AUTH_STATUS, &pb::AuthStatusRequest {}).await;
        let listed: pb::MemberListResponse = self.call(etcd::MEMBER_LIST, &pb::MemberListRequest::default()).await;
        let member = |member: &pb::Member| format!("{:x} {:?} {}", member.id, member.peer_ur_ls, member.is_learner);
        lines.extend(listed.members.iter().map(member));
        lines.push(format!(
            "lease {} {:?}, {:?}",
            lease.granted_ttl, lease.keys, alarms.alarms
        ));
        lines.push(format!("{:?} {:?} at {}", users.users, role.perm, auth.auth_revision));
        lines
    }
}

/// Logs in as root, and describes all state that clients can see, as [`RootUserConnection::describe`] does.
pub fn describe(server: &Server) -> Vec<String> {
    block_on(async { RootUserConnection::open(server).await.describe().await })
}

/// Asserts that two descriptions are equal, and shows only the first difference.
pub fn expect_same(found: &[String], wanted: &[String]) {
    for (found, wanted) in found.iter().zip(wanted) {
        assert!(found == wanted, "{found:.300}\nand not\n{wanted:.300}");
    }
    assert_eq!(found.len(), wanted.len());
}

/// Enables authentication, and writes a history with a lease, large values, deletions and a compaction.
pub async fn populate(server: &Server) -> RootUserConnection {
    users::enable(&server.channel().await).await;
    let root = RootUserConnection::open(server).await;
    let role = pb::AuthRoleAddRequest { name: "reader".into() };
    root.call::<()>(etcd::ROLE_ADD, &role).await;
    let permit = users::permit("reader", Type::Read, "/", "0");
    root.call::<()>(etcd::ROLE_GRANT_PERMISSION, &permit).await;
    root.call::<()>(etcd::USER_ADD, &users::user("ann", "ann")).await;
    root.call::<()>(etcd::USER_GRANT_ROLE, &users::grant("ann", "reader"))
        .await;
    let root = RootUserConnection::open(server).await;
    let grant = etcd::grant_lease(LEASE, 100_000);
    root.call::<()>(etcd::LEASE_GRANT, &grant).await;
    for number in 0..40usize {
        let value = [incompressible(number, number * 20), vec![b'v'; number * 100]].concat();
        let put = pb::PutRequest {
            lease: if number.is_multiple_of(5) { LEASE } else { 0 },
            ..etcd::put(format!("/key/{}", number % 15), value)
        };
        root.call::<()>(etcd::PUT, &put).await;
    }
    root.call::<()>(etcd::DELETE_RANGE, &etcd::delete("/key/3")).await;
    let compact = etcd::compaction(COMPACTED_AT, true);
    root.call::<()>(etcd::COMPACT, &compact).await;
    root
}

/// Kills the server while eight clients write new keys below `prefix` and a ninth makes writes that apply denies.
/// `before_kill` runs while they write. Returns the acknowledged keys.
pub async fn kill_under_load(
    server: &mut Server,
    prefix: &str,
    before_kill: impl AsyncFnOnce(&RootUserConnection),
) -> Vec<String> {
    let root = RootUserConnection::open(server).await;
    let reader = AuthTokenClient::login(&root.channel, "ann", "ann")
        .await
        .expect("a login");
    let acknowledged = Mutex::new(Vec::new());
    let count = || acknowledged.lock().expect("not poisoned").len();
    let write = async |writer: usize| {
        for key in (0..).map(|number| format!("{prefix}/{writer}/{number}")) {
            if root.succeeds(etcd::PUT, &etcd::put(&key, &key)).await {
                acknowledged.lock().expect("not poisoned").push(key);
            } else {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        }
    };
    let write_denied = async {
        loop {
            let denied = reader
                .call::<()>(&root.channel, etcd::PUT, &etcd::put("/denied", ""))
                .await;
            assert!(denied.is_err());
        }
    };
    let kill = async {
        wait::until_async("writes succeed", async || count() >= 150).await;
        before_kill(&root).await;
        let mut durable_count = usize::MAX;
        if server.program() == Program::Etcd351 {
            // A single member of etcd before 3.5.5 responds before it has written its WAL (etcd issue 14370). Its
            // writes are durable only once a later entry is applied, and listing the alarms proposes one.
            durable_count = count();
            root.call::<()>(etcd::ALARM, &pb::AlarmRequest::default()).await;
        }
        server.kill();
        durable_count
    };
    let durable_count = tokio::select! {
        _ = futures_util::future::join_all((0..8).map(write)) => unreachable!("the writers never finish"),
        () = write_denied => unreachable!("the writer never finishes"),
        durable_count = kill => durable_count,
    };
    let mut keys = acknowledged.lock().expect("not poisoned").clone();
    keys.truncate(durable_count);
    keys
}

/// Asserts that the description of a member's state lists these keys, and not `/denied`, whose write was refused.
pub fn expect_keys(description: &[String], keys: &[String]) {
    let has = |key: &str| description.iter().any(|line| line.contains(&format!("key: b{key:?}")));
    for key in keys {
        assert!(has(key), "the acknowledged key {key} is lost");
    }
    assert!(!has("/denied"));
}
