//! The event loop of a run: warm-up, measurement, and the wait for the remaining responses and events.

use super::compactor::Compactor;
use super::metrics::{LatencyStats, Metrics};
use super::options::Options;
use super::store::{self, PreloadedKubeObjects};
use super::traffic::KubeTrafficModel;
use super::watch_cache::{WatchCache, WatchCacheCounters};
use super::{APISERVERS, InFlightCallTag, Nanos, SECOND};
use crate::audit::{WatchDeliveryVerifier, WriteTimes};
use crate::client::{ConnectionPool, ScannedResponse};
use crate::objects::generator::KubeObjectGenerator;
use crate::resource::KubeResourceKind;
use serde_json::{Value, json};
use std::io;
use std::ops::Range;
use std::time::{Duration, Instant};

const POD_BYTES: usize = 10_000;
/// Due requests are sent at most this often, so that a system call carries several. The wait counts as latency.
const TICK: Nanos = 1_000_000;
const IDLE_POLL: Nanos = 20_000_000;
/// Keeps a connection that receives a list from delaying the others by more than a millisecond.
const READS_PER_TURN: usize = 4;
/// How long the responses and events may take after the measurement.
const DRAIN_TIMEOUT: Nanos = 300_000_000_000;
/// The run is aborted when one apiserver's list has failed this often.
const LIST_FAILURES_MAX: u64 = 3;

fn nanos(seconds: f64) -> Nanos {
    (seconds * SECOND) as Nanos
}

/// The restart of all apiservers.
struct ApiserverRestart {
    /// The time span of the apiserver restart. Its end is `Nanos::MAX` until all watches have caught up.
    period: Range<Nanos>,
    listed_at: Option<Nanos>,
    heartbeats: LatencyStats,
}

/// The state of the simulated Kubernetes control plane, which the server's responses update.
struct ControlPlane<'a> {
    options: &'a Options,
    began: Instant,
    traffic: KubeTrafficModel<'a>,
    /// The apiservers' watch caches, by connection index.
    caches: Vec<WatchCache>,
    compactor: Compactor,
    audit: WatchDeliveryVerifier,
    metrics: Metrics,
    relist: Option<ApiserverRestart>,
    aborted: Option<String>,
    /// The first failed call aborts the run, so this counts it and those that were in flight beside it.
    failed: u64,
}

pub fn run(options: &Options) -> io::Result<Value> {
    let pods = options.objects(KubeResourceKind::Pods);
    let generator = KubeObjectGenerator::new(options.seed, pods, POD_BYTES, false);
    let mut store = store::prepare(options, &generator)?;
    let load = store.report.take();
    if options.seconds == 0.0 {
        return Ok(json!({"load": load}));
    }
    // The last connection is the compactor's.
    let mut pool = ConnectionPool::connect(&options.endpoints, KubeResourceKind::ALL.len() * APISERVERS + 1)?;
    pool.reads_per_turn = READS_PER_TURN;
    pool.clients.iter_mut().for_each(|client| client.reports_errors = true);
    let mut plane = ControlPlane::new(options, &generator, store);
    while plane.now() < plane.metrics.period.start && plane.aborted.is_none() {
        plane.step(&mut pool)?;
    }
    if options.relist && plane.aborted.is_none() {
        plane.restart_apiservers();
    }
    while plane.now() < plane.metrics.period.end {
        plane.step(&mut pool)?;
    }
    plane.drain(&mut pool)?;
    drop(pool);
    let mut report = plane.report()?;
    report["load"] = load;
    Ok(report)
}

impl<'a> ControlPlane<'a> {
    fn new(options: &'a Options, generator: &'a KubeObjectGenerator, store: PreloadedKubeObjects) -> Self {
        let (start, revision) = (nanos(options.warm_up), store.revision);
        let caches = KubeResourceKind::ALL
            .iter()
            .flat_map(|&resource| (0..APISERVERS).map(move |apiserver| WatchCache::new(resource, apiserver, revision)));
        ControlPlane {
            options,
            traffic: KubeTrafficModel::new(options, generator, store.objects, revision),
            caches: caches.collect(),
            compactor: Compactor::new(start, nanos(options.compact_interval)),
            audit: WatchDeliveryVerifier::new(revision, APISERVERS),
            metrics: Metrics::new(start..start + nanos(options.seconds)),
            relist: None,
            aborted: None,
            failed: 0,
            began: Instant::now(),
        }
    }

    fn now(&self) -> Nanos {
        self.began.elapsed().as_nanos() as Nanos
    }

    /// Sends the requests that are due, then handles responses until the next tick.
    fn step(&mut self, pool: &mut ConnectionPool<InFlightCallTag>) -> io::Result<()> {
        let (now, clients) = (self.now(), &mut pool.clients);
        self.check_lateness(self.traffic.next_due(), now);
        self.follow_relist(now);
        self.metrics.sample(self.options, self.began, now)?;
        if self.metrics.has_missed_p99 && self.aborted.is_none() {
            self.abort(format!("the p99 exceeds {} s", self.options.abort_p99), now);
        }
        let is_running = self.aborted.is_none();
        self.traffic.send(
            clients,
            if is_running {
                now.min(self.metrics.period.end)
            } else {
                0
            },
        );
        self.caches.iter_mut().for_each(|cache| cache.send(clients, now));
        for (apiserver, lease) in self.traffic.event_leases.iter_mut().enumerate() {
            lease.send(
                &mut clients[KubeResourceKind::Events.connection(apiserver)],
                apiserver,
                now,
            );
        }
        if now < self.metrics.period.end {
            self.compactor.send(&mut clients[self.caches.len()], now);
        }
        let is_listing = self.caches.iter().any(WatchCache::is_listing);
        let wake = self
            .traffic
            .next_due()
            .clamp(now + TICK, now + if is_listing { TICK } else { IDLE_POLL });
        loop {
            let timeout = Duration::from_nanos(wake.saturating_sub(self.now()));
            pool.poll(timeout, &mut |call, response: &mut ScannedResponse, at| {
                self.handle(call, response, at)
            })?;
            if self.now() >= wake {
                return Ok(());
            }
        }
    }

    fn handle(&mut self, call: InFlightCallTag, response: &mut ScannedResponse, at: Instant) -> io::Result<()> {
        let now = (at - self.began).as_nanos() as Nanos;
        let error = match call {
            InFlightCallTag::Write(write) => {
                if self.traffic.complete_write(write, response)? {
                    self.audit
                        .acknowledged(response.revision, write.change, WriteTimes::on_time(write.due, now))?;
                    self.metrics.record_write(write.change.resource, write.due, now);
                    if let (Some(relist), KubeResourceKind::Leases) = (&mut self.relist, write.change.resource) {
                        relist.heartbeats.record(&relist.period, write.due, now);
                    }
                }
                self.check_lateness(write.due, now);
                self.audit.unknown_writes += usize::from(response.error.is_some());
                response.error.take()
            }
            InFlightCallTag::Get(get) => {
                if self.traffic.complete_get(get, response)? {
                    self.metrics.record_get(get.due, now);
                }
                response.error.take()
            }
            InFlightCallTag::WatchCache(index) => {
                self.caches[index].handle(response, &mut self.audit, now)?;
                let has_failed = self.caches[index].counters.lists_failed >= LIST_FAILURES_MAX;
                response.error.take().filter(|_| has_failed)
            }
            InFlightCallTag::Grant(apiserver) => {
                self.traffic.event_leases[apiserver].complete(response, now);
                response.error.take()
            }
            InFlightCallTag::Compactor => self.compactor.complete(response, now),
        };
        for delivery in self.audit.deliveries.drain(..) {
            self.metrics
                .record_event(delivery.resource, delivery.write.due, delivery.arrived);
        }
        if let Some(error) = error {
            self.failed += 1;
            self.abort(format!("a request failed: {error}"), now);
        }
        Ok(())
    }

    fn check_lateness(&mut self, due: Nanos, now: Nanos) {
        let limit = self.options.abort_after;
        if now.saturating_sub(due) > nanos(limit) && self.aborted.is_none() && due < self.metrics.period.end {
            self.abort(format!("a request was more than {limit} s late"), now);
        }
    }

    /// Ends the measurement and sends no new requests.
    fn abort(&mut self, reason: String, now: Nanos) {
        self.aborted.get_or_insert(reason);
        let period = &mut self.metrics.period;
        *period = period.start.min(now)..period.end.min(now);
    }

    fn restart_apiservers(&mut self) {
        self.caches.iter_mut().for_each(WatchCache::restart);
        self.metrics.period.end = Nanos::MAX;
        self.relist = Some(ApiserverRestart {
            period: self.now()..Nanos::MAX,
            listed_at: None,
            heartbeats: LatencyStats::new(),
        });
    }

    /// Notes when the lists have ended and the watches have caught up, after which the measurement may end.
    fn follow_relist(&mut self, now: Nanos) {
        let is_running = |relist: &&mut ApiserverRestart| relist.period.end == Nanos::MAX && self.aborted.is_none();
        let Some(relist) = self.relist.as_mut().filter(is_running) else {
            return;
        };
        if !self.caches.iter().any(WatchCache::is_listing) {
            relist.listed_at.get_or_insert(now);
        }
        if self.caches.iter().all(|cache| cache.has_caught_up(&self.audit)) {
            relist.period.end = now;
            self.metrics.period.end = now.max(self.metrics.period.start + nanos(self.options.seconds));
        }
    }

    fn drain(&mut self, pool: &mut ConnectionPool<InFlightCallTag>) -> io::Result<()> {
        loop {
            self.step(pool)?;
            let has_backlog = self.aborted.is_none() && self.traffic.next_due() < self.metrics.period.end;
            if !has_backlog && self.traffic.outstanding == 0 {
                // An aborted run does not wait for lists, so it verifies only what the watches have delivered.
                let is_abandoned = self.aborted.is_some() && self.caches.iter().any(WatchCache::is_listing);
                if self.audit.is_complete()? || is_abandoned {
                    return Ok(());
                }
            }
            if self.now() > self.metrics.period.end + DRAIN_TIMEOUT {
                let message = format!(
                    "responses or events are still missing after {} s",
                    DRAIN_TIMEOUT as f64 / SECOND
                );
                return Err(io::Error::new(io::ErrorKind::TimedOut, message));
            }
        }
    }

    fn report(&self) -> io::Result<Value> {
        let total =
            |field: fn(&WatchCacheCounters) -> u64| self.caches.iter().map(|cache| field(&cache.counters)).sum::<u64>();
        let mut report = self.metrics.report(self.options)?;
        report["node_count"] = json!(self.options.nodes);
        report["pod_count"] = json!(self.options.objects(KubeResourceKind::Pods));
        report["aborted"] = json!(self.aborted);
        report["failed"] = json!(self.failed);
        report["refused"] = json!(self.traffic.refused);
        report["conflicts"] = json!(self.traffic.conflicts);
        report["compactions"] = json!(self.compactor.compactions);
        report["watches_cancelled"] = json!(total(|counters| counters.watches_cancelled));
        report["expired_events"] = json!(total(|counters| counters.expired_events) / APISERVERS as u64);
        if let Some(ApiserverRestart {
            period,
            listed_at,
            heartbeats,
        }) = &self.relist
        {
            let since_start = |at: Nanos| at.saturating_sub(period.start).max(1) as f64 / SECOND;
            report["relist"] = json!({
                "seconds": (period.end != Nanos::MAX).then(|| since_start(period.end)),
                "list_seconds": listed_at.map(since_start),
                "keys": total(|counters| counters.listed_keys),
                "bytes": total(|counters| counters.listed_bytes),
                "lists_failed": total(|counters| counters.lists_failed),
                "heartbeats": heartbeats.report(since_start(period.end.min(self.metrics.period.end))),
            });
        }
        Ok(report)
    }
}
