//! HTTP/2 requests that are not gRPC calls. The handler sees them like HTTP/1.1 requests.

use bytes::Bytes;
use ringd_reactor::serve::Notify;
use ringd_rpc::grpc::CallId;
use ringd_rpc::http::http1::{Request, ResponseError};
use ringd_rpc::http::{Connection, ErrorCode, Event, HeaderField, SendError};
use std::collections::BTreeMap;
use std::rc::Rc;

/// The plain HTTP/2 (not gRPC) requests of one connection whose responses are not complete.
#[derive(Default)]
pub(super) struct NonGrpcHttp2Requests {
    open: BTreeMap<CallId, PendingHttpRequest>,
    /// The sum of the requests' `unfinished_bytes`. It is kept up to date because every read and every response of the
    /// connection needs it.
    unfinished_bytes: usize,
}

struct PendingHttpRequest {
    /// The request's method, target and headers, kept until its body is complete.
    request: Option<Request>,
    body: Vec<u8>,
    /// For HEAD the response has no body, even if the handler supplies one.
    is_head: bool,
    /// Set if the handler reads the body as it arrives.
    reader: Option<BodyReader>,
}

impl PendingHttpRequest {
    fn unfinished_bytes(&self) -> usize {
        self.body.len() + self.reader.as_ref().map_or(0, |reader| reader.unfinished)
    }
}

/// The handler's progress in a body that it reads as it arrives.
#[derive(Default)]
struct BodyReader {
    readable: Rc<Notify>,
    has_ended: bool,
    /// Bytes of an incomplete message that the handler buffers.
    unfinished: usize,
}

/// An event of a plain HTTP/2 (not gRPC) request, for the request handler.
pub(super) enum NonGrpcRequestEvent {
    /// A complete request, or the head of one whose body the handler reads itself.
    Request(CallId, Request, Vec<u8>),
    /// The stream was reset; no response can be sent.
    Gone(CallId),
}

impl NonGrpcHttp2Requests {
    /// Handles an HTTP/2 event of a request that is not a gRPC call.
    pub(super) fn on_event(
        &mut self,
        event: Event,
        http: &mut Connection,
        max_body: u64,
        streams_body: impl FnOnce(&Request) -> bool,
    ) -> Option<NonGrpcRequestEvent> {
        match event {
            Event::Request { stream, end } => {
                let request = Request::of_http2(http.request());
                let is_streamed = !end && request.get("content-length").is_none() && streams_body(&request);
                let pending = PendingHttpRequest {
                    is_head: request.method == "HEAD",
                    request: Some(request),
                    body: Vec::new(),
                    reader: is_streamed.then(BodyReader::default),
                };
                self.open.insert(stream, pending);
                (end || is_streamed).then(|| self.complete(stream)).flatten()
            }
            Event::Data { stream, data, end } => {
                let open = self.open.get_mut(&stream);
                if let Some(PendingHttpRequest {
                    body,
                    reader: Some(reader),
                    ..
                }) = open
                {
                    // The flow control window reopens only when the handler takes the bytes.
                    body.extend_from_slice(&data);
                    self.unfinished_bytes += data.len();
                    reader.has_ended = end;
                    reader.readable.notify();
                    return None;
                }
                if let Some(open) = &open {
                    // A body of unknown length may need one byte beyond the limit to be rejected.
                    let allowed = (max_body as usize).saturating_add(1);
                    http.set_missing(stream, allowed.saturating_sub(open.body.len() + data.len()));
                }
                http.release(stream, data.len());
                let open = open?;
                if (open.body.len() + data.len()) as u64 > max_body {
                    // An error only means that the stream is already closed.
                    let _ = self.respond(
                        http,
                        stream,
                        413,
                        &[],
                        b"413 Request Entity Too Large: request body too large\n",
                    );
                    return None;
                }
                open.body.extend_from_slice(&data);
                self.unfinished_bytes += data.len();
                end.then(|| self.complete(stream)).flatten()
            }
            Event::Trailers { stream } => {
                http.set_missing(stream, 0);
                if let Some(reader) = &mut self.find(stream)?.reader {
                    reader.has_ended = true;
                    reader.readable.notify();
                }
                self.complete(stream)
            }
            Event::Reset { stream, .. } => {
                let open = self.remove(stream)?;
                open.request.is_none().then_some(NonGrpcRequestEvent::Gone(stream))
            }
            Event::Writable { .. } => None,
        }
    }

    fn find(&mut self, id: CallId) -> Option<&mut PendingHttpRequest> {
        self.open.get_mut(&id)
    }

    /// The handle that is notified when more of the body arrives; `None` if the body came with the request.
    pub(super) fn body_readable(&mut self, id: CallId) -> Option<Rc<Notify>> {
        Some(self.find(id)?.reader.as_ref()?.readable.clone())
    }

    /// Takes the part of the body that has arrived, and returns whether it is the last.
    pub(super) fn take_body(
        &mut self,
        http: &mut Connection,
        id: CallId,
        unfinished: usize,
    ) -> Option<(Vec<u8>, bool)> {
        let open = self.open.get_mut(&id)?;
        let reader = open.reader.as_mut()?;
        self.unfinished_bytes = self.unfinished_bytes - open.body.len() - reader.unfinished + unfinished;
        reader.unfinished = unfinished;
        http.release(id, open.body.len());
        Some((std::mem::take(&mut open.body), reader.has_ended))
    }

    fn complete(&mut self, id: CallId) -> Option<NonGrpcRequestEvent> {
        let open = self.open.get_mut(&id)?;
        let request = open.request.take()?;
        self.unfinished_bytes -= open.body.len();
        Some(NonGrpcRequestEvent::Request(
            id,
            request,
            std::mem::take(&mut open.body),
        ))
    }

    fn remove(&mut self, id: CallId) -> Option<PendingHttpRequest> {
        let open = self.open.remove(&id)?;
        self.unfinished_bytes -= open.unfinished_bytes();
        debug_assert!(!self.open.is_empty() || self.unfinished_bytes == 0);
        Some(open)
    }

    /// Total bytes of partially received bodies.
    pub(super) fn unfinished_bytes(&self) -> usize {
        self.unfinished_bytes
    }

    /// Sends a complete response.
    pub(super) fn respond(
        &mut self,
        http: &mut Connection,
        id: CallId,
        status: u16,
        fields: &[(&str, &str)],
        body: &[u8],
    ) -> Result<(), ResponseError> {
        let length = body.len().to_string();
        let fields = [fields, &[("content-length", length.as_str())]].concat();
        let is_head = self.remove(id).ok_or(ResponseError::NoRequest)?.is_head;
        let ends = body.is_empty() || is_head;
        begin(http, id, status, &fields, ends)?;
        match ends {
            true => Ok(()),
            false => sent(http.send_data(id, Bytes::copy_from_slice(body), true)),
        }
    }

    /// Starts a streamed response.
    pub(super) fn start(
        &self,
        http: &mut Connection,
        id: CallId,
        status: u16,
        fields: &[(&str, &str)],
    ) -> Result<(), ResponseError> {
        self.has(id)?;
        begin(http, id, status, fields, false)
    }

    /// Sends a part of a streamed response.
    pub(super) fn send_part(&self, http: &mut Connection, id: CallId, part: &[u8]) -> Result<(), ResponseError> {
        self.has(id)?;
        sent(http.send_data(id, Bytes::copy_from_slice(part), false))
    }

    /// Ends a streamed response.
    pub(super) fn finish(&mut self, http: &mut Connection, id: CallId) -> Result<(), ResponseError> {
        self.remove(id).ok_or(ResponseError::NoRequest)?;
        sent(http.send_data(id, Bytes::new(), true))
    }

    /// Aborts a response by resetting its stream.
    pub(super) fn abort(&mut self, http: &mut Connection, id: CallId) {
        if self.remove(id).is_some() {
            http.reset(id, ErrorCode::INTERNAL_ERROR);
        }
    }

    pub(super) fn has(&self, id: CallId) -> Result<(), ResponseError> {
        let is_open = self.open.contains_key(&id);
        is_open.then_some(()).ok_or(ResponseError::NoRequest)
    }
}

fn sent(result: Result<(), SendError>) -> Result<(), ResponseError> {
    result.map_err(|_| ResponseError::NoRequest)
}

fn begin(
    http: &mut Connection,
    id: CallId,
    status: u16,
    fields: &[(&str, &str)],
    end: bool,
) -> Result<(), ResponseError> {
    // HTTP/2 requires lower-case names and forbids connection-specific fields.
    let names: Vec<String> = fields.iter().map(|(name, _)| name.to_ascii_lowercase()).collect();
    let named = names.iter().zip(fields).filter(|(name, _)| *name != "connection");
    let fields: Vec<HeaderField<'_>> = named
        .map(|(name, (_, value))| HeaderField::new(name, value.as_bytes()))
        .collect();
    sent(http.respond(id, status, &fields, end))
}
