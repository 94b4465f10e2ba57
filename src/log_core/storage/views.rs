//! Publishes the immutable snapshots (views) of the store that the serve cores read.

use super::subscriptions::StoreUpdateSubscribers;
use crate::consensus::node::Node;
use crate::mailbox::messages::{Reply, StoreUpdateSubscription};
use crate::mailbox::replies::Replies;
use ringd_state_machine::mvcc::readers::ActiveReadRevisions;
use ringd_state_machine::state::State;
use ringd_storage::pages::Root;

/// Publishes views of the state, and tracks the revisions that reads in progress are using.
pub(crate) struct ViewPublisher {
    /// The revisions that reads in progress are using.
    readers: ActiveReadRevisions,
    /// The applied index of the newest view.
    index: u64,
    /// The revision of the newest view.
    revision: i64,
    /// Whether the serve cores still have to be notified of the newest view.
    is_new: bool,
    subscriptions: StoreUpdateSubscribers,
}

impl ViewPublisher {
    /// Creates a publisher that has not published a view yet.
    pub(crate) fn new(readers: ActiveReadRevisions) -> ViewPublisher {
        ViewPublisher {
            subscriptions: StoreUpdateSubscribers::new(readers.cores()),
            readers,
            index: 0,
            revision: 0,
            is_new: false,
        }
    }

    /// The lowest revision that a read in progress is using.
    pub(super) fn lowest_reader(&self) -> i64 {
        self.readers.lowest()
    }

    /// The hash of the compaction at `revision`, if it has been computed.
    pub(super) fn compaction_hash(&self, revision: i64) -> Option<u32> {
        self.readers.compactions().hash_at(revision).map(|hash| hash.hash)
    }

    /// Publishes a view of the current state on top of the checkpoint `root`.
    pub(crate) fn publish(&mut self, state: &mut State, node: &Node, root: Root) {
        let index = state.applied_index();
        let revision = state.readable().revision;
        debug_assert!(index >= self.index && revision >= self.revision, "a view went back");
        assert!(
            root.fields().applied_index <= index,
            "rule 12: the view's pages are ahead of its index"
        );
        for compaction in state.take_compactions() {
            self.readers.compactions().record_applied(compaction);
        }
        state.publish(node.term(), node.is_sole_voter(), root);
        (self.index, self.revision) = (index, revision);
        self.is_new = true;
    }

    /// The applied index of the newest view.
    pub(crate) fn index(&self) -> u64 {
        self.index
    }

    /// Replaces a serve core's subscription to store updates. The thread is notified once, because the old subscription
    /// may have missed an update that was published while the request was queued.
    pub(crate) fn subscribe(&mut self, core: usize, subscription: StoreUpdateSubscription, replies: &mut Replies) {
        self.subscriptions.set(core, subscription);
        replies.send(core, Reply::Published);
    }

    /// Notifies every serve core, whatever its subscription.
    pub(crate) fn wake_all(&self, replies: &mut Replies) {
        (0..self.readers.cores()).for_each(|core| replies.send(core, Reply::Published));
    }

    /// Notifies the subscribed serve cores of a newly published view.
    pub(crate) fn announce(&mut self, state: &State, replies: &mut Replies) {
        if std::mem::take(&mut self.is_new) {
            let published = state.index().pin();
            let appended_bytes = state.window().appended_bytes();
            (self.subscriptions).announce(published.view(), appended_bytes, |core| {
                replies.send(core, Reply::Published)
            });
        }
    }
}
