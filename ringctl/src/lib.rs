//! `ringctl`: what an operator does with ringd's files and directories while no server runs on them.
//!
//! Commands, flags, outputs and exit codes are etcdutl's, so that scripts written for it go on. One file a command.

mod arguments;
mod backup;
mod completion;
mod database;
mod defrag;
mod directory;
mod disk;
mod dump_db;
mod dump_logs;
mod hashkv;
mod log;
mod output;
mod page_file;
mod place;
mod progress;
mod restore;
mod status;
mod verify;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{CommandFactory, Parser, Subcommand};
use output::Format;
use ringd::config::CLUSTER_VERSION;
use std::error::Error;
use std::ffi::OsString;
use std::process::ExitCode;
use std::time::Duration;

/// etcdutl's exit code for flags that don't go together, and for too few files or too many.
const BAD_FLAGS: u8 = 128;
/// And for a form of output that there is not.
const BAD_FORM: u8 = 4;

/// Works on files and directories of ringd, and on backups of ringd and etcd.
#[derive(Parser)]
#[command(name = "ringctl", infer_subcommands = true, arg_required_else_help = true)]
struct CommandLine {
    /// The form of what is printed
    #[arg(short, long, global = true, value_name = "FORM", default_value = "simple")]
    write_out: Format,
    /// How long to wait for a directory that a server uses; 0 for ever
    #[arg(long, global = true, value_name = "TIME", default_value = "10s", value_parser = arguments::timeout)]
    timeout: Duration,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Backups: what is in one, and a member's directory made of one
    #[command(subcommand, infer_subcommands = true)]
    Snapshot(Snapshot),
    /// Prints the hash of a file's history, as members compare it
    Hashkv(hashkv::Arguments),
    /// Gives a directory's free space back
    Defrag(defrag::Arguments),
    /// Checks everything that a directory holds
    Verify(verify::Arguments),
    /// Prints what a database holds
    DumpDb(dump_db::Arguments),
    /// Prints the entries of a directory's log
    DumpLogs(dump_logs::Arguments),
    /// Prints the version
    Version,
    /// Prints a script that completes commands and flags in a shell
    Completion(completion::Arguments),
}

#[derive(Subcommand)]
enum Snapshot {
    /// Prints hash, revision, keys, size and version of a backup
    Status(status::Arguments),
    /// Makes the directory of a new cluster's member of a backup
    Restore(restore::Arguments),
}

/// Flags that don't go together.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct BadFlags(String);

/// Runs the program.
pub fn main() -> ExitCode {
    let mut root = CommandLine::command();
    root.build();
    let arguments = arguments::normalize(&root, std::env::args_os().skip(1).collect());
    let line = match CommandLine::try_parse_from(&arguments) {
        Ok(line) => line,
        Err(error) => {
            // Nothing is left to be told it when that fails.
            let _ = error.print();
            return ExitCode::from(code_of(&error, arguments.get(1)));
        }
    };
    match run(&line) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("Error: {error}");
            match error.is::<BadFlags>() {
                true => ExitCode::from(BAD_FLAGS),
                false => ExitCode::FAILURE,
            }
        }
    }
}

/// etcdutl's exit code for a command line that can't be read.
fn code_of(error: &clap::Error, command: Option<&OsString>) -> u8 {
    // cobra checks the arguments of these itself, and exits with 1.
    let by_cobra = command.is_some_and(|name| ["hashkv", "defrag", "completion"].iter().any(|other| name == other));
    let names = |is_it: fn(&str) -> bool| {
        let name = error.get(ContextKind::InvalidArg);
        matches!(name, Some(ContextValue::String(name)) if is_it(name))
    };
    match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => 0,
        ErrorKind::MissingSubcommand => 0,
        ErrorKind::MissingRequiredArgument if !by_cobra => BAD_FLAGS,
        ErrorKind::InvalidValue if names(|name| name.starts_with("--write-out")) => BAD_FORM,
        ErrorKind::UnknownArgument if !by_cobra && names(|name| !name.starts_with('-')) => BAD_FLAGS,
        _ => 1,
    }
}

fn run(line: &CommandLine) -> Result<(), Box<dyn Error>> {
    match &line.command {
        Command::Snapshot(Snapshot::Status(arguments)) => status::run(arguments, line.write_out, line.timeout),
        Command::Snapshot(Snapshot::Restore(arguments)) => restore::run(arguments, line.timeout),
        Command::Hashkv(arguments) => hashkv::run(arguments, line.write_out, line.timeout),
        Command::Defrag(arguments) => defrag::run(arguments, line.timeout),
        Command::Verify(arguments) => verify::run(arguments, line.timeout),
        Command::DumpDb(arguments) => dump_db::run(arguments, line.timeout),
        Command::DumpLogs(arguments) => dump_logs::run(arguments, line.timeout),
        Command::Version => {
            let (api, _) = CLUSTER_VERSION.rsplit_once('.').unwrap_or((CLUSTER_VERSION, ""));
            output::print(&format!(
                "ringctl version: {}\nAPI version: {api}\n",
                env!("CARGO_PKG_VERSION")
            ))
        }
        Command::Completion(arguments) => completion::run(arguments),
    }
}
