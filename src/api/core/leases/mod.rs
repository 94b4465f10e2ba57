//! A serve core's state for keep-alives and TTL queries. `api::leases` has the handlers, and describes their way.

pub(crate) mod queue;
mod renewers;
pub(crate) mod requests;

use queue::LeaseQueues;
use renewers::LeaseRenewers;
use ringd_memory::pool::{Account, Class, Pool};

/// One serve core's state for keep-alives and TTL queries. The requests themselves stay with their calls.
pub(crate) struct Leases {
    pub queues: LeaseQueues,
    pub renewers: LeaseRenewers,
    /// The memory of the pending requests.
    pub memory: Account,
}

impl Leases {
    pub(super) fn new(pool: &Pool) -> Leases {
        Leases {
            queues: LeaseQueues::default(),
            renewers: LeaseRenewers::default(),
            memory: pool.account(Class::Requests, 0),
        }
    }
}
