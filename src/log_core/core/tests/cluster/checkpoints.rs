//! Members take their checkpoints at different times.

use super::*;
use crate::checkpoint::schedule::CHECKPOINT_LIGHT_INTERVAL;

/// The ticks between two checkpoints of one member.
fn interval() -> u128 {
    CHECKPOINT_LIGHT_INTERVAL.as_millis() / TICK.as_millis()
}

/// Writes in each tick of five intervals. Returns the ticks of the last three in which a member took a checkpoint.
fn checkpoint_ticks(cluster: &mut Cluster) -> Vec<u128> {
    let generations = |cluster: &Cluster| -> Vec<u64> {
        let members = cluster.up.values();
        members.map(|member| member.core.pages().root().generation()).collect()
    };
    let interval = interval();
    let mut ticks = Vec::new();
    for tick in 0..5 * interval {
        let before = generations(cluster);
        cluster.put(1, "key");
        cluster.tick();
        let changed = std::iter::zip(before, generations(cluster)).filter(|(before, after)| before != after);
        ticks.extend(changed.map(|_| tick).filter(|_| tick >= 2 * interval));
    }
    ticks
}

#[test]
fn under_light_load_every_page_file_is_less_than_a_second_behind_and_idle_members_write_none() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    assert_eq!(cluster.elect(), 1);
    let second = (1000 / TICK.as_millis()) as usize;
    let stored = |cluster: &Cluster| -> Vec<(i64, u64)> {
        let roots = cluster.up.values().map(|member| member.core.pages().root());
        roots.map(|root| (root.fields().revision, root.generation())).collect()
    };
    let mut revisions = Vec::new();
    for tick in 0..10 * second {
        if tick < 8 * second {
            cluster.put(1, "key");
        }
        revisions.push(cluster.up[&1].core.state().readable().revision);
        cluster.tick();
        let due = tick.checked_sub(second - 2).map_or(0, |then| revisions[then]);
        assert!(
            stored(&cluster).iter().all(|(revision, _)| *revision >= due),
            "tick {tick}"
        );
    }
    let before = stored(&cluster);
    (0..60 * second).for_each(|_| cluster.tick());
    assert_eq!(stored(&cluster), before);
}

#[test]
fn checkpoints_are_staggered_after_startup_and_after_a_pause() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    assert_eq!(cluster.elect(), 1);
    for _ in 0..2 {
        let ticks = checkpoint_ticks(&mut cluster);
        assert_eq!(ticks.len(), 9, "{ticks:?}");
        assert!(
            ticks.windows(2).all(|pair| pair[1] - pair[0] >= interval() / 5),
            "{ticks:?}"
        );
        (0..200).for_each(|_| cluster.tick());
    }
}
