//! Round trips and fixed byte sequences. `tests/blackbox/etcd/peer_codec.rs` tests against etcd's code.

use super::*;
use crate::limits::{CONFIGURATION_MEMBERS_MAX, CONTEXT_BYTES_MAX, MESSAGE_ENTRIES_MAX};
use crate::peer_protocol::arbitrary;
use bytes::Bytes;
use proptest::prelude::*;
use raft::eraftpb::{self, ConfChangeType, Entry, Message, MessageType, Snapshot};

fn encoded(message: &Message) -> Vec<u8> {
    let mut out = Vec::new();
    encode(message, &mut out).expect("a sendable message");
    out
}

#[test]
fn field_numbers_match_raftpb() {
    let mut message = Message {
        to: 1,
        from: 2,
        term: 3,
        log_term: 4,
        index: 5,
        entries: vec![Entry {
            entry_type: 1,
            term: 6,
            index: 7,
            data: "d".into(),
            ..Entry::default()
        }],
        commit: 8,
        reject: true,
        reject_hint: 9,
        context: "c".into(),
        ..Message::default()
    };
    message.set_msg_type(MessageType::MsgAppend);
    let expected = [
        0x08, 3, 0x10, 1, 0x18, 2, 0x20, 3, 0x28, 4, 0x30, 5, // type to from term logTerm index
        0x3a, 9, 0x08, 1, 0x10, 6, 0x18, 7, 0x22, 1, b'd', // entries
        0x40, 8, 0x50, 1, 0x58, 9, 0x62, 1, b'c', // commit reject rejectHint context
    ];
    assert_eq!(encoded(&message), expected);
    assert_eq!(decode(Bytes::from(encoded(&message))), Ok(message));
}

#[test]
fn raft_rs_only_fields_are_neither_sent_nor_decoded() {
    let mut vote = Message {
        term: 3,
        ..Message::default()
    };
    vote.set_msg_type(MessageType::MsgRequestVote);
    let plain = encoded(&vote);
    let more = Message {
        commit: 5,
        commit_term: 2,
        priority: 7,
        deprecated_priority: 7,
        ..vote.clone()
    };
    assert_eq!(encoded(&more), plain);
    let mut response = Message {
        commit: 5,
        ..vote.clone()
    };
    response.set_msg_type(MessageType::MsgAppendResponse);
    assert_eq!(decode(encoded(&response).into()).unwrap().commit, 0);
    // In raftpb, field 13 is a vote and field 14 holds responses to storage.
    let with_vote = [&plain[..], &[0x68, 9, 0x72, 0, 0x78, 1, 0x80, 1, 1]].concat();
    assert_eq!(decode(with_vote.into()), Ok(vote));
    let snapshot = Message {
        request_snapshot: 3,
        ..response
    };
    assert_eq!(encode(&snapshot, &mut Vec::new()), Err(EncodeError::RequestSnapshot));
}

#[test]
fn local_message_types_are_neither_sent_nor_decoded() {
    for number in [0, 1, 10, 11, 12, 19, 20, 21, 22, 23, 99] {
        let message = Message {
            msg_type: number,
            ..Message::default()
        };
        assert_eq!(encode(&message, &mut Vec::new()), Err(EncodeError::Local(number)));
        let bytes = Bytes::from(vec![0x08, number as u8]);
        assert_eq!(decode(bytes), Err(WireError::MessageType(number as u64)));
    }
    assert_eq!(decode(Bytes::new()), Err(WireError::MessageType(0)));
}

#[test]
fn snapshot_field_is_decoded_only_in_msg_snap() {
    // A heartbeat from an older etcd version, which includes an empty snapshot.
    let bytes = [0x08, 8, 0x4a, 4, 0x12, 2, 0x10, 0];
    assert_eq!(decode(Bytes::copy_from_slice(&bytes)).unwrap().snapshot, None);
    // Two occurrences of an embedded message are merged.
    let bytes = [0x08, 7, 0x4a, 2, 0x0a, 0, 0x4a, 4, 0x12, 2, 0x10, 6];
    let message = decode(Bytes::copy_from_slice(&bytes)).unwrap();
    assert_eq!(message.get_snapshot().get_metadata().index, 6);
}

#[test]
fn packed_repeated_fields_are_decoded() {
    let state = [0x0a, 3, 1, 2, 3, 0x10, 9];
    let metadata = [&[0x0a, state.len() as u8][..], &state].concat();
    let snapshot = [&[0x12, metadata.len() as u8][..], &metadata].concat();
    let message = [&[0x08, 7, 0x4a, snapshot.len() as u8][..], &snapshot].concat();
    let message = decode(message.into()).unwrap();
    let state = message.get_snapshot().get_metadata().get_conf_state();
    assert_eq!((&state.voters[..], &state.learners[..]), (&[1, 2, 3][..], &[9][..]));
}

#[test]
fn malformed_input_returns_specific_errors() {
    let truncated = WireError::Malformed("field extends past the end of the message");
    let cases: [(&[u8], WireError); 10] = [
        (&[0x08], WireError::Malformed("truncated or overlong varint")),
        (&[0x3a, 5, 0], truncated),
        (&[0x00, 0], WireError::Malformed("invalid field number 0")),
        (&[0x0b], WireError::Malformed("invalid wire type")),
        (&[0x6d, 0, 0], truncated),
        (&[0x3a, 2, 0x08, 3], WireError::EntryType(3)),
        (&[0x38, 0], WireError::FieldType("entries")),
        (&[0x0a, 0], WireError::FieldType("type")),
        (&[0x4d, 0, 0, 0, 0], WireError::FieldType("snapshot")),
        (
            &[0x20, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x02],
            WireError::Malformed("truncated or overlong varint"),
        ),
    ];
    for (bytes, error) in cases {
        assert_eq!(decode(Bytes::copy_from_slice(bytes)), Err(error), "{bytes:?}");
    }
}

#[test]
fn lists_and_contexts_are_bounded() {
    let mut message = Message::default();
    message.set_msg_type(MessageType::MsgHeartbeat);
    message.context = vec![0; CONTEXT_BYTES_MAX + 1].into();
    assert!(matches!(
        decode(encoded(&message).into()),
        Err(WireError::TooLong { field: "context", .. })
    ));
    let mut message = Message::default();
    message.set_msg_type(MessageType::MsgSnapshot);
    let mut snapshot = Snapshot::default();
    let state = snapshot.mut_metadata().mut_conf_state();
    state.voters = vec![1; CONFIGURATION_MEMBERS_MAX + 1];
    message.snapshot = Some(snapshot);
    assert!(matches!(
        decode(encoded(&message).into()),
        Err(WireError::TooMany { field: "voters", .. })
    ));
    let entries = [0x3a, 0].repeat(MESSAGE_ENTRIES_MAX + 1);
    let message = [&[0x08, 3][..], &entries].concat();
    assert!(matches!(
        decode(message.into()),
        Err(WireError::TooMany { field: "entries", .. })
    ));
}

#[test]
fn conf_change_numbers_match_raftpb() {
    let change = ConfChange {
        id: 4,
        change: ConfChangeKind::AddLearnerNode,
        node_id: 9,
        context: "c".into(),
    };
    let mut out = Vec::new();
    change.encode(&mut out);
    assert_eq!(out, [0x08, 4, 0x10, 3, 0x18, 9, 0x22, 1, b'c']);
    assert_eq!(ConfChange::decode(out.into()), Ok(change.clone()));
    let for_raft = change.for_raft().unwrap();
    assert_eq!(for_raft.get_change_type(), ConfChangeType::AddLearnerNode);
    assert_eq!((for_raft.id, for_raft.node_id), (4, 9));
    let update = ConfChange {
        change: ConfChangeKind::UpdateNode,
        ..change
    };
    assert_eq!(update.for_raft(), None);
    assert_eq!(
        ConfChange::decode(Bytes::from_static(&[0x10, 4])),
        Err(WireError::ChangeType(4))
    );
    for (ours, theirs) in [
        (ConfChangeKind::AddNode, ConfChangeType::AddNode),
        (ConfChangeKind::RemoveNode, ConfChangeType::RemoveNode),
    ] {
        let change = ConfChange {
            change: ours,
            ..ConfChange::default()
        };
        assert_eq!(
            change.for_raft().as_ref().map(eraftpb::ConfChange::get_change_type),
            Some(theirs)
        );
    }
}

proptest! {
    #[test]
    fn messages_round_trip(message in arbitrary::message()) {
        let bytes = encoded(&message);
        prop_assert_eq!(bytes.len(), encoded_length(&message));
        prop_assert_eq!(decode(bytes.into()), Ok(message));
    }

    #[test]
    fn entries_round_trip(entry in arbitrary::entry()) {
        let mut bytes = Vec::new();
        encode_entry(&entry, &mut bytes);
        prop_assert_eq!(bytes.len(), entry_length(&entry));
        prop_assert_eq!(decode_entry(bytes.into()), Ok(entry));
    }

    #[test]
    fn arbitrary_input_does_not_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
        let bytes = Bytes::from(bytes);
        if let Ok(message) = decode(bytes.clone()) {
            prop_assert_eq!(decode(encoded(&message).into()), Ok(message));
        }
        let _ = (decode_entry(bytes.clone()), ConfChange::decode(bytes));
    }

    #[test]
    fn truncated_messages_do_not_panic(message in arbitrary::message(), cut: proptest::sample::Index) {
        let mut bytes = encoded(&message);
        bytes.truncate(cut.index(bytes.len()));
        let _ = decode(bytes.into());
    }
}
