//! The TLS configuration for client or for peer traffic, kept current with its files.

use super::chain::TrustedCas;
use super::clients::{Clients, ConnectedClient, ConnectedClientGuard, RefusedClient};
use super::files::{LoadedTlsFile, TlsError};
use super::material::{self, RevokedSerialNumbers};
use super::rejection::{HandshakeRejectionLog, RefusalReason, handshake_error};
use super::reload::ReloadableFileValue;
use super::resumption::{EarliestCertificateExpiry, ServerSessionStore};
use super::verifier::CertificateVerifier;
use super::{generated, protocol, sni};
use ringd_config::security::{AllowedNames, KeyPair, TlsSettings};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, ClientConnection, Error, ServerConfig, ServerConnection};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Instant;
use std::{fmt, io};

/// The certificates, keys, CAs and revocation lists for client or for peer traffic. Every handshake checks the files
/// and reloads those that changed, so handshakes must run on a thread that may block.
pub struct TlsContext {
    settings: TlsSettings,
    provider: Arc<CryptoProvider>,
    state: Mutex<TlsMaterial>,
    rejections: HandshakeRejectionLog,
    clients: Clients,
}

#[derive(Default)]
struct TlsMaterial {
    own: Option<ReloadableFileValue<CertifiedKey>>,
    connecting: Option<ReloadableFileValue<CertifiedKey>>,
    authorities: Option<ReloadableFileValue<TrustedCas>>,
    revocations: Option<ReloadableFileValue<RevokedSerialNumbers>>,
    /// The rustls configurations, cached until a file changes or `expiry` passes. Resumable sessions are dropped with
    /// them, because a resumed session is not verified again.
    server_configs: Option<Arc<RustlsServerConfigs>>,
    client_config: Option<Arc<ClientConfig>>,
    expiry: Arc<EarliestCertificateExpiry>,
    /// How often a file has changed.
    generation: u64,
}

struct RustlsServerConfigs {
    standard: ServerConfig,
    /// The configuration for connections whose invalid SNI extension was hidden from rustls; see [`sni`].
    for_masked_sni: ServerConfig,
}

impl fmt::Debug for TlsContext {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.settings.fmt(formatter)
    }
}

/// The system's trusted CAs.
fn system_cas() -> Arc<TrustedCas> {
    static SYSTEM_CAS: OnceLock<Arc<TrustedCas>> = OnceLock::new();
    let read = || {
        let found = rustls_native_certs::load_native_certs();
        for error in &found.errors {
            tracing::warn!("failed to load a CA certificate from the system trust store: {error}");
        }
        let parsed = found
            .certs
            .iter()
            .filter_map(|der| super::certificate::Certificate::parse(der).ok());
        Arc::new(TrustedCas::new(parsed.collect()))
    };
    SYSTEM_CAS.get_or_init(read).clone()
}

impl TlsContext {
    /// Loads the configured files, first generating a self-signed certificate if the settings require one.
    pub fn open(settings: &TlsSettings) -> Result<Arc<TlsContext>, TlsError> {
        let load = |pair: &KeyPair| {
            let files = vec![LoadedTlsFile::new(&pair.certificate), LoadedTlsFile::new(&pair.key)];
            ReloadableFileValue::load(files, material::certified_key)
        };
        let generated = settings.generated.as_ref().map(generated::pair).transpose()?;
        let own = settings.key_pair.as_ref().or(generated.as_ref());
        let authorities = settings.trusted_ca.as_ref();
        let revocations = settings.crl.as_ref();
        let state = TlsMaterial {
            own: own.map(load).transpose()?,
            connecting: settings.client_key_pair.as_ref().map(load).transpose()?,
            authorities: authorities
                .map(|file| ReloadableFileValue::load(vec![LoadedTlsFile::new(file)], material::trusted_cas))
                .transpose()?,
            revocations: revocations
                .map(|file| ReloadableFileValue::load(vec![LoadedTlsFile::new(file)], material::revocations))
                .transpose()?,
            ..TlsMaterial::default()
        };
        Ok(Arc::new(TlsContext {
            settings: settings.clone(),
            provider: protocol::provider(&settings.protocol),
            state: Mutex::new(state),
            rejections: HandshakeRejectionLog::default(),
            clients: Clients::default(),
        }))
    }

    /// Locks the loaded certificates, keys, CAs and CRLs, and reloads those whose files changed.
    fn state(&self) -> MutexGuard<'_, TlsMaterial> {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        state.refresh();
        state
    }

    /// The currently revoked certificates.
    pub fn revocations(&self) -> Arc<RevokedSerialNumbers> {
        self.state().revoked()
    }

    /// Whether a revocation list is configured.
    pub fn can_revoke(&self) -> bool {
        self.settings.crl.is_some()
    }

    /// Whether those who connect must present a certificate.
    pub fn verifies_clients(&self) -> bool {
        self.settings.client_cert_auth || self.settings.trusted_ca.is_some()
    }

    /// The handshakes that were refused for this reason since startup.
    pub fn refusal_count(&self, reason: RefusalReason) -> u64 {
        self.clients.refusal_count(reason)
    }

    /// The hosts that were refused most recently.
    pub fn refused_clients(&self) -> Vec<RefusedClient> {
        self.clients.refused()
    }

    /// Counts a client as connected with this chain, for as long as the result lives.
    pub fn add_client(
        &self,
        address: Option<SocketAddr>,
        chain: Vec<CertificateDer<'static>>,
    ) -> Option<ConnectedClientGuard> {
        self.clients.connect(address.map(|address| address.ip()), chain)
    }

    /// Verifies the certificates of the connected clients against the present files.
    pub fn connected_clients(&self) -> Vec<ConnectedClient> {
        if !self.verifies_clients() {
            return Vec::new();
        }
        let state = self.state();
        let generation = state.generation;
        let authorities = state.authorities();
        let revoked = state.revoked();
        drop(state);
        self.clients.connected(generation, |chain| {
            let (leaf, intermediates) = chain.split_first().ok_or(io::ErrorKind::InvalidInput)?;
            let expiry = Arc::new(EarliestCertificateExpiry::default());
            let verifier = self.verifier(Some(authorities.clone()), revoked.clone(), expiry.clone());
            let verified = verifier.verify_client_cert(leaf, intermediates, UnixTime::now());
            verified.map(|_| expiry.get()).map_err(|error| handshake_error(&error))
        })
    }

    /// Starts a client session with `host`, offering `protocols` through ALPN. The list may be empty.
    pub fn connect(&self, host: &str, protocols: &[&str]) -> Result<ClientConnection, Error> {
        let host = self.settings.server_name.as_deref().unwrap_or(host);
        let name = ServerName::try_from(host.to_string());
        let name = name.map_err(|_| Error::General(format!("{host:?} is not a valid TLS server name")))?;
        let mut config = ClientConfig::clone(&*self.client_config()?);
        config.alpn_protocols = alpn_ids(protocols);
        ClientConnection::new(Arc::new(config), name)
    }

    /// The configuration for outgoing connections, with the current content of the files.
    pub fn client_config(&self) -> Result<Arc<ClientConfig>, Error> {
        let mut state = self.state();
        if let Some(config) = &state.client_config {
            return Ok(config.clone());
        }
        let authorities = (!self.settings.insecure_skip_verify).then(|| state.authorities());
        let verifier = self.verifier(authorities, state.revoked(), state.expiry.clone());
        let builder = ClientConfig::builder_with_provider(self.provider.clone())
            .with_protocol_versions(&protocol::versions(&self.settings.protocol))?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));
        let config = match state.connecting.as_ref().or(state.own.as_ref()) {
            Some(own) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(own.value().clone()))),
            None => builder.with_no_client_auth(),
        };
        Ok(state.client_config.insert(Arc::new(config)).clone())
    }

    fn server_configs(&self) -> Result<Arc<RustlsServerConfigs>, Error> {
        let mut state = self.state();
        if let Some(configs) = &state.server_configs {
            return Ok(configs.clone());
        }
        let configs = RustlsServerConfigs {
            standard: self.server_config(&state, self.provider.clone())?,
            for_masked_sni: self.server_config(&state, Arc::new(sni::unmasking(&self.provider)))?,
        };
        Ok(state.server_configs.insert(Arc::new(configs)).clone())
    }

    fn server_config(&self, state: &TlsMaterial, provider: Arc<CryptoProvider>) -> Result<ServerConfig, Error> {
        let own = state.own.as_ref().map(|own| own.value().clone());
        let own = own.ok_or_else(|| Error::General("no server certificate is configured".to_string()))?;
        let builder = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&protocol::versions(&self.settings.protocol))?;
        let builder = match self.verifies_clients() {
            false => builder.with_no_client_auth(),
            true => {
                let verifier = self.verifier(Some(state.authorities()), state.revoked(), state.expiry.clone());
                builder.with_client_cert_verifier(Arc::new(verifier))
            }
        };
        let mut config = builder.with_cert_resolver(Arc::new(SingleCertAndKey::from(own)));
        config.ignore_client_order = true;
        config.session_storage = Arc::new(ServerSessionStore::new(state.expiry.clone()));
        Ok(config)
    }

    fn verifier(
        &self,
        authorities: Option<Arc<TrustedCas>>,
        revoked: Arc<RevokedSerialNumbers>,
        expiry: Arc<EarliestCertificateExpiry>,
    ) -> CertificateVerifier {
        let allowed = match authorities {
            Some(_) => self.settings.allowed.clone(),
            None => AllowedNames::All,
        };
        let algorithms = self.provider.signature_verification_algorithms;
        CertificateVerifier::new(authorities, revoked, allowed, algorithms, expiry)
    }
}

impl TlsMaterial {
    fn refresh(&mut self) {
        let mut is_new = false;
        is_new |= self.own.as_mut().is_some_and(ReloadableFileValue::refresh);
        is_new |= self.connecting.as_mut().is_some_and(ReloadableFileValue::refresh);
        is_new |= self.authorities.as_mut().is_some_and(ReloadableFileValue::refresh);
        is_new |= self.revocations.as_mut().is_some_and(ReloadableFileValue::refresh);
        self.generation += u64::from(is_new);
        if is_new || self.expiry.has_passed() {
            (self.server_configs, self.client_config, self.expiry) = (None, None, Arc::default());
        }
    }

    fn authorities(&self) -> Arc<TrustedCas> {
        let own = self.authorities.as_ref().map(|authorities| authorities.value().clone());
        own.unwrap_or_else(system_cas)
    }

    fn revoked(&self) -> Arc<RevokedSerialNumbers> {
        let revocations = self.revocations.as_ref().map(|revocations| revocations.value().clone());
        revocations.unwrap_or_default()
    }
}

fn alpn_ids(protocols: &[&str]) -> Vec<Vec<u8>> {
    protocols.iter().map(|name| name.as_bytes().to_vec()).collect()
}

/// Accepts the TLS sessions of one listener.
#[derive(Clone, Debug)]
pub struct Acceptor {
    /// The certificates and CAs to use.
    pub security: Arc<TlsContext>,
    /// The ALPN protocols, in order of preference.
    pub protocols: &'static [&'static str],
    /// Whether a client certificate must be valid for the client's address.
    pub checks_address: bool,
    /// The endpoint's name in log messages.
    pub endpoint: &'static str,
}

impl Acceptor {
    /// Starts a server session. `is_sni_masked` is whether [`sni::mask_invalid_sni`] has changed the ClientHello.
    pub fn accept(&self, is_sni_masked: bool) -> Result<ServerConnection, Error> {
        let configs = self.security.server_configs()?;
        let mut config = match is_sni_masked {
            true => configs.for_masked_sni.clone(),
            false => configs.standard.clone(),
        };
        config.alpn_protocols = alpn_ids(self.protocols);
        ServerConnection::new(Arc::new(config))
    }

    /// Counts a failed handshake, and logs it at a limited rate.
    pub fn log_rejection(&self, address: Option<SocketAddr>, error: &io::Error) {
        if let Some(reason) = RefusalReason::of(error) {
            let host = address.map(|address| address.ip());
            (self.security.clients).refuse(host, reason, error.to_string(), Instant::now());
        }
        self.security.rejections.log(self.endpoint, address, error);
    }
}
