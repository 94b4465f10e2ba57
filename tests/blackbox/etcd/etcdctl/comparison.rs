//! Runs the same command lines with ringctl and with etcdctl, and collects the differences.
//!
//! Both talk to etcd, so that any difference is the client's. Only times, lease IDs and the endpoint are masked.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::ffi::OsStrExt;
use std::process::{Child, Command, Stdio};

use super::{CommandOutput, TIMEOUT_FLAGS, mask_after};
use support::cli::CliProgram;
use support::server::Server;
use support::wait;

pub const CLIS: [CliProgram; 2] = [CliProgram::Ringctl, CliProgram::Etcdctl];
pub const SERVER_FLAGS: [&str; 2] = ["--unsafe-no-fsync", "--bcrypt-cost=4"];

/// A running etcdctl or ringctl process. It is killed on drop.
pub struct RunningCliProcess {
    child: Child,
    directory: support::TestDirectory,
}

/// Builds a command from a line. Words are separated by spaces; `~` stands for a space, `''` for an empty word and `%`
/// for the byte 0xff. Leading words of the form `NAME=value` are environment variables.
pub fn command(cli: CliProgram, endpoint: &str, line: &str) -> Command {
    let mut command = cli.command();
    let mut words = line.split(' ').peekable();
    while let Some(variable) = words.next_if(|word| word.starts_with("ETCD")) {
        let (name, value) = variable.split_once('=').expect("a variable");
        command.env(name, value.replace("ENDPOINT", endpoint));
    }
    if !line.contains("ENDPOINT") {
        command.arg(format!("--endpoints={endpoint}"));
    }
    command.args(TIMEOUT_FLAGS);
    for word in words {
        let word = word.replace("''", "").replace('~', " ").replace("ENDPOINT", endpoint);
        let bytes: Vec<u8> = word
            .bytes()
            .map(|byte| if byte == b'%' { 0xff } else { byte })
            .collect();
        command.arg(OsStr::from_bytes(&bytes));
    }
    command
}

pub fn run(cli: CliProgram, endpoint: &str, line: &str, input: &str) -> CommandOutput {
    let mut process = RunningCliProcess::start(command(cli, endpoint, line));
    process.send(input);
    process.finish()
}

/// Runs a command that must succeed with etcdctl, and returns its output.
pub fn prepare(server: &Server, line: &str) -> String {
    let output = run(CliProgram::Etcdctl, &server.address(), line, "");
    assert_eq!(output.code, Some(0), "{line}: {output:?}");
    output.out
}

impl RunningCliProcess {
    pub fn start(mut command: Command) -> RunningCliProcess {
        let directory = support::TestDirectory::create().expect("a temporary directory");
        let file = |name| File::create(directory.path().join(name)).expect("a file");
        command.stdin(Stdio::piped()).stdout(file("out")).stderr(file("error"));
        let child = command.current_dir(&directory).spawn().expect("the client starts");
        RunningCliProcess { child, directory }
    }

    pub fn send(&mut self, input: &str) {
        // The client may have exited without reading its input.
        let _ = self.child.stdin.as_mut().expect("a pipe").write_all(input.as_bytes());
    }

    pub fn signal(&self, name: &str) {
        let status = Command::new("kill").args([name, &self.child.id().to_string()]).status();
        assert!(status.expect("kill runs").success());
    }

    /// The output so far. Invalid UTF-8 is escaped, so that binary output is compared exactly.
    fn read(&self, name: &str) -> String {
        let bytes = fs::read(self.directory.path().join(name)).expect("the output");
        let chunks = bytes.utf8_chunks();
        (chunks.map(|chunk| format!("{}{}", chunk.valid(), chunk.invalid().escape_ascii()))).collect()
    }

    pub fn wait_for_output(&self, expected: &str) {
        wait::until(&format!("{expected:?} is printed"), || {
            self.read("out").contains(expected)
        });
    }

    pub fn wait_for_log(&self, expected: &str) {
        wait::until(&format!("{expected:?} is logged"), || {
            self.read("error").contains(expected)
        });
    }

    /// Closes standard input and waits for the exit.
    pub fn finish(mut self) -> CommandOutput {
        drop(self.child.stdin.take());
        let status = wait::until("the client exits", || self.child.try_wait().expect("a child"));
        CommandOutput {
            out: self.read("out"),
            error: without_log_and_usage(&self.read("error")),
            code: status.code(),
        }
    }
}

impl Drop for RunningCliProcess {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Drops log lines, usage texts, ringctl's warnings about passwords, and the complaints of the `stty` that etcdctl runs
/// for a password prompt.
fn without_log_and_usage(text: &str) -> String {
    let mut is_usage = false;
    let lines = text.lines().filter(|line| {
        is_usage = *line == "Usage:" || (is_usage && !line.starts_with("Error: "));
        let is_about_password = line.starts_with("Warning: ") && line.contains("the password");
        !is_usage && !is_about_password && !line.starts_with('{') && !line.starts_with("stty: ")
    });
    lines.map(|line| format!("{line}\n")).collect()
}

/// One etcd for each of [`CLIS`]. Dropping it fails the test if there were differences.
pub struct CliComparison {
    pub servers: [Server; 2],
    differences: Vec<String>,
}

impl CliComparison {
    pub fn start(flags: &[&str]) -> CliComparison {
        CliComparison {
            servers: CLIS.map(|_| Server::reference(&[&SERVER_FLAGS, flags].concat())),
            differences: Vec::new(),
        }
    }

    /// Runs a command line with ringctl and with etcdctl, and returns the masked outputs without comparing them.
    pub fn outputs(&self, line: &str, input: &str) -> [CommandOutput; 2] {
        [0, 1].map(|side| {
            let endpoint = self.servers[side].address();
            let output = run(CLIS[side], &endpoint, line, input);
            CommandOutput {
                out: mask(&output.out, &endpoint),
                error: mask(&output.error, &endpoint),
                code: output.code,
            }
        })
    }

    /// Records any difference between ringctl's and etcdctl's output, and returns etcdctl's.
    pub fn compare(&mut self, label: &str, [ours, theirs]: [CommandOutput; 2]) -> CommandOutput {
        if ours != theirs {
            self.differences
                .push(format!("{label}:\n ringctl {ours:?}\n etcdctl {theirs:?}"));
        }
        theirs
    }

    pub fn with_input(&mut self, line: &str, input: &str) -> CommandOutput {
        self.compare(&format!("{line} {input:?}"), self.outputs(line, input))
    }

    pub fn line(&mut self, line: &str) -> CommandOutput {
        self.with_input(line, "")
    }

    pub fn lines(&mut self, lines: &[&str]) {
        lines.iter().for_each(|line| drop(self.line(line)));
    }
}

impl Drop for CliComparison {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.differences.join("\n"));
        } else {
            assert!(self.differences.is_empty(), "{}", self.differences.join("\n"));
        }
    }
}

fn mask(text: &str, endpoint: &str) -> String {
    let mut masked = text.replace(endpoint, "ENDPOINT");
    for name in [
        "took = ",
        "]. took ",
        "\"took\":\"",
        "\"Took\" : ",
        "remaining(",
        "\"ttl\":",
    ] {
        masked = mask_after(&masked, name, |character| {
            character.is_ascii_digit() || ".µms".contains(character)
        });
    }
    // Go's protobuf text format randomly doubles spaces.
    masked.replace("  alarm:", " alarm:")
}
