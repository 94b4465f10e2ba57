//! Asking the memory for records before they are read.
//!
//! A lookup in cached pages waits for memory some eight times, one after the other. Several that go step by step
//! together wait as often as one. Nothing here reads a page that is not in the cache, and nothing depends on its having
//! run.

use crate::pages::cache::PageCache;
use crate::pages::node::Node;
use crate::pages::page::{PageAddress, TreeId};
use crate::pages::prefetch::{TOGETHER, prefetch_all};
use crate::pages::record::RecordId;
use crate::pages::resident::ResidentSet;
use crate::pages::root::Root;
use crossbeam_epoch::{self as epoch, Guard};

/// The count of a page's readers lies so far before it, and is written to.
const COUNTS_BYTES: usize = 2 * size_of::<usize>();
/// Lines of a leaf with its header, its slots and mostly its first key; and of a record, behind which the processor
/// goes on by itself.
const LEAF_LINES: (usize, usize) = (3, 6);
/// The same of an inner node, and of two of its entries.
const INNER_LINES: (usize, usize) = (10, 2);

/// In which leaves of one root some records are or would be, so that the way there is gone once.
#[derive(Default)]
pub struct Leaves([Option<(RecordId, PageAddress)>; TOGETHER]);

impl Leaves {
    /// The leaf of a record, if it was looked for and the way there was in the cache.
    pub(in crate::pages) fn of(&self, id: RecordId) -> Option<&PageAddress> {
        let mut found = self.0.iter().flatten();
        found.find(|(each, _)| *each == id).map(|(_, leaf)| leaf)
    }
}

impl Root {
    /// Asks for what reading the records `ids`, at most [`TOGETHER`], goes through, as far as their leaves are in the
    /// cache. What comes back is for [`Root::record_in`].
    pub fn warm(&self, cache: &mut PageCache, ids: &[RecordId]) -> Leaves {
        assert!(ids.len() <= TOGETHER, "{} records together", ids.len());
        let tree = TreeId::Records as u8;
        let start = self.inner.trees[usize::from(tree)];
        let mut found = Leaves::default();
        let Some(root) = start.root else { return found };
        let (resident, guard) = (&*self.inner.resident, &epoch::pin());
        let ways = &mut found.0[..ids.len()];
        for (way, id) in ways.iter_mut().zip(ids) {
            *way = Some((*id, root.address(tree, start.height - 1)));
        }
        for level in (1..start.height).rev() {
            // Nodes further up are few, and in the processor's cache.
            if level == 1 {
                warm_nodes(resident, cache, ways, level, guard);
            }
            for way in ways.iter_mut() {
                *way = way.and_then(|(id, address)| {
                    let node = Node::new(self.look(cache, &address, guard).ok()?.bytes());
                    let (_, child) = node.child(node.child_index(&id.encode()));
                    Some((id, child.address(tree, level - 1)))
                });
            }
        }
        warm_nodes(resident, cache, ways, 0, guard);
        found
    }
}

/// Asks for what searches in nodes of one level look at.
fn warm_nodes(
    resident: &ResidentSet,
    cache: &PageCache,
    ways: &[Option<(RecordId, PageAddress)>],
    level: u8,
    guard: &Guard,
) {
    let (head_lines, entry_lines) = if level == 0 { LEAF_LINES } else { INNER_LINES };
    let addresses = ways.iter().flatten().map(|(_, address)| address);
    resident.prefetch(addresses.clone(), guard);
    let mut blocks = cache.peek_all(addresses.clone());
    for (block, address) in blocks.iter_mut().zip(addresses) {
        *block = resident.get(address, guard).or(*block);
    }
    let pages = blocks.iter().zip(ways.iter().flatten());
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
    use crate::pages::tests::{Batch, Model, created, load, model::random_batch};
    use rand::rngs::StdRng;
    use rand::{Rng, SeedableRng};

    /// Whatever is in the cache and whichever records are asked for, there or not: a lookup finds afterwards what it
    /// found before, in pages of every shape.
    #[test]
    fn stress_warming_changes_nothing() {
        let mut rng = StdRng::seed_from_u64(3);
        let (mut disk, mut store) = created();
        let mut model = Model::default();
        let mut root = Root::empty(Default::default());
        root.warm(&mut PageCache::new(0), &[RecordId::new(1, 0)]);
        for _ in 0..20 {
            let batch: Batch = random_batch(&mut rng, &model, 200);
            root = store.run(&mut disk, batch.cut()).unwrap().unwrap().root;
            model.apply(&batch);
            let mut cache = PageCache::new(256 << 10);
            let newest = model.fields.revision + 2;
            for _ in 0..50 {
                let count = rng.random_range(0..=TOGETHER);
                let id = |_| RecordId::new(rng.random_range(0..=newest), rng.random_range(0..3));
                let ids: Vec<RecordId> = (0..count).map(id).collect();
                let leaves = root.warm(&mut cache, &ids);
                for id in ids {
                    let read = |cache: &mut PageCache| root.record_in(cache, &leaves, id);
                    let found = load(&mut disk, &store, &root, &mut cache, read).unwrap();
                    let expected = model.records.get(&id);
                    assert_eq!(
                        found.as_ref().map(|record| record.view()),
                        expected.map(|record| record.view())
                    );
                }
            }
        }
    }
}
