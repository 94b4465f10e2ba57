//! An injected bug that makes a core spin, block or panic. Only debug builds with the feature `testing` have it.
//!
//! `RINGD_STUCK_THREADS` gives the member a directory, in which a file with the name of a thread switches the bug on.

use crate::TestDirectory;
use crate::server::{Program, Server, ringd_with_test_code};
use crate::wait;
use std::fs;
use std::process::Command;

/// The switch for the bug in one member.
pub struct StuckCoreBug(TestDirectory);

impl StuckCoreBug {
    /// Starts `member` with the bug switched off.
    pub fn spawn(member: &mut Server) -> StuckCoreBug {
        let (bug, command) = StuckCoreBug::prepare(member);
        member.spawn_command(command).unwrap();
        bug
    }

    /// Like [`Self::spawn`], but returns the command instead of running it.
    pub fn prepare(member: &mut Server) -> (StuckCoreBug, Command) {
        let directory = TestDirectory::create().unwrap();
        member.set_ringd_binary(&ringd_with_test_code());
        let mut command = member.command(Program::Ringd);
        command.env("RINGD_STUCK_THREADS", directory.path());
        (StuckCoreBug(directory), command)
    }

    /// Makes `thread` panic.
    pub fn panic(&self, thread: &str) {
        fs::write(self.0.path().join(thread), "panic").unwrap();
    }

    /// Makes `thread` `spin` or `block`, and waits until the member's log names it.
    pub fn stick(&self, member: &Server, thread: &str, mode: &str) {
        fs::write(self.0.path().join(thread), mode).unwrap();
        let name = format!(r#""thread":"{thread}""#);
        let names_it = |line: &str| line.contains("a thread is stuck") && line.contains(&name);
        wait::until("the log names the thread", || member.log().lines().any(names_it));
    }

    /// Lets `thread` resume, and waits until the member is healthy.
    pub fn release(&self, member: &mut Server, thread: &str) {
        fs::remove_file(self.0.path().join(thread)).unwrap();
        member.wait_until_healthy().unwrap();
        assert_eq!(member.http_body("/livez").unwrap(), "ok\n");
    }
}
