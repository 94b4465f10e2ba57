//! Relays progress hints to the serve cores and members that have subscribed to them.
//!
//! A client's get and its watch may reach different cores or members. Hints bypass raft, and may be lost. Without
//! subscribers, as in a cluster whose clients never wait for a watch, the serve cores send none.
//!
//! A core or member stays subscribed for ten minutes after one of its clients has requested progress. A member that
//! lags keeps a hint until it has applied the revision.

use super::outgoing::PeerTransportCommands;
use crate::mailbox::messages::Reply;
use crate::mailbox::replies::Replies;
use ringd_state_machine::mvcc::watch::ProgressHintMessage;
use std::collections::BTreeMap;
use std::time::Duration;

/// How long a serve core or member gets progress hints after it has subscribed.
const PROGRESS_HINT_SUBSCRIPTION: Duration = Duration::from_secs(600);

/// A sender or recipient of progress hints.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum HintEndpoint {
    /// A serve core of this member, by index.
    Core(usize),
    /// Another member, by ID.
    Peer(u64),
}

/// The subscribers of progress hints.
#[derive(Default)]
pub(crate) struct ProgressHintRelay {
    /// When each subscription expires.
    subscribers: BTreeMap<HintEndpoint, Duration>,
}

impl ProgressHintRelay {
    /// Handles a message from a serve core or a peer. `peers` are the IDs of the other members.
    pub(crate) fn relay(
        &mut self,
        from: HintEndpoint,
        message: ProgressHintMessage,
        peers: impl Iterator<Item = u64>,
        replies: &mut Replies,
        outgoing: &mut PeerTransportCommands,
        now: Duration,
    ) {
        let is_local = matches!(from, HintEndpoint::Core(_));
        let ProgressHintMessage::Hints(hints) = &message else {
            self.subscribers.insert(from, now + PROGRESS_HINT_SUBSCRIPTION);
            for id in peers.filter(|_| is_local) {
                outgoing.send_hints(id, ProgressHintMessage::Subscribe);
            }
            return;
        };
        for subscriber in self.subscribers.keys().filter(|subscriber| **subscriber != from) {
            match *subscriber {
                HintEndpoint::Core(core) => replies.send(core, Reply::ProgressHints(hints.clone())),
                HintEndpoint::Peer(id) if is_local => outgoing.send_hints(id, message.clone()),
                HintEndpoint::Peer(_) => {}
            }
        }
    }

    /// Removes the subscriptions that were not renewed.
    pub(crate) fn expire(&mut self, now: Duration) {
        self.subscribers.retain(|_, until| now < *until);
    }

    /// Whether any serve core or peer wants hints.
    pub(crate) fn has_subscribers(&self) -> bool {
        !self.subscribers.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::HintEndpoint::{Core, Peer};
    use super::*;
    use crate::peer_protocol::messages::TransportCommand;
    use ringd_state_machine::mvcc::watch::ProgressHint;

    /// Relays a message on a member whose peers are 7 and 8, and returns its recipients.
    fn recipients(
        relay: &mut ProgressHintRelay,
        from: HintEndpoint,
        message: &ProgressHintMessage,
    ) -> Vec<HintEndpoint> {
        let mut replies = Replies::default();
        let mut outgoing = PeerTransportCommands::new(Duration::ZERO);
        let peers = [7, 8].into_iter();
        relay.relay(
            from,
            message.clone(),
            peers,
            &mut replies,
            &mut outgoing,
            Duration::ZERO,
        );
        let peers = outgoing.take().map(|command| match command {
            TransportCommand::ProgressHints { to, message: sent } if sent == *message => Peer(to),
            other => panic!("{other:?}"),
        });
        replies.take().map(|(core, _)| Core(core)).chain(peers).collect()
    }

    #[test]
    fn hints_reach_the_other_subscribers_and_never_a_third_member() {
        let subscribe = ProgressHintMessage::Subscribe;
        let hints = ProgressHintMessage::Hints(vec![ProgressHint::of_probe(b"/pods", 5)]);
        let mut relay = ProgressHintRelay::default();
        assert_eq!(recipients(&mut relay, Core(0), &hints), []);
        assert_eq!(recipients(&mut relay, Core(1), &subscribe), [Peer(7), Peer(8)]);
        assert_eq!(recipients(&mut relay, Peer(7), &subscribe), []);
        assert_eq!(recipients(&mut relay, Core(0), &hints), [Core(1), Peer(7)]);
        assert_eq!(recipients(&mut relay, Core(1), &hints), [Peer(7)]);
        assert_eq!(recipients(&mut relay, Peer(8), &hints), [Core(1)]);
        relay.expire(PROGRESS_HINT_SUBSCRIPTION / 2);
        assert!(relay.has_subscribers());
        relay.expire(PROGRESS_HINT_SUBSCRIPTION);
        assert!(!relay.has_subscribers());
    }
}
