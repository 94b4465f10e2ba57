//! A common representation of a record, whether it comes from the in-memory event window or the page store.

use crate::mvcc::record::KeyValueView;
use crate::mvcc::revision::Revision;
use crate::mvcc::window::RecordRef;
use crate::pages::RecordView;

/// Where to find the key's previous record, which is an event's `prev_kv`.
#[derive(Clone, Copy)]
pub(super) enum PrevKvLocation {
    At(Revision),
    /// The revision of the key's previous record must be looked up in the key index.
    InIndex,
}

/// A put or delete from the history, to be matched against watches.
pub(super) struct Change<'a> {
    pub revision: Revision,
    pub tombstone: bool,
    pub key: &'a [u8],
    pub previous: PrevKvLocation,
    pub body: EventBody<'a>,
}

pub(super) enum EventBody<'a> {
    /// The event's `KeyValue`, already encoded as protobuf.
    Encoded(&'a [u8]),
    Fields(KeyValueView<'a>),
}

impl<'a> Change<'a> {
    #[inline]
    pub fn of_window(record: &RecordRef<'a>) -> Change<'a> {
        Change {
            revision: record.revision,
            tombstone: record.tombstone,
            key: record.key(),
            // Ignore earlier writes of the same transaction: etcd reads `prev_kv` at the preceding revision.
            previous: match record.previous {
                Some(previous) if previous.main < record.revision.main => PrevKvLocation::At(previous),
                _ => PrevKvLocation::InIndex,
            },
            body: EventBody::Encoded(record.event()),
        }
    }

    #[inline]
    pub fn of_stored(record: &RecordView<'a>) -> Change<'a> {
        Change {
            revision: Revision::new(record.id.main, record.id.sub),
            tombstone: record.tombstone,
            key: record.key,
            previous: PrevKvLocation::InIndex,
            body: EventBody::Fields(KeyValueView::of_event(record)),
        }
    }

    /// Whether the change creates its key, and so has no previous record.
    pub fn is_creation(&self) -> bool {
        let created = match &self.body {
            EventBody::Encoded(bytes) => KeyValueView::decode(bytes).map_or(0, |fields| fields.create_revision),
            EventBody::Fields(fields) => fields.create_revision,
        };
        !self.tombstone && created == self.revision.main
    }
}
