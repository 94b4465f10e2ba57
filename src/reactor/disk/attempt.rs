//! One submission of a disk operation to the ring, and what its completion codes mean.
//!
//! | result | of a read, write or fallocate | of an fdatasync, alone or linked to a write |
//! |---|---|---|
//! | `ECANCELED` | never ran: a helper thread runs it | the same; after a short or failed write the write decides |
//! | `EINTR` | submitted again | submitted again, with its write |
//! | `EAGAIN` | a helper thread waits for it | failure: it may be a writeback error, which a second sync would hide |
//! | other errors | failure | failure |
//!
//! The kernel cancels what needs an io-wq worker when it can't create one (`RLIMIT_NPROC`, `pids.max`).

/// The completions of one io_uring submission of a disk operation.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct IoUringSubmissionState {
    /// Completions still outstanding: two for a write with a linked sync.
    outstanding: u8,
    /// The result of the read, write or fallocate, if there is one.
    transfer: Option<i32>,
    /// The result of the fdatasync, if there is one.
    sync: Option<i32>,
    is_linked: bool,
    /// The kernel may have consumed the write and the sync in separate system calls, which breaks their link.
    may_be_unlinked: bool,
}

/// The next step for a disk operation after one io_uring submission has completed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum IoUringAttemptOutcome {
    /// This many bytes were transferred. If that is the full length, any requested sync has succeeded too.
    Moved(usize),
    /// Resubmit the disk operation. It fails with EINTR if the retries run out.
    Interrupted,
    /// The file system cannot take the transfer now.
    Busy,
    /// The kernel did not run the operation, or its sync.
    Cancelled,
    /// The fdatasync may have run before the write that it was linked to.
    Unordered,
    /// The operation failed with this errno.
    Failed(i32),
}

impl IoUringSubmissionState {
    pub(super) fn new(entries: usize) -> IoUringSubmissionState {
        IoUringSubmissionState {
            outstanding: entries as u8,
            is_linked: entries > 1,
            ..IoUringSubmissionState::default()
        }
    }

    /// Records that the kernel consumed only part of the submission queue.
    pub(super) fn note_partial_submission(&mut self) {
        self.may_be_unlinked = self.is_linked;
    }

    /// Records a completion. Returns whether it was the last outstanding one.
    pub(super) fn note(&mut self, is_sync: bool, result: i32) -> bool {
        *(if is_sync { &mut self.sync } else { &mut self.transfer }) = Some(result);
        self.outstanding -= 1;
        self.outstanding == 0
    }

    /// Decides the disk operation's next step from its io_uring completions. `length` is the number of bytes that this
    /// submission should have read or written.
    pub(super) fn next(&self, length: usize) -> IoUringAttemptOutcome {
        let sync_errno = self.sync.filter(|result| *result < 0).map(|result| -result);
        if let Some(errno) = sync_errno.filter(|errno| !matches!(*errno, libc::ECANCELED | libc::EINTR)) {
            return IoUringAttemptOutcome::Failed(errno);
        }
        let result = self.transfer.unwrap_or(0);
        let Ok(moved) = usize::try_from(result) else {
            return match -result {
                libc::ECANCELED => IoUringAttemptOutcome::Cancelled,
                libc::EINTR => IoUringAttemptOutcome::Interrupted,
                libc::EAGAIN => IoUringAttemptOutcome::Busy,
                errno => IoUringAttemptOutcome::Failed(errno),
            };
        };
        match sync_errno {
            // The rest of a short write is submitted with another fdatasync, which covers these bytes too.
            _ if moved < length => IoUringAttemptOutcome::Moved(moved),
            Some(libc::ECANCELED) => IoUringAttemptOutcome::Cancelled,
            Some(_) => IoUringAttemptOutcome::Interrupted,
            None if self.may_be_unlinked => IoUringAttemptOutcome::Unordered,
            None => IoUringAttemptOutcome::Moved(moved),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use libc::{EAGAIN, ECANCELED, EINTR, EIO, ENOSPC};

    const LENGTH: i32 = 8192;

    fn linked(write: i32, sync: i32) -> IoUringSubmissionState {
        let mut attempt = IoUringSubmissionState::new(2);
        assert!(!attempt.note(false, write) && attempt.note(true, sync));
        attempt
    }

    #[test]
    fn full_write_completes_only_with_a_successful_sync() {
        let next = |attempt: IoUringSubmissionState| attempt.next(LENGTH as usize);
        assert_eq!(next(linked(LENGTH, 0)), IoUringAttemptOutcome::Moved(LENGTH as usize));
        for errno in 1..200 {
            let expected = match errno {
                ECANCELED => IoUringAttemptOutcome::Cancelled,
                EINTR => IoUringAttemptOutcome::Interrupted,
                _ => IoUringAttemptOutcome::Failed(errno),
            };
            assert_eq!(next(linked(LENGTH, -errno)), expected);
            let mut alone = IoUringSubmissionState::new(1);
            alone.note(true, -errno);
            assert_eq!(alone.next(0), expected);
        }
        let mut split = linked(LENGTH, 0);
        split.note_partial_submission();
        assert_eq!(next(split), IoUringAttemptOutcome::Unordered);
    }

    #[test]
    fn short_or_failed_write_decides_over_its_cancelled_sync() {
        for (write, expected) in [
            (4096, IoUringAttemptOutcome::Moved(4096)),
            (-ENOSPC, IoUringAttemptOutcome::Failed(ENOSPC)),
            (-EAGAIN, IoUringAttemptOutcome::Busy),
            (-ECANCELED, IoUringAttemptOutcome::Cancelled),
        ] {
            assert_eq!(linked(write, -ECANCELED).next(LENGTH as usize), expected);
            assert_eq!(
                linked(write, -EIO).next(LENGTH as usize),
                IoUringAttemptOutcome::Failed(EIO)
            );
        }
    }
}
