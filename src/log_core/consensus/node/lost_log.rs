//! Keeps a member that has lost entries out of elections (safety rule 41).
//!
//! The lost entries are of some term *T* or earlier. A leader of a later term was elected without this member, by
//! members with intact logs, so it has every lost entry that is committed or can still be. Once this member has stored
//! an entry of such a leader, it has those entries too.

use super::Node;

impl Node {
    /// Records that entries and votes of `term` and earlier ones may be lost.
    pub(crate) fn set_lost_term(&mut self, term: Option<u64>) {
        self.lost_term = term;
    }

    /// The last term of which entries may be lost, until a durable entry of a later one has replaced them.
    pub fn lost_term(&self) -> Option<u64> {
        let stored = || self.term_at(self.persisted_index()).unwrap_or(0);
        self.lost_term.filter(|lost| stored() <= *lost)
    }
}
