//! `ringctl trial` says equal only if ringd computed what etcd did, names the cause of any refusal, and leaves nothing.

mod etcd_faults;
mod files;
mod live;
mod refusals;
mod replay;
mod targets;
mod workload;

use crate::backup::harness::{output, ringctl};
use serde_json::Value;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use support::TestDirectory;
use support::cluster::CommandOutput;
use support::exited::KillOnDrop;
use support::server::Server;
use support::wait;

const EQUAL: i32 = 0;
const DIFFERENT: i32 = 8;
const INCONCLUSIVE: i32 = 9;

/// A trial beside `server`. Further flags are separated by spaces.
fn beside(server: &Server, flags: &str) -> Command {
    at(&server.address(), &server.data_directory(), flags)
}

fn at(endpoints: &str, data: &Path, flags: &str) -> Command {
    let mut command = ringctl(&["trial", "--endpoints", endpoints, "--data-dir"]);
    command.arg(data).args(flags.split_whitespace());
    if !flags.contains("--command-timeout") {
        command.arg("--command-timeout=60s");
    }
    command
}

/// The JSON report of a trial that must have this exit code.
#[track_caller]
fn report(result: &CommandOutput, code: i32) -> Value {
    assert_eq!(result.code, Some(code), "{result:?}");
    let report: Value = serde_json::from_str(&result.out).expect("a report");
    let verdict = match code {
        EQUAL => "equal",
        DIFFERENT => "different",
        _ => "inconclusive",
    };
    assert_eq!(report["verdict"], verdict);
    report
}

#[track_caller]
fn assert_reason(report: &Value, text: &str) {
    assert!(report["reason"].as_str().unwrap().contains(text), "{text}: {report}");
}

/// Runs a trial that must fail without a verdict.
#[track_caller]
fn assert_refused(command: &mut Command, texts: &[&str]) {
    let result = output(command);
    assert!(
        matches!(result.code, Some(1 | 128)) && result.out.is_empty(),
        "{result:?}"
    );
    for text in texts {
        assert!(result.error.contains(text), "{text:?} is missing: {result:?}");
    }
}

/// A trial that collects the WAL until the test ends it.
struct RunningTrial {
    process: KillOnDrop,
    /// Holds `out`, `error` and the trial's `spool`.
    directory: TestDirectory,
}

impl RunningTrial {
    fn start(mut command: Command) -> RunningTrial {
        let directory = TestDirectory::create().unwrap();
        let path = |name| directory.path().join(name);
        fs::create_dir(path("spool")).unwrap();
        command.args(["--duration=1h", "-w=json"]).env("TMPDIR", path("spool"));
        command.stdout(File::create(path("out")).unwrap());
        command.stderr(File::create(path("error")).unwrap());
        let process = KillOnDrop(command.spawn().unwrap());
        let mut trial = RunningTrial { process, directory };
        wait::until("the trial collects the WAL", || {
            assert_eq!(trial.process.0.try_wait().unwrap(), None, "{}", trial.read("error"));
            trial.read("error").contains("Collecting the WAL")
        });
        trial
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.directory.path().join(name)).unwrap()
    }

    fn spool(&self) -> PathBuf {
        self.directory.path().join("spool")
    }

    /// Sends a signal, and waits until the trial has exited and left nothing behind.
    fn end_with(&mut self, signal: &str) -> ExitStatus {
        let kill = format!("kill -{signal} {}", self.process.0.id());
        assert!(Command::new("sh").args(["-c", &kill]).status().unwrap().success());
        let status = wait::until("the trial exits", || self.process.0.try_wait().unwrap());
        assert_eq!(fs::read_dir(self.spool()).unwrap().count(), 0);
        status
    }

    fn finish(mut self) -> CommandOutput {
        CommandOutput {
            code: self.end_with("USR1").code(),
            out: self.read("out"),
            error: self.read("error"),
        }
    }
}
