//! Applies the WAL entries after a page file's checkpoint, in memory.
//!
//! etcd commits its database ten times a second, so runbooks take `member/snap/db` for the member's data. A page file
//! can be minutes behind after a crash. As with `--force-new-cluster`, every entry counts: the stored commit index lags
//! behind the acknowledged writes. Membership changes are left out, because they need raft.

use super::disk::ReadOnlyDisk;
use super::log;
use super::pages::BlockingPageReader;
use raft::eraftpb::EntryType;
use ringd::limits::APPLY_SLICE_RECORDS;
use ringd::log_core::boot::{applied, read_state};
use ringd::mvcc::record::KeyValueView;
use ringd::mvcc::revision::Revision;
use ringd::pages::{PageStore, RecordId};
use ringd::proto::etcdserverpb::InternalRaftRequest;
use ringd::state::{ApplyProgress, CheckpointChanges, CommittedEntry, State, depth};
use ringd::wal::Entry;
use std::collections::HashMap;
use std::error::Error;
use std::path::Path;
use std::time::Duration;

/// What the WAL in `directory` adds to the checkpoint of `store`; `None` if it has no later entry.
pub fn changes(
    store: &PageStore,
    disk: &mut ReadOnlyDisk,
    directory: &Path,
) -> Result<Option<CheckpointChanges>, Box<dyn Error>> {
    let checkpoint = applied(store.root(), store.path())?;
    let log = log::read_after(directory, checkpoint.position.index)?;
    if let Some(problem) = log::find_mismatch(&checkpoint, &log) {
        return Err(problem.into());
    }
    let entries = &log.entries[log
        .entries
        .partition_point(|entry| entry.index <= checkpoint.position.index)..];
    let Some(last) = entries.last() else {
        return Ok(None);
    };
    let mut state = read_state(disk, store)?;
    let mut pages = BlockingPageReader::new(store, disk);
    for entry in entries {
        apply(&mut state, &mut pages, entry).map_err(|error| format!("WAL entry {}: {error}", entry.index))?;
    }
    let committed = log.hard_state.commit.max(checkpoint.position.index);
    if last.index > committed {
        stderr_line!(
            "Note: including WAL entries {} to {}, which this member has not recorded as committed",
            committed + 1,
            last.index
        );
    }
    Ok(Some(state.take_changes()))
}

fn apply(state: &mut State, pages: &mut BlockingPageReader<'_>, entry: &Entry) -> Result<(), Box<dyn Error>> {
    if entry.term < state.applied_term() {
        return Err("its term is lower than that of the entry before it".into());
    }
    if entry.kind != EntryType::EntryNormal as u64 || entry.data.is_empty() {
        state.skip(entry.index, entry.term);
        return Ok(());
    }
    let mut request = InternalRaftRequest::default();
    depth::decode_entry(&entry.data, &mut request)?;
    let (required, mut fetched) = (state.required_records(&request), HashMap::new());
    if !required.is_empty() {
        let placeholders = state.placeholders(&request);
        for revision @ Revision { main, sub } in required {
            let record = pages.read(|root, cache| root.record(cache, RecordId::new(main, sub)))?;
            let record = record.ok_or_else(|| format!("the page file lacks the record at revision {main}"))?;
            let stored = placeholders.of(revision, record.view().value).unwrap_or_else(|| {
                let mut stored = Vec::new();
                KeyValueView::of_stored(&record.view()).encode(&mut stored);
                stored.into()
            });
            fetched.insert(revision, stored);
        }
    }
    let committed = CommittedEntry {
        index: entry.index,
        term: entry.term,
        request: &request,
        wants_response: false,
        now: Duration::ZERO,
    };
    let mut progress = state.apply(&committed, &fetched, APPLY_SLICE_RECORDS);
    loop {
        progress = match progress {
            ApplyProgress::Done(_) => return Ok(()),
            ApplyProgress::More => state.resume(APPLY_SLICE_RECORDS),
            ApplyProgress::NeedsRecords(_) => return Err("it needs a record that was not read".into()),
        }
    }
}
