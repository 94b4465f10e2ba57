//! The serve reactor with real threads, sockets on loopback and files.

use super::*;
use crate::Doorbell;
use crate::accept::{AcceptorThread, ConnectionPlacement, ConnectionTargetCore};
use crate::mailbox::mailbox;
use crate::roles::CpuSet;
use crate::socket::{ListenAddress, ListenOptions, ListenSocket};
use crate::start::IoDriverKind;
use crate::test_support::has_io_uring;
use ringd_config::values::NetAddress;
use ringd_disk::buffer::ALIGNMENT;
use std::cell::RefCell;
use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::os::unix::net::UnixStream;
use std::rc::Rc;
use std::sync::{Arc, Mutex, mpsc};
use std::time::{Duration, Instant};

const BOUND: Duration = Duration::from_secs(60);

fn options(driver: IoDriverKind, name: &str) -> ReactorThreadOptions {
    ReactorThreadOptions {
        name: name.to_string(),
        cpus: None,
        driver,
    }
}

/// Starts a serve core, and asserts that it has not fallen back to another driver.
fn start_core<F>(options: ReactorThreadOptions, main: impl FnOnce() -> F + Send + 'static) -> ServeCore
where
    F: Future<Output = ()> + 'static,
{
    let requested = options.driver;
    let (sender, used) = mpsc::channel();
    let core = ServeCore::start(options, move || {
        sender
            .send(executor::with(|core| core.operations.driver_kind()))
            .unwrap();
        main()
    })
    .unwrap();
    assert_eq!(used.recv_timeout(BOUND).unwrap(), requested);
    core
}

/// Generates one test per I/O driver (io_uring, epoll) for each function.
macro_rules! with_each_driver {
    ($($test:ident),+ $(,)?) => {
        mod on_io_uring {
            $(#[test] fn $test() { if super::has_io_uring() { super::$test(super::IoDriverKind::IoUring); } })+
        }
        mod on_epoll {
            $(#[test] fn $test() { super::$test(super::IoDriverKind::Epoll); })+
        }
    };
}

mod sockets;
mod tls;
use sockets::{
    a_backlog_is_read_in_one_iteration, a_reader_and_a_writer_wait_for_one_socket,
    socket_that_nobody_reads_lets_the_core_sleep, spawn_with_result, thousands_of_sockets_with_cancelled_waits, until,
};
use tls::{data_sent_with_the_handshake_is_received, tls_transfers_all_data_in_both_directions};

with_each_driver!(
    a_backlog_is_read_in_one_iteration,
    a_reader_and_a_writer_wait_for_one_socket,
    socket_that_nobody_reads_lets_the_core_sleep,
    thousands_of_sockets_with_cancelled_waits,
    tls_transfers_all_data_in_both_directions,
    data_sent_with_the_handshake_is_received,
    tasks_are_scheduled_not_run_at_once,
    next_iteration_polls_sockets_without_sleeping,
    pending_tasks_are_dropped_when_the_core_exits,
    more_waits_than_the_ring_has_entries,
    blocking_calls_keep_their_order,
    background_tasks_do_not_starve_foreground_tasks,
    long_iterations_do_not_starve_short_background_slices,
    more_tasks_gain_a_flow_nothing,
    timers_blocking_calls_and_timeouts,
    a_notification_is_kept_for_its_waiter,
    core_is_pinned_to_the_requested_cpus,
    mailboxes_wake_a_core_and_are_woken,
    mailbox_task_is_not_polled_until_its_doorbell_rings,
    connections_are_spread_over_cores_and_echoed,
    a_stream_reads_and_writes_at_the_same_time,
    page_files_are_read_by_position_and_many_at_once,
    continuous_reads_do_not_livelock_the_core,
);

/// Runs `test` as the main task of a new executor thread and returns its output.
fn on_core<T, F>(driver: IoDriverKind, test: impl FnOnce() -> F + Send + 'static) -> T
where
    T: Send + 'static,
    F: Future<Output = T> + 'static,
{
    let (sender, receiver) = mpsc::channel();
    let core = start_core(options(driver, "test"), move || async move {
        sender.send(test().await).unwrap();
    });
    let result = receiver.recv_timeout(BOUND).unwrap();
    assert!(core.join(BOUND));
    result
}

fn tasks_are_scheduled_not_run_at_once(driver: IoDriverKind) {
    let order = on_core(driver, || async {
        let order = Rc::new(RefCell::new(Vec::new()));
        for number in 0..3 {
            let order = order.clone();
            spawn(async move { order.borrow_mut().push(number) });
        }
        order.borrow_mut().push(99);
        yield_now().await;
        order.take()
    });
    assert_eq!(order, [99, 0, 1, 2]);
}

/// Counts live instances through the `Arc`'s strong count.
struct DropCountedValue(#[expect(dead_code)] Arc<()>);

/// When an executor exits, its tasks' pending file reads, socket waits, timers and blocking calls are cancelled.
fn pending_tasks_are_dropped_when_the_core_exits(driver: IoDriverKind) {
    let counted = Arc::new(());
    let count = counted.clone();
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("pages");
    std::fs::write(&path, vec![7; 64 * ALIGNMENT]).unwrap();
    on_core(driver, move || async move {
        let (file, _) = PageFileReader::open(&path).await.unwrap();
        let (socket, _peer) = UnixStream::pair().unwrap();
        let stream = SocketStream::from_socket(socket.into());
        let (end, ended) = mpsc::channel::<()>();
        for number in 0..40 {
            let file = file.clone();
            let stream = stream.clone();
            let alive = DropCountedValue(count.clone());
            spawn(async move {
                let _alive = alive;
                match number % 3 {
                    0 => drop(file.read(0, 64 * ALIGNMENT).await),
                    1 => drop(stream.receive().await),
                    _ => sleep(BOUND * 2).await,
                }
            });
        }
        let alive = DropCountedValue(count);
        spawn(async move {
            let _alive = alive;
            run_blocking(move || ended.recv().unwrap_err()).await;
        });
        yield_now().await;
        drop(end);
    });
    assert_eq!(Arc::strong_count(&counted), 1);
}

/// Cancels more concurrent socket waits than the io_uring queue has entries. The socket must remain usable.
fn more_waits_than_the_ring_has_entries(driver: IoDriverKind) {
    const WAITS: usize = 3 * crate::limits::SERVE_RING_ENTRIES as usize;
    on_core(driver, || async {
        let (socket, mut peer) = UnixStream::pair().unwrap();
        let stream = SocketStream::from_socket(socket.into());
        let waits = (0..WAITS).map(|_| timeout(Duration::from_millis(20), stream.receive()));
        assert!(join(waits).await.iter().all(Option::is_none));
        peer.write_all(b"still there").unwrap();
        assert_eq!(stream.receive().await.unwrap(), b"still there"[..]);
    });
}

/// Blocking calls run in order on the helper thread, which wakes the waiting tasks.
fn blocking_calls_keep_their_order(driver: IoDriverKind) {
    let order = on_core(driver, || async {
        let order = Arc::new(Mutex::new(Vec::new()));
        let calls = (0..100).map(|number| {
            let order = order.clone();
            run_blocking(move || order.lock().unwrap().push(number))
        });
        join(calls).await;
        Arc::into_inner(order).unwrap().into_inner().unwrap()
    });
    assert_eq!(order, (0..100).collect::<Vec<_>>());
}

/// However many background tasks there are, foreground tasks wait for only one or two background time slices.
fn background_tasks_do_not_starve_foreground_tasks(driver: IoDriverKind) {
    const TASKS: usize = 2000;
    const SLICE: Duration = Duration::from_micros(500);
    // Count background time slices instead of timing them, because their duration depends on the machine.
    let most = on_core(driver, || async {
        let slices = Rc::new(std::cell::Cell::new(0));
        for _ in 0..TASKS {
            let slices = slices.clone();
            spawn_background(async move {
                for _ in 0..2 {
                    let began = Instant::now();
                    while began.elapsed() < SLICE {}
                    slices.set(slices.get() + 1);
                    yield_now().await;
                }
            });
        }
        let mut most = 0;
        for _ in 0..20 {
            let before = slices.get();
            sleep(SLICE * 2).await;
            most = most.max(slices.get() - before);
        }
        most
    });
    // A timer is set for two background time slices. If it had to wait for all tasks, that would be two thousand.
    assert!(
        (1..TASKS / 20).contains(&most),
        "{most} slices before a timer that was due after two"
    );
}

fn long_iterations_do_not_starve_short_background_slices(driver: IoDriverKind) {
    const ITERATIONS: usize = 10;
    let slices = on_core(driver, move || async move {
        let slices = Rc::new(std::cell::Cell::new(0));
        let counter = slices.clone();
        spawn_background(async move {
            loop {
                counter.set(counter.get() + 1);
                yield_now().await;
            }
        });
        for _ in 0..ITERATIONS {
            let began = Instant::now();
            while began.elapsed() < Duration::from_millis(4) {}
            next_iteration().await;
        }
        slices.get()
    });
    assert!(slices > 3 * ITERATIONS, "{slices}");
}

/// Round robin would give the flow with one task a hundredth of the time of the flow with a hundred.
fn more_tasks_gain_a_flow_nothing(driver: IoDriverKind) {
    const SLICE: Duration = Duration::from_micros(200);
    for is_input in [true, false] {
        let [few, many] = on_core(driver, move || async move {
            let used = Rc::new([(); 2].map(|()| std::cell::Cell::new(Duration::ZERO)));
            for number in (0..=100).map(|task: usize| task.min(1)) {
                let used = used.clone();
                let flow = ringd_flow::Flow {
                    id: number as u64 + 1,
                    weight: 1,
                };
                let task = async move {
                    set_flow(flow);
                    loop {
                        yield_now().await;
                        let began = Instant::now();
                        while began.elapsed() < SLICE {}
                        // A pause of the thread costs the running flow its share, but must not end the test early.
                        let took = if number == 0 { began.elapsed() } else { SLICE };
                        used[number].set(used[number].get() + took);
                    }
                };
                if is_input {
                    spawn_input(task)
                } else {
                    spawn_long(flow, task)
                }
            }
            while used[1].get() < Duration::from_millis(400) {
                next_iteration().await;
            }
            [used[0].get(), used[1].get()]
        });
        assert!(few > many / 10, "{few:?}, {many:?}");
    }
}

fn timers_blocking_calls_and_timeouts(driver: IoDriverKind) {
    on_core(driver, || async {
        let began = Instant::now();
        sleep(Duration::from_millis(20)).await;
        assert!(began.elapsed() >= Duration::from_millis(20));
        assert_eq!(run_blocking(|| 6 * 7).await, 42);
        assert_eq!(
            timeout(Duration::from_millis(10), std::future::pending::<()>()).await,
            None
        );
        assert_eq!(timeout(BOUND, async { 5 }).await, Some(5));
    });
}

fn a_notification_is_kept_for_its_waiter(driver: IoDriverKind) {
    on_core(driver, || async {
        let notify = Rc::new(Notify::new());
        notify.notify();
        notify.notify();
        notify.notified().await;
        assert_eq!(timeout(Duration::from_millis(1), notify.notified()).await, None);
        let later = notify.clone();
        spawn(async move {
            sleep(Duration::from_millis(5)).await;
            later.notify();
        });
        assert_eq!(timeout(BOUND, notify.notified()).await, Some(()));
    });
}

fn core_is_pinned_to_the_requested_cpus(driver: IoDriverKind) {
    let last = *CpuSet::of_this_thread().unwrap().cpus().last().unwrap();
    let (sender, receiver) = mpsc::channel();
    let pinned = ReactorThreadOptions {
        name: "pinned".to_string(),
        cpus: Some(CpuSet::of(&[last])),
        driver,
    };
    let core = start_core(pinned, move || async move {
        sender.send(CpuSet::of_this_thread().unwrap().cpus()).unwrap();
    });
    assert_eq!(receiver.recv_timeout(BOUND).unwrap(), [last]);
    assert!(core.join(BOUND));
}

/// A plain thread and an async task pass a number back and forth, each sleeping in between; a lost wakeup would hang.
fn mailboxes_wake_a_core_and_are_woken(driver: IoDriverKind) {
    const ROUNDS: u64 = 5_000;
    let doorbells = [Doorbell::new("thread").unwrap(), Doorbell::new("core").unwrap()];
    let (mut to_core, mut on_core) = mailbox::<u64, 1>([8], &doorbells[1], &doorbells[0]);
    let (mut to_thread, mut on_thread) = mailbox::<u64, 1>([8], &doorbells[0], &doorbells[1]);
    let doorbell = doorbells[1].clone();
    let core = start_core(options(driver, "pong"), move || async move {
        let mut waiter = DoorbellWaiter::new(&doorbell);
        let mut answered = 0;
        while answered < ROUNDS {
            match on_core.pop() {
                Some(number) => {
                    to_thread.send(0, number + 1).unwrap();
                    answered += 1;
                }
                None => waiter.wait_unless(|| !on_core.is_empty()).await,
            }
        }
    });
    for number in 0..ROUNDS {
        to_core.send(0, number).unwrap();
        let answer = loop {
            match on_thread.pop() {
                Some(answer) => break answer,
                None => doorbells[0].sleep_unless(Some(BOUND), || !on_thread.is_empty()),
            }
        };
        assert_eq!(answer, number + 1);
    }
    assert!(core.join(BOUND));
}

fn mailbox_task_is_not_polled_until_its_doorbell_rings(driver: IoDriverKind) {
    let log = on_core(driver, || async {
        let doorbell = Doorbell::new("core").unwrap();
        let log = Rc::new(RefCell::new(Vec::new()));
        let mut waiter = DoorbellWaiter::new(&doorbell);
        let task_log = log.clone();
        spawn(async move {
            let has_work = || {
                task_log.borrow_mut().push("polled");
                false
            };
            waiter.wait_unless(has_work).await;
            task_log.borrow_mut().push("woken");
        });
        for _ in 0..5 {
            sleep(Duration::from_millis(1)).await;
            next_iteration().await;
        }
        log.borrow_mut().push("rung");
        // The thread is awake, so no eventfd is signalled.
        doorbell.ring();
        next_iteration().await;
        log.take()
    });
    assert_eq!(log, ["polled", "rung", "woken"]);
}

/// Echo servers on `count` threads behind one acceptor, which listens on `address`.
fn echo_cores(
    driver: IoDriverKind,
    count: usize,
    address: SocketAddr,
) -> (Vec<ServeCore>, AcceptorThread, Vec<mpsc::Receiver<usize>>) {
    let listener = ListenSocket::bind(&ListenAddress::Tcp(address), ListenOptions::default()).unwrap();
    let acceptor_doorbell = Doorbell::new("accept").unwrap();
    let mut cores = Vec::new();
    let mut targets = Vec::new();
    let mut counts = Vec::new();
    for number in 0..count {
        let doorbell = Doorbell::new("serve").unwrap();
        let (pass, passed) = mpsc::channel::<crate::accept::AcceptedReceiver>();
        let (count, counted) = mpsc::channel();
        let core_doorbell = doorbell.clone();
        let core = start_core(options(driver, &format!("echo-{number}")), move || async move {
            let mut accepted = run_blocking(move || passed.recv().unwrap()).await;
            let mut waiter = DoorbellWaiter::new(&core_doorbell);
            let mut connections = 0;
            loop {
                match accepted.pop() {
                    Some(connection) => {
                        connections += 1;
                        spawn(echo(SocketStream::from_socket(connection.socket)));
                    }
                    None if accepted.is_closed() => break,
                    None => {
                        waiter
                            .wait_unless(|| !accepted.is_empty() || accepted.is_closed())
                            .await
                    }
                }
            }
            count.send(connections).unwrap();
        });
        let (target, receiver) = ConnectionTargetCore::new(core.activity().1, &doorbell, &acceptor_doorbell);
        pass.send(receiver).unwrap();
        targets.push(target);
        cores.push(core);
        counts.push(counted);
    }
    let acceptor = AcceptorThread::start(
        vec![(listener, ConnectionPlacement::AnyCore)],
        targets,
        &acceptor_doorbell,
    )
    .unwrap();
    (cores, acceptor, counts)
}

async fn echo(stream: SocketStream) {
    while let Ok(bytes) = stream.receive().await {
        if bytes.is_empty() || stream.write_all(&bytes).await.is_err() {
            return;
        }
    }
}

fn connections_are_spread_over_cores_and_echoed(driver: IoDriverKind) {
    // A socket that does not listen keeps other processes off the port after the listener has closed.
    let reserved = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).unwrap();
    reserved.set_reuse_address(true).unwrap();
    reserved.bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into()).unwrap();
    let address = reserved.local_addr().unwrap().as_socket().unwrap();
    let (cores, acceptor, counts) = echo_cores(driver, 2, address);
    let mut clients: Vec<TcpStream> = (0..10).map(|_| TcpStream::connect(address).unwrap()).collect();
    for (number, client) in clients.iter_mut().enumerate() {
        client.set_read_timeout(Some(BOUND)).unwrap();
        let message = vec![number as u8; 200_000];
        let mut sender = client.try_clone().unwrap();
        let sending = std::thread::spawn(move || {
            sender.write_all(&message).unwrap();
            sender.shutdown(Shutdown::Write).unwrap();
        });
        let mut echoed = Vec::new();
        client.read_to_end(&mut echoed).unwrap();
        assert_eq!(echoed, vec![number as u8; 200_000]);
        sending.join().unwrap();
    }
    acceptor.stop();
    let counts: Vec<usize> = counts.iter().map(|count| count.recv_timeout(BOUND).unwrap()).collect();
    assert_eq!(counts, [5, 5]);
    assert!(cores.into_iter().all(|core| core.join(BOUND)));
    assert!(TcpStream::connect(address).is_err());
}

/// If the peer does not read, `try_write` fails and `write` waits, while receiving still works.
fn a_stream_reads_and_writes_at_the_same_time(driver: IoDriverKind) {
    on_core(driver, || async {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let host = "127.0.0.1".to_string();
        let port = listener.local_addr().unwrap().port();
        let stream = SocketStream::connect(&NetAddress::Tcp { host, port }, BOUND)
            .await
            .unwrap();
        let (mut peer, _) = listener.accept().unwrap();
        assert_eq!(stream.peer_address(), Some(peer.local_addr().unwrap()));
        let chunk = vec![1u8; 64 * 1024];
        let mut sent = 0;
        loop {
            match stream.try_write(&chunk) {
                Ok(length) => sent += length,
                Err(error) => break assert_eq!(error.kind(), std::io::ErrorKind::WouldBlock),
            }
        }
        assert!(sent > 0);
        // The kernel may keep moving bytes to the peer for a while, which frees send buffer space.
        while let Some(written) = timeout(Duration::from_millis(20), stream.write(&chunk)).await {
            sent += written.unwrap();
        }
        peer.write_all(b"hello").unwrap();
        assert_eq!(stream.receive().await.unwrap(), b"hello"[..]);
        let reading = std::thread::spawn(move || {
            let mut received = Vec::new();
            peer.read_to_end(&mut received).unwrap();
            received.len()
        });
        stream.write_all(&chunk).await.unwrap();
        stream.shutdown(Shutdown::Both);
        assert!(stream.receive().await.unwrap().is_empty());
        assert_eq!(run_blocking(move || reading.join().unwrap()).await, sent + chunk.len());
    });
}

fn page_files_are_read_by_position_and_many_at_once(driver: IoDriverKind) {
    const PAGES: usize = 200;
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("pages");
    let bytes: Vec<u8> = (0..PAGES * ALIGNMENT + 100)
        .map(|index| (index / ALIGNMENT) as u8)
        .collect();
    std::fs::write(&path, &bytes).unwrap();
    let missing = directory.path().join("missing");
    on_core(driver, move || async move {
        let error = PageFileReader::open(&missing).await.err().unwrap();
        assert!(error.is_not_found());
        let (file, length) = PageFileReader::open(&path).await.unwrap();
        assert_eq!(length, bytes.len() as u64);
        let done = Rc::new(Notify::new());
        let left = Rc::new(RefCell::new(PAGES));
        for page in 0..PAGES {
            let file = file.clone();
            let done = done.clone();
            let left = left.clone();
            spawn(async move {
                let (read, length) = file.read((page * ALIGNMENT) as u64, ALIGNMENT).await.unwrap();
                assert_eq!(length, ALIGNMENT);
                assert!(read.iter().all(|byte| *byte == page as u8));
                *left.borrow_mut() -= 1;
                done.notify();
            });
        }
        while *left.borrow() > 0 {
            done.notified().await;
        }
        let (_, length) = file.read((PAGES * ALIGNMENT) as u64, 4 * ALIGNMENT).await.unwrap();
        assert_eq!(length, 100);
        // Cancel reads in flight: the kernel keeps each buffer until completion, and later reads still work.
        for _ in 0..50 {
            let _ = timeout(Duration::ZERO, file.read(0, 16 * ALIGNMENT)).await;
        }
        assert_eq!(file.read(0, ALIGNMENT).await.unwrap().1, ALIGNMENT);
    });
}

/// Regression test: the kernel may keep flagging pending completion work when there is none. Reads that completed on
/// another CPU made the event loop poll for it forever.
fn continuous_reads_do_not_livelock_the_core(driver: IoDriverKind) {
    const PAGES: usize = 4096;
    const READERS: usize = 128;
    const READS: usize = 400;
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("pages");
    std::fs::write(&path, vec![7; PAGES * ALIGNMENT]).unwrap();
    // Otherwise each direct read would first wait for its page's writeback.
    std::fs::File::open(&path).unwrap().sync_all().unwrap();
    on_core(driver, move || async move {
        let (file, _) = PageFileReader::open(&path).await.unwrap();
        let done = Rc::new(Notify::new());
        let left = Rc::new(RefCell::new(READERS));
        let began = Instant::now();
        for reader in 0..READERS {
            let file = file.clone();
            let done = done.clone();
            let left = left.clone();
            spawn(async move {
                // A slow disk completes fewer reads, so that only a livelock exceeds the bound.
                for read in (0..READS).take_while(|_| began.elapsed() < BOUND / 30) {
                    let page = (reader * 31 + read * 7) % PAGES;
                    assert_eq!(
                        file.read((page * ALIGNMENT) as u64, ALIGNMENT).await.unwrap().1,
                        ALIGNMENT
                    );
                }
                *left.borrow_mut() -= 1;
                done.notify();
            });
        }
        while *left.borrow() > 0 {
            done.notified().await;
        }
    });
}

fn next_iteration_polls_sockets_without_sleeping(driver: IoDriverKind) {
    let received = on_core(driver, || async {
        let (ours, mut theirs) = UnixStream::pair().unwrap();
        ours.set_nonblocking(true).unwrap();
        let stream = SocketStream::from_socket(ours.into());
        let received = Rc::new(RefCell::new(None));
        let kept = received.clone();
        spawn(async move { drop(kept.replace(stream.receive().await.ok())) });
        // If each event loop iteration slept until the next timer, these yields would take minutes.
        for _ in 0..1000 {
            next_iteration().await;
        }
        theirs.write_all(b"get").unwrap();
        next_iteration().await;
        received.take()
    });
    assert_eq!(received.as_deref(), Some(&b"get"[..]));
}

#[test]
fn periodic_task_ends_a_sleep_and_keeps_its_mean_interval() {
    use crate::limits::PERIODIC_SLACK;
    let core = ServeCore::start(options(IoDriverKind::Epoll, "periodic"), || async {
        let began = Instant::now();
        let interval = 2 * PERIODIC_SLACK;
        let mut periodic = Periodic::new(interval);
        periodic.tick().await;
        for ticks in 2..=4 {
            // Frequent wakeups, each of which cancels the wait.
            while timeout(Duration::from_millis(2), periodic.tick()).await.is_none() {}
            assert!(began.elapsed() >= ticks * interval - PERIODIC_SLACK);
        }
    });
    assert!(core.unwrap().join(BOUND));
}
