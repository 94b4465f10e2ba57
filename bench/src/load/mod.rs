//! The load generator: many connections on one thread, with calls supplied by a workload.
//!
//! In a closed loop, each completed call is followed by the next on the same connection, and latency counts from when a
//! call is sent. In an open loop, calls are due at a fixed rate, and latency counts from when a call was due, so a
//! stalled server is charged for every call that had to wait (no coordinated omission). Calls that are overdue when the
//! measurement ends are still sent, for at most the length of the measurement.
//!
//! A closed-loop measurement begins and ends at a call's completion, so that the rate is accurate with few long calls.

mod group;
mod options;
mod scenario;
mod template;
mod watchers;
mod workload;

use crate::client::{ConnectionPool, ScannedResponse, requests, stall_error};
use crate::flags::CommandError;
use crate::process::resident_bytes;
use crate::usage::CpuSample;
use group::{ConnectionGroup, GroupCallCounters};
use options::Options;
use serde_json::json;
use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};
use template::{Call, KEYS_END, RequestTemplate, Values, key_of};
use watchers::{CallTag, Pool, STALL_TIMEOUT, Watchers};
use workload::Workload;

/// The call and CPU counters at one instant.
#[derive(Clone, Copy)]
struct Sample {
    cpu: CpuSample,
    counts: GroupCallCounters,
}

struct LoadRun<'a> {
    options: &'a Options,
    group: ConnectionGroup,
    watchers: Watchers,
    pool: Pool,
    began: Option<Instant>,
    /// When the measurement ended.
    ended: Option<Instant>,
}

pub fn main(scenario: &str, arguments: &[String]) -> Result<(), CommandError> {
    let options = Options::read(scenario, arguments)?;
    Ok(run(&options, scenario::workload(scenario, &options)?)?)
}

/// Runs the load and prints the results. Fails after that if they are invalid.
fn run(options: &Options, workload: Box<dyn Workload>) -> io::Result<()> {
    let before = revision(options.address)?;
    let mut run = LoadRun::open(options, workload)?;
    let (from, to) = run.drive()?;
    let increase = revision(options.address)? - before;
    let calls = to.counts.measured - from.counts.measured;
    let mut report = to.cpu.since(&from.cpu).report(calls, &run.group.latency_ns);
    report["rss_bytes"] = json!(options.process.map(resident_bytes).transpose()?.map(|(all, _)| all));
    println!("{report}");
    // The report covers the measured period, and these counters the whole run.
    let all = run.group.counts;
    let failure = if all.failed > 0 {
        format!("{} of {} calls failed", all.failed, all.ok + all.failed)
    } else if increase != all.expected as i64 {
        format!(
            "the revision increased by {increase}, but {} writes were acknowledged",
            all.expected
        )
    } else if calls == 0 {
        "no call completed".into()
    } else {
        return Ok(());
    };
    Err(io::Error::other(failure))
}

/// The store's revision, from the header of a get.
fn revision(address: SocketAddr) -> io::Result<i64> {
    let count = RequestTemplate::count();
    let request = |out: &mut Vec<u8>| count.write(out, &Call::default(), &mut Values::default());
    let response = ConnectionPool::connect(&[address], 1)?.call(count.method, (), request)?;
    if response.refused {
        return Err(io::Error::other("failed to read the store's revision"));
    }
    Ok(response.revision)
}

/// How long to delay the start or end of the measurement while waiting for a call to complete.
fn grace(may_sample: bool) -> Duration {
    if may_sample { Duration::ZERO } else { STALL_TIMEOUT }
}

impl<'a> LoadRun<'a> {
    fn open(options: &'a Options, workload: Box<dyn Workload>) -> io::Result<LoadRun<'a>> {
        let mut pool = Pool::new(1, STALL_TIMEOUT)?;
        let group = ConnectionGroup::open(workload, options, &mut pool)?;
        let watch = |out: &mut Vec<u8>| requests::watch_range(out, &key_of(0), KEYS_END, 0, true, options.prev_kv);
        let watchers = Watchers::open(&mut pool, options.address, options.watchers, watch)?;
        Ok(LoadRun {
            options,
            group,
            watchers,
            pool,
            began: None,
            ended: None,
        })
    }

    /// Runs the load, then drains the calls in flight. Returns the samples at the start and end of the measurement.
    fn drive(&mut self) -> io::Result<(Sample, Sample)> {
        let mut from = None;
        let mut to = None;
        let mut last_activity = Instant::now();
        let mut measured = 0;
        loop {
            let now = Instant::now();
            let may_sample = self.group.is_open_loop() || self.group.counts.measured > measured;
            measured = self.group.counts.measured;
            if self.began.is_none() && self.group.workload.is_prepared() {
                self.began = Some(now);
                self.group.begin(now);
            }
            if from.is_none() && self.has_warmed_up(now, may_sample) {
                self.group.latency_ns.reset();
                from = Some(self.sample(now)?);
            }
            if let (Some(from), None) = (&from, &to)
                && self.is_measured(from, now, may_sample)
            {
                to = Some(self.sample(now)?);
                self.ended = Some(now);
                self.group.end(now);
            }
            if let (Some(from), Some(to)) = (from, to) {
                if self.group.has_ended() && self.watchers.received_all(self.group.counts.expected)? {
                    return Ok((from, to));
                }
                if now - to.cpu.at > to.cpu.at - from.cpu.at {
                    self.group.drop_overdue(now);
                }
            }
            let in_flight = self.group.in_flight();
            self.group.start_calls(&mut self.pool, self.began.is_some(), now);
            self.group.flush(&mut self.pool)?;
            if self.ended.is_none() && self.group.exhausted && self.began.is_some() && self.options.total.is_none() {
                return Err(io::Error::other("the workload has no call to make"));
            }
            self.receive()?;
            // With no calls in flight, no response is expected, except for the watches' final events.
            let may_be_silent = in_flight == 0 && (self.options.watchers == 0 || self.ended.is_none());
            if !self.pool.events.is_empty() || may_be_silent {
                last_activity = Instant::now();
            } else if last_activity.elapsed() > STALL_TIMEOUT {
                return Err(stall_error(STALL_TIMEOUT));
            }
        }
    }

    /// Whether the warm-up is over. A closed loop waits up to `STALL_TIMEOUT` longer for a call to complete;
    /// `may_sample` is set when no such wait is needed.
    fn has_warmed_up(&self, now: Instant, may_sample: bool) -> bool {
        let Some(began) = self.began else { return false };
        self.options.total.is_some() || now - began >= self.options.measured() / 5 + grace(may_sample)
    }

    /// Whether the measurement is over. Unless `may_sample` is set, it waits up to `STALL_TIMEOUT` longer for a call to
    /// complete. It also waits if the server was stalled throughout.
    fn is_measured(&self, from: &Sample, now: Instant, may_sample: bool) -> bool {
        let ended = |counts: &GroupCallCounters| counts.measured + counts.failed;
        let may_sample = may_sample && ended(&self.group.counts) > ended(&from.counts);
        match self.options.total {
            None => now - from.cpu.at >= self.options.measured() + grace(may_sample),
            Some(_) => self.group.exhausted,
        }
    }

    /// Waits for socket events, and handles the responses.
    fn receive(&mut self) -> io::Result<()> {
        let timeout = self.wait();
        let is_recorded = self.ended.is_none() || self.group.is_open_loop();
        let mut handler = |tag, response: &mut ScannedResponse, now: Instant| {
            match tag {
                CallTag::Watch(watch) => self.watchers.receive(watch, response)?,
                CallTag::Call(slot) => {
                    if let Some(began) = self.group.receive(slot, response).filter(|_| is_recorded) {
                        self.group.latency_ns.saturating_record((now - began).as_nanos() as u64);
                    }
                }
            }
            Ok(())
        };
        self.pool.receive(timeout, &mut handler)?;
        for event in 0..self.pool.events.len() {
            let (client, _) = self.pool.events[event];
            if self.group.clients.contains(&client) {
                self.group.touch(client - self.group.clients.start);
            } else {
                // The watchers' window updates and acknowledgements.
                self.pool.flush(client)?;
            }
        }
        Ok(())
    }

    /// How long to wait for socket events.
    fn wait(&self) -> Duration {
        let longest = match (self.group.in_flight(), self.options.watchers, self.began) {
            (0, 0, _) | (0, _, None) => Duration::ZERO,
            _ => Duration::from_secs(1),
        };
        if self.ended.is_some() || self.began.is_none() {
            return longest;
        }
        let until = |due: Instant| {
            due.saturating_duration_since(Instant::now())
                .min(Duration::from_secs(1))
        };
        self.group.next_due().map_or(longest, until)
    }

    fn sample(&self, now: Instant) -> io::Result<Sample> {
        Ok(Sample {
            cpu: CpuSample::take(self.options.process, now)?,
            counts: self.group.counts,
        })
    }
}
