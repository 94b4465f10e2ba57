//! The log core's side of the peer transport: the streams that it drives itself, and the mailboxes for everything else.

use crate::limits::{LOG_REQUESTS_PER_ITERATION, PEER_MAILBOX};
use raft::eraftpb::MessageType;
use ringd_log_core::FollowedLeader;
use ringd_log_core::core::LogCore;
use ringd_log_core::peer_protocol::messages::{TransportCommand, TransportEvent};
use ringd_peers::limits::PEER_LANE;
use ringd_peers::link::PeerInput;
use ringd_peers::transport::counters::TransportMetrics;
use ringd_peers::transport::streams::PeerStreams;
use ringd_reactor::mailbox::{Receiver, SendError, Sender};
use ringd_reactor::socket_waits::SocketWaits;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// How often the thread that stands in for a restarting log core looks for new streams, and checks whether the restart
/// is complete.
const STREAM_STAND_IN_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The log core's connection to its peers.
pub(crate) struct PeerPort {
    /// Events and new streams from the transport.
    pub inputs: Receiver<PeerInput, 1>,
    /// Commands to the transport, and the messages for which there is no stream.
    pub commands: Sender<TransportCommand, 1>,
    /// Commands that did not fit in the mailbox and must not be dropped. At most a few of each kind.
    backlog: Vec<TransportCommand>,
    pub streams: PeerStreams,
    /// The events that arrived while the log core was restarting, which the next log core gets first.
    early: Vec<TransportEvent>,
}

impl PeerPort {
    pub(crate) fn new(
        inputs: Receiver<PeerInput, 1>,
        commands: Sender<TransportCommand, 1>,
        counters: Arc<TransportMetrics>,
    ) -> PeerPort {
        PeerPort {
            inputs,
            commands,
            backlog: Vec::new(),
            streams: PeerStreams::new(counters),
            early: Vec::new(),
        }
    }

    /// Delivers a batch of events from the transport, and then those of the streams.
    pub(super) fn receive(&mut self, now: Duration, mut deliver: impl FnMut(TransportEvent)) {
        std::mem::take(&mut self.early).into_iter().for_each(&mut deliver);
        for input in std::iter::from_fn(|| self.inputs.pop()).take(LOG_REQUESTS_PER_ITERATION) {
            match input {
                PeerInput::Event(event) => deliver(event),
                PeerInput::Stream(stream) => self.streams.adopt(stream, now),
            }
        }
        self.streams.receive(now, deliver);
    }

    /// Sends the log core's output. If the transport's queue is full, raft messages are dropped, which raft tolerates.
    /// Other commands, such as membership updates, are retried.
    pub(super) fn send(&mut self, core: &mut LogCore, now: Duration) {
        let mut dropped = Vec::new();
        let waiting = std::mem::take(&mut self.backlog);
        for command in waiting.into_iter().chain(core.take_to_peers()) {
            let command = match command {
                TransportCommand::Messages(messages) => match self.streams.send(messages) {
                    unsent if unsent.is_empty() => continue,
                    unsent => TransportCommand::Messages(unsent),
                },
                TransportCommand::ProgressHints { to, message } => {
                    self.streams.send_progress_hints(to, &message);
                    continue;
                }
                other => other,
            };
            match self.commands.push(PEER_LANE, command) {
                Err(SendError::Full(TransportCommand::Messages(messages))) => dropped.extend(messages),
                Err(SendError::Full(command)) => self.backlog.push(command),
                Ok(()) | Err(SendError::Closed(_)) => {}
            }
        }
        for message in dropped {
            core.unreachable(message.to);
        }
        self.streams.flush(now);
        self.commands.ring();
    }

    pub(super) fn has_work(&mut self) -> bool {
        !self.inputs.is_empty() || self.streams.has_work()
    }

    /// Runs `restart`, which may take longer than any timeout, while another thread keeps the streams alive and
    /// responds to the heartbeats of `leader`.
    pub(super) fn during_restart<T>(
        &mut self,
        began: Instant,
        leader: FollowedLeader,
        restart: impl FnOnce() -> T,
    ) -> T {
        let is_done = AtomicBool::new(false);
        std::thread::scope(|scope| {
            let thread = std::thread::Builder::new().name("streams".to_string());
            if let Err(error) = thread.spawn_scoped(scope, || self.stand_in(began, leader, &is_done)) {
                tracing::warn!(%error, "failed to spawn a thread for the peer streams; they may time out");
            }
            let result = restart();
            is_done.store(true, Ordering::Release);
            result
        })
    }

    /// Drives the streams until `is_done`, and keeps the events for the next log core. Once it has kept as many as a
    /// mailbox holds, it drops the kinds of events that their senders repeat.
    fn stand_in(&mut self, began: Instant, leader: FollowedLeader, is_done: &AtomicBool) {
        let mut waits = SocketWaits::default();
        let mut early = Vec::new();
        let mut has_append = false;
        while !is_done.load(Ordering::Acquire) {
            let mut responses = Vec::new();
            self.receive(began.elapsed(), |event| {
                if let TransportEvent::Message(message) = &event {
                    if let Some(response) = leader.respond(message) {
                        return responses.push(response);
                    }
                    // Each response to a heartbeat can make the leader send another large append, so only one is kept.
                    if message.get_msg_type() == MessageType::MsgAppend && std::mem::replace(&mut has_append, true) {
                        return;
                    }
                }
                let may_drop = matches!(
                    event,
                    TransportEvent::Message(_)
                        | TransportEvent::ProgressHints { .. }
                        | TransportEvent::Unreachable(_)
                        | TransportEvent::Gone(_)
                        | TransportEvent::Met(_)
                );
                if early.len() < PEER_MAILBOX || !may_drop {
                    early.push(event);
                }
            });
            let unsent = self.streams.send(responses);
            if !unsent.is_empty()
                && self
                    .commands
                    .push(PEER_LANE, TransportCommand::Messages(unsent))
                    .is_ok()
            {
                self.commands.ring();
            }
            self.streams.flush(began.elapsed());
            self.streams.take_waits(|wait| waits.add(wait));
            let timeout = if self.has_work() {
                Duration::ZERO
            } else {
                STREAM_STAND_IN_POLL_INTERVAL
            };
            waits.poll(timeout);
        }
        self.early = early;
    }
}
