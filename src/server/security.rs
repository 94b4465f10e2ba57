//! What secures the member's connections, and on which listeners.

use super::ServerError;
use super::resources::{Kind, listener_kinds};
use crate::api::http::response::ListenerRole;
use crate::config::Config;
use crate::config::security::TlsSettings;
use crate::net::{Listener, Speaks};
use crate::tls::{Acceptor, Security};
use std::sync::Arc;

/// What secures each side's connections.
#[derive(Clone)]
pub struct Securities {
    /// Those of clients, and those for metrics.
    pub clients: Arc<Security>,
    /// Those of members with each other.
    pub peers: Arc<Security>,
}

impl Securities {
    /// Reads the files that the flags name.
    pub fn open(config: &Config) -> Result<Securities, ServerError> {
        let peers = Security::open(&config.peer_tls).or_else(|error| {
            if !config.peer_tls.is_optional {
                return Err(error);
            }
            tracing::warn!(%error, "failed to load the peer TLS files; members with https URLs may be unreachable");
            Security::open(&TlsSettings::plain(config.peer_tls.protocol.clone()))
        });
        Ok(Securities {
            clients: Security::open(&config.client_tls)?,
            peers: peers?,
        })
    }

    /// The listeners with what secures them.
    pub fn listeners(&self, config: &Config) -> Arc<[Listener]> {
        let listener = |kind: Kind| Listener {
            speaks: kind.speaks,
            security: kind.uses_tls.then(|| Arc::new(self.acceptor(config, kind))),
            plaintext: kind.plaintext,
        };
        listener_kinds(config).into_iter().map(listener).collect()
    }

    fn acceptor(&self, config: &Config, kind: Kind) -> Acceptor {
        let is_peer = kind.offer == ListenerRole::Peer;
        Acceptor {
            security: if is_peer {
                self.peers.clone()
            } else {
                self.clients.clone()
            },
            protocols: match kind.speaks {
                // Members of etcd name none, and would not speak HTTP/2.
                _ if is_peer => &[],
                Speaks::Both => &["h2", "http/1.1"],
                Speaks::Grpc => &["h2"],
                Speaks::Http1 => &["http/1.1"],
            },
            checks_address: match kind.offer {
                ListenerRole::Peer => config.peer_tls.checks_address,
                // As in etcd.
                ListenerRole::Metrics => true,
                ListenerRole::Client => false,
            },
            of: if is_peer { "peer endpoint" } else { "client endpoint" },
        }
    }
}
