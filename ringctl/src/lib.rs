//! `ringctl`: the operator's tool for ringd.
//!
//! `commands` has etcdctl's commands, for a running cluster; `ringctl_offline` has etcdutl's, for backups and data
//! directories. Flags, output and exit codes match those programs, so scripts written for them keep working.
//!
//! ARCHITECTURE.md lists the crates that this one builds on.

#![deny(clippy::print_stderr)]
#![warn(unreachable_pub)]

mod commands;
mod dispatch;
#[cfg(test)]
mod doctor_advice;

use ringctl_online::program::Program;
use std::ffi::OsString;
use std::process::ExitCode;

/// Runs the program.
pub fn main() -> ExitCode {
    ringd_reactor::signals::disable_core_dumps();
    ringd_reactor::lookup::use_builtin_sources();
    let mut arguments = std::env::args_os();
    let program = Program::invoked_as(&arguments.next().unwrap_or_default());
    let mut arguments: Vec<OsString> = arguments.collect();
    // Not for etcdctl, by whose refusal of this flag scripts tell version 3 from 2.
    if program == Program::Ringctl
        && arguments
            .first()
            .is_some_and(|first| first == "--version" || first == "-V")
    {
        arguments[0] = "version".into();
    }
    let tree = dispatch::command_tree(program);
    if dispatch::is_offline(program, &tree, &arguments) {
        ringctl_offline::main(program, &tree, arguments)
    } else {
        commands::main(program, &tree, arguments)
    }
}
