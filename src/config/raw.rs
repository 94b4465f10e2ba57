//! One text per flag, whoever set it, and what must be said about them all.
//!
//! What is wrong is collected, so that a person hears of all of it at once.

use super::feature_gates::FeatureGates;
use super::flags::{self, FLAGS, Flag, Handling, Kind};
use super::names::{Meaning, is_old};
use super::{values, yaml};
use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::path::Path;

/// Every flag's text, and the warnings that reading them gave rise to.
#[derive(Debug, Default)]
pub struct RawConfig {
    /// Flags that were set, by name. All but paths are UTF-8.
    set: BTreeMap<&'static str, OsString>,
    /// Whether they come from a config file, where etcd asks for less.
    pub(super) is_of_file: bool,
    /// Feature gates.
    pub gates: FeatureGates,
    /// Lines to log once logging works.
    pub warnings: Vec<String>,
    /// What is wrong.
    problems: Vec<String>,
}

impl RawConfig {
    /// A flag's text: as set, else its default.
    pub fn get(&self, name: &str) -> &str {
        self.os_str(name).to_str().unwrap_or_default()
    }

    /// A flag's text as the name of a file.
    pub fn path(&self, name: &str) -> &Path {
        Path::new(self.os_str(name))
    }

    /// A flag's text as it came.
    pub(super) fn os_str(&self, name: &str) -> &OsStr {
        let flag = flags::find(name).expect("a flag of the table");
        self.set.get(name).map_or(OsStr::new(flag.default), OsString::as_os_str)
    }

    /// Whether a flag was set at all.
    pub fn is_set(&self, name: &str) -> bool {
        self.set.contains_key(name)
    }

    /// The flags that were set.
    pub(super) fn names(&self) -> impl Iterator<Item = &'static str> {
        self.set.keys().copied()
    }

    /// Notes what is wrong at `place`: a flag, a variable or a line.
    pub(super) fn wrong(&mut self, place: &str, problem: &str) {
        self.problems.push(format!("{place}: {problem}"));
    }

    /// Sets what a name stands for. `place` is where it was said.
    pub(super) fn set(&mut self, meaning: Meaning, value: OsString, place: &str) {
        let set = match meaning {
            Meaning::Flag(flag) => checked(flag, value).map(|value| self.set_flag(flag, value)),
            Meaning::Gate(gate) => match value.to_str().map(values::boolean) {
                Some(Ok(value)) => {
                    self.open_gates(&format!("{gate}={value}"));
                    Ok(())
                }
                _ => Err(format!("{value:?} is neither true nor false")),
            },
        };
        if let Err(problem) = set {
            self.wrong(place, &problem);
        }
    }

    fn set_flag(&mut self, flag: &'static Flag, value: OsString) {
        let default_if_empty = matches!(flag.kind, Kind::Word | Kind::List | Kind::Urls);
        if flag.name == "feature-gates" {
            self.open_gates(value.to_str().unwrap_or_default());
        } else if value.is_empty() && default_if_empty {
            self.set.remove(flag.name);
        } else {
            self.set.insert(flag.name, value);
        }
    }

    /// Every use of `--feature-gates` counts.
    fn open_gates(&mut self, more: &str) {
        let gates = self.set.entry("feature-gates").or_default();
        if !gates.is_empty() {
            gates.push(",");
        }
        gates.push(more);
    }

    /// Says how a name of etcd 3.6 is written now. `place` is how it was written.
    pub(super) fn warn_of_old(&mut self, name: &str, place: &str, meaning: Meaning) {
        if is_old(name) {
            let now = match meaning {
                Meaning::Flag(flag) => flag.name.to_string(),
                Meaning::Gate(gate) => format!("feature-gates={gate}=true"),
            };
            self.warnings
                .push(format!("{place} is etcd 3.6's spelling; write --{now}"));
        }
    }

    /// Reads the feature gates, and notes what has no effect. Returns all that is wrong so far.
    pub(super) fn finish(&mut self) -> Vec<String> {
        let gates = self.get("feature-gates").to_string();
        match self.gates.parse(&gates).and_then(|()| self.gates.check()) {
            Ok(warning) => self.warnings.extend(warning),
            Err(error) => self.problems.push(error.to_string()),
        }
        let mut without_effect = Vec::new();
        let set: Vec<&Flag> = self.changed().collect();
        for flag in set {
            match flag.handling {
                // Whether the latter have one depends on the URLs (`security::warnings`).
                Handling::Used | Handling::OfTls => {}
                Handling::Tuning => without_effect.push(format!("--{}", flag.name)),
            }
        }
        if !without_effect.is_empty() {
            let names = without_effect.join(", ");
            self.warnings.push(format!("without effect in ringd: {names}"));
        }
        std::mem::take(&mut self.problems)
    }

    /// The flags that say something else than their defaults.
    pub(super) fn changed(&self) -> impl Iterator<Item = &'static Flag> {
        FLAGS.iter().filter(|flag| self.differs(flag))
    }

    /// Whether a flag says something else than its default.
    fn differs(&self, flag: &Flag) -> bool {
        let text = self.get(flag.name);
        self.is_set(flag.name)
            && match flag.kind {
                Kind::Duration => values::duration(text) != values::duration(flag.default),
                _ => self.os_str(flag.name) != flag.default,
            }
    }
}

/// A flag's text in the form that is read later, if it is what the flag takes.
fn checked(flag: &Flag, value: OsString) -> Result<OsString, String> {
    if flag.kind == Kind::Path {
        return Ok(value);
    }
    let text = value.to_str().ok_or_else(|| format!("{value:?} is not UTF-8"))?;
    let text = match flag.kind {
        Kind::Boolean => values::boolean(text.trim())?.to_string(),
        Kind::Integer => integer(flag, text.trim())?.to_string(),
        // Go takes negative durations, and etcd treats them like 0: off, or the default.
        Kind::Duration => match text.trim().strip_prefix('-') {
            _ if text.trim() == "+0" => "0s".to_string(),
            Some(magnitude) if values::duration(magnitude).is_ok() => "0s".to_string(),
            _ => values::duration(text.trim()).map(|_| text.trim().to_string())?,
        },
        Kind::Word | Kind::Urls | Kind::List => text.trim().to_string(),
        Kind::Text | Kind::Path => text.to_string(),
    };
    Ok(text.into())
}

/// A flag's number, with the ways to write "no limit" mapped to one that can be computed with.
fn integer(flag: &Flag, text: &str) -> Result<i64, String> {
    // Go's unsigned flags go beyond `i64`.
    let is_unsigned = yaml::integer(text).is_some_and(|number| u64::try_from(number).is_ok());
    let number = values::integer(text).or_else(|problem| is_unsigned.then_some(i64::MAX).ok_or(problem))?;
    Ok(match flag.name {
        "max-concurrent-streams" if number == 0 => u32::MAX.into(),
        // The length of a gRPC message has 32 bits.
        "max-request-bytes" => number.min(u32::MAX.into()),
        _ => number,
    })
}
