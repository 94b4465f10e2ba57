//! The interface between client connections and the services that respond to their requests.

use super::ids::{Call, ClientInfo, ConnectionKey, HttpExchangeId};
use super::table::Net;
use bytes::Bytes;
use ringd_reactor::serve::SocketStream;
use ringd_rpc::grpc::{Request, Status};
use ringd_rpc::http::http1;
use std::net::Shutdown;
use std::time::Duration;

/// Handles the requests of one serve core. Every method is called on that thread and must not block. Responses are
/// sent through the [`Net`] argument, immediately or from any later method call, until the gRPC call is finished or
/// [`cancelled`](Self::cancelled).
pub trait RequestHandler: 'static {
    /// The data that the handler keeps from a call's path and metadata.
    type Head;

    /// Extracts the data that the handler keeps from the headers of a new call. The headers are dropped afterwards.
    fn head(&mut self, request: &Request<'_>, peer: &ClientInfo) -> Self::Head;

    /// Copies into `head` the per-call data that a nested in-process call inherits from the open call `parent`.
    fn inherit(&self, head: &mut Self::Head, parent: Call, tag: u64) {
        let _ = (head, parent, tag);
    }

    /// A call started. The returned tag, typically a key into the handler's own table, is passed with every later event
    /// of the call. With a `timeout` the call is cancelled automatically, at most `limits::NET_TICK` late.
    fn started(&mut self, net: &mut Net, call: Call, head: Self::Head, timeout: Option<Duration>) -> u64;

    /// A request message arrived. With `last` the client has also half-closed, and `half_closed` is not called. The
    /// bytes may point into a shared socket receive buffer: copy them to keep them for long.
    fn message(&mut self, net: &mut Net, call: Call, tag: u64, message: Bytes, last: bool);

    /// The client has finished sending.
    fn half_closed(&mut self, net: &mut Net, call: Call, tag: u64);

    /// The client has finished sending in the middle of a message.
    fn truncated(&mut self, net: &mut Net, call: Call, tag: u64) {
        // A call that is already closed needs no status.
        let _ = net.finish(call, &Status::truncated_stream());
        self.cancelled(net, call, tag);
    }

    /// The call was closed without being finished. Nothing more can be sent; drop its state.
    fn cancelled(&mut self, net: &mut Net, call: Call, tag: u64);

    /// The call has send capacity again, as requested by [`Net::notify_writable`].
    fn writable(&mut self, net: &mut Net, call: Call, tag: u64);

    /// A plain HTTP request arrived, with a body of at most `ConnectionOptions::max_body` bytes. Respond through
    /// [`Net`].
    fn http_request(&mut self, net: &mut Net, exchange: HttpExchangeId, request: http1::Request, body: Vec<u8>) {
        let _ = (request, body);
        let fields = [("Content-Type", "text/plain; charset=utf-8")];
        // If the peer has disconnected, `http_gone` reports that.
        let _ = net.respond(exchange, 404, &fields, b"404 page not found\n");
    }

    /// Whether an HTTP/2 request of unknown length is passed to `http_request` before its body, which the handler then
    /// reads through [`Net::take_body`].
    fn streams_body(&self, request: &http1::Request) -> bool {
        let _ = request;
        false
    }

    /// Whether the handler wants to own the connection for this HTTP/1.1 request. If so, `take_over` receives it.
    fn takes_over(&self, listener: usize, request: &http1::Request) -> bool {
        let _ = (listener, request);
        false
    }

    /// Takes ownership of a connection whose request headers were just read. The body and later requests are unread.
    /// `Connections::take_back` serves the later ones.
    fn take_over(
        &mut self,
        listener: usize,
        stream: SocketStream,
        connection: http1::Connection,
        request: http1::Request,
    ) {
        let _ = (listener, connection, request);
        stream.shutdown(Shutdown::Both);
    }

    /// How long a listener's HTTP/1.1 connections may be idle between requests; `None` for any time.
    fn idle_timeout(&self, listener: usize) -> Option<Duration> {
        let _ = listener;
        None
    }

    /// Whether large requests must wait, because the handler lacks space once `arriving` more bytes have reached it.
    fn defers_uploads(&self, arriving: usize, now: Duration) -> bool {
        let _ = (arriving, now);
        false
    }

    /// Whether the handler can spare what it holds for clients that have stopped reading.
    fn tolerates_pauses(&self) -> bool {
        false
    }

    /// Reading from a connection has stopped until its upload's turn, or that wait is over.
    fn set_upload_parked(&mut self, connection: ConnectionKey, is_parked: bool, now: Duration) {
        let _ = (connection, is_parked, now);
    }

    /// The client of a plain HTTP request has disconnected. No response can be sent; drop the request's state.
    fn http_gone(&mut self, net: &mut Net, exchange: HttpExchangeId) {
        let _ = (net, exchange);
    }

    /// Called once per event loop iteration, after all runnable tasks: the time to send batched work to other threads.
    /// Output sent through `grpc_server` here is still flushed in this iteration.
    fn iteration_end(&mut self, net: &mut Net);

    /// The server is shutting down. Finish the calls that would not complete by themselves. Calls that clients have
    /// sent before they learn of it still arrive.
    fn shutting_down(&mut self, net: &mut Net);
}
