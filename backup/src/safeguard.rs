//! The rules that the simulation's canaries disable, to show that its checks fail without them. Outside the crate's own
//! tests, every rule is always enabled.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Safeguard {
    /// A timeline continues only if the cluster has its keys.
    SameKeys,
    /// A timeline continues only if the cluster has its users.
    SameUsers,
    /// A witness stands in for the keys only together with the revisions after it.
    SameTail,
    /// A restore places a metadata change by its revision, and not by when it was polled.
    ChangeRevisions,
    /// Metadata changes that a member no longer has in its log leave a gap.
    MissedChanges,
    /// A compaction while the keys are read does not fail their comparison.
    Backlog,
    /// A clock step starts a new clock period.
    ClockPeriods,
    /// Objects expire by the backup's runtime, and not by the wall clock alone.
    RuntimeRetention,
    /// The last state of an ended timeline outlives the retention period.
    TimelineRetention,
    /// The age metric stops at a change of users that no full backup has.
    WholeAge,
    /// A restore refuses a moment whose metadata is unknown.
    WholeRestore,
    /// A time at which the backup was not following the cluster is refused.
    TimeGaps,
    /// Only the revisions up to the last poll count as whole.
    PolledRevisions,
    /// A fence names one standby, even if another has the same cluster ID.
    UniqueFences,
    /// Each switchover raises an alarm of its own, which no earlier undo can disarm.
    AlarmPerAttempt,
    /// An undo takes the destination's epoch before it removes the fence.
    UndoEpoch,
    /// A destination does not open while its source renews leases.
    SourceStop,
    /// A switchover copies the leases and users once more after the fence.
    FinalPoll,
    /// The age and the lag grow while the source is fenced.
    FencedLag,
    /// A spare replicator takes over at once after an undo.
    Vacancy,
}

#[cfg(test)]
thread_local! {
    pub static DISABLED: std::cell::Cell<Option<Safeguard>> = const { std::cell::Cell::new(None) };
}

impl Safeguard {
    #[cfg(not(test))]
    pub(crate) const fn is_enabled(self) -> bool {
        true
    }

    #[cfg(test)]
    pub(crate) fn is_enabled(self) -> bool {
        DISABLED.get() != Some(self)
    }
}
