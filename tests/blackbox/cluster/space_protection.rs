//! Members whose history is disposable, beside clients that rewrite or create keys without a pause.

use std::time::Duration;
use support::cluster::Cluster;
use support::exited::ProcessOutput;
use support::server::{Program, Server};
use support::{block_on, incompressible, wait};

const FLAGS: [&str; 2] = ["--quota-backend-bytes=8388608", "--unsafe-no-fsync"];
const RUNAWAY: &str = "/registry/configmaps/runaway";

fn make_disposable(server: &Server) {
    wait::until("the history is disposable", || {
        server.compact(server.put("compact_rev_key", ""));
        server.metric("ringd_history_disposable") == 1.0
    });
}

/// Rewrites one key with more than twice the quota, and creates small keys meanwhile. All writes must succeed.
fn rewrite(server: &Server, value: impl Fn(usize) -> Vec<u8>) {
    server.with_channel(async |channel| {
        for number in 0..200 {
            channel.put(RUNAWAY, value(number)).await;
            channel.put(format!("/registry/pods/{number}"), "pod").await;
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    });
    let log = server.log();
    assert!(log.contains("compacting early") && !log.contains("NOSPACE"));
}

fn doctor(server: &Server) -> String {
    ProcessOutput::of(server.ringctl("doctor")).output
}

#[test]
fn runaway_writer_is_compacted_early_and_named_by_the_doctor() {
    let server = Server::start(Program::Ringd, &FLAGS);
    make_disposable(&server);
    rewrite(&server, |number| incompressible(number, 100_000));
    let output = doctor(&server);
    assert!(
        output.contains("compacted early") && output.contains(RUNAWAY),
        "{output}"
    );
}

/// The values take hardly any of ringd's quota.
#[test]
fn runaway_writer_does_not_fill_a_leader_that_runs_etcd() {
    let cluster = Cluster::start_with(&[Program::Reference, Program::Ringd], &FLAGS);
    block_on(cluster.transfer_leadership(0));
    make_disposable(&cluster.members[1]);
    rewrite(&cluster.members[1], |number| vec![number as u8; 100_000]);
}

#[test]
fn creations_beside_compressible_history_leave_room_for_updates_and_the_doctor_says_so() {
    let server = Server::start(Program::Ringd, &FLAGS);
    make_disposable(&server);
    server.with_channel(async |channel| {
        for number in 0.. {
            channel.put(RUNAWAY, vec![number as u8; 50_000]).await;
            let created = channel
                .try_put(format!("new/{number}"), incompressible(number, 50_000))
                .await;
            if let Err(refused) = created {
                assert!(refused.message.contains("database space exceeded"), "{refused:?}");
                assert!((140..=157).contains(&number), "{number} keys");
                break;
            }
        }
        for number in 0..5 {
            channel.put("new/0", incompressible(number, 50_000)).await;
        }
    });
    assert!(!server.log().contains("NOSPACE"));
    let output = doctor(&server);
    assert!(output.contains("New keys are refused"), "{output}");
}
