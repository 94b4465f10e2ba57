//! Socket readiness: several waiters on one socket, thousands of sockets, and descriptor reuse.

use super::*;
use crate::start;

fn pair() -> (SocketStream, UnixStream) {
    let (socket, peer) = UnixStream::pair().unwrap();
    (SocketStream::from_socket(socket.into()), peer)
}

/// Spawns a task and returns the slot that receives its output.
pub(super) fn spawn_with_result<T: 'static>(task: impl Future<Output = T> + 'static) -> Rc<RefCell<Option<T>>> {
    let result = Rc::new(RefCell::new(None));
    let slot = result.clone();
    spawn(async move {
        let output = task.await;
        slot.replace(Some(output));
    });
    result
}

pub(super) async fn until<T>(result: &RefCell<Option<T>>) -> T {
    let until = Instant::now() + BOUND;
    while result.borrow().is_none() {
        assert!(Instant::now() < until, "timed out waiting for the task");
        sleep(Duration::from_millis(1)).await;
    }
    result.take().unwrap()
}

/// A reader and a writer on one socket are each woken only by their own event.
pub(super) fn a_reader_and_a_writer_wait_for_one_socket(driver: IoDriverKind) {
    on_core(driver, || async {
        let chunk = vec![1u8; 64 * 1024];
        for reader_is_first in [true, false] {
            let (stream, mut peer) = pair();
            while stream.try_write(&chunk).is_ok() {}
            let reader = stream.clone();
            let writer = stream.clone();
            let read = spawn_with_result(async move { reader.receive().await.unwrap() });
            let written = spawn_with_result(async move { writer.write(b"x").await.unwrap() });
            sleep(Duration::from_millis(5)).await;
            assert!(read.borrow().is_none() && written.borrow().is_none());
            let drain = |peer: &mut UnixStream| {
                peer.set_nonblocking(true).unwrap();
                let mut buffer = vec![0; 1 << 20];
                while peer.read(&mut buffer).is_ok() {}
                peer.set_nonblocking(false).unwrap();
            };
            if reader_is_first {
                peer.write_all(b"hello").unwrap();
                assert_eq!(until(&read).await, b"hello"[..]);
                assert!(written.borrow().is_none(), "nothing was taken yet");
                drain(&mut peer);
                assert_eq!(until(&written).await, 1);
            } else {
                drain(&mut peer);
                assert_eq!(until(&written).await, 1);
                assert!(read.borrow().is_none(), "nothing was sent yet");
                peer.write_all(b"hello").unwrap();
                assert_eq!(until(&read).await, b"hello"[..]);
            }
        }
    });
}

/// A backlog is read without polling the socket again, even if it exceeds the receive buffer.
pub(super) fn a_backlog_is_read_in_one_iteration(driver: IoDriverKind) {
    const BACKLOG: usize = 2 * crate::limits::RECEIVE_BYTES;
    on_core(driver, || async {
        let (stream, mut peer) = pair();
        peer.write_all(&[1; BACKLOG]).unwrap();
        let iteration = || executor::with(|core| core.activity.iterations.get());
        let mut received = stream.receive().await.unwrap().len();
        let first = iteration();
        while received < BACKLOG {
            received += stream.receive().await.unwrap().len();
        }
        assert_eq!(iteration(), first);
    });
}

/// Thousands of concurrent waits, some cancelled, with descriptors reused between rounds.
pub(super) fn thousands_of_sockets_with_cancelled_waits(driver: IoDriverKind) {
    const ROUNDS: usize = 4;
    start::choose(Some(IoDriverKind::Epoll), 1).unwrap();
    let sockets = (start::descriptors_max() / 4).min(3000) as usize;
    on_core(driver, move || async move {
        for round in 0..ROUNDS {
            let mut waiting = Vec::new();
            for number in 0..sockets {
                let (stream, peer) = pair();
                let cancels = number % 3 == round % 3;
                let received = spawn_with_result(async move {
                    if cancels {
                        assert!(timeout(Duration::ZERO, stream.receive()).await.is_none());
                        // A third of these sockets are closed while still registered with the kernel.
                        if number % 9 < 3 {
                            return None;
                        }
                    }
                    Some(stream.receive().await.unwrap())
                });
                waiting.push((peer, received));
            }
            // Every task has begun to wait before any data arrives.
            next_iteration().await;
            sleep(Duration::from_millis(1)).await;
            for (number, (peer, _)) in waiting.iter_mut().enumerate().rev() {
                // The write fails for the sockets whose other side is closed.
                let _ = peer.write_all(&number.to_le_bytes());
            }
            for (number, (_, received)) in waiting.iter().enumerate() {
                if let Some(bytes) = until(received).await {
                    assert_eq!(bytes, number.to_le_bytes()[..]);
                }
            }
        }
    });
}

/// Input or a hangup for which no task waits must not keep the core awake, and a later wait still sees it.
pub(super) fn socket_that_nobody_reads_lets_the_core_sleep(driver: IoDriverKind) {
    on_core(driver, || async {
        let iterations = || executor::with(|core| core.activity.iterations.get());
        let (stream, mut peer) = pair();
        peer.write_all(b"first").unwrap();
        assert_eq!(stream.receive().await.unwrap(), b"first"[..]);
        peer.write_all(b"second").unwrap();
        let before = iterations();
        sleep(Duration::from_millis(50)).await;
        drop(peer);
        sleep(Duration::from_millis(50)).await;
        assert!(iterations() - before < 20, "{}", iterations() - before);
        assert_eq!(stream.receive().await.unwrap(), b"second"[..]);
        assert!(stream.receive().await.unwrap().is_empty());
    });
}
