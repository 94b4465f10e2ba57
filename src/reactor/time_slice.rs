//! The scheduler time slice of a thread. Since Linux 6.12, a thread that wakes up preempts one with a longer slice. Its
//! share of the CPU does not change, so no privilege is needed. Older kernels ignore the setting.
//!
//! A log core that shares its CPU gets a short slice, so that it starts the next WAL write at once.

use std::time::Duration;

/// The shortest time slice that Linux accepts.
pub const SHORTEST: Duration = Duration::from_micros(100);
/// Selects the kernel's default time slice.
pub const DEFAULT: Duration = Duration::ZERO;

/// Sets the time slice of the calling thread and of its future threads, unless the operator has chosen another
/// scheduling policy. A failure only costs some throughput, so it is ignored.
pub fn set(slice: Duration) {
    if let Some(mut attributes) = attributes().filter(|found| found.sched_policy == libc::SCHED_OTHER as u32) {
        attributes.sched_runtime = slice.as_nanos() as u64;
        // SAFETY: `attributes` outlives the call and holds its own size; 0 is the calling thread.
        unsafe { libc::syscall(libc::SYS_sched_setattr, 0, &raw const attributes, 0) };
    }
}

fn attributes() -> Option<libc::sched_attr> {
    // SAFETY: the struct consists of integers.
    let mut attributes: libc::sched_attr = unsafe { std::mem::zeroed() };
    let size = size_of::<libc::sched_attr>();
    // SAFETY: the pointer and the size describe `attributes`; 0 is the calling thread.
    (unsafe { libc::syscall(libc::SYS_sched_getattr, 0, &raw mut attributes, size, 0) } == 0).then_some(attributes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_slice_changes_and_the_nice_value_stays() {
        let thread = std::thread::spawn(|| {
            // On Linux this changes only the calling thread.
            rustix::process::setpriority_process(None, 19).unwrap();
            let default = attributes().unwrap().sched_runtime;
            // Kernels without custom slices report 0.
            let shortest = default.min(SHORTEST.as_nanos() as u64);
            for (slice, expected) in [(SHORTEST, shortest), (DEFAULT, default)] {
                set(slice);
                let after = attributes().unwrap();
                assert_eq!((after.sched_runtime, after.sched_nice), (expected, 19));
            }
        });
        thread.join().unwrap();
    }
}
