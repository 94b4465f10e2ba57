//! The flags and texts that the commands for standby clusters share.

use ringctl_online::connect::{Connector, Credentials, DestinationTlsFlags};
use ringctl_online::failure::{Failure, Result};
use ringctl_online::invocation::Invocation;
use ringd_backup::standby::Clusters;
use ringd_client::{Bytes, Client};
use ringd_config::input::{PrefixPattern, prefix_list};
use ringd_keys::printable;
use ringd_state_machine::limits::standby::STANDBY_NUMBER_MAX;
use ringd_state_machine::state::standby::normalize_prefixes;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;

#[derive(clap::Args)]
pub(crate) struct DestinationFlags {
    /// Endpoints of the destination cluster, separated by commas; --endpoints names the source
    #[arg(long)]
    pub to: Option<String>,
    #[command(flatten)]
    dest_tls: DestinationTlsFlags,
    /// Like --user, for the destination cluster; by default the source's user, which a standby cluster has too
    #[arg(long, default_value = "")]
    dest_user: String,
    /// Like --password, for the destination cluster
    #[arg(long, default_value = "")]
    dest_password: String,
    /// Directory with space for a temporary copy of the source's database; by default TMPDIR or /var/tmp
    #[arg(long)]
    spool_dir: Option<PathBuf>,
}

impl DestinationFlags {
    /// Creates the clients of a service, which connect when they are first used. Also returns the
    /// destination's connector.
    pub(super) fn lazy_clusters(&self, invocation: &Invocation) -> Result<(Clusters, Connector)> {
        let [source, destination] = self.connectors(invocation)?;
        let clusters = self.clusters_of(source.connect_lazily()?, destination.connect_lazily()?);
        Ok((clusters, destination))
    }

    /// Like [`Self::lazy_clusters`], but fails if TLS keeps the command from a cluster.
    pub(super) async fn clusters(&self, invocation: &Invocation) -> Result<Clusters> {
        let [source, destination] = self.connectors(invocation)?;
        let clusters = self.clusters_of(source.lazy_client()?, destination.lazy_client()?);
        for connector in [source, destination] {
            connector.check_tls().await?;
            connector.warn_unless_ready();
        }
        Ok(clusters)
    }

    fn connectors(&self, invocation: &Invocation) -> Result<[Connector; 2]> {
        let endpoints = ringd_config::input::list(self.to.as_deref().unwrap_or_default());
        if endpoints.is_empty() {
            return Err(Failure::bad_arguments(
                "--to must name the endpoints of the destination cluster",
            ));
        }
        let (source, _) = invocation.connector()?;
        let destination = Connector {
            globals: invocation.globals.clone(),
            endpoints,
            tls: self.dest_tls.flags(),
            credentials: match self.dest_user.as_str() {
                "" => source.credentials.clone(),
                user => Credentials::from_flags(user, &self.dest_password, "Destination Password: ")?,
            },
        };
        Ok([source, destination])
    }

    fn clusters_of(&self, source: Client, destination: Client) -> Clusters {
        Clusters {
            source: source.with_allow_stale(true),
            destination: destination.with_allow_stale(true),
            spool_directory: self
                .spool_dir
                .clone()
                .unwrap_or_else(ringctl_output::temporary::directory),
        }
    }
}

/// The values of `--prefix`, as a cluster stores them.
pub(super) fn prefixes(values: &[OsString]) -> Result<Vec<Bytes>> {
    let items = values.iter().flat_map(split_prefixes);
    let prefixes = items.map(|item| plain_prefix(&item)).collect::<Result<Vec<_>>>()?;
    normalize_prefixes(&prefixes).map_err(|error| Failure::bad_arguments(format!("--prefix: {error}")))
}

/// A value that escapes a separator is one prefix. One without items stays, as an empty prefix, which is refused.
fn split_prefixes(value: &OsString) -> Vec<Vec<u8>> {
    let Some(text) = value.to_str() else {
        return vec![value.clone().into_vec()];
    };
    let unescaped = text.replace("\\,", ",").replace("\\;", ";").replace("\\ ", " ");
    match prefix_list(text) {
        _ if unescaped != text => vec![unescaped.into_bytes()],
        items if items.is_empty() => vec![Vec::new()],
        items => items.into_iter().map(String::into_bytes).collect(),
    }
}

fn plain_prefix(item: &[u8]) -> Result<Bytes> {
    PrefixPattern::new(item).literal().map(Bytes::copy_from_slice).ok_or_else(|| {
        Failure::bad_arguments(format!(
            "invalid --prefix \"{}\": a fence cannot have a * in the middle; name each prefix, or write \\* for a star",
            printable(item)
        ))
    })
}

/// Fails if `--prefix` is given and differs from the prefixes of the standby cluster.
pub(super) fn check_prefixes(given: &[Bytes], actual: &[Bytes]) -> Result {
    if given.is_empty() || given == actual {
        return Ok(());
    }
    let message = format!(
        "--prefix must be omitted or name all that is replicated: {}",
        describe(actual)
    );
    Err(Failure::bad_arguments(message))
}

pub(super) fn describe(prefixes: &[Bytes]) -> String {
    let quoted = Vec::from_iter(prefixes.iter().map(|prefix| format!("\"{}\"", printable(prefix))));
    match prefixes {
        [] => "all keys".to_string(),
        _ => format!("the keys under {}", quoted.join(", ")),
    }
}

/// Validates the value of `--bump-revision`.
pub(super) fn check_bump(bump: i64) -> Result<i64> {
    if (1..=STANDBY_NUMBER_MAX / 2).contains(&bump) {
        return Ok(bump);
    }
    Err(Failure::bad_arguments(format!(
        "invalid --bump-revision {bump}: it must be from 1 to {}",
        STANDBY_NUMBER_MAX / 2
    )))
}

pub(super) fn check_no_operands(invocation: &Invocation, command: &str) -> Result {
    let [] = (invocation.operands).exactly(&format!("{command} takes only flags"))?;
    Ok(())
}
