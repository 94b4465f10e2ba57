//! Decides which serve cores a store update wakes, so that idle threads add nothing to the cost of a write.
//!
//! A thread that stays asleep skips the unwatched events when it next runs. It is woken before they amount to
//! [`WATCH_SKIPPED_BYTES_MAX`], so its cursor never falls out of the in-memory event window because of this.

use crate::limits::{WATCH_FILTERED_RECORDS_MAX, WATCH_SKIPPED_BYTES_MAX};
use crate::mailbox::messages::StoreUpdateSubscription;
use ringd_state_machine::mvcc::revision::Revision;
use ringd_state_machine::mvcc::view::View;
use ringd_state_machine::state_table::ClusterRole;

/// Which store updates wake each serve core, and which have been announced.
pub(crate) struct StoreUpdateSubscribers {
    cores: Vec<StoreUpdateSubscriber>,
    /// The store revision last announced to the subscribed threads.
    revision: i64,
    global: Option<ChangesThatWakeAllCores>,
}

struct StoreUpdateSubscriber {
    subscription: StoreUpdateSubscription,
    /// The running total of event bytes written, as of the last time that this subscriber was woken.
    woken_at_bytes: u64,
}

/// The store state whose change concerns every serve core: reads get deadlines after a compaction, watches are
/// authorized again after a change of permissions, and readers of an expired checkpoint retry with a new one.
#[derive(PartialEq, Eq)]
struct ChangesThatWakeAllCores {
    compact_revision: i64,
    auth_revision: Option<u64>,
    root_generation: u64,
    /// The initial copy of a standby cluster ends all watches.
    role: ClusterRole,
}

impl StoreUpdateSubscribers {
    /// Subscribes `cores` serve cores to every store update.
    pub(super) fn new(cores: usize) -> StoreUpdateSubscribers {
        let subscriber = |_| StoreUpdateSubscriber {
            subscription: StoreUpdateSubscription::EveryView,
            woken_at_bytes: 0,
        };
        StoreUpdateSubscribers {
            cores: (0..cores).map(subscriber).collect(),
            revision: 0,
            global: None,
        }
    }

    /// Replaces a serve core's choice of the store updates that wake it.
    pub(super) fn set(&mut self, core: usize, subscription: StoreUpdateSubscription) {
        self.cores[core].subscription = subscription;
    }

    /// Calls `wake` for each serve core that the new `view` concerns. `appended_bytes` is the total appended to the
    /// in-memory event window.
    pub(super) fn announce(&mut self, view: &View, appended_bytes: u64, mut wake: impl FnMut(usize)) {
        let global = Some(ChangesThatWakeAllCores {
            compact_revision: view.compact_revision,
            auth_revision: view.permissions.as_ref().map(|permissions| permissions.revision()),
            root_generation: view.pages.generation(),
            role: view.role,
        });
        let concerns_all = self.global != global;
        self.global = global;
        let first = std::mem::replace(&mut self.revision, view.revision) + 1;
        for (core, subscriber) in self.cores.iter_mut().enumerate() {
            let is_concerned = match &subscriber.subscription {
                _ if concerns_all => true,
                StoreUpdateSubscription::EveryView => true,
                StoreUpdateSubscription::Keys(filter) if filter.is_empty() => false,
                StoreUpdateSubscription::Keys(filter) => {
                    // A large batch of events amortizes the wakeup, so it is not searched to its end for watched keys.
                    let mut records = view.window.scan(Revision::new(first, 0)).enumerate();
                    appended_bytes.wrapping_sub(subscriber.woken_at_bytes) >= WATCH_SKIPPED_BYTES_MAX
                        || first < view.window.first_main()
                        || records
                            .any(|(nth, record)| nth >= WATCH_FILTERED_RECORDS_MAX || filter.matches(record.key()))
                }
            };
            if is_concerned {
                subscriber.woken_at_bytes = appended_bytes;
                wake(core);
            }
        }
    }
}
