//! Typed calls to the log core: each request type is paired with its response type.

#![allow(clippy::result_large_err, reason = "the error is the reply that was passed in")]

use super::leases::{LeaseAnswer, LeaseCheck, LeaseOperation};
use super::messages::{
    LeaderAddress, MemberChange, MemberChangeError, MoveLeaderError, Reply, Request, RequestDropReason,
};
use crate::assembly::presence::{Applicant, MemberReport};
use bytes::Bytes;
use ringd_flow::{Flow, Wait, WriteCost};
use ringd_proto::ringdpb::{MetadataChangesResponse, Witness};
use ringd_state_machine::auth::AuthError;
use ringd_state_machine::mvcc::readers::CompactionGuard;
use ringd_state_machine::mvcc::removed::RemovedRecords;
use ringd_state_machine::mvcc::view::View;
use ringd_state_machine::state::members::Member;
use ringd_state_machine::state::outcome::Outcome;
use ringd_storage::pages::DefragmentationError;
use ringd_storage::pages::Root;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

/// A request to the log core with a typed response.
pub trait LogCoreRequest: Sized {
    /// The response type.
    type Response;

    /// Builds the request message; its reply carries `token`.
    fn request(self, token: u64) -> Request;

    /// Extracts the response, or returns the reply if it is of another kind.
    fn response(reply: Reply) -> Result<Self::Response, Reply>;
}

/// Converts a reply into the response to `Q`, or the reason why the request was dropped.
pub fn response<Q: LogCoreRequest>(reply: Reply) -> Result<Q::Response, RequestDropReason> {
    Q::response(reply).map_err(|reply| match reply {
        Reply::Dropped { reason, .. } => reason,
        // The log core always replies with the kind that matches the request.
        other => unreachable!("reply {other:?} does not match the request"),
    })
}

/// Defines [`LogCoreRequest`] types, each with its `Request` and `Reply` variants.
macro_rules! rpcs {
    ($(
        $(#[$doc:meta])*
        $name:ident { $($field:ident: $type:ty),* } -> $response:ty {
            $reply:ident { $($part:ident),* } => $value:expr
        }
    )*) => {
        $(
            $(#[$doc])*
            #[derive(Clone, Debug)]
            #[allow(missing_docs, reason = "they are described at the request")]
            pub struct $name {
                $(pub $field: $type,)*
            }

            impl LogCoreRequest for $name {
                type Response = $response;

                fn request(self, token: u64) -> Request {
                    let $name { $($field),* } = self;
                    Request::$name { token $(, $field)* }
                }

                fn response(reply: Reply) -> Result<$response, Reply> {
                    match reply {
                        Reply::$reply { $($part,)* .. } => Ok($value),
                        other => Err(other),
                    }
                }
            }
        )*
    };
}

/// The result of an applied proposal.
#[derive(Debug)]
pub struct AppliedProposal {
    /// The entry's outcome.
    pub outcome: Outcome,
    /// The view published after the entry's batch was applied.
    pub view: Arc<View>,
    /// Keeps compaction from removing the revisions that the outcome's ranges will read.
    pub hold: Option<CompactionGuard>,
    /// How long the entry's batch took to apply.
    pub apply_time: Duration,
    /// How long flow control held the write.
    pub wait: Wait,
}

rpcs! {
    /// Proposes a request and waits until it is applied.
    Propose {
        id: u64, payload: Bytes, delta: Option<Bytes>, cost: WriteCost, deadline: Option<Duration>,
        flow: Option<Flow>, based_on: Option<NonZeroU64>
    } -> AppliedProposal {
        Applied { outcome, view, hold, apply_time, wait } => AppliedProposal { outcome, view, hold, apply_time, wait }
    }
    /// Renews leases, or returns their remaining TTLs.
    LeaseBatch { operation: LeaseOperation, ids: Vec<i64> } -> Vec<LeaseAnswer> { LeaseAnswers { answers } => answers }
    /// Checks that users may read, or write, all keys of leases.
    CheckLeases { checks: Vec<LeaseCheck>, writes: bool } -> Vec<Result<(), AuthError>> {
        LeasesChecked { permitted } => permitted
    }
    /// Lists all lease IDs.
    Leases {} -> Arc<[i64]> { Leases { ids } => ids }
    /// Returns the leader's address.
    Leader {} -> Option<LeaderAddress> { Leader { leader } => leader }
    /// Returns the member's status.
    Status {} -> Box<super::messages::Status> { Status { status } => status }
    /// Lists the quotas.
    Quotas { query: super::messages::QuotaQuery } -> super::messages::QuotaReport { Quotas { report } => *report }
    /// Reports whether the cluster is a standby cluster, and its fences.
    Standby { with_accounts: bool } -> super::messages::StandbyReport { Standby { report } => *report }
    /// Reports the changes of leases, users, roles and quotas since a witness.
    Metadata { after: Option<Witness>, with_state: bool } -> MetadataChangesResponse { Metadata { report } => *report }
    /// Returns the index of the last witness, or 0.
    LastWitness {} -> u64 { LastWitness { index } => index }
    /// Waits until the published view is recent enough for a linearizable read.
    ReadIndex {} -> () { ReadIndexConfirmed {} => () }
    /// Changes the membership and returns the new member list.
    ChangeMembers { id: u64, change: MemberChange, reachable: Option<Vec<u64>>, based_on: Option<NonZeroU64> }
        -> Result<Vec<Member>, MemberChangeError> {
        Members { result } => result
    }
    /// Makes the checks of [`ChangeMembers`] without proposing.
    CheckMemberChange { change: MemberChange, reachable: Option<Vec<u64>> } -> Result<(), MemberChangeError> {
        MemberChangeChecked { result } => result
    }
    /// Returns what the scrubber is to verify; `None` while it must wait.
    ScrubTargets {} -> Option<Box<super::scrub::ScrubTargets>> { ScrubTargets { targets } => targets }
    /// Returns this member's response to a peer's probe, and passes on an authorized request to join.
    Assembly { applicant: Option<Box<Applicant>> } -> MemberReport { Assembly { report } => *report }
    /// Checkpoints everything applied.
    Checkpoint {} -> () { Checkpointed {} => () }
    /// Returns the newest checkpoint, and the compacted records that it still holds.
    NewestCheckpoint {} -> Box<(Root, RemovedRecords)> { NewestCheckpoint { checkpoint } => checkpoint }
    /// Erases what is compacted from the page file, and shrinks it.
    Defragment {} -> Result<(), DefragmentationError> { Defragmented { result } => result }
    /// Transfers leadership to another member.
    MoveLeader { to: u64 } -> Result<(), MoveLeaderError> { LeaderMoved { result } => result }
}
