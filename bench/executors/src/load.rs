//! The load generator: connections with one request in flight each, on a ringd serve core. It verifies that each
//! response matches its request and, at the end, that the file holds the acknowledged requests.

use crate::job::{self, ANSWER_BYTES, BLOCK_BYTES, FILE_BYTES, NOWHERE, REQUEST_BYTES};
use clap::Args;
use hdrhistogram::Histogram;
use ringd::reactor::serve::{self, Notify, ReactorThreadOptions, ServeCore, SocketStream};
use serde_json::{Value, json};
use std::cell::{Cell, RefCell};
use std::error::Error;
use std::io;
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::mpsc;
use std::time::{Duration, Instant};

/// The time before measurement starts.
const WARM_UP: Duration = Duration::from_millis(300);
/// The timeout for the last responses.
const LAST_ANSWERS: Duration = Duration::from_secs(10);
/// Longer latencies are recorded as this value.
const LATENCY_MAX: Duration = Duration::from_secs(60);

/// The load generator's options.
#[derive(Args)]
pub struct Load {
    /// The server's address
    address: SocketAddr,
    /// The server's process ID, for measuring its CPU time
    #[arg(long)]
    process: u32,
    /// The number of connections, each with one request in flight
    #[arg(long, default_value_t = 64)]
    connections: usize,
    /// The duration of the measurement
    #[arg(long, default_value_t = 5.0)]
    seconds: f64,
    /// The server's log file, to verify acknowledged requests; omit it for a server that does not write
    #[arg(long)]
    file: Option<PathBuf>,
}

#[derive(Clone, Copy, PartialEq)]
enum Phase {
    WarmUp,
    Counted,
    Over,
}

/// An acknowledged request, ordered by log position.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Acknowledged {
    place: u64,
    number: u64,
}

/// State shared by the connections.
struct Run {
    phase: Cell<Phase>,
    last_number: Cell<u64>,
    latencies: RefCell<Histogram<u32>>,
    /// For each slot of the file, the last request that was acknowledged there.
    acknowledged: RefCell<Vec<Option<Acknowledged>>>,
    open: Cell<usize>,
    all_ended: Notify,
    failure: RefCell<Option<io::Error>>,
}

/// Runs the load and prints the results as JSON.
pub fn run(load: Load) -> Result<(), Box<dyn Error>> {
    let (sender, receiver) = mpsc::channel();
    let options = ReactorThreadOptions {
        name: "load".to_string(),
        ..ReactorThreadOptions::default()
    };
    let _core = ServeCore::start(options, move || async move {
        let _ = sender.send(measure(&load).await);
    })?;
    println!("{}", receiver.recv()??);
    Ok(())
}

async fn measure(load: &Load) -> io::Result<Value> {
    let run = Rc::new(Run::new(load.connections)?);
    for _ in 0..load.connections {
        let stream = SocketStream::from_socket(TcpStream::connect(load.address)?.into());
        serve::spawn(run.clone().converse(stream));
    }
    serve::sleep(WARM_UP).await;
    let cpu_times = || io::Result::Ok((cpu_time(load.process)?, cpu_time(std::process::id())?));
    let (began, (server_before, own_before)) = (Instant::now(), cpu_times()?);
    run.phase.set(Phase::Counted);
    serve::sleep(Duration::from_secs_f64(load.seconds)).await;
    run.phase.set(Phase::Over);
    let (took, (server, own)) = (began.elapsed().as_secs_f64(), cpu_times()?);
    let has_ended = serve::timeout(LAST_ANSWERS, run.all_ended.notified()).await.is_some();
    if let Some(failure) = run.failure.take() {
        return Err(failure);
    }
    if !has_ended {
        let open = run.open.get();
        return Err(io::Error::other(format!(
            "{open} requests were not answered within {LAST_ANSWERS:?}"
        )));
    }
    let found = match &load.file {
        Some(file) => run.check(file)?,
        None => 0,
    };
    let latencies = run.latencies.borrow();
    let microseconds = |quantile| latencies.value_at_quantile(quantile) as f64 / 1e3;
    Ok(json!({
        "rate": latencies.len() as f64 / took,
        "p50_us": microseconds(0.5),
        "p90_us": microseconds(0.9),
        "p99_us": microseconds(0.99),
        "p999_us": microseconds(0.999),
        "server_cpu_us": server.saturating_sub(server_before).as_secs_f64() * 1e6 / latencies.len() as f64,
        "client_busy": own.saturating_sub(own_before).as_secs_f64() / took,
        "found_in_file": found,
    }))
}

impl Run {
    fn new(connections: usize) -> io::Result<Run> {
        let latencies = Histogram::new_with_max(LATENCY_MAX.as_nanos() as u64, 3).map_err(io::Error::other)?;
        Ok(Run {
            phase: Cell::new(Phase::WarmUp),
            last_number: Cell::new(0),
            latencies: RefCell::new(latencies),
            acknowledged: RefCell::new(vec![None; FILE_BYTES as usize / REQUEST_BYTES]),
            open: Cell::new(connections),
            all_ended: Notify::new(),
            failure: RefCell::default(),
        })
    }

    async fn converse(self: Rc<Run>, stream: SocketStream) {
        while self.phase.get() != Phase::Over {
            if let Err(error) = self.round_trip(&stream).await {
                self.failure.replace(Some(error));
                break;
            }
        }
        self.open.set(self.open.get() - 1);
        if self.open.get() == 0 {
            self.all_ended.notify();
        }
    }

    /// Sends one request and verifies its response.
    async fn round_trip(&self, stream: &SocketStream) -> io::Result<()> {
        let number = self.last_number.get() + 1;
        self.last_number.set(number);
        let began = Instant::now();
        stream.write_all(&job::request(number)).await?;
        let (answered, place) = job::read_answer(&receive(stream).await?);
        if self.phase.get() == Phase::Counted {
            self.latencies
                .borrow_mut()
                .saturating_record(began.elapsed().as_nanos() as u64);
        }
        if answered != number {
            return Err(io::Error::other(format!(
                "request {number} got the answer to {answered}"
            )));
        }
        if place != NOWHERE {
            let last = &mut self.acknowledged.borrow_mut()[(place % FILE_BYTES) as usize / REQUEST_BYTES];
            *last = (*last).max(Some(Acknowledged { place, number }));
        }
        Ok(())
    }

    /// Verifies that the file holds every acknowledged request that was not overwritten, and returns their count. A
    /// write overwrites whole blocks, including their padding.
    fn check(&self, file: &Path) -> io::Result<usize> {
        let written = std::fs::read(file)?;
        let acknowledged = self.acknowledged.borrow();
        let last = acknowledged.iter().flatten().max();
        let last = last.ok_or_else(|| io::Error::other("no request was written"))?;
        let end = (last.place + 1).next_multiple_of(BLOCK_BYTES as u64);
        let is_kept = |each: &&Acknowledged| each.place + FILE_BYTES >= end;
        let mut found = 0;
        for Acknowledged { place, number } in acknowledged.iter().flatten().filter(is_kept) {
            let offset = (place % FILE_BYTES) as usize;
            if written.get(offset..offset + REQUEST_BYTES) != Some(&job::request(*number)) {
                return Err(io::Error::other(format!(
                    "request {number} is not in the file at {offset}"
                )));
            }
            found += 1;
        }
        Ok(found)
    }
}

/// The CPU time of a process's threads, including kernel workers. Reads schedstat for nanosecond resolution:
/// /proc/PID/stat is too coarse for a server with one connection.
fn cpu_time(process: u32) -> io::Result<Duration> {
    let mut nanoseconds = 0;
    for thread in std::fs::read_dir(format!("/proc/{process}/task"))? {
        let Ok(text) = std::fs::read_to_string(thread?.path().join("schedstat")) else {
            // The thread has just exited.
            continue;
        };
        let first = text
            .split_ascii_whitespace()
            .next()
            .and_then(|word| word.parse::<u64>().ok());
        nanoseconds += first.ok_or_else(|| io::Error::other(format!("no time in schedstat: {text:?}")))?;
    }
    Ok(Duration::from_nanos(nanoseconds))
}

async fn receive(stream: &SocketStream) -> io::Result<[u8; ANSWER_BYTES]> {
    let (mut answer, mut length) = ([0; ANSWER_BYTES], 0);
    while length < ANSWER_BYTES {
        let bytes = stream.receive().await?;
        let place = answer.get_mut(length..length + bytes.len());
        match (place, bytes.len()) {
            (_, 0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            (None, _) => return Err(io::Error::other("received more bytes than one response")),
            (Some(place), more) => {
                place.copy_from_slice(&bytes);
                length += more;
            }
        }
    }
    Ok(answer)
}
