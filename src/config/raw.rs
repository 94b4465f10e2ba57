//! The raw value of every flag, from whichever source, with the warnings and problems found while parsing.
//!
//! Problems are collected so that they can be reported together.

use super::feature_gates::FeatureGates;
use super::flags::{self, FLAGS, Flag, FlagSupportLevel, FlagType};
use super::input::{self, ValueError};
use super::names::{FlagOrFeatureGate, is_deprecated, notice};
use super::{pitfalls, values, yaml};
use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fmt::Display;
use std::os::unix::ffi::OsStringExt;
use std::path::Path;

/// The unvalidated configuration: one string per flag.
#[derive(Debug, Default)]
pub struct RawConfig {
    /// Flags that were set, by name. All but paths are UTF-8.
    set: BTreeMap<&'static str, OsString>,
    /// Whether the values come from a config file, for which etcd's checks are less strict.
    pub(super) is_from_file: bool,
    /// Whether a line end was removed from an argument or a value.
    pub(super) had_line_ends: bool,
    /// The feature gates that were set.
    pub gates: FeatureGates,
    /// Warnings to log once the logger is installed.
    pub warnings: Vec<String>,
    /// The warnings about the config file, which a configuration error repeats because they may explain it.
    pub(super) file_warnings: Vec<String>,
    /// Configuration errors found so far.
    problems: Vec<String>,
}

impl RawConfig {
    /// A flag's value, or its default.
    pub fn get(&self, name: &str) -> &str {
        self.os_str(name).to_str().unwrap_or_default()
    }

    /// A flag's value as a path.
    pub fn path(&self, name: &str) -> &Path {
        Path::new(self.os_str(name))
    }

    /// A flag's value as an OS string.
    pub(super) fn os_str(&self, name: &str) -> &OsStr {
        let flag = flags::find(name).expect("a known flag");
        self.set.get(name).map_or(OsStr::new(flag.default), OsString::as_os_str)
    }

    /// Whether a flag was set at all.
    pub(crate) fn is_set(&self, name: &str) -> bool {
        self.set.contains_key(name)
    }

    /// The flags that were set.
    pub(super) fn names(&self) -> impl Iterator<Item = &'static str> {
        self.set.keys().copied()
    }

    /// The flags that were set, with their values unless those could be secrets.
    pub(super) fn redacted(&self) -> Vec<(&'static str, String)> {
        let with_value = |name: &'static str| (name, super::redaction::redact(name, self.get(name)).to_string());
        self.names().map(with_value).collect()
    }

    /// Records a configuration problem at `location`: a flag, a variable or a line of the config file.
    pub(super) fn add_problem(&mut self, location: &str, problem: impl Display) {
        self.problems.push(format!("{location}: {problem}"));
    }

    /// Records a warning about the config file.
    pub(super) fn add_file_warning(&mut self, warning: impl Display) {
        let warning = format!("config file: {warning}");
        self.file_warnings.push(warning.clone());
        self.warnings.push(warning);
    }

    /// Removes the line end that an argument or a value keeps if it comes from a file with CRLF.
    pub(super) fn without_line_end(&mut self, text: OsString) -> OsString {
        let mut bytes = text.into_vec();
        while bytes.pop_if(|byte| matches!(*byte, b'\r' | b'\n')).is_some() {
            self.had_line_ends = true;
        }
        OsString::from_vec(bytes)
    }

    /// Sets a flag or feature gate. `location` names the source for error messages.
    pub(super) fn set(&mut self, setting: FlagOrFeatureGate, value: OsString, location: &str) {
        let value = self.without_line_end(value);
        if let FlagOrFeatureGate::Flag(flag) = setting
            && let Some(problem) = pitfalls::of_name(flag, &value)
        {
            return self.add_problem(location, problem);
        }
        match setting {
            FlagOrFeatureGate::Flag(flag) => match normalize(flag, value.clone()) {
                Ok(normalized) => {
                    let warning = pitfalls::of_value(flag, &value.to_string_lossy());
                    self.warnings
                        .extend(warning.map(|warning| format!("{location}: {warning}")));
                    self.set_flag(flag, normalized);
                }
                Err(problem) => self.add_problem(location, problem),
            },
            FlagOrFeatureGate::Gate(gate) => match value.to_str().map(values::boolean) {
                Some(Ok(value)) => self.append_gates(&format!("{gate}={value}")),
                _ => self.add_problem(location, format!("{value:?} is neither true nor false")),
            },
        }
    }

    fn set_flag(&mut self, flag: &'static Flag, value: OsString) {
        let default_if_empty = matches!(flag.kind, FlagType::Word | FlagType::List | FlagType::Urls);
        if flag.name == "feature-gates" {
            self.append_gates(value.to_str().unwrap_or_default());
        } else if value.is_empty() && default_if_empty {
            self.set.remove(flag.name);
        } else {
            self.set.insert(flag.name, value);
        }
    }

    /// Repeated uses of `--feature-gates` accumulate.
    fn append_gates(&mut self, more: &str) {
        let gates = self.set.entry("feature-gates").or_default();
        if !gates.is_empty() {
            gates.push(",");
        }
        gates.push(more);
    }

    /// Warns if `name` is an etcd 3.6 spelling. `location` is the name as the user wrote it.
    pub(super) fn warn_if_deprecated(&mut self, name: &str, location: &str, setting: FlagOrFeatureGate) {
        if is_deprecated(name) {
            let now = match setting {
                FlagOrFeatureGate::Flag(flag) => flag.name.to_string(),
                FlagOrFeatureGate::Gate(gate) => format!("feature-gates={gate}=true"),
            };
            self.warnings
                .push(format!("{location} is a deprecated etcd 3.6 name; use --{now}"));
        }
    }

    /// Parses the feature gates and warns about ignored flags. Returns all problems found so far.
    pub(super) fn finish(&mut self) -> Vec<String> {
        let gates = self.get("feature-gates").to_string();
        match self.gates.parse(&gates).and_then(|()| self.gates.check()) {
            Ok(warning) => self.warnings.extend(warning),
            Err(error) => self.problems.push(error.to_string()),
        }
        let mut ignored = Vec::new();
        let set: Vec<&Flag> = self.changed().collect();
        for flag in set {
            self.warnings.extend(notice(flag.name).map(String::from));
            match flag.handling {
                // Whether TLS flags have an effect depends on whether any URL uses https (see `security::warnings`).
                FlagSupportLevel::Used | FlagSupportLevel::TlsOnly => {}
                FlagSupportLevel::Ignored => ignored.push(format!("--{}", flag.name)),
            }
        }
        if !ignored.is_empty() {
            let names = ignored.join(", ");
            self.warnings
                .push(format!("ignoring flags that have no effect in ringd: {names}"));
        }
        std::mem::take(&mut self.problems)
    }

    /// The flags that differ from their defaults.
    pub(super) fn changed(&self) -> impl Iterator<Item = &'static Flag> {
        FLAGS.iter().filter(|flag| self.differs(flag))
    }

    /// Whether a flag differs from its default.
    pub(super) fn differs(&self, flag: &Flag) -> bool {
        let text = self.get(flag.name);
        self.is_set(flag.name)
            && match flag.kind {
                FlagType::Duration => input::duration(text) != input::duration(flag.default),
                _ => self.os_str(flag.name) != flag.default,
            }
    }
}

/// Checks a value against the flag's type and normalizes it.
fn normalize(flag: &Flag, value: OsString) -> Result<OsString, ValueError> {
    if flag.kind == FlagType::Path {
        return Ok(value);
    }
    let text = value.to_str().ok_or_else(|| ValueError::NotUtf8(value.clone()))?;
    let text = match flag.kind {
        FlagType::Boolean => values::boolean(text.trim())?.to_string(),
        FlagType::Integer => integer(flag, text.trim())?.to_string(),
        // Go accepts negative durations, and etcd treats them like 0: off, or the default.
        FlagType::Duration => match text.trim().strip_prefix('-') {
            _ if text.trim() == "+0" => "0s".to_string(),
            Some(magnitude) if input::duration(magnitude).is_ok() => "0s".to_string(),
            _ => input::duration(text.trim()).map(|_| text.trim().to_string())?,
        },
        FlagType::Word | FlagType::Urls | FlagType::List => text.trim().to_string(),
        FlagType::Text | FlagType::Path => text.to_string(),
    };
    Ok(text.into())
}

/// Parses a flag's integer value, mapping the spellings of "no limit" to a finite number.
fn integer(flag: &Flag, text: &str) -> Result<i64, ValueError> {
    // etcd's unsigned flags accept values above `i64::MAX`, which are clamped.
    let is_unsigned = yaml::integer(text).is_some_and(|number| u64::try_from(number).is_ok());
    let number = match values::integer(text) {
        Ok(number) => number,
        Err(_) if is_unsigned => i64::MAX,
        Err(_) if flag.name.ends_with("-bytes") => input::byte_flag(text)?,
        Err(problem) => in_unit_of(flag, text).ok_or(problem)?,
    };
    Ok(match flag.name {
        "max-concurrent-streams" if number == 0 => u32::MAX.into(),
        // A gRPC message's length prefix has only 32 bits.
        "max-request-bytes" => number.min(u32::MAX.into()),
        _ => number,
    })
}

/// Reads a count that Go does not accept, or a duration for a flag that counts seconds or milliseconds.
fn in_unit_of(flag: &Flag, text: &str) -> Option<i64> {
    let unit: u128 = match flag.name {
        "heartbeat-interval" | "election-timeout" => 1_000_000,
        "auth-token-ttl" => 1_000_000_000,
        // These count years and megabytes, so that `6M` is not six million.
        "self-signed-cert-validity" | "bootstrap-defrag-threshold-megabytes" => return None,
        _ => return input::count(text).ok()?.try_into().ok(),
    };
    let nanoseconds = input::duration(text).ok()?.as_nanos();
    i64::try_from(nanoseconds / unit)
        .ok()
        .filter(|_| nanoseconds.is_multiple_of(unit))
}
