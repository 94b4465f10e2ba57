//! Expands delta entries: for apply, and for the members that cannot read them (safety rules 45 and 46).
//!
//! The cluster feature `deltas` only decides whether such entries are proposed. One that was proposed before it was
//! turned off may be appended afterwards, and a member that is added or replaced needs the earlier ones. So the leader
//! looks at the entries that it sends, not at the feature. It expands them for a member without support, which keeps a
//! quorum that depends on that member committing. If the base of an applied entry is compacted or only on disk, the
//! member gets a snapshot instead.

use super::{FatalError, LogCore};
use crate::limits::LOADER_AHEAD_RECORDS;
use crate::log_core::fatal::PageFileLoadError;
use crate::peer_protocol::messages::VersionQuery;
use bytes::Bytes;
use raft::eraftpb::{Entry, Message, MessageType};
use ringd_base::io::crc::crc32c;
use ringd_base::io::disk::Disk;
use ringd_config::value_deltas::ValueDeltas;
use ringd_proto::delta::{DeltaEntry, is_delta_entry};
use ringd_state_machine::mvcc::index::NEWEST;
use ringd_state_machine::mvcc::revision::Revision;
use ringd_state_machine::state::delta::{DeltaDecoder, DeltaError, find_base, with_value};
use ringd_state_machine::state::features::{ClusterFeature, FeatureSet};
use ringd_state_machine::state_table::Operation;
use ringd_storage::pages::prefetch::PREFETCH_BATCH;
use std::time::Duration;

/// The member-local state for delta entries.
pub(super) struct DeltaExpansion {
    mode: ValueDeltas,
    decoder: DeltaDecoder,
    /// The index of the last delta entry that this log core has applied.
    last_applied: u64,
    /// The next committed entry's index and data, if it was expanded with a peer's value.
    from_peer: Option<(u64, Bytes)>,
    /// The index of the last entry that was applied that way.
    pub last_from_peer: u64,
}

impl DeltaExpansion {
    pub fn new(mode: ValueDeltas) -> DeltaExpansion {
        DeltaExpansion {
            mode,
            decoder: DeltaDecoder::default(),
            last_applied: 0,
            from_peer: None,
            last_from_peer: 0,
        }
    }
}

/// The replacement for a delta entry, for a member that cannot read it.
enum DeltaSubstitute {
    Entry(Bytes),
    /// Nothing for now; raft sends the entry again.
    Later,
    Snapshot,
}

/// Why a delta entry was not expanded.
enum ExpansionError {
    /// The entry does not fit this member's base, which has this CRC-32C.
    OtherBase {
        checksum: u32,
    },
    Fatal(FatalError),
}

fn parse(entry: &Entry) -> Result<DeltaEntry<'_>, FatalError> {
    DeltaEntry::parse(&entry.data).ok_or_else(|| FatalError::Entry {
        index: entry.index,
        reason: DeltaError::Malformed.to_string(),
    })
}

impl LogCore {
    /// Decides whether new proposals may be delta entries. A member whose data is in doubt makes none, since the others
    /// could not expand them.
    pub(super) fn update_delta_use(&mut self, usable: FeatureSet) {
        let is_on = match self.replica.node_ref().is_only_member() {
            true => self.deltas.mode == ValueDeltas::Always,
            false => usable.contains(ClusterFeature::Deltas),
        };
        let uses_deltas = is_on && self.may(Operation::MakeDeltas);
        self.proposals.set_uses_deltas(uses_deltas);
        // Only a change is stored, since every serve core reads this cache line.
        if self.raft_status().uses_deltas() != uses_deltas {
            self.raft_status().set_uses_deltas(uses_deltas);
        }
    }

    /// Prefetches the bases of the next committed entries. One at a time, their cache misses would not overlap.
    pub(super) fn prefetch_bases(&mut self) {
        let mut bases = [None; PREFETCH_BATCH];
        for (base, entry) in bases.iter_mut().zip(self.replica.node_ref().committed()) {
            let delta = DeltaEntry::parse(&entry.data);
            *base = delta.and_then(|delta| find_base(self.state.keys(), delta.key(), delta.base_revision, NEWEST));
        }
        if bases.iter().flatten().count() < 2 {
            return;
        }
        let window = self.state.window().view();
        window.prefetch(&bases);
        let stored = bases
            .into_iter()
            .flatten()
            .filter(|base| base.main < window.first_main());
        self.loader.prefetch(self.checkpoints.store().root(), stored);
    }

    /// Takes the next committed entry, expanded. `None` if there is none, or while its base is being read or fetched.
    pub(super) fn take_committed<D: Disk>(&mut self, disk: &mut D, now: Duration) -> Result<Option<Entry>, FatalError> {
        let next = self.replica.node_ref().committed().next();
        let Some(entry) = next.filter(|next| is_delta_entry(next)).cloned() else {
            return Ok(self.replica.node().next_committed());
        };
        let delta = parse(&entry)?;
        let base = find_base(self.state.keys(), delta.key(), delta.base_revision, NEWEST);
        let index = entry.index;
        let expanded = match self.deltas.from_peer.take() {
            Some((expanded, data)) if expanded == index => {
                self.deltas.last_from_peer = index;
                Ok(Some(data))
            }
            _ => self.expand(index, &delta, base, Some(disk)),
        };
        let data = match expanded {
            Ok(Some(data)) => data,
            Ok(None) => return Ok(None),
            Err(ExpansionError::Fatal(error)) => return Err(error),
            Err(ExpansionError::OtherBase { .. }) if self.replica.node_ref().is_sole_voter() => {
                return Err(PageFileLoadError::OtherBase { index }.into());
            }
            Err(ExpansionError::OtherBase { checksum }) => {
                let query = VersionQuery {
                    key: Bytes::copy_from_slice(delta.key()),
                    base_revision: delta.base_revision,
                    next_revision: self.state.readable().revision + 1,
                    checksum,
                };
                self.dispute_entry(index, query, now);
                return Ok(None);
            }
        };
        self.deltas.last_applied = entry.index;
        self.counters.count_delta(entry.data.len(), data.len());
        let entry = self.replica.node().next_committed();
        Ok(entry.map(|entry| Entry { data, ..entry }))
    }

    /// Expands the next committed entry with a peer's base, or with the value that it has written there. Returns
    /// whether one of them fits the entry's checksum.
    pub(super) fn expand_from_peer(&mut self, index: u64, base: Option<&[u8]>, value: Option<&[u8]>) -> bool {
        let next = self.replica.node_ref().committed().next();
        let Some(delta) = (next.filter(|next| next.index == index)).and_then(|next| DeltaEntry::parse(&next.data))
        else {
            return false;
        };
        let from_base = base.and_then(|base| self.deltas.decoder.expand(&delta, Some(base)).ok());
        let expanded = from_base.or_else(|| with_value(&delta, value?));
        self.deltas.from_peer = expanded.map(|data| (index, data));
        self.deltas.from_peer.is_some()
    }

    /// Expands entry `index` against the record `base`. `None` if that is not in memory; with a `disk`, it is then read
    /// together with the bases of the next committed entries.
    fn expand<D: Disk>(
        &mut self,
        index: u64,
        delta: &DeltaEntry<'_>,
        base: Option<Revision>,
        disk: Option<&mut D>,
    ) -> Result<Option<Bytes>, ExpansionError> {
        let (decoder, window, keys) = (&mut self.deltas.decoder, self.state.window().view(), self.state.keys());
        let mut expand = |base: Option<&[u8]>| {
            (decoder.expand(delta, base).map(Some)).map_err(|error| match (error, base) {
                (DeltaError::Mismatch, Some(base)) => ExpansionError::OtherBase { checksum: crc32c(base) },
                _ => ExpansionError::Fatal(FatalError::Entry {
                    index,
                    reason: error.to_string(),
                }),
            })
        };
        match base {
            None => expand(None),
            Some(base) if let Some(recent) = window.get(base) => expand(Some(recent.fields().value)),
            Some(base) => {
                let upcoming = self.replica.node_ref().committed().take(LOADER_AHEAD_RECORDS);
                let ahead = (upcoming.filter_map(|entry| DeltaEntry::parse(&entry.data)))
                    .filter_map(|delta| find_base(keys, delta.key(), delta.base_revision, NEWEST))
                    .filter(|base| base.main < window.first_main());
                match self.loader.base(disk, self.checkpoints.store().root(), base, ahead) {
                    Ok(Some(stored)) => expand(Some(stored.view().value)),
                    Ok(None) => Ok(None),
                    Err(error) => Err(ExpansionError::Fatal(error.into())),
                }
            }
        }
    }

    /// Replaces the delta entries in raft's appends to the members that are known to lack support. The transport
    /// protects those that are not known yet.
    pub(super) fn substitute_delta_entries<D: Disk>(&mut self, disk: &mut D) {
        if !self.replica.node_ref().is_leader() || !self.features.is_lacked_by_any(ClusterFeature::Deltas) {
            return;
        }
        for mut message in self.replica.node().take_messages() {
            let lacks_support = self.features.supports(message.to, ClusterFeature::Deltas) == Some(false);
            if lacks_support && message.get_msg_type() == MessageType::MsgAppend {
                self.substitute_in(&mut message, disk);
            }
            self.replica.node().send(message);
        }
    }

    /// Expands the delta entries of an append, and ends it before the first that cannot be expanded.
    fn substitute_in<D: Disk>(&mut self, append: &mut Message, disk: &mut D) {
        for at in 0..append.entries.len() {
            let entry = &mut append.entries[at];
            if !is_delta_entry(entry) {
                continue;
            }
            match self.substitute(entry, disk) {
                DeltaSubstitute::Entry(data) => entry.data = data,
                DeltaSubstitute::Later => return append.entries.truncate(at),
                DeltaSubstitute::Snapshot => {
                    self.force_snapshot(entry.index);
                    return append.entries.truncate(at);
                }
            }
        }
    }

    fn substitute<D: Disk>(&mut self, entry: &Entry, disk: &mut D) -> DeltaSubstitute {
        let (Ok(delta), true) = (parse(entry), self.applier.is_idle()) else {
            return DeltaSubstitute::Later;
        };
        let (revision, is_applied) = (delta.base_revision, entry.index <= self.state.applied_index());
        if revision > self.state.readable().revision {
            return DeltaSubstitute::Later;
        }
        // A version that is not live now is not live for any later entry. It may have been for an earlier one.
        let at_main = if is_applied { revision } else { NEWEST };
        let base = find_base(self.state.keys(), delta.key(), revision, at_main);
        if is_applied && revision != 0 && base.is_none() {
            return DeltaSubstitute::Snapshot;
        }
        // Reading bases one at a time would be slower than a snapshot, but the log always keeps its last entry.
        let must_wait = !is_applied || entry.index == self.replica.node_ref().last_index();
        match self.expand(entry.index, &delta, base, must_wait.then_some(disk)) {
            Ok(Some(data)) => DeltaSubstitute::Entry(data),
            // Apply meets the same error, and reports it.
            Ok(None) | Err(_) if must_wait => DeltaSubstitute::Later,
            Ok(None) | Err(_) => DeltaSubstitute::Snapshot,
        }
    }

    /// Makes raft send a snapshot to the members that lack entry `index`, as soon as no applied delta entry follows it.
    fn force_snapshot(&mut self, index: u64) {
        let stored = self.checkpoints.store().root().fields().applied_index;
        match stored >= index.max(self.deltas.last_applied) {
            true => self.replica.node().release_to(index),
            false => self.checkpoints.request_checkpoint(&self.state),
        }
    }
}
