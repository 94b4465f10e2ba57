//! `RangeStream`: a range as a stream of messages, each of which is measured and then encoded under flow control.

use crate::core::keyed::KeyedRequest;
use crate::core::{CallParts, Caller, Context, KeyReadingRequest, PendingRead, TaskExit, TaskPriority};
use crate::encode;
use crate::error;
use crate::method::Method;
use crate::read::output::ResponsePartWriter;
use crate::read::sorted::{SortMemory, SortedRange};
use crate::read::walk::{EncodedRangeSize, measure};
use bytes::Bytes;
use ringd_grpc_server::Net;
use ringd_proto::depth::decode;
use ringd_proto::etcdserverpb::{RangeRequest, ResponseHeader};
use ringd_proto::wire::EncodedResponseHeader;
use ringd_rpc::grpc::Status;
use ringd_state_machine::state::range::RangeEvaluator;
use ringd_state_machine::state::validate;
use ringd_wire_format::varint::{put_varint, varint_length};

pub(crate) fn range_stream(
    parts: &mut CallParts<'_>,
    net: &mut Net,
    caller: Caller,
    message: Bytes,
) -> Result<(), Status> {
    let request: RangeRequest = decode(message.clone()).map_err(|error| error::stream_status(&error.into()))?;
    parts.admit_keyed(net, caller, KeyedRequest::Range(&request), message.len())?;
    validate::check_range_stream(&request).map_err(|error| error::status(&error))?;
    if !request.serializable && parts.reads.is_multi_voter() {
        parts.enqueue_read(net, PendingRead::RangeStream { caller, request });
        return Ok(());
    }
    range_stream_now(parts, caller, &request)
}

/// Serves a `RangeStream` from the published view.
pub(crate) fn range_stream_now(
    parts: &mut CallParts<'_>,
    caller: Caller,
    request: &RangeRequest,
) -> Result<(), Status> {
    let (view, run, pin) = loop {
        let view = parts.reads.index.pin().view().clone();
        let readable = parts.auth(caller).readable(&view, KeyReadingRequest::Range(request))?;
        let run = RangeEvaluator::new(request, readable).map_err(|error| error::status(&error))?;
        if let Some(pin) = parts.reads.pin_read(&view, run.at_main()) {
            break (view, run.restarted(), pin);
        }
    };
    let at_main = run.at_main();
    let header = parts.env.identity().header_of(&view);
    let chunk_bytes = parts.env.settings.requests.max_bytes / 2;
    parts.spawn_read(caller, pin, TaskPriority::Long, move |task| async move {
        send_stream(&task, &header, SortedRange::new(run), at_main, chunk_bytes).await
    });
    Ok(())
}

/// Sends the chunks of a `RangeStream`. Only the last has the header, `more` and `count`. The revision is not pinned
/// between chunks: a compaction that passes `at_main` then fails the stream, as in etcd.
async fn send_stream(
    cx: &Context,
    header: &ResponseHeader,
    mut range: SortedRange,
    at_main: i64,
    chunk_bytes: usize,
) -> Result<(), TaskExit> {
    let mut memory = SortMemory::new(cx);
    let mut rest_of_pass = None;
    loop {
        cx.unpin_revision();
        cx.wait_writable().await?;
        cx.pin_revision(at_main)?;
        let mut walk = match rest_of_pass.take() {
            Some(walk) => walk,
            None => Box::pin(range.next_pass(cx, &mut memory)).await?,
        };
        let EncodedRangeSize { rows, length, end } = measure(cx, &walk, chunk_bytes).await?;
        let mut first = Vec::new();
        let mut tail = Vec::new();
        if let Some((more, count)) = end.filter(|_| range.is_done()) {
            first.extend_from_slice(&EncodedResponseHeader::new(header));
            encode::put_range_end(&mut tail, more, count);
        }
        // Field 1 of a `RangeStreamResponse` is the `RangeResponse`.
        let response = first.len() + length + tail.len();
        let mut head = vec![0x0a];
        put_varint(&mut head, response as u64);
        head.extend_from_slice(&first);
        let length = 1 + varint_length(response as u64) + response;
        let mut output = ResponsePartWriter::begin(cx, length)?;
        cx.count_streamed(Method::RangeStream, length);
        output.put(&head).await?;
        output.put_rows(&mut walk, rows).await?;
        output.end(&tail).await?;
        if end.is_none() {
            rest_of_pass = Some(walk);
        } else if range.is_done() {
            return cx.finish();
        }
    }
}
