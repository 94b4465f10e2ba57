//! A position in the raft log.

/// An entry's index and term. The term is 0 at the start of the log, and if it is unknown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EntryIndexAndTerm {
    /// Index of the entry; 0 stands for the start of the log.
    pub index: u64,
    /// The term in which the entry was proposed.
    pub term: u64,
}
