//! Runs one seed: a backup process, random actions on its world, and the checks after each action.

use super::checks::{Check, Inspection, RETENTION, Sample, SeenTimelines, TIMELINE_RETENTION, Violation, ensure};
use super::member::ModelMember;
use super::storage::ModelStorage;
use super::world::{Operation, World};
use crate::format::LastProof;
use crate::format::name::timeline_number;
use crate::limits::{FULL_RETRY_DELAY_MAX, POLL_SPACING_MAX};
use crate::restore::{RestorePoint, StaleUsers};
use crate::run::clock::Clock;
use crate::run::metrics::Metrics;
use crate::run::session::BackupContext;
use crate::run::{Options, run_process};
use futures_util::FutureExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

const ACTIONS: usize = 60;
const FULL_INTERVAL: Duration = Duration::from_secs(30);
const PROOF_INTERVAL: Duration = Duration::from_secs(40);
/// In every third seed, the target refuses to delete an object for this long.
const LOCK: Duration = Duration::from_secs(300);
/// The sizes of clock steps, in milliseconds.
const STEPS: [i64; 4] = [400, 20_000, 3_600_000, 86_400_000];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Action {
    Write,
    Sample,
    ChangeUser,
    ChangeMetadata,
    /// Changes and writes, and then the member is killed or cut off, mostly before the next poll.
    LoseMember,
    Compact,
    Kill,
    RestartMember,
    /// A reconnect, during whose check the cluster is written and compacted.
    CompactDuringCheck,
    Partition,
    Replace,
    FailSnapshots,
    FailTarget,
    StepClock,
    SpikeClock,
}

/// Each seed uses a random half of these, so that no fault hides the effects of another.
const OPTIONAL_ACTIONS: [Action; 13] = [
    Action::ChangeUser,
    Action::ChangeMetadata,
    Action::LoseMember,
    Action::Compact,
    Action::Kill,
    Action::RestartMember,
    Action::CompactDuringCheck,
    Action::Partition,
    Action::Replace,
    Action::FailSnapshots,
    Action::FailTarget,
    Action::StepClock,
    Action::SpikeClock,
];

struct Process {
    task: JoinHandle<crate::Result<()>>,
    metrics: Arc<Metrics>,
    /// The first moment of the age metric. It comes from the wall clock, which may have stepped while no process ran.
    first_restorable_at: Option<Instant>,
}

struct Simulation {
    random: StdRng,
    world: Rc<RefCell<World>>,
    storage: ModelStorage,
    process: Option<Process>,
    samples: Vec<Sample>,
    /// Past instants to restore, each with how much older the restored state may be.
    instants: Vec<(Instant, Duration)>,
    seen: SeenTimelines,
    /// The number of events that may end a timeline.
    breaks: u32,
    lock: Duration,
    retention: Duration,
    full_interval: Duration,
    proof_interval: Duration,
}

pub(super) async fn run(seed: u64, is_ringd: bool) -> Result<(), Violation> {
    let mut random = StdRng::seed_from_u64(seed);
    let mut actions = vec![Action::Write, Action::Write, Action::Sample, Action::Sample];
    actions.extend(OPTIONAL_ACTIONS.iter().filter(|_| random.random()));
    let mut simulation = Simulation::new(random, is_ringd);
    if seed % 3 == 2 {
        simulation.lock = LOCK;
        simulation.storage.lock_for(LOCK);
    }
    simulation.start();
    for round in 1..=ACTIONS {
        let action = *actions.choose(&mut simulation.random).unwrap();
        simulation.act(action).await;
        let pause = *[0, 100, 1500, 5000, 15_000].choose(&mut simulation.random).unwrap();
        sleep(Duration::from_millis(simulation.random.random_range(0..=pause))).await;
        simulation.note_instant();
        simulation.check(false)?;
        if simulation.random.random_ratio(1, 4) {
            simulation.heal();
        }
        if round == ACTIONS / 2 {
            simulation.check_every_moment()?;
        }
    }
    simulation.finish().await
}

/// A step of a script.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Step {
    Apply(Operation),
    /// Waits until the backup has reached the present, and records that moment.
    Sample,
    /// Replaces the cluster with a copy that has this operation in place of the last one, and no older history.
    ReplaceLast(Operation),
    /// Replaces the cluster with an empty one.
    Empty,
    FailSnapshots,
    Partition,
    /// Kills the backup process, or starts it again.
    Kill,
    /// Notes the present for a restore by time.
    NoteInstant,
    /// Restarts the member, which loses its log of changes, and ends a partition.
    ForgetChanges,
    /// Waits until the watch has delivered a revision that no poll has followed yet.
    ApplyAfterPoll(&'static [Operation]),
    MoveClock {
        seconds: i64,
    },
    Wait {
        seconds: u64,
    },
}

/// Runs a script, and returns the violations that several checks of its final state find. The seed selects latencies
/// and the revisions that are restored, but no fault.
pub(super) async fn run_script(seed: u64, is_ringd: bool, steps: &[Step]) -> Vec<Violation> {
    let mut simulation = Simulation::new(StdRng::seed_from_u64(seed), is_ringd);
    simulation.start();
    let mut found = Vec::new();
    for step in steps {
        let world = simulation.world.clone();
        match *step {
            Step::Apply(operation) => world.borrow_mut().apply(operation),
            Step::Sample => {
                simulation.sample().await;
                found.extend(simulation.check(false).err());
            }
            Step::ReplaceLast(operation) => {
                let mut world = world.borrow_mut();
                let kept = world.history.operations.len() - 1;
                world.restore(kept);
                world.apply(operation);
                world.history.compact_revision = world.history.revision();
            }
            Step::Empty => world.borrow_mut().restore(0),
            Step::FailSnapshots => world.borrow_mut().fails_snapshots = true,
            Step::Kill => simulation.act(Action::Kill).await,
            Step::NoteInstant => simulation.note_instant(),
            Step::Partition => simulation.act(Action::Partition).await,
            Step::ForgetChanges => {
                world.borrow_mut().partitioned_since = None;
                world.borrow_mut().restart_member();
                world.borrow_mut().forget_changes();
            }
            Step::ApplyAfterPoll(operations) => {
                let polls = world.borrow().poll_count;
                while world.borrow().poll_count == polls {
                    sleep(Duration::from_millis(1)).await;
                }
                operations
                    .iter()
                    .for_each(|operation| world.borrow_mut().apply(*operation));
                sleep(Duration::from_millis(400)).await;
            }
            Step::MoveClock { seconds } => world.borrow_mut().step_clock(seconds * 1_000_000),
            Step::Wait { seconds } => sleep(Duration::from_secs(seconds)).await,
        }
    }
    found.extend((0..20).filter_map(|_| simulation.check(false).err()));
    found.extend(simulation.check_every_moment().err());
    found
}

/// Compacts during every reading of the keys. The backup must start all the same, and keep its timeline.
pub(super) async fn run_with_compactions_during_checks(seed: u64) -> Result<(), Violation> {
    let mut simulation = Simulation::new(StdRng::seed_from_u64(seed), false);
    (0..20).for_each(|_| simulation.write());
    simulation.world.borrow_mut().compacts_before_pages = true;
    simulation.start();
    for action in [Action::RestartMember, Action::Kill, Action::RestartMember] {
        let has_caught_up = simulation.wait_for_now(60).await;
        ensure(has_caught_up, Check::Liveness, || "the age keeps growing".to_string())?;
        simulation.check(false)?;
        simulation.act(action).await;
        simulation.heal();
    }
    simulation.finish().await
}

/// Changes ringd's users all the time, with failovers in between. Returns the numbers of full backups and of the pages
/// of keys that were read after the start.
pub(super) async fn run_with_changing_users(seed: u64) -> Result<(usize, usize), Violation> {
    let mut simulation = Simulation::new(StdRng::seed_from_u64(seed), true);
    simulation.full_interval = RETENTION * 10;
    simulation.proof_interval = RETENTION * 10;
    simulation.start();
    simulation.sample().await;
    let pages = simulation.world.borrow().page_count;
    for _ in 0..3 {
        simulation.churn(10).await;
        let mut world = simulation.world.borrow_mut();
        world.incarnation += 1;
        world.changed.notify_waiters();
    }
    let fulls = simulation.check_every_revision().await?.timelines[0].fulls.len();
    Ok((fulls, simulation.world.borrow().page_count - pages))
}

/// Kills the process in its write or deletion with this number, while ringd's keys and users change.
pub(super) async fn run_with_kill_at(change: usize, takes_effect: bool) -> Result<(), Violation> {
    let mut simulation = Simulation::new(StdRng::seed_from_u64(change as u64), true);
    simulation.storage.hang_after(change, takes_effect);
    simulation.start();
    while !simulation.storage.is_hanging() {
        simulation.churn(1).await;
        sleep(Duration::from_secs(1)).await;
    }
    simulation.act(Action::Kill).await;
    simulation.check(false)?;
    simulation.heal();
    simulation.churn(3).await;
    let timelines = simulation.check_every_revision().await?.timelines.len();
    ensure(timelines == 1, Check::Liveness, || {
        format!("there are {timelines} timelines")
    })
}

/// Corrupts the target after a proof. Returns whether each of the next two has failed.
pub(super) async fn run_with_corruption(seed: u64) -> [bool; 2] {
    let mut simulation = Simulation::new(StdRng::seed_from_u64(seed), seed.is_multiple_of(2));
    simulation.full_interval = RETENTION * 10;
    simulation.write();
    simulation.start();
    assert!(!simulation.next_proof_fails().await);
    simulation.storage.corrupt_full_backups();
    [simulation.next_proof_fails().await, simulation.next_proof_fails().await]
}

/// Restarts a process on `seconds` of history. Returns how many names it lists in its first minutes, and how many
/// objects and heads the target has then.
pub(super) async fn run_restart_after(seconds: u64) -> [usize; 3] {
    let mut simulation = Simulation::new(StdRng::seed_from_u64(0), true);
    simulation.retention = Duration::from_secs(10 * seconds);
    simulation.full_interval = Duration::from_secs(600);
    simulation.proof_interval = simulation.retention;
    simulation.start();
    for value in 0..seconds / 2 {
        let operation = Operation::Put {
            first: 0,
            count: 1,
            value: value as u8,
        };
        simulation.world.borrow_mut().apply(operation);
        sleep(Duration::from_secs(2)).await;
    }
    simulation.act(Action::Kill).await;
    simulation.storage.take_listed();
    simulation.heal();
    assert!(simulation.wait_for_now(60).await);
    let paths = simulation.storage.paths();
    let heads = paths.iter().filter(|path| path.ends_with(".head")).count();
    [simulation.storage.take_listed(), paths.len(), heads]
}

/// Archives the claims and an ended timeline. The backup must go on, keep that timeline, and restore its latest moment.
pub(super) async fn run_with_archived_objects() -> Result<(), Violation> {
    let mut simulation = Simulation::new(StdRng::seed_from_u64(0), true);
    simulation.write();
    simulation.start();
    simulation.sample().await;
    simulation.world.borrow_mut().restore(0);
    simulation.churn(20).await;
    assert!(simulation.wait_for_now(60).await);
    simulation.act(Action::Kill).await;
    let is_old = |path: &str| path.starts_with("claims/") || path.starts_with("000001-");
    simulation.storage.archive(is_old);
    simulation.heal();
    simulation.churn(3).await;
    sleep(2 * TIMELINE_RETENTION).await;
    ensure(simulation.wait_for_now(60).await, Check::Liveness, || {
        "the age keeps growing".to_string()
    })?;
    let inspection = Inspection::of(simulation.storage.frozen()).await;
    let (state, _) = inspection
        .restore(None, RestorePoint::Latest, StaleUsers::Refuse)
        .await
        .unwrap();
    assert_eq!(state, simulation.world.borrow().history.state());
    assert_eq!(
        inspection.timelines.len(),
        2,
        "a timeline of an unknown cluster must stay"
    );
    Ok(())
}

/// Changes a lease's TTL unseen by etcd's polls. Returns whether each of the next two proofs has failed.
pub(super) async fn run_with_unseen_lease() -> [bool; 2] {
    let mut simulation = Simulation::new(StdRng::seed_from_u64(0), false);
    simulation.full_interval = RETENTION * 10;
    simulation.start();
    assert!(!simulation.next_proof_fails().await);
    simulation.world.borrow_mut().apply(Operation::Lease { id: 7, ttl: 61 });
    [simulation.next_proof_fails().await, simulation.next_proof_fails().await]
}

impl Simulation {
    fn new(mut random: StdRng, is_ringd: bool) -> Simulation {
        Simulation {
            world: Rc::new(World::new(StdRng::from_rng(&mut random), is_ringd).into()),
            storage: ModelStorage::new(Default::default(), Some(StdRng::from_rng(&mut random))),
            random,
            process: None,
            samples: Vec::new(),
            instants: Vec::new(),
            seen: SeenTimelines::default(),
            breaks: 0,
            lock: Duration::ZERO,
            retention: RETENTION,
            full_interval: FULL_INTERVAL,
            proof_interval: PROOF_INTERVAL,
        }
    }

    fn start(&mut self) {
        let options = Options {
            flush_interval: Duration::from_secs(2),
            full_interval: self.full_interval,
            proof_interval: self.proof_interval,
            identities: Default::default(),
            retention: Some(self.retention),
            timeline_retention: Some(TIMELINE_RETENTION),
            replaced_clusters: (1..=ACTIONS as u64 + 1).collect(),
            replaced_timeline: None,
            recipients: Default::default(),
            spool_directory: Default::default(),
            metrics_address: None,
        };
        let (world, metrics) = (self.world.clone(), Arc::new(Metrics::default()));
        let cluster = Box::new(ModelMember(world.clone()));
        let clock = Clock::new(move || world.borrow().wall_clock());
        let context = BackupContext::new(cluster, self.storage.location(), clock, options, metrics.clone());
        self.process = Some(Process {
            task: tokio::task::spawn_local(async move { run_process(&context, std::future::pending()).await }),
            metrics,
            first_restorable_at: None,
        });
    }

    fn heal(&mut self) {
        let mut world = self.world.borrow_mut();
        (world.partitioned_since, world.fails_snapshots) = (None, false);
        world.changed.notify_waiters();
        drop(world);
        self.storage.set_failure_rate(0.0);
        if self.process.is_none() {
            self.start();
        }
    }

    async fn act(&mut self, action: Action) {
        let step = STEPS.choose(&mut self.random).unwrap() * [1000, -1000].choose(&mut self.random).unwrap();
        match action {
            Action::Sample => self.sample().await,
            Action::Kill => match self.process.take() {
                Some(process) => process.task.abort(),
                None => self.start(),
            },
            Action::Replace => self.replace(),
            Action::SpikeClock => {
                self.world.borrow_mut().step_clock(step);
                sleep(Duration::from_millis(self.random.random_range(500..15_000))).await;
                self.world.borrow_mut().step_clock(-step);
            }
            Action::StepClock => self.world.borrow_mut().step_clock(step),
            Action::Write => self.write(),
            Action::ChangeUser => self.world.borrow_mut().apply(Operation::random_user(&mut self.random)),
            Action::ChangeMetadata => self.change_metadata(),
            Action::LoseMember => {
                for _ in 0..self.random.random_range(1..4) {
                    self.change_metadata();
                    self.write();
                }
                sleep(Duration::from_millis(self.random.random_range(0..600))).await;
                self.world.borrow_mut().restart_member();
                if self.random.random() {
                    self.world.borrow_mut().partitioned_since.get_or_insert(Instant::now());
                }
            }
            Action::Compact => self.compact(),
            Action::RestartMember => self.world.borrow_mut().restart_member(),
            Action::CompactDuringCheck => {
                self.world.borrow_mut().restart_member();
                sleep(Duration::from_millis(self.random.random_range(400..800))).await;
                self.write();
                sleep(Duration::from_millis(self.random.random_range(0..400))).await;
                self.compact();
            }
            Action::Partition => _ = self.world.borrow_mut().partitioned_since.get_or_insert(Instant::now()),
            Action::FailSnapshots => self.world.borrow_mut().fails_snapshots = true,
            Action::FailTarget => self
                .storage
                .set_failure_rate(*[0.2, 1.0].choose(&mut self.random).unwrap()),
        }
    }

    fn write(&mut self) {
        for _ in 0..self.random.random_range(1..5) {
            self.world.borrow_mut().apply(Operation::random_write(&mut self.random));
        }
    }

    fn change_metadata(&mut self) {
        let mut world = self.world.borrow_mut();
        let operation = Operation::random_metadata(&mut self.random, world.is_ringd);
        world.apply(operation);
    }

    /// While no process runs, only the exact state or a refusal is right.
    fn note_instant(&mut self) {
        let lag = if self.process.is_some() {
            POLL_SPACING_MAX
        } else {
            Duration::ZERO
        };
        self.instants.push((Instant::now(), lag));
    }

    /// Restores every revision that the target has, and every noted instant.
    fn check_every_moment(&mut self) -> Result<(), Violation> {
        let world = self.world.borrow();
        let checks = async {
            let inspection = Inspection::of(self.storage.frozen()).await;
            inspection.check_revisions(&world, None).await?;
            for (instant, lag) in self.instants.drain(..).filter(|_| world.clock_steps.len() == 1) {
                inspection.check_instant(&world, instant, lag).await?;
            }
            Ok(())
        };
        checks.now_or_never().expect("a frozen target never waits")
    }

    fn compact(&mut self) {
        let history = &mut self.world.borrow_mut().history;
        let revision = history.revision() - self.random.random_range(0..3);
        history.compact_revision = history.compact_revision.max(revision);
        self.breaks += 1;
    }

    /// Replaces the cluster with an empty one, an older copy, or a copy that repeats all operations but one.
    fn replace(&mut self) {
        self.breaks += 1;
        let mut world = self.world.borrow_mut();
        let (operations, revision) = (world.history.operations.clone(), world.history.revision());
        let kept = operations.len().saturating_sub(self.random.random_range(1..8));
        match self.random.random_range(0..6) {
            0 => {
                world.cluster_id += self.random.random_range(0..2);
                world.restore(0);
            }
            1 => world.restore(kept),
            _ => {
                let is_user = |operation: &Operation| matches!(operation, Operation::User { .. });
                let last_user = operations.iter().rposition(is_user).filter(|_| self.random.random());
                let kept = last_user.unwrap_or(kept);
                world.restore(kept);
                for (index, mut operation) in operations[kept..].iter().copied().enumerate() {
                    match &mut operation {
                        Operation::Put { value, .. } if index == 0 => *value ^= 1,
                        Operation::User { password, .. } if index == 0 => *password = Some(self.random.random()),
                        _ => {}
                    }
                    world.apply(operation);
                }
                if self.random.random() {
                    world.history.compact_revision = revision.min(world.history.revision());
                }
            }
        }
        drop(world);
        if self.random.random() {
            self.write();
        }
    }

    async fn next_proof_fails(&self) -> bool {
        let last = self.last_proof();
        while self.last_proof() == last {
            sleep(Duration::from_secs(1)).await;
        }
        self.last_proof().is_some_and(|proof| proof.has_failed)
    }

    fn last_proof(&self) -> Option<LastProof> {
        self.process.as_ref()?.metrics.last_proof()
    }

    /// Changes users and other metadata between writes, faster than the backup polls.
    async fn churn(&mut self, rounds: usize) {
        for _ in 0..rounds {
            self.act(Action::ChangeUser).await;
            self.change_metadata();
            self.write();
            sleep(Duration::from_millis(self.random.random_range(0..600))).await;
        }
    }

    async fn check_every_revision(&mut self) -> Result<Inspection, Violation> {
        let has_caught_up = self.wait_for_now(60).await && self.wait_for_now(60).await;
        ensure(has_caught_up, Check::Liveness, || "the age keeps growing".to_string())?;
        let inspection = self.check(true)?;
        let checked = inspection.check_every_revision(&self.world.borrow()).now_or_never();
        checked.expect("a frozen target never waits").map(|()| inspection)
    }

    fn restorable_at(&mut self) -> Option<Instant> {
        let process = self.process.as_mut()?;
        let restorable_at = process.metrics.restorable_at()?;
        Some(restorable_at).filter(|at| *at != *process.first_restorable_at.get_or_insert(restorable_at))
    }

    /// Waits until the age metric claims the present, for at most `seconds`.
    async fn wait_for_now(&mut self, seconds: u64) -> bool {
        let now = Instant::now();
        for _ in 0..2 * seconds {
            sleep(Duration::from_millis(500)).await;
            if self.restorable_at() > Some(now) {
                return true;
            }
        }
        false
    }

    /// Records the present, if the backup has confirmed moments before and after it.
    async fn sample(&mut self) {
        // The first claim can be that of a full backup alone, during which users changed.
        if !self.wait_for_now(8).await || !self.wait_for_now(8).await {
            return;
        }
        let sample = Sample {
            instant: Instant::now(),
            time: self.world.borrow().wall_clock(),
            state: self.world.borrow().history.state(),
        };
        if self.wait_for_now(8).await {
            self.samples.push(sample);
        }
    }

    fn check(&mut self, is_caught_up: bool) -> Result<Inspection, Violation> {
        let has_exited = self.process.as_ref().is_some_and(|process| process.task.is_finished());
        ensure(!has_exited, Check::Liveness, || "the process has exited".to_string())?;
        let has_failed = self.last_proof().is_some_and(|proof| proof.has_failed);
        ensure(!has_failed, Check::Proof, || "a proof has failed".to_string())?;
        self.samples.retain(|sample| sample.instant.elapsed() < RETENTION);
        let (restorable_at, world) = (self.restorable_at(), self.world.borrow());
        let chosen = self.samples.choose(&mut self.random).into_iter();
        let samples: Vec<_> = match is_caught_up {
            true => self.samples.iter().collect(),
            false => chosen.collect(),
        };
        let checks = async {
            let inspection = Inspection::of(self.storage.frozen()).await;
            inspection.check_ended_timelines(&mut self.seen)?;
            inspection.check_revisions(&world, Some(&mut self.random)).await?;
            inspection.check_break().await?;
            if let Some(restorable_at) = restorable_at {
                inspection.check_age(&world, restorable_at).await?;
            }
            for sample in samples {
                inspection.check_time(&world, sample, is_caught_up).await?;
            }
            Ok(inspection)
        };
        checks.now_or_never().expect("a frozen target never waits")
    }

    /// Ends all faults, and checks that the backup recovers.
    async fn finish(mut self) -> Result<(), Violation> {
        self.heal();
        let has_recovered = self.wait_for_now(FULL_RETRY_DELAY_MAX.as_secs() + 60).await;
        ensure(has_recovered, Check::Liveness, || "the age keeps growing".to_string())?;
        self.sample().await;
        self.check_every_moment()?;
        let newest = self.check(true)?.timelines.pop();
        let number = newest.and_then(|newest| timeline_number(&newest.id));
        ensure(number <= Some(self.breaks + 1), Check::Liveness, || {
            format!("timeline {number:?} follows {} reasons for a new one", self.breaks)
        })?;
        // A clock that was set back delays the removal by as much.
        if self.world.borrow().clock_steps.len() == 1 {
            sleep(TIMELINE_RETENTION.max(self.lock) + FULL_INTERVAL).await;
            let is_proven = self.last_proof().is_some();
            ensure(is_proven, Check::Liveness, || "no proof has ended".to_string())?;
            let fulls = Vec::from_iter(self.check(true)?.timelines.iter().map(|timeline| timeline.fulls.len()));
            let fulls_max = (RETENTION.max(self.lock).as_secs() / FULL_INTERVAL.as_secs()) as usize + 2;
            ensure(fulls.len() == 1 && fulls[0] <= fulls_max, Check::Liveness, || {
                format!("timelines with {fulls:?} full backups remain")
            })?;
        }
        Ok(())
    }
}
