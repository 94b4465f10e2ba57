//! Runs programs that are expected to exit by themselves, and captures their exit code and output.

use super::wait;
use std::{
    fs,
    process::{Child, Command, Stdio},
    time::Duration,
};

/// Time limit for a program to exit by itself.
const EXIT_TIMEOUT: Duration = Duration::from_secs(60);

/// A child process that is killed on drop.
pub struct KillOnDrop(pub Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// The result of a program that has exited.
#[derive(Debug)]
pub struct ProcessOutput {
    /// The exit code; `None` if a signal killed the program.
    pub code: Option<i32>,
    /// The program's stdout and stderr.
    pub output: String,
}

impl ProcessOutput {
    /// Runs a program until it exits. On timeout it is killed and the test fails.
    pub fn of(mut command: Command) -> Self {
        let directory = crate::TestDirectory::create().expect("a temporary directory");
        let path = directory.path().join("output");
        let file = fs::File::create(&path).expect("a file for the output");
        command
            .stdin(Stdio::null())
            .stdout(file.try_clone().expect("a second handle of the file"))
            .stderr(file);
        let mut child = command.spawn().expect("the program starts");
        let output = || String::from_utf8_lossy(&fs::read(&path).expect("the output")).into_owned();
        let Ok(status) = wait::try_within(EXIT_TIMEOUT, || child.try_wait().expect("wait for a child")) else {
            child.kill().expect("kill a child");
            child.wait().expect("wait for a child");
            panic!("{command:?} did not exit within {EXIT_TIMEOUT:?}: {}", output());
        };
        Self {
            code: status.code(),
            output: output(),
        }
    }

    /// Asserts the exit code, and that the output contains each of these texts.
    pub fn expect(&self, code: i32, expected: &[&str]) {
        assert_eq!(self.code, Some(code), "{}", self.output);
        for text in expected {
            assert!(self.output.contains(text), "{text:?} is missing from: {}", self.output);
        }
    }
}
