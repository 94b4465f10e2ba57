//! Writes a replayed state as a backup in etcd's format.

use super::checkpoint::Rows;
use super::replay::{Replay, is_visible};
use crate::fences;
use ringctl_data_files::database::PairVisitor;
use ringctl_data_files::ringd_buckets::tree;
use ringctl_data_files::snapshot_file;
use ringd_proto::etcdserverpb::{AlarmMember, AlarmType};
use ringd_proto::ringdpb::Fence;
use ringd_state_machine::limits::RESTORE_REVISION_MAX;
use ringd_state_machine::mvcc::index::NEWEST;
use ringd_state_machine::mvcc::marker::PendingMarker;
use ringd_state_machine::mvcc::record::KeyValueView;
use ringd_state_machine::mvcc::revision::Revision;
use ringd_state_machine::state::backend::{Row, decode_marker, fixed_rows, names};
use ringd_state_machine::state::members::{Member, RecordedSupport};
use ringd_storage::pages::{StateMachineMetadata, TreeId};
use ringd_wire_format::bounded;
use std::error::Error;
use std::fs::File;

/// How far the revision moves after a loss: beyond all that lost WAL entries can have used.
const BUMP: i64 = 1_000_000_000;

pub(crate) struct Backup<'f> {
    replay: Replay<'f>,
    rows: Rows,
    /// Whether the backup has only the current keys, at a bumped and compacted revision.
    is_bumped: bool,
    marker: Option<Revision>,
    pub revision: i64,
}

impl<'f> Backup<'f> {
    pub(super) fn new(replay: Replay<'f>, mut rows: Rows, is_bumped: bool) -> Result<Backup<'f>, Box<dyn Error>> {
        // The alarm was about the files that this backup replaces, and would block all writes.
        let corrupt = |key: &[u8]| {
            bounded::decode::<AlarmMember>(key)
                .ok()
                .filter(|of| of.alarm == AlarmType::Corrupt as i32)
        };
        let alarms = rows.entry(TreeId::Alarms).or_default();
        // One that names no member is the fence of a cluster with an etcd member.
        let is_member = |id| id == 0 || replay.state.members().iter().any(|member| member.id == id);
        for alarm in alarms
            .keys()
            .filter_map(|key| corrupt(key))
            .filter(|alarm| !is_member(alarm.member_id))
        {
            fences::warn(&Fence {
                destination_id: alarm.member_id,
                ..Fence::default()
            });
        }
        alarms.retain(|key, _| corrupt(key).is_none());
        // A restore keeps quotas only if a member is marked, and the members may be lost or not replayed.
        if rows[&TreeId::Meta].contains_key(names::QUOTAS) {
            let member = Member {
                id: replay.state.members().iter().next().map_or(1, |member| member.id),
                quotas: Some(RecordedSupport::Unknown),
                ..replay.state.members().iter().next().cloned().unwrap_or_default()
            };
            let (_, key, value) = Row::Member(member).encode();
            rows.entry(TreeId::Members).or_default().insert(key, value);
        }
        let meta = rows.entry(TreeId::Meta).or_default();
        let mut marker = meta
            .get(names::BUMP_MARKER)
            .map(|value| decode_marker(value))
            .transpose()?;
        let mut revision = replay.state.readable().revision;
        if is_bumped {
            revision = revision.saturating_add(BUMP + 1);
            if revision > RESTORE_REVISION_MAX {
                return Err("the revision is too large to be bumped".into());
            }
            marker = Some(Revision::new(revision, 0));
            let marks = [Row::ScheduledCompaction(revision), Row::FinishedCompaction(revision)];
            meta.extend(marks.iter().map(Row::encode).map(|(_, key, value)| (key, value)));
        }
        Ok(Backup {
            replay,
            rows,
            is_bumped,
            marker,
            revision,
        })
    }

    /// Writes the database and its trailing hash.
    pub(super) fn write(&self, file: &mut File) -> Result<(), Box<dyn Error>> {
        snapshot_file::write(file, |bucket, visit| self.for_each(bucket, visit))
    }

    fn for_each(&self, bucket: &[u8], visit: PairVisitor<'_>) -> Result<(), Box<dyn Error>> {
        if bucket == names::KEY {
            return self.for_each_record(visit);
        }
        let (tree, state) = (tree(bucket), &self.replay.state);
        let rows = &self.rows[&tree];
        if tree == TreeId::Meta {
            let fields = StateMachineMetadata {
                applied_index: state.applied_index(),
                term: state.applied_term(),
                ..StateMachineMetadata::default()
            };
            let rows = fixed_rows(bucket, &fields, |key| Ok(rows.get(key).cloned()))?;
            return rows.iter().try_for_each(|(key, value)| visit(key, value));
        }
        let is_removed = bucket == names::MEMBERS_REMOVED;
        let mut rows =
            (rows.iter()).filter(|(_, value)| tree != TreeId::Members || (*value == names::REMOVED) == is_removed);
        rows.try_for_each(|(key, value)| visit(key, value))
    }

    fn for_each_record(&self, visit: PairVisitor<'_>) -> Result<(), Box<dyn Error>> {
        let Replay { checkpoint, state, .. } = &self.replay;
        let compacted = state.readable().compact_revision;
        let is_kept = |key: &[u8], revision: Revision| match self.is_bumped {
            true => is_visible(state, key, revision, NEWEST),
            // Compacted records have gaps, from which etcd would count a wrong version.
            false => revision.main >= compacted || is_visible(state, key, revision, compacted),
        };
        let mut visit_at = |revision: Revision, tombstone, stored: &[u8]| {
            let (key, length) = revision.to_bytes(tombstone);
            visit(&key[..length], stored)
        };
        let (mut marker, mut stored) = (PendingMarker(self.marker), Vec::new());
        let mut add = |mut revision: Revision, tombstone, mut record: KeyValueView<'_>| {
            revision.main = self.renumbered(revision.main);
            record.mod_revision = self.renumbered(record.mod_revision);
            record.create_revision = self.renumbered(record.create_revision);
            if let Some(marker) = marker.take_before(revision) {
                visit_at(marker, false, b"")?;
            }
            stored.clear();
            record.encode(&mut stored);
            visit_at(revision, tombstone, &stored)
        };
        checkpoint.for_each(|record| {
            if is_kept(record.head.key, record.revision())
                && let Some(value) = checkpoint.value(record)?
            {
                let fields = KeyValueView::of_stored(&record.head.with_value(&value));
                add(record.revision(), record.head.tombstone, fields)?;
            }
            Ok(())
        })?;
        let window = state.window().view();
        let mut encoded = Vec::new();
        for record in (window.scan(Revision::ZERO)).filter(|record| is_kept(record.key(), record.revision)) {
            let fields =
                KeyValueView::decode(record.stored_in(&mut encoded)).ok_or("apply has written an invalid record")?;
            add(record.revision, record.tombstone, fields)?;
        }
        marker
            .take_at_end()
            .map_or(Ok(()), |marker| visit_at(marker, false, b""))
    }

    /// Moves a revision that clients may know as another change to where none has been.
    fn renumbered(&self, main: i64) -> i64 {
        match self.replay.doubts.exact_through {
            Some(through) if self.is_bumped && main > through => main + BUMP,
            _ => main,
        }
    }
}
