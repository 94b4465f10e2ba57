//! Thinning a cache: its leaves lose the records that nobody is likely to read.
//!
//! Leaves are in the order of revisions, so under updates most of each is old versions. A thin leaf answers for the
//! records that it has; for all else it counts as missing and is read again. A wrong judgement costs only that read.

use super::cache::{Block, PageCache};
use super::node::{LeafEntry, Node};
use super::prefetch::{LINE_BYTES, TOGETHER, prefetch_bytes};
use super::record::{RecordHead, parse};
use crate::limits::pages::{PAGE_BYTES, THIN_LEAF_PART, THIN_STEP_PART, THIN_STEP_RECORDS};

/// Says which of up to [`TOGETHER`] records stay.
pub trait Judge: FnMut(&[RecordHead<'_>]) -> [bool; TOGETHER] {}
impl<F: FnMut(&[RecordHead<'_>]) -> [bool; TOGETHER]> Judge for F {}

/// A way through the pages of a cache.
#[derive(Default)]
pub struct Thinner {
    hand: usize,
    /// Where the hand leapt last, as a fraction of the cache.
    leap: f64,
}

impl Thinner {
    /// Thins a few leaves. Whether so much went that the next ones are worth a look at once.
    pub fn step(&mut self, cache: &mut PageCache, mut judge: impl Judge) -> bool {
        let (mut judged, mut dropped) = (0, 0);
        for _ in 0..cache.places().min(THIN_STEP_RECORDS) {
            if judged >= THIN_STEP_RECORDS || cache.places() == 0 {
                break;
            }
            // Downwards, since the last page takes the place of one that goes.
            self.hand = self.hand.wrapping_sub(1).min(cache.places() - 1);
            if let Some(leaf) = cache.leaf_to_thin(self.hand) {
                judged += Node::new(leaf.bytes()).count();
                dropped += thin(cache, self.hand, &leaf, &mut judge);
            }
        }
        let pays = dropped > 0 && dropped * THIN_STEP_PART >= judged;
        if !pays {
            // Leaps by the golden ratio spread evenly, so no long run of live pages hides the others.
            self.leap = (self.leap + 0.618_034).fract();
            self.hand = (self.leap * cache.places() as f64) as usize;
        }
        pays
    }
}

/// Thins the leaf at `place`, and drops the extents that it names no more. How many records went.
fn thin(cache: &mut PageCache, place: usize, leaf: &Block, judge: &mut impl Judge) -> usize {
    prefetch_bytes(leaf.bytes(), PAGE_BYTES / LINE_BYTES);
    let node = Node::new(leaf.bytes());
    let entries: Vec<_> = (0..node.count()).map(|index| node.leaf_entry(index)).collect();
    let Some(kept) = kept(&entries, judge) else {
        return 0;
    };
    let all = bytes(&entries);
    if (all - bytes(&kept)) * THIN_LEAF_PART < all {
        return 0;
    }
    cache.thin(place, &kept);
    let extent = |entry: &LeafEntry<'_>| Some(entry.outside?.extent);
    for named in entries.iter().filter_map(extent) {
        if !kept.iter().any(|entry| extent(entry) == Some(named)) {
            cache.release(&named.address());
        }
    }
    entries.len() - kept.len()
}

/// What the entries take, in their leaf and in extents.
fn bytes(entries: &[LeafEntry<'_>]) -> usize {
    let outside = |entry: &LeafEntry<'_>| entry.outside.map_or(0, |outside| outside.length as usize);
    entries.iter().map(|entry| entry.bytes.len() + outside(entry)).sum()
}

/// The entries that stay; `None` if one is no record, which its reader will report.
fn kept<'a>(entries: &[LeafEntry<'a>], judge: &mut impl Judge) -> Option<Vec<LeafEntry<'a>>> {
    let (mut kept, mut heads) = (Vec::with_capacity(entries.len()), Vec::with_capacity(TOGETHER));
    for entries in entries.chunks(TOGETHER) {
        heads.clear();
        for entry in entries {
            heads.push(parse(entry)?.head);
        }
        for ((entry, head), stays) in entries.iter().zip(&heads).zip(judge(&heads)) {
            // A key that lies in an extent can't be judged.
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
    use crate::limits::pages::{THIN_SPARED_AGAIN_PERIODS, THIN_SPARED_PERIODS};
    use crate::pages::tests::{Batch, Model, created, load, model::random_batch, record};
    use crate::pages::{Near, PageStore, Record, RecordId, RecordScan, Scanned};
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

        /// With [`RECORDS`] values of this length, all in the cache.
        fn filled(length: usize) -> Reader {
            let (mut reader, mut batch) = (Reader::new(1 << 30), Batch::default());
            batch.records = (1..=RECORDS).map(|main| record(main, "key", length)).collect();
            reader.store.run(&mut reader.disk, batch.cut()).unwrap().unwrap();
            reader.scan();
            reader
        }

        fn scan(&mut self) -> Vec<RecordId> {
            let (mut scan, mut ids, root) = (RecordScan::new(RecordId::ZERO), Vec::new(), self.store.root());
            let end = load(&mut self.disk, &self.store, root, &mut self.cache, |cache| {
                scan.step(root, cache, usize::MAX, |record| {
                    ids.push(record.id);
                    ControlFlow::Continue(())
                })
            });
            assert_eq!(end.unwrap(), Scanned::End);
            ids
        }

        fn thin(&mut self, periods: u32, mut stays: impl FnMut(i64) -> bool) -> usize {
            (0..periods).for_each(|_| self.cache.next_period());
            let mut thinner = Thinner::default();
            for _ in 0..100 {
                thinner.step(&mut self.cache, |heads: &[RecordHead<'_>]| {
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
    fn what_stays_needs_no_disk_and_the_rest_no_memory() {
        for (length, every) in [(256, 10), (256, 100), (2000, 100)] {
            let mut reader = Reader::filled(length);
            let whole = reader.cache.usage().bytes;
            let thin = reader.thin(THIN_SPARED_PERIODS, |main| main % every == 0);
            assert!(thin < whole / 6, "{thin} of {whole} bytes, with values of {length}");
            assert!((1..=RECORDS / every).all(|number| reader.has(number * every)));
            assert!(!reader.has(1));
        }
    }

    #[test]
    fn the_pages_used_last_are_thinned_like_others() {
        let mut reader = Reader::filled(20_000);
        assert!(reader.has(RECORDS));
        let thin = reader.thin(THIN_SPARED_PERIODS, |main| main == RECORDS);
        assert!(thin < 8 * PAGE_BYTES, "{thin} bytes for one record");
        assert!(reader.has(RECORDS));
    }

    #[test]
    fn leaves_that_are_wanted_whole_are_spared_for_a_while() {
        let (mut reader, stays) = (Reader::filled(256), |main| main % 10 == 0);
        let whole = reader.cache.usage().bytes;
        assert_eq!(reader.thin(THIN_SPARED_PERIODS - 1, stays), whole, "just loaded");
        reader.scan();
        assert_eq!(reader.thin(THIN_SPARED_PERIODS - 1, stays), whole, "just scanned");
        assert!(reader.thin(1, stays) < whole / 4);
        reader.scan();
        let again = reader.thin(THIN_SPARED_AGAIN_PERIODS - 1, stays);
        assert_eq!(again, whole, "missed since they were thinned");
        assert!(reader.thin(1, stays) < whole / 4);
    }

    #[test]
    fn no_judgement_changes_what_is_read() {
        let mut rng = StdRng::seed_from_u64(9);
        for capacity in [400 << 10, 1 << 30] {
            let (mut reader, mut model, mut near) = (Reader::new(capacity), Model::default(), Near::default());
            for _ in 0..12 {
                let batch = random_batch(&mut rng, &model, 200);
                let root = reader.store.run(&mut reader.disk, batch.cut()).unwrap().unwrap().root;
                model.apply(&batch);
                assert!(reader.scan().iter().eq(model.records.keys()));
                for way in 0..4 {
                    let every = rng.random_range(2..20);
                    reader.thin(THIN_SPARED_AGAIN_PERIODS, |main| main % every == 0);
                    // The last round leaves thin leaves to the next scan.
                    for _ in 0..if way < 3 { 100 } else { 0 } {
                        let id = RecordId::new(rng.random_range(0..=model.fields.revision), rng.random_range(0..2));
                        let expected = model.records.get(&id).map(|record| record.view());
                        let read = |cache: &mut PageCache| match way {
                            0 => {
                                let leaves = root.warm(cache, &[id]);
                                root.record_in(cache, &leaves, id)
                            }
                            1 if expected.is_some() => near.record(&root, cache, id),
                            _ => root.record(cache, id),
                        };
                        let found = load(&mut reader.disk, &reader.store, &root, &mut reader.cache, read).unwrap();
                        assert_eq!(found.as_ref().map(Record::view), expected);
                    }
                }
            }
        }
    }
}
