//! Reads the CPU and memory limits of this process's cgroup, v1 or v2.
//!
//! Every ancestor of the cgroup may set a limit, so the lowest one applies.

use std::path::Path;

/// The cgroup mount point.
const ROOT: &str = "/sys/fs/cgroup";

/// The CPU quota in CPU seconds per second, if there is one.
pub fn cpu_quota() -> Option<f64> {
    lowest_limit(Path::new(ROOT), &groups_of_this_process(), &CPU)
}

/// The memory limit in bytes, if there is one.
pub fn memory_limit() -> Option<u64> {
    lowest_limit(Path::new(ROOT), &groups_of_this_process(), &MEMORY)
}

fn groups_of_this_process() -> String {
    std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default()
}

/// How to read a limit in each cgroup version.
struct CgroupLimitReader<T> {
    /// The controller's name in version 1, which is also the directory of its hierarchy.
    controller: &'static str,
    version_1: fn(&Path) -> Option<T>,
    version_2: fn(&Path) -> Option<T>,
}

const CPU: CgroupLimitReader<f64> = CgroupLimitReader {
    controller: "cpu",
    version_1: quota_of_version_1,
    version_2: quota_of_version_2,
};

const MEMORY: CgroupLimitReader<u64> = CgroupLimitReader {
    controller: "memory",
    // Without a limit, the file holds a number larger than any machine's memory.
    version_1: |group| number(group, "memory.limit_in_bytes"),
    version_2: |group| {
        // Above `memory.high` a cgroup is throttled until it barely runs, which is no better than being killed.
        let bounds = ["memory.max", "memory.high"].map(|name| number(group, name));
        bounds.into_iter().flatten().min()
    },
};

/// The lowest limit of the cgroups in `groups`, the contents of `/proc/self/cgroup`.
fn lowest_limit<T: PartialOrd>(root: &Path, groups: &str, bound: &CgroupLimitReader<T>) -> Option<T> {
    let mut found: Vec<T> = Vec::new();
    for line in groups.lines() {
        let mut fields = line.splitn(3, ':').skip(1);
        let (Some(controllers), Some(path)) = (fields.next(), fields.next()) else {
            continue;
        };
        let (read, base) = if controllers.is_empty() {
            (bound.version_2, root.to_path_buf())
        } else if controllers.split(',').any(|name| name == bound.controller) {
            (bound.version_1, root.join(bound.controller))
        } else {
            continue;
        };
        // In a container the cgroup path may be the host's, in which case only the root cgroup is readable.
        let relative = Path::new(path.trim_start_matches('/'));
        found.extend(relative.ancestors().filter_map(|ancestor| read(&base.join(ancestor))));
    }
    found
        .into_iter()
        .reduce(|one, other| if other < one { other } else { one })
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
        assert_eq!(lowest_limit(root.path(), "0::/a/b\n", &CPU), None);
        fs::write(root.path().join("a/cpu.max"), "150000 100000\n").unwrap();
        assert_eq!(lowest_limit(root.path(), "0::/a/b\n", &CPU), Some(1.5));
        let group = root.path().join("cpu/docker/x");
        fs::create_dir_all(&group).unwrap();
        fs::write(group.join("cpu.cfs_quota_us"), "50000\n").unwrap();
        fs::write(group.join("cpu.cfs_period_us"), "100000\n").unwrap();
        let groups = "4:memory:/x\n3:cpu,cpuacct:/docker/x\n";
        assert_eq!(lowest_limit(root.path(), groups, &CPU), Some(0.5));
    }

    /// A systemd service has its limit in its own cgroup, and the root has no limit files.
    #[test]
    fn lowest_memory_limit_of_all_ancestors_applies() {
        let root = tempfile::tempdir().unwrap();
        let group = root.path().join("system.slice/ringd.service");
        fs::create_dir_all(&group).unwrap();
        let groups = "0::/system.slice/ringd.service\n";
        assert_eq!(lowest_limit(root.path(), groups, &MEMORY), None);
        fs::write(group.join("memory.max"), "max\n").unwrap();
        assert_eq!(lowest_limit(root.path(), groups, &MEMORY), None);
        fs::write(root.path().join("system.slice/memory.max"), "2147483648\n").unwrap();
        assert_eq!(lowest_limit(root.path(), groups, &MEMORY), Some(2 << 30));
        fs::write(group.join("memory.max"), "1073741824\n").unwrap();
        assert_eq!(lowest_limit(root.path(), groups, &MEMORY), Some(1 << 30));
        // `memory.high` applies too, in the cgroup itself or in an ancestor.
        fs::write(group.join("memory.high"), "805306368\n").unwrap();
        assert_eq!(lowest_limit(root.path(), groups, &MEMORY), Some(768 << 20));
        fs::write(root.path().join("system.slice/memory.high"), "max\n").unwrap();
        assert_eq!(lowest_limit(root.path(), groups, &MEMORY), Some(768 << 20));
        fs::write(root.path().join("system.slice/memory.high"), "671088640\n").unwrap();
        assert_eq!(lowest_limit(root.path(), groups, &MEMORY), Some(640 << 20));
        let group = root.path().join("memory");
        fs::create_dir_all(&group).unwrap();
        fs::write(group.join("memory.limit_in_bytes"), "536870912\n").unwrap();
        // As seen from inside a container: the path is the host's, and the root is the container's own group.
        let groups = "4:memory:/docker/0123\n0::/\n";
        assert_eq!(lowest_limit(root.path(), groups, &MEMORY), Some(512 << 20));
    }
}
