//! Help texts, in etcdctl's layout.

use super::syntax::{CommandPath, FlagType};
use crate::go;
use clap::{Arg, Command};

/// The sections of the top-level help. Commands that are not listed here are offline commands.
const GROUPS: &[(&str, &str)] = &[
    ("Key-value commands", "compaction del get lease ls put txn watch"),
    (
        "Cluster maintenance commands",
        "alarm defrag downgrade endpoint member move-leader quota reclaim recover snapshot",
    ),
    ("Continuous backup commands", "backup history revert"),
    ("Standby cluster commands", "promote replicate switchover"),
    ("Concurrency commands", "elect lock"),
    ("Authentication commands", "auth role user"),
    ("Diagnostic commands", "diff doctor replay status top trial ui usage"),
    ("Utility commands", "check completion help make-mirror options version"),
];
const OFFLINE_GROUP: &str = "Offline commands, for backups and data directories";
/// A mistyped command suggests the commands within this edit distance.
const SUGGESTION_DISTANCE: usize = 2;

/// The output of `--help`.
pub fn help(path: &CommandPath) -> String {
    let about = path.command.get_long_about().or(path.command.get_about());
    let program = path.root().get_name();
    format!(
        "{}\n\n{}Use \"{program} options\" for a list of global command-line options (applies to all commands).\n",
        about.cloned().unwrap_or_default(),
        usage(path)
    )
}

/// The syntax, subcommands and flags of a command. An `override_usage` attribute holds the syntax of its operands.
pub fn usage(path: &CommandPath) -> String {
    let (command, name) = (path.command, path.names().join(" "));
    let syntax = match command.get_overridden_usage() {
        _ if command.has_subcommands() => "[command]".to_string(),
        Some(operands) => format!("{operands} [flags]"),
        None => "[flags]".to_string(),
    };
    let mut text = format!("Usage:\n  {name} {syntax}\n");
    if path.is_root() {
        let group_of = |name: &str| {
            let group = GROUPS
                .iter()
                .find(|(_, names)| names.split(' ').any(|other| other == name));
            group.map_or(OFFLINE_GROUP, |(title, _)| title)
        };
        for title in GROUPS.iter().map(|(title, _)| *title).chain([OFFLINE_GROUP]) {
            text += &command_list(title, command, |name| group_of(name) == title);
        }
    } else {
        text += &command_list("Available Commands:", command, |_| true);
        let help = Arg::new("help")
            .short('h')
            .long("help")
            .action(clap::ArgAction::SetTrue);
        let help = help.value_parser(clap::value_parser!(bool)).help("Print this help");
        text += &format!("\nFlags:\n{}", flag_list(command.get_arguments().chain([&help])));
        let is_global = |flag: &&Arg| path.root().get_arguments().any(|global| global == *flag);
        let inherited = flag_list(path.inherited_flags().filter(|flag| !is_global(flag)));
        if !inherited.is_empty() {
            text += &format!("\nGlobal Flags:\n{inherited}");
        }
    }
    if command.has_subcommands() {
        text += &format!("\nUse \"{name} [command] --help\" for more information about a command.\n");
    }
    text
}

/// The output of the `options` command, which lists the global flags.
pub fn options(root: &Command) -> String {
    let flags = flag_list(root.get_arguments());
    format!("The following options can be passed to any command:\n\n{flags}")
}

/// The error for an unknown top-level command, with suggestions.
pub fn unknown_command(root: &Command, word: &str) -> String {
    let (program, typed) = (root.get_name(), word.to_lowercase());
    let mut text = format!("unknown command {} for \"{program}\"", go::quote(word));
    let names = root
        .get_subcommands()
        .map(Command::get_name)
        .filter(|name| *name != "help");
    let similar =
        names.filter(|name| name.starts_with(&typed) || strsim::levenshtein(&typed, name) <= SUGGESTION_DISTANCE);
    let suggestions: String = similar.map(|name| format!("\t{name}\n")).collect();
    if !suggestions.is_empty() {
        text += &format!("\n\nDid you mean this?\n{suggestions}");
    }
    format!("{text}\nRun '{program} --help' for usage.")
}

fn command_list(title: &str, parent: &Command, is_included: impl Fn(&str) -> bool) -> String {
    let names = parent.get_subcommands().map(Command::get_name);
    let width = names.map(str::len).max().unwrap_or_default().max(11);
    let commands =
        (parent.get_subcommands()).filter(|command| !command.is_hide_set() && is_included(command.get_name()));
    let describe = |command: &Command| {
        let about = command.get_about().cloned().unwrap_or_default();
        format!("  {:width$} {about}\n", command.get_name())
    };
    let mut lines: Vec<String> = commands.map(describe).collect();
    lines.sort();
    match lines.is_empty() {
        true => String::new(),
        false => format!("\n{title}\n{}", lines.concat()),
    }
}

fn flag_list<'a>(flags: impl Iterator<Item = &'a Arg>) -> String {
    let mut flags: Vec<&Arg> = flags
        .filter(|flag| !flag.is_positional() && !flag.is_hide_set())
        .collect();
    flags.sort_by_key(|flag| flag.get_long());
    let width = flags
        .iter()
        .map(|flag| flag_syntax(flag).len())
        .max()
        .unwrap_or_default();
    let describe = |flag: &&Arg| {
        let default = match (default_value(flag).as_str(), FlagType::of(flag)) {
            ("" | "0" | "false", kind) if kind != FlagType::String => String::new(),
            ("", _) => String::new(),
            (value, FlagType::String) => format!(" (default \"{value}\")"),
            (value, FlagType::Strings) => format!(" (default [{value}])"),
            (value, _) => format!(" (default {value})"),
        };
        let help = flag.get_help().cloned().unwrap_or_default();
        format!("  {:width$}   {help}{default}\n", flag_syntax(flag))
    };
    flags.iter().map(describe).collect()
}

fn flag_syntax(flag: &Arg) -> String {
    let short = flag.get_short().map(|short| format!("-{short},")).unwrap_or_default();
    let value = match FlagType::of(flag) {
        FlagType::Bool => "",
        FlagType::Int => " int",
        FlagType::Uint => " uint",
        FlagType::Duration => " duration",
        FlagType::String => " string",
        FlagType::Strings => " strings",
    };
    format!("{short:3} --{}{value}", flag.get_long().unwrap_or_default())
}

pub(super) fn default_value(flag: &Arg) -> String {
    let value = flag.get_default_values().first();
    value
        .map(|value| value.to_string_lossy().into_owned())
        .unwrap_or_default()
}
