//! Finds settings that are valid, but unlikely to do what their author meant. They keep their meaning, because etcd or
//! a released ringd accepts them, and get a warning. Only those that would select other files are refused.

use super::flags::{self, Flag, FlagType};
use super::{input, yaml};
use std::ffi::OsStr;
use std::path::Path;
use std::time::Duration;

/// The lists in which etcd takes everything between two commas as one name.
const COMMA_LISTS: [&str; 5] = [
    "client-cert-allowed-hostname",
    "host-whitelist",
    "log-outputs",
    "peer-cert-allowed-cn",
    "peer-cert-allowed-hostname",
];

/// The problem of a path or a name that has kept a part of an environment file's syntax. Docker's `--env-file` keeps
/// quotes and blanks, and a shell keeps the carriage return of each variable that it expands.
pub(super) fn of_name(flag: &Flag, value: &OsStr) -> Option<String> {
    let text = value.to_string_lossy();
    let is_path = flag.kind == FlagType::Path;
    if (is_path || flag.name == "name" || flag.name.ends_with("-token")) && text.contains('\r') {
        let remedy = "save the settings with LF instead of CRLF, and rename any directory that has it in its name";
        return Some(format!("the value contains a carriage return; {remedy}"));
    }
    let is_padded = text.trim_matches([' ', '\t', '"', '\'']) != text;
    (is_path && is_padded && !Path::new(value).exists())
        .then(|| format!("{text:?} does not exist, and begins or ends with a quote or a blank; remove that"))
}

/// A warning about a flag's valid value.
pub(super) fn of_value(flag: &Flag, text: &str) -> Option<String> {
    let text = text.trim();
    if COMMA_LISTS.contains(&flag.name) {
        // A common name or a path may well have a space.
        let may_have_space =
            |item: &str| flag.name.ends_with("-cn") || (item.starts_with('/') && !item.contains(" std"));
        let is_suspect =
            |item: &String| item.contains(['\n', ';']) || (item.contains([' ', '\t']) && !may_have_space(item));
        let item = input::comma_list(text).into_iter().find(is_suspect)?;
        return Some(format!("{item:?} is one item, as in etcd; separate items with commas"));
    }
    if matches!(flag.name, "audit-log-prefixes" | "metrics-prefixes") {
        let prefixes = input::prefix_list(text);
        if let Some(prefix) = prefixes.iter().find(|prefix| prefix.starts_with("registry/")) {
            return Some(format!("{prefix:?} matches no key of Kubernetes; add the leading /"));
        }
        let prefix = prefixes.into_iter().find(|prefix| is_suspect_prefix(prefix))?;
        return Some(format!(
            "{prefix:?} is one prefix, in which only * is special and stays within one level; separate prefixes with \
             commas"
        ));
    }
    let is_extension = flags::is_of_etcd(flag) && !is_etcds_spelling(flag, text);
    is_extension.then(|| format!("ringd accepts {text:?}, but etcd does not; change it before going back to etcd"))
}

/// Whether a prefix looks like a list, a quoted text, a shell's pattern or a regular expression.
fn is_suspect_prefix(prefix: &str) -> bool {
    let has_syntax = prefix.contains(['"', '\'', '[', '{', '^', '?', '|']);
    has_syntax || prefix.contains(input::is_weak_separator) || prefix.contains("/.*") || prefix.contains("**/")
}

fn is_etcds_spelling(flag: &Flag, text: &str) -> bool {
    let is_duration = input::go_duration(text.strip_prefix('-').unwrap_or(text)).is_ok();
    match flag.kind {
        FlagType::Duration => is_duration,
        FlagType::Integer => yaml::integer(text).is_some(),
        FlagType::Urls | FlagType::List => input::list(text) == input::comma_list(text),
        _ => flag.name != "auto-compaction-retention" || is_duration || input::duration(text).is_err(),
    }
}

/// A warning about a duration that the config file gives as a number, which is in nanoseconds.
pub(super) fn of_number_in_file(flag: &Flag, text: &str) -> Option<String> {
    let number = yaml::integer(text).filter(|_| flag.kind == FlagType::Duration)?;
    let duration = Duration::from_nanos(u64::try_from(number).ok().filter(|number| *number > 0)?);
    let is_rare_job = flag.name.ends_with("-check-time") || flag.name == "scrub-interval";
    let plausible = Duration::from_millis(if is_rare_job { 1000 } else { 1 });
    let remedy = if flags::is_of_etcd(flag) { "000000000" } else { "s" };
    (duration < plausible)
        .then(|| format!("a number counts nanoseconds, so this is {duration:?}; for seconds, write {number}{remedy}"))
}

#[cfg(test)]
mod tests {
    use crate::parse::{CommandLineAction, read};

    #[test]
    fn etcds_flags_keep_their_meaning_and_other_spellings_warn() {
        for (flag, text, value, warning) in [
            ("quota-backend-bytes", "010", "8", ""),
            ("quota-backend-bytes", "8GiB", "8589934592", "etcd does not"),
            ("election-timeout", "2s", "2000", "etcd does not"),
            ("max-txn-ops", "10k", "10000", "etcd does not"),
            ("corrupt-check-time", "7d", "7d", "etcd does not"),
            ("scrub-interval", "7d", "7d", ""),
            ("host-whitelist", "a b", "a b", "is one item"),
            ("peer-cert-allowed-cn", "a;b", "a;b", "is one item"),
            ("peer-cert-allowed-cn", "etcd peer", "etcd peer", ""),
            ("audit-log-prefixes", "/a,registry/b", "/a,registry/b", "leading /"),
            ("metrics-prefixes", "a b", "a b", "is one prefix"),
            ("audit-log-prefixes", "^/a/.*", "^/a/.*", "is one prefix"),
        ] {
            let argument = format!("--{flag}={text}");
            let Ok(CommandLineAction::Start(raw)) = read([argument.as_str()], Vec::new()) else {
                panic!("{argument}")
            };
            assert_eq!(raw.get(flag), value);
            assert_eq!(raw.warnings.is_empty(), warning.is_empty(), "{argument}");
            assert!(raw.warnings.concat().contains(warning), "{:?}", raw.warnings);
        }
    }
}
