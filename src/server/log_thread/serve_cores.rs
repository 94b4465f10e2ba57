//! The log core's side of its mailboxes to the serve cores.

use crate::limits::LOG_REQUESTS_PER_ITERATION;
use ringd_log_core::core::LogCore;
use ringd_log_core::mailbox::messages::{Reply, Request};
use ringd_reactor::mailbox::{Receiver, ReservedMailboxSlot, Sender};
use std::time::Duration;

/// The index of the queue for replies in a mailbox from the log core to a serve core.
const REPLY_LANE: usize = 0;
/// The index of the queue in a serve core's mailbox that announces a new view.
const PUBLISHED_LANE: usize = 1;
/// The index of the queue of progress hints in a serve core's mailbox.
const PROGRESS_HINT_LANE: usize = 2;

/// The log core's ends of its message queues to one serve core.
pub(crate) struct ServeCoreMailboxes {
    /// Requests from the serve core.
    pub requests: Receiver<Request, 1>,
    /// Replies, and notifications of store updates, to the serve core.
    pub replies: Sender<Reply, 3>,
    /// One reserved reply slot per pending request.
    pub reservations: Vec<ReservedMailboxSlot>,
}

impl ServeCoreMailboxes {
    /// Wraps the queues to one serve core, with no pending requests.
    pub(crate) fn new(requests: Receiver<Request, 1>, replies: Sender<Reply, 3>) -> ServeCoreMailboxes {
        ServeCoreMailboxes {
            requests,
            replies,
            reservations: Vec::new(),
        }
    }
}

/// Handles a batch of requests, reserving a reply slot for each (safety rule 18). Returns whether there were any.
pub(super) fn handle_requests(core: &mut LogCore, ports: &mut [ServeCoreMailboxes], now: Duration) -> bool {
    let mut has_input = false;
    for (number, port) in ports.iter_mut().enumerate() {
        for _ in 0..LOG_REQUESTS_PER_ITERATION {
            let Some(reservation) = port.replies.reserve(REPLY_LANE) else {
                break;
            };
            let Some(request) = port.requests.pop() else {
                port.replies.release(reservation);
                break;
            };
            if request.has_reply() {
                port.reservations.push(reservation);
            } else {
                port.replies.release(reservation);
            }
            core.handle(number, request, now);
            has_input = true;
        }
    }
    has_input
}

pub(super) fn send_replies(core: &mut LogCore, ports: &mut [ServeCoreMailboxes]) {
    for (number, reply) in core.take_replies() {
        let port = &mut ports[number];
        if matches!(reply, Reply::Published) {
            // If the mailbox's notification queue is full, an unread notification covers this view.
            let _ = port.replies.push(PUBLISHED_LANE, reply);
            continue;
        }
        if matches!(reply, Reply::ProgressHints(_)) {
            // A lost hint only makes a client wait as long as it does on etcd.
            let _ = port.replies.push(PROGRESS_HINT_LANE, reply);
            continue;
        }
        let reservation = port.reservations.pop().expect("a reservation exists for every reply");
        port.replies.push_reserved(reservation, reply);
    }
    for port in ports {
        port.replies.ring();
    }
}
