//! The io_uring driver. All operations of a loop iteration are submitted in one system call, in which the thread also
//! sleeps if the kernel can count that as idle time (`reactor::ring`).

use super::{IoCancelResult, IoCompletion, IoRequest};
use crate::limits::SERVE_RING_ENTRIES;
use crate::{Doorbell, ring};
use io_uring::{IoUring, cqueue, opcode, squeue, types};
use std::io;
use std::os::fd::{AsFd, AsRawFd};
use std::time::Duration;

/// `user_data` of entries whose completion is ignored.
const IGNORED: u64 = u64::MAX;
/// Set in the `user_data` of a poll on a wakeup eventfd, together with that eventfd's index.
const DOORBELL: u64 = 1 << 62;

/// The io_uring ring of a serve core.
pub(in crate::serve) struct Ring {
    ring: IoUring,
    doorbells: Vec<PolledWakeupEventFd>,
    /// A wakeup from another thread has arrived since the sleep was announced. Entering the kernel to drain a full
    /// submission queue can consume its completion, and nothing else would end the following sleep.
    was_rung: bool,
}

struct PolledWakeupEventFd {
    doorbell: Doorbell,
    is_polled: bool,
}

impl Ring {
    /// Creates an io_uring ring for the calling thread.
    pub(super) fn new() -> io::Result<Ring> {
        let ring = ring::build(SERVE_RING_ENTRIES)?;
        ring::confine_kernel_workers(&ring);
        Ok(Ring {
            ring,
            doorbells: Vec::new(),
            was_rung: false,
        })
    }

    pub(super) fn listen(&mut self, doorbell: &Doorbell) {
        let doorbell = doorbell.clone();
        self.doorbells.push(PolledWakeupEventFd {
            doorbell,
            is_polled: false,
        });
    }

    pub(super) fn about_to_sleep(&mut self) -> bool {
        self.was_rung = false;
        for (number, PolledWakeupEventFd { doorbell, is_polled }) in self.doorbells.iter_mut().enumerate() {
            doorbell.about_to_sleep();
            if !*is_polled {
                let descriptor = types::Fd(doorbell.as_fd().as_raw_fd());
                let poll = opcode::PollAdd::new(descriptor, libc::POLLIN as u32).multi(true);
                let poll = poll.build().user_data(DOORBELL | number as u64);
                // SAFETY: the entry holds no pointers, and the wakeup eventfd lives as long as the ring.
                *is_polled = unsafe { push(&mut self.ring, &poll) };
                if !*is_polled {
                    return false;
                }
            }
        }
        true
    }

    pub(super) fn awake(&self) {
        self.doorbells.iter().for_each(|doorbell| doorbell.doorbell.awake());
    }

    /// # Safety
    /// `work` must stay alive until the operation completes. It may be moved, since its buffer is on the heap.
    pub(super) unsafe fn begin(&mut self, key: usize, work: &mut IoRequest) -> bool {
        let entry = match work {
            IoRequest::Ready { socket, events } => {
                opcode::PollAdd::new(types::Fd(socket.as_raw_fd()), events.bits().into()).build()
            }
            IoRequest::Read(read) => {
                let rest = &mut read.buffer[read.done..];
                let length = u32::try_from(rest.len()).unwrap_or(1 << 30);
                let operation = opcode::Read::new(types::Fd(read.file.file.as_raw_fd()), rest.as_mut_ptr(), length);
                let entry = operation.offset(read.offset + read.done as u64).build();
                entry.flags(ring::ON_WORKER)
            }
            IoRequest::Moved => unreachable!("a submitted I/O request has its resources"),
        };
        // SAFETY: socket, file and buffer belong to `work`, which the caller keeps alive.
        unsafe { push(&mut self.ring, &entry.user_data(key as u64)) }
    }

    pub(super) fn cancel(&mut self, key: usize) -> IoCancelResult {
        let cancel = opcode::AsyncCancel::new(key as u64).build().user_data(IGNORED);
        // SAFETY: the entry holds no pointers.
        match unsafe { push(&mut self.ring, &cancel) } {
            true => IoCancelResult::Pending,
            false => IoCancelResult::QueueFull,
        }
    }

    pub(super) fn enter(&mut self, sleep: Option<Option<Duration>>, mut done: impl FnMut(IoCompletion)) {
        let sleep = sleep.filter(|_| !std::mem::take(&mut self.was_rung));
        if sleep.is_some() || ring::needs_enter(&mut self.ring) {
            ring::enter(&mut self.ring, sleep);
        }
        for completion in self.ring.completion() {
            let data = completion.user_data();
            if data == IGNORED {
                continue;
            }
            if data & DOORBELL != 0 {
                self.was_rung = true;
                self.doorbells[(data & !DOORBELL) as usize].is_polled &= cqueue::more(completion.flags());
                continue;
            }
            done(IoCompletion {
                key: data as usize,
                result: completion.result(),
                returned: None,
            });
        }
    }
}

/// Queues an entry for the kernel; `false` if the queue is full.
///
/// # Safety
/// The memory that `entry` points to must stay valid until its completion.
unsafe fn push(ring: &mut IoUring, entry: &squeue::Entry) -> bool {
    // SAFETY: guaranteed by the caller.
    unsafe { ring.submission().push(entry) }.is_ok()
}
