//! etcd's `request stats` line, which is logged for every unary call at debug level.

use crate::core::call::table::{CallState, address_text};
use crate::core::observers::request_prefix::request_text;
use crate::method::Method;
use bytes::Bytes;
use hashbrown::HashMap;
use prost::Message;
use ringd_grpc_server::Call;
use ringd_proto::depth::decode_txn;
use ringd_proto::etcdserverpb::RequestOp;
use ringd_rpc::grpc::Status;
use ringd_rpc::http::date::timestamp;
use ringd_state_machine::state::outcome::{ApplyResponse, Outcome};
use ringd_wire_format::protobuf::{Value, take_field};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The `request stats` values of a key-value call that are not in its [`CallState`].
struct KvCallStats {
    method: Method,
    /// `count` of a range, `deleted` of a delete, or `succeeded` of a transaction.
    result: i64,
    /// The number and size of the operations in a transaction's failure and success branch.
    branches: [(i64, i64); 2],
}

/// The values for the `request stats` log lines of one thread's open key-value calls.
pub(super) struct RequestStats {
    calls: HashMap<Call, KvCallStats>,
    max_txn_operations: usize,
}

impl RequestStats {
    pub(super) fn new(max_txn_operations: usize) -> RequestStats {
        RequestStats {
            calls: HashMap::new(),
            max_txn_operations,
        }
    }

    pub(super) fn received(&mut self, state: &CallState, message: &Bytes) {
        let measure = |operations: &Vec<RequestOp>| {
            let size: usize = operations.iter().map(Message::encoded_len).sum();
            (operations.len() as i64, size as i64)
        };
        let branches = match state.method {
            Method::Range | Method::Put | Method::DeleteRange => Default::default(),
            Method::Txn => decode_txn(message.clone(), self.max_txn_operations)
                .map_or(Default::default(), |txn| [&txn.failure, &txn.success].map(measure)),
            _ => return,
        };
        let figures = KvCallStats {
            method: state.method,
            result: 0,
            branches,
        };
        self.calls.insert(state.call, figures);
    }

    pub(super) fn applied(&mut self, call: Call, outcome: &Outcome) {
        match (self.calls.get_mut(&call), &outcome.result) {
            (Some(figures), Ok(ApplyResponse::Delete(delete))) => figures.result = delete.deleted,
            (Some(figures), Ok(ApplyResponse::Txn(txn))) => figures.result = txn.succeeded.into(),
            _ => {}
        }
    }

    pub(super) fn response_encoded(&mut self, call: Call, mut response: &[u8]) {
        let Some(figures) = self.calls.get_mut(&call) else {
            return;
        };
        // The field numbers of `RangeResponse.count` and `TxnResponse.succeeded`.
        let wanted = if figures.method == Method::Range { 4 } else { 2 };
        while let Some(field) = take_field(&mut response) {
            if let (number, Value::Number(value)) = field
                && number == wanted
            {
                figures.result = value as i64;
            }
        }
    }

    /// Logs a call's `request stats` line. `request` is the first bytes of its request, and the request's full length.
    pub(super) fn completed(
        &mut self,
        state: &CallState,
        request: Option<(&[u8], usize)>,
        took: Duration,
        result: Result<usize, &Status>,
    ) {
        if !state.method.is_unary() {
            return;
        }
        let size = state.request_length as i64;
        let sent = result.unwrap_or(0) as i64;
        let ((request_count, request_size), response_count, response_size) = match self.calls.remove(&state.call) {
            None => ((-1, -1), -1, -1),
            Some(figures) => match figures.method {
                Method::Put => ((1, size), 0, sent),
                Method::Txn if result.is_err() => ((0, 0), 0, 0),
                Method::Txn => (figures.branches[usize::from(figures.result != 0)], 0, sent),
                _ => ((0, size), figures.result, sent),
            },
        };
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let (service, name) = state.method.path();
        let content = request.map(|(start, length)| request_text(state.method, start, length));
        tracing::debug!(
            "start time" = timestamp(now.saturating_sub(took)),
            "time spent" = ?took,
            remote = address_text(state.address),
            "response type" = format!("/{service}/{name}"),
            "request count" = request_count,
            "request size" = request_size,
            "response count" = response_count,
            "response size" = response_size,
            "request content" = content.unwrap_or_default(),
            "request stats"
        );
    }
}
