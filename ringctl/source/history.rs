//! Reads the versions of keys in revision order, from a cluster or a file.
//!
//! A watch from the past gives exactly that, and ringd serves it beside its writes. etcd instead decodes the values of
//! all keys since that revision, while it holds the lock that every write needs. So on etcd, one key is followed
//! backwards through the index, and a prefix is read from a snapshot. The watch remains only if that snapshot fails.

use super::keyspace::{Keyspace, Lookup, current_member};
use super::revisions::{find_deletion, readable};
use super::spool::{self, Spool};
use super::stored::file_failure;
use futures_util::stream::{FuturesUnordered, StreamExt};
use ringctl_data_files::data_file::DataFile;
use ringctl_online::failure::{Failure, Result};
use ringctl_online::roles::MemberRaftRoles;
use ringctl_output::progress::{Activity, Progress};
use ringctl_output::stderr_line;
use ringctl_output::temporary;
use ringd_backup::KeySelection;
use ringd_backup::history::{self, HistoryEntry, HistorySummary, HistoryVisitor};
use ringd_client::proto::RangeRequest;
use ringd_client::{Bytes, Client, Code, Error};
use ringd_disk::space;
use std::fs::File;
use std::ops::ControlFlow;
use std::time::Duration;

/// Visits the versions up to the revision `last`, or up to the present.
pub(super) async fn of_cluster(
    client: &Client,
    keys: &KeySelection,
    last: Option<i64>,
    visit: HistoryVisitor<'_>,
) -> Result<HistorySummary> {
    if has_only_ringd(client).await {
        return Ok(history::read_cluster(client, keys, last, visit).await?);
    }
    let start = RangeRequest::prefix(keys.starts().first().copied().unwrap_or_default()).key;
    let probe = RangeRequest {
        revision: last.unwrap_or(0),
        count_only: true,
        ..RangeRequest::key(start)
    };
    let present = client.call(probe.clone()).await?.revision();
    let last = last.unwrap_or(present);
    if let Some(key) = keys.sole_key() {
        return of_key(client, &Bytes::copy_from_slice(key), last, visit).await;
    }
    match save_snapshot(client, &probe).await {
        Ok((snapshot, _file)) => of_file(&snapshot, keys, last, visit),
        Err(failure) => {
            stderr_line!(
                "Warning: failed to take a snapshot ({}); watching the history instead, which pauses etcd's writes",
                failure.message
            );
            Ok(history::read_cluster(client, keys, Some(last), visit).await?)
        }
    }
}

pub(super) fn of_file(
    file: &DataFile,
    keys: &KeySelection,
    last: i64,
    visit: HistoryVisitor<'_>,
) -> Result<HistorySummary> {
    let read = file.for_each_version(last, |version, _| {
        if !keys.contains(version.fields.key) {
            return ControlFlow::Continue(());
        }
        visit(HistoryEntry {
            key: version.fields.key,
            revision: version.revision.main,
            time: None,
            value: (!version.is_tombstone).then_some(version.fields.value),
            version: version.fields.version,
            lease: version.fields.lease,
        })
    });
    read.map_err(file_failure)?;
    Ok(HistorySummary {
        compact_revision: file.compact_revision,
        ..HistorySummary::default()
    })
}

/// Whether an endpoint responds as ringd, and none as etcd. A watch can go to any of them.
async fn has_only_ringd(client: &Client) -> bool {
    let ask = async |endpoint: String| MemberRaftRoles::request(&client.with_endpoint(&endpoint)?).await;
    let mut responses = FuturesUnordered::from_iter(client.endpoints().into_iter().map(ask));
    let mut has_ringd = false;
    while let Some(response) = responses.next().await {
        match response {
            Err(error) if error.code() == Code::Unimplemented => return false,
            Ok(_) | Err(Error::Rejected(_)) => has_ringd = true,
            Err(_) => {}
        }
    }
    has_ringd
}

/// Each put names the revision before which to look for the previous version. Only a deletion has to be searched for.
async fn of_key(client: &Client, key: &Bytes, last: i64, visit: HistoryVisitor<'_>) -> Result<HistorySummary> {
    let keyspace = Keyspace::latest(client);
    let progress = Activity::timed("searching the history");
    let mut values = Spool::default();
    let mut versions = Vec::new();
    let mut at = last;
    while at > 1 {
        let lookup = match keyspace.version_at(key, at).await? {
            Lookup::Absent => find_deletion(client, false, key, at).await?,
            lookup => lookup,
        };
        let Lookup::Found(found) = lookup else { break };
        let pair = found.pair;
        let entry = HistoryEntry {
            key,
            revision: pair.mod_revision,
            time: None,
            value: None,
            version: pair.version,
            lease: pair.lease,
        };
        let place = (values.append(&pair.value)?, pair.value.len());
        versions.push((entry, (!found.is_deletion).then_some(place)));
        at = pair.mod_revision.min(at) - 1;
    }
    // This comes last, because a compaction can have ended the search.
    let oldest = *readable(&keyspace, key).await?.start();
    drop(progress);
    for (entry, place) in versions.into_iter().rev() {
        let value = place.map(|(offset, length)| values.read(offset, length)).transpose()?;
        let value = value.as_deref();
        if visit(HistoryEntry { value, ..entry }).is_break() {
            break;
        }
    }
    Ok(HistorySummary {
        compact_revision: if oldest > 1 { oldest } else { 0 },
        ..HistorySummary::default()
    })
}

/// Returns the snapshot, and the temporary file that has it. `probe` is a linearizable read.
async fn save_snapshot(client: &Client, probe: &RangeRequest) -> Result<(DataFile, File)> {
    let member = current_member(client, probe).await?;
    let mut chunks = member.maintenance().snapshot().await?;
    let mut next = chunks.next().await.transpose()?;
    let total = (next.as_ref()).map_or(0, |first| first.remaining_bytes.saturating_add(first.blob.len() as u64));
    check_space(total)?;
    let mut file = temporary::file().map_err(|error| spool::failure(error.0))?;
    let mut progress = Progress::of("saving a snapshot", total);
    let mut length = 0;
    while let Some(chunk) = next {
        temporary::append(&mut file, length, &chunk.blob).map_err(spool::failure)?;
        length += chunk.blob.len() as u64;
        progress.set_position(length);
        next = chunks.next().await.transpose()?;
    }
    drop(progress);
    let snapshot = DataFile::open(&temporary::path_of(&file), Duration::ZERO).map_err(file_failure)?;
    Ok((snapshot, file))
}

/// A member may have its data on the same disk, and needs as much again to defragment it.
fn check_space(bytes: u64) -> Result {
    space::check_directory(&temporary::directory(), bytes.saturating_mul(2)).map_err(|error| {
        Failure::error(format!(
            "{error}; half of that is to stay free, and TMPDIR names another directory"
        ))
    })
}
