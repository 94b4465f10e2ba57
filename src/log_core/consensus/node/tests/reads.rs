//! Who counts toward the quorum of a read. Every script also runs with the bug that it must detect.

use super::*;
use bytes::Bytes;
use raft::eraftpb::ConfChangeType;
use ringd_injected_bugs::{ServerBug, inject};

const THREE: [u64; 3] = [7, 8, 9];
const FIVE: [u64; 5] = [7, 8, 9, 10, 11];

#[track_caller]
fn happens_only_with(bug: ServerBug, script: impl Fn() -> bool) {
    assert!(!script(), "the rule is broken");
    inject(Some(bug));
    let is_detected = script();
    inject(None);
    assert!(is_detected, "{bug:?} is not detected");
}

fn sent(node: &mut Node) -> Vec<Message> {
    drain(node);
    node.take_messages()
}

fn all_respond(node: &mut Node, voters: &[u64], kind: MessageType, index: u64) {
    for &from in &voters[1..] {
        drain(node);
        node.step(Message {
            from,
            ..response(kind, index)
        });
    }
    sent(node);
}

/// Member 7 as a leader that has committed nothing.
fn elected(voters: &[u64]) -> Node {
    let mut node = node(voters);
    node.campaign().unwrap();
    all_respond(&mut node, voters, MessageType::MsgRequestVoteResponse, 0);
    node
}

fn established(voters: &[u64]) -> Node {
    let mut node = elected(voters);
    all_respond(&mut node, voters, MessageType::MsgAppendResponse, 1);
    node.applied(1);
    node
}

fn request(node: &mut Node, from: u64) -> Vec<Message> {
    let entry = Entry {
        data: "peer".into(),
        ..Entry::default()
    };
    node.step(Message {
        from,
        term: 0,
        entries: vec![entry],
        ..response(MessageType::MsgReadIndex, 0)
    });
    sent(node)
}

fn acknowledge(node: &mut Node, from: u64, heartbeats: &[Message]) -> Vec<Message> {
    let context = heartbeats[0].context.clone();
    node.step(Message {
        from,
        context,
        ..response(MessageType::MsgHeartbeatResponse, 0)
    });
    sent(node)
}

fn has_response(messages: &[Message]) -> bool {
    let found = messages
        .iter()
        .find(|message| message.get_msg_type() == MessageType::MsgReadIndexResp);
    assert!(found.is_none_or(|found| found.entries.len() == 1 && found.entries[0].data == "peer"));
    found.is_some()
}

fn change(kind: ConfChangeType, node_id: u64) -> ConfChange {
    ConfChange {
        change_type: kind as i32,
        node_id,
        ..Default::default()
    }
}

#[test]
fn rule_57_five_voters_need_one_acknowledgement_besides_the_requesters() {
    let mut node = established(&FIVE);
    let heartbeats = request(&mut node, 8);
    assert!(!has_response(&heartbeats));
    let responses = [9, 9, 10].map(|from| has_response(&acknowledge(&mut node, from, &heartbeats)));
    assert_eq!(responses, [true, false, false]);
    let heartbeats = request(&mut node, 8);
    let responses = [8, 9].map(|from| has_response(&acknowledge(&mut node, from, &heartbeats)));
    assert_eq!(responses, [false, true]);
}

#[test]
fn rule_57_neither_a_learner_nor_a_removed_leader_counts() {
    for (kind, id, requester) in [
        (ConfChangeType::AddLearnerNode, 20, 20),
        (ConfChangeType::RemoveNode, 7, 8),
    ] {
        happens_only_with(ServerBug::CountsNonVoters, || {
            let mut node = established(&THREE);
            node.apply_conf_change(&change(kind, id)).unwrap();
            has_response(&request(&mut node, requester))
        });
    }
}

#[test]
fn rule_57_only_the_sole_voter_confirms_reads_alone() {
    for (removed, confirms) in [(8, true), (7, false)] {
        let mut node = established(&[7, 8]);
        for (kind, id) in [
            (ConfChangeType::AddLearnerNode, 20),
            (ConfChangeType::RemoveNode, removed),
        ] {
            node.apply_conf_change(&change(kind, id)).unwrap();
        }
        node.read_index(Bytes::from("own"));
        sent(&mut node);
        assert_eq!(!node.take_read_indexes().is_empty(), confirms, "its own read");
        assert_eq!(has_response(&request(&mut node, 20)), confirms, "a learner's read");
    }
}

#[test]
fn rule_57_new_leader_commits_before_it_responds() {
    happens_only_with(ServerBug::ReadsBeforeFirstCommit, || {
        has_response(&request(&mut elected(&THREE), 8))
    });
}

#[test]
fn rule_57_requester_does_not_count_during_a_membership_change() {
    happens_only_with(ServerBug::ReadsDuringConfChange, || {
        let mut node = established(&THREE);
        node.propose_conf_change(change(ConfChangeType::AddNode, 10).encode_to_vec().into());
        sent(&mut node);
        let first = request(&mut node, 8);
        assert!(has_response(&first) || has_response(&acknowledge(&mut node, 9, &first)));
        has_response(&first)
    });
}

#[test]
fn rule_57_member_with_a_lost_log_makes_no_request() {
    happens_only_with(ServerBug::ReadsWithLostLog, || {
        let mut node = node(&THREE);
        node.step(response(MessageType::MsgHeartbeat, 0));
        sent(&mut node);
        node.set_lost_term(Some(1));
        node.read_index(Bytes::from("own"));
        !sent(&mut node).is_empty()
    });
}

/// Otherwise a learner's request would count for the voter that forwards it.
#[test]
fn rule_57_forwarded_request_keeps_its_sender() {
    let mut node = node(&THREE);
    node.step(response(MessageType::MsgHeartbeat, 0));
    sent(&mut node);
    let forwarded = request(&mut node, 20);
    assert!(matches!(&forwarded[..], [Message { from: 20, to: 8, entries, .. }] if entries.len() == 1));
}

/// The request may have been sent before the leader's own read began.
#[test]
fn rule_58_request_confirms_no_other_read() {
    for voters in [&THREE[..], &FIVE] {
        happens_only_with(ServerBug::VouchesForOtherReads, || {
            let mut node = established(voters);
            node.read_index(Bytes::from("own"));
            let own = sent(&mut node);
            let mut messages = request(&mut node, 8);
            if voters == FIVE {
                acknowledge(&mut node, 9, &own);
                messages = acknowledge(&mut node, 9, &messages);
            }
            assert!(has_response(&messages));
            !node.take_read_indexes().is_empty()
        });
    }
}

#[test]
fn rule_58_late_acknowledgements_of_a_repeated_request_confirm_nothing() {
    happens_only_with(ServerBug::ReusesReadContext, || {
        let mut node = established(&FIVE);
        let heartbeats = request(&mut node, 8);
        acknowledge(&mut node, 8, &heartbeats);
        acknowledge(&mut node, 9, &heartbeats);
        node.read_index(Bytes::from("own"));
        request(&mut node, 8);
        acknowledge(&mut node, 10, &heartbeats);
        acknowledge(&mut node, 11, &heartbeats);
        !node.take_read_indexes().is_empty()
    });
}
