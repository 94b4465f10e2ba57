//! Responses to plain HTTP requests, over HTTP/1.1 and HTTP/2.

use super::Net;
use crate::connection::Connection;
use crate::ids::{Call, HttpExchangeId, OriginatingClientRequest, RequestId};
use crate::plain::NonGrpcHttp2Requests;
use crate::protocol::{ConnectionProtocol, Http1ResponseState, Http1State};
use bytes::Bytes;
use ringd_reactor::serve::Notify;
use ringd_rpc::grpc::CallId;
use ringd_rpc::http::{self, http1::ResponseError};
use ringd_rpc::limits::HTTP_OUTPUT_BYTES;
use std::rc::Rc;

/// The destination of the response to a pending request.
enum HttpResponseDestination<'a> {
    /// An HTTP/1.1 connection.
    Http1(&'a mut Http1State),
    /// A stream of an HTTP/2 connection.
    Stream(&'a mut NonGrpcHttp2Requests, &'a mut http::Connection, CallId),
}

impl Net {
    /// Sends a complete response.
    pub fn respond(
        &mut self,
        exchange: HttpExchangeId,
        status: u16,
        fields: &[(&str, &str)],
        body: &[u8],
    ) -> Result<(), ResponseError> {
        match self.response_target(exchange)? {
            HttpResponseDestination::Stream(plain, http, id) => plain.respond(http, id, status, fields, body),
            HttpResponseDestination::Http1(http1) => {
                http1.connection.respond(status, fields, body)?;
                http1.response = Http1ResponseState::None;
                Ok(())
            }
        }
    }

    /// Starts a response with a streamed body.
    pub fn start_response(
        &mut self,
        exchange: HttpExchangeId,
        status: u16,
        fields: &[(&str, &str)],
    ) -> Result<(), ResponseError> {
        match self.response_target(exchange)? {
            HttpResponseDestination::Stream(plain, http, id) => plain.start(http, id, status, fields),
            HttpResponseDestination::Http1(http1) => {
                http1.connection.start_response(status, fields)?;
                http1.response = Http1ResponseState::Streaming;
                Ok(())
            }
        }
    }

    /// Sends a part of a streamed body. For backpressure, wait for [`Self::response_drained`] afterwards.
    pub fn send_response_part(&mut self, exchange: HttpExchangeId, part: &[u8]) -> Result<(), ResponseError> {
        match self.response_target(exchange)? {
            HttpResponseDestination::Stream(plain, http, id) => plain.send_part(http, id, part),
            HttpResponseDestination::Http1(http1) => http1.connection.send_part(part),
        }
    }

    /// Sends the next body parts as one HTTP/1.1 chunk of `length` bytes. HTTP/2 has no chunks.
    pub fn begin_response_chunk(&mut self, exchange: HttpExchangeId, length: usize) -> Result<(), ResponseError> {
        match self.response_target(exchange)? {
            HttpResponseDestination::Stream(..) => Ok(()),
            HttpResponseDestination::Http1(http1) => http1.connection.begin_chunk(length),
        }
    }

    /// Upgrades an HTTP/1.1 connection to another protocol, whose bytes are then sent as parts of the response. The
    /// returned handle is notified when [`Self::take_received`] has data or an error.
    pub fn switch_protocols(
        &mut self,
        exchange: HttpExchangeId,
        fields: &[(&str, &str)],
    ) -> Result<Rc<Notify>, ResponseError> {
        let HttpResponseDestination::Http1(http1) = self.response_target(exchange)? else {
            return Err(ResponseError::Begun);
        };
        http1.connection.switch_protocols(fields)?;
        http1.response = Http1ResponseState::Streaming;
        Ok(http1.upgrade_input.insert(Rc::new(Notify::new())).clone())
    }

    /// Takes the bytes received after an upgrade; fails if the peer has disconnected. `unfinished` is the number of
    /// earlier bytes that the caller still buffers, which count as a partial request.
    pub fn take_received(&mut self, exchange: HttpExchangeId, unfinished: usize) -> Result<Bytes, ResponseError> {
        match self.response_target(exchange)? {
            HttpResponseDestination::Http1(http1) => {
                http1.unfinished = unfinished;
                Ok(http1.connection.take_received())
            }
            HttpResponseDestination::Stream(..) => Err(ResponseError::NotStreaming),
        }
    }

    /// The handle that is notified when [`Self::take_body`] has more; `None` if the body came with the request.
    pub fn body_readable(&mut self, exchange: HttpExchangeId) -> Option<Rc<Notify>> {
        match self.response_target(exchange).ok()? {
            HttpResponseDestination::Stream(plain, _, id) => plain.body_readable(id),
            HttpResponseDestination::Http1(_) => None,
        }
    }

    /// Takes the part of a request body that has arrived, and returns whether it is the last, as it is once the client
    /// has gone. `unfinished` is as for [`Self::take_received`].
    pub fn take_body(&mut self, exchange: HttpExchangeId, unfinished: usize) -> (Vec<u8>, bool) {
        let part = match self.response_target(exchange) {
            Ok(HttpResponseDestination::Stream(plain, http, id)) => plain.take_body(http, id, unfinished),
            _ => None,
        };
        part.unwrap_or((Vec::new(), true))
    }

    /// Ends a streamed response.
    pub fn finish_response(&mut self, exchange: HttpExchangeId) -> Result<(), ResponseError> {
        match self.response_target(exchange)? {
            HttpResponseDestination::Stream(plain, http, id) => plain.finish(http, id),
            HttpResponseDestination::Http1(http1) => {
                http1.connection.finish_response()?;
                http1.response = Http1ResponseState::None;
                Ok(())
            }
        }
    }

    /// Aborts a started response, so that the client sees it truncated.
    pub fn abort_response(&mut self, exchange: HttpExchangeId) {
        match self.response_target(exchange) {
            Ok(HttpResponseDestination::Stream(plain, http, id)) => plain.abort(http, id),
            Ok(HttpResponseDestination::Http1(http1)) => {
                http1.connection.abort();
                http1.response = Http1ResponseState::None;
            }
            Err(_) => {}
        }
    }

    /// If too much of a streamed response is unsent, returns a handle that is notified when the output has drained.
    pub fn response_drained(&mut self, exchange: HttpExchangeId) -> Option<Rc<Notify>> {
        let slot = self.find(exchange.connection)?;
        let connection = &mut self.connections[slot];
        let has_capacity = match (&mut connection.protocol, exchange.request) {
            (ConnectionProtocol::Grpc(grpc), RequestId::Stream(id)) => {
                let has_capacity = !grpc.http().is_open(id) || grpc.capacity(id) > 0;
                if !has_capacity {
                    // From now on the stream counts as stalled, even if its queue is empty.
                    grpc.http().notify_writable(id);
                }
                has_capacity
            }
            _ => connection.memory_usage().responses < HTTP_OUTPUT_BYTES,
        };
        if has_capacity {
            return None;
        }
        let drained = Rc::new(Notify::new());
        connection.drained.push(drained.clone());
        Some(drained)
    }

    /// Whether the client whose request caused an in-process call is still waiting. As in Go's server, an HTTP/1.1
    /// client that has half-closed counts as gone, although a response that is ready soon still reaches it.
    pub(crate) fn is_awaited(&self, parent: &OriginatingClientRequest) -> bool {
        let exchange = match parent {
            OriginatingClientRequest::Call(call, _) => return self.is_open(*call),
            OriginatingClientRequest::Exchange(exchange) => *exchange,
        };
        let Some(slot) = self.find(exchange.connection) else {
            return false;
        };
        let connection = &self.connections[slot];
        match (&connection.protocol, exchange.request) {
            (ConnectionProtocol::Http1(http1), RequestId::Number(number)) => {
                http1.number == number && http1.response != Http1ResponseState::None && !http1.input_ended
            }
            (_, RequestId::Stream(id)) => connection.plain.has(id).is_ok(),
            _ => false,
        }
    }

    /// Whether a call is closed, or is an in-process call whose client is gone and that the next timer tick cancels.
    pub fn is_abandoned(&self, call: Call) -> bool {
        !self.is_open(call) || self.local(call).is_some_and(|local| !self.is_awaited(&local.parent))
    }

    /// Looks up the destination for a pending request, and marks its connection dirty.
    fn response_target(&mut self, exchange: HttpExchangeId) -> Result<HttpResponseDestination<'_>, ResponseError> {
        let slot = self.find(exchange.connection).ok_or(ResponseError::NoRequest)?;
        self.mark(slot);
        let Connection { protocol, plain, .. } = &mut self.connections[slot];
        match (protocol, exchange.request) {
            (ConnectionProtocol::Http1(http1), RequestId::Number(number))
                if http1.number == number && http1.response != Http1ResponseState::None =>
            {
                Ok(HttpResponseDestination::Http1(http1))
            }
            (ConnectionProtocol::Grpc(grpc), RequestId::Stream(id)) => {
                Ok(HttpResponseDestination::Stream(plain, grpc.http(), id))
            }
            _ => Err(ResponseError::NoRequest),
        }
    }
}
