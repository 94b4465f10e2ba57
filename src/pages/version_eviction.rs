//! Evicts stale versions from cached leaves.
//!
//! Leaves are ordered by revision, so under updates they hold mostly old versions. A partial leaf serves the records
//! that it kept; for any other record it counts as missing and is read again. A wrong eviction costs only that read.

use super::cache::PageCache;
use super::node::{LeafEntry, Node};
use super::page_bytes::VerifiedPageBytes;
use super::prefetch::{LINE_BYTES, PREFETCH_BATCH, prefetch_bytes};
use super::record::{KeyVersionHeader, parse};
use crate::limits::pages::{EVICTION_LEAF_DIVISOR, EVICTION_STEP_DIVISOR, EVICTION_STEP_RECORDS, PAGE_BYTES};

/// Decides which of up to [`PREFETCH_BATCH`] key versions in a cached leaf are kept, and which are evicted as stale.
pub trait StaleKeyVersionFilter: FnMut(&[KeyVersionHeader<'_>]) -> [bool; PREFETCH_BATCH] {}
impl<F: FnMut(&[KeyVersionHeader<'_>]) -> [bool; PREFETCH_BATCH]> StaleKeyVersionFilter for F {}

/// Sweeps over a page cache and evicts stale key versions from its leaves.
#[derive(Default)]
pub struct StaleKeyVersionEvictor {
    hand: usize,
    /// The position to which the version eviction sweep last jumped, as a fraction of the cached pages.
    jump: f64,
}

impl StaleKeyVersionEvictor {
    /// Evicts stale key versions from a few cached leaves. Returns whether it evicted enough to continue soon.
    pub fn step(&mut self, cache: &mut PageCache, mut filter: impl StaleKeyVersionFilter) -> bool {
        let (mut examined, mut dropped) = (0, 0);
        for _ in 0..cache.page_count().min(EVICTION_STEP_RECORDS) {
            if examined >= EVICTION_STEP_RECORDS || cache.page_count() == 0 {
                break;
            }
            // Sweep downwards, because removing a cached page moves the last page into its position.
            self.hand = self.hand.wrapping_sub(1).min(cache.page_count() - 1);
            if let Some(leaf) = cache.eviction_candidate(self.hand) {
                examined += Node::new(leaf.bytes()).count();
                dropped += evict_versions(cache, self.hand, &leaf, &mut filter);
            }
        }
        let is_productive = dropped > 0 && dropped * EVICTION_STEP_DIVISOR >= examined;
        if !is_productive {
            // Skip ahead by a golden-ratio fraction of the cache, so that pages with nothing to evict can't stall.
            self.jump = (self.jump + 0.618_034).fract();
            self.hand = (self.jump * cache.page_count() as f64) as usize;
        }
        is_productive
    }
}

/// Evicts stale records from the leaf at `position`, and overflow pages that it no longer references. Returns the
/// number of records evicted.
fn evict_versions(
    cache: &mut PageCache,
    position: usize,
    leaf: &VerifiedPageBytes,
    filter: &mut impl StaleKeyVersionFilter,
) -> usize {
    prefetch_bytes(leaf.bytes(), PAGE_BYTES / LINE_BYTES);
    let node = Node::new(leaf.bytes());
    let entries: Vec<_> = (0..node.count()).map(|index| node.leaf_entry(index)).collect();
    let Some(kept) = kept(&entries, filter) else {
        return 0;
    };
    let all = bytes(&entries);
    if (all - bytes(&kept)) * EVICTION_LEAF_DIVISOR < all {
        return 0;
    }
    cache.retain_entries(position, &kept);
    let extent = |entry: &LeafEntry<'_>| Some(entry.overflow?.extent);
    for referenced in entries.iter().filter_map(extent) {
        if !kept.iter().any(|entry| extent(entry) == Some(referenced)) {
            cache.release(&referenced.address());
        }
    }
    entries.len() - kept.len()
}

/// The size of the entries, including their overflow bytes.
fn bytes(entries: &[LeafEntry<'_>]) -> usize {
    let overflow = |entry: &LeafEntry<'_>| entry.overflow.map_or(0, |overflow| overflow.length as usize);
    entries.iter().map(|entry| entry.bytes.len() + overflow(entry)).sum()
}

/// The leaf entries that `filter` keeps in the cache. `None` if one is corrupt; the read that needs it reports that.
fn kept<'a>(entries: &[LeafEntry<'a>], filter: &mut impl StaleKeyVersionFilter) -> Option<Vec<LeafEntry<'a>>> {
    let (mut kept, mut heads) = (Vec::with_capacity(entries.len()), Vec::with_capacity(PREFETCH_BATCH));
    for entries in entries.chunks(PREFETCH_BATCH) {
        heads.clear();
        for entry in entries {
            heads.push(parse(entry)?.head);
        }
        for ((entry, head), stays) in entries.iter().zip(&heads).zip(filter(&heads)) {
            // The filter cannot see a key that is stored in overflow pages, so such a record is never evicted.
            if stays || head.key.is_empty() {
                kept.push(*entry);
            }
        }
    }
    Some(kept)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::io::memory::MemoryDisk;
    use crate::limits::pages::{EVICTION_GRACE_PERIODS, EVICTION_RELOAD_GRACE_PERIODS};
    use crate::pages::tests::{CheckpointBatch, ExpectedStoreData, created, load, model::random_batch, record};
    use crate::pages::{KeyVersionScan, LeafCursor, PageStore, RecordId, StoredKeyVersion, TreeScanProgress};
    use rand::rngs::StdRng;
    use rand::{Rng, SeedableRng};
    use std::ops::ControlFlow;

    const RECORDS: i64 = 4000;

    struct Reader {
        disk: MemoryDisk,
        store: PageStore,
        cache: PageCache,
    }

    impl Reader {
        fn new(capacity: usize) -> Reader {
            let ((disk, store), cache) = (created(), PageCache::new(capacity));
            Reader { disk, store, cache }
        }

        /// Creates a reader of [`RECORDS`] values of this length, all in the cache.
        fn filled(length: usize) -> Reader {
            let (mut reader, mut batch) = (Reader::new(1 << 30), CheckpointBatch::default());
            batch.records = (1..=RECORDS).map(|main| record(main, "key", length)).collect();
            reader.store.run(&mut reader.disk, batch.cut()).unwrap().unwrap();
            reader.scan();
            reader
        }

        fn scan(&mut self) -> Vec<RecordId> {
            let (mut scan, mut ids, root) = (KeyVersionScan::new(RecordId::ZERO), Vec::new(), self.store.root());
            let end = load(&mut self.disk, &self.store, root, &mut self.cache, |cache| {
                scan.step(root, cache, usize::MAX, |record| {
                    ids.push(record.id);
                    ControlFlow::Continue(())
                })
            });
            assert_eq!(end.unwrap(), TreeScanProgress::End);
            ids
        }

        fn evict_versions(&mut self, periods: u32, mut stays: impl FnMut(i64) -> bool) -> usize {
            (0..periods).for_each(|_| self.cache.next_period());
            let mut evictor = StaleKeyVersionEvictor::default();
            for _ in 0..100 {
                evictor.step(&mut self.cache, |heads: &[KeyVersionHeader<'_>]| {
                    std::array::from_fn(|at| heads.get(at).is_some_and(|head| stays(head.id.main)))
                });
            }
            self.cache.usage().bytes
        }

        fn has(&mut self, main: i64) -> bool {
            let found = self.store.root().record(&mut self.cache, RecordId::new(main, 0));
            matches!(found, Ok(Some(_)))
        }
    }

    #[test]
    fn eviction_frees_memory_and_keeps_live_records_cached() {
        for (length, every) in [(256, 10), (256, 100), (2000, 100)] {
            let mut reader = Reader::filled(length);
            let whole = reader.cache.usage().bytes;
            let remaining = reader.evict_versions(EVICTION_GRACE_PERIODS, |main| main % every == 0);
            assert!(
                remaining < whole / 6,
                "{remaining} of {whole} bytes, with values of {length}"
            );
            assert!((1..=RECORDS / every).all(|number| reader.has(number * every)));
            assert!(!reader.has(1));
        }
    }

    #[test]
    fn most_recently_used_pages_are_not_exempt() {
        let mut reader = Reader::filled(20_000);
        assert!(reader.has(RECORDS));
        let remaining = reader.evict_versions(EVICTION_GRACE_PERIODS, |main| main == RECORDS);
        assert!(remaining < 8 * PAGE_BYTES, "{remaining} bytes for one record");
        assert!(reader.has(RECORDS));
    }

    #[test]
    fn loaded_or_scanned_leaves_get_a_grace_period() {
        let (mut reader, stays) = (Reader::filled(256), |main| main % 10 == 0);
        let whole = reader.cache.usage().bytes;
        assert_eq!(
            reader.evict_versions(EVICTION_GRACE_PERIODS - 1, stays),
            whole,
            "just loaded"
        );
        reader.scan();
        assert_eq!(
            reader.evict_versions(EVICTION_GRACE_PERIODS - 1, stays),
            whole,
            "just scanned"
        );
        assert!(reader.evict_versions(1, stays) < whole / 4);
        reader.scan();
        let again = reader.evict_versions(EVICTION_RELOAD_GRACE_PERIODS - 1, stays);
        assert_eq!(again, whole, "reloaded after eviction");
        assert!(reader.evict_versions(1, stays) < whole / 4);
    }

    #[test]
    fn eviction_never_changes_read_results() {
        let mut rng = StdRng::seed_from_u64(9);
        for capacity in [400 << 10, 1 << 30] {
            let (mut reader, mut model, mut cursor) = (
                Reader::new(capacity),
                ExpectedStoreData::default(),
                LeafCursor::default(),
            );
            for _ in 0..12 {
                let batch = random_batch(&mut rng, &model, 200);
                let root = reader.store.run(&mut reader.disk, batch.cut()).unwrap().unwrap().root;
                model.apply(&batch);
                assert!(reader.scan().iter().eq(model.records.keys()));
                for method in 0..4 {
                    let every = rng.random_range(2..20);
                    reader.evict_versions(EVICTION_RELOAD_GRACE_PERIODS, |main| main % every == 0);
                    // The last round leaves the cached leaves partly evicted, for the next scan.
                    for _ in 0..if method < 3 { 100 } else { 0 } {
                        let id = RecordId::new(rng.random_range(0..=model.fields.revision), rng.random_range(0..2));
                        let expected = model.records.get(&id).map(|record| record.view());
                        let read = |cache: &mut PageCache| match method {
                            0 => {
                                let leaves = root.prefetch(cache, &[id]);
                                root.record_in(cache, &leaves, id)
                            }
                            1 if expected.is_some() => cursor.record(&root, cache, id),
                            _ => root.record(cache, id),
                        };
                        let found = load(&mut reader.disk, &reader.store, &root, &mut reader.cache, read).unwrap();
                        assert_eq!(found.as_ref().map(StoredKeyVersion::view), expected);
                    }
                }
            }
        }
    }
}
