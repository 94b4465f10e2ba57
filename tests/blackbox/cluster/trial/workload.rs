//! Random writes on a few keys, whose outcomes depend on their order in every way that etcd's API allows.

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use ringd_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use ringd_proto::etcdserverpb::request_op::Request::{RequestDeleteRange, RequestPut, RequestRange, RequestTxn};
use ringd_proto::etcdserverpb::{self as pb};
use support::etcd::*;
use support::grpc::Channel;

pub(super) const PREFIX: &str = "/registry/hidden/";
pub(super) const VALUE: &str = "classified";
const KEYS: u32 = 60;
const LEASES: i64 = 4;

struct Workload {
    random: ChaCha8Rng,
    revision: i64,
}

impl Workload {
    fn key(&mut self) -> String {
        format!("{PREFIX}{:02}", self.random.random_range(0..KEYS))
    }

    /// Three keys, or one.
    fn span(&mut self) -> (String, String) {
        let first = self.random.random_range(0..KEYS);
        let end = self
            .random
            .random_bool(0.2)
            .then(|| format!("{PREFIX}{:02}", first + 3));
        (format!("{PREFIX}{first:02}"), end.unwrap_or_default())
    }

    fn recent_revision(&mut self) -> i64 {
        (self.revision - self.random.random_range(0..100)).max(1)
    }

    fn put(&mut self) -> pb::PutRequest {
        let lease = self.random.random_range(-2 * LEASES..=LEASES).max(0);
        leased_put(self.key(), format!("{VALUE} {}", self.random.random::<u32>()), lease)
    }

    fn compare(&mut self) -> pb::Compare {
        use CompareResult::{Equal, Greater, Less, NotEqual};
        let (key, end) = self.span();
        let (target, union) = match self.random.random_range(0..4) {
            0 => (CompareTarget::Version, TargetUnion::Version(2)),
            1 => (
                CompareTarget::Create,
                TargetUnion::CreateRevision(self.recent_revision()),
            ),
            _ => (CompareTarget::Mod, TargetUnion::ModRevision(self.recent_revision())),
        };
        pb::Compare {
            result: [Equal, Greater, Less, NotEqual][self.random.random_range(0..4)] as i32,
            target: target as i32,
            key: key.into(),
            range_end: end.into(),
            target_union: Some(union),
        }
    }

    fn txn(&mut self, may_nest: bool) -> pb::TxnRequest {
        let mut branch = || match self.random.random_range(0..8) {
            0 if may_nest => RequestTxn(self.txn(false)),
            1 => RequestDeleteRange(delete(self.key())),
            _ => RequestPut(self.put()),
        };
        pb::TxnRequest {
            success: vec![operation(branch())],
            failure: vec![operation(branch())],
            compare: vec![self.compare()],
        }
    }

    /// Many of these are refused, such as a put with a revoked lease.
    async fn write(&mut self, channel: &Channel) {
        let lease = self.random.random_range(1..=LEASES);
        let key = self.key();
        let read = channel.range(&get(&key)).await;
        self.revision = read.header.unwrap().revision;
        let _ = match self.random.random_range(0..100) {
            ..25 => channel.call::<()>(PUT, &self.put()).await,
            25..55 => {
                let is_stale = self.random.random_bool(0.1);
                let seen = read.kvs.first().map_or(0, |pair| pair.mod_revision) - i64::from(is_stale);
                let update = pb::TxnRequest {
                    compare: vec![mod_revision_is(&key, seen)],
                    success: vec![operation(RequestPut(put(&key, format!("{VALUE} {}", self.revision))))],
                    failure: vec![operation(RequestRange(get(&key)))],
                };
                channel.call(TXN, &update).await
            }
            55..88 => channel.call(TXN, &self.txn(true)).await,
            88..91 => {
                let (key, end) = self.span();
                channel.call(DELETE_RANGE, &delete_range(key, end)).await
            }
            91..93 => {
                let past = RequestRange(get_at(&key, self.recent_revision()));
                channel.call(TXN, &txn([past, RequestPut(self.put())])).await
            }
            93..97 => channel.call(LEASE_GRANT, &grant_lease(lease, 600)).await,
            97..99 => channel.call(LEASE_REVOKE, &pb::LeaseRevokeRequest { id: lease }).await,
            _ => channel.call(COMPACT, &compaction(self.recent_revision(), false)).await,
        };
    }
}

/// Four clients make this many writes each.
pub(super) async fn write(channel: &Channel, seed: u64, count: usize) {
    let clients = (0..4).map(async |client| {
        let mut workload = Workload {
            random: ChaCha8Rng::seed_from_u64(4 * seed + client),
            revision: 1,
        };
        for _ in 0..count {
            workload.write(channel).await;
        }
    });
    futures::future::join_all(clients).await;
}
