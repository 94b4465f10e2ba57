//! One store is passed by backup and restore from each etcd version to ringd, and from ringd to each etcd version.
//! `scripts/soak backups` runs this with a million keys.

use super::{command, expect_same, printed, save, text};
use prost::Message;
use ringd_proto::etcdserverpb as pb;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::process::Command;
use support::grpc::Channel;
use support::server::{Program, Server, tool};
use support::{block_on, etcd, number_from_environment, wait};

const CHAIN: [Program; 6] = [
    Program::Ringd,
    Program::Etcd36,
    Program::Ringd,
    Program::Reference,
    Program::Ringd,
    Program::Etcd351,
];
const LEASE: i64 = 0x1ea5e;
const OPERATIONS: usize = 100;
/// Keys per page of a list. etcd counts all remaining keys for each page, so pages are large.
const PAGE: i64 = 100_000;
/// The member id in the alarm, which belongs to none of the clusters.
const ALARMED: u64 = 9;

/// Writes each key once and a tenth of them again, with values of many lengths, and adds a lease, a compaction, a
/// learner that never starts, and an alarm. Returns the compacted revision and the current one.
async fn fill(channel: &Channel, keys: usize) -> [i64; 2] {
    channel.grant_lease(LEASE, 1 << 20).await;
    let mut newest = 0;
    let numbers: Vec<usize> = (0..keys).chain((0..keys).step_by(10)).collect();
    for (turn, numbers) in numbers.chunks(OPERATIONS).enumerate() {
        let put = |&number: &usize| {
            let length = if number % 50_000 == 77 { 1_400_000 } else { number % 150 };
            let put = pb::PutRequest {
                lease: if number % 1_000 == 5 { LEASE } else { 0 },
                ..etcd::put(format!("key/{:07}", number * 7_919 % keys), vec![turn as u8; length])
            };
            etcd::operation(pb::request_op::Request::RequestPut(put))
        };
        let written = channel.txn(&etcd::txn_of(numbers.iter().map(put).collect())).await;
        newest = written.header.expect("a header").revision;
    }
    let compact = etcd::compaction(newest - newest / 20, true);
    let _: pb::CompactionResponse = channel.call(etcd::COMPACT, &compact).await.expect("a compaction");
    let learner = etcd::add_member("http://127.0.0.1:1", true);
    let _: pb::MemberAddResponse = channel.call(etcd::MEMBER_ADD, &learner).await.expect("a learner");
    let _: pb::AlarmResponse = alarm(channel, pb::alarm_request::AlarmAction::Activate).await;
    [compact.revision, newest]
}

async fn alarm(channel: &Channel, action: pb::alarm_request::AlarmAction) -> pb::AlarmResponse {
    let request = etcd::alarm(action, ALARMED, pb::AlarmType::Nospace);
    channel.alarm(&request).await
}

/// All keys at a revision, as one line per page, so that a difference can be located.
async fn list(channel: &Channel, revision: i64) -> Vec<String> {
    let (mut lines, mut from) = (Vec::new(), vec![0]);
    loop {
        let request = pb::RangeRequest {
            limit: PAGE,
            revision,
            ..etcd::get_range(&from, [0])
        };
        let mut page = channel.range(&request).await;
        page.header = None;
        let mut hasher = DefaultHasher::new();
        page.encode_to_vec().hash(&mut hasher);
        let (first, left, hash) = (from.escape_ascii(), page.count, hasher.finish());
        lines.push(format!("at {revision} from {first}: {left} keys, {hash:x}"));
        match page.kvs.last() {
            Some(last) if page.more => from = [&last.key, [0].as_slice()].concat(),
            _ => return lines,
        }
    }
}

/// Hashes, keys, the lease and alarms, which must be equal on every server that has the data.
async fn summary(server: &Server, [compacted, newest]: [i64; 2]) -> Vec<String> {
    let channel = server.channel().await;
    let mut summary = Vec::new();
    for revision in [newest, newest - newest / 50, compacted] {
        // etcd 3.5.1 hashes a compacted history differently.
        if server.program() != Program::Etcd351 {
            let hash = etcd::hash_at(&channel, revision).await.expect("a hash");
            summary.push(format!("hash at {revision}: {} {}", hash.hash, hash.compact_revision));
        }
        summary.extend(list(&channel, revision).await);
    }
    let request = pb::LeaseTimeToLiveRequest { id: LEASE, keys: true };
    let mut lease: pb::LeaseTimeToLiveResponse =
        (channel.call(etcd::LEASE_TIME_TO_LIVE, &request).await).expect("a lease");
    lease.keys.sort_unstable();
    summary.push(format!("lease of {}: {:?}", lease.granted_ttl, lease.keys));
    let alarms = alarm(&channel, pb::alarm_request::AlarmAction::Get).await;
    summary.push(format!("{:?}", alarms.alarms));
    summary
}

/// Waits until a server responds. With an alarm it is never healthy.
async fn wait_until_serving(server: &Server) {
    wait::until_async("the server responds", async || {
        let channel = Channel::connect(&server.address()).await.ok()?;
        channel.call::<()>(etcd::STATUS, &pb::StatusRequest {}).await.ok()?;
        etcd::hash_at(&channel, 0).await.ok()
    })
    .await;
}

/// Enables or cancels a downgrade to 3.6, without which etcd 3.6 refuses the data. Retries while the cluster has no
/// version yet.
async fn downgrade(server: &Server, is_enabled: bool) {
    let channel = server.channel().await;
    let action = match is_enabled {
        true => pb::downgrade_request::DowngradeAction::Enable,
        false => pb::downgrade_request::DowngradeAction::Cancel,
    };
    let request = pb::DowngradeRequest {
        action: action as i32,
        version: "3.6".into(),
    };
    wait::until_async("the downgrade changes", async || {
        let response: Result<pb::DowngradeResponse, _> = channel.call(etcd::DOWNGRADE, &request).await;
        let status = channel.status().await;
        let now = status.downgrade_info.is_some_and(|downgrade| downgrade.enabled);
        let is_done = now == is_enabled && (status.storage_version == "3.6.0" || !is_enabled);
        is_done.then_some(()).ok_or(response)
    })
    .await;
}

async fn members(server: &Server) -> usize {
    let channel = server.channel().await;
    let members = channel.members().await;
    members.members.len()
}

/// The tool that restores a backup for this program.
fn restorer(program: Program) -> Command {
    match program {
        Program::Ringd => command(&[]),
        Program::Reference => Command::new(tool("reference/etcdutl")),
        Program::Etcd36 => Command::new(tool("etcd-3.6/etcdutl")),
        Program::Etcd351 => Command::new(tool("etcd-3.5.1/etcdutl")),
    }
}

#[test]
fn backups_preserve_a_store_across_every_version() {
    let directory = support::TestDirectory::create().expect("a temporary directory");
    let mut server = Server::start(Program::Etcd351, &["--unsafe-no-fsync"]);
    let revisions = server.with_channel(async |channel| {
        fill(&channel, number_from_environment("RINGD_BACKUP_KEYS", 2_000) as usize).await
    });
    let mut wanted = block_on(summary(&server, revisions));
    for program in CHAIN {
        match program {
            Program::Etcd36 => block_on(downgrade(&server, true)),
            // A backup records an enabled downgrade, and etcd 3.5 refuses to start from such a backup.
            Program::Reference => block_on(downgrade(&server, false)),
            Program::Ringd | Program::Etcd351 => {}
        }
        let backup = save(&server, directory.path());
        server.kill();
        server = Server::prepare(program, &["--unsafe-no-fsync"]);
        let data = server.data_directory();
        let mut restore = restorer(program);
        restore.args(["snapshot", "restore", text(&backup), "--data-dir", text(&data)]);
        restore.args((program == Program::Ringd).then_some("--keep-revisions"));
        printed(restore);
        server.spawn().expect("it starts");
        block_on(wait_until_serving(&server));
        assert_eq!(block_on(members(&server)), 1, "{program:?} kept other members");
        let found = block_on(summary(&server, revisions));
        let hashed = |summary: &[String]| summary.iter().any(|line| line.starts_with("hash"));
        if hashed(&wanted) == hashed(&found) {
            expect_same(&found, &wanted);
        } else {
            let listed = |summary: &[String]| -> Vec<String> {
                summary
                    .iter()
                    .filter(|line| !line.starts_with("hash"))
                    .cloned()
                    .collect()
            };
            expect_same(&listed(&found), &listed(&wanted));
        }
        if hashed(&found) {
            wanted = found;
        }
    }
}
