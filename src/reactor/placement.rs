//! Plans which serve core serves which connection. It takes loads and returns decisions, and has no clock or thread.
//!
//! Each busy core costs wakeups and makes the batches of the others smaller, so the load belongs on as few cores as can
//! carry it. A new connection does not show what it will cost, so connections move later: a full core is *split*, and
//! light ones are *merged*. [`Planner`] chooses the cores, and [`choose`] the connections.

use crate::limits::placement::{ACTIVE_WORK, FULL_CONNECTIONS, MOVED_CONNECTIONS_MAX, NEW_CONNECTIONS_PER_SAMPLE};
use ringd_config::PlacementPolicy;
use std::cmp::Reverse;

/// The part of a core's peak load that is remembered after each sample.
const PEAK_LOAD_DECAY: f64 = 0.85;
/// Above this load a core gets no new connections, and gives some away.
const FULL_LOAD: f64 = 0.7;
/// The load at which the core of the peer transport is full. It needs a reserve for snapshots and for dialing peers.
const PEER_CORE_FULL_LOAD: f64 = 0.5;
/// The peers' core counts as this much busier while another core has less load than this.
const PEER_CORE_BIAS: f64 = 0.25;
/// Cores are merged only if the result stays this far below full, so that it is not split again at once.
const MERGE_HEADROOM: f64 = 0.2;
/// Smaller differences of load are noise.
const LOAD_STEP: f64 = 0.1;

/// The index of the serve core that also runs the peer transport.
pub const PEER_CORE: usize = 0;

/// What a serve core has done since the previous sample.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct CoreSample {
    /// Its CPU utilization, from 0 to 1.
    pub load: f64,
    /// Its open connections.
    pub connections: usize,
    /// Whether any of them is not idle.
    pub is_active: bool,
}

/// The connections that are to leave a core.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Selection {
    /// The connections that best close the `gap` between the core's `load` and that of the other core.
    Split { load: f64, gap: f64 },
    /// The connections that are not idle.
    Merge,
    /// All connections, even those that have just arrived.
    All,
}

/// A move of connections between two serve cores.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct PlannedMove {
    pub from: usize,
    pub to: usize,
    pub selection: Selection,
}

#[derive(Clone, Copy, Default)]
struct CoreState {
    sample: CoreSample,
    /// A decaying maximum of the load, so that a pause does not merge cores.
    peak: f64,
    /// New connections since the sample.
    assigned: usize,
}

/// Chooses the cores for new connections and for moves.
pub(crate) struct Planner {
    policy: PlacementPolicy,
    cores: Vec<CoreState>,
    /// Filling uses only this many cores. More would take turns on the same CPUs.
    busy_max: usize,
    assigned: usize,
    plans: usize,
}

fn full_load(core: usize) -> f64 {
    if core == PEER_CORE {
        PEER_CORE_FULL_LOAD
    } else {
        FULL_LOAD
    }
}

impl Planner {
    /// A planner for `cores` serve cores, of which `busy_max` have a CPU.
    pub(super) fn new(policy: PlacementPolicy, cores: usize, busy_max: usize) -> Planner {
        Planner {
            policy,
            cores: vec![CoreState::default(); cores],
            busy_max: busy_max.min(cores),
            assigned: 0,
            plans: 0,
        }
    }

    /// Records a core's sample.
    pub(super) fn record(&mut self, core: usize, sample: CoreSample) {
        let peak = sample.load.max(self.cores[core].peak * PEAK_LOAD_DECAY);
        self.cores[core] = CoreState {
            sample,
            peak,
            assigned: 0,
        };
    }

    /// Counts a new connection, and returns all cores in the order in which it is offered to them.
    pub(super) fn place(&mut self) -> Vec<usize> {
        let mut order: Vec<usize> = (0..self.cores.len()).collect();
        if self.policy == PlacementPolicy::Fill {
            order.sort_by_key(|&core| {
                let CoreState { sample, assigned, .. } = self.cores[core];
                (
                    (sample.connections + assigned) / FULL_CONNECTIONS,
                    core >= self.busy_max,
                    sample.load > full_load(core),
                    assigned / NEW_CONNECTIONS_PER_SAMPLE,
                )
            });
        } else {
            order.rotate_left(self.assigned % self.cores.len());
        }
        self.assigned += 1;
        self.cores[order[0]].assigned += 1;
        order
    }

    /// The moves that the latest samples call for.
    pub(super) fn plan(&mut self) -> Vec<PlannedMove> {
        self.plans += 1;
        let mut moves = Vec::new();
        match self.policy {
            PlacementPolicy::Fill => {
                self.split(&mut moves);
                self.merge(&mut moves);
            }
            PlacementPolicy::Spread => {}
            PlacementPolicy::Rotate => moves.extend((0..self.cores.len()).map(|from| PlannedMove {
                from,
                to: (from + 1) % self.cores.len(),
                selection: Selection::All,
            })),
        }
        moves
    }

    /// Pairs each full core with the least loaded one that is left. They take turns to choose first, because a core
    /// with a single hot connection makes no use of its choice.
    fn split(&self, moves: &mut Vec<PlannedMove>) {
        let load_of = |core: usize| self.cores[core].sample.load;
        let bias = |core| if core == PEER_CORE { PEER_CORE_BIAS } else { 0.0 };
        for from in (0..self.busy_max).map(|core| (core + self.plans) % self.busy_max) {
            let load = load_of(from);
            if load <= full_load(from) {
                continue;
            }
            let gap = |to| load - load_of(to) + if load_of(to) < PEER_CORE_BIAS { bias(from) } else { 0.0 };
            let target = (0..self.busy_max)
                .filter(|&to| gap(to) > 2.0 * LOAD_STEP && moves.iter().all(|other| other.to != to))
                .min_by_key(|&to| ((load_of(to) + bias(to)) / LOAD_STEP) as usize);
            moves.extend(target.map(|to| PlannedMove {
                from,
                to,
                selection: Selection::Split { load, gap: gap(to) },
            }));
        }
    }

    /// Empties each light core into the first one that is awake anyway and has the capacity.
    fn merge(&self, moves: &mut Vec<PlannedMove>) {
        let mut cores = self.cores.clone();
        for split in moves.iter() {
            // The load of the destination after this move is not known yet.
            cores[split.to].peak = 1.0;
        }
        for from in (0..cores.len()).filter(|&core| self.cores[core].sample.is_active) {
            let source = cores[from];
            let target = (0..from.min(self.busy_max)).find(|&to| {
                (to == PEER_CORE || cores[to].sample.is_active)
                    && cores[to].peak + source.peak < full_load(to) - MERGE_HEADROOM
                    && cores[to].sample.connections + source.sample.connections < FULL_CONNECTIONS
            });
            let Some(to) = target else { continue };
            cores[to].peak += source.peak;
            cores[to].sample.connections += source.sample.connections;
            cores[from].sample.is_active = false;
            moves.push(PlannedMove {
                from,
                to,
                selection: Selection::Merge,
            });
        }
    }
}

/// Chooses the connections that leave a core, given all of them with their recent work.
pub fn choose<K: Copy>(
    selection: Selection,
    mut connections: Vec<(K, usize)>,
    mut can_move: impl FnMut(K) -> bool,
) -> Vec<K> {
    let total: usize = connections.iter().map(|(_, work)| work).sum();
    connections.sort_by_key(|(_, work)| Reverse(*work));
    let mut moved = 0;
    let chosen = connections.into_iter().filter(|&(key, work)| {
        let is_wanted = match selection {
            // The other core must end up below what this one had, or a hot connection would only change places.
            Selection::Split { load, gap } => {
                work > 0 && load * (2 * moved + work) as f64 / total as f64 + LOAD_STEP < gap
            }
            Selection::Merge => work >= ACTIVE_WORK,
            Selection::All => true,
        };
        let is_chosen = is_wanted && can_move(key);
        moved += if is_chosen { work } else { 0 };
        is_chosen
    });
    chosen.map(|(key, _)| key).take(MOVED_CONNECTIONS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    /// A member with 31 serve cores, and each connection's core and demand for CPU time.
    struct Host {
        planner: Planner,
        cores: Vec<usize>,
        demands: Vec<f64>,
        immovable: Option<usize>,
    }

    impl Host {
        /// Opens idle connections, one per sample.
        fn new(busy_max: usize, connections: usize) -> Host {
            let mut host = Host {
                planner: Planner::new(PlacementPolicy::Fill, 31, busy_max),
                cores: Vec::new(),
                demands: vec![0.0; connections],
                immovable: None,
            };
            for _ in 0..connections {
                host.cores.push(host.planner.place()[0]);
                host.step();
            }
            host
        }

        fn on(&self, core: usize) -> impl Iterator<Item = usize> {
            (0..self.cores.len()).filter(move |&key| self.cores[key] == core)
        }

        fn demand(&self, core: usize) -> f64 {
            self.on(core).map(|key| self.demands[key]).sum()
        }

        /// Samples, plans and moves. Returns the number of moved connections.
        fn step(&mut self) -> usize {
            for core in 0..31 {
                let load = self.demand(core).min(1.0);
                let connections = self.on(core).count();
                self.planner.record(
                    core,
                    CoreSample {
                        load,
                        connections,
                        is_active: load > 0.0,
                    },
                );
            }
            let mut moved = Vec::new();
            for PlannedMove { from, to, selection } in self.planner.plan() {
                let work = self.on(from).map(|key| (key, (self.demands[key] * 1e9) as usize));
                let chosen = choose(selection, work.collect(), |key| Some(key) != self.immovable);
                moved.extend(chosen.into_iter().map(|key| (key, to)));
            }
            moved.iter().for_each(|&(key, to)| self.cores[key] = to);
            moved.len()
        }

        /// Checks that the moves come to an end, and returns the busy cores.
        fn settle(&mut self) -> Vec<usize> {
            let moved: Vec<usize> = (0..100).map(|_| self.step()).collect();
            assert_eq!(moved[60..], [0; 40], "{:?}", self.demands);
            (0..31).filter(|&core| self.demand(core) > 0.0).collect()
        }
    }

    #[test]
    fn busy_cores_follow_the_load_up_and_down() {
        let mut host = Host::new(31, 65);
        assert_eq!(host.cores, [0; 65]);
        host.demands.fill(0.05);
        let busy = host.settle();
        assert!((5..=10).contains(&busy.len()), "{busy:?}");
        assert!(busy.iter().all(|&core| host.demand(core) <= full_load(core)));
        host.demands.fill(0.002);
        assert_eq!(host.settle(), [0]);
    }

    #[test]
    fn hot_connections_leave_each_other_and_the_peers() {
        let mut host = Host::new(31, 65);
        host.demands.fill(0.001);
        host.demands[..3].fill(0.9);
        host.settle();
        let hot = BTreeSet::from_iter(&host.cores[..3]);
        assert!(hot.len() == 3 && !hot.contains(&PEER_CORE), "{hot:?}");
        assert!(host.cores[3..].iter().all(|core| !hot.contains(core)));
    }

    #[test]
    fn others_leave_a_hot_connection_that_cannot_move() {
        let mut host = Host::new(31, 2);
        host.demands = vec![0.7, 0.3];
        host.immovable = Some(0);
        host.settle();
        assert_eq!(host.cores, [0, 1]);
    }

    #[test]
    fn overload_uses_every_cpu_and_no_more_cores() {
        for busy_max in [1, 2, 3, 7] {
            let mut host = Host::new(busy_max, 64);
            host.demands.fill(0.5);
            assert_eq!(host.settle(), Vec::from_iter(0..busy_max));
            assert!((0..100).all(|_| host.planner.place()[0] < busy_max));
        }
    }

    #[test]
    fn steady_loads_come_to_rest() {
        for case in 0..300 {
            let mut host = Host::new(2 + case % 7, 1 + case % 11);
            for (key, demand) in host.demands.iter_mut().enumerate() {
                *demand = ((case * 37 + key * key * 53) % 101) as f64 / (100 + case % 3 * 200) as f64;
            }
            host.settle();
        }
    }

    #[test]
    fn a_burst_of_connections_is_spread_and_then_merged() {
        let mut host = Host::new(3, 0);
        host.cores = (0..8).map(|_| host.planner.place()[0]).collect();
        assert_eq!(host.cores, [0, 0, 1, 1, 2, 2, 0, 0]);
        host.demands = vec![0.01; 8];
        assert_eq!(host.settle(), [0]);
    }

    #[test]
    fn a_full_core_gets_no_new_connection() {
        for (load, connections) in [(0.9, 1), (0.0, FULL_CONNECTIONS)] {
            let mut planner = Planner::new(PlacementPolicy::Fill, 3, 3);
            planner.record(
                0,
                CoreSample {
                    load,
                    connections,
                    is_active: true,
                },
            );
            assert_eq!(planner.place(), [1, 2, 0]);
        }
    }

    #[test]
    fn spreading_uses_all_cores_in_turn_and_moves_nothing() {
        let mut planner = Planner::new(PlacementPolicy::Spread, 3, 1);
        assert_eq!([(); 4].map(|()| planner.place()[0]), [0, 1, 2, 0]);
        assert_eq!(planner.plan(), []);
    }
}
