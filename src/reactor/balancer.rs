//! Runs the [`Planner`] on the acceptor's thread: samples the serve cores, and sends them its orders.

use super::Doorbell;
use super::activity::ThreadActivity;
use super::activity::progress::Progress;
use super::placement::{CoreSample, PlannedMove, Planner};
use crate::limits::placement::MOVE_POLL_INTERVAL;
use ringd_config::PlacementPolicy;
use ringd_metrics::Cell;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

/// How often the acceptor samples the load of the serve cores, and plans moves.
const LOAD_SAMPLE: Duration = Duration::from_millis(250);
/// How often the acceptor plans moves with `--connection-placement=rotate`.
const ROTATION_INTERVAL: Duration = Duration::from_millis(20);
/// How long a shutdown waits for the connections that are between two cores.
const MOVE_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);

/// A planned move. No further move is planned while a clone exists, which bounds the queues that carry moves.
#[derive(Clone)]
pub struct MoveOrder {
    pub planned: PlannedMove,
    _in_flight: Arc<()>,
}

/// The connection counts that a serve core publishes.
#[derive(Default)]
pub struct ConnectionCounts {
    pub open: Cell,
    /// The connections that are not idle.
    pub active: Cell,
}

/// The balancer's link to one serve core.
pub struct BalancedCore {
    pub orders: mpsc::Sender<MoveOrder>,
    pub doorbell: Doorbell,
    pub counts: Arc<ConnectionCounts>,
}

/// Places new connections, and orders the moves of open ones.
pub struct Balancer {
    pub(super) planner: Planner,
    /// The cores whose connections can move, each with its CPU time at the last sample.
    cores: Vec<(BalancedCore, Duration)>,
    interval: Duration,
    sampled: Instant,
    in_flight: Arc<()>,
}

impl Balancer {
    /// A balancer for `count` serve cores, of which `busy_max` have a CPU. Without `links` to them, nothing moves.
    pub fn new(policy: PlacementPolicy, count: usize, busy_max: usize, links: Vec<BalancedCore>) -> Balancer {
        Balancer {
            planner: Planner::new(policy, count, busy_max),
            cores: links.into_iter().map(|link| (link, Duration::ZERO)).collect(),
            interval: if policy == PlacementPolicy::Rotate {
                ROTATION_INTERVAL
            } else {
                LOAD_SAMPLE
            },
            sampled: Instant::now(),
            in_flight: Arc::default(),
        }
    }

    /// The time until [`Self::tick`] has work, if it ever has.
    pub(super) fn timeout(&self) -> Option<Duration> {
        (!self.cores.is_empty()).then(|| self.interval.saturating_sub(self.sampled.elapsed()))
    }

    /// Samples the cores and orders moves, if that is due.
    pub(super) fn tick<'a>(&mut self, mut threads: impl Iterator<Item = &'a ThreadActivity> + Clone) {
        if self.timeout() != Some(Duration::ZERO) {
            return;
        }
        let elapsed = std::mem::replace(&mut self.sampled, Instant::now()).elapsed();
        for (number, ((core, cpu_time), thread)) in self.cores.iter_mut().zip(threads.clone()).enumerate() {
            let before = std::mem::replace(cpu_time, thread.clock.cpu_time());
            let sample = CoreSample {
                load: cpu_time.saturating_sub(before).div_duration_f64(elapsed).min(1.0),
                connections: core.counts.open.get() as usize,
                is_active: core.counts.active.get() > 0,
            };
            self.planner.record(number, sample);
        }
        // A blocked core looks idle, and would attract the connections of the others.
        if self.is_moving() || !threads.all(|thread| thread.is(Progress::Advancing)) {
            return;
        }
        for planned in self.planner.plan() {
            let (core, _) = &self.cores[planned.from];
            // The send fails only if the core has exited.
            let _ = core.orders.send(MoveOrder {
                planned,
                _in_flight: self.in_flight.clone(),
            });
            core.doorbell.ring();
        }
    }

    fn is_moving(&self) -> bool {
        Arc::strong_count(&self.in_flight) > 1
    }

    /// Waits until every connection is on a core, where a shutdown can close it gracefully.
    pub(super) fn finish(self) {
        let began = Instant::now();
        while self.is_moving() && began.elapsed() < MOVE_SHUTDOWN_TIMEOUT {
            std::thread::sleep(MOVE_POLL_INTERVAL);
        }
        for (core, _) in self.cores {
            drop(core.orders);
            core.doorbell.ring();
        }
    }
}
