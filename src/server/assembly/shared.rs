//! The state that the threads of `--initial-cluster-state=auto` share.

use crate::api::assembly::AssemblyStatus;
use crate::limits::assembly::OBSTACLE_LOG_INTERVAL;
use crate::server::security::TlsContexts;
use ringd_config::Config;
use ringd_config::security::TlsSettings;
use ringd_engine::assembly::presence::{FoundingFlags, Presence, Seat};
use ringd_engine::assembly::volume::MemberVolume;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;

pub struct Assembly {
    pub config: Config,
    pub security: TlsContexts,
    pub volume: MemberVolume,
    pub flags: FoundingFlags,
    pub status: Arc<AssemblyStatus>,
    /// The lobby's response to peers; `None` while the member is starting.
    presence: Mutex<Option<Presence>>,
    stays_out: AtomicBool,
}

pub fn volume(config: &Config) -> MemberVolume {
    MemberVolume {
        data: config.data_directory.clone(),
        wal: config.wal_directory.clone(),
    }
}

impl Assembly {
    /// `None` without `--initial-cluster-state=auto`.
    pub fn of(config: &Config, security: &TlsContexts) -> Option<Arc<Assembly>> {
        let members = &config.initial_cluster.members;
        let peer_urls = members.get(&config.name).filter(|_| config.membership.assembles)?;
        let verifies = |tls: &TlsSettings| tls.client_cert_auth || tls.trusted_ca.is_some();
        let mut client_urls = config.listen_client_urls.iter().chain(&config.listen_client_http_urls);
        let status = AssemblyStatus {
            seat: Seat {
                name: config.name.clone(),
                peer_urls: peer_urls.clone(),
            },
            cluster_token: config.cluster_token.clone(),
            verifies_peers: verifies(&config.peer_tls),
            verifies_clients: verifies(&config.client_tls) && client_urls.any(|url| url.uses_tls()),
            obstacle: Mutex::default(),
        };
        Some(Arc::new(Assembly {
            config: config.clone(),
            security: security.clone(),
            volume: volume(config),
            flags: FoundingFlags {
                members: members.clone(),
                has_root_password: config.initial_contents.root_password.is_some(),
                has_snapshot: config.initial_contents.snapshot.is_some(),
            },
            status: Arc::new(status),
            presence: Mutex::default(),
            stays_out: AtomicBool::new(false),
        }))
    }

    pub fn presence(&self) -> Option<Presence> {
        self.presence.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub fn set_presence(&self, presence: Option<Presence>) {
        *self.presence.lock().unwrap_or_else(PoisonError::into_inner) = presence;
    }

    /// Whether a removal is meant for this process. It is not if it came before startup, or with a recovery.
    pub fn stays_out(&self) -> bool {
        self.stays_out.load(Ordering::Relaxed)
    }

    pub fn set_stays_out(&self, stays_out: bool) {
        self.stays_out.store(stays_out, Ordering::Relaxed);
    }

    /// Shows why the member waits in `/readyz`, and in the log unless that has it since `logged_at`.
    pub fn report(&self, reason: String, logged_at: &mut Instant) {
        if self.status.obstacle().as_ref() != Some(&reason) || logged_at.elapsed() >= OBSTACLE_LOG_INTERVAL {
            tracing::warn!(reason, "this member is waiting for its cluster");
            *logged_at = Instant::now();
        }
        self.status.set_obstacle(Some(reason));
    }
}
