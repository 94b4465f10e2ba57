//! Building an io_uring ring with the best flags that the running kernel knows.

use super::roles::CpuSet;
use crate::limits::{RING_ENOMEM_RETRIES, RING_ENOMEM_RETRY_DELAY};
use io_uring::{Builder, IoUring, types};
use std::io;
use std::thread;
use std::time::Duration;

/// A ring of `entries` submissions for the calling thread, which alone may use it.
///
/// The kernel frees a ring a little after it was closed, so memory that is short now may be there soon.
pub(super) fn build(entries: u32) -> io::Result<IoUring> {
    for _ in 0..RING_ENOMEM_RETRIES {
        match build_now(entries) {
            Err(error) if error.raw_os_error() == Some(libc::ENOMEM) => thread::sleep(RING_ENOMEM_RETRY_DELAY),
            other => return other,
        }
    }
    build_now(entries)
}

/// With SINGLE_ISSUER and DEFER_TASKRUN (Linux 6.1) completions are worked off when this thread asks for them and
/// nowhere else; with COOP_TASKRUN (5.19) they don't interrupt it; older kernels get neither.
fn build_now(entries: u32) -> io::Result<IoUring> {
    type Flags = fn(&mut Builder) -> &mut Builder;
    let variants: [Flags; 3] = [
        |builder| builder.setup_single_issuer().setup_defer_taskrun().setup_taskrun_flag(),
        |builder| builder.setup_coop_taskrun().setup_taskrun_flag(),
        |builder| builder,
    ];
    let mut last = io::Error::from_raw_os_error(libc::EINVAL);
    for variant in variants {
        let mut builder = IoUring::builder();
        builder.setup_clamp().dontfork();
        match variant(&mut builder).build(entries) {
            Err(error) if error.raw_os_error() == Some(libc::EINVAL) => last = error,
            other => return other,
        }
    }
    Err(last)
}

/// Whether the kernel has completions to work off, or entries to take, that need a system call.
pub(super) fn needs_enter(ring: &mut IoUring) -> bool {
    let queue = ring.submission();
    !queue.is_empty() || queue.taskrun() || queue.cq_overflow()
}

/// Hands over what is queued and runs deferred completions; with a bound, which may be `None` for none, sleeps until
/// there is one.
pub(super) fn enter(ring: &IoUring, sleep: Option<Option<Duration>>) {
    let timespec = sleep.flatten().map(types::Timespec::from);
    let mut arguments = types::SubmitArgs::new();
    if let Some(timespec) = &timespec {
        arguments = arguments.timespec(timespec);
    }
    match ring
        .submitter()
        .submit_with_args(usize::from(sleep.is_some()), &arguments)
    {
        Ok(_) => {}
        Err(error) => match error.raw_os_error() {
            // Time passed, a signal, or completions that have to be taken before more can be submitted.
            Some(libc::ETIME | libc::EINTR | libc::EBUSY | libc::EAGAIN) => {}
            _ => panic!("io_uring_enter: {error}"),
        },
    }
}

/// Keeps the kernel's worker threads of the calling thread, which has `ring`, where the thread itself may run. They are
/// the thread's, not the ring's.
pub(super) fn confine_kernel_workers(ring: &IoUring) {
    let confined = CpuSet::of_this_thread().and_then(|cpus| ring.submitter().register_iowq_aff(cpus.mask()));
    if let Err(error) = confined {
        tracing::debug!("the kernel's io_uring workers could not be pinned: {error}");
    }
}

/// Whether the kernel can do all that is asked of a ring. The youngest part of it are polls that go on (Linux 5.13),
/// which came with the tags of resources; time-outs of a wait (5.11) are older.
pub(super) fn has_what_is_used(ring: &IoUring) -> bool {
    ring.params().is_feature_resource_tagging()
}

/// About what a ring of `entries` submissions takes, all of which kernels may count as locked memory.
pub(super) fn bytes(entries: u32) -> u64 {
    const PAGE: u64 = 4096;
    // A submission has 64 bytes and an index of 4; of completions, of 16 bytes, there are twice as many.
    let entries = u64::from(entries);
    (entries * 64).next_multiple_of(PAGE) + (entries * (4 + 2 * 16) + 1).next_multiple_of(PAGE)
}
