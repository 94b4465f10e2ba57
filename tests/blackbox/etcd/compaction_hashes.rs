//! Compares HashKV with etcd over repeatedly compacted histories: before, at and after each compact revision, both
//! while its hash is retained and after it was evicted.

use std::{collections::BTreeSet, time::Duration};

use prost::Message;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use ringd_proto::etcdserverpb as pb;
use ringd_proto::etcdserverpb::request_op::Request;

use support::{
    block_on,
    etcd::{self, COMPACT, DELETE_RANGE, PUT, TXN, delete, hash_at, operation, put},
    grpc::Channel,
    server::{Program, Server},
    wait,
};

/// The number of compactions in a test: more than the number of retained compaction hashes.
const COMPACTIONS: usize = 13;

/// The program under test and etcd, which receive the same requests.
struct ComparedServers {
    servers: [Server; 2],
    channels: Vec<Channel>,
    newest: i64,
    /// The compact revisions so far.
    compacted: Vec<i64>,
}

impl ComparedServers {
    async fn start(subject: Program) -> ComparedServers {
        let programs = [subject, Program::Reference];
        let mut pair = ComparedServers {
            servers: programs.map(|program| Server::start(program, &["--unsafe-no-fsync"])),
            channels: Vec::new(),
            newest: 1,
            compacted: vec![-1],
        };
        pair.connect().await;
        pair
    }

    async fn connect(&mut self) {
        self.channels.clear();
        for server in &self.servers {
            let channel = server.channel().await;
            self.channels.push(channel);
        }
    }

    async fn send<R: Message + Default>(&self, method: &str, request: &impl Message) -> Vec<R> {
        let mut responses = Vec::new();
        for channel in &self.channels {
            responses.push(channel.call(method, request).await.expect("a response"));
        }
        responses
    }

    /// Makes one random write among `keys` keys, with a value shorter than `bytes`.
    async fn change(&mut self, random: &mut ChaCha8Rng, keys: u32, bytes: usize) {
        let key = |random: &mut ChaCha8Rng| format!("{:03}", random.random_range(0..keys));
        let value = |random: &mut ChaCha8Rng| vec![random.random::<u8>(); random.random_range(0..bytes)];
        let header = match random.random_range(0..10) {
            0..6 => {
                let request = put(key(random), value(random));
                self.send::<pb::PutResponse>(PUT, &request).await.remove(0).header
            }
            6..9 => {
                let request = pb::DeleteRangeRequest {
                    range_end: if random.random_ratio(1, 6) {
                        key(random)
                    } else {
                        String::new()
                    }
                    .into(),
                    ..delete(key(random))
                };
                let mut responses: Vec<pb::DeleteRangeResponse> = self.send(DELETE_RANGE, &request).await;
                responses.remove(0).header
            }
            _ => {
                let (old, new) = (key(random), key(random) + "new");
                let request = pb::TxnRequest {
                    success: vec![
                        operation(Request::RequestDeleteRange(delete(old))),
                        operation(Request::RequestPut(put(new, value(random)))),
                    ],
                    ..Default::default()
                };
                self.send::<pb::TxnResponse>(TXN, &request).await.remove(0).header
            }
        };
        self.newest = header.expect("a header").revision;
    }

    /// Compacts, and waits until both servers have hashed the compaction.
    async fn compact(&mut self, revision: i64, physical: bool) {
        let request = pb::CompactionRequest { revision, physical };
        self.send::<pb::CompactionResponse>(COMPACT, &request).await;
        self.compacted.push(revision);
        self.wait(revision, physical).await;
    }

    /// Waits until both servers have hashed the compaction at `revision`.
    async fn wait(&self, revision: i64, physical: bool) {
        for channel in &self.channels {
            wait::until_async("the compaction is hashed", async || {
                let is_hashed = hash_at(channel, revision).await.expect("a hash").compact_revision != revision;
                assert!(
                    is_hashed || !physical,
                    "a physical compaction returned before it completed"
                );
                is_hashed
            })
            .await;
        }
    }

    fn compact_revision(&self) -> i64 {
        self.compacted[self.compacted.len() - 1]
    }

    /// Compares HashKV at and next to every compact revision, at every later revision, and at one future revision.
    async fn compare(&self, when: &str) {
        let compacted = self.compacted.iter().flat_map(|revision| revision - 1..=revision + 1);
        let revisions: BTreeSet<i64> = compacted.chain(self.compact_revision()..=self.newest + 1).collect();
        for revision in revisions {
            let mut responses = Vec::new();
            for channel in &self.channels {
                let response = hash_at(channel, revision).await.map(|hash| {
                    let newest = hash.header.map(|header| header.revision);
                    (hash.hash, hash.compact_revision, hash.hash_revision, newest)
                });
                responses.push(response.map_err(|status| (status.code, status.message)));
            }
            let compacted = &self.compacted;
            assert_eq!(
                responses[0], responses[1],
                "HashKV at {revision} {when}, compacted at {compacted:?}"
            );
        }
    }
}

fn compactions(seed: u64, keys: u32, bytes: usize) {
    block_on(async {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let mut pair = ComparedServers::start(Program::subject()).await;
        for nth in 0..COMPACTIONS {
            for _ in 0..random.random_range(1..40) {
                pair.change(&mut random, keys, bytes).await;
            }
            if pair.newest <= pair.compact_revision() {
                continue;
            }
            // Often compact at the newest revision, which may be a deletion.
            let revision = match random.random_ratio(1, 3) {
                true => pair.newest,
                false => random.random_range(pair.compact_revision() + 1..=pair.newest),
            };
            pair.compact(revision.max(1), nth % 2 == 0).await;
            pair.compare("after a compaction").await;
        }
    });
}

#[test]
fn hashes_match_etcd_with_few_keys() {
    compactions(1, 3, 10);
}

#[test]
fn hashes_match_etcd_with_large_values() {
    compactions(2, 200, 40_000);
}

/// Compactions arrive faster than they are hashed. etcd skips those that arrive while another is running, so it
/// receives them one at a time.
#[test]
fn hashes_match_etcd_after_back_to_back_compactions() {
    block_on(async {
        let mut random = ChaCha8Rng::seed_from_u64(4);
        let mut pair = ComparedServers::start(Program::Ringd).await;
        for round in 0..3 {
            for _ in 0..150 {
                pair.change(&mut random, 50, 3000).await;
            }
            let first = pair.newest - 60;
            let revisions: Vec<i64> = (first..).step_by(5).take([4, 12, 3][round]).collect();
            let requests = revisions.iter().map(|revision| etcd::compaction(*revision, false));
            let ours = &pair.channels[0];
            let responses = requests
                .clone()
                .map(|request| async move { ours.call(COMPACT, &request).await });
            for response in futures::future::join_all(responses).await {
                let _: pb::CompactionResponse = response.expect("a compaction");
            }
            for request in requests {
                let physical = true;
                let request = pb::CompactionRequest { physical, ..request };
                let _: pb::CompactionResponse = pair.channels[1].call(COMPACT, &request).await.expect("a compaction");
            }
            pair.wait(revisions[revisions.len() - 1], false).await;
            pair.compacted.extend(revisions);
            pair.compare("after compactions in a row").await;
        }
    });
}

/// Retained hashes are lost on restart; later compactions are hashed from the stored data.
#[test]
fn hashes_match_etcd_after_restarts() {
    block_on(async {
        let mut random = ChaCha8Rng::seed_from_u64(3);
        let mut pair = ComparedServers::start(Program::subject()).await;
        for kills in [false, true, false] {
            for _ in 0..2 {
                for _ in 0..40 {
                    pair.change(&mut random, 50, 5000).await;
                }
                pair.compact(pair.newest - 10, true).await;
            }
            pair.compare("before a restart").await;
            // A graceful shutdown waits for connected clients.
            pair.channels.clear();
            tokio::time::sleep(Duration::from_millis(50)).await;
            for server in &mut pair.servers {
                if kills {
                    server.kill();
                } else {
                    server.stop();
                }
                server.restart();
            }
            pair.connect().await;
            pair.compare("after a restart").await;
        }
    });
}

/// etcd retains a hash for a compaction at revision 0, and returns it for HashKV(0), which normally means "latest".
#[test]
fn hashes_match_etcd_on_an_empty_store() {
    block_on(async {
        let mut pair = ComparedServers::start(Program::subject()).await;
        pair.compare("of an empty store").await;
        pair.compact(0, true).await;
        pair.compare("compacted at 0").await;
        pair.change(&mut ChaCha8Rng::seed_from_u64(1), 3, 10).await;
        pair.compare("compacted at 0").await;
        pair.compact(1, true).await;
        pair.compare("compacted at 1").await;
    });
}
