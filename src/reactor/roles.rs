//! Assigns the available CPUs to the log core and the serve cores.
//!
//! The available CPUs are those in `--cpus`, or else those in the affinity mask (so `taskset` and cpusets are
//! respected), limited in number by the cgroup's CPU quota. Cores are pinned only to CPUs that are set aside for this
//! process. A mask does not show that: all members on a machine, or all pods in a node's shared pool, have the same.

use crate::limits::{CORES_DEFAULT_MAX, CORES_UNPINNED_MAX};
use ringd_config::cpu_list;
use rustix::process::getpid;
use rustix::thread::{self, sched_getaffinity, sched_setaffinity};
use std::fmt;

/// Without `--cores` or `--cpus`, a member uses one core for this much of the memory budget, because the buffers and
/// the heap of each core come on top of the budget.
const CORE_BUDGET_BYTES: u64 = 128 << 20;

/// A set of CPUs.
#[derive(Clone)]
pub struct CpuSet(thread::CpuSet);

impl CpuSet {
    /// The CPUs the calling thread may run on.
    pub fn of_this_thread() -> std::io::Result<CpuSet> {
        Ok(CpuSet(sched_getaffinity(None)?))
    }

    /// The CPUs that the whole process may run on: those of the main thread, which is never pinned to a single CPU.
    pub fn of_this_process() -> std::io::Result<CpuSet> {
        Ok(CpuSet(sched_getaffinity(Some(getpid()))?))
    }

    /// The set of these CPUs.
    pub fn of(cpus: &[usize]) -> CpuSet {
        let mut set = thread::CpuSet::new();
        for &cpu in cpus {
            assert!(
                cpu < thread::CpuSet::MAX_CPU,
                "CPU {cpu} is too large for a CPU affinity mask"
            );
            set.set(cpu);
        }
        CpuSet(set)
    }

    /// The CPUs in ascending order.
    pub fn cpus(&self) -> Vec<usize> {
        (0..thread::CpuSet::MAX_CPU).filter(|&cpu| self.0.is_set(cpu)).collect()
    }

    /// The set as the type that `io_uring` takes.
    pub(super) fn mask(&self) -> libc::cpu_set_t {
        // SAFETY: both types are the kernel's bit mask, for which any value is valid.
        unsafe { std::mem::transmute::<thread::CpuSet, libc::cpu_set_t>(self.0) }
    }

    /// Pins the calling thread and its future threads to the set. A failure is harmless and only logged.
    pub fn pin_this_thread(&self) {
        if let Err(error) = sched_setaffinity(None, &self.0) {
            tracing::warn!("failed to pin a thread to CPUs {:?}: {error}", self.cpus());
        }
    }
}

impl fmt::Debug for CpuSet {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "CpuSet({:?})", self.cpus())
    }
}

/// A thread's name and CPU affinity.
#[derive(Clone, Debug)]
pub struct ThreadPlacement {
    /// The thread's name.
    pub name: String,
    /// The CPUs that the thread may use.
    pub cpus: CpuSet,
}

/// The names and CPU affinities of the log core and of all serve cores.
#[derive(Clone, Debug)]
pub struct ThreadPlacements {
    /// The log core: the thread that runs raft, writes the WAL and applies entries.
    pub log: ThreadPlacement,
    /// The serve cores: the threads that handle connections, requests, reads and watches.
    pub serve: Vec<ThreadPlacement>,
    cores: usize,
}

impl ThreadPlacements {
    /// All CPUs assigned to the log core and the serve cores.
    pub fn cpus(&self) -> CpuSet {
        let roles = std::iter::once(&self.log).chain(&self.serve);
        let cpus: Vec<usize> = roles.flat_map(|role| role.cpus.cpus()).collect();
        CpuSet::of(&cpus)
    }

    /// The maximum number of event loop threads that run in parallel.
    pub fn cores(&self) -> usize {
        self.cores
    }
}

/// An invalid `--cores` or `--cpus` value.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidCpuFlagsError {
    /// `--cores` is 0.
    #[error("--cores 0: at least one core is needed; leave the flag out to use the available CPUs")]
    None,
    /// More cores than CPUs in the affinity mask, and too many to share them.
    #[error(
        "--cores {requested}: this process may use {usable} CPUs only (its affinity mask, see `taskset -p`), and at \
        most {CORES_UNPINNED_MAX} cores can share CPUs; use --cores {usable} or less, or widen the mask"
    )]
    TooMany {
        /// The requested number of cores.
        requested: usize,
        /// The number of CPUs in the affinity mask.
        usable: usize,
    },
    /// `--cpus` names a CPU outside the affinity mask.
    #[error("--cpus: CPU {cpu} is not in this process's affinity mask {mask:?}; choose from the mask, or widen it")]
    NotAvailable {
        /// The CPU that is outside the affinity mask.
        cpu: usize,
        /// The CPUs of the affinity mask.
        mask: Vec<usize>,
    },
}

/// The CPUs available to this process.
#[derive(Clone, Debug, PartialEq)]
pub struct AvailableCpus {
    /// The CPUs of the affinity mask or of `--cpus`, not empty. The first is for the log core.
    pub cpus: Vec<usize>,
    /// The cgroup's CPU quota in CPU seconds per second, if there is one.
    pub quota: Option<f64>,
    /// Whether the operator listed the CPUs with `--cpus`.
    pub are_named: bool,
    /// Whether all are isolated (`isolcpus`). The kernel then does not distribute threads among them.
    pub are_isolated: bool,
}

impl AvailableCpus {
    /// Reads the affinity mask and the cgroup quota.
    pub fn of_this_process() -> std::io::Result<AvailableCpus> {
        let cpus = CpuSet::of_this_thread()?.cpus();
        let quota = ringd_cgroup::cpu_quota();
        let isolated = std::fs::read_to_string("/sys/devices/system/cpu/isolated").unwrap_or_default();
        let isolated = cpu_list::parse(isolated.trim()).unwrap_or_default();
        Ok(AvailableCpus {
            are_isolated: cpus.iter().all(|cpu| isolated.contains(cpu)),
            cpus,
            quota,
            are_named: false,
        })
    }

    /// Keeps only the CPUs that `--cpus` names, in its order.
    pub fn restrict(self, named: &[usize]) -> Result<AvailableCpus, InvalidCpuFlagsError> {
        match named.iter().find(|cpu| !self.cpus.contains(cpu)) {
            Some(&cpu) => Err(InvalidCpuFlagsError::NotAvailable { cpu, mask: self.cpus }),
            None => Ok(AvailableCpus {
                cpus: named.to_vec(),
                are_named: true,
                ..self
            }),
        }
    }

    /// The number of threads that can run all the time.
    fn parallelism(&self) -> usize {
        let quota_cores = self.quota.map_or(usize::MAX, |quota| (quota.ceil() as usize).max(1));
        quota_cores.min(self.cpus.len())
    }

    /// The number of cores to use without `--cores`. Two cores have the same threads as one, so any budget allows them.
    fn default_cores(&self, budget_bytes: u64) -> usize {
        if self.are_named {
            return self.cpus.len();
        }
        let affordable = (budget_bytes / CORE_BUDGET_BYTES).clamp(2, CORES_DEFAULT_MAX as u64);
        self.parallelism().min(affordable as usize)
    }
}

/// Assigns CPUs: the first to the log core and the rest to serve cores. With one CPU, both share it. They remain
/// two threads even then, since under load there is only one context switch per several hundred calls.
pub fn assign(
    cores: Option<usize>,
    available: &AvailableCpus,
    budget_bytes: u64,
) -> Result<ThreadPlacements, InvalidCpuFlagsError> {
    let usable = available.cpus.len();
    let count = match cores {
        Some(0) => return Err(InvalidCpuFlagsError::None),
        Some(requested) if requested > usable.max(CORES_UNPINNED_MAX) => {
            return Err(InvalidCpuFlagsError::TooMany { requested, usable });
        }
        Some(requested) => requested,
        None => available.default_cores(budget_bytes),
    };
    if count > usable {
        tracing::warn!(
            cores = count,
            cpus = usable,
            "--cores exceeds the CPUs this process may use; threads share the CPUs unpinned, which adds latency"
        );
    }
    let pinned = (available.are_named || available.are_isolated) && count <= usable;
    let affinity = |index: usize| {
        if pinned {
            CpuSet::of(&available.cpus[index..=index])
        } else {
            CpuSet::of(&available.cpus)
        }
    };
    let serving = if count == 1 { 0..1 } else { 1..count };
    let serve = serving.enumerate().map(|(number, index)| ThreadPlacement {
        name: format!("serve-{number}"),
        cpus: affinity(index),
    });
    Ok(ThreadPlacements {
        log: ThreadPlacement {
            name: "log".to_string(),
            cpus: affinity(0),
        },
        serve: serve.collect(),
        cores: count.min(usable),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn assign(cores: Option<usize>, available: &AvailableCpus) -> Result<ThreadPlacements, InvalidCpuFlagsError> {
        super::assign(cores, available, u64::MAX)
    }

    fn mask(cpus: &[usize], quota: Option<f64>) -> AvailableCpus {
        AvailableCpus {
            cpus: cpus.to_vec(),
            quota,
            are_named: false,
            are_isolated: false,
        }
    }

    fn affinities(cores: Option<usize>, cpus: &[usize], quota: Option<f64>) -> (Vec<usize>, Vec<Vec<usize>>) {
        cpus_of(&assign(cores, &mask(cpus, quota)).unwrap())
    }

    fn cpus_of(roles: &ThreadPlacements) -> (Vec<usize>, Vec<Vec<usize>>) {
        (
            roles.log.cpus.cpus(),
            roles.serve.iter().map(|role| role.cpus.cpus()).collect(),
        )
    }

    #[test]
    fn isolated_cpus_are_assigned_to_roles() {
        let isolated = |cpus: &[usize]| {
            let mut available = mask(cpus, None);
            available.are_isolated = true;
            cpus_of(&assign(None, &available).unwrap())
        };
        assert_eq!(isolated(&[3]), (vec![3], vec![vec![3]]));
        assert_eq!(isolated(&[0, 1]), (vec![0], vec![vec![1]]));
        assert_eq!(isolated(&[2, 4, 6]), (vec![2], vec![vec![4], vec![6]]));
    }

    #[test]
    fn cpus_that_others_may_use_are_unpinned() {
        let all = vec![0, 1, 2];
        assert_eq!(affinities(None, &all, None), (all.clone(), vec![all.clone(); 2]));
    }

    #[test]
    fn the_default_number_of_cores_follows_the_budget() {
        let node = mask(&Vec::from_iter(0..64), None);
        let serve_cores = |cores, mib: u64| super::assign(cores, &node, mib << 20).unwrap().serve.len();
        assert_eq!(
            [64, 192, 512, 2048, 65_536].map(|mib| serve_cores(None, mib)),
            [1, 1, 3, 15, 15]
        );
        assert_eq!(serve_cores(Some(8), 64), 7);
    }

    #[test]
    fn fewer_cores_than_cpus_are_unpinned() {
        assert_eq!(affinities(Some(1), &[5, 6], None), (vec![5, 6], vec![vec![5, 6]]));
    }

    #[test]
    fn the_default_number_of_cores_is_capped() {
        let all: Vec<usize> = (0..96).collect();
        assert_eq!(affinities(None, &all, None), (all.clone(), vec![all.clone(); 15]));
        assert_eq!(affinities(Some(96), &all, None).1.len(), 95);
    }

    #[test]
    fn named_cpus_are_assigned_in_their_order() {
        let named = mask(&[0, 1, 2, 3], Some(1.0)).restrict(&[3, 1, 2]).unwrap();
        assert_eq!(
            cpus_of(&assign(None, &named).unwrap()),
            (vec![3], vec![vec![1], vec![2]])
        );
        assert_eq!(cpus_of(&assign(Some(1), &named).unwrap()), (vec![3], vec![vec![3]]));
        let error = mask(&[0, 1], None).restrict(&[1, 2]).unwrap_err();
        assert!(error.to_string().contains("CPU 2 is not in"), "{error}");
    }

    #[test]
    fn roles_report_their_cpus_and_parallelism() {
        let together = |cores, cpus: &[usize], quota| {
            let roles = assign(cores, &mask(cpus, quota)).unwrap();
            (roles.cpus().cpus(), roles.cores())
        };
        assert_eq!(together(None, &[2, 4, 6], None), (vec![2, 4, 6], 3));
        assert_eq!(together(Some(1), &[5, 6], None), (vec![5, 6], 1));
        assert_eq!(together(None, &[0, 1, 2, 3], Some(1.5)), (vec![0, 1, 2, 3], 2));
    }

    #[test]
    fn threads_are_unpinned_under_a_small_quota() {
        let all = vec![0, 1, 2, 3];
        assert_eq!(affinities(None, &all, Some(1.5)), (all.clone(), vec![all.clone()]));
        assert_eq!(affinities(None, &all, Some(0.2)), (all.clone(), vec![all.clone()]));
        assert_eq!(affinities(None, &all, Some(9.0)), (all.clone(), vec![all.clone(); 3]));
    }

    #[test]
    fn more_cores_than_cpus_are_unpinned() {
        let all = vec![2, 5];
        assert_eq!(affinities(Some(5), &all, None), (all.clone(), vec![all.clone(); 4]));
    }

    #[test]
    fn invalid_core_counts_are_rejected() {
        let available = mask(&[0, 1], None);
        assert_eq!(assign(Some(0), &available).unwrap_err(), InvalidCpuFlagsError::None);
        let error = assign(Some(65), &available).unwrap_err();
        assert!(
            error
                .to_string()
                .starts_with("--cores 65: this process may use 2 CPUs only"),
            "{error}"
        );
    }

    #[test]
    fn a_thread_is_pinned_inside_its_mask() {
        let before = CpuSet::of_this_thread().unwrap().cpus();
        let last = *before.last().unwrap();
        std::thread::spawn(move || {
            CpuSet::of(&[last]).pin_this_thread();
            assert_eq!(CpuSet::of_this_thread().unwrap().cpus(), [last]);
        })
        .join()
        .unwrap();
        assert_eq!(CpuSet::of_this_thread().unwrap().cpus(), before);
    }
}
