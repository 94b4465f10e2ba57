//! Bugs that tests inject, to show that their checks detect them. Without the feature `testing`, [`is_injected`] is the
//! constant `false`, and nothing else of this crate exists.

// Instead of `unwrap`, return a typed error, or use `expect` and state the invariant.
#![deny(unsafe_code, clippy::unwrap_used)]
#![warn(unreachable_pub)]

/// Whether the named [`ServerBug`] is injected into the calling thread.
#[cfg(feature = "testing")]
#[macro_export]
macro_rules! is_injected {
    ($bug:ident) => {
        $crate::injected() == Some($crate::ServerBug::$bug)
    };
}

#[cfg(not(feature = "testing"))]
#[macro_export]
macro_rules! is_injected {
    ($bug:ident) => {
        cfg!(any())
    };
}

/// A broken safety rule.
#[cfg(feature = "testing")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServerBug {
    /// Linearizable reads skip ReadIndex.
    StaleReads,
    /// A leader counts learners and removed members toward the quorum of a read.
    CountsNonVoters,
    /// A leader responds to a follower's read before it has committed an entry of its term.
    ReadsBeforeFirstCommit,
    /// A leader counts the requester of a read while a membership change is pending.
    ReadsDuringConfChange,
    /// A follower's ReadIndex request also counts for the requests that the leader has queued before it.
    VouchesForOtherReads,
    /// A leader's heartbeats carry the context of a follower's ReadIndex request, which may be repeated.
    ReusesReadContext,
    /// A member that has lost entries sends ReadIndex requests.
    ReadsWithLostLog,
    /// The response to a ReadIndex round also confirms the rounds that began after it.
    ConfirmsLaterRounds,
    /// A leader appends conditional proposals whatever their condition.
    IgnoresCondition,
    /// Raft messages are sent before the state that they depend on is persisted.
    SendsBeforePersist,
    /// A follower that finds the leader's process gone starts an election without a pre-vote.
    SkipsPreVote,
    /// A vote takes two syncs in a row, and the election timeout runs meanwhile.
    SlowVotes,
    /// A leader hands over after a WAL write of an election timeout, however slow its followers are.
    HandsOverEarly,
    /// A leader counts the receipts of a follower with a stalled disk as acknowledgements.
    CountsReceipts,
    /// A member passes on, and a leader appends, proposals that are bound to another term.
    IgnoresTerm,
    /// A leader appends repeated proposals.
    IgnoresSequence,
    /// A follower forwards an overdue proposal again without evidence of its loss.
    ResendsByTimer,
    /// A leader sends large entries for each heartbeat response, although earlier ones are in flight.
    ResendsOnHeartbeat,
    /// A member takes its own limit for the cluster's, although a quorum has more room.
    ImposesOwnLimit,
    /// Writes near the quota do not wait for the checkpoint that may free it.
    OutrunsCheckpoint,
    /// A write that needs the WAL's next segment is refused instead of waiting for it.
    RefusesBeforeSegment,
    /// A member whose disk was full never accepts writes again.
    StaysFull,
    /// A write is refused whenever another proposal is pending.
    RefusesConcurrentWrites,
    /// A proposal that its client has withdrawn is proposed all the same.
    IgnoresWithdrawals,
    /// A member that was cut off proposes its pending writes again.
    IgnoresLostContact,
    /// A member gives up its writes although it takes part in the election.
    DoubtsContact,
    /// A member that lacks a cluster feature is sent entries and snapshots like any other.
    IgnoresMissingFeature,
    /// A member applies the writes that a fence refuses.
    IgnoresFences,
    /// A member that has lost entries takes part in elections.
    VotesWithLostLog,
    /// A member that has lost entries responds to the leader of the term in which it had them.
    FollowsOldLeader,
    /// A repair takes a snapshot that is older than the state that the member has served.
    TakesOlderSnapshot,
    /// A repair takes the snapshot of any peer, whatever its hash.
    IgnoresHashes,
    /// A member proposes deltas against values that it has read from its own files.
    TrustsLocalBases,
    /// The removal of a voter for an applicant leaves no vacancy for a standby learner.
    ForgetsVacancy,
    /// An export of a member that is installing a snapshot drops the entries after that snapshot.
    ExportDropsLog,
    /// A corrupt WAL segment is removed before a checkpoint has its entries.
    RetiresEarly,
    /// The only WAL segment is recycled before a checkpoint has its entries.
    RecyclesEarly,
    /// The autopilot promotes a lagging member, or makes it the leader.
    IgnoresLag,
    /// The autopilot acts without a confirmed quorum.
    IgnoresQuorum,
    /// The autopilot promotes learners that have a `--learner-role`.
    IgnoresRole,
    /// The autopilot replaces an unreachable voter before the `--standby-delay` has passed.
    IgnoresDelay,
    /// The autopilot promotes a standby learner before it removes the voter.
    IgnoresOrder,
    /// The autopilot does not wait until a member has stayed caught up.
    IgnoresStability,
    /// The autopilot promotes a member that an alarm names or that is out of space, or makes it the leader.
    IgnoresFitness,
    /// An empty member takes a silent one for empty.
    BootstrapsDespiteProbeFailure,
    /// Empty members bootstrap a cluster if they are a majority of the list, although another member has data.
    BootstrapsWithMajority,
    /// Empty members bootstrap a cluster although their lists differ.
    BootstrapsDespiteOtherList,
    /// An empty member derives its ID from its name, instead of drawing it.
    DerivesIdentity,
    /// An empty member draws another ID at each startup.
    ForgetsJoiningId,
    /// A member that has lost its volume resumes under its former ID.
    ResumesFormerSelf,
    /// The leader adds a joining member as a voter.
    AdmitsAsVoter,
    /// The leader adds a joining member while another is still catching up.
    AdmitsConcurrently,
    /// The leader removes a joining member's former self although that responds.
    ReplacesLiveMember,
    /// The leader removes any silent member for a joining member.
    ReplacesStoppedMember,
    /// A member sets its data aside because its peers are empty.
    AbandonsData,
    /// A removed member keeps its data, and so never joins again.
    KeepsRemovedData,
    /// A member counts silent voters as lost, and offers the recovery from a lost majority.
    CountsSilentAsLost,
    /// A member takes any HTTP status 403 or 410 for its removal.
    TrustsStatus,
    /// A process ignores the unknown peers that call it.
    IgnoresCallers,
    /// A member serves although it knows of a second cluster.
    IgnoresRivals,
    /// A member offers a recovery although another cluster has taken the lost seats.
    RecoversBesideCluster,
    /// A member withdraws for any cluster that calls it.
    TrustsUnknownPeers,
    /// A new cluster serves clients before it has its root password.
    ServesBeforeRootPassword,
    /// Members of different lineages exchange raft messages.
    MixesLineages,
    /// Members found a lineage although they start from different data.
    FoundsOnOtherData,
    /// A lineage admits a new directory of a founding member that has run in it.
    ReadmitsFounder,
    /// A member keeps serving although it has learned that it is outdated.
    ServesWhenOutdated,
    /// A member that has moved does not call its former peer URLs.
    ForgetsFormerUrls,
    /// A cluster that has run without a lineage never gets one.
    StaysWithoutLineage,
    /// `--force-new-cluster` acts at the first startup after a restore.
    RecoversFromRestore,
}

#[cfg(feature = "testing")]
thread_local! {
    /// Each thread has its own bug, because simulations run in parallel. The environment variable is for tests of
    /// server processes. A release build ignores it, even if it got the feature by being built together with the tests.
    static INJECTED: std::cell::Cell<Option<ServerBug>> = {
        let is_set = std::env::var_os("RINGD_INJECTED_BUG").is_some_and(|name| name == "stale-reads");
        std::cell::Cell::new((cfg!(debug_assertions) && is_set).then_some(ServerBug::StaleReads))
    };
}

/// Replaces the bug of the calling thread.
#[cfg(feature = "testing")]
pub fn inject(bug: Option<ServerBug>) {
    INJECTED.set(bug);
}

/// The bug of the calling thread.
#[cfg(feature = "testing")]
pub fn injected() -> Option<ServerBug> {
    INJECTED.get()
}
