//! `snapshot restore`: the directory of a new cluster's member, made of a backup.

use crate::arguments::unsigned;
use crate::disk::Watched;
use crate::place::{Found, Making, PlaceError, look, make_directory};
use crate::progress::Progress;
use crate::{BadFlags, backup, page_file};
use clap::ArgAction;
use ringd::config::cluster::InitialCluster;
use ringd::config::{ConfigError, values};
use ringd::log_core::boot::backup::{Backup, restore};
use ringd::state::members::{Member, initial_members};
use std::error::Error;
use std::ffi::OsString;
use std::io;
use std::path::{PathBuf, absolute};
use std::time::Duration;

#[derive(clap::Args)]
pub struct Arguments {
    /// A backup of ringd or etcd 3.5 to 3.7 by `etcdctl snapshot save`, or ringd's page file, member/snap/db.ringd
    #[arg(value_name = "FILE")]
    backup: PathBuf,
    /// The directory to make; NAME.etcd if not given
    #[arg(long, value_name = "DIRECTORY")]
    data_dir: Option<OsString>,
    /// The log's directory, if not in the other one
    #[arg(long, value_name = "DIRECTORY")]
    wal_dir: Option<OsString>,
    /// The member's name
    #[arg(long, default_value = "default")]
    name: String,
    /// All members of the new cluster: NAME=URL,NAME=URL
    #[arg(long, value_name = "MEMBERS", default_value = "default=http://localhost:2380")]
    initial_cluster: String,
    /// What makes the new cluster's ids differ from those of others with the same URLs
    #[arg(long, value_name = "TOKEN", default_value = "etcd-cluster")]
    initial_cluster_token: String,
    /// Where the other members reach this one
    #[arg(long, value_name = "URLS", default_value = "http://localhost:2380")]
    initial_advertise_peer_urls: String,
    /// Take a backup without its hash, or with a wrong one: a copy of member/snap/db has none
    #[arg(long, action = ArgAction::Set, num_args = 0..=1, require_equals = true, default_value = "false",
          default_missing_value = "true", value_parser = values::boolean, value_name = "BOOL")]
    skip_hash_check: bool,
    /// By how much the revision rises, so that no client sees it fall; with --mark-compacted
    #[arg(long, value_name = "COUNT", default_value_t = 0, value_parser = unsigned)]
    bump_revision: u64,
    /// Have all revisions up to the new one compacted, so that watches begin anew; with --bump-revision
    #[arg(long, action = ArgAction::Set, num_args = 0..=1, require_equals = true, default_value = "false",
          default_missing_value = "true", value_parser = values::boolean, value_name = "BOOL")]
    mark_compacted: bool,
    /// Without effect: nothing is mapped into memory
    #[arg(long, value_name = "BYTES", hide = true, value_parser = unsigned)]
    initial_memory_map_size: Option<u64>,
}

pub fn run(arguments: &Arguments, timeout: Duration) -> Result<(), Box<dyn Error>> {
    if (arguments.bump_revision > 0) != arguments.mark_compacted {
        let problem = "--mark-compacted required if --bump-revision > 0, and of no use without it";
        return Err(BadFlags(problem.to_string()).into());
    }
    let raise_revision = i64::try_from(arguments.bump_revision)
        .map_err(|_| BadFlags("--bump-revision: no revision is as high".to_string()))?;
    let (founders, member_id) = cluster(arguments)?;
    let target = Target::begin(arguments)?;
    let page_file = page_file::open(&arguments.backup, timeout)?;
    // A page file has no hash at its end; each of its pages has a checksum.
    if page_file.is_none() && !arguments.skip_hash_check {
        backup::demand_hash(&arguments.backup)?;
    }
    let backup = Backup {
        database: arguments.backup.clone(),
        directory: target.member.clone(),
        wal_directory: target.wal.clone(),
        initial_members: founders,
        member_id,
        raise_revision,
    };
    let is_page_file = page_file.is_some();
    let restored = match page_file {
        Some(page_file) => page_file::restore(page_file, &backup)?,
        None => {
            let mut disk = Watched::open(Progress::reading("restoring", &backup.database))?;
            restore(&mut disk, &backup, |_| {})?
        }
    };
    let data = target.finish()?;
    eprintln!(
        "restored {} to {}: revision {}, {} records; member {member_id:x}",
        arguments.backup.display(),
        data.display(),
        restored.fields.revision,
        restored.records
    );
    if is_page_file {
        let revision = restored.fields.revision - raise_revision;
        eprintln!(
            "recovered revision {revision}, the last checkpoint in the page file; later writes were only in the WAL \
             and are not included"
        );
    }
    Ok(())
}

/// The new cluster's members, and which of them this one is.
fn cluster(arguments: &Arguments) -> Result<(Vec<Member>, u64), ConfigError> {
    let urls = values::list(&arguments.initial_advertise_peer_urls);
    let urls: Result<Vec<String>, String> = urls.iter().map(|url| Ok(values::url(url)?.text)).collect();
    let mut urls = urls.map_err(|problem| ConfigError::new(format!("--initial-advertise-peer-urls: {problem}")))?;
    urls.sort();
    urls.dedup();
    let cluster = InitialCluster::parse(&arguments.initial_cluster, false)?;
    cluster.check(&arguments.name, &urls)?;
    ringd::reactor::lookup::retry_unresolved(|resolve| cluster.check_addresses(&arguments.name, &urls, resolve))?;
    let founders = initial_members(&cluster.members, &arguments.initial_cluster_token);
    let own = founders.iter().find(|founder| founder.name == arguments.name);
    let id = own.expect("the check found it").id;
    Ok((founders, id))
}

/// Where the member's directories are made.
struct Target {
    data: PathBuf,
    /// What gets its name last: the data directory, or `member` in one that exists, for it may be a mount point.
    making: Making,
    /// A log that lies elsewhere.
    making_log: Option<Making>,
    member: PathBuf,
    wal: PathBuf,
}

/// An empty value means the default, as for etcdutl.
fn given(directory: &Option<OsString>) -> Option<PathBuf> {
    directory.clone().filter(|path| !path.is_empty()).map(PathBuf::from)
}

/// An absolute path without the slash that a shell's completion leaves at its end.
fn plain(path: PathBuf) -> io::Result<PathBuf> {
    Ok(absolute(path)?.components().collect())
}

impl Target {
    fn begin(arguments: &Arguments) -> Result<Target, Box<dyn Error>> {
        let default = || PathBuf::from(format!("{}.etcd", arguments.name));
        let data = plain(given(&arguments.data_dir).unwrap_or_else(default))?;
        let place = match look(&data)? {
            Found::Nothing => data.clone(),
            Found::Empty => data.join("member"),
            Found::Something => {
                let problem = "data-dir not empty: name another with --data-dir, or move what is in it away";
                return Err(PlaceError::new(&data, problem).into());
            }
        };
        let making = Making::begin(&place)?;
        let member = match place == data {
            true => making.path().join("member"),
            false => making.path().to_path_buf(),
        };
        let wal = plain(given(&arguments.wal_dir).unwrap_or_else(|| data.join("member/wal")))?;
        let (making_log, wal) = match wal.strip_prefix(&place) {
            Ok(inside) => {
                let wal = making.path().join(inside);
                make_directory(wal.parent().unwrap_or(making.path()))?;
                (None, wal)
            }
            Err(_) if look(&wal)? == Found::Nothing => {
                let making = Making::begin(&wal)?;
                let made = making.path().to_path_buf();
                (Some(making), made)
            }
            Err(_) => {
                let problem = "wal-dir exists: name one that does not with --wal-dir; remove it if a restore that was \
                               killed has left it";
                return Err(PlaceError::new(&wal, problem).into());
            }
        };
        Ok(Target {
            data,
            making,
            making_log,
            member,
            wal,
        })
    }

    /// Puts everything in its place. The log comes first: a ringd that finds it alone does not start.
    fn finish(self) -> Result<PathBuf, PlaceError> {
        if let Some(log) = self.making_log {
            log.finish()?;
        }
        self.making.finish()?;
        Ok(self.data)
    }
}
