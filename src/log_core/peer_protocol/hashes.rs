//! The members' hashes of their histories, and what they prove (safety rule 53).

use crate::consensus::node::quorum;
use ringd_state_machine::mvcc::compactions::KvHash;

/// What a member knows of a difference between the members' data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Difference {
    /// Some members differ.
    Known,
    /// A quorum differs from this member.
    Outvoted,
}

/// The result of one comparison. Members apply at their own pace, so each may have hashes of several revisions.
#[derive(Clone, Debug, Default)]
pub struct MemberHashes {
    pub voters: Vec<u64>,
    /// Each member's ID and hash, at most one for a revision.
    pub hashes: Vec<(u64, KvHash)>,
}

impl MemberHashes {
    /// The hashes of member `id`.
    pub fn of(&self, id: u64) -> impl Iterator<Item = &KvHash> {
        (self.hashes.iter()).filter_map(move |(member, hash)| (*member == id).then_some(hash))
    }

    /// The revisions to ask for after the first round: the newest that two members have reached, that of member `own`,
    /// and the newest that all members have reached. At the last of these, a member that lags can break a tie.
    pub fn common_revisions(&self, own: u64) -> Vec<i64> {
        let mut revisions = Vec::from_iter(self.hashes.iter().map(|(_, hash)| hash.revision));
        revisions.sort_unstable();
        let own = self.of(own).next().map(|hash| &hash.revision);
        [revisions.iter().nth_back(1), own, revisions.first()]
            .into_iter()
            .flatten()
            .copied()
            .collect()
    }

    /// Adds hashes of earlier revisions. For a revision that it has compacted, a member responds with the hash that it
    /// stored during that compaction. Such a hash is left out: if the revision has deleted the last key, it covers
    /// other records than that of a member which has the same data and has not compacted yet.
    pub fn add_earlier(&mut self, hashes: impl IntoIterator<Item = (u64, KvHash)>) {
        for (id, hash) in hashes {
            if self.of(id).all(|known| known.compact_revision <= hash.compact_revision) {
                self.hashes.push((id, hash));
            }
        }
    }

    /// Whether member `id` has responded, but not for `revision`.
    pub fn lacks(&self, id: u64, revision: i64) -> bool {
        self.of(id).next().is_some() && self.of(id).all(|hash| hash.revision != revision)
    }

    /// The members that have hashed the same revisions as `hash`, with an equal result or with another.
    pub fn compared_with(&self, hash: &KvHash, is_equal: bool) -> impl Iterator<Item = u64> {
        let matches = move |(_, other): &&(u64, KvHash)| {
            (other.revision, other.compact_revision) == (hash.revision, hash.compact_revision)
                && (other.hash == hash.hash) == is_equal
        };
        self.hashes.iter().filter(matches).map(|(id, _)| *id)
    }

    fn count_voters(&self, hash: &KvHash, is_equal: bool) -> usize {
        self.compared_with(hash, is_equal)
            .filter(|id| self.voters.contains(id))
            .count()
    }

    fn is_contested(&self, hash: &KvHash) -> bool {
        self.compared_with(hash, false).next().is_some()
    }

    /// Whether any two members have different hashes of the same revisions.
    pub(crate) fn differ(&self) -> bool {
        self.hashes.iter().any(|(_, hash)| self.is_contested(hash))
    }

    /// Whether a quorum has the hash of member `id`. If any hashes differ, only a contested hash counts: agreement
    /// at a revision before the difference proves nothing.
    pub fn confirm(&self, id: u64) -> bool {
        let mut telling = self.of(id).filter(|hash| self.is_contested(hash) || !self.differ());
        telling.any(|hash| self.count_voters(hash, true) >= quorum(self.voters.len()))
    }

    /// Whether a quorum has the hash of the newest revision that member `id` has reported.
    pub(crate) fn is_newest_shared(&self, id: u64) -> bool {
        let newest = self.of(id).max_by_key(|hash| hash.revision);
        newest.is_some_and(|hash| self.count_voters(hash, true) >= quorum(self.voters.len()))
    }

    /// Whether enough voters for a quorum have compared with member `id`, and do not confirm it. That includes a tie.
    pub(crate) fn contradict(&self, id: u64) -> bool {
        let is_refuted = |hash: &KvHash| {
            let others = self.count_voters(hash, false);
            others > 0 && others + self.count_voters(hash, true) >= quorum(self.voters.len())
        };
        !self.confirm(id) && self.of(id).any(is_refuted)
    }

    /// Whether a quorum has one hash, and member `id` another.
    pub fn outvote(&self, id: u64) -> bool {
        self.contradict(id) && self.voters.iter().any(|voter| self.confirm(*voter))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Rows of a member, a revision, a compact revision and a hash. Member 4 is a learner.
    #[test]
    fn rule_53_only_comparable_hashes_of_voters_confirm_or_contradict() {
        let check = |rows: &[(u64, i64, i64, u32)], confirmed: &[u64], contradicted: &[u64]| {
            let row = |&(id, revision, compact_revision, hash)| {
                (
                    id,
                    KvHash {
                        hash,
                        compact_revision,
                        revision,
                    },
                )
            };
            let hashes = MemberHashes {
                voters: vec![1, 2, 3],
                hashes: rows.iter().map(row).collect(),
            };
            assert_eq!(Vec::from_iter((1..5).filter(|id| hashes.confirm(*id))), confirmed);
            assert_eq!(Vec::from_iter((1..5).filter(|id| hashes.contradict(*id))), contradicted);
        };
        let right = (1, 9, 0, 7);
        let wrong = (3, 9, 0, 8);
        check(&[right, (2, 9, 0, 7), wrong], &[1, 2], &[3]);
        check(&[right, (3, 9, 5, 8)], &[], &[]);
        check(&[right, (4, 9, 0, 8)], &[], &[]);
        check(&[right, wrong, (4, 9, 0, 8)], &[], &[1, 3, 4]);
        check(&[right, wrong, (1, 2, 0, 5), (2, 2, 0, 5), (3, 2, 0, 5)], &[], &[1, 3]);
        check(&[right, wrong, (1, 2, 0, 5), (2, 2, 0, 5), (3, 2, 0, 6)], &[1, 2], &[3]);
    }
}
