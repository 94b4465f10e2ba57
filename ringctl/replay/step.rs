//! One write of a replay, with its time, its captured outcome and the writes that it waits for.

use super::limits::LEASE_TTL_S;
use super::order::{Access, Footprint, Span};
use super::revisions::settle_order;
use ringd_client::Bytes;
use ringd_client::proto::request_op::Request;
use ringd_client::proto::{
    CompactionRequest, DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest, TxnRequest,
};
use ringd_state_machine::state::outcome::{ApplyResponse, TxnOperationOutcome, TxnOutcome};

/// A revocation that deletes more keys is ordered as if it deleted all.
pub(super) const LISTED_KEYS_MAX: usize = 128;

/// The tags are those of `InternalRaftRequest`, so a log entry decodes as a [`Step`].
#[derive(Clone, PartialEq, prost::Oneof)]
pub(super) enum Write {
    #[prost(message, tag = "4")]
    Put(PutRequest),
    #[prost(message, tag = "5")]
    Delete(DeleteRangeRequest),
    #[prost(message, tag = "6")]
    Txn(TxnRequest),
    #[prost(message, tag = "7")]
    Compaction(CompactionRequest),
    #[prost(message, tag = "8")]
    Grant(LeaseGrantRequest),
    #[prost(message, tag = "9")]
    Revoke(LeaseRevokeRequest),
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Step {
    #[prost(oneof = "Write", tags = "4, 5, 6, 7, 8, 9")]
    pub write: Option<Write>,
    /// The time after the first write.
    #[prost(uint64, tag = "20")]
    pub due_microseconds: u64,
    /// The revision that the write created, or 0.
    #[prost(int64, tag = "21")]
    pub revision: i64,
    /// Whether a transaction took its failure branch.
    #[prost(bool, tag = "22")]
    pub has_failed: bool,
    /// The distances of the earlier steps that must complete first.
    #[prost(uint32, repeated, tag = "23")]
    pub waits_for: Vec<u32>,
    /// A request that names a revision needs that revision to exist, and must not overtake another one like it. A
    /// revocation must not overtake a write that takes a key from its lease.
    #[prost(bool, tag = "24")]
    pub waits_for_all: bool,
    /// The entry in the captured log, for errors.
    #[prost(uint64, tag = "25")]
    pub index: u64,
}

/// The keys and leases that a step uses in its captured branch.
#[derive(Default)]
pub(super) struct Effects {
    pub footprint: Footprint,
    /// The keys that are put or deleted, and the starts of deleted ranges.
    pub written: Vec<Bytes>,
    names_revision: bool,
}

impl Effects {
    fn write(&mut self, key: &Bytes, end: &[u8]) {
        self.footprint.push((Span::new(key, end), Access::Write));
        self.written.push(key.clone());
    }

    fn put(&mut self, put: &PutRequest) {
        self.write(&put.key, b"");
        if put.lease != 0 {
            self.footprint.push((Span::lease(put.lease), Access::Read));
        }
    }

    fn txn(&mut self, txn: &mut TxnRequest, outcome: &TxnOutcome, first_revision: i64) {
        for compare in &mut txn.compare {
            (self.footprint).push((Span::new(&compare.key, &compare.range_end), Access::Read));
            settle_order(compare, first_revision, outcome.succeeded);
        }
        let branch = if outcome.succeeded {
            &mut txn.success
        } else {
            &mut txn.failure
        };
        for (operation, outcome) in branch.iter_mut().zip(&outcome.operations) {
            match (&mut operation.request, outcome) {
                (Some(Request::RequestPut(put)), _) => self.put(put),
                (Some(Request::RequestDeleteRange(delete)), _) => self.write(&delete.key, &delete.range_end),
                (Some(Request::RequestRange(range)), _) => self.names_revision |= range.revision > 0,
                (Some(Request::RequestTxn(nested)), TxnOperationOutcome::Txn(outcome)) => {
                    self.txn(nested, outcome, first_revision);
                }
                _ => {}
            }
        }
    }
}

impl Step {
    /// Adapts a captured write to a run. `revoked` are the keys of a revoked lease, up to one beyond the listed ones.
    pub(super) fn prepare(&mut self, response: &ApplyResponse, revoked: &[Span], first_revision: i64) -> Effects {
        let mut effects = Effects::default();
        match (&mut self.write, response) {
            (Some(Write::Put(put)), _) => effects.put(put),
            (Some(Write::Delete(delete)), _) => effects.write(&delete.key, &delete.range_end),
            (Some(Write::Txn(txn)), ApplyResponse::Txn(outcome)) => {
                self.has_failed = !outcome.succeeded;
                effects.txn(txn, outcome, first_revision);
                self.waits_for_all = effects.names_revision;
            }
            (Some(Write::Compaction(compaction)), _) => {
                // The server does the same work, and the wait for its end is no latency of a write.
                compaction.physical = false;
                self.waits_for_all = true;
            }
            (Some(Write::Grant(grant)), _) => {
                grant.ttl = LEASE_TTL_S;
                effects.footprint.push((Span::lease(grant.id), Access::Write));
            }
            (Some(Write::Revoke(revoke)), _) => {
                let everything = [Span::everything()];
                let keys = if revoked.len() > LISTED_KEYS_MAX {
                    &everything
                } else {
                    revoked
                };
                let spans = keys.iter().cloned().chain([Span::lease(revoke.id)]);
                effects.footprint.extend(spans.map(|span| (span, Access::Write)));
                self.waits_for_all = true;
            }
            _ => {}
        }
        effects
    }

    /// The key of a put, or of the first one in a transaction's success branch.
    pub(super) fn put_key(&self) -> Option<&Bytes> {
        match self.write.as_ref()? {
            Write::Put(put) => Some(&put.key),
            Write::Txn(txn) => txn.success.iter().find_map(|operation| match &operation.request {
                Some(Request::RequestPut(put)) => Some(&put.key),
                _ => None,
            }),
            _ => None,
        }
    }
}
