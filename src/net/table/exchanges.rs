//! Responses to plain HTTP requests, over HTTP/1.1 and HTTP/2.

use super::Net;
use crate::grpc::CallId;
use crate::http::{self, http1::ResponseError};
use crate::limits;
use crate::net::connection::Connection;
use crate::net::ids::{Call, Exchange, ParentRequest, RequestId};
use crate::net::plain::PlainRequests;
use crate::net::protocol::{Answer, Http1, Protocol};
use crate::reactor::serve::Notify;
use bytes::Bytes;
use std::rc::Rc;

/// The connection of a request that is not answered yet.
enum Answering<'a> {
    /// Over HTTP/1.1.
    Single(&'a mut Http1),
    /// Over HTTP/2, one among others.
    Stream(&'a mut PlainRequests, &'a mut http::Connection, CallId),
}

impl Net {
    /// Sends a whole answer to a request.
    pub fn respond(
        &mut self,
        exchange: Exchange,
        status: u16,
        fields: &[(&str, &str)],
        body: &[u8],
    ) -> Result<(), ResponseError> {
        match self.answering(exchange)? {
            Answering::Stream(plain, http, id) => plain.respond(http, id, status, fields, body),
            Answering::Single(http1) => {
                http1.connection.respond(status, fields, body)?;
                http1.answer = Answer::None;
                Ok(())
            }
        }
    }

    /// Begins an answer whose body comes in parts.
    pub fn start_response(
        &mut self,
        exchange: Exchange,
        status: u16,
        fields: &[(&str, &str)],
    ) -> Result<(), ResponseError> {
        match self.answering(exchange)? {
            Answering::Stream(plain, http, id) => plain.start(http, id, status, fields),
            Answering::Single(http1) => {
                http1.connection.start_response(status, fields)?;
                http1.answer = Answer::Streaming;
                Ok(())
            }
        }
    }

    /// Sends a part of the body of an answer begun. Wait for [`Self::response_drained`] then.
    pub fn send_response_part(&mut self, exchange: Exchange, part: &[u8]) -> Result<(), ResponseError> {
        match self.answering(exchange)? {
            Answering::Stream(plain, http, id) => plain.send_part(http, id, part),
            Answering::Single(http1) => http1.connection.send_part(part),
        }
    }

    /// Makes one HTTP/1.1 chunk of the next parts, which must have `length` bytes in all. HTTP/2 has no chunks.
    pub fn begin_response_chunk(&mut self, exchange: Exchange, length: usize) -> Result<(), ResponseError> {
        match self.answering(exchange)? {
            Answering::Stream(..) => Ok(()),
            Answering::Single(http1) => http1.connection.begin_chunk(length),
        }
    }

    /// Speaks another protocol on a connection of HTTP/1.1 from the answer to this request on: its bytes go as parts of
    /// the answer. What is returned wakes when [`Self::take_received`] has something to tell.
    pub fn switch_protocols(
        &mut self,
        exchange: Exchange,
        fields: &[(&str, &str)],
    ) -> Result<Rc<Notify>, ResponseError> {
        let Answering::Single(http1) = self.answering(exchange)? else {
            return Err(ResponseError::Begun);
        };
        http1.connection.switch_protocols(fields)?;
        http1.answer = Answer::Streaming;
        Ok(http1.heard.insert(Rc::new(Notify::new())).clone())
    }

    /// What came of the other protocol; an error when the peer is gone. `unfinished` bytes of what came before are held
    /// until more comes, and count as those of a request.
    pub fn take_received(&mut self, exchange: Exchange, unfinished: usize) -> Result<Bytes, ResponseError> {
        match self.answering(exchange)? {
            Answering::Single(http1) => {
                http1.unfinished = unfinished;
                Ok(http1.connection.take_received())
            }
            Answering::Stream(..) => Err(ResponseError::NotStreaming),
        }
    }

    /// Ends an answer that came in parts.
    pub fn finish_response(&mut self, exchange: Exchange) -> Result<(), ResponseError> {
        match self.answering(exchange)? {
            Answering::Stream(plain, http, id) => plain.finish(http, id),
            Answering::Single(http1) => {
                http1.connection.finish_response()?;
                http1.answer = Answer::None;
                Ok(())
            }
        }
    }

    /// Gives up an answer that was begun: the peer sees that it is cut.
    pub fn abort_response(&mut self, exchange: Exchange) {
        match self.answering(exchange) {
            Ok(Answering::Stream(plain, http, id)) => plain.abort(http, id),
            Ok(Answering::Single(http1)) => {
                http1.connection.abort();
                http1.answer = Answer::None;
            }
            Err(_) => {}
        }
    }

    /// What wakes when a peer has taken more of an answer in parts, if enough of it waits to be sent.
    pub fn response_drained(&mut self, exchange: Exchange) -> Option<Rc<Notify>> {
        let slot = self.find(exchange.connection)?;
        let connection = &mut self.connections[slot];
        let has_room = match (&mut connection.protocol, exchange.request) {
            (Protocol::Grpc(grpc), RequestId::Stream(id)) => !grpc.http().is_open(id) || grpc.capacity(id) > 0,
            _ => connection.held().responses < limits::HTTP_OUTPUT_BYTES,
        };
        if has_room {
            return None;
        }
        let drained = Rc::new(Notify::new());
        connection.drained.push(drained.clone());
        Some(drained)
    }

    /// Whether somebody still waits for what is done on their behalf. Who has ended their side of a connection of
    /// HTTP/1.1 is taken for gone, as by Go's server, though what is ready soon still gets there.
    pub(in crate::net) fn is_awaited(&self, behalf: &ParentRequest) -> bool {
        let exchange = match behalf {
            ParentRequest::Call(call, _) => return self.is_open(*call),
            ParentRequest::Exchange(exchange) => *exchange,
        };
        let Some(slot) = self.find(exchange.connection) else {
            return false;
        };
        let connection = &self.connections[slot];
        match (&connection.protocol, exchange.request) {
            (Protocol::Http1(http1), RequestId::Number(number)) => {
                http1.number == number && http1.answer != Answer::None && !http1.input_ended
            }
            (_, RequestId::Stream(id)) => connection.plain.has(id).is_ok(),
            _ => false,
        }
    }

    /// Whether a call is over, or is a local one that nobody waits for and that the next tick will cancel.
    pub fn is_abandoned(&self, call: Call) -> bool {
        !self.is_open(call) || self.local(call).is_some_and(|local| !self.is_awaited(&local.behalf))
    }

    /// Where a request that is not answered yet is to be answered.
    fn answering(&mut self, exchange: Exchange) -> Result<Answering<'_>, ResponseError> {
        let slot = self.find(exchange.connection).ok_or(ResponseError::NoRequest)?;
        self.mark(slot);
        let Connection { protocol, plain, .. } = &mut self.connections[slot];
        match (protocol, exchange.request) {
            (Protocol::Http1(http1), RequestId::Number(number))
                if http1.number == number && http1.answer != Answer::None =>
            {
                Ok(Answering::Single(http1))
            }
            (Protocol::Grpc(grpc), RequestId::Stream(id)) => Ok(Answering::Stream(plain, grpc.http(), id)),
            _ => Err(ResponseError::NoRequest),
        }
    }
}
