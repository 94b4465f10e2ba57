//! The member's TLS contexts, and which listeners use them.

use super::ServerError;
use super::resources::{ListenerKind, listener_kinds};
use ringd_api::http::response::ListenerRole;
use ringd_config::security::TlsSettings;
use ringd_config::{Config, ListenerConfig, TlsConfig};
use ringd_grpc_server::{AcceptedProtocols, ListenerSettings};
use ringd_peers::startup::listener::Responder;
use ringd_rpc::http::http1::Request;
use ringd_tls::{Acceptor, TlsContext};
use std::sync::Arc;

/// The TLS contexts for client and peer connections.
#[derive(Clone)]
pub(crate) struct TlsContexts {
    /// The TLS context for client and metrics listeners.
    pub clients: Arc<TlsContext>,
    /// The TLS context for incoming and outgoing peer connections.
    pub peers: Arc<TlsContext>,
}

impl TlsContexts {
    /// Loads the configured certificate, key, CA and CRL files.
    pub(super) fn open(tls: &TlsConfig) -> Result<TlsContexts, ServerError> {
        let peers = TlsContext::open(&tls.peers).or_else(|error| {
            if !tls.peers.is_optional {
                return Err(error);
            }
            tracing::warn!(%error, "failed to load the peer TLS files; members with https URLs may be unreachable");
            TlsContext::open(&TlsSettings::plain(tls.peers.protocol.clone()))
        });
        Ok(TlsContexts {
            clients: TlsContext::open(&tls.clients)?,
            peers: peers?,
        })
    }

    /// The listeners, each with its TLS acceptor if it uses TLS.
    pub(super) fn listeners(&self, tls: &TlsConfig, listeners: &ListenerConfig) -> Arc<[ListenerSettings]> {
        let listener = |kind: ListenerKind| ListenerSettings {
            protocols: kind.speaks,
            security: kind.uses_tls.then(|| Arc::new(self.acceptor(tls, kind))),
            plaintext: kind.plaintext,
        };
        listener_kinds(listeners).into_iter().map(listener).collect()
    }

    pub(super) fn acceptor(&self, tls: &TlsConfig, kind: ListenerKind) -> Acceptor {
        let is_peer = kind.offer == ListenerRole::Peer;
        Acceptor {
            security: if is_peer {
                self.peers.clone()
            } else {
                self.clients.clone()
            },
            protocols: match kind.speaks {
                // etcd peers do not use ALPN or HTTP/2.
                _ if is_peer => &[],
                AcceptedProtocols::Both => &["h2", "http/1.1"],
                AcceptedProtocols::Grpc => &["h2"],
                AcceptedProtocols::Http1 => &["http/1.1"],
            },
            checks_address: match kind.offer {
                ListenerRole::Peer => tls.peers.checks_address,
                // Metrics listeners always check the client certificate's address, as in etcd.
                ListenerRole::Metrics => true,
                ListenerRole::Client => false,
            },
            endpoint: if is_peer { "peer endpoint" } else { "client endpoint" },
        }
    }
}

/// For the startup listener: a responder for each listener, which passes its kind and each request to `respond`.
pub(super) fn responders(
    config: &Config,
    security: &TlsContexts,
    respond: impl Fn(ListenerKind, &Request) -> Option<(u16, String)> + Clone + Send + Sync + 'static,
) -> Vec<Arc<Responder>> {
    let responder = |kind: ListenerKind| {
        let respond = respond.clone();
        Arc::new(Responder {
            tls: kind.uses_tls.then(|| security.acceptor(&config.tls, kind)),
            allows_plaintext: kind.plaintext.is_some(),
            respond: Box::new(move |request| respond(kind, request)),
        })
    };
    listener_kinds(&config.listeners).into_iter().map(responder).collect()
}
