//! Listens for the calls of an existing cluster before a member first starts in a new one (safety rule 75).

use super::ServerError;
use crate::security::{TlsContexts, responders};
use ringd_config::Config;
use ringd_config::cluster::has_log;
use ringd_disk::file_system::FileSystem;
use ringd_log_core::boot::backup::unstarted_voters;
use ringd_log_core::lineage::first_start::{LISTEN_TIME, NewDirectory};
use ringd_peers::startup::listener::StartupPolicy;
use ringd_peers::transport::stream_caller;
use ringd_reactor::disk::OsFileSystem;
use std::sync::{Arc, OnceLock};
use std::time::Instant;

/// The calls that arrive before the cores run.
pub(super) struct Calls {
    /// `None` if the member has run before, and so need not listen.
    directory: Option<NewDirectory>,
    began: Instant,
    /// The IDs in the first call that objects to the startup: the caller's, and that of the member which it asks for.
    objection: Arc<OnceLock<(u64, u64)>>,
}

impl Calls {
    /// Inspects the directory, and returns the policy with which the startup listener hears the calls.
    pub(super) fn listen(config: &Config, security: &TlsContexts) -> (Calls, StartupPolicy) {
        let directory = if has_log(&config.directories.wal) {
            unstarted_voters(&mut OsFileSystem.disk(), &config.directories.data).map(|_| NewDirectory::Restored)
        } else {
            Some(NewDirectory::Empty)
        };
        let calls = Calls {
            directory,
            began: Instant::now(),
            objection: Arc::default(),
        };
        let Some(directory) = directory else {
            return (calls, StartupPolicy::Hold);
        };
        let objection = calls.objection.clone();
        let responders = responders(config, security, move |_, request| {
            let (from, to, standing) = stream_caller(request)?;
            if directory.yields_to(from, to, &standing) {
                objection.get_or_init(|| (from, to));
            }
            None
        });
        (calls, StartupPolicy::HearPeers(responders))
    }

    /// Waits until the peers have had time to call, and fails if one has objected. A member with an empty directory
    /// has asked its peers instead, unless it `bootstraps_alone`.
    pub(super) fn check(&self, bootstraps_alone: bool) -> Result<(), ServerError> {
        if !bootstraps_alone && self.directory != Some(NewDirectory::Restored) {
            return Ok(());
        }
        std::thread::sleep(LISTEN_TIME.saturating_sub(self.began.elapsed()));
        match self.objection.get() {
            Some(&(caller, id)) => Err(ServerError::CalledAsMember { caller, id }),
            None => Ok(()),
        }
    }
}
