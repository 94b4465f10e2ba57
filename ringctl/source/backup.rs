//! The flags that name a continuous backup and a moment in it.

use ringctl_online::failure::{Failure, Result};
use ringctl_output::stderr_line;
use ringd_backup::restore::{RestoreOutcome, RestorePoint, SourceBackup};
use ringd_backup::{BackupTarget, BucketOptions, Identities, Timestamp};
use std::ffi::OsString;
use std::path::PathBuf;

#[derive(clap::Args)]
pub struct TargetFlags {
    /// URL of an S3-compatible server, instead of AWS_ENDPOINT_URL or AWS
    #[arg(long)]
    s3_endpoint: Option<String>,
    /// Without a key in the environment, get a bucket's credentials from a workload identity or a metadata service
    #[arg(long)]
    platform_credentials: bool,
    /// Like --platform-credentials, but only for S3
    #[arg(long)]
    s3_platform_credentials: bool,
    /// Read a versioned S3 bucket as the backup wrote it, including the objects that were deleted or overwritten since
    #[arg(long)]
    s3_versions: bool,
}

#[derive(clap::Args)]
pub struct IdentityFlags {
    /// File with the age private key of an encrypted backup; can be repeated
    #[arg(long)]
    identity: Vec<PathBuf>,
}

/// The flags that select the revision or time to restore from a backup.
#[derive(clap::Args)]
pub struct RestorePointFlags {
    /// The revision to go back to
    #[arg(long)]
    to_revision: Option<i64>,
    /// The time to go back to: a date and time with a zone, or relative, such as "10m ago"
    #[arg(long)]
    to_time: Option<String>,
    /// Number or ID of the backup timeline, if several contain that revision or time
    #[arg(long)]
    timeline: Option<String>,
    #[command(flatten)]
    identities: IdentityFlags,
    #[command(flatten)]
    target: TargetFlags,
}

impl TargetFlags {
    pub fn options(&self, url: &str) -> BucketOptions {
        BucketOptions {
            s3_endpoint: self.s3_endpoint.clone(),
            s3_versions: self.s3_versions && has_scheme(url, "s3:"),
            platform_credentials: self.platform_credentials || self.s3_platform_credentials && has_scheme(url, "s3:"),
            ..BucketOptions::default()
        }
    }

    pub fn open(&self, url: &str) -> Result<BackupTarget> {
        if self.s3_versions && !has_scheme(url, "s3:") {
            return Err(Failure::bad_arguments("--s3-versions needs an s3:// URL"));
        }
        Ok(BackupTarget::open(url, &self.options(url))?)
    }

    pub fn open_for_writing(&self, url: &str) -> Result<BackupTarget> {
        if self.s3_versions {
            return Err(Failure::bad_arguments(
                "--s3-versions is only for commands that read a backup",
            ));
        }
        self.open(url)
    }
}

impl IdentityFlags {
    pub fn is_empty(&self) -> bool {
        self.identity.is_empty()
    }

    pub fn load(&self) -> Result<Identities> {
        Ok(Identities::load(&self.identity)?)
    }
}

impl RestorePointFlags {
    pub fn parse(&self) -> Result<RestorePoint> {
        match (self.to_revision, &self.to_time) {
            (None, None) => Ok(RestorePoint::Latest),
            (Some(revision @ 1..), None) => Ok(RestorePoint::Revision(revision)),
            (Some(revision), None) => Err(format!("invalid --to-revision {revision}: revisions start at 1")),
            (None, Some(text)) => Timestamp::parse(text, Timestamp::now())
                .map(RestorePoint::Time)
                .map_err(|cause| format!("invalid --to-time {text:?}: {cause}")),
            (Some(_), Some(_)) => Err("--to-revision and --to-time cannot be combined".to_string()),
        }
        .map_err(Failure::bad_arguments)
    }

    /// The names and values of the given flags that only a continuous backup has a use for.
    pub(super) fn backup_flags(&self) -> Vec<(&'static str, OsString)> {
        let identities = self.identities.identity.iter().map(|path| ("identity", path.into()));
        let timeline = self.timeline.iter().map(|name| ("timeline", name.into()));
        let endpoint = self.target.s3_endpoint.iter().map(|url| ("s3-endpoint", url.into()));
        let switches = [
            ("platform-credentials", self.target.platform_credentials),
            ("s3-platform-credentials", self.target.s3_platform_credentials),
            ("s3-versions", self.target.s3_versions),
        ];
        let switches = switches.into_iter().filter(|(_, is_set)| *is_set);
        let switches = switches.map(|(name, _)| (name, "true".into()));
        identities.chain(timeline).chain(endpoint).chain(switches).collect()
    }

    pub fn source(&self, url: &str) -> Result<SourceBackup> {
        Ok(SourceBackup {
            target: self.target.open(url)?,
            identities: self.identities.load()?,
            timeline: self.timeline.clone(),
        })
    }
}

pub fn has_scheme(url: &str, scheme: &str) -> bool {
    url.trim_start().to_ascii_lowercase().starts_with(scheme)
}

pub fn print_warnings(restored: &RestoreOutcome) {
    for warning in &restored.warnings {
        stderr_line!("Warning: {warning}");
    }
}
