//! Handles through which any thread can read the activity of a member's threads and the occupancy of their mailboxes.

use super::mailbox::MailboxStatsProbe;
use ringd_base::metrics::Cell;
use std::sync::Arc;
use std::time::Duration;

/// Reads how much CPU time a thread has used, from any thread.
#[derive(Clone, Copy, Debug)]
pub struct ThreadCpuClock(libc::clockid_t);

impl ThreadCpuClock {
    /// All threads together.
    pub(super) const PROCESS: ThreadCpuClock = ThreadCpuClock(libc::CLOCK_PROCESS_CPUTIME_ID);

    fn of_this_thread() -> ThreadCpuClock {
        let mut clock = 0;
        // SAFETY: `clock` is a clockid_t that outlives the call, and the calling thread exists.
        unsafe { libc::pthread_getcpuclockid(libc::pthread_self(), &mut clock) };
        ThreadCpuClock(clock)
    }

    /// CPU time used so far, or zero if the thread has exited.
    pub fn cpu_time(self) -> Duration {
        let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
        // SAFETY: `time` is a timespec that outlives the call; the clock of an exited thread only returns an error.
        if unsafe { libc::clock_gettime(self.0, &mut time) } != 0 {
            return Duration::ZERO;
        }
        Duration::new(
            u64::try_from(time.tv_sec).unwrap_or(0),
            u32::try_from(time.tv_nsec).unwrap_or(0),
        )
    }
}

/// The activity counters of one event loop's thread. Only that thread writes them. Clones share them.
#[derive(Clone, Debug)]
pub struct ThreadActivity {
    /// The clock of the thread's CPU time.
    pub clock: ThreadCpuClock,
    /// Iterations of the thread's event loop.
    pub iterations: Arc<Cell>,
}

impl ThreadActivity {
    /// New counters for the calling thread.
    pub fn of_this_thread() -> ThreadActivity {
        ThreadActivity {
            clock: ThreadCpuClock::of_this_thread(),
            iterations: Arc::default(),
        }
    }
}

/// The metrics of a message queue between a serve core and another thread.
#[derive(Clone, Debug)]
pub struct MailboxGauge {
    /// The mailbox's name in metrics.
    pub name: &'static str,
    /// The name of the serve core.
    pub core: String,
    /// The mailbox's occupancy.
    pub gauge: MailboxStatsProbe,
}

/// The activity of all of a member's event loop threads, and of the message queues between them.
#[derive(Clone, Debug)]
pub struct ThreadStats {
    /// The name and activity of each thread that serves client connections, in order.
    pub serve: Vec<(String, ThreadActivity)>,
    /// The activity of the log core, the thread that runs raft and writes the WAL.
    pub log: ThreadActivity,
    /// The message queues between the serve cores and other threads.
    pub mailboxes: Vec<MailboxGauge>,
}
