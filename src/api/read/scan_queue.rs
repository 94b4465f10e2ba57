//! Bounds the number of scans of the whole store that run at once, on all serve cores together.
//!
//! A scan holds pages, a view or a checkpoint, and buffers for the largest value, so its memory can only be bounded by
//! making the others wait before they allocate anything.
//!
//! Each serve core has a line of waiting calls. Only the head of a line draws a ticket from the shared counter and
//! polls it, so the cores take turns without a lock, and a call that is cancelled further back leaves nothing behind.
//! The head is alternately the oldest and the newest call: each call gets its turn, and a new one does not wait for a
//! whole backlog whose clients have stopped reading.

use crate::limits::API_MEMORY_POLL;
use ringd_reactor::serve::{self, Notify};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The part of a queue that all serve cores share.
#[derive(Debug)]
pub(crate) struct ScanTickets {
    running_max: u64,
    drawn: AtomicU64,
    returned: AtomicU64,
}

impl ScanTickets {
    /// Tickets that let `running_max` scans run at once.
    pub(super) fn new(running_max: usize) -> Arc<ScanTickets> {
        Arc::new(ScanTickets {
            running_max: running_max as u64,
            drawn: AtomicU64::new(0),
            returned: AtomicU64::new(0),
        })
    }

    fn is_admitted(&self, ticket: u64) -> bool {
        ticket < self.returned.load(Ordering::Relaxed) + self.running_max
    }
}

/// The right to run one scan, released on drop.
pub(crate) struct ScanPermit(Arc<ScanTickets>);

impl ScanPermit {
    /// Whether another call waits for a permit.
    pub(crate) fn is_wanted(&self) -> bool {
        !self.0.is_admitted(self.0.drawn.load(Ordering::Relaxed) - 1)
    }
}

impl Drop for ScanPermit {
    fn drop(&mut self) {
        self.0.returned.fetch_add(1, Ordering::Relaxed);
    }
}

/// The waiting calls of one serve core.
#[derive(Default)]
struct Line {
    /// How to wake each call, by order of arrival.
    calls: BTreeMap<u64, Rc<Notify>>,
    arrivals: u64,
    head: Option<u64>,
    is_newest_next: bool,
}

/// A call's place in a line, which it leaves on drop.
struct PlaceInLine<'a> {
    line: &'a RefCell<Line>,
    number: u64,
}

impl Drop for PlaceInLine<'_> {
    fn drop(&mut self) {
        let line = &mut *self.line.borrow_mut();
        line.calls.remove(&self.number);
        if line.head != Some(self.number) {
            return;
        }
        let mut calls = line.calls.iter();
        let next = if line.is_newest_next {
            calls.next_back()
        } else {
            calls.next()
        };
        line.is_newest_next = !line.is_newest_next;
        line.head = next.map(|(number, _)| *number);
        if let Some((_, wakeup)) = next {
            wakeup.notify();
        }
    }
}

/// One serve core's handle to a queue of scans. Clones share the line.
#[derive(Clone)]
pub(crate) struct ScanQueue {
    tickets: Arc<ScanTickets>,
    line: Rc<RefCell<Line>>,
}

impl ScanQueue {
    /// An empty line for `tickets`.
    pub(crate) fn new(tickets: Arc<ScanTickets>) -> ScanQueue {
        let line = Rc::default();
        ScanQueue { tickets, line }
    }

    /// Waits for a permit. Whoever makes `check_open` fail must also notify `wakeup`.
    pub(crate) async fn acquire<E>(
        &self,
        wakeup: &Rc<Notify>,
        check_open: impl Fn() -> Result<(), E>,
    ) -> Result<ScanPermit, E> {
        let place = self.join(wakeup);
        while self.line.borrow().head != Some(place.number) {
            wakeup.notified().await;
            check_open()?;
        }
        // A ticket can't be given back before its turn, so the head waits even if its call is closed.
        let ticket = self.tickets.drawn.fetch_add(1, Ordering::Relaxed);
        while !self.tickets.is_admitted(ticket) {
            serve::sleep(API_MEMORY_POLL).await;
        }
        let permit = ScanPermit(self.tickets.clone());
        check_open().map(|()| permit)
    }

    fn join(&self, wakeup: &Rc<Notify>) -> PlaceInLine<'_> {
        let mut line = self.line.borrow_mut();
        line.arrivals += 1;
        let number = line.arrivals;
        line.calls.insert(number, wakeup.clone());
        line.head.get_or_insert(number);
        PlaceInLine {
            line: &self.line,
            number,
        }
    }
}
