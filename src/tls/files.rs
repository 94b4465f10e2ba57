//! Reads certificate, key and CRL files leniently: PEM with surrounding text, DER, and text in other encodings.

use super::certificate::Certificate;
use crate::limits::FILE_BYTES_MAX;
use ringd_config::input::{self, Pem};
use ringd_config::security::FilePathWithFlag;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};
use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

/// A file modified more recently than this may change again without a change of size or timestamp.
const FILE_SETTLED: Duration = Duration::from_secs(1);

/// An error in a certificate, key or CRL file.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("--{flag}: {path}: {problem}")]
pub struct TlsError {
    /// The flag that names the file.
    pub flag: String,
    /// The file's path.
    pub path: PathBuf,
    /// The problem, and how to fix it.
    pub problem: String,
}

/// A file named by a flag, with its content as last read.
#[derive(Debug)]
pub struct LoadedTlsFile {
    flag: String,
    path: PathBuf,
    stamp: Option<FileChangeFingerprint>,
    bytes: Vec<u8>,
}

/// The metadata that changes when a file is written or replaced, also through a symlink.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct FileChangeFingerprint {
    file: (u64, u64),
    length: u64,
    changed: (i64, i64),
}

impl FileChangeFingerprint {
    fn of(metadata: &Metadata) -> FileChangeFingerprint {
        FileChangeFingerprint {
            file: (metadata.dev(), metadata.ino()),
            length: metadata.len(),
            changed: (metadata.ctime(), metadata.ctime_nsec()),
        }
    }

    /// Whether the file's last change is old enough for a further change to be detectable: timestamps are coarse.
    fn is_settled(&self) -> bool {
        let now = SystemTime::now()
            .duration_since(SystemTime::UNIX_EPOCH)
            .unwrap_or_default();
        now.as_secs() as i64 > self.changed.0 + FILE_SETTLED.as_secs() as i64
    }
}

impl LoadedTlsFile {
    /// Creates a `LoadedTlsFile` for this path without reading it.
    pub fn new(named: &FilePathWithFlag) -> LoadedTlsFile {
        LoadedTlsFile {
            flag: named.flag.to_string(),
            path: named.path.clone(),
            stamp: None,
            bytes: Vec::new(),
        }
    }

    /// The file's path.
    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Builds an error about this file.
    pub fn error(&self, problem: impl ToString) -> TlsError {
        TlsError {
            flag: self.flag.clone(),
            path: self.path.clone(),
            problem: problem.to_string(),
        }
    }

    /// Reloads the file if its metadata has changed. Returns whether its content has changed.
    pub(super) fn refresh(&mut self) -> Result<bool, TlsError> {
        let to_error = |error: io::Error| self.error(error);
        let metadata = fs::metadata(&self.path).map_err(to_error)?;
        let stamp = FileChangeFingerprint::of(&metadata);
        if self.stamp == Some(stamp) {
            return Ok(false);
        }
        if !metadata.is_file() {
            return Err(self.error("not a regular file"));
        }
        if metadata.len() > FILE_BYTES_MAX {
            return Err(self.error(format!("file exceeds the limit of {} MiB", FILE_BYTES_MAX >> 20)));
        }
        let bytes = fs::read(&self.path).map_err(to_error)?;
        self.stamp = stamp.is_settled().then_some(stamp);
        let has_changed = bytes != self.bytes;
        self.bytes = bytes;
        Ok(has_changed)
    }

    /// Returns the certificates; fails if there is none. etcd reads a CA under any label, such as `TRUSTED
    /// CERTIFICATE`.
    pub(super) fn certificates(&self) -> Result<Vec<CertificateDer<'static>>, TlsError> {
        let mut found = Vec::new();
        for (label, content) in self.blocks() {
            let is_certificate = |der: &Vec<u8>| Certificate::parse(&der[..].into()).is_ok();
            if matches!(&*label, "" | "CERTIFICATE") || content.as_ref().is_ok_and(is_certificate) {
                found.push(content?.into());
            }
        }
        match found.is_empty() {
            true => Err(self.error(self.missing("certificate", "CERTIFICATE"))),
            false => Ok(found),
        }
    }

    /// Returns the certificate revocation lists (CRLs); fails if there is none.
    pub(super) fn revocation_lists(&self) -> Result<Vec<CertificateRevocationListDer<'static>>, TlsError> {
        let found: Result<Vec<_>, _> = self.labelled("X509 CRL").map(|der| der.map(Into::into)).collect();
        match found? {
            found if found.is_empty() => Err(self.error(self.missing("revocation list", "X509 CRL"))),
            found => Ok(found),
        }
    }

    /// The file's raw content.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Returns the public key as a `SubjectPublicKeyInfo` or an `RSAPublicKey`. The file may also be a certificate.
    pub fn public_key(&self) -> Result<Vec<u8>, TlsError> {
        let found = self.labelled("PUBLIC KEY").chain(self.labelled("CERTIFICATE")).next();
        let der = found.ok_or_else(|| self.error(self.missing("public key", "PUBLIC KEY")))??;
        Ok(match Certificate::parse(&der[..].into()) {
            Ok(certificate) => certificate.public_key.to_vec(),
            Err(_) => der,
        })
    }

    /// Returns the private key. As in Go, the format is detected from the content, not from the PEM label.
    pub fn key(&self) -> Result<PrivateKeyDer<'static>, TlsError> {
        let found = self.labelled("PRIVATE KEY").next();
        let der = found.ok_or_else(|| self.error(self.missing("private key", "PRIVATE KEY")))??;
        PrivateKeyDer::try_from(der).map_err(|_| match Pem::parse(&self.bytes).is_encrypted {
            true => self.error("the key is encrypted; remove the passphrase with `openssl pkey -in KEY -out PLAIN`"),
            false => self.error("the key is not in PKCS#8, PKCS#1 or SEC1 format"),
        })
    }

    /// The content of the PEM blocks whose label ends with `end`, or of a DER file.
    fn labelled(&self, end: &str) -> impl Iterator<Item = Result<Vec<u8>, TlsError>> {
        let blocks = self.blocks().into_iter();
        blocks.filter_map(move |(label, content)| (label.is_empty() || label.ends_with(end)).then_some(content))
    }

    /// The PEM blocks with their labels. A DER file is one block with an empty label.
    fn blocks(&self) -> Vec<(String, Result<Vec<u8>, TlsError>)> {
        let pem = Pem::parse(&self.bytes);
        let path = self.path.display();
        if pem.has_skipped_block {
            tracing::warn!(%path, "ignoring a PEM block that does not begin on a line of its own");
        }
        let blocks = pem.blocks.into_iter();
        blocks
            .map(|(label, content)| (label, content.map_err(|problem| self.error(problem))))
            .collect()
    }

    fn missing(&self, what: &str, label: &str) -> String {
        let others = Vec::from_iter(Pem::parse(&self.bytes).blocks.into_iter().map(|(label, _)| label));
        if !others.is_empty() {
            return format!("no {what} found, only {}", others.join(", "));
        }
        match input::text(&self.bytes) {
            Err(cause) => format!("no {what} found: {cause}"),
            Ok(text) if text.trim().is_empty() => format!("no {what} found: the file is empty"),
            Ok(_) => format!("no {what} found: expected -----BEGIN {label}-----"),
        }
    }
}
