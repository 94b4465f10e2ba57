//! A member with many serve cores: which threads a write wakes, and on which CPUs they run.

use ringd_proto::etcdserverpb as pb;
use ringd_reactor::roles::CpuSet;
use std::collections::BTreeMap;
use std::time::Instant;
use support::grpc::{Channel, Stream};
use support::server::{Program, Server};
use support::users;
use support::{block_on, etcd, skipped};

const SERVE_CORES: usize = 8;
/// An idle serve core has three periodic timers; this is a generous bound for their wakeups.
const TIMER_WAKEUPS_PER_SECOND: f64 = 40.0;

/// The value of `field` in `/proc/PID/task/*/status`, by thread name.
fn thread_status(server: &Server, field: &str) -> BTreeMap<String, String> {
    let tasks = std::fs::read_dir(format!("/proc/{}/task", server.process_id())).expect("the process runs");
    let statuses = tasks.filter_map(|task| std::fs::read_to_string(task.ok()?.path().join("status")).ok());
    let value = |status: &str, field: &str| {
        let mut values = status.lines().filter_map(|line| line.strip_prefix(field));
        values.next().expect("the field exists").trim().to_string()
    };
    (statuses.map(|status| (value(&status, "Name:"), value(&status, field)))).collect()
}

/// How often each of the server's serve cores has gone to sleep.
fn sleeps(server: &Server) -> Vec<u64> {
    let switches = thread_status(server, "voluntary_ctxt_switches:");
    let of_core = |core| switches[&format!("serve-{core}")].parse().expect("a number");
    (0..SERVE_CORES).map(of_core).collect()
}

/// How many loop iterations each of the server's serve cores has run.
fn iterations(server: &Server) -> Vec<u64> {
    let metrics = server.metrics();
    let of_core = |core| {
        let series = format!("ringd_core_turns_total{{core=\"serve-{core}\"}} ");
        let value = metrics.lines().find_map(|line| line.strip_prefix(&series));
        value.expect("a series").parse().expect("a number")
    };
    (0..SERVE_CORES).map(of_core).collect()
}

/// Watches `prefix` on a connection of its own.
async fn watch(server: &Server, prefix: &str) -> (Channel, Stream) {
    let channel = server.channel().await;
    let mut stream = channel.watch(etcd::watch_prefix(prefix)).await;
    assert!(stream.watch_response().await.created);
    (channel, stream)
}

#[test]
fn a_put_wakes_only_the_cores_that_watch_its_key() {
    const PUTS: u64 = 1000;
    let server = Server::start(Program::Ringd, &["--cores=9"]);
    block_on(async {
        let mut watches = Vec::new();
        for number in 0..2 * SERVE_CORES {
            watches.push(watch(&server, &format!("/watched/{number}/")).await);
        }
        let writer = server.channel().await;
        let (before, began) = (sleeps(&server), Instant::now());
        for _ in 0..PUTS {
            writer.put("/watched/0/key", b"value").await;
        }
        let bound = PUTS / 10 + (began.elapsed().as_secs_f64() * TIMER_WAKEUPS_PER_SECOND) as u64;
        let woken: Vec<u64> = (sleeps(&server).iter().zip(before))
            .map(|(after, before)| after - before)
            .collect();
        let busy = woken.iter().filter(|count| **count > bound).count();
        assert!(
            busy <= 2,
            "only the writer's and the watcher's core may exceed {bound}: {woken:?}"
        );

        for (number, (_, stream)) in watches.iter_mut().enumerate().skip(1) {
            let revision = writer.put(format!("/watched/{number}/key"), b"value").await;
            let response = stream.watch_response().await;
            assert_eq!(response.events[0].kv.as_ref().map(|kv| kv.mod_revision), Some(revision));
        }
    });
}

#[test]
fn connections_are_spread_over_all_serve_cores() {
    const PUTS: u64 = 200;
    let server = Server::start(Program::Ringd, &["--cores=9", "--unsafe-no-fsync"]);
    let before = iterations(&server);
    block_on(async {
        let mut writers = Vec::new();
        for _ in 0..SERVE_CORES {
            writers.push(server.channel().await);
        }
        for writer in &writers {
            for _ in 0..PUTS {
                writer.put("key", b"value").await;
            }
        }
    });
    let ran = Vec::from_iter(
        iterations(&server)
            .iter()
            .zip(before)
            .map(|(after, before)| after - before),
    );
    assert!(ran.iter().all(|count| *count >= PUTS), "{ran:?}");
}

/// With this budget the in-memory event window holds 7 MiB, so a watch whose position never advanced would fall out of
/// the window and be compacted.
#[test]
fn a_watch_on_a_sleeping_core_survives_compactions_of_other_keys() {
    let server = Server::start(Program::Ringd, &["--cores=5", "--memory-budget=64MiB"]);
    block_on(async {
        let mut watches = Vec::new();
        for _ in 0..8 {
            watches.push(watch(&server, "/quiet/").await);
        }
        let writer = server.channel().await;
        let mut revision = 0;
        for _ in 0..200 {
            revision = writer.put("/busy", vec![7; 100_000]).await;
        }
        writer.compact(revision, true).await;
        writer.put("/quiet/key", b"value").await;
        for (_, stream) in &mut watches {
            let response = stream.watch_response().await;
            assert!(!response.canceled && response.events.len() == 1, "{response:?}");
        }
    });
}

#[test]
fn cores_are_pinned_only_to_named_cpus() {
    let allowed = CpuSet::of_this_thread().expect("a mask").cpus();
    let [first, second, ..] = allowed[..] else {
        return skipped("two CPUs");
    };
    CpuSet::of(&[first, second]).pin_this_thread();
    let masks = |server: &Server| thread_status(server, "Cpus_allowed_list:");

    let shared = masks(&Server::start(Program::Ringd, &["--cores=1"]));
    let both = &shared["accept"];
    assert!(both.parse::<usize>().is_err(), "{shared:?}");
    assert_eq!([&shared["log"], &shared["serve-0"]], [both, both]);
    let one_each = masks(&Server::start(Program::Ringd, &["--cores=2"]));
    assert_eq!([&one_each["log"], &one_each["serve-0"]], [both, both]);

    let server = Server::start(Program::Ringd, &["--cores=2", &format!("--cpus={second},{first}")]);
    let user = users::user("user", "password");
    server.with_channel(async |channel| {
        let _: pb::AuthUserAddResponse = channel.call(etcd::USER_ADD, &user).await.expect("a user");
    });
    let named = masks(&server);
    assert_eq!(
        [&named["log"], &named["serve-0"]],
        [&second.to_string(), &first.to_string()]
    );
    assert_eq!(&named["serve-0-heavy"], both, "password hashing may use either CPU");
}
