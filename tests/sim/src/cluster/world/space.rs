//! Gives the checkers of alarms and refusals their facts, and recovers from NOSPACE like an operator.

use crate::cluster::alarms::{alarm_request, index_bytes_max};
use crate::cluster::member::{LoopIterationOutput, Member};
use crate::cluster::{InjectedBug, SimulatedCluster};
use crate::load::{LONG_TTL_S, request};
use crate::model::Op;
use raft::eraftpb::{Entry, MessageType};
use ringd_log_core::mailbox::messages::{Reply, RequestDropReason};
use ringd_proto::etcdserverpb::alarm_request::AlarmAction;
use ringd_proto::etcdserverpb::{AlarmRequest, AlarmType};

/// Rounds of recovery from NOSPACE. Three are needed; the others allow for requests lost to a late disk fault.
const RECOVERY_ROUNDS: u32 = 6;

/// A member's key index size and alarm state before a loop iteration.
pub(super) struct KeyIndexSizeSample {
    index_bytes: usize,
    applied: u64,
    /// Whether a client's write that needs space has had no reply.
    has_write: bool,
    /// Whether the member's own NOSPACE alarm is raised.
    has_alarm: bool,
    /// Whether that of any member is.
    knows_alarm: bool,
}

impl KeyIndexSizeSample {
    pub(super) fn of(member: &Member) -> KeyIndexSizeSample {
        let core = member.core.as_ref().expect("the member is up");
        KeyIndexSizeSample {
            index_bytes: core.memory().index_charged,
            applied: core.state().applied_index(),
            has_write: member.refusals.largest_write_bytes() > 0,
            has_alarm: core.state().alarms().is_raised_for(AlarmType::Nospace, member.id),
            knows_alarm: core.state().alarms().is_raised(AlarmType::Nospace),
        }
    }
}

impl SimulatedCluster {
    /// Checks the alarm requests and the refusals of a member in a loop iteration. The entries that it applied must
    /// already be recorded in the `AppliedLog`.
    pub(super) fn check_alarms(
        &mut self,
        id: u64,
        before: &KeyIndexSizeSample,
        output: &LoopIterationOutput,
    ) -> Result<(), String> {
        let index_bytes = before.index_bytes;
        if self.alarms.is_full(index_bytes) && index_bytes > index_bytes_max(self.ledger.model()) {
            return Err(format!(
                "the index of member {id} takes {index_bytes} bytes, more than all keys ever written"
            ));
        }
        // Flow control may release a write before or after apply.
        let index_bytes_after = self.core(id).memory().index_charged;
        if before.has_write {
            self.alarms.on_write(id, index_bytes.max(index_bytes_after));
        }
        let is_quota_full = self.follow_quota(id);
        if before.has_write && is_quota_full {
            self.alarms.on_full_quota(id);
        }
        if before.knows_alarm {
            self.alarms.on_alarm_active(id, index_bytes);
        }
        let member = self.members.get_mut(&id).expect("the member exists");
        let core = member.core.as_mut().expect("the member is up");
        let (applied, is_idle) = (core.state().applied_index(), core.pending() == 0);
        // An upper bound for the key index size before each entry: compaction may have shrunk the index since.
        let mut index_bytes_max = index_bytes;
        for index in before.applied + 1..=applied {
            let growth = self.ledger.index_growth_max(index);
            if growth > 0 {
                self.alarms.on_write(id, index_bytes_max);
            }
            index_bytes_max += growth;
        }
        // The member may have begun to apply the next entry, and be waiting for a disk read.
        let is_next_committed = core.node().commit_index() > applied;
        if is_next_committed
            && core
                .node()
                .entry(applied + 1)
                .is_none_or(|next| self.ledger.uses_quota(next))
        {
            self.alarms.on_write(id, index_bytes_max);
        }
        let is_proposal = |kind| kind == MessageType::MsgPropose;
        let forwarded = output.messages.iter().filter(|sent| is_proposal(sent.get_msg_type()));
        for entry in forwarded.flat_map(|message| message.entries.iter()) {
            self.note_alarm_proposal(entry);
        }
        self.check_alarm_proposals()?;
        if is_idle {
            self.alarms.on_idle(id);
        }
        let is_index_full = self.alarms.is_full(index_bytes_max.max(index_bytes_after));
        let is_full = is_quota_full || is_index_full || before.knows_alarm || self.ledger.model().is_full();
        let checked = self.check_refusals(id, &output.replies, is_full);
        checked.map_err(|reason| format!("member {id} {reason}"))
    }

    /// Compares the model with a member's quota. Returns whether that may have no room for an unanswered write.
    fn follow_quota(&mut self, id: u64) -> bool {
        let member = self.members.get_mut(&id).expect("the member exists");
        let Some(quota) = &mut member.quota else {
            member.refusals.on_room();
            return false;
        };
        quota.follow_model(self.ledger.model());
        if quota.has_had_room() {
            member.refusals.on_room();
        }
        quota.may_be_full(member.refusals.largest_write_bytes())
    }

    /// Judges the replies of a loop iteration. `is_full` is whether NOSPACE is raised or may be raised.
    fn check_refusals(&mut self, id: u64, replies: &[Reply], is_full: bool) -> Result<(), String> {
        let member = self.members.get_mut(&id).expect("the member exists");
        let now = member.now(self.now_us);
        let core = member.core.as_mut().expect("the member is up");
        let voters = core.node().conf_state().voters.len();
        let awaits_disk = member.awaits_disk();
        let audit = &mut member.refusals;
        audit.follow_disk(&mut member.disk, awaits_disk, now)?;
        for reply in replies {
            match reply {
                Reply::Applied { token, outcome, .. } if outcome.result.is_ok() => audit.check_success(*token)?,
                Reply::Dropped { token, reason } if *reason == RequestDropReason::NoSpace => {
                    audit.check_no_space(*token, is_full, voters)?;
                }
                Reply::Dropped { token, reason } if *reason == RequestDropReason::TooManyRequests => {
                    self.report.overload_refusals += 1;
                    audit.check_too_many_requests(*token, member.boot.options.memory.pending_max)?;
                }
                _ => {}
            }
        }
        for token in replies.iter().filter_map(Reply::token) {
            audit.on_reply(token);
        }
        Ok(())
    }

    /// Checks the NOSPACE alarms that a starting member proposes, using an upper bound for its key index size.
    pub(super) fn check_alarms_at_startup(&mut self, id: u64) -> Result<(), String> {
        self.alarms.on_write(id, index_bytes_max(self.ledger.model()));
        self.follow_quota(id);
        self.check_alarm_proposals()
    }

    /// Queues an entry for the alarm checker if it is a member's own alarm request.
    fn note_alarm_proposal(&mut self, entry: &Entry) {
        self.alarm_proposals.extend(alarm_request(entry));
    }

    fn check_alarm_proposals(&mut self) -> Result<(), String> {
        // The empty request only lists the alarms. A leader proposes it as an entry without an effect.
        let changes_alarms = |request: &AlarmRequest| *request != AlarmRequest::default();
        for (id, request) in std::mem::take(&mut self.alarm_proposals) {
            if self.ledger.op(id).is_none() && changes_alarms(&request) {
                self.alarms.check_proposal(id, &request)?;
            }
        }
        for (id, request) in self.ledger.take_alarm_requests() {
            if self.ledger.op(id).is_none() && changes_alarms(&request) {
                self.alarms.check_proposal(id, &request)?;
                let is_raise = request.action == AlarmAction::Activate as i32;
                self.report.alarms_raised += u64::from(is_raise);
                self.report.alarms_disarmed += u64::from(!is_raise);
            }
            self.alarms.on_applied(id, &request);
        }
        Ok(())
    }

    /// Injects the bugs `EarlyAlarm` and `EarlyDisarm`: a member proposes an alarm request at the wrong index size.
    pub(super) fn misjudge_space(&mut self, id: u64, before: &KeyIndexSizeSample) {
        let is_nearly_full = !self.alarms.has_margin(before.index_bytes) && !self.alarms.is_full(before.index_bytes);
        let op = match self.canary {
            InjectedBug::EarlyAlarm if is_nearly_full && before.has_write => Op::Alarm { member: id },
            InjectedBug::EarlyDisarm if self.alarms.is_full(before.index_bytes) && before.has_alarm => {
                Op::Disarm { member: id }
            }
            _ => return,
        };
        let member = self.members.get_mut(&id).expect("the member exists");
        let now = member.now(self.now_us);
        let core = member.core.as_mut().expect("the member is up");
        core.propose_internal(request(&op), now);
    }

    /// Whether every member has removed its compacted keys, and has disarmed its alarm if it must.
    fn has_reclaimed_space(&mut self) -> bool {
        let is_settled = |id: &u64| {
            self.members[id].core.as_ref().is_some_and(|core| {
                let must_disarm = self.alarms.owns_alarm(*id) && self.alarms.has_margin(core.memory().index_charged);
                core.state().compaction_target().is_none() && !must_disarm
            })
        };
        self.current().iter().all(is_settled) && self.is_quiescent()
    }

    /// If NOSPACE is raised, follows the manual until writes succeed: delete, compact, and disarm the remaining alarms.
    pub(super) fn recover_from_nospace(&mut self) -> Result<(), String> {
        for _ in 0..RECOVERY_ROUNDS {
            self.delete_all()?;
            self.compact_all()?;
            if self.plan.is_standalone {
                self.await_periodic_checkpoint()?;
            }
            self.wait(
                "members with space have disarmed their NOSPACE alarms",
                SimulatedCluster::has_reclaimed_space,
            )?;
            for member in self.ledger.model().alarms().clone() {
                self.execute(Op::Disarm { member })?;
            }
            // This put creates the revision at which the next compaction removes the last tombstones.
            self.execute(Op::put("key", Vec::new()))?;
            if self.probe_write()? {
                return Ok(());
            }
        }
        let alarms = self.ledger.model().alarms();
        Err(format!(
            "with everything deleted and compacted, writes still fail; members {alarms:?} have NOSPACE raised"
        ))
    }

    pub(super) fn delete_all(&mut self) -> Result<(), String> {
        let (key, end) = ("key".to_string(), Some("key9".to_string()));
        self.execute(Op::Delete { key, end })
    }

    pub(super) fn compact_all(&mut self) -> Result<(), String> {
        let (revision, physical) = (self.ledger.model().revision(), true);
        self.execute(Op::Compact { revision, physical })
    }

    /// Whether a write that needs space succeeds.
    pub(super) fn probe_write(&mut self) -> Result<bool, String> {
        let (id, ttl_s) = (1, LONG_TTL_S);
        self.execute(Op::Revoke { id })?;
        let dropped = self.report.dropped;
        self.execute(Op::Grant { id, ttl_s })?;
        let model = self.ledger.model();
        Ok(self.report.dropped == dropped && model.leases().contains_key(&id) && !model.is_full())
    }

    /// Sends a request to the leader, and waits until all members have applied everything.
    pub(super) fn execute(&mut self, op: Op) -> Result<(), String> {
        self.wait("there is one leader", |world| world.leading().len() == 1)?;
        let leader = self.leading()[0];
        self.send_op(0, leader, op);
        self.quiesce()
    }
}
