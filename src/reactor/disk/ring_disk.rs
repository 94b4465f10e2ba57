//! A disk backed by an io_uring ring of the owning thread.
//!
//! Reads, writes, syncs and fallocate go through the ring. The rare metadata operations (open, close, rename, list, …)
//! run on helper threads that ring the owner's doorbell. The ring polls the doorbell's eventfd, so a single wait covers
//! disk completions, helpers, mailboxes, sockets and a timeout.
//!
//! The kernel's workers run every disk operation (`ring::ON_WORKER`), so the owner never waits for the device.

use super::DiskOptions;
use super::attempt::{IoUringAttemptOutcome, IoUringSubmissionState};
use super::blocking::{self, DiskJob, IoProgress, PUNCH_HOLE};
use super::files::{FileTable, OpenFile};
use super::pending::PendingOperation;
use super::workers::DiskWorkerThreads;
use crate::limits::{DISK_CONTINUATIONS, KERNEL_WORKERS_MIN, LOG_RING_ENTRIES};
use crate::socket_waits::SocketWait;
use crate::{Doorbell, ring};
use io_uring::{IoUring, cqueue, opcode, squeue, types};
use ringd_disk::buffer::AlignedBuffer;
use ringd_disk::disk::{Disk, DiskCompletion, DiskOpOutcome, FileId, Operation};
use rustix::fs::FallocateFlags;
use slab::Slab;
use std::collections::VecDeque;
use std::io;
use std::marker::PhantomData;
use std::os::fd::{AsFd, AsRawFd};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// `user_data` of the poll on the wakeup eventfd. Others are a key in `in_flight` times two, plus one for a sync.
const DOORBELL: u64 = u64::MAX;
/// Set in the `user_data` of a poll on a socket, together with its key in `sockets`.
const SOCKET: u64 = 1 << 62;

/// The io_uring disk. Bound to the thread that created it.
pub struct IoUringDisk {
    ring: IoUring,
    doorbell: Doorbell,
    doorbell_armed: bool,
    options: DiskOptions,
    /// The kernel has cancelled an io_uring operation for lack of a worker thread. Such cancellations are slow, so from
    /// then on helper threads run all operations.
    lacks_workers: bool,
    files: FileTable,
    workers: DiskWorkerThreads,
    in_flight: Slab<InFlightDiskOperation>,
    /// Keys of operations that wait for space in the submission queue.
    backlog: VecDeque<usize>,
    ready: VecDeque<DiskCompletion>,
    /// The sockets that the ring polls, and the keys of those that are not submitted yet.
    sockets: Slab<SocketWait>,
    unsubmitted_sockets: Vec<usize>,
    _on_one_thread: PhantomData<Rc<()>>,
}

struct InFlightDiskOperation {
    pending: PendingOperation,
    /// The state of the operation in io_uring, or `None` while a helper thread runs it.
    transfer: Option<IoUringFileOperation>,
    attempt: IoUringSubmissionState,
    continuations: u32,
}

struct IoUringFileOperation {
    id: FileId,
    file: Arc<OpenFile>,
    kind: IoUringFileOpKind,
}

enum IoUringFileOpKind {
    Read {
        offset: u64,
        buffer: AlignedBuffer,
        done: usize,
    },
    Write {
        offset: u64,
        buffer: AlignedBuffer,
        done: usize,
        durable: bool,
    },
    Sync,
    Fallocate {
        mode: FallocateFlags,
        offset: u64,
        length: u64,
    },
}

impl IoUringDisk {
    /// Creates a disk whose waits also end when another thread wakes the calling one through `doorbell`.
    pub fn new(options: DiskOptions, doorbell: &Doorbell) -> io::Result<IoUringDisk> {
        let ring = ring::build(LOG_RING_ENTRIES)?;
        ring::confine_kernel_workers(&ring);
        Ok(IoUringDisk {
            ring,
            doorbell: doorbell.clone(),
            doorbell_armed: false,
            options,
            lacks_workers: false,
            files: FileTable::default(),
            workers: DiskWorkerThreads::start(options, doorbell)?,
            in_flight: Slab::new(),
            backlog: VecDeque::new(),
            ready: VecDeque::new(),
            sockets: Slab::new(),
            unsubmitted_sockets: Vec::new(),
            _on_one_thread: PhantomData,
        })
    }

    /// Pins the kernel's io-wq workers to the calling thread's current CPUs.
    pub(crate) fn confine_kernel_workers(&self) {
        ring::confine_kernel_workers(&self.ring);
    }

    /// Makes the readiness of a socket end a sleep too.
    pub(crate) fn watch(&mut self, wait: SocketWait) {
        self.unsubmitted_sockets.push(self.sockets.insert(wait));
    }

    /// Submits queued operations and, in the same system call, sleeps until one completes, another thread wakes this
    /// one or `until` has passed. Does not sleep if a completion is ready or `has_work` returns true.
    pub(crate) fn park(&mut self, until: Option<Duration>, has_work: impl FnOnce() -> bool) {
        // Reap first: a completion may queue the rest of an operation or end the wakeup poll; both need a submit.
        self.reap();
        self.fill_submission_queue();
        self.doorbell.about_to_sleep();
        self.collect_helpers();
        let sleeps = self.ready.is_empty() && self.unsubmitted_sockets.is_empty() && !has_work();
        if sleeps {
            self.enter(Some(until));
        } else if ring::needs_enter(&mut self.ring) {
            self.enter(None);
        }
        self.doorbell.awake();
        self.reap();
        self.collect_helpers();
    }

    /// The description and start time of the oldest in-flight operation.
    pub(crate) fn oldest(&self) -> Option<(String, Instant)> {
        let oldest = self
            .in_flight
            .iter()
            .map(|(_, entry)| &entry.pending)
            .min_by_key(|pending| pending.since)?;
        Some((oldest.to_string(), oldest.since))
    }

    fn enter(&mut self, sleep: Option<Option<Duration>>) {
        if self.in_flight.is_empty() {
            return ring::enter(&mut self.ring, sleep);
        }
        ring::enter_for_disk(&self.ring, sleep);
        if !self.ring.submission().is_empty() {
            for (_, entry) in &mut self.in_flight {
                entry.attempt.note_partial_submission();
            }
        }
    }

    fn uses_ring(&self, operation: &Operation) -> bool {
        match operation {
            _ if self.lacks_workers => false,
            Operation::Read { .. } => true,
            // The kernel's workers have one queue. A WAL write must not wait in it while all of them wait for the disk
            // of the page file.
            Operation::Write { durable: true, .. } => self.in_flight.len() < KERNEL_WORKERS_MIN,
            Operation::Sync { .. } => !self.options.no_fsync,
            Operation::Write { .. } | Operation::Allocate { .. } | Operation::PunchHole { .. } => true,
            _ => false,
        }
    }

    /// Moves queued operations into the submission queue until it is full.
    fn fill_submission_queue(&mut self) {
        if !self.doorbell_armed {
            let descriptor = types::Fd(self.doorbell.as_fd().as_raw_fd());
            let poll = opcode::PollAdd::new(descriptor, libc::POLLIN as u32).multi(true);
            // SAFETY: the entry holds no pointers, and the wakeup eventfd lives as long as this disk.
            self.doorbell_armed = unsafe { self.ring.submission().push(&poll.build().user_data(DOORBELL)) }.is_ok();
        }
        while let Some(&key) = self.unsubmitted_sockets.last() {
            let wait = &self.sockets[key];
            let descriptor = types::Fd(wait.descriptor().as_raw_fd());
            let poll = opcode::PollAdd::new(descriptor, wait.events().bits().into()).build();
            // SAFETY: the entry holds no pointers, and the wait keeps the socket open until the poll completes.
            if unsafe { self.ring.submission().push(&poll.user_data(SOCKET | key as u64)) }.is_err() {
                return;
            }
            self.unsubmitted_sockets.pop();
        }
        while let Some(&key) = self.backlog.front() {
            let entries = self.entries_of(key);
            // SAFETY: the buffers and descriptors in the entries are owned by `in_flight[key]`, which is removed only
            // after all its completions have arrived; `drop` waits for that.
            if unsafe { self.ring.submission().push_multiple(&entries) }.is_err() {
                return;
            }
            self.in_flight[key].attempt = IoUringSubmissionState::new(entries.len());
            self.backlog.pop_front();
        }
    }

    /// The submission entries for the remainder of an operation: one, or two linked ones.
    fn entries_of(&mut self, key: usize) -> Vec<squeue::Entry> {
        let syncs = !self.options.no_fsync;
        let Some(IoUringFileOperation { file, kind, .. }) = &mut self.in_flight[key].transfer else {
            unreachable!("the disk operation belongs to a helper thread, not io_uring")
        };
        let fd = types::Fd(file.file.as_raw_fd());
        let user_data = key as u64 * 2;
        let fdatasync = opcode::Fsync::new(fd).flags(types::FsyncFlags::DATASYNC).build();
        match kind {
            IoUringFileOpKind::Read { offset, buffer, done } => {
                let position = *offset + *done as u64;
                let rest = &mut buffer[*done..];
                let read = opcode::Read::new(fd, rest.as_mut_ptr(), length_of(rest)).offset(position);
                vec![read.build().user_data(user_data).flags(ring::ON_WORKER)]
            }
            IoUringFileOpKind::Write {
                offset,
                buffer,
                done,
                durable,
            } => {
                let position = *offset + *done as u64;
                let rest = &buffer[*done..];
                let durable = *durable && syncs;
                let write = opcode::Write::new(fd, rest.as_ptr(), length_of(rest)).offset(position);
                if durable && !file.guarantees.honours_dsync {
                    let write = write
                        .build()
                        .user_data(user_data)
                        .flags(ring::ON_WORKER | squeue::Flags::IO_LINK);
                    return vec![write, fdatasync.user_data(user_data + 1)];
                }
                let flags = if durable { libc::RWF_DSYNC } else { 0 };
                vec![
                    write
                        .rw_flags(flags)
                        .build()
                        .user_data(user_data)
                        .flags(ring::ON_WORKER),
                ]
            }
            IoUringFileOpKind::Sync => vec![fdatasync.user_data(user_data + 1)],
            IoUringFileOpKind::Fallocate { mode, offset, length } => {
                let fallocate = opcode::Fallocate::new(fd, *length)
                    .offset(*offset)
                    .mode(mode.bits().cast_signed());
                vec![fallocate.build().user_data(user_data)]
            }
        }
    }

    /// Processes the completion queue.
    fn reap(&mut self) {
        loop {
            let Some(entry) = self.ring.completion().next() else {
                break;
            };
            if entry.user_data() == DOORBELL {
                self.doorbell_armed &= cqueue::more(entry.flags());
                continue;
            }
            if entry.user_data() & SOCKET != 0 {
                self.sockets.remove((entry.user_data() & !SOCKET) as usize);
                continue;
            }
            let key = (entry.user_data() / 2) as usize;
            let is_sync = entry.user_data() % 2 == 1;
            if self.in_flight[key].attempt.note(is_sync, entry.result()) {
                self.settle(key);
            }
        }
    }

    /// After the last completion of a submission: resubmits the rest of the disk operation, or completes it.
    fn settle(&mut self, key: usize) {
        let entry = &mut self.in_flight[key];
        entry.continuations += 1;
        let may_continue = entry.continuations < DISK_CONTINUATIONS;
        let Some(transfer) = &mut entry.transfer else {
            unreachable!("the disk operation belongs to a helper thread, not io_uring")
        };
        let length = match &transfer.kind {
            IoUringFileOpKind::Read { buffer, done, .. } | IoUringFileOpKind::Write { buffer, done, .. } => {
                buffer.len() - done
            }
            IoUringFileOpKind::Sync | IoUringFileOpKind::Fallocate { .. } => 0,
        };
        let moved = match entry.attempt.next(length) {
            IoUringAttemptOutcome::Moved(moved) => moved,
            IoUringAttemptOutcome::Interrupted if may_continue => return self.backlog.push_back(key),
            IoUringAttemptOutcome::Interrupted => {
                return self.complete(key, |_| Err(io::Error::from_raw_os_error(libc::EINTR)));
            }
            IoUringAttemptOutcome::Failed(errno) => {
                return self.complete(key, |_| Err(io::Error::from_raw_os_error(errno)));
            }
            IoUringAttemptOutcome::Busy | IoUringAttemptOutcome::Unordered => return self.send_to_helper(key),
            IoUringAttemptOutcome::Cancelled => {
                if !std::mem::replace(&mut self.lacks_workers, true) {
                    tracing::warn!(
                        operation = %entry.pending,
                        "the kernel cancelled a disk operation, probably at a thread limit (RLIMIT_NPROC, pids.max); \
                         using helper threads from now on"
                    );
                }
                return self.send_to_helper(key);
            }
        };
        let progress = match &transfer.kind {
            IoUringFileOpKind::Read { buffer, done, .. } => blocking::after_read(*done, moved, buffer.len()),
            IoUringFileOpKind::Write { buffer, done, .. } => blocking::after_write(*done, moved, buffer.len()),
            IoUringFileOpKind::Sync | IoUringFileOpKind::Fallocate { .. } => IoProgress::Complete(0),
        };
        match (progress, &mut transfer.kind) {
            (
                IoProgress::Continue(reached),
                IoUringFileOpKind::Read { done, .. } | IoUringFileOpKind::Write { done, .. },
            ) if may_continue => {
                *done = reached;
                self.backlog.push_back(key);
            }
            (IoProgress::Complete(length), _) => self.complete(key, |kind| Ok(outcome_of(kind, length))),
            _ => self.complete(key, |_| Err(blocking::write_is_stuck())),
        }
    }

    /// Reruns the whole operation on a helper thread. Writing the same bytes again is harmless.
    fn send_to_helper(&mut self, key: usize) {
        let Some(IoUringFileOperation { id, file, kind }) = self.in_flight[key].transfer.take() else {
            unreachable!("the disk operation belongs to a helper thread, not io_uring")
        };
        let operation = operation_of(id, kind);
        let file = Some(file);
        self.workers.send(key, DiskJob { operation, file });
    }

    fn complete(&mut self, key: usize, outcome: impl FnOnce(IoUringFileOpKind) -> io::Result<DiskOpOutcome>) {
        let InFlightDiskOperation { pending, transfer, .. } = self.in_flight.remove(key);
        pending.report_stall();
        let Some(transfer) = transfer else {
            unreachable!("the disk operation belongs to a helper thread, not io_uring")
        };
        self.ready.push_back(DiskCompletion {
            token: pending.token,
            result: outcome(transfer.kind).map_err(|source| pending.error(source)),
        });
    }

    fn collect_helpers(&mut self) {
        while let Some((key, result)) = self.workers.next_report() {
            let pending = self.in_flight.remove(key).pending;
            self.ready.push_back(pending.complete(result, &mut self.files));
        }
    }
}

fn length_of(part: &[u8]) -> u32 {
    // The kernel reads or writes at most 2 GiB at once; the rest is submitted afterwards.
    u32::try_from(part.len()).unwrap_or(1 << 30)
}

fn outcome_of(kind: IoUringFileOpKind, length: usize) -> DiskOpOutcome {
    match kind {
        IoUringFileOpKind::Read { buffer, .. } => DiskOpOutcome::Read { buffer, length },
        IoUringFileOpKind::Write { buffer, .. } => DiskOpOutcome::Written { buffer },
        IoUringFileOpKind::Sync | IoUringFileOpKind::Fallocate { .. } => DiskOpOutcome::Done,
    }
}

fn operation_of(file: FileId, kind: IoUringFileOpKind) -> Operation {
    match kind {
        IoUringFileOpKind::Read { offset, buffer, .. } => Operation::Read { file, offset, buffer },
        IoUringFileOpKind::Write {
            offset,
            buffer,
            durable,
            ..
        } => Operation::Write {
            file,
            offset,
            buffer,
            durable,
        },
        IoUringFileOpKind::Sync => Operation::Sync { file },
        IoUringFileOpKind::Fallocate { mode, offset, length } => match mode {
            PUNCH_HOLE => Operation::PunchHole { file, offset, length },
            _ => Operation::Allocate { file, offset, length },
        },
    }
}

fn kind_of(operation: Operation) -> IoUringFileOpKind {
    match operation {
        Operation::Read { offset, buffer, .. } => IoUringFileOpKind::Read {
            offset,
            buffer,
            done: 0,
        },
        Operation::Write {
            offset,
            buffer,
            durable,
            ..
        } => IoUringFileOpKind::Write {
            offset,
            buffer,
            done: 0,
            durable,
        },
        Operation::Sync { .. } => IoUringFileOpKind::Sync,
        Operation::Allocate { offset, length, .. } => IoUringFileOpKind::Fallocate {
            mode: FallocateFlags::empty(),
            offset,
            length,
        },
        Operation::PunchHole { offset, length, .. } => IoUringFileOpKind::Fallocate {
            mode: PUNCH_HOLE,
            offset,
            length,
        },
        other => unreachable!("{other:?} runs on a helper thread"),
    }
}

impl Disk for IoUringDisk {
    /// A durable write is latency-critical and is submitted to the kernel immediately. Other operations are submitted
    /// by the next `poll`, `wait` or `park`.
    fn submit(&mut self, token: u64, operation: Operation) {
        let file = self.files.resolve_for_submit(&operation);
        let pending = PendingOperation::new(token, &operation, file.clone());
        let urgent = matches!(operation, Operation::Write { durable: true, .. });
        let mut entry = InFlightDiskOperation {
            pending,
            transfer: None,
            attempt: IoUringSubmissionState::default(),
            continuations: 0,
        };
        if !self.uses_ring(&operation) {
            let key = self.in_flight.insert(entry);
            return self.workers.send(key, DiskJob { operation, file });
        }
        let (Some(id), Some(file)) = (operation.file(), file) else {
            unreachable!("ring operations have a file")
        };
        entry.transfer = Some(IoUringFileOperation {
            id,
            file,
            kind: kind_of(operation),
        });
        let key = self.in_flight.insert(entry);
        self.backlog.push_back(key);
        self.fill_submission_queue();
        if urgent {
            self.enter(None);
        }
    }

    fn poll(&mut self, completions: &mut Vec<DiskCompletion>) {
        self.fill_submission_queue();
        if ring::needs_enter(&mut self.ring) {
            self.enter(None);
        }
        self.reap();
        self.collect_helpers();
        completions.extend(self.ready.drain(..));
    }

    fn wait(&mut self, completions: &mut Vec<DiskCompletion>) {
        self.reap();
        self.collect_helpers();
        while self.ready.is_empty() && !self.in_flight.is_empty() {
            self.park(None, || false);
        }
        completions.extend(self.ready.drain(..));
    }
}

impl Drop for IoUringDisk {
    /// Waits for all in-flight operations: the kernel owns their buffers until they complete.
    fn drop(&mut self) {
        while !self.in_flight.is_empty() {
            self.park(None, || false);
            self.ready.clear();
        }
    }
}
