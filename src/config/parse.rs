//! Parses the command line and the environment into one raw value per flag.
//!
//! Precedence is as in etcd: a config file overrides everything; otherwise flag, then `ETCD_*` variable, then default.
//! The syntax is Go's: one or two dashes, `-x v` or `-x=v`, a boolean's value only after `=`, and the last of a
//! repeated flag wins. Arguments and variables are bytes; only non-path values that ringd reads must be UTF-8.

use super::flags::FlagType;
use super::names::{FlagOrFeatureGate, IGNORED, is_deprecated, nearest, resolve};
use super::raw::RawConfig;
use super::{ConfigError, checks, misspellings, values};
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::Path;

/// The action that the command line requests.
#[derive(Debug)]
pub enum CommandLineAction {
    /// Start a member with this configuration.
    Start(RawConfig),
    /// Validate this configuration and exit.
    Check(RawConfig),
    /// Print the help and exit.
    Help,
    /// Print the version and exit.
    Version,
}

/// An `ETCD_*` environment variable.
struct EnvironmentVariable {
    name: String,
    /// The corresponding flag name, which may be unknown.
    flag: String,
    value: OsString,
}

/// Parses the arguments (without the program name), the `ETCD_*` variables and the config file, if one is named.
pub fn read(
    arguments: impl IntoIterator<Item = impl Into<OsString>>,
    environment: impl IntoIterator<Item = (OsString, OsString)>,
) -> Result<CommandLineAction, ConfigError> {
    let mut raw = RawConfig::default();
    let mut action: fn(RawConfig) -> CommandLineAction = CommandLineAction::Start;
    let mut arguments = without_line_ends(&mut raw, arguments)?.into_iter();
    while let Some(argument) = arguments.next() {
        if argument == "--" {
            match arguments.next() {
                Some(argument) => return Err(stray(&argument)),
                None => break,
            }
        }
        let (name, inline) = split(&argument).ok_or_else(|| stray(&argument))?;
        match name.as_str() {
            "h" | "help" => return Ok(CommandLineAction::Help),
            "version" => {
                if is_switched_on(&name, inline)? {
                    return Ok(CommandLineAction::Version);
                }
            }
            "check-config" => {
                if is_switched_on(&name, inline)? {
                    action = CommandLineAction::Check;
                }
            }
            "enable-v2" => require_off(&mut raw, &name, !is_switched_on(&name, inline)?)?,
            "proxy" => {
                let mode = inline.or_else(|| arguments.next());
                require_off(&mut raw, &name, mode.is_some_and(|mode| mode == "off"))?;
            }
            _ => apply_flag(&mut raw, &name, inline, || arguments.next())?,
        }
    }
    let (environment, misspelt) = read_environment(&mut raw, environment);
    let file = environment.iter().find(|variable| variable.flag == "config-file");
    let file = match raw.path("config-file") {
        path if path.as_os_str().is_empty() => file.map(|variable| variable.value.clone()),
        path => Some(path.into()),
    };
    if let Some(file) = file {
        // Invalid flags are errors even though the config file overrides them.
        checks::finish(&mut raw)?;
        let mut from_file = super::file::read(Path::new(&file))?;
        from_file.warnings.extend(overridden(&raw, &environment, &from_file));
        variables(&mut raw, environment);
        let mut problems = dropped_protection(&raw, &from_file);
        problems.extend(misspelt.iter().filter_map(|variable| variable.problem(&from_file)));
        ConfigError::check_all(&problems)?;
        return Ok(action(from_file));
    }
    variables(&mut raw, environment);
    let problems = misspelt.iter().filter_map(|variable| variable.problem(&raw));
    ConfigError::check_all(&Vec::from_iter(problems))?;
    checks::finish(&mut raw)?;
    Ok(action(raw))
}

/// The arguments as they would be if their script had been saved with LF.
fn without_line_ends(
    raw: &mut RawConfig,
    arguments: impl IntoIterator<Item = impl Into<OsString>>,
) -> Result<Vec<OsString>, ConfigError> {
    let arguments: Vec<OsString> = arguments.into_iter().map(Into::into).collect();
    // A backslash before CRLF continues no line, so the shell has dropped the remaining flags.
    if arguments.last().is_some_and(|last| last == "\r") {
        let problem = "the last argument is a carriage return, so flags may be missing; convert the script from CRLF";
        return Err(ConfigError::new(problem.to_string()));
    }
    Ok(Vec::from_iter(
        arguments.into_iter().map(|each| raw.without_line_end(each)),
    ))
}

/// The variables of etcd that have a value, and the unknown ones that must not be ignored.
fn read_environment(
    raw: &mut RawConfig,
    environment: impl IntoIterator<Item = (OsString, OsString)>,
) -> (Vec<EnvironmentVariable>, Vec<MisspeltVariable>) {
    let mut variables = Vec::new();
    let mut misspelt = Vec::new();
    let mut ignores_root_password = false;
    for (name, value) in environment {
        // Bitnami's scripts define the first and enable authentication themselves. The second asks for an open port.
        ignores_root_password |= name == "ETCD_DAEMON_USER" || (name == "ALLOW_NONE_AUTHENTICATION" && value == "yes");
        let is_of_etcd = name.as_bytes().starts_with(b"ETCD_");
        let value = if is_of_etcd { raw.without_line_end(value) } else { value };
        misspelt.extend(MisspeltVariable::of(&name, &value));
        variables.extend(EnvironmentVariable::of((name, value)));
    }
    misspelt.retain(|variable| !(ignores_root_password && variable.name == "ETCD_ROOT_PASSWORD"));
    (variables, misspelt)
}

/// An unknown variable that stands for a flag which protects the member or selects its data.
struct MisspeltVariable {
    name: String,
    intended: &'static str,
}

impl MisspeltVariable {
    fn of(name: &OsStr, value: &OsStr) -> Option<MisspeltVariable> {
        let name = name.to_str()?;
        let spelling = name.to_ascii_lowercase().replace('_', "-");
        // The first name of a file may have kept its byte order mark.
        let (program, flag) = spelling.trim_start_matches('\u{feff}').split_once('-')?;
        let is_known = name.starts_with("ETCD_") && resolve(flag).is_some();
        let is_off = value.is_empty() || value.to_str().is_some_and(|text| values::boolean(text) == Ok(false));
        if is_known || is_off || !["etcd", "ringd"].contains(&program) {
            return None;
        }
        let intended = misspellings::intended_flag(flag)?;
        let name = name.escape_debug().to_string();
        Some(MisspeltVariable { name, intended })
    }

    /// If the flag is set anyway, the variable is probably a script's own.
    fn problem(&self, raw: &RawConfig) -> Option<String> {
        let MisspeltVariable { name, intended } = self;
        let variable = intended.to_ascii_uppercase().replace('-', "_");
        (!raw.is_set(intended))
            .then(|| format!("{name} is not a setting, and is unsafe to ignore; set ETCD_{variable}, or unset it"))
    }
}

/// The protective flags and variables that a config file would turn off, by not having them.
fn dropped_protection(others: &RawConfig, file: &RawConfig) -> Vec<String> {
    let dropped = others.changed().filter(|flag| misspellings::is_protective(flag));
    let dropped = dropped.filter(|flag| !file.differs(flag)).map(|flag| {
        format!(
            "--{}: a config file overrides all flags and variables, and would turn this one off; move it into the file",
            flag.name
        )
    });
    dropped.collect()
}

/// The value of a boolean flag that has no variable and no key in the config file.
fn is_switched_on(name: &str, inline: Option<OsString>) -> Result<bool, ConfigError> {
    let value = inline.map_or(Ok(true), |value| values::boolean(&value.to_string_lossy()));
    value.map_err(|problem| ConfigError::new(format!("--{name}: {problem}")))
}

/// Accepts a flag of etcd 3.5 if it turns off a part of the v2 API.
fn require_off(raw: &mut RawConfig, name: &str, is_off: bool) -> Result<(), ConfigError> {
    if !is_off {
        return Err(ConfigError::new(format!(
            "--{name}: like etcd 3.6 and later, ringd has no v2 API; move its clients to v3, and remove the flag"
        )));
    }
    raw.warnings
        .push(format!("--{name} is no longer supported; ignoring it"));
    Ok(())
}

/// Splits an argument into the flag name and the value after `=`, if any.
fn split(argument: &OsStr) -> Option<(String, Option<OsString>)> {
    let bytes = argument.as_bytes().strip_prefix(b"-")?;
    let bytes = bytes.strip_prefix(b"-").unwrap_or(bytes);
    let end = bytes.iter().position(|byte| *byte == b'=');
    let (name, value) = bytes.split_at(end.unwrap_or(bytes.len()));
    let name = std::str::from_utf8(name).ok().filter(|name| !name.is_empty())?;
    let value = end.map(|_| OsString::from_vec(value[1..].to_vec()));
    Some((name.to_string(), value))
}

fn stray(argument: &OsStr) -> ConfigError {
    if argument == "grpc-proxy" {
        let remedy = "run etcd's own in front of ringd, or use `ringd gateway start` to forward connections";
        return ConfigError::new(format!("grpc-proxy is not a part of ringd; {remedy}"));
    }
    ConfigError::new(format!("{argument:?} is not a valid flag"))
}

impl EnvironmentVariable {
    /// Returns `None` for non-`ETCD_*` variables. As in etcd, an empty one keeps the default; environment files often
    /// contain such lines.
    fn of((name, value): (OsString, OsString)) -> Option<EnvironmentVariable> {
        const NOT_FLAGS: &[&str] = &["ETCD_UNSUPPORTED_ARCH", "ETCD_VERIFY"];
        let name = name.into_string().ok()?;
        let flag = name.strip_prefix("ETCD_")?.to_ascii_lowercase().replace('_', "-");
        let is_relevant = !value.is_empty() && !NOT_FLAGS.contains(&name.as_str());
        is_relevant.then_some(EnvironmentVariable { name, flag, value })
    }
}

/// A warning that lists the flags and variables whose values the config file overrides.
fn overridden(arguments: &RawConfig, environment: &[EnvironmentVariable], file: &RawConfig) -> Option<String> {
    let differs = |name: &str, value: &OsStr| name != "config-file" && file.os_str(name) != value;
    let flags = arguments.names().filter(|name| differs(name, arguments.os_str(name)));
    let mut overridden: Vec<String> = flags.map(|name| format!("--{name}")).collect();
    for variable in environment {
        let is_overridden = match resolve(&variable.flag) {
            Some(FlagOrFeatureGate::Flag(flag)) => differs(flag.name, &variable.value),
            Some(FlagOrFeatureGate::Gate(_)) => true,
            None => false,
        };
        if is_overridden {
            overridden.push(variable.name.clone());
        }
    }
    (!overridden.is_empty()).then(|| {
        format!(
            "a config file is in use; ignoring these flags and environment variables: {}",
            overridden.join(", ")
        )
    })
}

/// Applies one flag. Its value is `inline` if given after `=`, and otherwise the next argument.
fn apply_flag(
    raw: &mut RawConfig,
    name: &str,
    inline: Option<OsString>,
    next: impl FnOnce() -> Option<OsString>,
) -> Result<(), ConfigError> {
    if IGNORED.contains(&name) {
        if inline.is_none() {
            next();
        }
        raw.warnings
            .push(format!("--{name} is no longer supported; ignoring it"));
        return Ok(());
    }
    let Some(setting) = resolve(name) else {
        return Err(unknown(name));
    };
    let is_boolean = match setting {
        FlagOrFeatureGate::Flag(flag) => flag.kind == FlagType::Boolean,
        FlagOrFeatureGate::Gate(_) => true,
    };
    let value = match inline {
        Some(value) => Some(value),
        None if is_boolean => Some("true".into()),
        None => next(),
    };
    let value = value.ok_or_else(|| ConfigError::new(format!("flag needs an argument: --{name}")))?;
    raw.warn_if_deprecated(name, &format!("--{name}"), setting);
    raw.set(setting, value, &format!("--{name}"));
    Ok(())
}

/// Applies the environment variables whose flags were not given.
fn variables(raw: &mut RawConfig, mut variables: Vec<EnvironmentVariable>) {
    let from_arguments: Vec<&str> = raw.names().collect();
    // Sort variables with current names last, so that they override deprecated ones.
    variables.sort_by_key(|variable| !is_deprecated(&variable.flag));
    let mut unknown = Vec::new();
    for EnvironmentVariable { name, flag, value } in variables {
        match resolve(&flag) {
            None => unknown.push(name),
            Some(FlagOrFeatureGate::Flag(flag)) if from_arguments.contains(&flag.name) => raw.warnings.push(format!(
                "the environment variable {name} is shadowed by --{}",
                flag.name
            )),
            Some(setting) => {
                raw.warn_if_deprecated(&flag, &name, setting);
                raw.set(setting, value, &name);
            }
        }
    }
    if !unknown.is_empty() {
        let names = unknown.join(", ");
        raw.warnings
            .push(format!("unrecognized environment variables: {names}"));
    }
}

/// The error for an unknown flag, with a suggestion.
fn unknown(name: &str) -> ConfigError {
    let hint = nearest(name)
        .map(|flag| format!("; did you mean --{flag}?"))
        .unwrap_or_default();
    ConfigError::new(format!("flag provided but not defined: --{name}{hint}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn start(arguments: &[&str], environment: &[(&str, &str)]) -> Result<RawConfig, String> {
        let environment = environment.iter().map(|(name, value)| (name.into(), value.into()));
        match read(arguments, environment) {
            Ok(CommandLineAction::Start(raw)) => Ok(raw),
            Ok(other) => panic!("{other:?}"),
            Err(error) => Err(error.to_string()),
        }
    }

    #[test]
    fn flag_syntax_matches_go() {
        let raw = start(
            &["-name", "a", "--name=b", "--pre-vote", "--unsafe-no-fsync=false"],
            &[],
        )
        .unwrap();
        assert_eq!(raw.get("name"), "b");
        assert_eq!(raw.get("pre-vote"), "true");
        assert_eq!(raw.get("unsafe-no-fsync"), "false");
        assert!(
            start(&["stray"], &[])
                .unwrap_err()
                .contains("\"stray\" is not a valid flag")
        );
        assert!(start(&["--pre-vote", "--"], &[]).is_ok());
        assert!(start(&["--name"], &[]).unwrap_err().contains("needs an argument"));
        assert!(start(&["--max-wals=x"], &[]).unwrap_err().contains("--max-wals"));
        let error = start(&["--data-dri=x"], &[]).unwrap_err();
        assert!(error.contains("did you mean --data-dir?"), "{error}");
    }

    #[test]
    fn values_that_gos_flags_accept_are_accepted() {
        for (flag, value, expected) in [
            ("snapshot-count", "18446744073709551615", "9223372036854775807"),
            ("max-concurrent-streams", "0", "4294967295"),
            ("corrupt-check-time", "-1s", "0s"),
            ("backend-batch-interval", "+0", "0s"),
            ("distributed-tracing-address", "", "localhost:4317"),
        ] {
            let raw = start(&["--version=false", &format!("--{flag}"), value], &[]).unwrap();
            assert_eq!(raw.get(flag), expected, "{flag}");
        }
        for invalid in [
            "--max-wals=18446744073709551616",
            "--corrupt-check-time=-x",
            "--version=2",
        ] {
            assert!(start(&[invalid], &[]).is_err(), "{invalid}");
        }
        assert!(matches!(read(["-version=1"], []), Ok(CommandLineAction::Version)));
    }

    #[test]
    fn a_flag_shadows_its_variable() {
        let raw = start(
            &["--name=a"],
            &[("ETCD_NAME", "b"), ("ETCD_DATA_DIR", "d"), ("ETCD_WHAT", "x")],
        )
        .unwrap();
        assert_eq!(raw.get("name"), "a");
        assert_eq!(raw.get("data-dir"), "d");
        assert_eq!(raw.warnings.len(), 2, "{:?}", raw.warnings);
    }

    #[test]
    fn empty_variables_leave_the_defaults() {
        let with = start(
            &[],
            &[
                ("ETCD_LOG_LEVEL", ""),
                ("ETCD_PRE_VOTE", ""),
                ("ETCD_WHAT", ""),
                ("ETCD_NAME", ""),
            ],
        )
        .unwrap();
        let without = start(&[], &[]).unwrap();
        assert_eq!(with.warnings, without.warnings);
        for name in ["log-level", "pre-vote", "name"] {
            assert_eq!(with.get(name), without.get(name));
        }
    }

    #[test]
    fn malformed_and_invalid_values_are_reported_together() {
        let flags = [
            "--quota-backend-bytes=x",
            "--log-level=nope",
            "--auto-compaction-retention=soon",
            "--initial-cluster-state=hm",
            "--tls-min-version=TLS9",
            "--grpc-keepalive-interval=-1s",
        ];
        let error = start(&flags, &[]).unwrap_err();
        let lines: Vec<&str> = error.lines().map(str::trim).collect();
        assert_eq!((lines[0], lines.len()), ("5 invalid settings:", 6), "{error}");
        for flag in &flags[..5] {
            let name = flag.split('=').next().unwrap();
            assert!(lines.iter().any(|line| line.starts_with(name)), "{name}: {error}");
        }
    }

    #[test]
    fn only_ignored_flags_warn_during_parsing() {
        let flags = ["--client-cert-auth", "--cert-file=x", "--discovery-fallback=proxy"];
        let raw = start(&flags, &[]).unwrap();
        let expected = ["ignoring flags that have no effect in ringd: --discovery-fallback"];
        assert_eq!(raw.warnings, expected);
    }

    #[test]
    fn only_non_path_values_must_be_utf_8() {
        let bytes = |bytes: &[u8]| OsString::from_vec(bytes.to_vec());
        let start = |arguments: Vec<OsString>, name: &[u8]| match read(arguments, [(bytes(name), bytes(b"M\xfcller"))])
        {
            Ok(CommandLineAction::Start(raw)) => Ok(raw),
            Ok(other) => panic!("{other:?}"),
            Err(error) => Err(error.to_string()),
        };
        assert!(start(vec![], b"NACHNAME").is_ok());
        assert!(start(vec![], b"ETCD_\xfc").is_ok());
        assert_eq!(start(vec![], b"ETCD_WHAT").unwrap().warnings.len(), 1);
        assert_eq!(
            start(vec![], b"ETCD_NAME").unwrap_err(),
            "ETCD_NAME: \"M\\xFCller\" is not UTF-8"
        );
        let directory = start(vec![bytes(b"--wal-dir=/\xfc")], b"ETCD_DATA_DIR").unwrap();
        assert_eq!(directory.path("data-dir").as_os_str(), bytes(b"M\xfcller"));
        assert_eq!(directory.path("wal-dir").as_os_str(), bytes(b"/\xfc"));
        assert!(
            start(vec![bytes(b"\xfc")], b"X")
                .unwrap_err()
                .contains("is not a valid flag")
        );
    }

    #[test]
    fn config_file_warns_about_overridden_flags() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("etcd.yml");
        std::fs::write(&path, "name: a\nmax-wals: 7\n").unwrap();
        let path = path.to_str().unwrap();
        let flags = ["--config-file", path, "--data-dir=/x", "--max-wals=7"];
        let raw = start(&flags, &[("ETCD_NAME", "b"), ("ETCD_WHAT", "x")]).unwrap();
        assert_eq!((raw.get("name"), raw.get("data-dir")), ("a", ""));
        let expected = "a config file is in use; ignoring these flags and environment variables: --data-dir, ETCD_NAME";
        assert_eq!(raw.warnings, [expected]);
        let raw = start(&[], &[("ETCD_CONFIG_FILE", path)]).unwrap();
        assert_eq!((raw.get("name"), raw.warnings.len()), ("a", 0));
    }

    #[test]
    fn ignored_flags_share_one_warning() {
        let raw = start(&["--snapshot-count=5", "--memory-mlock", "--max-snapshots=5"], &[]).unwrap();
        assert_eq!(
            raw.warnings,
            ["ignoring flags that have no effect in ringd: --snapshot-count, --memory-mlock"]
        );
    }

    #[test]
    fn experimental_spellings_and_gates() {
        let raw = start(
            &[
                "--experimental-watch-progress-notify-interval=5s",
                "--experimental-initial-corrupt-check=true",
            ],
            &[],
        )
        .unwrap();
        assert_eq!(raw.get("watch-progress-notify-interval"), "5s");
        assert_eq!(raw.warnings.len(), 2, "{:?}", raw.warnings);
        assert!(
            raw.warnings[0].contains("use --watch-progress-notify-interval"),
            "{:?}",
            raw.warnings
        );
        assert!(raw.gates.is_enabled("InitialCorruptCheck"));
        assert!(
            start(&["--feature-gates=Nope=true"], &[])
                .unwrap_err()
                .contains("unrecognized feature gate: Nope")
        );
        assert!(start(&["--experimental-nothing"], &[]).is_err());
        let variables = [("ETCD_MAX_LEARNERS", "3"), ("ETCD_EXPERIMENTAL_MAX_LEARNERS", "2")];
        assert_eq!(start(&[], &variables).unwrap().get("max-learners"), "3");
        let twice = [
            "--feature-gates=LeaseCheckpoint=true",
            "--feature-gates=PriorityRequest=true",
        ];
        let raw = start(&twice, &[]).unwrap();
        assert!(raw.gates.is_enabled("LeaseCheckpoint") && raw.gates.is_enabled("PriorityRequest"));
    }
}
