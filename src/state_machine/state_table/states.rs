//! The states of a member. Several can hold at once: a member may lose its log, and be stopped before it has recovered.

/// How a member treats connections, reads and writes. Its states only say why.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Service {
    Serving,
    /// The member serves the clients that it has, and lets balancers wait.
    Newcomer,
    /// The member serves the clients that it has, and sends balancers to the others.
    Leaving,
    /// All clients wait until the member has caught up.
    Starting,
    /// The member sends its clients to the others, unless it returns in a moment.
    Out,
}

impl Service {
    pub const ALL: [Service; 5] = [Self::Serving, Self::Newcomer, Self::Leaving, Self::Starting, Self::Out];
}

macro_rules! states {
    ($($(#[$doc:meta])* $state:ident $letter:literal $service:ident $description:literal;)*) => {
        /// A column of the table. It is displayed as the reason for a refusal.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
        pub enum MemberState {
            $($(#[$doc])* #[error($description)] $state,)*
        }

        impl MemberState {
            pub const ALL: &[MemberState] = &[$(MemberState::$state,)*];

            /// The level of service of which this state is a cause.
            pub const fn service(self) -> Service {
                match self {
                    $(MemberState::$state => Service::$service,)*
                }
            }

            /// The heading of the state's column.
            pub fn letter(self) -> char {
                match self {
                    $(MemberState::$state => $letter,)*
                }
            }
        }
    };
}

states! {
    /// The member has caught up since startup (safety rule 30).
    Serving 'S' Serving "this member is serving";
    /// The member has never published its client URLs, so its state may lack the history from before it joined.
    Joining 'J' Starting "this member is joining its cluster";
    /// The member has run before, and its state may lack what was committed since.
    CatchingUp 'C' Starting "this member has not caught up with its cluster yet";
    /// The member is catching up, and its WAL has a change of users or roles that it does not know to be committed.
    UnconfirmedUsers 'U' Starting
        "this member's WAL has a change of users or roles that only a quorum can confirm; start the other members, or \
         stop this one and restore its member/snap/db with `ringctl snapshot restore`";
    /// The member's page file is known to be corrupt. Checksums keep wrong bytes from clients.
    Corrupt 'K' Serving "this member's page file is corrupt";
    /// The member's data differs from a quorum's, although its checksums are valid.
    Diverged 'V' Out "this member's data differs from that of a quorum; use another member";
    /// A repair lets the calls in flight finish.
    Draining 'D' Out "this member's page file is corrupt, and its repair has begun; use another member";
    /// The member fetches the snapshot that replaces its page file.
    Repairing 'R' Out "this member is replacing its corrupt page file by a peer's; use another member";
    /// A repair waits for the other members to elect a leader without it.
    Silent 'Q' Out "this member is about to discard its corrupt files; use another member";
    /// The member has started on an empty page file, in place of one that it cannot open.
    WithoutPageFile 'P' Out
        "this member has started without its page file; use another member, or see docs/runbooks/salvage.md";
    /// The member has lost entries that it may have acknowledged (safety rule 41).
    WithoutLog 'L' Out
        "this member has lost WAL entries, and has not recovered them from a leader yet; start it in its cluster, or \
         see docs/runbooks/salvage.md";
    /// The next entry needs a value that the member cannot read, or that only a peer has.
    Halted 'H' Serving "this member cannot apply the next entry";
    /// A snapshot is replacing the member's page file (safety rule 9).
    Installing 'I' Serving
        "this member was installing a snapshot, which replaces its page file; start it once, which completes that \
         even without its peers";
    /// The member's shutdown has begun.
    Stopping 'T' Serving "this member is stopping";
    /// The member's shutdown no longer waits for proposals.
    Finishing 'F' Serving "this member has stopped accepting proposals";
    /// The member joins with `--initial-cluster-state=auto` and is still a learner, but clients list its endpoint
    /// already.
    Newcomer 'N' Newcomer "this member has not been promoted yet";
    /// The member lets the calls in flight finish before it proposes its own removal.
    Departing 'G' Leaving "this member is leaving its cluster; use another member";
    /// The member has proof of its removal, and votes only until the other members know of the removal too.
    Removed 'X' Leaving "this member was removed from its cluster; use another member";
    /// Another cluster or lineage serves in the place of the member's own, or the member leads alone and has not looked
    /// for such a cluster yet.
    Contested 'O' Out "another cluster may have this member's seats; see its /readyz";
    /// A serve core spins or is blocked (safety rule 67). The others go on serving.
    ServeCoreStuck 'W' Serving "a serve core of this member is stuck; restart the member";
    /// The log core spins or is blocked (safety rule 67).
    LogCoreStuck 'Z' Out "this member's log core is stuck; restart the member";
    /// The member is out of space, stalled or stuck, while the other voters form a healthy quorum (safety rule 69).
    Impaired 'E' Out "this member is impaired, and leaves its clients to the others; see its /readyz";
}

/// The states that hold for a member.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct MemberStates(u32);

impl MemberStates {
    pub const NONE: MemberStates = MemberStates(0);

    #[must_use]
    pub const fn with(self, state: MemberState) -> MemberStates {
        self.with_if(state, true)
    }

    #[must_use]
    pub const fn with_if(self, state: MemberState, holds: bool) -> MemberStates {
        MemberStates(self.0 | (holds as u32) << state as u32)
    }

    pub fn contains(self, state: MemberState) -> bool {
        self.intersects(state.into())
    }

    pub(super) fn intersects(self, other: MemberStates) -> bool {
        self.0 & other.0 != 0
    }

    pub(super) fn iter(self) -> impl DoubleEndedIterator<Item = MemberState> {
        (MemberState::ALL.iter().copied()).filter(move |state| self.contains(*state))
    }

    /// The set as a number, for an atomic.
    pub fn to_bits(self) -> u32 {
        self.0
    }

    pub fn from_bits(bits: u32) -> MemberStates {
        MemberStates(bits)
    }
}

impl From<MemberState> for MemberStates {
    fn from(state: MemberState) -> MemberStates {
        MemberStates::NONE.with(state)
    }
}

impl std::fmt::Debug for MemberStates {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_set().entries(self.iter()).finish()
    }
}
