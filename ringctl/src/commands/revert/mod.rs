//! `revert`: puts keys back to an earlier state, after showing the changes.
//!
//! `keys` reverts prefixes and exact keys, and `namespace` brings back a namespace of Kubernetes. Both read the earlier
//! state through `past`, leave out what `undecodable` finds, and print through `report`. `origin` doubts files.

mod deletion;
mod keys;
mod namespace;
mod origin;
mod past;
mod report;
mod undecodable;

use namespace::NamespaceRevert;
use past::Past;
use report::Reporter;
use ringctl_kubernetes::keys::{DEFAULT_ETCD_PREFIX, Registry, is_namespace_name};
use ringctl_kubernetes::recovery::Namespace;
use ringctl_online::failure::{Failure, Result};
use ringctl_online::go;
use ringctl_online::invocation::Invocation;
use ringctl_online::print::Format;
use ringctl_output::stderr_line;
use ringctl_source::{RevertCommand, Source, SourceFlags};
use ringd_backup::restore::RestorePoint;
use ringd_backup::revert::LeasePolicy;
use ringd_client::Client;
use std::cell::Cell;
use std::ffi::OsString;
use std::num::NonZeroU32;
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

#[derive(clap::Args)]
pub(crate) struct Revert {
    /// Revert the keys with this prefix, in which * matches within one level; '*' is all keys; can be repeated
    #[arg(long)]
    prefix: Vec<OsString>,
    /// Revert exactly this key; can be repeated
    #[arg(long)]
    exact_key: Vec<OsString>,
    /// Bring back this Kubernetes namespace, by default as it was when its deletion began
    #[arg(short, long)]
    namespace: Option<String>,
    /// kube-apiserver's flag of this name
    #[arg(long, default_value = DEFAULT_ETCD_PREFIX)]
    etcd_prefix: String,
    /// Time that Kubernetes' controllers get to see each stage of --namespace
    #[arg(long, default_value = "2s", value_parser = go::parse_duration)]
    stage_pause: Duration,
    /// Maximum number of keys written per second, so that watchers can follow
    #[arg(long, default_value = "200")]
    rate: NonZeroU32,
    #[command(flatten)]
    source: SourceFlags,
    /// Also revert keys that have or had a lease, such as locks
    #[arg(long)]
    include_leased: bool,
    /// Restore keys whose lease has ended, without a lease
    #[arg(long)]
    detach_expired: bool,
    /// Also write Kubernetes objects whose encryption key or version the apiserver may no longer have
    #[arg(long)]
    allow_undecodable: bool,
    /// Do not ask if the file or backup of --from may be of another cluster
    #[arg(long)]
    allow_other_cluster: bool,
    /// List all changes, and make none; with -w yaml, print the values too
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
}

impl Revert {
    pub(super) async fn run(&self, invocation: &Invocation) -> Result {
        let [] =
            (invocation.operands).exactly("revert takes no arguments; use --prefix, --exact-key or --namespace")?;
        let namespace = self.namespace()?;
        let point = self.source.point.parse()?;
        if namespace.is_none() && matches!(point, RestorePoint::Latest) && !self.source.is_file() {
            // A mistyped path is the more likely fault.
            self.source.open_stored(invocation)?;
            return Err(Failure::bad_arguments("--to-revision or --to-time is required"));
        }
        let stored = self.source.open_stored(invocation)?;
        let (client, printer) = invocation.connect().await?;
        let source = stored.unwrap_or_else(|| Source::Cluster(client.clone()));
        let command = RevertCommand::new(invocation.target(&client).await?, &self.source);
        let reporter = Reporter {
            cluster: command.target.clone(),
            is_dry_run: self.dry_run,
            is_yaml: self.dry_run && printer.format == Format::Yaml,
            is_confirmed: self.yes,
            allows_other_cluster: self.allow_other_cluster,
        };
        let leases = LeasePolicy {
            includes_leased: self.include_leased,
            detaches_expired: self.detach_expired,
        };
        let past = Past {
            doubts_origin: Cell::new(self.warn_of_origin(&client, &source).await?),
            client,
            source,
            point,
            command,
        };
        let Some(namespace) = namespace else {
            let checked = (!self.allow_undecodable).then(|| Registry::new(&self.etcd_prefix));
            let selected = (&self.prefix[..], &self.exact_key[..]);
            return keys::run(&past, selected, leases, checked, self.rate, reporter).await;
        };
        let revert = NamespaceRevert {
            namespace,
            past,
            leases,
            allows_undecodable: self.allow_undecodable,
            stage_pause: self.stage_pause,
            rate: self.rate,
            reporter,
        };
        revert.run().await
    }

    /// Returns whether the source is a file that may be of another cluster.
    async fn warn_of_origin(&self, client: &Client, source: &Source) -> Result<bool> {
        let prefixes = Vec::from_iter(self.prefix.iter().chain(&self.exact_key).map(|text| text.as_bytes()));
        let doubt = origin::doubt(client, source, &Registry::new(&self.etcd_prefix), &prefixes).await?;
        if let Some(doubt) = &doubt {
            stderr_line!("Warning: the file may be of another cluster, or from before a restore: {doubt}");
        }
        Ok(doubt.is_some())
    }

    /// Validates the flags that select keys. Returns `None` for prefixes and exact keys.
    fn namespace(&self) -> Result<Option<Namespace>> {
        let has_keys = !self.prefix.is_empty() || !self.exact_key.is_empty();
        let problem = match &self.namespace {
            None if !has_keys => "--prefix, --exact-key or --namespace is required".to_string(),
            None if self.exact_key.iter().any(|key| key.is_empty()) => "--exact-key is empty".to_string(),
            None => return Ok(None),
            Some(_) if has_keys => "--namespace cannot be combined with --prefix or --exact-key".to_string(),
            // A negative duration is parsed as zero.
            Some(_) if self.stage_pause.is_zero() => "--stage-pause must be positive".to_string(),
            Some(name) if !is_namespace_name(name) => {
                format!(
                    "invalid --namespace {}: expected one name of a-z, 0-9 and -",
                    go::quote(name)
                )
            }
            Some(name) => {
                return Ok(Some(Namespace {
                    registry: Registry::new(&self.etcd_prefix),
                    name: name.clone(),
                }));
            }
        };
        Err(Failure::bad_arguments(problem))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::{Args, FromArgMatches};

    #[test]
    fn selection_that_is_missing_or_invalid_is_refused() {
        for (line, text) in [
            ("revert", "is required"),
            ("revert --exact-key=", "--exact-key is empty"),
            ("revert -n a,b", "invalid --namespace"),
            ("revert -n a --stage-pause=-1s", "must be positive"),
        ] {
            let matches = Revert::augment_args(clap::Command::new("revert")).try_get_matches_from(line.split(' '));
            let revert = Revert::from_arg_matches(&matches.unwrap()).unwrap();
            let failure = revert.namespace().err().expect(line);
            assert!(failure.code == 128 && failure.message.contains(text), "{failure:?}");
        }
    }
}
