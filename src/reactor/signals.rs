//! Waits for termination signals, ignores signals that would kill the process silently, and keeps the fatal ones from
//! dumping its memory.

use rustix::process::{Resource, getrlimit, setrlimit};
use std::io;

/// SIGTERM and SIGINT, blocked so that a thread can wait for them.
pub struct TerminationSignals {
    signals: libc::sigset_t,
}

impl TerminationSignals {
    /// Blocks the signals in the calling thread and all threads that it spawns later. A thread that already
    /// exists could still receive them and kill the process, unless it was spawned in [`without_termination`].
    pub fn block() -> io::Result<TerminationSignals> {
        let signals = termination_signals();
        change_mask(libc::SIG_BLOCK, &signals)?;
        Ok(TerminationSignals { signals })
    }

    /// Waits for SIGTERM or SIGINT, and returns the signal's name.
    pub fn wait(&self) -> &'static str {
        loop {
            let mut signal = 0;
            // SAFETY: the set and `signal` outlive the call.
            let result = unsafe { libc::sigwait(&self.signals, &mut signal) };
            match (result, signal) {
                (0, libc::SIGTERM) => return "SIGTERM",
                (0, libc::SIGINT) => return "SIGINT",
                _ => {}
            }
        }
    }
}

/// Calls `spawn` with SIGTERM and SIGINT blocked, so that its threads never receive them.
pub fn without_termination<T>(spawn: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    let previous = change_mask(libc::SIG_BLOCK, &termination_signals())?;
    let spawned = spawn();
    change_mask(libc::SIG_SETMASK, &previous)?;
    spawned
}

fn termination_signals() -> libc::sigset_t {
    // SAFETY: sigset_t is a bit mask, for which zeros are a valid value. It outlives the calls, and the numbers are
    // those of signals.
    unsafe {
        let mut signals = std::mem::zeroed();
        libc::sigemptyset(&mut signals);
        libc::sigaddset(&mut signals, libc::SIGTERM);
        libc::sigaddset(&mut signals, libc::SIGINT);
        signals
    }
}

/// Changes the signal mask of the calling thread, and returns the previous one.
fn change_mask(how: i32, signals: &libc::sigset_t) -> io::Result<libc::sigset_t> {
    let mut previous = *signals;
    // SAFETY: both sets outlive the call.
    match unsafe { libc::pthread_sigmask(how, signals, &mut previous) } {
        0 => Ok(previous),
        errno => Err(io::Error::from_raw_os_error(errno)),
    }
}

/// Ignores SIGXFSZ, so that a write beyond RLIMIT_FSIZE fails with an error instead of killing the process.
pub fn ignore_file_size_signal() -> io::Result<()> {
    // SAFETY: no handler of ours is installed; the signal is one that may be ignored.
    match unsafe { libc::signal(libc::SIGXFSZ, libc::SIG_IGN) } {
        libc::SIG_ERR => Err(io::Error::last_os_error()),
        _ => Ok(()),
    }
}

/// Keeps SIGQUIT and crashes from writing the process's memory, and so keys, values and passwords, to a core file.
///
/// `PR_SET_DUMPABLE` would do that too, but would also hide the process's files in `/proc` from its own user's tools.
pub fn disable_core_dumps() {
    let mut limit = getrlimit(Resource::Core);
    limit.current = Some(0);
    // Lowering a soft limit needs no privilege, so this cannot fail.
    let _ = setrlimit(Resource::Core, limit);
    // The kernel ignores the limit if it pipes cores to a handler, so that gets one without memory. Sandboxes and
    // kernels without core dumps lack the file.
    let _ = std::fs::write("/proc/self/coredump_filter", "0");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocked_signal_is_returned_by_wait() {
        std::thread::spawn(|| {
            let termination = TerminationSignals::block().unwrap();
            for (signal, name) in [(libc::SIGTERM, "SIGTERM"), (libc::SIGINT, "SIGINT")] {
                // SAFETY: raise sends the signal to the calling thread, which has blocked it.
                assert_eq!(unsafe { libc::raise(signal) }, 0);
                assert_eq!(termination.wait(), name);
            }
        })
        .join()
        .unwrap();
    }
    #[test]
    fn a_file_size_signal_is_survived() {
        ignore_file_size_signal().unwrap();
        // SAFETY: raise sends the signal to the calling thread.
        assert_eq!(unsafe { libc::raise(libc::SIGXFSZ) }, 0);
    }
}
