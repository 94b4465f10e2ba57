//! Checks the validity periods of a member's own certificates, which otherwise only the other side of a handshake does.

use super::certificate::Certificate;
use super::files::{LoadedTlsFile, TlsError};
use super::material;
use ringd_config::security::{FilePathWithFlag, TlsSettings};
use rustls::pki_types::CertificateDer;
use x509_parser::time::ASN1Time;

/// Fails if a leaf certificate is outside its validity period, or if all trusted CAs are.
pub fn check_validity(settings: &TlsSettings) -> Result<(), TlsError> {
    for pair in settings.key_pair.iter().chain(&settings.client_key_pair) {
        let files = [load(&pair.certificate)?, load(&pair.key)?];
        if let Some(problem) = material::certified_key(&files)?.cert.first().and_then(period_problem) {
            return Err(files[0].error(format!("the certificate {problem}")));
        }
    }
    if let Some(named) = &settings.trusted_ca {
        let file = load(named)?;
        let problems: Option<Vec<String>> = file.certificates()?.iter().map(period_problem).collect();
        if let Some(problem) = problems.unwrap_or_default().first() {
            return Err(file.error(format!("no CA is valid now; the first {problem}")));
        }
    }
    Ok(())
}

fn load(named: &FilePathWithFlag) -> Result<LoadedTlsFile, TlsError> {
    let mut file = LoadedTlsFile::new(named);
    file.refresh()?;
    Ok(file)
}

fn period_problem(der: &CertificateDer<'_>) -> Option<String> {
    let (start, end) = Certificate::parse(der).ok()?.valid.into_inner();
    let date = |time: i64| ASN1Time::from_timestamp(time).map_or_else(|_| time.to_string(), |date| date.to_string());
    let now = ASN1Time::now().timestamp();
    if now < start {
        return Some(format!("is not valid before {}", date(start)));
    }
    (now > end).then(|| format!("has expired at {}", date(end)))
}
