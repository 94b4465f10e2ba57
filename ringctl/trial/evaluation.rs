//! Imports the first snapshot, replays the entries, and compares the result with the second snapshot.

use super::difference::Difference;
use super::etcd_faults::{EtcdFault, EtcdMember};
use super::keys::{KeyComparer, KeyComparison};
use super::log::{self, Gap, Position, Terms};
use super::metadata;
use super::refusals::{self, MemberLimits, Refusals};
use super::requests::{Kind, RequestCounts};
use super::segment::Segment;
use super::snapshot::Snapshot;
use super::spool::Spool;
use super::store::Store;
use raft::eraftpb::EntryType;
use ringctl_data_files::member_settings::MemberSettings;
use ringctl_data_files::sizing::advised_budget;
use ringctl_output::progress::Progress;
use ringd_proto::etcdserverpb::InternalRaftRequest;
use ringd_state_machine::state::backend::{KeyBucketDecoder, names};
use ringd_state_machine::state::entry::decode_entry;
use ringd_state_machine::state::legacy;
use ringd_storage::pages::CompressionOptions;
use ringd_storage::wal::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::time::{Duration, Instant};

type Result<T, E = Box<dyn Error>> = std::result::Result<T, E>;

/// The faults of etcd that a replay imitates, with their [`Replay::suspects`] in the replay that imitated none.
type Imitation<'a> = BTreeMap<&'a EtcdFault, &'a BTreeSet<u64>>;

pub(crate) struct Inputs<'a> {
    pub before: &'a Snapshot,
    pub after: &'a Snapshot,
    pub segments: &'a [Segment],
    pub spool: &'a Spool,
    pub compression: CompressionOptions,
    pub settings: &'a MemberSettings,
    pub member: EtcdMember,
    /// Whether a snapshot may record its last entry as applied, and lack that entry's effect.
    pub may_have_early_index: bool,
}

/// What ringd needed for the first snapshot.
pub(crate) struct ImportCosts {
    pub file_bytes: u64,
    pub index_bytes: u64,
    pub duration: Duration,
}

#[derive(Default)]
pub(crate) struct Replay {
    /// The indexes of the entries that the two snapshots have applied last.
    pub indexes: [u64; 2],
    /// The revisions of the two snapshots.
    pub revisions: [i64; 2],
    /// The entries that a snapshot records as applied, but whose effect it lacks.
    pub early_indexes: Vec<u64>,
    pub leader_changes: usize,
    pub requests: RequestCounts,
    pub keys: KeyComparison,
    pub live_keys: usize,
    /// The numbers of leases, users, roles and alarms in the second snapshot.
    pub metadata: [usize; 4],
    /// The first difference of each kind.
    pub differences: Vec<Difference>,
    /// The requests that ringd would refuse with the member's settings.
    pub refusals: Refusals,
    /// The further requests that it would refuse with the advised memory budget.
    pub refusals_as_advised: Refusals,
    /// For each fault of etcd, the entries that ringd has rejected and that the fault may have applied.
    pub suspects: BTreeMap<EtcdFault, BTreeSet<u64>>,
    /// The faults of etcd that explain all differences, each with the first entry that it has applied.
    pub etcd_faults: BTreeMap<EtcdFault, u64>,
}

impl Replay {
    /// Everything that is different, with the verdict's reason first.
    pub(super) fn findings(&self) -> Vec<String> {
        let mut faults = Vec::from_iter(&self.etcd_faults);
        faults.sort_by_key(|(_, entry)| **entry);
        let faults = faults.into_iter().map(|(fault, entry)| {
            format!("etcd's fault, at entry {entry}: {fault}; apart from etcd's faults, ringd computed the same")
        });
        let differences = self.differences.iter().map(ToString::to_string);
        let refusals = self.refusals.0.iter().map(ToString::to_string);
        // A refusal will affect the operator's clients, whereas etcd's fault ends with the migration.
        if self.etcd_faults.is_empty() {
            differences.chain(refusals).collect()
        } else {
            refusals.chain(faults).chain(differences).collect()
        }
    }
}

pub(crate) struct Evaluation {
    pub costs: ImportCosts,
    pub replay: Result<Replay, Gap>,
}

pub(crate) enum Verdict {
    Equal,
    Different(String),
    Inconclusive(String),
}

impl Evaluation {
    pub(super) fn verdict(&self) -> Verdict {
        let replay = match &self.replay {
            Ok(replay) => replay,
            Err(gap) => return Verdict::Inconclusive(gap.to_string()),
        };
        if let Some(first) = replay.findings().into_iter().next() {
            Verdict::Different(first)
        } else if replay.revisions[0] == replay.revisions[1] {
            Verdict::Inconclusive("the cluster was idle: no key was written between the snapshots".to_string())
        } else if replay.keys.new_versions == 0 {
            Verdict::Inconclusive("a compaction has removed every write between the snapshots".to_string())
        } else {
            Verdict::Equal
        }
    }
}

impl<'a> Inputs<'a> {
    pub(super) fn evaluate(&self, log: Result<Terms, Gap>) -> Result<Evaluation> {
        let (first, last) = (self.before.position.index, self.after.position.index);
        let began = Instant::now();
        let store = self.import(first)?;
        let costs = ImportCosts {
            file_bytes: store.file_bytes(),
            index_bytes: store.state.keys().bytes() as u64,
            duration: began.elapsed(),
        };
        let terms = match log {
            Ok(terms) => terms,
            Err(gap) => {
                return Ok(Evaluation {
                    costs,
                    replay: Err(gap),
                });
            }
        };
        let mut replay = self.replay(store, &terms, last, &Imitation::default())?;
        if self.may_have_early_index && !replay.differences.is_empty() {
            replay = self.replay_with_early_index(&terms)?.unwrap_or(replay);
        }
        if !replay.differences.is_empty() {
            replay.etcd_faults = self.find_etcd_faults(&terms, &replay)?;
        }
        Ok(Evaluation {
            costs,
            replay: Ok(replay),
        })
    }

    /// Looks for a replay without differences in which one snapshot or both end an entry earlier than they record.
    fn replay_with_early_index(&self, terms: &Terms) -> Result<Option<Replay>> {
        let recorded = [self.before.position.index, self.after.position.index];
        let [first, last] = recorded;
        for (first, last) in [(first, last - 1), (first - 1, last), (first - 1, last - 1)] {
            if first < last && terms.at(first + 1).is_some() {
                let mut replay = self.replay(self.import(first)?, terms, last, &Imitation::default())?;
                if replay.differences.is_empty() {
                    let early = recorded
                        .into_iter()
                        .zip(replay.indexes)
                        .filter(|(index, used)| index != used);
                    replay.early_indexes = early.map(|(index, _)| index).collect();
                    return Ok(Some(replay));
                }
            }
        }
        Ok(None)
    }

    /// Looks for the fewest suspected faults with which a replay has no differences.
    fn find_etcd_faults(&self, terms: &Terms, different: &Replay) -> Result<BTreeMap<EtcdFault, u64>> {
        let [first, last] = different.indexes;
        let suspects = Vec::from_iter(&different.suspects);
        let all = (suspects.len() > 1).then_some(&suspects[..]);
        for faults in suspects.chunks(1).chain(all) {
            let replay = self.replay(self.import(first)?, terms, last, &faults.iter().copied().collect())?;
            if replay.differences.is_empty() {
                return Ok(replay.etcd_faults);
            }
        }
        Ok(BTreeMap::new())
    }

    fn import(&self, index: u64) -> Result<Store<'a>> {
        let term = self.before.position.term;
        Store::import(
            &self.before.file,
            Position { index, term },
            self.spool,
            self.compression,
        )
    }

    /// Applies the entries up to index `last`, and compares.
    fn replay(&self, mut store: Store<'_>, terms: &Terms, last: u64, imitated: &Imitation<'_>) -> Result<Replay> {
        let (first, etcd) = (store.state.applied_index(), &self.after.metadata);
        let mut replay = Replay {
            indexes: [first, last],
            revisions: [self.before.file.revision, self.after.file.revision],
            leader_changes: terms.changes(self.before.position, last),
            metadata: [etcd.leases.len(), etcd.users.len(), etcd.roles.len(), etcd.alarms.len()],
            ..Replay::default()
        };
        let applier = Applier {
            member: self.member,
            limits: MemberLimits::new(self.settings, self.settings.memory_budget),
            advised: MemberLimits::new(self.settings, advised_budget(store.state.keys().bytes() as u64)),
            imitated,
        };
        let mut progress = Progress::of("applying", last - first);
        log::for_each(self.segments, terms, first + 1..=last, |entry| {
            progress.advance(1);
            let applied = applier.apply(&mut store, entry, &mut replay);
            applied.map_err(|error| format!("WAL entry {}: {error}", entry.index).into())
        })?;
        drop(progress);
        store.checkpoint()?;
        self.compare(&mut store, &mut replay)?;
        Ok(replay)
    }

    fn compare(&self, store: &mut Store<'_>, replay: &mut Replay) -> Result<()> {
        let (ours, theirs) = (store.state.readable(), &self.after.file);
        let our_compaction = ours.compact_revision.max(0);
        // A compaction that differs is reported by itself, and not as the keys that it has removed.
        let compact_revision = our_compaction.max(theirs.compact_revision);
        let (index, records) = store.keys();
        replay.live_keys = index.live_keys();
        let mut comparer = KeyComparer::new(index, records, self.before.file.revision, compact_revision)?;
        let mut decoder = KeyBucketDecoder::default();
        theirs.for_each_pair(names::KEY, &mut |key, value| {
            (decoder.decode(key, value)?).map_or(Ok(()), |record| comparer.add(&record))
        })?;
        replay.keys = comparer.finish()?;
        let differences = [
            replay.keys.first_difference.take(),
            Difference::of("revision", "the last revision", ours.revision, theirs.revision),
            Difference::of(
                "compaction",
                "the compact revision",
                our_compaction,
                theirs.compact_revision,
            ),
        ];
        replay.differences.extend(differences.into_iter().flatten());
        let ringd = store.metadata()?;
        (replay.differences).extend(metadata::compare(&ringd, &self.after.metadata, &self.before.metadata));
        Ok(())
    }
}

struct Applier<'a> {
    member: EtcdMember,
    limits: MemberLimits,
    advised: MemberLimits,
    imitated: &'a Imitation<'a>,
}

impl Applier<'_> {
    fn apply(&self, store: &mut Store<'_>, entry: &Entry, replay: &mut Replay) -> Result<()> {
        if entry.is_delta() {
            return Err("it is a delta entry, so this WAL is ringd's; the trial needs etcd's".into());
        }
        let is_normal = entry.kind == EntryType::EntryNormal as u64;
        // Neither snapshot has the v2 store, so no comparison would show that ringd drops this write.
        if is_normal && legacy::is_key_write(&entry.data) && replay.differences.is_empty() {
            replay.differences.push(Difference {
                subject: "entry",
                name: None,
                revision: None,
                detail: format!("entry {} writes to the v2 store, {}", entry.index, legacy::V2_REMEDY),
            });
        }
        if is_normal && !entry.data.is_empty() {
            let mut request = InternalRaftRequest::default();
            match decode_entry(&entry.data, &mut request) {
                Ok(()) => return self.apply_request(store, entry, request, replay),
                Err(error) if replay.differences.is_empty() => replay.differences.push(Difference {
                    subject: "entry",
                    name: None,
                    revision: Some(store.state.readable().revision + 1),
                    detail: format!("ringd cannot decode entry {}: {error}", entry.index),
                }),
                Err(_) => {}
            }
        }
        if !is_normal && let Err(limit) = refusals::check_membership(&entry.data) {
            replay.refusals.add(entry.index, limit);
        }
        store.state.skip(entry.index, entry.term);
        (replay.requests).add(if is_normal { Kind::Other } else { Kind::Membership }, None);
        Ok(())
    }

    fn apply_request(
        &self,
        store: &mut Store<'_>,
        entry: &Entry,
        mut request: InternalRaftRequest,
        replay: &mut Replay,
    ) -> Result<()> {
        let kind = Kind::of(&request);
        let refused = match self.limits.check(&entry.data, &request, &store.state) {
            Err(limit) => Some((limit, &mut replay.refusals)),
            Ok(()) => (self.advised.check_memory(&request, &store.state).err())
                .map(|limit| (limit, &mut replay.refusals_as_advised)),
        };
        let faults = self.member.faults(&request, &store.state);
        for fault in faults.iter().filter(|fault| self.imitated.contains_key(fault)) {
            fault.imitate(&mut request, &store.state);
        }
        #[cfg(feature = "testing")]
        super::injected_bug::inject(&mut request);
        let revision = store.state.readable().revision;
        let outcome = store.apply(entry, &request)?;
        replay.requests.add(kind, Some(&outcome));
        if let Err(error) = &outcome.result {
            for fault in faults.into_iter().filter(|fault| fault.skips(error)) {
                replay.suspects.entry(fault).or_default().insert(entry.index);
            }
            // The client gets an error from either server, so a refusal would change nothing for it.
            return Ok(());
        }
        if let Some((limit, refusals)) = refused {
            refusals.add(entry.index, limit);
        }
        let has_effect = outcome.revision > revision || matches!(kind, Kind::AuthChange | Kind::LeaseRevoke);
        for (fault, suspects) in self.imitated {
            if has_effect && suspects.contains(&entry.index) {
                replay.etcd_faults.entry(**fault).or_insert(entry.index);
            }
        }
        Ok(())
    }
}
