//! Splits a command line into command, flags and operands by the rules of cobra and pflag, with their error texts.
//!
//! clap declares the commands and converts the flag values, but its own syntax and errors differ from those of
//! etcdctl and etcdutl. The offline commands use this parser too.

use crate::failure::{Failure, Result};
use crate::go;
use crate::program::Program;
use clap::{Arg, ArgAction, ArgMatches, Command};
use ringd_client::Bytes;
use ringd_config::input;
use std::any::TypeId;
use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::time::Duration;

/// A command with its ancestors.
pub struct CommandPath<'a> {
    ancestors: Vec<&'a Command>,
    pub command: &'a Command,
}

/// The arguments that are neither flags nor command names.
#[derive(Default)]
pub struct PositionalArgs {
    pub values: Vec<Bytes>,
    /// The number of operands before `--`, if that is present.
    pub separator: Option<usize>,
}

/// A command line split into flags and operands.
#[derive(Default)]
pub struct ScannedArgs<'a> {
    /// The flags that are set, with their validated values.
    flags: Vec<(&'a Arg, OsString)>,
    /// The earlier values of repeated flags that take only one.
    replaced: Vec<(&'a Arg, OsString)>,
    pub operands: PositionalArgs,
    pub wants_help: bool,
    /// Whether values may have spellings that Go refuses, which they may not under the name `etcdctl`.
    pub(super) is_lenient: bool,
}

/// The type of a flag's value.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum FlagType {
    Bool,
    Int,
    Uint,
    Duration,
    String,
    Strings,
}

impl FlagType {
    pub(super) fn of(flag: &Arg) -> FlagType {
        match flag.get_value_parser().type_id() {
            id if id == TypeId::of::<bool>() => FlagType::Bool,
            id if id == TypeId::of::<i64>() => FlagType::Int,
            id if id == TypeId::of::<u64>() => FlagType::Uint,
            id if id == TypeId::of::<Duration>() => FlagType::Duration,
            _ if matches!(flag.get_action(), ArgAction::Append) => FlagType::Strings,
            _ => FlagType::String,
        }
    }

    /// Rewrites a size, a count or a duration such as `8GiB`, `1e+06` or `7d` in Go's syntax.
    fn respell(self, flag: &Arg, value: &OsStr) -> Option<String> {
        let text = value.to_str()?;
        let name = flag.get_long()?;
        let respelled = match self {
            FlagType::Int | FlagType::Uint if name.ends_with("bytes") => input::byte_flag(text).ok()?.to_string(),
            // A TTL of `5M` is not five million seconds.
            FlagType::Int | FlagType::Uint if name != "ttl" => input::count(text).ok()?.to_string(),
            FlagType::Duration => go::format_duration(input::duration(text).ok()?),
            _ => return None,
        };
        Some(respelled)
    }

    /// Validates a value in Go's syntax and returns it in a form that clap accepts.
    fn normalize(self, value: &OsStr) -> Result<OsString, String> {
        let text = value.to_string_lossy();
        Ok(match self {
            FlagType::Bool => go::parse_bool(&text)?.to_string().into(),
            FlagType::Int => go::parse_int(&text, 0)?.to_string().into(),
            FlagType::Uint => go::parse_uint(&text, 0)?.to_string().into(),
            FlagType::Duration => go::format_duration(go::parse_duration(&text)?).into(),
            FlagType::String | FlagType::Strings => value.to_os_string(),
        })
    }
}

/// The subcommand with this name or unique prefix. Only the names that `may_abbreviate` accepts match a prefix.
pub fn find_subcommand<'a>(
    command: &'a Command,
    word: &OsStr,
    may_abbreviate: impl Fn(&str) -> bool,
) -> Option<&'a Command> {
    let abbreviated = (command.get_subcommands()).filter(|next| may_abbreviate(next.get_name()));
    let mut candidates = abbreviated.filter(|next| next.get_name().as_bytes().starts_with(word.as_bytes()));
    let unique = candidates.next().filter(|_| candidates.next().is_none());
    command.find_subcommand(word).or(unique)
}

impl<'a> CommandPath<'a> {
    /// The program itself, without a command.
    pub fn new(root: &'a Command) -> CommandPath<'a> {
        CommandPath {
            ancestors: Vec::new(),
            command: root,
        }
    }

    /// Finds the command that `arguments` name, and removes its names from them. `may_abbreviate` applies to the top
    /// level only.
    pub fn resolve(
        root: &'a Command,
        arguments: &mut Vec<OsString>,
        may_abbreviate: fn(&str) -> bool,
    ) -> CommandPath<'a> {
        let mut path = CommandPath::new(root);
        while let Some(position) = path.first_operand(arguments)
            && let Some(next) = find_subcommand(path.command, &arguments[position], |name| {
                // `member pr` is `member promote`.
                if path.is_root() {
                    may_abbreviate(name)
                } else {
                    (path.command.get_name(), name) != ("member", "prune")
                }
            })
        {
            arguments.remove(position);
            path.ancestors.push(std::mem::replace(&mut path.command, next));
        }
        path
    }

    pub fn is_root(&self) -> bool {
        self.ancestors.is_empty()
    }

    pub fn root(&self) -> &'a Command {
        self.ancestors.first().unwrap_or(&self.command)
    }

    /// The names from the program to the command.
    pub fn names(&self) -> Vec<&'a str> {
        let commands = self.ancestors.iter().chain([&self.command]);
        commands.map(|command| command.get_name()).collect()
    }

    /// The global flags that this command inherits from its parent commands.
    pub(super) fn inherited_flags(&self) -> impl Iterator<Item = &'a Arg> {
        let flags = self.ancestors.iter().flat_map(|command| command.get_arguments());
        flags.filter(|flag| flag.is_global_set() && !flag.is_hide_set())
    }

    fn flags(&self) -> impl Iterator<Item = &'a Arg> {
        let own = self.command.get_arguments().filter(|flag| !flag.is_hide_set());
        own.chain(self.inherited_flags())
    }

    pub fn long_flag(&self, name: &[u8]) -> Option<&'a Arg> {
        (self.flags()).find(|flag| flag.get_long().is_some_and(|long| long.as_bytes() == name))
    }

    fn short_flag(&self, name: u8) -> Option<&'a Arg> {
        self.flags().find(|flag| flag.get_short() == Some(char::from(name)))
    }

    /// The position of the first operand. A flag that this command does not know is assumed to take a value.
    pub fn first_operand(&self, arguments: &[OsString]) -> Option<usize> {
        let takes_value = |flag: Option<&Arg>| flag.is_none_or(|flag| FlagType::of(flag) != FlagType::Bool);
        let mut position = 0;
        loop {
            let skips_next = match arguments.get(position)?.as_bytes() {
                b"--" => return None,
                b"" | b"--help" | b"-h" => false,
                [b'-', b'-', name @ ..] => !name.contains(&b'=') && takes_value(self.long_flag(name)),
                [b'-', name] => takes_value(self.short_flag(*name)),
                [b'-', ..] => false,
                _ => return Some(position),
            };
            position += 1 + usize::from(skips_next);
        }
    }

    /// Separates the flags from the operands.
    pub fn scan(&self, arguments: Vec<OsString>) -> Result<ScannedArgs<'a>, String> {
        let mut scanned = ScannedArgs {
            is_lenient: self.root().get_name() == Program::Ringctl.name(),
            ..ScannedArgs::default()
        };
        let mut arguments = arguments.into_iter();
        while let Some(mut argument) = arguments.next() {
            // A flag without a value can be the last word on a line of a script.
            let is_bare_flag = argument.as_bytes().starts_with(b"-") && !argument.as_bytes().contains(&b'=');
            if scanned.is_lenient && is_bare_flag && scanned.operands.separator.is_none() {
                argument = without_carriage_return(&argument).into();
            }
            match argument.as_bytes() {
                _ if scanned.operands.separator.is_some() => scanned.operands.values.push(argument.into_vec().into()),
                b"--" => scanned.operands.separator = Some(scanned.operands.values.len()),
                [b'-', b'-', b'-' | b'=', ..] => return Err(format!("bad flag syntax: {}", argument.display())),
                [b'-', b'-', text @ ..] => self.scan_long(text, &mut arguments, &mut scanned)?,
                [b'-', letters @ ..] if !letters.is_empty() => {
                    self.scan_short(letters, &mut arguments, &mut scanned)?
                }
                _ => scanned.operands.values.push(argument.into_vec().into()),
            }
        }
        Ok(scanned)
    }

    fn scan_long(
        &self,
        text: &[u8],
        rest: &mut impl Iterator<Item = OsString>,
        scanned: &mut ScannedArgs<'a>,
    ) -> Result<(), String> {
        let mut parts = text.splitn(2, |byte| *byte == b'=').map(OsStr::from_bytes);
        let (name, inline) = (parts.next().unwrap_or_default(), parts.next());
        if name == "help" {
            let value = inline.map_or(Ok(true), |value| go::parse_bool(&value.to_string_lossy()));
            scanned.wants_help =
                value.map_err(|cause| invalid_value("-h, --help", inline.unwrap_or_default(), &cause))?;
            return Ok(());
        }
        let flag = self.long_flag(name.as_bytes());
        let flag = flag.ok_or_else(|| format!("unknown flag: --{}", name.display()))?;
        let value = match inline {
            Some(value) => Some(value.to_os_string()),
            None if FlagType::of(flag) == FlagType::Bool => Some("true".into()),
            None => rest.next(),
        };
        let value = value.ok_or_else(|| format!("flag needs an argument: --{}", name.display()))?;
        scanned.set(flag, &value)
    }

    fn scan_short(
        &self,
        mut letters: &[u8],
        rest: &mut impl Iterator<Item = OsString>,
        scanned: &mut ScannedArgs<'a>,
    ) -> Result<(), String> {
        while let [letter, tail @ ..] = letters {
            let place = format!("'{}' in -{}", char::from(*letter), String::from_utf8_lossy(letters));
            letters = tail;
            if *letter == b'h' {
                scanned.wants_help = true;
                continue;
            }
            let flag = self.short_flag(*letter);
            let flag = flag.ok_or_else(|| format!("unknown shorthand flag: {place}"))?;
            match tail {
                [b'=', value @ ..] if !value.is_empty() => return scanned.set(flag, OsStr::from_bytes(value)),
                _ if FlagType::of(flag) == FlagType::Bool => scanned.set(flag, "true".as_ref())?,
                [] => scanned.set(flag, &rest.next().ok_or(format!("flag needs an argument: {place}"))?)?,
                value => return scanned.set(flag, OsStr::from_bytes(value)),
            }
        }
        Ok(())
    }

    /// Passes the scanned flags to clap, and returns its matches, from which the caller builds the typed command.
    pub fn matches(&self, scanned: &ScannedArgs) -> Result<ArgMatches, clap::Error> {
        self.root().clone().try_get_matches_from(self.clap_line(scanned))
    }

    /// The names and the scanned flags, in a form that clap cannot misread.
    pub fn clap_line(&self, scanned: &ScannedArgs) -> Vec<OsString> {
        let mut line: Vec<OsString> = self.names().into_iter().map(OsString::from).collect();
        for (flag, value) in &scanned.flags {
            let mut argument = OsString::from(format!("--{}", flag.get_long().unwrap_or_default()));
            if flag.get_action().takes_values() {
                argument.extend(["=".as_ref(), value.as_os_str()]);
            } else if value == "false" {
                continue;
            }
            line.push(argument);
        }
        line
    }
}

impl<'a> ScannedArgs<'a> {
    /// Sets a flag. The last value wins, except that lists accumulate.
    pub fn set(&mut self, flag: &'a Arg, value: &OsStr) -> Result<(), String> {
        // `--exact-key` is how a printed command names a key, whatever bytes that has.
        let is_text = self.is_lenient && flag.get_long() != Some("exact-key");
        let value = if is_text { without_carriage_return(value) } else { value };
        let flag_type = FlagType::of(flag);
        let normalized = flag_type.normalize(value).or_else(|cause| {
            let respelled = flag_type.respell(flag, value).filter(|_| self.is_lenient);
            respelled
                .and_then(|text| flag_type.normalize(OsStr::new(&text)).ok())
                .ok_or(cause)
        });
        let normalized = normalized.map_err(|cause| {
            let short = flag.get_short().map(|short| format!("-{short}, ")).unwrap_or_default();
            invalid_value(
                &format!("{short}--{}", flag.get_long().unwrap_or_default()),
                value,
                &cause,
            )
        })?;
        if flag_type != FlagType::Strings {
            let earlier = self
                .flags
                .extract_if(.., |(earlier, _)| earlier.get_id() == flag.get_id());
            self.replaced
                .extend(earlier.filter(|(_, earlier)| *earlier != normalized));
        }
        self.flags.push((flag, normalized));
        Ok(())
    }

    /// The values of the flag with this long name.
    pub fn values(&self, long: &str) -> Vec<String> {
        let flags = self.flags.iter().filter(|(flag, _)| flag.get_long() == Some(long));
        flags.map(|(_, value)| value.display().to_string()).collect()
    }

    /// Whether the flag with this long name is set. A boolean flag that is false by default must be true.
    pub fn has(&self, long: &str) -> bool {
        let is_off = |flag: &Arg, value: &OsString| !flag.get_action().takes_values() && value == "false";
        (self.flags.iter()).any(|(flag, value)| flag.get_long() == Some(long) && !is_off(flag, value))
    }

    /// The long names of the flags that were repeated with another value.
    pub fn overridden(&self) -> BTreeSet<&'a str> {
        self.replaced.iter().filter_map(|(flag, _)| flag.get_long()).collect()
    }

    /// Unsets a flag, and returns all values that it was given.
    pub fn remove(&mut self, long: &str) -> Vec<OsString> {
        let is_named = |(flag, _): &mut (&Arg, OsString)| flag.get_long() == Some(long);
        let given = (self.replaced.extract_if(.., is_named)).chain(self.flags.extract_if(.., is_named));
        given.map(|(_, value)| value).collect()
    }
}

/// A shell leaves a carriage return at the end of each line that it reads from a file with CRLF.
pub(crate) fn without_carriage_return(word: &OsStr) -> &OsStr {
    OsStr::from_bytes(word.as_bytes().strip_suffix(b"\r").unwrap_or(word.as_bytes()))
}

fn invalid_value(flag: &str, value: &OsStr, cause: &str) -> String {
    format!(
        "invalid argument {} for \"{flag}\" flag: {cause}",
        go::quote(value.as_bytes())
    )
}

impl PositionalArgs {
    /// Applies [`without_carriage_return`] to each operand.
    pub fn drop_carriage_returns(&mut self) {
        for value in &mut self.values {
            value.truncate(without_carriage_return(OsStr::from_bytes(value)).len());
        }
    }

    /// The operands as text, for commands that take no keys.
    pub fn texts(&self) -> Result<Vec<String>> {
        self.values.iter().map(|value| PositionalArgs::text(value)).collect()
    }

    /// Exactly `N` text operands. Fails with `message` if their number differs.
    pub fn exactly<const N: usize>(&self, message: &str) -> Result<[String; N]> {
        self.texts()?.try_into().map_err(|_| Failure::bad_arguments(message))
    }

    pub fn text(value: &[u8]) -> Result<String> {
        let invalid = |_| Failure::bad_arguments(format!("argument {} is not valid UTF-8", go::quote(value)));
        String::from_utf8(value.to_vec()).map_err(invalid)
    }
}
