//! Transactions whose cost would be out of all proportion, if a member did work that their outcome does not need.

use std::time::Duration;

use support::grpc::{Channel, Status};
use support::server::{Program, Server};
use support::users::{self, AuthTokenClient};
use support::{block_on, etcd};

use super::shapes::{self, COMPARE, FAILURE, SUCCESS};
use super::store::{self, CHEAP_LOGINS, PATIENT};

/// Far more CPU time than decoding a request takes, and far less than thousands of scans do. Unlike a deadline, it
/// does not depend on the machine's load.
const CPU_TIME_MAX: Duration = Duration::from_secs(10);
const BUDGET_MIB: u64 = 256;

fn start() -> Server {
    Server::subject_of_fixed_size(&format!("{BUDGET_MIB}MiB"), &[CHEAP_LOGINS, PATIENT])
}

fn cpu_time(server: &Server) -> Duration {
    let stat = std::fs::read_to_string(format!("/proc/{}/stat", server.process_id())).expect("a process");
    let (_, fields) = stat.rsplit_once(") ").expect("the program's name");
    // The user and the system time, in hundredths of a second.
    let ticks = fields.split(' ').skip(11).take(2);
    Duration::from_millis(10) * ticks.map(|ticks| ticks.parse::<u32>().expect("a number")).sum()
}

/// Awaits `work`, and fails as soon as the server has spent too much CPU time on it.
async fn without_scans<T>(server: &Server, work: impl Future<Output = T>) -> T {
    let before = cpu_time(server);
    let mut work = std::pin::pin!(work);
    loop {
        if let Ok(result) = tokio::time::timeout(Duration::from_millis(100), &mut work).await {
            return result;
        }
        assert!(cpu_time(server) - before < CPU_TIME_MAX, "the member scans its keys");
    }
}

async fn anonymous_txn(channel: &Channel, request: &[u8]) -> Status {
    let reply = store::send(&AuthTokenClient::default(), channel, etcd::TXN, request).await;
    reply.status
}

#[test]
fn ranges_of_a_caller_without_permission_are_refused_unscanned() {
    let server = start();
    server.with_channel(async |channel| {
        store::fill(&channel).await;
        let root = users::enable(&channel).await;
        root.ok(&channel, etcd::USER_ADD, &users::user("ann", "ann")).await;
        let without_role = AuthTokenClient::login(&channel, "ann", "ann").await.expect("a token");
        let request = shapes::filtered_ranges_between_puts();
        for (caller, refusal) in [
            (AuthTokenClient::default(), "etcdserver: user name is empty"),
            (AuthTokenClient::with("forged"), "etcdserver: invalid auth token"),
            (without_role, "etcdserver: permission denied"),
        ] {
            let reply = without_scans(&server, store::send(&caller, &channel, etcd::TXN, &request)).await;
            assert_eq!(reply.status.message, refusal);
        }
    });
    assert_eq!(server.http_body("/livez").expect("a response"), "ok\n");
}

#[test]
fn compares_in_the_branch_that_is_not_taken_are_skipped_also_in_a_replay() {
    let mut server = start();
    server.with_channel(async |channel| {
        store::fill(&channel).await;
        let request = shapes::range_compares_not_taken("taken");
        let status = without_scans(&server, anonymous_txn(&channel, &request)).await;
        assert_eq!(status, Status::ok());
    });
    server.kill_and_restart();
    let taken = block_on(async { server.channel().await.range(&etcd::get("taken")).await });
    assert_eq!(taken.count, 1);
    assert!(cpu_time(&server) < CPU_TIME_MAX, "the replay scans the keys");
}

fn assert_peak_below(server: &Server, mebibytes: u64) {
    let peak = server.usage().peak_resident_bytes >> 20;
    println!("peak: {peak} MiB resident");
    assert!(peak < mebibytes || server.program() != Program::Ringd, "{peak} MiB");
}

#[test]
fn million_operations_are_refused_in_little_memory() {
    let server = start();
    server.with_channel(async |channel| {
        for list in [SUCCESS, FAILURE, COMPARE] {
            for depth in [1, 3] {
                let status = anonymous_txn(&channel, &shapes::nested(depth, shapes::too_many(list))).await;
                assert_eq!(status.message, "etcdserver: too many operations in txn request");
                assert_peak_below(&server, BUDGET_MIB / 2);
            }
        }
    });
}

#[test]
fn widest_valid_transactions_without_a_token_stay_within_the_budget() {
    let mut server = start();
    server.with_channel(async |channel| {
        users::enable(&channel).await;
        let requests = shapes::widest();
        let calls = (0..12).map(|number| anonymous_txn(&channel, &requests[number / 4]));
        for status in futures::future::join_all(calls).await {
            println!("{status:?}");
            assert_ne!(status.code, Status::TRANSPORT, "{status:?}");
        }
    });
    assert_peak_below(&server, BUDGET_MIB);
    server.kill_and_restart();
    assert_peak_below(&server, BUDGET_MIB);
}
