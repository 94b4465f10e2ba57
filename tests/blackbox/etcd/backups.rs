//! Backs up a member under writes with etcd's tools and starts etcd on the restored data. Also tests `Defragment`.

use std::process::Command;

use ringd_proto::etcdserverpb as pb;

use support::{
    etcd::{self, LEASE_GRANT, get_prefix, hash_at, put},
    grpc::Channel,
    server::{Program, Server, tool},
};

const KEYS: usize = 300;

/// Writes a history with a lease, deletions, values of many lengths and a compaction. Returns the compact revision.
async fn fill(channel: &Channel) -> i64 {
    let lease = etcd::grant_lease(7, 3600);
    let _: pb::LeaseGrantResponse = channel.call(LEASE_GRANT, &lease).await.expect("a lease");
    for number in 0..KEYS {
        let request = pb::PutRequest {
            lease: if number % 10 == 0 { 7 } else { 0 },
            ..put(format!("key/{:03}", number % 200), vec![b'v'; number * number % 9000])
        };
        channel.put_with(&request).await;
    }
    channel.delete(&etcd::delete_prefix("key/05")).await;
    let revision = KEYS as i64 / 2;
    channel.compact(revision, true).await;
    revision
}

fn run(program: &str, arguments: &[&str]) -> String {
    let output = Command::new(tool(program))
        .args(arguments)
        .output()
        .expect("the tool runs");
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{program} {arguments:?}: {stderr}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Reads the state that a restore must preserve: keys, hashes and lease ids.
async fn read_state(channel: &Channel, revisions: &[i64]) -> (pb::RangeResponse, Vec<(u32, i64)>, Vec<i64>) {
    let mut all = channel.range(&get_prefix("key/")).await;
    all.header = None;
    let mut hashes = Vec::new();
    for revision in revisions {
        let hash = hash_at(channel, *revision).await.expect("a hash");
        hashes.push((hash.hash, hash.compact_revision));
    }
    let leases = channel.leases().await;
    (all, hashes, leases.leases.iter().map(|lease| lease.id).collect())
}

#[test]
fn etcd_restores_from_a_ringd_backup() {
    let server = Server::subject(&["--unsafe-no-fsync"]);
    let directory = support::TestDirectory::create().expect("a directory");
    let backup = directory.path().join("backup.db").display().to_string();
    server.with_channel(async |channel| {
        let compacted = fill(&channel).await;
        let newest = KEYS as i64 + 2;
        let revisions = [compacted + 1, newest - 20, newest];
        let expected = read_state(&channel, &revisions).await;
        // Concurrent writes may or may not be in the backup, but must not corrupt it.
        let writing = async {
            for number in 0..200 {
                channel.put(format!("later/{number}"), vec![b'l'; 5000]).await;
            }
        };
        let endpoint = format!("--endpoints={}", server.address());
        let saving = std::thread::spawn({
            let backup = backup.clone();
            move || {
                run(
                    "reference/etcdctl",
                    &["--command-timeout=60s", &endpoint, "snapshot", "save", &backup],
                )
            }
        });
        writing.await;
        saving.join().expect("a backup");
        for (tools, program) in [("reference", Program::Reference), ("etcd-3.5.1", Program::Etcd351)] {
            let status = run(
                &format!("{tools}/etcdutl"),
                &["snapshot", "status", &backup, "-w", "json"],
            );
            let status: serde_json::Value = serde_json::from_str(&status).expect("JSON");
            assert!(status["revision"].as_i64() >= Some(newest), "{status}");
            let mut restored = Server::prepare(program, &["--unsafe-no-fsync"]);
            let data = restored.data_directory().display().to_string();
            let cluster = "default=http://127.0.0.1:2380";
            run(
                &format!("{tools}/etcdutl"),
                &[
                    "snapshot",
                    "restore",
                    &backup,
                    "--data-dir",
                    &data,
                    "--initial-cluster",
                    cluster,
                    "--initial-advertise-peer-urls=http://127.0.0.1:2380",
                ],
            );
            restored.restart();
            let channel = restored.channel().await;
            // etcd 3.5.1 hashes a compacted history differently.
            let revisions = if program == Program::Reference {
                &revisions[..]
            } else {
                &[]
            };
            let actual = read_state(&channel, revisions).await;
            assert_eq!(actual.0, expected.0);
            assert_eq!(actual.1, expected.1[..revisions.len()]);
            assert_eq!(actual.2, expected.2);
        }
    });
}

#[test]
fn defragment_releases_free_space() {
    let server = Server::subject(&["--unsafe-no-fsync"]);
    server.with_channel(async |channel| {
        for number in 0..60 {
            channel
                .put(format!("big/{number}"), support::incompressible(number, 300_000))
                .await;
        }
        let deleted = channel.delete(&etcd::delete_prefix("big/")).await;
        channel.compact(deleted.header.expect("a header").revision, true).await;
        channel.defragment().await;
        let status = channel.status().await;
        let free = status.db_size - status.db_size_in_use;
        assert!(free < 1 << 20 && status.db_size_in_use < 1 << 20, "{status:?}");
    });
}
