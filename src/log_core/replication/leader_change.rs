//! Finds the cause and the duration of each change of leader, as this member saw them.

use crate::counters::LeaderChangeCause;
use raft::eraftpb::{Message, MessageType};
use std::time::Duration;

/// The context of the votes that a leadership transfer asks for, in raft-rs and in etcd.
const CAMPAIGN_TRANSFER: &[u8] = b"CampaignTransfer";

/// The evidence about the next change of leader.
#[derive(Default)]
pub(crate) struct LeaderChangeEvidence {
    /// The last leader and its term; `None` before the first.
    last: Option<(u64, u64)>,
    /// When that leader last showed that it leads.
    heard_at: Duration,
    cause: Option<LeaderChangeCause>,
}

impl LeaderChangeEvidence {
    /// Notes a peer's raft message, before raft steps it.
    pub(crate) fn on_message(&mut self, message: &Message, now: Duration) {
        match message.get_msg_type() {
            MessageType::MsgTimeoutNow => self.cause = Some(LeaderChangeCause::Transfer),
            MessageType::MsgRequestVote if message.context == CAMPAIGN_TRANSFER => {
                self.cause = Some(LeaderChangeCause::Transfer);
            }
            MessageType::MsgHeartbeat | MessageType::MsgAppend if self.last == Some((message.from, message.term)) => {
                self.heard_at = now;
                self.cause.take_if(|cause| *cause == LeaderChangeCause::Gone);
            }
            _ => {}
        }
    }

    /// Notes that the leader's process is gone.
    pub(crate) fn on_gone(&mut self) {
        self.cause.get_or_insert(LeaderChangeCause::Gone);
    }

    /// Notes the current leader, which is `own` if this member leads. If it is new, returns the cause and the time
    /// since the previous one was last heard.
    pub(super) fn on_leader(
        &mut self,
        leader: u64,
        term: u64,
        own: u64,
        now: Duration,
    ) -> Option<(LeaderChangeCause, Duration)> {
        let previous = self.last.replace((leader, term));
        let is_new = previous != self.last;
        let took = now.saturating_sub(self.heard_at);
        if is_new || leader == own {
            self.heard_at = now;
        }
        let cause = self.cause.take_if(|_| is_new);
        let cause = previous.map_or(LeaderChangeCause::Startup, |_| {
            cause.unwrap_or(LeaderChangeCause::Timeout)
        });
        is_new.then_some((cause, took))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_suspicion_that_the_leader_refutes_is_not_the_cause() {
        let at = Duration::from_millis;
        let mut evidence = LeaderChangeEvidence::default();
        assert_eq!(
            evidence.on_leader(2, 1, 1, at(5)),
            Some((LeaderChangeCause::Startup, at(5)))
        );
        evidence.on_gone();
        let heartbeat = Message {
            msg_type: MessageType::MsgHeartbeat as i32,
            from: 2,
            term: 1,
            ..Message::default()
        };
        evidence.on_message(&heartbeat, at(100));
        assert_eq!(evidence.on_leader(2, 1, 1, at(200)), None);
        assert_eq!(
            evidence.on_leader(3, 2, 1, at(1200)),
            Some((LeaderChangeCause::Timeout, at(1100)))
        );
        evidence.on_gone();
        assert_eq!(
            evidence.on_leader(1, 3, 1, at(1230)),
            Some((LeaderChangeCause::Gone, at(30)))
        );
    }
}
