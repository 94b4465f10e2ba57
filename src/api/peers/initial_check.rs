//! `InitialCorruptCheck`: a member with data compares its history with the others' before it serves.
//!
//! Unlike etcd, a member serves its hash during its own check, so members that start together compare with each other.
//! Healthy members then see a mismatch too, and must not all exit: a member whose hash agrees with a quorum continues.
//! One that cannot read its history, or against which a quorum agrees, continues too if it can be repaired.

use super::corruption::{PeerHash, request_hash};
use super::hash_kv::{COMPACTED, FUTURE, HashError, hash_at};
use super::task_context::PeerTaskContext;
use crate::api::core::ApiCore;
use crate::limits::client::INITIAL_CHECK_PAUSE;
use ringd_base::io::corruption::Damage;
use ringd_engine::consensus::node::quorum;
use ringd_engine::log_core::mailbox::messages::Request;
use ringd_runtime::net::Connections;
use ringd_runtime::reactor::serve;
use ringd_state_machine::mvcc::compactions::KvHash;
use ringd_state_machine::state::members::Member;
use std::time::Instant;

/// The result of comparing hashes with one peer.
#[derive(Clone, Debug, PartialEq, Eq)]
enum PeerHashComparison {
    Equal,
    Different,
    /// The peer responded, but the two members have no range of revisions in common.
    Incomparable,
    /// The request failed with this error.
    Unreachable(String),
}

/// The results of the hash comparisons with all peers.
struct PeerHashComparisons<'a>(&'a [PeerHashComparison]);

impl PeerHashComparisons<'_> {
    fn count(&self, outcome: &PeerHashComparison) -> usize {
        self.0.iter().filter(|found| *found == outcome).count()
    }

    fn is_quorum(&self, peers: usize) -> bool {
        peers + 1 >= quorum(self.0.len() + 1)
    }

    fn has_failed(&self) -> bool {
        self.count(&PeerHashComparison::Different) > 0 && !self.is_quorum(self.count(&PeerHashComparison::Equal))
    }

    /// Whether to wait for unreachable peers: their hashes could still form a matching quorum after a mismatch, or too
    /// few peers have responded for a quorum.
    fn needs_more(&self) -> bool {
        let reached = self
            .0
            .iter()
            .filter(|found| !matches!(found, PeerHashComparison::Unreachable(_)));
        let reached = reached.count();
        reached < self.0.len() && (self.has_failed() || !self.is_quorum(reached))
    }
}

/// Runs the initial corruption check. The error text is etcd's.
pub async fn run(connections: &Connections<ApiCore>, members: &[Member], may_repair: bool) -> Result<(), String> {
    let cx = PeerTaskContext::new(connections);
    let id = format!("{:x}", cx.member_id);
    tracing::info!("local-member-id" = id, timeout = ?cx.timeout, "starting initial corruption check");
    let peers: Vec<&Member> = members.iter().filter(|member| member.id != cx.member_id).collect();
    let own = match hash_at(connections, 0).await {
        Ok((own, _)) => own,
        // The reader has reported the damage to the log core.
        Err(HashError::ReadFailed(_)) if may_repair && !peers.is_empty() => {
            let what = "initial corruption check failed to read this member's data; continuing, so that it is repaired";
            tracing::error!("local-member-id" = id, "{what}");
            return Ok(());
        }
        Err(_) => return Err(format!("{id} failed to fetch hash")),
    };
    let mut outcomes = vec![PeerHashComparison::Unreachable(String::new()); peers.len()];
    let deadline = Instant::now() + cx.timeout;
    loop {
        let round = peers.iter().zip(outcomes).map(async |(peer, before)| match before {
            PeerHashComparison::Unreachable(_) => compare(&cx, &own, peer).await,
            known => known,
        });
        outcomes = serve::join(round).await;
        if !PeerHashComparisons(&outcomes).needs_more() || Instant::now() >= deadline || cx.is_stopping() {
            break;
        }
        serve::sleep(INITIAL_CHECK_PAUSE).await;
    }
    for (peer, outcome) in peers.iter().zip(&outcomes) {
        if let PeerHashComparison::Unreachable(error) = outcome {
            let peer = format!("{:x}", peer.id);
            tracing::warn!("remote-peer-id" = peer, error, "failed hash kv request");
        }
    }
    let problem = match conclude(&id, &PeerHashComparisons(&outcomes)) {
        Ok(()) => return Ok(()),
        Err(problem) => problem,
    };
    if !may_repair || !is_outvoted(&cx, members, own.revision).await {
        return Err(problem);
    }
    cx.post(Request::Damaged {
        damage: Damage::Diverged,
        description: problem,
    });
    Ok(())
}

/// Whether a quorum of the voters has one hash for a revision, and this member another. `newest` is its revision.
async fn is_outvoted(cx: &PeerTaskContext, members: &[Member], newest: i64) -> bool {
    let voters: Vec<&Member> = members.iter().filter(|member| !member.is_learner).collect();
    let hashes_at = async |revision| {
        let others = voters.iter().filter(|voter| voter.id != cx.member_id);
        let results = serve::join(others.map(|voter| request_hash(cx, voter, revision))).await;
        Vec::from_iter(results.into_iter().flatten())
    };
    let revision = (hashes_at(0).await.iter()).fold(newest, |lowest, peer| lowest.min(peer.header.revision));
    let Ok((own, _)) = hash_at(&cx.connections, revision).await else {
        return false;
    };
    let mut others = hashes_at(revision).await;
    others.retain(|peer| peer.compact_revision == own.compact_revision && peer.hash != own.hash);
    let votes = |peer: &PeerHash| others.iter().filter(|other| other.hash == peer.hash).count();
    others.iter().any(|peer| votes(peer) >= quorum(voters.len()))
}

fn conclude(id: &str, tally: &PeerHashComparisons<'_>) -> Result<(), String> {
    let (equal, different) = (
        tally.count(&PeerHashComparison::Equal),
        tally.count(&PeerHashComparison::Different),
    );
    if tally.has_failed() {
        return Err(format!("{id} found data inconsistency with peers"));
    } else if different > 0 {
        let what = "initial corruption check found peers that differ; continuing, as a quorum agrees with this member";
        tracing::error!("local-member-id" = id, equal, different, "{what}");
    } else if equal == 0 && !tally.0.is_empty() {
        let what = "initial corruption check skipped: no peer returned a comparable hash";
        tracing::warn!("local-member-id" = id, "{what}");
    } else {
        let what = "initial corruption checking passed; no corruption";
        tracing::info!("local-member-id" = id, "number-of-peers-checked" = equal, "{what}");
    }
    Ok(())
}

async fn compare(cx: &PeerTaskContext, own: &KvHash, peer: &Member) -> PeerHashComparison {
    let mut own = *own;
    let mut theirs = request_hash(cx, peer, own.revision).await;
    if theirs.as_ref().is_err_and(|error| error == FUTURE) {
        // The peer is behind: compare hashes at its newest revision.
        theirs = request_hash(cx, peer, 0).await;
        if let Ok(peer_hash) = &theirs {
            match hash_at(&cx.connections, peer_hash.header.revision).await {
                Ok((earlier, _)) => own = earlier,
                Err(_) => theirs = Err(FUTURE.to_string()),
            }
        }
    }
    let peer = format!("{:x}", peer.id);
    let reason = match theirs {
        Ok(peer_hash) => return compare_hashes(&own, &peer, &peer_hash),
        Err(error) if error == FUTURE => "cannot fetch hash from slow remote peer",
        Err(error) if error == COMPACTED => "cannot fetch hash from remote peer; local member is behind",
        Err(error) => return PeerHashComparison::Unreachable(error),
    };
    tracing::warn!("remote-peer-id" = peer, "{reason}");
    PeerHashComparison::Incomparable
}

/// Compares this member's key-value hash with a peer's. Hashes up to the same revision are comparable if they have the
/// same compact revision.
fn compare_hashes(own: &KvHash, peer: &str, peer_hash: &PeerHash) -> PeerHashComparison {
    if peer_hash.hash == own.hash {
        return PeerHashComparison::Equal;
    }
    let (outcome, what) = match peer_hash.compact_revision == own.compact_revision {
        true => (
            PeerHashComparison::Different,
            "found different hash values from remote peer",
        ),
        false => (
            PeerHashComparison::Incomparable,
            "found different compact revision values from remote peer",
        ),
    };
    tracing::warn!(
        "remote-peer-id" = peer,
        "local-member-revision" = own.revision,
        "local-member-compact-revision" = own.compact_revision,
        "local-member-hash" = own.hash,
        "remote-peer-revision" = peer_hash.header.revision,
        "remote-peer-compact-revision" = peer_hash.compact_revision,
        "remote-peer-hash" = peer_hash.hash,
        "{what}"
    );
    outcome
}

#[cfg(test)]
mod tests {
    use super::PeerHashComparison::{Different, Equal, Incomparable};
    use super::*;

    #[test]
    fn hashes_differ_only_after_the_same_compaction() {
        let own = KvHash {
            hash: 5,
            compact_revision: 2,
            revision: 9,
        };
        for (hash, compact_revision, expected) in [(5, 1, Equal), (6, 2, Different), (6, 3, Incomparable)] {
            let peer_hash = PeerHash {
                hash,
                compact_revision,
                ..PeerHash::default()
            };
            assert_eq!(compare_hashes(&own, "1", &peer_hash), expected);
        }
    }

    #[test]
    fn mismatch_fails_the_check_unless_a_quorum_agrees() {
        let down = || PeerHashComparison::Unreachable(String::new());
        for (outcomes, has_failed, needs_more) in [
            (vec![], false, false),
            (vec![Different], true, false),
            (vec![Equal, Different], false, false),
            (vec![Incomparable, Different], true, false),
            (vec![down(), Different], true, true),
            (vec![down(), Equal], false, false),
            (vec![down(), down()], false, true),
            (vec![Equal, Different, Different, Different], true, false),
        ] {
            let tally = PeerHashComparisons(&outcomes);
            let found = (tally.has_failed(), tally.needs_more());
            assert_eq!(found, (has_failed, needs_more), "{outcomes:?}");
        }
    }
}
