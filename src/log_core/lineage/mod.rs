//! Lineages: which data directories belong together (safety rules 72 to 76).
//!
//! # Problem
//!
//! Raft assumes that two logs with the same entry at one index are equal up to there. That holds within one history. A
//! bootstrap, a restore and a recovery each begin another history, and etcd's IDs do not tell them apart: equal flags
//! give equal IDs, and a recovery keeps them. Members of two histories would serve different data as one cluster, or
//! overwrite each other's.
//!
//! # Invariants
//!
//! * Members exchange raft messages only if [`Standing::admits`] lets them. `docs/internals/safety.md` has the table.
//! * A lineage is founded by a committed entry, and only among members that start from the same data.
//! * A founding member stores its lineage before it publishes its attributes. So a directory without a lineage, whose
//!   member has published them, is not the one that the member has run on.
//! * A member is outdated only on the word of a member that has a leader, or of its own successor at another address.
//!   It then keeps its data, and stays outdated until a recovery.
//!
//! # Phases
//!
//! 1. **Founding.** A bootstrap or a restore writes the directory's [`Origin`]. The member first listens for the
//!    calls of a cluster that it must not replace (`first_start`).
//! 2. **The entry.** The first leader proposes a [`Lineage`] with a random ID, in an entry that has no effect in etcd.
//!    A cluster that has run without one gets it once all members have the cluster feature.
//! 3. **Adoption.** A member takes the lineage from that entry, or from the first peer that has it and admits the
//!    member. The lineage is no part of the replicated state, so a snapshot from etcd cannot erase it.
//! 4. **Meetings.** Each request and response that opens a stream carries the sender's [`Standing`]. The transport
//!    refuses a peer that the table does not admit, and reports every [`Meeting`] to the log core.
//!
//! A copy of a directory has the same lineage. So a member whose peer URL changes keeps calling the former one
//! (`peers::transport::driver::former`), and a copy that runs there learns that it is outdated.
//!
//! # Files
//!
//! | file | job |
//! |---|---|
//! | `standing` | the lineage, what peers tell each other, and the table; their JSON is a wire format |
//! | `keeper` | the log core's part: it founds, adopts and stores a lineage |
//! | `keeper::meetings` | what a meeting shows, and whether the member is outdated |
//! | `file` | `member/snap/lineage` |
//! | `first_start` | what keeps a directory from starting |
//!
//! # Tests
//!
//! `tests.rs` has the table. `tests/sim/src/cluster/site` restores, recovers, empties, copies and moves directories,
//! and `tests/sim/scripted/lineage.rs` has the canaries. `tests/blackbox/cluster/lineage.rs` runs real processes.

pub(crate) mod file;
pub mod first_start;
pub(crate) mod keeper;
mod standing;
#[cfg(test)]
mod tests;

pub(crate) use file::TEMPORARY_LINEAGE_FILE;
pub use file::{LINEAGE_FILE, LineageFileError};
pub use standing::{Claim, Contact, Lineage, Meeting, Mismatch, Origin, SharedStanding, Standing};
