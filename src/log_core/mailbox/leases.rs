//! The requests about leases that only the leader can answer. They travel in batches.

use ringd_state_machine::state::lease::{DelegatedRenewer, TimeToLive};
use std::sync::Arc;

/// The request that a batch makes for each of its leases.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseOperation {
    Renew,
    TimeToLive,
    TimeToLiveWithKeys,
}

impl LeaseOperation {
    pub const ALL: [LeaseOperation; 3] = [Self::Renew, Self::TimeToLive, Self::TimeToLiveWithKeys];
}

/// The result for one lease of a batch.
#[derive(Debug)]
pub enum LeaseAnswer {
    /// Ask the leader again. Either this member does not lead, or the answer would delay or enlarge the whole batch.
    Retry,
    NotFound,
    Renewed {
        ttl_s: i64,
        /// Lets the requesting thread renew the lease directly from now on, where that is allowed.
        renewer: Option<DelegatedRenewer>,
    },
    Remaining(TimeToLive),
}

/// A check of a user's access to all keys of a lease.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LeaseCheck {
    /// The user's name, and the auth revision at which the user was authenticated.
    pub user: Arc<(String, u64)>,
    /// `None` for all leases.
    pub id: Option<i64>,
}
