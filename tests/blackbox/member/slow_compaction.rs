//! A physical compaction responds when its records are removed, however long that takes.

use ringd_proto::etcdserverpb as pb;
use std::time::{Duration, Instant};
use support::etcd;
use support::server::Server;

#[test]
fn physical_compaction_outlasts_the_request_timeout() {
    // The request timeout is 7 s. Each of the 12 revisions is followed by a pause.
    let server = Server::subject(&["--compaction-batch-limit=1", "--compaction-sleep-interval=1s"]);
    server.with_channel(async |channel| {
        let put = etcd::put("key", "value");
        for _ in 0..12 {
            channel.put_with(&put).await;
        }
        let (revision, physical, began) = (13, true, Instant::now());
        let request = pb::CompactionRequest { revision, physical };
        let response = channel.call::<pb::CompactionResponse>(etcd::COMPACT, &request).await;
        assert_eq!(response.expect("a compaction").header.expect("a header").revision, 13);
        assert!(began.elapsed() > Duration::from_secs(10), "{:?}", began.elapsed());
    });
}
