//! The programs that a replay starts, and the members that run on this machine already.

use ringd_keys::{printable, truncated};
use rustix::process::{Signal, set_parent_process_death_signal};
use std::fs::{self, File};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// An error shows this much of a program's last line.
const LOG_LINE_BYTES_MAX: usize = 600;

/// A program that never outlives the replay.
pub(super) struct Process {
    child: Child,
    program: PathBuf,
    log: PathBuf,
}

impl Process {
    /// The program gets no variables, since those of a real member would lead it to that member's files and peers.
    pub(super) fn start(program: &Path, arguments: &[String], log: PathBuf) -> Result<Process, String> {
        let failed = |error| format!("failed to run {}: {error}", program.display());
        let output = File::create(&log).map_err(failed)?;
        let mut command = Command::new(program);
        command.args(arguments).env_clear().process_group(0);
        command.envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
        command
            .stdin(Stdio::null())
            .stdout(output.try_clone().map_err(failed)?)
            .stderr(output);
        // SAFETY: the closure makes one system call, and neither allocates nor takes a lock.
        unsafe { command.pre_exec(|| Ok(set_parent_process_death_signal(Some(Signal::KILL))?)) };
        Ok(Process {
            child: command.spawn().map_err(failed)?,
            program: program.to_path_buf(),
            log,
        })
    }

    /// Runs a program to its end, and returns what it has printed.
    pub(super) async fn run(program: &Path, arguments: &[String], log: PathBuf) -> Result<String, String> {
        let mut process = Process::start(program, arguments, log)?;
        loop {
            match process.child.try_wait() {
                Ok(None) => tokio::time::sleep(POLL_INTERVAL).await,
                Ok(Some(status)) if status.success() => return Ok(process.output()),
                _ => process.check_running()?,
            }
        }
    }

    pub(super) fn id(&self) -> u32 {
        self.child.id()
    }

    pub(super) fn check_running(&mut self) -> Result<(), String> {
        let status = match self.child.try_wait() {
            Ok(None) => return Ok(()),
            Ok(Some(status)) => status.to_string(),
            Err(error) => error.to_string(),
        };
        let output = self.output();
        let line = output.trim_end().lines().next_back().unwrap_or_default();
        let end = printable(truncated(line.as_bytes(), LOG_LINE_BYTES_MAX));
        Err(format!("{} has ended ({status}): {end}", self.program.display()))
    }

    fn output(&self) -> String {
        String::from_utf8_lossy(&fs::read(&self.log).unwrap_or_default()).into_owned()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // These fail only if the process has been waited for already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// The name and ID of a process that is a member. One that has another name, such as k3s, is found by its database, if
/// this user may see its files.
pub(super) fn find_live_member() -> Option<(String, u32)> {
    fs::read_dir("/proc").ok()?.flatten().find_map(|entry| {
        let id = entry.file_name().to_str()?.parse().ok()?;
        let name = fs::read(entry.path().join("comm")).ok()?;
        let name = printable(name.trim_ascii_end());
        let has_database = || {
            let descriptors = fs::read_dir(entry.path().join("fd")).into_iter().flatten().flatten();
            let mut files = descriptors.filter_map(|descriptor| fs::read_link(descriptor.path()).ok());
            files.any(|file| file.ends_with("member/snap/db"))
        };
        // A process that has ended has no command line.
        let is_running = || fs::read(entry.path().join("cmdline")).is_ok_and(|line| !line.is_empty());
        let is_member = ["etcd", "ringd", "k3s-server"].contains(&name.as_str()) && is_running() || has_database();
        is_member.then_some((name, id))
    })
}
