//! Creates io_uring rings with the best setup flags that the running kernel supports, and sleeps on them.
//!
//! The kernel counts a sleep in `io_uring_enter` as iowait and I/O pressure, even if the ring only polls sockets. Since
//! Linux 6.15, NO_IOWAIT turns that off. On older kernels a thread sleeps in a `ppoll` of the ring instead, unless it
//! really waits for the disk. A thread that has work does not sleep, and makes the same system calls on all kernels.

use super::eventfd::wait_until_readable;
use super::roles::CpuSet;
use io_uring::{Builder, EnterFlags, IoUring, squeue, types};
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

/// The flag of every read and write of a file, which sends it straight to a kernel worker. Otherwise the kernel first
/// tries it in the submitting thread, and that attempt can sleep even with direct I/O: for a place in the queue of a
/// busy device (`blk_mq_get_tag`), for ext4's journal, or for the server of a FUSE file system.
pub(super) const ON_WORKER: squeue::Flags = squeue::Flags::ASYNC;

/// How often `io_uring_setup` is retried when it fails with ENOMEM.
const RING_ENOMEM_RETRIES: u32 = 20;
/// The delay before each retry of `io_uring_setup`.
const RING_ENOMEM_RETRY_DELAY: Duration = Duration::from_millis(5);

/// Creates a ring with `entries` submission entries, for use by the calling thread only.
///
/// Retries on ENOMEM, because the kernel frees closed rings asynchronously.
pub(super) fn build(entries: u32) -> io::Result<IoUring> {
    for _ in 0..RING_ENOMEM_RETRIES {
        match build_now(entries) {
            Err(error) if error.raw_os_error() == Some(libc::ENOMEM) => thread::sleep(RING_ENOMEM_RETRY_DELAY),
            other => return other,
        }
    }
    build_now(entries)
}

type SetupFlags = fn(&mut Builder) -> &mut Builder;

/// Completion work runs only when this thread asks for it (Linux 6.1). Such work does not end a `ppoll` of the ring, so
/// these flags are used only together with NO_IOWAIT.
const DEFERRED: SetupFlags = |builder| builder.setup_single_issuer().setup_defer_taskrun().setup_taskrun_flag();
/// Completion work does not interrupt the thread (Linux 5.19).
const COOPERATIVE: SetupFlags = |builder| builder.setup_coop_taskrun().setup_taskrun_flag();
const PLAIN: SetupFlags = |builder| builder;

fn build_now(entries: u32) -> io::Result<IoUring> {
    // Whether the kernel accepts `DEFERRED` is remembered, because a discarded ring counts as locked memory for a
    // while.
    static MAY_DEFER: AtomicBool = AtomicBool::new(true);
    let is_unsupported = |error: &io::Error| error.raw_os_error() == Some(libc::EINVAL);
    if MAY_DEFER.load(Ordering::Relaxed) {
        match build_with(DEFERRED, entries) {
            Ok(ring) if ring.params().is_feature_no_iowait() => return Ok(ring),
            Err(error) if !is_unsupported(&error) => return Err(error),
            _ => MAY_DEFER.store(false, Ordering::Relaxed),
        }
    }
    match build_with(COOPERATIVE, entries) {
        Err(error) if is_unsupported(&error) => build_with(PLAIN, entries),
        other => other,
    }
}

fn build_with(flags: SetupFlags, entries: u32) -> io::Result<IoUring> {
    flags(IoUring::builder().setup_clamp().dontfork()).build(entries)
}

/// Whether a system call is needed to submit entries or run pending completion work.
pub(super) fn needs_enter(ring: &mut IoUring) -> bool {
    let queue = ring.submission();
    !queue.is_empty() || queue.taskrun() || queue.cq_overflow()
}

/// Submits queued entries and runs deferred completions. If `sleep` is `Some`, also waits for a completion, with the
/// inner value as an optional timeout. The wait counts as idle time.
pub(super) fn enter(ring: &mut IoUring, sleep: Option<Option<Duration>>) {
    match sleep {
        None => enter_with(ring, None, EnterFlags::empty()),
        // Only a `DEFERRED` ring has a single issuer.
        Some(_) if ring.params().is_setup_single_issuer() => enter_with(ring, sleep, EnterFlags::NO_IOWAIT),
        Some(timeout) => {
            if needs_enter(ring) {
                enter_with(ring, None, EnterFlags::empty());
            }
            // An entry that the kernel has not consumed may be the one whose completion would end the sleep.
            let is_submitted = ring.submission().is_empty();
            if is_submitted && ring.completion().is_empty() {
                wait_until_readable(ring, timeout);
            }
        }
    }
}

/// Like [`enter`], for a thread that waits for the disk: always one system call, and the wait counts as iowait.
pub(super) fn enter_for_disk(ring: &IoUring, sleep: Option<Option<Duration>>) {
    enter_with(ring, sleep, EnterFlags::empty());
}

fn enter_with(ring: &IoUring, sleep: Option<Option<Duration>>, flags: EnterFlags) {
    let timespec = sleep.flatten().map(types::Timespec::from);
    let mut arguments = types::SubmitArgs::new();
    if let Some(timespec) = &timespec {
        arguments = arguments.timespec(timespec);
    }
    match ring
        .submitter()
        .submit_with_args_and_flags(usize::from(sleep.is_some()), &arguments, flags)
    {
        Ok(_) => {}
        Err(error) => match error.raw_os_error() {
            // A timeout, a signal, or completions that must be reaped before more can be submitted.
            Some(libc::ETIME | libc::EINTR | libc::EBUSY | libc::EAGAIN) => {}
            _ => panic!("io_uring_enter: {error}"),
        },
    }
}

/// Pins the kernel's io-wq workers to the calling thread's CPUs. The workers belong to the thread, not to `ring`.
pub(super) fn confine_kernel_workers(ring: &IoUring) {
    let confined = CpuSet::of_this_thread().and_then(|cpus| ring.submitter().register_iowq_aff(&cpus.mask()));
    if let Err(error) = confined {
        tracing::debug!("failed to pin the kernel's io_uring workers: {error}");
    }
}

/// Whether the kernel supports all io_uring features in use. The newest is multishot poll (Linux 5.13), detected
/// through resource tagging from the same release. Wait timeouts (5.11) are older.
pub(super) fn has_required_features(ring: &IoUring) -> bool {
    ring.params().is_feature_resource_tagging()
}

/// The approximate bytes of an io_uring with `entries` submission entries. Some kernels count them as locked memory.
pub(super) fn bytes(entries: u32) -> u64 {
    const PAGE: u64 = 4096;
    // A submission takes 64 bytes plus a 4-byte index. There are twice as many completions, at 16 bytes each.
    let entries = u64::from(entries);
    (entries * 64).next_multiple_of(PAGE) + (entries * (4 + 2 * 16) + 1).next_multiple_of(PAGE)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::eventfd::EventFd;
    use crate::test_support::has_io_uring;
    use io_uring::opcode;
    use std::os::fd::{AsFd, AsRawFd};

    /// The rings of older kernels, which sleep in `ppoll`, can be created on newer ones too.
    #[test]
    fn sleep_ends_on_a_timeout_or_a_completion_with_all_setup_flags() {
        if !has_io_uring() {
            return;
        }
        let older = [COOPERATIVE, PLAIN].into_iter().flat_map(|flags| build_with(flags, 8));
        for mut ring in older.chain([build(8).unwrap()]) {
            let event = EventFd::new().unwrap();
            let poll = opcode::PollAdd::new(types::Fd(event.as_fd().as_raw_fd()), libc::POLLIN as u32).multi(true);
            // SAFETY: the entry holds no pointers.
            unsafe { ring.submission().push(&poll.build()) }.unwrap();
            enter(&mut ring, Some(Some(Duration::from_millis(1))));
            assert!(ring.submission().is_empty());
            assert!(ring.completion().is_empty());
            for _ in 0..100 {
                thread::scope(|scope| {
                    scope.spawn(|| event.signal());
                    while ring.completion().count() == 0 {
                        enter(&mut ring, Some(None));
                    }
                });
            }
        }
    }
}
