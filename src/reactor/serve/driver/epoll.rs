//! The driver for systems without io_uring: epoll for sockets, and threads for file reads.
//!
//! A socket stays registered for input after its wait has completed, because its task usually reads and waits again
//! before the next poll. A request then costs no `epoll_ctl`, and neither does a cancelled wait. A socket that keeps
//! reporting events for which nobody waits is disarmed. The kernel removes a socket when it is closed, and its
//! descriptor may then be reused, so the state of a descriptor names its socket.

use super::{IoCancelResult, IoCompletion, IoRequest};
use crate::Doorbell;
use crate::disk::readers::{CompletedFileRead, FileReaderThreadPool};
use crate::limits::EPOLL_UNWANTED_REPORTS_MAX;
use rustix::buffer::spare_capacity;
use rustix::event::{Timespec, epoll};
use rustix::io::Errno;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::rc::{Rc, Weak};
use std::time::Duration;

/// Maximum events returned by one `epoll_wait`.
const SERVE_EVENTS: usize = 1024;
/// The longest timeout. For a longer one rustix would call `epoll_pwait2`, which kernels before 5.11 lack.
const SLEEP_MAX: Duration = Duration::from_millis(i32::MAX as u64);

/// The epoll user data of the eventfds for cross-thread wakeups. A socket's user data is its descriptor.
const DOORBELL: u64 = u64::MAX;
/// The epoll events that complete every wait on a socket, whether requested or not.
const BROKEN: u32 = (libc::EPOLLERR | libc::EPOLLHUP) as u32;

/// An event loop's epoll instance and file reader threads.
pub(in crate::serve) struct Epoll {
    set: OwnedFd,
    /// The buffer for `epoll_wait`.
    events: Vec<epoll::Event>,
    /// The pending readiness waits of each socket, indexed by descriptor.
    sockets: Vec<SocketReadinessWaits>,
    readers: FileReaderThreadPool,
    doorbells: Vec<Doorbell>,
    /// Socket readiness waits that `epoll_ctl` rejected, with the errno.
    refused: Vec<(usize, i32)>,
}

/// The pending readiness waits on one socket.
#[derive(Default)]
struct SocketReadinessWaits {
    waiting: Vec<ReadinessWait>,
    /// The socket that last had this descriptor, and the events for which it is registered with the kernel.
    socket: Weak<OwnedFd>,
    armed: u32,
    /// The polls that have reported the socket in vain since its last wait began.
    unwanted_reports: u32,
}

impl SocketReadinessWaits {
    fn wanted(&self) -> u32 {
        self.waiting.iter().fold(0, |events, wait| events | wait.events)
    }
}

struct ReadinessWait {
    key: usize,
    events: u32,
}

impl Epoll {
    /// Creates the driver for the calling thread. `core` is the thread's name, and `doorbell` wakes it.
    pub(super) fn new(core: &str, doorbell: &Doorbell) -> io::Result<Epoll> {
        Ok(Epoll {
            set: epoll::create(epoll::CreateFlags::CLOEXEC)?,
            events: Vec::with_capacity(SERVE_EVENTS),
            sockets: Vec::new(),
            readers: FileReaderThreadPool::new(core, doorbell),
            doorbells: Vec::new(),
            refused: Vec::new(),
        })
    }

    /// Registers a cross-thread wakeup handle. Its eventfd is edge-triggered and never read.
    pub(super) fn listen(&mut self, doorbell: &Doorbell) -> io::Result<()> {
        let events = epoll::EventFlags::IN | epoll::EventFlags::ET;
        epoll::add(&self.set, doorbell, epoll::EventData::new_u64(DOORBELL), events)?;
        self.doorbells.push(doorbell.clone());
        Ok(())
    }

    pub(super) fn about_to_sleep(&self) -> bool {
        self.doorbells.iter().for_each(Doorbell::about_to_sleep);
        true
    }

    pub(super) fn awake(&self) {
        self.doorbells.iter().for_each(Doorbell::awake);
    }

    pub(super) fn begin(&mut self, key: usize, work: &mut IoRequest) {
        if let IoRequest::Ready { socket, events } = work {
            return self.wait_for(socket, key, events.bits().into());
        }
        match std::mem::replace(work, IoRequest::Moved) {
            IoRequest::Read(read) => self.readers.begin(key, read),
            _ => unreachable!("a submitted I/O request has its resources"),
        }
    }

    fn wait_for(&mut self, socket: &Rc<OwnedFd>, key: usize, events: u32) {
        let number = socket.as_raw_fd() as usize;
        if number >= self.sockets.len() {
            self.sockets.resize_with(number + 1, SocketReadinessWaits::default);
        }
        let waits = &mut self.sockets[number];
        if waits.socket.as_ptr() != Rc::as_ptr(socket) {
            (waits.socket, waits.armed) = (Rc::downgrade(socket), 0);
        }
        waits.waiting.push(ReadinessWait { key, events });
        waits.unwanted_reports = 0;
        if waits.armed & events != events {
            self.arm(socket.as_raw_fd());
        }
    }

    /// Registers the events that the waiters of `socket` want.
    fn arm(&mut self, socket: RawFd) {
        let waits = &mut self.sockets[socket as usize];
        waits.armed = waits.wanted();
        let events = waits.armed;
        if events == 0 {
            // A hangup is reported even if no event is registered, and EPOLLONESHOT limits that to once. The call fails
            // only if another thread has closed the socket, which ends its events too.
            let once = libc::EPOLLONESHOT as u32;
            return drop(control(&self.set, libc::EPOLL_CTL_MOD, socket, once));
        }
        let set = |operation| control(&self.set, operation, socket, events);
        let armed = match set(libc::EPOLL_CTL_MOD) {
            // The socket is not in the epoll set yet: this is its first wait.
            Err(error) if error.raw_os_error() == Some(libc::ENOENT) => set(libc::EPOLL_CTL_ADD),
            other => other,
        };
        if let Err(error) = armed {
            let errno = error.raw_os_error().unwrap_or(libc::EIO);
            waits.armed = 0;
            self.refused
                .extend(waits.waiting.drain(..).map(|wait| (wait.key, errno)));
        }
    }

    pub(super) fn cancel(&mut self, key: usize, work: &IoRequest) -> IoCancelResult {
        let is_done = match work {
            IoRequest::Ready { socket, .. } => {
                let waiting = &mut self.sockets[socket.as_raw_fd() as usize].waiting;
                let position = waiting.iter().position(|wait| wait.key == key);
                position.map(|position| waiting.swap_remove(position)).is_some()
            }
            _ => self.readers.cancel(key),
        };
        match is_done {
            true => IoCancelResult::Done,
            false => IoCancelResult::Pending,
        }
    }

    pub(super) fn enter(&mut self, sleep: Option<Option<Duration>>, mut done: impl FnMut(IoCompletion)) {
        // Wakeups are enabled by now, so a file read that completes after this check ends the sleep.
        let has_completions = self.complete_others(&mut done);
        let timeout = match sleep {
            Some(bound) if !has_completions => bound,
            _ => Some(Duration::ZERO),
        };
        self.poll_events(timeout);
        for index in 0..self.events.len() {
            let epoll::Event { flags, data } = self.events[index];
            if data.u64() != DOORBELL {
                let ended_sleep = timeout != Some(Duration::ZERO);
                self.complete_waits(data.u64() as RawFd, flags.bits(), ended_sleep, &mut done);
            }
        }
        self.complete_others(&mut done);
    }

    /// Waits for events. The timeout is rounded up to whole milliseconds, so timers never fire early.
    fn poll_events(&mut self, timeout: Option<Duration>) {
        self.events.clear();
        let timeout = timeout.and_then(|timeout| Timespec::try_from(timeout.min(SLEEP_MAX)).ok());
        if let Err(error) = epoll::wait(&self.set, spare_capacity(&mut self.events), timeout.as_ref()) {
            assert_eq!(error, Errno::INTR, "epoll_wait");
        }
    }

    /// Completes the waits on `socket` that match `events`, and stops the events that would recur in vain.
    fn complete_waits(&mut self, socket: RawFd, events: u32, ended_sleep: bool, done: &mut impl FnMut(IoCompletion)) {
        let waits = &mut self.sockets[socket as usize];
        let waiting = waits.waiting.len();
        waits.waiting.retain(|wait| {
            let is_done = events & (wait.events | BROKEN) != 0;
            if is_done {
                done(IoCompletion {
                    key: wait.key,
                    result: (events & (wait.events | BROKEN)) as i32,
                    returned: None,
                });
            }
            !is_done
        });
        let is_unwanted = waits.waiting.len() == waiting;
        waits.unwanted_reports += u32::from(is_unwanted);
        // A task that reads a long input over several iterations waits again soon. Space for output recurs at once.
        let must_stop = is_unwanted && (ended_sleep || waits.unwanted_reports > EPOLL_UNWANTED_REPORTS_MAX)
            || events & libc::EPOLLOUT as u32 != 0;
        if must_stop && waits.armed != 0 {
            self.arm(socket);
        }
    }

    /// Completes finished file reads, and socket waits that `epoll_ctl` rejected. Returns whether there were any.
    fn complete_others(&mut self, done: &mut impl FnMut(IoCompletion)) -> bool {
        let mut has_completions = !self.refused.is_empty();
        for (key, errno) in self.refused.drain(..) {
            done(IoCompletion {
                key,
                result: -errno,
                returned: None,
            });
        }
        while let Some(CompletedFileRead { key, read, result }) = self.readers.next_report() {
            has_completions = true;
            done(IoCompletion {
                key,
                result: match result {
                    Ok(length) => i32::try_from(length).unwrap_or(i32::MAX),
                    Err(error) => -error.raw_os_error().unwrap_or(libc::EIO),
                },
                returned: Some(IoRequest::Read(read)),
            });
        }
        has_completions
    }
}

/// Registers `events` for a socket. rustix would need to borrow it, but it may have left for another thread.
fn control(set: &OwnedFd, operation: i32, descriptor: RawFd, events: u32) -> io::Result<()> {
    let mut event = libc::epoll_event {
        events,
        u64: descriptor as u64,
    };
    // SAFETY: `event` outlives the call.
    match unsafe { libc::epoll_ctl(set.as_raw_fd(), operation, descriptor, &mut event) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}
