//! The cluster that a command works on, as confirmations and printed commands name it.
//!
//! A printed command may be pasted into any shell, on any machine. So it has all its connection flags, also the default
//! endpoint, and `--expect-cluster`. That flag keeps the variables of another cluster out (`cli::variables`), and
//! refuses another cluster's ID. The ID is not enough, because all clusters with default peer URLs have the same one.
//! With a local endpoint, the flag therefore names the machine too.

use super::cli::GlobalFlags;
use super::failure::{Failure, Result};
use super::{shell, terminal};
use ringd_client::proto::{MemberListRequest, StatusRequest};
use ringd_client::{Client, Error};
use ringd_keys::printable;
use std::fmt;
use std::net::IpAddr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// Stands for the ID of a cluster that has not been contacted, or has not told it.
const ANY_ID: &str = "any";

#[derive(Clone)]
pub struct Target {
    /// The endpoints or the domain.
    place: String,
    /// The connection flags, without passwords and tokens.
    flags: String,
    identity: Identity,
}

/// The value of `--expect-cluster`.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Identity {
    pub id: Option<u64>,
    /// The machine on which the endpoints lead to the cluster, if they are local.
    host: Option<String>,
}

impl Target {
    /// Contacts nothing, so it knows the ID only from `--expect-cluster`.
    pub fn of(globals: &GlobalFlags) -> Target {
        let endpoints = globals.listed_endpoints();
        let is_discovered = !globals.discovery_srv.is_empty();
        let has_local_endpoint = !is_discovered && endpoints.iter().any(|endpoint| is_local(endpoint));
        let place = if is_discovered {
            globals.discovery_srv.clone()
        } else {
            endpoints.join(",")
        };
        let place_flag = if is_discovered { "discovery-srv" } else { "endpoints" };
        let expected = globals.expect_cluster.as_deref().map(Identity::parse);
        Target {
            flags: shell::flag(place_flag, place.as_bytes()) + &access_flags(globals),
            place,
            identity: Identity {
                id: expected.and_then(|identity| identity.ok()?.id),
                host: host_name().filter(|_| has_local_endpoint),
            },
        }
    }

    pub fn with_id(&self, id: Option<u64>) -> Target {
        let mut target = self.clone();
        target.identity.id = id.or(self.identity.id);
        target
    }

    /// Asks the cluster for its ID. A user who may not read that can still be allowed to change keys.
    pub async fn identify(&self, client: &Client) -> Result<Target> {
        match cluster_id(client).await {
            Ok(id) => Ok(self.with_id(Some(id))),
            Err(Error::Rejected(_)) => Ok(self.clone()),
            Err(error) => Err(error.into()),
        }
    }

    pub fn id(&self) -> Option<u64> {
        self.identity.id
    }

    /// Names the cluster, asks a question about it, and fails unless the response is yes.
    pub async fn confirm(&self, question: &str) -> Result {
        terminal::write(format!("{self}\n{question} [y/N] "))?;
        let line = tokio::task::spawn_blocking(terminal::read_line_blocking).await;
        let line = line.ok().and_then(|line| line.ok()).unwrap_or_default();
        match &line.trim_ascii().to_ascii_lowercase()[..] {
            b"y" | b"yes" => Ok(()),
            _ => Err(Failure::error(
                "not confirmed, so nothing was changed; --yes skips the question",
            )),
        }
    }

    /// A command line for this cluster alone. `arguments` must be quoted.
    pub fn command(&self, arguments: &str) -> String {
        let expectation = shell::flag("expect-cluster", self.identity.to_string().as_bytes());
        format!("ringctl {arguments}{}{expectation}", self.flags)
    }
}

impl fmt::Display for Target {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let id = self.identity.id.map(|id| format!(" {id:x}")).unwrap_or_default();
        let host = self.identity.host.as_ref().map(|host| format!(" on {host}"));
        let text = format!("Cluster{id} at {}{}", self.place, host.unwrap_or_default());
        formatter.write_str(&printable(text.as_bytes()))
    }
}

/// The flags for TLS and the login. Paths are absolute, because the command may run in another directory.
fn access_flags(globals: &GlobalFlags) -> String {
    let mut flags = String::new();
    for (name, path) in [
        ("cacert", &globals.cacert),
        ("cert", &globals.cert),
        ("key", &globals.key),
    ] {
        flags.extend(path.iter().map(|path| path_flag(name, Path::new(path))));
    }
    let user = match globals.user.split_once(':') {
        _ if !globals.auth_jwt_token.is_empty() => "",
        Some((name, _password)) if globals.password.is_empty() => name,
        _ => &globals.user,
    };
    let is_discovered = !globals.discovery_srv.is_empty();
    for (name, value, applies) in [
        ("discovery-srv-name", &*globals.discovery_srv_name, is_discovered),
        (
            "insecure-discovery",
            "false",
            is_discovered && !globals.insecure_discovery,
        ),
        ("insecure-transport", "false", !globals.insecure_transport),
        ("insecure-skip-tls-verify", "true", globals.insecure_skip_tls_verify),
        ("user", user, true),
    ] {
        if applies && !value.is_empty() {
            flags += &shell::flag(name, value.as_bytes());
        }
    }
    flags
}

pub fn path_flag(name: &str, path: &Path) -> String {
    let absolute = std::path::absolute(path).unwrap_or_else(|_| path.to_path_buf());
    shell::flag(name, absolute.as_os_str().as_bytes())
}

/// Whether an endpoint leads to another server on each machine.
fn is_local(endpoint: &str) -> bool {
    let endpoint = endpoint.to_ascii_lowercase();
    let address = endpoint.split_once("://").map_or(&*endpoint, |(_, rest)| rest);
    let address = address.split('/').next().unwrap_or_default();
    let host = match address.strip_prefix('[') {
        Some(bracketed) => bracketed.split(']').next(),
        None => address.split(':').next(),
    };
    let host = host.unwrap_or_default().trim_end_matches('.');
    let ip = host.parse().map(|ip: IpAddr| ip.to_canonical());
    endpoint.starts_with("unix:")
        || endpoint.starts_with("unixs:")
        || ["", "localhost"].contains(&host)
        || host.ends_with(".localhost")
        || ip.is_ok_and(|ip| ip.is_loopback() || ip.is_unspecified())
}

fn host_name() -> Option<String> {
    let system = rustix::system::uname();
    let name = system.nodename();
    (!name.is_empty()).then(|| name.to_string_lossy().into_owned())
}

/// Needs no quorum. Only a status is served by a learner, and only the member list to every user.
pub(super) async fn cluster_id(client: &Client) -> Result<u64, Error> {
    let header = match client.call(StatusRequest {}).await {
        Err(Error::Rejected(_)) => client.call(MemberListRequest { linearizable: false }).await?.header,
        status => status?.header,
    };
    Ok(header.unwrap_or_default().cluster_id)
}

impl Identity {
    pub(super) fn parse(text: &str) -> Result<Identity> {
        let (id, host) = match text.trim().split_once('@') {
            Some((id, host)) => (id, Some(host.to_string())),
            None => (text.trim(), None),
        };
        let number = u64::from_str_radix(id, 16).ok();
        if (number.is_none() && id != ANY_ID) || host.as_deref() == Some("") {
            return Err(Failure::bad_arguments(format!(
                "invalid --expect-cluster {text:?}: expected a cluster ID in hexadecimal or {ANY_ID}, and optionally \
                 @HOSTNAME"
            )));
        }
        Ok(Identity { id: number, host })
    }

    pub(super) fn check_host(&self) -> Result {
        let own = host_name().unwrap_or_default();
        match &self.host {
            Some(host) if !host.eq_ignore_ascii_case(&own) => Err(Failure::error(format!(
                "--expect-cluster is for the machine {host:?}, but this is {own:?}, where a local endpoint leads to \
                 another server; nothing was changed"
            ))),
            _ => Ok(()),
        }
    }
}

impl fmt::Display for Identity {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.id {
            Some(id) => write!(formatter, "{id:x}")?,
            None => formatter.write_str(ANY_ID)?,
        }
        self.host.iter().try_for_each(|host| write!(formatter, "@{host}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::{Args, FromArgMatches};

    fn target(flags: &str) -> Target {
        let command = GlobalFlags::augment_args(clap::Command::new("ringctl"));
        let matches = command.try_get_matches_from(format!("ringctl {flags}").split_whitespace());
        Target::of(&GlobalFlags::from_arg_matches(&matches.unwrap()).unwrap())
    }

    #[test]
    fn command_has_every_connection_flag_and_no_secret() {
        let default = format!(
            "--endpoints=127.0.0.1:2379 --expect-cluster=ab@{}",
            host_name().unwrap()
        );
        let directory = std::env::current_dir().unwrap();
        let relative = format!("--endpoints=a:1{}", path_flag("cacert", &directory.join("ca.crt")));
        for (flags, expected) in [
            ("", &*default),
            ("--endpoints=a:1 --endpoints=b:2", "--endpoints=a:1,b:2 --expect"),
            ("--endpoints=a:1 --cacert=ca.crt", &relative),
            ("--endpoints=a:1 --user=u:secret", "--endpoints=a:1 --user=u --expect"),
            ("--endpoints=a:1 --user=u:v --password=secret", "--user=u:v --expect"),
            ("--endpoints=a:1 --user=u --auth-jwt-token=secret", "a:1 --expect"),
            ("-d a.test --insecure-discovery=false", "=a.test --insecure-discovery="),
        ] {
            let command = target(flags).with_id(Some(0xab)).command("ls");
            assert!(command.contains(expected) && !command.contains("secret"), "{command}");
            assert_eq!(command.ends_with("--expect-cluster=ab"), !flags.is_empty(), "{command}");
        }
    }

    #[test]
    fn local_endpoints_are_recognized() {
        let local = "127.0.0.1:2379 https://127.0.1.2:1/ LOCALHOST:1 http://[::1]:1 0.0.0.0:1 :2379 unix:///run/a \
                     unixs:a [::ffff:127.0.0.1]:1 localhost";
        assert!(local.split(' ').all(is_local));
        let remote = "10.0.0.1:2379 https://etcd:2379 [fd00::1]:2379 localhost.example:1 unix.example:1";
        assert!(!remote.split(' ').any(is_local));
    }

    #[test]
    fn expectation_is_read_as_it_is_printed() {
        for text in ["cdf818194e3a8c32", "1@node-1", "any", "any@node-1"] {
            assert_eq!(Identity::parse(text).unwrap().to_string(), text);
        }
        for text in ["", "production", "1@", "@node-1", "1cdf818194e3a8c32"] {
            assert_eq!(Identity::parse(text).unwrap_err().code, 128, "{text}");
        }
    }
}
