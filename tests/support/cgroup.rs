//! Cgroups that limit a server's memory or CPU time, as those of a container do.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

const ROOT: &str = "/sys/fs/cgroup";

/// A cgroup of version 1 or 2. Drop it after its processes have exited.
struct Cgroup {
    directory: PathBuf,
    is_version_2: bool,
}

impl Cgroup {
    fn create(controller: &str) -> io::Result<Self> {
        let groups = fs::read_to_string("/proc/self/cgroup")?;
        let own = |wanted: &str| {
            groups.lines().find_map(|line| {
                let (controllers, path) = line.split_once(':')?.1.split_once(":/")?;
                controllers.split(',').any(|name| name == wanted).then_some(path)
            })
        };
        let (parent, is_version_2) = match (own(controller), own("")) {
            (Some(path), _) => (Path::new(ROOT).join(controller).join(path), false),
            (None, Some(path)) => (delegating_ancestor(path, controller)?, true),
            (None, None) => return Err(io::ErrorKind::Unsupported.into()),
        };
        let directory = parent.join(format!("ringd-test-{}", rand::random::<u32>()));
        fs::create_dir(&directory)?;
        Ok(Self {
            directory,
            is_version_2,
        })
    }

    /// Writes the file that has one of these names, in the order of the versions.
    fn write(&self, names: [&str; 2], value: u64) -> io::Result<()> {
        fs::write(
            self.directory.join(names[usize::from(self.is_version_2)]),
            value.to_string(),
        )
    }

    fn confine(&self, command: &mut Command) {
        let processes = File::options().write(true).open(self.directory.join("cgroup.procs"));
        let mut processes = processes.expect("the cgroup's list of processes");
        // SAFETY: the closure runs in the child between fork and exec, and only writes to a file that is open.
        unsafe {
            command.pre_exec(move || processes.write_all(b"0"));
        }
    }
}

pub struct CpuCgroup(Cgroup);

impl CpuCgroup {
    /// Creates a cgroup that may use `percent` of one CPU. Reports a skip if that is not permitted.
    pub fn create(percent: u64) -> Option<Self> {
        let skip = |error: &io::Error| super::skipped(&format!("a CPU cgroup: {error}"));
        let group = Self(Cgroup::create("cpu").inspect_err(skip).ok()?);
        group.resize(percent);
        Some(group)
    }

    pub fn resize(&self, percent: u64) {
        // The quota is in microseconds of each 100 ms.
        (self.0.write(["cpu.cfs_quota_us", "cpu.max"], percent * 1000)).expect("a valid quota");
    }

    /// Makes its processes go before those of other cgroups when both want a CPU.
    pub fn favor(&self) {
        let weight = if self.0.is_version_2 { 10_000 } else { 100_000 };
        (self.0.write(["cpu.shares", "cpu.weight"], weight)).expect("a valid weight");
    }

    /// Makes the program start in this cgroup.
    pub fn confine(&self, command: &mut Command) {
        self.0.confine(command);
    }
}

pub struct MemoryCgroup(Cgroup);

impl MemoryCgroup {
    const LIMIT: [&str; 2] = ["memory.limit_in_bytes", "memory.max"];

    /// Creates a cgroup with a limit of `bytes` and no swap. Reports a skip if that is not permitted.
    pub fn create(bytes: u64) -> Option<Self> {
        let skip = |error: &io::Error| super::skipped(&format!("a memory cgroup: {error}"));
        Self::try_create(bytes).inspect_err(skip).ok()
    }

    fn try_create(bytes: u64) -> io::Result<Self> {
        let group = Cgroup::create("memory")?;
        group.write(Self::LIMIT, bytes)?;
        // A kernel without swap lacks the file.
        let _ = group.write(["memory.swappiness", "memory.swap.max"], 0);
        Ok(Self(group))
    }

    /// A child without a limit of its own, and its directory. Reports a skip unless the cgroup has version 1.
    pub fn unlimited_child(&self) -> Option<(Self, PathBuf)> {
        if self.0.is_version_2 {
            super::skipped("a memory cgroup of version 1");
            return None;
        }
        let directory = self.0.directory.join("child");
        fs::create_dir(&directory).expect("a child cgroup");
        let child = Cgroup {
            directory: directory.clone(),
            is_version_2: false,
        };
        Some((Self(child), directory))
    }

    /// Changes the limit, as an in-place resize of a pod does.
    pub fn resize(&self, bytes: u64) {
        self.0.write(Self::LIMIT, bytes).expect("a limit above the usage");
    }

    /// Makes the program start in this cgroup.
    pub fn confine(&self, command: &mut Command) {
        self.0.confine(command);
    }
}

/// The nearest v2 cgroup, from `own` upwards, whose children get `controller`. Except for the machine's root, a cgroup
/// that has processes, as the test's does, cannot delegate it.
fn delegating_ancestor(own: &str, controller: &str) -> io::Result<PathBuf> {
    let delegates = |group: &PathBuf| {
        let controllers = fs::read_to_string(group.join("cgroup.subtree_control")).unwrap_or_default();
        controllers.split_whitespace().any(|name| name == controller)
    };
    let mut ancestors = Path::new(own).ancestors().map(|path| Path::new(ROOT).join(path));
    let advice = "no ancestor delegates the controller; start a container with --cgroupns=host";
    ancestors.find(delegates).ok_or_else(|| io::Error::other(advice))
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        let _ = fs::remove_dir(&self.directory);
    }
}
