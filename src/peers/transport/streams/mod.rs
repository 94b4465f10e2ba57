//! The established raft streams, which the log core reads and writes itself, so that their messages cross no thread.
//!
//! The driver dials, completes the TLS and HTTP handshakes, and then *lends* the stream. It keeps a handle to close it,
//! and learns how it has ended. Nothing here blocks or has a clock. Messages for a peer without a stream are returned,
//! for the driver's pipeline.
//!
//! Appends use the msgapp stream and everything else the message stream, so votes and heartbeats never wait behind
//! entries. Without a msgapp stream, appends use the message stream.

mod output;
mod reader;
mod writer;

pub(super) use reader::StreamReader;
pub(super) use writer::{StreamExtensions, StreamWriter};

use super::counters::TransportMetrics;
use super::outbox::{PeerChannelKind, split_append};
use super::warnings::PeerWarnings;
use crate::limits::transport::{CONNECTION_IO_TIMEOUT, STREAM_HEARTBEAT, STREAM_READ_BYTES, STREAM_TIMER_SLACK};
use raft::eraftpb::{Message, MessageType};
use ringd_log_core::peer_protocol::codec::CodecError;
use ringd_log_core::peer_protocol::messages::TransportEvent;
use ringd_reactor::serve::Completer;
use ringd_reactor::socket_waits::SocketWait;
use ringd_rpc::http::http1::client::ClientError;
use ringd_state_machine::mvcc::watch::ProgressHintMessage;
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// Why a stream has failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum StreamError {
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("{0}")]
    Response(#[from] ClientError),
    #[error("{0}")]
    Codec(#[from] CodecError),
    #[error("stream ended in the middle of a message")]
    Truncated,
    #[error("{0} timed out after {seconds} seconds", seconds = CONNECTION_IO_TIMEOUT.as_secs())]
    TimedOut(&'static str),
}

/// How a stream has ended. It is `Ok` if the peer has closed it, or a newer one has replaced it.
pub(super) type StreamEnd = Result<(), StreamError>;

/// A stream on its way from the driver to [`PeerStreams`].
pub struct LentStream {
    pub(super) direction: Direction,
    pub(super) lender: Completer<StreamEnd>,
}

pub(super) enum Direction {
    Incoming(Box<StreamReader>),
    Outgoing(Box<StreamWriter>),
}

/// What all streams share.
struct StreamContext {
    counters: Arc<TransportMetrics>,
    warnings: PeerWarnings,
    /// The buffer for one read of any stream.
    buffer: Vec<u8>,
    /// The peers to which messages were lost, and that raft has not been told of.
    unreachable: Vec<u64>,
}

impl StreamContext {
    fn report_lost(&mut self, peer: u64, messages: usize) {
        self.counters.of(peer).sent_failures.add_shared(messages as u64);
        if !self.unreachable.contains(&peer) {
            self.unreachable.push(peer);
        }
    }
}

/// The streams that are lent to one thread.
pub struct PeerStreams {
    readers: Vec<(Box<StreamReader>, Completer<StreamEnd>)>,
    writers: Vec<(Box<StreamWriter>, Completer<StreamEnd>)>,
    cx: StreamContext,
    /// No stream needs a heartbeat or times out before this.
    next_timer: Duration,
}

impl PeerStreams {
    pub fn new(counters: Arc<TransportMetrics>) -> PeerStreams {
        PeerStreams {
            readers: Vec::new(),
            writers: Vec::new(),
            cx: StreamContext {
                counters,
                warnings: PeerWarnings::default(),
                buffer: Vec::new(),
                unreachable: Vec::new(),
            },
            next_timer: Duration::MAX,
        }
    }

    /// Takes over a stream. An outgoing one replaces the peer's previous one of its kind.
    pub fn adopt(&mut self, LentStream { direction, lender }: LentStream, now: Duration) {
        self.cx.buffer.resize(STREAM_READ_BYTES, 0);
        self.next_timer = self.next_timer.min(now + STREAM_HEARTBEAT);
        match direction {
            Direction::Incoming(mut reader) => {
                reader.heard_at = now;
                self.readers.push((reader, lender));
            }
            Direction::Outgoing(mut writer) => {
                if let Some(previous) = self.find_writer(writer.peer, writer.channel) {
                    self.end_writer(previous, Ok(()));
                }
                writer.sent_at = now;
                self.writers.push((writer, lender));
            }
        }
    }

    fn find_writer(&self, peer: u64, channel: PeerChannelKind) -> Option<usize> {
        (self.writers.iter()).position(|(writer, _)| writer.peer == peer && writer.channel == channel)
    }

    fn end_writer(&mut self, index: usize, end: StreamEnd) {
        let (writer, lender) = self.writers.swap_remove(index);
        if writer.has_unsent() || end.is_err() {
            self.cx.report_lost(writer.peer, writer.queued());
        }
        lender.complete(end);
    }

    /// Reads a bounded amount from each stream that has input. Passes on its valid messages, and reports lost ones.
    pub fn receive(&mut self, now: Duration, mut deliver: impl FnMut(TransportEvent)) {
        for index in (0..self.readers.len()).rev() {
            if let Some(end) = self.readers[index].0.read(&mut self.cx, now, &mut deliver).transpose() {
                self.readers.swap_remove(index).1.complete(end);
            }
        }
        for peer in self.cx.unreachable.drain(..) {
            deliver(TransportEvent::Unreachable(peer));
        }
    }

    /// Queues messages for [`Self::flush`], in order. Returns those for which there is no stream.
    pub fn send(&mut self, messages: Vec<Message>) -> Vec<Message> {
        let mut unsent = Vec::new();
        for message in messages {
            let is_append = message.msg_type() == MessageType::MsgAppend;
            let for_appends = is_append.then(|| self.find_writer(message.to, PeerChannelKind::Append));
            let found = for_appends.flatten();
            match found.or_else(|| self.find_writer(message.to, PeerChannelKind::Message)) {
                Some(index) => split_append(message, |part| self.writers[index].0.queue(part, &mut self.cx)),
                None => unsent.push(message),
            }
        }
        unsent
    }

    /// Queues progress hints or a subscription for member `to`, if its message stream accepts them.
    pub fn send_progress_hints(&mut self, to: u64, message: &ProgressHintMessage) {
        if let Some(index) = self.find_writer(to, PeerChannelKind::Message) {
            self.writers[index].0.queue_progress_hints(message);
        }
    }

    /// Writes a bounded amount to each stream, and a heartbeat to the idle ones.
    pub fn flush(&mut self, now: Duration) {
        let is_timer_due = now + STREAM_TIMER_SLACK >= self.next_timer;
        for index in (0..self.writers.len()).rev() {
            let writer = &mut self.writers[index].0;
            if let Some(end) = writer.write(&mut self.cx, is_timer_due, now).transpose() {
                self.end_writer(index, end);
            }
        }
        if is_timer_due {
            let readers = self.readers.iter().map(|(reader, _)| reader.deadline());
            let writers = self.writers.iter().map(|(writer, _)| writer.deadline(now));
            self.next_timer = readers.chain(writers).min().unwrap_or(Duration::MAX);
        }
    }

    /// Passes on the waits for the sockets that have run out of input or space.
    pub fn take_waits(&mut self, watch: impl FnMut(SocketWait)) {
        let readers = self.readers.iter_mut().map(|(reader, _)| &mut reader.socket);
        let writers = self.writers.iter_mut().map(|(writer, _)| &mut writer.socket);
        let sockets = readers.chain(writers);
        sockets.flat_map(|socket| socket.take_waits()).for_each(watch);
    }

    /// Whether [`Self::receive`] or [`Self::flush`] can make progress.
    pub fn has_work(&self) -> bool {
        !self.cx.unreachable.is_empty()
            || self.readers.iter().any(|(reader, _)| reader.socket.is_readable())
            || self.writers.iter().any(|(writer, _)| writer.has_work())
    }

    /// When [`Self::receive`] and [`Self::flush`] must be called, even if no socket is ready.
    pub fn deadline(&self) -> Duration {
        self.next_timer
    }
}

#[cfg(test)]
mod tests;
