//! The TLS flags, and the files that they name.

use super::cli::GlobalFlags;
use super::failure::{Failure, Result};
use super::go;
use clap::ArgAction;
use ringd_client::TlsOptions;
use ringd_config::input;
use std::collections::btree_map::{BTreeMap, Entry};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::{Mutex, PoisonError};
use std::{fs, io};
use tokio_rustls::rustls::pki_types::PrivateKeyDer;

/// The TLS flags for connecting to one cluster. An empty path means that the flag is unset.
#[derive(Clone, Default)]
pub struct TlsFlags {
    pub cert: String,
    pub key: String,
    pub cacert: String,
    pub server_name: String,
    pub is_required: bool,
    pub skips_verification: bool,
    /// What precedes the names of these flags, such as `dest-`.
    pub flag_prefix: &'static str,
}

#[derive(clap::Args)]
pub struct DestinationTlsFlags {
    /// Like --cert, for the destination cluster
    #[arg(long, default_value = "")]
    dest_cert: String,
    /// Like --key, for the destination cluster
    #[arg(long, default_value = "")]
    dest_key: String,
    /// Like --cacert, for the destination cluster
    #[arg(long, default_value = "")]
    dest_cacert: String,
    /// Like --insecure-transport, for the destination cluster
    #[arg(long, default_value = "true", action = ArgAction::Set)]
    dest_insecure_transport: bool,
}

impl DestinationTlsFlags {
    pub fn flags(&self) -> TlsFlags {
        TlsFlags {
            cert: self.dest_cert.clone(),
            key: self.dest_key.clone(),
            cacert: self.dest_cacert.clone(),
            is_required: !self.dest_insecure_transport,
            flag_prefix: "dest-",
            ..TlsFlags::default()
        }
    }
}

impl AsRef<TlsFlags> for TlsFlags {
    fn as_ref(&self) -> &TlsFlags {
        self
    }
}

impl TlsFlags {
    pub(super) fn of(globals: &GlobalFlags) -> Result<TlsFlags> {
        let path = |name: &str, value: &Option<String>| match value.as_deref() {
            Some("") => Err(Failure::bad_arguments(format!(
                "empty string is passed to --{name} option"
            ))),
            path => Ok(path.unwrap_or_default().to_string()),
        };
        Ok(TlsFlags {
            cert: path("cert", &globals.cert)?,
            key: path("key", &globals.key)?,
            cacert: path("cacert", &globals.cacert)?,
            server_name: match globals.insecure_discovery {
                true => String::new(),
                false => globals.discovery_srv.clone(),
            },
            is_required: !globals.insecure_transport,
            skips_verification: globals.insecure_skip_tls_verify,
            flag_prefix: "",
        })
    }

    /// Reads the certificate and key files. Returns `None` if no flag asks for TLS.
    pub fn load(&self) -> Result<Option<TlsOptions>> {
        let TlsFlags { cert, key, cacert, .. } = self;
        let is_unset = [cert, key, cacert, &self.server_name]
            .iter()
            .all(|text| text.is_empty());
        if is_unset && !self.is_required && !self.skips_verification {
            return Ok(None);
        }
        let mut options = TlsOptions::new()
            .read_files_with(read_pem)
            .insecure_skip_verify(self.skips_verification);
        if cert.is_empty() != key.is_empty() {
            let message = format!("KeyFile and CertFile must both be present[key: {key}, cert: {cert}]");
            return Err(Failure::bad_arguments(message));
        }
        if !cert.is_empty() {
            for (name, content) in [("certificate", read_file(cert)?), ("key", read_file(key)?)] {
                if input::Pem::parse(&content).blocks.is_empty() {
                    let message = format!("tls: failed to find any PEM data in {name} input");
                    return Err(Failure::bad_arguments(message));
                }
            }
            options = options.identity_files(cert, key);
        }
        if !cacert.is_empty() {
            // An unreadable file gets etcdctl's error.
            read_file(cacert)?;
            options = options.ca_file(cacert);
        }
        if !self.server_name.is_empty() {
            options = options.server_name(self.server_name.clone());
        }
        Ok(Some(options))
    }
}

fn read_file(path: &str) -> Result<Vec<u8>> {
    read_repeatably(Path::new(path))
        .map_err(|error| Failure::bad_arguments(format!("open {path}: {}", go::os_error(&error))))
}

/// Reads a file in any form that the server reads, as the PEM that the client library needs.
pub fn read_pem(path: &Path) -> io::Result<Vec<u8>> {
    let mut pem = input::Pem::parse(&read_repeatably(path)?);
    for (label, content) in &mut pem.blocks {
        let Ok(der) = content else { continue };
        // Like the server, this goes by the content, because DER has no label and a key's label may be wrong.
        let is_der = label.is_empty();
        let is_key = is_der || label.ends_with("PRIVATE KEY");
        *label = match PrivateKeyDer::try_from(&der[..]) {
            Ok(PrivateKeyDer::Pkcs1(_)) if is_key => "RSA PRIVATE KEY",
            Ok(PrivateKeyDer::Sec1(_)) if is_key => "EC PRIVATE KEY",
            Ok(PrivateKeyDer::Pkcs8(_)) if is_key => "PRIVATE KEY",
            _ if is_der => "CERTIFICATE",
            _ => continue,
        }
        .to_string();
    }
    pem.into_text().map(String::into_bytes).map_err(io::Error::other)
}

/// Reads a file, and remembers the content of a pipe such as `<(…)`, which can be read only once. A command may
/// connect several times, and several flags may name the same pipe.
fn read_repeatably(path: &Path) -> io::Result<Vec<u8>> {
    /// The contents by device and inode.
    static PIPES: Mutex<BTreeMap<(u64, u64), Vec<u8>>> = Mutex::new(BTreeMap::new());
    let metadata = fs::metadata(path)?;
    if metadata.is_file() {
        return fs::read(path);
    }
    let mut pipes = PIPES.lock().unwrap_or_else(PoisonError::into_inner);
    let content = match pipes.entry((metadata.dev(), metadata.ino())) {
        Entry::Occupied(known) => known.into_mut(),
        Entry::Vacant(unread) => unread.insert(fs::read(path)?),
    };
    Ok(content.clone())
}
