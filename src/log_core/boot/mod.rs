//! Storage startup: opens the page store, rebuilds the key index, recovers the WAL and replays the unapplied entries.
//!
//! Startup blocks; nothing is served until it completes. Everything read is synced again before raft sees it (safety
//! rule 1). A WAL without ringd's page file, or etcd's own data, is refused and left untouched.
//!
//! [`start`] has the steps in order. `database`, `pairing` and `directory` check and open the files, `restore` rebuilds
//! the state. `backup` creates a member's directory and `defragment` shrinks its page file, both while no log core
//! runs. `installation` completes the installation of a snapshot, and `repair` prepares another attempt after a corrupt
//! file. `file_names` tells a member's files from the operator's.

pub mod backup;
pub mod database;
pub mod defragment;
pub mod directory;
mod error;
pub mod file_names;
pub(super) mod installation;
mod options;
pub mod pairing;
mod position;
pub mod repair;
mod restore;

use super::apply::loader::ApplyPageLoader;
use super::checkpoint::tombstone_bytes;
use super::core::LogCore;
use super::fatal::{FatalError, PageFileLoadError};
use super::membership::attributes::MemberAttributes;
use super::membership::recovery;
use super::repair::lost_term;
use super::space;
use super::space::headroom::reserve_growth;
use crate::consensus::replica::ReplicaError;
use crate::consensus::replica::{InitialMember, Replica};
use crate::lineage::file::StoredLineage;
use crate::lineage::keeper::LineageKeeper;
use crate::lineage::{Claim, Origin};
use directory::{open_empty_pages, open_pages, open_tracker, snap_directory};
use restore::restore;
use ringd_disk::disk::Disk;
use ringd_state_machine::limits::standby::STANDBY_NUMBER_MAX;
use ringd_state_machine::state::lease::LessorConfig;
use ringd_state_machine::state::members::Member;
use ringd_state_machine::state::{State, version};
use ringd_state_machine::state_table::{ClusterRole, Operation};
use ringd_storage::pages::PageStore;
use ringd_storage::wal;
use std::time::{Duration, Instant};

pub use super::checkpoint::conf_state::encode as encode_membership;
pub use crate::consensus::replica::AppliedState;
pub use error::BootError;
pub use options::BootOptions;
pub use position::applied;

/// The work, in units of about a microsecond, after which a member with peers ends its startup in mid-replay.
const REPLAY_WORK_MAX: usize = 1 << 20;
/// After this many idle iterations the startup loop is only waiting for a retry timer, and begins to sleep.
const BOOT_IDLE_ITERATIONS: u32 = 16;
/// How long the idle startup loop sleeps between iterations.
const BOOT_IDLE_SLEEP: Duration = Duration::from_millis(10);

/// The clock used during startup, which blocks. Implemented for any function that returns the time.
pub trait StartupClock {
    /// The current time, on the log core's clock.
    fn now(&self) -> Duration;

    /// Blocks for `duration`.
    fn sleep(&self, duration: Duration) {
        std::thread::sleep(duration);
    }
}

impl<F: Fn() -> Duration> StartupClock for F {
    fn now(&self) -> Duration {
        self()
    }
}

/// Starts the log core. On return a sole voter is the leader, has applied an entry of its own term and has published
/// its attributes. Any other member has applied what it knows to be committed, and does the rest while serving.
/// `replay` and `run_until` have the exceptions.
pub fn start<D: Disk>(disk: &mut D, boot: BootOptions, clock: impl StartupClock) -> Result<LogCore, BootError> {
    directory::refuse_etcd_data(disk, &boot)?;
    let tracker = open_tracker(disk, &boot.data_directory, &boot.wal_directory)?;
    installation::finish(disk, &boot)?;
    let lost_state = boot.repair.lost_state.clone();
    let mut store = match lost_state {
        Some(_) => open_empty_pages(disk, &boot)?,
        None => open_pages(disk, &boot)?,
    };
    let began = Instant::now();
    let (state, migration, totals) = restore(disk, &store, boot.lessor, boot.decoders)?;
    store.totals = totals;
    tracing::info!(
        keys = state.keys().keys(),
        revisions = state.keys().revisions(),
        revision = state.readable().revision,
        took = ?began.elapsed(),
        "restored the key index from the page file"
    );
    if let Some(problem) = state.members().version().and_then(version::invalid_downgrade_error) {
        return Err(FatalError::TooOld(problem).into());
    }
    let mut applied = applied(store.root(), store.path())?;
    if let Some(lost) = &lost_state {
        // The membership stays empty, so that the member votes and acknowledges entries, but does not campaign.
        applied.position = lost.position;
    }
    let stored_lineage = open_lineage(disk, &boot, state.readable().revision)?;
    let mut replica = start_replica(disk, &boot, &applied)?;
    replica.wal().track(tracker);
    replica.record_membership();
    // The check needs an idle disk, and `--force-new-cluster` has begun a WAL write.
    if store.root().fields().applied_index > 0 && replica.wal().in_flight() == 0 {
        store.set_extra_reserve(tombstone_bytes(&state) + reserve_growth(boot.options.disk, &store) as usize);
        store.verify_reserve(disk)?;
    }
    // On a full disk the WAL makes space for its next segment by removing those it no longer needs.
    replica.wal().release_to(store.log_needed_after(), 0);
    let loader = ApplyPageLoader::new(store.file(), boot.loader_tokens.clone(), boot.options.memory.cache);
    let readers = boot.readers.clone();
    let own = Member {
        id: replica.identity().member_id,
        ..boot.member.clone()
    };
    let snap = snap_directory(&boot.data_directory);
    let lineage = LineageKeeper::new(stored_lineage, snap, own, boot.replica.force_new_cluster, &boot.options);
    let mut core = LogCore::new(boot.options, replica, state, lineage, store, loader, readers);
    core.begin_migration(migration);
    core.repair().allowance = boot.repair.allowance;
    let began = Instant::now();
    let restored = core.state().applied_index();
    match lost_state {
        Some(lost) => (core.repair()).begin_without_state(lost.cause, lost.position.index, lost.voters),
        None => replay(&mut core, disk, &boot, &clock)?,
    }
    if let Some(index) = core.awaited_entry().filter(|_| boot.replica.force_new_cluster) {
        return Err(FatalError::from(PageFileLoadError::OtherBase { index }).into());
    }
    core.publish_attributes(attributes(&boot));
    if core.node().is_sole_voter() && core.node().lost_term().is_none() && !core.is_outdated() {
        become_sole_leader(&mut core, disk, &boot, &clock)?;
    }
    if !core.is_ready() {
        core.start_multi_voter(boot.initial_tick_advance);
    }
    core.update_peers();
    tracing::info!(
        from = restored,
        to = core.state().applied_index(),
        is_leader = core.is_leader(),
        took = ?began.elapsed(),
        peak_memory = core.startup_bytes(),
        "replayed the WAL"
    );
    space::log_stored_alarms(core.state());
    Ok(core)
}

fn attributes(boot: &BootOptions) -> MemberAttributes {
    MemberAttributes {
        name: boot.member.name.clone(),
        client_urls: boot.member.client_urls.clone(),
        cluster_version: boot.cluster_version.clone(),
        root_password_hash: boot.root_password_hash.clone(),
    }
}

/// Reads the lineage file, or writes it for a directory that is new: before its WAL is created, or after a restore by
/// another tool.
fn open_lineage<D: Disk>(disk: &mut D, boot: &BootOptions, revision: i64) -> Result<StoredLineage, BootError> {
    let snap = snap_directory(&boot.data_directory);
    let stored = StoredLineage::read(disk, &snap)?;
    // Without a write, a restore looks like etcd's bootstrap.
    let is_restored = |disk| revision > 1 && backup::unstarted_voters(disk, &boot.data_directory).is_some();
    let claim = match wal::exists(disk, &boot.wal_directory).map_err(ReplicaError::from)? {
        false if boot.initial_members.is_empty() => Claim::None,
        false => Claim::Founding(Origin::Bootstrap),
        true if stored.claim == Claim::None && is_restored(&mut *disk) => {
            Claim::Founding(Origin::Restore { revision, digest: None })
        }
        true => return Ok(stored),
    };
    let new = StoredLineage {
        claim,
        ..StoredLineage::default()
    };
    if new != stored {
        new.write(disk, &snap)?;
    }
    Ok(new)
}

/// Recovers the WAL, and starts raft on it.
fn start_replica<D: Disk>(disk: &mut D, boot: &BootOptions, applied: &AppliedState) -> Result<Replica, BootError> {
    let snap = snap_directory(&boot.data_directory);
    let names = disk.list(&snap)?;
    if boot.replica.force_new_cluster {
        let states = directory::stored_states(&names);
        (states.check(Operation::ForceNewCluster)).map_err(BootError::ForcedDuringRepair)?;
    }
    let initial_members: Vec<InitialMember> = boot.initial_members.iter().map(initial_member).collect();
    let (mut replica, repair) = Replica::start(
        disk,
        &boot.wal_directory,
        boot.replica.clone(),
        applied,
        &initial_members,
    )?;
    if let Some(repair) = repair {
        tracing::warn!(
            file = %repair.path.display(), offset = repair.offset, bytes = repair.bytes, reason = repair.reason,
            "repaired the WAL: truncated a torn write after the last batch that is known to be durable"
        );
    }
    if let Some(term) = lost_term::among(&names) {
        lost_term::apply(disk, &snap, term, replica.node())?;
    }
    Ok(replica)
}

/// Checks offline that startup could restore the state from a page file. Returns the position that the WAL must
/// continue.
pub fn check_state<D: Disk>(disk: &mut D, store: &PageStore) -> Result<AppliedState, BootError> {
    let applied = applied(store.root(), store.path())?;
    read_state(disk, store)?;
    Ok(applied)
}

/// Restores the state from a page file, for an offline tool.
pub fn read_state<D: Disk>(disk: &mut D, store: &PageStore) -> Result<State, BootError> {
    restore(disk, store, LessorConfig::default(), 0).map(|(state, ..)| state)
}

/// The bootstrap entry for `member`. Name and client URLs are empty until the member publishes them.
fn initial_member(member: &Member) -> InitialMember {
    let context = serde_json::to_vec(&Member {
        name: String::new(),
        client_urls: Vec::new(),
        ..member.clone()
    });
    InitialMember {
        id: member.id,
        context: context.expect("a member is JSON").into(),
    }
}

/// Wins the election of a sole voter, applies an entry of the new term and publishes the member's attributes.
fn become_sole_leader<D: Disk>(
    core: &mut LogCore,
    disk: &mut D,
    boot: &BootOptions,
    clock: &impl StartupClock,
) -> Result<(), BootError> {
    core.node()
        .campaign()
        .map_err(|error| BootError::Replica(error.into()))?;
    run_until(core, disk, boot, clock, |core| core.is_leader())?;
    let term = core.node().term();
    run_until(core, disk, boot, clock, |core| core.state().applied_term() == term)?;
    run_until(core, disk, boot, clock, |core| {
        let is_applied = core.state().applied_index() == core.last_index();
        // The election commits the whole log, which may add a voter. The rest then needs the peer transport.
        let has_started = core.is_published() && core.is_ready() && !core.awaits_lineage();
        !core.node().is_sole_voter() || is_applied && has_started && core.is_drained()
    })?;
    // A fenced or standby cluster has issued no revision that this member could lack.
    let is_open = core.state().standby().role() == ClusterRole::Open;
    if boot.replica.force_new_cluster && boot.repair.bumps_revision && is_open {
        raise_revision(core, disk, boot, clock)?;
    }
    // No client request exists yet, so the replies have no recipient.
    core.take_replies();
    Ok(())
}

/// Sets the recovery fence, and waits for the promotion that the log core then proposes.
fn raise_revision<D: Disk>(
    core: &mut LogCore,
    disk: &mut D,
    boot: &BootOptions,
    clock: &impl StartupClock,
) -> Result<(), BootError> {
    let revision = core.state().readable().revision;
    if revision > STANDBY_NUMBER_MAX / 2 {
        return Err(BootError::NotBumped);
    }
    core.propose_internal(recovery::fence(core.state()), clock.now());
    run_until(core, disk, boot, clock, |core| {
        core.is_drained() && core.state().applied_index() == core.last_index() && core.is_published()
    })?;
    if core.state().readable().revision == revision {
        return Err(BootError::NotBumped);
    }
    Ok(())
}

/// Applies the committed entries of the WAL. A member with peers leaves costly ones for later, since those may need its
/// vote, and it serves no client before it has caught up anyway (safety rule 30).
fn replay<D: Disk>(
    core: &mut LogCore,
    disk: &mut D,
    boot: &BootOptions,
    clock: &impl StartupClock,
) -> Result<(), BootError> {
    run_until(core, disk, boot, clock, |core| {
        let may_defer = !boot.replica.force_new_cluster && !core.node().is_sole_voter();
        core.is_up_to_date() || may_defer && core.state().spent_work() > REPLAY_WORK_MAX && core.is_apply_idle()
    })
}

/// Runs the log core until `done` returns true, or until apply needs a peer's value, memory or disk space. The member
/// then starts unready, and reports why. Only `--force-new-cluster` cannot be completed later.
fn run_until<D: Disk>(
    core: &mut LogCore,
    disk: &mut D,
    boot: &BootOptions,
    clock: &impl StartupClock,
    done: impl Fn(&mut LogCore) -> bool,
) -> Result<(), BootError> {
    let mut completions = Vec::new();
    let mut idle_iterations = 0;
    loop {
        let busy = core.startup_iteration(disk, clock.now())?;
        let is_paused = core.lacks_memory_to_apply() && !boot.replica.force_new_cluster;
        if done(core) || core.awaited_entry().is_some() || is_paused {
            return Ok(());
        }
        if busy {
            disk.poll(&mut completions);
        } else {
            disk.wait(&mut completions);
        }
        idle_iterations = if busy || !completions.is_empty() {
            0
        } else {
            idle_iterations + 1
        };
        if idle_iterations > BOOT_IDLE_ITERATIONS {
            clock.sleep(BOOT_IDLE_SLEEP);
        }
        for completion in completions.drain(..) {
            core.completed(completion)?;
        }
    }
}
