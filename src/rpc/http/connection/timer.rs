//! The timers of a connection: keepalive, stalled responses and graceful shutdown.

use std::time::Duration;

use super::{CloseReason, Connection, ConnectionPhase, Event, ShutdownState};
use crate::http::flow::MAX_WINDOW;
use crate::http::frame::{self, ErrorCode, HEADER_LENGTH};
use crate::http::keepalive::KeepaliveAction;
use crate::http::stream::StreamKey;
use crate::limits::{HTTP_DRAIN_SECONDS, HTTP_PREFACE_SECONDS};

/// Marks the ping between the two GOAWAY frames of a shutdown; a keepalive ping is all zeros.
const DRAIN_PING: [u8; 8] = *b"draining";
/// The interval of timeout checks while a connection is waiting for its peer.
const CHECK: Duration = Duration::from_secs(1);

impl Connection {
    /// Runs the timers that are due at `now`. May produce output and events.
    pub fn on_timer(&mut self, now: Duration) {
        self.now = now;
        if self.closed.is_some() {
            return;
        }
        if self.phase == ConnectionPhase::Preface && now >= self.opened + Duration::from_secs(HTTP_PREFACE_SECONDS) {
            return self.end(CloseReason::PrefaceTimeout);
        }
        match self.keepalive.on_timer(now, &self.config.keepalive) {
            KeepaliveAction::None => {}
            KeepaliveAction::Ping => {
                frame::write_ping(self.output(), 0, &[0; 8]);
                self.count_control(HEADER_LENGTH + 8);
            }
            KeepaliveAction::Close => return self.end(CloseReason::KeepaliveTimeout),
        }
        if let ShutdownState::Announced(since) = self.drain
            && now >= since + Duration::from_secs(HTTP_DRAIN_SECONDS)
        {
            self.finish_drain();
        }
        self.wakes_all = !self.waiting.is_empty();
        self.expire(now);
    }

    /// The latest time at which [`on_timer`](Self::on_timer) must be called next.
    pub fn deadline(&self) -> Duration {
        let keepalive = self.keepalive.deadline(&self.config.keepalive);
        let waits = self.phase == ConnectionPhase::Preface
            || matches!(self.drain, ShutdownState::Announced(_))
            || self.queued > 0
            || !self.waiting.is_empty()
            || !self.output.is_empty();
        if waits {
            keepalive.min(self.now + CHECK)
        } else {
            keepalive
        }
    }

    /// The start of the longest current stall: of a queue, of a producer waiting for capacity, or of output that the
    /// driver cannot send. `None` if nothing is waiting.
    pub fn stalled_since(&mut self) -> Option<Duration> {
        let output = (!self.output.is_empty()).then_some(self.output_since);
        if self.queued == 0 && self.waiting.is_empty() {
            return output;
        }
        let waits = self
            .streams
            .iter_mut()
            .filter(|(_, stream)| stream.queued > 0 || stream.wants_writable);
        waits.map(|(_, stream)| stream.progressed).chain(output).min()
    }

    /// Chooses the timeout for unread responses, also for the stalls that have begun.
    pub fn set_tolerates_pauses(&mut self, tolerates_pauses: bool) {
        self.tolerates_pauses = tolerates_pauses;
    }

    /// Resets stalled streams, and closes the connection if the peer reads nothing at all. Endless streams wait.
    fn expire(&mut self, now: Duration) {
        let stall = self.config.unread_timeout(self.tolerates_pauses);
        if self.stalled_since().is_none_or(|since| now < since + stall) {
            return;
        }
        if !self.output.is_empty() && now >= self.output_since + stall && !self.has_endless() {
            return self.end(CloseReason::Stalled);
        }
        let expired: Vec<_> = self
            .streams
            .iter_mut()
            .filter(|(_, stream)| !stream.is_endless)
            .filter(|(_, stream)| (stream.queued > 0 || stream.wants_writable) && now >= stream.progressed + stall)
            .map(|(key, stream)| (key, stream.remote_open))
            .collect();
        for (stream, is_bidirectional) in expired {
            // A client that is still sending would take CANCEL for its own cancellation, and not resume the stream.
            let code = match is_bidirectional {
                true => ErrorCode::INTERNAL_ERROR,
                false => ErrorCode::CANCEL,
            };
            self.reset(stream, code);
            self.pending.push_back(Event::Reset { stream, code });
        }
    }

    /// Starts a graceful shutdown: open streams and those in flight are served, and then the connection closes.
    pub fn shutdown(&mut self, now: Duration) {
        self.now = now;
        if self.closed.is_some() || self.drain != ShutdownState::No {
            return;
        }
        if self.phase != ConnectionPhase::Open {
            return self.finish_drain();
        }
        self.drain = ShutdownState::Announced(now);
        let output = self.output();
        frame::write_goaway(output, MAX_WINDOW, ErrorCode::NO_ERROR, &[]);
        frame::write_ping(output, 0, &DRAIN_PING);
    }

    /// Marks a stream whose response lasts until the client cancels it. The stall timeout applies neither to it nor to
    /// its connection, so the driver must bound their memory.
    pub fn set_endless(&mut self, stream: StreamKey) {
        if let Some(stream) = self.streams.get_mut(stream) {
            stream.is_endless = true;
        }
    }

    /// Whether any open stream is endless.
    pub fn has_endless(&mut self) -> bool {
        self.streams.iter_mut().any(|(_, stream)| stream.is_endless)
    }

    /// Whether every open stream is endless.
    pub fn has_only_endless(&mut self) -> bool {
        self.streams.iter_mut().all(|(_, stream)| stream.is_endless)
    }

    pub(super) fn on_ping_ack(&mut self, payload: &[u8; 8]) {
        if *payload == DRAIN_PING && matches!(self.drain, ShutdownState::Announced(_)) {
            self.finish_drain();
        }
    }

    /// Whether a graceful shutdown has begun.
    pub fn is_draining(&self) -> bool {
        self.drain != ShutdownState::No
    }

    /// Sends a shutdown's final GOAWAY now, and declares `stream` unprocessed in it, if that is the newest stream.
    /// gRPC's C core repeats such a call, but not one that gets only REFUSED_STREAM.
    pub fn finish_drain_before(&mut self, stream: StreamKey) {
        if matches!(self.drain, ShutdownState::Announced(_)) && self.is_open(stream) && stream.id() == self.last_stream
        {
            self.finish_drain_at(self.last_stream.saturating_sub(2));
        }
    }

    fn finish_drain(&mut self) {
        self.finish_drain_at(self.last_stream);
    }

    fn finish_drain_at(&mut self, last_stream: u32) {
        self.drain = ShutdownState::Final;
        self.announced_last_stream = last_stream;
        frame::write_goaway(self.output(), last_stream, ErrorCode::NO_ERROR, &[]);
        if self.streams.is_empty() {
            self.end(CloseReason::Drained);
        }
    }
}
