//! Selects the `ETCDCTL_*` variables that apply to a command line.
//!
//! Normally all do. A line with `--expect-cluster` was printed for one cluster, and may be pasted into a shell that is
//! set up for another. So its flags win, and it takes neither the addresses nor the credentials of that other cluster.

use super::syntax::{ScannedArgs, without_carriage_return};
use std::collections::BTreeMap;
use std::ffi::OsString;

const PREFIX: &str = "ETCDCTL_";
const ADDRESS_FLAGS: [&str; 3] = ["endpoints", "discovery-srv", "discovery-srv-name"];
const ACCESS_FLAGS: [&str; 9] = [
    "auth-jwt-token",
    "cacert",
    "cert",
    "insecure-discovery",
    "insecure-skip-tls-verify",
    "insecure-transport",
    "key",
    "password",
    "user",
];

/// The values by the names of the variables.
pub struct Variables(pub BTreeMap<String, OsString>);

pub(super) fn variable_name(flag: &str) -> String {
    format!("{PREFIX}{}", flag.to_uppercase().replace('-', "_"))
}

impl Variables {
    pub fn for_line(scanned: &ScannedArgs) -> Variables {
        let all = std::env::vars_os().map(|(name, value)| {
            let name = name.display().to_string();
            if !scanned.is_lenient {
                return (name, value);
            }
            // An environment file can also begin with a byte order mark.
            let name = name.trim_start_matches('\u{feff}').to_string();
            (name, without_carriage_return(&value).into())
        });
        let mut variables = Variables(all.filter(|(name, _)| name.starts_with(PREFIX)).collect());
        if scanned.has("expect-cluster") {
            variables.yield_to(|flag| scanned.has(flag).then(|| scanned.values(flag).join(",")));
        }
        variables
    }

    pub fn sets(&self, flag: &str) -> bool {
        self.text(flag).is_some()
    }

    fn text(&self, flag: &str) -> Option<String> {
        let value = self.0.get(&variable_name(flag)).filter(|value| !value.is_empty());
        value.map(|value| value.display().to_string())
    }

    fn remove(&mut self, flag: &str) {
        self.0.remove(&variable_name(flag));
    }

    /// `given` returns the value of a flag on the command line.
    fn yield_to(&mut self, given: impl Fn(&str) -> Option<String>) {
        let list = |text: &str| ringd_config::input::list(text);
        let differs = |flag: &&str| {
            let value = self.text(flag);
            value.is_some_and(|value| given(flag).is_none_or(|given| list(&given) != list(&value)))
        };
        if given("endpoints").or(given("discovery-srv")).is_some() && ADDRESS_FLAGS.iter().any(differs) {
            ADDRESS_FLAGS
                .iter()
                .chain(&ACCESS_FLAGS)
                .for_each(|flag| self.remove(flag));
        }
        if let Some(user) = given("user") {
            self.keep_password_of(&user);
        }
        self.0.retain(|name, _| {
            let flag = name[PREFIX.len()..].to_lowercase().replace('_', "-");
            given(&flag).is_none()
        });
    }

    /// A printed command has only the user's name. The variables' password applies if it is that user's.
    fn keep_password_of(&mut self, user: &str) {
        self.remove("auth-jwt-token");
        let Some(login) = self.text("user").filter(|login| login != user) else {
            return;
        };
        match login.split_once(':') {
            Some((name, password)) if name == user && !self.sets("password") => {
                self.0.insert(variable_name("password"), password.into());
            }
            _ => self.remove("password"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The flags, the variables, and those of them that apply.
    const CASES: &str = "\
        endpoints=a | endpoints=b user=u:p cacert=c debug=1 | debug=1
        endpoints=a | discovery-srv=b password=p auth-jwt-token=t insecure-transport=false |
        discovery-srv=a | endpoints=b cert=c key=k |
        discovery-srv=a | discovery-srv=a discovery-srv-name=b |
        endpoints=a user=u | endpoints=b user=u:p |
        endpoints=a user=u | endpoints=a user=u:p:q | password=p:q
        endpoints=a user=u | user=u password=p auth-jwt-token=t | password=p
        endpoints=a user=u | password=p | password=p
        endpoints=a user=u | user=v password=p |
        endpoints=a cert=c key=k | cert=d key=l cacert=e | cacert=e
        endpoints=a command-timeout=1s | command-timeout=2s |
        endpoints=a key=k | cert=d key=l | cert=d
        expect-cluster=1 | endpoints=b user=u:p expect-cluster=2 | endpoints=b user=u:p";

    fn pairs(text: &str) -> impl Iterator<Item = (&str, &str)> {
        text.split_whitespace().map(|pair| pair.split_once('=').unwrap())
    }

    fn variables(text: &str) -> Variables {
        let named = pairs(text).map(|(flag, value)| (variable_name(flag), value.into()));
        Variables(named.collect())
    }

    #[test]
    fn printed_command_takes_nothing_from_the_variables_of_another_cluster() {
        for case in CASES.lines() {
            let [flags, set, expected] = Vec::from_iter(case.split('|')).try_into().unwrap();
            let mut set = variables(set);
            set.yield_to(|flag| pairs(flags).find(|pair| pair.0 == flag).map(|pair| pair.1.to_string()));
            assert_eq!(set.0, variables(expected).0, "{case}");
        }
    }
}
