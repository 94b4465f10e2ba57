//! Streams the response to a long range, a read-only transaction, or a write that returns records.
//!
//! The records are measured first and then read under flow control, with the revision pinned against compaction. Only
//! key-values that were read between two writes have to be held whole. A write that has taken effect must not be
//! rejected for the size of its response, so `api::services::txn_response` bounds them before the
//! proposal.
//!
//! A gRPC message starts with its length, so a range is walked twice. In key order, each walk reads key-values from the
//! index in batches and keeps none. For other orders, see `sorted`.

use crate::core::{Context, TaskExit, WriteRequest};
use crate::encode::{self, Identity, KVS, RESPONSE_PUT, RESPONSES, SUCCEEDED};
use crate::error;
use crate::limits::API_DIRECT_BYTES;
use crate::read::memory::MemoryReserveResult;
use crate::read::output::ResponsePartWriter;
use crate::read::sorted::{SortMemory, SortedRange};
use crate::read::value_order;
use crate::read::walk::{EncodedRangeSize, RangeIterator, fill, measure, value_memory, with_value};
use ringd_proto::etcdserverpb::{RangeRequest, ResponseHeader, TxnRequest, request_op::Request};
use ringd_proto::wire::EncodedResponseHeader;
use ringd_state_machine::mvcc::revision::Revision;
use ringd_state_machine::state::outcome::{
    ApplyResponse, DeleteOutcome, PutOutcome, RangeOutcome, TxnOperationOutcome, TxnOutcome,
};
use ringd_state_machine::state::plan::ReadTxn;
use ringd_state_machine::state::range::{RangeEvaluator, RangeResultKey, ResponseFieldSelection};
use ringd_wire_format::varint::put_varint;

/// Tag of `PutResponse.prev_kv`.
const PREV_KV: u8 = KVS;
/// Tags of `DeleteRangeResponse.deleted` and `prev_kvs`.
const DELETED: u8 = 0x10;
const PREV_KVS: u8 = 0x1a;
/// Tags of the other fields of `ResponseOp`.
const RESPONSE_RANGE: u8 = 0x0a;
const RESPONSE_DELETE: u8 = 0x1a;
const RESPONSE_TXN: u8 = 0x22;

/// A response, as a flat list of encoded bytes and of key-values still to be read, in wire order.
pub(super) struct StreamedResponse {
    pieces: Vec<ResponseEncodingStep>,
}

enum ResponseEncodingStep {
    Bytes(Vec<u8>),
    /// The start of a nested protobuf message. Its `length` is filled in when the response is measured.
    Open {
        tag: u8,
        length: usize,
    },
    Close,
    /// Whole records, for the repeated response field with this protobuf tag.
    Records {
        tag: u8,
        revisions: Vec<Revision>,
    },
    /// The key-values, `more` and `count` of a `RangeResponse`.
    Range(Box<RangeEvaluator>),
    /// The key-values of a range, or previous key-values, after their encoded length has been measured.
    Rows {
        walk: Box<RangeIterator>,
        rows: usize,
        tail: Vec<u8>,
    },
    /// The key-values of a measured range that is too large to hold, and is sorted again while it is sent.
    Passes {
        range: Box<SortedRange>,
        /// The number of key-values in each pass.
        rows: Vec<usize>,
        tail: Vec<u8>,
    },
}

impl StreamedResponse {
    /// The response to a put, a deletion or a transaction. It keeps no reference to the values in the request.
    pub(super) fn of_write(
        request: &WriteRequest,
        answer: ApplyResponse,
        identity: Identity,
        term: u64,
    ) -> StreamedResponse {
        let mut response = StreamedResponse { pieces: Vec::new() };
        let header = |revision| identity.header(revision, term);
        match (answer, request) {
            (ApplyResponse::Put(put), _) => response.put(&header(put.revision), put),
            (ApplyResponse::Delete(delete), _) => response.delete(&header(delete.revision), delete),
            (ApplyResponse::Txn(txn), WriteRequest::Txn(request)) => response.txn(&header(txn.revision), request, txn),
            _ => unreachable!("only puts, deletions and transactions return records"),
        }
        response
    }

    /// The response to a range.
    pub(super) fn of_range(header: &ResponseHeader, run: RangeEvaluator) -> StreamedResponse {
        let mut response = StreamedResponse { pieces: Vec::new() };
        response.range(header, run);
        response
    }

    /// The response to a read-only transaction. It keeps no reference to the request.
    pub(super) fn of_read_txn(header: &ResponseHeader, txn: ReadTxn) -> StreamedResponse {
        let mut response = StreamedResponse { pieces: Vec::new() };
        response.header(header, SUCCEEDED, i64::from(txn.succeeded));
        for run in txn.ranges {
            response.nested(RESPONSES, |this| this.nested_range(run.restarted()));
        }
        response
    }

    fn header(&mut self, header: &ResponseHeader, tag: u8, number: i64) {
        let mut bytes = EncodedResponseHeader::new(header).to_vec();
        if number != 0 {
            bytes.push(tag);
            put_varint(&mut bytes, number as u64);
        }
        self.bytes(bytes);
    }

    fn bytes(&mut self, bytes: Vec<u8>) {
        match self.pieces.last_mut() {
            Some(ResponseEncodingStep::Bytes(last)) if last.len() + bytes.len() <= API_DIRECT_BYTES => {
                last.extend(bytes)
            }
            _ => self.pieces.push(ResponseEncodingStep::Bytes(bytes)),
        }
    }

    fn records(&mut self, tag: u8, revisions: Vec<Revision>) {
        if !revisions.is_empty() {
            self.pieces.push(ResponseEncodingStep::Records { tag, revisions });
        }
    }

    fn put(&mut self, header: &ResponseHeader, put: PutOutcome) {
        self.header(header, 0, 0);
        self.records(PREV_KV, put.previous.into_iter().collect());
    }

    fn delete(&mut self, header: &ResponseHeader, delete: DeleteOutcome) {
        self.header(header, DELETED, delete.deleted);
        self.records(PREV_KVS, delete.previous);
    }

    fn range(&mut self, header: &ResponseHeader, run: RangeEvaluator) {
        self.header(header, 0, 0);
        self.pieces.push(ResponseEncodingStep::Range(run.into()));
    }

    fn nested_range(&mut self, run: RangeEvaluator) {
        self.nested(RESPONSE_RANGE, |this| {
            this.range(&inner_header(run.header_revision()), run)
        });
    }

    fn txn(&mut self, header: &ResponseHeader, request: &TxnRequest, txn: TxnOutcome) {
        self.header(header, SUCCEEDED, i64::from(txn.succeeded));
        let branch = if txn.succeeded {
            &request.success
        } else {
            &request.failure
        };
        for (operation, outcome) in branch.iter().zip(txn.operations) {
            self.nested(RESPONSES, |this| match (outcome, &operation.request) {
                (TxnOperationOutcome::Range(range), Some(Request::RequestRange(request))) => {
                    this.nested_range(evaluator_of(request, range));
                }
                (TxnOperationOutcome::Txn(txn), Some(Request::RequestTxn(request))) => {
                    this.nested(RESPONSE_TXN, |this| {
                        this.txn(&inner_header(txn.revision), request, *txn)
                    });
                }
                (TxnOperationOutcome::Put(put), _) => {
                    this.nested(RESPONSE_PUT, |this| this.put(&inner_header(put.revision), put));
                }
                (TxnOperationOutcome::Delete(delete), _) => {
                    this.nested(RESPONSE_DELETE, |this| {
                        this.delete(&inner_header(delete.revision), delete)
                    });
                }
                _ => {}
            });
        }
    }

    fn nested(&mut self, tag: u8, content: impl FnOnce(&mut StreamedResponse)) {
        self.pieces.push(ResponseEncodingStep::Open { tag, length: 0 });
        content(self);
        // A small message without records is encoded at once, because its steps would take far more memory.
        let [
            before @ ..,
            ResponseEncodingStep::Open { .. },
            ResponseEncodingStep::Bytes(content),
        ] = &self.pieces[..]
        else {
            return self.pieces.push(ResponseEncodingStep::Close);
        };
        let mut bytes = Vec::new();
        encode::put_field_head(&mut bytes, tag, content.len());
        bytes.extend(content);
        self.pieces.truncate(before.len());
        self.bytes(bytes);
    }

    /// Sends the response and completes the call.
    pub(super) async fn send(mut self, cx: &Context, mut memory: SortMemory) -> Result<(), TaskExit> {
        let length = self.measure(cx, &mut memory).await?;
        self.send_measured(cx, memory, length).await
    }

    /// Like [`send`](Self::send), but first reads the values of single keys. No status can follow a partly sent
    /// message, so a corrupt value must be found first for the client to learn of it.
    pub(super) async fn verify_and_send(mut self, cx: &Context, mut memory: SortMemory) -> Result<(), TaskExit> {
        let length = self.measure(cx, &mut memory).await?;
        for piece in &self.pieces {
            if let ResponseEncodingStep::Rows { walk, rows: 1, .. } = piece
                && walk.projection == ResponseFieldSelection::Record
            {
                let mut walk = walk.clone();
                fill(cx, &mut walk).await?;
                if let Some(row) = walk.batch.pop() {
                    let mut grant = cx.grant();
                    let bytes = value_memory(cx, &row).await?;
                    if bytes > API_DIRECT_BYTES && grant.grow(bytes) != MemoryReserveResult::Granted {
                        continue;
                    }
                    with_value(cx, &row, |_| ()).await?;
                }
            }
        }
        self.send_measured(cx, memory, length).await
    }

    async fn send_measured(self, cx: &Context, mut memory: SortMemory, length: usize) -> Result<(), TaskExit> {
        let mut output = ResponsePartWriter::begin_unary(cx, length)?;
        for piece in self.pieces {
            match piece {
                ResponseEncodingStep::Bytes(bytes) => output.put(&bytes).await?,
                ResponseEncodingStep::Open { tag, length } => {
                    let mut head = Vec::new();
                    encode::put_field_head(&mut head, tag, length);
                    output.put(&head).await?;
                }
                ResponseEncodingStep::Rows { mut walk, rows, tail } => {
                    output.put_rows(&mut walk, rows).await?;
                    output.put(&tail).await?;
                }
                ResponseEncodingStep::Passes { mut range, rows, tail } => {
                    for rows in rows {
                        let mut walk = Box::pin(range.next_pass(cx, &mut memory)).await?;
                        output.put_rows(&mut walk, rows).await?;
                    }
                    output.put(&tail).await?;
                }
                ResponseEncodingStep::Close | ResponseEncodingStep::Records { .. } | ResponseEncodingStep::Range(_) => {
                }
            }
        }
        output.end(&[]).await?;
        cx.finish()
    }

    /// Finds the response's key-values and the lengths of its nested messages. Returns the length of the whole
    /// response.
    async fn measure(&mut self, cx: &Context, memory: &mut SortMemory) -> Result<usize, TaskExit> {
        // `open` has each unfinished nested message: its index in `pieces`, its tag, the response length before it.
        let mut total = 0;
        let mut open = Vec::new();
        for at in 0..self.pieces.len() {
            let (length, piece) = match std::mem::replace(&mut self.pieces[at], ResponseEncodingStep::Close) {
                ResponseEncodingStep::Records { tag, revisions } => {
                    memory.charge(size_of_val(&revisions[..]));
                    measure_rows(cx, RangeIterator::of_records(revisions, tag)).await?
                }
                ResponseEncodingStep::Range(run) => measure_range(cx, *run, memory).await?,
                ResponseEncodingStep::Open { tag, .. } => {
                    open.push((at, tag, total));
                    continue;
                }
                ResponseEncodingStep::Close => {
                    let (opened, tag, start) = open.pop().expect("pieces are nested");
                    let length = total - start;
                    self.pieces[opened] = ResponseEncodingStep::Open { tag, length };
                    total = start + encode::kv_length(length);
                    continue;
                }
                ResponseEncodingStep::Bytes(bytes) => (bytes.len(), ResponseEncodingStep::Bytes(bytes)),
                ResponseEncodingStep::Rows { .. } | ResponseEncodingStep::Passes { .. } => {
                    unreachable!("a response is measured once")
                }
            };
            if open.is_empty()
                && let ResponseEncodingStep::Bytes(fields)
                | ResponseEncodingStep::Rows { tail: fields, .. }
                | ResponseEncodingStep::Passes { tail: fields, .. } = &piece
            {
                cx.observe_response(fields);
            }
            total += length;
            self.pieces[at] = piece;
        }
        Ok(total)
    }
}

fn inner_header(revision: i64) -> ResponseHeader {
    ResponseHeader {
        revision,
        ..Default::default()
    }
}

fn evaluator_of(request: &RangeRequest, outcome: RangeOutcome) -> RangeEvaluator {
    match outcome {
        RangeOutcome::Evaluated(run) => *run,
        RangeOutcome::Deferred { revision, at_main } => {
            RangeEvaluator::resolved(request, revision, at_main).restarted()
        }
        RangeOutcome::Skipped => RangeEvaluator::resolved(request, 0, 0),
    }
}

/// Encodes a range's `more` and `count`.
fn tail_of(end: Option<(bool, i64)>) -> Vec<u8> {
    let (more, count) = end.unwrap_or_default();
    let mut tail = Vec::new();
    encode::put_range_end(&mut tail, more, count);
    tail
}

/// Returns the encoded length of the key-values, and the step that sends them.
async fn measure_rows(cx: &Context, walk: RangeIterator) -> Result<(usize, ResponseEncodingStep), TaskExit> {
    let EncodedRangeSize { rows, length, end } = measure(cx, &walk, usize::MAX).await?;
    let tail = tail_of(end);
    let walk = Box::new(walk);
    Ok((length + tail.len(), ResponseEncodingStep::Rows { walk, rows, tail }))
}

/// Like [`measure_rows`], for a range that is not started, or whose key-values apply has all found.
async fn measure_range(
    cx: &Context,
    run: RangeEvaluator,
    memory: &mut SortMemory,
) -> Result<(usize, ResponseEncodingStep), TaskExit> {
    let walk = if !run.rows().is_empty() {
        memory.charge(run.rows().iter().map(RangeResultKey::size).sum());
        let ranks = value_order::ranks(cx, if run.needs_values() { run.rows() } else { &[] }, |row| row).await?;
        RangeIterator::of_rows(run.finish(|at| &ranks[at][..]))
    } else if run.is_in_key_order() {
        RangeIterator::of_index(run)
    } else {
        // Boxed, so that the tasks of all other responses stay small.
        return Box::pin(measure_passes(cx, run, memory)).await;
    };
    measure_rows(cx, walk).await
}

async fn measure_passes(
    cx: &Context,
    run: RangeEvaluator,
    memory: &mut SortMemory,
) -> Result<(usize, ResponseEncodingStep), TaskExit> {
    let mut range = SortedRange::new(run.clone());
    let mut rows = Vec::new();
    let mut length = 0;
    loop {
        let walk = range.next_pass(cx, memory).await?;
        if memory.keep(&range, &walk) {
            return measure_rows(cx, walk).await;
        }
        let size = measure(cx, &walk, usize::MAX).await?;
        rows.push(size.rows);
        length += size.length;
        if range.is_done() {
            let tail = tail_of(size.end);
            let range = Box::new(SortedRange::new(run));
            return Ok((length + tail.len(), ResponseEncodingStep::Passes { range, rows, tail }));
        }
    }
}

/// The failure to report for a write that has taken effect. Any other status could be mistaken for a rejection; after a
/// timeout, clients know that the outcome is unknown.
pub(super) fn failure_after_apply(ended: TaskExit) -> TaskExit {
    let reason = match ended {
        TaskExit::CallClosed | TaskExit::HandedOver => return ended,
        TaskExit::Failed(status) => status.message.into_owned(),
    };
    tracing::warn!(
        reason,
        "failed to send the response to an applied write; reporting a timeout"
    );
    TaskExit::Failed(error::timed_out())
}
