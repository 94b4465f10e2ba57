//! Tests of flow control's parts. `tests/sim` runs them together with the log core.

use super::policy::resource_prefix;
use super::*;
use crate::background::BUSY_BYTES_PER_SECOND;
use crate::backlog::CORE_WRITES_PART;
use crate::limits::{CALL_COST_BYTES, LOAD_INTERVAL, SLOW_LOG_LATENCY, WINDOW_SILENCE_BYTES_MAX};
use crate::window::{WINDOW_LIGHT_QUEUE_DELAY, WINDOW_QUEUE_DELAY};
use ringd_config::flow::{FlowConfig, FlowSelector, Rate};
use ringd_disk::medium::SeededRng;
use std::collections::VecDeque;
use std::time::Duration;

const MS: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);
const LIMITS: WriteLimits = WriteLimits {
    count: 100,
    bytes: 1 << 20,
    timeout: Duration::from_secs(7),
};
/// The cost of comparing many values.
const COMPARE: WriteCost = WriteCost {
    work_bytes: 1 << 20,
    is_variable: true,
    ..WriteCost::storing(0)
};

fn flow(id: u64) -> Flow {
    Flow { id, weight: 1 }
}

#[test]
fn resource_prefix_names_the_resource() {
    for (key, prefix) in [
        ("/registry/pods/default/a", "/registry/pods/"),
        ("/registry/minions/node.example.com", "/registry/minions/"),
        (
            "/registry/example.com/widgets/default/a",
            "/registry/example.com/widgets/",
        ),
        ("/tenant/registry/pods/default/a", "/tenant/registry/pods/"),
        ("/tenant/pods/default/a", "/tenant/pods/"),
        ("jobs/1", "jobs/"),
        ("/key", ""),
        ("", ""),
    ] {
        assert_eq!(resource_prefix(key.as_bytes()), prefix.as_bytes(), "{key}");
    }
}

#[test]
fn weighted_prefix_defines_the_flow_and_multiplies_the_weight_of_the_user() {
    let prefix = |text: &str| FlowSelector::Prefix(text.into());
    let weights = vec![
        (prefix("/t/*/"), 2),
        (prefix("/t/a/leases/"), 5),
        (FlowSelector::User("root".into()), 3),
    ];
    let policy = FlowPolicy::new(FlowConfig {
        weights,
        rate_limits: Vec::new(),
    });
    let of = |user, key: &str| policy.classify(user, key.as_bytes());
    assert_eq!(of("", "/t/a/pods/1"), of("", "/t/a/events/2"));
    assert_ne!(of("", "/t/a/pods/1").id, of("", "/t/b/pods/1").id);
    assert_ne!(of("", "/t/a/pods/1").id, of("bob", "/t/a/pods/1").id);
    let weights = [
        of("", "/u"),
        of("", "/t/a/pods/1"),
        of("", "/t/a/leases/1"),
        of("root", "/t/a/leases/1"),
    ];
    assert_eq!(weights.map(|flow| flow.weight), [1, 2, 5, 15]);
}

#[test]
fn rate_limits_allow_a_burst_and_then_their_rate() {
    let rate_limits = vec![
        (FlowSelector::Prefix("/a/".into()), Rate::Calls(10)),
        (FlowSelector::User("bob".into()), Rate::Bytes(1000)),
    ];
    let policy = FlowPolicy::new(FlowConfig {
        weights: Vec::new(),
        rate_limits,
    });
    let admitted = |user, key: &str, now| {
        (0..100)
            .filter(|_| policy.admit(user, &|prefix| key.as_bytes().starts_with(prefix), 250, now))
            .count()
    };
    assert_eq!(admitted("", "/b/1", SECOND), 100);
    assert_eq!(admitted("bob", "/a/1", SECOND), 4);
    assert_eq!(admitted("", "/a/1", SECOND), 6, "refused calls count for nothing");
    assert_eq!(admitted("", "/a/1", SECOND + 300 * MS), 3);
    assert_eq!(
        admitted("", "/a/1", 100 * SECOND),
        10,
        "an idle limit saves up one second"
    );
}

#[test]
fn backlogged_flows_are_served_by_weight_whatever_their_item_sizes() {
    for seed in 0..50 {
        let mut random = SeededRng::new(seed);
        let flows: Vec<(Flow, u64)> = (0..2 + random.below(6))
            .map(|id| {
                (
                    Flow {
                        id,
                        weight: 1 + random.below(10) as u32,
                    },
                    1000 + random.below(50_000),
                )
            })
            .collect();
        let mut queue = FairQueue::default();
        for (flow, cost) in &flows {
            (0..2 + random.below(100)).for_each(|_| queue.push(*flow, 0, *cost));
        }
        let mut served = vec![0; flows.len()];
        for _ in 0..5000 {
            let (flow, cost) = queue.pop_if(|_| true).unwrap();
            queue.charge(flow, cost);
            queue.push(flow, 0, cost);
            served[flow.id as usize] += cost.div_ceil(flow.weight.into());
            let spread = served.iter().max().unwrap() - served.iter().min().unwrap();
            assert!(spread <= 2 * 51_000, "seed {seed}: {served:?}");
        }
    }
}

#[test]
fn new_flow_goes_first_and_a_stream_of_them_starves_nobody() {
    let mut queue = FairQueue::default();
    let serve = |queue: &mut FairQueue<()>| {
        let (flow, ()) = queue.pop_if(|_| true).unwrap();
        queue.charge(flow, 1000);
        flow.id
    };
    (0..1000).for_each(|_| queue.push(flow(0), 0, ()));
    serve(&mut queue);
    queue.push(flow(1), 0, ());
    assert_eq!(serve(&mut queue), 1);
    let of_old_flow = (2..1000).filter(|id| {
        queue.push(flow(*id), 0, ());
        serve(&mut queue) == 0
    });
    assert!(of_old_flow.count() > 20);
}

#[test]
fn ranks_order_a_flow_and_expiry_keeps_the_rest() {
    let mut queue = FairQueue::default();
    for (id, rank, item) in [(1, 5, 'c'), (1, 2, 'a'), (1, 5, 'd'), (1, 2, 'b'), (2, 0, 'a')] {
        queue.push(flow(id), rank, item);
    }
    assert_eq!(queue.expire(|item| *item == 'a'), ['a', 'a']);
    assert!(!queue.contains(flow(2)) && queue.len() == 3);
    let rest: String = std::iter::from_fn(|| Some(queue.pop_if(|_| true)?.1)).collect();
    assert_eq!(rest, "bcd");
}

/// A log with a fixed delay and a fixed rate, flooded with writes of 10 KB.
struct FloodedLog {
    scheduler: WriteScheduler<u64>,
    signals: Signals,
    delay: Duration,
    /// Each write in flight, with the time of its admission and of its completion.
    in_flight: VecDeque<(u64, Duration, Duration)>,
    busy_until: Duration,
    now: Duration,
    token: u64,
    /// What happens every 10 ms beside the flood.
    beside: fn(&mut FloodedLog) -> Option<Verdict<u64>>,
}

impl FloodedLog {
    const WRITE_TIME: Duration = Duration::from_micros(100);

    fn new(delay: Duration) -> FloodedLog {
        FloodedLog {
            scheduler: WriteScheduler::default(),
            signals: Signals {
                leader: 1,
                ..Signals::default()
            },
            delay,
            in_flight: VecDeque::new(),
            busy_until: Duration::ZERO,
            now: Duration::ZERO,
            token: 0,
            beside: |_| None,
        }
    }

    fn arrive(&mut self, flow: Flow) -> Option<Verdict<u64>> {
        self.arrive_costing(flow, WriteCost::default())
    }

    fn arrive_costing(&mut self, flow: Flow, cost: WriteCost) -> Option<Verdict<u64>> {
        self.token += 1;
        let write = self.token;
        let since = self.now;
        let write = PendingWrite {
            id: (0, write),
            write,
            bytes: 10_000,
            cost,
            since,
            deadline: since + 5 * SECOND,
        };
        self.scheduler.arrive(flow, write, None)
    }

    /// Runs for a second, with `queued` writes waiting. Returns the writes completed, and their longest time in flight.
    fn run(&mut self, queued: usize) -> (u32, Duration) {
        let mut completed = 0;
        let mut longest = Duration::ZERO;
        for step in 0..10_000 {
            self.now += Self::WRITE_TIME;
            self.scheduler.update(self.signals, self.now);
            while let Some((token, since, _)) = self.in_flight.pop_front_if(|write| write.2 <= self.now) {
                self.scheduler.completed((0, token), true).unwrap();
                (completed, longest) = (completed + 1, longest.max(self.now - since));
            }
            let mut verdicts = Vec::from_iter(std::iter::from_fn(|| self.scheduler.poll(|_| Ok(COMPARE))));
            while self.scheduler.queued().0 < queued {
                verdicts.extend(self.arrive(flow(1)));
            }
            if step % 100 == 0 {
                verdicts.extend((self.beside)(self));
            }
            for verdict in verdicts {
                let Verdict::Admit(token) = verdict else { continue };
                self.busy_until = self.busy_until.max(self.now) + Self::WRITE_TIME;
                // A paced write waits to be forwarded, to be appended, and for its commit to ride on an append.
                let pauses = 3 * self.signals.round_spacing.unwrap_or_default();
                self.in_flight
                    .push_back((token, self.now, self.busy_until + self.delay + pauses));
            }
        }
        (completed, longest)
    }
}

#[test]
fn window_keeps_the_log_busy_and_short_at_any_distance() {
    for delay in [MS / 5, 5 * MS, 50 * MS] {
        let mut log = FloodedLog::new(delay);
        for _ in 0..3 {
            log.run(1000);
        }
        let (completed, longest) = log.run(1000);
        assert!(completed > 9000, "{delay:?}: {completed}");
        assert!(
            longest < (delay + delay.max(WINDOW_QUEUE_DELAY)) * 5 / 4,
            "{delay:?}: {longest:?}"
        );
        assert!(
            matches!(log.arrive(flow(2)), Some(Verdict::Admit(_))),
            "another flow does not wait"
        );
    }
}

#[test]
fn window_is_short_only_while_a_light_flow_writes_on_a_lone_member() {
    let longest_beside = |log: &mut FloodedLog, beside| {
        log.beside = beside;
        log.run(1000);
        log.run(1000);
        let (completed, longest) = log.run(1000);
        assert!(completed > 9000, "{completed}");
        longest
    };
    let log = &mut FloodedLog::new(MS);
    let short = (MS + WINDOW_LIGHT_QUEUE_DELAY) * 3 / 2;
    assert!(longest_beside(log, |log| log.arrive(flow(2))) < short);
    assert!(longest_beside(log, |_| None) > 2 * short);
    log.signals.round_spacing = Some(Duration::ZERO);
    assert!(longest_beside(log, |log| log.arrive(flow(2))) > 2 * short);
}

#[test]
fn window_fills_paced_rounds_beside_a_light_flow() {
    let mut log = FloodedLog::new(MS);
    log.beside = |log| log.arrive(flow(2));
    log.run(1000);
    log.signals.round_spacing = Some(4 * MS);
    log.run(1000);
    for _ in 0..10 {
        let (completed, longest) = log.run(1000);
        assert!(completed > 9000 && longest < 50 * MS, "{completed} within {longest:?}");
    }
}

#[test]
fn flows_that_fit_into_the_headroom_get_only_their_share() {
    for (busy_flows, concurrency) in [(1, 10), (1, 16), (3, 5)] {
        let mut log = FloodedLog::new(MS);
        let mut owners = vec![0];
        let mut verdicts = Vec::new();
        let mut incomplete = vec![0; 1 + busy_flows];
        let mut served = vec![0; 1 + busy_flows];
        for _ in 0..1000 {
            // Flow 0 floods. The others send a write for each that completes.
            for (id, incomplete) in incomplete.iter_mut().enumerate().rev() {
                while *incomplete < if id == 0 { 100 } else { concurrency } {
                    *incomplete += 1;
                    owners.push(id);
                    verdicts.extend(log.arrive(flow(id as u64)));
                }
            }
            verdicts.extend(std::iter::from_fn(|| log.scheduler.poll(|_| Ok(COMPARE))));
            for verdict in verdicts.drain(..) {
                let Verdict::Admit(token) = verdict else {
                    panic!("a write was refused")
                };
                log.scheduler.completed((0, token), true).unwrap();
                incomplete[owners[token as usize]] -= 1;
                served[owners[token as usize]] += 1;
            }
        }
        let is_fair = |count: &u32| count.abs_diff(served[0]) < served[0] / 20;
        assert!(served.iter().all(is_fair), "{served:?}");
    }
}

#[test]
fn window_recovers_when_the_disk_becomes_slower_and_faster() {
    let mut log = FloodedLog::new(MS);
    log.run(1000);
    for (delay, longest_max) in [(40 * MS, 100 * MS), (MS, 25 * MS)] {
        log.delay = delay;
        for _ in 0..21 {
            log.run(1000);
        }
        let (completed, longest) = log.run(1000);
        assert!(
            completed > 9000 && longest < longest_max,
            "{delay:?}: {completed}, {longest:?}"
        );
    }
}

#[test]
fn throttle_follows_its_signals_and_never_stops_writes() {
    let mut log = FloodedLog::new(MS);
    for (checkpoint_lag_percent, watches, expected) in [
        (75, WatchPressure::None, 4250..4350),
        (100, WatchPressure::None, 1500..1550),
        (0, WatchPressure::Unsynced, 1500..1550),
        // The longest delay lets the queue of 50 pass 2.5 times a second.
        (0, WatchPressure::Synced, 100..180),
        (0, WatchPressure::None, 9900..10_100),
    ] {
        log.signals = Signals {
            checkpoint_lag_percent,
            watches,
            ..log.signals
        };
        log.run(50);
        let (completed, _) = log.run(50);
        assert!(
            expected.contains(&completed),
            "{checkpoint_lag_percent}, {watches:?}: {completed}"
        );
    }
}

#[test]
fn only_writes_near_their_deadline_are_refused_and_a_new_leader_empties_the_window() {
    let mut log = FloodedLog::new(100 * SECOND);
    log.run(3);
    assert_eq!(log.scheduler.poll(|_| Ok(COMPARE)), None);
    // The three that wait arrived within the first second, and have five.
    log.scheduler.update(log.signals, 4900 * MS);
    assert!(log.scheduler.take_late().is_empty(), "they can still finish");

    log.now = 6 * SECOND;
    log.signals.leader = 2;
    log.scheduler.update(log.signals, log.now);
    assert!((0..3).all(|_| matches!(log.scheduler.poll(|_| Ok(COMPARE)), Some(Verdict::Refuse(_)))));
    assert!(matches!(log.arrive(flow(1)), Some(Verdict::Admit(_))));
}

#[test]
fn silent_log_takes_two_wal_batches_whatever_the_window_has_learned() {
    let mut log = FloodedLog::new(100 * SECOND);
    log.run(1000);
    let admitted = log.in_flight.len() as u64;
    let cost = CALL_COST_BYTES + 10_000;
    assert_eq!(admitted, WINDOW_SILENCE_BYTES_MAX.div_ceil(cost));
}

impl FloodedLog {
    /// Completes the write `token`, and returns the writes that are admitted in its place.
    fn complete(&mut self, token: u64) -> Vec<u64> {
        self.scheduler.completed((0, token), true).unwrap();
        let admitted = |verdict| match verdict {
            Verdict::Admit(token) => token,
            Verdict::Refuse(token) => panic!("write {token} was refused"),
        };
        Vec::from_iter(std::iter::from_fn(|| self.scheduler.poll(|_| Ok(COMPARE))).map(admitted))
    }
}

#[test]
fn cheap_write_passes_the_costly_writes_of_any_number_of_flows() {
    let mut log = FloodedLog::new(MS);
    assert_eq!(log.arrive_costing(flow(0), COMPARE), Some(Verdict::Admit(1)));
    (1..100).for_each(|id| assert_eq!(log.arrive_costing(flow(id), COMPARE), None));
    assert_eq!(log.arrive(flow(1)), None);
    assert_eq!(log.complete(1), [101, 2]);
}

#[test]
fn costly_writes_get_half_of_the_log_beside_a_flood() {
    let mut log = FloodedLog::new(MS);
    let mut in_flight = VecDeque::from([1]);
    for _ in 0..10 {
        log.arrive_costing(flow(0), COMPARE);
    }
    (0..2000).for_each(|_| assert_eq!(log.arrive(flow(1)), None));
    let mut cheap = 0;
    while let Some(token) = in_flight.pop_front().filter(|token| *token != 10) {
        cheap += u64::from(token > 10);
        in_flight.extend(log.complete(token));
    }
    let cost = |cost: WriteCost| cost.total(10_000);
    assert_eq!(cheap, 9 * cost(COMPARE).div_ceil(cost(WriteCost::default())));
}

#[test]
fn write_is_charged_what_it_costs_when_it_leaves_the_queue() {
    let mut log = FloodedLog::new(MS);
    let outdated = WriteCost {
        work_bytes: 0,
        ..COMPARE
    };
    log.arrive_costing(flow(0), COMPARE);
    (0..10).for_each(|_| assert_eq!(log.arrive_costing(flow(0), outdated), None));
    assert_eq!(log.complete(1), [2]);
}

#[test]
fn write_reports_the_obstacle_that_it_has_waited_for() {
    let mut scheduler = WriteScheduler::default();
    let write = PendingWrite {
        id: (0, 1),
        write: 1,
        bytes: 100,
        cost: WriteCost::default(),
        since: Duration::ZERO,
        deadline: 5 * SECOND,
    };
    assert_eq!(scheduler.arrive(flow(1), write, Some(WaitReason::Disk)), None);
    assert_eq!(scheduler.poll(|_| Err(WaitReason::Quota)), None);
    scheduler.update(Signals::default(), SECOND);
    assert_eq!(scheduler.poll(|_| Ok(COMPARE)), Some(Verdict::Admit(1)));
    let wait = scheduler.completed((0, 1), true).unwrap();
    assert_eq!((wait.time, wait.reason), (SECOND, WaitReason::Quota));
}

#[test]
fn write_holds_the_window_for_as_long_as_apply_is_busy() {
    let mut log = FloodedLog::new(MS);
    let long = WriteCost {
        work_bytes: 2 * WINDOW_SILENCE_BYTES_MAX as usize,
        ..COMPARE
    };
    log.arrive_costing(flow(0), long);
    log.arrive_costing(flow(0), long);
    for (is_applying, verdict) in [(true, None), (false, Some(Verdict::Admit(2)))] {
        log.signals = Signals {
            is_applying,
            ..Signals::default()
        };
        log.scheduler.update(log.signals, SECOND);
        assert!(log.scheduler.take_late().is_empty());
        assert_eq!(log.scheduler.poll(|_| Ok(long)), verdict);
    }
}

#[test]
fn background_jobs_share_one_budget_that_follows_the_load() {
    let mut scheduler = WriteScheduler::<()>::default();
    let budget = scheduler.background().clone();
    let mut update = |intervals: u32, bytes: f64| {
        let applied = (0, (bytes * LOAD_INTERVAL.as_secs_f64()).ceil() as u64);
        scheduler.update(
            Signals {
                applied,
                ..Signals::default()
            },
            intervals * LOAD_INTERVAL,
        );
    };
    update(1, 0.0);
    assert_eq!(budget.charge(MS), Duration::ZERO);
    update(2, BUSY_BYTES_PER_SECOND);
    assert_eq!([budget.charge(MS), budget.charge(MS)], [3 * MS, 6 * MS]);
    update(3, BUSY_BYTES_PER_SECOND);
    assert_eq!(budget.charge(2 * MS), 3 * MS);
    update(20, BUSY_BYTES_PER_SECOND);
    assert_eq!(budget.charge(MS), Duration::ZERO);
}

#[test]
fn backpressure_pauses_only_heavy_flows_and_refuses_them_only_if_the_log_stays_slow() {
    let mut backlog = WriteBacklog::new(LIMITS);
    let resumed = |backlog: &mut WriteBacklog<char>, now| {
        let mut resumed = String::new();
        backlog.resume(now, |connection| resumed.push(connection));
        resumed
    };
    (0..100).for_each(|_| backlog.add(BacklogShare::queued(flow(1), 10), SECOND));
    assert_eq!(backlog.check(flow(1), 10, 'a', false, SECOND), Backpressure::Pause);
    assert_eq!(backlog.check(flow(2), 10, 'b', false, SECOND), Backpressure::Accept);
    assert_eq!(resumed(&mut backlog, SECOND), "");
    backlog.remove(BacklogShare::queued(flow(1), 10), SECOND, SECOND);
    assert_eq!(resumed(&mut backlog, SECOND), "a");

    backlog.add(BacklogShare::queued(flow(1), 10), SECOND);
    assert_eq!(backlog.check(flow(1), 10, 'a', false, SECOND), Backpressure::Pause);
    let later = SECOND + SLOW_LOG_LATENCY;
    assert_eq!(resumed(&mut backlog, later), "a");
    assert_eq!(backlog.check(flow(1), 10, 'a', false, later), Backpressure::Accept);
    (0..100).for_each(|_| backlog.add(BacklogShare::queued(flow(1), 10), later));
    assert_eq!(backlog.check(flow(1), 10, 'a', false, later), Backpressure::Pause);
    assert_eq!(resumed(&mut backlog, later), "");

    let later = SECOND + LIMITS.timeout;
    assert_eq!(resumed(&mut backlog, later), "a");
    assert_eq!(backlog.check(flow(1), 10, 'a', false, later), Backpressure::Refuse);
    assert_eq!(backlog.check(flow(2), 10, 'b', false, later), Backpressure::Accept);
}

#[test]
fn urgency_is_bounded_for_each_flow_and_for_all() {
    let mut backlog = WriteBacklog::<()>::new(WriteLimits { count: 400, ..LIMITS });
    let mut add_urgent = |flow| {
        let bytes = 0;
        let is_urgent = true;
        let fits = |_: &usize| {
            let fits = backlog.may_be_urgent(flow, bytes);
            fits.then(|| backlog.add(BacklogShare { flow, bytes, is_urgent }, SECOND))
                .is_some()
        };
        (0..1000).take_while(fits).count()
    };
    assert_eq!([1, 2, 3, 4, 5].map(|id| add_urgent(flow(id))), [32, 32, 32, 4, 0]);
}

#[test]
fn a_flow_for_each_write_does_not_evade_backpressure() {
    let mut backlog = WriteBacklog::new(LIMITS);
    (0..100).for_each(|id| backlog.add(BacklogShare::queued(flow(id), 10), SECOND));
    assert_eq!(backlog.check(flow(100), 10, (), false, SECOND), Backpressure::Pause);
}

#[test]
fn lost_writes_do_not_hold_the_window() {
    let mut log = FloodedLog::new(100 * SECOND);
    log.run(3);
    assert_eq!(log.scheduler.poll(|_| Ok(COMPARE)), None);
    assert!(log.scheduler.take_late().is_empty());
    assert!(matches!(log.scheduler.poll(|_| Ok(COMPARE)), Some(Verdict::Admit(_))));
}

#[test]
fn backpressure_follows_weights_and_refuses_far_above_its_limit() {
    let light = flow(1);
    let heavy = Flow { id: 2, weight: 10 };
    let mut backlog = WriteBacklog::new(LIMITS);
    (0..100).for_each(|number| {
        backlog.add(
            BacklogShare::queued(if number < 30 { heavy } else { light }, 10),
            SECOND,
        )
    });
    assert_eq!(backlog.check(heavy, 10, (), false, SECOND), Backpressure::Accept);
    assert_eq!(backlog.check(light, 10, (), false, SECOND), Backpressure::Pause);
    backlog.add(BacklogShare::queued(light, 16 << 20), SECOND);
    assert_eq!(backlog.check(light, 10, (), false, SECOND), Backpressure::Refuse);
    assert_eq!(backlog.check(heavy, 10, (), false, SECOND), Backpressure::Accept);
}

#[test]
fn serve_core_may_have_the_writes_that_the_others_leave() {
    let member = MemberBacklog::default();
    let share = BacklogShare::queued(flow(1), 64 << 10);
    let fill = |backlog: &mut WriteBacklog<()>| {
        backlog.exchange(&member);
        while backlog.check(share.flow, share.bytes, (), false, SECOND) == Backpressure::Accept {
            backlog.add(share, SECOND);
        }
        backlog.exchange(&member);
        backlog.bytes()
    };
    let [mut first, mut second] = [LIMITS; 2].map(WriteBacklog::new);
    assert_eq!(fill(&mut first), LIMITS.bytes);
    assert_eq!(fill(&mut second), LIMITS.bytes / CORE_WRITES_PART);
    while first.bytes() > 0 {
        first.release(share);
    }
    first.exchange(&member);
    assert_eq!(fill(&mut second), LIMITS.bytes);
}
