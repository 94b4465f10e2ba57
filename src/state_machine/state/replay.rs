//! Applies WAL entries to a state outside a running member, for the tools that work on a stopped one.

use crate::limits::APPLY_SLICE_RECORDS;
use crate::mvcc::index::NEWEST;
use crate::mvcc::record::KeyValueView;
use crate::mvcc::revision::Revision;
use crate::state::delta::{DeltaDecoder, DeltaError, find_base};
use crate::state::entry::decode_entry;
use crate::state::{ApplyProgress, CommittedEntry, State};
use bytes::Bytes;
use raft::eraftpb::EntryType;
use ringd_proto::delta::{DeltaEntry, is_delta};
use ringd_proto::etcdserverpb::InternalRaftRequest;
use ringd_storage::pages::{RecordId, StoredKeyVersion};
use ringd_storage::wal::Entry;
use std::collections::HashMap;
use std::error::Error;
use std::time::Duration;

/// Reads a record from the checkpoint that the state was restored from, and blocks meanwhile.
pub type RecordReader<'a> = dyn FnMut(RecordId) -> Result<Option<StoredKeyVersion>, Box<dyn Error>> + 'a;

/// Applies the next entry, and returns its data as etcd reads it. Membership changes are left out, because they need
/// raft.
pub fn apply(state: &mut State, entry: &Entry, read: &mut RecordReader<'_>) -> Result<Bytes, Box<dyn Error>> {
    if entry.term < state.applied_term() {
        return Err("its term is lower than that of the entry before it".into());
    }
    if entry.kind != EntryType::EntryNormal as u64 || entry.data.is_empty() {
        state.skip(entry.index, entry.term);
        return Ok(entry.data.clone());
    }
    let data = expand(state, &entry.data, read)?;
    let mut request = InternalRaftRequest::default();
    decode_entry(&data, &mut request)?;
    let required = state.required_records(&request);
    let mut fetched = HashMap::new();
    if !required.is_empty() {
        let placeholders = state.placeholders(&request);
        for revision in required {
            let record = record(revision, read)?;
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
            ApplyProgress::Done(_) => return Ok(data),
            ApplyProgress::More => state.resume(APPLY_SLICE_RECORDS),
            ApplyProgress::NeedsRecords(_) => return Err("it needs a record that was not read".into()),
        }
    }
}

/// The data of the next normal entry, expanded if it is a delta entry.
fn expand(state: &State, data: &Bytes, read: &mut RecordReader<'_>) -> Result<Bytes, Box<dyn Error>> {
    if !is_delta(data) {
        return Ok(data.clone());
    }
    let delta = DeltaEntry::parse(data).ok_or(DeltaError::Malformed)?;
    let mut decoder = DeltaDecoder::default();
    let expanded = match find_base(state.keys(), delta.key(), delta.base_revision, NEWEST) {
        None => decoder.expand(&delta, None),
        Some(base) => match state.window().view().get(base) {
            Some(recent) => decoder.expand(&delta, Some(recent.fields().value)),
            None => decoder.expand(&delta, Some(record(base, read)?.view().value)),
        },
    };
    Ok(expanded?)
}

fn record(Revision { main, sub }: Revision, read: &mut RecordReader<'_>) -> Result<StoredKeyVersion, Box<dyn Error>> {
    let record = read(RecordId::new(main, sub))?;
    Ok(record.ok_or_else(|| format!("the page file lacks the record at revision {main}"))?)
}
