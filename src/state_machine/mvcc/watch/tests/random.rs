//! Randomized watch tests: streams, stalls, compactions and resumptions, checked against the watch guarantees.

use super::checker::{WatchOutputChecker, WatchSpec};
use super::*;
use crate::mvcc::watch::watch::{SYNCED, WatchDeliveryState};
use crate::mvcc::watch::{WatchAccess, WatchVerdict};
use proptest::prelude::*;
use proptest::sample::Index;
use proptest::strategy::ValueTree;
use proptest::test_runner::{Config, TestRunner};

const STREAMS: u64 = 3;
/// This stream always accepts messages.
const FAST: StreamId = 0;

#[derive(Clone, Debug)]
enum WatchTestAction {
    Write(Vec<TestKeyChange>),
    /// Writes many keys in one transaction.
    WriteMany(usize),
    Create {
        stream: StreamId,
        span: Index,
        /// How far behind the store revision the watch starts; in the future if negative, 0 for "now".
        behind: i64,
        options: WatchOptions,
    },
    Cancel(StreamId, Index),
    /// Cancels a watch and recreates it after the last revision seen.
    Resume(StreamId, Index),
    Reopen(StreamId),
    /// The stream's client reads this many messages.
    Read(StreamId, usize),
    /// Sets how many messages a stream buffers.
    SetCapacity(StreamId, usize),
    /// Sets whether a stream stalls in the middle of a message.
    Stall(StreamId, bool),
    Compact(i64),
    Checkpoint(i64),
    /// Resets the in-memory event window, as after a snapshot install.
    ResetWindow,
    Advance,
    Settle,
    RequestProgress(StreamId),
    Wait(u64),
    /// Suspends the slow streams' watches that start at this key or above, and resumes all others.
    Suspend(&'static str),
}

const SPANS: &[(&str, &str)] = &[
    ("a", ""),
    ("b", ""),
    ("e", ""),
    ("a", "c"),
    ("b", "e"),
    ("a", "\0"),
    ("c", "\0"),
    ("m", "n"),
    ("", ""),
];

fn operation() -> impl Strategy<Value = TestKeyChange> {
    let key = prop::sample::select(vec!["a", "b", "c", "d", "e", "m1"]);
    (key, any::<bool>(), 0usize..60).prop_map(|(key, is_put, length)| match is_put {
        true => put(key, &"v".repeat(length)),
        false => delete(key),
    })
}

fn options() -> impl Strategy<Value = WatchOptions> {
    let filter = prop::bool::weighted(0.15);
    (filter, filter, any::<bool>(), any::<bool>(), any::<bool>()).prop_map(
        |(no_put, no_delete, prev_kv, fragment, progress_notify)| WatchOptions {
            no_put,
            no_delete,
            prev_kv,
            fragment,
            progress_notify,
        },
    )
}

fn write() -> impl Strategy<Value = WatchTestAction> {
    prop::collection::vec(operation(), 1..4).prop_map(WatchTestAction::Write)
}

fn create(behind: std::ops::Range<i64>) -> impl Strategy<Value = WatchTestAction> {
    let create = (0..STREAMS, any::<Index>(), behind, options());
    create.prop_map(|(stream, span, behind, options)| WatchTestAction::Create {
        stream,
        span,
        behind,
        options,
    })
}

fn step() -> impl Strategy<Value = WatchTestAction> {
    let stream = 0..STREAMS;
    prop_oneof![
        12 => write(),
        1 => (5usize..40).prop_map(WatchTestAction::WriteMany),
        6 => create(-3..30),
        1 => (stream.clone(), any::<Index>()).prop_map(|(stream, which)| WatchTestAction::Cancel(stream, which)),
        2 => (stream.clone(), any::<Index>()).prop_map(|(stream, which)| WatchTestAction::Resume(stream, which)),
        1 => stream.clone().prop_map(WatchTestAction::Reopen),
        6 => (stream.clone(), 1usize..8).prop_map(|(stream, count)| WatchTestAction::Read(stream, count)),
        3 => (1..STREAMS, 0usize..5).prop_map(|(stream, capacity)| WatchTestAction::SetCapacity(stream, capacity)),
        1 => (0i64..20).prop_map(WatchTestAction::Compact),
        2 => (0i64..20).prop_map(WatchTestAction::Checkpoint),
        1 => Just(WatchTestAction::ResetWindow),
        12 => Just(WatchTestAction::Advance),
        3 => Just(WatchTestAction::Settle),
        3 => stream.prop_map(WatchTestAction::RequestProgress),
        1 => (1u64..1000).prop_map(WatchTestAction::Wait),
    ]
}

fn step_with_stalls() -> impl Strategy<Value = WatchTestAction> {
    prop_oneof![
        12 => step(),
        1 => (1..STREAMS, any::<bool>()).prop_map(|(stream, stalls)| WatchTestAction::Stall(stream, stalls)),
    ]
}

/// Steps that request progress often, while watches start, fall behind and are canceled.
fn progress_step() -> impl Strategy<Value = WatchTestAction> {
    let stream = 0..STREAMS;
    prop_oneof![
        12 => write(),
        2 => (5usize..40).prop_map(WatchTestAction::WriteMany),
        6 => create(-4..8),
        2 => (stream.clone(), any::<Index>()).prop_map(|(stream, which)| WatchTestAction::Cancel(stream, which)),
        1 => stream.clone().prop_map(WatchTestAction::Reopen),
        3 => (1..STREAMS, 0usize..5).prop_map(|(stream, capacity)| WatchTestAction::SetCapacity(stream, capacity)),
        4 => (stream.clone(), 1usize..8).prop_map(|(stream, count)| WatchTestAction::Read(stream, count)),
        1 => (0i64..8).prop_map(WatchTestAction::Checkpoint),
        24 => Just(WatchTestAction::Advance),
        1 => Just(WatchTestAction::Settle),
        12 => stream.prop_map(WatchTestAction::RequestProgress),
        2 => (300u64..1000).prop_map(WatchTestAction::Wait),
    ]
}

/// The state of one randomized test: a store, a watch hub and its clients.
struct RandomWatchTest {
    world: TestStore,
    hub: WatchHub,
    sink: MockWatchStreams,
    checker: WatchOutputChecker,
    now: Duration,
    window_was_reset: bool,
}

impl RandomWatchTest {
    fn new(hub: WatchHub) -> RandomWatchTest {
        let mut run = RandomWatchTest {
            world: TestStore::new(),
            hub,
            sink: MockWatchStreams::default(),
            checker: WatchOutputChecker::default(),
            now: Duration::ZERO,
            window_was_reset: false,
        };
        (0..STREAMS).for_each(|stream| run.hub.open(stream, run.now));
        run
    }

    fn create(&mut self, stream: StreamId, key: &[u8], range_end: &[u8], start_revision: i64, options: WatchOptions) {
        let request = CreateRequest {
            key,
            range_end,
            start_revision,
            options,
            ..CreateRequest::default()
        };
        self.checker.expect_created(
            stream,
            WatchSpec {
                key: if key.is_empty() { b"\0".to_vec() } else { key.to_vec() },
                range_end: range_end.to_vec(),
                options,
                start: start_revision,
                revision: self.world.revision,
            },
        );
        self.hub
            .create(stream, request, &self.world.view(), self.now, &mut self.sink);
    }

    fn read(&mut self, stream: StreamId, count: usize) -> Result<(), String> {
        for _ in 0..count {
            let Some(response) = self.sink.queues.get_mut(&stream).and_then(VecDeque::pop_front) else {
                break;
            };
            self.checker.take(&self.world, stream, response)?;
        }
        self.hub.writable(stream);
        Ok(())
    }

    fn pick(&self, stream: StreamId, which: &Index) -> Option<i64> {
        let active = self.checker.active(stream);
        (!active.is_empty()).then(|| active[which.index(active.len())])
    }

    fn write_many(&mut self, count: usize) {
        let keys: Vec<_> = (0..count).map(|number| put(&format!("m{number:02}"), "many")).collect();
        self.world.write(&keys);
    }

    fn perform(&mut self, step: &WatchTestAction) -> Result<(), String> {
        match step {
            WatchTestAction::Write(operations) => {
                let mut keys = std::collections::BTreeSet::new();
                let once = operations.iter().filter(|operation| match operation {
                    TestKeyChange::Put(key, _) | TestKeyChange::Delete(key) => keys.insert(key.clone()),
                });
                self.world.write(&once.cloned().collect::<Vec<_>>());
            }
            WatchTestAction::WriteMany(count) => self.write_many(*count),
            WatchTestAction::Create {
                stream,
                span,
                behind,
                options,
            } => {
                let (key, range_end) = SPANS[span.index(SPANS.len())];
                let start = if *behind == 0 {
                    0
                } else {
                    (self.world.revision - behind + 1).max(1)
                };
                self.create(*stream, key.as_bytes(), range_end.as_bytes(), start, *options);
            }
            WatchTestAction::Cancel(stream, which) => {
                if let Some(id) = self.pick(*stream, which) {
                    self.hub.cancel(*stream, id, &self.world.view(), &mut self.sink);
                }
            }
            WatchTestAction::Resume(stream, which) => self.resume(*stream, which),
            WatchTestAction::Reopen(stream) => self.reopen(*stream),
            WatchTestAction::Stall(stream, stalls) => {
                self.sink.stalling.retain(|other| other != stream);
                self.sink.stalling.extend(stalls.then_some(*stream));
                self.hub.writable(*stream);
            }
            WatchTestAction::Read(stream, count) => self.read(*stream, *count)?,
            WatchTestAction::SetCapacity(stream, capacity) => {
                self.sink.capacity.insert(*stream, *capacity);
                self.hub.writable(*stream);
            }
            WatchTestAction::Compact(behind) => {
                let revision = self.world.revision - behind;
                if revision > self.world.compact_revision {
                    self.world.compact(revision);
                }
            }
            WatchTestAction::Checkpoint(behind) => {
                let synced = self.hub.groups[SYNCED].next;
                self.world
                    .checkpoint((self.world.revision + 1 - behind).clamp(2, synced.max(2)));
            }
            WatchTestAction::ResetWindow => {
                self.window_was_reset = true;
                self.world.checkpoint(self.world.revision + 1);
            }
            WatchTestAction::Advance => {
                self.world.step(&mut self.hub, &mut self.sink, self.now);
            }
            WatchTestAction::Settle => self.world.settle(&mut self.hub, &mut self.sink, self.now),
            WatchTestAction::RequestProgress(stream) => self.hub.request_progress(*stream),
            WatchTestAction::Suspend(from) => self.suspend(from),
            WatchTestAction::Wait(seconds) => self.now += Duration::from_secs(*seconds),
        }
        Ok(())
    }

    fn suspend(&mut self, from: &str) {
        let check = |watch: WatchAccess<'_>| match watch.stream != FAST && watch.key >= from.as_bytes() {
            true => WatchVerdict::Suspend(self.now),
            false => WatchVerdict::Deliver,
        };
        self.hub.authorize(check, &self.world.view(), &mut self.sink);
    }

    fn reopen(&mut self, stream: StreamId) {
        self.hub.close(stream);
        self.sink.take(stream);
        self.sink.partial.remove(&stream);
        self.checker.forget(stream);
        self.hub.open(stream, self.now);
    }

    fn resume(&mut self, stream: StreamId, which: &Index) {
        let Some(id) = self.pick(stream, which) else { return };
        let watch = &self.checker.watches[&(stream, id)];
        if watch.seen == 0 {
            return;
        }
        let spec = watch.spec.clone();
        let from = watch.seen + 1;
        self.hub.cancel(stream, id, &self.world.view(), &mut self.sink);
        self.create(stream, &spec.key, &spec.range_end, from, spec.options);
    }

    /// Drains all streams, then checks that no event is missing and that progress equals the store revision.
    fn finish(&mut self) -> Result<(), String> {
        self.suspend("z");
        self.sink.capacity.clear();
        self.sink.stalling.clear();
        for stream in 0..STREAMS {
            self.hub.writable(stream);
            self.hub.request_progress(stream);
        }
        self.world.settle(&mut self.hub, &mut self.sink, self.now);
        for stream in 0..STREAMS {
            self.read(stream, usize::MAX)?;
        }
        self.checker.finish(&self.world)?;
        for stream in 0..STREAMS {
            let revision = self.world.revision;
            let active = self.checker.active(stream);
            let has_begun = |id: &i64| self.checker.watches[&(stream, *id)].has_begun(revision);
            let expects_response = !active.is_empty() && active.iter().all(has_begun);
            self.hub.request_progress(stream);
            self.world.settle(&mut self.hub, &mut self.sink, self.now);
            let responses = self.sink.take(stream);
            let revisions: Vec<_> = responses
                .iter()
                .map(|one| one.header.as_ref().unwrap().revision)
                .collect();
            if revisions != vec![revision; usize::from(expects_response)] {
                return Err(format!("progress {revisions:?} when idle at {revision}"));
            }
        }
        assert_eq!(self.hub.sizes(), self.hub.count_sizes());
        let unsynced = self.hub.sizes().2;
        if unsynced > 0 || self.hub.groups.len() > 1 {
            return Err(format!(
                "{unsynced} watches are unsynced when idle in {} groups",
                self.hub.groups.len()
            ));
        }
        Ok(())
    }

    fn run(&mut self, steps: &[WatchTestAction]) -> Result<(), String> {
        for step in steps {
            self.perform(step)?;
            for (_, watch) in self
                .hub
                .watches
                .iter()
                .filter(|(_, watch)| watch.suspended_at.is_some())
            {
                assert!(
                    !matches!(watch.state, WatchDeliveryState::Group(_)),
                    "a suspended watch gets events"
                );
            }
            // Compaction never cancels the watch of a client that always reads, unless in-memory events were reset.
            self.read(FAST, usize::MAX)?;
            let is_late = |watch: &super::checker::ClientWatch| watch.is_canceled && watch.spec.start == 0;
            let mut fast = self.checker.watches.range((FAST, i64::MIN)..=(FAST, i64::MAX));
            // This test lets a compaction remove a large revision mid-stream, which may cancel a synced watch.
            let streams = self.hub.bounds.oversized_bytes != usize::MAX;
            if !self.window_was_reset && !streams && fast.any(|(_, watch)| is_late(watch)) {
                return Err("a synced watch was canceled".into());
            }
        }
        self.finish()
    }
}

proptest! {
    #![proptest_config(Config { failure_persistence: None, ..Config::with_cases(128) })]

    #[test]
    fn guarantees_hold_under_random_steps(steps in prop::collection::vec(step(), 1..160)) {
        let mut run = RandomWatchTest::new(small_hub(1));
        if let Err(reason) = run.run(&steps) {
            panic!("{reason}");
        }
    }

    #[test]
    fn guarantees_hold_with_oversized_revisions(steps in prop::collection::vec(step_with_stalls(), 1..200)) {
        let mut run = RandomWatchTest::new(streaming_hub(1));
        if let Err(reason) = run.run(&steps) {
            panic!("{reason}");
        }
    }

    #[test]
    fn no_progress_is_ahead_or_goes_back(steps in prop::collection::vec(progress_step(), 1..120)) {
        let mut run = RandomWatchTest::new(small_hub(1));
        if let Err(reason) = run.run(&steps) {
            panic!("{reason}");
        }
    }
}

#[test]
fn guarantees_hold_while_watches_are_suspended() {
    let mut runner = TestRunner::deterministic();
    for hub in [small_hub, streaming_hub].repeat(150) {
        let suspend = prop::sample::select(vec!["", "b", "z"]).prop_map(WatchTestAction::Suspend);
        let action = prop_oneof![24 => step(), 16 => progress_step(), 5 => suspend];
        let steps = prop::collection::vec(action, 160).new_tree(&mut runner);
        assert_eq!(RandomWatchTest::new(hub(1)).run(&steps.unwrap().current()), Ok(()));
    }
}

/// Runs `count` deterministic random tests. Returns the coverage counters and the first violated guarantee.
fn fixed_runs(count: usize, prepare: impl Fn(&mut RandomWatchTest)) -> (WatchOutputChecker, Option<String>) {
    let mut runner = TestRunner::deterministic();
    let mut total = WatchOutputChecker::default();
    for _ in 0..count {
        let steps = prop::collection::vec(step(), 160)
            .new_tree(&mut runner)
            .unwrap()
            .current();
        let mut run = RandomWatchTest::new(small_hub(1));
        prepare(&mut run);
        let result = run.run(&steps);
        total.events += run.checker.events;
        total.progresses += run.checker.progresses;
        total.compactions += run.checker.compactions;
        total.fragments += run.checker.fragments;
        if let Err(reason) = result {
            return (total, Some(reason));
        }
    }
    (total, None)
}

#[test]
fn random_runs_cover_all_message_kinds() {
    let (total, violation) = fixed_runs(24, |_| {});
    assert_eq!(violation, None);
    let seen = (total.events, total.progresses, total.compactions, total.fragments);
    assert!(seen.0 > 1000 && seen.1 > 50 && seen.2 > 10 && seen.3 > 10, "{seen:?}");
}

/// Verifies the checker: it detects one dropped event, for both synced and unsynced watches.
#[test]
fn checker_detects_one_dropped_event() {
    for number in [0, 3, 10] {
        let (_, violation) = fixed_runs(8, |run| run.hub.synced.lose = Some(number));
        assert!(violation.is_some(), "synced, event {number}");
        let (_, violation) = fixed_runs(8, |run| {
            let mut batch = super::super::batch::WatchEventBatch::new(0, run.hub.bounds);
            batch.lose = Some(number);
            run.hub.spare = Some(batch);
        });
        assert!(violation.is_some(), "unsynced, event {number}");
    }
}
