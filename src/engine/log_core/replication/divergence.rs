//! The warning that the members' data differs, and the choice of a snapshot's sources by hash (safety rule 53).
//!
//! A difference alone replaces no store. A snapshot that had to be taken without a quorum may have given the wrong data
//! a majority, and the odd member would then have the last right copy.

use crate::limits::repair::{HASH_PAUSE_FACTOR, HASH_WAIT_ELECTIONS};
use crate::peer_protocol::hashes::MemberHashes;
use ringd_base::injected_bug::is_injected;
use std::time::Duration;

/// This member's knowledge of differences between the members.
#[derive(Default)]
pub struct Divergence {
    member_id: u64,
    patience: Duration,
    /// The warning, which the transport keeps in a file.
    pub is_raised: bool,
    /// Whether a source was chosen while a voter was silent. The hashes are compared again when that one is back.
    pub owes_comparison: bool,
    is_outvoted: bool,
    /// The last comparison.
    hashes: MemberHashes,
    current_until: Duration,
    /// When the comparison in progress began, and this member's revision at that time.
    running: Option<(Duration, i64)>,
}

impl Divergence {
    pub fn new(member_id: u64, election_timeout: Duration) -> Divergence {
        Divergence {
            member_id,
            patience: HASH_WAIT_ELECTIONS * election_timeout,
            ..Divergence::default()
        }
    }

    pub fn hashes(&self) -> &MemberHashes {
        &self.hashes
    }

    pub fn is_outvoted(&self) -> bool {
        self.is_outvoted
    }

    pub fn is_current(&self, now: Duration) -> bool {
        now < self.current_until
    }

    /// Returns whether the caller must start a comparison, because none is current or in progress.
    pub fn begin(&mut self, revision: i64, now: Duration) -> bool {
        self.running.is_none() && !self.is_current(now) && self.running.replace((now, revision)).is_none()
    }

    /// Records a comparison. Returns whether the `members` differ, if it proves either.
    pub fn finish(&mut self, hashes: MemberHashes, took: Duration, members: &[u64], now: Duration) -> Option<bool> {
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
        self.is_outvoted = hashes.outvote(self.member_id);
        self.current_until = now + self.patience.max(HASH_PAUSE_FACTOR * took);
        self.hashes = hashes;
        differ
    }

    /// Whether this leader may send a snapshot. The cluster may need the receiver for its quorum, so a slow comparison
    /// delays it for long only under the warning.
    pub fn may_send_snapshot(&self, now: Duration) -> bool {
        let has_waited = self
            .running
            .is_none_or(|(since, _)| now >= since + self.patience && !self.is_raised);
        has_waited && !self.hashes.contradict(self.member_id)
    }

    /// Whether to refuse the snapshot of a `leader`, which compares no hashes if it runs etcd or an older release.
    pub fn distrusts(&self, leader: u64) -> bool {
        self.is_raised && (self.hashes.hashes.is_empty() || self.hashes.contradict(leader))
    }

    /// Records that a snapshot is taken or sent on the strength of the last comparison.
    pub fn record_transfer(&mut self) {
        let is_silent = |id: &u64| *id != self.member_id && self.hashes.of(*id).next().is_none();
        self.owes_comparison |= self.hashes.voters.iter().any(is_silent);
    }

    /// The only peers whose snapshots this member may take or recommend: those that a quorum confirms. `None` allows
    /// all, if too few could compare and no difference is known. A corrupt or outdated store is no copy worth keeping.
    pub fn sources(&self) -> Option<Vec<u64>> {
        let ids = self.hashes.hashes.iter().map(|(id, _)| *id);
        let confirmed = Vec::from_iter(ids.filter(|id| *id != self.member_id && self.hashes.confirm(*id)));
        ((self.is_raised || !confirmed.is_empty()) && !is_injected!(IgnoresHashes)).then_some(confirmed)
    }
}
