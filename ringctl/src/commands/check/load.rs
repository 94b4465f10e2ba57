//! Generates a load of puts to random keys, with one request in flight per client.

use futures_util::future::join_all;
use ringctl_online::failure::describe;
use ringctl_online::terminal::StopSignals;
use ringctl_output::progress::Progress;
use ringd_client::proto::PutRequest;
use ringd_client::{Bytes, Client};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::time::Duration;
use tokio::time::Instant;

/// The longest delay that a fixed-rate write load makes up for. This covers the timer's granularity but not a stall of
/// the cluster, which must show as lost throughput.
const CATCH_UP_MAX: Duration = Duration::from_millis(20);

#[derive(Clone, Copy)]
pub(crate) enum WriteLoadLimit {
    /// Write at `rate` writes per second for `duration`.
    Timed { rate: u32, duration: Duration },
    /// This many writes, as fast as possible.
    Counted(u64),
}

pub(crate) struct WriteLoad<'a> {
    prefix: &'a str,
    key_bytes: usize,
    value: Bytes,
    limit: WriteLoadLimit,
    random: RandomState,
    started: Instant,
    issued: Cell<u64>,
    /// When the next write of a fixed-rate load is due.
    due: Cell<Instant>,
    statistics: RefCell<WriteLoadStats>,
    progress: RefCell<Progress>,
}

/// The results of a write load. Latencies are in seconds, and cover the successful writes.
#[derive(Default)]
pub(crate) struct WriteLoadStats {
    successes: u64,
    sum: f64,
    sum_of_squares: f64,
    pub slowest: f64,
    elapsed: Duration,
    /// The number of failures by error text.
    pub errors: BTreeMap<String, u64>,
    pub is_interrupted: bool,
}

impl WriteLoadStats {
    pub(super) fn throughput(&self) -> f64 {
        self.successes as f64 / self.elapsed.as_secs_f64()
    }

    /// The standard deviation of the latency.
    pub(super) fn deviation(&self) -> f64 {
        let count = self.successes.max(1) as f64;
        (self.sum_of_squares / count - (self.sum / count).powi(2))
            .max(0.0)
            .sqrt()
    }
}

impl<'a> WriteLoad<'a> {
    pub(super) fn new(
        prefix: &'a str,
        (key_bytes, value_bytes): (usize, usize),
        limit: WriteLoadLimit,
    ) -> WriteLoad<'a> {
        let total = match limit {
            WriteLoadLimit::Timed { duration, .. } => duration.as_secs(),
            WriteLoadLimit::Counted(writes) => writes,
        };
        WriteLoad {
            prefix,
            key_bytes,
            value: vec![0; value_bytes].into(),
            limit,
            random: RandomState::new(),
            started: Instant::now(),
            issued: Cell::new(0),
            due: Cell::new(Instant::now()),
            statistics: RefCell::default(),
            progress: Progress::of("writing", total).into(),
        }
    }

    /// Runs the write load. After a signal, waits for the writes in flight, so that the cleanup deletes every key.
    pub(super) async fn run(self, clients: &[Client], signals: &mut StopSignals) -> WriteLoadStats {
        {
            let mut writers = std::pin::pin!(join_all(clients.iter().map(|client| self.write_all(client))));
            tokio::select! {
                _ = &mut writers => {}
                () = signals.received() => {
                    self.statistics.borrow_mut().is_interrupted = true;
                    tokio::select! {
                        _ = writers => {}
                        () = signals.received() => {}
                    }
                }
            }
        }
        WriteLoadStats {
            elapsed: self.started.elapsed(),
            ..self.statistics.into_inner()
        }
    }

    async fn write_all(&self, client: &Client) {
        while let Some(key) = self.next_key().await {
            let sent = Instant::now();
            let result = client.call(PutRequest::new(key, self.value.clone())).await;
            let latency = sent.elapsed().as_secs_f64();
            let mut statistics = self.statistics.borrow_mut();
            match result {
                Ok(_) => {
                    statistics.successes += 1;
                    statistics.sum += latency;
                    statistics.sum_of_squares += latency * latency;
                    statistics.slowest = statistics.slowest.max(latency);
                }
                Err(error) => *statistics.errors.entry(describe(error)).or_default() += 1,
            }
        }
    }

    /// Waits until the next write is due. Returns `None` at the end of the load.
    async fn next_key(&self) -> Option<Vec<u8>> {
        if self.statistics.borrow().is_interrupted {
            return None;
        }
        let number = self.issued.replace(self.issued.get() + 1);
        let position = match self.limit {
            WriteLoadLimit::Counted(writes) if number >= writes => return None,
            WriteLoadLimit::Counted(_) => number,
            WriteLoadLimit::Timed { rate, duration } => {
                let due = self.due.get().max(Instant::now() - CATCH_UP_MAX);
                if due >= self.started + duration {
                    return None;
                }
                self.due.set(due + Duration::from_secs(1) / rate);
                tokio::time::sleep_until(due).await;
                self.started.elapsed().as_secs()
            }
        };
        self.progress.borrow_mut().set_position(position);
        let mut key = [self.prefix.as_bytes(), &self.random.hash_one(number).to_be_bytes()].concat();
        key.resize(self.prefix.len() + self.key_bytes, 0);
        Some(key)
    }
}
