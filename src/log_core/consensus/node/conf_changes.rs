//! Passes membership changes through raft one at a time.

use super::Node;
use crate::limits::{FORWARDED_CHANGE_BYTES_MAX, FORWARDED_CHANGES_MAX};
use raft::eraftpb::{ConfChange, ConfState, Entry, EntryType, Message, MessageType};

impl Node {
    /// Whether to defer a forwarded membership change. raft replaces a change by an empty entry while another is
    /// pending, and the follower's client would then wait until it times out.
    pub(super) fn must_defer(&self, message: &Message) -> bool {
        let is_change = |entry: &Entry| entry.get_entry_type() == EntryType::EntryConfChange;
        message.get_msg_type() == MessageType::MsgPropose
            && matches!(&message.entries[..], [one] if is_change(one) && one.data.len() <= FORWARDED_CHANGE_BYTES_MAX)
            && self.has_pending_conf_change()
            && self.deferred_changes.len() < FORWARDED_CHANGES_MAX
    }

    pub(super) fn step_deferred_changes(&mut self) {
        if !self.is_leader() {
            self.deferred_changes.clear();
        }
        while !self.has_pending_conf_change()
            && let Some(message) = self.deferred_changes.pop_front()
        {
            self.step(message);
        }
    }

    /// Whether this leader's log may hold an unapplied membership change.
    pub(crate) fn has_pending_conf_change(&self) -> bool {
        self.is_leader() && self.raw.raft.has_pending_conf()
    }

    /// Makes an applied membership change effective in raft and returns the new membership.
    pub(crate) fn apply_conf_change(&mut self, change: &ConfChange) -> Result<ConfState, raft::Error> {
        let conf_state = self.raw.apply_conf_change(change)?;
        self.raw.mut_store().set_conf_state(conf_state.clone());
        self.reset_election_timeout();
        Ok(conf_state)
    }
}
