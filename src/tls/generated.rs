//! The self-signed certificate of `--auto-tls`. It is stored where etcd stores it, and reused after a restart.

use super::certificate::Certificate;
use super::files::{LoadedTlsFile, TlsError};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, KeyUsagePurpose,
    PKCS_ECDSA_P521_SHA512, SanType,
};
use ringd_config::security::{FilePathWithFlag, KeyPair, SelfSignedCertificate};
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The length of a year in etcd's certificates.
const YEAR: Duration = Duration::from_secs(365 * 24 * 3600);

/// Returns the certificate and key files, generating them if one is missing or the certificate is not currently valid.
pub(super) fn pair(generated: &SelfSignedCertificate) -> Result<KeyPair, TlsError> {
    let named = |name: &str| FilePathWithFlag {
        flag: "auto-tls",
        path: generated.directory.join(name),
    };
    let pair = KeyPair {
        certificate: named("cert.pem"),
        key: named("key.pem"),
    };
    if !pair.key.path.exists() || !has_valid_certificate(&pair.certificate) {
        let to_error = |error: io::Error| {
            LoadedTlsFile::new(&pair.certificate)
                .error(format!("failed to generate a self-signed certificate: {error}"))
        };
        generate(generated, &pair).map_err(to_error)?;
    }
    Ok(pair)
}

/// Whether the file has a certificate within its validity period.
fn has_valid_certificate(named: &FilePathWithFlag) -> bool {
    let mut file = LoadedTlsFile::new(named);
    let now = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default()
        .as_secs();
    let certificates = file.refresh().and_then(|_| file.certificates()).unwrap_or_default();
    let certificate = certificates.first().and_then(|der| Certificate::parse(der).ok());
    certificate.is_some_and(|certificate| certificate.valid.contains(&(now as i64)))
}

fn generate(generated: &SelfSignedCertificate, pair: &KeyPair) -> io::Result<()> {
    let key = rcgen::KeyPair::generate_for(&PKCS_ECDSA_P521_SHA512).map_err(io::Error::other)?;
    let mut parameters = CertificateParams::default();
    parameters.distinguished_name = DistinguishedName::new();
    parameters.distinguished_name.push(DnType::OrganizationName, "etcd");
    let now = SystemTime::now();
    parameters.not_before = now.into();
    parameters.not_after = (now + YEAR * generated.years).into();
    parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    parameters.key_usages = vec![
        KeyUsagePurpose::DigitalSignature,
        KeyUsagePurpose::KeyEncipherment,
        KeyUsagePurpose::CrlSign,
    ];
    parameters.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    for host in &generated.hosts {
        parameters.subject_alt_names.push(match host.parse() {
            Ok(address) => SanType::IpAddress(address),
            Err(_) => SanType::DnsName(host.as_str().try_into().map_err(io::Error::other)?),
        });
    }
    let certificate = parameters.self_signed(&key).map_err(io::Error::other)?;
    fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(&generated.directory)?;
    write(&pair.key.path, &key.serialize_pem())?;
    write(&pair.certificate.path, &certificate.pem())?;
    tracing::warn!(
        path = %pair.certificate.path.display(),
        years = generated.years,
        "automatically generate certificates"
    );
    Ok(())
}

/// Writes a file that only its owner can read.
fn write(path: &Path, text: &str) -> io::Result<()> {
    let mut file = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(path)?;
    file.write_all(text.as_bytes())
}
