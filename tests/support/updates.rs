//! Updates of objects as the API server makes them: guarded by the mod revision, and changing a few bytes.

use super::server::Server;
use super::{block_on, etcd};
use rand::{Rng, SeedableRng};
use ringd_proto::etcdserverpb::{self as pb, request_op::Request};

pub const OBJECT_BYTES: usize = 10_000;

/// Text that LZ4 cannot shorten without another version of it. A stored sample depends on these bytes.
pub fn object(number: usize, version: usize, length: usize) -> Vec<u8> {
    let mut text = vec![0; length];
    rand_chacha::ChaCha8Rng::seed_from_u64(number as u64).fill_bytes(&mut text);
    text.iter_mut().for_each(|byte| *byte = b'A' + *byte % 26);
    let stamp = format!("<version {version}>");
    text.splice(length / 2..length / 2, stamp.bytes());
    text
}

/// The transaction of an update, or of a creation if `revision` is 0.
pub fn guarded_put(put: pb::PutRequest, revision: i64) -> pb::TxnRequest {
    pb::TxnRequest {
        compare: vec![etcd::mod_revision_is(&put.key, revision)],
        failure: vec![etcd::operation(Request::RequestRange(etcd::get(&put.key)))],
        success: vec![etcd::operation(Request::RequestPut(put))],
    }
}

/// A few objects, and the version and mod revision that each must have.
#[derive(Default)]
pub struct UpdatedObjects {
    version: usize,
    revisions: [i64; 5],
}

impl UpdatedObjects {
    /// Writes `rounds` versions of every object, each also with an outdated revision. Returns the store's revision.
    pub fn update(&mut self, server: &Server, rounds: usize) -> i64 {
        block_on(async {
            let channel = server.channel().await;
            for _ in 0..rounds {
                self.version += 1;
                for (number, revision) in self.revisions.iter_mut().enumerate() {
                    let value = object(number, self.version, OBJECT_BYTES);
                    let txn = guarded_put(etcd::put(format!("/pods/{number}"), value), *revision);
                    for must_succeed in [true, false] {
                        let response: pb::TxnResponse = channel.call(etcd::TXN, &txn).await.expect("an update");
                        assert_eq!(response.succeeded, must_succeed);
                        *revision = response.header.expect("a header").revision;
                    }
                }
            }
        });
        self.revisions[self.revisions.len() - 1]
    }

    /// Asserts that the server has the last version of every object.
    pub fn assert_stored(&self, server: &Server) {
        let listed: pb::RangeResponse = server.call(etcd::RANGE, &etcd::get_prefix("/pods/"));
        let revisions: Vec<i64> = listed.kvs.iter().map(|pair| pair.mod_revision).collect();
        assert_eq!(revisions, self.revisions);
        for (number, pair) in listed.kvs.iter().enumerate() {
            assert!(pair.value == object(number, self.version, OBJECT_BYTES), "{number}");
        }
    }
}

/// The number of delta entries that a ringd has applied since its start.
pub fn delta_entries(server: &Server) -> u64 {
    let metrics = server.metrics();
    let count = (metrics.lines()).find_map(|line| line.strip_prefix("ringd_delta_entries_total "));
    count.and_then(|count| count.parse().ok()).expect("the counter")
}
