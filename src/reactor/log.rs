//! The event loop of the log core, the thread that runs raft and writes the WAL: one disk, one wait.
//!
//! Each loop iteration drains mailboxes, reaps completions and does its work between
//! [`LogReactor::begin_iteration`] and [`LogReactor::end_iteration`]. When idle, the loop calls [`LogReactor::wait`],
//! which sleeps until a disk completion, a ready socket, another thread's wakeup or a timeout. It never spins.

use super::disk::{DiskOptions, IoUringDisk, ThreadPoolDisk};
use super::roles::CpuSet;
use super::socket_waits::SocketWait;
use super::start::{self, IoDriverKind};
use super::{Doorbell, stall};
use crate::limits::{LOG_RING_ENTRIES, STALL_REPORT};
use ringd_disk::disk::{Disk, DiskCompletion, Operation};
use std::io;
use std::time::{Duration, Instant};

/// The disk I/O implementation for the WAL and checkpoints, chosen at startup.
pub enum DiskIoDriver {
    /// Disk I/O on the calling thread's own io_uring ring.
    Ring(Box<IoUringDisk>),
    /// Disk I/O on helper threads.
    Threads(Box<ThreadPoolDisk>),
}

impl DiskIoDriver {
    fn park(&mut self, until: Option<Duration>, has_work: impl FnOnce() -> bool) {
        match self {
            DiskIoDriver::Ring(disk) => disk.park(until, has_work),
            DiskIoDriver::Threads(disk) => disk.park(until, has_work),
        }
    }

    fn oldest(&self) -> Option<(String, Instant)> {
        match self {
            DiskIoDriver::Ring(disk) => disk.oldest(),
            DiskIoDriver::Threads(disk) => disk.oldest(),
        }
    }
}

impl Disk for DiskIoDriver {
    fn submit(&mut self, token: u64, operation: Operation) {
        match self {
            DiskIoDriver::Ring(disk) => disk.submit(token, operation),
            DiskIoDriver::Threads(disk) => disk.submit(token, operation),
        }
    }

    fn poll(&mut self, completions: &mut Vec<DiskCompletion>) {
        match self {
            DiskIoDriver::Ring(disk) => disk.poll(completions),
            DiskIoDriver::Threads(disk) => disk.poll(completions),
        }
    }

    fn wait(&mut self, completions: &mut Vec<DiskCompletion>) {
        match self {
            DiskIoDriver::Ring(disk) => disk.wait(completions),
            DiskIoDriver::Threads(disk) => disk.wait(completions),
        }
    }
}

/// The event loop of the log core. Bound to the thread that created it.
pub struct LogReactor {
    disk: DiskIoDriver,
    iteration_began: Instant,
    disk_checked: Instant,
    disk_wait: stall::StalledWaitMonitor,
}

impl LogReactor {
    /// Creates a reactor for the calling thread. The senders of its incoming messages wake it through `doorbell`.
    pub fn new(driver: IoDriverKind, options: DiskOptions, doorbell: &Doorbell) -> io::Result<LogReactor> {
        let disk = match driver {
            IoDriverKind::IoUring => DiskIoDriver::Ring(Box::new(IoUringDisk::new(options, doorbell)?)),
            IoDriverKind::Epoll => DiskIoDriver::Threads(Box::new(ThreadPoolDisk::new(options, doorbell)?)),
        };
        Ok(LogReactor {
            disk,
            iteration_began: Instant::now(),
            disk_checked: Instant::now(),
            disk_wait: stall::StalledWaitMonitor::new(STALL_REPORT),
        })
    }

    /// Like [`LogReactor::new`], but falls back to threads with a warning if the ring cannot be created.
    pub fn with_fallback(driver: IoDriverKind, options: DiskOptions, doorbell: &Doorbell) -> io::Result<LogReactor> {
        LogReactor::new(driver, options, doorbell).or_else(|error| match driver {
            IoDriverKind::IoUring => {
                start::log_fallback("log", LOG_RING_ENTRIES, error);
                LogReactor::new(IoDriverKind::Epoll, options, doorbell)
            }
            IoDriverKind::Epoll => Err(error),
        })
    }

    /// Pins the calling thread, its future threads and the ring's kernel workers to `cpus`.
    pub fn pin(&self, cpus: &CpuSet) {
        cpus.pin_this_thread();
        if let DiskIoDriver::Ring(disk) = &self.disk {
            disk.confine_kernel_workers();
        }
    }

    /// The disk, for submitting operations and polling for completions.
    pub fn disk(&mut self) -> &mut DiskIoDriver {
        &mut self.disk
    }

    /// Ends `wait` once its socket is ready.
    pub fn watch(&mut self, wait: SocketWait) {
        match &mut self.disk {
            DiskIoDriver::Ring(disk) => disk.watch(wait),
            DiskIoDriver::Threads(disk) => disk.sockets.add(wait),
        }
    }

    /// Finds the ready sockets, for a loop that is too busy to call [`Self::wait`]. A ring reports them with the disk's
    /// completions.
    pub fn poll_sockets(&mut self) {
        if let DiskIoDriver::Threads(disk) = &mut self.disk {
            disk.sockets.poll(Duration::ZERO);
        }
    }

    /// Starts timing a loop iteration. Earlier work, such as startup, is not counted.
    pub fn begin_iteration(&mut self) {
        self.iteration_began = Instant::now();
        self.check_disk();
    }

    /// Ends a loop iteration and returns its duration. Logs a stall if it took too long.
    pub fn end_iteration(&mut self) -> Duration {
        let took = self.iteration_began.elapsed();
        stall::report(took, &"an event loop iteration of the log core");
        took
    }

    /// Between iterations: sleeps until a disk operation completes, a socket is ready, another thread wakes this one,
    /// or `until` (if given) has passed. Returns immediately if a completion is ready or if `has_work`, called after
    /// the sleep is announced, returns true. That must include sockets that are ready. May return spuriously.
    pub fn wait(&mut self, until: Option<Duration>, has_work: impl FnOnce() -> bool) {
        self.disk.park(until, has_work);
    }

    /// Logs a stall warning for a slow disk operation still in flight. The disk logs it again on completion.
    fn check_disk(&mut self) {
        if self.iteration_began.duration_since(self.disk_checked) < STALL_REPORT {
            return;
        }
        self.disk_checked = self.iteration_began;
        if let Some((label, since)) = self.disk.oldest() {
            let waited = self.iteration_began.saturating_duration_since(since);
            let label = format_args!("{label}, which is still in flight");
            self.disk_wait.report(waited, &label);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mailbox::mailbox;
    use crate::test_support::has_io_uring;
    use ringd_disk::buffer::AlignedBuffer;
    use ringd_disk::disk::OpenMode;
    use std::thread;

    /// Neither the time before the first iteration nor back-to-back iterations count as one long iteration.
    #[test]
    fn iteration_duration_excludes_earlier_time() {
        const LONG: Duration = Duration::from_secs(60);
        let doorbell = Doorbell::new("log").unwrap();
        let mut reactor = LogReactor::new(IoDriverKind::Epoll, DiskOptions::default(), &doorbell).unwrap();
        let long_ago = || {
            Instant::now()
                .checked_sub(LONG)
                .expect("the machine is up for that long")
        };
        reactor.iteration_began = long_ago();
        for _ in 0..2 {
            reactor.begin_iteration();
            assert!(reactor.end_iteration() < LONG, "earlier time was counted");
            // Pretend that the loop iteration that just ended began long ago.
            reactor.iteration_began = long_ago();
        }
        assert!(reactor.end_iteration() >= LONG);
    }

    /// One event loop serves a mailbox, a disk and a timer, with each disk I/O driver.
    #[test]
    fn one_wait_serves_messages_completions_and_time() {
        let ring = has_io_uring().then_some(IoDriverKind::IoUring);
        for driver in ring.into_iter().chain([IoDriverKind::Epoll]) {
            const COUNT: u64 = 200;
            let directory = tempfile::tempdir().unwrap();
            let doorbells = [Doorbell::new("log").unwrap(), Doorbell::new("serve").unwrap()];
            let (mut sender, mut requests) = mailbox::<u64, 1>([64], &doorbells[0], &doorbells[1]);
            let (mut answers, mut receiver) = mailbox::<u64, 1>([64], &doorbells[1], &doorbells[0]);
            let log_doorbell = doorbells[0].clone();
            let path = directory.path().join("log");
            let log = thread::spawn(move || {
                let mut reactor = LogReactor::new(driver, DiskOptions::default(), &log_doorbell).unwrap();
                let (file, _) = reactor.disk().open(&path, OpenMode::CreateNew).unwrap();
                let mut completions = Vec::new();
                let mut answered = 0;
                while answered < COUNT {
                    while let Some(number) = requests.pop() {
                        let operation = Operation::Write {
                            file,
                            offset: number * 4096,
                            buffer: AlignedBuffer::zeroed(1),
                            durable: true,
                        };
                        reactor.disk().submit(number, operation);
                    }
                    reactor.disk().poll(&mut completions);
                    for completion in completions.drain(..) {
                        completion.result.unwrap();
                        answers.send(0, completion.token).unwrap();
                        answered += 1;
                    }
                    reactor.wait(None, || answered == COUNT || !requests.is_empty());
                    if answered == COUNT / 2 {
                        // The sender is waiting for a response, so only the timeout can end this wait.
                        reactor.wait(Some(Duration::from_millis(5)), || false);
                    }
                }
            });
            for number in 0..COUNT {
                sender.send(0, number).unwrap();
                loop {
                    match receiver.pop() {
                        Some(answer) => break assert_eq!(answer, number),
                        None => doorbells[1].sleep_unless(None, || !receiver.is_empty()),
                    }
                }
            }
            log.join().unwrap();
        }
    }
}
