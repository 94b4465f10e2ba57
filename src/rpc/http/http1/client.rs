//! The client side of HTTP/1.1 as a state machine: parses response heads and bodies (RFC 9112).
//!
//! It is used for requests between members. Heads and bodies are bounded, and bodies are returned in parts. With no
//! limit on the body, a response may be endless.

use super::body::{Body, BodyError, BodyParseResult};
use crate::limits::{HTTP1_HEAD_BYTES, HTTP1_HEADERS};
use bytes::{Bytes, BytesMut};

/// The status and header fields of an HTTP/1.1 response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResponseHead {
    pub status: u16,
    /// Fields in the order of arrival, names in lower case.
    pub fields: Vec<(String, Vec<u8>)>,
    /// Whether the connection can be reused after this response.
    pub keeps_alive: bool,
}

impl ResponseHead {
    /// The first field called `name` (lower case), if it is text.
    pub fn get(&self, name: &str) -> Option<&str> {
        let (_, value) = self.fields.iter().find(|(found, _)| found == name)?;
        std::str::from_utf8(value).ok().map(str::trim)
    }
}

/// An event from the HTTP/1.1 response parser.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ResponseEvent {
    /// The status line and fields.
    Head(ResponseHead),
    /// A part of the body, never empty.
    Body(Bytes),
    /// The response is complete.
    End,
}

/// An error in a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ClientError {
    /// Not valid HTTP/1.1.
    #[error("malformed response: {0}")]
    Malformed(&'static str),
    /// The response's headers or body exceed their size limit.
    #[error("HTTP response headers or body exceed the size limit")]
    TooLarge,
    /// The peer closed the connection before the response was complete.
    #[error("connection closed before the response was complete")]
    Truncated,
}

/// Parses the consecutive responses on one connection.
#[derive(Debug)]
pub struct ResponseParser {
    input: BytesMut,
    ended: bool,
    state: ParserState,
    body_max: u64,
}

#[derive(Debug)]
enum ParserState {
    Head,
    Body(Body),
    /// The body extends to the end of the connection.
    UntilEof {
        taken: u64,
    },
}

impl ResponseParser {
    /// Creates a parser that accepts bodies of up to `body_max` bytes.
    pub fn new(body_max: u64) -> ResponseParser {
        ResponseParser {
            input: BytesMut::new(),
            ended: false,
            state: ParserState::Head,
            body_max,
        }
    }

    /// Buffers received bytes. An empty slice means EOF.
    pub fn receive(&mut self, bytes: &[u8]) {
        self.ended |= bytes.is_empty();
        self.input.extend_from_slice(bytes);
    }

    /// The buffer to which a caller may append received bytes itself, which saves the copy of [`Self::receive`].
    pub fn input(&mut self) -> &mut BytesMut {
        &mut self.input
    }

    /// Returns the next event, or `None` if more input is needed.
    pub fn next_event(&mut self) -> Result<Option<ResponseEvent>, ClientError> {
        match &mut self.state {
            ParserState::Head => self.head(),
            ParserState::Body(body) => match body.next(&mut self.input, self.body_max) {
                Ok(BodyParseResult::Data(data)) => Ok(Some(ResponseEvent::Body(data))),
                Ok(BodyParseResult::More) => self.want(),
                Ok(BodyParseResult::End) => {
                    self.state = ParserState::Head;
                    Ok(Some(ResponseEvent::End))
                }
                Err(BodyError::TooLarge) => Err(ClientError::TooLarge),
                Err(BodyError::Malformed(reason)) => Err(ClientError::Malformed(reason)),
            },
            ParserState::UntilEof { taken } if !self.input.is_empty() => {
                *taken += self.input.len() as u64;
                if *taken > self.body_max {
                    return Err(ClientError::TooLarge);
                }
                Ok(Some(ResponseEvent::Body(self.input.split().freeze())))
            }
            ParserState::UntilEof { .. } if self.ended => {
                self.state = ParserState::Head;
                Ok(Some(ResponseEvent::End))
            }
            ParserState::UntilEof { .. } => Ok(None),
        }
    }

    fn want(&self) -> Result<Option<ResponseEvent>, ClientError> {
        if self.ended {
            Err(ClientError::Truncated)
        } else {
            Ok(None)
        }
    }

    fn head(&mut self) -> Result<Option<ResponseEvent>, ClientError> {
        loop {
            let mut fields = [httparse::EMPTY_HEADER; HTTP1_HEADERS];
            let mut parsed = httparse::Response::new(&mut fields);
            let length = match parsed.parse(&self.input) {
                Ok(httparse::Status::Complete(length)) => length,
                Ok(httparse::Status::Partial) if self.input.len() > HTTP1_HEAD_BYTES => {
                    return Err(ClientError::TooLarge);
                }
                Ok(httparse::Status::Partial) => return self.want(),
                Err(httparse::Error::TooManyHeaders) => return Err(ClientError::TooLarge),
                Err(_) => return Err(ClientError::Malformed("invalid status line or headers")),
            };
            let status = parsed.code.unwrap_or(0);
            let minor = parsed.version.unwrap_or(0);
            let fields = parsed.headers.iter();
            let fields = fields.map(|field| (field.name.to_ascii_lowercase(), field.value.to_vec()));
            let mut head = ResponseHead {
                status,
                fields: fields.collect(),
                keeps_alive: false,
            };
            let _ = self.input.split_to(length);
            // Skip informational (1xx) responses.
            if (100..200).contains(&status) {
                continue;
            }
            self.state = self.body_of(&head)?;
            let connection_header = head.get("connection").unwrap_or_default();
            head.keeps_alive = minor > 0
                && !matches!(self.state, ParserState::UntilEof { .. })
                && !connection_header
                    .split(',')
                    .any(|token| token.trim().eq_ignore_ascii_case("close"));
            return Ok(Some(ResponseEvent::Head(head)));
        }
    }

    /// Determines how a response's body is delimited (RFC 9112 §6.3).
    fn body_of(&self, head: &ResponseHead) -> Result<ParserState, ClientError> {
        if matches!(head.status, 204 | 304) {
            return Ok(ParserState::Body(Body::sized(0)));
        }
        if let Some(encoding) = head.get("transfer-encoding") {
            if !encoding.eq_ignore_ascii_case("chunked") {
                return Err(ClientError::Malformed("unknown transfer encoding"));
            }
            return Ok(ParserState::Body(Body::chunked()));
        }
        let Some(length) = head.get("content-length") else {
            return Ok(ParserState::UntilEof { taken: 0 });
        };
        let digits = Some(length).filter(|length| length.bytes().all(|byte| byte.is_ascii_digit()));
        let length = digits.and_then(|digits| digits.parse().ok());
        let length = length.ok_or(ClientError::Malformed("malformed Content-Length"))?;
        if length > self.body_max {
            return Err(ClientError::TooLarge);
        }
        Ok(ParserState::Body(Body::sized(length)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(bytes: &[u8], step: usize, body_max: u64) -> Result<Vec<ResponseEvent>, ClientError> {
        let mut responses = ResponseParser::new(body_max);
        let mut events = Vec::new();
        for piece in bytes.chunks(step).chain([&[][..]]) {
            responses.receive(piece);
            loop {
                let event = match responses.next_event() {
                    Ok(Some(event)) => event,
                    Ok(None) => break,
                    // A connection may close between two responses.
                    Err(ClientError::Truncated) if events.last() == Some(&ResponseEvent::End) => break,
                    Err(error) => return Err(error),
                };
                match (events.last_mut(), event) {
                    (Some(ResponseEvent::Body(whole)), ResponseEvent::Body(part)) => {
                        *whole = [&whole[..], &part].concat().into();
                    }
                    (_, event) => events.push(event),
                }
            }
        }
        Ok(events)
    }

    /// The status, body and keep-alive flag of each response.
    fn summary(bytes: &str, body_max: u64) -> Vec<(u16, String, bool)> {
        let mut all = Vec::new();
        let once = read(bytes.as_bytes(), bytes.len(), body_max);
        assert_eq!(read(bytes.as_bytes(), 1, body_max), once, "in single bytes");
        for event in once.unwrap_or_default() {
            match event {
                ResponseEvent::Head(head) => all.push((head.status, String::new(), head.keeps_alive)),
                ResponseEvent::Body(part) => all.last_mut().unwrap().1 += std::str::from_utf8(&part).unwrap(),
                ResponseEvent::End => {}
            }
        }
        all
    }

    #[test]
    fn bodies_of_each_kind() {
        let sized = "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok";
        let chunked = "HTTP/1.1 412 No\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n1\r\nd\r\n0\r\n\r\n";
        let none = "HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 204 No Content\r\nConnection: close\r\n\r\n";
        let until = "HTTP/1.0 200 OK\r\n\r\nall of it";
        assert_eq!(summary(sized, 9), [(200, "ok".to_string(), true)]);
        let two = summary(&(sized.to_string() + chunked), 9);
        assert_eq!(two[1], (412, "abcd".to_string(), true));
        assert_eq!(summary(none, 9), [(204, String::new(), false)]);
        assert_eq!(summary(until, 9), [(200, "all of it".to_string(), false)]);
    }

    #[test]
    fn invalid_responses_return_specific_errors() {
        let cases = [
            (
                "SSH-2.0-x\r\n",
                ClientError::Malformed("invalid status line or headers"),
            ),
            ("HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\nok", ClientError::TooLarge),
            ("HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nok", ClientError::Truncated),
            ("HTTP/1.1 200 OK\r\n\r\n0123456789", ClientError::TooLarge),
            (
                "HTTP/1.1 200 OK\r\nContent-Length: -1\r\n\r\n",
                ClientError::Malformed("malformed Content-Length"),
            ),
            (
                "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\nx\r\n",
                ClientError::Malformed("malformed chunk size"),
            ),
            ("HTTP/1.1 2", ClientError::Truncated),
        ];
        for (bytes, error) in cases {
            assert_eq!(read(bytes.as_bytes(), 1, 9), Err(error), "{bytes:?}");
        }
        let long = format!("HTTP/1.1 200 OK\r\nX: {}", "x".repeat(2 * HTTP1_HEAD_BYTES));
        assert_eq!(read(long.as_bytes(), 999, 9), Err(ClientError::TooLarge));
    }
}
