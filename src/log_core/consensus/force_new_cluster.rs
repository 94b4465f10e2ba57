//! `--force-new-cluster`: as in etcd, turns the surviving member of a lost cluster into a single-member cluster.
//!
//! Before raft starts, every entry in the WAL is marked committed, followed by changes that remove all other members.
//! etcd instead drops the entries after the WAL's commit index. But after a crash that index lags behind the
//! acknowledged writes by an unknown amount, and an unacknowledged write may take effect whereas an acknowledged one
//! must. Membership changes among those entries are blanked: all other members are removed anyway, and such a change
//! could remove this one.

use super::bootstrap::initial_conf_state;
use super::convert::kind;
use super::start::{AppliedState, ReplicaError, make_durable};
use bytes::Bytes;
use prost::Message;
use raft::eraftpb::{ConfChange, EntryType};
use ringd_disk::disk::Disk;
use ringd_storage::wal::{self, RecoveredWal};
use ringd_wire_format::bounded;
use std::collections::BTreeSet;

/// Makes this member the only member. The change is durable on return.
pub(super) fn force<D: Disk>(
    disk: &mut D,
    mut recovered: RecoveredWal,
    applied: &AppliedState,
) -> Result<RecoveredWal, ReplicaError> {
    let last = recovered
        .entries
        .last()
        .map_or(recovered.entries_after, |entry| entry.index);
    // The WAL's commit index can lag, but every applied entry was committed.
    let commit = recovered.hard_state.commit.max(applied.position.index).min(last);
    let member_id = recovered.metadata.node_id;
    let members = members(&recovered, applied, commit);
    if !members.voters.contains(&member_id) {
        return Err(ReplicaError::NoVoter { member_id });
    }
    let committed = recovered.entries.partition_point(|entry| entry.index <= commit);
    let mut appended = recovered.entries.split_off(committed);
    let kept = appended.len();
    for change in appended
        .iter_mut()
        .filter(|entry| entry.kind != EntryType::EntryNormal as u64)
    {
        (change.kind, change.data) = (EntryType::EntryNormal as u64, Bytes::new());
    }
    let others = members.voters.union(&members.learners).filter(|id| **id != member_id);
    let removals = others.zip(last + 1..);
    appended.extend(removals.map(|(id, index)| removal(*id, recovered.hard_state.term, index)));
    recovered.hard_state.commit = commit + appended.len() as u64;
    tracing::warn!(
        "local-member-id" = format!("{member_id:x}"),
        "wal-commit-index" = commit,
        "commit-index" = recovered.hard_state.commit,
        kept,
        removed = appended.len() - kept,
        "forcing restart member"
    );
    let ticket = recovered
        .writer
        .append(appended.iter().cloned(), Some(&recovered.hard_state));
    make_durable(disk, &mut recovered.writer, ticket)?;
    recovered.entries.extend(appended);
    Ok(recovered)
}

struct VotersAndLearners {
    voters: BTreeSet<u64>,
    learners: BTreeSet<u64>,
}

/// The membership at the commit index.
fn members(recovered: &RecoveredWal, applied: &AppliedState, commit: u64) -> VotersAndLearners {
    let is_unapplied = applied.position.index == 0;
    let state = match is_unapplied {
        true => initial_conf_state(&recovered.entries),
        false => applied.conf_state.clone(),
    };
    let mut members = VotersAndLearners {
        voters: state.voters.iter().copied().collect(),
        learners: state.learners.iter().copied().collect(),
    };
    let later = recovered
        .entries
        .iter()
        .filter(|entry| entry.index > applied.position.index && entry.index <= commit);
    for entry in later.filter(|entry| entry.kind == EntryType::EntryConfChange as u64) {
        // A malformed change fails startup later, when it is applied.
        let Ok(change) = bounded::decode::<ConfChange>(entry.data.clone()) else {
            continue;
        };
        let id = change.node_id;
        match change.change_type {
            kind::ADD => {
                members.learners.remove(&id);
                members.voters.insert(id);
            }
            kind::ADD_LEARNER => {
                members.learners.insert(id);
            }
            // Apply refuses to remove the last voter.
            kind::REMOVE if members.voters.iter().eq([&id]) => {}
            kind::REMOVE => {
                members.voters.remove(&id);
                members.learners.remove(&id);
            }
            _ => {}
        }
    }
    members
}

fn removal(node_id: u64, term: u64, index: u64) -> wal::Entry {
    let change = ConfChange {
        change_type: kind::REMOVE,
        node_id,
        ..Default::default()
    };
    wal::Entry {
        kind: EntryType::EntryConfChange as u64,
        term,
        index,
        data: change.encode_to_vec().into(),
    }
}
