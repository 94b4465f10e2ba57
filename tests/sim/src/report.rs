//! The bugs (canaries) that a simulation run can inject, and the run's results.

use ringd_injected_bugs::ServerBug;

/// A deliberately injected bug that the checks must detect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum InjectedBug {
    /// No bug is injected: the simulation must succeed.
    #[default]
    None,
    /// Injected bug: disks acknowledge syncs without performing them.
    SyncsLie,
    /// Injected bug: linearizable reads skip ReadIndex, or on a standalone member use an earlier view.
    StaleRead,
    /// Injected bug: a member serves clients as soon as it has a leader.
    EarlyReadiness,
    /// Injected bug: a watch misses an event.
    DroppedEvent,
    /// Injected bug: writes are acknowledged before they are committed.
    AnswerBeforeCommit,
    /// Injected bug: a former leader revokes leases without confirming that it is still the leader.
    UnconfirmedExpiry,
    /// Injected bug: one byte of a value is flipped in each part of a snapshot in transit.
    AlteredSnapshot,
    /// Injected bug: a receiver writes pages of a native snapshot other than those that it has verified.
    UnverifiedPages,
    /// Injected bug: a native snapshot is installed without a sync.
    UnsyncedSnapshot,
    /// Injected bug: a native snapshot keeps its source as the owner of the page file.
    SourcesIdentity,
    /// Injected bug: a follower may send a checkpoint that is older than the leader's offer.
    StaleSnapshotSource,
    /// Injected bug: the server's own code breaks a safety rule.
    Server(ServerBug),
    /// Injected bug: linearizable reads skip ReadIndex on read-only replicas.
    StaleReplicaRead,
    /// Injected bug: `--add-members-as-learners` has no effect.
    VoterFirst,
    /// Injected bug: a member raises NOSPACE shortly before its key index is full.
    EarlyAlarm,
    /// Injected bug: a member disarms NOSPACE while its key index is still full.
    EarlyDisarm,
    /// Injected bug: a delta entry is made against another value than the key had.
    OtherDeltaBase,
    /// Injected bug: the transport delivers delta entries to a member that cannot read them.
    DeltasToAnyMember,
    /// Injected bug: the leader never learns that a member cannot read delta entries, and so substitutes nothing.
    NoDeltaSubstitutes,
    /// Injected bug: a member with a corrupt WAL takes a term that is too low for the last one in which it took part.
    ForgottenTerm,
    /// Injected bug: a member drops its log when a snapshot repairs its page file.
    RepairDropsLog,
    /// Injected bug: the scrubber confirms its findings against the files as they were at the start of its pass.
    StaleScrubTargets,
    /// Injected bug: a member without a leader gives a backup, whatever it has lost.
    BackupInAnyState,
    /// Injected bug: a member does not learn from a peer's request that their values differ.
    UnreportedDifference,
    /// Injected bug: the write barrier between a checkpoint's data pages and its meta page has no effect.
    MetaBeforeData,
    /// Injected bug: a watch gets an event twice.
    RepeatedEvent,
    /// Injected bug: a progress notification overtakes events.
    EarlyProgress,
    /// Injected bug: a watch that a client waits for gets no eager progress notification.
    LostProgressHint,
    /// Injected bug: a watch gets progress notifications that it did not ask for.
    UnwantedProgress,
    /// Injected bug: a lease is revoked before its TTL has passed.
    EarlyExpiry,
    /// Injected bug: an expired lease is never revoked.
    LateExpiry,
    /// Injected bug: the backend quota is not enforced.
    QuotaIgnored,
    /// Injected bug: a pending response does not protect the revisions that it will read from compaction.
    DroppedHold,
    /// Injected bug: a range read that spans several loop iterations does not protect its revision from compaction.
    UnregisteredRead,
    /// Injected bug: crash recovery loses a key-value record.
    DroppedRecord,
    /// Injected bug: the page store never receives its I/O completions.
    CheckpointHangs,
    /// Injected bug: the member uses the largest memory budget instead of the one that the seed selected.
    BudgetIgnored,
    /// Injected bug: the operator is advised to delete data that does not belong on a host, instead of moving it.
    DeletesForeignData,
}

impl InjectedBug {
    pub(crate) fn server_bug(self) -> Option<ServerBug> {
        match self {
            InjectedBug::Server(bug) => Some(bug),
            _ => None,
        }
    }
}

/// A failed simulation run.
#[derive(Clone, Debug)]
pub struct SimulationFailure {
    pub seed: u64,
    pub reason: String,
}

/// Statistics of a successful simulation run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RunStats {
    /// Entries applied.
    pub entries: u64,
    /// Entries that a startup applied first, and kept only in its WAL.
    pub entries_only_in_wal: u64,
    /// Writes acknowledged.
    pub acknowledged: u64,
    /// Requests that members dropped.
    pub dropped: u64,
    /// Writes that were acknowledged in a later term than they were sent in.
    pub survived: u64,
    /// Reports to a follower that its leader is gone, true or false.
    pub leaders_gone: u64,
    /// Requests that timed out at the client.
    pub unknown: u64,
    /// Linearizable reads.
    pub reads: u64,
    /// Serializable reads.
    pub local_reads: u64,
    /// Power cuts and kills.
    pub crashes: u64,
    pub power_cuts: u64,
    /// Member startups.
    pub starts: u64,
    /// Member pauses.
    pub pauses: u64,
    /// Network partitions.
    pub partitions: u64,
    /// Clock jumps.
    pub jumps: u64,
    /// Terms that had a leader.
    pub leaders: u64,
    /// Successful leadership transfers.
    pub transfers: u64,
    /// Members added.
    pub joined: u64,
    /// Learners promoted.
    pub promoted: u64,
    /// Members removed.
    pub removed: u64,
    /// Automatic promotions of learners.
    pub automatic_promotions: u64,
    /// Automatic removals of unreachable voters.
    pub automatic_removals: u64,
    /// Automatic promotions of standbys.
    pub standby_promotions: u64,
    /// Promotions of a standby in a later term than the removal of the voter that it replaces.
    pub inherited_replacements: u64,
    /// Automatic leadership transfers.
    pub automatic_transfers: u64,
    /// Linearizable reads on read-only replicas.
    pub replica_reads: u64,
    /// Manual promotions that were refused because the learner is a read-only replica.
    pub replica_promotions_refused: u64,
    /// Lease renewals.
    pub renewed: u64,
    /// Lease renewals that a serve core handled without a message to the log core.
    pub renewed_locally: u64,
    /// Lease expiries.
    pub expired: u64,
    /// Watch responses received.
    pub watch_messages: u64,
    /// Watches canceled by a compaction.
    pub compacted_watches: u64,
    /// Responses to progress requests.
    pub progresses: u64,
    /// Range reads in transactions that were evaluated only after the transaction was applied.
    pub late_ranges: u64,
    /// Raft messages delivered.
    pub messages: u64,
    /// Raft messages lost.
    pub lost: u64,
    pub checkpoints: u64,
    /// Snapshot transfers started.
    pub snapshots: u64,
    /// Snapshot transfers aborted.
    pub broken_snapshots: u64,
    /// Snapshots delivered a second time.
    pub repeated_snapshots: u64,
    /// Snapshots whose state the receiver already had.
    pub known_snapshots: u64,
    /// Native snapshots that were fetched completely.
    pub native_snapshots: u64,
    /// Messages that waited behind others on a narrow link.
    pub queued_messages: u64,
    /// Connections that continued a native snapshot.
    pub resumed_snapshots: u64,
    /// Offers whose receiver had valid pages on its disk.
    pub partial_snapshots_found: u64,
    /// Snapshots installed.
    pub installed: u64,
    /// Entries that leaders read from the WAL for lagging followers.
    pub read_back: u64,
    /// Snapshots installed without a process restart.
    pub installed_in_process: u64,
    pub interrupted_starts: u64,
    /// Member exits caused by an I/O error.
    pub disk_errors: u64,
    pub full_disks: u64,
    /// Full disks on which writes resumed after a deletion and a compaction.
    pub full_disk_recoveries: u64,
    /// Loop iterations after which the uncheckpointed changes exceeded their memory limit.
    pub saturated_iterations: u64,
    /// Requests rejected for lack of space.
    pub refused: u64,
    /// Requests rejected with `TooManyRequests`.
    pub overload_refusals: u64,
    /// NOSPACE alarms that members raised.
    pub alarms_raised: u64,
    /// NOSPACE alarms that members disarmed by themselves.
    pub alarms_disarmed: u64,
    /// Writes that a quota by prefix refused.
    pub quota_refusals: u64,
    /// Checks of a member that cannot enforce quotas, after it has caught up past their deletion.
    pub checks_after_quotas: u64,
    /// Writes that a fence refused.
    pub fence_refusals: u64,
    /// Delta entries with a base that were committed, and those of them whose compare failed.
    pub delta_entries: u64,
    pub failed_deltas: u64,
    /// Guarded puts that were not proposed as delta entries, because the feature was off.
    pub unused_deltas: u64,
    /// Delta entries that a member applied as the leader had expanded them.
    pub expanded_deltas: u64,
    /// Messages that the transport dropped for their delta entries.
    pub dropped_deltas: u64,
    /// Places in files that were corrupted.
    pub corruptions: u64,
    pub scrubber_findings: u64,
    /// Page files that a peer's snapshot has replaced.
    pub repairs_from_peers: u64,
    /// Startups without a page file, and with a replaced WAL.
    pub starts_without_state: u64,
    pub replaced_wals: u64,
    /// Restarts of a running member for a repair.
    pub repairs_by_restart: u64,
    /// Passes of the scrubber over intact files that were being written.
    pub concurrent_scrubs: u64,
    /// Corrupt WAL segments that running members have retired.
    pub retired_segments: u64,
    /// WAL segments that were recycled on a full disk.
    pub recycled_segments: u64,
    /// Crashes during or right after a retirement or a recycling.
    pub crashes_in_rewrites: u64,
    /// Writes whose client gave up, or whose deadline passed, before their response.
    pub cancelled: u64,
    /// Exports and backups that were made and verified, and that were refused.
    pub exports: u64,
    pub refused_exports: u64,
    pub backups: u64,
    pub refused_backups: u64,
    /// Exports that were attempted during the installation of a snapshot.
    pub exports_in_installs: u64,
    /// Elections that needed a vote from a member whose syncs take half the election timeout or more.
    pub slow_elections: u64,
    /// Periods in which a leader stayed although a sync took it more than an election timeout.
    pub slow_leaders: u64,
    /// Members that had another value for a key, and were repaired.
    pub divergences: u64,
    /// Clusters that pods have bootstrapped, crashes during that, and members that gave up on a bootstrapping member.
    pub bootstraps: u64,
    pub interrupted_bootstraps: u64,
    pub abandoned_bootstraps: u64,
    /// Crashes during another step on a pod's volume.
    pub interrupted_steps: u64,
    pub lost_volumes: u64,
    /// Changes of `--initial-cluster`.
    pub resizes: u64,
    /// Startups of a pod that has set a removed member's data aside.
    pub returns: u64,
    /// Runs that ended without a quorum's data.
    pub lost_majorities: u64,
    /// A checksum of all observations; identical runs have the same digest.
    pub digest: u32,
}
