//! Elections without pre-votes, on disks whose syncs outlast the election timeout.

use super::{drain, node, response};
use crate::consensus::node::Node;
use raft::eraftpb::{Message, MessageType};

const SYNC_TICKS: usize = 15;
const TIMEOUT_TICKS: usize = 10;

fn vote_request(from: u64, term: u64) -> Message {
    Message {
        from,
        term,
        ..response(MessageType::MsgRequestVote, 0)
    }
}

/// Completes a slow sync, and counts the ticks from then to the next campaign.
fn ticks_to_campaign(node: &mut Node) -> usize {
    let term = node.term();
    node.next_batch().expect("a term or a vote to sync");
    (0..SYNC_TICKS).for_each(|_| node.tick());
    node.persisted();
    let campaigns = |_: &usize| {
        node.set_election_timeout(TIMEOUT_TICKS);
        node.tick();
        node.term() > term
    };
    (1..100).find(campaigns).expect("a campaign")
}

#[test]
fn after_a_split_vote_the_worse_candidate_waits_longer() {
    for (rival, syncs) in [(8, 1), (6, 2)] {
        let mut node = node(&[6, 7, 8]);
        node.campaign().unwrap();
        node.step(vote_request(rival, 1));
        assert_eq!(ticks_to_campaign(&mut node), TIMEOUT_TICKS + syncs * SYNC_TICKS);
    }
}

#[test]
fn member_that_refuses_a_candidate_does_not_wait_for_its_votes() {
    let mut node = node(&[6, 7, 8]);
    node.campaign().unwrap();
    drain(&mut node);
    node.step(response(MessageType::MsgRequestVoteResponse, 0));
    assert_eq!(drain(&mut node), [1]);
    // A transfer's request is not ignored by a leader.
    node.step(Message {
        context: "CampaignTransfer".into(),
        ..vote_request(6, 2)
    });
    assert_eq!(ticks_to_campaign(&mut node), TIMEOUT_TICKS);
}
