//! A member whose history is disposable, beside a client that rewrites one key without a pause.

use std::time::Duration;
use support::incompressible;
use support::server::{Program, Server};

#[test]
fn runaway_writer_is_compacted_early_and_named_by_the_doctor() {
    let server = Server::start(Program::Ringd, &["--quota-backend-bytes=8388608", "--unsafe-no-fsync"]);
    support::wait::until("the history is disposable", || {
        server.compact(server.put("compact_rev_key", ""));
        server.metrics().contains("\nringd_history_disposable 1")
    });
    server.with_channel(async |channel| {
        for number in 0..100 {
            channel
                .put("/registry/configmaps/runaway", incompressible(number, 200_000))
                .await;
            channel.put(format!("/registry/pods/{number}"), "pod").await;
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    });
    let log = server.log();
    assert!(log.contains("compacting early") && !log.contains("NOSPACE"));
    let output = support::exited::ProcessOutput::of(server.ringctl("doctor")).output;
    assert!(
        output.contains("compacted early") && output.contains("/registry/configmaps/runaway"),
        "{output}"
    );
}
