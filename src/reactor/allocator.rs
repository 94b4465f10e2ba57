//! Controls when the server's allocator, mimalloc, returns free memory to the OS: after bursts of work and while the
//! process is nearly idle, but under load only if it nears its budget.
//!
//! A compaction frees hundreds of megabytes that the following writes need again. Returning them would stall a thread
//! and then cost a page fault for every 4 KiB. A small memory budget has no space for such free memory, so a member
//! with one accepts those costs.

use super::activity::ThreadCpuClock;
use crate::limits::{BURST_POLL_INTERVAL, RETAIN_FREE_MEMORY_BUDGET_MIN};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, Thread};
use std::time::Duration;

pub use mimalloc::MiMalloc;

/// A burst has ended when at most this many bytes are written in one [`BURST_POLL_INTERVAL`].
const BURST_IDLE_BYTES: u64 = 64 << 10;
/// How often the allocator's thread checks whether to return free memory to the OS.
const TRIM_INTERVAL: Duration = Duration::from_secs(1);
/// Free memory is returned after each [`TRIM_INTERVAL`] in which the process has used less CPU time than this.
const TRIM_IDLE_CPU_TIME: Duration = Duration::from_millis(100);

/// mimalloc's `purge_delay`: a day, because the value for "never" would also disable [`trim`].
const PURGE_DELAY_MS: std::ffi::c_long = 24 * 60 * 60 * 1000;
/// The `purge_delay` with a small memory budget: long enough to reuse the buffers of one batch for the next.
const SMALL_BUDGET_PURGE_DELAY_MS: std::ffi::c_long = 1;
/// mimalloc's `generic_collect`, at its default: a thread purges only after this many allocations on the slow path.
const PURGE_INTERVAL_ALLOCATIONS: std::ffi::c_long = 10_000;
/// The value of `generic_collect` with a small memory budget, which is lower because large writes make few allocations.
/// Lower values act like this one.
const SMALL_BUDGET_PURGE_INTERVAL_ALLOCATIONS: std::ffi::c_long = 1000;

static TRIM_THREAD: OnceLock<Thread> = OnceLock::new();
static IS_TRIM_REQUESTED: AtomicBool = AtomicBool::new(false);

/// Configures the allocator and starts the thread behind [`trim`]. Call it before the caller is pinned to one CPU.
/// That thread polls `memory_budget`, which may block.
pub fn start(memory_budget: impl Fn() -> u64 + Send + 'static) -> std::io::Result<()> {
    let budget = memory_budget();
    configure_purging(budget);
    // The thread never ends, and a fuzzer starts many members in one process.
    if TRIM_THREAD.get().is_some() {
        return Ok(());
    }
    let trimmer = thread::Builder::new().name("trim".to_string());
    let trimmer = trimmer.spawn(move || run_trimmer(budget, memory_budget))?;
    TRIM_THREAD.get_or_init(|| trimmer.thread().clone());
    Ok(())
}

fn configure_purging(budget: u64) {
    let (delay, interval) = if budget < RETAIN_FREE_MEMORY_BUDGET_MIN {
        (SMALL_BUDGET_PURGE_DELAY_MS, SMALL_BUDGET_PURGE_INTERVAL_ALLOCATIONS)
    } else {
        (PURGE_DELAY_MS, PURGE_INTERVAL_ALLOCATIONS)
    };
    mimalloc::option_set(mimalloc::sys::mi_option_purge_delay, delay);
    mimalloc::option_set(mimalloc::sys::mi_option_generic_collect, interval);
}

fn run_trimmer(mut budget: u64, memory_budget: impl Fn() -> u64) {
    // mimalloc ignores a collection on a thread that has never allocated.
    drop(std::hint::black_box(Box::new(0u8)));
    loop {
        let before = ThreadCpuClock::PROCESS.cpu_time();
        thread::park_timeout(TRIM_INTERVAL);
        let previous = std::mem::replace(&mut budget, memory_budget());
        if budget != previous {
            configure_purging(budget);
        }
        let is_idle = ThreadCpuClock::PROCESS.cpu_time() < before + TRIM_IDLE_CPU_TIME;
        if IS_TRIM_REQUESTED.swap(false, Ordering::AcqRel) || is_idle || is_near(budget) {
            mimalloc::collect(true);
        }
    }
}

/// Whether the process could exceed `budget` before the next check.
fn is_near(budget: u64) -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:"));
    let kibibytes = line.and_then(|line| line.split_whitespace().next()?.parse::<u64>().ok());
    kibibytes.is_some_and(|kibibytes| kibibytes << 10 > budget / 4 * 3)
}

/// Returns free memory to the OS. The system calls run on another thread, since they take 0.1 s per gigabyte.
pub fn trim() {
    if let Some(trimmer) = TRIM_THREAD.get() {
        // Only the owning thread can give its empty pages back to the allocator's shared arenas.
        mimalloc::collect(false);
        IS_TRIM_REQUESTED.store(true, Ordering::Release);
        trimmer.unpark();
    }
}

/// The allocator's statistics, as JSON. Those of other threads lag by a few megabytes.
pub fn statistics() -> String {
    mimalloc::stats_json().map_or_else(String::new, |text| text.as_str().to_string())
}

/// For a program that uses the C library's allocator instead: makes it unmap large buffers when they are freed. By
/// default glibc learns to keep those of up to 32 MiB, in each of up to eight arenas for every CPU.
pub fn unmap_large_buffers() {
    #[cfg(target_env = "gnu")]
    {
        const LARGE_BUFFER_BYTES: std::ffi::c_int = 256 << 10;
        // SAFETY: this only sets a parameter, which later allocations read.
        unsafe { libc::mallopt(libc::M_MMAP_THRESHOLD, LARGE_BUFFER_BYTES) };
    }
}

/// Detects the end of a burst of work, after which [`trim`] is worthwhile.
pub struct WorkBurstEndDetector {
    /// The minimum number of bytes processed that counts as a burst of work.
    min_bytes: u64,
    polled_at: Duration,
    seen_bytes: u64,
    burst_bytes: u64,
}

impl WorkBurstEndDetector {
    /// A detector for bursts of at least `min_bytes`.
    pub fn new(min_bytes: u64) -> WorkBurstEndDetector {
        WorkBurstEndDetector {
            min_bytes,
            polled_at: Duration::ZERO,
            seen_bytes: 0,
            burst_bytes: 0,
        }
    }

    /// Whether a burst has just ended, given the total bytes processed so far. Returns `true` once per burst.
    pub fn is_over(&mut self, now: Duration, bytes: u64) -> bool {
        if now < self.polled_at + BURST_POLL_INTERVAL {
            return false;
        }
        self.polled_at = now;
        let latest = bytes.saturating_sub(self.seen_bytes);
        self.seen_bytes = bytes;
        self.burst_bytes += latest;
        let over = self.burst_bytes >= self.min_bytes && latest <= BURST_IDLE_BYTES;
        if over {
            self.burst_bytes = 0;
        }
        over
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::BURST_BYTES;
    use std::alloc::{GlobalAlloc, Layout};
    use std::sync::Mutex;

    #[test]
    fn end_of_a_burst_is_reported_once() {
        let mut bursts = WorkBurstEndDetector::new(BURST_BYTES);
        let mut bytes = 0;
        let mut now = Duration::ZERO;
        let mut poll = |worked: u64| {
            now += BURST_POLL_INTERVAL;
            bytes += worked;
            bursts.is_over(now, bytes)
        };
        assert!(!poll(BURST_IDLE_BYTES));
        assert!(!poll(BURST_BYTES));
        assert!(!poll(BURST_BYTES));
        assert!(poll(BURST_IDLE_BYTES));
        assert!(!poll(0) && !poll(BURST_BYTES / 2) && !poll(0) && !poll(BURST_BYTES / 2));
        assert!(poll(0));
    }

    /// The allocator's options are global.
    static OPTIONS: Mutex<()> = Mutex::new(());
    const BLOCK: Layout = match Layout::from_size_align(1 << 20, 4096) {
        Ok(layout) => layout,
        Err(_) => unreachable!(),
    };

    fn resident_blocks(blocks: &[*mut u8]) -> usize {
        let is_resident = |block: &&*mut u8| {
            let mut state = 0u8;
            // SAFETY: `mincore` writes one byte for one page, and does not access the page.
            assert_eq!(unsafe { libc::mincore(block.cast(), 1, &raw mut state) }, 0);
            state & 1 == 1
        };
        blocks.iter().filter(is_resident).count()
    }

    /// The global allocator of the unit tests is not the server's, so this calls mimalloc directly.
    fn freed_blocks() -> Vec<*mut u8> {
        // SAFETY: the layout is not empty, and each block is written within it and then freed once.
        unsafe {
            let blocks: Vec<_> = (0..64).map(|_| MiMalloc.alloc(BLOCK)).collect();
            blocks.iter().for_each(|block| block.write(1));
            assert_eq!(resident_blocks(&blocks), blocks.len());
            blocks.iter().for_each(|block| MiMalloc.dealloc(*block, BLOCK));
            blocks
        }
    }

    #[test]
    fn small_budget_returns_free_memory_within_few_allocations() {
        let _options = OPTIONS.lock();
        configure_purging(64 << 20);
        let blocks = freed_blocks();
        for _ in 0..3 {
            thread::sleep(Duration::from_millis(20));
            // SAFETY: the layout is not empty, and each block is freed once.
            (0..1000).for_each(|_| unsafe { MiMalloc.dealloc(MiMalloc.alloc(BLOCK), BLOCK) });
        }
        let resident = resident_blocks(&blocks);
        assert!(resident <= 4, "{resident}");
    }

    #[test]
    fn stress_trim_returns_free_memory_to_the_os() {
        let _options = OPTIONS.lock();
        start(|| u64::MAX).unwrap();
        let blocks = freed_blocks();
        trim();
        let deadline = std::time::Instant::now() + Duration::from_secs(20);
        while resident_blocks(&blocks) > 4 {
            assert!(std::time::Instant::now() < deadline, "{}", resident_blocks(&blocks));
            thread::sleep(Duration::from_millis(10));
        }
    }
}
