//! Verifies the nodes and extents of all trees, in key order.
//!
//! Each descent starts at the newest root, and covers the leaves of one parent with their extents. When a page fails,
//! the next descent goes to that page's key. A freed page never returns with the same generation and checksum. So if
//! the descent arrives at the same reference, the page was live during the read, and the failure was real.

use super::{PageScrubStep, UnpinnedCommit};
use crate::limits::{SCRUB_FAILED_READS, SCRUB_STEP_BYTES};
use crate::pages::merged_read::MergedPageRead;
use crate::pages::node::Node;
use crate::pages::page::{Corrupt, PageAddress, StoredPageKind, TreeId};
use crate::pages::page_bytes::VerifiedPageBytes;
use crate::pages::record::RecordId;
use std::collections::{HashMap, VecDeque};

/// A page to verify, and the key that leads to it.
type KeyedPage = (Vec<u8>, PageAddress);

/// A page that has failed, and may have been reused.
struct Suspect {
    page: KeyedPage,
    corrupt: Corrupt,
    failures: u32,
}

pub(crate) struct TreeScrubber {
    tree: u8,
    /// The key of the next descent; `None` at the end of the tree.
    next_key: Option<Vec<u8>>,
    /// The first record that is newer than the pass. Without this end, the pass could chase the writes forever.
    records_end: Vec<u8>,
    /// The pages that the current descent has reached and that are not read yet.
    pending: Vec<KeyedPage>,
    /// The reads in flight, and the keys of their pages.
    reads: VecDeque<MergedPageRead>,
    keys: HashMap<PageAddress, Vec<u8>>,
    /// The first page in key order that has failed in these reads.
    failed: Option<Suspect>,
    suspect: Option<Suspect>,
}

impl TreeScrubber {
    pub(super) fn new(revision: i64) -> TreeScrubber {
        TreeScrubber {
            tree: 0,
            next_key: Some(Vec::new()),
            records_end: RecordId::new(revision.saturating_add(1), 0).encode().to_vec(),
            pending: Vec::new(),
            reads: VecDeque::new(),
            keys: HashMap::new(),
            failed: None,
            suspect: None,
        }
    }

    pub(super) fn step(&mut self, commit: &UnpinnedCommit) -> PageScrubStep {
        assert!(self.reads.is_empty(), "a read has not completed");
        if let Some(mut failed) = self.failed.take() {
            let earlier = self.suspect.take().filter(|suspect| suspect.page.1 == failed.page.1);
            failed.failures += earlier.map_or(0, |suspect| suspect.failures);
            self.pending.retain(|(key, _)| *key < failed.page.0);
            self.next_key = Some(failed.page.0.clone());
            self.suspect = Some(failed);
        }
        while self.pending.is_empty() {
            let Some(tree) = commit.trees.get(usize::from(self.tree)) else {
                return PageScrubStep::Done;
            };
            let is_in_pass = |key: &Vec<u8>| self.tree != TreeId::Records as u8 || *key < self.records_end;
            match self.next_key.take().filter(is_in_pass).zip(tree.root) {
                Some((key, root)) => self.pending.push((key, root.address(self.tree, tree.height - 1))),
                None => {
                    self.tree += 1;
                    self.next_key = Some(Vec::new());
                }
            }
        }
        self.pending.sort_by(|left, right| left.0.cmp(&right.0));
        let is_confirmed =
            |suspect: &mut Suspect| suspect.page.1 == self.pending[0].1 && suspect.failures >= SCRUB_FAILED_READS;
        if let Some(suspect) = self.suspect.take_if(is_confirmed) {
            self.pending.clear();
            self.tree = u8::MAX;
            return PageScrubStep::Corrupt(suspect.corrupt);
        }
        self.read_next()
    }

    /// Requests the first of the pending pages. A suspect page is read alone, since a merged read may fail in any of
    /// its pages. The nodes on the path to the suspect are read alone too. Otherwise a later page that failed beside
    /// them would replace the suspect in every descent.
    fn read_next(&mut self) -> PageScrubStep {
        let suspect = self.suspect.as_ref().map(|suspect| &suspect.page);
        let mut bytes = 0;
        let together = self.pending.iter().take_while(|(key, address)| {
            bytes += address.length();
            bytes <= SCRUB_STEP_BYTES && suspect.is_none_or(|page| page.0 != *key && page.1 != *address)
        });
        let count = together.count().max(1);
        self.keys = self
            .pending
            .drain(..count)
            .map(|(key, address)| (address, key))
            .collect();
        self.reads = MergedPageRead::of(self.keys.keys().copied().collect()).into();
        let range = |read: &MergedPageRead| read.offset()..read.offset() + read.length() as u64;
        PageScrubStep::Read(self.reads.iter().map(range).collect())
    }

    pub(super) fn completed(&mut self, result: Result<&[u8], &str>) {
        let read = self.reads.pop_front().expect("a read was requested");
        let is_merged = read.split().is_some();
        for (address, bytes) in read.pages(result.unwrap_or_default()) {
            let key = self.keys.remove(address).expect("each page is read once");
            let verified = result.map_err(|error| address.corrupt(error));
            match verified.and_then(|_| VerifiedPageBytes::verified(address, bytes)) {
                Ok(page) => {
                    self.suspect.take_if(|suspect| suspect.page.1 == *address);
                    if let StoredPageKind::Node { level, .. } = address.kind {
                        self.descend(Node::new(page.bytes()), level, key);
                    }
                }
                Err(_) if self.failed.as_ref().is_some_and(|failed| failed.page.0 < key) => {}
                Err(corrupt) => {
                    self.failed = Some(Suspect {
                        page: (key, *address),
                        corrupt,
                        failures: u32::from(result.is_ok() || !is_merged),
                    });
                }
            }
        }
    }

    /// Queues the pages that `node` refers to from `key` on: its extents, its leaves, or one inner node.
    fn descend(&mut self, node: Node<'_>, level: u8, key: Vec<u8>) {
        if level == 0 {
            let mut last = None;
            for entry in (node.lower_bound(&key)..node.count()).map(|index| node.leaf_entry(index)) {
                if let Some(overflow) = entry.overflow
                    && last.replace(overflow.extent) != Some(overflow.extent)
                {
                    self.pending.push((entry.key.to_vec(), overflow.extent.address()));
                }
            }
            return;
        }
        let first = node.child_index(&key);
        let tree = self.tree;
        self.pending.push((key, node.child(first).1.address(tree, level - 1)));
        let mut later = (first + 1..node.count()).map(|index| node.child(index));
        if level == 1 {
            (self.pending).extend(later.map(|(key, leaf)| (key.to_vec(), leaf.address(tree, 0))));
        } else if let Some((key, _)) = later.next() {
            self.next_key = Some(key.to_vec());
        }
    }
}
