//! Bursts of small requests that make apply store or do far more than their size.

use futures::future::{join, join_all};
use ringd_proto::etcdserverpb as pb;
use ringd_proto::etcdserverpb::request_op::Request;
use support::cluster::Cluster;
use support::grpc::{Channel, Status};
use support::mount::MountedFileSystem;
use support::server::{Program, Server};
use support::{block_on, etcd, incompressible, wait};

const MIB: u64 = 1 << 20;
const FLAGS: [&str; 3] = ["--memory-budget=128MiB", "--cores=1", "--election-timeout=3000"];
const NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";

/// Sends `count` copies of `request` at once, through all members in turn.
async fn burst(cluster: &Cluster, request: &pb::TxnRequest, count: usize) -> Vec<Result<pb::TxnResponse, Status>> {
    let channels = cluster.channels().await;
    join_all((channels.iter().cycle().take(count)).map(|channel| channel.call(etcd::TXN, request))).await
}

/// Stores ten values of 1 MB, and returns a transaction that writes them all again.
async fn store_values(channel: &Channel) -> pb::TxnRequest {
    for key in 0..10 {
        channel.put(format!("key{key}"), incompressible(key, 1_000_000)).await;
    }
    let keep = |key| {
        Request::RequestPut(pb::PutRequest {
            ignore_value: true,
            ..etcd::put(format!("key{key}"), "")
        })
    };
    etcd::txn((0..10).map(keep))
}

/// Sends 200 such transactions at once. Returns how many had no space.
async fn rewrite_values(cluster: &mut Cluster) -> usize {
    let request = store_values(&cluster.members[0].channel().await).await;
    cluster.settle().await;
    let results = burst(cluster, &request, 200).await;
    assert!(results.iter().any(Result::is_ok), "{:?}", results[0]);
    let errors = results.into_iter().filter_map(Result::err);
    errors.filter(|status| status.message == NO_SPACE).count()
}

fn assert_within_memory(cluster: &Cluster) {
    for member in &cluster.members {
        let peak = member.usage().peak_resident_bytes / MIB;
        assert!(peak < 256, "{peak} MiB");
    }
}

fn kill_and_restart(cluster: &mut Cluster) {
    cluster.members.iter_mut().for_each(Server::kill);
    cluster.spawn_all();
}

/// Deletes all keys and compacts, and waits until puts are accepted again.
async fn free_space(cluster: &Cluster) {
    wait::until_async("the keys are deleted and compacted", async || {
        let channel = Channel::connect(&cluster.members[0].address()).await.ok()?;
        let delete = etcd::delete_prefix("key");
        let deleted: pb::DeleteRangeResponse = channel.call(etcd::DELETE_RANGE, &delete).await.ok()?;
        channel.compact(deleted.header?.revision, false).await;
        Some(())
    })
    .await;
    let channel = cluster.members[0].channel().await;
    wait::until_async("a put is accepted", async || channel.try_put("again", "").await).await;
}

#[test]
fn rule_71_kept_values_count_against_the_quota_before_they_are_written() {
    let flags = [&FLAGS[..], &["--quota-backend-bytes=26214400"]].concat();
    let mut cluster = Cluster::start_with(&[Program::Ringd; 3], &flags);
    block_on(async {
        assert!(rewrite_values(&mut cluster).await >= 195);
        for member in 0..3 {
            // Each member may admit one transaction before it sees those of the others.
            let size = cluster.status(member).await.expect("a status").db_size as u64 / MIB;
            assert!(size < 25 + 3 * 10, "{size} MiB");
        }
        assert_within_memory(&cluster);
        free_space(&cluster).await;
    });
}

#[test]
fn rule_71_branch_counts_although_only_a_write_in_flight_selects_it() {
    let server = Server::start(Program::Ringd, &[FLAGS[0], "--quota-backend-bytes=26214400"]);
    server.with_channel(async |channel| {
        let is_set = pb::Compare {
            result: pb::compare::CompareResult::Greater as i32,
            ..etcd::mod_revision_is("flag", 0)
        };
        let rewrite = pb::TxnRequest {
            compare: vec![is_set],
            ..store_values(&channel).await
        };
        let set = etcd::txn([Request::RequestPut(etcd::put("flag", ""))]);
        let requests = std::iter::once(&set).chain(std::iter::repeat_n(&rewrite, 200));
        let results = join_all(requests.map(|request| channel.call::<pb::TxnResponse>(etcd::TXN, request))).await;
        let rewrites = results[1..].iter().flatten().filter(|response| response.succeeded);
        assert!((1..=2).contains(&rewrites.count()));
    });
}

#[test]
fn rule_71_kept_values_are_refused_before_they_fill_the_volumes_or_the_memory() {
    let mounts: Option<Vec<_>> = (0..3).map(|_| MountedFileSystem::tmpfs(150 * MIB)).collect();
    let Some(mounts) = mounts else { return };
    let mut cluster = Cluster::unstarted(&[Program::Ringd; 3], &FLAGS);
    for (member, mount) in cluster.members.iter_mut().zip(&mounts) {
        member.set_overrides(&[format!("--data-dir={}", mount.path().join("data").display())]);
    }
    cluster.bootstrap();
    cluster.wait();
    assert!(block_on(rewrite_values(&mut cluster)) >= 180);
    assert_within_memory(&cluster);
    kill_and_restart(&mut cluster);
    block_on(free_space(&cluster));
    assert_within_memory(&cluster);
}

#[test]
fn rule_71_cheap_writes_and_reads_pass_a_burst_of_range_compares() {
    let mut cluster = Cluster::start_with(&[Program::Ringd; 3], &FLAGS[..2]);
    let compare = pb::Compare {
        key: "/a/b/".into(),
        range_end: "/a/b0".into(),
        target: pb::compare::CompareTarget::Value as i32,
        target_union: Some(pb::compare::TargetUnion::Value("v".into())),
        ..Default::default()
    };
    let request = pb::TxnRequest {
        compare: vec![compare],
        ..etcd::txn([Request::RequestPut(etcd::put("/a/b/compared", "v"))])
    };
    block_on(async {
        let channels = cluster.channels().await;
        let put = |key| Request::RequestPut(etcd::put(format!("/a/b/{key}"), "v"));
        for from in (0..50_000).step_by(125) {
            channels[0].txn(&etcd::txn((from..from + 125).map(put))).await;
        }
        cluster.settle().await;
        // These calls are in the burst's flow. Each transaction that is applied before one of them takes a revision.
        let others = async {
            let has_begun = async || channels[0].range(&etcd::get("/a/b/compared")).await.count == 1;
            wait::until_async("the burst has begun", has_begun).await;
            for channel in channels.iter().cycle().take(6) {
                let before = channel
                    .range(&etcd::get("any"))
                    .await
                    .header
                    .expect("a header")
                    .revision;
                let passed_by = channel.put("/a/b/cheap", "v").await - before;
                assert!(passed_by < 20, "{passed_by} transactions went first");
            }
        };
        let (results, ()) = join(burst(&cluster, &request, 2000), others).await;
        assert!(results.iter().flatten().any(|response| response.succeeded));
    });
    kill_and_restart(&mut cluster);
    cluster.wait();
    cluster.members[0].put("after", "");
}
