//! Runs the user's command for `watch` and `lock`.

use super::failure::{Failure, Result};
use super::go;
use ringctl_output::stderr_line;
use ringd_client::Bytes;
use rustix::process::{Pid, Signal, kill_process};
use std::ffi::{CStr, OsStr, OsString};
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::ExitStatusExt;
use std::process::{ExitStatus, Stdio};

/// Runs a command to completion, without standard input. A failure carries the command's exit code.
pub async fn run(program: &[u8], arguments: &[Bytes], environment: Vec<(&str, OsString)>) -> Result {
    run_until(program, arguments, environment, std::future::pending()).await
}

/// Like [`run`]. If `stop` completes first, the command gets SIGTERM, and `stop`'s failure follows its exit.
pub async fn run_until(
    program: &[u8],
    arguments: &[Bytes],
    environment: Vec<(&str, OsString)>,
    stop: impl Future<Output = Failure>,
) -> Result {
    let failed = |error| spawn_failure(program, &error);
    let mut command = tokio::process::Command::new(OsStr::from_bytes(program));
    command.args(arguments.iter().map(|argument| OsStr::from_bytes(argument)));
    let mut child = command.envs(environment).stdin(Stdio::null()).spawn().map_err(failed)?;
    let failure = tokio::select! {
        biased;
        status = child.wait() => return check_status(status.map_err(failed)?),
        failure = stop => failure,
    };
    if let Some(pid) = child.id().and_then(|id| Pid::from_raw(id.cast_signed()))
        && let Err(error) = kill_process(pid, Signal::TERM)
    {
        stderr_line!("Warning: failed to stop the command: {error}");
    }
    child.wait().await.map_err(failed)?;
    Err(failure)
}

fn spawn_failure(program: &[u8], error: &io::Error) -> Failure {
    Failure::error(match error.kind() {
        ErrorKind::NotFound | ErrorKind::PermissionDenied if !program.contains(&b'/') => {
            format!("exec: {}: executable file not found in $PATH", go::quote(program))
        }
        _ => format!(
            "fork/exec {}: {}",
            String::from_utf8_lossy(program),
            go::os_error(error)
        ),
    })
}

fn check_status(status: ExitStatus) -> Result {
    match status.code() {
        Some(0) => Ok(()),
        Some(code) => Err(Failure::new(code as u8, format!("exit status {code}"))),
        None => {
            // SAFETY: `strsignal` returns a valid string for every number, and only this thread calls it.
            let name = unsafe { CStr::from_ptr(libc::strsignal(status.signal().unwrap_or_default())) };
            let name = name.to_string_lossy().to_lowercase();
            let core = if status.core_dumped() { " (core dumped)" } else { "" };
            Err(Failure::new(u8::MAX, format!("signal: {name}{core}")))
        }
    }
}
