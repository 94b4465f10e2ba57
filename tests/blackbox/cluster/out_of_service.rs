//! A member that alone runs out of disk space or memory sends its clients away, and stops no writes (safety rule 69).

use std::fs::File;
use std::ops::Range;

use ringd_proto::etcdserverpb as pb;
use ringd_proto::health::HealthCheckResponse;
use ringd_proto::health::health_check_response::ServingStatus;

use crate::full_disk::fill;
use crate::prefix_quotas::ringctl;
use support::cgroup::MemoryCgroup;
use support::cluster::Cluster;
use support::mount::MountedFileSystem;
use support::server::{Program, Server};
use support::{block_on, etcd, incompressible, wait};

const SICK: usize = 2;
const MIB: u64 = 1 << 20;
const NO_SPACE: &str = "database space exceeded";

fn passes(member: &Server, probe: &str) -> bool {
    member.http_get(probe).expect("a response").starts_with("HTTP/1.1 200")
}

fn alarms(cluster: &Cluster) -> usize {
    cluster.members[0].with_channel(async |channel| channel.alarms().await.alarms.len())
}

/// Checks what balancers, clients, liveness probes and operators see of the sick member.
fn assert_out_of_service(cluster: &Cluster, cause: &str) {
    let member = &cluster.members[SICK];
    wait::until(cause, || {
        member.http_get("/readyz").is_ok_and(|text| text.contains(cause))
    });
    assert!(!passes(member, "/readyz") && !passes(member, "/health"));
    let health: HealthCheckResponse = member.call("/grpc.health.v1.Health/Check", &());
    assert_eq!(health.status, ServingStatus::NotServing as i32);
    // A proxy would take a gRPC status for a success.
    let refusal = member.try_call::<()>(etcd::PUT, &etcd::put("refused", ""));
    assert!(refusal.is_err_and(|status| !status.message.contains("etcdserver")));
    assert!(passes(member, "/livez") && passes(member, "/health?serializable=true"));
    wait::until("a probe that ignores space passes", || {
        passes(member, "/health?exclude=NOSPACE")
    });
    assert_eq!(cluster.sum_series(SICK, "ringd_out_of_service"), 1);
    ringctl(member, "endpoint status").expect(0, &["out of service"]);
    wait::until("another member leads", || block_on(cluster.leader()) != SICK);
    for _ in 0..3 {
        let put = cluster.etcdctl(&[SICK, 0, 1], &["put", "key", "value"]);
        assert_eq!(put.code, Some(0), "{put:?}");
    }
    assert_eq!(alarms(cluster), 0);
}

/// Three members, the last of which have their data on `mounts`.
fn on_volumes(mounts: &[MountedFileSystem]) -> Cluster {
    let mut cluster = Cluster::unstarted(&[Program::Ringd; 3], &[]);
    for (member, mount) in cluster.members.iter_mut().rev().zip(mounts) {
        member.set_overrides(&[format!("--data-dir={}", mount.path().join("data").display())]);
    }
    cluster.bootstrap();
    cluster.wait();
    cluster
}

fn large_put(number: usize) -> pb::PutRequest {
    etcd::put(format!("large/{number}"), incompressible(number, 100_000))
}

#[test]
fn rule_69_leader_whose_volume_is_filled_refuses_no_put_for_space_ends_its_watches_and_returns() {
    let Some(mounts) = MountedFileSystem::tmpfs(128 * MIB).map(|mount| [mount]) else {
        return;
    };
    let mut cluster = on_volumes(&mounts);
    let mut ballast = File::create(mounts[0].path().join("ballast")).expect("a file");
    block_on(async {
        cluster.transfer_leadership(SICK).await;
        let channel = cluster.members[SICK].channel().await;
        let mut watch = channel.watch(etcd::watch("quiet")).await;
        assert!(watch.watch_response().await.created);
        for number in 0.. {
            fill(&mut ballast);
            if let Err(status) = channel.call::<()>(etcd::PUT, &large_put(number)).await {
                assert!(!status.message.contains("etcdserver"), "{status:?}");
                break;
            }
        }
        // This is more than the member can make room for by itself.
        let healthy = cluster.members[0].channel().await;
        for number in 0..400 {
            fill(&mut ballast);
            healthy.put_with(&large_put(number)).await;
        }
        let end = watch.next::<pb::WatchResponse>().await;
        assert!(end.as_ref().is_err_and(|status| status.code == 14), "{end:?}");
    });
    assert_out_of_service(&cluster, "its disk is full");
    ballast.set_len(0).expect("free space");
    cluster.wait();
    cluster.members[SICK].put("again", "");
    block_on(cluster.settle());
}

#[test]
fn rule_69_members_that_fill_their_volumes_together_refuse_puts_and_serve_the_deletion() {
    let Some(mounts) = Option::<Vec<_>>::from_iter((0..3).map(|_| MountedFileSystem::tmpfs(64 * MIB))) else {
        return;
    };
    let cluster = on_volumes(&mounts);
    let mut number = 0;
    wait::until("every member refuses puts", || {
        let mut results = (0..30).map(|_| {
            number += 1;
            cluster.members[number % 3].try_call::<()>(etcd::PUT, &large_put(number))
        });
        results.all(|result| result.is_err_and(|status| status.message.contains(NO_SPACE)))
    });
    let deleted: pb::DeleteRangeResponse = call_any(&cluster, etcd::DELETE_RANGE, &etcd::delete_prefix("large/"));
    let compaction = etcd::compaction(deleted.header.expect("a header").revision, false);
    call_any::<()>(&cluster, etcd::COMPACT, &compaction);
    for member in &cluster.members {
        wait::until("puts resume", || member.try_call::<()>(etcd::PUT, &large_put(0)));
    }
}

/// The last member to have space again is out of service meanwhile.
fn call_any<R: prost::Message + Default>(cluster: &Cluster, method: &str, request: &impl prost::Message) -> R {
    let mut results = cluster.members.iter().map(|member| member.try_call(method, request));
    results.find_map(Result::ok).expect("a member serves the call")
}

/// Adds about a MiB to the index for each of `rounds`.
fn grow_index(member: &Server, rounds: Range<usize>) {
    let padding = "k".repeat(8000);
    for round in rounds {
        let puts = (0..125).map(|key| etcd::put(format!("{round}/{key}/{padding}"), ""));
        member.call::<()>(etcd::TXN, &etcd::txn(puts.map(pb::request_op::Request::RequestPut)));
    }
}

#[test]
fn rule_69_lowered_memory_limit_of_a_follower_refuses_no_write() {
    let Some(cgroup) = MemoryCgroup::create(192 * MIB) else {
        return;
    };
    // Files on a tmpfs would count as memory.
    let directory = support::TestDirectory::create_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
    let flags = ["--memory-budget=512MiB", "--unsafe-no-fsync"];
    let mut cluster = Cluster::unstarted(&[Program::Ringd; 3], &flags);
    cluster.configure_initial_cluster();
    let data = format!("--data-dir={}", directory.path().join("data").display());
    cluster.members[SICK].set_overrides(&[data, "--memory-budget=0".to_string()]);
    let start_confined = |cluster: &mut Cluster| {
        let mut command = cluster.members[SICK].command(Program::Ringd);
        cgroup.confine(&mut command);
        cluster.members[SICK].spawn_command(command).expect("it starts");
        cluster.wait();
    };
    (0..SICK).for_each(|member| cluster.members[member].spawn().expect("it starts"));
    start_confined(&mut cluster);
    block_on(cluster.transfer_leadership(0));

    // The index's share falls to 44 MiB, and the container holds 66.
    grow_index(&cluster.members[SICK], 0..50);
    let share = || cluster.sum_series(SICK, r#"ringd_memory_limit_bytes{core="log",share="unstored""#);
    let before = share();
    cgroup.resize(128 * MIB);
    wait::until("the budget shrinks", || share() < before);
    grow_index(&cluster.members[0], 50..52);
    assert_eq!(
        (alarms(&cluster), cluster.sum_series(SICK, "ringd_out_of_space")),
        (0, 0)
    );
    cluster.members[SICK].stop();
    start_confined(&mut cluster);
    grow_index(&cluster.members[SICK], 52..62);
    assert_eq!(cluster.sum_series(SICK, "ringd_out_of_space"), 0);

    grow_index(&cluster.members[0], 62..70);
    assert_out_of_service(&cluster, "its key index exceeds");
    cgroup.resize(1024 * MIB);
    cluster.wait();
    cluster.members[SICK].put("again", "");
}

#[test]
fn rule_69_alarm_does_not_outlast_the_member_that_raised_it() {
    let mut cluster = Cluster::unstarted(&[Program::Ringd; 3], &[]);
    for follower in &mut cluster.members[1..] {
        follower.set_overrides(&["--quota-backend-bytes=1000000".to_string()]);
    }
    cluster.bootstrap();
    cluster.wait();
    block_on(cluster.transfer_leadership(0));
    cluster.members[0].put("large/0", incompressible(0, 1_200_000));
    wait::until("the leader knows that a quorum is full", || {
        let _ = cluster.members[0].try_call::<()>(etcd::PUT, &etcd::put("key", ""));
        alarms(&cluster) > 0 && cluster.members[0].log().matches("peer is out of space").count() >= 2
    });
    let raised = cluster.members[0].with_channel(async |channel| channel.alarms().await.alarms);
    let owner = (1..3).find(|member| block_on(cluster.id(*member)) == raised[0].member_id);
    cluster.members[owner.expect("a follower")].kill();
    let leader = &cluster.members[0];
    let deleted: pb::DeleteRangeResponse = leader.call(etcd::DELETE_RANGE, &etcd::delete_prefix("large/"));
    leader.compact(deleted.header.expect("a header").revision);
    wait::until("puts resume", || leader.try_call::<()>(etcd::PUT, &large_put(0)));
}
