//! Who can connect to a member's client and peer ports.
//!
//! All TLS listeners of one kind share their settings, so one handshake stands for them. Only given and advertised URLs
//! are dialed.

use super::cluster_probe::Member;
use super::handshake::Handshake;
use super::probe::{Access, Fact, Unknown};
use super::settings::Settings;
use tokio::time::Instant;

/// A member's listeners for clients, or those for peers.
pub(crate) struct Port {
    /// A URL that other machines can reach, and that requires no certificate.
    pub unprotected: Fact<Option<String>>,
    /// `None` without TLS.
    pub handshake: Option<Fact<Handshake>>,
}

impl Port {
    pub(super) async fn for_clients(access: &Access, member: &Member, settings: &Settings, deadline: Instant) -> Port {
        let reached = member.probe.iter().map(|probe| &probe.contact.url);
        let urls = Vec::from_iter(reached.chain(&member.listing.client_urls).cloned());
        let mut listeners = settings.urls("listen-client-urls");
        listeners.extend(settings.urls("listen-client-http-urls"));
        let has_ca = settings.get("trusted-ca-file").is_some();
        let port = Port::inspect(access, &urls, &listeners, has_ca, deadline).await;
        port.unless_hidden(settings, "listen-client-urls")
    }

    pub(super) async fn for_peers(access: &Access, member: &Member, settings: &Settings, deadline: Instant) -> Port {
        let mut urls = member.listing.peer_urls.clone();
        if urls.is_empty() {
            let cause = Unknown::new("its peer URL is not known");
            return Port {
                unprotected: Err(cause.clone()),
                handshake: Some(Err(cause)),
            };
        }
        if member
            .probe
            .as_ref()
            .is_ok_and(|probe| !probe.contact.origin.is_local())
        {
            urls.retain(|url| !access.origin(url).is_local());
        }
        let has_ca = settings.get("peer-trusted-ca-file").is_some();
        let port = Port::inspect(access, &urls, &settings.urls("listen-peer-urls"), has_ca, deadline).await;
        port.unless_hidden(settings, "listen-peer-urls")
    }

    /// Advertised URLs can show that a port is open, but not that it has no other listener.
    fn unless_hidden(mut self, settings: &Settings, flag: &str) -> Port {
        if let (Ok(None), Err(cause)) = (&self.unprotected, settings.find(flag)) {
            self.unprotected = Err(cause);
        }
        self
    }

    /// With `has_ca`, the member's flags show that it requires certificates.
    async fn inspect(access: &Access, urls: &[String], listeners: &[String], has_ca: bool, deadline: Instant) -> Port {
        let mut handshake = None;
        if let Some(url) = urls.iter().find(|url| access.origin(url).uses_tls) {
            let observed = Handshake::observe(&access.origin(url), deadline).await;
            handshake = Some(observed.map_err(|cause| Unknown::new(format!("{url}: {cause}"))));
        }
        let listeners = if listeners.is_empty() { urls } else { listeners };
        let exposed = listeners.iter().filter(|url| !access.origin(url).is_local());
        let unprotected = match (exposed.min_by_key(|url| access.origin(url).uses_tls), &handshake) {
            (None, _) => Ok(None),
            (Some(url), _) if !access.origin(url).uses_tls => Ok(Some(url.clone())),
            (Some(url), Some(Ok(seen))) => Ok((!seen.requires_certificate).then(|| url.clone())),
            _ if has_ca => Ok(None),
            (_, Some(Err(cause))) => Err(cause.clone()),
            (Some(url), None) => Err(Unknown::new(format!("{url} is not advertised"))),
        };
        Port { unprotected, handshake }
    }
}
