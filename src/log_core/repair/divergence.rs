//! The warning that the members' data differs, and the check of a snapshot's source by hash (safety rule 53).
//!
//! A difference alone replaces no store. A snapshot that had to be taken without a quorum may have given the wrong data
//! a majority, and the odd member would then have the last right copy. So an outvoted member keeps its data, and is out
//! of service until a quorum has its hash.

use crate::consensus::node::quorum;
use crate::peer_protocol::hashes::{Difference, MemberHashes};
use ringd_injected_bugs::is_injected;
use std::collections::BTreeMap;
use std::time::Duration;

/// How long a leader's snapshot waits for the members' hashes. Those hashes then stay current for at least as long.
const HASH_WAIT_ELECTIONS: u32 = 2;
/// A voter's hash is not awaited once that voter has been silent for the election timeout divided by this.
const HASH_SILENCE_DIVISOR: u32 = 3;
/// Hashes also stay current for this many times as long as they took, which bounds their share of the CPU and the disk.
const HASH_PAUSE_FACTOR: u32 = 10;

/// This member's knowledge of differences between the members.
#[derive(Default)]
pub(crate) struct Divergence {
    member_id: u64,
    election_timeout: Duration,
    /// How long a snapshot waits for a comparison, and how long the result stays current at least.
    patience: Duration,
    /// Whether the warning that the members' data differs is raised. The transport keeps it in a file.
    pub is_raised: bool,
    /// Whether a source was chosen while a voter was silent. The hashes are compared again when that voter is back.
    pub owes_comparison: bool,
    /// Whether a quorum has shared a hash that differs from this member's.
    pub(super) is_outvoted: bool,
    /// What the transport's file says.
    pub(super) recorded: Option<Difference>,
    /// The last comparison.
    hashes: MemberHashes,
    /// Until when that comparison is used instead of a new one.
    current_until: Duration,
    /// When the comparison in progress began, and this member's revision at that time.
    running: Option<(Duration, i64)>,
    /// The other voters that have sent a raft message during that comparison, and when they last did.
    heard: BTreeMap<u64, Duration>,
    /// The term and the commit index when a voter last needed a snapshot, and since when they have been the same.
    last_commit: Option<((u64, u64), Duration)>,
}

impl Divergence {
    pub(super) fn new(member_id: u64, election_timeout: Duration) -> Divergence {
        Divergence {
            member_id,
            election_timeout,
            patience: HASH_WAIT_ELECTIONS * election_timeout,
            ..Divergence::default()
        }
    }

    pub(crate) fn hashes(&self) -> &MemberHashes {
        &self.hashes
    }

    pub(crate) fn is_outvoted(&self) -> bool {
        self.is_outvoted
    }

    /// What must outlast a restart.
    pub(super) fn difference(&self) -> Option<Difference> {
        let outvoted = self.is_outvoted.then_some(Difference::Outvoted);
        outvoted.or(self.is_raised.then_some(Difference::Known))
    }

    pub(super) fn is_current(&self, now: Duration) -> bool {
        now < self.current_until
    }

    /// Returns whether the caller must start a comparison, because none is current or in progress.
    pub(super) fn begin(&mut self, revision: i64, now: Duration) -> bool {
        if self.running.is_some() || self.is_current(now) {
            return false;
        }
        self.running = Some((now, revision));
        self.heard.clear();
        true
    }

    /// Records a raft message from another voter.
    pub(super) fn on_message(&mut self, from: u64, voters: &[u64], now: Duration) {
        if self.running.is_some() && voters.contains(&from) {
            self.heard.insert(from, now);
        }
    }

    /// Whether the comparison in progress waits for `voters` that do not respond to heartbeats either. The responsive
    /// voters are then too few to outvote this leader, or to commit without the voter that needs a snapshot.
    pub(super) fn awaits_silent_voters(&self, voters: &[u64], now: Duration) -> bool {
        let silence = self.election_timeout / HASH_SILENCE_DIVISOR;
        let responsive = self.heard.values().filter(|at| now < **at + silence).count();
        self.running.is_some_and(|(since, _)| now >= since + silence) && responsive < quorum(voters.len())
    }

    /// Records a comparison. Returns whether the `members` differ; `None` if the hashes prove neither that nor their
    /// agreement.
    pub(super) fn finish(
        &mut self,
        hashes: MemberHashes,
        took: Duration,
        members: &[u64],
        now: Duration,
    ) -> Option<bool> {
        let (_, revision) = self.running.take()?;
        let is_shared = |hash| {
            members
                .iter()
                .all(|id| hashes.compared_with(hash, true).any(|equal| equal == *id))
        };
        let all_agree = (hashes.of(self.member_id)).any(|own| own.revision >= revision && is_shared(own));
        let differ = (hashes.differ() || all_agree).then(|| hashes.differ());
        self.owes_comparison &= !hashes
            .voters
            .iter()
            .all(|id| hashes.of(*id).any(|hash| hash.revision >= revision));
        // The silence of the opposing voters does not make this member's data right, nor does a lagging voter's hash.
        let is_confirmed =
            hashes.confirm(self.member_id) && (hashes.differ() || hashes.is_newest_shared(self.member_id));
        self.is_outvoted = hashes.outvote(self.member_id) || self.is_outvoted && !is_confirmed;
        self.current_until = now + self.patience.max(HASH_PAUSE_FACTOR * took);
        self.hashes = hashes;
        differ
    }

    /// Whether a leader that has uncommitted entries has committed none for an election timeout. Unlike the state of
    /// the connections, that also reveals a follower that responds but cannot write.
    pub(super) fn is_commit_stalled(&mut self, term: u64, commit_index: u64, now: Duration) -> bool {
        self.last_commit.take_if(|(last, _)| *last != (term, commit_index));
        let (_, since) = self.last_commit.get_or_insert(((term, commit_index), now));
        now >= *since + self.election_timeout
    }

    /// Whether this leader may send a snapshot. An outvoted leader never may. A snapshot that the quorum
    /// needs waits neither for a comparison nor for the end of a tie. Any other snapshot waits for both, but waits for
    /// a slow comparison only while the warning is raised.
    pub(super) fn may_send_snapshot(&self, is_needed: bool, now: Duration) -> bool {
        let has_waited = self
            .running
            .is_none_or(|(since, _)| now >= since + self.patience && !self.is_raised);
        !self.is_outvoted && (is_needed || has_waited && !self.hashes.contradict(self.member_id))
    }

    /// Whether to refuse the snapshot of a `leader`, which compares no hashes if it runs etcd or an older release. A
    /// receiver cannot tell whether the quorum needs it, so it waits only briefly for its first comparison.
    pub(crate) fn distrusts(&self, leader: u64, now: Duration) -> bool {
        let is_early = self.running.is_some_and(|(since, _)| now < since + self.patience);
        self.is_raised && (self.hashes.outvote(leader) || is_early && self.current_until.is_zero())
    }

    /// Records that a snapshot is taken or sent on the strength of the last comparison.
    pub(super) fn record_transfer(&mut self) {
        let is_silent = |id: &u64| *id != self.member_id && self.hashes.of(*id).next().is_none();
        self.owes_comparison |= self.hashes.voters.iter().any(is_silent);
    }

    /// The only peers whose snapshots may repair this member: those that a quorum confirms. If no peer is
    /// confirmed and no difference is known, `None` allows all peers: a corrupt or outdated store is not worth keeping.
    pub(super) fn sources(&self) -> Option<Vec<u64>> {
        let ids = self.hashes.hashes.iter().map(|(id, _)| *id);
        let confirmed = Vec::from_iter(ids.filter(|id| *id != self.member_id && self.hashes.confirm(*id)));
        ((self.is_raised || !confirmed.is_empty()) && !is_injected!(IgnoresHashes)).then_some(confirmed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringd_state_machine::mvcc::compactions::KvHash;

    #[test]
    fn rule_53_comparison_is_awaited_only_while_enough_voters_respond() {
        let voters = [1, 2, 3];
        let at = Duration::from_millis;
        let mut leader = Divergence::new(1, at(1000));
        assert!(!leader.awaits_silent_voters(&voters, at(5000)));
        assert!(leader.begin(5, at(5000)));
        // The time, the members that have just responded, and the verdict. Member 4 is a learner.
        for (now, heard, expected) in [
            (5200, &[3, 4][..], false),
            (5400, &[3, 4], true),
            (5500, &[2, 3], false),
            (5800, &[3], false),
            (5900, &[3], true),
        ] {
            heard.iter().for_each(|id| leader.on_message(*id, &voters, at(now)));
            assert_eq!(leader.awaits_silent_voters(&voters, at(now)), expected, "{now}");
        }
    }

    #[test]
    fn rule_53_tie_withholds_only_an_unneeded_snapshot_and_a_quorums_verdict_any() {
        let mut leader = Divergence::new(1, Duration::from_secs(1));
        let mut now = Duration::ZERO;
        // The hashes of the members from 1 on, and whether an unneeded and a needed snapshot may then be sent.
        for (values, expected) in [
            (&[7, 8][..], [false, true]),
            (&[7, 8, 8], [false, false]),
            (&[7, 8], [false, false]),
            (&[9, 9], [true, true]),
        ] {
            let hash = |&hash| KvHash {
                hash,
                compact_revision: 0,
                revision: 5,
            };
            let hashes = MemberHashes {
                voters: vec![1, 2, 3],
                hashes: (1..).zip(values.iter().map(hash)).collect(),
            };
            now += Duration::from_secs(10);
            assert!(leader.begin(5, now));
            leader.finish(hashes, Duration::ZERO, &[2, 3], now);
            assert_eq!(
                [false, true].map(|is_needed| leader.may_send_snapshot(is_needed, now)),
                expected
            );
        }
    }
}
