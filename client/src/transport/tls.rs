//! TLS options, and the rustls configuration that is built from them.

use super::endpoint::Endpoint;
use crate::{Error, Result};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::crypto::{self, CryptoProvider};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime, pem::PemObject};
use rustls::server::ParsedCertificate;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use std::sync::{Arc, OnceLock};
use std::{fmt, io};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::{TlsConnector, client::TlsStream};

/// How the client verifies servers, and how it identifies itself. See [`crate::ClientBuilder::tls`].
///
/// ```no_run
/// # fn main() -> std::io::Result<()> {
/// use std::fs::read;
///
/// let tls = ringd_client::TlsOptions::new()
///     .ca_pem(read("ca.crt")?)
///     .identity_pem(read("client.crt")?, read("client.key")?);
/// # Ok(()) }
/// ```
#[derive(Clone, Default)]
#[must_use]
pub struct TlsOptions {
    authorities: Vec<Vec<u8>>,
    identity: Option<(Vec<u8>, Vec<u8>)>,
    server_name: Option<String>,
    skips_verification: bool,
}

impl TlsOptions {
    /// Trusts the system's CAs, and presents no client certificate.
    pub fn new() -> Self {
        Self::default()
    }

    /// Trusts the CAs in this PEM text instead of the system's. Further calls add more.
    pub fn ca_pem(mut self, certificates: impl Into<Vec<u8>>) -> Self {
        self.authorities.push(certificates.into());
        self
    }

    /// Presents this certificate chain for mTLS. The key can be PKCS#8, PKCS#1 or SEC1, and must not be encrypted.
    pub fn identity_pem(mut self, chain: impl Into<Vec<u8>>, key: impl Into<Vec<u8>>) -> Self {
        self.identity = Some((chain.into(), key.into()));
        self
    }

    /// Checks the servers' certificates against this name instead of each endpoint's host.
    pub fn server_name(mut self, name: impl Into<String>) -> Self {
        self.server_name = Some(name.into());
        self
    }

    /// Accepts any server certificate. Anyone on the network path can then impersonate the server.
    pub fn insecure_skip_verify(mut self, skip: bool) -> Self {
        self.skips_verification = skip;
        self
    }

    /// The rustls configuration, for other connections to the same servers, such as to their `/metrics` endpoint.
    pub fn rustls_config(&self) -> Result<ClientConfig> {
        self.build().map(Arc::unwrap_or_clone)
    }

    fn build(&self) -> Result<Arc<ClientConfig>> {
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
        let mut config = match &self.identity {
            None => builder.with_no_client_auth(),
            Some((chain, key)) => {
                let identity = SingleCertAndKey::from(identity(chain, key, &provider)?);
                builder.with_client_cert_resolver(Arc::new(identity))
            }
        };
        config.alpn_protocols = vec![b"h2".to_vec()];
        Ok(Arc::new(config))
    }

    fn trust(&self, provider: &Arc<CryptoProvider>) -> Result<TrustedRoots> {
        let (mut roots, mut listed) = (RootCertStore::empty(), Vec::new());
        for pem in &self.authorities {
            listed.extend(certificates(pem, "CA certificate")?);
        }
        for certificate in &listed {
            roots.add(certificate.clone()).map_err(invalid("CA certificate"))?;
        }
        if self.authorities.is_empty() {
            roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        }
        let chains = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider.clone())
            .build()
            .map_err(invalid("the system has no usable CA certificates; configure a CA"))?;
        Ok(TrustedRoots { chains, listed })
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
pub(super) struct TlsContext(OnceLock<Result<Arc<ClientConfig>>>);

impl TlsContext {
    pub fn target(&self, options: Option<&TlsOptions>, endpoint: &Endpoint) -> Result<TlsTarget> {
        let default = TlsOptions::new();
        let options = options.unwrap_or(&default);
        let connector = self.0.get_or_init(|| options.build()).clone()?.into();
        let name = options.server_name.as_ref().unwrap_or(&endpoint.server_name);
        let subject = format!("endpoint {:?}: TLS server name {name:?}", endpoint.text);
        let name = ServerName::try_from(name.clone()).map_err(invalid(&subject))?;
        Ok(TlsTarget { connector, name })
    }
}

pub(super) struct TlsTarget {
    connector: TlsConnector,
    name: ServerName<'static>,
}

impl TlsTarget {
    pub async fn connect<S: AsyncRead + AsyncWrite + Unpin>(&self, socket: S) -> io::Result<TlsStream<S>> {
        self.connector.connect(self.name.clone(), socket).await
    }
}

fn invalid<E: fmt::Display>(subject: &str) -> impl Fn(E) -> Error {
    move |error| Error::Config(format!("{subject}: {error}"))
}

fn without_bom(text: &[u8]) -> &[u8] {
    text.strip_prefix("\u{feff}".as_bytes()).unwrap_or(text)
}

fn certificates(pem: &[u8], subject: &str) -> Result<Vec<CertificateDer<'static>>> {
    let parsed: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(without_bom(pem)).collect();
    let certificates = parsed.map_err(invalid(subject))?;
    if certificates.is_empty() {
        return Err(invalid(subject)("no certificate in PEM format was found"));
    }
    Ok(certificates)
}

/// Loads the client's certificate chain and key. Judging the certificate is left to the server: rustls's own check that
/// the two match rejects whatever webpki cannot parse, such as the X.509 v1 certificates of `openssl x509 -req`.
fn identity(chain: &[u8], key: &[u8], provider: &CryptoProvider) -> Result<CertifiedKey> {
    const SUBJECT: &str = "client certificate and key";
    let chain = certificates(chain, "client certificate")?;
    let key = PrivateKeyDer::from_pem_slice(without_bom(key))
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
        match trust.chains.verify_server_cert(leaf, intermediates, name, ocsp, now) {
            // `openssl req -x509` marks a self-signed certificate as a CA. Go accepts it from a server if it is
            // itself trusted, and webpki does not. webpki reports this only after it has checked the validity period.
            Err(rustls::Error::InvalidCertificate(CertificateError::Other(error)))
                if matches!(error.0.downcast_ref(), Some(webpki::Error::CaUsedAsEndEntity))
                    && trust.listed.iter().any(|listed| listed == leaf) =>
            {
                verify_server_name(&ParsedCertificate::try_from(leaf)?, name)?;
                Ok(ServerCertVerified::assertion())
            }
            result => result,
        }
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
