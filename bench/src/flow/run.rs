//! Sends a flow's calls on schedule, cancels them at their deadline, and counts their outcomes.

use super::options::{Calls, Options};
use super::resource::Resource;
use crate::client::{ConnectionPool, ScannedResponse};
use crate::process::cpu_time;
use crate::usage::{histogram, percentiles};
use hdrhistogram::Histogram;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::time::{Duration, Instant};

const POLL: Duration = Duration::from_millis(20);
/// Few, so that large responses on many connections do not hold up the schedule.
const READS_PER_TURN: usize = 4;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Completed,
    Refused,
    TimedOut,
    Failed,
    NotSent,
}

struct OpenCall {
    due: Instant,
    client: usize,
    stream: u32,
}

struct Flow<'a> {
    options: &'a Options,
    resource: Resource<'a>,
    /// `None` while the server cannot be reached.
    pool: Option<ConnectionPool<u64>>,
    /// By the calls' numbers, and so oldest first.
    open: BTreeMap<u64, OpenCall>,
    next_call: u64,
    next_client: usize,
    began: Instant,
    measured: Range<Instant>,
    deadline: Duration,
    /// Indexed by [`Outcome`].
    outcomes: [u64; 5],
    latency_ns: Histogram<u64>,
    get_latency_ns: Histogram<u64>,
    first_error: Option<String>,
}

fn connect(options: &Options) -> io::Result<ConnectionPool<u64>> {
    let mut pool = ConnectionPool::connect(&[options.address], options.connections)?;
    pool.reads_per_turn = READS_PER_TURN;
    for client in &mut pool.clients {
        client.reports_errors = true;
        client.set_timeout(Duration::from_secs_f64(options.deadline));
    }
    Ok(pool)
}

impl Flow<'_> {
    /// A flood at a fixed rate never catches up, so it counts what ends in the measured period. The other flows count
    /// what is due in it, and wait for that.
    fn awaits_calls(&self) -> bool {
        self.options.rate.is_none() || matches!(self.options.calls, Calls::Quiet | Calls::Create)
    }

    /// When the next call is due; `None` after the last.
    fn next_due(&self, now: Instant) -> Option<Instant> {
        let offset = |rate| Duration::from_secs_f64(self.next_call as f64 / rate);
        let due = self.options.rate.map_or(now, |rate| self.began + offset(rate));
        match self.options.calls {
            Calls::Create => (self.next_call < self.options.keys).then_some(due),
            _ => (due < self.measured.end).then_some(due),
        }
    }

    /// Sends the calls that are due, on the connections in turn. Returns how long the next one can wait.
    fn send(&mut self, now: Instant) -> Duration {
        let (count, mut is_full) = (self.options.connections, false);
        while let Some(due) = self.next_due(now) {
            if due > now {
                return due.saturating_duration_since(Instant::now()).min(POLL);
            }
            let mut turns = (0..count).map(|step| (self.next_client + step) % count);
            if !is_full
                && let Some(pool) = &mut self.pool
                && let Some(client) = turns.find(|at| pool.clients[*at].in_flight() < self.options.streams)
            {
                let stream = self.resource.send(&mut pool.clients[client], self.next_call);
                self.open.insert(self.next_call, OpenCall { due, client, stream });
                self.next_client = client + 1;
            } else if self.options.rate.is_some() {
                is_full = true;
                self.count(self.next_call, due, Outcome::NotSent, now);
            } else {
                break;
            }
            self.next_call += 1;
        }
        POLL
    }

    fn receive(&mut self, timeout: Duration) -> io::Result<()> {
        let Some(pool) = &mut self.pool else {
            std::thread::sleep(POLL);
            self.pool = connect(self.options).ok();
            return Ok(());
        };
        let (mut ended, mut wrong) = (Vec::new(), None);
        let polled = pool.poll(timeout, &mut |call, response: &mut ScannedResponse, now| {
            if response.refused {
                ended.push((call, Outcome::Refused, now));
            } else if let Some(error) = response.error.take() {
                self.first_error.get_or_insert(error);
                ended.push((call, Outcome::Failed, now));
            } else {
                match self.resource.receive(call, response) {
                    Ok(()) => ended.push((call, Outcome::Completed, now)),
                    Err(error) => wrong = Some(error),
                }
            }
            Ok(())
        });
        for (call, outcome, now) in ended {
            self.end(call, outcome, now);
        }
        if let Err(error) = polled {
            self.first_error.get_or_insert(error.to_string());
            self.pool = None;
            while let Some((&call, _)) = self.open.first_key_value() {
                self.end(call, Outcome::Failed, Instant::now());
            }
        }
        wrong.map_or(Ok(()), Err)
    }

    fn expire(&mut self, now: Instant) {
        while let Some((&call, open)) = self.open.first_key_value()
            && open.due + self.deadline <= now
        {
            self.end(call, Outcome::TimedOut, now);
        }
    }

    /// Ends a call, unless it has ended before, and resets its stream if that is still open.
    fn end(&mut self, call: u64, outcome: Outcome, now: Instant) {
        if let Some(open) = self.open.remove(&call) {
            if let Some(pool) = &mut self.pool {
                pool.clients[open.client].cancel(open.stream);
            }
            self.count(call, open.due, outcome, now);
        }
    }

    fn count(&mut self, call: u64, due: Instant, outcome: Outcome, now: Instant) {
        let moment = if self.awaits_calls() { due } else { now };
        if self.options.calls == Calls::Create || self.measured.contains(&moment) {
            self.outcomes[outcome as usize] += 1;
            let latency = match outcome {
                Outcome::Completed => now - due,
                _ => self.deadline,
            };
            let histogram = match self.resource.is_get(call) {
                true => &mut self.get_latency_ns,
                false => &mut self.latency_ns,
            };
            histogram.saturating_record(latency.as_nanos() as u64);
        }
    }

    fn is_over(&self, now: Instant) -> bool {
        match self.awaits_calls() {
            true => self.open.is_empty() && (self.next_due(now).is_none() || self.has_lost_creations()),
            false => now >= self.measured.end,
        }
    }

    fn has_lost_creations(&self) -> bool {
        self.options.calls == Calls::Create && self.pool.is_none()
    }

    fn report(&self, client_cpu: Duration) -> Value {
        let seconds = match self.options.rate {
            Some(_) => self.options.seconds,
            None => self.measured.start.elapsed().as_secs_f64(),
        };
        let [completed, refused, timed_out, failed, not_sent] = self.outcomes;
        let all: u64 = self.outcomes.iter().sum();
        let share = |part: u64| part as f64 / all.max(1) as f64;
        let mut report = percentiles(&self.latency_ns);
        report["calls"] = json!(all);
        report["seconds"] = json!(seconds);
        report["rate"] = json!(completed as f64 / seconds);
        report["errors"] = json!(all - completed);
        report["refused_share"] = json!(share(refused));
        report["failed_share"] = json!(share(timed_out + failed));
        report["not_sent_share"] = json!(share(not_sent));
        report["first_error"] = json!(self.first_error);
        report["client_busy"] = json!(client_cpu.as_secs_f64() / self.began.elapsed().as_secs_f64());
        if self.options.calls == Calls::Quiet {
            report["gets"] = percentiles(&self.get_latency_ns);
        }
        report
    }
}

pub fn run(options: &Options) -> io::Result<Value> {
    let (resource, pool) = (Resource::open(options)?, connect(options)?);
    println!("ready");
    let (cpu_before, began) = (cpu_time(std::process::id())?, Instant::now());
    let start = began + Duration::from_secs_f64(options.warm_up);
    let mut flow = Flow {
        options,
        resource,
        pool: Some(pool),
        open: BTreeMap::new(),
        next_call: 0,
        next_client: 0,
        began,
        measured: start..start + Duration::from_secs_f64(options.seconds),
        deadline: Duration::from_secs_f64(options.deadline),
        outcomes: [0; 5],
        latency_ns: histogram(),
        get_latency_ns: histogram(),
        first_error: None,
    };
    while !flow.is_over(Instant::now()) {
        let timeout = flow.send(Instant::now());
        flow.receive(timeout)?;
        flow.expire(Instant::now());
    }
    Ok(flow.report(cpu_time(std::process::id())?.saturating_sub(cpu_before)))
}
