//! A bounded queue between exactly one producer and one consumer, wait-free on both sides.
//!
//! `head` and `tail` count pops and pushes, and may wrap. The producer owns `tail` and the slots from `tail` to `head +
//! capacity`; the consumer owns `head` and the slots from `head` to `tail`. Each side caches the other's counter, and
//! reloads it only when the queue appears full or empty.
//!
//! The slots are allocated in chunks, and the producer reuses those that the consumer has passed. So memory follows the
//! queue's length, whereas all of one large array would become resident as the counters go round.

use super::sync::{AtomicUsize, Ordering, UnsafeCell};
use crate::limits::{MAILBOX_CHUNK_SLOTS, MAILBOX_SPARE_CHUNKS};
use std::mem::MaybeUninit;
use std::sync::{Arc, Weak};

/// A counter on its own pair of cache lines, to avoid false sharing.
#[repr(align(128))]
struct PaddedCounter(AtomicUsize);

/// Consecutive slots; empty if they are not allocated.
type Chunk<T> = Box<[UnsafeCell<MaybeUninit<T>>]>;

struct RingBuffer<T> {
    head: PaddedCounter,
    tail: PaddedCounter,
    capacity: usize,
    /// The slots in a chunk, a power of two.
    chunk_slots: usize,
    /// Covers twice the capacity, so that the producer never begins the chunk that the consumer is still in.
    chunks: Box<[UnsafeCell<Chunk<T>>]>,
}

// SAFETY: a slot is accessed by one side at a time: by the producer before its `tail` was stored with release order, by
// the consumer after it loaded that `tail` with acquire order and until it stored `head`. Values move between the
// threads. Only the producer replaces a chunk, and only while it owns all of its slots.
unsafe impl<T: Send> Sync for RingBuffer<T> {}
// SAFETY: a slot is accessed by one side at a time, and nothing in the ring buffer is tied to a thread.
unsafe impl<T: Send> Send for RingBuffer<T> {}

/// Lets other threads read the length of a queue.
pub(super) trait QueueLength: Send + Sync {
    /// The approximate number of queued values.
    fn length(&self) -> usize;
}

impl<T: Send> QueueLength for RingBuffer<T> {
    fn length(&self) -> usize {
        // Values pushed between the two loads are counted even if others were popped, so cap at the capacity.
        let head = self.head.0.load(Ordering::Acquire);
        let tail = self.tail.0.load(Ordering::Acquire);
        tail.wrapping_sub(head).min(self.capacity)
    }
}

/// The producer's end of the queue.
pub(super) struct Producer<T> {
    shared: Arc<RingBuffer<T>>,
    tail: usize,
    head_seen: usize,
    /// The counter at which the oldest allocated chunk begins.
    allocated_from: usize,
    spare: Vec<Chunk<T>>,
}

/// The consumer's end of the queue.
pub(super) struct Consumer<T> {
    shared: Arc<RingBuffer<T>>,
    head: usize,
    tail_seen: usize,
}

/// Creates a queue. `capacity` must be a power of two.
pub(super) fn queue<T: Send>(capacity: usize) -> (Producer<T>, Consumer<T>) {
    assert!(capacity.is_power_of_two(), "capacity {capacity} is not a power of two");
    let chunk_slots = capacity.min(MAILBOX_CHUNK_SLOTS);
    let shared = Arc::new(RingBuffer {
        head: PaddedCounter(AtomicUsize::new(0)),
        tail: PaddedCounter(AtomicUsize::new(0)),
        capacity,
        chunk_slots,
        chunks: (0..2 * capacity / chunk_slots).map(|_| UnsafeCell::default()).collect(),
    });
    let producer = Producer {
        shared: shared.clone(),
        tail: 0,
        head_seen: 0,
        allocated_from: 0,
        spare: Vec::new(),
    };
    let consumer = Consumer {
        shared,
        head: 0,
        tail_seen: 0,
    };
    (producer, consumer)
}

impl<T> RingBuffer<T> {
    fn chunk(&self, counter: usize) -> &UnsafeCell<Chunk<T>> {
        &self.chunks[(counter >> self.chunk_slots.trailing_zeros()) & (self.chunks.len() - 1)]
    }

    /// # Safety
    /// The caller must own the slot.
    unsafe fn slot(&self, counter: usize) -> &UnsafeCell<MaybeUninit<T>> {
        // SAFETY: the other side does not replace a chunk of which the caller owns a slot.
        let chunk = self.chunk(counter).with(|chunk| unsafe { &*chunk });
        &chunk[counter & (self.chunk_slots - 1)]
    }
}

impl<T: Send + 'static> Producer<T> {
    /// A weak handle for observing the queue.
    pub(super) fn queue(&self) -> Weak<dyn QueueLength> {
        let shared: Arc<dyn QueueLength> = self.shared.clone();
        Arc::downgrade(&shared)
    }
}

impl<T> Producer<T> {
    /// A lower bound on the number of free slots. Reloads the consumer's position only if the bound is below `wanted`.
    pub(super) fn free(&mut self, wanted: usize) -> usize {
        let capacity = self.shared.capacity;
        let free = capacity - self.tail.wrapping_sub(self.head_seen);
        if free >= wanted {
            return free;
        }
        self.head_seen = self.shared.head.0.load(Ordering::Acquire);
        capacity - self.tail.wrapping_sub(self.head_seen)
    }

    /// Takes back the chunks that the consumer has passed, and provides the one that begins at `tail`.
    fn begin_chunk(&mut self) {
        let slots = self.shared.chunk_slots;
        self.head_seen = self.shared.head.0.load(Ordering::Acquire);
        while self.head_seen.wrapping_sub(self.allocated_from) >= slots {
            let oldest = self.shared.chunk(self.allocated_from);
            // SAFETY: `head`, loaded with acquire order, is past this chunk, so the consumer has finished with it.
            let passed = oldest.with_mut(|chunk| std::mem::take(unsafe { &mut *chunk }));
            self.allocated_from = self.allocated_from.wrapping_add(slots);
            if self.spare.len() < MAILBOX_SPARE_CHUNKS {
                self.spare.push(passed);
            }
        }
        let allocate = || (0..slots).map(|_| UnsafeCell::new(MaybeUninit::uninit())).collect();
        let chunk = self.spare.pop().unwrap_or_else(allocate);
        // SAFETY: the consumer is at most `capacity` behind, so it has left this entry's former chunk, and it does not
        // read the entry again before `tail` is stored.
        self.shared.chunk(self.tail).with_mut(|entry| unsafe { *entry = chunk });
    }

    /// Appends `value`, or returns it if the queue is full.
    pub(super) fn push(&mut self, value: T) -> Result<(), T> {
        if self.free(1) == 0 {
            return Err(value);
        }
        if self.tail & (self.shared.chunk_slots - 1) == 0 {
            self.begin_chunk();
        }
        // SAFETY: a slot is free, so the consumer has popped its former value (seen with acquire order in `free`) and
        // will not touch it before `tail` is stored.
        unsafe { self.shared.slot(self.tail).with_mut(|slot| (*slot).write(value)) };
        self.tail = self.tail.wrapping_add(1);
        self.shared.tail.0.store(self.tail, Ordering::Release);
        Ok(())
    }
}

impl<T> Consumer<T> {
    /// Takes the oldest value.
    pub(super) fn pop(&mut self) -> Option<T> {
        if self.is_empty() {
            return None;
        }
        // SAFETY: `head` < `tail`, and `tail` was loaded with acquire order: the slot holds a value that the producer
        // has finished writing. Storing `head` afterwards gives the slot back, so the value is read once.
        let value = unsafe { self.shared.slot(self.head).with(|slot| (*slot).assume_init_read()) };
        self.head = self.head.wrapping_add(1);
        self.shared.head.0.store(self.head, Ordering::Release);
        Some(value)
    }

    /// Whether the queue is currently empty.
    pub(super) fn is_empty(&mut self) -> bool {
        if self.head == self.tail_seen {
            self.tail_seen = self.shared.tail.0.load(Ordering::Acquire);
        }
        self.head == self.tail_seen
    }
}

impl<T> Drop for RingBuffer<T> {
    fn drop(&mut self) {
        let mut head = self.head.0.load(Ordering::Relaxed);
        let tail = self.tail.0.load(Ordering::Relaxed);
        while head != tail {
            // SAFETY: both sides are gone, and the slots from `head` to `tail` hold values that were never popped.
            unsafe { self.slot(head).with_mut(|slot| (*slot).assume_init_drop()) };
            head = head.wrapping_add(1);
        }
    }
}

#[cfg(test)]
#[cfg(not(loom))]
mod tests {
    use super::*;
    use std::thread;

    #[test]
    fn is_a_bounded_fifo() {
        let (mut producer, mut consumer) = queue::<u32>(4);
        for round in 0..10 {
            for value in 0..4 {
                producer.push(round * 4 + value).unwrap();
            }
            assert_eq!(producer.push(99), Err(99));
            for value in 0..4 {
                assert_eq!(consumer.pop(), Some(round * 4 + value));
            }
            assert_eq!(consumer.pop(), None);
        }
    }

    #[test]
    fn memory_follows_the_length_and_not_the_traffic() {
        const CAPACITY: usize = 32_768;
        let (mut producer, mut consumer) = queue(CAPACITY);
        let mut chunks_after = |bursts: usize, length: usize| {
            for _ in 0..bursts {
                (0..length).for_each(|value| producer.push(value).unwrap());
                assert!(std::iter::from_fn(|| consumer.pop()).eq(0..length));
            }
            (producer.tail - producer.allocated_from).div_ceil(MAILBOX_CHUNK_SLOTS) + producer.spare.len()
        };
        assert_eq!(chunks_after(10_001, 7), 2);
        assert_eq!(chunks_after(3, CAPACITY), CAPACITY / MAILBOX_CHUNK_SLOTS + 1);
        assert!(chunks_after(100, 7) <= MAILBOX_SPARE_CHUNKS + 2);
    }

    #[test]
    fn unpopped_values_are_dropped() {
        let value = Arc::new(());
        let (mut producer, mut consumer) = queue(8);
        for _ in 0..6 {
            producer.push(value.clone()).unwrap();
        }
        consumer.pop().unwrap();
        assert_eq!(Arc::strong_count(&value), 6);
        drop(producer);
        drop(consumer);
        assert_eq!(Arc::strong_count(&value), 1);
    }

    /// `scripts/soak sanitizer` expects a report, which shows that the sanitizer sees this crate's code and heap.
    #[test]
    #[ignore = "reads freed memory"]
    fn canary_reads_a_dropped_queue() {
        let (producer, consumer) = queue::<u8>(1);
        let capacity = &raw const producer.shared.capacity;
        drop((producer, consumer));
        // SAFETY: this is unsound on purpose. The sanitizer ends the process before the read.
        unsafe { capacity.read_volatile() };
    }

    /// Spins, and now and then sleeps. On a busy CPU, a yield would give away a whole time slice for each few values.
    fn back_off(misses: &mut usize) {
        *misses += 1;
        if misses.is_multiple_of(256) {
            thread::sleep(std::time::Duration::from_micros(1));
        }
    }

    /// Heap-allocated values pass through a tiny queue in order, each exactly once.
    #[test]
    fn stress_between_two_threads() {
        const COUNT: usize = 200_000;
        let (mut producer, mut consumer) = queue::<Box<usize>>(8);
        let pushing = thread::spawn(move || {
            let mut misses = 0;
            for number in 0..COUNT {
                let mut value = Box::new(number);
                while let Err(back) = producer.push(value) {
                    value = back;
                    back_off(&mut misses);
                }
            }
        });
        let mut expected = 0;
        let mut misses = 0;
        while expected < COUNT {
            match consumer.pop() {
                Some(value) => {
                    assert_eq!(*value, expected);
                    expected += 1;
                }
                None => back_off(&mut misses),
            }
        }
        assert!(consumer.pop().is_none());
        pushing.join().unwrap();
    }
}
