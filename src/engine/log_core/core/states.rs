//! Derives this member's states from the log core's parts. What they allow is in [`ringd_state_machine::state_table`].

use super::LogCore;
use raft::eraftpb::{Entry, EntryType};
use ringd_proto::etcdserverpb::InternalRaftRequest;
use ringd_state_machine::auth;
use ringd_state_machine::state::entry::decode_entry;
use ringd_state_machine::state_table::{MemberState, MemberStates, Operation};

/// How far a member has come since startup, or since a repair took it out of service (safety rule 30).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Readiness {
    #[default]
    Joining,
    CatchingUp,
    Serving,
}

/// What startup is doing, and what it has found.
#[derive(Default)]
pub(super) struct Startup {
    /// Whether it is still replaying the WAL.
    pub is_replaying: bool,
    /// The peak of the tracked memory usage, in bytes.
    pub peak_bytes: usize,
    /// The last entry that changes users or roles among those that it could not apply; 0 if there is none.
    pub users_changed_at: u64,
}

fn changes_users(entry: &Entry) -> bool {
    let mut request = InternalRaftRequest::default();
    entry.get_entry_type() == EntryType::EntryNormal
        && decode_entry(&entry.data, &mut request).is_ok()
        && auth::is_change(&request)
}

impl LogCore {
    /// The states that hold now.
    pub fn states(&self) -> MemberStates {
        use MemberState::*;
        let readiness = match self.readiness {
            Readiness::Joining => Joining,
            Readiness::CatchingUp => CatchingUp,
            Readiness::Serving => Serving,
        };
        let has_unconfirmed_users = readiness != Serving && self.views.index() < self.startup.users_changed_at;
        let is_halted = self.corruption.is_apply_halted() || self.divergence.blocks_apply();
        (self.repair.states().with(readiness))
            .with_if(UnconfirmedUsers, has_unconfirmed_users)
            .with_if(Corrupt, self.corruption.is_corrupt(self.state.alarms()))
            .with_if(WithoutLog, self.replica.node_ref().lost_term().is_some())
            .with_if(Halted, is_halted)
            .with_if(Installing, self.snapshot_install.is_in_progress())
            .with_if(Stopping, self.shutdown.has_begun())
            .with_if(Finishing, self.shutdown.is_finishing())
    }

    /// Whether the member's states allow `operation`.
    pub(super) fn may(&self, operation: Operation) -> bool {
        self.states().allows(operation)
    }

    /// Whether this member's page file is known to be corrupt.
    pub(super) fn is_corrupt(&self) -> bool {
        self.states().contains(MemberState::Corrupt)
    }

    /// Whether this member serves clients; etcd calls this ready.
    pub fn is_ready(&self) -> bool {
        self.may(Operation::Read)
    }

    /// Finds the last change of users or roles among the entries that startup could not apply. A client may have been
    /// told that it has taken effect.
    pub(super) fn find_unconfirmed_users(&mut self) {
        let node = self.replica.node_ref();
        let mut unapplied = self.state.applied_index() + 1..=node.last_index();
        let last = unapplied.rfind(|index| node.entry(*index).is_some_and(changes_users));
        self.startup.users_changed_at = last.unwrap_or(0);
    }

    /// Tells the serve cores the member's states.
    pub(super) fn publish_states(&mut self) {
        self.update_readiness();
        let states = self.states();
        if self.raft_status().states() != states {
            self.raft_status().set_states(states);
            self.views.wake_all(&mut self.replies);
        }
    }

    fn update_readiness(&mut self) {
        let published = self.views.index();
        if self.readiness == Readiness::Serving || published < self.state.applied_index() {
            return;
        }
        let own = self.state.members().get(self.member_id());
        if own.is_some_and(|member| !member.client_urls.is_empty()) {
            self.readiness = Readiness::CatchingUp;
        }
        let is_in_service = self.repair.states().allows(Operation::Read);
        if self.reads.has_caught_up(published) && self.is_published() && is_in_service {
            self.readiness = Readiness::Serving;
        }
    }
}
