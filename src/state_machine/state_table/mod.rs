//! The table of what a member may do in each of its states, and in each role of its cluster.
//!
//! Connections, reads and writes depend only on the level of [`Service`], of which each state is a cause. The other
//! rows have a cell for every state, and all have one for every role, so nothing compiles without its cells.
//! `docs/internals/safety.md` shows the table, and `tests/manual_tables.rs` compares the two.
//!
//! `api::method` gives each RPC its row. A backup whose client allows stale data is a `StaleBackup`, unless the member
//! can still hope to catch up. For the offline commands, a page file that is named by itself stands for its last
//! checkpoint in any state.

mod roles;
mod states;
#[cfg(test)]
mod tests;

pub use roles::ClusterRole;
pub use states::{MemberState, MemberStates, Service};

/// A cell of the table, from the most to the least permissive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Permit {
    Allowed,
    /// The call waits for another state.
    Delayed,
    Refused,
}

/// One operation's cells, in the order of [`MemberState::ALL`] and [`ClusterRole::ALL`].
struct Row {
    states: [Permit; MemberState::ALL.len()],
    roles: [Permit; ClusterRole::ALL.len()],
}

impl Row {
    const fn states_with(&self, permit: Permit) -> MemberStates {
        let mut states = MemberStates::NONE;
        let mut column = 0;
        while column < self.states.len() {
            if self.states[column] as u8 == permit as u8 {
                states = states.with(MemberState::ALL[column]);
            }
            column += 1;
        }
        states
    }
}

macro_rules! permit {
    (y) => {
        Permit::Allowed
    };
    (w) => {
        Permit::Delayed
    };
    (N) => {
        Permit::Refused
    };
}

/// The cells of a row for all states, from those for all states or for all levels of service.
const fn by_state(cells: &[Permit]) -> [Permit; MemberState::ALL.len()] {
    let is_by_service = cells.len() == Service::ALL.len();
    assert!(is_by_service || cells.len() == MemberState::ALL.len());
    let mut states = [Permit::Allowed; _];
    let mut column = 0;
    while column < states.len() {
        let service = MemberState::ALL[column].service();
        states[column] = cells[if is_by_service { service as usize } else { column }];
        column += 1;
    }
    states
}

macro_rules! table {
    ($($(#[$doc:meta])* $operation:ident [$($state:ident)*] [$($role:ident)*])*) => {
        /// A row of the table: work of the log core, a kind of call, or a kind of offline command.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Operation {
            $($(#[$doc])* $operation,)*
        }

        impl Operation {
            pub const ALL: &[Operation] = &[$(Operation::$operation,)*];
        }

        const ROWS: [Row; Operation::ALL.len()] =
            [$(Row { states: by_state(&[$(permit!($state),)*]), roles: [$(permit!($role),)*] },)*];
    };
}

// y: allowed, w: delayed, N: refused. The letters of the columns are those of `MemberState::letter`, followed by the
// roles open, copying, standby and fenced.
table! {
    //                S J C U K V D R Q P L H I T F N G X O W Z E   o c s f
    /// Runs raft's timers, and responds to its messages.
    Raft             [y y y y y y y y N y y y N y y y y y y y y y] [y y y y]
    /// Takes part in elections.
    Vote             [y y y y y y y y N y N y N y y y y y y y y y] [y y y y]
    /// Accepts a leadership transfer.
    Lead             [y y y y N N N N N N N N y N N y y N y N N N] [y y y y]
    /// Applies committed entries.
    Apply            [y y y y y y y N N N y N N y y y y y y y y y] [y y y y]
    /// Removes compacted records.
    Compact          [y y y y y y y N N N y y N y y y y y y y y y] [y y y y]
    /// Writes checkpoints, and rewrites corrupt parts of its files.
    Checkpoint       [y y y y y y y y y N y y N y y y y y y y y y] [y y y y]
    /// Proposes lease expiries, alarms and its own attributes.
    Maintain         [y y y y y y y N N N y y N y N y y y N y y y] [y y y y]
    /// Accepts the proposals of the serve cores.
    Propose          [y y y y y y y y y y y y y y N y y y y y y y] [y y y y]
    /// Proposes delta entries.
    MakeDeltas       [y y y y N N N N N N y N y y y y y y y y y y] [y y y y]
    /// Verifies the member's files.
    Scrub            [y N N N y N N N N N N y N y y y y y y y y y] [y y y y]
    /// Sends a native snapshot as a follower.
    SendSnapshot     [y y y y N N N N N N y y N y y y y y y y y y] [y y y y]
    /// Sends a native snapshot as the leader, which is the last resort. A corrupt leader may still do so, because the
    /// corruption may lie outside the live pages.
    LeaderSnapshot   [y y y y y N y y y N y y N y y y y y y y y y] [y y y y]
    /// Gives a peer its hash.
    PeerHash         [y y y y y N N N N N y y y y y y y y N y y y] [y y y y]

    // The columns are the levels of service: serving, newcomer, leaving, starting and out.
    /// Completes the handshakes of gRPC's balancers. A member that refuses waits briefly first, and then also refuses
    /// the calls that were delayed meanwhile.
    Connect          [y w N w N] [y y y y]
    /// Reads or watches keys.
    Read             [y y y w w] [y N y y]
    /// Reads keys linearizably, or keeps a watch open. A standby cluster must also be following (safety rule 70).
    CurrentRead      [y y y w w] [y N y N]
    /// Changes keys, leases, users or the compact revision.
    Write            [y y y w w] [y N N N]

    //                S J C U K V D R Q P L H I T F N G X O W Z E   o c s f
    /// Serves gRPC's health and reflection services.
    Probe            [y y y y y y y y y y y y y y y y y y y y y y] [y y y y]
    /// Reports its status.
    Status           [y w y w y y y y y w w y y y y y y y y y w y] [y y y y]
    /// Serves a call that concerns no keys: membership, alarms, logins, quotas and the like.
    Administer       [y w w w y w w w w w w y y y y y y y w y w y] [y y y y]
    /// Hashes the history for a client.
    Hash             [y w w w y w w w w w w y y y y y y y w y w y] [y y y y]
    /// Streams a backup.
    Backup           [y w w w y w w w w w w y y y y y y y w y w y] [y N y N]
    /// Streams a backup that may be stale, as for the recovery from a lost quorum.
    StaleBackup      [y w y N y N N N N N N y y y y y y y N y N y] [y N y y]
    /// Accepts a stream that stays open until it is canceled.
    OpenStream       [y y y y y y y y y y y y y N N y y y y y y y] [y y y y]

    // The files of a stopped member record only the states L and I.
    //                S J C U K V D R Q P L H I T F N G X O W Z E   o c s f
    /// Converts the directory for etcd.
    Export           [y y y y y y y y y y N y y y y y y y y y y y] [y N N N]
    /// Restores a new member from the directory.
    Restore          [y y y y y y y y y y N y N y y y y y y y y y] [y N y y]
    /// Writes a backup of what is intact.
    Salvage          [y y y y y y y y y y N y N y y y y y y y y y] [y N y y]
    /// Hashes, counts or prints the member's data.
    ReadData         [y y y y y y y y y y N y N y y y y y y y y y] [y y y y]
    /// Reports the directory as valid.
    Verify           [y y y y y y y y y y N y N y y y y y y y y y] [y y y y]
    /// Defragments the page file.
    Defragment       [y y y y y y y y y y y y N y y y y y y y y y] [y y y y]
    /// Prints the WAL.
    ReadWal          [y y y y y y y y y y y y y y y y y y y y y y] [y y y y]
    /// Starts with `--force-new-cluster`.
    ForceNewCluster  [y y y y y y y y y y N y y y y y y y y y y y] [y y y y]
}

/// For each operation, the states that delay it and those that refuse it, so that a check is two bit tests.
const BLOCKERS: [(MemberStates, MemberStates); ROWS.len()] = {
    let mut blockers = [(MemberStates::NONE, MemberStates::NONE); ROWS.len()];
    let mut row = 0;
    while row < ROWS.len() {
        blockers[row] = (
            ROWS[row].states_with(Permit::Delayed),
            ROWS[row].states_with(Permit::Refused),
        );
        row += 1;
    }
    blockers
};

impl MemberStates {
    /// The strictest cell of `operation` among these states.
    #[inline]
    pub fn permit(self, operation: Operation) -> Permit {
        let (delaying, refusing) = BLOCKERS[operation as usize];
        if self.intersects(refusing) {
            Permit::Refused
        } else if self.intersects(delaying) {
            Permit::Delayed
        } else {
            Permit::Allowed
        }
    }

    #[inline]
    pub fn allows(self, operation: Operation) -> bool {
        self.permit(operation) == Permit::Allowed
    }

    /// Whether the member sends its clients away (safety rule 69). The states only say why.
    pub fn is_out_of_service(self) -> bool {
        self.permit(Operation::Connect) == Permit::Refused
    }

    /// Fails with a state that refuses `operation`.
    pub fn check(self, operation: Operation) -> Result<(), MemberState> {
        let refuses = |state: &MemberState| ROWS[operation as usize].states[*state as usize] == Permit::Refused;
        // The later states are the graver ones, whose remedies come first.
        self.iter().rfind(refuses).map_or(Ok(()), Err)
    }
}

impl ClusterRole {
    #[inline]
    pub fn allows(self, operation: Operation) -> bool {
        ROWS[operation as usize].roles[self as usize] == Permit::Allowed
    }
}
