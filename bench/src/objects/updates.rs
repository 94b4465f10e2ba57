//! The write workload: pod updates with watches, heartbeats and compactions, all on one thread.
//!
//! At a fixed rate latency counts from the moment a request was due, so a stalled server is charged for every request
//! that had to wait. Requests that were due in the measured window are all sent and awaited.

use super::generator::{KubeObjectGenerator, PODS_PREFIX};
use super::options::Options;
use super::probes::WatchCacheProbes;
use crate::audit::{KeyChangeSummary, Nanos, WatchDeliveryVerifier, WriteTimes};
use crate::client::{
    Client, ConnectionPool, Event, KeyValueMetadata, RpcMethod, ScannedResponse, TIMEOUT, key_hash, requests,
};
use crate::noise::SeededRng;
use crate::resource::KubeObjectBuffer;
use crate::resource::KubeResourceKind::{self, Leases, Pods};
use crate::usage::{ResourceUsageSample, histogram, percentiles};
use hdrhistogram::Histogram;
use serde_json::{Value, json};
use std::io;
use std::ops::Range;
use std::time::{Duration, Instant};

/// Kubelets renew every ten seconds, so 200 heartbeats a second are 2 000 nodes.
const HEARTBEAT_PERIOD_SECONDS: f64 = 10.0;
const POLL: Duration = Duration::from_millis(20);

#[derive(Clone, Copy)]
struct Txn {
    kind: KubeResourceKind,
    object: usize,
    key_hash: u32,
    value_bytes: u32,
    due: Instant,
    submitted: Instant,
}

#[derive(Clone, Copy)]
enum InFlightCallTag {
    Txn(Txn),
    Watch(usize),
    /// A revision probe, with the newest revision that was acknowledged when it was sent.
    Probe(i64),
    /// A get of a pod, with its key's hash and the `mod_revision` that was acknowledged when it was sent.
    Get(u32, i64),
    Compact,
}

/// The objects of one kind and the connections that write them.
struct KubeObjectWriter {
    kind: KubeResourceKind,
    clients: Range<usize>,
    rate: Option<f64>,
    /// Whether a failed compare gets the object, so that a creation can adopt one that exists.
    gets_on_failure: bool,
    rows: Vec<KeyValueMetadata>,
    /// The pods that have no update in flight.
    idle: Vec<usize>,
    sent: u64,
    completed: u64,
    /// Requests that the server refused; they are sent again, and their latency keeps counting.
    retries: Vec<Txn>,
    refused: u64,
    latency_ns: Histogram<u64>,
    buffer: KubeObjectBuffer,
}

impl KubeObjectWriter {
    fn new(kind: KubeResourceKind, objects: usize, clients: Range<usize>, rate: Option<f64>) -> Self {
        KubeObjectWriter {
            kind,
            clients,
            rate,
            gets_on_failure: true,
            rows: vec![KeyValueMetadata::default(); objects],
            idle: Vec::with_capacity(objects),
            sent: 0,
            completed: 0,
            retries: Vec::new(),
            refused: 0,
            latency_ns: histogram(),
            buffer: KubeObjectBuffer::default(),
        }
    }

    /// The least busy connection, if it has fewer than `streams` requests in flight. Ties rotate.
    fn client<'a>(
        &self,
        pool: &'a mut ConnectionPool<InFlightCallTag>,
        streams: usize,
    ) -> Option<&'a mut Client<InFlightCallTag>> {
        let count = self.clients.len();
        let rotated = (0..count).map(|step| self.clients.start + (self.sent as usize + step) % count);
        let index = rotated.min_by_key(|index| pool.clients[*index].in_flight())?;
        Some(&mut pool.clients[index]).filter(|client| client.in_flight() < streams)
    }

    fn send(
        &mut self,
        client: &mut Client<InFlightCallTag>,
        generator: &KubeObjectGenerator,
        object: usize,
        due: Instant,
    ) {
        let row = self.rows[object];
        self.buffer.set(generator, self.kind, object as u64, row.version);
        let KubeObjectBuffer { key, value } = &self.buffer;
        let txn = Txn {
            kind: self.kind,
            object,
            key_hash: key_hash(key),
            value_bytes: value.len() as u32,
            due,
            submitted: Instant::now(),
        };
        let request = |out: &mut Vec<u8>| {
            requests::update(out, key, row.mod_revision, value);
            if self.gets_on_failure {
                requests::else_get(out, key);
            }
        };
        client.call(RpcMethod::Txn, InFlightCallTag::Txn(txn), request);
        self.sent += 1;
    }

    fn retry(&mut self, pool: &mut ConnectionPool<InFlightCallTag>, generator: &KubeObjectGenerator, streams: usize) {
        while let Some(client) = self.client(pool, streams)
            && let Some(txn) = self.retries.pop()
        {
            self.send(client, generator, txn.object, txn.due);
            self.sent -= 1;
            self.refused += 1;
        }
    }

    /// Records the response to a pod update, and returns the write's event. After a failed compare, records the pod's
    /// current version on the server.
    fn complete(&mut self, txn: &Txn, response: &ScannedResponse) -> Event {
        let previous = self.rows[txn.object];
        let written = KeyValueMetadata {
            mod_revision: response.revision,
            version: previous.version + 1,
            value_bytes: txn.value_bytes,
        };
        let row = if response.succeeded { written } else { response.row };
        self.rows[txn.object] = row;
        self.idle.push(txn.object);
        self.completed += 1;
        Event {
            key_hash: txn.key_hash,
            row,
            ..Event::default()
        }
    }

    /// Creates the objects in order, or reuses those of an earlier benchmark run. Returns the newest revision seen.
    fn create(
        &mut self,
        pool: &mut ConnectionPool<InFlightCallTag>,
        generator: &KubeObjectGenerator,
        streams: usize,
    ) -> io::Result<i64> {
        let (objects, mut newest) = (self.rows.len() as u64, 0);
        while self.completed < objects {
            self.retry(pool, generator, streams);
            while self.sent < objects
                && let Some(client) = self.client(pool, streams)
            {
                self.send(client, generator, self.sent as usize, Instant::now());
            }
            pool.poll(POLL, &mut |call, response: &mut ScannedResponse, now: Instant| {
                match call {
                    InFlightCallTag::Txn(txn) if response.refused => self.retries.push(txn),
                    InFlightCallTag::Txn(txn) => {
                        self.complete(&txn, response);
                        self.latency_ns.saturating_record((now - txn.due).as_nanos() as u64);
                        newest = newest.max(response.revision);
                    }
                    _ => {}
                }
                Ok(())
            })?;
        }
        (self.sent, self.completed) = (0, 0);
        Ok(newest)
    }

    /// When the next request is due in a run that began at `began`.
    fn next_due(&self, began: Instant, now: Instant) -> Instant {
        let offset = |rate| Duration::from_secs_f64(self.sent as f64 / rate);
        self.rate.map_or(now, |rate| began + offset(rate))
    }
}

/// Runs the `objects-load` subcommand.
pub fn load(options: &Options, generator: &KubeObjectGenerator) -> io::Result<Value> {
    let mut pool = ConnectionPool::connect(&options.endpoints, options.connections)?;
    let mut pods = KubeObjectWriter::new(Pods, options.keys as usize, 0..options.connections, None);
    let start = options.sample_usage()?;
    pods.create(&mut pool, generator, options.streams)?;
    let mut report = start.report(&options.sample_usage()?, options.keys, &pods.latency_ns);
    report["refused"] = json!(pods.refused);
    report["bytes"] = json!(pods.rows.iter().map(|row| u64::from(row.value_bytes)).sum::<u64>());
    Ok(report)
}

/// The writers, watch event checker and counters of a benchmark run, which the response handler updates.
struct PodUpdateLoad {
    /// The pod writer and the Lease writer.
    writers: [KubeObjectWriter; 2],
    audit: WatchDeliveryVerifier,
    ignores_versions: bool,
    began: Instant,
    /// The delays of watch events.
    since_submission: Histogram<u64>,
    since_acknowledgement: Histogram<u64>,
    /// The events and the responses to gets that arrived in the measured period.
    measured_events: u64,
    measured_gets: u64,
    /// Without those that the server refused.
    gets_sent: u64,
    probes: WatchCacheProbes,
    measured: Range<Instant>,
    newest: i64,
    /// For each watch, whether it has to be created.
    needs_watch: Vec<bool>,
    watches_cancelled: u64,
    compactions: u64,
    compactions_refused: u64,
    last_event: Instant,
}

impl PodUpdateLoad {
    fn handle(&mut self, call: InFlightCallTag, response: &mut ScannedResponse, now: Instant) -> io::Result<()> {
        let nanos = |at: Instant| (at - self.began).as_nanos() as Nanos;
        match call {
            InFlightCallTag::Txn(txn) if response.refused => {
                self.writers[usize::from(txn.kind == Leases)].retries.push(txn)
            }
            InFlightCallTag::Txn(_) if !response.succeeded => {
                return Err(io::Error::other(
                    "a compare failed: is another client writing these keys?",
                ));
            }
            InFlightCallTag::Txn(txn) => {
                let (writer, measured) = (
                    &mut self.writers[usize::from(txn.kind == Leases)],
                    self.measured.contains(&txn.due),
                );
                let event = writer.complete(&txn, response);
                self.newest = self.newest.max(response.revision);
                if measured {
                    writer.latency_ns.saturating_record((now - txn.due).as_nanos() as u64);
                }
                if txn.kind == Pods {
                    let times = WriteTimes {
                        due: nanos(txn.due),
                        submitted: nanos(txn.submitted),
                        acknowledged: nanos(now),
                    };
                    let mut change = KeyChangeSummary::of(Pods, &event);
                    change.version.take_if(|_| self.ignores_versions);
                    self.audit.acknowledged(response.revision, change, times)?;
                    self.last_event = now;
                }
            }
            InFlightCallTag::Watch(watch) => {
                for event in response.events.drain(..) {
                    self.audit.received(Pods, watch, &event, nanos(now))?;
                    self.last_event = now;
                }
                if response.cancelled && !std::mem::replace(&mut self.needs_watch[watch], true) {
                    self.watches_cancelled += 1;
                }
            }
            InFlightCallTag::Probe(known) => self.probes.complete(known, response)?,
            InFlightCallTag::Get(..) if response.refused => self.gets_sent -= 1,
            InFlightCallTag::Get(hash, known) => {
                if response.rows != 1 || key_hash(&response.key) != hash || response.row.mod_revision < known {
                    return Err(io::Error::other("a get returned a stale pod, another pod or none"));
                }
                self.measured_gets += u64::from(self.measured.contains(&now));
            }
            InFlightCallTag::Compact if response.refused => self.compactions_refused += 1,
            InFlightCallTag::Compact => self.compactions += 1,
        }
        self.record_deliveries();
        Ok(())
    }

    fn record_deliveries(&mut self) {
        let is_measured = |at: Nanos| self.measured.contains(&(self.began + Duration::from_nanos(at)));
        for delivery in self.audit.deliveries.drain(..) {
            self.measured_events += u64::from(is_measured(delivery.arrived));
            if is_measured(delivery.write.due) {
                let delay = |since| delivery.arrived.saturating_sub(since);
                self.since_submission.saturating_record(delay(delivery.write.submitted));
                self.since_acknowledgement
                    .saturating_record(delay(delivery.write.acknowledged));
            }
        }
    }
}

/// A run of the update workload. Its connections are, in order: pod writers, watches, heartbeats, compactions.
struct PodUpdateBenchmark<'a> {
    options: &'a Options,
    generator: &'a KubeObjectGenerator,
    pool: ConnectionPool<InFlightCallTag>,
    progress: PodUpdateLoad,
    noise: SeededRng,
    /// When a periodic compaction was last due, and the store's newest revision at that time.
    compaction_tick: (Instant, i64),
    compacted: i64,
    /// The revision at which each watch was last started; 0 before that.
    watch_starts: Vec<i64>,
}

impl<'a> PodUpdateBenchmark<'a> {
    fn prepare(options: &'a Options, generator: &'a KubeObjectGenerator) -> io::Result<PodUpdateBenchmark<'a>> {
        let heartbeats = options.connections + options.watchers;
        let mut pool = ConnectionPool::connect(&options.endpoints, heartbeats + 2)?;
        let nodes = (options.heartbeat_rate * HEARTBEAT_PERIOD_SECONDS).ceil() as usize;
        let mut writers = [
            KubeObjectWriter::new(Pods, options.keys as usize, 0..options.connections, options.rate),
            KubeObjectWriter::new(Leases, nodes, heartbeats..heartbeats + 1, Some(options.heartbeat_rate)),
        ];
        let mut newest = 0;
        for writer in &mut writers {
            newest = newest.max(writer.create(&mut pool, generator, options.streams)?);
            writer.latency_ns.reset();
            writer.refused = 0;
            writer.gets_on_failure = options.get_on_failure;
        }
        let began = Instant::now();
        let start = began + Duration::from_secs_f64(options.warm_up);
        let progress = PodUpdateLoad {
            writers,
            audit: WatchDeliveryVerifier::new(newest, options.watchers),
            ignores_versions: options.ignore_versions,
            began,
            since_submission: histogram(),
            since_acknowledgement: histogram(),
            measured_events: 0,
            measured_gets: 0,
            gets_sent: 0,
            probes: WatchCacheProbes::new(options.watchers, began),
            measured: start..start + Duration::from_secs_f64(options.seconds),
            newest,
            needs_watch: vec![true; options.watchers],
            watches_cancelled: 0,
            compactions: 0,
            compactions_refused: 0,
            last_event: began,
        };
        Ok(PodUpdateBenchmark {
            options,
            generator,
            pool,
            progress,
            noise: SeededRng::of(&[options.seed, newest as u64]),
            compaction_tick: (began, newest),
            compacted: 0,
            watch_starts: vec![0; options.watchers],
        })
    }

    /// Sends the requests that are due and handles responses, waiting no longer than `deadline`.
    fn step(&mut self, deadline: Instant) -> io::Result<()> {
        let now = Instant::now();
        self.create_watches()?;
        self.compact(now);
        let clients = &mut self.pool.clients[self.options.connections..][..self.options.watchers];
        let updates = if self.options.no_probes {
            0
        } else {
            self.progress.writers[0].sent
        };
        let probe = InFlightCallTag::Probe(self.progress.newest);
        self.progress.probes.send(clients, updates, probe, now);
        self.send_gets();
        let mut wake = deadline.min(now + POLL);
        for writer in &mut self.progress.writers {
            writer.retry(&mut self.pool, self.generator, self.options.streams);
            while !writer.idle.is_empty()
                && let Some(client) = writer.client(&mut self.pool, self.options.streams)
            {
                let due = writer.next_due(self.progress.began, now);
                if due >= self.progress.measured.end {
                    break;
                }
                if due > now {
                    wake = wake.min(due);
                    break;
                }
                let object = writer
                    .idle
                    .swap_remove(self.noise.below(writer.idle.len() as u64) as usize);
                writer.send(client, self.generator, object, due);
            }
        }
        let timeout = wake.saturating_duration_since(Instant::now());
        let progress = &mut self.progress;
        let handler = &mut |call, response: &mut ScannedResponse, now| progress.handle(call, response, now);
        self.pool.poll(timeout, handler)
    }

    /// Sends the gets that the updates so far call for. They take free streams before further updates do.
    fn send_gets(&mut self) {
        let pods = &self.progress.writers[0];
        let mut key = Vec::new();
        while self.progress.gets_sent < pods.sent * self.options.gets_per_update
            && let Some(client) = pods.client(&mut self.pool, self.options.streams)
        {
            let object = self.noise.below(self.options.keys);
            key.clear();
            self.generator.key(object, &mut key);
            let tag = InFlightCallTag::Get(key_hash(&key), pods.rows[object as usize].mod_revision);
            client.call(RpcMethod::Range, tag, |out| requests::get(out, &key));
            self.progress.gets_sent += 1;
        }
    }

    /// Starts the watches, and restarts cancelled ones so that the load stays the same.
    fn create_watches(&mut self) -> io::Result<()> {
        let progress = &mut self.progress;
        for (watch, needed) in progress.needs_watch.iter_mut().enumerate() {
            if std::mem::take(needed) {
                let client = &mut self.pool.clients[self.options.connections + watch];
                if !self.options.resume_watches {
                    progress.audit.relisted(Pods, watch, progress.newest, 0);
                }
                let start = progress.audit.delivered(Pods, watch) + 1;
                if self.options.resume_watches && std::mem::replace(&mut self.watch_starts[watch], start) == start {
                    let message = format!("watch {watch} was cancelled, and cannot resume at revision {start}");
                    return Err(io::Error::other(message));
                }
                client.cancel_all();
                progress.probes.streams[watch] = client.call(RpcMethod::Watch, InFlightCallTag::Watch(watch), |out| {
                    requests::watch(out, PODS_PREFIX, start, self.options.prev_kv)
                });
            }
        }
        Ok(())
    }

    fn compact(&mut self, now: Instant) {
        let (interval, (last, revision)) = (self.options.compact_interval, self.compaction_tick);
        let is_due = interval > 0.0 && (now - last).as_secs_f64() >= interval && now < self.progress.measured.end;
        if is_due && let Some(client) = self.pool.clients.last_mut().filter(|client| client.in_flight() == 0) {
            if revision > self.compacted {
                client.call(RpcMethod::Compact, InFlightCallTag::Compact, |out| {
                    requests::compact(out, revision)
                });
                self.compacted = revision;
            }
            self.compaction_tick = (now, self.progress.newest);
        }
    }

    /// Runs until `deadline`; returns the resource usage at that time, and the pod updates completed so far.
    fn run_until(&mut self, deadline: Instant) -> io::Result<(ResourceUsageSample, u64)> {
        while Instant::now() < deadline {
            self.step(deadline)?;
        }
        let updates = self.progress.writers[0].completed;
        Ok((self.options.sample_usage()?, updates))
    }

    /// Waits for the remaining responses and events.
    fn drain(&mut self) -> io::Result<()> {
        loop {
            let (now, progress) = (Instant::now(), &mut self.progress);
            let is_done = |writer: &KubeObjectWriter| {
                let has_backlog =
                    !writer.rows.is_empty() && writer.next_due(progress.began, now) < progress.measured.end;
                writer.completed == writer.sent && !has_backlog
            };
            if progress.writers.iter().all(is_done) && progress.audit.is_complete()? {
                return Ok(());
            }
            if now - progress.last_event.max(progress.measured.end) > TIMEOUT {
                let message = format!("responses or events are still missing after {TIMEOUT:?}");
                return Err(io::Error::new(io::ErrorKind::TimedOut, message));
            }
            self.step(now + POLL)?;
        }
    }
}

/// Runs the `objects` subcommand.
pub fn run(options: &Options, generator: &KubeObjectGenerator) -> io::Result<Value> {
    let mut run = PodUpdateBenchmark::prepare(options, generator)?;
    let (start, before) = run.run_until(run.progress.measured.start)?;
    let (mut end, mut after) = run.run_until(run.progress.measured.end)?;
    run.drain()?;
    if after == before {
        // The server was stalled for the whole measured period, so extend the period to the stall's end.
        (end, after) = run.run_until(Instant::now())?;
    }
    let [pods, leases] = &run.progress.writers;
    let mut report = start.report(&end, after - before, &pods.latency_ns);
    let value_bytes: u64 = pods.rows.iter().map(|row| u64::from(row.value_bytes)).sum();
    report["mean_value_bytes"] = json!(value_bytes / options.keys);
    report["compactions"] = json!(run.progress.compactions);
    report["refused"] = json!(pods.refused + leases.refused + run.progress.compactions_refused);
    if options.gets_per_update > 0 {
        report["get_rate"] = json!(run.progress.measured_gets as f64 / options.seconds);
    }
    if options.heartbeat_rate > 0.0 {
        report["heartbeats"] = percentiles(&leases.latency_ns);
    }
    if options.watchers > 0 {
        report["event_rate"] = json!(run.progress.measured_events as f64 / options.seconds);
        report["event_delay"] = percentiles(&run.progress.since_submission);
        report["event_delay_after_ack"] = percentiles(&run.progress.since_acknowledgement);
        report["watches_cancelled"] = json!(run.progress.watches_cancelled);
        report["probes"] = json!(run.progress.probes.completed);
    }
    Ok(report)
}
