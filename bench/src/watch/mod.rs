//! `ringd-bench watch`, `watch-latency` and `watch-get`: one writer and many watches. Each put writes its start time
//! into the value, so every event yields the latency from the put to the event's receipt.
//!
//! In a closed loop, at most `depth` puts have undelivered events. With a rate, puts start at even intervals regardless
//! of `depth`, and latency counts from when a put was due.

mod catch_up;
mod event;
mod get;
pub mod streams;

use crate::load::connection::Connection;
use crate::load::process::{self, ServerProcessIds, cpu_time};
use crate::load::series;
use crate::load::template::{Call, RequestTemplate, key_of};
use crate::wire::Http2Connection;
use hdrhistogram::Histogram;
use ringd_proto::etcdserverpb::WatchCreateRequest;
use serde_json::json;
use std::io;
use std::net::SocketAddr;
use std::os::fd::AsRawFd;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};
use streams::WatchStreams;

pub const USAGE: &str = "usage: ringd-bench watch|watch-latency|watch-get [FLAG VALUE]...
  watch           one writer and many single-key watches; all events are counted and checked
  watch-latency   the same with 100 puts per second, and ten streams of ten watches each
  watch-get       measures serializable gets, one at a time, while watches catch up on --events events of one key
flags, with their defaults and (aliases from etcd's benchmark tool):
  --address 127.0.0.1:2379   the server (--endpoints)
  --watch-address ADDRESS    the member that serves the watches, if not --address; not for watch-get or --catch-up
  --process PID[,PID...]     the server processes whose CPU time and memory are reported
  --connections 16           watch connections (--conns); 1 for watch-latency and watch-get
  --streams 64               streams per connection; 10 for watch-latency, 1 for watch-get
  --watches 1                watches per stream (--watch-per-stream, --watchers-per-stream; --watchers: in total);
                             10 for watch-latency, 10000 for watch-get
  --keys 1                   keys, watched evenly and written round-robin (--watched-key-total)
  --prev-kv 0                1 to request previous values (--prevkv)
  --depth 4                  maximum puts with undelivered events
  --rate 0                   puts per second, evenly spaced; 0 for a closed loop limited by --depth (--put-rate)
  --value-bytes 256          (--val-size)
  --events 8                 for watch-get
  --catch-up 0               1 to write nothing and replay the whole history, which must contain only puts, to each
                             watch; ignores --keys, --depth, --rate and --seconds
  --seconds 10               length of the measurement, after a warm-up of a fifth of that
  --histogram FILE           write the latencies in ns to FILE, in HdrHistogram V2 format; not with --catch-up
Exits with 1 if a put failed, or an event was lost, duplicated or out of order.";

/// A server that sends nothing for this long has failed.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// The maximum number of puts in flight.
const WRITES: usize = 4096;
/// The maximum number of pending watch creations: a server reads requests only as fast as it responds.
const CREATING: usize = 2000;

struct Options {
    address: SocketAddr,
    watch_address: Option<SocketAddr>,
    process: Option<ServerProcessIds>,
    connections: usize,
    streams: usize,
    watches: usize,
    keys: u64,
    prev_kv: bool,
    depth: u64,
    rate: f64,
    value_bytes: usize,
    measured: Duration,
    catch_up: bool,
    events: u64,
    histogram: Option<PathBuf>,
}

/// A scenario's default options.
fn defaults(scenario: &str) -> Options {
    let options = Options {
        address: ([127, 0, 0, 1], 2379).into(),
        watch_address: None,
        process: None,
        connections: 16,
        streams: 64,
        watches: 1,
        keys: 1,
        prev_kv: false,
        depth: 4,
        rate: 0.0,
        value_bytes: 256,
        measured: Duration::from_secs(10),
        catch_up: false,
        events: 8,
        histogram: None,
    };
    match scenario {
        "watch-latency" => Options {
            connections: 1,
            streams: 10,
            watches: 10,
            rate: 100.0,
            ..options
        },
        "watch-get" => Options {
            connections: 1,
            streams: 1,
            watches: 10_000,
            ..options
        },
        _ => options,
    }
}

fn parse(mut options: Options, mut arguments: impl Iterator<Item = String>) -> Result<Options, String> {
    let mut watchers = None;
    while let Some(flag) = arguments.next() {
        let value = arguments.next().ok_or_else(|| format!("{flag} needs a value"))?;
        match flag.as_str() {
            "--address" | "--endpoints" => options.address = number(&flag, &value)?,
            "--watch-address" => options.watch_address = Some(number(&flag, &value)?),
            "--process" => options.process = Some(number(&flag, &value)?),
            "--connections" | "--conns" => options.connections = number(&flag, &value)?,
            "--streams" => options.streams = number(&flag, &value)?,
            "--watches" | "--watch-per-stream" | "--watchers-per-stream" => options.watches = number(&flag, &value)?,
            "--keys" | "--watched-key-total" => options.keys = number(&flag, &value)?,
            "--prev-kv" | "--prevkv" => options.prev_kv = value == "true" || number::<u8>(&flag, &value)? != 0,
            "--catch-up" => options.catch_up = number::<u8>(&flag, &value)? != 0,
            "--depth" => options.depth = number(&flag, &value)?,
            "--rate" | "--put-rate" => options.rate = number(&flag, &value)?,
            "--value-bytes" | "--val-size" => options.value_bytes = number(&flag, &value)?,
            "--watchers" => watchers = Some(number::<usize>(&flag, &value)?),
            "--histogram" => options.histogram = Some(value.into()),
            "--events" => options.events = number(&flag, &value)?,
            "--seconds" => {
                let seconds = number(&flag, &value)?;
                options.measured = Duration::try_from_secs_f64(seconds).map_err(|error| format!("{flag}: {error}"))?;
            }
            _ => return Err(format!("unknown flag {flag}")),
        }
    }
    if let Some(watchers) = watchers {
        let streams = options.connections * options.streams;
        if streams == 0 || !watchers.is_multiple_of(streams) {
            return Err(format!(
                "{watchers} watchers can't be spread evenly over {streams} streams"
            ));
        }
        options.watches = watchers / streams;
    }
    check(&options)?;
    Ok(options)
}

fn check(options: &Options) -> Result<(), String> {
    let watches = (options.connections * options.streams * options.watches) as u64;
    if options.keys == 0 || watches == 0 || !watches.is_multiple_of(options.keys) {
        return Err(format!(
            "{watches} watches can't be spread evenly over {} keys",
            options.keys
        ));
    }
    if !(1..=WRITES as u64).contains(&options.depth) || !(8..=16_000).contains(&options.value_bytes) {
        return Err(format!("--depth must be 1 to {WRITES}, and --value-bytes 8 to 16000"));
    }
    if options.events == 0 {
        return Err("--events must be at least 1".into());
    }
    Ok(())
}

/// Runs a watch scenario; `None` if the command line names another scenario.
pub fn main() -> Option<ExitCode> {
    let mut arguments = std::env::args().skip(1);
    let names = ["watch", "watch-latency", "watch-get"];
    let scenario = arguments.next().filter(|command| names.contains(&command.as_str()))?;
    let options = match parse(defaults(&scenario), arguments) {
        Ok(options) => options,
        Err(error) => {
            eprintln!("ringd-bench: {error}\n{USAGE}");
            return Some(ExitCode::from(2));
        }
    };
    let outcome = match (options.catch_up, scenario.as_str()) {
        (true, _) => catch_up::run(&options),
        (false, "watch-get") => get::run(&options),
        (false, _) => run(&options),
    };
    Some(match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("ringd-bench: {}: {error}", options.address);
            ExitCode::FAILURE
        }
    })
}

/// Runs the watch benchmark and prints the results.
fn run(options: &Options) -> io::Result<()> {
    let mut load = WatchLoad::open(options)?;
    let (from, to) = load.drive()?;
    if load.latency_ns.is_empty() {
        return Err(io::Error::other("no event was received"));
    }
    println!("{}", load.describe(from, to)?);
    if let Some(path) = &options.histogram {
        series::store(&load.latency_ns, path)?;
    }
    Ok(())
}

fn number<T: std::str::FromStr<Err: std::fmt::Display>>(flag: &str, value: &str) -> Result<T, String> {
    value.parse().map_err(|error| format!("{flag} {value:?}: {error}"))
}

/// The put, event and CPU counters at one instant.
#[derive(Clone, Copy)]
struct PutEventCpuCounts {
    at: Instant,
    puts: u64,
    events: u64,
    server_cpu: Option<Duration>,
    client_cpu: Duration,
}

struct WatchLoad<'a> {
    options: &'a Options,
    put: RequestTemplate,
    writer: Connection,
    watching: Vec<WatchStreams>,
    /// The number of watches on each key.
    fan_out: u64,
    began: Instant,
    /// Puts sent; `done` counts the acknowledged ones.
    started: u64,
    done: u64,
    events: u64,
    latency_ns: Histogram<u64>,
}

impl WatchLoad<'_> {
    /// Connects, and waits until every watch is created.
    fn open(options: &Options) -> io::Result<WatchLoad<'_>> {
        let watches = options.connections * options.streams * options.watches;
        let mut load = WatchLoad {
            options,
            put: RequestTemplate::put(options.value_bytes),
            writer: Connection::open(options.address, 1, WRITES)?,
            watching: Vec::new(),
            fan_out: watches as u64 / options.keys,
            began: Instant::now(),
            started: 0,
            done: 0,
            events: 0,
            latency_ns: series::histogram()?,
        };
        for _ in 0..options.connections {
            let address = options.watch_address.unwrap_or(options.address);
            load.watching.push(WatchStreams::open(address)?);
        }
        let mut requested = 0;
        for _ in 0..options.streams {
            for connection in 0..options.connections {
                let watches = (0..options.watches).map(|watch| WatchCreateRequest {
                    key: key_of((requested + watch) as u64 % options.keys).into(),
                    prev_kv: options.prev_kv,
                    ..Default::default()
                });
                load.watching[connection].watch(watches.collect());
                requested += options.watches;
                load.await_created(requested.saturating_sub(CREATING))?;
            }
        }
        load.await_created(watches)?;
        Ok(load)
    }

    fn created(&self) -> usize {
        self.watching.iter().map(|connection| connection.created).sum()
    }

    fn await_created(&mut self, count: usize) -> io::Result<()> {
        while self.created() < count {
            self.poll(STALL_TIMEOUT)?;
        }
        Ok(())
    }

    /// Sends puts until the time is up, then waits for all events. Returns the samples at the start and end of the
    /// measurement.
    fn drive(&mut self) -> io::Result<(PutEventCpuCounts, PutEventCpuCounts)> {
        self.began = Instant::now();
        let warm_up = self.options.measured / 5;
        let (mut from, mut to): (Option<PutEventCpuCounts>, Option<PutEventCpuCounts>) = (None, None);
        loop {
            let now = Instant::now();
            if from.is_none() && now - self.began >= warm_up {
                self.latency_ns.reset();
                from = Some(self.sample(now)?);
            }
            // Count from the measurement's actual start, which may be late on a busy machine. Extend it if the server
            // has been stalled throughout.
            let has_events = !self.latency_ns.is_empty();
            let length = self.options.measured + if has_events { Duration::ZERO } else { STALL_TIMEOUT };
            if to.is_none() && from.is_some_and(|from| now - from.at >= length) {
                to = Some(self.sample(now)?);
            }
            let all_received = self.done == self.started && self.events == self.started * self.fan_out;
            if let (Some(from), Some(to), true) = (from, to, all_received) {
                return Ok((from, to));
            }
            let wait = if to.is_none() { self.start(now)? } else { STALL_TIMEOUT };
            self.poll(wait)?;
            if self.events > self.started * self.fan_out {
                return Err(io::Error::other(format!(
                    "too many events: {} for {} puts",
                    self.events, self.started
                )));
            }
        }
    }

    /// Starts the puts that are due. Returns how long to wait before the next one.
    fn start(&mut self, now: Instant) -> io::Result<Duration> {
        let elapsed = now - self.began;
        loop {
            let due = match self.options.rate > 0.0 {
                true => Duration::from_secs_f64(self.started as f64 / self.options.rate),
                false => elapsed,
            };
            if due > elapsed {
                return Ok((due - elapsed).min(STALL_TIMEOUT));
            }
            let outstanding = (self.started * self.fan_out)
                .saturating_sub(self.events)
                .div_ceil(self.fan_out);
            let at_depth_limit = self.options.rate == 0.0 && outstanding >= self.options.depth;
            let slot = self.writer.free_slot(self.put.length()).filter(|_| !at_depth_limit);
            let Some(slot) = slot else { return Ok(STALL_TIMEOUT) };
            let call = Call {
                key: self.started % self.options.keys,
                ..Call::default()
            };
            self.writer.start(slot, &self.put, call, due.as_nanos() as u64, now);
            self.started += 1;
        }
    }

    /// Sends queued requests, waits for socket events, and handles the responses.
    fn poll(&mut self, wait: Duration) -> io::Result<()> {
        self.writer.wire.flush()?;
        for connection in &mut self.watching {
            connection.wire.flush()?;
        }
        let watching = self.watching.iter().map(|connection| &connection.wire);
        let polled = await_any(std::iter::once(&self.writer.wire).chain(watching), wait)?;
        let readable = |polled: &libc::pollfd| polled.revents & !libc::POLLOUT != 0;
        if polled.first().is_some_and(readable) {
            let (mut ok, mut bad) = (0, 0);
            self.writer.receive(&mut |put| match put.ok {
                true => ok += 1,
                false => bad += 1,
            })?;
            self.done += ok;
            if bad > 0 {
                return Err(io::Error::other(format!("{bad} puts failed")));
            }
        }
        for (connection, _) in self
            .watching
            .iter_mut()
            .zip(&polled[1..])
            .filter(|(_, polled)| readable(polled))
        {
            let now = self.began.elapsed().as_nanos() as u64;
            let (events, latency) = (&mut self.events, &mut self.latency_ns);
            connection.receive(&mut |event| {
                *events += 1;
                let stamp = event.value.first_chunk().map_or(0, |stamp| u64::from_le_bytes(*stamp));
                latency.saturating_record(now.saturating_sub(stamp));
            })?;
        }
        Ok(())
    }

    fn sample(&self, at: Instant) -> io::Result<PutEventCpuCounts> {
        Ok(PutEventCpuCounts {
            at,
            puts: self.done,
            events: self.events,
            server_cpu: self.options.process.map(cpu_time).transpose()?,
            client_cpu: cpu_time(std::process::id())?,
        })
    }

    fn describe(&self, from: PutEventCpuCounts, to: PutEventCpuCounts) -> io::Result<serde_json::Value> {
        let seconds = (to.at - from.at).as_secs_f64();
        let events = to.events - from.events;
        let per_event = |cpu: Duration| cpu.as_secs_f64() * 1e6 / events.max(1) as f64;
        let at = |share: f64| self.latency_ns.value_at_quantile(share) as f64 / 1e3;
        let server_cpu = to.server_cpu.zip(from.server_cpu);
        let client_cpu = to.client_cpu.saturating_sub(from.client_cpu);
        let resident = self.options.process.map(process::resident_bytes).transpose()?;
        Ok(json!({
            "calls": events,
            "seconds": seconds,
            "rate": events as f64 / seconds,
            "puts_rate": (to.puts - from.puts) as f64 / seconds,
            "p50_us": at(0.5),
            "p90_us": at(0.9),
            "p99_us": at(0.99),
            "p999_us": at(0.999),
            "max_us": self.latency_ns.max() as f64 / 1e3,
            "server_cpu_us": server_cpu.map(|(to, from)| per_event(to.saturating_sub(from))),
            "client_cpu_us": per_event(client_cpu),
            "client_busy": client_cpu.as_secs_f64() / seconds,
            "rss_bytes": resident.map(|(all, _)| all),
            "failed": 0,
            "latency": series::distribution(&self.latency_ns),
        }))
    }
}

/// Waits until a connection is readable, or writable if it has output, or until `wait` has passed.
fn await_any<'a>(wires: impl Iterator<Item = &'a Http2Connection>, wait: Duration) -> io::Result<Vec<libc::pollfd>> {
    let polled = wires.map(|wire| libc::pollfd {
        fd: wire.socket().as_raw_fd(),
        events: libc::POLLIN | if wire.has_output() { libc::POLLOUT } else { 0 },
        revents: 0,
    });
    let mut polled: Vec<_> = polled.collect();
    let timeout = libc::timespec {
        tv_sec: wait.as_secs() as i64,
        tv_nsec: i64::from(wait.subsec_nanos()),
    };
    // SAFETY: `polled` has that many entries, and both it and `timeout` outlive the call.
    let ready = unsafe { libc::ppoll(polled.as_mut_ptr(), polled.len() as u64, &timeout, std::ptr::null()) };
    match ready {
        0 if wait >= STALL_TIMEOUT => Err(io::Error::new(
            io::ErrorKind::TimedOut,
            format!("no response for {STALL_TIMEOUT:?}"),
        )),
        -1 => match io::Error::last_os_error() {
            error if error.kind() == io::ErrorKind::Interrupted => Ok(Vec::new()),
            error => Err(error),
        },
        _ => Ok(polled),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(text: &str) -> Result<Options, String> {
        parse(defaults("watch"), text.split_whitespace().map(str::to_string))
    }

    #[test]
    fn flags_are_read_and_checked() {
        let read = options("--streams 10 --keys 32 --rate 12.5 --prev-kv 1 --seconds 0.5").unwrap();
        assert_eq!((read.connections, read.streams, read.keys), (16, 10, 32));
        assert_eq!(
            (read.rate, read.prev_kv, read.measured),
            (12.5, true, Duration::from_millis(500))
        );
        for wrong in [
            "--keys 3",
            "--depth 0",
            "--value-bytes 7",
            "--what 1",
            "--rate",
            "--seconds -1",
            "--watchers 1023",
        ] {
            assert!(options(wrong).is_err(), "{wrong}");
        }
    }
}
