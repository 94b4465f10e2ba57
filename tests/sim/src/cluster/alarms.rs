//! Checks the NOSPACE alarms that members raise and disarm by themselves.
//!
//! The cause of an alarm is a quota (`refusals`), or a key index that fills its share of the memory budget. Index sizes
//! differ between members, because each removes compacted keys at its own pace. The model therefore takes alarms from
//! the log, and this checker validates each one against the member that proposed it:
//!
//! * A member may raise its alarm only if its index or its quota was full when it admitted or applied a write that
//!   needs space.
//!
//! For a member without a quota:
//!
//! * It may disarm its alarm, or an absent member's, only if an eighth of its own share was free under the alarm.
//! * It must disarm its own then, unless its process has restarted since it raised the alarm.

use super::ledger::request_id;
use crate::model::{Op, ReferenceKvStore};
use prost::Message as _;
use raft::eraftpb::Entry;
use ringd_proto::etcdserverpb::alarm_request::AlarmAction;
use ringd_proto::etcdserverpb::{AlarmRequest, AlarmType, InternalRaftRequest};
use std::collections::{BTreeMap, BTreeSet};

/// The most that one put adds to the index apart from its key: split nodes, and a longer list of revisions.
const PUT_OVERHEAD_BYTES_MAX: usize = 4 << 10;
/// Upper bounds for the index's average cost of a key apart from its length, and of a revision.
const KEY_OVERHEAD_BYTES_MAX: usize = 256;
const REVISION_BYTES_MAX: usize = 64;
/// Larger log entries are not alarm requests.
const ALARM_ENTRY_BYTES_MAX: usize = 64;

/// A lease has its own copy of the key, and the allocator rounds each up by at most a quarter.
fn key_bytes_max(key: &str) -> usize {
    key.len() * 5 / 2
}

/// The most bytes that a request adds to the key index; 0 if it needs no space.
pub fn index_growth_max(op: &Op) -> usize {
    match op {
        Op::Put(put) => key_bytes_max(&put.key) + PUT_OVERHEAD_BYTES_MAX,
        Op::Grant { .. } => PUT_OVERHEAD_BYTES_MAX,
        Op::Txn { then, otherwise, .. } => {
            let branch = |ops: &[Op]| ops.iter().map(index_growth_max).sum::<usize>();
            branch(then).max(branch(otherwise))
        }
        _ => 0,
    }
}

/// An upper bound for the key index's size in bytes: its size if compaction had removed none of the model's history.
pub fn index_bytes_max(model: &ReferenceKvStore) -> usize {
    let keys: usize = model
        .keys()
        .map(|key| key_bytes_max(key) + KEY_OVERHEAD_BYTES_MAX)
        .sum();
    keys + model.history().len() * REVISION_BYTES_MAX + 2 * PUT_OVERHEAD_BYTES_MAX
}

/// The request ID and the request, if the entry is an alarm request.
pub fn alarm_request(entry: &Entry) -> Option<(u64, AlarmRequest)> {
    if entry.entry_type != 0 || entry.data.len() > ALARM_ENTRY_BYTES_MAX {
        return None;
    }
    let request = InternalRaftRequest::decode(entry.data.clone()).ok()?;
    Some((request_id(&request), request.alarm?))
}

/// The alarm state of one member's process.
#[derive(Default)]
struct MemberAlarmState {
    /// Whether a proposal to raise the alarm would be legitimate.
    may_raise: bool,
    /// Whether an earlier process may have left such a proposal in the log, where it shows only when it is applied.
    may_have_raised: bool,
    /// Whether a proposal to disarm the alarm would be legitimate.
    may_disarm: bool,
    /// The request IDs of this process's proposals to raise the NOSPACE alarm.
    raises: BTreeSet<u64>,
    /// Whether the member's current NOSPACE alarm was raised since its last restart.
    owns_alarm: bool,
}

/// The checker for all members of a cluster.
pub struct AlarmAudit {
    /// The size limit of the key index, in bytes: its part of the memory budget.
    index_max: usize,
    /// Whether a quota may be the cause, so that the index sizes do not show when an alarm ends.
    pub has_quota: bool,
    processes: BTreeMap<u64, MemberAlarmState>,
    /// The request IDs of the alarm proposals that were already validated.
    validated: BTreeSet<u64>,
}

impl AlarmAudit {
    pub fn new(index_max: usize) -> AlarmAudit {
        AlarmAudit {
            index_max,
            has_quota: false,
            processes: BTreeMap::new(),
            validated: BTreeSet::new(),
        }
    }

    pub fn is_full(&self, index_bytes: usize) -> bool {
        index_bytes >= self.index_max
    }

    /// Whether an index is small enough for its member to disarm the alarm.
    pub fn has_margin(&self, index_bytes: usize) -> bool {
        index_bytes < self.index_max - self.index_max / 8
    }

    /// Whether a member must disarm its NOSPACE alarm by itself once it has space.
    pub fn owns_alarm(&self, member: u64) -> bool {
        self.processes.get(&member).is_some_and(|process| process.owns_alarm)
    }

    pub fn on_process_start(&mut self, member: u64) {
        let process = self.processes.entry(member).or_default();
        *process = MemberAlarmState {
            may_have_raised: process.may_raise || process.may_have_raised,
            ..MemberAlarmState::default()
        };
    }

    /// Records that a member admitted or applied a write that needs space, with a key index of at most `index_bytes`.
    pub fn on_write(&mut self, member: u64, index_bytes: usize) {
        self.processes.entry(member).or_default().may_raise |= index_bytes >= self.index_max;
    }

    /// Records that a member has a write for which its quota may have no room.
    pub fn on_full_quota(&mut self, member: u64) {
        self.processes.entry(member).or_default().may_raise = true;
    }

    /// Records the index size of a member that knows of an alarm.
    pub fn on_alarm_active(&mut self, member: u64, index_bytes: usize) {
        let has_margin = self.has_margin(index_bytes);
        self.processes.entry(member).or_default().may_disarm |= has_margin;
    }

    /// Records that a member has no pending proposals, so that earlier key index sizes cannot justify a later proposal
    /// to raise or disarm its alarm.
    pub fn on_idle(&mut self, member: u64) {
        let process = self.processes.entry(member).or_default();
        (process.may_raise, process.may_disarm) = (false, false);
    }

    /// Validates a member's own alarm request the first time that it appears in a message or a log.
    pub fn check_proposal(&mut self, id: u64, request: &AlarmRequest) -> Result<(), String> {
        if !self.validated.insert(id) {
            return Ok(());
        }
        // A member's request IDs begin with its own ID.
        let (member, index_max) = (id >> 48, self.index_max);
        if request.alarm != AlarmType::Nospace as i32 {
            return Err(format!("a member proposed the unexpected {request:?}"));
        }
        let process = self.processes.entry(member).or_default();
        let is_raise = request.action == AlarmAction::Activate as i32;
        if self.has_quota {
            if is_raise && !process.may_raise && !std::mem::take(&mut process.may_have_raised) {
                return Err(format!(
                    "member {member} raised NOSPACE although its data did not fill the quota"
                ));
            }
            return Ok(());
        }
        let violation = if is_raise {
            process.raises.insert(id);
            (!process.may_raise).then_some("raised NOSPACE although its index did not fill")
        } else {
            (!process.may_disarm).then_some("disarmed NOSPACE although its index did not free an eighth of")
        };
        violation.map_or(Ok(()), |violation| {
            Err(format!("member {member} {violation} its share of {index_max} bytes"))
        })
    }

    /// Records that an alarm request, a member's or a client's, was applied for the first time.
    pub fn on_applied(&mut self, id: u64, request: &AlarmRequest) {
        let process = self.processes.entry(request.member_id).or_default();
        let is_raise = request.action == AlarmAction::Activate as i32;
        process.owns_alarm = is_raise && (process.owns_alarm || process.raises.contains(&id));
    }
}
