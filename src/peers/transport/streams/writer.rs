//! Queues and encodes the messages of an outgoing stream.

use super::output::StreamOutput;
use super::{StreamContext, StreamError};
use crate::limits::transport::{
    CONNECTION_IO_TIMEOUT, PROGRESS_HINT_QUEUE_BYTES, SPARE_OUTPUT_BYTES_MAX, STREAM_HEARTBEAT, STREAM_TIMER_SLACK,
    STREAM_WRITE_BYTES,
};
use crate::transport::outbox::{PeerChannelKind, SendQueue};
use bytes::BytesMut;
use raft::eraftpb::Message;
use ringd_log_core::peer_protocol::codec::{
    MsgAppStreamEncoder, encode_heartbeat, encode_message, encode_progress_hints,
};
use ringd_log_core::peer_protocol::wire::MessageOutput;
use ringd_proto::delta::has_delta_entry;
use ringd_reactor::serve::PolledSocket;
use ringd_state_machine::mvcc::watch::ProgressHintMessage;
use std::time::Duration;

/// The most writes to one stream in a loop iteration of the log core, so that a fast peer does not delay other work.
const STREAM_WRITES_PER_ITERATION: usize = 16;

/// The extensions that the reader of a stream has advertised in its request.
#[derive(Clone, Copy)]
pub(crate) struct StreamExtensions {
    pub progress_hints: bool,
    pub deltas: bool,
}

/// The body of the unending response to a peer's request.
pub(crate) struct StreamWriter {
    pub(super) socket: PolledSocket,
    pub(super) peer: u64,
    pub(super) channel: PeerChannelKind,
    /// When the socket last accepted bytes.
    pub(super) sent_at: Duration,
    accepts: StreamExtensions,
    is_chunked: bool,
    queue: SendQueue,
    /// `None` on a message stream.
    appends: Option<MsgAppStreamEncoder>,
    /// The start of the next part of the body: progress hints, or a heartbeat.
    prefix: Vec<u8>,
    /// The part of the body that is being sent.
    output: StreamOutput,
}

impl StreamWriter {
    /// Writes a stream to member `peer`. The response's head has already been sent.
    pub(crate) fn new(
        socket: PolledSocket,
        is_chunked: bool,
        channel: PeerChannelKind,
        accepts: StreamExtensions,
        peer: u64,
    ) -> StreamWriter {
        StreamWriter {
            socket,
            peer,
            channel,
            sent_at: Duration::ZERO,
            accepts,
            is_chunked,
            queue: SendQueue::new(channel),
            appends: (channel == PeerChannelKind::Append).then(MsgAppStreamEncoder::default),
            prefix: Vec::new(),
            output: StreamOutput::default(),
        }
    }

    pub(super) fn queue(&mut self, message: Message, cx: &mut StreamContext) {
        // The log core may not know yet that the peer now runs a program without deltas (safety rule 46).
        if !self.accepts.deltas && has_delta_entry(&message) || !self.queue.push(message) {
            cx.report_lost(self.peer, 1);
        }
    }

    pub(super) fn queue_progress_hints(&mut self, message: &ProgressHintMessage) {
        if self.accepts.progress_hints && self.prefix.len() < PROGRESS_HINT_QUEUE_BYTES {
            encode_progress_hints(message, &mut self.prefix);
        }
    }

    pub(super) fn queued(&self) -> usize {
        self.queue.count()
    }

    pub(super) fn has_unsent(&self) -> bool {
        self.is_sending() || self.queued() > 0 || !self.prefix.is_empty()
    }

    fn is_sending(&self) -> bool {
        !self.output.is_sent()
    }

    pub(super) fn has_work(&self) -> bool {
        self.socket.is_readable() || self.has_unsent() && self.socket.is_writable()
    }

    /// No heartbeat or timeout is due before this time.
    pub(super) fn deadline(&self, now: Duration) -> Duration {
        if self.is_sending() {
            return (self.sent_at + CONNECTION_IO_TIMEOUT).min(now + STREAM_HEARTBEAT);
        }
        self.sent_at + STREAM_HEARTBEAT
    }

    /// Sends what the socket accepts. Returns `Some` once the peer has closed the stream.
    pub(super) fn write(
        &mut self,
        cx: &mut StreamContext,
        is_timer_due: bool,
        now: Duration,
    ) -> Result<Option<()>, StreamError> {
        // Peers send nothing after the request, apart from messages of TLS itself.
        if self.socket.is_readable() && !matches!(self.socket.receive(&mut cx.buffer, &mut BytesMut::new()), Ok(None)) {
            return Ok(Some(()));
        }
        if is_timer_due && !self.has_unsent() && now + STREAM_TIMER_SLACK >= self.deadline(now) {
            // The buffer of a busy time is not kept while idle.
            self.output.buffer().shrink_to(SPARE_OUTPUT_BYTES_MAX);
            match &self.appends {
                Some(encoder) => encoder.heartbeat(&mut self.prefix),
                None => encode_heartbeat(&mut self.prefix),
            }
        }
        for _ in 0..STREAM_WRITES_PER_ITERATION {
            let is_overdue = self.is_sending() && now >= self.sent_at + CONNECTION_IO_TIMEOUT;
            if !self.has_unsent() || !self.socket.is_writable() && !is_overdue {
                break;
            }
            if !self.is_sending() {
                self.encode(cx, now);
            }
            match self.output.with_unsent(|unsent| self.socket.send(unsent))? {
                0 if is_overdue => return Err(StreamError::TimedOut("write")),
                0 => break,
                length => {
                    self.output.advance(length);
                    self.sent_at = now;
                }
            }
        }
        Ok(None)
    }

    /// Makes the next part of the body the output.
    fn encode(&mut self, cx: &StreamContext, now: Duration) {
        let output = &mut self.output;
        let mut counted = self.prefix.len();
        output.begin();
        output.buffer().append(&mut self.prefix);
        while output.len() < STREAM_WRITE_BYTES
            && let Some((message, length)) = self.queue.pop()
        {
            let encoded = match &mut self.appends {
                Some(encoder) => encoder.encode(&message, output),
                None => encode_message(&message, output),
            };
            match encoded {
                Ok(()) => counted += length,
                Err(error) => tracing::error!(
                    "peer-id" = format!("{:x}", self.peer),
                    "failed to encode Raft message: {error}"
                ),
            }
        }
        cx.counters.of(self.peer).sent_bytes.add_shared(counted as u64);
        output.finish(self.is_chunked);
        self.sent_at = now;
    }
}
