//! Sends a call's response to an HTTP client as JSON. A short response is sent whole, a long one in parts under flow
//! control. Each message of a stream is one line, `{"result":…}`, sent immediately; a final error is another line.
//!
//! Over HTTP/1.1 each line is one chunk, because some clients parse each chunk by itself. A chunk begins with its
//! length, so a long message is buffered, within the memory budget of long reads. A message that does not fit there is
//! sent in several chunks.

use super::body::RequestMessages;
use super::{JSON, error_response, http_status, ok_response, status_json};
use crate::core::{CoreHandle, InProcessCall};
use crate::http::response::{AllowedOrigin, Response, respond, start};
use crate::limits::{API_MEMORY_POLL, API_PART_BYTES};
use crate::read::memory::{MemoryReserveResult, ReadMemoryReservation};
use bytes::Bytes;
use ringd_grpc_server::{HttpExchangeId, InProcessResponsePart};
use ringd_proto::json::ProtoToJsonWriter;
use ringd_proto::schema::Schema;
use ringd_reactor::serve;
use ringd_rpc::grpc::{Code, Status};
use ringd_rpc::http::http1::ResponseError;
use ringd_rpc::limits::HTTP_STALL_SECONDS;
use std::time::{Duration, Instant};

/// How long a streamed message waits for memory to be sent as one HTTP/1.1 chunk. After that it is sent in several.
const JSON_BUFFER_WAIT: Duration = Duration::from_secs(5);

/// The JSON around each message of a stream.
pub(super) const LINE_START: &str = "{\"result\":";
const LINE_END: &str = "}\n";

/// Why a response did not complete.
pub(super) enum StreamError {
    /// The call failed with this status.
    Failed(Status),
    /// The client has gone, or a message broke off after part of it was sent.
    Aborted,
}

impl From<Status> for StreamError {
    fn from(status: Status) -> StreamError {
        StreamError::Failed(status)
    }
}

impl From<ResponseError> for StreamError {
    fn from(_: ResponseError) -> StreamError {
        StreamError::Aborted
    }
}

/// A destination for messages converted to JSON.
pub(super) trait JsonSink {
    /// The buffer of JSON text that has not been sent yet.
    fn out(&mut self) -> &mut String;

    /// Sends the buffered JSON text, and waits until the client has read enough of it.
    async fn send_part(&mut self) -> Result<(), StreamError>;

    /// Converts the next response message of `call` to JSON and writes it. The message is `left` bytes long.
    async fn write(
        &mut self,
        call: &mut InProcessCall,
        schema: &'static Schema,
        mut left: usize,
    ) -> Result<(), StreamError> {
        let mut writer = ProtoToJsonWriter::new(schema, self.out());
        let mut is_partly_sent = false;
        while left > 0 {
            let part = match next_part(call).await {
                Ok(part) => part,
                Err(status) => {
                    self.out().clear();
                    return Err(if is_partly_sent {
                        StreamError::Aborted
                    } else {
                        status.into()
                    });
                }
            };
            left = left.saturating_sub(part.len());
            // While waiting for the client, this response part counts against the memory budget as if still queued.
            let _held = call.reserve_taken(part.len());
            for piece in part.chunks(API_PART_BYTES) {
                writer.feed(piece, self.out());
                if self.out().len() >= API_PART_BYTES {
                    self.send_part().await?;
                    is_partly_sent = true;
                }
            }
        }
        if writer.end(self.out()) {
            Ok(())
        } else {
            Err(StreamError::Aborted)
        }
    }
}

/// An HTTP response in progress.
pub(super) struct HttpResponseWriter {
    core: CoreHandle,
    exchange: HttpExchangeId,
    allowed_origin: AllowedOrigin,
    is_stream: bool,
    /// JSON text that has not been sent yet.
    out: String,
    has_started: bool,
}

impl HttpResponseWriter {
    pub(super) fn new(
        core: CoreHandle,
        exchange: HttpExchangeId,
        allowed_origin: AllowedOrigin,
        is_stream: bool,
    ) -> HttpResponseWriter {
        HttpResponseWriter {
            core,
            exchange,
            allowed_origin,
            is_stream,
            out: String::new(),
            has_started: false,
        }
    }

    /// Sends the request messages to the gRPC call and forwards its responses to the HTTP client. The rest of a unary
    /// response is left for `end`.
    pub(super) async fn forward(
        &mut self,
        mut call: InProcessCall,
        mut messages: RequestMessages,
        schema: &'static Schema,
    ) -> Result<(), StreamError> {
        let mut is_sending = self.is_stream;
        loop {
            // Alternate sending and receiving: a call accepts no more requests while its responses are unread.
            messages.send(&self.core, |message| call.try_send(message, !self.is_stream))?;
            if messages.is_finished() && std::mem::take(&mut is_sending) {
                call.half_close();
            }
            let Some(event) = call.try_next() else {
                serve::either(call.changed(), messages.readable()).await;
                continue;
            };
            match event {
                InProcessResponsePart::Message(length) if self.is_stream => {
                    self.send_line(&mut call, schema, length).await?
                }
                InProcessResponsePart::Message(length) => self.write(&mut call, schema, length).await?,
                InProcessResponsePart::Part(_) => return Err(truncated().into()),
                InProcessResponsePart::End(status) if status == Status::OK => return Ok(()),
                InProcessResponsePart::End(status) => return Err(status.into()),
            }
        }
    }

    /// Sends a message of a gRPC stream as one line of JSON.
    async fn send_line(
        &mut self,
        call: &mut InProcessCall,
        schema: &'static Schema,
        length: usize,
    ) -> Result<(), StreamError> {
        let mut grant = self.core.settings(|settings| settings.memory.reads.grant());
        let is_long = length > API_PART_BYTES;
        if is_long && !(self.exchange.is_http1() && reserve(&mut grant, length).await) {
            self.out.push_str(LINE_START);
            self.write(call, schema, length).await?;
            self.out.push_str(LINE_END);
            return self.send_part().await;
        }
        let message = whole_message(call, length).await?;
        if !is_long {
            return write_line(schema, &message, LINE_END, async |text| self.send(text).await).await;
        }
        let total = line_length(schema, &message, LINE_END).await?;
        self.begin()?;
        self.core
            .with_net(|net| net.begin_response_chunk(self.exchange, total))?;
        // From here on only the connection can fail, so the HTTP chunk cannot be left incomplete.
        write_line(schema, &message, LINE_END, async |text| {
            send_buffered(&self.core, self.exchange, text, &mut grant).await
        })
        .await
    }

    fn begin(&mut self) -> Result<(), ResponseError> {
        if std::mem::replace(&mut self.has_started, true) {
            return Ok(());
        }
        let response = ok_response(String::new());
        self.core
            .with_net(|net| start(net, self.exchange, &self.allowed_origin, &response))
    }

    async fn send(&mut self, text: &str) -> Result<(), StreamError> {
        self.begin()?;
        self.core
            .with_net(|net| net.send_response_part(self.exchange, text.as_bytes()))?;
        drained(&self.core, self.exchange).await;
        Ok(())
    }

    /// Sends the rest of the response, or the error.
    pub(super) fn end(self, result: Result<(), StreamError>) {
        let exchange = self.exchange;
        let is_stream = self.is_stream;
        let (last, is_whole) = match result {
            Ok(()) if is_stream => (Response::empty(200), true),
            Ok(()) => (ok_response(self.out), true),
            Err(StreamError::Failed(status)) if is_stream => {
                let line = format!("{{\"error\":{}}}\n", status_json(&status));
                (Response::new(http_status(status.code), JSON, line), true)
            }
            Err(StreamError::Failed(status)) => (error_response(&status), false),
            Err(StreamError::Aborted) => return self.core.with_net(|net| net.abort_response(exchange)),
        };
        self.core.with_net(|net| match self.has_started {
            false => respond(net, exchange, &self.allowed_origin, &last),
            true if is_whole => {
                // Sending fails only if the client has disconnected.
                let _ = net.send_response_part(exchange, last.body.as_bytes());
                let _ = net.finish_response(exchange);
            }
            true => net.abort_response(exchange),
        });
    }
}

impl JsonSink for HttpResponseWriter {
    fn out(&mut self) -> &mut String {
        &mut self.out
    }

    async fn send_part(&mut self) -> Result<(), StreamError> {
        let out = std::mem::take(&mut self.out);
        self.send(&out).await
    }
}

/// Sends a part of a message that `grant` buffers. Watches have no stall timeout, so this gives up on a stalled
/// client if such clients would otherwise keep the memory from reads.
pub(super) async fn send_buffered(
    core: &CoreHandle,
    exchange: HttpExchangeId,
    text: &str,
    grant: &mut ReadMemoryReservation,
) -> Result<(), StreamError> {
    core.with_net(|net| net.send_response_part(exchange, text.as_bytes()))?;
    let stall = Duration::from_secs(HTTP_STALL_SECONDS);
    let mut kept = None;
    while (serve::timeout(stall, drained(core, exchange)).await).is_none() {
        grant.end_overdraft();
        kept = kept.or_else(|| grant.keep_stalled());
        if kept.is_none() {
            tracing::warn!(
                "closed connection to a JSON client that is not reading: buffered messages exceed their share of \
                 --memory-budget"
            );
            return Err(StreamError::Aborted);
        }
    }
    Ok(())
}

/// Buffers the gRPC response message that is being received.
pub(super) async fn whole_message(call: &mut InProcessCall, length: usize) -> Result<Vec<u8>, Status> {
    let mut message = Vec::with_capacity(length);
    while message.len() < length {
        message.extend_from_slice(&next_part(call).await?);
    }
    Ok(message)
}

/// The number of bytes that [`write_line`] produces.
pub(super) async fn line_length(schema: &'static Schema, message: &[u8], end: &str) -> Result<usize, StreamError> {
    let mut total = 0;
    let count = async |text: &str| {
        total += text.len();
        serve::yield_now().await;
        Ok(())
    };
    write_line(schema, message, end, count).await?;
    Ok(total)
}

/// Passes a message's JSON line to `take`, in one piece unless the message is longer than `API_PART_BYTES`.
pub(super) async fn write_line(
    schema: &'static Schema,
    message: &[u8],
    end: &str,
    mut take: impl AsyncFnMut(&str) -> Result<(), StreamError>,
) -> Result<(), StreamError> {
    let mut text = String::from(LINE_START);
    let mut writer = ProtoToJsonWriter::new(schema, &mut text);
    for (number, piece) in message.chunks(API_PART_BYTES).enumerate() {
        if number > 0 {
            take(&text).await?;
            text.clear();
        }
        writer.feed(piece, &mut text);
    }
    if !writer.end(&mut text) {
        return Err(StreamError::Aborted);
    }
    text.push_str(end);
    take(&text).await
}

/// Waits a bounded time for memory to buffer a message. Returns whether it was reserved.
pub(super) async fn reserve(grant: &mut ReadMemoryReservation, bytes: usize) -> bool {
    let deadline = Instant::now() + JSON_BUFFER_WAIT;
    loop {
        match grant.grow(bytes) {
            MemoryReserveResult::Busy if Instant::now() < deadline => serve::sleep(API_MEMORY_POLL).await,
            grown => return grown == MemoryReserveResult::Granted,
        }
    }
}

/// The next part of the gRPC response message that is being received.
async fn next_part(call: &mut InProcessCall) -> Result<Bytes, Status> {
    match call.next().await {
        InProcessResponsePart::Part(part) => Ok(part),
        InProcessResponsePart::End(status) if status != Status::OK => Err(status),
        InProcessResponsePart::End(_) | InProcessResponsePart::Message(_) => Err(truncated()),
    }
}

/// Waits until the client has read enough of the response.
pub(super) async fn drained(core: &CoreHandle, exchange: HttpExchangeId) {
    while let Some(drained) = core.with_net(|net| net.response_drained(exchange)) {
        drained.notified().await;
    }
}

fn truncated() -> Status {
    Status::new(Code::Internal, "response was truncated")
}
