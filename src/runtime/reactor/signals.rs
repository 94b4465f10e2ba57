//! Waits for termination signals, and ignores signals that would kill the process silently.

use std::io;

/// SIGTERM and SIGINT, blocked so that a thread can wait for them.
pub struct TerminationSignals {
    signals: libc::sigset_t,
}

impl TerminationSignals {
    /// Blocks the signals in the calling thread and all threads that it spawns later. Call this first in `main`: a
    /// thread that already exists could still receive them and kill the process.
    pub fn block() -> io::Result<TerminationSignals> {
        // SAFETY: sigset_t is a bit mask, for which zeros are a valid value; it is emptied before it is used.
        let mut signals: libc::sigset_t = unsafe { std::mem::zeroed() };
        // SAFETY: `signals` outlives the calls and the numbers are those of signals.
        let result = unsafe {
            libc::sigemptyset(&mut signals);
            libc::sigaddset(&mut signals, libc::SIGTERM);
            libc::sigaddset(&mut signals, libc::SIGINT);
            libc::pthread_sigmask(libc::SIG_BLOCK, &signals, std::ptr::null_mut())
        };
        if result != 0 {
            return Err(io::Error::from_raw_os_error(result));
        }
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

/// Ignores SIGXFSZ, so that a write beyond RLIMIT_FSIZE fails with an error instead of killing the process.
pub fn ignore_file_size_signal() -> io::Result<()> {
    // SAFETY: no handler of ours is installed; the signal is one that may be ignored.
    match unsafe { libc::signal(libc::SIGXFSZ, libc::SIG_IGN) } {
        libc::SIG_ERR => Err(io::Error::last_os_error()),
        _ => Ok(()),
    }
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
