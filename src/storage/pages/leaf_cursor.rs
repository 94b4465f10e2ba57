//! Lookups of records that are mostly adjacent, such as those of keys that were written consecutively.

use super::cache::PageCache;
use super::node::Node;
use super::page::{PageAddress, ReadFailure, TreeId};
use super::page_bytes::VerifiedPageBytes;
use super::record::{
    KeyVersionHeader, ParsedKeyVersion, RecordId, RecordPages, StoredKeyVersion, UndecodedKeyVersion, not_a_record,
    parse,
};
use super::root::Root;
use super::root::prefetch::PrefetchedLeafHints;

/// Remembers the pages of the last record read, and searches them first to avoid a descent from the root.
///
/// Records are immutable, so these pages may belong to an older commit than the one being read. A record that has been
/// deleted since may still be found.
#[derive(Clone, Default)]
pub struct LeafCursor {
    leaf: Option<(VerifiedPageBytes, PageAddress)>,
    /// The index in the leaf after the last record read.
    next: usize,
    extent: Option<(VerifiedPageBytes, PageAddress)>,
}

impl LeafCursor {
    /// Reads the record with this revision, like [`Root::record`], but tries the last leaf used first.
    pub fn record(
        &mut self,
        root: &Root,
        cache: &mut PageCache,
        id: RecordId,
    ) -> Result<Option<StoredKeyVersion>, ReadFailure> {
        let Some(found) = self.undecoded(root, cache, None, id)? else {
            return Ok(None);
        };
        let RecordPages { leaf, index, extent } = found.pages;
        Ok(Some(StoredKeyVersion::new(
            (leaf, index),
            &found.address,
            extent,
            found.dictionaries,
        )?))
    }

    /// Like [`Self::record`], without decompressing the value. The `leaves` must be those of `root`.
    pub fn undecoded<'r>(
        &mut self,
        root: &'r Root,
        cache: &mut PageCache,
        leaves: Option<&PrefetchedLeafHints>,
        id: RecordId,
    ) -> Result<Option<UndecodedKeyVersion<'r>>, ReadFailure> {
        let known = leaves.and_then(|leaves| Some(*leaves.of(id)?.0));
        let Some((leaf, index)) = self.seek(root, cache, known, id)? else {
            return Ok(None);
        };
        let address = self.leaf.as_ref().expect("the record was found in it").1;
        let extent = match root.overflow_address(cache, &address, &Node::new(leaf.bytes()).leaf_entry(index)) {
            None => None,
            Some(overflow) => Some(self.extent(root, cache, overflow)?),
        };
        Ok(Some(UndecodedKeyVersion {
            pages: RecordPages { leaf, index, extent },
            address,
            dictionaries: &root.inner.dictionaries,
        }))
    }

    /// Passes the record's key and metadata to `read`, without reading its value.
    pub fn head<R>(
        &mut self,
        root: &Root,
        cache: &mut PageCache,
        id: RecordId,
        read: impl FnOnce(KeyVersionHeader<'_>) -> R,
    ) -> Result<Option<R>, ReadFailure> {
        let Some((leaf, index)) = self.seek(root, cache, None, id)? else {
            return Ok(None);
        };
        let entry = Node::new(leaf.bytes()).leaf_entry(index);
        let parsed = parse(&entry).expect("checked when it was found");
        Ok(Some(match entry.overflow.filter(|_| parsed.key_overflow > 0) {
            None => read(parsed.head),
            Some(overflow) => {
                let extent = self.extent(root, cache, overflow.extent.address())?;
                read(parsed.head_with(extent.overflow(&overflow)))
            }
        }))
    }

    /// Finds the leaf that holds the record, and the record's index in it. The leaf's address may be `known`.
    fn seek(
        &mut self,
        root: &Root,
        cache: &mut PageCache,
        known: Option<PageAddress>,
        id: RecordId,
    ) -> Result<Option<(VerifiedPageBytes, usize)>, ReadFailure> {
        let key = id.encode();
        let address = match known {
            Some(address) => Some(address),
            None => match self.in_leaf(&key)? {
                Some(found) => return Ok(Some(found)),
                None => root.descend(cache, TreeId::Records, &key, |_, _| ())?,
            },
        };
        let Some(address) = address else {
            return Ok(None);
        };
        let Some((leaf, index)) = root.entry(cache, &address, &key)? else {
            return Ok(None);
        };
        (self.leaf, self.next) = (Some((leaf, address)), index);
        self.in_leaf(&key)
    }

    fn in_leaf(&mut self, key: &[u8]) -> Result<Option<(VerifiedPageBytes, usize)>, ReadFailure> {
        let Some((leaf, address)) = &self.leaf else {
            return Ok(None);
        };
        let node = Node::new(leaf.bytes());
        let is_at = |index: usize| index < node.count() && node.leaf_entry(index).key == key;
        let index = if is_at(self.next) {
            self.next
        } else if node.count() == 0 || key < node.leaf_entry(0).key || key > node.leaf_entry(node.count() - 1).key {
            return Ok(None);
        } else {
            node.lower_bound(key)
        };
        if !is_at(index) {
            return Ok(None);
        }
        let parsed: Option<ParsedKeyVersion<'_>> = parse(&node.leaf_entry(index));
        parsed.ok_or_else(|| not_a_record(address))?;
        self.next = index + 1;
        Ok(Some((leaf.clone(), index)))
    }

    fn extent(
        &mut self,
        root: &Root,
        cache: &mut PageCache,
        address: PageAddress,
    ) -> Result<VerifiedPageBytes, ReadFailure> {
        if let Some((extent, _)) = self.extent.as_ref().filter(|(_, last)| *last == address) {
            return Ok(extent.clone());
        }
        let extent = root.load(cache, &address)?;
        self.extent = Some((extent.clone(), address));
        Ok(extent)
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{CheckpointBatch, ExpectedStoreData, created, load, model::random_batch};
    use super::*;
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    /// Whatever it read earlier, from this commit or an older one, the cursor finds what a lookup from the root finds.
    #[test]
    fn cursor_matches_root_lookup() {
        let mut rng = StdRng::seed_from_u64(5);
        let (mut disk, mut store) = created();
        let mut model = ExpectedStoreData::default();
        let mut cursor = LeafCursor::default();
        for _ in 0..20 {
            let batch: CheckpointBatch = random_batch(&mut rng, &model, 200);
            let root = store.run(&mut disk, batch.cut()).unwrap().unwrap().root;
            model.apply(&batch);
            let mut cache = PageCache::new(256 << 10);
            let newest = model.fields.revision + 2;
            for _ in 0..50 {
                let mut id = RecordId::new(rng.random_range(0..=newest), rng.random_range(0..3));
                for _ in 0..rng.random_range(1..10) {
                    let expected = model.records.get(&id);
                    let read = |cache: &mut PageCache| cursor.record(&root, cache, id);
                    let found = load(&mut disk, &store, &root, &mut cache, read).unwrap();
                    let Some(expected) = expected else {
                        id = id.next();
                        continue;
                    };
                    assert_eq!(found.unwrap().view(), expected.view());
                    let read = |cache: &mut PageCache| {
                        cursor.head(&root, cache, id, |head| (head.key.to_vec(), head.value_length))
                    };
                    let head = load(&mut disk, &store, &root, &mut cache, read).unwrap().unwrap();
                    assert_eq!(head, (expected.key.to_vec(), expected.value.len()));
                    id = model
                        .records
                        .range(id.next()..)
                        .next()
                        .map_or(RecordId::ZERO, |(id, _)| *id);
                }
            }
        }
    }
}
