//! What serve cores ask of the log core, each question with the type of its answer.

use super::messages::{
    DbSize, Dropped, LeaderAddress, MemberChange, MemberError, MoveError, NotPrimary, Reply, Request,
};
use crate::access::AccessError;
use crate::mvcc::readers::Hold;
use crate::mvcc::view::View;
use crate::state::lease::{Renewer, TimeToLive as LeaseTimeToLive};
use crate::state::members::Member;
use crate::state::outcome::Outcome;
use bytes::Bytes;
use std::sync::Arc;
use std::time::Duration;

/// A question, and what answers it.
pub trait Rpc: Sized {
    /// The answer.
    type Response;

    /// The request, whose answer comes with this token.
    fn request(self, token: u64) -> Request;

    /// The answer in a reply to such a request; else the reply.
    fn response(reply: Reply) -> Result<Self::Response, Reply>;
}

/// The answer to a question, or why there is none.
pub fn response<Q: Rpc>(reply: Reply) -> Result<Q::Response, Dropped> {
    Q::response(reply).map_err(|reply| match reply {
        Reply::Dropped { reason, .. } => reason,
        // The log core answers each request by its kind, which its tests see to.
        other => unreachable!("{other:?} is no answer to this question"),
    })
}

/// Pairs questions with their requests and replies.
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

            impl Rpc for $name {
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

/// What a proposal has done.
#[derive(Debug)]
pub struct Applied {
    /// What it did.
    pub outcome: Outcome,
    /// The state right behind the batch that it was applied in.
    pub view: Arc<View>,
    /// Keeps what the outcome's ranges will find in the index.
    pub hold: Option<Hold>,
    /// For how long apply had had the batch to do.
    pub apply_time: Duration,
}

rpcs! {
    /// Put this through the log.
    Propose { id: u64, payload: Bytes, quota_bytes: usize } -> Applied {
        Applied { outcome, view, hold, apply_time } => Applied { outcome, view, hold, apply_time }
    }
    /// Renew a lease: for how many seconds, 0 if there is none; `None` where this member does not lead.
    Renew { id: i64 } -> (Option<i64>, Option<Renewer>) {
        Renewed { ttl_s, renewer } => (ttl_s, renewer)
    }
    /// What is left of a lease; `None` if there is none.
    TimeToLive { id: i64, keys: bool } -> Result<Option<LeaseTimeToLive>, NotPrimary> {
        TimeToLive { lease } => lease
    }
    /// May this user read, or write, all keys of a lease?
    CheckLease { user: (String, u64), id: Option<i64>, writes: bool } -> Result<(), AccessError> {
        LeaseChecked { permitted } => permitted
    }
    /// All leases.
    Leases {} -> Arc<[i64]> { Leases { ids } => ids }
    /// Who leads.
    Leader {} -> Option<LeaderAddress> { Leader { leader } => leader }
    /// The member's state.
    Status {} -> Box<super::messages::Status> { Status { status } => status }
    /// Is what is published recent enough?
    ReadIndex {} -> () { ReadIndexConfirmed {} => () }
    /// Change the membership: all members after it.
    ChangeMembers { id: u64, change: MemberChange, reachable: Option<Vec<u64>> } -> Result<Vec<Member>, MemberError> {
        Members { result } => result
    }
    /// Make a checkpoint of what is applied, and a short file.
    Checkpoint { shrink: bool } -> DbSize { Checkpointed { file } => file }
    /// Hand leadership to another member.
    MoveLeader { to: u64 } -> Result<(), MoveError> { LeaderMoved { result } => result }
}
