//! Expands delta entries: for apply, and for the members that cannot read them (safety rules 45 and 46).
//!
//! The cluster feature `deltas` only decides whether such entries are proposed. A delta entry may be appended after
//! the feature was turned off, and a member that is added or replaced needs the earlier entries. So the leader looks at
//! the entries that it sends, not at the feature. It expands them for a member without support, so that a quorum which
//! depends on that member can still commit. If the base of an applied entry is compacted or only on disk, the member
//! gets a snapshot instead.
//!
//! Until a member's support is known, the transport drops messages with delta entries: a stream carries them only if
//! its request named the feature, and etcd and 0.1.0 respond to `/raft/deltas` with 404.
//!
//! A base that is only on disk at apply is read first, together with those of the next committed entries.

use super::loader::ApplyPageLoader;
use crate::consensus::node::Node;
use crate::fatal::{FatalError, PageFileLoadError};
use crate::limits::LOADER_AHEAD_RECORDS;
use crate::peer_protocol::messages::VersionQuery;
use bytes::Bytes;
use raft::eraftpb::{Entry, Message};
use ringd_config::value_deltas::ValueDeltas;
use ringd_disk::crc::crc32c;
use ringd_disk::disk::Disk;
use ringd_injected_bugs::is_injected;
use ringd_proto::delta::{DeltaEntry, is_delta_entry};
use ringd_proto::etcdserverpb::request_op::Request;
use ringd_proto::etcdserverpb::{InternalRaftRequest, RequestOp, TxnRequest};
use ringd_state_machine::mvcc::index::NEWEST;
use ringd_state_machine::mvcc::revision::Revision;
use ringd_state_machine::state::State;
use ringd_state_machine::state::delta::{DeltaDecoder, DeltaError, find_base, with_value};
use ringd_state_machine::state::features::{ClusterFeature, FeatureSet};
use ringd_storage::pages::PageStore;
use ringd_storage::pages::prefetch::PREFETCH_BATCH;

/// The member-local state for delta entries.
pub(crate) struct DeltaExpansion {
    mode: ValueDeltas,
    decoder: DeltaDecoder,
    /// The index of the last delta entry that this log core has applied.
    pub last_applied: u64,
    /// The next committed entry's index and data, if it was expanded with a peer's value.
    from_peer: Option<(u64, Bytes)>,
    /// The index of the last entry that was applied with a peer's value.
    pub last_from_peer: u64,
    /// The last entry that startup found in the WAL.
    recovered_index: u64,
    /// The last revision that comes from this member's own files, or may depend on a value that does.
    local_revision: i64,
}

/// Where delta entries and their bases are found.
pub(crate) struct DeltaSources<'a> {
    pub node: &'a Node,
    pub state: &'a State,
    pub store: &'a PageStore,
    pub loader: &'a mut ApplyPageLoader,
}

/// What apply must do with the next committed entry.
pub(crate) enum NextEntry {
    /// Take the entry as it is, if there is one.
    Plain,
    /// Take the entry with this data.
    Expanded(Bytes),
    /// Wait until the entry's base is read.
    Waiting,
    /// Ask the peers, since the entry does not fit this member's base.
    Disputed { index: u64, query: VersionQuery },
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

/// Whether the stored data may decide which value a transaction puts, and not only whether it puts one.
fn derives_value(txn: &TxnRequest) -> bool {
    let may_put = |op: &RequestOp| matches!(op.request, Some(Request::RequestPut(_) | Request::RequestTxn(_)));
    txn.failure.iter().any(may_put) && txn.success.iter().any(may_put)
        || txn.success.iter().chain(&txn.failure).any(|op| match &op.request {
            Some(Request::RequestPut(put)) => put.ignore_value,
            Some(Request::RequestTxn(nested)) => derives_value(nested),
            _ => false,
        })
}

impl DeltaSources<'_> {
    /// Prefetches the bases of the next committed entries. One at a time, their cache misses would not overlap.
    pub(crate) fn prefetch_bases(&mut self) {
        let mut bases = [None; PREFETCH_BATCH];
        for (base, entry) in bases.iter_mut().zip(self.node.committed()) {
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
        self.loader.prefetch(self.store.root(), stored);
    }
}

impl DeltaExpansion {
    pub(crate) fn new(mode: ValueDeltas, state: &State, recovered_index: u64) -> DeltaExpansion {
        DeltaExpansion {
            mode,
            decoder: DeltaDecoder::default(),
            last_applied: 0,
            from_peer: None,
            last_from_peer: 0,
            recovered_index,
            local_revision: state.readable().revision,
        }
    }

    /// Records whether the applied entry's values may depend on this member's own files; see
    /// [`Self::has_shared_base`].
    pub(crate) fn on_applied(&mut self, index: u64, request: &InternalRaftRequest, state: &State) {
        let depends_on_files = self.local_revision > 1
            && (request.put.as_ref().is_some_and(|put| put.ignore_value)
                || request.txn.as_ref().is_some_and(derives_value));
        if index <= self.recovered_index || depends_on_files {
            self.local_revision = state.readable().revision;
        }
    }

    /// Whether the base of a proposal has reached this process in a committed entry, so that a quorum has it too. A
    /// base from this member's files may differ from the others', which would then need this member to expand the
    /// entry (safety rule 53).
    pub(crate) fn has_shared_base(&self, delta: &[u8], node: &Node) -> bool {
        let is_local = |delta: DeltaEntry<'_>| (1..=self.local_revision).contains(&delta.base_revision);
        node.is_only_member() || !DeltaEntry::parse(delta).is_some_and(is_local) || is_injected!(TrustsLocalBases)
    }

    /// Whether the configuration and the cluster's features allow delta entries.
    pub(crate) fn is_on(&self, node: &Node, usable: FeatureSet) -> bool {
        if node.is_only_member() {
            return self.mode == ValueDeltas::Always;
        }
        usable.contains(ClusterFeature::Deltas)
    }

    /// Decodes the next committed entry, a delta entry, into `request`, if its base is live and in memory and its value
    /// can go straight into the event window. Returns the expanded length. Otherwise use [`Self::expand_next`].
    pub(crate) fn expand_next_in_window(
        &mut self,
        (node, state): (&Node, &mut State),
        (store, loader): (&PageStore, &mut ApplyPageLoader),
        request: &mut InternalRaftRequest,
    ) -> Option<usize> {
        let entry = node.committed().next()?;
        let delta = DeltaEntry::parse(&entry.data).filter(|_| self.from_peer.is_none())?;
        let live = state.keys().get(delta.key(), NEWEST);
        let window = state.window().view();
        let stored;
        let base = match live.map(|live| live.revision) {
            None if delta.base_revision == 0 => &[],
            Some(base) if base.main == delta.base_revision => match window.get(base) {
                Some(recent) => recent.fields().value,
                None => {
                    stored = loader.base_in_memory(store.root(), base)?;
                    stored.view().value
                }
            },
            _ => return None,
        };
        if !self.decoder.expand_in_window(&delta, (base, live), state, request) {
            return None;
        }
        self.last_applied = entry.index;
        Some(delta.expanded_length())
    }

    /// Expands the next committed entry, if it is a delta entry.
    pub(crate) fn expand_next<D: Disk>(
        &mut self,
        mut sources: DeltaSources<'_>,
        disk: &mut D,
    ) -> Result<NextEntry, FatalError> {
        let DeltaSources { node, state, .. } = sources;
        let Some(entry) = node.committed().next().filter(|next| is_delta_entry(next)) else {
            return Ok(NextEntry::Plain);
        };
        let delta = parse(entry)?;
        let base = find_base(state.keys(), delta.key(), delta.base_revision, NEWEST);
        let index = entry.index;
        let expanded = match self.from_peer.take() {
            Some((expanded, data)) if expanded == index => {
                self.last_from_peer = index;
                Ok(Some(data))
            }
            _ => self.expand(index, &delta, base, &mut sources, Some(disk)),
        };
        match expanded {
            Ok(Some(data)) => {
                debug_assert!(index > self.last_applied, "delta entry {index} is applied again");
                self.last_applied = index;
                Ok(NextEntry::Expanded(data))
            }
            Ok(None) => Ok(NextEntry::Waiting),
            Err(ExpansionError::Fatal(error)) => Err(error),
            Err(ExpansionError::OtherBase { .. }) if node.is_sole_voter() => {
                Err(PageFileLoadError::OtherBase { index }.into())
            }
            Err(ExpansionError::OtherBase { checksum }) => {
                let query = VersionQuery {
                    key: Bytes::copy_from_slice(delta.key()),
                    base_revision: delta.base_revision,
                    next_revision: state.readable().revision + 1,
                    checksum,
                };
                Ok(NextEntry::Disputed { index, query })
            }
        }
    }

    /// Expands the next committed entry with a peer's base, or with the value that it has written there. Returns
    /// whether one of them fits the entry's checksum.
    pub(crate) fn expand_from_peer(
        &mut self,
        node: &Node,
        index: u64,
        base: Option<&[u8]>,
        value: Option<&[u8]>,
    ) -> bool {
        let next = node.committed().next();
        let Some(delta) = (next.filter(|next| next.index == index)).and_then(|next| DeltaEntry::parse(&next.data))
        else {
            return false;
        };
        let from_base = base.and_then(|base| self.decoder.expand(&delta, Some(base)).ok());
        let expanded = from_base.or_else(|| with_value(&delta, value?));
        self.from_peer = expanded.map(|data| (index, data));
        self.from_peer.is_some()
    }

    /// Expands entry `index` against the record `base`. `None` if that is not in memory; with a `disk`, it is then read
    /// together with the bases of the next committed entries.
    fn expand<D: Disk>(
        &mut self,
        index: u64,
        delta: &DeltaEntry<'_>,
        base: Option<Revision>,
        sources: &mut DeltaSources<'_>,
        disk: Option<&mut D>,
    ) -> Result<Option<Bytes>, ExpansionError> {
        let decoder = &mut self.decoder;
        let window = sources.state.window().view();
        let keys = sources.state.keys();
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
                let upcoming = sources.node.committed().take(LOADER_AHEAD_RECORDS);
                let ahead = (upcoming.filter_map(|entry| DeltaEntry::parse(&entry.data)))
                    .filter_map(|delta| find_base(keys, delta.key(), delta.base_revision, NEWEST))
                    .filter(|base| base.main < window.first_main());
                match sources.loader.base(disk, sources.store.root(), base, ahead) {
                    Ok(Some(stored)) => expand(Some(stored.view().value)),
                    Ok(None) => Ok(None),
                    Err(error) => Err(ExpansionError::Fatal(error.into())),
                }
            }
        }
    }

    /// Expands the delta entries of an append, and ends it before the first that cannot be expanded. Returns that
    /// entry's index if the receiver needs a snapshot instead.
    pub(crate) fn substitute_in<D: Disk>(
        &mut self,
        append: &mut Message,
        mut sources: DeltaSources<'_>,
        is_apply_idle: bool,
        disk: &mut D,
    ) -> Option<u64> {
        for (at, entry) in append.entries.iter_mut().enumerate() {
            if !is_delta_entry(entry) {
                continue;
            }
            let snapshot_for = match self.substitute(entry, &mut sources, is_apply_idle, disk) {
                DeltaSubstitute::Entry(data) => {
                    entry.data = data;
                    continue;
                }
                DeltaSubstitute::Later => None,
                DeltaSubstitute::Snapshot => Some(entry.index),
            };
            append.entries.truncate(at);
            return snapshot_for;
        }
        None
    }

    fn substitute<D: Disk>(
        &mut self,
        entry: &Entry,
        sources: &mut DeltaSources<'_>,
        is_apply_idle: bool,
        disk: &mut D,
    ) -> DeltaSubstitute {
        let (Ok(delta), true) = (parse(entry), is_apply_idle) else {
            return DeltaSubstitute::Later;
        };
        let revision = delta.base_revision;
        let is_applied = entry.index <= sources.state.applied_index();
        if revision > sources.state.readable().revision {
            return DeltaSubstitute::Later;
        }
        // A version that is not live now is not live for any later entry. It may have been for an earlier one.
        let at_main = if is_applied { revision } else { NEWEST };
        let base = find_base(sources.state.keys(), delta.key(), revision, at_main);
        if is_applied && revision != 0 && base.is_none() {
            return DeltaSubstitute::Snapshot;
        }
        // Reading the bases of applied entries one at a time would be slower than a snapshot. But the log always keeps
        // its last entry, so no snapshot can be forced in place of that one.
        let must_wait = !is_applied || entry.index == sources.node.last_index();
        match self.expand(entry.index, &delta, base, sources, must_wait.then_some(disk)) {
            Ok(Some(data)) => DeltaSubstitute::Entry(data),
            // Apply meets the same error, and reports it.
            Ok(None) | Err(_) if must_wait => DeltaSubstitute::Later,
            Ok(None) | Err(_) => DeltaSubstitute::Snapshot,
        }
    }
}
