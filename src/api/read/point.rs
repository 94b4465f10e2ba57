//! Gets (ranges of a single key). Those that arrive in one loop iteration are served as a batch at its end.
//!
//! A lookup mostly waits for CPU cache misses. Prefetching lets a batch overlap them (`pages::prefetch`), and the
//! view is pinned only once. A get that arrives alone is still served in the same iteration.

use crate::core::{CallParts, Caller, KeyReadingRequest, PendingRead, ProgressHints, ReadPath};
use crate::encode;
use crate::limits::API_PART_BYTES;
use crate::read::range::serve_range;
use crate::read::records;
use ringd_grpc_server::Net;
use ringd_proto::etcdserverpb::RangeRequest;
use ringd_proto::wire::EncodedResponseHeader;
use ringd_state_machine::mvcc::index::{KeyVersionMetadata, PinnedIndex};
use ringd_state_machine::mvcc::record::KeyValueView;
use ringd_state_machine::mvcc::view::View;
use ringd_state_machine::state::validate::has_revision_filter;
use ringd_storage::pages::prefetch::PREFETCH_BATCH;
use ringd_storage::pages::{PrefetchedLeafHints, RecordId};

/// The result of the batched lookup for one get.
struct BatchedKeyLookup<'a> {
    /// The key's index metadata at the revision being read.
    newest: Option<KeyVersionMetadata>,
    /// The encoded record of `newest`, if the lookup found it in the event window.
    recent: Option<&'a [u8]>,
    leaves: &'a PrefetchedLeafHints,
}

/// Queues a get until the end of the loop iteration, or until the batch is full.
pub(crate) fn get(
    parts: &mut CallParts<'_>,
    hints: &mut ProgressHints<'_>,
    net: &mut Net,
    caller: Caller,
    request: RangeRequest,
) {
    debug_assert!(request.range_end.is_empty());
    parts.reads.gets.push((caller, request));
    if parts.reads.gets.len() >= PREFETCH_BATCH {
        serve_gets(parts, hints, net);
    }
}

/// Serves the queued gets. With several voters, linearizable ones wait for ReadIndex first.
pub(crate) fn serve_gets(parts: &mut CallParts<'_>, hints: &mut ProgressHints<'_>, net: &mut Net) {
    if parts.reads.gets.is_empty() {
        return;
    }
    let mut gets = std::mem::take(&mut parts.reads.gets);
    if parts.reads.is_multi_voter() {
        let linearizable = gets.extract_if(.., |(_, request)| !request.serializable);
        let waiting: Vec<_> = linearizable.collect();
        for (caller, request) in waiting {
            parts.enqueue_read(net, PendingRead::Range { caller, request });
        }
    }
    serve_ranges(parts, hints, net, &gets);
    gets.clear();
    parts.reads.gets = gets;
}

/// Serves ranges from the published view.
pub(crate) fn serve_ranges(
    parts: &mut CallParts<'_>,
    hints: &mut ProgressHints<'_>,
    net: &mut Net,
    ranges: &[(Caller, RangeRequest)],
) {
    let index = parts.reads.index.clone();
    let pinned = index.pin();
    let header = EncodedResponseHeader::new(&parts.env.identity().header_of(pinned.view()));
    for batch in ranges.chunks(PREFETCH_BATCH) {
        let (newest, leaves) = look_up(parts.reads, &pinned, batch);
        let recent = match batch.len() {
            1 => [None; PREFETCH_BATCH],
            _ => (pinned.view().window).prefetch(&newest.map(|meta| Some(meta?.revision))),
        };
        for (index, (caller, request)) in batch.iter().enumerate() {
            let found = BatchedKeyLookup {
                newest: newest[index],
                recent: recent[index],
                leaves: &leaves,
            };
            if !try_fast_get(parts, hints, net, (*caller, request), &pinned, found, &header) {
                let result = serve_range(parts, hints, net, *caller, request, &pinned);
                parts.fail_if(net, *caller, result);
            }
        }
    }
}

/// Fast path of `serve_range` for a get that returns a whole record from memory. Returns false if the general path is
/// needed: for errors, page loads and unreadable records.
fn try_fast_get(
    parts: &mut CallParts<'_>,
    hints: &mut ProgressHints<'_>,
    net: &mut Net,
    (caller, request): (Caller, &RangeRequest),
    pinned: &PinnedIndex<'_, View>,
    BatchedKeyLookup { newest, recent, leaves }: BatchedKeyLookup<'_>,
    header: &[u8],
) -> bool {
    if !returns_whole_record(request) {
        return false;
    }
    let view = pinned.view();
    let Ok(readable) = parts.auth(caller).readable(view, KeyReadingRequest::Range(request)) else {
        return false;
    };
    let Ok(at_main) = readable.resolve(request.revision) else {
        return false;
    };
    let (meta, recent) = if at_main == view.revision {
        (newest, recent)
    } else {
        (pinned.get(&request.key, at_main), None)
    };
    let Some(meta) = meta else {
        if !request.serializable && request.revision <= 0 {
            hints.probe(parts, caller, &request.key, view.revision, net.now());
        }
        reply_get(parts, net, caller, header.len(), |out| out.extend_from_slice(header));
        return true;
    };
    if let Some(row) = recent.or_else(|| view.window.event(meta.revision)) {
        return try_reply_row(parts, net, caller, header, row.len(), |out| out.extend_from_slice(row));
    }
    let id = records::record_id(meta.revision);
    let Ok(Some(record)) = view.pages.record_in(&mut parts.reads.pages.cache(), leaves, id) else {
        return false;
    };
    let fields = KeyValueView::of_stored(&record.view());
    try_reply_row(parts, net, caller, header, fields.encoded_length(), |out| {
        fields.encode(out)
    })
}

/// Responds with a key-value of `row_length` bytes, which `write` appends. Returns false if the memory budget does not
/// allow buffering it.
fn try_reply_row(
    parts: &mut CallParts<'_>,
    net: &mut Net,
    caller: Caller,
    header: &[u8],
    row_length: usize,
    write: impl FnOnce(&mut Vec<u8>),
) -> bool {
    let length = header.len() + encode::single_row_length(row_length);
    if length > API_PART_BYTES || !caller.has_memory(net, length) {
        return false;
    }
    net.charge_keys(1);
    reply_get(parts, net, caller, length, |out| {
        out.extend_from_slice(header);
        encode::put_single_row(out, row_length, write);
    });
    true
}

fn reply_get(
    parts: &mut CallParts<'_>,
    net: &mut Net,
    caller: Caller,
    length: usize,
    write: impl FnOnce(&mut Vec<u8>),
) {
    parts.env.metrics.ranges.add(1);
    parts.reply(net, caller, length, write);
}

/// Looks up each key at the view's revision and prefetches its record if that is in the page cache. Also
/// returns the leaf pages that it found.
fn look_up(
    reads: &ReadPath,
    pinned: &PinnedIndex<'_, View>,
    ranges: &[(Caller, RangeRequest)],
) -> ([Option<KeyVersionMetadata>; PREFETCH_BATCH], PrefetchedLeafHints) {
    let mut keys: [&[u8]; PREFETCH_BATCH] = [&[]; PREFETCH_BATCH];
    for (key, (_, request)) in keys.iter_mut().zip(ranges) {
        *key = &request.key;
    }
    let View { window, pages, .. } = pinned.view();
    let newest = pinned.get_all(&keys[..ranges.len()], pinned.view().revision);
    if ranges.len() == 1 {
        return (newest, PrefetchedLeafHints::default());
    }
    let mut stored = [RecordId::ZERO; PREFETCH_BATCH];
    let mut stored_count = 0;
    for KeyVersionMetadata { revision, .. } in newest.into_iter().flatten() {
        if revision.main < window.first_main() {
            stored[stored_count] = records::record_id(revision);
            stored_count += 1;
        }
    }
    (
        newest,
        pages.prefetch(&mut reads.pages.cache(), &stored[..stored_count]),
    )
}

/// Whether the request returns the unfiltered, complete record of a single key.
fn returns_whole_record(request: &RangeRequest) -> bool {
    // Linearizable reads are served in batches, which contain ranges of several keys as well as single-key gets.
    let is_get = request.range_end.is_empty();
    is_get && !request.keys_only && !request.count_only && !has_revision_filter(request)
}
