//! Reading records that mostly lie beside each other, as those of keys that were written one after the other.

use super::cache::{Block, PageCache};
use super::node::Node;
use super::page::{PageAddress, ReadFailure, TreeId};
use super::record::{Parsed, Record, RecordHead, RecordId, not_a_record, parse};
use super::root::Root;

/// The pages that the last record was read from: the next one is looked for there first, without the way from the root.
///
/// A record never changes, so they may be of an older root than the one that is read. One that has been deleted since
/// may still be found.
#[derive(Clone, Default)]
pub struct Near {
    leaf: Option<(Block, PageAddress)>,
    /// The place in the leaf behind the last record.
    next: usize,
    extent: Option<(Block, PageAddress)>,
}

impl Near {
    /// As [`Root::record`].
    pub fn record(&mut self, root: &Root, cache: &mut PageCache, id: RecordId) -> Result<Option<Record>, ReadFailure> {
        let Some((leaf, index)) = self.seek(root, cache, id)? else {
            return Ok(None);
        };
        let extent = match Node::new(leaf.bytes()).leaf_entry(index).outside {
            None => None,
            Some(outside) => Some(self.extent(root, cache, outside.extent.address())?),
        };
        let (_, address) = self.leaf.as_ref().expect("the record was found in it");
        Ok(Some(Record::new(
            (leaf, index),
            address,
            extent,
            &root.inner.dictionaries,
        )?))
    }

    /// Shows the record's head: its value is not read.
    pub fn head<R>(
        &mut self,
        root: &Root,
        cache: &mut PageCache,
        id: RecordId,
        read: impl FnOnce(RecordHead<'_>) -> R,
    ) -> Result<Option<R>, ReadFailure> {
        let Some((leaf, index)) = self.seek(root, cache, id)? else {
            return Ok(None);
        };
        let entry = Node::new(leaf.bytes()).leaf_entry(index);
        let parsed = parse(&entry).expect("checked when it was found");
        Ok(Some(match entry.outside.filter(|_| parsed.key_outside > 0) {
            None => read(parsed.head),
            Some(outside) => {
                let extent = self.extent(root, cache, outside.extent.address())?;
                read(parsed.head_with(extent.outside(&outside)))
            }
        }))
    }

    /// The leaf and the place of the record in it.
    fn seek(
        &mut self,
        root: &Root,
        cache: &mut PageCache,
        id: RecordId,
    ) -> Result<Option<(Block, usize)>, ReadFailure> {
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

    fn in_leaf(&mut self, key: &[u8]) -> Result<Option<(Block, usize)>, ReadFailure> {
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
        let parsed: Option<Parsed<'_>> = parse(&node.leaf_entry(index));
        parsed.ok_or_else(|| not_a_record(address))?;
        self.next = index + 1;
        Ok(Some((leaf.clone(), index)))
    }

    fn extent(&mut self, root: &Root, cache: &mut PageCache, address: PageAddress) -> Result<Block, ReadFailure> {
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
    use super::super::tests::{Batch, Model, created, load, model::random_batch};
    use super::*;
    use rand::rngs::StdRng;
    use rand::{Rng, SeedableRng};

    /// Whatever was read before, from this root or an older one: a record is found as by the way from the root.
    #[test]
    fn finds_what_a_lookup_finds() {
        let mut rng = StdRng::seed_from_u64(5);
        let (mut disk, mut store) = created();
        let mut model = Model::default();
        let mut near = Near::default();
        for _ in 0..20 {
            let batch: Batch = random_batch(&mut rng, &model, 200);
            let root = store.run(&mut disk, batch.cut()).unwrap().unwrap().root;
            model.apply(&batch);
            let mut cache = PageCache::new(256 << 10);
            let newest = model.fields.revision + 2;
            for _ in 0..50 {
                let mut id = RecordId::new(rng.random_range(0..=newest), rng.random_range(0..3));
                for _ in 0..rng.random_range(1..10) {
                    let expected = model.records.get(&id);
                    let read = |cache: &mut PageCache| near.record(&root, cache, id);
                    let found = load(&mut disk, &store, &root, &mut cache, read).unwrap();
                    let Some(expected) = expected else {
                        id = id.next();
                        continue;
                    };
                    assert_eq!(found.unwrap().view(), expected.view());
                    let read = |cache: &mut PageCache| {
                        near.head(&root, cache, id, |head| (head.key.to_vec(), head.value_length))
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
