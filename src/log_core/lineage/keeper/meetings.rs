//! What a member concludes from the standing of another process: whom it follows, and whether it is outdated.

use super::{LineageKeeper, Rival, has_run, shares_url};
use crate::consensus::node::Node;
use crate::lineage::standing::{Claim, Contact, Lineage, Meeting, Origin, Standing};
use crate::peer_protocol::messages::TransportCommand;
use crate::replication::outgoing::PeerTransportCommands;
use ringd_injected_bugs::is_injected;
use ringd_state_machine::state::members::Members;
use std::time::Duration;

/// The most peers whose standing a member without a lineage remembers. Any process can claim any ID.
const ADMITTED_MAX: usize = 1024;

const RUNBOOK: &str = "see docs/runbooks/outdated-member.md";

/// How the lineage `other` of the member `id` has come to outrank `own`.
fn replacement(id: u64, own: &Lineage, other: &Lineage) -> String {
    let cause = match other.origin {
        Origin::Restore { .. } if other.founded_at > own.founded_at => "was restored without this member",
        Origin::Recovery { .. } if other.founded_at > own.founded_at => "was recovered without this member",
        _ => "existed before this member's was bootstrapped",
    };
    format!("the cluster of member {id:x} {cause}")
}

impl LineageKeeper {
    pub(crate) fn on_meeting(
        &mut self,
        meeting: Meeting,
        node: &Node,
        members: &Members,
        outgoing: &mut PeerTransportCommands,
        now: Duration,
    ) {
        if !self.is_supported || meeting.standing.process == self.standing.process {
            return;
        }
        self.publish(node, members);
        let id = meeting.id;
        let peer = &meeting.standing;
        match (meeting.contact, self.standing.admits(peer)) {
            (Contact::Original, _) => self.meet_original(peer),
            (Contact::Peer, _) if id == self.standing.member_id => self.meet_copy(peer, members),
            (Contact::OtherCluster, _) => self.meet_other_cluster(id, peer, members, now),
            (Contact::Peer, Ok(())) if meeting.is_admitted => self.meet_fellow(meeting, node, members, outgoing),
            (Contact::Peer, Ok(())) => {}
            (Contact::Peer, Err(mismatch)) => {
                if meeting.is_admitted {
                    self.exclude(id, outgoing);
                }
                let reason = format!("this member and member {id:x} refuse each other: {mismatch}; {RUNBOOK}");
                self.meet_rival(id, peer, reason, now);
            }
        }
        self.publish(node, members);
    }

    fn exclude(&mut self, id: u64, outgoing: &mut PeerTransportCommands) {
        // The peer's standing may have changed since it was admitted, and new streams show the present one.
        if self.excluded.len() < ADMITTED_MAX && self.excluded.insert(id) {
            outgoing.push(TransportCommand::Disconnect(id));
        }
    }

    fn meet_fellow(&mut self, meeting: Meeting, node: &Node, members: &Members, outgoing: &mut PeerTransportCommands) {
        let Meeting { id, standing: peer, .. } = meeting;
        self.excluded.remove(&id);
        match (self.stored.claim.lineage(), peer.claim) {
            // A leader that commits alone has applied every addition, unless its directory is an old copy.
            (Some(_), Claim::Founded(_)) => {
                let is_current = node.is_leader() && node.is_sole_voter() && !node.has_pending_conf_change();
                if is_current && peer.has_leader && members.get(id).is_none() && !members.is_removed(id) {
                    self.outdate(format!("its directory is from before member {id:x} joined the cluster"));
                }
            }
            (Some(_), _) => {}
            (None, Claim::Founded(lineage)) => {
                self.adopt(lineage, peer.awaited);
                self.publish(node, members);
                self.admitted.remove(&id);
                for (id, earlier) in std::mem::take(&mut self.admitted) {
                    if self.standing.admits(&earlier).is_err() {
                        self.exclude(id, outgoing);
                    }
                }
            }
            (None, _) if self.admitted.len() < ADMITTED_MAX => drop(self.admitted.insert(id, peer)),
            (None, _) => {}
        }
    }

    /// Handles a peer that this member refuses.
    fn meet_rival(&mut self, id: u64, peer: &Standing, reason: String, now: Duration) {
        if let (Some(own), Some(other)) = (self.stored.claim.lineage(), peer.claim.lineage())
            && peer.has_leader
            && own.id != other.id
            && other.outranks(own)
        {
            return self.outdate(replacement(id, own, other));
        }
        let is_founding = matches!(self.standing.claim, Claim::Founding(_));
        let has_better_rival = self.rival.as_ref().is_some_and(|rival| rival.is_decisive);
        if peer.has_leader || is_founding && !peer.is_outdated && !has_better_rival {
            self.rival = Some(Rival {
                reason,
                is_decisive: is_founding && peer.has_leader,
                met_at: now,
            });
        }
    }

    /// Handles a process of another cluster that responds at the address of the member `id`, or calls this member as
    /// `id`. Addresses are reused and mistyped, so it counts only in the place of a member that has run, or of a
    /// founding member that it has awaited since before this lineage.
    fn meet_other_cluster(&mut self, id: u64, peer: &Standing, members: &Members, now: Duration) {
        let lineages = self.stored.claim.lineage().zip(peer.claim.lineage());
        let Some((own, other)) = lineages.filter(|_| peer.has_leader) else {
            return;
        };
        let has_taken_url = (members.get(id)).is_some_and(|member| has_run(member) && shares_url(member, peer));
        let has_run_there = other.outranks(own) && peer.started.contains(&id);
        let was_awaited = other.founded_at < own.founded_at && peer.awaited.contains(&id);
        if has_taken_url && other.outranks(own) && other.founded_at > own.founded_at.max(self.members_changed_at) {
            self.outdate(replacement(peer.member_id, own, other));
        } else if members.iter().count() == 1 && (has_run_there || was_awaited) {
            let caller = peer.member_id;
            self.rival = Some(Rival {
                reason: format!("member {caller:x} of another cluster calls this member as one of its own; {RUNBOOK}"),
                is_decisive: true,
                met_at: now,
            });
        }
    }

    /// Handles another process that runs as this member. The one that has followed the member's last move stays.
    fn meet_copy(&mut self, copy: &Standing, members: &Members) {
        let own = &self.standing;
        let Some((lineage, other)) = own
            .claim
            .lineage()
            .zip(copy.claim.lineage())
            .filter(|_| !copy.is_outdated)
        else {
            return;
        };
        // A move after a recovery may lead away from a cluster that goes on.
        let is_related = lineage.id == other.id || copy.is_recovered_from(own) && copy.moved_in < other.index;
        // The only member needs no quorum, so nothing keeps it from being cloned while it runs.
        let is_alone = members.iter().count() == 1;
        let is_clone_of = |clone: &Standing, original: &Standing| {
            is_alone && clone.moved_in > original.moved_in && original.started_at < clone.moved_at
        };
        let rank = |one: &Standing| (one.moved_in, one.is_at_own_url);
        if is_clone_of(own, copy) {
            self.stored
                .last_move
                .former_urls
                .retain(|url| !copy.peer_urls.contains(url));
            self.write_at = Some(Duration::ZERO);
        } else if is_related && copy.moved_in > 0 && rank(copy) > rank(own) && !is_clone_of(copy, own) {
            self.outdate("the member has moved to another peer URL, where it runs on a copy of this directory".into());
        }
    }

    fn meet_original(&mut self, original: &Standing) {
        let is_this_member = [0, self.standing.member_id].contains(&original.member_id);
        if is_this_member && !original.is_outdated && self.original.is_none() {
            let reason = "this member still runs at its old peer URL, so this copy could form a second cluster; stop \
                          the member there, and restart this one";
            tracing::error!("{reason}");
            self.original = Some(reason.to_string());
        }
    }

    fn outdate(&mut self, cause: String) {
        if self.stored.outdated.is_none() && !is_injected!(ServesWhenOutdated) {
            let reason = format!("this member is outdated: {cause}; it keeps its data, and serves nothing; {RUNBOOK}");
            tracing::error!("{reason}");
            self.stored.outdated = Some(reason);
            self.write_at = Some(Duration::ZERO);
        }
    }
}
