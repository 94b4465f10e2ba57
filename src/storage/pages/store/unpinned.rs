//! Describes the newest commit without pinning its pages.

use crate::pages::page::TREE_COUNT;
use crate::pages::root::TreeRef;
use crate::pages::store::{PageStore, StoreActivity};

/// The newest commit, as the scrubber sees it. Unlike a root, it pins no page.
#[derive(Clone, Debug)]
pub struct UnpinnedCommit {
    pub(in crate::pages) generation: u64,
    pub(in crate::pages) revision: i64,
    pub(in crate::pages) trees: [TreeRef; TREE_COUNT],
    pub(in crate::pages) meta_slot: usize,
    /// 0 if the older meta page is not known to be valid.
    pub(in crate::pages) older_generation: u64,
    /// Whether a checkpoint is running, which may be overwriting the older meta page.
    pub(in crate::pages) is_changing: bool,
}

impl PageStore {
    /// The newest commit, for the scrubber.
    pub fn unpinned_commit(&self) -> UnpinnedCommit {
        UnpinnedCommit {
            generation: self.root.generation(),
            revision: self.root.fields().revision,
            trees: self.root.inner.trees,
            meta_slot: self.meta_slot,
            older_generation: self.older_generation,
            is_changing: matches!(self.activity, StoreActivity::Checkpoint(_) | StoreActivity::Building(_)),
        }
    }

    /// Whether both meta pages, and with them both free lists, were written after commit `generation`.
    pub fn has_replaced_metadata_of(&self, generation: u64) -> bool {
        self.older_generation > generation
    }
}
