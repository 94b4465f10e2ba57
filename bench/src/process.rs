//! CPU and memory usage of one or more processes, from proc_pid_stat(5) and proc_pid_status(5).

use std::io;
use std::str::FromStr;
use std::time::Duration;

/// The maximum number of processes whose usage is summed.
const PROCESSES_MAX: usize = 8;

/// A server's process, or those of a cluster's members: `12` or `12,13,14`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ServerProcessIds {
    ids: [u32; PROCESSES_MAX],
    count: usize,
}

impl From<u32> for ServerProcessIds {
    fn from(id: u32) -> ServerProcessIds {
        let mut ids = [0; PROCESSES_MAX];
        ids[0] = id;
        ServerProcessIds { ids, count: 1 }
    }
}

impl FromStr for ServerProcessIds {
    type Err = String;

    fn from_str(text: &str) -> Result<ServerProcessIds, String> {
        let mut processes = ServerProcessIds {
            ids: [0; PROCESSES_MAX],
            count: 0,
        };
        for word in text.split(',') {
            let slot = processes.ids.get_mut(processes.count);
            let slot = slot.ok_or_else(|| format!("more than {PROCESSES_MAX} processes in {text:?}"))?;
            *slot = word
                .parse()
                .map_err(|_| format!("{word:?} in {text:?} is not a process ID"))?;
            processes.count += 1;
        }
        Ok(processes)
    }
}

impl ServerProcessIds {
    fn ids(&self) -> &[u32] {
        &self.ids[..self.count]
    }
}

/// The unit of times in /proc/PID/stat: USER_HZ, which is 100 for user space on Linux.
const TICK: Duration = Duration::from_millis(10);

/// User and system time of the processes, including threads that have exited.
pub fn cpu_time(processes: impl Into<ServerProcessIds>) -> io::Result<Duration> {
    processes.into().ids().iter().copied().map(cpu_time_of).sum()
}

fn cpu_time_of(process: u32) -> io::Result<Duration> {
    let text = std::fs::read_to_string(format!("/proc/{process}/stat"))?;
    parse_stat(&text)
        .ok_or_else(|| io::Error::other(format!("cannot read the times in /proc/{process}/stat: {text:?}")))
}

/// Sums utime and stime, fields 14 and 15. Field 3 is the first after the parenthesized name.
fn parse_stat(text: &str) -> Option<Duration> {
    let (_, fields) = text.rsplit_once(')')?;
    let mut times = fields.split_ascii_whitespace().skip(11).map(str::parse::<u32>);
    Some(TICK * (times.next()?.ok()? + times.next()?.ok()?))
}

/// Resident memory of the processes in bytes: total and anonymous.
pub fn resident_bytes(processes: impl Into<ServerProcessIds>) -> io::Result<(u64, u64)> {
    let (all, anonymous) = sum_fields(processes.into(), "status", "VmRSS:", "RssAnon:")?;
    Ok((all << 10, anonymous << 10))
}

/// The sums of two named numbers in a file of each process.
fn sum_fields(processes: ServerProcessIds, file: &str, first: &str, second: &str) -> io::Result<(u64, u64)> {
    let mut sum = (0, 0);
    for process in processes.ids() {
        let text = std::fs::read_to_string(format!("/proc/{process}/{file}"))?;
        let read = |name: &str| {
            let line = text.lines().find_map(|line| line.strip_prefix(name));
            let number = line.and_then(|line| line.split_whitespace().next()?.parse::<u64>().ok());
            number.ok_or_else(|| io::Error::other(format!("no {name} in /proc/{process}/{file}")))
        };
        sum = (sum.0 + read(first)?, sum.1 + read(second)?);
    }
    Ok(sum)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stat_is_parsed_despite_parentheses_in_the_name() {
        let text = "12 (a) b (c)) S 1 2 3 4 5 6 7 8 9 10 250 50 0 0 20 0 3 0 100";
        assert_eq!(parse_stat(text), Some(Duration::from_secs(3)));
        assert_eq!(parse_stat("12 (name) S 1 2"), None);
    }

    #[test]
    fn usage_of_several_processes_is_summed() {
        let own = std::process::id();
        assert_eq!(own.to_string().parse(), Ok(ServerProcessIds::from(own)));
        let twice: ServerProcessIds = format!("{own},{own}").parse().unwrap();
        assert!(resident_bytes(twice).unwrap().0 > resident_bytes(own).unwrap().0 * 3 / 2);
        assert!(cpu_time(own).unwrap() <= cpu_time(twice).unwrap());
        for wrong in ["", "1,", "1,x", "1,2,3,4,5,6,7,8,9"] {
            assert!(wrong.parse::<ServerProcessIds>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn this_process_is_resident() {
        let (all, anonymous) = resident_bytes(std::process::id()).unwrap();
        assert!(all > 0 && anonymous <= all);
    }
}
