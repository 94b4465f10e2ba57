//! Joins the offline and the online commands, and decides whether a command line is for the former or the latter.
//!
//! An abbreviation that names an offline command keeps that meaning, even if an online command starts with it too.

use crate::commands;
use clap::Command;
use ringctl_online::cli::syntax::{CommandPath, find_subcommand};
use ringctl_online::program::Program;
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;

/// Flags that select the offline form of a command that has both forms, such as `defrag`.
const OFFLINE_FLAGS: [&[u8]; 3] = [b"--data-dir", b"--wal-dir", b"--timeout"];

const WRITE_OUT_HELP: &str =
    "Output format: fields, json, protobuf, simple or table; yaml for get, watch, history, dump-db and revert";

pub(crate) fn is_offline(program: Program, root: &Command, arguments: &[OsString]) -> bool {
    match program {
        Program::Etcdctl => false,
        Program::Etcdutl => true,
        Program::Ringctl => {
            let (offline, online) = (ringctl_offline::command_tree(), commands::command_tree());
            names_offline_command(root, [root, &offline, &online], arguments.to_vec())
        }
    }
}

/// Whether `arguments` name an offline command. Recurses into subcommands that exist both offline and online. Flags are
/// looked up from `root`, which has the global ones.
fn names_offline_command(root: &Command, [all, offline, online]: [&Command; 3], mut arguments: Vec<OsString>) -> bool {
    let position = CommandPath::new(root).first_operand(&arguments);
    let Some(position) = position.filter(|_| offline.has_subcommands()) else {
        return has_offline_flag(&arguments);
    };
    let word = arguments.remove(position);
    let next_offline = find_subcommand(offline, &word, ringctl_offline::may_abbreviate);
    match (next_offline, commands::find_subcommand(online, &word)) {
        (None, Some(next)) if next.get_name() == "help" => {
            names_offline_command(root, [all, offline, online], arguments)
        }
        (None, Some(_)) => false,
        // Treat an unknown `snapshot` subcommand as offline, so that it is rejected; etcdctl would exit with 0.
        (None, None) => offline.get_name() == "snapshot",
        // An abbreviation that is ambiguous across both modes, like `d` or `snapshot s` (status, save), is offline.
        (Some(offline), Some(online)) => match commands::find_subcommand(all, &word) {
            Some(all) => names_offline_command(root, [all, offline, online], arguments),
            None => true,
        },
        (Some(_), None) => true,
    }
}

fn has_offline_flag(arguments: &[OsString]) -> bool {
    let flags = arguments.iter().take_while(|argument| *argument != "--");
    flags
        .filter_map(|argument| argument.as_bytes().split(|byte| *byte == b'=').next())
        .any(|name| OFFLINE_FLAGS.contains(&name))
}

/// All commands of the program.
pub(crate) fn command_tree(program: Program) -> Command {
    let tree = match program {
        Program::Ringctl => merge(commands::command_tree(), &ringctl_offline::command_tree())
            .mut_subcommand("compaction", |command| command.override_usage("<revision | latest>"))
            .mut_arg("write_out", |flag| flag.help(WRITE_OUT_HELP))
            .about("Client and offline tool for ringd and etcd"),
        Program::Etcdctl => commands::etcdctl_command_tree(),
        Program::Etcdutl => ringctl_offline::command_tree(),
    };
    tree.name(program.name())
}

/// Adds the offline commands to the online tree, for help, suggestions and completion.
fn merge(mut tree: Command, offline: &Command) -> Command {
    for command in offline.get_subcommands() {
        let name = command.get_name();
        tree = match tree.find_subcommand(name) {
            None => {
                let timeout = offline.get_arguments().filter(|flag| flag.get_id() == "timeout");
                tree.subcommand(command.clone().args(timeout))
            }
            Some(_) => tree.mut_subcommand(name, |shared| {
                let flags = command.get_arguments().filter(|flag| !flag.is_positional());
                let flags = flags.map(|flag| flag.clone().required(false));
                shared.args(flags).subcommands(command.get_subcommands())
            }),
        };
    }
    tree
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shared_names_and_abbreviations_select_one_mode() {
        let root = command_tree(Program::Ringctl);
        let is_offline = |line: &str| {
            is_offline(
                Program::Ringctl,
                &root,
                &Vec::from_iter(line.split(' ').map(OsString::from)),
            )
        };
        for line in ["export", "help export", "d --data-dir=D", "s s F", "snapshot typo"] {
            assert!(is_offline(line), "{line}");
        }
        for line in ["r", "defrag", "get export", "--endpoints export snapshot save F"] {
            assert!(!is_offline(line), "{line}");
        }
    }
}
