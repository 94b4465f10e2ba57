//! Process metrics from `/proc`.

use std::fs;

/// `USER_HZ`, the unit in which Linux reports CPU time.
const TICKS_PER_SECOND: f64 = 100.0;

/// A snapshot of `/proc/self`. Values that could not be read are 0.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct ProcessStats {
    /// CPU time used, in seconds.
    pub cpu_s: f64,
    /// Resident memory.
    pub resident_bytes: u64,
    /// The part of the resident memory that is mapped from files: the program, its libraries and the kernel's rings.
    pub mapped_bytes: u64,
    /// The size of the virtual address space.
    pub virtual_bytes: u64,
    /// The address space limit; infinite if there is none.
    pub virtual_max_bytes: f64,
    /// Open file descriptors.
    pub descriptors: u64,
    /// The file descriptor limit.
    pub descriptors_max: f64,
    /// When the process started, in seconds since 1970.
    pub started_s: f64,
    /// Bytes received over IP by everything in the process's network namespace.
    pub network_received_bytes: u64,
    /// Bytes sent over IP by everything in the process's network namespace.
    pub network_sent_bytes: u64,
}

impl ProcessStats {
    /// Reads the process metrics from a few small files in `/proc`. Before Linux 6.2, also lists one directory entry
    /// per descriptor.
    pub fn read() -> ProcessStats {
        let file = |name: &str| fs::read_to_string(format!("/proc/self/{name}")).unwrap_or_default();
        let stat = file("stat");
        let status = file("status");
        let limits = file("limits");
        // The command name may contain anything. Field 3 starts after its last closing parenthesis.
        let fields: Vec<&str> = stat.rsplit(')').next().unwrap_or_default().split_whitespace().collect();
        let field = |number: usize| fields.get(number - 3).and_then(|text| text.parse().ok()).unwrap_or(0.0);
        let boot = fs::read_to_string("/proc/stat").unwrap_or_default();
        let boot_s = number_after(&boot, "btime").unwrap_or(0);
        let network = file("net/netstat");
        ProcessStats {
            cpu_s: (field(14) + field(15)) / TICKS_PER_SECOND,
            resident_bytes: number_after(&status, "VmRSS:").unwrap_or(0) << 10,
            mapped_bytes: ["RssFile:", "RssShmem:"]
                .iter()
                .filter_map(|name| number_after(&status, name))
                .sum::<u64>()
                << 10,
            virtual_bytes: number_after(&status, "VmSize:").unwrap_or(0) << 10,
            virtual_max_bytes: limit(&limits, "Max address space"),
            descriptors: descriptors(),
            descriptors_max: limit(&limits, "Max open files"),
            started_s: boot_s as f64 + field(22) / TICKS_PER_SECOND,
            network_received_bytes: network_number(&network, "InOctets"),
            network_sent_bytes: network_number(&network, "OutOctets"),
        }
    }
}

fn number_after(text: &str, name: &str) -> Option<u64> {
    let rest = text.lines().find_map(|line| line.strip_prefix(name))?;
    rest.split_whitespace().next()?.parse().ok()
}

/// A counter of the `IpExt` section, which has a line of names and a line of values.
fn network_number(netstat: &str, name: &str) -> u64 {
    let mut lines = netstat.lines().filter_map(|line| line.strip_prefix("IpExt:"));
    let (Some(names), Some(numbers)) = (lines.next(), lines.next()) else {
        return 0;
    };
    let mut pairs = names.split_whitespace().zip(numbers.split_whitespace());
    let number = pairs.find_map(|(found, number)| (found == name).then(|| number.parse().ok()));
    number.flatten().unwrap_or(0)
}

fn limit(limits: &str, name: &str) -> f64 {
    let soft = limits.lines().find_map(|line| line.strip_prefix(name));
    match soft.and_then(|rest| rest.split_whitespace().next()) {
        Some("unlimited") => f64::INFINITY,
        text => text.and_then(|text| text.parse().ok()).unwrap_or(0.0),
    }
}

fn descriptors() -> u64 {
    let counted = fs::metadata("/proc/self/fd").map_or(0, |directory| directory.len());
    if counted > 0 {
        return counted;
    }
    // The descriptor that reads the directory is not counted.
    fs::read_dir("/proc/self/fd").map_or(0, |entries| (entries.count() as u64).saturating_sub(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_process_is_described() {
        let held: Vec<u8> = vec![1; 8 << 20];
        let before = ProcessStats::read();
        assert!(before.resident_bytes > held.len() as u64);
        assert!(before.virtual_bytes > before.resident_bytes);
        assert!(before.virtual_max_bytes >= before.virtual_bytes as f64);
        assert!(before.descriptors >= 3 && before.descriptors_max >= before.descriptors as f64);
        let now = std::time::SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs_f64();
        assert!(
            before.started_s > now - 86_400.0 && before.started_s < now + 2.0,
            "{before:?} at {now}"
        );
        let files: Vec<_> = (0..40).map(|_| fs::File::open("/dev/null").unwrap()).collect();
        // CPU time advances in clock ticks, and on a busy machine this thread may wait long for the next tick.
        let began = std::time::Instant::now();
        let mut after = ProcessStats::read();
        while after.cpu_s <= before.cpu_s && began.elapsed().as_secs() < 60 {
            after = ProcessStats::read();
        }
        // Concurrent tests open and close descriptors too.
        assert!(after.descriptors >= before.descriptors + 20, "{before:?} {after:?}");
        drop(files);
        assert!(after.cpu_s > before.cpu_s);
    }

    #[test]
    fn limits_are_read() {
        let limits = "Limit  Soft Limit  Hard Limit  Units\nMax open files   1024    4096   files\n\
            Max address space   unlimited  unlimited  bytes\n";
        assert_eq!(limit(limits, "Max open files"), 1024.0);
        assert_eq!(limit(limits, "Max address space"), f64::INFINITY);
        assert_eq!(limit(limits, "Max nothing"), 0.0);
    }

    #[test]
    fn network_bytes_are_read() {
        let netstat = "TcpExt: A InOctets\nTcpExt: 1 2\nIpExt: InNoRoutes InOctets OutOctets\nIpExt: 0 345 678\n";
        let numbers = ["InOctets", "OutOctets", "A"].map(|name| network_number(netstat, name));
        assert_eq!(numbers, [345, 678, 0]);
        assert_eq!(network_number("IpExt: InOctets", "InOctets"), 0);
    }
}
