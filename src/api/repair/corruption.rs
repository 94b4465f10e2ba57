//! Corruption checks: the leader compares the members' hashes (etcd's `etcdserver/corrupt.go`).
//!
//! Two optional checks run periodically. One hashes the whole history; the other compares the hashes of compactions,
//! which have the same revision on every member. The leader raises CORRUPT for a member that differs, or for member 0
//! if no quorum agrees on a hash. The check at startup is in `initial_check`.
//!
//! The second check costs almost nothing, so among ringd members it always runs. Without its feature gate it raises no
//! alarm, and only starts the comparison that takes an outvoted member out of service (safety rule 53).

use crate::core::CoreHandle;
use crate::peers::task_context::PeerTaskContext;
use crate::repair::hash_kv::{self, COMPACTED, FUTURE, HashError};
use ringd_log_core::mailbox::messages::Request;
use ringd_peers::transport::PeerRequest;
use ringd_reactor::serve;
use ringd_state_machine::mvcc::compactions::KvHash;
use ringd_state_machine::state::StateError;
use ringd_state_machine::state::members::Member;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::time::Duration;

/// The intervals of the periodic corruption checks; `None` disables one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CorruptionChecks {
    /// The interval of the check that hashes the whole history.
    pub periodic: Option<Duration>,
    /// The interval of the check that compares compaction hashes.
    pub compactions: Duration,
    /// Whether that check raises CORRUPT, as with `CompactHashCheck`.
    pub raises_alarm: bool,
    /// `--scrub-interval`.
    pub scrub: Option<Duration>,
    /// Whether a member that fails the initial check may be repaired.
    pub may_repair: bool,
}

/// A peer's response to `/members/hashkv`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub(super) struct PeerHash {
    #[serde(default)]
    pub header: PeerHashHeader,
    #[serde(default)]
    pub hash: u32,
    #[serde(default)]
    pub compact_revision: i64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub(super) struct PeerHashHeader {
    #[serde(default)]
    pub revision: i64,
}

/// Why a peer's hash is missing. The first two cross the wire as etcd's texts.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum PeerHashError {
    #[error("{FUTURE}")]
    FutureRevision,
    #[error("{COMPACTED}")]
    Compacted,
    /// The peer has responded with another error, which has this text.
    #[error("{0}")]
    Refused(String),
    #[error("{url}: invalid hash response: {problem}")]
    InvalidResponse { url: String, problem: String },
    /// No response has arrived, for this reason.
    #[error("{0}")]
    Unreachable(String),
    #[error("the peer has not compacted yet")]
    NotCompacted,
}

impl PeerHashError {
    /// Parses the body of an error response.
    fn of_body(body: &[u8]) -> PeerHashError {
        match String::from_utf8_lossy(body).trim() {
            FUTURE => PeerHashError::FutureRevision,
            COMPACTED => PeerHashError::Compacted,
            text => PeerHashError::Refused(text.to_string()),
        }
    }
}

/// Why the periodic check of the whole history could not compare the members.
#[derive(Debug, thiserror::Error)]
enum ComparisonError {
    #[error("failed to get the member status from the log core")]
    NoStatus,
    #[error("{0:?}")]
    BadRevision(StateError),
    #[error("failed to read the key-value history")]
    ReadFailed,
    #[error("linearizable read failed; this member may no longer be the leader")]
    LeaderUnconfirmed,
}

impl From<HashError> for ComparisonError {
    fn from(error: HashError) -> ComparisonError {
        match error {
            HashError::BadRevision(error) => ComparisonError::BadRevision(error),
            HashError::ReadFailed(_) => ComparisonError::ReadFailed,
        }
    }
}

/// A peer's id, and its hash or the error.
type PeerResult = (u64, Result<PeerHash, PeerHashError>);

/// Requests the key-value hash up to `revision` from all other members.
async fn fetch_all(cx: &PeerTaskContext, members: &[Member], revision: i64) -> Vec<PeerResult> {
    let others = members
        .iter()
        .filter(|member| member.id != cx.member_id && !member.peer_urls.is_empty());
    serve::join(others.map(|member| async move { (member.id, fetch(cx, member, revision).await) })).await
}

async fn fetch(cx: &PeerTaskContext, member: &Member, revision: i64) -> Result<PeerHash, PeerHashError> {
    request_hash(cx, &member.peer_urls, revision)
        .await
        .inspect_err(|error| {
            let peer = format!("{:x}", member.id);
            tracing::warn!(
                "remote-peer-id" = peer,
                "requested-revision" = revision,
                error = error.to_string(),
                "failed hash kv request"
            );
        })
}

/// Requests a member's key-value hash up to `revision` (0 for its newest revision), trying each of its peer URLs.
pub(super) async fn request_hash(
    cx: &PeerTaskContext,
    urls: &[String],
    revision: i64,
) -> Result<PeerHash, PeerHashError> {
    send_hash_request(cx, urls, &format!(r#"{{"revision":{revision}}}"#)).await
}

/// Makes a member compare the hashes itself. If the request is lost, the next comparison repeats it.
pub(super) async fn report_difference(cx: &PeerTaskContext, urls: &[String]) {
    let _ = send_hash_request(cx, urls, hash_kv::DIFFERENCE_REPORT).await;
}

async fn send_hash_request(cx: &PeerTaskContext, urls: &[String], body: &str) -> Result<PeerHash, PeerHashError> {
    let mut last = PeerHashError::Unreachable(String::new());
    for url in urls {
        let request = PeerRequest {
            url,
            line: "GET /members/hashkv",
            content_type: "application/json",
            body: body.as_bytes(),
            token: None,
        };
        last = match cx.send(&request).await {
            Ok(result) if result.status == 200 => match serde_json::from_slice(&result.body) {
                Ok(peer_hash) => return Ok(peer_hash),
                Err(error) => PeerHashError::InvalidResponse {
                    url: url.clone(),
                    problem: error.to_string(),
                },
            },
            Ok(result) => PeerHashError::of_body(&result.body),
            Err(problem) => PeerHashError::Unreachable(problem.to_string()),
        };
        if matches!(last, PeerHashError::FutureRevision | PeerHashError::Compacted) {
            break;
        }
    }
    Err(last)
}

/// Runs the corruption check of the whole history at each interval while this member is the leader.
pub async fn monitor(core: CoreHandle, interval: Duration) {
    let cx = PeerTaskContext::new(&core);
    tracing::info!(?interval, "enabled corruption checking");
    while wait_interval(&cx, interval).await {
        if !cx.is_leader() {
            continue;
        }
        if let Err(problem) = compare(&cx).await {
            tracing::warn!(error = problem.to_string(), "failed to check hash KV");
        }
    }
}

/// Sleeps until the next corruption check is due. Returns false if this thread is shutting down.
async fn wait_interval(cx: &PeerTaskContext, interval: Duration) -> bool {
    serve::sleep(interval).await;
    !cx.is_stopping()
}

async fn compare(cx: &PeerTaskContext) -> Result<(), ComparisonError> {
    let status = cx.status().await.ok_or(ComparisonError::NoStatus)?;
    let (first, _) = hash_kv::hash_at(&cx.core, 0).await?;
    let results = fetch_all(cx, &status.members, first.revision).await;
    if !cx.read_index_succeeds().await {
        return Err(ComparisonError::LeaderUnconfirmed);
    }
    let (second, newest) = hash_kv::hash_at(&cx.core, 0).await?;
    let peer_hash = results
        .iter()
        .filter_map(|(id, result)| Some((*id, result.as_ref().ok()?)));
    let peer_hash: Vec<_> = peer_hash.collect();
    if let Some((member, reason)) = find_mismatch(cx.member_id, &first, &second, newest, &peer_hash) {
        tracing::warn!("member-id" = format!("{member:x}"), "{reason}");
        cx.post(Request::RaiseCorrupt { member });
        cx.post(Request::DataDiffers);
    }
    let count = peer_hash.len();
    tracing::info!("number-of-peers-checked" = count, "finished peer corruption check");
    Ok(())
}

/// Returns the first member whose hash response conflicts with the leader's, and the reason. `first` is the leader's
/// hash from before the peers were queried, and `second` from afterwards, when its newest revision was `newest`.
fn find_mismatch(
    own: u64,
    first: &KvHash,
    second: &KvHash,
    newest: i64,
    peer_hash: &[(u64, &PeerHash)],
) -> Option<(u64, String)> {
    if second.hash != first.hash
        && second.revision == first.revision
        && second.compact_revision == first.compact_revision
    {
        return Some((own, "found hash mismatch".to_string()));
    }
    // The peers may have responded with the hash of that compaction, which is not comparable (`MemberHashes`).
    let is_overtaken = first.compact_revision < first.revision && first.revision <= second.compact_revision;
    for (id, peer_hash) in peer_hash {
        let revision = peer_hash.header.revision;
        let compacted = peer_hash.compact_revision;
        if revision > newest {
            let reason = "revision from follower must be less than or equal to leader's";
            return Some((*id, format!("{reason}: {revision}, {newest}")));
        }
        if compacted > second.compact_revision {
            let reason = "compact revision from follower must be less than or equal to leader's";
            return Some((*id, format!("{reason}: {compacted}, {}", second.compact_revision)));
        }
        if !is_overtaken && compacted == first.compact_revision && peer_hash.hash != first.hash {
            let reason = "same compact revision then hashes must match";
            return Some((*id, format!("{reason}: {}, {}", peer_hash.hash, first.hash)));
        }
    }
    None
}

/// Runs the compaction hash check at each interval while this member is the leader.
pub async fn monitor_compactions(core: CoreHandle, interval: Duration, raises_alarm: bool) {
    let cx = PeerTaskContext::new(&core);
    let mut checked = 0;
    while wait_interval(&cx, interval).await {
        if cx.is_leader() {
            compare_compactions(&cx, &mut checked, raises_alarm).await;
        }
    }
}

/// Compares the members' hashes of the newest compaction after revision `checked` for which all have a hash.
async fn compare_compactions(cx: &PeerTaskContext, checked: &mut i64, raises_alarm: bool) {
    let Some(status) = cx.status().await else { return };
    let unchecked: Vec<KvHash> = cx.core.with_reads(|reads| {
        let hashes = reads.pins.readers.compactions().hashes();
        hashes.take_while(|hash| hash.revision > *checked).collect()
    });
    // Cluster features are on only among ringd members. An etcd that lacks a hash pauses its writes to compute it.
    if !raises_alarm && (unchecked.is_empty() || status.features.is_empty() || status.members.len() == 1) {
        return;
    }
    tracing::info!("starting compact hash check");
    let mut count = 0;
    for own in unchecked {
        count += 1;
        let mut results = fetch_all(cx, &status.members, own.revision).await;
        if results.is_empty() {
            continue;
        }
        let differs = |peer: &PeerHash| peer.compact_revision == own.compact_revision && peer.hash != own.hash;
        if results.iter().any(|(_, result)| result.as_ref().is_ok_and(differs)) {
            // In this order, so that a peer which compacts meanwhile is not judged by its earlier response.
            let newest = fetch_all(cx, &status.members, 0).await;
            results = fetch_all(cx, &status.members, own.revision).await;
            discard_uncompacted(&mut results, &newest, own.revision);
        }
        match compare_compaction_hashes(cx.member_id, &own, &results) {
            HashComparison::Skipped => continue,
            HashComparison::Equal => *checked = own.revision.max(*checked),
            HashComparison::Differs(members) => {
                let revision = own.revision;
                let hash = own.hash;
                let ids: Vec<String> = members.iter().map(|member| format!("{member:x}")).collect();
                let ids = ids.join(" ");
                tracing::error!(revision, hash, "peer-ids" = ids, "Detected compaction hash mismatch");
                cx.post(Request::DataDiffers);
                for member in members.into_iter().filter(|_| raises_alarm) {
                    cx.post(Request::RaiseCorrupt { member });
                }
            }
        }
        break;
    }
    tracing::info!("number-of-hashes-checked" = count, "finished compaction hash check");
}

/// Discards the hashes of the peers whose `newest` hash shows that they have not compacted at `revision` yet. Such a
/// peer's hash covers other records if that revision has deleted the last key.
fn discard_uncompacted(results: &mut [PeerResult], newest: &[PeerResult], revision: i64) {
    for ((_, result), (_, newest)) in results.iter_mut().zip(newest) {
        if newest.as_ref().is_ok_and(|newest| newest.compact_revision < revision) {
            *result = Err(PeerHashError::NotCompacted);
        }
    }
}

/// The result of comparing the hashes of one compaction.
#[derive(Debug, PartialEq, Eq)]
enum HashComparison {
    /// All members have the same hash.
    Equal,
    /// The hashes that could be compared agree, but some members did not respond or hashed other revisions.
    Skipped,
    /// These members' hashes differ from the quorum's. Member id 0 means that no quorum agrees on a hash.
    Differs(Vec<u64>),
}

fn compare_compaction_hashes(own: u64, hash: &KvHash, results: &[PeerResult]) -> HashComparison {
    let mut by_hash: BTreeMap<u32, Vec<u64>> = BTreeMap::from([(hash.hash, vec![own])]);
    let mut compared = 0;
    for (id, result) in results {
        let peer_hash = result
            .as_ref()
            .ok()
            .filter(|peer_hash| peer_hash.compact_revision == hash.compact_revision);
        match peer_hash {
            Some(peer_hash) => {
                compared += 1;
                by_hash.entry(peer_hash.hash).or_default().push(*id);
            }
            None => tracing::warn!("peer-id" = format!("{id:x}"), "Skipped peer's hash"),
        }
    }
    if by_hash.len() == 1 {
        return if compared == results.len() {
            HashComparison::Equal
        } else {
            HashComparison::Skipped
        };
    }
    let members = results.len() + 1;
    let quorum = members / 2 + 1;
    let Some(majority) = by_hash
        .iter()
        .find(|(_, ids)| ids.len() >= quorum)
        .map(|(hash, _)| *hash)
    else {
        return HashComparison::Differs(vec![0]);
    };
    by_hash.remove(&majority);
    HashComparison::Differs(by_hash.into_values().flatten().collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hash(hash: u32, compact_revision: i64, revision: i64) -> KvHash {
        KvHash {
            hash,
            compact_revision,
            revision,
        }
    }

    fn peer_hash(hash: u32, compact_revision: i64, revision: i64) -> PeerHash {
        PeerHash {
            header: PeerHashHeader { revision },
            hash,
            compact_revision,
        }
    }

    #[test]
    fn leader_identifies_the_diverged_member() {
        let first = hash(5, 2, 9);
        let second = hash(6, 2, 12);
        let find_mismatch =
            |peer_hash: PeerHash| find_mismatch(1, &first, &second, 12, &[(7, &peer_hash)]).map(|(member, _)| member);
        assert_eq!(find_mismatch(peer_hash(5, 2, 9)), None);
        assert_eq!(find_mismatch(peer_hash(8, 2, 9)), Some(7));
        assert_eq!(find_mismatch(peer_hash(8, 1, 9)), None, "different compact revision");
        assert_eq!(find_mismatch(peer_hash(5, 2, 13)), Some(7), "ahead of the leader");
        assert_eq!(
            find_mismatch(peer_hash(5, 3, 9)),
            Some(7),
            "compacted beyond the leader"
        );
        let changed = hash(6, 2, 9);
        let found = super::find_mismatch(1, &first, &changed, 9, &[]).map(|(member, _)| member);
        assert_eq!(found, Some(1), "the leader's own history changed");
    }

    #[test]
    fn quorum_decides_which_compaction_hash_is_correct() {
        let own = hash(5, 2, 9);
        let find_mismatch = |results: &[(u64, Option<PeerHash>)]| {
            let result = |peer_hash: &Option<PeerHash>| peer_hash.clone().ok_or(PeerHashError::Compacted);
            let results: Vec<PeerResult> = results.iter().map(|(id, peer_hash)| (*id, result(peer_hash))).collect();
            compare_compaction_hashes(1, &own, &results)
        };
        let same = Some(peer_hash(5, 2, 9));
        let other = Some(peer_hash(6, 2, 9));
        assert_eq!(
            find_mismatch(&[(7, same.clone()), (8, same.clone())]),
            HashComparison::Equal
        );
        assert_eq!(find_mismatch(&[(7, same.clone()), (8, None)]), HashComparison::Skipped);
        assert_eq!(
            find_mismatch(&[(7, same.clone()), (8, Some(peer_hash(6, 1, 9)))]),
            HashComparison::Skipped
        );
        assert_eq!(
            find_mismatch(&[(7, same.clone()), (8, other.clone())]),
            HashComparison::Differs(vec![8])
        );
        assert_eq!(
            find_mismatch(&[(7, other.clone()), (8, other.clone())]),
            HashComparison::Differs(vec![1])
        );
        assert_eq!(
            find_mismatch(&[(7, other), (8, None)]),
            HashComparison::Differs(vec![0])
        );
    }

    #[test]
    fn hashes_from_before_and_after_a_compaction_raise_no_alarm() {
        let stored = peer_hash(8, 2, 9);
        assert_eq!(
            find_mismatch(1, &hash(5, 2, 9), &hash(6, 9, 9), 9, &[(7, &stored)]),
            None
        );

        let compare = |newest: Result<PeerHash, PeerHashError>| {
            let mut results = [(7, Ok(peer_hash(5, 2, 9))), (8, Ok(peer_hash(6, 2, 9)))];
            discard_uncompacted(&mut results, &[(7, Ok(peer_hash(1, 9, 9))), (8, newest)], 9);
            compare_compaction_hashes(1, &hash(5, 2, 9), &results)
        };
        assert_eq!(compare(Ok(peer_hash(6, 2, 9))), HashComparison::Skipped);
        assert_eq!(compare(Ok(peer_hash(2, 9, 9))), HashComparison::Differs(vec![8]));
        let timed_out = PeerHashError::Unreachable("timed out".to_string());
        assert_eq!(compare(Err(timed_out)), HashComparison::Differs(vec![8]));
    }

    #[test]
    fn fields_omitted_by_go_default_to_zero() {
        let read = |text: &str| serde_json::from_str::<PeerHash>(text).unwrap();
        assert_eq!(
            read(r#"{"header":{"revision":3},"hash":4,"compact_revision":-1,"hash_revision":2}"#),
            peer_hash(4, -1, 3)
        );
        assert_eq!(read("{}"), PeerHash::default());
    }
}
