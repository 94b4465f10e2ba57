//! Acknowledged writes are synced, even on a file system that ignores RWF_DSYNC.

use support::pass_through::PassThroughFuseMount;
use support::server::{Program, Server};
use support::{confined, etcd};

const PUTS: usize = 50;

fn acknowledged_writes_are_synced(driver: &str) {
    let Some(files) = PassThroughFuseMount::mount() else {
        return;
    };
    files.record_wal_writes();
    let mut server = Server::start_in(files.path(), Program::Ringd, &[driver]);
    server.with_channel(async |channel| {
        for key in 0..PUTS {
            let key = format!("key/{key:02}");
            channel.put(&key, b"value").await;
            assert!(files.wal_has_synced(&key), "{key} was acknowledged before its sync");
        }
    });
    // Shutdown writes a final checkpoint, whose last write is a meta page.
    assert!(server.stop().success());
    let unsynced = files.unsynced();
    assert!(
        !unsynced.iter().any(|name| name == "db"),
        "{unsynced:?} after the last checkpoint"
    );
    server.restart();
    server.with_channel(async |channel| {
        let all = channel.range(&etcd::get_prefix("key/")).await;
        assert_eq!(all.count, PUTS as i64);
    });
}

#[test]
fn io_uring_syncs_before_acknowledging() {
    if confined::has_io_uring() {
        acknowledged_writes_are_synced("--io-driver=io_uring");
    }
}

#[test]
fn epoll_syncs_before_acknowledging() {
    acknowledged_writes_are_synced("--io-driver=epoll");
}

#[test]
fn write_without_a_sync_is_detected() {
    let Some(files) = PassThroughFuseMount::mount() else {
        return;
    };
    files.record_wal_writes();
    let server = Server::start_in(files.path(), Program::Ringd, &["--unsafe-no-fsync"]);
    server.put("unsynced", "value");
    assert!(!files.wal_has_synced("unsynced"));
}
