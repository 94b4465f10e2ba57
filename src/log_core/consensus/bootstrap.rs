//! Sets up the raft log at startup: bootstraps a new cluster as etcd does, resumes from a recovered WAL, or restarts
//! the WAL from a backup or a snapshot.

use super::convert::{from_wal, to_wal, wal_state};
use super::position::EntryIndexAndTerm;
use super::start::{AppliedState, Identity, InitialMember, ReplicaError, ReplicaOptions, make_durable};
use super::storage::LogStorage;
use raft::eraftpb::{ConfChange, ConfChangeType, ConfState, Entry, EntryType, HardState};
use ringd_disk::disk::Disk;
use ringd_storage::wal;
use ringd_wire_format::bounded;
use std::path::Path;

/// The voters before any entry is applied: those added by the log's leading entries of term 1.
pub(super) fn initial_conf_state(entries: &[wal::Entry]) -> ConfState {
    let initial = entries.iter().zip(1..).map_while(|(entry, index)| {
        (entry.index == index && entry.term == 1)
            .then(|| added_by(entry))
            .flatten()
    });
    ConfState {
        voters: initial.collect(),
        ..Default::default()
    }
}

/// The ID of the voter that `entry` adds, if any.
pub(super) fn added_by(entry: &wal::Entry) -> Option<u64> {
    let change = (entry.kind == EntryType::EntryConfChange as u64)
        .then(|| bounded::decode::<ConfChange>(entry.data.clone()).ok())??;
    (change.change_type == ConfChangeType::AddNode as i32).then_some(change.node_id)
}

/// Starts a new log as etcd does: one `ConfChange` per initial member, ordered by ID and committed in term 1. A member
/// that joins an existing cluster starts with an empty log.
pub(super) fn bootstrap<D: Disk>(
    disk: &mut D,
    wal: &mut wal::Writer,
    initial_members: &[InitialMember],
) -> Result<LogStorage, ReplicaError> {
    if initial_members.is_empty() {
        let (hard_state, conf_state) = Default::default();
        return Ok(LogStorage::new(
            EntryIndexAndTerm::default(),
            [],
            hard_state,
            conf_state,
        ));
    }
    let mut initial_members = initial_members.to_vec();
    initial_members.sort_by_key(|member| member.id);
    let entries: Vec<Entry> = initial_members.iter().zip(1..).map(bootstrap_entry).collect();
    let state = HardState {
        term: 1,
        vote: 0,
        commit: entries.len() as u64,
    };
    let wal_entries = entries.iter().cloned().map(to_wal);
    let ticket = wal.append(wal_entries, Some(&wal_state(&state)));
    make_durable(disk, wal, ticket)?;
    let conf_state = ConfState {
        voters: initial_members.iter().map(|member| member.id).collect(),
        ..Default::default()
    };
    Ok(LogStorage::new(
        EntryIndexAndTerm::default(),
        entries,
        state,
        conf_state,
    ))
}

fn bootstrap_entry((member, index): (&InitialMember, u64)) -> Entry {
    let change = ConfChange {
        change_type: ConfChangeType::AddNode as i32,
        node_id: member.id,
        context: member.context.clone(),
        id: 0,
    };
    Entry {
        entry_type: EntryType::EntryConfChange as i32,
        term: 1,
        index,
        // `AddNode` is 0 in raftpb as well, and raft-rs's `ConfChange` has the same field numbers.
        data: prost::Message::encode_to_vec(&change).into(),
        ..Default::default()
    }
}

/// Builds raft's storage from a recovered WAL. The commit index is raised to the page store's applied index (safety
/// rule 5).
pub(super) fn from_recovered(
    recovered: &wal::RecoveredWal,
    applied: &AppliedState,
) -> Result<LogStorage, ReplicaError> {
    let released_term = match recovered.term_after {
        Some(term) => term,
        None if recovered.entries_after == applied.position.index => applied.position.term,
        None => 0,
    };
    let released = EntryIndexAndTerm {
        index: recovered.entries_after,
        term: released_term,
    };
    let last = recovered.entries.last().map_or(released.index, |entry| entry.index);
    if last < applied.position.index {
        return Err(ReplicaError::WalTooShort {
            last,
            applied: applied.position.index,
        });
    }
    if released.index > applied.position.index {
        let after = released.index;
        let applied = applied.position.index;
        return Err(ReplicaError::PageFileTooOld { after, applied });
    }
    let state = &recovered.hard_state;
    let hard_state = HardState {
        term: state.term,
        vote: state.vote,
        commit: state.commit.max(applied.position.index).min(last),
    };
    let conf_state = if applied.position.index == 0 {
        initial_conf_state(&recovered.entries)
    } else {
        applied.conf_state.clone()
    };
    let applied_count = recovered
        .entries
        .partition_point(|entry| entry.index <= applied.position.index);
    let (on_disk, unapplied) = recovered.entries.split_at(applied_count);
    let mut storage = LogStorage::new(released, [], hard_state, conf_state);
    for &wal::Entry { index, term, .. } in on_disk {
        storage.on_disk().push(EntryIndexAndTerm { index, term });
    }
    storage.append(unapplied.iter().map(from_wal));
    if applied.position.index > 0 {
        // The page store can serve as a snapshot for lagging followers without waiting for the next checkpoint.
        storage.set_snapshot(applied.position, applied.conf_state.clone());
    }
    Ok(storage)
}

/// Creates the WAL of a new cluster that starts from a restored backup. No entries lead to that state, so members that
/// join later get a snapshot. Durable on return.
pub(crate) fn create_from_backup<D: Disk>(
    disk: &mut D,
    directory: &Path,
    identity: Identity,
    options: wal::Options,
    applied: &AppliedState,
) -> Result<(), ReplicaError> {
    let metadata = wal::Metadata {
        node_id: identity.member_id,
        cluster_id: identity.cluster_id,
    };
    let writer = wal::create(disk, directory, metadata, options)?;
    let hard_state = HardState {
        term: applied.position.term,
        vote: 0,
        commit: applied.position.index,
    };
    write_snapshot_record(disk, writer, &hard_state, applied)
}

/// Whether a WAL that was recovered from a snapshot's last entry on has that entry, and later ones that remain valid.
pub fn continues(recovered: &wal::RecoveredWal, snapshot: EntryIndexAndTerm) -> bool {
    recovered.entries_after == snapshot.index
        && recovered.term_after == Some(snapshot.term)
        && !recovered.entries.is_empty()
}

/// Makes the WAL in `directory` continue another member's snapshot. A log that has the snapshot's last entry is kept,
/// since this member may have acknowledged later ones (safety rule 39). Any other is superseded. The term and vote are
/// kept unless the snapshot's term is higher. Durable on return.
pub(crate) fn restart_from_snapshot<D: Disk>(
    disk: &mut D,
    directory: &Path,
    options: &ReplicaOptions,
    applied: &AppliedState,
) -> Result<(), ReplicaError> {
    let EntryIndexAndTerm { index, term } = applied.position;
    let mut recovered = wal::recover(disk, directory, options.wal.clone(), index, 0)?;
    let before = recovered.hard_state;
    let hard_state = HardState {
        term: before.term.max(term),
        vote: if before.term >= term { before.vote } else { 0 },
        commit: before.commit.max(index),
    };
    if continues(&recovered, applied.position) {
        // A snapshot record at or below the commit index is an ordinary checkpoint.
        recovered.writer.append([], Some(&wal_state(&hard_state)));
    }
    write_snapshot_record(disk, recovered.writer, &hard_state, applied)
}

/// Records `applied` as the start of the log.
fn write_snapshot_record<D: Disk>(
    disk: &mut D,
    mut writer: wal::Writer,
    hard_state: &HardState,
    applied: &AppliedState,
) -> Result<(), ReplicaError> {
    // Write the snapshot record and the hard state in one batch: the commit index is what makes the snapshot the start
    // of the log.
    writer.save_snapshot(&applied.snapshot_record());
    let ticket = writer.append([], Some(&wal_state(hard_state)));
    make_durable(disk, &mut writer, ticket)?;
    // Leave no disk operation in flight.
    let mut completions = Vec::new();
    while writer.in_flight() > 0 {
        disk.wait(&mut completions);
        for completion in completions.drain(..) {
            writer.completed(completion.token, completion.result)?;
        }
    }
    Ok(())
}
