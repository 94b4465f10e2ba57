//! Tests of the node without a WAL: its persistence guarantees and its handling of raft-rs's messages.

mod reads;
mod slow_votes;

use crate::consensus::node::warnings::RAFT_WARNING_TICKS;
use crate::consensus::node::{Node, Options, ProposeOutcome};
use crate::consensus::position::EntryIndexAndTerm;
use crate::consensus::storage::{LogStorage, RetainedEntries};
use crate::limits::{
    RAFT_INFLIGHT_BYTES_MAX, RAFT_INFLIGHT_UNCOMMITTED_BYTES_MAX, RAFT_UNCOMMITTED_BYTES_MAX, RAFT_WARNINGS_MAX,
};
use crate::logged::logged;
use prost::Message as _;
use raft::eraftpb::{ConfChange, ConfState, Entry, EntryType, HardState, Message, MessageType};

/// A node with nothing in its log.
fn node(voters: &[u64]) -> Node {
    let conf_state = ConfState {
        voters: voters.to_vec(),
        ..Default::default()
    };
    let storage = LogStorage::new(EntryIndexAndTerm::default(), [], HardState::default(), conf_state);
    let options = Options {
        id: 7,
        election_ticks: 10,
        heartbeat_ticks: 1,
        applied: 0,
        pre_vote: false,
    };
    Node::new(options, storage).unwrap()
}

fn drain(node: &mut Node) -> Vec<u64> {
    let mut batches = Vec::new();
    while let Some(batch) = node.next_batch() {
        batches.extend(batch.entries.iter().map(|entry| entry.index));
        node.persisted();
    }
    batches
}

/// A response from member 8 to member 7.
fn response(kind: MessageType, index: u64) -> Message {
    let mut message = Message {
        from: 8,
        to: 7,
        term: 1,
        index,
        ..Default::default()
    };
    message.set_msg_type(kind);
    message
}

#[test]
fn a_sole_voter_leads_and_commits_only_what_is_persisted() {
    let mut node = node(&[7]);
    node.campaign().unwrap();
    assert_eq!(drain(&mut node), [1]);
    assert!(node.is_leader());
    let expected = EntryIndexAndTerm {
        index: 2,
        term: node.term(),
    };
    assert_eq!(
        node.propose(vec!["a".into(), "b".into()]),
        ProposeOutcome::Appended(expected)
    );
    while node.next_committed().is_some() {}
    let batch = node.next_batch().unwrap();
    assert!(batch.must_sync);
    assert_eq!(batch.entries.len(), 2);
    while let Some(batch) = node.next_batch() {
        assert!(batch.entries.is_empty());
    }
    assert!(!node.has_committed(), "committed before it was persisted");
    node.persisted();
    drain(&mut node);
    let applied: Vec<_> = std::iter::from_fn(|| node.next_committed())
        .map(|entry| entry.data)
        .collect();
    assert_eq!(applied, ["a", "b"]);
    node.applied(3);
    node.checkpointed(
        EntryIndexAndTerm { index: 2, term: 1 },
        ConfState::default(),
        RetainedEntries::NOTHING,
    );
    assert_eq!(node.term_at(2), Some(node.term()));
}

/// The leader queues an empty append that announces a commit. Before it is sent, the follower rejects because earlier
/// entries were lost, so the leader resends those entries.
#[test]
fn append_prev_index_matches_its_first_entry() {
    let mut node = node(&[7, 8]);
    node.campaign().unwrap();
    drain(&mut node);
    node.step(response(MessageType::MsgRequestVoteResponse, 0));
    drain(&mut node);
    node.step(response(MessageType::MsgAppendResponse, 1));
    node.propose(vec!["a".into(), "b".into(), "c".into()]);
    drain(&mut node);
    node.take_messages();
    node.step(response(MessageType::MsgAppendResponse, 2));
    let refusal = Message {
        reject: true,
        reject_hint: 2,
        ..response(MessageType::MsgAppendResponse, 4)
    };
    node.step(refusal);
    drain(&mut node);
    let messages = node.take_messages();
    let appends = messages.iter().filter(|message| !message.entries.is_empty());
    let begins: Vec<_> = appends
        .map(|message| (message.index, message.entries[0].index))
        .collect();
    assert_eq!(begins, [(2, 3)], "{messages:?}");
}

/// Followers keep forwarding proposals to a leader that can't commit.
#[test]
fn uncommitted_bytes_on_a_leader_are_bounded() {
    let mut node = node(&[7, 8]);
    node.campaign().unwrap();
    drain(&mut node);
    node.step(response(MessageType::MsgRequestVoteResponse, 0));
    drain(&mut node);
    // All entries share one payload buffer.
    let entry = Entry {
        data: vec![b'v'; 1 << 20].into(),
        ..Default::default()
    };
    for _ in 0..2 * (RAFT_UNCOMMITTED_BYTES_MAX >> 20) {
        let mut proposal = Message {
            from: 8,
            to: 7,
            entries: vec![entry.clone()],
            ..Default::default()
        };
        proposal.set_msg_type(MessageType::MsgPropose);
        node.step(proposal);
        drain(&mut node);
    }
    assert!(node.is_leader());
    assert!(node.last_index() << 20 <= RAFT_UNCOMMITTED_BYTES_MAX + (2 << 20));
}

/// A lagging follower gets part of a long log, and the next part after it responds.
#[test]
fn bytes_in_flight_to_a_lagging_follower_are_bounded() {
    expect_long_log_in_parts(true, RAFT_INFLIGHT_BYTES_MAX, 10);
}

#[test]
fn follower_that_the_commit_waits_for_gets_larger_parts() {
    expect_long_log_in_parts(false, RAFT_INFLIGHT_UNCOMMITTED_BYTES_MAX, 3);
}

fn expect_long_log_in_parts(is_committed: bool, bytes_max: usize, responses_max: usize) {
    let mut node = node(&[7, 8, 9]);
    node.campaign().unwrap();
    drain(&mut node);
    node.step(response(MessageType::MsgRequestVoteResponse, 0));
    // All entries share one payload buffer.
    let value = bytes::Bytes::from(vec![b'v'; 1 << 16]);
    let entries = 8 * RAFT_INFLIGHT_BYTES_MAX / value.len();
    for _ in 0..entries {
        node.propose(vec![value.clone()]);
        drain(&mut node);
    }
    if is_committed {
        let acknowledgement = response(MessageType::MsgAppendResponse, node.last_index());
        node.step(Message {
            from: 9,
            ..acknowledgement
        });
        drain(&mut node);
    }
    node.take_messages();
    let mut has = 1;
    let mut responses = 0;
    while has < node.last_index() {
        node.step(response(MessageType::MsgAppendResponse, has));
        drain(&mut node);
        let sent = node.take_messages().into_iter().flat_map(|message| message.entries);
        let indexes: Vec<u64> = sent.map(|entry| entry.index).collect();
        assert!(!indexes.is_empty() && indexes.len() * value.len() <= bytes_max);
        assert!(indexes.iter().copied().eq(has + 1..=has + indexes.len() as u64));
        has += indexes.len() as u64;
        responses += 1;
    }
    assert_eq!(has, 1 + entries as u64);
    assert!(responses <= responses_max, "{responses}: too many round trips");
}

#[test]
fn proposals_without_a_leader_are_dropped() {
    let mut node = node(&[7]);
    assert_eq!(node.propose(vec!["a".into()]), ProposeOutcome::Dropped);
    assert_eq!(node.last_index(), 0);
}

/// raft would replace a membership change by an empty entry if the previous change is still pending.
#[test]
fn forwarded_conf_changes_are_proposed_one_at_a_time() {
    let mut node = node(&[7]);
    node.campaign().unwrap();
    drain(&mut node);
    let mut change = Message {
        entries: vec![Entry {
            entry_type: EntryType::EntryConfChange as i32,
            data: ConfChange::default().encode_to_vec().into(),
            ..Default::default()
        }],
        ..response(MessageType::MsgPropose, 0)
    };
    change.term = 0;
    for _ in 0..3 {
        node.step(change.clone());
    }
    for index in 2..=4 {
        node.applied(index - 1);
        drain(&mut node);
        assert_eq!(node.last_index(), index, "one at a time");
        let entry = node.entry(index).unwrap();
        assert_eq!(entry.get_entry_type(), EntryType::EntryConfChange);
    }
}

#[test]
fn commit_index_alone_gets_no_response_unless_it_is_repeated() {
    let mut node = node(&[7, 8, 9]);
    let mut responses_to = |index, entries, commit| {
        node.step(Message {
            log_term: index,
            entries,
            commit,
            ..response(MessageType::MsgAppend, index)
        });
        drain(&mut node);
        Vec::from_iter(node.take_messages().iter().map(|message| message.index))
    };
    let entry = Entry {
        index: 1,
        term: 1,
        ..Default::default()
    };
    assert_eq!(responses_to(0, vec![entry], 0), [1]);
    assert!(responses_to(1, vec![], 1).is_empty());
    assert_eq!(responses_to(1, vec![], 1), [1], "the first response may be lost");
    assert_eq!(node.commit_index(), 1);
}

#[test]
fn raft_is_silent_in_an_election_and_warns_of_a_lost_quorum() {
    let mut node = node(&[7, 8, 9]);
    let election = logged(|| {
        node.campaign().unwrap();
        drain(&mut node);
        node.step(response(MessageType::MsgRequestVoteResponse, 0));
        drain(&mut node);
    });
    assert!(node.is_leader() && !election.contains("raft reported"), "{election}");
    let log = logged(|| (0..30).for_each(|_| node.tick()));
    assert!(log.contains("WARN") && log.contains("quorum is not active"), "{log}");
}

#[test]
fn errors_of_raft_are_logged_at_a_limited_rate_and_without_payloads() {
    let mut node = node(&[8, 9]);
    let mut invalid = response(MessageType::MsgReadIndexResp, 0);
    let entry = Entry {
        data: "secret".into(),
        ..Default::default()
    };
    invalid.entries = vec![entry; 2];
    for _ in 0..2 {
        let log = logged(|| {
            (0..100).for_each(|_| node.raw.step(invalid.clone()).unwrap());
            (0..RAFT_WARNING_TICKS).for_each(|_| node.tick());
        });
        assert_eq!(log.matches("invalid format").count() as u64, RAFT_WARNINGS_MAX, "{log}");
        assert!(log.contains("suppressed further") && !log.contains("secret"), "{log}");
    }
}
