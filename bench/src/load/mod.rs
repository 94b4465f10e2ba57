//! The load generator: many connections per thread, with calls supplied by workloads.
//!
//! In a closed loop, each completed call is followed by the next on the same connection, and latency counts from when a
//! call is sent. In an open loop, calls are due at a fixed rate, and latency counts from when a call was due, so a
//! stalled server is charged for every call that had to wait (no coordinated omission). Calls that are overdue when the
//! measurement ends are still sent, for at most the length of the measurement.
//!
//! A closed-loop measurement begins and ends at a call's completion, so that the rate is accurate with few long calls.

pub mod connection;
pub mod fields;
pub mod group;
pub mod process;
pub mod ready;
mod reply;
pub mod series;
pub mod template;
mod watchers;
pub mod workload;

use connection::Connection;
use group::{ConnectionGroup, ConnectionGroupConfig, GroupCallCounters};
use hdrhistogram::Histogram;
use process::cpu_time;
use ready::EpollPoller;
use series::{PerSecondStats, TimeSeries};
use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::time::{Duration, Instant};
use template::RequestTemplate;
use watchers::Watchers;

/// A server that does not respond for this long has failed.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// The highest latency that the histogram can distinguish.
const LATENCY_NS_MAX: u64 = 600_000_000_000;
/// How often the store's revision is polled while leases expire after a benchmark run.
const REVISION_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The condition that ends a benchmark run.
#[derive(Clone, Copy, Debug)]
pub enum StopCondition {
    /// Stop after a warm-up and a measurement of these durations.
    Elapsed { warm_up: Duration, measured: Duration },
    /// Stop when the workload has no more calls and all have completed.
    Exhausted,
}

#[derive(Clone, Debug)]
pub struct Options {
    pub address: SocketAddr,
    pub until: StopCondition,
    pub seed: u64,
    /// The server's process IDs, for measuring its resource usage.
    pub process: Option<process::ServerProcessIds>,
    /// The number of background watches on all keys.
    pub watchers: usize,
    /// Whether those watches have `prev_kv`.
    pub prev_kv: bool,
}

/// The results of a benchmark. Times cover the measured period; `finished`, `failed` and `expected` the whole run.
pub struct Report {
    pub measured: u64,
    /// Total size of the responses, in bytes.
    pub bytes: u64,
    pub elapsed: Duration,
    pub latency_ns: Histogram<u64>,
    pub series: Vec<PerSecondStats>,
    pub server_cpu: Option<Duration>,
    pub client_cpu: Duration,
    pub finished: u64,
    pub failed: u64,
    /// Tolerated "too many requests" errors in the whole run; `given_up` counts timed-out and skipped calls.
    pub refused: u64,
    pub given_up: u64,
    /// The store's revision before and after the run; `expected` is its expected increase.
    pub revisions: (i64, i64),
    pub expected: u64,
    /// Calls that timed out in flight, whose writes may or may not have been applied.
    pub unknown: u64,
    /// The name and value of a workload-specific metric.
    pub extra_metric: Option<(&'static str, u64)>,
    pub background: Vec<BackgroundLoadReport>,
    /// Events received by the background watches.
    pub events: u64,
    /// How long lease expiry continued after the load stopped.
    pub drained: Option<Duration>,
}

/// The results of a background load during the measurement.
pub struct BackgroundLoadReport {
    pub name: &'static str,
    pub measured: u64,
    pub bytes: u64,
    pub latency_ns: Histogram<u64>,
}

/// The call, event and CPU counters at one instant.
#[derive(Clone)]
struct CallEventCpuCounts {
    at: Instant,
    /// The counters of each connection group.
    counts: Vec<GroupCallCounters>,
    events: u64,
    server_cpu: Option<Duration>,
    client_cpu: Duration,
}

struct LoadRun<'a> {
    options: &'a Options,
    /// The connection groups; the first is measured, and the others are background load.
    groups: Vec<ConnectionGroup>,
    watchers: Watchers,
    /// The group and connection of each epoll token. Watchers use the index after the last group.
    sockets_by_token: Vec<(usize, usize)>,
    ready: EpollPoller,
    /// Whether each socket is polled for writability, by epoll token.
    full: Vec<bool>,
    series: TimeSeries,
    newest: i64,
    began: Option<Instant>,
    /// When the measurement ended.
    ended: Option<Instant>,
}

/// Runs the load. Each thread's first connection group is measured; the first thread also runs background groups.
pub fn run(options: &Options, threads: Vec<Vec<ConnectionGroupConfig>>) -> io::Result<Report> {
    let before = revision(options.address)?;
    let open = |(thread, parts)| LoadRun::open(options, parts, options.seed + ((thread as u64) << 48), before);
    let runs = threads
        .into_iter()
        .enumerate()
        .map(open)
        .collect::<io::Result<Vec<_>>>()?;
    let driven = std::thread::scope(|scope| {
        let threads: Vec<_> = runs.into_iter().map(|run| scope.spawn(|| run.drive())).collect();
        let ended = threads
            .into_iter()
            .map(|thread| thread.join().expect("a load thread panicked"));
        ended.collect::<io::Result<Vec<_>>>()
    })?;
    let mut driven = driven.into_iter();
    let (mut run, mut from, mut to) = driven.next().expect("there is at least one thread");
    for (other, other_from, other_to) in driven {
        run.merge(other)?;
        from.counts[0] += other_from.counts[0];
        to.counts[0] += other_to.counts[0];
    }
    let sum =
        |count: fn(&GroupCallCounters) -> u64| run.groups.iter().map(|group| count(&group.state.counts)).sum::<u64>();
    let expiry_revisions = run
        .groups
        .iter()
        .map(|group| group.state.workload.expiry_revisions())
        .sum::<u64>();
    let expected = sum(|counts| counts.expected) + expiry_revisions;
    let drained = match expiry_revisions {
        0 => None,
        _ => Some(await_revision(options.address, before + expected as i64, to.at)?),
    };
    let after = revision(options.address)?;
    let (finished, failed) = (sum(|counts| counts.ok + counts.failed), sum(|counts| counts.failed));
    let refused = sum(|counts| counts.refused);
    let (unknown, skipped) = (sum(|counts| counts.timed_out), sum(|counts| counts.skipped));
    let mut groups = run.groups.into_iter();
    let main = groups.next().expect("the measured group exists");
    let background = groups.enumerate().map(|(at, group)| BackgroundLoadReport {
        name: group.name,
        measured: to.counts[at + 1].measured - from.counts[at + 1].measured,
        bytes: to.counts[at + 1].bytes - from.counts[at + 1].bytes,
        latency_ns: group.state.latency_ns,
    });
    Ok(Report {
        measured: to.counts[0].measured - from.counts[0].measured,
        bytes: to.counts[0].bytes - from.counts[0].bytes,
        elapsed: to.at - from.at,
        server_cpu: to
            .server_cpu
            .zip(from.server_cpu)
            .map(|(to, from)| to.saturating_sub(from)),
        client_cpu: to.client_cpu.saturating_sub(from.client_cpu),
        extra_metric: main.state.workload.extra_metric(),
        latency_ns: main.state.latency_ns,
        series: run.series.seconds,
        finished,
        failed,
        refused,
        given_up: unknown + skipped,
        revisions: (before, after),
        expected,
        unknown,
        background: background.collect(),
        events: to.events - from.events,
        drained,
    })
}

/// The store's revision, from the header of a get.
pub fn revision(address: SocketAddr) -> io::Result<i64> {
    let template = RequestTemplate::count();
    let mut connection = Connection::open(address, 1, 1)?;
    let mut ready = EpollPoller::new()?;
    ready.add(connection.wire.socket().as_fd(), 0)?;
    connection.start(0, &template, template::Call::default(), 0, Instant::now());
    connection.wire.flush()?;
    let mut response = None;
    while response.is_none() {
        let mut events = Vec::new();
        ready.wait(STALL_TIMEOUT, &mut events)?;
        if events.is_empty() {
            return Err(stall_error());
        }
        connection.receive(&mut |call| response = Some(call))?;
    }
    match response {
        Some(call) if call.ok => Ok(call.reply.revision),
        _ => Err(io::Error::other("failed to read the store's revision")),
    }
}

/// Waits for the store to reach revision `wanted`, and returns the time elapsed from `since`. Fails if the revision
/// stalls.
fn await_revision(address: SocketAddr, wanted: i64, since: Instant) -> io::Result<Duration> {
    let (mut last, mut advanced_at) = (0, Instant::now());
    loop {
        let now = revision(address)?;
        if now >= wanted {
            return Ok(since.elapsed());
        }
        if now > last {
            (last, advanced_at) = (now, Instant::now());
        }
        if advanced_at.elapsed() > STALL_TIMEOUT {
            let message = format!("the revision has been stuck at {now} for {STALL_TIMEOUT:?}; expected {wanted}");
            return Err(io::Error::new(io::ErrorKind::TimedOut, message));
        }
        std::thread::sleep(REVISION_POLL_INTERVAL);
    }
}

/// How long to delay the start or end of the measurement while waiting for a call to complete.
fn grace(may_sample: bool) -> Duration {
    if may_sample { Duration::ZERO } else { STALL_TIMEOUT }
}

fn stall_error() -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, format!("no response for {STALL_TIMEOUT:?}"))
}

impl<'a> LoadRun<'a> {
    fn open(
        options: &'a Options,
        parts: Vec<ConnectionGroupConfig>,
        seed: u64,
        newest: i64,
    ) -> io::Result<LoadRun<'a>> {
        let opened = parts
            .into_iter()
            .enumerate()
            .map(|(at, part)| ConnectionGroup::open(part, options.address, seed + ((at as u64) << 32)));
        let groups = opened.collect::<io::Result<Vec<_>>>()?;
        let watchers = Watchers::open(options.address, options.watchers, options.prev_kv)?;
        let ready = EpollPoller::new()?;
        let mut sockets_by_token = Vec::new();
        let sockets = groups.iter().enumerate().flat_map(|(group, each)| {
            let connections = each.connections.iter().enumerate();
            connections.map(move |(which, connection)| ((group, which), connection.wire.socket()))
        });
        let watching = watchers.connections.iter().enumerate();
        let watching = watching.map(|(which, connection)| ((groups.len(), which), connection.wire.socket()));
        for (owner, socket) in sockets.chain(watching) {
            ready.add(socket.as_fd(), sockets_by_token.len())?;
            sockets_by_token.push(owner);
        }
        Ok(LoadRun {
            options,
            full: vec![false; sockets_by_token.len()],
            groups,
            watchers,
            sockets_by_token,
            ready,
            series: TimeSeries::new(options.process)?,
            newest,
            began: None,
            ended: None,
        })
    }

    /// Merges another load thread's results.
    fn merge(&mut self, other: LoadRun<'_>) -> io::Result<()> {
        let (ours, theirs) = (&mut self.groups[0].state, &other.groups[0].state);
        ours.counts += theirs.counts;
        ours.latency_ns.add(&theirs.latency_ns).map_err(io::Error::other)?;
        for (second, other) in self.series.seconds.iter_mut().zip(&other.series.seconds) {
            second.merge(other);
        }
        Ok(())
    }

    /// Runs the load, then drains the calls in flight. Returns the samples at the start and end of the measurement.
    fn drive(mut self) -> io::Result<(LoadRun<'a>, CallEventCpuCounts, CallEventCpuCounts)> {
        let (mut from, mut to) = (None, None);
        let mut events = Vec::new();
        let mut last_activity = Instant::now();
        let mut measured = 0;
        loop {
            let now = Instant::now();
            let main = &self.groups[0];
            let may_sample = main.is_open_loop() || main.state.counts.measured > measured;
            measured = main.state.counts.measured;
            if self.began.is_none() && self.groups.iter().all(|group| group.state.workload.is_prepared()) {
                self.began = Some(now);
                self.groups.iter_mut().for_each(|group| group.begin(now));
            }
            if from.is_none() && self.has_warmed_up(now, may_sample) {
                self.groups.iter_mut().for_each(|group| group.state.latency_ns.reset());
                from = Some(self.sample(now)?);
                self.series.begin(now)?;
            }
            if let (Some(from), None) = (&from, &to) {
                self.series.tick(now)?;
                if self.is_measured(from, now, may_sample) {
                    to = Some(self.sample(now)?);
                    self.ended = Some(now);
                    self.groups.iter_mut().for_each(|group| group.end(now));
                }
            }
            if let (Some(from), Some(to)) = (&from, &to) {
                if self.groups.iter().all(ConnectionGroup::has_ended) && self.watchers.received_all(self.changes())? {
                    let (from, to) = (from.clone(), to.clone());
                    return Ok((self, from, to));
                }
                if now - to.at > to.at - from.at {
                    self.groups.iter_mut().for_each(|group| group.drop_overdue(now));
                }
            }
            let in_flight = self.in_flight();
            for group in &mut self.groups {
                group.expire(now);
                group.start_calls(self.began.is_some(), self.newest, now);
            }
            if self.ended.is_none()
                && self.groups[0].exhausted
                && self.began.is_some()
                && matches!(self.options.until, StopCondition::Elapsed { .. })
            {
                return Err(io::Error::other("the workload has no call to make"));
            }
            self.flush()?;
            events.clear();
            self.ready.wait(self.wait(), &mut events)?;
            // With no calls in flight, no response is expected, except for the watches' final events.
            let may_be_silent = in_flight == 0 && (self.watchers.count == 0 || self.ended.is_none());
            if !events.is_empty() || may_be_silent {
                last_activity = Instant::now();
            } else if last_activity.elapsed() > STALL_TIMEOUT {
                return Err(stall_error());
            }
            self.receive(&events)?;
        }
    }

    fn in_flight(&self) -> u64 {
        self.groups.iter().map(ConnectionGroup::in_flight).sum()
    }

    fn changes(&self) -> u64 {
        self.groups.iter().map(|group| group.state.counts.changes).sum()
    }

    /// Whether the warm-up is over. A closed loop waits up to `STALL_TIMEOUT` longer for a call to complete;
    /// `may_sample` is set when no such wait is needed.
    fn has_warmed_up(&self, now: Instant, may_sample: bool) -> bool {
        let Some(began) = self.began else { return false };
        match self.options.until {
            StopCondition::Elapsed { warm_up, .. } => now - began >= warm_up + grace(may_sample),
            StopCondition::Exhausted => true,
        }
    }

    /// Whether the measurement is over. Unless `may_sample` is set, it waits up to `STALL_TIMEOUT` longer for a call to
    /// complete. It also waits if the server was stalled throughout.
    fn is_measured(&self, from: &CallEventCpuCounts, now: Instant, may_sample: bool) -> bool {
        let ended = |counts: &GroupCallCounters| counts.measured + counts.failed + counts.refused + counts.timed_out;
        let may_sample = may_sample && ended(&self.groups[0].state.counts) > ended(&from.counts[0]);
        match self.options.until {
            StopCondition::Elapsed { measured, .. } => now - from.at >= measured + grace(may_sample),
            StopCondition::Exhausted => self.groups[0].exhausted,
        }
    }

    /// Sends the queued output of all connections.
    fn flush(&mut self) -> io::Result<()> {
        let mut first = 0;
        for group in &mut self.groups {
            group.flush(first, &mut self.full, &self.ready)?;
            first += group.connections.len();
        }
        // Watchers send only window updates and acknowledgements, which always fit in the socket buffer.
        for connection in &mut self.watchers.connections {
            connection.wire.flush()?;
        }
        Ok(())
    }

    fn receive(&mut self, events: &[(usize, bool)]) -> io::Result<()> {
        for &(number, readable) in events {
            let (at, which) = self.sockets_by_token[number];
            if at == self.groups.len() {
                self.watchers.receive(which)?;
                continue;
            }
            let group = &mut self.groups[at];
            if readable {
                let series = &mut self.series;
                let is_measured = self.ended.is_none();
                let latency = (is_measured || group.is_open_loop()).then_some(|latency_ns| {
                    if at == 0 && is_measured {
                        series.record(latency_ns);
                    }
                });
                group.receive(which, latency)?;
                self.newest = self.newest.max(group.state.newest);
            }
            group.touch(which);
        }
        Ok(())
    }

    /// How long to wait for socket events.
    fn wait(&self) -> Duration {
        let longest = match (self.in_flight(), self.watchers.count, self.began) {
            (0, 0, _) | (0, _, None) => Duration::ZERO,
            _ => Duration::from_secs(1),
        };
        if self.ended.is_some() || self.began.is_none() {
            return longest;
        }
        let due = self.groups.iter().filter_map(ConnectionGroup::next_due).min();
        match due {
            Some(due) => due
                .saturating_duration_since(Instant::now())
                .min(Duration::from_secs(1)),
            None => longest,
        }
    }

    fn sample(&self, at: Instant) -> io::Result<CallEventCpuCounts> {
        Ok(CallEventCpuCounts {
            at,
            counts: self.groups.iter().map(|group| group.state.counts).collect(),
            events: self.watchers.events,
            server_cpu: self.options.process.map(cpu_time).transpose()?,
            client_cpu: cpu_time(std::process::id())?,
        })
    }
}
