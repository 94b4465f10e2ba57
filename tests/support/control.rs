//! Control of the background work of a ringd process, which builds with the feature `testing` offer on their standard
//! input. `server::test_control` has the protocol.

use std::fs;
use std::io::{Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::Command;
use std::sync::Mutex;
use std::time::Duration;

use super::server::thread_directory;
use super::wait;

/// Longer than a flush of the log takes at most.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

/// The test's end of the socket, and the tag of the last request.
pub(crate) struct Control(Mutex<(UnixStream, u8)>);

impl Control {
    /// Gives `command` the other end.
    pub(crate) fn attach(command: &mut Command, holds_checkpoints: bool) -> Control {
        let (ours, theirs) = UnixStream::pair().expect("a socket pair");
        ours.set_read_timeout(Some(RESPONSE_TIMEOUT)).expect("a timeout");
        command.stdin(OwnedFd::from(theirs));
        command.env("RINGD_TEST_CONTROL", if holds_checkpoints { "hold" } else { "run" });
        Control(Mutex::new((ours, 0)))
    }

    /// Sends a request once. It is lost if the process replaces itself, as it does for a repair.
    fn ask(&self, letter: u8) -> std::io::Result<bool> {
        let (socket, tag) = &mut *self.0.lock().expect("not poisoned");
        *tag = tag.wrapping_add(1);
        socket.write_all(&[letter, *tag])?;
        loop {
            let mut response = [0; 2];
            socket.read_exact(&mut response)?;
            if response[1] == *tag {
                return Ok(response[0] == b'y');
            }
        }
    }

    /// Repeats a request until it gets this response.
    #[track_caller]
    pub(crate) fn await_response(&self, what: &str, letter: u8, expected: bool) {
        wait::until(what, || match self.ask(letter) {
            Ok(response) if response == expected => Ok(()),
            other => Err(other),
        });
    }

    /// Waits until the outputs have the lines that `process` has logged. One that has exited, is paused or lacks the
    /// feature cannot be asked.
    #[track_caller]
    pub(crate) fn flush_log(&self, process: u32) {
        let responds = || {
            let status = thread_directory(process, "test-control").map(|path| fs::read_to_string(path.join("status")));
            status.is_some_and(|status| status.is_ok_and(|status| !status.contains("State:\tT")))
        };
        wait::until("the log is flushed", || !responds() || self.ask(b'f').unwrap_or(false));
    }
}
