//! A memory cgroup for a server, as a container has one.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

const ROOT: &str = "/sys/fs/cgroup";

/// A cgroup of version 1 or 2. Drop it after its processes have exited.
pub struct MemoryCgroup {
    directory: PathBuf,
    limit: &'static str,
}

impl MemoryCgroup {
    /// Creates a cgroup with a limit of `bytes` and no swap. Reports a skip if that is not permitted.
    pub fn create(bytes: u64) -> Option<Self> {
        let skip = |error: &io::Error| super::skipped(&format!("a memory cgroup: {error}"));
        Self::try_create(bytes).inspect_err(skip).ok()
    }

    fn try_create(bytes: u64) -> io::Result<Self> {
        let groups = fs::read_to_string("/proc/self/cgroup")?;
        let own = |marker| groups.lines().find_map(|line| Some(line.split_once(marker)?.1));
        let (parent, limit, swap) = match (own(":memory:/"), own("0::/")) {
            (Some(path), _) => (
                Path::new(ROOT).join("memory").join(path),
                "memory.limit_in_bytes",
                "memory.swappiness",
            ),
            (None, Some(path)) => (delegating_ancestor(path)?, "memory.max", "memory.swap.max"),
            (None, None) => return Err(io::ErrorKind::Unsupported.into()),
        };
        let directory = parent.join(format!("ringd-test-{}", rand::random::<u32>()));
        fs::create_dir(&directory)?;
        let group = Self { directory, limit };
        fs::write(group.directory.join(limit), bytes.to_string())?;
        // A kernel without swap lacks the file.
        let _ = fs::write(group.directory.join(swap), "0");
        Ok(group)
    }

    /// A child without a limit of its own, and its directory. Reports a skip unless the cgroup has version 1.
    pub fn unlimited_child(&self) -> Option<(Self, PathBuf)> {
        if self.limit == "memory.max" {
            super::skipped("a memory cgroup of version 1");
            return None;
        }
        let directory = self.directory.join("child");
        fs::create_dir(&directory).expect("a child cgroup");
        let child = Self {
            directory: directory.clone(),
            limit: self.limit,
        };
        Some((child, directory))
    }

    /// Changes the limit, as an in-place resize of a pod does.
    pub fn resize(&self, bytes: u64) {
        fs::write(self.directory.join(self.limit), bytes.to_string()).expect("a limit above the usage");
    }

    /// Makes the program start in this cgroup.
    pub fn confine(&self, command: &mut Command) {
        let processes = File::options().write(true).open(self.directory.join("cgroup.procs"));
        let mut processes = processes.expect("the cgroup's list of processes");
        // SAFETY: the closure runs in the child between fork and exec, and only writes to a file that is open.
        unsafe {
            command.pre_exec(move || processes.write_all(b"0"));
        }
    }
}

/// The nearest v2 cgroup, from `own` upwards, whose children get the memory controller. Except for the machine's root,
/// a cgroup that has processes, as the test's does, cannot delegate it.
fn delegating_ancestor(own: &str) -> io::Result<PathBuf> {
    let delegates = |group: &PathBuf| {
        let controllers = fs::read_to_string(group.join("cgroup.subtree_control")).unwrap_or_default();
        controllers.split_whitespace().any(|name| name == "memory")
    };
    let mut ancestors = Path::new(own).ancestors().map(|path| Path::new(ROOT).join(path));
    let advice = "no ancestor delegates the controller; start a container with --cgroupns=host";
    ancestors.find(delegates).ok_or_else(|| io::Error::other(advice))
}

impl Drop for MemoryCgroup {
    fn drop(&mut self) {
        let _ = fs::remove_dir(&self.directory);
    }
}
