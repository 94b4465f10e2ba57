//! The bugs (canaries) that a simulation run can inject, and the run's results.

/// A deliberately injected bug that the checks must detect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum InjectedBug {
    /// No bug is injected: the simulation must succeed.
    #[default]
    None,
    /// Injected bug: the disk acknowledges syncs without performing them.
    SyncsLie,
    /// Injected bug: requests are acknowledged when they are proposed, before they are persisted.
    AnswerBeforePersist,
    /// Injected bug: the write barrier between a checkpoint's data pages and its meta page has no effect.
    MetaBeforeData,
    /// Injected bug: a watch misses an event.
    DroppedEvent,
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
    /// Injected bug: a read sees the state before the last write.
    StaleRead,
    /// Injected bug: the page store never receives its I/O completions.
    CheckpointHangs,
    /// Injected bug: the member uses the largest memory budget instead of the one that the seed selected.
    BudgetIgnored,
    /// Injected bug: a delta entry is made against another value than the key had.
    OtherDeltaBase,
}

/// A failed simulation run.
#[derive(Clone, Debug)]
pub struct SimulationFailure {
    pub seed: u64,
    pub reason: String,
}

/// Statistics of a successful single-member simulation run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SimulationRunStats {
    /// Successful startups.
    pub starts: u64,
    pub interrupted_starts: u64,
    pub power_cuts: u64,
    /// Member exits caused by an I/O error.
    pub disk_errors: u64,
    /// NOSPACE alarms that the quota raised.
    pub alarms: u64,
    /// Lease renewals that the log core handled.
    pub renewed: u64,
    /// Lease renewals that the serve core handled without a message to the log core.
    pub renewed_locally: u64,
    pub expired: u64,
    /// Range reads in transactions that were evaluated only after the transaction was applied.
    pub late_ranges: u64,
    /// Watch responses received.
    pub messages: u64,
    /// Watches canceled by a compaction.
    pub compacted_watches: u64,
    /// Responses to progress requests.
    pub progresses: u64,
    /// Requests rejected for lack of space.
    pub refused: u64,
    pub acknowledged: u64,
    /// Checkpoints written: the sum of the member's checkpoint counter at each of its crashes and exits.
    pub checkpoints: u64,
    /// Disks that filled up and stayed full.
    pub full_disks: u64,
    /// Full disks on which writes resumed after a deletion and a compaction.
    pub full_disk_recoveries: u64,
    /// Loop iterations after which the uncheckpointed changes exceeded their memory limit.
    pub saturated_iterations: u64,
    /// Guarded puts that were proposed as delta entries, and those that were not because the flag was off.
    pub delta_entries: u64,
    pub unused_deltas: u64,
    /// A checksum of all observations; identical runs have the same digest.
    pub digest: u32,
}
