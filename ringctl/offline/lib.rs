//! The offline commands, for backups and data directories.
//!
//! Commands, flags, output and exit codes match etcdutl's, so scripts written for it keep working. Each command has its
//! own file.

#![deny(clippy::print_stderr)]
#![warn(unreachable_pub)]

mod convert;
mod defrag;
mod defrag_etcd;
mod dump_db;
mod dump_logs;
mod fences;
mod forecast;
mod hashkv;
mod move_wal;
mod output;
mod page_file;
mod recover;
mod restore;
mod restore_space;
mod salvage;
mod set_aside;
mod staging;
mod status;
mod to_snapshot;
mod verify;

use clap::error::ErrorKind;
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use output::Format;
use ringctl_online::cli::help;
use ringctl_online::cli::syntax::{CommandPath, ScannedArgs};
use ringctl_online::failure::{Failure, exit};
use ringctl_online::program::Program;
use ringctl_output::stderr_line;
use ringd_config::input::{ValueError, duration};
use std::error::Error;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::process::ExitCode;
use std::time::Duration;

/// The commands that etcdutl does not have. They drop no flag silently.
const OWN_COMMANDS: [&str; 9] = [
    "dump-db",
    "dump-logs",
    "export",
    "import",
    "move-wal",
    "recover",
    "salvage",
    "set-aside",
    "verify",
];
/// The exit code of a salvage that has written a backup, but not of everything.
const INCOMPLETE: u8 = 7;

/// Offline tool for ringd data directories and for ringd and etcd backups
#[derive(Parser)]
#[command(name = "ringctl", arg_required_else_help = true)]
struct CommandLine {
    /// Output format
    #[arg(short, long, global = true, value_name = "FORMAT", default_value = "simple")]
    write_out: Format,
    /// How long to wait for the lock on a file or directory; 0 waits forever
    #[arg(long, global = true, value_name = "TIME", default_value = "10s", value_parser = LockTimeout::parse)]
    timeout: LockTimeout,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Inspects or restores a backup
    #[command(subcommand)]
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

/// `--timeout`. The parser would turn a negative [`Duration`] into zero, which here means to wait forever.
#[derive(Clone, Copy)]
struct LockTimeout(Duration);

impl LockTimeout {
    fn parse(text: &str) -> Result<LockTimeout, ValueError> {
        Ok(LockTimeout(match text.strip_prefix('-') {
            Some(magnitude) => duration(magnitude)?.min(Duration::from_nanos(1)),
            None => duration(text)?,
        }))
    }
}

/// Conflicting or out-of-range flags.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct BadFlags(String);

/// The offline commands and their flags.
pub fn command_tree() -> clap::Command {
    CommandLine::command()
}

/// ringctl's own commands have no abbreviations, so that etcdutl's keep working.
pub fn may_abbreviate(name: &str) -> bool {
    !OWN_COMMANDS.contains(&name)
}

/// The values of `--write-out` that a command has.
fn formats(command: &str) -> &'static [&'static str] {
    match command {
        "status" | "hashkv" => &["simple", "json", "fields", "table"],
        "dump-db" => &["simple", "json", "yaml"],
        "export" | "import" | "salvage" => &["simple", "json"],
        _ => &["simple"],
    }
}

/// Gives each command a copy of the global `--write-out` whose help offers only the formats that the command has.
fn describe_formats(command: clap::Command, write_out: &clap::Arg) -> clap::Command {
    if command.has_subcommands() {
        return command.mut_subcommands(|next| describe_formats(next, write_out));
    }
    let help = format!("Output formats: {}", formats(command.get_name()).join(", "));
    command.arg(
        write_out
            .clone()
            .hide_possible_values(true)
            .help(&help)
            .long_help(&help),
    )
}

/// Refuses a flag that the command would drop, except where etcdutl drops it too.
fn check_flags(command: &str, scanned: &mut ScannedArgs) -> Result<(), Failure> {
    if OWN_COMMANDS.contains(&command) {
        if let Some(flag) = scanned.overridden().first() {
            return Err(Failure::bad_arguments(format!("--{flag} is given more than once")));
        }
    } else if formats(command) == ["simple"] {
        scanned.remove("write-out");
    }
    match scanned.values("write-out").pop() {
        Some(format) if !formats(command).contains(&format.as_str()) => Err(Failure::new(
            exit::BAD_FEATURE,
            format!("{command} does not support --write-out={format}"),
        )),
        _ => Ok(()),
    }
}

/// Parses `arguments` as etcdutl does. The result is for clap, which checks the operands and prints the help.
fn scan(program: Program, root: &clap::Command, mut arguments: Vec<OsString>) -> Result<Vec<OsString>, Failure> {
    let path = CommandPath::resolve(root, &mut arguments, may_abbreviate);
    if let Some(position) = path.first_operand(&arguments).filter(|_| path.is_root()) {
        let word = arguments[position].to_string_lossy();
        return Err(Failure::error(help::unknown_command(root, &word)));
    }
    let with_hint = |message| Failure::error(format!("{message}\nRun '{} --help' for usage.", path.names().join(" ")));
    let mut scanned = path.scan(arguments).map_err(with_hint)?;
    check_flags(path.command.get_name(), &mut scanned)?;
    if program == Program::Ringctl {
        scanned.operands.drop_carriage_returns();
    }
    let mut line = path.clap_line(&scanned);
    // etcdutl ignores the operands of `--help` and `version`.
    if scanned.wants_help {
        line.push("--help".into());
    } else if path.command.get_name() != "version" && !scanned.operands.values.is_empty() {
        line.extend((!path.command.has_subcommands()).then(|| "--".into()));
        line.extend((scanned.operands.values.into_iter()).map(|value| OsString::from_vec(value.into())));
    }
    Ok(line)
}

/// Runs an offline command. `tree` has all commands of the program, and `arguments` exclude its name.
pub fn main(program: Program, tree: &clap::Command, arguments: Vec<OsString>) -> ExitCode {
    let mut root = command_tree().name(program.name());
    let write_out = root.get_arguments().find(|flag| flag.get_id() == "write_out").cloned();
    root = write_out.iter().fold(root, describe_formats);
    root.build();
    let arguments = match scan(program, &root, arguments) {
        Ok(arguments) => arguments,
        Err(failure) => return failure.report(),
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
                true => ExitCode::from(exit::BAD_ARGUMENTS),
                false => ExitCode::FAILURE,
            }
        }
    }
}

/// etcdutl's exit code for a command line that fails to parse.
fn exit_code(error: &clap::Error, command: Option<&OsString>) -> u8 {
    // For these etcdutl commands, its CLI library (cobra) checks the arguments and exits with 1.
    let by_cobra = command.is_some_and(|name| ["hashkv", "defrag", "completion"].iter().any(|other| name == other));
    match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => 0,
        ErrorKind::MissingSubcommand => 0,
        // Unknown flags never reach clap, so an unknown argument is an operand.
        ErrorKind::MissingRequiredArgument | ErrorKind::UnknownArgument if !by_cobra => exit::BAD_ARGUMENTS,
        _ => 1,
    }
}

fn run(program: Program, tree: &clap::Command, line: &CommandLine) -> Result<(), Box<dyn Error>> {
    let LockTimeout(timeout) = line.timeout;
    match &line.command {
        Command::Snapshot(Snapshot::Status(arguments)) => status::run(program, arguments, line.write_out, timeout),
        Command::Snapshot(Snapshot::Restore(arguments)) => restore::run(program, arguments, timeout),
        Command::Snapshot(Snapshot::Convert(arguments)) => to_snapshot::run(arguments, timeout),
        Command::Hashkv(arguments) => hashkv::run(arguments, line.write_out, timeout),
        Command::Defrag(arguments) => defrag::run(arguments, timeout),
        Command::Import(arguments) => convert::import(arguments, line.write_out, timeout),
        Command::Export(arguments) => convert::export(arguments, line.write_out, timeout),
        Command::Verify(arguments) => verify::run(arguments, timeout),
        Command::Salvage(arguments) => salvage::run(arguments, line.write_out, timeout),
        Command::Recover(arguments) => recover::run(arguments),
        Command::SetAside(arguments) => set_aside::run(arguments, timeout),
        Command::MoveWal(arguments) => move_wal::run(arguments, timeout),
        Command::DumpDb(arguments) => dump_db::run(arguments, line.write_out, timeout),
        Command::DumpLogs(arguments) => dump_logs::run(arguments, timeout),
        Command::Version => output::print(&program.version()),
        Command::Completion { shell } => output::print(&String::from_utf8(program.completion(*shell, tree.clone()))?),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A command line, and its form for clap or the first line of its error.
    const CASES: &str = "\
        --rev=1 -w table hashkv --rev 0xfa F -wjson | ringctl hashkv --rev=250 --write-out=json -- F
        --data-dir restore s r F -w protobuf | ringctl snapshot restore --data-dir=restore -- F
        snap st --help=false -- -F | ringctl snapshot status -- -F
        s r F --bump-revision 1e6 --timeout -1s | ringctl snapshot restore --bump-revision=1000000 --timeout=-1s -- F
        s r F --initial-memory-map-size 0x10 | ringctl snapshot restore --initial-memory-map-size=16 -- F
        help snap st | ringctl help snapshot status
        dump-db F --bucket=key --bucket=lease | --bucket is given more than once
        verify --data-dir=D -w json | verify does not support --write-out=json
        verify --data D | unknown flag: --data
        exp --data-dir=D | unknown command \"exp\" for \"ringctl\"";

    #[test]
    fn line_is_rewritten_for_clap_or_refused() {
        let mut root = command_tree();
        root.build();
        for case in CASES.lines() {
            let (line, expected) = case.split_once(" | ").unwrap();
            let arguments = line.split_whitespace().map(OsString::from).collect();
            let text = match scan(Program::Ringctl, &root, arguments) {
                Ok(words) => words.join(" ".as_ref()).into_string().unwrap(),
                Err(failure) => failure.message,
            };
            assert_eq!(text.lines().next(), Some(expected));
        }
    }

    #[test]
    fn negative_timeout_does_not_wait_forever() {
        assert_eq!(LockTimeout::parse("-1s").unwrap().0, Duration::from_nanos(1));
    }
}
