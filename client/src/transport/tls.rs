//! TLS options, and the rustls configuration that is built from them.

use super::endpoint::Endpoint;
use super::pem_source::{PemSource, ReadFile};
use crate::texts::{CA_CERTIFICATE, CLIENT_CERTIFICATE};
use crate::{Error, Result};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::crypto::{self, CryptoProvider};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime, pem::PemObject};
use rustls::server::ParsedCertificate;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{AlertDescription, CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::{fmt, io};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::{TlsConnector, client::TlsStream};

type NameCheck = fn(&[u8], &str) -> bool;

/// How the client verifies servers, and how it identifies itself. See [`crate::ClientBuilder::tls`].
///
/// ```
/// let tls = ringd_client::TlsOptions::new()
///     .ca_file("ca.crt")
///     .identity_files("client.crt", "client.key");
/// ```
#[derive(Clone, Default)]
#[must_use]
pub struct TlsOptions {
    authorities: Vec<PemSource>,
    identity: Option<[PemSource; 2]>,
    read_file: Option<ReadFile>,
    server_name: Option<String>,
    skips_verification: bool,
    name_check: Option<NameCheck>,
    prebuilt: Option<Arc<ClientConfig>>,
}

impl TlsOptions {
    /// Trusts the system's CAs, and presents no client certificate.
    pub fn new() -> Self {
        Self::default()
    }

    /// Uses this configuration, except for its ALPN protocols. Of the other options only
    /// [`server_name`](Self::server_name) applies.
    pub fn from_rustls(config: Arc<ClientConfig>) -> Self {
        Self {
            prebuilt: Some(config),
            ..Self::default()
        }
    }

    /// Trusts the CAs in this PEM text instead of the system's. Further calls add more.
    pub fn ca_pem(mut self, certificates: impl Into<Vec<u8>>) -> Self {
        self.authorities.push(PemSource::from_text(certificates));
        self
    }

    /// Presents this certificate chain for mTLS. The key can be PKCS#8, PKCS#1 or SEC1, and must not be encrypted.
    pub fn identity_pem(mut self, chain: impl Into<Vec<u8>>, key: impl Into<Vec<u8>>) -> Self {
        self.identity = Some([PemSource::from_text(chain), PemSource::from_text(key)]);
        self
    }

    /// Like [`Self::ca_pem`], with a file that is read again for each new connection.
    pub fn ca_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.authorities.push(PemSource::from_file(path));
        self
    }

    /// Like [`Self::identity_pem`], with files that are read again for each new connection, so that a renewed
    /// certificate needs no restart. While the files are missing or invalid, their previous content is used.
    pub fn identity_files(mut self, chain: impl Into<PathBuf>, key: impl Into<PathBuf>) -> Self {
        self.identity = Some([PemSource::from_file(chain), PemSource::from_file(key)]);
        self
    }

    /// Reads the files with this function, which may block and returns PEM, for example to decrypt or convert them.
    pub fn read_files_with(mut self, read: fn(&Path) -> io::Result<Vec<u8>>) -> Self {
        self.read_file = Some(read);
        self
    }

    /// Checks the servers' certificates against this name instead of each endpoint's host.
    pub fn server_name(mut self, name: impl Into<String>) -> Self {
        self.server_name = Some(name.into());
        self
    }

    /// Accepts a server's certificate that is itself listed as a CA, but lacks the server's name, if this function
    /// returns true for its DER form and that name. It can look at the common name, for example, as curl does.
    pub fn check_listed_names_with(mut self, check: fn(&[u8], &str) -> bool) -> Self {
        self.name_check = Some(check);
        self
    }

    /// Accepts any server certificate. Anyone on the network path can then impersonate the server.
    pub fn insecure_skip_verify(mut self, skip: bool) -> Self {
        self.skips_verification = skip;
        self
    }

    /// The rustls configuration, for other connections to the same servers, such as to their `/metrics` endpoint.
    pub fn rustls_config(&self) -> Result<ClientConfig> {
        self.refreshed()?.build().map(Arc::unwrap_or_clone)
    }

    fn sources(&self) -> impl Iterator<Item = &PemSource> {
        self.authorities.iter().chain(self.identity.iter().flatten())
    }

    /// A copy with the present content of the files.
    fn refreshed(&self) -> Result<Self> {
        let mut options = self.clone();
        for source in options
            .authorities
            .iter_mut()
            .chain(options.identity.iter_mut().flatten())
        {
            source.refresh(self.read_file)?;
        }
        Ok(options)
    }

    fn build(&self) -> Result<Arc<ClientConfig>> {
        let mut config = match &self.prebuilt {
            Some(config) => ClientConfig::clone(config),
            None => self.config_from_pem()?,
        };
        // No server selects the second. It tells ringd that this client checks an endpoint's health itself, and so may
        // connect to a member that is not ready.
        config.alpn_protocols = vec![b"h2".to_vec(), b"ringd-client".to_vec()];
        Ok(Arc::new(config))
    }

    fn config_from_pem(&self) -> Result<ClientConfig> {
        let provider = Arc::new(crypto::aws_lc_rs::default_provider());
        let trust = if self.skips_verification {
            None
        } else {
            Some(self.trust(&provider)?)
        };
        let builder = ClientConfig::builder_with_provider(provider.clone())
            .with_safe_default_protocol_versions()
            .map_err(invalid("TLS versions"))?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(TlsServerVerifier {
                trust,
                provider: provider.clone(),
            }));
        Ok(match &self.identity {
            None => builder.with_no_client_auth(),
            Some([chain, key]) => {
                let identity = SingleCertAndKey::from(identity(chain, key, &provider)?);
                builder.with_client_cert_resolver(Arc::new(identity))
            }
        })
    }

    fn trust(&self, provider: &Arc<CryptoProvider>) -> Result<TrustedRoots> {
        let (mut roots, mut listed) = (RootCertStore::empty(), Vec::new());
        for pem in &self.authorities {
            listed.extend(certificates(pem, CA_CERTIFICATE)?);
        }
        for certificate in &listed {
            roots.add(certificate.clone()).map_err(invalid(CA_CERTIFICATE))?;
        }
        if self.authorities.is_empty() {
            roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        }
        let chains = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider.clone())
            .build()
            .map_err(invalid("the system has no usable CA certificates; configure a CA"))?;
        Ok(TrustedRoots {
            chains,
            listed,
            name_check: self.name_check,
        })
    }
}

impl fmt::Debug for TlsOptions {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("TlsOptions")
            .field("has_identity", &self.identity.is_some())
            .field("server_name", &self.server_name)
            .field("insecure_skip_verify", &self.skips_verification)
            .finish_non_exhaustive()
    }
}

/// The TLS configuration that all endpoints share. It is built on first use, because loading the system's CAs is slow.
#[derive(Default)]
pub(super) struct TlsContext(OnceLock<Result<Arc<Mutex<LoadedConfig>>>>);

impl TlsContext {
    pub(crate) fn target(&self, options: Option<&TlsOptions>, endpoint: &Endpoint) -> Result<TlsTarget> {
        let default = TlsOptions::new();
        let options = options.unwrap_or(&default);
        let loaded = self.0.get_or_init(|| LoadedConfig::new(options)).clone()?;
        let name = options.server_name.as_ref().unwrap_or(&endpoint.server_name);
        let subject = format!("endpoint {:?}: TLS server name {name:?}", endpoint.text);
        let name = ServerName::try_from(name.clone()).map_err(invalid(&subject))?;
        Ok(TlsTarget {
            loaded,
            name,
            has_files: options.sources().any(|source| source.file.is_some()),
            has_identity: options.identity.is_some(),
        })
    }
}

/// The last valid content of the files, and the configuration that was built from it.
struct LoadedConfig {
    options: TlsOptions,
    config: Arc<ClientConfig>,
    /// Why the last reload failed, so that each failure is logged once.
    problem: Option<String>,
}

impl LoadedConfig {
    fn new(options: &TlsOptions) -> Result<Arc<Mutex<Self>>> {
        let options = options.refreshed()?;
        Ok(Arc::new(Mutex::new(Self {
            config: options.build()?,
            options,
            problem: None,
        })))
    }

    fn current(&mut self) -> Arc<ClientConfig> {
        let problem = self.reload().err().map(|error| error.to_string());
        if let Some(error) = problem.as_deref().filter(|_| problem != self.problem) {
            tracing::warn!(
                error,
                "failed to reload certificate or key files; keeping the previous ones"
            );
        }
        self.problem = problem;
        self.config.clone()
    }

    /// A new configuration has no TLS sessions, whose resumption would present the old certificate.
    fn reload(&mut self) -> Result<()> {
        let options = self.options.refreshed()?;
        if !options.sources().eq(self.options.sources()) {
            self.config = options.build()?;
            self.options = options;
            tracing::info!("reloaded certificate and key files");
        }
        Ok(())
    }
}

pub(super) struct TlsTarget {
    loaded: Arc<Mutex<LoadedConfig>>,
    name: ServerName<'static>,
    has_files: bool,
    has_identity: bool,
}

impl TlsTarget {
    pub(crate) async fn connect<S: AsyncRead + AsyncWrite + Unpin>(&self, socket: S) -> io::Result<TlsStream<S>> {
        let loaded = self.loaded.clone();
        let current = move || loaded.lock().unwrap_or_else(PoisonError::into_inner).current();
        let config = if self.has_files {
            tokio::task::spawn_blocking(current).await?
        } else {
            current()
        };
        TlsConnector::from(config).connect(self.name.clone(), socket).await
    }

    /// What an error of TLS means for the operator.
    pub(crate) fn cause(&self, error: &io::Error) -> Option<String> {
        use AlertDescription::{InternalError, NoApplicationProtocol, ProtocolVersion, UnrecognisedName};
        use rustls::Error::{AlertReceived, InvalidCertificate, InvalidMessage};
        Some(match error.get_ref()?.downcast_ref::<rustls::Error>()? {
            InvalidMessage(_) => "the server does not use TLS on this port".to_string(),
            InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature) => {
                format!("no trusted {CA_CERTIFICATE} has signed the server's certificate")
            }
            InvalidCertificate(_) => "the server's certificate is invalid".to_string(),
            AlertReceived(InternalError | NoApplicationProtocol | ProtocolVersion | UnrecognisedName) => return None,
            // With TLS 1.2, this alert stands for both.
            AlertReceived(AlertDescription::HandshakeFailure) => {
                format!("the server requires a {CLIENT_CERTIFICATE} that it trusts, or another cipher suite")
            }
            AlertReceived(_) if !self.has_identity => format!("the server requires a {CLIENT_CERTIFICATE}"),
            AlertReceived(AlertDescription::CertificateExpired) => {
                format!("the {CLIENT_CERTIFICATE} has expired or is not valid yet")
            }
            AlertReceived(AlertDescription::UnknownCA) => {
                format!("the server does not trust the {CLIENT_CERTIFICATE}'s issuer")
            }
            AlertReceived(_) => {
                format!("the server refuses the {CLIENT_CERTIFICATE}; check its validity period, issuer and names")
            }
            _ => return None,
        })
    }
}

fn invalid<E: fmt::Display>(subject: &str) -> impl Fn(E) -> Error {
    move |error| Error::Config(format!("{subject}: {error}"))
}

fn certificates(pem: &PemSource, subject: &str) -> Result<Vec<CertificateDer<'static>>> {
    let parsed: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&pem.text()).collect();
    let certificates = parsed.map_err(invalid(subject))?;
    if certificates.is_empty() {
        return Err(invalid(subject)("no certificate in PEM format was found"));
    }
    Ok(certificates)
}

/// Loads the client's certificate chain and key. Judging the certificate is left to the server: rustls's own check that
/// the two match rejects whatever webpki cannot parse, such as the X.509 v1 certificates of `openssl x509 -req`.
fn identity(chain: &PemSource, key: &PemSource, provider: &CryptoProvider) -> Result<CertifiedKey> {
    const SUBJECT: &str = "client certificate and key";
    let chain = certificates(chain, CLIENT_CERTIFICATE)?;
    let key = PrivateKeyDer::from_pem_slice(&key.text())
        .map_err(invalid("client key (expected an unencrypted private key in PEM)"))?;
    let key = provider.key_provider.load_private_key(key).map_err(invalid(SUBJECT))?;
    // A certificate of any version contains the DER encoding of its public key.
    let is_certified = |public: &[u8]| chain[0].windows(public.len()).any(|part| part == public);
    if key.public_key().is_some_and(|public| !is_certified(&public)) {
        return Err(invalid(SUBJECT)("the key does not match the first certificate"));
    }
    Ok(CertifiedKey::new(chain, key))
}

#[derive(Debug)]
struct TrustedRoots {
    chains: Arc<WebPkiServerVerifier>,
    /// The certificates that the user listed as CAs.
    listed: Vec<CertificateDer<'static>>,
    name_check: Option<NameCheck>,
}

#[derive(Debug)]
struct TlsServerVerifier {
    /// The CAs to verify the server's certificate against; `None` accepts every certificate. Its signature then proves
    /// nothing, and is not checked, which would reject an X.509 v1 certificate.
    trust: Option<TrustedRoots>,
    provider: Arc<CryptoProvider>,
}

impl ServerCertVerifier for TlsServerVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let Some(trust) = &self.trust else {
            return Ok(ServerCertVerified::assertion());
        };
        let is_listed = || trust.listed.iter().any(|listed| listed == leaf);
        let verified = match trust.chains.verify_server_cert(leaf, intermediates, name, ocsp, now) {
            // `openssl req -x509` marks a self-signed certificate as a CA. Go accepts it from a server if it is
            // itself trusted, and webpki does not. webpki reports this only after it has checked the validity period.
            Err(rustls::Error::InvalidCertificate(CertificateError::Other(error)))
                if matches!(error.0.downcast_ref(), Some(webpki::Error::CaUsedAsEndEntity)) && is_listed() =>
            {
                verify_server_name(&ParsedCertificate::try_from(leaf)?, name)
            }
            result => result.map(drop),
        };
        match verified {
            // The name is checked last.
            Err(rustls::Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            )) if is_listed() && trust.name_check.is_some_and(|check| check(leaf, &name.to_str())) => {}
            result => result?,
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        if self.trust.is_none() {
            return Ok(HandshakeSignatureValid::assertion());
        }
        crypto::verify_tls12_signature(
            message,
            leaf,
            signature,
            &self.provider.signature_verification_algorithms,
        )
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        if self.trust.is_none() {
            return Ok(HandshakeSignatureValid::assertion());
        }
        crypto::verify_tls13_signature(
            message,
            leaf,
            signature,
            &self.provider.signature_verification_algorithms,
        )
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}
