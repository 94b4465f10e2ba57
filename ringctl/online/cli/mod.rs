//! etcdctl's command-line syntax, global flags, environment variables and help, for any tree of commands.

pub mod environment;
mod globals;
pub mod help;
pub mod syntax;
pub mod variables;

pub use globals::GlobalFlags;
pub use syntax::PositionalArgs;

use clap::FromArgMatches;
use ringd_client::Bytes;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use syntax::CommandPath;

/// Parses the words of a line that `txn` or `watch` read from standard input.
pub fn parse_line<T: clap::Parser>(words: &[Bytes]) -> Result<(T, PositionalArgs), String> {
    let root = T::command();
    let mut arguments = to_arguments(words);
    let path = CommandPath::resolve(&root, &mut arguments, |_| true);
    let scanned = path.scan(arguments)?;
    if scanned.wants_help {
        return Err("pflag: help requested".to_string());
    }
    Ok((convert(path.matches(&scanned))?, scanned.operands))
}

pub fn to_arguments(words: &[Bytes]) -> Vec<OsString> {
    words.iter().map(|word| OsStr::from_bytes(word).into()).collect()
}

pub fn convert<T: FromArgMatches>(matches: Result<clap::ArgMatches, clap::Error>) -> Result<T, String> {
    matches
        .and_then(|matches| T::from_arg_matches(&matches))
        .map_err(|error| {
            let text = error.to_string();
            let line = text.lines().next().unwrap_or_default();
            line.trim_start_matches("error: ").to_string()
        })
}
