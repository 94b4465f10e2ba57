//! The gateway over WebSocket, for browsers and other clients without bidirectional HTTP streaming. Each client message
//! is parsed like a request body, and each response is sent as a text message.
//!
//! A stream's message is one frame, because some clients parse each frame by itself. It is buffered like
//! [a chunk](super::responder), and fragmented only if there is no memory for that.

use super::responder::{
    JsonSink, LINE_START, StreamError, drained, line_length, reserve, send_buffered, whole_message, write_line,
};
use super::{invalid, messages, metadata, method, schemas, status_json};
use crate::core::{CoreEnv, CoreHandle, InProcessCall};
use crate::error;
use crate::http::response::{AllowedOrigin, Response, respond};
use crate::limits::API_PART_BYTES;
use crate::method::Method;
use base64::{Engine, prelude::BASE64_STANDARD};
use bytes::{Buf, Bytes};
use ringd_grpc_server::{HttpExchangeId, InProcessResponsePart, Net, OriginatingClientRequest};
use ringd_proto::schema::Schema;
use ringd_reactor::serve::{self, Notify};
use ringd_rpc::grpc::Status;
use ringd_rpc::http::http1::Request;
use sha1::{Digest, Sha1};
use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::rc::Rc;
use tungstenite::protocol::frame::coding::{CloseCode, Data, OpCode};
use tungstenite::protocol::frame::{CloseFrame, Frame, FrameHeader};
use tungstenite::protocol::{Role, WebSocketConfig, WebSocketContext};
use tungstenite::{Error, Message};

/// The GUID that RFC 6455 appends to the client's key.
const KEY_END: &[u8] = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11";
/// The JSON after each message of a stream.
const MESSAGE_END: &str = "}";
const BUFFER_BYTES: usize = 4096;
/// The header size of a client's control frame.
const CONTROL_HEAD_BYTES: usize = 6;

/// Whether the request is a WebSocket upgrade.
pub(super) fn is_upgrade(request: &Request) -> bool {
    listed(request, "upgrade").any(|protocol| protocol.eq_ignore_ascii_case(b"websocket"))
}

/// Completes the WebSocket handshake and runs the gRPC call for `path` over the WebSocket.
pub(super) fn handle(
    env: &CoreEnv,
    net: &mut Net,
    (exchange, allowed_origin): (HttpExchangeId, AllowedOrigin),
    request: &Request,
    path: &str,
) {
    let reject =
        |net: &mut Net, status, text: &str| respond(net, exchange, &allowed_origin, &Response::error(status, text));
    let Some(key) = request.get("sec-websocket-key").filter(|_| request.method == "GET") else {
        return reject(
            net,
            400,
            "a WebSocket handshake requires GET and a Sec-WebSocket-Key header",
        );
    };
    if request.get("sec-websocket-version") != Some(b"13") {
        let response = Response::error(426, "Sec-WebSocket-Version must be 13");
        return respond(
            net,
            exchange,
            &allowed_origin,
            &response.with("Sec-WebSocket-Version", "13"),
        );
    }
    let Some(core) = env.handle() else {
        return reject(net, 503, &error::stopped().message);
    };
    let accepted = BASE64_STANDARD.encode(Sha1::new().chain_update(key).chain_update(KEY_END).finalize());
    let mut fields = vec![
        ("Upgrade", "websocket"),
        ("Connection", "Upgrade"),
        ("Sec-WebSocket-Accept", &accepted),
    ];
    let token = token(request);
    if listed(request, "sec-websocket-protocol").next() == Some(b"Bearer") {
        fields.push(("Sec-WebSocket-Protocol", "Bearer"));
    }
    // The upgrade fails only if the client has disconnected.
    let Ok(readable) = net.switch_protocols(exchange, &fields) else {
        return;
    };
    let mut metadata = metadata(request);
    if let Some(token) = token {
        metadata.retain(|(name, _)| name != "authorization");
        metadata.push(("authorization".into(), token));
    }
    let begun = method(path).and_then(|method| Ok((method, schemas(method)?)));
    let message_max = 2 * env.settings.requests.max_bytes;
    let is_stream = begun.as_ref().is_ok_and(|(method, _)| method.streams_responses());
    serve::spawn(async move {
        let mut socket = UpgradedConnection::new(core.clone(), exchange, readable, message_max);
        socket.is_stream = is_stream;
        let client = core.in_process_client(OriginatingClientRequest::Exchange(exchange), metadata);
        let begun = begun.and_then(|(method, schemas)| Ok((client.begin(method.path(), None)?, method, schemas)));
        let result = match begun {
            Ok((call, method, schemas)) => socket.serve(call, method, schemas).await,
            Err(status) => Err(status.into()),
        };
        socket.end(result).await;
    });
}

/// Browser scripts cannot set headers, so they pass the token as a subprotocol: `Bearer, TOKEN`.
fn token(request: &Request) -> Option<Vec<u8>> {
    let mut protocols = listed(request, "sec-websocket-protocol");
    protocols.next().filter(|first| *first == b"Bearer")?;
    protocols.next().map(<[u8]>::to_vec)
}

/// The elements of a comma-separated header.
fn listed<'r>(request: &'r Request, name: &str) -> impl Iterator<Item = &'r [u8]> {
    let list = request.get(name).unwrap_or_default();
    list.split(|byte| *byte == b',').map(<[u8]>::trim_ascii)
}

/// An HTTP connection that was upgraded to WebSocket.
struct UpgradedConnection {
    core: CoreHandle,
    exchange: HttpExchangeId,
    /// Notified when bytes arrive or the client disconnects.
    readable: Rc<Notify>,
    context: WebSocketContext,
    wire: SocketBuffers,
    /// Bytes received of an incomplete message.
    unfinished: usize,
    /// Whether the method streams responses, each of which is then wrapped in a JSON `result` or `error` object.
    is_stream: bool,
    /// The unsent text of the current message.
    out: String,
    is_mid_message: bool,
}

/// The input and output buffers that tungstenite reads and writes.
#[derive(Default)]
struct SocketBuffers {
    input: Bytes,
    output: Vec<u8>,
}

impl Read for SocketBuffers {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if self.input.is_empty() {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let length = into.len().min(self.input.len());
        self.input.copy_to_slice(&mut into[..length]);
        Ok(length)
    }
}

impl Write for SocketBuffers {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.output.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl UpgradedConnection {
    fn new(core: CoreHandle, exchange: HttpExchangeId, readable: Rc<Notify>, message_max: usize) -> Self {
        let config = WebSocketConfig::default()
            .read_buffer_size(BUFFER_BYTES)
            .write_buffer_size(0)
            .max_message_size(Some(message_max))
            .max_frame_size(Some(message_max));
        UpgradedConnection {
            core,
            exchange,
            readable,
            context: WebSocketContext::new(Role::Server, Some(config)),
            wire: SocketBuffers::default(),
            unfinished: 0,
            is_stream: false,
            out: String::new(),
            is_mid_message: false,
        }
    }

    /// Relays messages between the WebSocket and the call until either closes.
    async fn serve(
        &mut self,
        mut call: InProcessCall,
        method: Method,
        (request_schema, response): (&'static Schema, &'static Schema),
    ) -> Result<(), StreamError> {
        let mut waiting = VecDeque::new();
        let mut accepts_more = true;
        loop {
            // Send one response at a time, so that the client's messages are processed in between.
            let event = call.try_next();
            let is_idle = event.is_none();
            match event {
                Some(InProcessResponsePart::Message(length)) => self.send_message(&mut call, response, length).await?,
                Some(InProcessResponsePart::End(status)) if status == Status::OK => return Ok(()),
                Some(InProcessResponsePart::End(status)) => return Err(status.into()),
                Some(InProcessResponsePart::Part(_)) | None => {}
            }
            while let Some(message) = waiting.front() {
                if !call.try_send(message, method.is_unary()) {
                    break;
                }
                waiting.pop_front();
            }
            if waiting.is_empty() {
                let text = self.receive()?;
                self.flush()?;
                if let Some(text) = text {
                    if !accepts_more {
                        continue;
                    }
                    let read = self
                        .core
                        .settings(|settings| messages(&settings.requests, method, request_schema, &text));
                    waiting.extend(read?.into_iter().map(Bytes::from));
                    // Calls with a single request ignore further messages.
                    accepts_more = method.streams_requests();
                    if !accepts_more && !method.is_unary() {
                        self.send_last(&mut call, &mut waiting).await;
                    }
                    continue;
                }
            }
            if is_idle {
                serve::either(call.changed(), self.readable.notified()).await;
            }
        }
    }

    /// Sends the only request of a server-streaming call.
    async fn send_last(&self, call: &mut InProcessCall, waiting: &mut VecDeque<Bytes>) {
        for message in waiting.drain(..) {
            call.send(message, false).await;
        }
        call.half_close();
    }

    /// The client's next message, once it is complete.
    fn receive(&mut self) -> Result<Option<Vec<u8>>, StreamError> {
        loop {
            match self.context.read(&mut self.wire) {
                Ok(message @ (Message::Text(_) | Message::Binary(_))) => {
                    self.unfinished = 0;
                    return Ok(Some(message.into_data().to_vec()));
                }
                Ok(control) => {
                    let length = control.len() + CONTROL_HEAD_BYTES;
                    self.unfinished = self.unfinished.saturating_sub(length);
                }
                Err(Error::Io(error)) if error.kind() == io::ErrorKind::WouldBlock => {
                    let exchange = self.exchange;
                    let unfinished = self.unfinished;
                    let received = self.core.with_net(|net| net.take_received(exchange, unfinished))?;
                    if received.is_empty() {
                        return Ok(None);
                    }
                    self.unfinished += received.len();
                    self.wire.input = received;
                }
                Err(Error::ConnectionClosed | Error::AlreadyClosed) => return Err(StreamError::Aborted),
                Err(error) => return Err(invalid(error.to_string()).into()),
            }
        }
    }

    /// Sends one response message.
    async fn send_message(
        &mut self,
        call: &mut InProcessCall,
        schema: &'static Schema,
        length: usize,
    ) -> Result<(), StreamError> {
        let mut grant = self.core.settings(|settings| settings.memory.reads.grant());
        let is_long = length > API_PART_BYTES;
        if !self.is_stream || is_long && !reserve(&mut grant, length).await {
            self.out.push_str(if self.is_stream { LINE_START } else { "" });
            self.write(call, schema, length).await?;
            self.out.push_str(if self.is_stream { MESSAGE_END } else { "" });
            return self.send_text(true).await;
        }
        let message = whole_message(call, length).await?;
        if !is_long {
            let send = async |text: &str| {
                self.out.push_str(text);
                self.send_text(true).await
            };
            return write_line(schema, &message, MESSAGE_END, send).await;
        }
        let total = line_length(schema, &message, MESSAGE_END).await?;
        let header = FrameHeader {
            opcode: OpCode::Data(Data::Text),
            ..FrameHeader::default()
        };
        (header.format(total as u64, &mut self.wire.output)).map_err(|error| invalid(error.to_string()))?;
        self.flush()?;
        let send = async |text: &str| send_buffered(&self.core, self.exchange, text, &mut grant).await;
        let sent = write_line(schema, &message, MESSAGE_END, send).await;
        // The client would take a close frame for the rest of this one.
        sent.inspect_err(|_| self.core.with_net(|net| net.abort_response(self.exchange)))
    }

    /// Sends the buffered JSON text as a WebSocket frame.
    async fn send_text(&mut self, is_last: bool) -> Result<(), StreamError> {
        let kind = if self.is_mid_message {
            Data::Continue
        } else {
            Data::Text
        };
        self.is_mid_message = !is_last;
        let frame = Frame::message(std::mem::take(&mut self.out), OpCode::Data(kind), is_last);
        frame
            .format(&mut self.wire.output)
            .map_err(|error| invalid(error.to_string()))?;
        self.flush()?;
        drained(&self.core, self.exchange).await;
        Ok(())
    }

    fn flush(&mut self) -> Result<(), StreamError> {
        let exchange = self.exchange;
        let output = std::mem::take(&mut self.wire.output);
        if !output.is_empty() {
            self.core.with_net(|net| net.send_response_part(exchange, &output))?;
        }
        Ok(())
    }

    /// Sends the error, if any, and a close frame.
    async fn end(mut self, result: Result<(), StreamError>) {
        if let Err(StreamError::Failed(status)) = &result
            && !self.is_mid_message
        {
            self.out = if self.is_stream {
                format!("{{\"error\":{}}}", status_json(status))
            } else {
                status_json(status)
            };
            // Sending fails only if the client has disconnected.
            let _ = self.send_text(true).await;
        }
        let frame = CloseFrame {
            code: CloseCode::Normal,
            reason: Default::default(),
        };
        let _ = self.context.close(&mut self.wire, Some(frame));
        let _ = self.flush();
        let _ = self.core.with_net(|net| net.finish_response(self.exchange));
    }
}

impl JsonSink for UpgradedConnection {
    fn out(&mut self) -> &mut String {
        &mut self.out
    }

    async fn send_part(&mut self) -> Result<(), StreamError> {
        self.send_text(false).await
    }
}
