//! Reads the CPU and memory limits of this process's cgroup, v1 or v2.
//!
//! Every ancestor of the cgroup may set a limit, so the lowest one applies.

// Instead of `unwrap`, return a typed error, or use `expect` and state the invariant.
#![deny(unsafe_code, clippy::unwrap_used)]
#![warn(unreachable_pub)]

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The cgroup mount point.
const ROOT: &str = "/sys/fs/cgroup";

/// The CPU quota in CPU seconds per second, if there is one.
pub fn cpu_quota() -> Option<f64> {
    lowest_quota(Path::new(ROOT), &groups_of_this_process()).map(|(quota, _)| quota)
}

/// The lowest quota, and the cgroup that has it.
fn lowest_quota(root: &Path, groups: &str) -> Option<(f64, PathBuf)> {
    let quota = |group: PathBuf| {
        Some((
            quota_of_version_2(&group).or_else(|| quota_of_version_1(&group))?,
            group,
        ))
    };
    let quotas = directories(root, groups, "cpu").into_iter().filter_map(quota);
    quotas.min_by(|one, other| one.0.total_cmp(&other.0))
}

/// The statistics of the cgroup that has the CPU quota.
#[derive(Debug)]
pub struct CpuThrottlingFile(File);

impl CpuThrottlingFile {
    /// `None` without a quota.
    pub fn of_this_process() -> Option<CpuThrottlingFile> {
        CpuThrottlingFile::open(Path::new(ROOT), &groups_of_this_process())
    }

    fn open(root: &Path, groups: &str) -> Option<CpuThrottlingFile> {
        let (_, group) = lowest_quota(root, groups)?;
        // Linux 6.6 has the first, which is cheaper because it sums no other statistics.
        let file = File::open(group.join("cpu.stat.local")).or_else(|_| File::open(group.join("cpu.stat")));
        file.ok().map(CpuThrottlingFile)
    }

    /// How long the quota has held the cgroup back, summed over the CPUs.
    pub fn read(&self) -> Option<Duration> {
        let mut buffer = [0; 1024];
        let length = self.0.read_at(&mut buffer, 0).ok()?;
        let mut lines = str::from_utf8(&buffer[..length]).ok()?.lines();
        lines.find_map(|line| match line.split_once(' ')? {
            ("throttled_usec", time) => time.parse().ok().map(Duration::from_micros),
            ("throttled_time", time) => time.parse().ok().map(Duration::from_nanos),
            _ => None,
        })
    }
}

/// The files of the memory limits. They stay open, so that a lack of descriptors does not look like a lifted limit.
#[derive(Debug)]
pub struct MemoryLimitFiles {
    limits: Vec<File>,
    /// The `memory.stat` of a v1 cgroup whose ancestors are hidden. v2 has nothing that shows their limits.
    statistics: Option<File>,
}

impl MemoryLimitFiles {
    pub fn of_this_process() -> MemoryLimitFiles {
        MemoryLimitFiles::open(Path::new(ROOT), &groups_of_this_process())
    }

    fn open(root: &Path, groups: &str) -> MemoryLimitFiles {
        // Above `memory.high` a cgroup is throttled until it barely runs, which is no better than being killed.
        const NAMES: [&str; 3] = ["memory.limit_in_bytes", "memory.max", "memory.high"];
        let groups = directories(root, groups, "memory");
        let paths = groups.iter().flat_map(|group| NAMES.map(|name| group.join(name)));
        // Only the machine's root has a release agent. It has no ancestors, and its statistics are costly to read.
        let top = root.join("memory");
        let has_ancestors = !top.join("release_agent").exists();
        MemoryLimitFiles {
            limits: paths.filter_map(|path| File::open(path).ok()).collect(),
            statistics: File::open(top.join("memory.stat")).ok().filter(|_| has_ancestors),
        }
    }

    /// The current limit in bytes. Without one, it is larger than any machine's memory.
    pub fn read(&self) -> io::Result<u64> {
        let inherited = self.statistics.as_ref().map_or(Ok(u64::MAX), hierarchical_limit)?;
        self.limits.iter().try_fold(inherited, |lowest, file| {
            let mut buffer = [0; 32];
            let length = file.read_at(&mut buffer, 0)?;
            match String::from_utf8_lossy(&buffer[..length]).trim() {
                "max" => Ok(lowest),
                text => Ok(lowest.min(text.parse().map_err(io::Error::other)?)),
            }
        })
    }
}

/// The lowest memory limit of a v1 cgroup and all its ancestors.
fn hierarchical_limit(statistics: &File) -> io::Result<u64> {
    let mut buffer = [0; 4096];
    let length = statistics.read_at(&mut buffer, 0)?;
    let text = String::from_utf8_lossy(&buffer[..length]);
    let mut lines = text.lines();
    let limit = lines.find_map(|line| line.strip_prefix("hierarchical_memory_limit "));
    limit.map_or(Ok(u64::MAX), |limit| limit.parse().map_err(io::Error::other))
}

fn groups_of_this_process() -> String {
    std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default()
}

/// The cgroups in `groups`, the contents of `/proc/self/cgroup`, that may have `controller`, and their ancestors.
fn directories(root: &Path, groups: &str, controller: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for line in groups.lines() {
        let mut fields = line.splitn(3, ':').skip(1);
        let (Some(controllers), Some(path)) = (fields.next(), fields.next()) else {
            continue;
        };
        let base = if controllers.is_empty() {
            root.to_path_buf()
        } else if controllers.split(',').any(|name| name == controller) {
            root.join(controller)
        } else {
            continue;
        };
        // In a container the cgroup path may be the host's, in which case only the root cgroup is readable.
        let relative = Path::new(path.trim_start_matches('/'));
        found.extend(relative.ancestors().map(|ancestor| base.join(ancestor)));
    }
    found
}

/// `cpu.max`: `max 100000` or `200000 100000`, in microseconds per period.
fn quota_of_version_2(group: &Path) -> Option<f64> {
    let text = std::fs::read_to_string(group.join("cpu.max")).ok()?;
    let mut fields = text.split_whitespace();
    let quota: f64 = fields.next()?.parse().ok()?;
    let period: f64 = fields.next()?.parse().ok()?;
    (quota > 0.0 && period > 0.0).then_some(quota / period)
}

/// `cpu.cfs_quota_us` (-1: none) and `cpu.cfs_period_us`.
fn quota_of_version_1(group: &Path) -> Option<f64> {
    let quota: f64 = number(group, "cpu.cfs_quota_us")?;
    let period: f64 = number(group, "cpu.cfs_period_us")?;
    (quota > 0.0 && period > 0.0).then_some(quota / period)
}

/// Parses a file that contains one number. Returns `None` if it is missing or contains `max`.
fn number<T: std::str::FromStr>(group: &Path, name: &str) -> Option<T> {
    std::fs::read_to_string(group.join(name)).ok()?.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn quotas_are_read_in_both_versions() {
        let root = tempfile::tempdir().unwrap();
        let group = root.path().join("a/b");
        fs::create_dir_all(&group).unwrap();
        fs::write(group.join("cpu.max"), "max 100000\n").unwrap();
        assert_eq!(lowest_quota(root.path(), "0::/a/b\n"), None);
        fs::write(root.path().join("a/cpu.max"), "150000 100000\n").unwrap();
        assert_eq!(
            lowest_quota(root.path(), "0::/a/b\n"),
            Some((1.5, root.path().join("a")))
        );
        let throttled = |groups| CpuThrottlingFile::open(root.path(), groups)?.read();
        fs::write(root.path().join("a/cpu.stat"), "nr_throttled 3\nthrottled_usec 7000\n").unwrap();
        assert_eq!(throttled("0::/a/b\n"), Some(Duration::from_millis(7)));
        let group = root.path().join("cpu/docker/x");
        fs::create_dir_all(&group).unwrap();
        fs::write(group.join("cpu.cfs_quota_us"), "50000\n").unwrap();
        fs::write(group.join("cpu.cfs_period_us"), "100000\n").unwrap();
        let groups = "4:memory:/x\n3:cpu,cpuacct:/docker/x\n";
        fs::write(group.join("cpu.stat.local"), "throttled_time 9000000\n").unwrap();
        assert_eq!(throttled(groups), Some(Duration::from_millis(9)));
        assert_eq!(lowest_quota(root.path(), groups), Some((0.5, group)));
    }

    #[test]
    fn open_files_show_a_changed_memory_limit_in_both_versions() {
        for (groups, name) in [("0::/memory", "memory.max"), ("4:memory:/", "memory.limit_in_bytes")] {
            let root = tempfile::tempdir().unwrap();
            fs::create_dir(root.path().join("memory")).unwrap();
            let path = root.path().join("memory").join(name);
            fs::write(&path, "1000\n").unwrap();
            let files = MemoryLimitFiles::open(root.path(), groups);
            for (text, limit) in [
                ("2000\n", Some(2000)),
                ("max\n", Some(u64::MAX)),
                ("5\n", Some(5)),
                ("", None),
            ] {
                fs::write(&path, text).unwrap();
                assert_eq!(files.read().ok(), limit);
            }
        }
    }

    /// A systemd service has its limit in its own cgroup, and the root has no limit files.
    #[test]
    fn lowest_memory_limit_of_all_ancestors_applies() {
        let root = tempfile::tempdir().unwrap();
        let limit = |groups| MemoryLimitFiles::open(root.path(), groups).read().unwrap();
        let group = root.path().join("system.slice/ringd.service");
        fs::create_dir_all(&group).unwrap();
        let groups = "0::/system.slice/ringd.service\n";
        assert_eq!(limit(groups), u64::MAX);
        fs::write(group.join("memory.max"), "max\n").unwrap();
        assert_eq!(limit(groups), u64::MAX);
        fs::write(root.path().join("system.slice/memory.max"), "2147483648\n").unwrap();
        assert_eq!(limit(groups), 2 << 30);
        fs::write(group.join("memory.max"), "1073741824\n").unwrap();
        assert_eq!(limit(groups), 1 << 30);
        // `memory.high` applies too, in the cgroup itself or in an ancestor.
        fs::write(group.join("memory.high"), "805306368\n").unwrap();
        assert_eq!(limit(groups), 768 << 20);
        fs::write(root.path().join("system.slice/memory.high"), "max\n").unwrap();
        assert_eq!(limit(groups), 768 << 20);
        fs::write(root.path().join("system.slice/memory.high"), "671088640\n").unwrap();
        assert_eq!(limit(groups), 640 << 20);
        let group = root.path().join("memory");
        fs::create_dir_all(&group).unwrap();
        fs::write(group.join("memory.limit_in_bytes"), "536870912\n").unwrap();
        // As seen from inside a container: the path is the host's, and the root is the container's own group.
        let groups = "4:memory:/docker/0123\n0::/\n";
        assert_eq!(limit(groups), 512 << 20);
    }
}
