//! Checks, on each new connection, that a member has the history that the timeline ends with.
//!
//! A restored cluster can have the old ID, term and auth revision, a higher revision, and even the same last write. A
//! ringd that has the last witness has the history before it, so only the revisions since are compared. Otherwise the
//! check compares contents: every key at the timeline's last revision, and the users and roles.

use super::backlog::Backlog;
use super::cluster::Member;
use super::journal::{HistoryPoint, Interruption, Poll, check_poll};
use super::metadata::{MetadataTracker, Reading, Source, rows_of};
use super::reader::{RevisionReader, poll};
use super::session::BackupUploadSession;
use super::snapshot::Snapshot;
use crate::format::digest::KeysDigest;
use crate::format::rows::MetadataRows;
use crate::format::{BackupPosition, FullBackupMetadata};
use crate::limits::{PAGE_KEYS_MAX, STALL_TIMEOUT};
use crate::safeguard::Safeguard;
use crate::{Error, Recipients, Result};
use bytes::Bytes;
use ringd_client::Code;
use ringd_state_machine::state::standby::covers;
use tokio::time::{Instant, sleep, timeout};
use tracing::warn;

/// The keys are read in pages of about this size.
const PAGE_BYTES: usize = 8 << 20;
const PACED_PAGE_BYTES: usize = 2 << 20;
/// The pause after a paced page, as a multiple of the time that the member took for it.
const PACED_PAUSE_FACTOR: u32 = 4;
/// The keys in the first page, which is read before the size of the values is known.
const PAGE_KEYS_FIRST: usize = 64;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Pace {
    /// The backup waits for these keys.
    Unlimited,
    /// The member spends at most a fifth of the time on these keys.
    Gentle,
}

/// A member has the timeline's history.
pub(crate) struct Continuation {
    /// `None` if a witness made it needless to read them.
    pub keys: Option<KeysDigest>,
    /// Whether the users and roles could not be compared.
    pub has_unknown_users: bool,
    pub reading: Reading,
}

/// Compares a member with the end of the timeline. `tail` is what the last witness does not vouch for, if this process
/// knows that.
pub(super) async fn check(
    session: &BackupUploadSession<'_>,
    member: &dyn Member,
    metadata: &MetadataTracker,
    position: &BackupPosition,
    tail: Option<(HistoryPoint, HistoryPoint)>,
    backlog: &Backlog,
) -> Result<Continuation, Interruption> {
    let recipients = &session.context.options.recipients;
    let mut witnessed = None;
    if let Some(tail) = tail {
        let reading = metadata.read(member, position, true).await?;
        check_history(position, &reading.poll)?;
        let has_witness = matches!(&reading.source, Source::Ringd(response) if response.has_witness);
        if has_witness && has_tail(member, tail, recipients).await {
            witnessed = Some(reading);
        }
    }
    let mut keys = None;
    let reading = match witnessed {
        Some(reading) => reading,
        None => {
            check_history(position, &poll(member, position.compact_revision).await?)?;
            let read = keys.insert(read_keys(member, backlog, &[], Pace::Unlimited).await?);
            if position.keys != Some(read.value()) && Safeguard::SameKeys.is_enabled() {
                return Err(keys_differ(position.revision));
            }
            metadata.read(member, position, true).await?
        }
    };
    check_poll(position, &reading.poll)?;
    let is_comparable = position.auth == Some(reading.poll.auth) && Safeguard::SameUsers.is_enabled();
    Ok(Continuation {
        keys,
        has_unknown_users: is_comparable && !has_same_users(session, member, position, &reading).await?,
        reading,
    })
}

/// Whether the member has the same revisions between two points. If that cannot be told, all keys are compared.
async fn has_tail(member: &dyn Member, (start, end): (HistoryPoint, HistoryPoint), recipients: &Recipients) -> bool {
    let read = async {
        let hasher = KeysDigest::new(recipients);
        let mut reader = RevisionReader::open(member, start.revision + 1).await?;
        let mut point = start;
        while point.revision < end.revision {
            let (revision, changes) = reader.next().await?;
            let hashes = changes.iter().map(|change| hasher.version_hash(&change.pair));
            let sum = hashes.fold(point.sum, u64::wrapping_add);
            point = HistoryPoint { revision, sum };
        }
        Ok::<_, Error>(point)
    };
    start == end
        || !Safeguard::SameTail.is_enabled()
        || matches!(timeout(STALL_TIMEOUT, read).await, Ok(Ok(point)) if point == end)
}

/// Fails unless the member that returned `poll` can have the history that follows `position`.
pub(crate) fn check_history(position: &BackupPosition, poll: &Poll) -> Result<(), Interruption> {
    let (revision, compact_revision) = (position.revision, poll.status.compact_revision);
    if compact_revision > revision && poll.status.cluster_id == position.cluster_id {
        let reason = format!("the cluster was compacted at revision {compact_revision}, after {revision}");
        return Err(Interruption::Diverged(reason));
    }
    check_poll(position, poll)
}

fn keys_differ(revision: i64) -> Interruption {
    Interruption::Diverged(format!(
        "revision {revision} differs from the stored one, as after a restore"
    ))
}

/// Compares a member's keys under `prefixes` with a standby cluster's, at the revision that `backlog` follows.
pub(crate) async fn compare_keys(
    member: &dyn Member,
    standby: &dyn Member,
    backlog: &Backlog,
    prefixes: &[Bytes],
) -> Result<(), Interruption> {
    let unchanging = Backlog::after(backlog.revision, &Recipients::default());
    let (keys, copied) = tokio::try_join!(
        read_keys(member, backlog, prefixes, Pace::Unlimited),
        read_keys(standby, &unchanging, prefixes, Pace::Unlimited),
    )?;
    if keys.value() != copied.value() {
        return Err(keys_differ(backlog.revision));
    }
    Ok(())
}

/// Reads the keys under the sorted `prefixes`, or all keys if there are none, at the revision that `backlog` follows.
/// The size of the pages follows that of the values.
///
/// If that revision is compacted meanwhile, the remaining pages are read as they are now, and the backlog supplies the
/// versions that have been replaced.
pub(crate) async fn read_keys(
    member: &dyn Member,
    backlog: &Backlog,
    prefixes: &[Bytes],
    pace: Pace,
) -> Result<KeysDigest> {
    let mut keys = KeysDigest::new(&backlog.recipients);
    let mut limit = PAGE_KEYS_FIRST;
    let mut first = prefixes.first().map_or(vec![0], |prefix| prefix.to_vec());
    let mut revision = backlog.revision;
    loop {
        let started = Instant::now();
        let page = match member.page(&first, revision, limit).await {
            Ok(Some(page)) => page,
            Ok(None) if revision > 0 && Safeguard::Backlog.is_enabled() => {
                revision = 0;
                continue;
            }
            Ok(None) => return Err(Error::Cluster("the current revision is compacted".to_string())),
            Err(Error::Client(error)) if limit > 1 && may_be_too_large(&error) => {
                limit = limit.div_ceil(16);
                continue;
            }
            Err(error) => return Err(error),
        };
        let unchanged = page.kvs.iter().filter(|pair| pair.mod_revision <= backlog.revision);
        (unchanged.filter(|pair| covers(prefixes, &pair.key))).for_each(|pair| _ = keys.put(pair));
        let last = page.kvs.last().filter(|_| page.more);
        let Some(next) = last.and_then(|last| next_key(&last.key, prefixes)) else {
            if revision == 0 {
                let header = (page.header).ok_or_else(|| Error::Cluster("a response has no header".to_string()))?;
                backlog.add_replaced(&mut keys, header.revision, prefixes).await?;
            }
            return Ok(keys);
        };
        first = next;
        let bytes: usize = page.kvs.iter().map(|pair| pair.key.len() + pair.value.len()).sum();
        let page_bytes = match pace {
            Pace::Unlimited => PAGE_BYTES,
            Pace::Gentle => PACED_PAGE_BYTES,
        };
        let fitting = page_bytes.saturating_mul(page.kvs.len()) / bytes.max(1);
        limit = fitting.clamp(1, PAGE_KEYS_MAX.min(2 * limit));
        if pace == Pace::Gentle {
            sleep(PACED_PAUSE_FACTOR * started.elapsed()).await;
        }
    }
}

/// The first key after `last` that one of the sorted `prefixes` can cover.
fn next_key(last: &[u8], prefixes: &[Bytes]) -> Option<Vec<u8>> {
    if covers(prefixes, last) {
        return Some([last, &[0]].concat());
    }
    prefixes
        .iter()
        .find(|prefix| prefix[..] > *last)
        .map(|prefix| prefix.to_vec())
}

fn may_be_too_large(error: &ringd_client::Error) -> bool {
    matches!(
        error.code(),
        Code::ResourceExhausted | Code::OutOfRange | Code::DeadlineExceeded
    )
}

/// Compares the users and roles of a member that has the auth status of `position`. Returns false if it cannot.
async fn has_same_users(
    session: &BackupUploadSession<'_>,
    member: &dyn Member,
    position: &BackupPosition,
    reading: &Reading,
) -> Result<bool, Interruption> {
    let differ =
        || Interruption::Diverged("users or roles differ from the stored ones, as after a restore".to_string());
    match (&reading.source, &position.rows) {
        _ if !reading.poll.auth.has_had_users() => return Ok(true),
        (Source::Ringd(response), Some(stored)) => {
            let rows = (response.state.as_ref()).map(|state| MetadataRows::from_iter(rows_of(state)));
            let found = rows.map(|rows| rows.digests(&session.context.options.recipients));
            let is_same = found.is_none_or(|found| found.accounts == stored.accounts);
            return is_same.then_some(true).ok_or_else(differ);
        }
        _ => {}
    }
    let newest = session.state().newest_snapshot.clone();
    let is_current =
        |full: &FullBackupMetadata| full.auth_changes == position.auth_changes && Some(full.auth) == position.auth;
    let current = newest.filter(is_current);
    let Some(stored) = current.and_then(|snapshot| snapshot.users) else {
        return Ok(false);
    };
    let read = async { Snapshot::open(member.snapshot().await?.await?, &session.context.options.recipients).await };
    match read.await {
        Ok(snapshot) if snapshot.users == stored => Ok(true),
        Ok(_) if Some(member.auth_status().await?) != position.auth => Ok(false),
        Ok(_) => Err(differ()),
        // The keys are the same, so their backup continues. The users count as changed until the next full backup.
        Err(error) => {
            warn!(%error, "failed to read the users and roles from a snapshot; taking a full backup");
            Ok(false)
        }
    }
}
