//! Conditional proposals, which spare a lease call or an administrative change a ReadIndex round (safety rule 59).
//!
//! Such a proposal names the applied index of the view that has authorized it. The leader appends it only if no later
//! committed entry is *administrative*: a change of users, roles, members, quotas or the cluster's role. If the entry
//! is then committed, that leader knew everything that was committed before the call, so the view was current.
//!
//! A leader refuses a forwarded proposal by appending an entry without effect under the same request ID. So a refusal
//! arrives exactly once, like any other outcome, and apply is the same on etcd members. Refusing is always safe: the
//! serve core then runs the round, checks again and proposes without a condition.
//!
//! A conditional `MsgProp` has the lowest index of its proposals in `commit`.
//!
//! The message's type on the wire is 1003, and only the leader needs the feature `conditions`. The entry of a refusal
//! is an empty lease checkpoint.

use crate::consensus::node::Node;
use crate::limits::{CONDITION_SCAN_BYTES_MAX, CONDITION_SCAN_ENTRIES_MAX};
use crate::peer_protocol::wire::ConfChange;
use prost::Message as _;
use raft::eraftpb::{Entry, EntryType, Message, MessageType};
use ringd_injected_bugs::is_injected;
use ringd_proto::delta::is_delta_entry;
use ringd_proto::etcdserverpb::{InternalRaftRequest, RequestHeader};
use ringd_state_machine::auth;
use ringd_state_machine::state::entry::decode_entry;
use std::num::NonZeroU64;

/// Finds the last administrative entry among the committed ones.
pub(crate) struct ConditionChecker {
    /// No entry after this one, up to `seen`, is administrative.
    changed_at: u64,
    /// The last entry that was examined.
    seen: u64,
    /// On a follower: whether the leader has advertised that it checks conditions.
    pub leader_checks: bool,
}

impl ConditionChecker {
    /// Creates a checker that has not seen the entries up to `applied_index`, and so takes them for administrative.
    pub(super) fn new(applied_index: u64) -> ConditionChecker {
        ConditionChecker {
            changed_at: applied_index,
            seen: applied_index,
            leader_checks: false,
        }
    }

    /// Records a committed entry. Those before it must have been recorded, unless they are empty.
    pub(super) fn record(&mut self, index: u64, is_administrative: bool) {
        self.seen = self.seen.max(index);
        if is_administrative {
            self.changed_at = self.changed_at.max(index);
        }
    }

    /// Whether a proposal of this member may be passed to raft now.
    pub(crate) fn admits(&mut self, based_on: Option<NonZeroU64>, node: &Node) -> bool {
        match based_on {
            None => true,
            Some(index) if node.is_leader() => self.is_current(index.get(), node),
            Some(index) => self.leader_checks && index.get() >= self.changed_at,
        }
    }

    /// On a leader: replaces the proposals in a peer's message by refusals, if their condition does not hold.
    pub(super) fn enforce(&mut self, message: &mut Message, node: &Node) {
        let is_conditional = message.get_msg_type() == MessageType::MsgPropose && message.commit != 0;
        if !is_conditional || !node.is_leader() || self.is_current(message.commit, node) {
            return;
        }
        for entry in &mut message.entries {
            entry.data = no_op(request_id(entry).unwrap_or(0)).encode_to_vec().into();
            entry.entry_type = EntryType::EntryNormal as i32;
        }
    }

    fn is_current(&mut self, based_on: u64, node: &Node) -> bool {
        self.scan_unapplied(node);
        node.has_committed_in_term() && based_on >= self.changed_at || is_injected!(IgnoresCondition)
    }

    /// Examines the committed entries that this leader has not applied yet. A follower may already have applied one,
    /// and responded to its client. Entries beyond the bounds of one scan count as administrative.
    fn scan_unapplied(&mut self, node: &Node) {
        let committed = node.commit_index();
        let mut bytes = 0;
        for index in self.seen + 1..=committed {
            if bytes > CONDITION_SCAN_BYTES_MAX || committed - index >= CONDITION_SCAN_ENTRIES_MAX {
                return self.record(committed, true);
            }
            let entry = node.entry(index);
            bytes += entry.map_or(0, |entry| entry.data.len());
            self.record(index, entry.is_none_or(may_be_administrative));
        }
    }
}

/// Whether a request can change what a serve core checks before it proposes. Every `ConfChange` can too.
pub(crate) fn is_administrative(request: &InternalRaftRequest) -> bool {
    auth::is_change(request) || request.prefix_quota.is_some() || request.standby.is_some()
}

fn may_be_administrative(entry: &Entry) -> bool {
    entry.get_entry_type() != EntryType::EntryNormal
        || !is_delta_entry(entry) && request_of(entry).is_none_or(|request| is_administrative(&request))
}

/// The request in a normal entry; `None` if it cannot be decoded.
pub(crate) fn request_of(entry: &Entry) -> Option<InternalRaftRequest> {
    let mut request = InternalRaftRequest::default();
    decode_entry(&entry.data, &mut request).ok().map(|()| request)
}

fn request_id(entry: &Entry) -> Option<u64> {
    match entry.get_entry_type() {
        EntryType::EntryNormal => Some(request_of(entry)?.header?.id),
        _ => Some(ConfChange::decode(entry.data.clone()).ok()?.id),
    }
}

/// A checkpoint of no leases, which every version of etcd applies without effect.
pub(super) fn no_op(id: u64) -> InternalRaftRequest {
    InternalRaftRequest {
        header: Some(RequestHeader {
            id,
            ..Default::default()
        }),
        lease_checkpoint: Some(Default::default()),
        ..Default::default()
    }
}

/// Whether the leader has put this request in the place of a conditional proposal. A loss probe looks the same.
pub(crate) fn is_refusal(request: &InternalRaftRequest) -> bool {
    request.lease_checkpoint.is_some() && (request.header.as_ref()).is_some_and(|header| *request == no_op(header.id))
}

/// Like [`no_op`], but tells the proposer that the disks have no space for its write (safety rule 8).
fn space_refusal(id: u64) -> InternalRaftRequest {
    let mut request = no_op(id);
    request.header.get_or_insert_default().username = "no space".into();
    request
}

/// Replaces a forwarded write by a refusal. That names the request only if the proposer `understands` it: etcd would
/// take the refusal's result for that of its write.
pub(super) fn refuse_for_space(entry: &mut Entry, understands: bool) {
    let id = request_id(entry).filter(|_| understands);
    entry.data = space_refusal(id.unwrap_or(0)).encode_to_vec().into();
    entry.entry_type = EntryType::EntryNormal as i32;
}

/// Whether the leader has put this request in the place of a write for which the disks have no space.
pub(crate) fn is_space_refusal(request: &InternalRaftRequest) -> bool {
    let is_refusal = |header: &RequestHeader| *request == space_refusal(header.id);
    request.lease_checkpoint.is_some() && request.header.as_ref().is_some_and(is_refusal)
}
