//! What secures the connections of one side, as the files say now.

use super::chain::Authorities;
use super::files::{File, TlsError};
use super::material::{self, Revocations};
use super::rejection::RejectionLog;
use super::reload::Reloadable;
use super::resumption::{Expiry, Sessions};
use super::verifier::Verifier;
use super::{generated, protocol, sni};
use crate::config::security::{Allowed, KeyPair, TlsSettings};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::ServerName;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, ClientConnection, Error, ServerConfig, ServerConnection};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::{fmt, io};

/// Certificates, keys, authorities and revocations of one side. Each handshake looks whether their files have changed,
/// so it belongs on a thread that may block.
pub struct Security {
    settings: TlsSettings,
    provider: Arc<CryptoProvider>,
    state: Mutex<State>,
    rejections: RejectionLog,
}

#[derive(Default)]
struct State {
    own: Option<Reloadable<CertifiedKey>>,
    connecting: Option<Reloadable<CertifiedKey>>,
    authorities: Option<Reloadable<Authorities>>,
    revocations: Option<Reloadable<Revocations>>,
    /// Built from the files, until one changes or `expiry` passes. Resumable sessions are dropped with them, because a
    /// resumed session is not verified again.
    accepts: Option<Arc<ServerConfigs>>,
    connects: Option<Arc<ClientConfig>>,
    expiry: Arc<Expiry>,
}

struct ServerConfigs {
    usual: ServerConfig,
    /// See [`sni`].
    for_masked_sni: ServerConfig,
}

impl fmt::Debug for Security {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.settings.fmt(formatter)
    }
}

/// What the system trusts.
fn authorities_of_system() -> Arc<Authorities> {
    static AUTHORITIES: OnceLock<Arc<Authorities>> = OnceLock::new();
    let read = || {
        let found = rustls_native_certs::load_native_certs();
        for error in &found.errors {
            tracing::warn!("a certificate that the system trusts can't be read: {error}");
        }
        let parsed = found
            .certs
            .iter()
            .filter_map(|der| super::certificate::Certificate::parse(der).ok());
        Arc::new(Authorities::new(parsed.collect()))
    };
    AUTHORITIES.get_or_init(read).clone()
}

impl Security {
    /// Reads the files that the settings name, and makes those that the member makes itself.
    pub fn open(settings: &TlsSettings) -> Result<Arc<Security>, TlsError> {
        let load = |pair: &KeyPair| {
            let files = vec![File::new(&pair.certificate), File::new(&pair.key)];
            Reloadable::load(files, material::certified_key)
        };
        let generated = settings.generated.as_ref().map(generated::pair).transpose()?;
        let own = settings.key_pair.as_ref().or(generated.as_ref());
        let authorities = settings.trusted_ca.as_ref();
        let revocations = settings.crl.as_ref();
        let state = State {
            own: own.map(load).transpose()?,
            connecting: settings.client_key_pair.as_ref().map(load).transpose()?,
            authorities: authorities
                .map(|file| Reloadable::load(vec![File::new(file)], material::authorities))
                .transpose()?,
            revocations: revocations
                .map(|file| Reloadable::load(vec![File::new(file)], material::revocations))
                .transpose()?,
            ..State::default()
        };
        Ok(Arc::new(Security {
            settings: settings.clone(),
            provider: protocol::provider(&settings.protocol),
            state: Mutex::new(state),
            rejections: RejectionLog::default(),
        }))
    }

    /// What the files say now.
    fn state(&self) -> MutexGuard<'_, State> {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        state.refresh();
        state
    }

    /// Which certificates were revoked.
    pub fn revocations(&self) -> Arc<Revocations> {
        self.state().revoked()
    }

    /// Whether certificates can be revoked at all.
    pub fn can_revoke(&self) -> bool {
        self.settings.crl.is_some()
    }

    /// Begins TLS with a host that was connected to, to speak one of `protocols` over it (ALPN), or what it speaks.
    pub fn connect(&self, host: &str, protocols: &[&str]) -> Result<ClientConnection, Error> {
        let host = self.settings.server_name.as_deref().unwrap_or(host);
        let name = ServerName::try_from(host.to_string());
        let name = name.map_err(|_| Error::General(format!("{host:?} is no name that a certificate can have")))?;
        let mut config = ClientConfig::clone(&*self.client_config()?);
        config.alpn_protocols = named(protocols);
        ClientConnection::new(Arc::new(config), name)
    }

    fn client_config(&self) -> Result<Arc<ClientConfig>, Error> {
        let mut state = self.state();
        if let Some(config) = &state.connects {
            return Ok(config.clone());
        }
        let authorities = (!self.settings.insecure_skip_verify).then(|| state.authorities());
        let verifier = self.verifier(&state, authorities, Arc::default());
        let builder = ClientConfig::builder_with_provider(self.provider.clone())
            .with_protocol_versions(&protocol::versions(&self.settings.protocol))?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));
        let config = match state.connecting.as_ref().or(state.own.as_ref()) {
            Some(own) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(own.value().clone()))),
            None => builder.with_no_client_auth(),
        };
        Ok(state.connects.insert(Arc::new(config)).clone())
    }

    fn server_configs(&self) -> Result<Arc<ServerConfigs>, Error> {
        let mut state = self.state();
        if let Some(configs) = &state.accepts {
            return Ok(configs.clone());
        }
        let configs = ServerConfigs {
            usual: self.server_config(&state, self.provider.clone())?,
            for_masked_sni: self.server_config(&state, Arc::new(sni::unmasking(&self.provider)))?,
        };
        Ok(state.accepts.insert(Arc::new(configs)).clone())
    }

    fn server_config(&self, state: &State, provider: Arc<CryptoProvider>) -> Result<ServerConfig, Error> {
        let own = state.own.as_ref().map(|own| own.value().clone());
        let own = own.ok_or_else(|| Error::General("there is no certificate to show".to_string()))?;
        let builder = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&protocol::versions(&self.settings.protocol))?;
        let builder = match self.settings.client_cert_auth || self.settings.trusted_ca.is_some() {
            false => builder.with_no_client_auth(),
            true => {
                let verifier = self.verifier(state, Some(state.authorities()), state.revoked());
                builder.with_client_cert_verifier(Arc::new(verifier))
            }
        };
        let mut config = builder.with_cert_resolver(Arc::new(SingleCertAndKey::from(own)));
        config.ignore_client_order = true;
        config.session_storage = Arc::new(Sessions::new(state.expiry.clone()));
        Ok(config)
    }

    fn verifier(
        &self,
        state: &State,
        authorities: Option<Arc<Authorities>>,
        revocations: Arc<Revocations>,
    ) -> Verifier {
        let allowed = match authorities {
            Some(_) => self.settings.allowed.clone(),
            None => Allowed::All,
        };
        let algorithms = self.provider.signature_verification_algorithms;
        Verifier::new(authorities, revocations, allowed, algorithms, state.expiry.clone())
    }
}

impl State {
    fn refresh(&mut self) {
        let mut is_new = false;
        is_new |= self.own.as_mut().is_some_and(Reloadable::refresh);
        is_new |= self.connecting.as_mut().is_some_and(Reloadable::refresh);
        is_new |= self.authorities.as_mut().is_some_and(Reloadable::refresh);
        is_new |= self.revocations.as_mut().is_some_and(Reloadable::refresh);
        if is_new || self.expiry.has_passed() {
            (self.accepts, self.connects, self.expiry) = (None, None, Arc::default());
        }
    }

    fn authorities(&self) -> Arc<Authorities> {
        let own = self.authorities.as_ref().map(|authorities| authorities.value().clone());
        own.unwrap_or_else(authorities_of_system)
    }

    fn revoked(&self) -> Arc<Revocations> {
        let revocations = self.revocations.as_ref().map(|revocations| revocations.value().clone());
        revocations.unwrap_or_default()
    }
}

fn named(protocols: &[&str]) -> Vec<Vec<u8>> {
    protocols.iter().map(|name| name.as_bytes().to_vec()).collect()
}

/// Secures what comes in by one listener.
#[derive(Clone, Debug)]
pub struct Acceptor {
    /// What with.
    pub security: Arc<Security>,
    /// What is offered to be spoken over it (ALPN), the best first.
    pub protocols: &'static [&'static str],
    /// Whether a certificate must be of the address that it comes from.
    pub checks_address: bool,
    /// Whose connections these are, for the log.
    pub endpoint: &'static str,
}

impl Acceptor {
    /// Begins TLS with a client, given whether [`sni::mask_invalid_sni`] has changed its ClientHello.
    pub fn accept(&self, is_sni_masked: bool) -> Result<ServerConnection, Error> {
        let configs = self.security.server_configs()?;
        let mut config = match is_sni_masked {
            true => configs.for_masked_sni.clone(),
            false => configs.usual.clone(),
        };
        config.alpn_protocols = named(self.protocols);
        ServerConnection::new(Arc::new(config))
    }

    /// Logs a failed handshake, at a limited rate.
    pub fn log_rejection(&self, address: Option<SocketAddr>, error: &io::Error) {
        self.security.rejections.log(self.endpoint, address, error);
    }
}
