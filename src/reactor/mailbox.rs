//! A mailbox: a bounded queue from one thread to another, with priority lanes (sub-queues) and reservations.
//!
//! A mailbox has one sender and one receiver. Nothing blocks: a full lane returns the message (backpressure), and the
//! sender is woken when there is space again. Each lane is FIFO. The receiver drains lane 0 first, so replies never
//! queue behind notifications of a new view. A `ReservedMailboxSlot` holds a slot for a reply before its request is
//! dequeued, so that sending the reply cannot fail.
//!
//! `push` only makes a message visible; `ring` wakes the receiver. A batch of pushes needs only one `ring` call.

use super::doorbell::Doorbell;
use super::spsc;
use super::sync::{AtomicBool, Ordering, fence};
use ringd_metrics::Cell;
use std::fmt;
use std::sync::{Arc, Weak};

/// Why a message could not be sent. Contains the message.
#[derive(Debug, PartialEq, Eq)]
pub enum SendError<T> {
    /// The mailbox's queue for this priority is full. The sender is woken when there is space.
    Full(T),
    /// The receiver has been dropped.
    Closed(T),
}

impl<T> fmt::Display for SendError<T> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            SendError::Full(_) => "mailbox full: the receiving core is behind",
            SendError::Closed(_) => "mailbox closed: the receiving core has exited",
        })
    }
}

/// A reserved slot in one of a mailbox's queues. Use it with `push_reserved` or return it with `release`.
#[derive(Debug)]
#[must_use = "a reservation that is neither used nor released leaks its slot"]
pub struct ReservedMailboxSlot {
    lane: usize,
}

/// State that a mailbox's sender and receiver share, besides the message queues.
struct MailboxState {
    closed: AtomicBool,
    /// The sender found one of the mailbox's queues full and wants to be woken when there is space.
    wants_space: AtomicBool,
    /// How often the sender found one of the mailbox's queues full.
    refusals: Cell,
    lanes: Vec<Weak<dyn spsc::QueueLength>>,
}

/// Reads a mailbox's statistics from any thread, without keeping its queues or messages alive.
#[derive(Clone)]
pub struct MailboxStatsProbe(Arc<MailboxState>);

impl MailboxStatsProbe {
    /// The approximate number of queued messages.
    pub fn messages(&self) -> usize {
        let lanes = self.0.lanes.iter().filter_map(Weak::upgrade);
        lanes.map(|lane| lane.length()).sum()
    }

    /// How often the sender found one of the mailbox's queues full.
    pub fn refusals(&self) -> u64 {
        self.0.refusals.get()
    }
}

impl fmt::Debug for MailboxStatsProbe {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} messages, {} refusals", self.messages(), self.refusals())
    }
}

/// The sending end of a mailbox. It stays on one thread.
pub struct Sender<T, const LANES: usize> {
    lanes: [PriorityLaneSender<T>; LANES],
    shared: Arc<MailboxState>,
    receiver_doorbell: Doorbell,
    unannounced: bool,
}

struct PriorityLaneSender<T> {
    queue: spsc::Producer<T>,
    reserved: usize,
}

/// The receiving end of a mailbox. It stays on one thread.
pub struct Receiver<T, const LANES: usize> {
    lanes: [spsc::Consumer<T>; LANES],
    shared: Arc<MailboxState>,
    sender_doorbell: Doorbell,
    popped_since_check: usize,
    check_every: usize,
}

/// Creates a mailbox with one queue (lane) per capacity (powers of two), highest priority first. `receiver_doorbell`
/// wakes the receiver for new messages, and `sender_doorbell` wakes the sender when a full queue has space again.
pub fn mailbox<T: Send + 'static, const LANES: usize>(
    capacities: [usize; LANES],
    receiver_doorbell: &Doorbell,
    sender_doorbell: &Doorbell,
) -> (Sender<T, LANES>, Receiver<T, LANES>) {
    let smallest = capacities.iter().copied().min().unwrap_or(1);
    let mut consumers = Vec::with_capacity(LANES);
    let lanes = capacities.map(|capacity| {
        let (producer, consumer) = spsc::queue(capacity);
        consumers.push(consumer);
        PriorityLaneSender {
            queue: producer,
            reserved: 0,
        }
    });
    let mut consumers = consumers.into_iter();
    let shared = Arc::new(MailboxState {
        closed: AtomicBool::new(false),
        wants_space: AtomicBool::new(false),
        refusals: Cell::default(),
        lanes: lanes.iter().map(|lane| lane.queue.queue()).collect(),
    });
    let sender = Sender {
        lanes,
        shared: shared.clone(),
        receiver_doorbell: receiver_doorbell.clone(),
        unannounced: false,
    };
    let receiver = Receiver {
        lanes: capacities.map(|_| {
            consumers
                .next()
                .unwrap_or_else(|| unreachable!("one consumer per capacity"))
        }),
        shared,
        sender_doorbell: sender_doorbell.clone(),
        popped_since_check: 0,
        check_every: (smallest / 4).max(1),
    };
    (sender, receiver)
}

impl<T, const LANES: usize> Sender<T, LANES> {
    /// Pushes a message and wakes the receiver.
    pub fn send(&mut self, lane: usize, message: T) -> Result<(), SendError<T>> {
        self.push(lane, message)?;
        self.ring();
        Ok(())
    }

    /// Makes `message` visible to the receiver without waking it. Call `ring` before the loop iteration ends.
    pub fn push(&mut self, lane: usize, message: T) -> Result<(), SendError<T>> {
        if self.is_closed() {
            return Err(SendError::Closed(message));
        }
        if !self.has_space(lane) {
            return Err(SendError::Full(message));
        }
        self.enqueue(lane, message);
        Ok(())
    }

    /// Wakes the receiver if anything was pushed since the last call.
    pub fn ring(&mut self) {
        if self.unannounced {
            self.unannounced = false;
            self.receiver_doorbell.ring();
        }
    }

    /// Like `ring`, for messages that can wait for a receiver that is dozing.
    pub fn ring_unless_dozing(&mut self) {
        if std::mem::take(&mut self.unannounced) {
            self.receiver_doorbell.ring_unless_dozing();
        }
    }

    /// Reserves a slot in the queue of priority `lane`. Returns `None` if it is full; the sender is woken when there is
    /// space.
    pub fn reserve(&mut self, lane: usize) -> Option<ReservedMailboxSlot> {
        if !self.has_space(lane) {
            return None;
        }
        self.lanes[lane].reserved += 1;
        Some(ReservedMailboxSlot { lane })
    }

    /// Like `push`, but into a reserved slot, so it cannot fail. Drops the message if the receiver is gone.
    pub fn push_reserved(&mut self, reservation: ReservedMailboxSlot, message: T) {
        let lane = reservation.lane;
        self.release(reservation);
        if !self.is_closed() {
            self.enqueue(lane, message);
        }
    }

    /// Returns an unused reservation.
    pub fn release(&mut self, reservation: ReservedMailboxSlot) {
        let reserved = &mut self.lanes[reservation.lane].reserved;
        assert!(*reserved > 0, "reservation belongs to another mailbox");
        *reserved -= 1;
    }

    /// Whether the receiver is gone.
    pub(crate) fn is_closed(&self) -> bool {
        self.shared.closed.load(Ordering::Relaxed)
    }

    fn enqueue(&mut self, lane: usize, message: T) {
        let pushed = self.lanes[lane].queue.push(message);
        assert!(pushed.is_ok(), "lane {lane} is full despite the capacity check");
        self.unannounced = true;
    }

    fn has_space(&mut self, lane: usize) -> bool {
        let PriorityLaneSender { queue, reserved } = &mut self.lanes[lane];
        let wanted = *reserved + 1;
        if queue.free(wanted) >= wanted {
            return true;
        }
        // The receiver frees a slot and then reads `wants_space`; the sender sets that flag and then rechecks. With a
        // fence on both sides, either the sender sees the slot or the receiver sees the flag.
        self.shared.wants_space.store(true, Ordering::Relaxed);
        fence(Ordering::SeqCst);
        let has_space = queue.free(wanted) >= wanted;
        self.shared.refusals.add(u64::from(!has_space));
        has_space
    }

    /// A gauge of the mailbox's occupancy, for metrics.
    pub fn gauge(&self) -> MailboxStatsProbe {
        MailboxStatsProbe(self.shared.clone())
    }
}

impl<T, const LANES: usize> Receiver<T, LANES> {
    /// Pops the oldest message of the highest-priority queue that has one.
    pub fn pop(&mut self) -> Option<T> {
        let message = self.lanes.iter_mut().find_map(spsc::Consumer::pop);
        self.after_pop(message.is_some());
        message
    }

    /// Pops the oldest message of the queue of priority `lane`.
    #[cfg(test)]
    pub(crate) fn pop_lane(&mut self, lane: usize) -> Option<T> {
        let message = self.lanes[lane].pop();
        self.after_pop(message.is_some());
        message
    }

    /// Whether all of the mailbox's queues are empty at this moment.
    pub fn is_empty(&mut self) -> bool {
        self.lanes.iter_mut().all(spsc::Consumer::is_empty)
    }

    /// A gauge of the mailbox's occupancy, for metrics.
    pub fn gauge(&self) -> MailboxStatsProbe {
        MailboxStatsProbe(self.shared.clone())
    }

    /// Whether the sender is gone. Its queued messages can still be popped.
    pub fn is_closed(&self) -> bool {
        self.shared.closed.load(Ordering::Acquire)
    }

    /// Wakes a sender that waits for space when the mailbox is drained, and periodically while it drains.
    fn after_pop(&mut self, popped: bool) {
        if popped {
            self.popped_since_check += 1;
            if self.popped_since_check < self.check_every {
                return;
            }
        } else if self.popped_since_check == 0 {
            return;
        }
        self.popped_since_check = 0;
        fence(Ordering::SeqCst);
        let wanted = &self.shared.wants_space;
        if wanted.load(Ordering::Relaxed) && wanted.swap(false, Ordering::AcqRel) {
            self.sender_doorbell.ring();
        }
    }
}

impl<T, const LANES: usize> Drop for Sender<T, LANES> {
    fn drop(&mut self) {
        self.shared.closed.store(true, Ordering::Release);
        self.receiver_doorbell.ring();
    }
}

impl<T, const LANES: usize> Drop for Receiver<T, LANES> {
    fn drop(&mut self) {
        self.shared.closed.store(true, Ordering::Release);
        self.sender_doorbell.ring();
    }
}

#[cfg(test)]
#[cfg(not(loom))]
mod tests {
    use super::*;
    use std::thread;

    fn pair<const LANES: usize>(capacities: [usize; LANES]) -> (Sender<u64, LANES>, Receiver<u64, LANES>) {
        let doorbell = Doorbell::new("test").unwrap();
        mailbox(capacities, &doorbell, &doorbell)
    }

    #[test]
    fn urgent_lane_comes_first_and_order_is_kept() {
        let (mut sender, mut receiver) = pair([4, 4]);
        for (lane, message) in [(1, 10), (1, 11), (0, 1), (0, 2)] {
            sender.push(lane, message).unwrap();
        }
        let popped: Vec<u64> = std::iter::from_fn(|| receiver.pop()).collect();
        assert_eq!(popped, [1, 2, 10, 11]);
    }

    #[test]
    fn full_lane_returns_the_message_and_does_not_block_others() {
        let (mut sender, mut receiver) = pair([2, 2]);
        sender.push(1, 1).unwrap();
        sender.push(1, 2).unwrap();
        assert_eq!(sender.push(1, 3), Err(SendError::Full(3)));
        sender.push(0, 4).unwrap();
        assert_eq!(receiver.pop_lane(1), Some(1));
        sender.push(1, 3).unwrap();
    }

    #[test]
    fn reserved_slot_stays_free() {
        let (mut sender, mut receiver) = pair([4]);
        let first = sender.reserve(0).unwrap();
        let second = sender.reserve(0).unwrap();
        sender.push(0, 1).unwrap();
        sender.push(0, 2).unwrap();
        assert_eq!(sender.push(0, 3), Err(SendError::Full(3)));
        assert!(sender.reserve(0).is_none());
        sender.push_reserved(first, 4);
        sender.release(second);
        sender.push(0, 5).unwrap();
        let popped: Vec<u64> = std::iter::from_fn(|| receiver.pop()).collect();
        assert_eq!(popped, [1, 2, 4, 5]);
    }

    #[test]
    fn gauge_reports_occupancy_and_refusals() {
        let (mut sender, mut receiver) = pair([2, 4]);
        let gauge = receiver.gauge();
        for (lane, message) in [(0, 1), (0, 2), (1, 3)] {
            sender.push(lane, message).unwrap();
        }
        assert_eq!((gauge.messages(), gauge.refusals()), (3, 0));
        assert_eq!(sender.push(0, 4), Err(SendError::Full(4)));
        assert!(sender.reserve(0).is_none());
        receiver.pop();
        assert_eq!((gauge.messages(), gauge.refusals()), (2, 2));
        drop((sender, receiver));
        assert_eq!(gauge.messages(), 0);
    }

    #[test]
    fn either_end_learns_that_the_other_is_gone() {
        let (mut sender, receiver) = pair([2]);
        drop(receiver);
        assert_eq!(sender.push(0, 1), Err(SendError::Closed(1)));
        let (mut sender, mut receiver) = pair([2]);
        sender.push(0, 7).unwrap();
        drop(sender);
        assert!(receiver.is_closed());
        assert_eq!(receiver.pop(), Some(7));
    }

    /// A sender that outruns its receiver sleeps until there is space. A lost wakeup would hang the test.
    #[test]
    fn stress_with_both_ends_sleeping() {
        const COUNT: u64 = 100_000;
        let doorbells = [Doorbell::new("sender").unwrap(), Doorbell::new("receiver").unwrap()];
        let (mut sender, mut receiver) = mailbox::<u64, 2>([8, 8], &doorbells[1], &doorbells[0]);
        let sender_doorbell = doorbells[0].clone();
        let sending = thread::spawn(move || {
            for number in 0..COUNT {
                let lane = (number % 2) as usize;
                while let Err(SendError::Full(_)) = sender.send(lane, number) {
                    sender_doorbell.sleep_unless(None, || sender.has_space(lane));
                }
            }
        });
        let mut next = [0, 1];
        let mut received = 0;
        while received < COUNT {
            match receiver.pop() {
                Some(number) => {
                    let lane = (number % 2) as usize;
                    assert_eq!(number, next[lane]);
                    next[lane] += 2;
                    received += 1;
                }
                None => doorbells[1].sleep_unless(None, || !receiver.is_empty()),
            }
        }
        sending.join().unwrap();
    }
}
