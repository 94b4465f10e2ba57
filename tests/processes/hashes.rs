//! A member's hashes are the same before and after a restart.

use ringd_proto::etcdserverpb as pb;

use support::{
    block_on,
    etcd::{HASH, delete, hash_at, put},
    server::Server,
};

/// `Hash`, and `HashKV` at the newest revision.
async fn hashes(server: &Server) -> (u32, u32) {
    let channel = server.channel().await;
    let whole: pb::HashResponse = channel.call(HASH, &pb::HashRequest {}).await.expect("a hash");
    let history = hash_at(&channel, 0).await.expect("a hash");
    (whole.hash, history.hash)
}

/// Writes keys with and without leases, replaces or deletes some, and compacts half of the history.
async fn write(server: &Server, lease: i64) {
    let channel = server.channel().await;
    channel.grant_lease(lease, 1000).await;
    let mut revision = 0;
    for number in 0..60 {
        let request = pb::PutRequest {
            lease: if number % 3 == 0 { lease } else { 0 },
            ..put(format!("{}", number % 40), vec![b'v'; 100 * number])
        };
        let written = channel.put_with(&request).await;
        revision = written.header.expect("a header").revision;
    }
    channel.delete(&delete("7")).await;
    channel.compact(revision - 30, true).await;
}

#[test]
fn hashes_survive_a_restart() {
    let mut server = Server::subject(&[]);
    let mut seen = vec![block_on(hashes(&server))];
    for (lease, kills) in [(1, false), (2, true), (3, false)] {
        block_on(write(&server, lease));
        let before = block_on(hashes(&server));
        assert!(!seen.contains(&before), "a different history has the same hash");
        for _ in 0..2 {
            if kills {
                server.kill();
            } else {
                server.stop();
            }
            server.restart();
            assert_eq!(block_on(hashes(&server)), before, "killed: {kills}");
        }
        seen.push(before);
    }
}

/// The key's compacted version is still on disk, so startup removes the key from the index and inserts it again.
#[test]
fn hash_survives_a_restart_after_compacting_a_single_long_key() {
    let mut server = Server::subject(&[]);
    server.with_channel(async |channel| {
        for value in ["old", "new"] {
            channel.put("k".repeat(100), value).await;
        }
        channel.compact(3, false).await;
    });
    let (_, before) = block_on(hashes(&server));
    server.stop();
    server.restart();
    assert_eq!(block_on(hashes(&server)).1, before);
}
