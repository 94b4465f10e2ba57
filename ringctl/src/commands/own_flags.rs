//! Makes sure that ringctl's own commands drop no flag silently. etcdctl's commands keep etcdctl's behaviour.
//!
//! These checks see only the command line. An `ETCDCTL_*` variable is meant for many commands, and applies to those
//! that can use it.

use super::diff::{Operand, Place};
use super::extension::RingdOnlyCommand;
use clap::Subcommand;
use ringctl_online::cli::syntax::{CommandPath, ScannedArgs};
use ringctl_online::cli::variables::Variables;
use ringctl_online::failure::{Failure, Result};
use ringctl_output::stderr_line;
use ringctl_source::{has_scheme, local_path};

/// Flags that a wrapper sets and its caller overrides, and that do not select data. The last one wins, with a warning.
const OVERRIDABLE: &[&str] = &[
    "command-timeout",
    "dial-timeout",
    "flush-interval",
    "full-interval",
    "keepalive-time",
    "keepalive-timeout",
];
/// The global flags that are not about the connection.
const OUTPUT_FLAGS: &[&str] = &["debug", "hex", "write-out"];
/// The flags that `ui` shares with `doctor`.
const EXAMINATION_FLAGS: &[&str] = &[
    "copy-urls",
    "election-timeout",
    "expiry-warning",
    "metrics-urls",
    "skip",
];
/// The flags of `top` that shape its tables.
const TABLE_FLAGS: &[&str] = &["depth", "limit", "ports", "sort"];
/// The flags that only a bucket has a use for, and the schemes of such buckets.
const BUCKET_FLAGS: &[(&str, &[&str])] = &[
    ("platform-credentials", &["s3:", "az:", "gs:"]),
    ("s3-endpoint", &["s3:"]),
    ("s3-platform-credentials", &["s3:"]),
];
/// The flags that `get` has only in ringctl. With one of them, it counts as ringctl's own command.
pub(super) const SOURCE_FLAGS: &[&str] = &[
    "from",
    "identity",
    "platform-credentials",
    "s3-endpoint",
    "s3-platform-credentials",
    "timeline",
    "to-revision",
    "to-time",
];

/// A command's flag that has an effect only with one of some others.
const REQUIREMENTS: &[(&str, &str, &[&str])] = &[
    ("diff", "etcd-prefix", &["namespace"]),
    ("history", "fold-managed-fields", &["diff"]),
    ("history", "identity", &["from"]),
    ("history", "timeline", &["from"]),
    ("replicate", "dest-password", &["dest-user"]),
    ("revert", "allow-other-cluster", &["from"]),
    ("revert", "identity", &["from"]),
    ("revert", "stage-pause", &["namespace"]),
    ("revert", "timeline", &["from"]),
    ("switchover", "dest-password", &["dest-user"]),
    ("top", "apiserver-user", &["flow-schema"]),
    ("top", "flow-schema", &["apiserver-user"]),
    ("ui", "to-revision", &["from"]),
    ("usage", "quota-backend-bytes", &["from"]),
    ("usage", "to-revision", &["from"]),
];

/// Those of these flags that select neither data nor credentials, so that they only cause a warning.
const DISPENSABLE: &[&str] = &["quota-backend-bytes", "stage-pause"];

/// Whether the command is one that etcdctl lacks.
pub(super) fn is_own(path: &CommandPath, scanned: &ScannedArgs) -> bool {
    let names = path.names();
    let command = names[1..].join(" ");
    names.get(1).is_some_and(|name| RingdOnlyCommand::has_subcommand(name))
        || ["member replace", "member prune"].contains(&&*command)
        || command == "get" && SOURCE_FLAGS.iter().any(|flag| scanned.has(flag))
}

/// Checks the flags of a command of ringctl's own.
pub(super) fn check(path: &CommandPath, scanned: &ScannedArgs, variables: &Variables) -> Result {
    let command = path.names()[1..].join(" ");
    if !is_own(path, scanned) {
        return Ok(());
    }
    for flag in scanned.overridden() {
        if !OVERRIDABLE.contains(&flag) {
            return Err(Failure::bad_arguments(format!("--{flag} is given more than once")));
        }
        stderr_line!("Warning: --{flag} is given more than once; the last one applies");
    }
    for (_, flag, others) in REQUIREMENTS.iter().filter(|(name, ..)| *name == command) {
        if scanned.has(flag) && !others.iter().any(|other| scanned.has(other)) {
            let others = others.join(" or --");
            if !DISPENSABLE.contains(flag) {
                return Err(Failure::bad_arguments(format!("--{flag} needs --{others}")));
            }
            stderr_line!("Warning: --{flag} has no effect, because it needs --{others}");
        }
    }
    if command == "ui"
        && scanned.has("from")
        && let Some(flag) = EXAMINATION_FLAGS.iter().find(|flag| scanned.has(flag))
    {
        let message = format!("--{flag} applies only to a cluster, not to --from");
        return Err(Failure::bad_arguments(message));
    }
    check_bucket_flags(&command, scanned)?;
    check_output_flags(&command, scanned)?;
    warn_of_connection_flags(&command, path, scanned, variables);
    Ok(())
}

fn operand_texts(scanned: &ScannedArgs) -> Vec<String> {
    let operands = scanned.operands.values.iter();
    operands
        .map(|text| String::from_utf8_lossy(text).into_owned())
        .collect()
}

/// Whether `diff` has a source for which `predicate` holds, or an invalid one, which the command reports.
fn has_source(scanned: &ScannedArgs, predicate: fn(&Place) -> bool) -> bool {
    let holds = |text: &String| Operand::parse(text).map_or(true, |operand| predicate(&operand.place));
    operand_texts(scanned).iter().any(holds)
}

fn check_bucket_flags(command: &str, scanned: &ScannedArgs) -> Result {
    let urls = if command.starts_with("backup ") || command == "diff" {
        operand_texts(scanned)
    } else {
        scanned.values("from")
    };
    let is_directory = urls.iter().all(|url| local_path(url).is_some());
    for (flag, schemes) in BUCKET_FLAGS.iter().filter(|(flag, _)| scanned.has(flag)) {
        if (urls.iter()).any(|url| schemes.iter().any(|scheme| has_scheme(url, scheme))) {
            continue;
        }
        // These only read the given directory. `backup run` would take a bucket without its scheme for a new one.
        if is_directory && matches!(command, "backup list" | "backup restore" | "backup verify") {
            stderr_line!("Warning: --{flag} has no effect, because the backup is a directory");
            continue;
        }
        let schemes = schemes.join("// or ");
        return Err(Failure::bad_arguments(format!(
            "--{flag} needs a backup at an {schemes}// URL"
        )));
    }
    Ok(())
}

/// The values of `--write-out` that one of ringctl's own commands has, for its help.
pub(super) fn formats(command: &str) -> Option<&'static str> {
    match command {
        "backup run" | "member replace" | "member prune" | "reclaim" | "replicate" | "switchover" | "promote"
        | "ui" => Some("simple"),
        "backup list" | "backup restore" | "backup verify" | "doctor" | "ls" | "quota delete" | "quota list"
        | "quota set" | "status" | "top" | "usage" => Some("simple, json"),
        "diff" | "replay" | "trial" => Some("simple, json"),
        "history" => Some("simple, json, yaml"),
        "revert" => Some("simple, yaml"),
        _ => None,
    }
}

/// The commands that have several formats check `--write-out` themselves.
fn check_output_flags(command: &str, scanned: &ScannedArgs) -> Result {
    let format = scanned.values("write-out").pop().unwrap_or("simple".to_string());
    let problem = match (command, format.as_str()) {
        ("get", _) => return Ok(()),
        ("backup run", format) if format != "simple" || scanned.has("hex") => {
            stderr_line!("Warning: --write-out and --hex have no effect, because backup run only logs");
            return Ok(());
        }
        _ if scanned.has("hex") => format!("{command} does not support --hex"),
        ("revert", "yaml") if scanned.has("dry-run") => return Ok(()),
        ("revert", "yaml") => "--write-out=yaml needs --dry-run".to_string(),
        (_, format) if format != "simple" && (command == "revert" || formats(command) == Some("simple")) => {
            format!("{command} does not support --write-out={format}")
        }
        ("backup restore" | "diff" | "replay" | "trial", "table") => {
            format!("{command} does not support --write-out=table")
        }
        ("top", format) if scanned.has("flow-schema") => match TABLE_FLAGS.iter().find(|flag| scanned.has(flag)) {
            Some(flag) => format!("--{flag} does not apply to --flow-schema"),
            None if format == "simple" => return Ok(()),
            None => format!("--write-out={format} does not apply to --flow-schema"),
        },
        ("top", "json") if scanned.has("limit") => "--limit does not apply to --write-out=json".to_string(),
        _ => return Ok(()),
    };
    Err(Failure::bad_feature(problem))
}

/// Whether a command reads only files or a backup.
pub(super) fn is_offline(command: &str, scanned: &ScannedArgs) -> bool {
    match command {
        "backup list" | "backup restore" | "backup verify" | "replay" => true,
        "diff" => !has_source(scanned, Place::is_live),
        "get" | "history" | "ls" | "usage" => scanned.has("from"),
        "trial" => scanned.has("before"),
        _ => false,
    }
}

/// These are only warnings, because an alias often passes the same connection flags to every command.
fn warn_of_connection_flags(command: &str, path: &CommandPath, scanned: &ScannedArgs, variables: &Variables) {
    let is_set = |flag: &str| scanned.has(flag) || variables.sets(flag);
    let is_offline = is_offline(command, scanned);
    let flags = path.root().get_arguments().filter_map(clap::Arg::get_long);
    for flag in flags.filter(|flag| scanned.has(flag) && !OUTPUT_FLAGS.contains(flag)) {
        let cause = match flag {
            // This limits the wait for a file's lock.
            "command-timeout" if matches!(command, "diff" | "usage") || scanned.has("from") => continue,
            _ if is_offline => "the cluster is not contacted",
            "command-timeout" | "dial-timeout" if command == "backup run" => "the backup has its own timeouts",
            "command-timeout" if matches!(command, "replicate" | "switchover" | "promote") => "it has its own timeouts",
            "dial-timeout" if matches!(command, "status" | "doctor") => "--command-timeout covers connecting too",
            "password" if !is_set("user") => "--user is not set",
            "user" | "password" if is_set("auth-jwt-token") => "--auth-jwt-token is set",
            "discovery-srv-name" | "insecure-discovery" if !is_set("discovery-srv") => "--discovery-srv is not set",
            "endpoints" if is_set("discovery-srv") => "--discovery-srv is set, unless that finds no endpoint",
            _ => continue,
        };
        stderr_line!("Warning: --{flag} has no effect, because {cause}");
    }
}
