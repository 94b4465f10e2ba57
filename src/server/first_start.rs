//! Listens for the calls of an existing cluster before the only voter of a new one starts (safety rule 75).

use super::ServerError;
use crate::security::{TlsContexts, responders};
use ringd_config::Config;
use ringd_log_core::lineage::first_start::{LISTEN_TIME, NewDirectory};
use ringd_peers::startup::listener::StartupPolicy;
use ringd_peers::transport::stream_caller;
use std::sync::{Arc, OnceLock};
use std::time::Instant;

/// The first call that objects to this member's startup.
pub(super) struct Calls {
    began: Instant,
    /// The IDs of the caller, and of the member that it asks for.
    objection: Arc<OnceLock<(u64, u64)>>,
}

impl Calls {
    /// Returns the policy with which the startup listener hears the calls.
    pub(super) fn listen(config: &Config, security: &TlsContexts, directory: NewDirectory) -> (Calls, StartupPolicy) {
        let objection = Arc::new(OnceLock::new());
        let heard = objection.clone();
        let responders = responders(config, security, move |_, request| {
            let (from, to, standing) = stream_caller(request)?;
            if directory.yields_to(from, to, &standing) {
                heard.get_or_init(|| (from, to));
            }
            None
        });
        let began = Instant::now();
        (Calls { began, objection }, StartupPolicy::HearPeers(responders))
    }

    /// Waits until the peers have had time to call, and fails if one has.
    pub(super) fn check(&self) -> Result<(), ServerError> {
        std::thread::sleep(LISTEN_TIME.saturating_sub(self.began.elapsed()));
        match self.objection.get() {
            Some(&(caller, id)) => Err(ServerError::CalledAsMember { caller, id }),
            None => Ok(()),
        }
    }
}
