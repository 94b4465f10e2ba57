//! The modelled part of a run: watches, reads and renewals of leases, none of which are in a WAL.
//!
//! Every scratch member gets what the captured member got. This has a thread of its own, so that decoding events does
//! not delay the writes.

use super::limits::{LEASE_TTL_S, READ_BYTES_MAX, READS_IN_FLIGHT_MAX, WATCHES_MAX};
use super::script::Summary;
use futures_util::future::try_join_all;
use ringctl_trial::traffic::Traffic;
use ringd_client::proto::watch_request::RequestUnion;
use ringd_client::proto::{
    LeaseKeepAliveRequest, LeaseKeepAliveResponse, RangeRequest, WatchCreateRequest, WatchRequest,
};
use ringd_client::{Bytes, Client, ClientBuilder, Method, Result};
use serde::Serialize;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::thread;
use std::time::Duration;
use tokio::sync::{Semaphore, oneshot, watch};
use tokio::time::{Instant, sleep_until};

const WATCH: Method = Method::read("/etcdserverpb.Watch/Watch");
const KEEP_ALIVE: Method = Method::read("/etcdserverpb.Lease/LeaseKeepAlive");
/// The watches of a member share this many streams, each of which can buffer 2 MiB.
const STREAMS: usize = 16;

/// The load on each member at the captured pace.
#[derive(Clone, Serialize)]
pub(super) struct Model {
    pub reads_per_second: f64,
    pub renewals_per_second: f64,
    pub resources: usize,
    /// In the whole cluster.
    pub watches_per_resource: usize,
    /// The watches of each member on keys that are not written.
    pub idle_watches: usize,
}

impl Model {
    pub(super) fn new(traffic: Traffic, resources: usize, members: usize) -> Model {
        let wanted = (traffic.events_per_change * members as f64).round() as usize;
        let watches_per_resource = wanted.min(WATCHES_MAX / resources.max(1)).max(1);
        let active = resources * watches_per_resource / members;
        Model {
            reads_per_second: traffic.reads_per_second,
            renewals_per_second: traffic.renewals_per_second,
            resources,
            watches_per_resource,
            idle_watches: (traffic.watches as usize).saturating_sub(active).min(WATCHES_MAX),
        }
    }
}

/// A `WatchResponse` whose events are only counted.
#[derive(Clone, PartialEq, prost::Message)]
struct CountedEvents {
    #[prost(bool, tag = "4")]
    canceled: bool,
    #[prost(bytes = "bytes", repeated, tag = "11")]
    events: Vec<Bytes>,
}

#[derive(Default)]
struct Counters {
    events: AtomicU64,
    reads: AtomicU64,
    failures: AtomicU64,
}

/// The counts of the modelled clients' responses during a run.
#[derive(Clone, Copy, Serialize)]
pub(super) struct Served {
    pub events: u64,
    pub reads: u64,
    /// Failed reads, canceled watches and broken streams.
    pub failures: u64,
}

pub(super) struct Readers {
    counters: Arc<Counters>,
    /// Closing this ends the thread.
    _stop: oneshot::Sender<()>,
}

struct Load {
    model: Model,
    prefixes: Vec<Vec<u8>>,
    reads_in_flight: usize,
    speed: f64,
    recent_key: watch::Receiver<Bytes>,
    counters: Arc<Counters>,
}

impl Readers {
    /// Returns once all watches are established. `members` are the options of their clients.
    pub(super) async fn start(
        members: Vec<ClientBuilder>,
        model: &Model,
        summary: &Summary,
        speed: u32,
        recent_key: watch::Receiver<Bytes>,
    ) -> Result<Readers, String> {
        let counters = Arc::new(Counters::default());
        let load = Load {
            model: model.clone(),
            prefixes: summary.prefixes.clone(),
            reads_in_flight: (READ_BYTES_MAX / summary.largest_bytes.max(1)).clamp(1, READS_IN_FLIGHT_MAX),
            speed: speed.into(),
            recent_key,
            counters: counters.clone(),
        };
        let (stop, stopped) = oneshot::channel();
        let (started, has_started) = oneshot::channel();
        let failed = |error: &dyn std::error::Error| format!("failed to start the watches and reads: {error}");
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| failed(&error))?;
        let serve = async move {
            // Both fail only once the run is over.
            let _ = started.send(load.start(members).await);
            let _ = stopped.await;
        };
        let spawned = thread::Builder::new().spawn(move || runtime.block_on(serve));
        spawned.map_err(|error| failed(&error))?;
        let result = has_started.await.map_err(|error| failed(&error))?;
        result.map_err(|error| failed(&error))?;
        Ok(Readers { counters, _stop: stop })
    }

    pub(super) fn finish(self) -> Served {
        Served {
            events: self.counters.events.load(Relaxed),
            reads: self.counters.reads.load(Relaxed),
            failures: self.counters.failures.load(Relaxed),
        }
    }
}

impl Load {
    async fn start(&self, members: Vec<ClientBuilder>) -> Result<()> {
        let clients = try_join_all(members.into_iter().map(ClientBuilder::connect)).await?;
        let mut streams = vec![Vec::new(); clients.len() * STREAMS];
        let copies = self.model.watches_per_resource;
        let active = (self.prefixes.iter()).flat_map(|prefix| std::iter::repeat_n(prefix.clone(), copies));
        let idle = (0..self.model.idle_watches * clients.len()).map(|number| format!("\0idle/{number}/").into_bytes());
        for (stream, prefix) in (0..streams.len()).cycle().zip(active.chain(idle)) {
            streams[stream].push(prefix);
        }
        let watches = streams.iter().zip(clients.iter().cycle());
        try_join_all(watches.map(|(prefixes, client)| self.watch(client, prefixes))).await?;
        for client in clients {
            if self.model.renewals_per_second > 0.0 {
                self.renew(&client).await?;
            }
            if self.model.reads_per_second > 0.0 {
                self.read(client);
            }
        }
        Ok(())
    }

    async fn watch(&self, client: &Client, prefixes: &[Vec<u8>]) -> Result<()> {
        let mut requests = prefixes.iter().map(|prefix| {
            let create = WatchCreateRequest {
                prev_kv: true,
                // Otherwise a watch that lags gets a thousand values in one response.
                fragment: true,
                ..WatchCreateRequest::prefix(prefix)
            };
            WatchRequest {
                request_union: Some(RequestUnion::CreateRequest(create)),
            }
        });
        let Some(first) = requests.next() else { return Ok(()) };
        let (sender, mut responses) = client.bidi_stream::<_, CountedEvents>(WATCH, &first).await?;
        responses.next().await.transpose()?;
        for request in requests {
            sender.send(&request).await?;
            responses.next().await.transpose()?;
        }
        let counters = self.counters.clone();
        tokio::spawn(async move {
            let _open = sender;
            while let Some(Ok(response)) = responses.next().await {
                counters.events.fetch_add(response.events.len() as u64, Relaxed);
                counters.failures.fetch_add(response.canceled.into(), Relaxed);
            }
            counters.failures.fetch_add(1, Relaxed);
        });
        Ok(())
    }

    /// Renewals cost the same whichever lease they are for, so one lease stands for all.
    async fn renew(&self, client: &Client) -> Result<()> {
        let id = client.grant_lease(Duration::from_secs(LEASE_TTL_S as u64)).await?.id;
        let request = LeaseKeepAliveRequest { id };
        let stream = client.bidi_stream::<_, LeaseKeepAliveResponse>(KEEP_ALIVE, &request);
        let (sender, mut responses) = stream.await?;
        let mut ticks = Ticks::new(self.model.renewals_per_second * self.speed);
        tokio::spawn(async move {
            while sender.send(&request).await.is_ok() {
                ticks.next().await;
            }
        });
        let counters = self.counters.clone();
        tokio::spawn(async move {
            while let Some(Ok(_)) = responses.next().await {}
            counters.failures.fetch_add(1, Relaxed);
        });
        Ok(())
    }

    fn read(&self, client: Client) {
        let mut ticks = Ticks::new(self.model.reads_per_second * self.speed);
        let recent_key = self.recent_key.clone();
        let counters = self.counters.clone();
        let places = Arc::new(Semaphore::new(self.reads_in_flight));
        tokio::spawn(async move {
            while let Ok(place) = places.clone().acquire_owned().await {
                ticks.next().await;
                let request = RangeRequest::key(&*recent_key.borrow());
                let client = client.clone();
                let counters = counters.clone();
                tokio::spawn(async move {
                    let is_served = client.call(request).await.is_ok();
                    let counter = if is_served { &counters.reads } else { &counters.failures };
                    counter.fetch_add(1, Relaxed);
                    drop(place);
                });
            }
        });
    }
}

/// A fixed rate, which catches up after a delay.
struct Ticks {
    interval: Duration,
    due: Instant,
}

impl Ticks {
    fn new(per_second: f64) -> Ticks {
        Ticks {
            interval: Duration::from_secs_f64(per_second.recip().clamp(0.0, 3600.0)),
            due: Instant::now(),
        }
    }

    async fn next(&mut self) {
        self.due += self.interval;
        // A timer that has expired would still wait for the next millisecond.
        if self.due > Instant::now() {
            sleep_until(self.due).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn watches_give_the_captured_events_and_add_up_to_the_captured_number() {
        for (events_per_change, watches, members, expected) in [
            (0.0, 0, 1, (1, 0)),
            (1.0, 60, 1, (1, 50)),
            (0.33, 20, 3, (1, 17)),
            (1.0, 60, 3, (3, 50)),
            (1e9, u64::MAX, 1, (WATCHES_MAX / 10, WATCHES_MAX)),
        ] {
            let traffic = Traffic {
                events_per_change,
                watches,
                ..Traffic::default()
            };
            let model = Model::new(traffic, 10, members);
            assert_eq!((model.watches_per_resource, model.idle_watches), expected);
        }
    }
}
