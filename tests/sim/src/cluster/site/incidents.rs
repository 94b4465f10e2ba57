//! The events of a run, and their random choice.

use super::acts::Act;
use crate::driver::stream;
use Incident::*;
use ringd_disk::medium::SeededRng;

/// An action of the operator, or a fault. Hosts are numbered from 1, and a list of length `n` has the first `n`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Incident {
    /// Runs this many hosts. Only those that start get the new list, and no member is removed.
    Scale(usize),
    /// Runs `ringctl member prune` for a list of this length.
    Prune(usize),
    /// Restarts the hosts whose list is outdated.
    Roll,
    /// Restarts a host with a list of this length.
    Mislist(usize, usize),
    /// Cuts a host's power.
    Stop(usize),
    Start(usize),
    /// Restarts a host with an empty volume.
    Lose(usize),
    /// Takes an image of every volume, and a backup of the cluster.
    Save,
    /// Restarts a host with the last image of its volume.
    Revert(usize),
    /// Restarts the second host with a copy of the first one's volume.
    Duplicate(usize, usize),
    /// Restores the last backup by the runbook, except on this host, which stays stopped.
    RestoreExcept(usize),
    /// A proxy responds with this status at the peer port of one host, or of all.
    Proxy(Option<usize>, u16),
    /// Separates the hosts up to this one from the others.
    Split(usize),
    /// Removes the proxy and the partition.
    Heal,
    /// An unknown peer calls for a while.
    Visit(UnknownPeer),
    Do(Act),
    /// Runs for these milliseconds.
    Run(u64),
    /// Runs until a host is a learner, or for a limited time.
    AwaitLearner(usize),
    /// Runs until all hosts are ready, or for a limited time.
    Settle,
    /// The same, while the operator follows the members' advice.
    Obey,
    /// Fails unless all hosts are ready.
    ExpectReady,
}

/// A process that no host lists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnknownPeer {
    /// An empty member with another cluster token, which lists the hosts.
    Empty,
    /// A serving cluster with the same token, which lists and dials the hosts.
    Cluster,
    /// The same, but its calls have arbitrary IDs and addresses.
    Forger,
}

const STATUSES: [u16; 12] = [403, 403, 403, 410, 410, 200, 301, 401, 404, 412, 502, 503];

pub fn pick<T: Copy>(random: &mut SeededRng, choices: &[T]) -> T {
    choices[random.below(choices.len() as u64) as usize]
}

/// The incidents of a seed. It uses only some kinds, so that long sequences of those are likely.
pub fn draw_incidents(seed: u64) -> Vec<Incident> {
    let random = &mut stream(seed, "incidents");
    let kinds = Vec::from_iter((0..2 + random.below(4)).map(|_| random.below(19)));
    let mut size = pick(random, &[1, 1, 2, 3, 3, 3, 5]);
    let mut incidents = vec![Scale(size), Settle, ExpectReady, Save];
    for _ in 0..3 + random.below(6) {
        let kind = pick(random, &kinds);
        incidents.extend(draw_kind(random, kind, &mut size));
        let pause = Run(random.below(4_000));
        incidents.extend(pick(
            random,
            &[None, Some(pause), Some(Settle), Some(Settle), Some(Obey)],
        ));
        incidents.extend(pick(random, &[None, None, Some(Heal), Some(Heal), Some(Save)]));
    }
    incidents.push(Heal);
    incidents.extend((1..=size).map(Start));
    incidents.extend([Settle, Obey, Roll, Obey]);
    // Voters on old volumes can leave no quorum with a whole log, which is a case for the runbooks.
    let has_old_volumes = incidents.iter().any(|incident| matches!(incident, Revert(_)));
    incidents.extend((!has_old_volumes).then_some(ExpectReady));
    incidents
}

fn draw_kind(random: &mut SeededRng, kind: u64, size: &mut usize) -> Vec<Incident> {
    let [host, other] = [(); 2].map(|()| 1 + random.below(*size as u64) as usize);
    match kind {
        0..4 => {
            let before = *size;
            while *size == before {
                *size = pick(random, &[1, 1, 1, 2, 3, 3, 3, 4, 5]);
            }
            let prune = (*size < before && random.coin()).then_some(Prune(*size));
            let roll = random.coin().then_some(Roll);
            [prune, Some(Scale(*size)), roll].into_iter().flatten().collect()
        }
        4..7 => vec![Lose(host.min(other))],
        7 => vec![Lose(host), Lose(other)],
        8 => vec![Revert(host)],
        9 => vec![Duplicate(other, host)],
        10 => vec![
            RestoreExcept(pick(random, &[0, host, host])),
            Run(random.below(6_000)),
            Start(host),
        ],
        11 => vec![Proxy(random.coin().then_some(host), pick(random, &STATUSES))],
        12 => vec![Split(host)],
        13 => vec![Start(other), Stop(host)],
        14 => vec![Mislist(host, host.max(1 + random.below(5) as usize))],
        15 => (1..=host).map(Revert).collect(),
        16 => vec![Lose(host), AwaitLearner(host), Lose(other)],
        17 => {
            // The first hosts start over, unaware of the others.
            let fresh = (1..=host).flat_map(|fresh| [Mislist(fresh, host), Lose(fresh)]);
            [Split(host)].into_iter().chain(fresh).chain([Settle]).collect()
        }
        _ => vec![Visit(pick(
            random,
            &[UnknownPeer::Empty, UnknownPeer::Cluster, UnknownPeer::Forger],
        ))],
    }
}
