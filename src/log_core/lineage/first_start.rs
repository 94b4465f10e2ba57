//! What keeps a directory from starting.
//!
//! The only member of a new cluster asks nobody, and would acknowledge writes before a peer has called. A restored
//! cluster would outdate the one that it was restored from, even if that still serves. So at its first startup such a
//! member listens, and exits if a cluster takes its address for that of a member.

use super::standing::Standing;
use ringd_injected_bugs::is_injected;
use ringd_state_machine::state::members::Member;
use std::time::Duration;

/// How long a member listens. Members of ringd and etcd redial ten times a second.
pub const LISTEN_TIME: Duration = Duration::from_millis(400);

/// The directory of a member that has never run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NewDirectory {
    Empty,
    Restored,
}

impl NewDirectory {
    /// Whether a request for a raft stream from the member `from` to the member `to` ends the startup. A restore
    /// replaces a cluster that has stopped serving, but an empty directory replaces none.
    pub fn yields_to(self, from: u64, to: u64, caller: &Standing) -> bool {
        // A member that has moved calls its own former address, which it no longer needs.
        let is_current = from != to && !caller.is_outdated;
        // The other members of the same restore may serve already, and await this one.
        let serves_without = caller.has_leader && caller.claim.lineage().is_some() && !caller.awaited.contains(&to);
        is_current && (self == NewDirectory::Empty || serves_without) && !is_injected!(IgnoresCallers)
    }
}

/// The name of the member `own.id` to which the directory belongs, if the flags in `own` describe another member of its
/// cluster. Both would vote under one ID.
pub fn other_owner<'a>(own: &Member, members: &'a [Member]) -> Option<&'a str> {
    let has_url = |member: &Member| member.peer_urls.iter().any(|url| own.peer_urls.contains(url));
    let owner = members.iter().find(|member| member.id == own.id && !has_url(member))?;
    let is_described = |member: &Member| member.name == own.name && has_url(member);
    (owner.name != own.name && members.iter().any(is_described)).then_some(&owner.name)
}
