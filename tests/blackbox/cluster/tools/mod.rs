//! ringctl loses no file silently, names the cause of a surprise, and has what its help offers.

mod credentials;
mod directories;
mod empty_input;
mod free_space;
mod help;
mod input;
mod maintenance;
mod output_files;
mod passwords;
mod permissions;
mod preconditions;
mod prune;
mod targets;
mod tls;

use crate::backup::harness::*;
use std::io::{Seek, Write};
use std::os::unix::process::CommandExt;
use std::process::Command;
use support::cli::ringctl_path;
use support::cluster::CommandOutput;
use support::server::Server;

/// ringctl, started under this name.
fn named(name: &str, arguments: &[&str]) -> Command {
    let mut command = Command::new(ringctl_path());
    command.arg0(name).env_clear().args(arguments);
    command
}

/// Runs a command that needs no cluster.
fn offline(line: &str) -> CommandOutput {
    output(&mut ringctl(&Vec::from_iter(line.split_whitespace())))
}

fn online(server: &Server, line: &str) -> CommandOutput {
    let timeouts = "--command-timeout=60s --dial-timeout=60s";
    offline(&format!("{line} --endpoints={} {timeouts}", server.address()))
}

/// Runs `program` for `server`, with `input` in a file on its standard input.
pub(super) fn with_input(mut program: Command, server: &Server, line: &str, input: impl AsRef<[u8]>) -> CommandOutput {
    let mut file = tempfile::tempfile().unwrap();
    file.write_all(input.as_ref()).unwrap();
    file.rewind().unwrap();
    program.args(line.split(' ')).args(["--endpoints", &server.address()]);
    output(
        program
            .args(["--dial-timeout=60s", "--command-timeout=60s"])
            .stdin(file),
    )
}

#[track_caller]
fn assert_warns(output: CommandOutput, text: &str) {
    let error = assert_succeeds(output).error;
    assert!(
        error.contains("Warning: ") && error.contains(text),
        "{text:?} is missing: {error}"
    );
}
