//! `ETCDCTL_*` environment variables, which set the flags that a command inherits.

use super::help::default_value;
use super::syntax::{CommandPath, FlagType, ScannedArgs};
use super::variables::{Variables, variable_name};
use crate::failure::{Failure, Result, exit};
use crate::log;
use clap::Arg;
use ringctl_output::stderr_line;

/// Variables that set no flag. `ETCDCTL_API` selected the API version up to etcdctl 3.5.
const OTHER_VARIABLES: [&str; 3] = ["ETCDCTL_API", "ETCDCTL_WATCH_KEY", "ETCDCTL_WATCH_RANGE_END"];
/// The flags that select the cluster. ringctl passes their empty variables on, where etcdctl would use the default.
const CLUSTER_FLAGS: [&str; 3] = ["discovery-srv", "endpoints", "expect-cluster"];
const SECRET_FLAGS: [&str; 2] = ["password", "auth-jwt-token"];

/// Problems with the `ETCDCTL_*` environment variables. They are reported only by commands that connect.
#[derive(Default)]
pub struct EnvVarProblems {
    unrecognized: Vec<String>,
    /// Variables with an invalid value, and the parse errors.
    invalid: Vec<(String, String)>,
    /// An environment variable that conflicts with the same flag on the command line.
    shadowed: Option<String>,
    /// The effective settings, for `--debug`.
    settings: Vec<String>,
}

fn variable_of(flag: &Arg) -> String {
    variable_name(flag.get_long().unwrap_or_default())
}

/// Sets flags from the environment.
pub fn apply<'a>(path: &CommandPath<'a>, scanned: &mut ScannedArgs<'a>, variables: Variables) -> EnvVarProblems {
    let mut report = EnvVarProblems::default();
    for (name, value) in variables.0 {
        if OTHER_VARIABLES.contains(&name.as_str()) {
            continue;
        }
        let Some(flag) = path.inherited_flags().find(|flag| variable_of(flag) == name) else {
            report.unrecognized.push(name);
            continue;
        };
        let long = flag.get_long().unwrap_or_default();
        if !scanned.values(long).is_empty() {
            // Runbooks keep all members in the variable, and some of their commands need another endpoint.
            if path.root().get_name() != "ringctl" || long != "endpoints" {
                report.shadowed.get_or_insert(name);
            }
        } else if (!value.is_empty() || scanned.is_lenient && CLUSTER_FLAGS.contains(&long))
            && let Err(error) = scanned.set(flag, &value)
        {
            // etcdctl reads an invalid boolean, such as `ETCDCTL_INSECURE_TRANSPORT=no`, as false.
            if FlagType::of(flag) == FlagType::Bool {
                let _ = scanned.set(flag, "false".as_ref());
            }
            report.invalid.push((name, error));
        }
    }
    let mut flags: Vec<&Arg> = path.inherited_flags().collect();
    flags.sort_by_key(|flag| flag.get_long());
    report.settings = flags.into_iter().map(|flag| setting(flag, scanned)).collect();
    report
}

/// Formats a flag as `VARIABLE=value`, without secrets.
fn setting(flag: &Arg, scanned: &ScannedArgs) -> String {
    let long = flag.get_long().unwrap_or_default();
    let values = scanned.values(long);
    let value = if values.is_empty() {
        default_value(flag)
    } else {
        values.join(",")
    };
    let value = match (FlagType::of(flag), value.split_once(':')) {
        (FlagType::Strings, _) => format!("[{value}]"),
        (FlagType::Bool, _) if value.is_empty() => "false".to_string(),
        (_, Some((user, _))) if long == "user" => format!("{user}:<hidden>"),
        _ if SECRET_FLAGS.contains(&long) && !value.is_empty() => "<hidden>".to_string(),
        _ => value,
    };
    format!("{}={value}", variable_of(flag))
}

impl EnvVarProblems {
    /// Logs the problems with environment variables, and fails if a variable conflicts with a flag.
    pub(crate) fn print(&self, is_debug: bool) -> Result {
        for name in &self.unrecognized {
            log::warn("unrecognized environment variable", &[("environment-variable", name)]);
        }
        for (name, error) in &self.invalid {
            let fields = [("environment-variable", name.as_str()), ("error", error)];
            log::warn("invalid value in environment variable", &fields);
        }
        if let Some(name) = &self.shadowed {
            let message = "conflicting environment variable is shadowed by corresponding command-line flag (either \
                           unset environment variable or disable flag))";
            log::fatal(message, &[("environment-variable", name)]);
            return Err(Failure::silent(exit::ERROR));
        }
        if is_debug {
            stderr_line!("{}", self.settings.join("\n"));
            log::enable(tracing::Level::DEBUG);
        }
        Ok(())
    }
}
