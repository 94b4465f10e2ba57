//! The workload: random requests and their encoding as log entries.

use super::deltas;
use super::model::{Op, Put, ReferenceKvStore, TxnCompareCondition};
use prost::Message;
use ringd_disk::medium::SeededRng;
use ringd_proto::etcdserverpb::alarm_request::AlarmAction;
use ringd_proto::etcdserverpb::{
    AlarmRequest, AlarmType, CompactionRequest, Compare, DeleteRangeRequest, InternalRaftRequest, LeaseGrantRequest,
    LeaseRevokeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, compare, request_op,
};
use std::ops::Range;

/// The TTL of leases that outlive every simulation run.
pub const LONG_TTL_S: i64 = 1_000_000_000;
/// The TTL of leases that expire during a simulation run.
pub const SHORT_TTL_S: i64 = 60;
/// The IDs of short leases. Long leases have lower IDs.
pub const SHORT_LEASES: Range<i64> = 100..103;

/// The workload parameters of a simulation run.
#[derive(Clone, Copy, Debug)]
pub struct WorkloadProfile {
    /// The size of the key space.
    pub keys: u64,
    /// The longest value, in bytes.
    pub value_bytes_max: u64,
    /// The percentage of requests that are compactions.
    pub compactions: u64,
    /// The percentage of requests that are guarded puts, which can become delta entries.
    pub guarded_puts: u64,
    /// The parameters of large requests, which only swarm runs (with a configuration selected by the seed) send.
    pub bulk: Option<LargeRequestMix>,
}

/// Long keys, large values, and requests that touch many keys.
#[derive(Clone, Copy, Debug)]
pub struct LargeRequestMix {
    /// The shortest value, in bytes.
    pub value_bytes_min: u64,
    /// The length in bytes of the oversized keys that the workload mixes in.
    pub key_bytes: u64,
    /// Every n-th key is long.
    pub long_key_stride: u64,
    /// The size of the longest request, in bytes.
    pub request_bytes: u64,
    /// The percentage of requests that put a sequence of neighboring keys.
    pub sweeps: u64,
    /// The percentage of requests that delete a large part of the key space.
    pub mass_deletions: u64,
    /// Once the key-value history has this many bytes, only small requests are generated.
    pub bytes_max: u64,
}

/// etcd's default for `--max-txn-ops`.
const TXN_OPERATIONS_MAX: u64 = 128;

/// Returns at least `length` incompressible bytes, which begin with their seed.
pub(crate) fn noise(seed: u64, length: usize) -> Vec<u8> {
    let mut random = SeededRng::new(seed);
    let mut bytes = Vec::with_capacity(length + 8);
    bytes.extend_from_slice(&seed.to_le_bytes());
    while bytes.len() < length {
        bytes.extend_from_slice(&random.bits().to_le_bytes());
    }
    bytes
}

/// Whether a value is a prefix of [`noise`].
pub(crate) fn is_noise(value: &[u8]) -> bool {
    (value.first_chunk()).is_some_and(|seed| noise(u64::from_le_bytes(*seed), value.len()).starts_with(value))
}

impl WorkloadProfile {
    pub fn draw(random: &mut SeededRng) -> WorkloadProfile {
        let keys = [4, 30, 300][random.below(3) as usize];
        let value_bytes_max = [40, 40, 700, 3_000, 20_000][random.below(5) as usize];
        let compactions = [0, 1, 5][random.below(3) as usize];
        WorkloadProfile {
            keys,
            value_bytes_max,
            compactions,
            guarded_puts: 0,
            bulk: None,
        }
    }

    /// The workload of scripts, with this percentage of compactions.
    pub fn scripted(compactions: u64) -> WorkloadProfile {
        WorkloadProfile {
            keys: 30,
            value_bytes_max: 700,
            compactions,
            guarded_puts: 0,
            bulk: None,
        }
    }

    /// This workload with guarded puts, and with enough compactions that their bases vanish.
    pub fn with_guarded_puts(self) -> WorkloadProfile {
        WorkloadProfile {
            value_bytes_max: self.value_bytes_max.max(deltas::VALUE_BYTES_MAX),
            compactions: 3 * self.compactions,
            guarded_puts: deltas::GUARDED_PUTS,
            ..self
        }
    }

    /// A random request that suits a store in roughly the model's state.
    pub fn draw_op(&self, random: &mut SeededRng, model: &ReferenceKvStore) -> Op {
        let Some(bulk) = self.bulk else {
            return self.draw_simple_op(random, model);
        };
        if model.bytes() >= bulk.bytes_max {
            let small = WorkloadProfile {
                value_bytes_max: self.value_bytes_max.min(200),
                bulk: None,
                ..*self
            };
            return small.draw_simple_op(random, model);
        }
        loop {
            let op = match random.below(100) {
                _ if model.is_full() => self.draw_simple_op(random, model),
                at if at < bulk.sweeps => self.sweep(random, bulk),
                at if at < bulk.sweeps + bulk.mass_deletions => Op::Delete {
                    key: format!("key{:04}", random.below(self.keys / 2)),
                    end: Some("key9".to_string()),
                },
                _ => self.draw_simple_op(random, model),
            };
            if request(&op).encoded_len() as u64 <= bulk.request_bytes {
                return op;
            }
        }
    }

    /// A transaction that puts consecutive keys, or every second key. The latter leaves pages that hold several values
    /// half used.
    fn sweep(&self, random: &mut SeededRng, bulk: LargeRequestMix) -> Op {
        let first = random.below(self.keys.min(4 * TXN_OPERATIONS_MAX)) / TXN_OPERATIONS_MAX * TXN_OPERATIONS_MAX;
        let keys = (first..self.keys).step_by(1 + random.below(2) as usize);
        let mut bytes = 0;
        let puts = keys.take(TXN_OPERATIONS_MAX as usize).map(|at| Put {
            key: self.key_at(at),
            value: self.value(random),
            lease: 0,
        });
        let fitting = puts.take_while(|put| {
            bytes += (put.key.len() + put.value.len() + 32) as u64;
            bytes <= bulk.request_bytes
        });
        Op::unconditional(fitting.map(Op::Put).collect())
    }

    fn draw_simple_op(&self, random: &mut SeededRng, model: &ReferenceKvStore) -> Op {
        if model.is_full() && random.below(4) > 0 {
            return self.quota_recovery_op(random, model);
        }
        if self.guarded_puts > 0 && random.below(100) < self.guarded_puts {
            return deltas::guarded_put(self.key(random), random, model);
        }
        match random.below(100) {
            at if at < self.compactions => {
                let (low, high) = (model.compact_revision().max(0), model.revision());
                let revision = low + random.below((high - low + 3) as u64) as i64;
                let physical = random.coin();
                Op::Compact { revision, physical }
            }
            0..60 => Op::Put(self.put(random, true)),
            60..73 => self.delete(random),
            73..90 => self.txn(random, model),
            90..97 if random.below(3) == 0 => {
                let id = short_lease(random);
                // Never grant an existing lease: it would keep the first grant's deadline.
                if model.leases().contains_key(&id) {
                    Op::Revoke { id }
                } else {
                    Op::Grant { id, ttl_s: SHORT_TTL_S }
                }
            }
            90..97 => Op::Grant {
                id: 1 + random.below(6) as i64,
                ttl_s: LONG_TTL_S,
            },
            _ => Op::Revoke {
                id: 1 + random.below(6) as i64,
            },
        }
    }

    /// A step of an operator's recovery from a full quota.
    fn quota_recovery_op(&self, random: &mut SeededRng, model: &ReferenceKvStore) -> Op {
        match random.below(8) {
            0..4 => Op::Delete {
                key: self.key(random),
                end: Some("key9".to_string()),
            },
            4..7 => Op::Compact {
                revision: model.revision(),
                physical: random.coin(),
            },
            _ => Op::Disarm {
                member: *model.alarms().first().expect("an alarm is raised"),
            },
        }
    }

    fn key(&self, random: &mut SeededRng) -> String {
        self.key_at(random.below(self.keys))
    }

    /// The key with this number. Some keys are padded to be long, which does not change their order.
    pub fn key_at(&self, at: u64) -> String {
        let mut key = format!("key{at:04}");
        if let Some(bulk) = self.bulk.filter(|bulk| at.is_multiple_of(bulk.long_key_stride)) {
            key += &"k".repeat((bulk.key_bytes as usize).saturating_sub(key.len()));
        }
        key
    }

    fn value(&self, random: &mut SeededRng) -> Vec<u8> {
        let least = self.bulk.map_or(0, |bulk| bulk.value_bytes_min);
        let length = (least + random.below(self.value_bytes_max - least)) as usize;
        let seed = random.bits();
        // A quarter of the values compresses by itself, a quarter against a dictionary, and the rest not at all.
        let mut value = match seed % 4 {
            0 => seed.to_be_bytes().repeat(length.div_ceil(8)),
            1 => [noise(seed, length / 8), noise(0, length / 2).repeat(2), vec![0]].concat(),
            _ => noise(seed, length),
        };
        value.truncate(length);
        value
    }

    fn put(&self, random: &mut SeededRng, leased: bool) -> Put {
        let (key, value) = (self.key(random), self.value(random));
        let lease = match random.below(8) {
            0 if leased => short_lease(random),
            1 if leased => 1 + random.below(6) as i64,
            _ => 0,
        };
        Put { key, value, lease }
    }

    /// A get at the current revision, or at an older one that is readable unless a compaction comes first.
    fn get(&self, random: &mut SeededRng, lowest: i64, newest: i64) -> Op {
        let at = random.below(self.keys);
        let end = random.coin().then(|| format!("key{:04}", at + random.below(20)));
        let revision = match random.below(3) {
            0 => lowest + random.below((newest - lowest + 1) as u64) as i64,
            _ => 0,
        };
        let key = self.key_at(at);
        Op::Get { key, end, revision }
    }

    fn delete(&self, random: &mut SeededRng) -> Op {
        let at = random.below(self.keys);
        let end = (random.below(3) == 0).then(|| format!("key{:04}", at + random.below(6)));
        let key = self.key_at(at);
        Op::Delete { key, end }
    }

    /// A transaction whose branches write each key at most once, as the API requires.
    fn txn(&self, random: &mut SeededRng, model: &ReferenceKvStore) -> Op {
        let key = self.key(random);
        let newest = model.version_at(&key, model.revision());
        let condition = match newest {
            Some(record) if random.coin() => TxnCompareCondition::Value(record.value.clone()),
            Some(record) => TxnCompareCondition::Version(record.version),
            None => TxnCompareCondition::Version(random.below(2) as i64),
        };
        let (lowest, newest) = (model.compact_revision().max(0), model.revision());
        let mut branch = || {
            let mut ops: Vec<Op> = Vec::new();
            if random.coin() {
                ops.push(self.get(random, lowest, newest));
            }
            for _ in 0..random.below(4) {
                let put = self.put(random, false);
                let touched = |op: &Op| match op {
                    Op::Put(other) => other.key == put.key,
                    Op::Delete { key, .. } => *key == put.key,
                    _ => false,
                };
                if ops.iter().any(touched) {
                    continue;
                }
                if random.below(4) == 0 {
                    ops.push(self.get(random, lowest, newest));
                }
                ops.push(match random.below(3) {
                    0 => Op::Delete {
                        key: put.key,
                        end: None,
                    },
                    _ => Op::Put(put),
                });
            }
            ops
        };
        let (then, otherwise) = (branch(), branch());
        Op::Txn {
            key,
            condition,
            then,
            otherwise,
        }
    }
}

fn short_lease(random: &mut SeededRng) -> i64 {
    let ids = SHORT_LEASES;
    ids.start + random.below((ids.end - ids.start) as u64) as i64
}

/// The log entry payload for an operation.
pub fn request(op: &Op) -> InternalRaftRequest {
    let mut request = InternalRaftRequest::default();
    match op {
        Op::Put(put) => request.put = Some(put_request(put)),
        Op::Delete { key, end } => request.delete_range = Some(delete_request(key, end.as_deref())),
        Op::Txn {
            key,
            condition,
            then,
            otherwise,
        } => {
            let branch = |ops: &[Op]| ops.iter().map(operation).collect();
            request.txn = Some(TxnRequest {
                compare: vec![comparison(key, condition)],
                success: branch(then),
                failure: branch(otherwise),
            });
        }
        Op::Grant { id, ttl_s } => request.lease_grant = Some(LeaseGrantRequest { ttl: *ttl_s, id: *id }),
        Op::Revoke { id } => request.lease_revoke = Some(LeaseRevokeRequest { id: *id }),
        Op::Compact { revision, physical } => {
            request.compaction = Some(CompactionRequest {
                revision: *revision,
                physical: *physical,
            });
        }
        Op::Alarm { member } => request.alarm = Some(alarm_request(AlarmAction::Activate, *member)),
        Op::Disarm { member } => request.alarm = Some(alarm_request(AlarmAction::Deactivate, *member)),
        Op::Get { .. } => unreachable!("{op:?} outside of a transaction"),
    }
    request
}

fn alarm_request(action: AlarmAction, member_id: u64) -> AlarmRequest {
    AlarmRequest {
        action: action as i32,
        member_id,
        alarm: AlarmType::Nospace as i32,
    }
}

/// The request for a get in a transaction.
pub fn range_request(key: &str, end: Option<&str>, revision: i64) -> RangeRequest {
    RangeRequest {
        key: key.to_string().into_bytes().into(),
        range_end: end.unwrap_or_default().to_string().into_bytes().into(),
        revision,
        ..Default::default()
    }
}

fn put_request(put: &Put) -> PutRequest {
    PutRequest {
        key: put.key.clone().into_bytes().into(),
        value: put.value.clone().into(),
        lease: put.lease,
        prev_kv: true,
        ..Default::default()
    }
}

fn delete_request(key: &str, end: Option<&str>) -> DeleteRangeRequest {
    DeleteRangeRequest {
        key: key.to_string().into_bytes().into(),
        range_end: end.unwrap_or_default().to_string().into_bytes().into(),
        ..Default::default()
    }
}

fn operation(op: &Op) -> RequestOp {
    let request = match op {
        Op::Put(put) => request_op::Request::RequestPut(put_request(put)),
        Op::Delete { key, end } => request_op::Request::RequestDeleteRange(delete_request(key, end.as_deref())),
        Op::Get { key, end, revision } => {
            request_op::Request::RequestRange(range_request(key, end.as_deref(), *revision))
        }
        other => unreachable!("{other:?} in a transaction"),
    };
    RequestOp { request: Some(request) }
}

fn comparison(key: &str, condition: &TxnCompareCondition) -> Compare {
    let (target, target_union) = match condition {
        TxnCompareCondition::Version(version) => {
            (compare::CompareTarget::Version, compare::TargetUnion::Version(*version))
        }
        TxnCompareCondition::ModRevision(main) => {
            (compare::CompareTarget::Mod, compare::TargetUnion::ModRevision(*main))
        }
        TxnCompareCondition::Value(value) => (
            compare::CompareTarget::Value,
            compare::TargetUnion::Value(value.clone().into()),
        ),
    };
    Compare {
        result: compare::CompareResult::Equal as i32,
        target: target as i32,
        key: key.to_string().into_bytes().into(),
        target_union: Some(target_union),
        ..Default::default()
    }
}
