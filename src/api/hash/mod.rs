//! HashKV and Hash: hashes of the whole key-value history of one view, read incrementally from the page store and
//! the in-memory event window.

pub(super) mod compaction;

use super::core::reads::store::MvccStoreHandle;
use super::core::{CallParts, Caller, ReadPath, ScanTurn, TaskExit, TaskPriority, all_readable};
use super::encode::encode;
use super::error;
use super::read::read_ahead::ScanReadAhead;
use super::read::records::PageReader;
use crate::limits::API_SLICE_ROWS;
use bytes::Bytes;
use ringd_grpc_server::Net;
use ringd_proto::depth::decode;
use ringd_proto::etcdserverpb::{HashKvRequest, HashKvResponse, HashRequest, HashResponse, ResponseHeader};
use ringd_reactor::serve;
use ringd_rpc::grpc::Status;
use ringd_state_machine::mvcc::compactions::KvHash;
use ringd_state_machine::mvcc::index::SharedKeyIndex;
use ringd_state_machine::mvcc::record::KeyValueView;
use ringd_state_machine::mvcc::revision::Revision;
use ringd_state_machine::mvcc::view::View;
use ringd_state_machine::state::compaction_hash::KeyValueHashInput;
use ringd_state_machine::state::hash::KvHasher;
use ringd_storage::pages::{KeyVersionHeader, KeyVersionScan, RecordId, TreeScanProgress};
use std::ops::ControlFlow;
use std::sync::Arc;

pub(super) fn hash_kv(parts: &mut CallParts<'_>, net: &mut Net, caller: Caller, message: Bytes) -> Result<(), Status> {
    let request: HashKvRequest = decode(message).map_err(|error| error::status(&error.into()))?;
    let response = |header, hash: KvHash| HashKvResponse {
        header,
        hash: hash.hash,
        compact_revision: hash.compact_revision,
        hash_revision: hash.revision,
    };
    // As in etcd, the stored hash of a compaction at this revision takes precedence.
    if let Some(stored_hash) = parts.reads.pins.readers.compactions().hash_at(request.revision) {
        let header = parts.header();
        parts.respond(net, caller, &response(Some(header), stored_hash));
        return Ok(());
    }
    parts.queue_scan(caller, move |parts, turn| {
        hash_history(parts, caller, turn, request.revision, move |header, hash| {
            encode(&response(header, hash))
        })
    });
    Ok(())
}

/// Hashes only the key-value history. etcd also hashes the leases, members and alarms in its file, but ringd stores
/// these later than they change, so a member's hash would differ after a restart.
pub(super) fn hash(parts: &mut CallParts<'_>, _: &mut Net, caller: Caller, message: Bytes) -> Result<(), Status> {
    let _: HashRequest = decode(message).map_err(|error| error::status(&error.into()))?;
    parts.queue_scan(caller, move |parts, turn| {
        hash_history(parts, caller, turn, 0, |header, KvHash { hash, .. }| {
            encode(&HashResponse { header, hash })
        })
    });
    Ok(())
}

/// The current store, with a page reader for one scan.
pub(super) fn source(reads: &ReadPath) -> StoreReader {
    (reads.store.clone(), reads.pages.for_scan())
}

/// Responds with the hash of the key-value history up to `revision`, or of the whole history if `revision` is 0.
fn hash_history(
    parts: &mut CallParts<'_>,
    caller: Caller,
    turn: ScanTurn,
    revision: i64,
    encode_response: impl FnOnce(Option<ResponseHeader>, KvHash) -> Bytes + 'static,
) -> Result<(), Status> {
    let hasher_of = |view: &View| KvHasher::new(revision, all_readable(view)).map_err(|error| error::status(&error));
    let (view, pin, hasher) = parts.reads.pin_history(hasher_of)?;
    let header = Some(parts.env.identity().header_of(&view));
    parts.spawn_read(caller, pin, TaskPriority::Long, move |cx| async move {
        let check_open = || cx.check_open();
        let pages = cx.pages().for_scan();
        let history = KvHistoryReader::new(&pages, cx.index(), &check_open);
        let hash = history.hash_kv(&view, hasher).await?;
        drop((view, pages, turn));
        cx.send_whole(encode_response(header, hash)).await
    });
    Ok(())
}

/// A store and the reader of its page file.
pub(super) type StoreReader = (Arc<MvccStoreHandle>, PageReader);

/// How a scan of the key-value history treats values in the page file.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ValueReadMode {
    /// All values are read and decoded, which also verifies them.
    Read,
    /// Values with a stored checksum are not read; the checksum is used instead.
    Checksummed,
}

/// The stored encoding of a record in the page file, or its checksum if the value was not read.
fn stored_bytes<'b>(
    head: &KeyVersionHeader<'_>,
    value: Option<&[u8]>,
    buffer: &'b mut Vec<u8>,
) -> KeyValueHashInput<'b> {
    if let (None, Some(checksum)) = (value, head.value_checksum) {
        return KeyValueHashInput::of_head(head, checksum, buffer);
    }
    buffer.clear();
    KeyValueView::of_stored(&head.with_value(value.unwrap_or_default())).encode(buffer);
    KeyValueHashInput::Bytes(buffer)
}

/// The whole key-value history of one view, read incrementally.
pub(super) struct KvHistoryReader<'a> {
    pages: &'a PageReader,
    read_ahead: ScanReadAhead,
    pub index: &'a Arc<SharedKeyIndex<View>>,
    /// Fails once the read is canceled or has run too long.
    check_open: &'a dyn Fn() -> Result<(), TaskExit>,
}

impl<'a> KvHistoryReader<'a> {
    pub(super) fn new(
        pages: &'a PageReader,
        index: &'a Arc<SharedKeyIndex<View>>,
        check_open: &'a dyn Fn() -> Result<(), TaskExit>,
    ) -> KvHistoryReader<'a> {
        KvHistoryReader {
            pages,
            read_ahead: ScanReadAhead::default(),
            index,
            check_open,
        }
    }

    /// Feeds the key-value history to `hasher`.
    pub(super) async fn hash_kv(&self, view: &View, hasher: KvHasher) -> Result<KvHash, TaskExit> {
        let mut hasher = hasher.with_marker(view.marker);
        while !{
            let pinned = self.index.pin();
            hasher.prepare(&pinned)
        } {
            serve::yield_now().await;
        }
        let index = self.index.clone();
        self.records(
            view,
            RecordId { main: 0, sub: 0 },
            ValueReadMode::Read,
            |revision, tombstone, key, stored| match stored {
                KeyValueHashInput::Bytes(stored) => hasher.feed(&index.pin(), revision, tombstone, key, stored),
                KeyValueHashInput::Checksum(_) => unreachable!("all values are read"),
            },
        )
        .await?;
        Ok(hasher.finish())
    }

    /// Visits the view's records in revision order, starting at `from`, until `visit` returns false.
    async fn records(
        &self,
        view: &View,
        from: RecordId,
        values: ValueReadMode,
        mut visit: impl FnMut(Revision, bool, &[u8], KeyValueHashInput<'_>) -> bool,
    ) -> Result<(), TaskExit> {
        let mut proceed = true;
        let mut scan = KeyVersionScan::new(from);
        let mut buffer = Vec::new();
        let needs_value = |head: &KeyVersionHeader<'_>| values == ValueReadMode::Read || head.value_checksum.is_none();
        while proceed {
            let visit_stored = |head: KeyVersionHeader<'_>, value: Option<&[u8]>| {
                let stored = stored_bytes(&head, value, &mut buffer);
                proceed = visit(
                    Revision::new(head.id.main, head.id.sub),
                    head.tombstone,
                    head.key,
                    stored,
                );
                if proceed {
                    ControlFlow::Continue(())
                } else {
                    ControlFlow::Break(())
                }
            };
            let scanned = scan.step_with(
                &view.pages,
                &mut self.pages.cache(),
                API_SLICE_ROWS,
                needs_value,
                visit_stored,
            );
            match scanned {
                Ok(TreeScanProgress::End) => break,
                Ok(TreeScanProgress::More) => {}
                Err(failure) => {
                    let needed = self.pages.missing_page(failure)?;
                    let values = values == ValueReadMode::Read;
                    self.read_ahead.load(self.pages, view, &scan, &needed, values).await?;
                }
            }
            serve::yield_now().await;
            (self.check_open)()?;
        }
        let first = view.pages.fields().revision + 1;
        let mut next = Revision::new(first, 0).max(Revision::new(from.main, from.sub));
        let mut encoded = Vec::new();
        while proceed {
            let mut seen = 0;
            for record in view.window.scan(next).take(API_SLICE_ROWS) {
                seen += 1;
                next = Revision::new(record.revision.main, record.revision.sub + 1);
                proceed = visit(
                    record.revision,
                    record.tombstone,
                    record.key(),
                    KeyValueHashInput::Bytes(record.stored_in(&mut encoded)),
                );
                if !proceed {
                    break;
                }
            }
            if seen < API_SLICE_ROWS {
                break;
            }
            serve::yield_now().await;
            (self.check_open)()?;
        }
        Ok(())
    }
}
