//! Creates io_uring rings with the best setup flags that the running kernel supports.

use super::roles::CpuSet;
use crate::limits::{RING_ENOMEM_RETRIES, RING_ENOMEM_RETRY_DELAY};
use io_uring::{Builder, IoUring, types};
use std::io;
use std::thread;
use std::time::Duration;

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

/// With SINGLE_ISSUER and DEFER_TASKRUN (Linux 6.1), completion work runs only when this thread asks for it. With
/// COOP_TASKRUN (5.19) it does not interrupt the thread. Older kernels get neither.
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

/// Whether a system call is needed to submit entries or run pending completion work.
pub(super) fn needs_enter(ring: &mut IoUring) -> bool {
    let queue = ring.submission();
    !queue.is_empty() || queue.taskrun() || queue.cq_overflow()
}

/// Submits queued entries and runs deferred completions. If `sleep` is `Some`, also waits for a completion, with the
/// inner value as an optional timeout.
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
            // A timeout, a signal, or completions that must be reaped before more can be submitted.
            Some(libc::ETIME | libc::EINTR | libc::EBUSY | libc::EAGAIN) => {}
            _ => panic!("io_uring_enter: {error}"),
        },
    }
}

/// Pins the kernel's io-wq workers to the calling thread's CPUs. The workers belong to the thread, not to `ring`.
pub(super) fn confine_kernel_workers(ring: &IoUring) {
    let confined = CpuSet::of_this_thread().and_then(|cpus| ring.submitter().register_iowq_aff(cpus.mask()));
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
