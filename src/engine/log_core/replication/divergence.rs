//! Settles a difference between two members' values for one revision, which a delta entry has revealed (safety rule
//! 53).
//!
//! The member that cannot expand the entry does not know who is right. It asks every peer for its base, and for the
//! value that the entry has written there. Whatever fits the entry's checksum lets apply continue. The same replies are
//! a vote: a member whose base differs from a quorum's repairs itself. The proposer, which has noticed nothing, learns
//! of the difference from the request, and holds its own vote.

use crate::consensus::node::quorum;
use crate::limits::repair::{BASE_WAIT_ELECTIONS, DISPUTE_SNAPSHOT_PAUSE_ELECTIONS};
use crate::peer_protocol::messages::{VersionQuery, VersionReply};
use ringd_base::io::crc::crc32c;
use std::collections::BTreeMap;
use std::time::Duration;

/// The parts of a peer's reply that the decisions need.
#[derive(Clone, Copy, Debug)]
struct PeerReport {
    /// `None` for a peer that does not know the request.
    applied_index: Option<u64>,
    /// The CRC-32C of its base, if it has one.
    checksum: Option<u32>,
}

/// The delta entry that apply waits for.
#[derive(Clone, Copy, Debug)]
struct BlockedEntry {
    index: u64,
    since: Duration,
}

/// The requests about one disputed base.
struct Inquiry {
    query: VersionQuery,
    blocked: Option<BlockedEntry>,
    reports: BTreeMap<u64, PeerReport>,
    is_decided: bool,
    ask_at: Duration,
    pause: Duration,
}

/// The outcome of the vote on a base.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// A quorum has this member's value.
    Agrees,
    /// A quorum has another value.
    Diverged,
    /// Every voter has replied, and no value has a quorum.
    Undecidable,
}

/// Why no peer's value will let apply continue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeadEnd {
    /// The other members have applied the entry, and have compacted the values since or cannot send them.
    LeftBehind,
    /// No member has the base that the entry was made from.
    BaseLost,
}

/// This member's inquiry, if it has one.
pub struct Divergence {
    member_id: u64,
    tick: Duration,
    election_timeout: Duration,
    inquiry: Option<Inquiry>,
    takes_snapshots_at: Duration,
}

impl Divergence {
    pub fn new(member_id: u64, tick: Duration, election_timeout: Duration) -> Divergence {
        Divergence {
            member_id,
            tick,
            election_timeout,
            inquiry: None,
            takes_snapshots_at: Duration::ZERO,
        }
    }

    pub fn is_idle(&self) -> bool {
        self.inquiry.is_none()
    }

    /// The index of the entry that apply waits for.
    pub fn blocked_index(&self) -> Option<u64> {
        Some(self.inquiry.as_ref()?.blocked?.index)
    }

    pub fn blocks_apply(&self) -> bool {
        self.blocked_index().is_some()
    }

    /// Whether a snapshot may come from the diverged member, which would then have a quorum on its side. A member that
    /// waits for a base falls behind, so that is just when its leader sends one.
    pub fn distrusts_snapshots(&self, now: Duration) -> bool {
        self.blocks_apply() || now < self.takes_snapshots_at
    }

    /// Begins an inquiry in place of any other. `blocked` is the entry that cannot be expanded, if there is one.
    pub fn begin(&mut self, query: VersionQuery, blocked: Option<u64>, now: Duration) {
        self.takes_snapshots_at = now + DISPUTE_SNAPSHOT_PAUSE_ELECTIONS * self.election_timeout;
        self.inquiry = Some(Inquiry {
            query,
            blocked: blocked.map(|index| BlockedEntry { index, since: now }),
            reports: BTreeMap::new(),
            is_decided: false,
            ask_at: now,
            pause: self.tick,
        });
    }

    /// Records that apply no longer waits.
    pub fn unblock(&mut self) {
        if let Some(inquiry) = &mut self.inquiry {
            inquiry.blocked = None;
        }
        self.inquiry.take_if(|inquiry| inquiry.is_decided);
    }

    /// The requests that are due. While apply waits, every peer is asked again, since it may have got further.
    pub fn requests(&mut self, peers: impl Iterator<Item = u64>, now: Duration) -> Vec<(u64, VersionQuery)> {
        let Some(inquiry) = self.inquiry.as_mut().filter(|inquiry| inquiry.ask_at <= now) else {
            return Vec::new();
        };
        inquiry.ask_at = now + inquiry.pause;
        inquiry.pause = (2 * inquiry.pause).min(self.election_timeout);
        let asked = peers.filter(|id| inquiry.blocked.is_some() || !inquiry.reports.contains_key(id));
        asked.map(|id| (id, inquiry.query.clone())).collect()
    }

    /// Records a peer's reply. Returns false if it belongs to an earlier inquiry.
    pub fn on_reply(&mut self, from: u64, query: &VersionQuery, reply: &VersionReply) -> bool {
        let Some(inquiry) = self.inquiry.as_mut().filter(|inquiry| inquiry.query == *query) else {
            return false;
        };
        let (applied_index, checksum) = match reply {
            VersionReply::Behind => return true,
            VersionReply::Unsupported => (None, None),
            VersionReply::Found {
                applied_index, base, ..
            } => (Some(*applied_index), base.as_deref().map(crc32c)),
        };
        let report = PeerReport {
            applied_index,
            checksum,
        };
        inquiry.reports.insert(from, report);
        true
    }

    /// Returns the outcome of the vote once, with the base's revision.
    pub fn verdict(&mut self, voters: &[u64]) -> Option<(Verdict, i64)> {
        let inquiry = self.inquiry.as_mut().filter(|inquiry| !inquiry.is_decided)?;
        let own = inquiry.query.checksum;
        let vote = |id: &u64| match inquiry.reports.get(id) {
            Some(report) => Some(report.checksum),
            None => (*id == self.member_id).then_some(Some(own)),
        };
        let votes: Vec<Option<u32>> = voters.iter().filter_map(vote).collect();
        let checksums = || votes.iter().flatten();
        let has_quorum =
            |checksum: &&u32| checksums().filter(|other| other == checksum).count() >= quorum(voters.len());
        let verdict = match checksums().find(has_quorum) {
            Some(checksum) if *checksum == own => Verdict::Agrees,
            Some(_) => Verdict::Diverged,
            None if votes.len() == voters.len() => Verdict::Undecidable,
            None => return None,
        };
        inquiry.is_decided = true;
        let revision = inquiry.query.base_revision;
        self.inquiry.take_if(|inquiry| inquiry.blocked.is_none());
        Some((verdict, revision))
    }

    /// Whether waiting for the peers' values is in vain. A quorum that cannot apply the entry waits for the proposer
    /// for as long as it takes: the only snapshot to be had would be the proposer's, with all its differences.
    pub fn dead_end(&self, peers: &[u64], voters: &[u64], now: Duration) -> Option<DeadEnd> {
        let inquiry = self.inquiry.as_ref()?;
        let blocked = inquiry.blocked?;
        if now < blocked.since + BASE_WAIT_ELECTIONS * self.election_timeout {
            return None;
        }
        let is_before = |report: &PeerReport| report.applied_index.is_some_and(|applied| applied < blocked.index);
        let is_stuck = |id: &&u64| **id == self.member_id || inquiry.reports.get(*id).is_some_and(is_before);
        if peers.iter().all(|id| is_stuck(&id)) {
            return Some(DeadEnd::BaseLost);
        }
        let is_quorum_stuck = voters.iter().filter(is_stuck).count() >= quorum(voters.len());
        (!is_quorum_stuck && !inquiry.reports.values().all(is_before)).then_some(DeadEnd::LeftBehind)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;

    const SECOND: Duration = Duration::from_secs(1);
    const VOTERS: [u64; 3] = [1, 2, 3];
    const ENTRY: u64 = 9;

    /// Member 1, whose base is "own", after these replies: a peer, its applied index and its base.
    fn after(replies: &[(u64, u64, Option<&'static str>)]) -> Divergence {
        let query = VersionQuery {
            key: "key".into(),
            base_revision: 2,
            next_revision: 3,
            checksum: crc32c(b"own"),
        };
        let mut divergence = Divergence::new(1, SECOND / 10, SECOND);
        divergence.begin(query.clone(), Some(ENTRY), Duration::ZERO);
        for &(from, applied_index, base) in replies {
            let reply = VersionReply::Found {
                applied_index,
                base: base.map(Bytes::from),
                next: None,
            };
            assert!(divergence.on_reply(from, &query, &reply));
        }
        divergence
    }

    #[test]
    fn rule_53_only_a_quorum_decides_who_has_diverged() {
        let verdict = |bases: &[Option<&'static str>]| {
            let replies: Vec<_> = (2..).zip(bases).map(|(from, base)| (from, ENTRY, *base)).collect();
            after(&replies).verdict(&VOTERS).map(|(verdict, _)| verdict)
        };
        assert_eq!(verdict(&[Some("other")]), None);
        assert_eq!(verdict(&[Some("own")]), Some(Verdict::Agrees));
        assert_eq!(verdict(&[Some("other"), Some("other")]), Some(Verdict::Diverged));
        assert_eq!(verdict(&[Some("other"), Some("third")]), Some(Verdict::Undecidable));
        assert_eq!(verdict(&[None, None]), Some(Verdict::Undecidable));
    }

    #[test]
    fn rule_53_quorum_that_cannot_expand_an_entry_never_takes_the_proposers_snapshot() {
        let dead_end = |replies: &[_]| after(replies).dead_end(&[2, 3], &VOTERS, 60 * SECOND);
        let (stuck, ahead) = ((2, ENTRY - 1, Some("own")), (3, ENTRY, None));
        assert_eq!(dead_end(&[]), None);
        assert_eq!(dead_end(&[stuck]), None);
        assert_eq!(dead_end(&[stuck, ahead]), None);
        assert_eq!(dead_end(&[(2, ENTRY, None), ahead]), Some(DeadEnd::LeftBehind));
        assert_eq!(dead_end(&[stuck, (3, ENTRY - 1, Some("own"))]), Some(DeadEnd::BaseLost));
        assert_eq!(after(&[ahead]).dead_end(&[2, 3], &VOTERS, SECOND / 2), None);
    }
}
