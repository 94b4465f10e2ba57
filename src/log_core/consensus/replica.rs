//! A raft node with a durable log: the node's batches are written to the WAL and reported to raft once they are
//! durable.
//!
//! Sans-IO: driven by `pump` and `completed` over any `Disk`. It guarantees:
//!
//! * Batches become durable in raft's order, and are reported once the term file has their term too (safety rule 40).
//! * `next_committed` returns an entry only once it is committed, and durable locally unless the disk is stalled.
//! * A new commit index alone causes no write. It is written with the next batch, or by `save_commit` before a
//!   checkpoint (safety rule 5).

use super::bootstrap::{bootstrap, from_recovered};
use super::convert::{to_wal, wal_state};
use super::force_new_cluster;
use super::group_commit::WalGroupCommitStats;
use super::node::{Node, Options, has_quorum_without};
use super::position::EntryIndexAndTerm;
use super::read_back::WalReader;
use super::storage::RetainedEntries;
use raft::eraftpb::{ConfState, HardState};
use ringd_disk::disk::{Disk, DiskError, DiskOpOutcome};
use ringd_storage::wal;
use std::collections::VecDeque;
use std::path::Path;
use std::time::Duration;

pub use super::start::{AppliedState, Identity, ReplicaError, ReplicaOptions};
pub(crate) use super::start::{InitialMember, snapshot_record};

/// A WAL write that takes longer is logged as slow. Same as etcd.
const LOG_WRITE_SLOW: Duration = Duration::from_secs(1);

/// A raft node and its WAL.
pub(crate) struct Replica {
    identity: Identity,
    node: Node,
    wal: wal::Writer,
    /// The WAL ticket and the term of each batch that is not yet reported to raft as persisted.
    waiting: VecDeque<(wal::AppendDurabilityTicket, u64)>,
    /// A hard state that need not be durable yet and is written with the next WAL batch.
    lazy_state: Option<HardState>,
    /// When the in-flight WAL write was submitted.
    writing_since: Option<Duration>,
    /// Whether the in-flight WAL write was logged as slow.
    is_slow: bool,
    /// When the WAL last completed an operation that batches wait for, or none was waiting.
    progressed_at: Duration,
    /// Whether the WAL has completed such an operation since the last `pump`.
    has_progressed: bool,
    group_commits: WalGroupCommitStats,
    reader: WalReader,
    recovery_bytes: usize,
}

impl Replica {
    /// Recovers the WAL in `directory`, or creates it with `initial_members` as the voters of a new cluster (empty when
    /// joining one). Everything recovered is synced again before this returns.
    pub(crate) fn start<D: Disk>(
        disk: &mut D,
        directory: &Path,
        options: ReplicaOptions,
        applied: &AppliedState,
        initial_members: &[InitialMember],
    ) -> Result<(Replica, Option<wal::TailRepair>), ReplicaError> {
        let after = applied.position.index;
        let recovered = recover(disk, directory, &options, applied)?;
        let recovery_bytes = recovered.as_ref().map_or(0, |recovered| recovered.peak_bytes);
        let (identity, wal, storage, repair) = match recovered {
            Some(mut recovered) => {
                // As in etcd, the `--initial-cluster*` flags apply only at bootstrap; later the IDs come from the WAL.
                let wal::Metadata { node_id, cluster_id } = recovered.metadata;
                let identity = Identity {
                    cluster_id,
                    member_id: node_id,
                };
                let storage = if recovered.writer.last_index() == 0 && after == 0 && recovered.hard_state.term == 0 {
                    // An earlier startup only created the empty WAL, so bootstrap now.
                    bootstrap(disk, &mut recovered.writer, initial_members)?
                } else {
                    from_recovered(&recovered, applied)?
                };
                (identity, recovered.writer, storage, recovered.repair)
            }
            None => {
                let Some(identity) = options.identity else {
                    let directory = directory.to_path_buf();
                    return Err(ReplicaError::WalMissing { directory });
                };
                let metadata = wal::Metadata {
                    node_id: identity.member_id,
                    cluster_id: identity.cluster_id,
                };
                let mut wal = wal::create(disk, directory, metadata, options.wal.clone())?;
                let storage = bootstrap(disk, &mut wal, initial_members)?;
                (identity, wal, storage, None)
            }
        };
        let node_options = Options {
            id: identity.member_id,
            election_ticks: options.election_ticks,
            heartbeat_ticks: options.heartbeat_ticks,
            applied: after,
            pre_vote: options.pre_vote,
        };
        let node = Node::new(node_options, storage)?;
        Ok((
            Replica {
                identity,
                node,
                wal,
                waiting: VecDeque::new(),
                lazy_state: None,
                writing_since: None,
                is_slow: false,
                progressed_at: Duration::ZERO,
                has_progressed: false,
                group_commits: WalGroupCommitStats::default(),
                reader: WalReader::new(options.read_token),
                recovery_bytes,
            },
            repair,
        ))
    }

    /// The cluster and member IDs.
    pub(crate) fn identity(&self) -> Identity {
        self.identity
    }

    /// Records in the term file whether the applied membership can spare this member, unless it is unknown.
    pub(crate) fn record_membership(&mut self) {
        let voters = &self.node.conf_state().voters;
        if !voters.is_empty() {
            self.wal.set_can_be_spared(has_quorum_without(voters, self.node.id()));
        }
    }

    /// The most memory that WAL recovery held, in bytes.
    pub(crate) fn recovery_bytes(&self) -> usize {
        self.recovery_bytes
    }

    /// The raft node, read-only.
    pub(crate) fn node_ref(&self) -> &Node {
        &self.node
    }

    /// The raft node.
    pub(crate) fn node(&mut self) -> &mut Node {
        &mut self.node
    }

    /// The WAL writer.
    pub(crate) fn wal(&mut self) -> &mut wal::Writer {
        &mut self.wal
    }

    /// The WAL writer, read-only.
    pub(crate) fn wal_ref(&self) -> &wal::Writer {
        &self.wal
    }

    /// Entries read back from the WAL for lagging followers.
    pub(crate) fn entries_read_back(&self) -> u64 {
        self.reader.entries()
    }

    /// When the WAL needs `pump` even if no operation completes.
    pub(crate) fn wal_deadline(&self) -> Option<Duration> {
        self.wal.deadline()
    }

    /// Writes raft's batches to the WAL and reports the durable ones back, until neither can make progress.
    pub(crate) fn pump<D: Disk + ?Sized>(&mut self, disk: &mut D, now: Duration) {
        self.time_writes(now);
        if std::mem::take(&mut self.has_progressed) || self.waiting.is_empty() {
            self.progressed_at = now;
        }
        loop {
            while let Some(batch) = self.node.next_batch() {
                self.append(batch);
            }
            self.wal.submit(disk, now);
            self.time_writes(now);
            let before = self.waiting.len();
            while let Some(&(ticket, term)) = self.waiting.front()
                && ticket <= self.wal.durable()
                && self.wal.has_recorded_term(term)
            {
                self.waiting.pop_front();
                self.progressed_at = now;
                self.node.persisted();
            }
            // If the entries that a follower needs are no longer in the WAL, raft may now have a snapshot to send.
            self.reader.pump(&mut self.node, &self.wal, disk);
            if self.waiting.len() == before && !self.node.has_batch() {
                return;
            }
        }
    }

    /// The newest WAL append that is durable, and that raft knows to be. A checkpoint must not get ahead of that, since
    /// it releases entries that raft has yet to read.
    pub(crate) fn persisted_ticket(&self) -> wal::AppendDurabilityTicket {
        let reported = (self.waiting.front()).map_or(u64::MAX, |(ticket, _)| ticket.0.saturating_sub(1));
        self.wal.durable().min(wal::AppendDurabilityTicket(reported))
    }

    /// Measures WAL writes and logs slow ones.
    fn time_writes(&mut self, now: Duration) {
        let waited = self.writing_for(now);
        let is_writing = self.wal.is_writing();
        let is_slow = waited >= LOG_WRITE_SLOW;
        if is_slow && !self.is_slow {
            let directory = self.wal.directory().display();
            tracing::warn!(%directory, ?waited, "WAL write is still in flight; the disk may be overloaded or stalled");
        }
        self.is_slow = is_writing && is_slow;
        if is_writing {
            self.writing_since.get_or_insert(now);
        } else if self.writing_since.take().is_some() {
            self.group_commits.took(waited);
            if is_slow {
                tracing::warn!(took = ?waited, "expected-duration" = ?LOG_WRITE_SLOW, "slow fdatasync");
            }
        }
    }

    /// How long the current WAL write has been in flight.
    pub(crate) fn writing_for(&self, now: Duration) -> Duration {
        self.writing_since
            .map_or(Duration::ZERO, |since| now.saturating_sub(since))
    }

    /// How long batches have waited without the WAL completing anything for them, because the disk is stalled or has
    /// no space for the next segment.
    pub(crate) fn stalled_for(&self, now: Duration) -> Duration {
        match self.waiting.is_empty() {
            true => Duration::ZERO,
            false => now.saturating_sub(self.progressed_at),
        }
    }

    /// The statistics of WAL batches.
    pub(crate) fn group_commits(&mut self) -> &mut WalGroupCommitStats {
        &mut self.group_commits
    }

    fn append(&mut self, batch: super::node::ReadyBatch) {
        if let Some(state) = batch.hard_state {
            self.lazy_state = Some(state);
        }
        if batch.entries.is_empty() && !batch.must_sync {
            // This batch need not be durable, but raft expects its batches reported in order.
            let ticket = self.waiting.back().map_or(self.wal.durable(), |(ticket, _)| *ticket);
            return self.waiting.push_back((ticket, self.node.term()));
        }
        let entries = batch.entries.into_iter().map(to_wal);
        let state = self.lazy_state.take().map(|state| wal_state(&state));
        let ticket = self.wal.append(entries, state.as_ref());
        assert!(
            self.waiting.back().is_none_or(|(last, _)| *last <= ticket),
            "rule 17: batches would be reported out of order"
        );
        self.waiting.push_back((ticket, self.node.term()));
    }

    /// Appends the deferred commit index, if any, to the WAL. Returns the sync ticket that completes once it is
    /// durable.
    pub(crate) fn save_commit(&mut self) -> wal::AppendDurabilityTicket {
        match self.lazy_state.take() {
            Some(state) => self.wal.append([], Some(&wal_state(&state))),
            None => self.wal.append([], None),
        }
    }

    /// Records that a durable checkpoint holds everything up to `position`, with this membership. `retained` says which
    /// of its entries stay available to lagging followers.
    pub(crate) fn checkpointed(
        &mut self,
        position: EntryIndexAndTerm,
        conf_state: ConfState,
        retained: RetainedEntries,
    ) -> wal::AppendDurabilityTicket {
        let record = snapshot_record(position, &conf_state);
        self.node.checkpointed(position, conf_state, retained);
        // Checkpoints repeat on a full disk, and their snapshot records would pile up in a blocked WAL's queue.
        if self.wal.is_blocked() {
            return self.wal.append([], None);
        }
        self.wal.save_checkpoint(&record)
    }

    /// Like [`wal::Writer::recycle`], unless entries are being read back.
    pub(crate) fn recycle_segment(&mut self, checkpoint: &wal::Snapshot) -> bool {
        !self.reader.is_reading() && self.wal.recycle(checkpoint)
    }

    /// The segment in which reading entries back has found corruption since the last call, and its description.
    pub(crate) fn take_corrupt_segment(&mut self) -> Option<(wal::SegmentName, String)> {
        self.reader.corrupt.take()
    }

    /// Whether the I/O request ID `token` belongs to the WAL writer or reader.
    pub(crate) fn owns(&self, token: u64) -> bool {
        self.wal.owns(token) || self.reader.owns(token)
    }

    /// Handles the completion of a WAL operation. An error is fatal.
    pub(crate) fn completed(
        &mut self,
        token: u64,
        result: Result<DiskOpOutcome, DiskError>,
    ) -> Result<(), ReplicaError> {
        self.has_progressed |= self.wal.is_log_operation(token);
        if self.reader.owns(token) {
            self.reader.completed(&mut self.node, result);
        } else if let Some(batch) = self.wal.completed(token, result)? {
            self.group_commits.done(&batch);
        }
        Ok(())
    }
}

/// Recovers the WAL, if one exists.
fn recover<D: Disk>(
    disk: &mut D,
    directory: &Path,
    options: &ReplicaOptions,
    applied: &AppliedState,
) -> Result<Option<wal::RecoveredWal>, ReplicaError> {
    if !wal::exists(disk, directory)? {
        return Ok(None);
    }
    let mut wal = options.wal.clone();
    let kept = options.catchup_entries;
    wal.reuses_preallocated = true;
    let recovered = wal::recover(disk, directory, wal, applied.position.index, kept)?;
    applied.check_wal(&recovered)?;
    Ok(Some(match options.force_new_cluster {
        true => force_new_cluster::force(disk, recovered, applied)?,
        false => recovered,
    }))
}

#[cfg(test)]
mod tests {
    use super::super::node::ProposeOutcome;
    use super::*;
    use bytes::Bytes;
    use raft::eraftpb::EntryType;
    use ringd_disk::faulty::FaultyDisk;
    use ringd_disk::memory::MemoryDisk;

    const IDENTITY: Identity = Identity {
        cluster_id: 0xc,
        member_id: 0x7,
    };

    fn options(identity: Option<Identity>) -> ReplicaOptions {
        let wal = wal::Options {
            segment_bytes: 1 << 20,
            ..wal::Options::new(1, 0..wal::TOKENS)
        };
        ReplicaOptions {
            identity,
            election_ticks: 10,
            heartbeat_ticks: 1,
            pre_vote: true,
            catchup_entries: 10,
            force_new_cluster: false,
            wal,
            read_token: wal::TOKENS,
        }
    }

    fn initial_members() -> [InitialMember; 1] {
        [InitialMember {
            id: IDENTITY.member_id,
            context: Bytes::from_static(b"{}"),
        }]
    }

    /// Starts a replica and makes it leader. Also returns the entries committed on the way.
    fn start(disk: &mut impl Disk, applied: &AppliedState) -> (Replica, Vec<(u64, Bytes)>) {
        let directory = Path::new("/data/member/wal");
        let (mut replica, _) =
            Replica::start(disk, directory, options(Some(IDENTITY)), applied, &initial_members()).unwrap();
        settle(&mut replica, disk);
        // raft-rs does not campaign while a committed membership change is unapplied.
        let mut found = committed(&mut replica);
        replica.node().campaign().unwrap();
        settle(&mut replica, disk);
        found.extend(committed(&mut replica));
        (replica, found)
    }

    fn settle(replica: &mut Replica, disk: &mut impl Disk) {
        settle_at(replica, disk, Duration::ZERO);
    }

    fn settle_at(replica: &mut Replica, disk: &mut impl Disk, now: Duration) {
        let mut completions = Vec::new();
        replica.pump(disk, now);
        while replica.wal().in_flight() > 0 {
            disk.wait(&mut completions);
            for completion in completions.drain(..) {
                replica.completed(completion.token, completion.result).unwrap();
            }
            replica.pump(disk, now);
        }
    }

    fn committed(replica: &mut Replica) -> Vec<(u64, Bytes)> {
        let entries: Vec<_> = std::iter::from_fn(|| replica.node().next_committed()).collect();
        if let Some(last) = entries.last() {
            replica.node().applied(last.index);
        }
        entries
            .into_iter()
            .filter(|entry| entry.get_entry_type() == EntryType::EntryNormal && !entry.data.is_empty())
            .map(|entry| (entry.index, entry.data))
            .collect()
    }

    fn disk() -> MemoryDisk {
        let mut disk = MemoryDisk::new();
        make_directories(&mut disk);
        disk
    }

    fn make_directories(disk: &mut impl Disk) {
        use ringd_disk::disk::Operation::{CreateDirectory, SyncDirectory};
        for (parent, path) in [("/", "/data"), ("/data", "/data/member")] {
            disk.call(CreateDirectory { path: path.into() }).unwrap();
            disk.call(SyncDirectory { path: parent.into() }).unwrap();
        }
    }

    /// Without space for the next segment no write is in flight, but the WAL still counts as stalled.
    #[test]
    fn wal_without_space_counts_as_stalled() {
        const SECOND: Duration = Duration::from_secs(1);
        let mut disk = FaultyDisk::new(1);
        make_directories(&mut disk);
        let (mut replica, _) = start(&mut disk, &AppliedState::default());
        settle_at(&mut replica, &mut disk, SECOND);
        let capacity = disk.volume().allocated();
        disk.set_capacity(Some(capacity));
        let mut now = 2 * SECOND;
        // Write three times as much as the existing WAL segments hold.
        for _ in 0..60 {
            replica.node().propose(vec![vec![b'v'; 100_000].into()]);
            settle_at(&mut replica, &mut disk, now);
            now += SECOND / 100;
        }
        assert!(!replica.wal().is_writing() && replica.wal().no_space());
        now += 5 * SECOND;
        settle_at(&mut replica, &mut disk, now);
        assert_eq!(replica.writing_for(now), Duration::ZERO);
        assert!(replica.stalled_for(now) >= 5 * SECOND);
        disk.set_capacity(None);
        for _ in 0..10 {
            now += SECOND;
            settle_at(&mut replica, &mut disk, now);
        }
        assert_eq!(replica.stalled_for(now), Duration::ZERO);
        assert_eq!(committed(&mut replica).len(), 60);
    }

    #[test]
    fn proposals_come_back_committed_and_survive_a_restart() {
        let mut disk = disk();
        let (mut replica, _) = start(&mut disk, &AppliedState::default());
        let proposed = replica.node().propose(vec!["a".into(), "b".into()]);
        let ProposeOutcome::Appended(first) = proposed else {
            panic!("{proposed:?}");
        };
        settle(&mut replica, &mut disk);
        let expected = vec![(first.index, Bytes::from("a")), (first.index + 1, Bytes::from("b"))];
        assert_eq!(committed(&mut replica), expected);
        drop(replica);
        let (replica, found) = start(&mut disk, &AppliedState::default());
        assert_eq!(found, expected);
        drop(replica);
        let applied = AppliedState {
            position: EntryIndexAndTerm {
                index: first.index,
                term: first.term,
            },
            conf_state: ConfState::from((vec![0x7], vec![])),
            owner: Some(IDENTITY),
        };
        let (mut replica, found) = start(&mut disk, &applied);
        assert_eq!(found, expected[1..]);
        assert!(replica.node().term() > first.term);
    }

    #[test]
    fn wal_that_does_not_match_the_state_is_refused() {
        let mut disk = disk();
        let (mut replica, _) = start(&mut disk, &AppliedState::default());
        replica.node().propose(vec!["a".into(), "b".into()]);
        settle(&mut replica, &mut disk);
        let term = replica.node().term();
        drop(replica);
        let mut refused = |index, term, owner| {
            let applied = AppliedState {
                position: EntryIndexAndTerm { index, term },
                conf_state: ConfState::from((vec![0x7], vec![])),
                owner: Some(owner),
            };
            let directory = Path::new("/data/member/wal");
            let started = Replica::start(&mut disk, directory, options(None), &applied, &[]);
            started.err().expect("another log").to_string()
        };
        for (index, term) in [(1, term + 1), (3, term + 1), (3, term - 1)] {
            let error = refused(index, term, IDENTITY);
            assert!(error.contains("does not match the page file"), "{error}");
        }
        let other = Identity {
            member_id: 0x8,
            ..IDENTITY
        };
        assert_eq!(
            refused(3, term, other),
            "the WAL belongs to member 7 of cluster c, but the page file to member 8 of cluster c; set --wal-dir \
             to this database's WAL"
        );
    }

    #[test]
    fn commit_index_alone_causes_no_write() {
        let mut disk = disk();
        let (mut replica, _) = start(&mut disk, &AppliedState::default());
        replica.node().propose(vec!["a".into()]);
        replica.pump(&mut disk, Duration::ZERO);
        settle(&mut replica, &mut disk);
        let before = replica.wal().durable();
        assert_eq!(committed(&mut replica).len(), 1);
        settle(&mut replica, &mut disk);
        assert_eq!(replica.wal().durable(), before);
        let ticket = replica.save_commit();
        assert!(ticket > before);
        settle(&mut replica, &mut disk);
        assert!(replica.wal().durable() >= ticket);
    }

    /// The WAL has the term already, as after a crash between its batch and the term file's sync.
    #[test]
    fn rule_40_nothing_is_reported_as_persisted_before_the_term_file_has_its_term() {
        let mut disk = FaultyDisk::new(1);
        make_directories(&mut disk);
        let (mut replica, _) = start(&mut disk, &AppliedState::default());
        let directory = Path::new("/data/member/wal");
        let member = Path::new("/data/member");
        let tracker = wal::NewestSegmentFile::open(&mut disk, member, directory).unwrap();
        replica.wal().track(tracker);
        replica.node().propose(vec!["a".into()]);
        // The term file's operations complete last.
        let mut completions = Vec::new();
        let term_token = wal::TOKENS - 1;
        while committed(&mut replica).is_empty() {
            replica.pump(&mut disk, Duration::ZERO);
            if disk.in_flight() > 0 {
                disk.wait(&mut completions);
            }
            completions.sort_by_key(|completion| std::cmp::Reverse(completion.token));
            let is_last = disk.in_flight() == 0;
            if let Some(completion) = completions.pop_if(|completion| is_last || completion.token != term_token) {
                replica.completed(completion.token, completion.result).unwrap();
            }
        }
        for seed in 0..16 {
            let stored = wal::StoredTerm::read(&mut disk.after_power_cut(seed), directory).unwrap();
            assert_eq!(stored.map(|stored| stored.term), Some(replica.node().term()));
        }
    }

    #[test]
    fn identity_comes_from_the_wal() {
        let mut disk = disk();
        let directory = Path::new("/data/member/wal");
        let begin = |disk: &mut MemoryDisk, identity| {
            Replica::start(
                disk,
                directory,
                options(identity),
                &AppliedState::default(),
                &initial_members(),
            )
        };
        assert!(matches!(begin(&mut disk, None), Err(ReplicaError::WalMissing { .. })));
        drop(start(&mut disk, &AppliedState::default()));
        let other = Identity {
            cluster_id: 0xd,
            member_id: 0x8,
        };
        for identity in [None, Some(other)] {
            let (replica, _) = begin(&mut disk, identity).unwrap();
            assert_eq!(replica.identity(), IDENTITY);
        }
    }
}
