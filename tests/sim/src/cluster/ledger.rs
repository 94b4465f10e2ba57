//! The committed log as the members applied it, and the model state that results from it.
//!
//! The first member to apply an entry records it. Every other member, and the same member after a restart, must apply
//! the same entry at that index. The recorded requests run through the model, which yields their expected responses.

use super::alarms::index_growth_max;
use crate::deltas::request_in;
use crate::model::fence::ModelFence;
use crate::model::{ExpectedResponse, Op, ReferenceKvStore, TxnCompareCondition};
use bytes::Bytes;
use prost::Message as _;
use raft::eraftpb::{ConfChange, Entry};
use ringd_log_core::consensus::convert::kind;
use ringd_proto::delta::DeltaEntry;
use ringd_proto::etcdserverpb::alarm_request::AlarmAction;
use ringd_proto::etcdserverpb::{AlarmRequest, InternalQuotaRequest, InternalRaftRequest, InternalStandbyRequest};
use ringd_proto::ringdpb::standby_change_request::Action;
use ringd_state_machine::state::members::Members;
use std::collections::{BTreeMap, BTreeSet};

/// An applied entry.
#[derive(Debug)]
struct AppliedEntry {
    term: u64,
    kind: i32,
    data: Bytes,
    /// The most that the entry adds to the key index, in bytes.
    index_growth_max: usize,
    /// The store's revision before the entry.
    revision_before: i64,
}

/// An entry's effect on a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseEvent {
    Granted {
        id: i64,
        request: u64,
    },
    /// The lease was revoked: by a member because it expired if the field `own` is set, and otherwise by a client.
    Revoked {
        id: i64,
        request: u64,
        own: bool,
    },
}

#[derive(Default)]
pub struct AppliedLog {
    entries: Vec<AppliedEntry>,
    /// Client requests by ID.
    requests: BTreeMap<u64, Op>,
    answers: BTreeMap<u64, ExpectedResponse>,
    /// The IDs of the requests that a NOSPACE alarm rejects.
    over_quota: BTreeSet<u64>,
    /// The IDs of the requests whose clients were told that they have no effect.
    rejected: BTreeSet<u64>,
    /// Whether requests must be applied in the order in which they were sent.
    pub is_ordered: bool,
    /// Newly applied alarm requests, with their IDs.
    alarm_requests: Vec<(u64, AlarmRequest)>,
    model: ReferenceKvStore,
    /// The members' IDs, on which the first quota depends.
    members: BTreeSet<u64>,
    removed: BTreeSet<u64>,
    /// The index of the first entry that left the cluster without quotas.
    ended_quotas_at: Option<u64>,
    /// The clients' requests that a fence has refused.
    pub fence_refusals: u64,
    /// Delta entries with a base, and those of them whose compare failed.
    pub delta_entries: u64,
    pub failed_deltas: u64,
    /// The requests in those entries.
    delta_requests: BTreeSet<u64>,
    /// How often two members have applied an entry in different forms.
    pub expanded_deltas: u64,
}

/// The id in a request's header.
pub fn request_id(request: &InternalRaftRequest) -> u64 {
    request.header.as_ref().map_or(0, |header| header.id)
}

impl AppliedLog {
    /// Registers a client's request.
    pub fn register(&mut self, id: u64, op: Op) {
        self.requests.insert(id, op);
    }

    /// Records that a request must never be applied.
    pub fn reject(&mut self, id: u64) -> Result<(), String> {
        self.rejected.insert(id);
        self.check_rejection(id)
    }

    fn check_rejection(&self, id: u64) -> Result<(), String> {
        if self.rejected.contains(&id) && self.answers.contains_key(&id) {
            return Err(format!("{:?} was rejected but took effect", self.op(id)));
        }
        Ok(())
    }

    /// Starts the log of a cluster whose first state has these voters, and counts as one entry for each.
    pub fn bootstrap(&mut self, voters: &BTreeSet<u64>) {
        let entry = |_| AppliedEntry {
            term: 1,
            kind: 1,
            data: Bytes::new(),
            index_growth_max: 0,
            revision_before: self.model.revision(),
        };
        self.entries = voters.iter().map(entry).collect();
        self.members = voters.clone();
    }

    /// The model state after the last applied entry.
    pub fn model(&self) -> &ReferenceKvStore {
        &self.model
    }

    /// The number of entries that some member applied.
    pub fn applied(&self) -> u64 {
        self.entries.len() as u64
    }

    /// The term of an applied entry.
    pub fn term_at(&self, index: u64) -> Option<u64> {
        Some(self.entries.get((index as usize).checked_sub(1)?)?.term)
    }

    /// The store's revision after an applied entry.
    pub fn revision_at(&self, index: u64) -> i64 {
        let next = self.entries.get(index as usize);
        next.map_or(self.model.revision(), |next| next.revision_before)
    }

    /// A request's expected response; `None` until some member has applied it.
    pub fn answer(&self, id: u64) -> Option<&ExpectedResponse> {
        self.answers.get(&id)
    }

    /// Whether a request was first applied as a delta entry with a base.
    pub fn was_delta(&self, id: u64) -> bool {
        self.delta_requests.contains(&id)
    }

    /// The client request with this ID.
    pub fn op(&self, id: u64) -> Option<&Op> {
        self.requests.get(&id)
    }

    /// Whether an applied request must fail because a NOSPACE alarm was raised.
    pub fn is_over_quota(&self, id: u64) -> bool {
        self.over_quota.contains(&id)
    }

    /// The most that an applied entry adds to the key index; 0 if it needs no space.
    pub fn index_growth_max(&self, index: u64) -> usize {
        self.entries[index as usize - 1].index_growth_max
    }

    /// Whether a log entry, applied or not, is a client's write that counts against the storage quota.
    pub fn uses_quota(&self, entry: &Entry) -> bool {
        let request = (entry.entry_type == 0).then(|| request_in(&entry.data));
        let op = request.flatten().and_then(|request| self.op(request_id(&request)));
        op.is_some_and(Op::uses_quota)
    }

    /// The alarm requests applied since the last call, with their IDs.
    pub fn take_alarm_requests(&mut self) -> Vec<(u64, AlarmRequest)> {
        std::mem::take(&mut self.alarm_requests)
    }

    pub fn ended_quotas_at(&self) -> Option<u64> {
        self.ended_quotas_at
    }

    /// Follows an entry that is applied for the first time, if it changes the members. `after` are those of a member
    /// that has applied it, and show whether an addition was valid.
    pub fn follow_members(&mut self, entry: &Entry, after: &Members) {
        let is_new_change = entry.entry_type != 0 && entry.index > self.applied();
        let Some(Ok(change)) = is_new_change.then(|| ConfChange::decode(entry.data.clone())) else {
            return;
        };
        let id = change.node_id;
        if change.change_type == kind::REMOVE {
            self.members.remove(&id);
            self.removed.insert(id);
        } else if !self.removed.contains(&id) && (after.get(id).is_some() || after.is_removed(id)) {
            self.members.insert(id);
        }
    }

    fn change_quotas(&mut self, change: &InternalQuotaRequest) {
        let (index, quotas) = (self.applied(), self.model.quotas_mut());
        let is_supported = !quotas.limits.is_empty() || self.members.iter().all(|id| change.supporters.contains(id));
        if let Some(quota) = change.quota.as_ref().filter(|_| is_supported) {
            let (prefix, had_any) = (String::from_utf8_lossy(&quota.prefix), !quotas.limits.is_empty());
            quotas.set(prefix.into_owned(), (quota.max_bytes, quota.max_keys));
            if had_any && quotas.limits.is_empty() {
                self.ended_quotas_at.get_or_insert(index);
            }
        }
    }

    fn change_fence(&mut self, standby: &InternalStandbyRequest) {
        let epoch = self.model.fence.as_ref().map_or(0, |fence| fence.epoch);
        let is_supported = epoch != 0 || self.members.iter().all(|id| standby.supporters.contains(id));
        match standby
            .change
            .as_ref()
            .filter(|change| is_supported && change.epoch == epoch)
        {
            Some(change) if change.action() == Action::Fence => {
                let prefix = String::from_utf8_lossy(&change.prefixes.concat()).into_owned();
                let epoch = self.applied();
                self.model.set_fence(ModelFence { prefix, epoch });
            }
            Some(_) => self.model.fence = None,
            None => {}
        }
    }

    /// Checks and records an entry that a member has applied.
    pub fn record_applied(&mut self, entry: &Entry) -> Result<Option<LeaseEvent>, String> {
        let index = entry.index;
        if let Some(recorded) = self.entries.get(index as usize - 1) {
            let is_expanded = recorded.data != entry.data && self.is_same_guarded_put(&recorded.data, &entry.data);
            self.expanded_deltas += u64::from(is_expanded);
            let is_same_data = recorded.data == entry.data || is_expanded;
            let same = recorded.term == entry.term && recorded.kind == entry.entry_type && is_same_data;
            return if same {
                Ok(None)
            } else {
                Err(format!(
                    "entry {index} was applied with term {}, and now a different one with term {}",
                    recorded.term, entry.term
                ))
            };
        }
        if index != self.applied() + 1 {
            return Err(format!(
                "entry {index} was applied directly after entry {}",
                self.applied()
            ));
        }
        if self.entries.last().is_some_and(|last| last.term > entry.term) {
            return Err(format!(
                "entry {index} has term {}, which is lower than its predecessor's",
                entry.term
            ));
        }
        self.entries.push(AppliedEntry {
            term: entry.term,
            kind: entry.entry_type,
            data: entry.data.clone(),
            index_growth_max: 0,
            revision_before: self.model.revision(),
        });
        if entry.entry_type != 0 || entry.data.is_empty() {
            return Ok(None);
        }
        let request = request_in(&entry.data).ok_or_else(|| format!("entry {index} cannot be decoded"))?;
        if let Some(delta) = DeltaEntry::parse(&entry.data).filter(|delta| delta.base_revision != 0) {
            let live = self.model.alive_at(&String::from_utf8_lossy(delta.key()), i64::MAX);
            self.delta_entries += 1;
            self.delta_requests.insert(request_id(&request));
            self.failed_deltas += u64::from(live.is_none_or(|live| live.revision.main != delta.base_revision));
        }
        self.entries[index as usize - 1].index_growth_max = self.op(request_id(&request)).map_or(0, index_growth_max);
        self.apply_to_model(&request)
    }

    /// Whether two entries are forms of one client's guarded put. Its value is checked where it is stored.
    fn is_same_guarded_put(&self, one: &Bytes, other: &Bytes) -> bool {
        let [one, other] = [one, other].map(|data| request_in(data).map(|request| request_id(&request)));
        let op = one.filter(|_| one == other).and_then(|id| self.op(id));
        matches!(
            op,
            Some(Op::Txn {
                condition: TxnCompareCondition::ModRevision(_),
                ..
            })
        )
    }

    fn apply_to_model(&mut self, request: &InternalRaftRequest) -> Result<Option<LeaseEvent>, String> {
        let id = request_id(request);
        self.alarm_requests.extend(request.alarm.map(|alarm| (id, alarm)));
        let Some(op) = self.requests.get(&id) else {
            // The request was proposed by a member, not a client.
            request
                .prefix_quota
                .iter()
                .for_each(|change| self.change_quotas(change));
            request.standby.iter().for_each(|standby| self.change_fence(standby));
            if let Some(alarm) = &request.alarm {
                let member = alarm.member_id;
                self.model.apply(&match alarm.action == AlarmAction::Activate as i32 {
                    true => Op::Alarm { member },
                    false => Op::Disarm { member },
                });
            }
            let Some(revoke) = &request.lease_revoke else {
                return Ok(None);
            };
            let event = LeaseEvent::Revoked {
                id: revoke.id,
                request: id,
                own: true,
            };
            let answer = self.model.apply(&Op::Revoke { id: revoke.id });
            return Ok(answer.is_ok.then_some(event));
        };
        if self.model.is_fenced(op) {
            self.fence_refusals += 1;
        } else if self.model.is_full() && op.uses_quota() {
            self.over_quota.insert(id);
        }
        let answer = self.model.apply(op);
        let event = match op {
            Op::Grant { id: lease, .. } if answer.is_ok => Some(LeaseEvent::Granted {
                id: *lease,
                request: id,
            }),
            Op::Revoke { id: lease } if answer.is_ok => Some(LeaseEvent::Revoked {
                id: *lease,
                request: id,
                own: false,
            }),
            _ => None,
        };
        if self.answers.insert(id, answer).is_some() {
            return Err(format!("request {id} was applied twice"));
        }
        if self.is_ordered && self.answers.keys().next_back() != Some(&id) {
            return Err(format!("request {id} was applied after a later one"));
        }
        self.check_rejection(id)?;
        Ok(event)
    }
}
