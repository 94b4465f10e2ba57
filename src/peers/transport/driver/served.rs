//! The server side of a connection that a peer has opened.

use super::wait;
use crate::limits::transport::{CONNECTION_IO_TIMEOUT, SNAPSHOT_IO_TIMEOUT, SPARE_OUTPUT_BYTES_MAX};
use bytes::Bytes;
use ringd_grpc_server::Net;
use ringd_reactor::serve::SocketStream;
use ringd_rpc::http::http1::{Connection, Event, Request};
use std::cell::Cell;
use std::io;
use std::rc::Rc;
use std::time::Duration;

/// An incoming connection and its HTTP/1.1 state.
pub(crate) struct IncomingConnection {
    pub stream: SocketStream,
    pub connection: Connection,
    /// The buffer of the previous output, if it is small.
    spare: Vec<u8>,
    /// How long a read or write may make no progress.
    idle_timeout: Duration,
}

/// A response with a short body.
pub(crate) struct ShortHttpResponse {
    pub status: u16,
    pub fields: Vec<(&'static str, String)>,
    pub body: String,
}

impl ShortHttpResponse {
    pub(crate) fn empty(status: u16) -> ShortHttpResponse {
        let fields = Vec::new();
        let body = String::new();
        ShortHttpResponse { status, fields, body }
    }

    /// Plain text as Go's `http.Error` sends it.
    pub(crate) fn error(status: u16, text: &str) -> ShortHttpResponse {
        ShortHttpResponse {
            status,
            fields: vec![
                ("Content-Type", "text/plain; charset=utf-8".to_string()),
                ("X-Content-Type-Options", "nosniff".to_string()),
            ],
            body: format!("{text}\n"),
        }
    }

    pub(crate) fn with(mut self, name: &'static str, value: impl ToString) -> ShortHttpResponse {
        self.fields.push((name, value.to_string()));
        self
    }
}

impl IncomingConnection {
    pub(super) fn new(stream: SocketStream, connection: Connection) -> IncomingConnection {
        IncomingConnection {
            stream,
            connection,
            spare: Vec::new(),
            idle_timeout: CONNECTION_IO_TIMEOUT,
        }
    }

    /// The next HTTP event on the connection; `None` once it is closed.
    async fn event(&mut self) -> io::Result<Option<Event>> {
        loop {
            if let Some(event) = self.connection.next_event() {
                return Ok(Some(event));
            }
            self.flush().await?;
            if self.connection.is_closed() {
                return Ok(None);
            }
            let bytes = wait::receive(&self.stream, self.idle_timeout).await?;
            if bytes.is_empty() {
                return Ok(None);
            }
            self.connection.receive(&bytes, Net::clock());
        }
    }

    /// The next request; `None` once the connection is closed.
    pub(super) async fn request(&mut self) -> io::Result<Option<Request>> {
        while let Some(event) = self.event().await? {
            if let Event::Request(request) = event {
                return Ok(Some(request));
            }
        }
        Ok(None)
    }

    /// The next part of the request's body: `None` at its end.
    pub(crate) async fn body(&mut self) -> io::Result<Option<Bytes>> {
        match self.event().await? {
            Some(Event::Body(bytes)) => Ok(Some(bytes)),
            Some(Event::End) => Ok(None),
            _ => Err(io::ErrorKind::UnexpectedEof.into()),
        }
    }

    /// Sends the response. The rest of the request body is not read.
    pub(super) async fn respond(&mut self, response: ShortHttpResponse) -> io::Result<()> {
        let fields: Vec<_> = response
            .fields
            .iter()
            .map(|(name, value)| (*name, value.as_str()))
            .collect();
        // If the request body was malformed, the connection has already responded.
        let _ = self
            .connection
            .respond(response.status, &fields, response.body.as_bytes());
        self.flush().await
    }

    /// Starts a streaming response.
    pub(crate) async fn begin(&mut self, fields: &[(&str, &str)]) -> io::Result<()> {
        let begun = self.connection.start_response(200, fields);
        begun.map_err(io::Error::other)?;
        self.flush().await
    }

    /// Sends part of a streaming response.
    pub(crate) async fn send_part(&mut self, part: &[u8]) -> io::Result<()> {
        self.connection.send_part(part).map_err(io::Error::other)?;
        self.flush().await
    }

    /// Ends a streaming response.
    pub(crate) async fn end(&mut self) -> io::Result<()> {
        self.connection.finish_response().map_err(io::Error::other)?;
        self.flush().await
    }

    pub(crate) fn set_idle_timeout(&mut self, idle_timeout: Duration) {
        self.idle_timeout = idle_timeout;
    }

    async fn flush(&mut self) -> io::Result<()> {
        let spare = std::mem::take(&mut self.spare);
        let mut output = self.connection.take_output(spare, Net::clock());
        wait::send(&self.stream, &output, self.idle_timeout).await?;
        if output.capacity() <= SPARE_OUTPUT_BYTES_MAX {
            output.clear();
            self.spare = output;
        }
        Ok(())
    }
}

/// The database that follows a snapshot's message, as it arrives. Only received but unconsumed bytes are buffered.
pub struct SnapshotBody {
    served: Rc<Cell<Option<IncomingConnection>>>,
    first: Bytes,
    ended: bool,
    consumed: u64,
}

impl SnapshotBody {
    pub(super) fn new(
        mut served: IncomingConnection,
        first: Bytes,
    ) -> (SnapshotBody, Rc<Cell<Option<IncomingConnection>>>) {
        served.idle_timeout = SNAPSHOT_IO_TIMEOUT;
        let served = Rc::new(Cell::new(Some(served)));
        let body = SnapshotBody {
            served: served.clone(),
            first,
            ended: false,
            consumed: 0,
        };
        (body, served)
    }

    /// Bytes of the snapshot body consumed so far.
    pub fn consumed(&self) -> u64 {
        self.consumed
    }

    /// The next part of the snapshot body; `None` at its end. Fails if the sender disconnects or times out.
    pub async fn next_part(&mut self) -> io::Result<Option<Bytes>> {
        if !self.first.is_empty() {
            let first = std::mem::take(&mut self.first);
            self.consumed += first.len() as u64;
            return Ok(Some(first));
        }
        if self.ended {
            return Ok(None);
        }
        let gone = || io::Error::from(io::ErrorKind::UnexpectedEof);
        let mut served = self.served.take().ok_or_else(gone)?;
        let part = served.body().await;
        self.served.set(Some(served));
        match &part {
            Ok(Some(bytes)) => self.consumed += bytes.len() as u64,
            _ => self.ended = true,
        }
        part
    }
}
