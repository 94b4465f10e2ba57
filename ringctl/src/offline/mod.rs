//! The offline commands, for backups and data directories.
//!
//! Commands, flags, output and exit codes match etcdutl's, so scripts written for it keep working. Each command has its
//! own file.

pub(crate) mod arguments;
mod backup;
mod convert;
pub(crate) mod data_file;
mod database;
mod defrag;
mod defrag_etcd;
mod directory;
pub(crate) mod disk;
mod dump_db;
mod dump_logs;
mod fences;
pub(crate) mod forecast;
mod hashkv;
pub(crate) mod input;
pub(crate) mod lineage;
mod log;
pub(crate) mod member_settings;
mod move_wal;
mod output;
mod packing;
mod page_file;
pub(crate) mod pages;
mod recover;
mod replay;
mod restore;
pub(crate) mod ringd_buckets;
mod salvage;
mod set_aside;
mod snapshot_file;
mod source;
mod staging;
mod status;
mod to_snapshot;
mod verify;

pub(crate) use convert::effective_quota;

use crate::program::Program;
use arguments::RefusedFlag;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use output::Format;
use std::error::Error;
use std::ffi::OsString;
use std::process::ExitCode;
use std::time::Duration;

/// etcdutl's exit code for conflicting flags or a wrong number of arguments.
const BAD_FLAGS: u8 = 128;
/// etcdutl's exit code for an unknown output format.
const BAD_FORMAT: u8 = 4;
/// The exit code of a salvage that has written a backup, but not of everything.
const INCOMPLETE: u8 = 7;

/// Offline tool for ringd data directories and for ringd and etcd backups
#[derive(Parser)]
#[command(name = "ringctl", infer_subcommands = true, arg_required_else_help = true)]
struct CommandLine {
    /// Output format
    #[arg(short, long, global = true, value_name = "FORMAT", default_value = "simple")]
    write_out: Format,
    /// How long to wait for the lock on a file or directory; 0 waits forever
    #[arg(long, global = true, value_name = "TIME", default_value = "10s", value_parser = arguments::timeout)]
    timeout: Duration,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Inspects or restores a backup
    #[command(subcommand, infer_subcommands = true)]
    Snapshot(Snapshot),
    /// Prints the hash of a file's key history, like `etcdctl endpoint hashkv`
    Hashkv(hashkv::Arguments),
    /// Returns a data directory's free space to the file system
    Defrag(defrag::Arguments),
    /// Converts etcd's data directory in place, so that ringd starts on it
    Import(convert::ImportArguments),
    /// Converts ringd's data directory in place, so that etcd starts on it
    Export(convert::ExportArguments),
    /// Checks the checksums and consistency of a data directory
    Verify(verify::Arguments),
    /// Writes a backup of what is intact in a corrupt data directory, and lists what is lost
    Salvage(salvage::Arguments),
    /// Makes a member the only voter after its cluster has lost its quorum
    Recover(recover::Arguments),
    /// Empties a stopped member's directories, and keeps their data
    SetAside(set_aside::Arguments),
    /// Moves a stopped member's WAL to another directory
    MoveWal(move_wal::Arguments),
    /// Prints the contents of a backup or database file
    DumpDb(dump_db::Arguments),
    /// Prints the entries of a data directory's WAL
    DumpLogs(dump_logs::Arguments),
    /// Prints the version
    Version,
    /// Prints a shell completion script
    Completion {
        /// The shell to generate the script for
        shell: clap_complete::Shell,
    },
}

#[derive(Subcommand)]
enum Snapshot {
    /// Prints the hash, revision, key count, size and version of a backup
    Status(status::Arguments),
    /// Restores a backup to a data directory for a member of a new cluster
    Restore(restore::Arguments),
    /// Turns a copy of member/snap/db into a snapshot that etcd's tools open
    Convert(to_snapshot::Arguments),
}

/// Conflicting or out-of-range flags.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct BadFlags(String);

/// The offline commands and their flags.
pub(crate) fn command_tree() -> clap::Command {
    CommandLine::command()
}

/// Gives each command a copy of the global `--write-out` whose help offers only the formats that the command has.
fn describe_formats(command: clap::Command, write_out: &clap::Arg) -> clap::Command {
    if command.has_subcommands() {
        return command.mut_subcommands(|next| describe_formats(next, write_out));
    }
    let help = format!("Output formats: {}", arguments::formats(command.get_name()).join(", "));
    command.arg(
        write_out
            .clone()
            .hide_possible_values(true)
            .help(&help)
            .long_help(&help),
    )
}

/// Runs an offline command. `tree` has all commands of the program, and `arguments` exclude its name.
pub(crate) fn main(program: Program, tree: &clap::Command, arguments: Vec<OsString>) -> ExitCode {
    let mut root = command_tree().name(program.name());
    let write_out = root.get_arguments().find(|flag| flag.get_id() == "write_out").cloned();
    root = write_out.iter().fold(root, describe_formats);
    root.build();
    let arguments = match arguments::normalize(&root, arguments) {
        Ok(arguments) => arguments,
        Err(refused) => {
            stderr_line!("Error: {refused}");
            return ExitCode::from(match refused {
                RefusedFlag::Repeated(_) => BAD_FLAGS,
                RefusedFlag::Format { .. } => BAD_FORMAT,
            });
        }
    };
    let matches = root.try_get_matches_from(&arguments);
    let line = match matches.and_then(|matches| CommandLine::from_arg_matches(&matches)) {
        Ok(line) => line,
        Err(error) => {
            // If printing fails, there is nowhere left to report that.
            let _ = error.print();
            return ExitCode::from(exit_code(&error, arguments.get(1)));
        }
    };
    match run(program, tree, &line) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) if error.is::<salvage::IncompleteBackup>() => {
            stderr_line!("Warning: {error}");
            ExitCode::from(INCOMPLETE)
        }
        Err(error) => {
            stderr_line!("Error: {error}");
            match error.is::<BadFlags>() {
                true => ExitCode::from(BAD_FLAGS),
                false => ExitCode::FAILURE,
            }
        }
    }
}

/// etcdutl's exit code for a command line that fails to parse.
fn exit_code(error: &clap::Error, command: Option<&OsString>) -> u8 {
    // For these etcdutl commands, its CLI library (cobra) checks the arguments and exits with 1.
    let by_cobra = command.is_some_and(|name| ["hashkv", "defrag", "completion"].iter().any(|other| name == other));
    let names = |predicate: fn(&str) -> bool| {
        let name = error.get(ContextKind::InvalidArg);
        matches!(name, Some(ContextValue::String(name)) if predicate(name))
    };
    match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => 0,
        ErrorKind::MissingSubcommand => 0,
        ErrorKind::MissingRequiredArgument if !by_cobra => BAD_FLAGS,
        ErrorKind::InvalidValue if names(|name| name.starts_with("--write-out")) => BAD_FORMAT,
        ErrorKind::UnknownArgument if !by_cobra && names(|name| !name.starts_with('-')) => BAD_FLAGS,
        _ => 1,
    }
}

fn run(program: Program, tree: &clap::Command, line: &CommandLine) -> Result<(), Box<dyn Error>> {
    match &line.command {
        Command::Snapshot(Snapshot::Status(arguments)) => status::run(arguments, line.write_out, line.timeout),
        Command::Snapshot(Snapshot::Restore(arguments)) => restore::run(program, arguments, line.timeout),
        Command::Snapshot(Snapshot::Convert(arguments)) => to_snapshot::run(arguments, line.timeout),
        Command::Hashkv(arguments) => hashkv::run(arguments, line.write_out, line.timeout),
        Command::Defrag(arguments) => defrag::run(arguments, line.timeout),
        Command::Import(arguments) => convert::import(arguments, line.write_out, line.timeout),
        Command::Export(arguments) => convert::export(arguments, line.write_out, line.timeout),
        Command::Verify(arguments) => verify::run(arguments, line.timeout),
        Command::Salvage(arguments) => salvage::run(arguments, line.write_out, line.timeout),
        Command::Recover(arguments) => recover::run(arguments),
        Command::SetAside(arguments) => set_aside::run(arguments, line.timeout),
        Command::MoveWal(arguments) => move_wal::run(arguments, line.timeout),
        Command::DumpDb(arguments) => dump_db::run(arguments, line.write_out, line.timeout),
        Command::DumpLogs(arguments) => dump_logs::run(arguments, line.timeout),
        Command::Version => output::print(&program.version()),
        Command::Completion { shell } => output::print(&String::from_utf8(program.completion(*shell, tree.clone()))?),
    }
}
