//! Files as people have them: PEM with text around it, DER, texts of other encodings.

use super::certificate::Certificate;
use crate::config::decode_text;
use crate::config::security::NamedFile;
use crate::limits::tls::{FILE_BYTES_MAX, FILE_SETTLED};
use base64::Engine;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};
use std::fmt::Display;
use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

/// As lenient as the decoders of Go and rustls together.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &base64::alphabet::STANDARD,
    GeneralPurposeConfig::new()
        .with_decode_allow_trailing_bits(true)
        .with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// Why TLS can't be had from a flag's file.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("--{flag}: {path}: {problem}")]
pub struct TlsError {
    /// The flag that names the file.
    pub flag: String,
    /// The file.
    pub path: PathBuf,
    /// What is wrong with it, and what to do.
    pub problem: String,
}

/// A file that a flag names, and what was last in it.
#[derive(Debug)]
pub struct File {
    flag: String,
    path: PathBuf,
    stamp: Option<Stamp>,
    bytes: Vec<u8>,
}

/// What changes when a file is written or exchanged, also through a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Stamp {
    file: (u64, u64),
    length: u64,
    changed: (i64, i64),
}

impl Stamp {
    fn of(metadata: &Metadata) -> Stamp {
        Stamp {
            file: (metadata.dev(), metadata.ino()),
            length: metadata.len(),
            changed: (metadata.ctime(), metadata.ctime_nsec()),
        }
    }

    /// Whether another change would show: the clock that stamps files is coarse.
    fn is_settled(&self) -> bool {
        let now = SystemTime::now()
            .duration_since(SystemTime::UNIX_EPOCH)
            .unwrap_or_default();
        now.as_secs() as i64 > self.changed.0 + FILE_SETTLED.as_secs() as i64
    }
}

impl File {
    /// One that was not read yet.
    pub fn new(named: &NamedFile) -> File {
        File {
            flag: named.flag.to_string(),
            path: named.path.clone(),
            stamp: None,
            bytes: Vec::new(),
        }
    }

    /// Where it is.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// An error about it.
    pub fn error(&self, problem: impl ToString) -> TlsError {
        TlsError {
            flag: self.flag.clone(),
            path: self.path.clone(),
            problem: problem.to_string(),
        }
    }

    /// Reads it if it may have changed. Whether it has.
    pub fn refresh(&mut self) -> Result<bool, TlsError> {
        let wrong = |error: io::Error| self.error(error);
        let metadata = fs::metadata(&self.path).map_err(wrong)?;
        let stamp = Stamp::of(&metadata);
        if self.stamp == Some(stamp) {
            return Ok(false);
        }
        if !metadata.is_file() {
            return Err(self.error("it is no file"));
        }
        if metadata.len() > FILE_BYTES_MAX {
            return Err(self.error(format!("it is longer than {} MiB", FILE_BYTES_MAX >> 20)));
        }
        let bytes = fs::read(&self.path).map_err(wrong)?;
        self.stamp = stamp.is_settled().then_some(stamp);
        let has_changed = bytes != self.bytes;
        self.bytes = bytes;
        Ok(has_changed)
    }

    /// The certificates in it, at least one. etcd reads a CA under any label, such as `TRUSTED CERTIFICATE`.
    pub fn certificates(&self) -> Result<Vec<CertificateDer<'static>>, TlsError> {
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

    /// The revocation lists in it, at least one.
    pub fn revocation_lists(&self) -> Result<Vec<CertificateRevocationListDer<'static>>, TlsError> {
        let found: Result<Vec<_>, _> = self.labelled("X509 CRL").map(|der| der.map(Into::into)).collect();
        match found? {
            found if found.is_empty() => Err(self.error(self.missing("revocation list", "X509 CRL"))),
            found => Ok(found),
        }
    }

    /// What is in it, to the byte.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// The public key in it, as a `SubjectPublicKeyInfo` or an `RSAPublicKey`; that of a certificate, too.
    pub fn public_key(&self) -> Result<Vec<u8>, TlsError> {
        let found = self.labelled("PUBLIC KEY").chain(self.labelled("CERTIFICATE")).next();
        let der = found.ok_or_else(|| self.error(self.missing("public key", "PUBLIC KEY")))??;
        Ok(match Certificate::parse(&der[..].into()) {
            Ok(certificate) => certificate.public_key.to_vec(),
            Err(_) => der,
        })
    }

    /// The private key in it. As in Go, its content tells the format, and not its label.
    pub fn key(&self) -> Result<PrivateKeyDer<'static>, TlsError> {
        let found = self.labelled("PRIVATE KEY").next();
        let der = found.ok_or_else(|| self.error(self.missing("private key", "PRIVATE KEY")))??;
        PrivateKeyDer::try_from(der).map_err(|_| match self.text().contains("ENCRYPTED") {
            true => self.error(
                "the key is encrypted; give one without a passphrase (`openssl pkey -in KEY -out PLAIN` makes it)",
            ),
            false => self.error("the key is not in the format PKCS#8, PKCS#1 or SEC1"),
        })
    }

    /// The content of the blocks whose label ends so, or of a DER file.
    fn labelled(&self, end: &str) -> impl Iterator<Item = Result<Vec<u8>, TlsError>> {
        let blocks = self.blocks().into_iter();
        blocks.filter_map(move |(label, content)| (label.is_empty() || label.ends_with(end)).then_some(content))
    }

    /// The PEM blocks with their labels. A DER file is one block with an empty label.
    fn blocks(&self) -> Vec<(String, Result<Vec<u8>, TlsError>)> {
        let text = self.text();
        if !text.contains("-----BEGIN") && self.bytes.first() == Some(&0x30) {
            return vec![(String::new(), Ok(self.bytes.clone()))];
        }
        let damaged = |problem: &dyn Display| self.error(format!("its PEM is damaged: {problem}"));
        let decode = |label: &str, rest: &str| {
            let end = format!("-----END {label}-----");
            let (body, _) = rest
                .split_once(&end)
                .ok_or_else(|| damaged(&format!("{end} is missing")))?;
            // Lines with a colon are headers.
            let lines = body.lines().filter(|line| !line.contains(':'));
            let base64: String = lines.flat_map(str::split_whitespace).collect();
            BASE64.decode(base64).map_err(|error| damaged(&error))
        };
        // A marker counts only at the start of a line, so that a block can be commented out.
        let text = format!("\n{text}");
        let blocks = text.split("\n-----BEGIN ").skip(1);
        let blocks = blocks.filter_map(|block| block.split_once("-----").filter(|(label, _)| !label.is_empty()));
        blocks
            .map(|(label, rest)| (label.to_string(), decode(label, rest)))
            .collect()
    }

    /// What it says, each line from its first letter on: PEM that was cut out of a YAML file is indented.
    fn text(&self) -> String {
        // What stands around it may be of any encoding.
        let text = decode_text(&self.bytes).unwrap_or_else(|_| String::from_utf8_lossy(&self.bytes).into_owned());
        let lines = text.split(['\r', '\n']).map(str::trim).filter(|line| !line.is_empty());
        lines.fold(String::with_capacity(text.len() + 1), |text, line| text + line + "\n")
    }

    fn missing(&self, what: &str, label: &str) -> String {
        let text = self.text();
        if text.trim().is_empty() && self.bytes.first() != Some(&0x30) {
            return format!("there is no {what} in it, it is empty or no text");
        }
        let others = text.lines().filter_map(|line| {
            let label = line.strip_prefix("-----BEGIN ")?;
            label.strip_suffix("-----")
        });
        let others: Vec<&str> = others.collect();
        match others.is_empty() {
            true => format!("there is no {what} in it (-----BEGIN {label}-----)"),
            false => format!("there is no {what} in it, but {}", others.join(", ")),
        }
    }
}
