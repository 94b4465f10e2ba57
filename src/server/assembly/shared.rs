//! The state that the threads of `--initial-cluster-state=auto` share.

use crate::security::TlsContexts;
use ringd_api::assembly::AssemblyStatus;
use ringd_config::security::TlsSettings;
use ringd_config::{Config, DirectoryConfig};
use ringd_log_core::assembly::known_peers::KnownPeers;
use ringd_log_core::assembly::presence::{BootstrapFlags, Presence, Seat};
use ringd_log_core::assembly::volume::MemberVolume;
use ringd_peers::startup::client::StartupClient;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

pub(super) const STARTING: &str = "the member is starting";

pub(crate) struct Assembly {
    pub config: Config,
    pub security: TlsContexts,
    pub client: StartupClient,
    pub volume: MemberVolume,
    pub seat: Seat,
    pub flags: BootstrapFlags,
    pub status: Arc<AssemblyStatus>,
    /// The startup listener's response to peers; `None` while the member is starting.
    presence: Mutex<Option<Presence>>,
}

pub(crate) fn volume(directories: &DirectoryConfig) -> MemberVolume {
    MemberVolume {
        data: directories.data.clone(),
        wal: directories.wal.clone(),
    }
}

impl Assembly {
    /// `None` without `--initial-cluster-state=auto`.
    pub(crate) fn of(config: &Config, security: &TlsContexts) -> Option<Arc<Assembly>> {
        let members = &config.bootstrap.initial_cluster.members;
        let peer_urls = members
            .get(&config.member.name)
            .filter(|_| config.membership.assembles)?;
        let verifies = |tls: &TlsSettings| tls.client_cert_auth || tls.trusted_ca.is_some();
        let mut client_urls = config
            .listeners
            .client_urls
            .iter()
            .chain(&config.listeners.client_http_urls);
        let seat = Seat {
            name: config.member.name.clone(),
            peer_urls: peer_urls.clone(),
        };
        let flags = BootstrapFlags {
            members: members.clone(),
            has_root_password: config.bootstrap.initial_contents.root_password.is_some(),
            has_snapshot: config.bootstrap.initial_contents.snapshot.is_some(),
        };
        let known_peers = KnownPeers::new(
            seat.clone(),
            config.bootstrap.cluster_token.clone(),
            flags.clone(),
            Duration::ZERO,
        );
        let status = AssemblyStatus {
            known_peers: Mutex::new(known_peers),
            began: Instant::now(),
            verifies_peers: verifies(&config.tls.peers),
            verifies_clients: verifies(&config.tls.clients) && client_urls.any(|url| url.uses_tls()),
            obstacle: Mutex::new(Some((STARTING.to_string(), Instant::now()))),
        };
        Some(Arc::new(Assembly {
            config: config.clone(),
            security: security.clone(),
            client: StartupClient::new(security.peers.clone()),
            volume: volume(&config.directories),
            seat,
            flags,
            status: Arc::new(status),
            presence: Mutex::default(),
        }))
    }

    pub(super) fn presence(&self) -> Option<Presence> {
        self.presence.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(super) fn set_presence(&self, presence: Option<Presence>) {
        *self.presence.lock().unwrap_or_else(PoisonError::into_inner) = presence;
    }
}
