//! Test CAs, and the certificates and CRLs that they issue for servers and clients.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::Arc,
};

use crate::TestDirectory;
use rcgen::{
    BasicConstraints, Certificate, CertificateParams, CertificateRevocationList, CertificateRevocationListParams,
    DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose,
    PKCS_ECDSA_P256_SHA256, RevokedCertParams, SerialNumber, date_time_ymd,
};
use rustls::{
    ClientConfig, RootCertStore,
    crypto::aws_lc_rs,
    pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer},
};

/// The default SANs. They include the loopback addresses, so that no DNS lookup is needed.
pub const LOOPBACK_SANS: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

/// A certificate authority.
pub struct CertificateAuthority {
    params: CertificateParams,
    key: KeyPair,
    certificate: Certificate,
}

/// A certificate with its key.
pub struct CertificateAndKey {
    pub certificate: Certificate,
    pub key: KeyPair,
    serial: SerialNumber,
}

fn named(name: &str) -> DistinguishedName {
    let mut full = DistinguishedName::new();
    full.push(DnType::CommonName, name);
    full
}

impl CertificateAuthority {
    /// A root CA like kubeadm's, whose key usage lacks cRLSign.
    pub fn new(name: &str) -> Self {
        Self::with_key(name, KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).expect("a key"))
    }

    /// Creates a root CA with the given key pair.
    pub fn with_key(name: &str, key: KeyPair) -> Self {
        Self::signed_by(None, name, key)
    }

    /// An intermediate CA signed by this one.
    pub fn authority(&self, name: &str) -> Self {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).expect("a key");
        Self::signed_by(Some(self), name, key)
    }

    fn signed_by(issuer: Option<&CertificateAuthority>, name: &str, key: KeyPair) -> Self {
        let mut params = CertificateParams::default();
        params.distinguished_name = named(name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![
            KeyUsagePurpose::DigitalSignature,
            KeyUsagePurpose::KeyEncipherment,
            KeyUsagePurpose::KeyCertSign,
        ];
        let certificate = match issuer {
            None => params.self_signed(&key),
            Some(issuer) => params.signed_by(&key, &issuer.issuer()),
        };
        Self {
            certificate: certificate.expect("a certificate"),
            params,
            key,
        }
    }

    fn issuer(&self) -> Issuer<'_, &KeyPair> {
        Issuer::from_params(&self.params, &self.key)
    }

    /// The CA's certificate in PEM.
    pub fn pem(&self) -> String {
        self.certificate.pem()
    }

    /// Issues a certificate for localhost, valid for both server and client authentication.
    pub fn certify(&self, name: &str) -> CertificateAndKey {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).expect("a key");
        self.certify_key(name, &LOOPBACK_SANS, key)
    }

    /// Issues a client certificate whose validity has ended.
    pub fn certify_expired(&self) -> CertificateAndKey {
        let mut identity = self.certify("expired");
        let mut params = CertificateParams::default();
        params.serial_number = Some(identity.serial.clone());
        params.not_after = date_time_ymd(2000, 1, 1);
        identity.certificate = params.signed_by(&identity.key, &self.issuer()).expect("a certificate");
        identity
    }

    /// Issues a certificate for a key with these SANs. Without SANs it is valid for client authentication only.
    pub fn certify_key(&self, name: &str, sans: &[&str], key: KeyPair) -> CertificateAndKey {
        let sans: Vec<String> = sans.iter().map(|place| place.to_string()).collect();
        let mut params = CertificateParams::new(sans).expect("addresses and names");
        let serial = SerialNumber::from_slice(&rand::random::<u64>().to_be_bytes());
        params.serial_number = Some(serial.clone());
        params.distinguished_name = named(name);
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature, KeyUsagePurpose::KeyEncipherment];
        params.extended_key_usages.push(ExtendedKeyUsagePurpose::ClientAuth);
        if !params.subject_alt_names.is_empty() {
            params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
        }
        let certificate = params.signed_by(&key, &self.issuer()).expect("a certificate");
        CertificateAndKey {
            certificate,
            key,
            serial,
        }
    }

    /// Another certificate for localhost with the key of `identity`, in PEM.
    pub fn renew_until(&self, identity: &CertificateAndKey, end: std::time::SystemTime) -> String {
        let mut params = CertificateParams::new(LOOPBACK_SANS.map(String::from)).expect("addresses and names");
        params.distinguished_name = named("renewed");
        params.not_after = end.into();
        params
            .signed_by(&identity.key, &self.issuer())
            .expect("a certificate")
            .pem()
    }

    /// Another certificate with the key of `identity`, in PEM. Without usages it has no such extension.
    pub fn renew_for(&self, identity: &CertificateAndKey, sans: &[&str], usages: &[ExtendedKeyUsagePurpose]) -> String {
        let sans = Vec::from_iter(sans.iter().map(|place| place.to_string()));
        let mut params = CertificateParams::new(sans).expect("addresses and names");
        params.distinguished_name = named("renewed");
        params.extended_key_usages = usages.to_vec();
        let certificate = params.signed_by(&identity.key, &self.issuer());
        certificate.expect("a certificate").pem()
    }

    /// A CRL that revokes these certificates, signed although the CA's key usage lacks cRLSign.
    pub fn revoke<'a>(&self, revoked: impl IntoIterator<Item = &'a CertificateAndKey>) -> CertificateRevocationList {
        let begin = date_time_ymd(2020, 1, 1);
        let entry = |identity: &CertificateAndKey| RevokedCertParams {
            serial_number: identity.serial.clone(),
            revocation_time: begin,
            reason_code: None,
            invalidity_date: None,
        };
        let list = CertificateRevocationListParams {
            this_update: begin,
            next_update: date_time_ymd(2120, 1, 1),
            crl_number: SerialNumber::from(1u64),
            issuing_distribution_point: None,
            revoked_certs: revoked.into_iter().map(entry).collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        let mut signer = self.params.clone();
        signer.key_usages.clear();
        let signer = Issuer::from_params(&signer, &self.key);
        list.signed_by(&signer).expect("a list")
    }

    /// A client configuration that trusts this CA and presents `identity`.
    pub fn client(&self, identity: Option<&CertificateAndKey>) -> Arc<ClientConfig> {
        let mut trusted = RootCertStore::empty();
        trusted.add(self.certificate.der().clone()).expect("a CA");
        let builder = ClientConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
            .with_safe_default_protocol_versions()
            .expect("versions of TLS")
            .with_root_certificates(trusted);
        Arc::new(match identity {
            None => builder.with_no_client_auth(),
            Some(identity) => {
                let key = PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(identity.key.serialize_der()));
                let chain = vec![identity.certificate.der().clone()];
                builder
                    .with_client_auth_cert(chain, key)
                    .expect("a certificate and its key")
            }
        })
    }
}

/// The key inside the PKCS#8 wrapper: PKCS#1 or SEC1, depending on the algorithm.
pub fn unwrap_pkcs8(key: &KeyPair) -> Vec<u8> {
    // PKCS#8 is a DER sequence of the version, the algorithm and the key.
    let whole = key.serialized_der();
    let mut rest = element(whole).0;
    for _ in 0..2 {
        rest = element(rest).1;
    }
    element(rest).0.to_vec()
}

/// The content of a DER element, and the bytes after it.
fn element(der: &[u8]) -> (&[u8], &[u8]) {
    let (length, start) = match der[1] {
        short @ 0..0x80 => (usize::from(short), 2),
        long => {
            let bytes = usize::from(long & 0x7f);
            let length = der[2..2 + bytes]
                .iter()
                .fold(0, |length, byte| length << 8 | usize::from(*byte));
            (length, 2 + bytes)
        }
    };
    der[start..].split_at(length)
}

/// The certificate and key files for a server's flags.
pub struct TlsFiles {
    directory: TestDirectory,
}

impl TlsFiles {
    /// Writes the files of a member that presents `identity` to clients and peers, and trusts `authority`.
    pub fn of(authority: &CertificateAuthority, identity: &CertificateAndKey) -> Self {
        let files = Self {
            directory: TestDirectory::create().expect("a temporary directory"),
        };
        files.write("ca.crt", authority.pem());
        files.write("server.crt", identity.certificate.pem());
        files.write("server.key", identity.key.serialize_pem());
        files
    }

    /// Writes a file into the certificate directory.
    pub fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        fs::write(self.path(name), content).expect("a file is written");
    }

    /// The path of a file in the certificate directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// The flags for mutual TLS with clients.
    pub fn for_clients(&self) -> Vec<String> {
        flags(self.directory.path(), "")
    }

    /// The flags for mutual TLS between peers.
    pub fn for_peers(&self) -> Vec<String> {
        flags(self.directory.path(), "peer-")
    }
}

fn flags(directory: &Path, prefix: &str) -> Vec<String> {
    let file = |flag: &str, name: &str| format!("--{prefix}{flag}={}", directory.join(name).display());
    vec![
        file("cert-file", "server.crt"),
        file("key-file", "server.key"),
        file("trusted-ca-file", "ca.crt"),
        format!("--{prefix}client-cert-auth"),
    ]
}

/// Borrows flags in the form that `Server` takes.
pub fn as_args(flags: &[String]) -> Vec<&str> {
    flags.iter().map(String::as_str).collect()
}
