//! What the threads of a member do, and how full the mailboxes between them are, for any thread to read.

use super::mailbox::Gauge;
use crate::metrics::Cell;
use std::sync::Arc;
use std::time::Duration;

/// Reads how much CPU time a thread has used, from any thread.
#[derive(Clone, Copy, Debug)]
pub struct CoreClock(libc::clockid_t);

impl CoreClock {
    fn of_this_thread() -> CoreClock {
        let mut clock = 0;
        // SAFETY: `clock` is a clockid_t that outlives the call, and the calling thread exists.
        unsafe { libc::pthread_getcpuclockid(libc::pthread_self(), &mut clock) };
        CoreClock(clock)
    }

    /// CPU time used so far; zero if the thread has ended.
    pub fn cpu_time(self) -> Duration {
        let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
        // SAFETY: `time` is a timespec that outlives the call; a clock of a thread that has ended gives an error.
        if unsafe { libc::clock_gettime(self.0, &mut time) } != 0 {
            return Duration::ZERO;
        }
        Duration::new(
            u64::try_from(time.tv_sec).unwrap_or(0),
            u32::try_from(time.tv_nsec).unwrap_or(0),
        )
    }
}

/// What one core's thread does. The thread alone counts; clones are the same.
#[derive(Clone, Debug)]
pub struct Activity {
    /// Its CPU time.
    pub clock: CoreClock,
    /// Turns of its loop.
    pub turns: Arc<Cell>,
}

impl Activity {
    /// Of the calling thread, which has done nothing yet.
    pub fn of_this_thread() -> Activity {
        Activity {
            clock: CoreClock::of_this_thread(),
            turns: Arc::default(),
        }
    }
}

/// A mailbox between a serve core and another thread.
#[derive(Clone, Debug)]
pub struct MailboxGauge {
    /// What is in it.
    pub name: &'static str,
    /// The serve core's name.
    pub core: String,
    /// How full it is.
    pub gauge: Gauge,
}

/// All of a member's.
#[derive(Clone, Debug)]
pub struct ThreadStats {
    /// The names of the serve cores in their order, and what they do.
    pub serve: Vec<(String, Activity)>,
    /// The log core.
    pub log: Activity,
    /// The mailboxes between them.
    pub mailboxes: Vec<MailboxGauge>,
}
