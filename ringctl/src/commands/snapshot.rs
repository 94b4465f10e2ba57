//! `snapshot save`: downloads a backup.
//!
//! The backup is written to `FILE.part`, verified against its trailing SHA-256, synced and then renamed. So an existing
//! `FILE` is only ever replaced by a complete backup. Standard output gets the hash only once it is verified.
//!
//! Unlike etcdctl, ringctl chooses among several endpoints, refuses stale data, and keeps a `FILE` that is not a
//! snapshot, or is newer.

use super::overwrite::keep_if_newer;
use super::replace::STATUS_TIMEOUT;
use super::within;
use aws_lc_rs::digest::{Context, SHA256, SHA256_OUTPUT_LEN};
use futures_util::stream::{FuturesUnordered, StreamExt};
use ringctl_online::connect::Connector;
use ringctl_online::failure::{Failure, Result, describe, exit};
use ringctl_online::invocation::Invocation;
use ringctl_online::program::Program;
use ringctl_online::{go, log, terminal};
use ringctl_output::output_file::{self, is_saved_snapshot};
use ringctl_output::progress::Progress;
use ringctl_output::table::size;
use ringd_client::proto::{RangeRequest, StatusRequest};
use ringd_client::{Client, Error, Reason};
use ringd_disk::space;
use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, IsTerminal, Write};
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::Instant;

/// The length of a database, without the hash, is a multiple of this.
const SECTOR: u64 = 512;

#[derive(clap::Subcommand)]
pub(crate) enum Snapshot {
    /// Saves a backup of one member to a file, or with ringctl and `-` to standard output
    #[command(override_usage = "<file>")]
    Save {
        /// Save what the member has even if it may be stale: without a quorum, or from a fenced or standby cluster
        #[arg(long)]
        allow_stale: bool,
    },
}

/// The temporary file that a snapshot is downloaded to. It is removed on drop.
struct PartialBackup {
    file: File,
    path: PathBuf,
}

/// Checks a download against its trailing hash.
struct Verifier {
    length: u64,
    /// The running SHA-256 of the downloaded bytes, except the last ones, which are in `tail`.
    hash: Context,
    /// The last bytes received, which are the expected hash once the download is complete.
    tail: Vec<u8>,
}

impl Snapshot {
    pub(super) async fn run(&self, invocation: &Invocation) -> Result {
        let [path] = &invocation.operands.values[..] else {
            return Err(Failure::bad_arguments("snapshot save expects one argument <filename>"));
        };
        // For etcdctl, `-` is the name of a file.
        let is_ringctl = invocation.program == Program::Ringctl;
        let is_streamed = is_ringctl && matches!(&path[..], b"-" | b"/dev/stdout");
        if is_streamed && io::stdout().is_terminal() {
            let message =
                "a terminal would corrupt the snapshot; redirect the output, and run `kubectl exec` without -t";
            return Err(Failure::bad_arguments(message));
        }
        let (mut connector, _) = invocation.connector()?;
        connector.tls.load()?;
        let save = async {
            let file = Path::new(OsStr::from_bytes(path));
            let must_keep = || output_file::must_keep(file, is_saved_snapshot).map_err(Failure::error);
            if is_ringctl && !is_streamed {
                // This only refuses a wrong name early. The file can change during the download.
                must_keep()?;
            }
            if is_ringctl && connector.endpoints.len() > 1 {
                connector = connector.to(&choose_endpoint(&connector).await?);
            }
            let [endpoint] = &connector.endpoints[..] else {
                let endpoints = go::list(&connector.endpoints);
                let message = format!("snapshot must be requested to one selected node, not multiple {endpoints}");
                return Err(Failure::error(message));
            };
            log::enable_client_warnings();
            let client = connector.connect().await?.with_timeout(invocation.explicit_timeout);
            let Snapshot::Save { allow_stale } = *self;
            let client = client.with_allow_stale(allow_stale);
            let client = if is_ringctl && !allow_stale {
                check_current(&client.with_timeout(invocation.globals.command_timeout)).await?;
                client.with_require_leader(true)
            } else {
                client
            };
            if is_streamed {
                return download(&client, endpoint, &mut io::stdout()).await;
            }
            let make_way = |download: &Path| {
                if is_ringctl && must_keep()? {
                    return output_file::keep(file, "snapshot save").map_err(Failure::error);
                }
                if is_ringctl {
                    keep_if_newer(file, download)
                } else {
                    Ok(())
                }
            };
            save(&client, endpoint, file, make_way).await
        };
        let version = within(invocation.explicit_timeout, save).await;
        let version = version.map_err(|failure| failure.with_code(exit::INTERRUPTED))?;
        if is_streamed {
            return Ok(());
        }
        terminal::write_line([b"Snapshot saved at ", &path[..]].concat())?;
        match version.is_empty() {
            true => Ok(()),
            false => terminal::write_line(format!("Server version {version}")),
        }
    }
}

/// Fails unless the member has every acknowledged write. etcd would give a snapshot without checking that.
async fn check_current(client: &Client) -> Result {
    let read = RangeRequest {
        count_only: true,
        ..RangeRequest::key([0])
    };
    match client.get(read).await {
        Err(error) if matches!(error.reason(), Some(Reason::Moved | Reason::StandbyBehind)) => Err(stale(error)),
        // A learner refuses the read, and confirms the snapshot itself. The download reports any other refusal.
        Ok(_) | Err(Error::Rejected(_)) => Ok(()),
        Err(error) => Err(stale(error)),
    }
}

fn stale(error: Error) -> Failure {
    Failure::error(format!(
        "the member's data may be stale ({}); pass --allow-stale to save what it has",
        describe(error)
    ))
}

/// The endpoint of the member with the newest data: a voter with a leader and without an alarm, if there is one.
async fn choose_endpoint(connector: &Connector) -> Result<String> {
    let ask = async |endpoint: &String| -> Result<_> {
        let client = connector.to(endpoint).connect().await?;
        Ok((client.call(StatusRequest {}).await?, endpoint.clone()))
    };
    let mut responses: FuturesUnordered<_> = connector.endpoints.iter().map(ask).collect();
    let (mut members, mut failure) = (Vec::new(), None);
    // Once one member has responded, those that are down delay the backup only briefly.
    let patience = |members: &[_]| (!members.is_empty()).then_some(STATUS_TIMEOUT);
    while let Ok(Some(result)) = within(patience(&members), async { Ok(responses.next().await) }).await {
        match result {
            Ok(member) => members.push(member),
            Err(cause) => failure = Some(cause),
        }
    }
    let clusters = members
        .iter()
        .map(|(status, _)| status.header.unwrap_or_default().cluster_id);
    if BTreeSet::from_iter(clusters).len() > 1 {
        return Err(Failure::error(
            "the endpoints belong to several clusters; name those of one",
        ));
    }
    let best = members.into_iter().max_by_key(|(status, _)| {
        (
            !status.is_learner,
            status.leader != 0,
            status.errors.is_empty(),
            status.raft_applied_index,
        )
    });
    best.map(|(_, endpoint)| endpoint)
        .ok_or_else(|| failure.unwrap_or(Failure::error("no endpoint responds")))
}

/// Downloads a snapshot to `path`. Returns the server's storage version, which is empty before etcd 3.6.
/// `make_way` gets the complete download, before that replaces `path`.
async fn save(client: &Client, endpoint: &str, path: &Path, make_way: impl Fn(&Path) -> Result) -> Result<String> {
    let mut backup = PartialBackup::create(path)?;
    log::info("created temporary db file", &[("path", &backup.path.to_string_lossy())]);
    let version = download(client, endpoint, &mut backup.file).await?;
    make_way(&backup.path)?;
    backup.commit(path)?;
    log::info("saved", &[("path", &path.to_string_lossy())]);
    Ok(version)
}

async fn download(client: &Client, endpoint: &str, output: &mut (impl Write + AsFd)) -> Result<String> {
    let mut verifier = Verifier {
        length: 0,
        hash: Context::new(&SHA256),
        tail: Vec::new(),
    };
    let started = Instant::now();
    let mut chunks = client.maintenance().snapshot().await?;
    let first = chunks.next().await.transpose()?.unwrap_or_default();
    log::info("fetching snapshot", &[("endpoint", endpoint)]);
    let failed = |cause: String| Failure::error(format!("could not write snapshot: {cause}"));
    let length = first.remaining_bytes.saturating_add(first.blob.len() as u64);
    let needed = length.saturating_add(SHA256_OUTPUT_LEN as u64);
    space::check_file(output, needed).map_err(|error| failed(error.to_string()))?;
    let mut progress = Progress::of("saving", length);
    let version = first.version.clone();
    let mut next = Some(first);
    while let Some(chunk) = next {
        verifier
            .forward(&chunk.blob, output)
            .map_err(|error| failed(go::os_error(&error)))?;
        progress.advance(chunk.blob.len() as u64);
        next = chunks
            .next()
            .await
            .transpose()
            .map_err(|error| failed(describe(error)))?;
    }
    drop(progress);
    verifier.verify()?;
    let finished = output.write_all(&verifier.tail).and_then(|()| output.flush());
    finished.map_err(|error| failed(go::os_error(&error)))?;
    let took = go::format_duration(started.elapsed());
    let fields = [
        ("endpoint", endpoint),
        ("size", &size(verifier.length)),
        ("took", &took),
        ("etcd-version", &version),
    ];
    log::info("fetched snapshot", &fields);
    Ok(version)
}

impl Verifier {
    /// Writes all but the tail to `output`.
    fn forward(&mut self, bytes: &[u8], output: &mut impl Write) -> io::Result<()> {
        self.length += bytes.len() as u64;
        self.tail.extend_from_slice(bytes);
        let hashed = self.tail.len().saturating_sub(SHA256_OUTPUT_LEN);
        self.hash.update(&self.tail[..hashed]);
        output.write_all(&self.tail[..hashed])?;
        self.tail.drain(..hashed);
        Ok(())
    }

    fn verify(&self) -> Result {
        if self.length % SECTOR != SHA256_OUTPUT_LEN as u64 {
            return Err(Failure::error(format!(
                "sha256 checksum not found [bytes: {}]",
                self.length
            )));
        }
        match self.hash.clone().finish().as_ref() == self.tail {
            true => Ok(()),
            false => Err(Failure::error(
                "the received snapshot does not match its sha256 checksum; try again",
            )),
        }
    }
}

impl PartialBackup {
    fn create(target: &Path) -> Result<PartialBackup> {
        let mut path = target.as_os_str().to_os_string();
        path.push(".part");
        let file = output_file::create_private(Path::new(&path)).map_err(|error| {
            let (path, cause) = (path.display(), go::os_error(&error));
            Failure::error(format!("could not open {path} (open {path}: {cause})"))
        })?;
        Ok(PartialBackup {
            file,
            path: path.into(),
        })
    }

    fn commit(self, target: &Path) -> Result {
        let unsynced = |error| Failure::error(format!("could not fsync snapshot: {}", go::os_error(&error)));
        self.file.sync_all().map_err(unsynced)?;
        let renamed = match target.symlink_metadata().is_ok_and(|metadata| metadata.is_dir()) {
            true => Err(rustix::io::Errno::EXIST.into()),
            false => fs::rename(&self.path, target),
        };
        renamed.map_err(|error| {
            let (from, to, cause) = (self.path.display(), target.display(), go::os_error(&error));
            Failure::error(format!("could not rename {from} to {to} (rename {from} {to}: {cause})"))
        })?;
        // A failed directory sync only warns: write-only directories and some file systems do not support it.
        let directory = target.parent().filter(|parent| !parent.as_os_str().is_empty());
        if let Err(error) = File::open(directory.unwrap_or(Path::new("."))).and_then(|directory| directory.sync_all()) {
            log::warn(
                "failed to sync the backup's directory",
                &[("error", &go::os_error(&error))],
            );
        }
        Ok(())
    }
}

impl Drop for PartialBackup {
    fn drop(&mut self) {
        // After a successful download the temporary file has been renamed, so a failed removal is expected.
        let _ = fs::remove_file(&self.path);
    }
}
