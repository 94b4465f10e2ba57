//! Shutdown of a member that can't reach the others.

use super::*;
use crate::limits::SHUTDOWN_COMMIT;

/// Shuts a member down as its thread does. Returns the reply to `token` and the time taken.
fn end(cluster: &mut Cluster, id: u64, token: u64) -> (Option<Reply>, Duration) {
    let began = cluster.up[&id].now;
    let mut has_left = false;
    while !has_left || cluster.up[&id].now < began + SHUTDOWN_COMMIT {
        let harness = cluster.up.get_mut(&id).unwrap();
        has_left |= harness.core.prepare_shutdown(harness.now);
        cluster.tick();
        assert!(
            cluster.up[&id].now < began + 3 * SHUTDOWN_COMMIT,
            "shutdown does not advance"
        );
    }
    let harness = cluster.up.get_mut(&id).unwrap();
    harness.core.prepare_shutdown(harness.now);
    cluster.settle();
    let reply = cluster.take_reply(token);
    let harness = cluster.up.get_mut(&id).unwrap();
    // No more peer messages arrive, and the clock does not advance.
    for _ in 0..1000 {
        if harness.core.finish_shutdown() {
            return (reply, harness.now - began);
        }
        harness.settle();
    }
    panic!("shutdown does not finish");
}

#[test]
fn shutdown_without_a_quorum_fails_pending_proposals() {
    for leads in [true, false] {
        let mut cluster = Cluster::new(&[1, 2, 3]);
        let leader = cluster.elect();
        cluster.put(leader, "a");
        let stops = if leads { leader } else { leader % 3 + 1 };
        let others: Vec<u64> = (1..=3).filter(|id| *id != stops).collect();
        others.into_iter().for_each(|id| cluster.stop(id));
        let token = cluster.begin_put(stops, "b");
        cluster.settle();
        assert!(cluster.take_reply(token).is_none(), "there is no quorum");
        let (reply, took) = end(&mut cluster, stops, token);
        let dropped = matches!(
            reply,
            Some(Reply::Dropped {
                reason: RequestDropReason::Stopping,
                ..
            })
        );
        assert!(dropped, "leads: {leads}, {reply:?}");
        assert!(took <= 2 * SHUTDOWN_COMMIT, "{took:?}");
    }
}

/// The new leader's first entry is in flight and will never be acknowledged.
#[test]
fn new_leader_shuts_down_without_committing() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    cluster.lost = vec![MessageType::MsgAppend, MessageType::MsgHeartbeat];
    cluster.wait("a leader is elected", |cluster| !cluster.leaders().is_empty());
    let leader = cluster.leaders()[0];
    let harness = cluster.up.get_mut(&leader).unwrap();
    let finished = (0..1000).any(|_| {
        let finished = harness.core.finish_shutdown();
        harness.settle();
        finished
    });
    assert!(finished);
}
