//! The CPU time and memory of the members and of the replay itself, from `/proc`.

use std::collections::HashMap;
use std::fs;
use std::io;
use std::ops::Range;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);

/// The seconds that the threads of some processes spent in one period.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct CpuTimes {
    pub running: f64,
    /// The running time of the busiest thread.
    pub busiest: f64,
    /// Ready to run, but without a CPU.
    pub waiting: f64,
}

impl std::ops::AddAssign for CpuTimes {
    fn add_assign(&mut self, other: CpuTimes) {
        self.running += other.running;
        self.busiest += other.busiest;
        self.waiting += other.waiting;
    }
}

pub(super) struct Sample {
    pub period: Range<Instant>,
    pub members: CpuTimes,
    pub replay: CpuTimes,
    /// The seconds that the machine's CPUs were idle, on average.
    pub idle: f64,
}

pub(super) struct Usage {
    pub samples: Vec<Sample>,
    /// The seconds of CPU time of each member.
    pub cpu_seconds: Vec<f64>,
    pub replay_cpu_seconds: f64,
    /// The most that one member had resident.
    pub memory_bytes: u64,
}

/// The fields of `/proc/ID/stat` after the name, which can contain anything.
fn stat_field(id: u32, fields: Range<usize>) -> u64 {
    let stat = fs::read_to_string(format!("/proc/{id}/stat")).unwrap_or_default();
    let after_name = stat.rsplit_once(") ").unwrap_or_default().1.split(' ');
    let selected = after_name.skip(fields.start - 3).take(fields.len());
    selected.filter_map(|field| field.parse::<u64>().ok()).sum()
}

/// This includes the threads that have ended.
fn cpu_seconds(id: u32) -> f64 {
    stat_field(id, 14..16) as f64 / rustix::param::clock_ticks_per_second() as f64
}

/// The mean of the CPUs since the machine's startup, including the waits for a disk.
fn idle_seconds() -> f64 {
    let stat = fs::read_to_string("/proc/stat").unwrap_or_default();
    let cpus = Vec::from_iter(stat.lines().skip(1).take_while(|line| line.starts_with("cpu")));
    let fields = cpus.iter().flat_map(|line| line.split(' ').skip(4).take(2));
    let ticks: u64 = fields.filter_map(|field| field.parse::<u64>().ok()).sum();
    ticks as f64 / rustix::param::clock_ticks_per_second() as f64 / cpus.len().max(1) as f64
}

fn resident_bytes(id: u32) -> u64 {
    stat_field(id, 24..25) * rustix::param::page_size() as u64
}

/// The nanoseconds that each thread has run and waited, by its path.
#[derive(Default)]
struct ThreadClocks(HashMap<std::path::PathBuf, [u64; 2]>);

impl ThreadClocks {
    /// The times since the last call.
    fn advance(&mut self, ids: &[u32]) -> CpuTimes {
        let previous = std::mem::take(&mut self.0);
        let mut times = CpuTimes::default();
        let threads = ids.iter().flat_map(|id| fs::read_dir(format!("/proc/{id}/task")));
        for thread in threads.flatten().flatten().map(|entry| entry.path()) {
            let text = fs::read_to_string(thread.join("schedstat")).unwrap_or_default();
            let mut numbers = text.split(' ').map(|number| number.parse().unwrap_or(0));
            let now: [u64; 2] = std::array::from_fn(|_| numbers.next().unwrap_or(0));
            let before = previous.get(&thread).copied().unwrap_or_default();
            let [running, waiting] = [0, 1].map(|clock| now[clock].saturating_sub(before[clock]) as f64 / 1e9);
            times.running += running;
            times.busiest = times.busiest.max(running);
            times.waiting += waiting;
            self.0.insert(thread, now);
        }
        times
    }
}

/// Samples on a thread of its own, until it is finished or dropped.
pub(super) struct Sampler {
    stop: mpsc::Sender<()>,
    thread: JoinHandle<Usage>,
}

impl Sampler {
    pub(super) fn start(members: Vec<u32>) -> io::Result<Sampler> {
        let (stop, stopped) = mpsc::channel();
        let thread = thread::Builder::new().spawn(move || sample(&members, &stopped))?;
        Ok(Sampler { stop, thread })
    }

    pub(super) fn finish(self) -> Usage {
        drop(self.stop);
        (self.thread.join()).unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }
}

fn sample(members: &[u32], stop: &mpsc::Receiver<()>) -> Usage {
    let replay = std::process::id();
    let first_seconds = Vec::from_iter(members.iter().map(|id| cpu_seconds(*id)));
    let first_replay_seconds = cpu_seconds(replay);
    let mut member_clocks = ThreadClocks::default();
    let mut replay_clocks = ThreadClocks::default();
    member_clocks.advance(members);
    replay_clocks.advance(&[replay]);
    let mut samples = Vec::new();
    let mut memory_bytes = 0;
    let mut start = Instant::now();
    let mut previous_idle = idle_seconds();
    loop {
        let is_last = stop.recv_timeout(SAMPLE_INTERVAL) != Err(RecvTimeoutError::Timeout);
        let end = Instant::now();
        let idle = idle_seconds();
        samples.push(Sample {
            idle: idle - std::mem::replace(&mut previous_idle, idle),
            period: std::mem::replace(&mut start, end)..end,
            members: member_clocks.advance(members),
            replay: replay_clocks.advance(&[replay]),
        });
        memory_bytes = members
            .iter()
            .map(|id| resident_bytes(*id))
            .fold(memory_bytes, u64::max);
        if is_last {
            let seconds = members
                .iter()
                .zip(first_seconds)
                .map(|(id, first)| cpu_seconds(*id) - first);
            return Usage {
                samples,
                cpu_seconds: seconds.collect(),
                replay_cpu_seconds: cpu_seconds(replay) - first_replay_seconds,
                memory_bytes,
            };
        }
    }
}
