//! Queues and encodes the messages of an outgoing stream.

use super::{StreamContext, StreamError};
use crate::limits::transport::{
    BUSY_OUTPUT_BYTES_MAX, CONNECTION_IO_TIMEOUT, PROGRESS_HINT_QUEUE_BYTES, SPARE_OUTPUT_BYTES_MAX, STREAM_HEARTBEAT,
    STREAM_TIMER_SLACK, STREAM_WRITE_BYTES, STREAM_WRITES_PER_ITERATION,
};
use crate::peers::transport::outbox::{PeerChannelKind, SendQueue};
use raft::eraftpb::Message;
use ringd_engine::peer_protocol::codec::{
    MsgAppStreamEncoder, encode_heartbeat, encode_message, encode_progress_hints,
};
use ringd_proto::delta::has_delta_entry;
use ringd_runtime::reactor::serve::PolledSocket;
use ringd_state_machine::mvcc::watch::ProgressHintMessage;
use std::time::Duration;

/// The space in front of a part for the line with its length.
const CHUNK_LINE_BYTES: usize = 2 * size_of::<usize>() + 2;

/// The extensions that the reader of a stream has advertised in its request.
#[derive(Clone, Copy)]
pub struct StreamExtensions {
    pub progress_hints: bool,
    pub deltas: bool,
}

/// The body of the unending response to a peer's request.
pub struct StreamWriter {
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
    /// The previous part in its framing, and the offset of its unsent bytes.
    output: Vec<u8>,
    output_sent: usize,
}

impl StreamWriter {
    /// The head of the response is sent to member `peer`.
    pub fn new(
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
            output: Vec::new(),
            output_sent: 0,
        }
    }

    pub(super) fn queue(&mut self, message: Message, cx: &mut StreamContext) {
        // The log core may not know yet that another program runs there (safety rule 46).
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
        self.output_sent < self.output.len()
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
        if self.socket.is_readable() && !matches!(self.socket.receive(&mut cx.buffer, |_| ()), Ok(None)) {
            return Ok(Some(()));
        }
        if is_timer_due && !self.has_unsent() && now + STREAM_TIMER_SLACK >= self.deadline(now) {
            // The buffer of a busy time is not kept while idle.
            self.output.clear();
            self.output.shrink_to(SPARE_OUTPUT_BYTES_MAX);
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
            match self.socket.send(&self.output[self.output_sent..])? {
                0 if is_overdue => return Err(StreamError::TimedOut("write")),
                0 => break,
                length => (self.output_sent, self.sent_at) = (self.output_sent + length, now),
            }
        }
        Ok(None)
    }

    /// Makes the next part of the body the output.
    fn encode(&mut self, cx: &StreamContext, now: Duration) {
        let (output, mut counted) = (&mut self.output, self.prefix.len());
        output.clear();
        output.shrink_to(BUSY_OUTPUT_BYTES_MAX);
        output.resize(CHUNK_LINE_BYTES, 0);
        output.append(&mut self.prefix);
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
        self.output_sent = if self.is_chunked {
            frame_chunk(output)
        } else {
            CHUNK_LINE_BYTES
        };
        self.sent_at = now;
    }
}

/// Makes an HTTP chunk of the bytes after [`CHUNK_LINE_BYTES`], without moving them. Returns the offset of its start.
fn frame_chunk(output: &mut Vec<u8>) -> usize {
    let mut length = output.len() - CHUNK_LINE_BYTES;
    // An empty chunk would end the body.
    if length == 0 {
        return CHUNK_LINE_BYTES;
    }
    let mut start = CHUNK_LINE_BYTES - 2;
    output[start..CHUNK_LINE_BYTES].copy_from_slice(b"\r\n");
    while length > 0 {
        start -= 1;
        output[start] = b"0123456789abcdef"[length % 16];
        length /= 16;
    }
    output.extend_from_slice(b"\r\n");
    start
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunk_has_its_length_in_front_and_an_empty_one_is_omitted() {
        for length in [0, 1, 15, 16, 0x1_2abc] {
            let mut output = vec![b'x'; CHUNK_LINE_BYTES + length];
            let start = frame_chunk(&mut output);
            let expected = format!("{length:x}\r\n{}\r\n", "x".repeat(length));
            assert!(output[start..] == *if length == 0 { "" } else { &expected }.as_bytes());
        }
    }
}
