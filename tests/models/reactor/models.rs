//! Models of the queue, the mailbox and the doorbell. A missing ordering shows as a race on a cell, or as a deadlock.
//!
//! loom does not see the standard `Arc` that they use, so a model drops the last end after it has joined the threads.
//! The name of a model begins with that of its file, by which the canaries select it.

use super::doorbell::Doorbell;
use super::mailbox::{Receiver, SendError, Sender, mailbox};
use super::spsc;
use loom::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use loom::thread;
use std::sync::Arc;

/// Pushes and pops concurrently, after `queued` pushes. Neither side waits, so nothing else orders their accesses.
fn check_queue(capacity: usize, queued: usize, attempts: usize) {
    loom::model(move || {
        let alive = Arc::new(());
        let (mut producer, mut consumer) = spsc::queue(capacity);
        (0..queued).for_each(|number| producer.push((number, alive.clone())).unwrap());
        let popping = thread::spawn(move || {
            let popped: Vec<usize> = (0..attempts).filter_map(|_| Some(consumer.pop()?.0)).collect();
            assert!(popped.iter().copied().eq(0..popped.len()), "{popped:?}");
            popped.len()
        });
        let mut pushed = queued;
        for _ in 0..attempts {
            pushed += usize::from(producer.push((pushed, alive.clone())).is_ok());
            thread::yield_now();
        }
        let left = pushed - popping.join().unwrap();
        assert!(left <= capacity);
        assert_eq!(Arc::strong_count(&alive), 1 + left);
        drop(producer);
        assert_eq!(Arc::strong_count(&alive), 1);
    });
}

#[test]
fn spsc_of_one_slot_keeps_its_order() {
    check_queue(1, 0, 4);
}

#[test]
fn spsc_that_is_full_wraps_around() {
    check_queue(2, 2, 4);
}

#[test]
fn spsc_with_free_slots_reuses_and_frees_only_passed_chunks() {
    check_queue(8, 4, 5);
}

fn doorbell() -> Doorbell {
    Doorbell::new("model").unwrap()
}

/// Starts a thread that adds work, without an ordering of its own, and rings.
fn spawn_ringer(doorbell: &Doorbell, work: &Arc<AtomicUsize>, ring: fn(&Doorbell)) {
    let doorbell = doorbell.clone();
    let work = work.clone();
    thread::spawn(move || {
        work.fetch_add(1, Relaxed);
        ring(&doorbell);
    });
}

fn sleep_until(doorbell: &Doorbell, mut has_work: impl FnMut() -> bool) {
    let mut is_found = false;
    while !is_found {
        doorbell.sleep_unless(None, || {
            is_found = has_work();
            is_found
        });
    }
}

#[test]
fn doorbell_wakes_its_owner_for_each_of_two_ringers() {
    loom::model(|| {
        let doorbell = doorbell();
        let work = Arc::new(AtomicUsize::new(0));
        spawn_ringer(&doorbell, &work, Doorbell::ring);
        spawn_ringer(&doorbell, &work, Doorbell::ring);
        sleep_until(&doorbell, || work.load(Relaxed) == 2);
    });
}

#[test]
fn doorbell_wakes_an_owner_that_has_stopped_dozing() {
    loom::model(|| {
        let doorbell = doorbell();
        let work = Arc::new(AtomicUsize::new(0));
        doorbell.set_dozing(true);
        spawn_ringer(&doorbell, &work, Doorbell::ring_unless_dozing);
        doorbell.set_dozing(false);
        sleep_until(&doorbell, || work.load(Relaxed) == 1);
    });
}

#[test]
fn doorbell_shows_the_work_to_an_owner_that_is_awake() {
    loom::model(|| {
        let doorbell = doorbell();
        let work = Arc::new(AtomicUsize::new(0));
        spawn_ringer(&doorbell, &work, Doorbell::ring);
        if doorbell.was_rung() {
            assert_eq!(work.load(Relaxed), 1, "stale read");
        }
    });
}

fn receive<const LANES: usize>(receiver: &mut Receiver<u8, LANES>, doorbell: &Doorbell) -> u8 {
    loop {
        match receiver.pop() {
            Some(message) => return message,
            None => doorbell.sleep_unless(None, || !receiver.is_empty()),
        }
    }
}

/// Tries again only after the doorbell has rung, as a task of a serve core does.
fn send<const LANES: usize>(sender: &mut Sender<u8, LANES>, doorbell: &Doorbell, message: u8) {
    while sender.send(0, message) == Err(SendError::Full(message)) {
        sleep_until(doorbell, || doorbell.was_rung());
    }
}

#[test]
fn mailbox_wakes_a_sender_that_waits_for_space() {
    loom::model(|| {
        let [for_messages, for_space] = [doorbell(), doorbell()];
        let (mut sender, mut receiver) = mailbox([1], &for_messages, &for_space);
        sender.push(0, 1).unwrap();
        let sending = thread::spawn(move || {
            send(&mut sender, &for_space, 2);
            send(&mut sender, &for_space, 3);
            sender
        });
        for message in 1..=3 {
            assert_eq!(receive(&mut receiver, &for_messages), message);
        }
        sending.join().unwrap();
    });
}

#[test]
fn mailbox_delivers_a_batch_over_two_lanes_with_one_ring() {
    loom::model(|| {
        let for_messages = doorbell();
        let (mut sender, mut receiver) = mailbox([2, 1], &for_messages, &doorbell());
        let sending = thread::spawn(move || {
            let reserved = sender.reserve(0).unwrap();
            sender.push(1, 9).unwrap();
            sender.push(0, 1).unwrap();
            sender.push_reserved(reserved, 2);
            sender.ring();
            sender
        });
        let received = [(); 3].map(|()| receive(&mut receiver, &for_messages));
        assert!(matches!(received, [9, 1, 2] | [1, 9, 2] | [1, 2, 9]), "{received:?}");
        sending.join().unwrap();
    });
}

#[test]
fn mailbox_that_is_closed_holds_the_last_message() {
    loom::model(|| {
        let for_messages = doorbell();
        let (mut sender, mut receiver) = mailbox([1], &for_messages, &doorbell());
        let sending = thread::spawn(move || sender.push(0, 1).unwrap());
        while !receiver.is_closed() {
            for_messages.sleep_unless(None, || receiver.is_closed());
        }
        assert_eq!(receiver.pop(), Some(1), "stale read");
        sending.join().unwrap();
    });
}

#[test]
fn mailbox_wakes_a_waiting_sender_when_the_receiver_is_dropped() {
    loom::model(|| {
        let for_space = doorbell();
        let (mut sender, receiver) = mailbox([1], &doorbell(), &for_space);
        sender.push(0, 1).unwrap();
        let dropping = thread::spawn(move || drop(receiver));
        send(&mut sender, &for_space, 2);
        assert!(sender.is_closed());
        dropping.join().unwrap();
    });
}
