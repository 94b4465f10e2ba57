//! The sending end of the mailbox from the peer transport to the log core.

use crate::limits::PEER_LANE;
use crate::transport::streams::LentStream;
use ringd_log_core::peer_protocol::messages::TransportEvent;
use ringd_reactor::mailbox::{SendError, Sender};
use std::cell::RefCell;
use std::collections::VecDeque;

/// What the peer transport sends to the log core.
pub enum PeerInput {
    Event(TransportEvent),
    Stream(LentStream),
}

/// Delivers transport events to the log core, in order.
pub(crate) struct LogCoreLink {
    events: RefCell<Sender<PeerInput, 1>>,
    /// Events for the log core that must not be dropped and did not fit into its queue. At most a few per peer.
    backlog: RefCell<VecDeque<PeerInput>>,
}

impl LogCoreLink {
    pub(super) fn new(events: Sender<PeerInput, 1>) -> LogCoreLink {
        LogCoreLink {
            events: RefCell::new(events),
            backlog: RefCell::default(),
        }
    }

    /// Sends an event to the log core unless its queue is full. Returns whether the event was sent.
    pub(super) fn try_send(&self, event: TransportEvent) -> bool {
        let input = PeerInput::Event(event);
        self.flush_backlog() && self.events.borrow_mut().send(PEER_LANE, input).is_ok()
    }

    /// Sends an event to the log core now, or as soon as its queue has capacity.
    pub(super) fn send(&self, event: TransportEvent) {
        self.send_input(PeerInput::Event(event));
    }

    pub(super) fn send_input(&self, input: PeerInput) {
        self.backlog.borrow_mut().push_back(input);
        self.flush_backlog();
    }

    /// Sends backlogged events to the log core. Returns whether the backlog is now empty.
    pub(super) fn flush_backlog(&self) -> bool {
        let mut backlog = self.backlog.borrow_mut();
        while let Some(event) = backlog.pop_front() {
            if let Err(SendError::Full(event)) = self.events.borrow_mut().send(PEER_LANE, event) {
                backlog.push_front(event);
                return false;
            }
        }
        true
    }
}
