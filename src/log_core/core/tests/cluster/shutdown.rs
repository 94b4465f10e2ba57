//! Members that stop while others can't be heard.

use super::*;
use crate::limits::SHUTDOWN_COMMIT;

/// Lets a member end, as its thread does; what it answered to whoever waited for `token`, and in which time.
fn end(cluster: &mut Cluster, id: u64, token: u64) -> (Option<Reply>, Duration) {
    let began = cluster.up[&id].now;
    let mut has_left = false;
    while !has_left || cluster.up[&id].now < began + SHUTDOWN_COMMIT {
        let harness = cluster.up.get_mut(&id).unwrap();
        has_left |= harness.core.prepare_shutdown(harness.now);
        cluster.tick();
        assert!(cluster.up[&id].now < began + 3 * SHUTDOWN_COMMIT, "it does not leave");
    }
    let harness = cluster.up.get_mut(&id).unwrap();
    harness.core.prepare_shutdown(harness.now);
    cluster.settle();
    let reply = cluster.take_reply(token);
    let harness = cluster.up.get_mut(&id).unwrap();
    // Nothing comes from others any more, and time does not help.
    for _ in 0..1000 {
        if harness.core.finish_shutdown() {
            return (reply, harness.now - began);
        }
        harness.settle();
    }
    panic!("it does not finish");
}

#[test]
fn who_stops_without_a_majority_gives_up_what_others_would_decide() {
    for leads in [true, false] {
        let mut cluster = Cluster::new(&[1, 2, 3]);
        let leader = cluster.elect();
        cluster.put(leader, "a");
        let stops = if leads { leader } else { leader % 3 + 1 };
        let others: Vec<u64> = (1..=3).filter(|id| *id != stops).collect();
        others.into_iter().for_each(|id| cluster.stop(id));
        let token = cluster.begin_put(stops, "b");
        cluster.settle();
        assert!(cluster.take_reply(token).is_none(), "nobody decides");
        let (reply, took) = end(&mut cluster, stops, token);
        let dropped = matches!(
            reply,
            Some(Reply::Dropped {
                reason: Dropped::Stopping,
                ..
            })
        );
        assert!(dropped, "leads: {leads}, {reply:?}");
        assert!(took <= 2 * SHUTDOWN_COMMIT, "{took:?}");
    }
}

/// Its first entry is on the way, and nobody will say that he has it.
#[test]
fn who_has_just_won_its_election_stops_all_the_same() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    cluster.lost = vec![MessageType::MsgAppend, MessageType::MsgHeartbeat];
    cluster.wait("somebody leads", |cluster| !cluster.leaders().is_empty());
    let leader = cluster.leaders()[0];
    let harness = cluster.up.get_mut(&leader).unwrap();
    let finished = (0..1000).any(|_| {
        let finished = harness.core.finish_shutdown();
        harness.settle();
        finished
    });
    assert!(finished);
}
