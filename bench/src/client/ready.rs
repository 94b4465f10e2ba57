//! A level-triggered epoll(7) wrapper.

use rustix::event::epoll::{self, EventData, EventFlags};
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd};
use std::time::Duration;

const EVENTS: usize = 256;

pub struct EpollPoller {
    epoll: OwnedFd,
    events: Vec<libc::epoll_event>,
}

impl EpollPoller {
    pub fn new() -> io::Result<Self> {
        Ok(Self {
            epoll: epoll::create(epoll::CreateFlags::CLOEXEC)?,
            events: vec![libc::epoll_event { events: 0, u64: 0 }; EVENTS],
        })
    }

    /// Registers a socket for reading, with the token `which`.
    pub fn add(&self, socket: BorrowedFd<'_>, which: usize) -> io::Result<()> {
        Ok(epoll::add(
            &self.epoll,
            socket,
            EventData::new_u64(which as u64),
            EventFlags::IN,
        )?)
    }

    /// Sets whether to also wait for the socket to become writable.
    pub fn change(&self, socket: BorrowedFd<'_>, which: usize, writing: bool) -> io::Result<()> {
        let mut events = EventFlags::IN;
        events.set(EventFlags::OUT, writing);
        Ok(epoll::modify(
            &self.epoll,
            socket,
            EventData::new_u64(which as u64),
            events,
        )?)
    }

    /// Waits for events, and appends each ready socket's token and whether it is readable.
    pub fn wait(&mut self, timeout: Duration, ready: &mut Vec<(usize, bool)>) -> io::Result<()> {
        // rustix would round the timeout up to milliseconds, which is too coarse for pacing requests.
        let timeout = libc::timespec {
            tv_sec: timeout.as_secs() as libc::time_t,
            tv_nsec: timeout.subsec_nanos().into(),
        };
        // SAFETY: `events` has capacity for EVENTS entries; both outlive the call; no signal mask.
        let count = unsafe {
            libc::epoll_pwait2(
                self.epoll.as_raw_fd(),
                self.events.as_mut_ptr(),
                EVENTS as i32,
                &timeout,
                std::ptr::null(),
            )
        };
        if count < 0 {
            let error = io::Error::last_os_error();
            return if error.kind() == io::ErrorKind::Interrupted {
                Ok(())
            } else {
                Err(error)
            };
        }
        for event in &self.events[..count as usize] {
            let (which, events) = (event.u64 as usize, event.events);
            ready.push((which, events & !(libc::EPOLLOUT as u32) != 0));
        }
        Ok(())
    }
}
