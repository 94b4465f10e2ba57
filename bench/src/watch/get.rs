//! Gets while watches catch up, like etcd's `benchmark watch-get`. Watches on one key start at the first of a few
//! events, while a client sends serializable gets, one at a time, until every watch has every event.

use super::streams::WatchStreams;
use super::{Options, STALL_TIMEOUT, await_any};
use crate::load::connection::Connection;
use crate::load::process::cpu_time;
use crate::load::revision;
use crate::load::series;
use crate::load::template::{Call, RequestTemplate, key_of};
use crate::wire::Http2Connection;
use hdrhistogram::Histogram;
use ringd_proto::etcdserverpb::WatchCreateRequest;
use serde_json::json;
use std::io;
use std::time::{Duration, Instant};

/// The maximum number of pending watch creations per connection, chosen to fit the smallest flow-control window.
const CREATING: usize = 500;
const PUT: usize = 0;
const GET: usize = 1;

struct WatchGetResults {
    events: u64,
    elapsed: Duration,
    server_cpu: Option<Duration>,
    client_cpu: Duration,
    latency_ns: Histogram<u64>,
}

/// Runs the `watch-get` benchmark and prints the results.
pub(super) fn run(options: &Options) -> io::Result<()> {
    let mut client = Connection::open(options.address, 2, 1)?;
    let templates = [
        RequestTemplate::put(options.value_bytes),
        RequestTemplate::get(true, options.value_bytes),
    ];
    let before = revision(options.address)?;
    for _ in 0..options.events {
        put(&mut client, &templates)?;
    }
    let results = catch_up(options, &mut client, &templates, before + 1)?;
    println!("{}", describe(&results, revision(options.address)? - before));
    match &options.histogram {
        Some(path) => series::store(&results.latency_ns, path),
        None => Ok(()),
    }
}

/// Sends gets while the watches catch up from `start_revision`.
fn catch_up(
    options: &Options,
    client: &mut Connection,
    templates: &[RequestTemplate; 2],
    start_revision: i64,
) -> io::Result<WatchGetResults> {
    let expected = options.events * (options.connections * options.streams * options.watches) as u64;
    let server_cpu = || options.process.map(cpu_time).transpose();
    let (began, server_began, client_began) = (Instant::now(), server_cpu()?, cpu_time(std::process::id())?);
    let mut watching = (0..options.connections)
        .map(|_| WatchConnection::open(options, start_revision))
        .collect::<io::Result<Vec<_>>>()?;
    let (mut events, mut latency_ns) = (0, series::histogram()?);
    start(client, templates, GET);
    while events < expected {
        client.wire.flush()?;
        for connection in &mut watching {
            connection.request_more();
            connection.streams.wire.flush()?;
        }
        let polled = await_all(client, &watching)?;
        if polled.first().is_some_and(|polled| polled.revents != 0) {
            let mut ended = None;
            client.receive(&mut |call| ended = Some(call))?;
            if let Some(call) = ended {
                if !call.ok {
                    return Err(io::Error::other("a get failed"));
                }
                latency_ns.saturating_record((call.ended - call.began).as_nanos() as u64);
                start(client, templates, GET);
            }
        }
        for (connection, polled) in watching.iter_mut().zip(polled.iter().skip(1)) {
            if polled.revents != 0 {
                connection.streams.receive(&mut |_| events += 1)?;
            }
        }
    }
    if events > expected {
        return Err(io::Error::other(format!(
            "received {events} events, expected {expected}"
        )));
    }
    Ok(WatchGetResults {
        events,
        elapsed: began.elapsed(),
        server_cpu: server_cpu()?
            .zip(server_began)
            .map(|(after, before)| after.saturating_sub(before)),
        client_cpu: cpu_time(std::process::id())?.saturating_sub(client_began),
        latency_ns,
    })
}

fn describe(results: &WatchGetResults, revision_increase: i64) -> serde_json::Value {
    let seconds = results.elapsed.as_secs_f64();
    let per_event = |cpu: Duration| cpu.as_secs_f64() * 1e6 / results.events.max(1) as f64;
    let at = |share: f64| results.latency_ns.value_at_quantile(share) as f64 / 1e3;
    json!({
        "calls": results.latency_ns.len(),
        "seconds": seconds,
        "rate": results.latency_ns.len() as f64 / seconds,
        "event_rate": results.events as f64 / seconds,
        "events": results.events,
        "p50_us": at(0.5),
        "p90_us": at(0.9),
        "p99_us": at(0.99),
        "p999_us": at(0.999),
        "max_us": results.latency_ns.max() as f64 / 1e3,
        "server_cpu_us": results.server_cpu.map(per_event),
        "client_cpu_us": per_event(results.client_cpu),
        "client_busy": results.client_cpu.as_secs_f64() / seconds,
        "failed": 0,
        "revision_rose": revision_increase,
        "latency": series::distribution(&results.latency_ns),
    })
}

/// A connection and the watches that it has yet to request.
struct WatchConnection {
    streams: WatchStreams,
    stream_ids: Vec<u32>,
    watch: WatchCreateRequest,
    requested: usize,
    wanted: usize,
}

impl WatchConnection {
    fn open(options: &Options, start_revision: i64) -> io::Result<WatchConnection> {
        let mut streams = WatchStreams::open(options.address)?;
        Ok(WatchConnection {
            stream_ids: (0..options.streams).map(|_| streams.open_stream()).collect(),
            streams,
            watch: WatchCreateRequest {
                key: key_of(0).into(),
                start_revision,
                prev_kv: options.prev_kv,
                ..Default::default()
            },
            requested: 0,
            wanted: options.streams * options.watches,
        })
    }

    /// Sends more watch create requests, until `CREATING` of them are pending.
    fn request_more(&mut self) {
        let limit = self.streams.created + CREATING;
        while self.requested < self.wanted.min(limit) {
            let stream_id = self.stream_ids[self.requested % self.stream_ids.len()];
            self.streams.add(stream_id, self.watch.clone());
            self.requested += 1;
        }
    }
}

fn start(client: &mut Connection, templates: &[RequestTemplate; 2], template: usize) {
    let call = Call {
        template,
        ..Call::default()
    };
    client.start(0, &templates[template], call, 1, Instant::now());
}

/// Sends one put and waits for its response.
fn put(client: &mut Connection, templates: &[RequestTemplate; 2]) -> io::Result<()> {
    start(client, templates, PUT);
    let mut ok = None;
    while ok.is_none() {
        client.wire.flush()?;
        await_all(client, &[])?;
        client.receive(&mut |call| ok = Some(call.ok))?;
    }
    match ok {
        Some(true) => Ok(()),
        _ => Err(io::Error::other("a put failed")),
    }
}

fn await_all(client: &Connection, watching: &[WatchConnection]) -> io::Result<Vec<libc::pollfd>> {
    let watching = watching.iter().map(|connection| &connection.streams.wire);
    let wires: Vec<&Http2Connection> = std::iter::once(&client.wire).chain(watching).collect();
    await_any(wires.into_iter(), STALL_TIMEOUT)
}
