//! Bounds the CPU time and the memory that an input costs the member, in proportion to the bytes exchanged.
//!
//! Nothing here depends on wall time, so a busy machine causes no finding.

use rustix::time::{ClockId, clock_gettime};
use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::fs;
use std::sync::atomic::{AtomicIsize, Ordering::Relaxed};
use std::time::Duration;

/// Instrumented code is some tens of times slower than a release, and an input may coincide with a checkpoint.
const CPU_TIME_BASE: Duration = Duration::from_secs(5);
const CPU_TIME_PER_BYTE: Duration = Duration::from_micros(10);
const MEMORY_BASE: usize = 64 << 20;
const MEMORY_PER_BYTE: usize = 32;

/// The growth of the member's heap since the input began, and its peak.
static GROWTH: AtomicIsize = AtomicIsize::new(0);
static PEAK: AtomicIsize = AtomicIsize::new(0);

thread_local! {
    /// The member's CPU time when the input began. Only the thread that runs an input has one.
    static BEGAN: Cell<Option<Duration>> = const { Cell::new(None) };
    static TRAFFIC: Cell<usize> = const { Cell::new(0) };
}

struct CountingAllocator;

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

fn count_allocation(bytes: isize) {
    if BEGAN.get().is_none() {
        PEAK.fetch_max(GROWTH.fetch_add(bytes, Relaxed).wrapping_add(bytes), Relaxed);
    }
}

// SAFETY: every call is passed on to the system's allocator unchanged, and counting does not allocate.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count_allocation(layout.size() as isize);
        // SAFETY: the caller has the same obligations.
        unsafe { System.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        count_allocation(layout.size() as isize);
        // SAFETY: the caller has the same obligations.
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        count_allocation(size as isize - layout.size() as isize);
        // SAFETY: the caller has the same obligations.
        unsafe { System.realloc(block, layout, size) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        count_allocation(-(layout.size() as isize));
        // SAFETY: the caller has the same obligations.
        unsafe { System.dealloc(block, layout) }
    }
}

/// The CPU time of all threads but the caller's.
fn member_cpu_time() -> Duration {
    let read = |clock| Duration::try_from(clock_gettime(clock)).expect("CPU time is not negative");
    let [own, all] = [ClockId::ThreadCPUTime, ClockId::ProcessCPUTime].map(read);
    all.saturating_sub(own)
}

pub fn begin() {
    BEGAN.set(Some(member_cpu_time()));
    TRAFFIC.set(0);
    GROWTH.store(0, Relaxed);
    PEAK.store(0, Relaxed);
}

pub fn count_traffic(bytes: usize) {
    TRAFFIC.set(TRAFFIC.get() + bytes);
}

/// Panics if the input has cost too much so far.
pub fn check() {
    let Some(began) = BEGAN.get() else { return };
    let traffic = TRAFFIC.get();
    let time = member_cpu_time().saturating_sub(began);
    // Tests assert no speed.
    assert!(
        cfg!(test) || time <= CPU_TIME_BASE + CPU_TIME_PER_BYTE * traffic as u32,
        "{traffic} bytes have cost {time:?} of CPU time; running: {:?}",
        Vec::from_iter(threads().filter(|thread| thread.is_busy).map(|thread| thread.name))
    );
    let peak = PEAK.load(Relaxed) as usize;
    assert!(
        peak <= MEMORY_BASE + MEMORY_PER_BYTE * traffic,
        "{traffic} bytes have cost {} MiB of memory",
        peak >> 20
    );
}

/// Returns the bytes that the input has sent and received.
pub fn end() -> usize {
    check();
    BEGAN.set(None);
    TRAFFIC.get()
}

pub struct Thread {
    pub id: libc::pid_t,
    pub name: String,
    /// Whether the thread runs, or waits for a CPU or a disk.
    is_busy: bool,
}

pub fn threads() -> impl Iterator<Item = Thread> {
    fs::read_dir("/proc/self/task").expect("procfs").filter_map(|task| {
        let stat = fs::read_to_string(task.ok()?.path().join("stat")).ok()?;
        let (id, rest) = stat.split_once('(')?;
        let (name, state) = rest.split_once(')')?;
        Some(Thread {
            id: id.trim().parse().ok()?,
            name: name.to_string(),
            is_busy: !state.starts_with(" S"),
        })
    })
}

/// Whether only the caller's thread has work. A thread that ran during the scan may have woken one that it had passed.
pub fn is_member_idle() -> bool {
    let before = member_cpu_time();
    threads().filter(|thread| thread.is_busy).nth(1).is_none() && member_cpu_time() < before + Duration::from_micros(20)
}
