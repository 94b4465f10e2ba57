//! A member under overload: the production log core and flow control, on a slow CPU and a disk of varying latency.
//!
//! Two flows write without end, one on many connections to all serve cores and one on a single connection. A third
//! stays far below its share. Three checkers run:
//!
//! * fairness: the heavy flows are served by their weights, and the light one is neither refused nor slow;
//! * liveness: every write gets a reply in time, also while watches lag for good;
//! * memory: the log core stays within its budget, and the queue of writes within what backpressure allows.

use crate::member::draw;
use crate::memory::MemoryBudgetChecker;
use crate::report::SimulationFailure;
use crate::startup::SimulatedClock;
use prost::Message;
use ringd_config::limits::MEMORY_BUDGET_MIN;
use ringd_disk::disk::Disk;
use ringd_disk::faulty::FaultyDisk;
use ringd_disk::medium::SeededRng;
use ringd_flow::limits::CALL_COST_BYTES;
use ringd_flow::{BacklogShare, Backpressure, Flow, WatchPressure, WriteBacklog, WriteCost, WriteLimits};
use ringd_log_core::boot;
use ringd_log_core::budget::MemoryBudget;
use ringd_log_core::core::LogCore;
use ringd_log_core::mailbox::messages::{Reply, Request, RequestDropReason};
use ringd_memory::pool::Class;
use ringd_proto::etcdserverpb::{InternalRaftRequest, PutRequest};
use std::collections::BTreeMap;
use std::time::Duration;

/// The indices of the flows.
const FLOOD: usize = 0;
const SINGLE: usize = 1;
const LIGHT: usize = 2;
const FLOOD_CONNECTIONS: usize = 100;
/// An iteration takes this many writes from a connection, or a serve core's read of small ones if that is more. A
/// connection that offered less than its share of the write window would not get it.
const READ_WRITES: usize = 64;
const READ_BYTES: usize = 64 << 10;
/// The log core's CPU time for a byte of cost. This makes a member of 8 MB/s, so that a run writes little.
const BYTE_NS: u64 = 125;
const LIGHT_INTERVAL: Duration = Duration::from_millis(20);
/// The floods' writes wait several times as long.
const LIGHT_LATENCY_MAX: Duration = Duration::from_millis(150);
/// Shares are measured between these times. Then watches lag, and at `END` the clients stop.
const SETTLED: Duration = Duration::from_millis(500);
const WATCHES_LAG: Duration = Duration::from_secs(3);
const END: Duration = Duration::from_secs(4);
/// A client's timeout.
const REPLY_TIME_MAX: Duration = Duration::from_secs(5);

/// A deliberate bug in the simulated serve cores or their driver, which a checker must detect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OverloadBug {
    None,
    /// Each connection is a flow of its own.
    FlowPerConnection,
    /// All writes are in one flow.
    OneFlow,
    /// Writes are accepted although backpressure pauses or refuses them.
    BackpressureIgnored,
    /// Paused connections are never resumed.
    NeverResumed,
}

/// The counters of a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OverloadStats {
    pub applied: u64,
    pub pauses: u64,
    /// Writes that waited, by `WaitReason`.
    pub waits: [u64; ringd_flow::WaitReason::NAMES.len()],
}

struct Connection {
    flow: usize,
    core: usize,
    /// When it sends its next write; `None` while it is paused.
    due_at: Option<Duration>,
}

struct InFlightWrite {
    connection: usize,
    flow: Flow,
    bytes: usize,
    since: Duration,
}

struct OverloadRun {
    bug: OverloadBug,
    log_core: LogCore,
    disk: FaultyDisk,
    began: Duration,
    memory: MemoryBudgetChecker,
    queued_cost_max: u64,
    cores: Vec<WriteBacklog<usize>>,
    connections: Vec<Connection>,
    /// By flow.
    weights: [u32; 3],
    value_bytes: [usize; 3],
    served_cost: [u64; 3],
    in_flight: BTreeMap<u64, InFlightWrite>,
    last_token: u64,
    stats: OverloadStats,
}

/// Runs a seed, which selects the budget, the number of serve cores, the disk's latency, the sizes and the weights.
pub fn run(seed: u64, bug: OverloadBug) -> Result<OverloadStats, SimulationFailure> {
    let finished = OverloadRun::start(seed, bug).and_then(OverloadRun::finish);
    finished.map_err(|reason| SimulationFailure { seed, reason })
}

impl OverloadRun {
    fn start(seed: u64, bug: OverloadBug) -> Result<OverloadRun, String> {
        let mut random = SeededRng::new(seed);
        let mut options = draw(&mut random, u64::MAX);
        let mut pick = |choices: &[u64]| choices[random.below(choices.len() as u64) as usize];
        let mut value_bytes = [pick(&[200, 10_000]), pick(&[200, 2000, 20_000]), 2000].map(|bytes| bytes as usize);
        if bug == OverloadBug::BackpressureIgnored {
            // The log core's own limit on the number of queued writes would keep small ones within the bound.
            value_bytes[FLOOD] = 20_000;
        }
        let request_bytes = 64 << 10;
        let budget = MemoryBudget::new(MEMORY_BUDGET_MIN * pick(&[2, 4]), request_bytes);
        options.options.memory = budget.log_core;
        options.options.quota_bytes = None;
        options.pages.cache_bytes = budget.log_core.cache;
        options.pages.resident_bytes = budget.ceiling(Class::Caches);
        let mut disk = FaultyDisk::new(seed);
        let clock = SimulatedClock::at(Duration::ZERO);
        let log_core = boot::start(&mut disk, options, clock).map_err(|error| error.to_string())?;
        let delay_us = pick(&[100, 1000, 4000]);
        disk.set_delay_us(delay_us..2 * delay_us);
        let cores = pick(&[1, 2]) as usize;
        let limits = WriteLimits {
            count: 1024,
            bytes: budget.log_core.pending_max / 2 / cores,
            timeout: REPLY_TIME_MAX,
        };
        let flows = [SINGLE, LIGHT].into_iter().chain([FLOOD; FLOOD_CONNECTIONS]);
        let connection = |(number, flow)| Connection {
            flow,
            core: number % cores,
            due_at: Some(Duration::ZERO),
        };
        // A flow below its share may pass the limit, and each paused connection adds a write.
        let core_cost = 2 * (limits.bytes as u64 + limits.count as u64 * CALL_COST_BYTES);
        Ok(OverloadRun {
            bug,
            log_core,
            began: Duration::from_micros(disk.now()),
            disk,
            memory: MemoryBudgetChecker::new(budget, request_bytes),
            queued_cost_max: cores as u64 * core_cost + (FLOOD_CONNECTIONS * request_bytes) as u64,
            cores: (0..cores).map(|_| WriteBacklog::new(limits)).collect(),
            connections: flows.enumerate().map(connection).collect(),
            weights: [pick(&[1, 2]) as u32, pick(&[1, 3]) as u32, 1],
            value_bytes,
            served_cost: [0; 3],
            in_flight: BTreeMap::new(),
            last_token: 0,
            stats: OverloadStats::default(),
        })
    }

    fn now(&self) -> Duration {
        Duration::from_micros(self.disk.now())
    }

    fn elapsed(&self) -> Duration {
        self.now() - self.began
    }

    fn finish(mut self) -> Result<OverloadStats, String> {
        while self.elapsed() < WATCHES_LAG {
            self.iterate()?;
        }
        let progress = self.check_progress();
        progress.and_then(|()| self.check_shares())?;
        self.log_core
            .handle(0, Request::WatchPressure(WatchPressure::Synced), self.now());
        while self.elapsed() < END || !self.in_flight.is_empty() {
            self.iterate()?;
        }
        Ok(self.stats)
    }

    /// The member stays busy for as long as it is overloaded.
    fn check_progress(&self) -> Result<(), String> {
        let busy = Duration::from_nanos(BYTE_NS * self.served_cost.iter().sum::<u64>());
        if busy < (WATCHES_LAG - SETTLED) / 2 {
            return Err(format!("liveness: the overloaded member worked for only {busy:?}"));
        }
        Ok(())
    }

    fn check_shares(&self) -> Result<(), String> {
        let share = |flow: usize| self.served_cost[flow] as f64 / f64::from(self.weights[flow]);
        if !(0.8..1.25).contains(&(share(FLOOD) / share(SINGLE))) {
            return Err(format!(
                "fairness: weights {:?} were served {:?}",
                self.weights, self.served_cost
            ));
        }
        Ok(())
    }

    /// One loop iteration of the serve cores and of the log core.
    fn iterate(&mut self) -> Result<(), String> {
        // The epoch guards of concurrent simulations must not decide when this one frees its old views.
        self.log_core.state().index().wait_for_guards();
        let _guard = crossbeam_epoch::pin();
        let now = self.now();
        for number in 0..self.connections.len() {
            let value_bytes = self.value_bytes[self.connections[number].flow];
            for _ in 0..READ_WRITES.max(READ_BYTES / value_bytes) {
                if self.elapsed() < END && self.connections[number].due_at.is_some_and(|at| at <= now) {
                    self.send(number)?;
                }
            }
            self.check_memory()?;
        }
        let is_busy = self
            .log_core
            .iterate(&mut self.disk, now)
            .map_err(|error| error.to_string())?;
        let replies: Vec<_> = self.log_core.take_replies().collect();
        let cost: u64 = replies
            .into_iter()
            .map(|(_, reply)| self.replied(reply))
            .sum::<Result<_, _>>()?;
        for core in self.cores.iter_mut().filter(|_| self.bug != OverloadBug::NeverResumed) {
            core.resume(now, |number| self.connections[number].due_at = Some(now));
        }
        if let Some((token, _)) = self
            .in_flight
            .first_key_value()
            .filter(|(_, write)| now > write.since + REPLY_TIME_MAX)
        {
            return Err(format!("liveness: write {token} has no reply"));
        }
        self.advance_clock(is_busy, cost)
    }

    fn check_memory(&mut self) -> Result<(), String> {
        let (_, queued) = self.log_core.queued_writes();
        if queued > self.queued_cost_max {
            return Err(format!(
                "memory: queued writes took {queued} bytes, the limit is {}",
                self.queued_cost_max
            ));
        }
        self.memory.check_serving(&self.log_core, 1)
    }

    fn advance_clock(&mut self, is_busy: bool, applied_cost: u64) -> Result<(), String> {
        self.disk.set_now(self.disk.now() + 1 + applied_cost * BYTE_NS / 1000);
        let mut completions = Vec::new();
        self.disk.poll(&mut completions);
        if completions.is_empty() && !is_busy {
            let sends = self.connections.iter().filter_map(|connection| connection.due_at);
            let wake_at = sends
                .filter(|_| self.elapsed() < END)
                .fold(self.log_core.deadline(), Duration::min);
            let wake_at = (wake_at.as_micros() as u64).min(self.disk.next_due().unwrap_or(u64::MAX));
            self.disk.set_now(wake_at.max(self.disk.now()));
        }
        let mut results = completions
            .into_iter()
            .map(|completion| self.log_core.completed(completion));
        results.try_for_each(|result| result.map_err(|error| error.to_string()))
    }

    /// Does what a serve core does with a write from this connection.
    fn send(&mut self, number: usize) -> Result<(), String> {
        let now = self.now();
        let Connection { flow: index, core, .. } = self.connections[number];
        let flow = match self.bug {
            OverloadBug::OneFlow => Flow::default(),
            OverloadBug::FlowPerConnection => Flow {
                id: number as u64,
                // The light flow keeps its share, so that the shares of the others reveal the bug.
                weight: if index == LIGHT {
                    FLOOD_CONNECTIONS as u32
                } else {
                    self.weights[index]
                },
            },
            _ => Flow {
                id: index as u64,
                weight: self.weights[index],
            },
        };
        self.last_token += 1;
        let token = self.last_token;
        let put = Some(PutRequest {
            key: format!("/flow{index}/{}", token % 100).into(),
            value: vec![token as u8; self.value_bytes[index]].into(),
            ..Default::default()
        });
        let payload = InternalRaftRequest {
            put,
            ..Default::default()
        }
        .encode_to_vec();
        let bytes = payload.len();
        let verdict = match self.bug {
            OverloadBug::BackpressureIgnored => Backpressure::Accept,
            _ => self.cores[core].check(flow, bytes, number, false, now),
        };
        if index == LIGHT && verdict != Backpressure::Accept && self.elapsed() < WATCHES_LAG {
            return Err(format!("fairness: the light flow got {verdict:?}"));
        }
        let is_paused = verdict == Backpressure::Pause;
        let is_waiting = index == LIGHT || verdict == Backpressure::Refuse;
        self.stats.pauses += u64::from(is_paused);
        self.connections[number].due_at = (!is_paused).then(|| now + LIGHT_INTERVAL * u32::from(is_waiting));
        if verdict != Backpressure::Refuse {
            self.cores[core].add(BacklogShare::queued(flow, bytes), now);
            self.in_flight.insert(
                token,
                InFlightWrite {
                    connection: number,
                    flow,
                    bytes,
                    since: now,
                },
            );
            let deadline = Some(now + REPLY_TIME_MAX * 9 / 10);
            let write = Request::Propose {
                token,
                id: token,
                payload: payload.into(),
                delta: None,
                cost: WriteCost::storing(bytes),
                deadline,
                flow: Some(flow),
                based_on: None,
            };
            self.log_core.handle(core, write, now);
        }
        Ok(())
    }

    /// Returns the cost of the write if it was applied.
    fn replied(&mut self, reply: Reply) -> Result<u64, String> {
        let Some(token) = reply.token() else { return Ok(0) };
        let write = self
            .in_flight
            .remove(&token)
            .ok_or_else(|| format!("a second reply to write {token}"))?;
        let (now, Connection { flow: index, core, .. }) = (self.now(), &self.connections[write.connection]);
        self.cores[*core].remove(BacklogShare::queued(write.flow, write.bytes), write.since, now);
        let is_measured = (SETTLED..WATCHES_LAG).contains(&self.elapsed());
        let latency = now - write.since;
        let Reply::Applied { wait, .. } = reply else {
            return if matches!(
                reply,
                Reply::Dropped {
                    reason: RequestDropReason::NoSpace,
                    ..
                }
            ) {
                Err(format!(
                    "write {token} was refused for space, although the member has no limit"
                ))
            } else if *index == LIGHT {
                Err(format!("fairness: the light flow got {reply:?}"))
            } else {
                Ok(0)
            };
        };
        if *index == LIGHT && is_measured && latency > LIGHT_LATENCY_MAX {
            return Err(format!(
                "fairness: a write of the light flow took {latency:?}, after {wait:?}"
            ));
        }
        let cost = CALL_COST_BYTES + write.bytes as u64;
        self.served_cost[*index] += cost * u64::from(is_measured);
        self.stats.applied += 1;
        self.stats.waits[wait.reason as usize] += u64::from(!wait.time.is_zero());
        Ok(cost)
    }
}
