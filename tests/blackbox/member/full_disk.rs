//! How ringd reports a full disk: one log line when it fills and one when space returns, a metric, its status,
//! `/health`, and a line in the readiness checks, which still succeed.

use ringd_proto::etcdserverpb as pb;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::time::Duration;
use support::grpc::Channel;
use support::mount::MountedFileSystem;
use support::server::{Program, Server};
use support::{etcd, wait};

const DISK_BYTES: u64 = 224 << 20;
const VALUE_BYTES: usize = 1 << 20;
const NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";

/// Puts until a put is rejected (if `is_refused`) or accepted (otherwise).
async fn put_until(channel: &Channel, is_refused: bool) {
    let put = etcd::put("key", vec![7; VALUE_BYTES]);
    wait::until_async(
        if is_refused { "a refused put" } else { "an accepted put" },
        async || {
            let response: Result<pb::PutResponse, _> = channel.call(etcd::PUT, &put).await;
            if let Err(status) = &response {
                assert_eq!(status.message, NO_SPACE);
            }
            response.is_err() == is_refused
        },
    )
    .await;
}

#[test]
fn full_disk_is_logged_once_and_shown_in_readyz_and_metrics() {
    let Some(mount) = MountedFileSystem::tmpfs(DISK_BYTES) else {
        return;
    };
    // Only the WAL is on this disk, so that the server can still write its log.
    let wal = mount.path().join("wal");
    // Leave space for one WAL segment only: with several, the member would remove the oldest and resume by itself.
    let ballast = File::create(mount.path().join("ballast")).expect("a file");
    ballast.write_all_at(&vec![1; 218 << 20], 0).expect("ballast");
    let mut server = Server::start(Program::Ringd, &[&format!("--wal-dir={}", wal.display())]);
    let page = |path| server.http_body(path).expect("a page");
    server.with_channel(async |channel| {
        put_until(&channel, true).await;
        let full = format!("the file system of {} is full", wal.display());
        let ready = page("/readyz?verbose");
        assert!(
            ready.contains(&format!("[!]disk_space writes are refused: {full}")),
            "{ready}"
        );
        assert!(ready.ends_with("\nok\n") && page("/readyz") == "ok\n", "{ready}");
        assert!(page("/metrics").contains("\nringd_disk_full 1\n"));
        let health = page("/health");
        assert!(
            health.contains(r#""health":"false""#) && health.contains(&full),
            "{health}"
        );
        for liveness in ["/health?serializable=true", "/health?exclude=NOSPACE"] {
            assert!(page(liveness).contains(r#""health":"true""#), "{liveness}");
        }
        assert_eq!(page("/livez"), "ok\n");
        let errors = channel.status().await.errors;
        assert!(errors.iter().any(|error| error.contains(&full)), "{errors:?}");
        // The log message about the full disk is not repeated.
        for _ in 0..20 {
            put_until(&channel, true).await;
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        let message = format!(r#""msg":"{full}"#);
        assert_eq!(server.log().matches(&message).count(), 1, "{}", server.log());
        ballast.set_len(0).expect("space is freed");
        put_until(&channel, false).await;
        assert!(page("/health").contains(r#""health":"true""#) && channel.status().await.errors.is_empty());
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
