//! The flags of an examination, which `doctor` and `ui` share, so that the advice of a finding works with both.

use super::checks;
use super::probe::Access;
use ringctl_online::connect::Connector;
use ringctl_online::failure::{Failure, Result};
use ringd_config::input;
use std::time::Duration;

#[derive(clap::Args)]
pub struct ExaminationFlags {
    /// Comma-separated --listen-metrics addresses of `replicate` and `backup run`
    #[arg(long)]
    copy_urls: Vec<String>,
    /// The election timeout of members that do not show it
    #[arg(long, value_parser = input::duration)]
    election_timeout: Option<Duration>,
    /// Report the certificates that expire within this time
    #[arg(long, default_value = "28d", value_parser = input::duration)]
    pub(super) expiry_warning: Duration,
    /// Comma-separated URLs that serve /metrics, for members with --listen-client-http-urls
    #[arg(long)]
    metrics_urls: Vec<String>,
    /// Comma-separated checks to leave out, such as hashes or peer-port
    #[arg(long)]
    skip: Vec<String>,
}

impl ExaminationFlags {
    pub(super) fn access(&self, connector: Connector) -> Result<Access> {
        let mut access = Access::new(connector, input::list(&self.metrics_urls.join(",")))?;
        access.copy_urls = input::list(&self.copy_urls.join(","));
        access.election_timeout = self.election_timeout;
        Ok(access)
    }

    pub(super) fn skipped(&self) -> Result<Vec<&'static str>> {
        let words = input::list(&self.skip.join(",").to_lowercase().replace('_', "-"));
        let mut names = checks::names();
        if let Some(word) = words.iter().find(|word| !names.contains(&word.as_str())) {
            return Err(Failure::bad_arguments(format!(
                "--skip: {word:?} is none of {}",
                names.join(", ")
            )));
        }
        names.retain(|name| words.iter().any(|word| word.as_str() == *name));
        Ok(names)
    }
}
