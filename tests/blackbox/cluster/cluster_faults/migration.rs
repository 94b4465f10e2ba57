//! Runs `docs/start/migration.md` as written, while clients write, read and watch: three members move from etcd to
//! ringd, back, and to ringd again.

use std::{fs, path::Path, rc::Rc, thread, time::Duration};

use ringd_api::limits::VERSION_MONITOR_INTERVAL;
use ringd_proto::etcdserverpb as pb;
use tokio::{
    task::{LocalSet, spawn_local},
    time::{Instant, sleep},
};

use super::clients::{ResumingWatcher, SharedWorkloadState, read, write};
use crate::manual;
use support::{
    block_on,
    cluster::CLUSTER_TIMEOUT,
    confined,
    etcd::{HASH_KV, RANGE, get},
    failover::FailoverClient,
    http,
    server::Program,
    wait,
};

const ADDRESSES: [&str; 3] = ["127.0.1.1:2379", "127.0.1.2:2379", "127.0.1.3:2379"];
/// The sections of `docs/start/migration.md`, each with whether the members run ringd after it.
const SECTIONS: [(&str, bool); 4] = [
    ("## A cluster to practise on", false),
    ("## Switch to ringd", true),
    ("## Switch back", false),
    ("## Finish the migration", true),
];

/// The commands of `docs/start/migration.md` as a script. After each section it creates `done-N` in `signals`, and
/// waits for `checked-N`.
fn script(signals: &Path) -> String {
    // Three members share the machine. etcd ignores these variables.
    let mut script = String::from("export ETCD_CORES=1 ETCD_MEMORY_BUDGET=128MiB\n");
    script += "trap 'tail -n 15 /tmp/cluster/*.log' EXIT\n";
    for (number, (heading, _)) in SECTIONS.iter().enumerate() {
        script += &manual::commands("docs/start/migration.md", &[heading]);
        let signals = signals.display();
        script += &format!("touch {signals}/done-{number}\n");
        script += &format!("until test -e {signals}/checked-{number}; do sleep 0.1; done\n");
    }
    script
}

/// Migrates from `etcd`, whose cluster version is `version`, and checks the clients' history.
pub fn run(etcd: Program, version: &'static str) {
    confined::in_network_namespace(move || {
        let signals = support::TestDirectory::create().expect("a directory");
        let script = script(signals.path());
        let shell = thread::spawn(move || manual::run_with(etcd, &script, &[]));
        let clients = drive_clients(signals.path(), version, || shell.is_finished());
        block_on(LocalSet::new().run_until(clients));
        shell.join().expect("the page's commands succeed");
    });
}

async fn drive_clients(signals: &Path, version: &str, has_script_ended: impl Fn() -> bool) {
    let load = Rc::new(SharedWorkloadState::default());
    load.extra_pause.set(Duration::from_millis(25));
    let began = Instant::now();
    let all = ADDRESSES.map(String::from).to_vec();
    let (mut clients, mut watchers) = (Vec::new(), Vec::new());
    for (number, (heading, runs_ringd)) in SECTIONS.into_iter().enumerate() {
        // This wait needs no deadline: the migration script has its own timeout.
        while !signals.join(format!("done-{number}")).exists() {
            assert!(!has_script_ended(), "the script ended in {heading:?}");
            sleep(Duration::from_millis(50)).await;
        }
        println!("{heading}: done after {:?}", began.elapsed());
        if number == 0 {
            clients.extend((0..2).map(|at| spawn_local(write(load.clone(), all.clone(), at))));
            watchers.push(spawn_local(ResumingWatcher::new(load.clone(), all.clone()).watch()));
            for address in &all {
                clients.push(spawn_local(read(load.clone(), vec![address.clone()])));
                watchers.push(spawn_local(
                    ResumingWatcher::new(load.clone(), vec![address.clone()]).watch(),
                ));
            }
        }
        if number == 1 {
            // Give the leader time to raise the cluster version, which it must not do.
            sleep(VERSION_MONITOR_INTERVAL + Duration::from_secs(1)).await;
        }
        let is_last = number == SECTIONS.len() - 1;
        check_members(&load, runs_ringd, if is_last { "3.7.0" } else { version }).await;
        if is_last {
            load.stop.set(true);
            for client in clients.drain(..) {
                client.await.expect("a client detected a violation");
            }
            load.until.set(compare_hashes(&load).await);
            load.check_history(&mut watchers).await;
        }
        fs::write(signals.join(format!("checked-{number}")), "").expect("a file is written");
    }
}

/// Checks that every member accepts a write, runs the expected server, and reaches this cluster version.
async fn check_members(load: &SharedWorkloadState, runs_ringd: bool, version: &str) {
    let expected = format!(r#""etcdcluster":"{version}""#);
    for address in ADDRESSES {
        let mut client = FailoverClient::new(vec![address.to_string()], 0);
        wait::until_async(
            &format!("{address} reports {version} and accepts a write"),
            async || {
                let reported = http::request(address, "GET", "/version").body;
                let is_ready =
                    reported.contains(&expected) && load.write(&mut client, "probe".into(), 0, CLUSTER_TIMEOUT).await;
                is_ready.then_some(()).ok_or(reported)
            },
        )
        .await;
        let metrics = http::request(address, "GET", "/metrics").body;
        assert_eq!(metrics.contains("\nringd_"), runs_ringd, "at {address}");
    }
}

/// Checks that all members have the same history up to the current revision, and returns that revision.
async fn compare_hashes(load: &SharedWorkloadState) -> i64 {
    let mut clients = ADDRESSES.map(|address| FailoverClient::new(vec![address.to_string()], 0));
    // A final write orders the clients' unanswered writes before the revision that is hashed.
    while !load.write(&mut clients[0], "probe".into(), 0, CLUSTER_TIMEOUT).await {}
    let current: pb::RangeResponse = clients[0].call(RANGE, &get("probe")).await;
    let revision = current.header.expect("a header").revision;
    let mut hashes = Vec::new();
    for client in &mut clients {
        let response: pb::HashKvResponse = client.call(HASH_KV, &pb::HashKvRequest { revision }).await;
        hashes.push(response.hash);
    }
    assert_eq!(hashes, [hashes[0]; 3]);
    revision
}
