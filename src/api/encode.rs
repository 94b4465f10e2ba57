//! Encodes responses. Apply reports its results as revisions, which are replaced by their records here.

use super::read::records::Records;
use bytes::Bytes;
use prost::Message;
use ringd_proto::etcdserverpb::{
    DeleteRangeResponse, PutResponse, RangeRequest, RangeResponse, RequestOp, ResponseHeader, ResponseOp, TxnRequest,
    TxnResponse, request_op::Request, response_op::Response,
};
use ringd_proto::mvccpb::KeyValue;
use ringd_proto::wire::EncodedResponseHeader;
use ringd_state_machine::mvcc::index::KeyIndexReader;
use ringd_state_machine::mvcc::record::KeyValueView;
use ringd_state_machine::mvcc::revision::Revision;
use ringd_state_machine::mvcc::view::View;
use ringd_state_machine::state::outcome::{DeleteOutcome, PutOutcome, RangeOutcome, TxnOperationOutcome, TxnOutcome};
use ringd_state_machine::state::range::{RangeEvaluator, RangeQueryResult, RangeResultKey, ResponseFieldSelection};
use ringd_wire_format::bounded;
use ringd_wire_format::varint::{put_varint, varint_length};

/// The cluster and member ids in every response header.
#[derive(Clone, Copy, Debug)]
pub struct Identity {
    /// The cluster's id.
    pub cluster_id: u64,
    /// This member's id.
    pub member_id: u64,
}

impl Identity {
    /// A response header with all fields set.
    pub(super) fn header(self, revision: i64, raft_term: u64) -> ResponseHeader {
        ResponseHeader {
            cluster_id: self.cluster_id,
            member_id: self.member_id,
            revision,
            raft_term,
        }
    }

    /// The response header for a view.
    pub(super) fn header_of(self, view: &View) -> ResponseHeader {
        self.header(view.revision, view.term)
    }
}

/// The header of a response nested in a transaction, which has only the revision.
fn inner_header(revision: i64) -> Option<ResponseHeader> {
    Some(ResponseHeader {
        revision,
        ..Default::default()
    })
}

/// The encoded `KeyValue` for one key of a range; `None` if it has to be read from the page file first.
pub(super) fn row_bytes<'r>(
    row: &RangeResultKey,
    projection: ResponseFieldSelection,
    records: &'r Records<'_>,
    buffer: &'r mut Vec<u8>,
) -> Option<&'r [u8]> {
    match projection {
        ResponseFieldSelection::Record => records.bytes(row.revision),
        ResponseFieldSelection::WithoutValue => {
            let fields = KeyValueView::decode(records.bytes(row.revision)?)?;
            buffer.clear();
            KeyValueView { value: &[], ..fields }.encode(buffer);
            Some(buffer)
        }
        ResponseFieldSelection::FromIndex => {
            buffer.clear();
            index_row(row).encode(buffer);
            Some(buffer)
        }
    }
}

/// A key-value built from the key index alone, without its record. Like etcd 3.7, it omits the lease.
fn index_row(row: &RangeResultKey) -> KeyValueView<'_> {
    KeyValueView {
        key: row.key.as_deref().unwrap_or_default(),
        create_revision: row.create_revision,
        mod_revision: row.revision.main,
        version: row.version,
        ..Default::default()
    }
}

/// Protobuf tag of `RangeResponse.kvs`.
pub(super) const KVS: u8 = 0x12;
/// Tag of `RangeResponse.more`.
const MORE: u8 = 0x18;
/// Tag of `RangeResponse.count`.
const COUNT: u8 = 0x20;

/// Tag of `TxnResponse.succeeded`.
pub(super) const SUCCEEDED: u8 = 0x10;
/// Tag of `TxnResponse.responses`.
pub(super) const RESPONSES: u8 = 0x1a;
/// Tag of `ResponseOp.response_put`.
pub(super) const RESPONSE_PUT: u8 = 0x12;

/// The last bytes of an encoded `RangeResponse` whose count is one.
const COUNT_ONE: [u8; 2] = [COUNT, 1];

/// Upper bound on a key-value's encoded size apart from its record: tags, lengths, and numbers from the index.
const ROW_OVERHEAD_BYTES: usize = 64;

/// The encoded size in a `RangeResponse` of a key-value of `length` bytes.
pub(super) fn kv_length(length: usize) -> usize {
    1 + varint_length(length as u64) + length
}

/// Appends a key-value to a `RangeResponse`.
fn put_kv(out: &mut Vec<u8>, row: &[u8]) {
    put_kv_with(out, row.len(), |out| out.extend_from_slice(row));
}

/// Appends a key-value of `length` bytes to a `RangeResponse`; `write` appends it.
fn put_kv_with(out: &mut Vec<u8>, length: usize, write: impl FnOnce(&mut Vec<u8>)) {
    put_field_head(out, KVS, length);
    write(out);
}

/// Appends tag and length of a length-delimited field.
pub(super) fn put_field_head(out: &mut Vec<u8>, tag: u8, length: usize) {
    out.push(tag);
    put_varint(out, length as u64);
}

/// Appends a length-delimited field.
pub(super) fn put_field(out: &mut Vec<u8>, tag: u8, content: &[u8]) {
    put_field_head(out, tag, content.len());
    out.extend_from_slice(content);
}

/// The size, without the header, of a `RangeResponse` with one key-value of `length` bytes and a count of one.
pub(super) fn single_row_length(length: usize) -> usize {
    kv_length(length) + COUNT_ONE.len()
}

/// Appends the fields after the header of a `RangeResponse` with one key-value; `write` appends the key-value.
pub(super) fn put_single_row(out: &mut Vec<u8>, length: usize, write: impl FnOnce(&mut Vec<u8>)) {
    put_kv_with(out, length, write);
    out.extend_from_slice(&COUNT_ONE);
}

/// Appends the last fields of a `RangeResponse`: `more` and `count`.
pub(super) fn put_range_end(out: &mut Vec<u8>, more: bool, count: i64) {
    if more {
        out.extend_from_slice(&[MORE, 1]);
    }
    if count != 0 {
        out.push(COUNT);
        put_varint(out, count as u64);
    }
}

/// A whole `RangeResponse`; `None` when a record has to be fetched.
pub(super) fn range_response(
    header: &ResponseHeader,
    rows: &RangeQueryResult,
    records: &Records<'_>,
) -> Option<Vec<u8>> {
    let mut out = Vec::with_capacity(64);
    let mut buffer = Vec::new();
    out.extend_from_slice(&EncodedResponseHeader::new(header));
    for row in &rows.rows {
        put_kv(&mut out, row_bytes(row, rows.projection, records, &mut buffer)?);
    }
    put_range_end(&mut out, rows.more, rows.count);
    Some(out)
}

/// The revisions of the stored records that a range's response needs; none if the key index alone has all its fields.
fn returned_revisions(rows: &RangeQueryResult) -> impl Iterator<Item = Revision> {
    let resolved = if rows.projection == ResponseFieldSelection::FromIndex {
        0
    } else {
        rows.rows.len()
    };
    rows.rows[..resolved].iter().map(|row| row.revision)
}

/// Upper bound on the encoded size of the key-values, counting only records that are already in memory.
pub(super) fn rows_length(rows: &RangeQueryResult, records: &Records<'_>) -> usize {
    let keys = rows.rows.iter().map(|row| row.key.as_ref().map_or(0, |key| key.len()));
    rows.rows.len() * ROW_OVERHEAD_BYTES + keys.sum::<usize>() + records.length(returned_revisions(rows))
}

/// Estimates the encoded size of a transaction's key-values and records, counting only records already in memory.
pub(super) fn txn_length(resolved: &TxnWithKeyValues, records: &Records<'_>) -> usize {
    let operations = resolved.operations.iter().map(|operation| match operation {
        TxnOpWithKeyValues::Range(rows) => rows_length(rows, records),
        TxnOpWithKeyValues::Put(outcome) => records.length(outcome.previous),
        TxnOpWithKeyValues::Delete(outcome) => records.length(outcome.previous.iter().copied()),
        TxnOpWithKeyValues::Txn(nested) => txn_length(nested, records),
        TxnOpWithKeyValues::Empty => 0,
    });
    operations.sum()
}

fn key_value(records: &Records<'_>, revision: Revision) -> Option<KeyValue> {
    bounded::decode::<KeyValue>(records.bytes(revision)?).ok()
}

/// The response to a put; `None` if the previous value has to be fetched first.
pub(super) fn put_response(
    outcome: &PutOutcome,
    header: Option<ResponseHeader>,
    records: &Records<'_>,
) -> Option<PutResponse> {
    let prev_kv = match outcome.previous {
        Some(revision) => Some(key_value(records, revision)?),
        None => None,
    };
    Some(PutResponse { header, prev_kv })
}

/// The response to a deletion; `None` if a previous value has to be fetched first.
pub(super) fn delete_response(
    outcome: &DeleteOutcome,
    header: Option<ResponseHeader>,
    records: &Records<'_>,
) -> Option<DeleteRangeResponse> {
    let prev_kvs = outcome
        .previous
        .iter()
        .map(|revision| key_value(records, *revision))
        .collect::<Option<Vec<_>>>()?;
    Some(DeleteRangeResponse {
        header,
        deleted: outcome.deleted,
        prev_kvs,
    })
}

/// The key-values of a range as a `RangeResponse`.
fn range_message(
    header: Option<ResponseHeader>,
    rows: &RangeQueryResult,
    records: &Records<'_>,
) -> Option<RangeResponse> {
    let mut buffer = Vec::new();
    let mut kvs = Vec::with_capacity(rows.rows.len());
    for row in &rows.rows {
        kvs.push(bounded::decode::<KeyValue>(row_bytes(row, rows.projection, records, &mut buffer)?).ok()?);
    }
    Some(RangeResponse {
        header,
        kvs,
        more: rows.more,
        count: rows.count,
    })
}

/// The outcome of an operation in a transaction, with the key-values of its ranges looked up. Only records remain to be
/// read.
pub(crate) enum TxnOpWithKeyValues {
    /// The key-values of a range.
    Range(RangeQueryResult),
    /// The outcome of a put.
    Put(PutOutcome),
    /// The outcome of a deletion.
    Delete(DeleteOutcome),
    /// A nested transaction.
    Txn(TxnWithKeyValues),
    /// A transaction operation that contains no request.
    Empty,
}

/// The outcome of a transaction, with the key-values of all its ranges looked up.
pub(crate) struct TxnWithKeyValues {
    revision: i64,
    succeeded: bool,
    operations: Vec<TxnOpWithKeyValues>,
}

/// Looks up the key-values of the ranges in a transaction's outcome, and collects the records that are not in memory.
pub(crate) struct TxnRangeResolver<'a, K> {
    /// The key index in which the ranges are looked up.
    pub keys: &'a K,
    /// The stored key versions that provide the values for ranges sorted by value.
    pub records: &'a Records<'a>,
    /// The revisions of key versions that are needed but not in `records`.
    pub missing: Vec<Revision>,
}

impl<K: KeyIndexReader> TxnRangeResolver<'_, K> {
    /// Looks up the key-values of a transaction's ranges. The result is incomplete if this adds any records to
    /// `self.missing`.
    pub(super) fn txn(&mut self, request: &TxnRequest, outcome: TxnOutcome) -> TxnWithKeyValues {
        let branch = if outcome.succeeded {
            &request.success
        } else {
            &request.failure
        };
        let operations = branch
            .iter()
            .zip(outcome.operations)
            .map(|(operation, outcome)| self.operation(operation, outcome));
        TxnWithKeyValues {
            revision: outcome.revision,
            succeeded: outcome.succeeded,
            operations: operations.collect(),
        }
    }

    fn operation(&mut self, request: &RequestOp, outcome: TxnOperationOutcome) -> TxnOpWithKeyValues {
        match (outcome, &request.request) {
            (TxnOperationOutcome::Range(outcome), Some(Request::RequestRange(request))) => {
                TxnOpWithKeyValues::Range(self.range(request, outcome))
            }
            (TxnOperationOutcome::Txn(outcome), Some(Request::RequestTxn(request))) => {
                TxnOpWithKeyValues::Txn(self.txn(request, *outcome))
            }
            (TxnOperationOutcome::Put(outcome), _) => {
                self.require(outcome.previous);
                TxnOpWithKeyValues::Put(outcome)
            }
            (TxnOperationOutcome::Delete(outcome), _) => {
                self.require(outcome.previous.iter().copied());
                TxnOpWithKeyValues::Delete(outcome)
            }
            _ => TxnOpWithKeyValues::Empty,
        }
    }

    fn range(&mut self, request: &RangeRequest, outcome: RangeOutcome) -> RangeQueryResult {
        let run = match outcome {
            RangeOutcome::Evaluated(run) => *run,
            RangeOutcome::Deferred { revision, at_main } => {
                let mut run = RangeEvaluator::resolved(request, revision, at_main);
                while !run.step(self.keys) {}
                run
            }
            RangeOutcome::Skipped => RangeEvaluator::resolved(request, 0, 0),
        };
        self.finish(run)
    }

    /// Sorts the key-values that a range scan has found and applies its limit.
    pub(super) fn finish(&mut self, run: RangeEvaluator) -> RangeQueryResult {
        if run.needs_values() {
            self.require(run.rows().iter().map(|row| row.revision));
        }
        let records = self.records;
        let values: Vec<&[u8]> = if run.needs_values() {
            run.rows().iter().map(|row| value_of(records, row.revision)).collect()
        } else {
            Vec::new()
        };
        let rows = run.finish(|at| values[at]);
        if rows.projection != ResponseFieldSelection::FromIndex {
            self.require(rows.rows.iter().map(|row| row.revision));
        }
        rows
    }

    fn require(&mut self, revisions: impl IntoIterator<Item = Revision>) {
        self.missing.extend(self.records.missing(revisions));
    }
}

fn value_of<'r>(records: &'r Records<'_>, revision: Revision) -> &'r [u8] {
    let fields = records.bytes(revision).and_then(KeyValueView::decode);
    fields.map_or(&[], |fields| fields.value)
}

/// The response to a transaction, with `header` at its top level; `None` if a record is missing.
pub(super) fn txn_response(
    resolved: &TxnWithKeyValues,
    header: Option<ResponseHeader>,
    records: &Records<'_>,
) -> Option<TxnResponse> {
    let operations = resolved.operations.iter().map(|operation| {
        let response = match operation {
            TxnOpWithKeyValues::Range(rows) => {
                Response::ResponseRange(range_message(inner_header(rows.revision), rows, records)?)
            }
            TxnOpWithKeyValues::Put(outcome) => {
                Response::ResponsePut(put_response(outcome, inner_header(outcome.revision), records)?)
            }
            TxnOpWithKeyValues::Delete(outcome) => {
                Response::ResponseDeleteRange(delete_response(outcome, inner_header(outcome.revision), records)?)
            }
            TxnOpWithKeyValues::Txn(nested) => {
                Response::ResponseTxn(txn_response(nested, inner_header(nested.revision), records)?)
            }
            TxnOpWithKeyValues::Empty => return Some(ResponseOp { response: None }),
        };
        Some(ResponseOp {
            response: Some(response),
        })
    });
    let responses = operations.collect::<Option<Vec<_>>>()?;
    Some(TxnResponse {
        header,
        succeeded: resolved.succeeded,
        responses,
    })
}

/// Fast path for a transaction whose branch is a single put without `prev_kv`, which is how Kubernetes writes.
pub(crate) struct SinglePutTxnResponse {
    header: EncodedResponseHeader,
    succeeded: &'static [u8],
    put: EncodedResponseHeader,
}

impl SinglePutTxnResponse {
    /// Builds the response if the transaction's branch is a single put without `prev_kv`; otherwise `None`.
    pub(super) fn of(outcome: &TxnOutcome, identity: Identity, raft_term: u64) -> Option<SinglePutTxnResponse> {
        let [
            TxnOperationOutcome::Put(PutOutcome {
                revision,
                previous: None,
            }),
        ] = outcome.operations[..]
        else {
            return None;
        };
        Some(SinglePutTxnResponse {
            header: EncodedResponseHeader::new(&identity.header(outcome.revision, raft_term)),
            succeeded: if outcome.succeeded { &[SUCCEEDED, 1] } else { &[] },
            put: EncodedResponseHeader::new(&inner_header(revision)?),
        })
    }

    /// Bytes that `encode` appends.
    pub(super) fn length(&self) -> usize {
        self.header.len() + self.succeeded.len() + 4 + self.put.len()
    }

    /// Appends the `TxnResponse`.
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        let put_length = self.put.len() as u8;
        out.extend_from_slice(&self.header);
        out.extend_from_slice(self.succeeded);
        out.extend_from_slice(&[RESPONSES, 2 + put_length, RESPONSE_PUT, put_length]);
        out.extend_from_slice(&self.put);
    }
}

/// The response to a read-only transaction; `None` if a record is missing.
pub(super) fn read_txn_response(
    header: ResponseHeader,
    succeeded: bool,
    ranges: &[RangeQueryResult],
    records: &Records<'_>,
) -> Option<TxnResponse> {
    let responses = ranges.iter().map(|rows| {
        let range = range_message(inner_header(rows.revision), rows, records)?;
        Some(ResponseOp {
            response: Some(Response::ResponseRange(range)),
        })
    });
    Some(TxnResponse {
        header: Some(header),
        succeeded,
        responses: responses.collect::<Option<Vec<_>>>()?,
    })
}

/// Encodes a protobuf message.
pub(super) fn encode(message: &impl Message) -> Bytes {
    message.encode_to_vec().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn single_put_txn_encoding_matches_prost() {
        let identity = Identity {
            cluster_id: u64::MAX,
            member_id: 300,
        };
        for (succeeded, revision) in [(true, 2), (false, 128), (true, i64::MAX)] {
            let put = |previous| TxnOperationOutcome::Put(PutOutcome { revision, previous });
            let of = |operations: Vec<_>| {
                SinglePutTxnResponse::of(
                    &TxnOutcome {
                        revision,
                        succeeded,
                        operations: operations.into(),
                    },
                    identity,
                    7,
                )
            };
            let response = Some(Response::ResponsePut(PutResponse {
                header: inner_header(revision),
                prev_kv: None,
            }));
            let expected = TxnResponse {
                header: Some(identity.header(revision, 7)),
                succeeded,
                responses: vec![ResponseOp { response }],
            };
            let ours = of(vec![put(None)]).unwrap();
            let mut bytes = Vec::new();
            ours.encode(&mut bytes);
            assert_eq!(
                (ours.length(), bytes),
                (expected.encoded_len(), expected.encode_to_vec())
            );
            assert!(of(vec![put(Some(Revision::new(1, 0)))]).is_none());
            assert!(of(vec![put(None), put(None)]).is_none());
        }
    }
}
