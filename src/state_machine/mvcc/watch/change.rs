//! A common representation of a record, whether it comes from the in-memory event window or the page store.

use crate::mvcc::record::KeyValueView;
use crate::mvcc::revision::Revision;
use crate::mvcc::window::CachedEventRef;
use ringd_storage::pages::BorrowedKeyVersion;

/// Where to find the key's previous record, which is an event's `prev_kv`.
#[derive(Clone, Copy)]
pub(super) enum PrevKvLocation {
    At(Revision),
    /// The revision of the key's previous record must be looked up in the key index.
    InIndex,
}

/// A put or delete from the history, to be matched against watches.
pub(super) struct KeyChangeEvent<'a> {
    pub revision: Revision,
    pub tombstone: bool,
    pub key: &'a [u8],
    pub previous: PrevKvLocation,
    pub body: EventKeyValue<'a>,
}

pub(super) enum EventKeyValue<'a> {
    /// The event's `KeyValue`, already encoded as protobuf.
    Encoded(&'a [u8]),
    Fields(KeyValueView<'a>),
}

impl EventKeyValue<'_> {
    pub(super) fn encoded_length(&self) -> usize {
        match self {
            EventKeyValue::Encoded(bytes) => bytes.len(),
            EventKeyValue::Fields(fields) => fields.encoded_length(),
        }
    }
}

impl<'a> KeyChangeEvent<'a> {
    #[inline]
    pub(super) fn of_window(record: &CachedEventRef<'a>) -> KeyChangeEvent<'a> {
        KeyChangeEvent {
            revision: record.revision,
            tombstone: record.tombstone,
            key: record.key(),
            // Ignore earlier writes of the same transaction: etcd reads `prev_kv` at the preceding revision.
            previous: match record.previous {
                Some(previous) if previous.main < record.revision.main => PrevKvLocation::At(previous),
                _ => PrevKvLocation::InIndex,
            },
            body: if record.is_encoded() {
                EventKeyValue::Encoded(record.event())
            } else {
                EventKeyValue::Fields(record.fields())
            },
        }
    }

    #[inline]
    pub(super) fn of_stored(record: &BorrowedKeyVersion<'a>) -> KeyChangeEvent<'a> {
        KeyChangeEvent {
            revision: Revision::new(record.id.main, record.id.sub),
            tombstone: record.tombstone,
            key: record.key,
            previous: PrevKvLocation::InIndex,
            body: EventKeyValue::Fields(KeyValueView::of_event(record)),
        }
    }

    /// Whether the change creates its key, and so has no previous record.
    pub(super) fn is_creation(&self) -> bool {
        if let PrevKvLocation::At(_) = self.previous {
            return false;
        }
        let created = match &self.body {
            EventKeyValue::Encoded(bytes) => KeyValueView::decode(bytes).map_or(0, |fields| fields.create_revision),
            EventKeyValue::Fields(fields) => fields.create_revision,
        };
        !self.tombstone && created == self.revision.main
    }
}
