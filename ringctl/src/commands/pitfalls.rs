//! Refuses the command lines with which etcdctl would act on other data than the user has named.
//!
//! An unset variable of a script leaves an empty value. That never stands for all keys in a command that changes
//! something, nor for the default cluster. An operand is never dropped. Under the name `etcdctl`, none of this applies.

use super::ZERO_KEY;
use ringctl_online::cli::syntax::{CommandPath, ScannedArgs};
use ringctl_online::failure::{Failure, Result};
use ringctl_online::go;
use ringctl_online::program::Program;
use ringd_client::Bytes;

/// A command, a flag of it that must not be empty, and how to say what an empty value would mean.
const SELECTING_FLAGS: &[(&str, &str, &str)] = &[
    ("check datascale", "prefix", "omit it for the default"),
    ("check perf", "prefix", "omit it for the default"),
    ("diff", "etcd-prefix", "pass / for the root"),
    ("make-mirror", "dest-prefix", "omit it, or pass --no-dest-prefix"),
    ("make-mirror", "prefix", "omit it to mirror all keys"),
    ("revert", "etcd-prefix", "pass / for the root"),
    ("revert", "prefix", "pass --prefix '*' to revert all keys"),
];

/// The commands that would ignore further operands, and the number that they use.
const OPERANDS_MAX: &[(&str, usize)] = &[
    ("check datascale", 0),
    ("check perf", 0),
    ("defrag", 0),
    ("downgrade cancel", 0),
    ("endpoint hashkv", 0),
    ("endpoint health", 0),
    ("endpoint status", 0),
    ("lease list", 0),
    ("member list", 0),
    ("role grant-permission", 4),
    ("role revoke-permission", 3),
];

/// A command, and the position of its operand that is a name. An empty name of a lock or an election would stand for
/// all keys under `/`.
const NAMES: &[(&str, usize)] = &[("elect", 0), ("lock", 0), ("member add", 0), ("member replace", 1)];

/// Checks a command line under the name `ringctl`.
pub(super) fn check(path: &CommandPath, scanned: &ScannedArgs) -> Result {
    let command = path.names()[1..].join(" ");
    let operands = &scanned.operands.values;
    if let Some(word) = operands.first().filter(|_| path.command.has_subcommands()) {
        let (word, group) = (go::quote(word), go::quote(path.names().join(" ")));
        return Err(Failure::error(format!("unknown command {word} for {group}")));
    }
    for (_, flag, remedy) in SELECTING_FLAGS.iter().filter(|(name, ..)| *name == command) {
        if scanned.values(flag).iter().any(String::is_empty) {
            return Err(Failure::bad_arguments(format!("--{flag} is empty; {remedy}")));
        }
    }
    let operand_in = |table: &[(&str, usize)]| operands.get(table.iter().find(|(name, _)| *name == command)?.1);
    if let Some(extra) = operand_in(OPERANDS_MAX) {
        return Err(Failure::bad_arguments(format!(
            "too many arguments: {command} would ignore {}; see `ringctl {command} --help`",
            go::quote(extra)
        )));
    }
    if operand_in(NAMES).is_some_and(Bytes::is_empty) {
        return Err(Failure::bad_arguments(format!("the name for {command} is empty")));
    }
    Ok(())
}

/// Checks the key and the range end of a command that deletes keys or changes a permission. Returns the range of all
/// keys if `--all` asks for it. `has_range_flag` tells whether another flag selects a range.
pub(super) fn all_keys(
    is_all: bool,
    has_range_flag: bool,
    bounds: &[Bytes],
    program: Program,
) -> Result<Option<(Bytes, Bytes)>> {
    let problem = match (program, is_all) {
        (Program::Etcdctl, false) => return Ok(None),
        (Program::Etcdctl, true) => "unknown flag: --all",
        (_, true) if bounds.is_empty() && !has_range_flag => return Ok(Some((ZERO_KEY, ZERO_KEY))),
        (_, true) => "--all takes neither a key nor another flag for a range",
        _ if bounds.iter().any(Bytes::is_empty) => {
            "the key or the range end is empty, so nothing was changed; for all keys, pass only --all"
        }
        _ => return Ok(None),
    };
    Err(Failure::bad_arguments(problem))
}

/// Keeps the default endpoint from standing in for a `--discovery-srv` that is empty or finds no endpoint.
pub(super) fn drop_default_endpoint<'a>(path: &CommandPath<'a>, scanned: &mut ScannedArgs<'a>) -> Result {
    match path.long_flag(b"endpoints") {
        Some(flag) if scanned.has("discovery-srv") => scanned.set(flag, "".as_ref()).map_err(Failure::error),
        _ => Ok(()),
    }
}
