//! The published state: what serve cores read without asking.

use crate::consensus::node::Node;
use crate::log_core::mailbox::messages::Reply;
use crate::log_core::mailbox::replies::Replies;
use crate::mvcc::readers::Readers;
use crate::pages::Root;
use crate::state::State;

/// What is known of it.
pub struct Views {
    /// What serve cores read.
    readers: Readers,
    /// The last entry that it contains.
    index: u64,
    /// Whether serve cores have not heard of the newest view yet.
    is_new: bool,
}

impl Views {
    /// Nothing is published yet.
    pub fn new(readers: Readers) -> Views {
        Views {
            readers,
            index: 0,
            is_new: false,
        }
    }

    /// The lowest revision that serve cores read.
    pub fn lowest_reader(&self) -> i64 {
        self.readers.lowest()
    }

    /// Publishes the state as it is, above the page store's `root`.
    pub fn publish(&mut self, state: &mut State, node: &Node, root: Root) {
        for compaction in state.take_compactions() {
            self.readers.compactions().record_applied(compaction);
        }
        state.publish(node.term(), node.is_sole_voter(), root);
        self.index = state.applied_index();
        self.is_new = true;
    }

    /// The last entry that the newest view contains.
    pub fn index(&self) -> u64 {
        self.index
    }

    /// Tells all serve cores that there is a new view, if there is.
    pub fn announce(&mut self, replies: &mut Replies) {
        if std::mem::take(&mut self.is_new) {
            for core in 0..self.readers.cores() {
                replies.send(core, Reply::Published);
            }
        }
    }
}
