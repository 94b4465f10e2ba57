//! Lookups of records that are mostly adjacent, such as those of keys that were written consecutively.

use super::cache::PageCache;
use super::node::Node;
use super::page::{PageAddress, ReadFailure, TreeId};
use super::page_bytes::VerifiedPageBytes;
use super::record::{KeyVersionHeader, ParsedKeyVersion, RecordId, StoredKeyVersion, not_a_record, parse};
use super::root::Root;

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
        let Some((leaf, index)) = self.seek(root, cache, id)? else {
            return Ok(None);
        };
        let address = self.leaf.as_ref().expect("the record was found in it").1;
        let extent = match root.overflow_address(cache, &address, &Node::new(leaf.bytes()).leaf_entry(index)) {
            None => None,
            Some(overflow) => Some(self.extent(root, cache, overflow)?),
        };
        Ok(Some(StoredKeyVersion::new(
            (leaf, index),
            &address,
            extent,
            &root.inner.dictionaries,
        )?))
    }

    /// Passes the record's key and metadata to `read`, without reading its value.
    pub fn head<R>(
        &mut self,
        root: &Root,
        cache: &mut PageCache,
        id: RecordId,
        read: impl FnOnce(KeyVersionHeader<'_>) -> R,
    ) -> Result<Option<R>, ReadFailure> {
        let Some((leaf, index)) = self.seek(root, cache, id)? else {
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

    /// Finds the leaf that holds the record, and the record's index in it.
    fn seek(
        &mut self,
        root: &Root,
        cache: &mut PageCache,
        id: RecordId,
    ) -> Result<Option<(VerifiedPageBytes, usize)>, ReadFailure> {
        let key = id.encode();
        if let Some(found) = self.in_leaf(&key)? {
            return Ok(Some(found));
        }
        let Some(address) = root.descend(cache, TreeId::Records, &key, |_, _| ())? else {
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
