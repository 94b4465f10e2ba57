//! Prefetches records into the CPU cache before they are read.
//!
//! A lookup in cached pages has about eight dependent cache misses. Running several lookups in lockstep overlaps their
//! misses. This never reads from disk, and correctness never depends on it.

use crate::limits::pages::{DECODE_PREFETCH_LINES, FAMILY_VALUE_BYTES_MIN};
use crate::pages::cache::PageCache;
use crate::pages::node::Node;
use crate::pages::page::{PageAddress, TreeId};
use crate::pages::prefetch::{PREFETCH_BATCH, prefetch_all, prefetch_bytes};
use crate::pages::record::{RecordId, parse};
use crate::pages::resident::SharedResidentPages;
use crate::pages::root::Root;
use crossbeam_epoch::{self as epoch, Guard};

/// Cache lines of each stored value that are prefetched for a whole batch of records. Most compressed pods are shorter.
const BATCH_VALUE_PREFETCH_LINES: usize = 16;

/// Size of the `Arc` reference counts, which precede a page and are written by every reader.
const COUNTS_BYTES: usize = 2 * size_of::<usize>();
/// Cache lines to prefetch of a leaf (header, slots and usually the first key), and of a record (the hardware
/// prefetcher fetches the rest).
const LEAF_LINES: (usize, usize) = (3, 6);
/// Cache lines to prefetch of an inner node, and of two of its entries.
const INNER_LINES: (usize, usize) = (10, 2);

/// The leaf addresses of a batch of prefetched records, so that each descent from the root is done only once.
#[derive(Default)]
pub struct PrefetchedLeafHints {
    paths: [Option<(RecordId, PageAddress)>; PREFETCH_BATCH],
    /// The dictionary of each record that has a resident, compressed overflow value.
    dictionaries: [Option<u32>; PREFETCH_BATCH],
}

impl PrefetchedLeafHints {
    /// The leaf of a record, if the record was prefetched and the path to its leaf was cached. Also returns the
    /// dictionary of the next record in the batch.
    pub(in crate::pages) fn of(&self, id: RecordId) -> Option<(&PageAddress, Option<u32>)> {
        let mut paths = self.paths.iter().enumerate();
        let (at, (_, leaf)) = paths.find_map(|(at, path)| Some((at, path.as_ref().filter(|path| path.0 == id)?)))?;
        Some((leaf, self.dictionaries.get(at + 1).copied().flatten()))
    }
}

impl Root {
    /// Prefetches what reading the records `ids` (at most [`PREFETCH_BATCH`]) will touch, as far as the pages are
    /// cached. Pass the result to [`Root::record_in`].
    pub fn prefetch(&self, cache: &mut PageCache, ids: &[RecordId]) -> PrefetchedLeafHints {
        assert!(ids.len() <= PREFETCH_BATCH, "{} records together", ids.len());
        let tree = TreeId::Records as u8;
        let mut found = PrefetchedLeafHints::default();
        let resident = &*self.inner.resident;
        let guard = &epoch::pin();
        let Some((start, start_level)) = self.common_ancestor(cache, ids, guard) else {
            return found;
        };
        let paths = &mut found.paths[..ids.len()];
        for (path, id) in paths.iter_mut().zip(ids) {
            *path = Some((*id, start));
        }
        for level in (1..=start_level).rev() {
            // Nodes of higher tree levels are few and already in the CPU cache.
            if level == 1 {
                prefetch_nodes(resident, cache, paths, level, guard);
            }
            for path in paths.iter_mut() {
                *path = path.and_then(|(id, address)| {
                    let node = Node::new(self.get_page(cache, &address, guard).ok()?.bytes());
                    let (_, child) = node.child(node.child_index(&id.encode()));
                    Some((id, child.address(tree, level - 1)))
                });
            }
        }
        prefetch_nodes(resident, cache, paths, 0, guard);
        if self.inner.dictionaries.bytes() > 0 {
            found.dictionaries = self.prefetch_values(paths, guard);
        }
        found
    }

    /// The lowest node whose subtree covers all `ids`, and its level; `None` if the path to it is not cached. The
    /// previous versions of a batch of periodic updates, such as heartbeats, share most of their path.
    fn common_ancestor(&self, cache: &mut PageCache, ids: &[RecordId], guard: &Guard) -> Option<(PageAddress, u8)> {
        let tree = TreeId::Records as u8;
        let start = self.inner.trees[usize::from(tree)];
        let mut child = start.root?;
        let mut level = start.height - 1;
        let lowest = ids.iter().min()?.encode();
        let highest = ids.iter().max()?.encode();
        while level > 0 {
            let node = Node::new(self.get_page(cache, &child.address(tree, level), guard).ok()?.bytes());
            let index = node.child_index(&lowest);
            if index != node.child_index(&highest) {
                break;
            }
            (child, level) = (node.child(index).1, level - 1);
        }
        Some((child.address(tree, level), level))
    }

    /// Prefetches the resident records' overflow values, and returns the ids of their dictionaries. Those would not fit
    /// into the CPU cache together, so only their first lines are prefetched.
    fn prefetch_values(
        &self,
        paths: &[Option<(RecordId, PageAddress)>],
        guard: &Guard,
    ) -> [Option<u32>; PREFETCH_BATCH] {
        let resident = &*self.inner.resident;
        let mut values = [None; PREFETCH_BATCH];
        let mut ids = [None; PREFETCH_BATCH];
        for (at, path) in paths.iter().enumerate() {
            values[at] = path.and_then(|(id, address)| {
                let leaf = Node::new(resident.get(&address, guard)?.bytes());
                let entry = leaf.leaf_entry(leaf.position(&id.encode())?);
                let overflow = entry.overflow?;
                // The dictionary of a small value is its class's, which is in the CPU cache anyway.
                let parsed = parse(&entry)?;
                ids[at] = parsed
                    .dictionary
                    .filter(|_| parsed.head.value_length >= FAMILY_VALUE_BYTES_MIN);
                Some((overflow.extent.address(), overflow.offset as usize))
            });
        }
        let values = values.iter().flatten();
        resident.prefetch(values.clone().map(|(extent, _)| extent), guard);
        let dictionaries = ids.iter().filter_map(|id| self.inner.dictionaries.content((*id)?));
        prefetch_all(dictionaries.map(<[u8]>::as_ptr), 1);
        let stored = values.filter_map(|(extent, offset)| resident.get(extent, guard)?.bytes().get(*offset));
        prefetch_all(stored.map(std::ptr::from_ref), BATCH_VALUE_PREFETCH_LINES);
        ids
    }

    /// Prefetches the dictionary of a value that is about to be decoded.
    pub(in crate::pages) fn prefetch_dictionary(&self, id: u32) {
        if let Some(content) = self.inner.dictionaries.content(id) {
            prefetch_bytes(content, DECODE_PREFETCH_LINES);
        }
    }
}

/// Prefetches the parts of one level's nodes that the searches will read.
fn prefetch_nodes(
    resident: &SharedResidentPages,
    cache: &PageCache,
    paths: &[Option<(RecordId, PageAddress)>],
    level: u8,
    guard: &Guard,
) {
    let (head_lines, entry_lines) = if level == 0 { LEAF_LINES } else { INNER_LINES };
    let addresses = paths.iter().flatten().map(|(_, address)| address);
    resident.prefetch(addresses.clone(), guard);
    let mut blocks = cache.peek_all(addresses.clone());
    for (block, address) in blocks.iter_mut().zip(addresses) {
        *block = resident.get(address, guard).or(*block);
    }
    let pages = blocks.iter().zip(paths.iter().flatten());
    let pages = pages.filter_map(|(block, (id, _))| Some(((*block)?.bytes(), id)));
    let heads = pages.clone().map(|(page, _)| page.as_ptr().wrapping_sub(COUNTS_BYTES));
    prefetch_all(heads, head_lines);
    prefetch_all(pages.clone().map(|(page, _)| Node::new(page).last().as_ptr()), 1);
    let entries = pages.filter_map(|(page, id)| Node::new(page).probable(&id.encode(), level));
    prefetch_all(entries.map(<[u8]>::as_ptr), entry_lines);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pages::LeafCursor;
    use crate::pages::tests::{CheckpointBatch, ExpectedStoreData, created, load, model::random_batch};
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    /// Lookups return the same results after a prefetch, for any cache content, page shape, and present or absent
    /// records.
    #[test]
    fn stress_prefetch_does_not_change_lookups() {
        let mut rng = StdRng::seed_from_u64(3);
        let (mut disk, mut store) = created();
        let mut model = ExpectedStoreData::default();
        let mut root = Root::empty(Default::default());
        root.prefetch(&mut PageCache::new(0), &[RecordId::new(1, 0)]);
        for _ in 0..20 {
            let batch: CheckpointBatch = random_batch(&mut rng, &model, 200);
            root = store.run(&mut disk, batch.cut()).unwrap().unwrap().root;
            model.apply(&batch);
            let mut cache = PageCache::new(256 << 10);
            let newest = model.fields.revision + 2;
            for _ in 0..50 {
                let count = rng.random_range(0..=PREFETCH_BATCH);
                let id = |_| RecordId::new(rng.random_range(0..=newest), rng.random_range(0..3));
                let ids: Vec<RecordId> = (0..count).map(id).collect();
                let leaves = root.prefetch(&mut cache, &ids);
                for id in ids {
                    let read = |cache: &mut PageCache| root.record_in(cache, &leaves, id);
                    let found = load(&mut disk, &store, &root, &mut cache, read).unwrap();
                    let expected = model.records.get(&id);
                    assert_eq!(
                        found.as_ref().map(|record| record.view()),
                        expected.map(|record| record.view())
                    );
                    let read = |cache: &mut PageCache| {
                        let found = LeafCursor::default().undecoded(&root, cache, Some(&leaves), id)?;
                        Ok(found.map(|record| record.head().0.key.to_vec()))
                    };
                    let key = load(&mut disk, &store, &root, &mut cache, read).unwrap();
                    assert_eq!(key.as_deref(), expected.map(|record| record.view().key));
                }
            }
        }
    }
}
