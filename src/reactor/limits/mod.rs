//! The bounds of event loops, disks and sockets.

pub mod client;

use std::time::Duration;

/// A wait for the CPU that is shorter than this is not reported, and a shorter pause of background work is deferred.
pub const WAIT_MIN: Duration = Duration::from_millis(1);

/// A longer wait for a queue, a disk operation or an event loop iteration is logged as a stall.
pub(crate) const STALL_REPORT: Duration = Duration::from_millis(100);
/// How often the watchdog samples the cores. It is also the most that one sample counts against a core.
pub const PROGRESS_SAMPLE_INTERVAL: Duration = Duration::from_millis(250);
/// The most CPU cores used without `--cores` or `--cpus`. The single log core limits the writes.
pub(crate) const CORES_DEFAULT_MAX: usize = 16;
/// A mailbox allocates this many slots at a time. It is a power of two.
pub(crate) const MAILBOX_CHUNK_SLOTS: usize = 128;
/// The most unused chunks of slots that a mailbox keeps for reuse.
pub(crate) const MAILBOX_SPARE_CHUNKS: usize = 8;
/// The largest `--cores` that may exceed the number of CPUs. Each core has its own thread, io_uring and buffers.
pub(crate) const CORES_UNPINNED_MAX: usize = 64;
/// Submission queue entries of the io_uring that writes the WAL and checkpoints; further operations queue in memory.
pub(crate) const LOG_RING_ENTRIES: u32 = 256;
/// Attempts to continue a short or interrupted disk read or write before it counts as failed.
pub(crate) const DISK_CONTINUATIONS: u32 = 64;
/// The pause before a disk read or write that failed with EAGAIN is repeated.
pub(crate) const DISK_BUSY_PAUSE: Duration = Duration::from_millis(10);
/// The workers that the kernel allows a thread's io_uring for files, on a machine with one CPU.
pub(crate) const KERNEL_WORKERS_MIN: usize = 4;
/// How long a serve core reads on its helper thread after the kernel could not create a worker for a read.
pub(crate) const KERNEL_WORKER_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Submission queue entries of each serve core's io_uring. Usually enough for one loop iteration.
pub(crate) const SERVE_RING_ENTRIES: u32 = 1024;
/// How early a periodic task may run to share another wakeup: a little more than raft's default heartbeat interval.
pub(crate) const PERIODIC_SLACK: Duration = Duration::from_millis(110);
/// Size of a serve core's receive buffer, and so the maximum size of one socket read.
pub const RECEIVE_BYTES: usize = 64 * 1024;
/// The receive buffer is replaced when less than this remains.
pub(crate) const RECEIVE_BYTES_MIN: usize = 16 * 1024;
/// Maximum buffers in one vectored send.
pub const WRITE_PARTS: usize = 512;
/// Reads of the page file that each serve core may have in flight.
pub(crate) const PAGE_READS_IN_FLIGHT: usize = 64;
/// Length of the kernel's queue of connections not yet accepted.
pub const ACCEPT_BACKLOG: i32 = 4096;
/// Accepted connections that may be queued for one serve core.
pub(crate) const ACCEPTED_QUEUE: usize = 1024;
/// File descriptors that client connections may not use; at most 1/[`DESCRIPTORS_RESERVED_DIVISOR`] of the limit. WAL
/// segments, the page file, snapshots and peer connections need them. Incoming peer connections may use half.
pub const DESCRIPTORS_RESERVED: u64 = 128;
/// At most this part (1/N) of the process's limit on file descriptors is reserved.
pub const DESCRIPTORS_RESERVED_DIVISOR: u64 = 4;

const _: () = assert!(RECEIVE_BYTES_MIN < RECEIVE_BYTES);
const _: () = assert!(ACCEPTED_QUEUE.is_power_of_two());

/// WAL writes of this many bytes since memory was last returned to the OS are a burst. When it ends, free memory is
/// returned again.
pub const BURST_BYTES: u64 = 32 << 20;
/// How often the end of a burst is checked for.
pub const BURST_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The smallest memory budget with which free memory is kept for reuse under load. That adds about 50 MiB.
pub(crate) const RETAIN_FREE_MEMORY_BUDGET_MIN: u64 = 512 << 20;

/// The polls of a busy serve core that may report a socket for which nobody waits, before epoll stops watching it.
pub(crate) const EPOLL_UNWANTED_REPORTS_MAX: u32 = 8;
/// Maximum size of a TLS record, including encryption overhead.
pub const RECORD_BYTES_MAX: usize = (16 << 10) + 2048;
/// Encrypted bytes buffered ahead of the socket.
pub(crate) const CIPHERTEXT_BYTES_MAX: usize = 64 << 10;
