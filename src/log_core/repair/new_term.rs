//! Asks for a leader of a new term, which assumes nothing about this member's log.
//!
//! A leader never forgets what a follower has acknowledged, so it would not send lost entries again. Both requests are
//! ordinary raft messages, and work with etcd: first a leadership transfer, which clients hardly notice, and if that
//! fails a message of a higher term, which makes the leader step down.

use crate::consensus::node::Node;
use crate::replication::connectivity::ConnectedPeers;
use raft::eraftpb::{Message, MessageType};
use std::time::Duration;

/// The time between two requests for a new term. A leader abandons a leadership transfer after one election timeout.
const NEW_TERM_RETRY_ELECTIONS: u32 = 2;
/// How many leadership transfers a member requests before it makes the leader step down.
const NEW_TERM_TRANSFERS: u32 = 2;

/// The requests of a member that responds to no leader of its term.
pub(crate) struct NewTermRequests {
    interval: Duration,
    /// When the last request was sent, and how many this leader has ignored.
    last: Option<(Duration, u32)>,
}

impl NewTermRequests {
    pub(super) fn new(election_timeout: Duration) -> NewTermRequests {
        NewTermRequests {
            interval: NEW_TERM_RETRY_ELECTIONS * election_timeout,
            last: None,
        }
    }

    /// Handles a message of the old term. Heartbeats that continue show that the leader has a quorum without this
    /// member, so that another can be elected.
    pub(super) fn on_message(
        &mut self,
        message: &Message,
        voters: &[u64],
        connected: &ConnectedPeers,
        node: &mut Node,
        now: Duration,
    ) {
        let is_due = self.last.is_none_or(|(at, _)| now >= at + self.interval);
        if message.msg_type() != MessageType::MsgHeartbeat || !is_due {
            return;
        }
        let continued = self.last.filter(|(at, _)| now < *at + 2 * self.interval);
        let ignored = continued.map_or(0, |(_, ignored)| ignored + 1);
        self.last = Some((now, ignored));
        let own = node.id();
        let leader = message.from;
        let mut others: Vec<u64> = voters
            .iter()
            .copied()
            .filter(|id| ![own, leader].contains(id))
            .collect();
        others.sort_by_key(|id| !connected.is_connected(*id));
        let transferee = others.iter().cycle().nth(ignored as usize);
        let (kind, from, term) = match transferee {
            _ if ignored >= NEW_TERM_TRANSFERS => {
                (MessageType::MsgAppendResponse, own, node.term().max(message.term) + 1)
            }
            Some(transferee) => (MessageType::MsgTransferLeader, *transferee, message.term),
            None => return,
        };
        tracing::info!(
            leader = format_args!("{leader:x}"),
            ?kind,
            "asking for a leader of a new term"
        );
        node.send(Message {
            msg_type: kind as i32,
            to: leader,
            from,
            term,
            reject: true,
            ..Message::default()
        });
    }
}
