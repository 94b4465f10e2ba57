//! A client that reads a backup slowly while the database is rewritten.

use ringd_proto::etcdserverpb as pb;
use support::mount::MountedFileSystem;
use support::server::{Program, Server};
use support::{etcd, incompressible};

const KEYS: usize = 190;
const VALUE_BYTES: usize = 200_000;

/// Replaces 38 MB twice, without a refusal, while a backup is not read. Returns whether the backup then completes.
fn backup_survives_rewrites(server: &Server) -> bool {
    server.with_channel(async |channel| {
        let value = incompressible(0, KEYS * VALUE_BYTES);
        let rewrite = async || {
            for (key, value) in value.chunks(VALUE_BYTES).enumerate() {
                let revision = channel.put(key.to_string(), value).await;
                if key % 10 == 9 {
                    channel.compact(revision, true).await;
                }
            }
        };
        rewrite().await;
        let slow = support::grpc::Channel::connect_with_windows(&server.address(), 1 << 16, 1 << 16).await;
        let slow = slow.expect("a connection");
        let mut backup = slow.begin(etcd::SNAPSHOT, &pb::SnapshotRequest {}).await;
        backup.next_raw().await.expect("its first part");
        rewrite().await;
        rewrite().await;
        assert!(!server.log().contains("NOSPACE"));
        loop {
            match backup.next_raw().await {
                Ok(Some(_)) => {}
                ended => return ended.is_ok(),
            }
        }
    })
}

#[test]
fn rule_8_slow_backup_is_ended_before_the_disk_refuses_a_write() {
    let Some(mount) = MountedFileSystem::tmpfs(110 << 20) else {
        return;
    };
    let server = Server::start_in(&mount.path(), Program::Ringd, &["--memory-budget=128MiB"]);
    assert!(!backup_survives_rewrites(&server));
}

#[test]
fn rule_8_slow_backup_takes_nothing_from_the_quota() {
    let server = Server::start(Program::Ringd, &["--quota-backend-bytes=67108864", "--unsafe-no-fsync"]);
    assert!(backup_survives_rewrites(&server));
}
