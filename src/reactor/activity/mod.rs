//! Handles through which any thread can read the activity of a member's threads and the occupancy of their mailboxes.

pub mod progress;

use super::mailbox::MailboxStatsProbe;
use progress::{Progress, ProgressDetector, ProgressSample};
use ringd_metrics::Cell;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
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
    watched: Arc<WatchedThread>,
}

/// The state that the watchdog reads. It has a cache line of its own, since each loop iteration writes to it.
#[derive(Debug)]
#[repr(align(64))]
struct WatchedThread {
    is_excused: AtomicBool,
    /// The watchdog's last [`Progress`].
    verdict: AtomicU8,
    /// The file with the thread's scheduler state, if `/proc` is mounted.
    stat_path: Option<PathBuf>,
}

impl ThreadActivity {
    /// New counters for the calling thread.
    pub fn of_this_thread() -> ThreadActivity {
        let task = std::fs::read_link("/proc/thread-self").ok();
        ThreadActivity {
            clock: ThreadCpuClock::of_this_thread(),
            iterations: Arc::default(),
            watched: Arc::new(WatchedThread {
                is_excused: AtomicBool::new(true),
                verdict: AtomicU8::new(Progress::Advancing as u8),
                stat_path: task.map(|task| Path::new("/proc").join(task).join("stat")),
            }),
        }
    }

    /// Counts a loop iteration. If the thread was allowed to take any time, that allowance ends.
    #[inline]
    pub fn begin_iteration(&self) {
        self.iterations.add(1);
        self.watched.is_excused.store(false, Ordering::Relaxed);
        #[cfg(all(feature = "testing", debug_assertions))]
        stick_if_injected();
    }

    /// Lets the thread take any time until its next loop iteration, as it may before its first.
    #[inline]
    pub fn excuse(&self) {
        self.watched.is_excused.store(true, Ordering::Relaxed);
    }

    /// Samples the thread for the watchdog, and publishes the verdict.
    pub fn judge(&self, detector: &mut ProgressDetector) {
        let sample = ProgressSample {
            iterations: self.iterations.get(),
            cpu_time: self.clock.cpu_time(),
            is_excused: self.watched.is_excused.load(Ordering::Relaxed),
        };
        let verdict = detector.observe(sample, || self.is_asleep());
        self.watched.verdict.store(verdict as u8, Ordering::Relaxed);
    }

    /// Whether this is the watchdog's last verdict on the thread.
    pub fn is(&self, verdict: Progress) -> bool {
        self.watched.verdict.load(Ordering::Relaxed) == verdict as u8
    }

    /// Whether the thread is known to sleep interruptibly, which it does not while it waits for a disk.
    pub fn is_asleep(&self) -> bool {
        let path = self.watched.stat_path.as_ref();
        let stat = path
            .and_then(|path| std::fs::read_to_string(path).ok())
            .unwrap_or_default();
        stat.rsplit_once(") ")
            .is_some_and(|(_, fields)| fields.starts_with('S'))
    }
}

/// An injected bug for tests of server processes. The calling thread stays here while the directory in
/// `RINGD_STUCK_THREADS` has a file of its name. It spins if the file holds `spin`, panics if it holds
/// `panic`, and sleeps otherwise.
#[cfg(all(feature = "testing", debug_assertions))]
fn stick_if_injected() {
    thread_local! {
        static TRIGGER: Option<PathBuf> = std::env::var_os("RINGD_STUCK_THREADS")
            .and_then(|directory| Some(Path::new(&directory).join(std::thread::current().name()?)));
    }
    while let Some(mode) = TRIGGER.with(|path| std::fs::read(path.as_ref()?).ok()) {
        assert!(mode != b"panic", "an injected panic");
        if mode != b"spin" {
            std::thread::sleep(Duration::from_millis(100));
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

impl ThreadStats {
    /// The name and activity of the log core and of each serve core.
    pub fn threads(&self) -> impl Iterator<Item = (&str, &ThreadActivity)> {
        let serve = self.serve.iter().map(|(name, activity)| (name.as_str(), activity));
        std::iter::once(("log", &self.log)).chain(serve)
    }
}
