//! The private directory of a replay, and the certificates of its members.
//!
//! The members hold the cluster's Secrets, and every local user can reach loopback. So they admit only a certificate
//! that exists for one replay. That certificate also keeps the replay from connecting to any other server.

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use ringctl_online::tls_flags::TlsFlags;
use ringctl_output::stderr_line;
use std::error::Error;
use std::fs::{self, File, Permissions};
use std::io;
use std::net::Ipv4Addr;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf, absolute};
use tempfile::TempDir;

const PREFIX: &str = "ringctl-replay-";
/// The replay holds a lock on this file, so a directory whose file is unlocked was left by one that was killed.
const LOCK: &str = "replay.lock";

/// Dropping it removes the directory.
pub(super) struct Scratch {
    directory: TempDir,
    _lock: File,
    /// A loopback address of this replay's own, where no other program takes its ports while a member starts.
    pub address: Ipv4Addr,
    pub tls: TlsFlags,
}

impl Scratch {
    pub(super) fn create(parent: &Path) -> Result<Scratch, Box<dyn Error>> {
        let mut builder = tempfile::Builder::new();
        builder.prefix(PREFIX).permissions(Permissions::from_mode(0o700));
        let directory = builder.tempdir_in(absolute(parent)?)?;
        let lock = tempfile::NamedTempFile::new_in(&directory)?;
        lock.as_file().lock()?;
        let lock = lock.persist(directory.path().join(LOCK))?;
        let [second, third, fourth] = [(); 3].map(|()| rand::random_range(1..255));
        let address = Ipv4Addr::new(127, second, third, fourth);
        let tls = write_certificates(directory.path(), address)?;
        Ok(Scratch {
            directory,
            _lock: lock,
            address,
            tls,
        })
    }

    /// Completes what earlier runs and restores have left the file system to do, which would stall this run's syncs.
    pub(super) async fn sync(&self) -> io::Result<()> {
        let directory = File::open(&self.directory)?;
        Ok(tokio::task::spawn_blocking(move || rustix::fs::syncfs(directory)).await??)
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }
}

/// Removes the directories of this user's killed replays.
pub(super) fn remove_abandoned(parent: &Path) -> io::Result<()> {
    for entry in fs::read_dir(parent)?.flatten() {
        let is_own = |found: fs::Metadata| found.is_dir() && found.uid() == rustix::process::geteuid().as_raw();
        if entry.file_name().as_encoded_bytes().starts_with(PREFIX.as_bytes())
            && entry.metadata().is_ok_and(is_own)
            && File::open(entry.path().join(LOCK)).is_ok_and(|lock| lock.try_lock().is_ok())
        {
            fs::remove_dir_all(entry.path())?;
            stderr_line!("Removed {}, which a killed replay had left", entry.path().display());
        }
    }
    Ok(())
}

fn write_certificates(directory: &Path, address: Ipv4Addr) -> Result<TlsFlags, Box<dyn Error>> {
    let mut authority = CertificateParams::default();
    authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    authority.distinguished_name.push(DnType::CommonName, "replay CA");
    let authority = CertifiedIssuer::self_signed(authority, KeyPair::generate()?)?;
    // Peers check the address that a connection comes from, which is the usual one of loopback.
    let mut member = CertificateParams::new([address, Ipv4Addr::LOCALHOST].map(|address| address.to_string()))?;
    member.distinguished_name.push(DnType::CommonName, "replay");
    let key = KeyPair::generate()?;
    let write = |name: &str, pem: String| -> Result<String, Box<dyn Error>> {
        let path = directory.join(name);
        fs::write(&path, pem)?;
        Ok(path.to_str().ok_or("its path is not valid UTF-8")?.to_string())
    };
    Ok(TlsFlags {
        cacert: write("ca.crt", authority.pem())?,
        cert: write("member.crt", member.signed_by(&key, &authority)?.pem())?,
        key: write("member.key", key.serialize_pem())?,
        ..TlsFlags::default()
    })
}
