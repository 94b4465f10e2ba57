//! Tests that validation rejects each kind of message that makes raft panic, and that random validated messages never
//! do.

use super::*;
use crate::peer_protocol::fuzz;
use crate::peer_protocol::fuzz::member::InMemoryMember;
use proptest::prelude::*;
use raft::eraftpb::{Entry, Snapshot};
use std::panic::{AssertUnwindSafe, catch_unwind};

fn entry(term: u64, index: u64) -> Entry {
    Entry {
        term,
        index,
        data: "data".into(),
        ..Entry::default()
    }
}

fn message(kind: MessageType, term: u64) -> Message {
    let mut message = Message {
        to: 1,
        from: 2,
        term,
        ..Message::default()
    };
    message.set_msg_type(kind);
    message
}

fn append(term: u64, log_term: u64, index: u64, entries: Vec<Entry>) -> Message {
    Message {
        log_term,
        index,
        entries,
        ..message(MessageType::MsgAppend, term)
    }
}

/// A follower with entries 1 to 5 of term 1, of which 3 are committed and applied.
fn follower() -> InMemoryMember {
    let mut member = InMemoryMember::new(1, &[1, 2, 3], &[4]);
    let entries = (1..=5).map(|index| entry(1, index)).collect();
    let mut first = append(1, 0, 0, entries);
    first.commit = 3;
    member.receive(first).unwrap();
    member.persist_all();
    member.apply();
    assert_eq!((member.last_index(), member.committed()), (5, 3));
    member
}

fn leader() -> InMemoryMember {
    let mut member = follower();
    member.elect();
    member.persist_all();
    assert_eq!(member.role(), StateRole::Leader);
    assert_eq!((member.term(), member.last_index()), (2, 6));
    member
}

fn committed_leader() -> InMemoryMember {
    let mut member = leader();
    let response = Message {
        index: 6,
        ..message(MessageType::MsgAppendResponse, 2)
    };
    member.receive(response).unwrap();
    member.persist_all();
    assert_eq!(member.committed(), 6);
    member
}

/// A candidate with an unpersisted entry. Only `may_campaign` keeps it from winning the election.
fn unpersisted_candidate() -> InMemoryMember {
    let mut member = follower();
    member.receive(append(1, 1, 5, vec![entry(1, 6)])).unwrap();
    member.raw.campaign().unwrap();
    member
        .raw
        .step(message(MessageType::MsgRequestPreVoteResponse, 2))
        .unwrap();
    assert!(member.role() == StateRole::Candidate && !member.may_campaign());
    member
}

fn snapshot(term: u64, metadata_term: u64, index: u64, voters: &[u64], learners: &[u64]) -> Message {
    let mut snapshot = Snapshot::default();
    let metadata = snapshot.mut_metadata();
    (metadata.index, metadata.term) = (index, metadata_term);
    *metadata.mut_conf_state() = (voters.to_vec(), learners.to_vec()).into();
    Message {
        snapshot: Some(snapshot),
        ..message(MessageType::MsgSnapshot, term)
    }
}

/// A description, a member, and a message that makes raft-rs 0.7 panic on that member, at once or later.
type PanicCase = (&'static str, InMemoryMember, Message);

fn panicking_snapshots() -> Vec<PanicCase> {
    let mut odd = snapshot(1, 1, 9, &[1], &[]);
    odd.mut_snapshot().mut_metadata().mut_conf_state().auto_leave = true;
    vec![
        (
            "a snapshot with member ID 0",
            follower(),
            snapshot(1, 1, 9, &[0, 1], &[]),
        ),
        ("a snapshot without voters", follower(), snapshot(1, 1, 9, &[], &[1])),
        (
            "a snapshot with a voter that is also a learner",
            follower(),
            snapshot(1, 1, 9, &[1, 2], &[2]),
        ),
        ("a snapshot with a joint configuration", follower(), odd),
        ("a snapshot of term 0", follower(), snapshot(1, 0, 9, &[1, 2], &[])),
    ]
}

fn panicking_messages() -> Vec<PanicCase> {
    use MessageType::*;
    let heartbeat = Message {
        commit: 6,
        ..message(MsgHeartbeat, 1)
    };
    let transfer = message(MsgTransferLeader, 1);
    let index = |kind, index| Message {
        index,
        ..message(kind, 2)
    };
    vec![
        ("a gap", follower(), append(1, 1, 5, vec![entry(1, 8)])),
        (
            "beyond the log, of term 0",
            follower(),
            append(1, 0, 9, vec![entry(1, 10)]),
        ),
        ("an entry of term 0", follower(), {
            let mut append = append(1, 1, 5, vec![entry(0, 6)]);
            append.commit = 6;
            append
        }),
        ("an index that overflows", follower(), {
            let mut append = append(1, 1, 5, vec![entry(1, u64::MAX)]);
            append.commit = 6;
            append
        }),
        (
            "entries before what they follow",
            follower(),
            append(1, 1, 5, vec![entry(2, 2)]),
        ),
        ("a commit index beyond the log", follower(), heartbeat),
        ("a term for a proposal", follower(), {
            let mut proposal = message(MsgPropose, 1);
            proposal.entries.push(entry(0, 0));
            proposal
        }),
        ("a term for a read", follower(), {
            let mut read = message(MsgReadIndex, 1);
            read.entries.push(entry(0, 0));
            read
        }),
        ("a leadership transfer sent to a follower", follower(), transfer),
        (
            "a vote with term 0",
            InMemoryMember::new(1, &[1, 2], &[]),
            message(MsgRequestVote, 0),
        ),
        (
            "an append with term 0",
            unpersisted_candidate(),
            append(0, 0, 0, vec![]),
        ),
        ("an election with an unpersisted entry", unpersisted_candidate(), {
            message(MsgRequestVoteResponse, 2)
        }),
        ("an empty proposal", leader(), message(MsgPropose, 0)),
        (
            "a ReadIndex without a context",
            committed_leader(),
            message(MsgReadIndex, 0),
        ),
        (
            "an acknowledgement that overflows",
            leader(),
            index(MsgAppendResponse, u64::MAX),
        ),
    ]
}

#[test]
fn messages_that_panic_raft_are_rejected() {
    for (what, mut member, message) in panicking_messages().into_iter().chain(panicking_snapshots()) {
        let refusal = against_raft_state(&message, &member);
        assert!(refusal.is_err(), "{what} was accepted");
        let panicked = catch_unwind(AssertUnwindSafe(|| {
            let _ = member.raw.step(message);
            member.persist_all();
        }));
        // Some of these trip only raft's debug assertions or an overflow check, which `--release` turns off.
        let may_survive = !cfg!(debug_assertions);
        assert!(
            panicked.is_err() || may_survive,
            "raft survives {what}: is the rule needed?"
        );
    }
}

#[test]
fn messages_that_would_corrupt_raft_state_are_rejected() {
    use MessageType::*;
    let refused = |member: &InMemoryMember, message: Message| against_raft_state(&message, member).unwrap_err();
    let member = leader();
    let response = Message {
        index: 7,
        ..message(MsgAppendResponse, 2)
    };
    let beyond = InvalidMessage::BeyondLog { index: 7, last: 6 };
    assert_eq!(refused(&member, response.clone()), beyond);
    let rejection = Message {
        reject: true,
        ..response
    };
    assert_eq!(against_raft_state(&rejection, &member), Ok(()));
    let member = follower();
    let diverged = |index, theirs, ours| InvalidMessage::Diverged { index, theirs, ours };
    assert_eq!(refused(&member, append(3, 2, 3, vec![])), diverged(3, 2, 1));
    assert_eq!(refused(&member, append(3, 2, 2, vec![])), diverged(2, 2, 1));
    let replaced = append(3, 1, 2, vec![entry(2, 3)]);
    assert_eq!(refused(&member, replaced.clone()), diverged(3, 2, 1));
    assert_eq!(refused(&member, snapshot(3, 3, 3, &[1], &[])), diverged(3, 3, 1));
    // raft responds to a message from an earlier term but ignores its contents.
    let mut later = follower();
    later.receive(append(4, 1, 5, vec![])).unwrap();
    assert_eq!(against_raft_state(&replaced, &later), Ok(()));
    // Uncommitted entries may be replaced.
    assert_eq!(against_raft_state(&append(3, 1, 3, vec![entry(2, 4)]), &member), Ok(()));
    let timeout = message(MsgTimeoutNow, 2);
    assert_eq!(
        refused(&unpersisted_candidate(), message(MsgTimeoutNow, 3)),
        InvalidMessage::MayNotLead
    );
    assert_eq!(against_raft_state(&timeout, &member), Ok(()));
    assert_eq!(
        refused(&InMemoryMember::new(1, &[2], &[1]), timeout),
        InvalidMessage::MayNotLead
    );
}

#[test]
fn wrong_sender_recipient_or_type_is_rejected() {
    use MessageType::*;
    let heartbeat = message(MsgHeartbeat, 1);
    let with = |to, from| Message {
        to,
        from,
        ..heartbeat.clone()
    };
    assert_eq!(stateless(&with(5, 2), 1, None), Err(InvalidMessage::NotForUs(5)));
    assert_eq!(stateless(&with(1, 0), 1, None), Err(InvalidMessage::Sender(0)));
    assert_eq!(stateless(&with(1, 1), 1, None), Err(InvalidMessage::Sender(1)));
    let other = InvalidMessage::OtherSender { peer: 3, claimed: 2 };
    assert_eq!(stateless(&heartbeat, 1, Some(3)), Err(other));
    assert_eq!(stateless(&heartbeat, 1, Some(2)), Ok(()));
    let mut forwarded = message(MsgPropose, 0);
    forwarded.entries.push(entry(0, 0));
    assert_eq!(stateless(&forwarded, 1, Some(3)), Ok(()));
    let mut removed = follower();
    removed.removed.push(2);
    assert_eq!(
        against_raft_state(&heartbeat, &removed),
        Err(InvalidMessage::Removed(2))
    );
    for kind in [0, 1, 10, 11, 12, 19, -1, i32::MAX] {
        let local = Message {
            msg_type: kind,
            ..heartbeat.clone()
        };
        assert_eq!(stateless(&local, 1, None), Err(InvalidMessage::Kind(kind)));
    }
}

#[test]
fn inapplicable_entries_are_rejected() {
    let with = |kind: i32, data: &'static [u8]| {
        let entry = Entry {
            entry_type: kind,
            data: bytes::Bytes::from_static(data),
            ..entry(1, 6)
        };
        let mut proposal = message(MessageType::MsgPropose, 0);
        proposal.entries.push(entry.clone());
        let both = [
            stateless(&append(1, 1, 5, vec![entry]), 1, None),
            stateless(&proposal, 1, None),
        ];
        assert_eq!(both[0].is_ok(), both[1].is_ok());
        both[0].is_ok()
    };
    assert!(with(0, b"anything"));
    assert!(with(1, &[0x10, 3, 0x18, 9]));
    assert!(!with(1, &[0x10, 9]), "an unknown change");
    assert!(with(1, &[0x10, 1, 0x18, 0]), "member ID 0, which clients may send");
    assert!(!with(1, &[0xff]), "malformed");
    assert!(!with(2, &[]), "a ConfChangeV2");
    assert!(!with(3, &[]), "of an unknown type");
}

/// A leader that has applied its own removal, but is still running, must reject append responses.
#[test]
fn removed_leader_rejects_append_responses() {
    let mut member = leader();
    let mut data = Vec::new();
    let removal = ConfChange {
        change: wire::ConfChangeKind::RemoveNode,
        node_id: 1,
        ..ConfChange::default()
    };
    removal.encode(&mut data);
    let change = removal.for_raft().unwrap();
    member.raw.apply_conf_change(&change).unwrap();
    assert!(!member.is_member() && member.role() == StateRole::Leader);
    let response = Message {
        index: 6,
        ..message(MessageType::MsgAppendResponse, 2)
    };
    assert_eq!(against_raft_state(&response, &member), Err(InvalidMessage::NotLeading));
    let from = |from| Message {
        from,
        ..response.clone()
    };
    let panicked = catch_unwind(AssertUnwindSafe(|| {
        let _ = (member.raw.step(from(2)), member.raw.step(from(3)));
    }));
    assert!(panicked.is_err(), "raft survives the message: is the rule needed?");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(400))]

    #[test]
    fn validated_random_messages_do_not_panic(input in proptest::collection::vec(any::<u8>(), 0..2000)) {
        fuzz::validation(&input);
    }
}
