//! A group of connections that share a workload, a schedule and counters. The measured load is one group, and each
//! background load is another.

use super::connection::{CallResult, Connection};
use super::ready::EpollPoller;
use super::series;
use super::template::{Call, RequestTemplate};
use super::workload::{CallCountingMode, FreeCallSlot, Workload};
use hdrhistogram::Histogram;
use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::ops::AddAssign;
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

/// The configuration of a connection group.
pub struct ConnectionGroupConfig {
    pub name: &'static str,
    pub workload: Box<dyn Workload>,
    pub connections: usize,
    /// The maximum number of calls in flight per connection.
    pub streams: usize,
    /// Calls due per second; closed loop if None.
    pub rate: Option<f64>,
    /// The number of calls after which the connection group stops.
    pub total: Option<u64>,
    /// Whether "too many requests" errors are counted separately instead of as failures. The workload is not notified.
    pub tolerates_refusals: bool,
    /// The timeout of a call, from when it was due; open loop only. Timeouts are counted separately, and the workload
    /// is not notified.
    pub deadline: Option<Duration>,
}

/// A connection group's call counters, over the whole benchmark run.
#[derive(Clone, Copy, Default)]
pub struct GroupCallCounters {
    pub started: u64,
    pub ok: u64,
    pub failed: u64,
    /// The number of tolerated "too many requests" errors.
    pub refused: u64,
    /// Calls that timed out in flight; `skipped` ones were never sent.
    pub timed_out: u64,
    pub skipped: u64,
    /// Completed operations; one operation may consist of several calls.
    pub measured: u64,
    pub bytes: u64,
    /// The expected increase of the store's revision; `changes` is the number of key changes.
    pub expected: u64,
    pub changes: u64,
}

impl AddAssign for GroupCallCounters {
    fn add_assign(&mut self, other: GroupCallCounters) {
        self.started += other.started;
        self.ok += other.ok;
        self.failed += other.failed;
        self.refused += other.refused;
        self.timed_out += other.timed_out;
        self.skipped += other.skipped;
        self.measured += other.measured;
        self.bytes += other.bytes;
        self.expected += other.expected;
        self.changes += other.changes;
    }
}

pub struct ConnectionGroup {
    pub name: &'static str,
    pub connections: Vec<Connection>,
    /// The maximum number of calls in flight per connection.
    streams: usize,
    pub state: WorkloadState,
    /// Connections that may have free call slots or unsent output.
    touched: Vec<usize>,
    schedule: CallSchedule,
    message_bytes_max: usize,
    random: u64,
    total: u64,
    /// New calls started by the workload, excluding calls that continue an operation.
    begun: u64,
    /// The workload has no more calls, and none is in flight.
    pub exhausted: bool,
}

/// A connection group's workload and its results.
pub struct WorkloadState {
    pub workload: Box<dyn Workload>,
    templates: Vec<RequestTemplate>,
    /// Calls that continue an operation and are waiting to start, with their call slots.
    pending: VecDeque<(usize, Call)>,
    tolerates_refusals: bool,
    pub counts: GroupCallCounters,
    pub latency_ns: Histogram<u64>,
    /// The highest revision seen in a response.
    pub newest: i64,
}

/// Tracks when a connection group's calls are due and when they time out.
struct CallSchedule {
    /// The time between calls when they are sent at a fixed rate (open loop).
    interval: Option<Duration>,
    due: Instant,
    /// No calls are due after this time.
    end: Option<Instant>,
    /// The connection to try first for the next call, in round-robin order.
    turn: usize,
    /// The call timeout. `awaited` lists the started calls in order, as (deadline, connection, call slot, stream ID).
    deadline: Option<Duration>,
    awaited: VecDeque<(Instant, usize, usize, u32)>,
    /// No call can start until a socket event or a timeout occurs.
    blocked: bool,
}

impl WorkloadState {
    /// Records a completed call. Returns the latency of the operation that it completes, if any.
    #[inline]
    fn ended(&mut self, slot: usize, call: &CallResult) -> Option<Duration> {
        if !call.ok {
            let refused = call.refused && self.tolerates_refusals;
            self.counts.refused += u64::from(refused);
            self.counts.failed += u64::from(!refused);
            return None;
        }
        self.counts.ok += 1;
        self.counts.bytes += call.bytes;
        self.newest = self.newest.max(call.reply.revision);
        let template = &self.templates[call.call.template];
        if template.has_changed(&call.reply) {
            self.counts.expected += template.revisions;
            self.counts.changes += template.changes;
        }
        let counts = self.workload.done(slot, &call.call, &call.reply);
        self.collect_follow_ups();
        let began = match counts {
            CallCountingMode::Step => return None,
            CallCountingMode::Call => call.began,
            CallCountingMode::Since(began) => began,
        };
        self.counts.measured += 1;
        Some(call.ended.saturating_duration_since(began))
    }

    /// Collects the workload's follow-up calls: the next steps of multi-call operations that have begun.
    #[inline]
    fn collect_follow_ups(&mut self) {
        while let Some(next) = self.workload.next_follow_up() {
            self.pending.push_back(next);
        }
    }
}

impl ConnectionGroup {
    pub fn open(part: ConnectionGroupConfig, address: SocketAddr, seed: u64) -> io::Result<Self> {
        let templates = part.workload.templates().to_vec();
        let connections = (0..part.connections)
            .map(|_| Connection::open(address, templates.len(), part.streams))
            .collect::<io::Result<Vec<_>>>()?;
        Ok(Self {
            name: part.name,
            touched: (0..connections.len()).collect(),
            connections,
            streams: part.streams,
            message_bytes_max: templates.iter().map(RequestTemplate::length).max().unwrap_or_default(),
            state: WorkloadState {
                workload: part.workload,
                templates,
                pending: VecDeque::new(),
                tolerates_refusals: part.tolerates_refusals,
                counts: GroupCallCounters::default(),
                latency_ns: series::histogram()?,
                newest: 0,
            },
            schedule: CallSchedule {
                interval: part.rate.map(|rate| Duration::from_secs_f64(1.0 / rate)),
                due: Instant::now(),
                end: None,
                turn: 0,
                deadline: part.deadline,
                awaited: VecDeque::new(),
                blocked: false,
            },
            random: seed,
            total: part.total.unwrap_or(u64::MAX),
            begun: 0,
            exhausted: false,
        })
    }

    pub fn in_flight(&self) -> u64 {
        let counts = &self.state.counts;
        counts.started - counts.ok - counts.failed - counts.refused - counts.timed_out
    }

    /// Whether the group starts calls at a fixed rate (open loop).
    pub fn is_open_loop(&self) -> bool {
        self.schedule.interval.is_some()
    }

    /// Stops new calls, except fixed-rate (open-loop) calls that are already due.
    pub fn end(&mut self, now: Instant) {
        self.schedule.end = Some(now);
    }

    /// Whether the connection group was stopped and all of its calls have completed.
    pub fn has_ended(&self) -> bool {
        let Some(end) = self.schedule.end else { return false };
        let may_start = self.is_call_due(end) && !self.schedule.blocked;
        let has_more = self.is_open_loop() && (may_start || !self.state.pending.is_empty());
        self.in_flight() == 0 && !has_more
    }

    /// Whether a fixed-rate (open-loop) schedule has a due call that has not been sent.
    fn is_call_due(&self, now: Instant) -> bool {
        self.begun < self.total && self.schedule.due <= self.schedule.end.map_or(now, |end| end.min(now))
    }

    /// Drops all overdue calls, and records their latency as if they had completed now.
    pub fn drop_overdue(&mut self, now: Instant) {
        while self.is_open_loop() && self.is_call_due(now) {
            let waited = now.saturating_duration_since(self.schedule.due);
            self.state.latency_ns.saturating_record(waited.as_nanos() as u64);
            self.schedule.due += self.schedule.interval.unwrap_or_default();
        }
    }

    /// Starts the call schedule after the workload's setup. At a fixed rate, the first call is due after one interval.
    pub fn begin(&mut self, now: Instant) {
        self.schedule.due = now + self.schedule.interval.unwrap_or_default();
        self.touched = (0..self.connections.len()).collect();
    }

    /// When the next call or timeout is due; `None` if only a socket event can create work.
    pub fn next_due(&self) -> Option<Instant> {
        let due = (self.schedule.interval.is_some() && !self.schedule.blocked).then_some(self.schedule.due);
        let late = self.schedule.awaited.front().map(|(at, ..)| *at);
        due.into_iter().chain(late).min()
    }

    /// Cancels the calls that have timed out.
    pub fn expire(&mut self, now: Instant) {
        while let Some(&(at, which, slot, stream)) = self.schedule.awaited.front()
            && at <= now
        {
            self.schedule.awaited.pop_front();
            if self.connections[which].time_out(slot, stream) {
                self.state.counts.timed_out += 1;
                self.touch(which);
            }
        }
    }

    /// Records that a connection had a socket event or has a free call slot.
    pub fn touch(&mut self, which: usize) {
        self.schedule.blocked = false;
        self.touched.push(which);
    }

    /// Sends queued output. `full` records, by epoll token, whether a socket is polled for writability; the tokens of
    /// this connection group begin at `first`.
    pub fn flush(&mut self, first: usize, full: &mut [bool], ready: &EpollPoller) -> io::Result<()> {
        self.touched.sort_unstable();
        self.touched.dedup();
        for which in self.touched.drain(..) {
            let wire = &mut self.connections[which].wire;
            wire.flush()?;
            if wire.has_output() != full[first + which] {
                full[first + which] = wire.has_output();
                ready.change(wire.socket().as_fd(), first + which, wire.has_output())?;
            }
        }
        Ok(())
    }

    /// Starts all calls that can start now. `began` is whether the workload's setup is complete; `newest` is the
    /// store's latest revision.
    pub fn start_calls(&mut self, began: bool, newest: i64, now: Instant) {
        let is_over = self.schedule.end.is_some() && !self.is_open_loop();
        if is_over || !began && self.state.workload.is_prepared() {
            return;
        }
        self.start_pending(now);
        if self.schedule.interval.is_some() && began {
            self.start_due(newest, now);
        } else {
            self.start_free(newest, now);
        }
        self.start_pending(now);
        self.exhausted &= self.in_flight() == 0 && self.state.pending.is_empty();
    }

    /// Closed loop: starts new requests on the connections listed in `self.touched`, up to their concurrency.
    fn start_free(&mut self, newest: i64, now: Instant) {
        self.exhausted = false;
        for at in 0..self.touched.len() {
            let which = self.touched[at];
            while let Some(slot) = self.connections[which].free_slot(self.message_bytes_max) {
                if !self.start_new(which, slot, newest, now) {
                    self.exhausted = true;
                    break;
                }
            }
        }
    }

    /// Open loop: starts due calls round-robin on connections with a free call slot. Other calls remain due.
    fn start_due(&mut self, newest: i64, now: Instant) {
        self.exhausted = self.begun == self.total;
        self.schedule.blocked = self.exhausted;
        while self.is_call_due(now) && !self.schedule.blocked {
            let (count, turn) = (self.connections.len(), self.schedule.turn);
            let started = (turn..turn + count).map(|which| which % count).find(|&which| {
                let slot = self.connections[which].free_slot(self.message_bytes_max);
                slot.is_some_and(|slot| self.start_new(which, slot, newest, self.schedule.due))
            });
            let Some(which) = started else {
                self.schedule.blocked = true;
                self.skip_due(now);
                break;
            };
            self.schedule.turn = (which + 1) % count;
            self.schedule.due += self.schedule.interval.unwrap_or_default();
            self.schedule.blocked = self.begun == self.total;
            self.touched.push(which);
        }
    }

    /// With a deadline, calls that become due while all streams are busy are skipped instead of queued.
    fn skip_due(&mut self, now: Instant) {
        while self.schedule.deadline.is_some() && self.is_call_due(now) {
            self.state.counts.skipped += 1;
            self.schedule.due += self.schedule.interval.unwrap_or_default();
        }
    }

    /// Starts a new call of the workload, if it has one.
    #[inline]
    fn start_new(&mut self, which: usize, slot: usize, newest: i64, due: Instant) -> bool {
        if self.begun == self.total {
            return false;
        }
        let turn = FreeCallSlot {
            slot: which * self.streams + slot,
            random: self.next_random(),
            due,
            newest,
        };
        let Some(call) = self.state.workload.next(turn) else {
            return false;
        };
        self.state.collect_follow_ups();
        self.begun += 1;
        self.start(which, slot, call, due);
        true
    }

    /// Starts the calls that continue a multi-call operation, if their streams can send now.
    fn start_pending(&mut self, now: Instant) {
        for _ in 0..self.state.pending.len() {
            let Some((slot, call)) = self.state.pending.pop_front() else {
                return;
            };
            let (which, local_slot) = (slot / self.streams, slot % self.streams);
            if self.connections[which].can_start(local_slot, self.message_bytes_max) {
                self.start(which, local_slot, call, now);
                self.touched.push(which);
            } else {
                self.state.pending.push_back((slot, call));
            }
        }
    }

    #[inline]
    fn start(&mut self, which: usize, slot: usize, call: Call, began: Instant) {
        self.state.counts.started += 1;
        let stream =
            self.connections[which].start(slot, &self.state.templates[call.template], call, self.random, began);
        if let Some(deadline) = self.schedule.deadline {
            self.schedule.awaited.push_back((began + deadline, which, slot, stream));
        }
    }

    /// The next pseudo-random number (splitmix64).
    #[inline]
    fn next_random(&mut self) -> u64 {
        self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.random;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// Reads once from a connection. `latency` is called for each completed operation; if `None`, no latency is
    /// recorded.
    pub fn receive(&mut self, which: usize, mut latency: Option<impl FnMut(u64)>) -> io::Result<()> {
        let (state, first_slot) = (&mut self.state, which * self.streams);
        self.connections[which].receive(&mut |call: CallResult| {
            let took = state.ended(first_slot + call.slot, &call);
            if let (Some(took), Some(latency)) = (took, &mut latency) {
                let latency_ns = took.as_nanos() as u64;
                state.latency_ns.saturating_record(latency_ns);
                latency(latency_ns);
            }
        })
    }
}
