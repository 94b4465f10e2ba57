//! What ringd tells of a disk that is full: a line in the log when it begins and one when it is over, a metric, and a
//! line among the health checks, which go on to succeed.

use crate::support::grpc::Channel;
use crate::support::mount::Mount;
use crate::support::server::{Program, Server};
use crate::support::{block_on, etcd};
use ringd::proto::etcdserverpb as pb;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::time::{Duration, Instant};

/// Room for three segments of the log and a part of the fourth.
const DISK_BYTES: u64 = 224 << 20;
const VALUE_BYTES: usize = 1 << 20;
const NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";
/// Within this time a full disk is noticed, and one that has room again.
const SOON: Duration = Duration::from_secs(60);

/// Puts until the answer is as expected.
async fn put_until(channel: &Channel, is_refused: bool) {
    let began = Instant::now();
    loop {
        let put = etcd::put("key", vec![7; VALUE_BYTES]);
        let answer: Result<pb::PutResponse, _> = channel.call(etcd::PUT, &put).await;
        if let Err(status) = &answer {
            assert_eq!(status.message, NO_SPACE);
        }
        if answer.is_err() == is_refused {
            return;
        }
        assert!(began.elapsed() < SOON, "writes are refused: {}", answer.is_err());
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[test]
fn a_full_disk_is_told_once_and_named() {
    let Some(mount) = Mount::tmpfs(DISK_BYTES) else { return };
    // The log alone lies there, so that there is room for what the server says.
    let wal = mount.path().join("wal");
    // Space for one segment only: of several, the member would remove the oldest and resume by itself.
    let ballast = File::create(mount.path().join("ballast")).expect("a file");
    ballast.write_all_at(&vec![1; 128 << 20], 0).expect("ballast");
    let mut server = Server::start(Program::Ringd, &[&format!("--wal-dir={}", wal.display())]);
    let page = |path| server.http_body(path).expect("a page");
    block_on(async {
        let channel = Channel::connect(&server.address()).await.expect("a connection");
        put_until(&channel, true).await;
        let full = format!("the file system of {} is full", wal.display());
        let ready = page("/readyz?verbose");
        assert!(
            ready.contains(&format!("[!]disk_space writes are refused: {full}")),
            "{ready}"
        );
        assert!(ready.ends_with("\nok\n") && page("/readyz") == "ok\n", "{ready}");
        assert!(page("/metrics").contains("\nringd_disk_full 1\n"));
        // Nobody is told again and again.
        for _ in 0..20 {
            put_until(&channel, true).await;
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        assert_eq!(server.log().matches(&full).count(), 1, "{}", server.log());
        ballast.set_len(0).expect("room");
        put_until(&channel, false).await;
        assert!(page("/metrics").contains("\nringd_disk_full 0\n"));
        let ready = page("/readyz?verbose");
        assert!(!ready.contains("disk_space") && ready.ends_with("\nok\n"), "{ready}");
        assert_eq!(
            server.log().matches("disk space is available again").count(),
            1,
            "{}",
            server.log()
        );
    });
    assert!(server.stop().success());
}
