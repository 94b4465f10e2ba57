//! Sends a script's writes at their times, and measures each from the time at which it was due.
//!
//! A thread reads the script and releases each step when it is due, because tokio's timers would add up to a
//! millisecond. A step then enters the window, waits there for the steps that it depends on, and is sent.

use super::limits::{LATENCY_LIMIT, WINDOW_BYTES, WINDOW_WRITES};
use super::revisions::RevisionMap;
use super::script::ScriptReader;
use super::step::{Step, Write};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use hdrhistogram::Histogram;
use ringctl_output::progress::Activity;
use ringd_client::{Bytes, Client};
use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::sync::mpsc::{self as blocking, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};
use tokio::sync::{mpsc, watch};

/// The steps that are due and have not entered the window. They count against no bound on bytes.
const RELEASED_STEPS_MAX: usize = 16;

/// The latencies of a run.
pub(super) struct Latencies {
    /// In microseconds.
    pub histogram: Histogram<u64>,
    /// The periods in which a write that exceeded the limit was due and incomplete.
    pub slow_periods: Vec<Range<Instant>>,
    /// The time that those writes spent waiting for other writes, and for the server.
    pub time_in_order: Duration,
    pub time_in_server: Duration,
    /// The longest time from a request to its response.
    pub slowest_response: Duration,
}

impl Latencies {
    fn new() -> Latencies {
        Latencies {
            histogram: Histogram::new(3).expect("a valid precision"),
            slow_periods: Vec::new(),
            time_in_order: Duration::ZERO,
            time_in_server: Duration::ZERO,
            slowest_response: Duration::ZERO,
        }
    }

    fn add(&mut self, slot: &Slot, sent: Instant, now: Instant) {
        let latency = now - slot.due;
        // The histogram grows to fit any value.
        let _ = self.histogram.record(latency.as_micros() as u64);
        self.slowest_response = self.slowest_response.max(now - sent);
        if latency <= LATENCY_LIMIT {
            return;
        }
        self.time_in_order += sent - slot.entered;
        self.time_in_server += now - sent;
        match self.slow_periods.last_mut() {
            Some(last) if last.end >= slot.due => last.end = now,
            _ => self.slow_periods.push(slot.due..now),
        }
    }
}

struct Released {
    step: Step,
    bytes: usize,
    due: Instant,
}

/// A step in the window.
struct Slot {
    step: Step,
    bytes: usize,
    due: Instant,
    entered: Instant,
    /// The number of incomplete steps that it waits for.
    awaited: usize,
    dependents: Vec<u64>,
    is_complete: bool,
}

/// The steps from the oldest incomplete one on.
#[derive(Default)]
struct Window {
    slots: VecDeque<Slot>,
    /// The number of the first slot.
    first: u64,
    bytes: usize,
    /// The steps that can be sent.
    ready: VecDeque<u64>,
}

impl Window {
    fn has_room(&self) -> bool {
        self.slots.len() < WINDOW_WRITES && self.bytes < WINDOW_BYTES
    }

    fn slot(&mut self, number: u64) -> &mut Slot {
        &mut self.slots[(number - self.first) as usize]
    }

    fn enter(&mut self, Released { step, bytes, due }: Released) {
        let number = self.first + self.slots.len() as u64;
        let distances = if step.waits_for_all { &[][..] } else { &step.waits_for };
        // A step that waits for all is released when it becomes the first.
        let mut awaited = usize::from(step.waits_for_all && !self.slots.is_empty());
        for distance in distances {
            let position = self.slots.len().checked_sub(*distance as usize);
            if let Some(earlier) = position.and_then(|position| self.slots.get_mut(position))
                && !earlier.is_complete
            {
                earlier.dependents.push(number);
                awaited += 1;
            }
        }
        if awaited == 0 {
            self.ready.push_back(number);
        }
        self.bytes += bytes;
        self.slots.push_back(Slot {
            step,
            bytes,
            due,
            entered: Instant::now(),
            awaited,
            dependents: Vec::new(),
            is_complete: false,
        });
    }

    fn complete(&mut self, number: u64) {
        let slot = self.slot(number);
        slot.is_complete = true;
        let mut dependents = std::mem::take(&mut slot.dependents);
        self.bytes -= self.slot(number).bytes;
        let was_first = number == self.first;
        while self.slots.pop_front_if(|slot| slot.is_complete).is_some() {
            self.first += 1;
        }
        if was_first && self.slots.front().is_some_and(|slot| slot.step.waits_for_all) {
            dependents.push(self.first);
        }
        for dependent in dependents {
            let slot = self.slot(dependent);
            slot.awaited -= 1;
            if slot.awaited == 0 {
                self.ready.push_back(dependent);
            }
        }
    }
}

/// The fields of a response that a run checks.
#[derive(Default)]
struct Response {
    /// Only that of a write which a compare can refer to.
    revision: Option<i64>,
    has_failed: bool,
}

async fn send(client: &Client, write: Option<Write>) -> ringd_client::Result<Response> {
    let mut response = Response::default();
    match write {
        Some(Write::Put(put)) => response.revision = Some(client.call(put).await?.revision()),
        Some(Write::Txn(txn)) => {
            let txn = client.call(txn).await?;
            response.revision = Some(txn.revision());
            response.has_failed = !txn.succeeded;
        }
        Some(Write::Delete(delete)) => drop(client.call(delete).await?),
        Some(Write::Compaction(compaction)) => drop(client.call(compaction).await?),
        Some(Write::Grant(grant)) => drop(client.call(grant).await?),
        Some(Write::Revoke(revoke)) => drop(client.call(revoke).await?),
        None => {}
    }
    Ok(response)
}

/// Releases the steps until the script ends or `stop` is closed.
fn pace(
    mut script: ScriptReader,
    speed: u32,
    steps: &mpsc::Sender<io::Result<Released>>,
    stop: &blocking::Receiver<()>,
) {
    let mut start = None;
    while let Some(read) = script.read().transpose() {
        let start = *start.get_or_insert_with(Instant::now);
        let released = read.map(|(step, bytes)| {
            let due = start + Duration::from_micros(step.due_microseconds) / speed;
            Released { step, bytes, due }
        });
        let wait = (released.as_ref().ok()).and_then(|released| released.due.checked_duration_since(Instant::now()));
        let is_stopped = wait.is_some_and(|wait| stop.recv_timeout(wait) != Err(RecvTimeoutError::Timeout));
        if is_stopped || steps.blocking_send(released).is_err() {
            return;
        }
    }
}

pub(super) struct Writer<'a> {
    /// The writes go to these in turn.
    pub clients: &'a [Client],
    pub revisions: RevisionMap,
    /// Gets the keys that are put, for the modelled reads.
    pub recent_key: watch::Sender<Bytes>,
    pub progress: &'a Activity,
    pub writes: u64,
}

impl Writer<'_> {
    /// Fails with the reason for which the run is void.
    pub(super) async fn run(mut self, script: ScriptReader, speed: u32) -> Result<Latencies, String> {
        let (sender, mut released) = mpsc::channel(RELEASED_STEPS_MAX);
        let (_stop, stopped) = blocking::channel();
        let pacer = thread::Builder::new().spawn(move || pace(script, speed, &sender, &stopped));
        pacer.map_err(|error| format!("failed to start a thread: {error}"))?;
        let mut window = Window::default();
        let mut in_flight = FuturesUnordered::new();
        let mut latencies = Latencies::new();
        while window.first < self.writes {
            while let Some(number) = window.ready.pop_front() {
                let step = &mut window.slot(number).step;
                // Gets read a key that is about to be written, as the apiserver's do.
                if let Some(key) = step.put_key() {
                    self.recent_key.send_replace(key.clone());
                }
                let mut write = step.write.take();
                if let Some(Write::Txn(txn)) = &mut write {
                    self.revisions.apply_to(txn);
                }
                let client = &self.clients[number as usize % self.clients.len()];
                let sent = Instant::now();
                in_flight.push(async move { (number, sent, send(client, write).await) });
            }
            tokio::select! {
                biased;
                Some((number, sent, response)) = in_flight.next() => {
                    let slot = window.slot(number);
                    latencies.add(slot, sent, Instant::now());
                    self.check(&slot.step, response)?;
                    window.complete(number);
                    self.progress.report(window.first, self.writes);
                }
                Some(step) = released.recv(), if window.has_room() => {
                    window.enter(step.map_err(|error| format!("failed to read the prepared writes: {error}"))?);
                }
                else => return Err("the prepared writes end early".to_string()),
            }
        }
        Ok(latencies)
    }

    fn check(&mut self, step: &Step, response: ringd_client::Result<Response>) -> Result<(), String> {
        let index = step.index;
        let response = response.map_err(|error| format!("the write of entry {index} has failed: {error}"))?;
        if response.has_failed != step.has_failed {
            return Err(format!(
                "the transaction of entry {index} took another branch than in the capture"
            ));
        }
        match response.revision {
            Some(revision) if step.revision != 0 && !self.revisions.insert(step.revision, revision) => Err(format!(
                "the write of entry {index} got the revision {revision}, and had {} in the capture",
                step.revision
            )),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn enter(window: &mut Window, waits_for: &[u32], waits_for_all: bool) {
        let step = Step {
            waits_for: waits_for.to_vec(),
            waits_for_all,
            ..Step::default()
        };
        window.enter(Released {
            step,
            bytes: 1,
            due: Instant::now(),
        });
    }

    #[test]
    fn step_is_ready_once_those_that_it_waits_for_are_complete() {
        let mut window = Window::default();
        enter(&mut window, &[7], true);
        enter(&mut window, &[], false);
        enter(&mut window, &[2, 1], false);
        enter(&mut window, &[1], true);
        enter(&mut window, &[9], false);
        assert_eq!(std::mem::take(&mut window.ready), [0, 1, 4]);
        for (completed, ready) in [(1, &[][..]), (0, &[2]), (4, &[]), (2, &[3])] {
            window.complete(completed);
            assert_eq!(std::mem::take(&mut window.ready), ready, "{completed}");
        }
        enter(&mut window, &[1], false);
        assert_eq!(window.ready, [5]);
        assert_eq!((window.first, window.bytes), (3, 2));
    }
}
