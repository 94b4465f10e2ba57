//! The trial's temporary files, which hold all of the cluster's data, Secrets too.
//!
//! They never have a name. So no other user can open them, and the kernel frees them however the process ends.

use ringctl_data_files::disk;
use ringctl_output::table::size;
use ringctl_output::temporary;
use ringd_disk::disk::{Disk, DiskCompletion, DiskOpOutcome, OpenMode, Operation};
use ringd_disk::space;
use ringd_reactor::disk::ThreadPoolDisk;
use std::error::Error;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// The space that the trial leaves free on a file system of etcd, and on any other.
const ETCD_RESERVE_BYTES: u64 = 1 << 30;
const RESERVE_BYTES: u64 = 64 << 20;

/// A directory for temporary files.
#[derive(Debug)]
pub struct Spool {
    directory: PathBuf,
    /// The flag that names another directory.
    flag: &'static str,
    is_beside_etcd: bool,
    is_in_memory: bool,
}

impl Spool {
    /// The best directory that has `needed` bytes. `etcd` are the member's directories.
    pub(super) fn choose(named: Option<&Path>, etcd: &[&Path], needed: u64) -> Result<Spool> {
        let directories = named.map_or_else(temporary::directories, |named| vec![named.to_path_buf()]);
        let (mut usable, mut problems) = (Vec::new(), Vec::new());
        for directory in &directories {
            match Spool::examine(directory, "--spool-dir", etcd, needed) {
                Ok(spool) => usable.push(spool),
                Err(problem) => problems.push(problem.to_string()),
            }
        }
        Ok(best(usable).ok_or_else(|| problems.join("\n"))?)
    }

    pub fn examine(directory: &Path, flag: &'static str, etcd: &[&Path], needed: u64) -> Result<Spool> {
        let unusable = |error| unusable(directory, flag, &error);
        let resolved = directory.canonicalize().map_err(unusable)?;
        let device = fs::metadata(directory).map_err(unusable)?.dev();
        let is_inside = |etcd: &&Path| etcd.canonicalize().is_ok_and(|etcd| resolved.starts_with(etcd));
        if etcd.iter().any(is_inside) {
            let directory = directory.display();
            let remedy = remedy(flag);
            return Err(format!("{directory} is in etcd's directory, where the trial writes nothing; {remedy}").into());
        }
        let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
        let spool = Spool {
            directory: directory.to_path_buf(),
            flag,
            is_beside_etcd: (etcd.iter()).any(|etcd| fs::metadata(etcd).is_ok_and(|found| found.dev() == device)),
            is_in_memory: is_in_memory(&mounts, device),
        };
        let file = spool.create()?;
        File::open(file.path()).map_err(|error| format!("ringctl needs /proc: {error}"))?;
        spool.require(needed)?;
        Ok(spool)
    }

    /// How the copies can affect a running etcd.
    pub(super) fn warning(&self) -> Option<String> {
        let effect = if self.is_in_memory {
            "is in memory, which the copies take from this machine"
        } else if self.is_beside_etcd {
            "is on etcd's file system, so the copies can slow etcd's writes"
        } else {
            return None;
        };
        let directory = self.directory.display();
        Some(format!("{directory} {effect}; --spool-dir names another directory"))
    }

    /// Fails unless `bytes` more leave the reserve free.
    pub fn require(&self, bytes: u64) -> Result<()> {
        let reserve = if self.is_beside_etcd {
            ETCD_RESERVE_BYTES
        } else {
            RESERVE_BYTES
        };
        let remedy = remedy(self.flag);
        space::check_directory(&self.directory, bytes.saturating_add(reserve))
            .map_err(|error| format!("{error}; ringctl leaves {} of that free; {remedy}", size(reserve)).into())
    }

    pub fn is_in_memory(&self) -> bool {
        self.is_in_memory
    }

    pub(super) fn create(&self) -> Result<UnnamedFile> {
        let file = temporary::file_in(&self.directory).map_err(|error| unusable(&self.directory, self.flag, &error))?;
        Ok(UnnamedFile {
            file,
            flag: self.flag,
            directory: self.directory.clone(),
            length: 0,
        })
    }

    /// A disk for one page file, and a path that stands for that file in errors.
    pub(super) fn disk(&self) -> Result<(UnnamedFileDisk, PathBuf)> {
        let disk = UnnamedFileDisk {
            file: self.create()?,
            disk: disk::open()?,
            completed: Vec::new(),
        };
        Ok((disk, self.directory.join("(the trial's page file)")))
    }
}

fn remedy(flag: &str) -> String {
    format!("name another directory with {flag}")
}

fn unusable(directory: &Path, flag: &str, error: &io::Error) -> String {
    let directory = directory.display();
    format!("failed to use {directory} for the copies: {error}; {}", remedy(flag))
}

/// Copies in memory come last, because they can get etcd killed, whereas those on its disk only slow it.
fn best(spools: Vec<Spool>) -> Option<Spool> {
    (spools.into_iter()).min_by_key(|spool| (spool.is_in_memory, spool.is_beside_etcd))
}

/// Whether `mounts`, in the format of `/proc/self/mountinfo`, lists the device as a file system in memory.
fn is_in_memory(mounts: &str, device: u64) -> bool {
    let number = format!("{}:{}", rustix::fs::major(device), rustix::fs::minor(device));
    let mut lines = mounts.lines().filter(|line| line.split(' ').nth(2) == Some(&number));
    lines.any(|line| line.contains(" - tmpfs ") || line.contains(" - ramfs "))
}

pub(crate) struct UnnamedFile {
    file: File,
    directory: PathBuf,
    flag: &'static str,
    pub length: u64,
}

impl UnnamedFile {
    pub(super) fn path(&self) -> PathBuf {
        temporary::path_of(&self.file)
    }

    pub(super) fn append(&mut self, bytes: &[u8]) -> Result<()> {
        let unusable = |error| unusable(&self.directory, self.flag, &error);
        temporary::append(&mut self.file, self.length, bytes).map_err(unusable)?;
        self.length += bytes.len() as u64;
        Ok(())
    }
}

/// A disk on which every path is the same unnamed file.
pub(crate) struct UnnamedFileDisk {
    file: UnnamedFile,
    disk: ThreadPoolDisk,
    completed: Vec<DiskCompletion>,
}

impl Disk for UnnamedFileDisk {
    fn submit(&mut self, token: u64, operation: Operation) {
        match operation {
            Operation::Open { .. } => {
                let (path, mode) = (self.file.path(), OpenMode::Existing);
                self.disk.submit(token, Operation::Open { path, mode });
            }
            Operation::Rename { .. } | Operation::Remove { .. } | Operation::SyncDirectory { .. } => {
                let result = Ok(DiskOpOutcome::Done);
                self.completed.push(DiskCompletion { token, result });
            }
            operation => self.disk.submit(token, operation),
        }
    }

    fn poll(&mut self, completions: &mut Vec<DiskCompletion>) {
        completions.append(&mut self.completed);
        self.disk.poll(completions);
    }

    fn wait(&mut self, completions: &mut Vec<DiskCompletion>) {
        if self.completed.is_empty() {
            self.disk.wait(completions);
        } else {
            self.poll(completions);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_disk_comes_before_etcds_and_memory_last() {
        let choose = |names: &[&str]| {
            let spools = names.iter().map(|name| Spool {
                directory: name.into(),
                flag: "--spool-dir",
                is_beside_etcd: *name == "etcd",
                is_in_memory: *name == "memory",
            });
            best(spools.collect()).unwrap().directory
        };
        assert_eq!(choose(&["memory", "etcd", "other"]), Path::new("other"));
        assert_eq!(choose(&["memory", "etcd"]), Path::new("etcd"));
        assert_eq!(choose(&["memory"]), Path::new("memory"));
    }

    #[test]
    fn file_system_in_memory_is_found_by_its_device() {
        let mounts = "21 1 254:0 / / rw shared:1 - ext4 /dev/vda rw\n30 21 0:27 / /tmp rw - tmpfs tmpfs rw\n";
        assert!(is_in_memory(mounts, rustix::fs::makedev(0, 27)));
        assert!(!is_in_memory(mounts, rustix::fs::makedev(254, 0)));
        assert!(!is_in_memory(mounts, rustix::fs::makedev(0, 2)));
    }
}
