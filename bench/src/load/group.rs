//! The connections that share the workload, with their schedule and counters.

use super::options::Options;
use super::template::{Call, RequestTemplate, Values};
use super::watchers::{CallTag, Pool};
use super::workload::{CallCountingMode, FreeCallSlot, Workload};
use crate::client::{ClientSettings, ScannedResponse};
use crate::usage::histogram;
use hdrhistogram::Histogram;
use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::time::{Duration, Instant};

const FAILURES_PRINTED_MAX: u64 = 3;

/// A connection group's call counters, over the whole benchmark run.
#[derive(Clone, Copy, Default)]
pub struct GroupCallCounters {
    pub started: u64,
    pub ok: u64,
    pub failed: u64,
    /// Completed operations; one operation may consist of several calls.
    pub measured: u64,
    /// The expected increase of the store's revision.
    pub expected: u64,
}

/// Holds one in-flight call.
#[derive(Clone, Copy, Default)]
struct CallSlot {
    call: Call,
    /// When the latency of the call began; `None` while the slot is free.
    began: Option<Instant>,
}

pub struct ConnectionGroup {
    pub workload: Box<dyn Workload>,
    /// The maximum number of calls in flight per connection.
    streams: usize,
    /// The positions of its connections in the pool.
    pub clients: Range<usize>,
    templates: Vec<RequestTemplate>,
    values: Values,
    /// `streams` for each connection.
    slots: Vec<CallSlot>,
    /// The free slots of each connection.
    free: Vec<Vec<usize>>,
    /// Calls that continue an operation and are waiting to start, with their call slots.
    pending: VecDeque<(usize, Call)>,
    pub counts: GroupCallCounters,
    pub latency_ns: Histogram<u64>,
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

/// Tracks when a connection group's calls are due.
struct CallSchedule {
    /// The time between calls when they are sent at a fixed rate (open loop).
    interval: Option<Duration>,
    due: Instant,
    /// No calls are due after this time.
    end: Option<Instant>,
    /// The connection to try first for the next call, in round-robin order.
    turn: usize,
    /// No call can start until a socket event occurs.
    blocked: bool,
}

impl ConnectionGroup {
    pub fn open(workload: Box<dyn Workload>, options: &Options, pool: &mut Pool) -> io::Result<Self> {
        let templates = workload.templates().to_vec();
        for _ in 0..options.connections {
            pool.add(options.address, ClientSettings::CALLS)?.reports_errors = true;
        }
        let slots_of = |which| (which * options.streams..(which + 1) * options.streams).rev().collect();
        Ok(Self {
            clients: pool.clients.len() - options.connections..pool.clients.len(),
            message_bytes_max: templates.iter().map(RequestTemplate::length).max().unwrap_or_default(),
            templates,
            values: Values::default(),
            slots: vec![CallSlot::default(); options.connections * options.streams],
            free: (0..options.connections).map(slots_of).collect(),
            pending: VecDeque::new(),
            counts: GroupCallCounters::default(),
            latency_ns: histogram(),
            touched: (0..options.connections).collect(),
            schedule: CallSchedule {
                interval: options.rate.map(|rate| Duration::from_secs_f64(1.0 / rate)),
                due: Instant::now(),
                end: None,
                turn: 0,
                blocked: false,
            },
            random: options.seed,
            total: options.total.unwrap_or(u64::MAX),
            begun: 0,
            exhausted: false,
            streams: options.streams,
            workload,
        })
    }

    pub fn in_flight(&self) -> u64 {
        let counts = &self.counts;
        counts.started - counts.ok - counts.failed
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
        let has_more = self.is_open_loop() && (may_start || !self.pending.is_empty());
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
            self.latency_ns.saturating_record(waited.as_nanos() as u64);
            self.schedule.due += self.schedule.interval.unwrap_or_default();
        }
    }

    /// Starts the call schedule after the workload's setup. At a fixed rate, the first call is due after one interval.
    pub fn begin(&mut self, now: Instant) {
        self.schedule.due = now + self.schedule.interval.unwrap_or_default();
        self.touched = (0..self.clients.len()).collect();
    }

    /// When the next call is due; `None` if only a socket event can create work.
    pub fn next_due(&self) -> Option<Instant> {
        (self.schedule.interval.is_some() && !self.schedule.blocked).then_some(self.schedule.due)
    }

    /// Records that a connection had a socket event or has a free call slot.
    pub fn touch(&mut self, which: usize) {
        self.schedule.blocked = false;
        self.touched.push(which);
    }

    /// Sends queued output.
    pub fn flush(&mut self, pool: &mut Pool) -> io::Result<()> {
        self.touched.sort_unstable();
        self.touched.dedup();
        (self.touched.drain(..)).try_for_each(|which| pool.flush(self.clients.start + which))
    }

    /// A connection's slot for the next call, if the stream limit and the send windows allow one now.
    #[inline]
    fn free_slot(&self, pool: &Pool, which: usize) -> Option<usize> {
        let in_flight = self.streams - self.free[which].len();
        let can_send = pool.clients[self.clients.start + which].can_send(in_flight, self.message_bytes_max);
        self.free[which].last().copied().filter(|_| can_send)
    }

    /// Starts all calls that can start now. `began` is whether the workload's setup is complete.
    pub fn start_calls(&mut self, pool: &mut Pool, began: bool, now: Instant) {
        let is_over = self.schedule.end.is_some() && !self.is_open_loop();
        if is_over || !began && self.workload.is_prepared() {
            return;
        }
        self.start_pending(pool, now);
        if self.schedule.interval.is_some() && began {
            self.start_due(pool, now);
        } else {
            self.start_free(pool, now);
        }
        self.start_pending(pool, now);
        self.exhausted &= self.in_flight() == 0 && self.pending.is_empty();
    }

    /// Closed loop: starts new requests on the connections listed in `self.touched`, up to their concurrency.
    fn start_free(&mut self, pool: &mut Pool, now: Instant) {
        self.exhausted = false;
        for at in 0..self.touched.len() {
            let which = self.touched[at];
            while let Some(slot) = self.free_slot(pool, which) {
                if !self.start_new(pool, which, slot, now) {
                    self.exhausted = true;
                    break;
                }
            }
        }
    }

    /// Open loop: starts due calls round-robin on connections with a free call slot. Other calls remain due.
    fn start_due(&mut self, pool: &mut Pool, now: Instant) {
        self.exhausted = self.begun == self.total;
        self.schedule.blocked = self.exhausted;
        while self.is_call_due(now) && !self.schedule.blocked {
            let (count, turn) = (self.clients.len(), self.schedule.turn);
            let started = (turn..turn + count).map(|which| which % count).find(|&which| {
                let slot = self.free_slot(pool, which);
                slot.is_some_and(|slot| self.start_new(pool, which, slot, self.schedule.due))
            });
            let Some(which) = started else {
                self.schedule.blocked = true;
                break;
            };
            self.schedule.turn = (which + 1) % count;
            self.schedule.due += self.schedule.interval.unwrap_or_default();
            self.schedule.blocked = self.begun == self.total;
            self.touched.push(which);
        }
    }

    /// Starts a new call of the workload, if it has one.
    #[inline]
    fn start_new(&mut self, pool: &mut Pool, which: usize, slot: usize, due: Instant) -> bool {
        if self.begun == self.total {
            return false;
        }
        let turn = FreeCallSlot {
            slot,
            random: self.next_random(),
            due,
        };
        let Some(call) = self.workload.next(turn) else {
            return false;
        };
        self.begun += 1;
        self.start(pool, which, slot, call, due);
        true
    }

    /// Starts the calls that continue a multi-call operation, if their streams can send now.
    fn start_pending(&mut self, pool: &mut Pool, now: Instant) {
        for _ in 0..self.pending.len() {
            let Some((slot, call)) = self.pending.pop_front() else {
                return;
            };
            let which = slot / self.streams;
            if self.free_slot(pool, which).is_some() {
                self.start(pool, which, slot, call, now);
                self.touched.push(which);
            } else {
                self.pending.push_back((slot, call));
            }
        }
    }

    #[inline]
    fn start(&mut self, pool: &mut Pool, which: usize, slot: usize, call: Call, began: Instant) {
        // Almost always the most recently freed slot.
        let position = self.free[which].iter().rposition(|free| *free == slot);
        self.free[which].remove(position.expect("the slot is free"));
        let client = &mut pool.clients[self.clients.start + which];
        let template = &self.templates[call.template];
        let state = &mut self.slots[slot];
        state.call = call;
        state.began = Some(began);
        self.values.stamp = self.random;
        client.call(template.method, CallTag::Call(slot), |out| {
            template.write(out, &call, &mut self.values)
        });
        self.counts.started += 1;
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

    /// Handles the response in a slot. Returns when the operation that it completes began, if any.
    #[inline]
    pub fn receive(&mut self, slot: usize, response: &ScannedResponse) -> Option<Instant> {
        let state = &mut self.slots[slot];
        let template = &self.templates[state.call.template];
        let began = state.began.take()?;
        self.free[slot / self.streams].push(slot);
        let Some(changes) = template.changes(response) else {
            if let Some(error) = &response.error
                && self.counts.failed < FAILURES_PRINTED_MAX
            {
                eprintln!("ringd-bench: a call failed: {error}");
            }
            self.counts.failed += 1;
            return None;
        };
        self.counts.ok += 1;
        self.counts.expected += changes;
        let began = match self.workload.done(slot, &state.call, response) {
            CallCountingMode::Step => None,
            CallCountingMode::Call => Some(began),
            CallCountingMode::Since(began) => Some(began),
        };
        self.pending.extend(self.workload.next_follow_up());
        self.counts.measured += u64::from(began.is_some());
        began
    }
}
