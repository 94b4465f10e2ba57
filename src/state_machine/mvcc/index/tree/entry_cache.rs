//! A hash table of recently updated keys' index entries, private to the writer.
//!
//! Among a million keys, a tree lookup reads about 25 cache lines and a lookup here reads three. The table is only a
//! cache: a full bucket evicts, and a resize starts empty, so neither rehashes anything on the log core.

use super::super::entry::Entry;
use crate::limits::INDEX_CACHE_BYTES_MAX;
use ringd_storage::pages::prefetch::prefetch_all;
use rustc_hash::FxBuildHasher;
use std::hash::BuildHasher;

/// The entries that fit into one cache line together with their tags.
const WAYS: usize = 7;
/// The average number of keys in a bucket. At this average, 5 % of the buckets overflow.
const KEYS_PER_BUCKET: usize = 4;
/// Buckets are allocated in chunks, on first use, so a store whose keys are never updated uses none.
const CHUNK_BUCKETS: usize = 256;
const CHUNK_BYTES: usize = size_of::<Chunk>();

type Chunk = [Bucket; CHUNK_BUCKETS];

#[derive(Clone, Copy)]
#[repr(C, align(64))]
struct Bucket {
    /// One byte of each key's hash; 0 marks a free way.
    tags: [u8; WAYS],
    next_victim: u8,
    entries: [Entry; WAYS],
}

impl Bucket {
    const EMPTY: Bucket = Bucket {
        tags: [0; WAYS],
        next_victim: 0,
        entries: [Entry::NONE; WAYS],
    };

    /// The ways that have this tag. A mask avoids a mispredicted branch for each lookup.
    fn ways_with(&self, tag: u8) -> impl Iterator<Item = usize> + use<> {
        let mut mask = (0..WAYS).fold(0u8, |mask, way| mask | u8::from(self.tags[way] == tag) << way);
        std::iter::from_fn(move || {
            let way = (mask != 0).then(|| mask.trailing_zeros() as usize)?;
            mask &= mask - 1;
            Some(way)
        })
    }
}

/// The hash of a key, which selects its bucket and its tag.
#[derive(Clone, Copy, Default)]
pub(super) struct KeyHash(u64);

impl KeyHash {
    pub(super) fn of(key: &[u8]) -> KeyHash {
        KeyHash(FxBuildHasher.hash_one(key))
    }

    fn tag(self) -> u8 {
        ((self.0 >> 56) as u8).max(1)
    }
}

/// A set-associative cache of leaf entries. The tree removes an entry from it before retiring the entry.
pub(super) struct IndexEntryCache {
    /// The length is a power of two.
    chunks: Vec<Option<Box<Chunk>>>,
    bytes: usize,
}

impl IndexEntryCache {
    pub(super) fn new() -> IndexEntryCache {
        IndexEntryCache {
            chunks: vec![None],
            bytes: 0,
        }
    }

    /// The memory of the allocated buckets.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Sizes the table for an index of `keys` keys, within `bytes_max` but at least one chunk.
    pub(super) fn resize(&mut self, keys: usize, bytes_max: usize) {
        let chunks_within = |bytes: usize| 1 << (bytes.min(INDEX_CACHE_BYTES_MAX) / CHUNK_BYTES).max(1).ilog2();
        let wanted = keys.div_ceil(KEYS_PER_BUCKET * CHUNK_BUCKETS).next_power_of_two();
        // Hysteresis, since a resize empties the table: grow within half of the limit, shrink at a quarter of the keys.
        let least = wanted.min(chunks_within(bytes_max / 2));
        let most = (4 * wanted).min(chunks_within(bytes_max));
        if !(least..=most).contains(&self.chunks.len()) {
            (self.chunks, self.bytes) = (vec![None; least], 0);
        }
    }

    /// The chunk of a key's bucket, and the bucket's position in it.
    fn locate(&self, hash: KeyHash) -> (usize, usize) {
        let bucket = hash.0 as usize;
        (
            (bucket / CHUNK_BUCKETS) & (self.chunks.len() - 1),
            bucket % CHUNK_BUCKETS,
        )
    }

    fn bucket(&self, hash: KeyHash) -> Option<&Bucket> {
        let (chunk, at) = self.locate(hash);
        Some(&self.chunks[chunk].as_ref()?[at])
    }

    /// Prefetches the buckets of at most `PREFETCH_BATCH` keys.
    pub(super) fn prefetch_buckets(&self, hashes: impl Iterator<Item = KeyHash>) {
        prefetch_all(hashes.filter_map(|hash| self.bucket(hash)).map(std::ptr::from_ref), 1);
    }

    /// The cached entries that may belong to the key with this hash; usually at most one.
    pub(super) fn candidates(&self, hash: KeyHash) -> impl Iterator<Item = Entry> {
        let bucket = self.bucket(hash).unwrap_or(&Bucket::EMPTY);
        bucket.ways_with(hash.tag()).map(|way| bucket.entries[way])
    }

    /// The entry of `key`, if it is cached.
    pub(super) fn get(&self, hash: KeyHash, key: &[u8]) -> Option<Entry> {
        // SAFETY: a cached entry is in the tree.
        self.candidates(hash).find(|entry| unsafe { entry.key() } == key)
    }

    /// Caches an entry, unless it is cached already.
    pub(super) fn insert(&mut self, hash: KeyHash, entry: Entry) {
        if self.candidates(hash).any(|cached| cached == entry) {
            return;
        }
        let (chunk, at) = self.locate(hash);
        let bucket = &mut self.chunks[chunk].get_or_insert_with(|| {
            self.bytes += CHUNK_BYTES;
            Box::new([Bucket::EMPTY; CHUNK_BUCKETS])
        })[at];
        let way = bucket.ways_with(0).next().unwrap_or_else(|| {
            bucket.next_victim = (bucket.next_victim + 1) % WAYS as u8;
            bucket.next_victim.into()
        });
        (bucket.tags[way], bucket.entries[way]) = (hash.tag(), entry);
    }

    /// Removes `old` if it is cached, and puts `new`, another entry of the same key, in its place.
    pub(super) fn replace(&mut self, hash: KeyHash, old: Entry, new: Option<Entry>) {
        let (chunk, at) = self.locate(hash);
        if let Some(bucket) = self.chunks[chunk].as_mut().map(|chunk| &mut chunk[at])
            && let Some(way) = bucket.ways_with(hash.tag()).find(|way| bucket.entries[*way] == old)
        {
            (bucket.tags[way], bucket.entries[way]) = new.map_or((0, Entry::NONE), |new| (hash.tag(), new));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mvcc::index::{KeyIndexTree, NEWEST};
    use crate::mvcc::revision::Revision;

    const KEYS: usize = 4000;

    fn key(number: usize) -> Vec<u8> {
        format!("/registry/leases/kube-node-lease/worker-{number}").into_bytes()
    }

    /// Writes every key, each twice in its prefetch batch.
    fn write_all(tree: &mut KeyIndexTree) {
        for key in (0..KEYS).map(key) {
            tree.prefetch(&[&key, &key]);
            tree.put(&key, Revision::new(tree.last_revision().main + 1, 0), 0, 0);
        }
    }

    fn cached_keys(tree: &KeyIndexTree) -> usize {
        let is_cached = |key: &Vec<u8>| {
            let cached = tree.entry_cache.get(KeyHash::of(key), key);
            assert!(cached.is_none() || cached == tree.root().entry(key), "a retired entry");
            cached.is_some()
        };
        (0..KEYS).map(key).filter(is_cached).count()
    }

    #[test]
    #[cfg_attr(miri, ignore = "too slow")]
    fn updated_keys_stay_cached_across_a_compaction_until_they_are_removed() {
        let mut tree = KeyIndexTree::new();
        write_all(&mut tree);
        tree.resize_entry_cache(usize::MAX);
        assert_eq!(tree.entry_cache_bytes(), 0);
        write_all(&mut tree);
        let cached = cached_keys(&tree);
        assert!(cached > KEYS * 95 / 100, "{cached}");
        tree.prune_from(b"", KEYS, tree.last_revision().main, &mut Vec::new());
        assert_eq!((tree.revisions(), cached_keys(&tree)), (KEYS, cached));
        for key in (0..KEYS).map(key) {
            assert_eq!(tree.get(&key, NEWEST).map(|meta| meta.version), Some(2));
            tree.delete(&key, Revision::new(tree.last_revision().main + 1, 0));
        }
        tree.prune_from(b"", KEYS, tree.last_revision().main + 1, &mut Vec::new());
        assert_eq!((tree.keys(), cached_keys(&tree)), (0, 0));
    }

    #[test]
    fn compacting_half_of_a_long_history_frees_about_half_of_its_memory() {
        let mut tree = KeyIndexTree::new();
        let empty = tree.bytes();
        for main in 1..=200 {
            tree.put(b"key", Revision::new(main, 0), 0, 0);
        }
        let before = tree.bytes() - empty;
        tree.prune(b"key", 100, &mut Vec::new());
        assert!(tree.bytes() - empty < before * 6 / 10);
    }

    #[test]
    #[cfg_attr(miri, ignore = "too slow")]
    fn the_table_shrinks_to_its_memory_limit() {
        let mut tree = KeyIndexTree::new();
        write_all(&mut tree);
        for (limit_chunks, used_chunks) in [(100, 4), (4, 4), (3, 1), (0, 1), (4, 2)] {
            tree.resize_entry_cache(limit_chunks * CHUNK_BYTES);
            write_all(&mut tree);
            assert_eq!(tree.entry_cache_bytes(), used_chunks * CHUNK_BYTES, "{limit_chunks}");
        }
    }
}
