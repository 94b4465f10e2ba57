//! Adds a store's bump marker to the input of the compaction hash.

use super::source::{CompactionHashSource, KeyValueHashInput, KeyVersionToHash};
use crate::mvcc::index::ResumeKey;
use crate::mvcc::marker::PendingMarker;
use crate::mvcc::revision::Revision;

/// A store as etcd sees it: the bump marker, if there is one, is the only version of the empty key.
pub struct MarkedHistory<C> {
    pub store: C,
    pub marker: Option<Revision>,
}

impl<C> MarkedHistory<C> {
    fn marker_at<const N: usize>(&self, at_mains: [i64; N]) -> [Option<Revision>; N] {
        at_mains.map(|main| self.marker.filter(|marker| marker.main <= main))
    }
}

fn marker_record(revision: Revision) -> KeyVersionToHash<'static> {
    KeyVersionToHash {
        revision,
        tombstone: false,
        key: b"",
        stored: KeyValueHashInput::Bytes(b""),
    }
}

impl<C: CompactionHashSource> CompactionHashSource for MarkedHistory<C> {
    type Error = C::Error;

    async fn read(&self, from: Revision, visit: &mut dyn FnMut(&KeyVersionToHash<'_>) -> bool) -> Result<(), C::Error> {
        let mut pending = PendingMarker(self.marker.filter(|marker| *marker >= from));
        let mut wants_more = true;
        let mut merge = |record: &KeyVersionToHash<'_>| {
            let marker = pending.take_before(record.revision);
            wants_more = marker.is_none_or(|marker| visit(&marker_record(marker))) && visit(record);
            wants_more
        };
        self.store.read(from, &mut merge).await?;
        if let Some(marker) = pending.take_at_end().filter(|_| wants_more) {
            visit(&marker_record(marker));
        }
        Ok(())
    }

    fn find<const N: usize>(&self, key: &[u8], at_mains: [i64; N]) -> [Option<Revision>; N] {
        if key.is_empty() {
            return self.marker_at(at_mains);
        }
        self.store.find(key, at_mains)
    }

    fn walk(
        &self,
        start: &[u8],
        at_mains: [i64; 2],
        mut visit: impl FnMut([Option<Revision>; 2]),
    ) -> Option<ResumeKey> {
        if start.is_empty() {
            visit(self.marker_at(at_mains));
        }
        self.store.walk(start, at_mains, visit)
    }

    fn key_count(&self) -> u64 {
        self.store.key_count()
    }

    async fn pause(&self) {
        self.store.pause().await;
    }
}
