//! Fuzzer entry points (see `fuzz/src/entries.rs`). No input may cause a panic.

pub(super) mod generator;
pub(super) mod member;

use self::generator::MessageGenerator;
use self::member::InMemoryMember;
use super::codec::{MessageDecoder, MsgAppStreamDecoder, MsgAppStreamEncoder, PeerStreamMessage, encode_message};
use super::{validate, wire};
use bytes::Bytes;
use raft::eraftpb::Message;

/// Decodes a stream in pieces, then checks that the decoded messages round-trip. The first byte selects the kind of
/// stream and the piece length.
pub fn streams(input: &[u8]) {
    let Some((&first, stream)) = input.split_first() else {
        return;
    };
    let length = 1 + usize::from(first >> 1);
    let messages = if first & 1 == 0 {
        message_stream(stream, length)
    } else {
        append_stream(stream, length)
    };
    if first & 1 == 0 {
        let mut written = Vec::new();
        for message in &messages {
            encode_message(message, &mut written).expect("a decoded message is sendable");
        }
        assert_eq!(message_stream(&written, 64), messages);
    } else {
        let mut encoder = MsgAppStreamEncoder::default();
        let mut written = Vec::new();
        let counts = |message: &&Message| message.index < u64::MAX / 2;
        let messages: Vec<_> = messages.iter().take_while(counts).cloned().collect();
        for message in &messages {
            encoder
                .encode(message, &mut written)
                .expect("a decoded message is sendable");
        }
        let again = append_stream(&written, 64);
        assert_eq!(again.len(), messages.len());
        for (again, message) in again.iter().zip(&messages) {
            assert_eq!((again.index, &again.entries), (message.index, &message.entries));
        }
    }
    let bytes = Bytes::copy_from_slice(stream);
    if let Ok(change) = wire::ConfChange::decode(bytes) {
        let mut encoded = Vec::new();
        change.encode(&mut encoded);
        assert_eq!(wire::ConfChange::decode(encoded.into()), Ok(change));
    }
}

fn message_stream(stream: &[u8], length: usize) -> Vec<Message> {
    let mut decoder = MessageDecoder::default();
    let mut messages = Vec::new();
    for piece in stream.chunks(length) {
        decoder.receive(Bytes::copy_from_slice(piece));
        loop {
            match decoder.next_item() {
                Ok(Some(PeerStreamMessage::Message(message))) => messages.push(*message),
                Ok(Some(_)) => {}
                Ok(None) => break,
                Err(_) => return messages,
            }
        }
    }
    messages
}

fn append_stream(stream: &[u8], length: usize) -> Vec<Message> {
    let mut decoder = MsgAppStreamDecoder::new(1, 2);
    let mut messages = Vec::new();
    for piece in stream.chunks(length) {
        decoder.receive(Bytes::copy_from_slice(piece));
        loop {
            match decoder.next_item() {
                Ok(Some(PeerStreamMessage::Message(message))) => messages.push(*message),
                Ok(Some(_)) => {}
                Ok(None) => break,
                Err(_) => return messages,
            }
        }
    }
    messages
}

/// Runs a raft node through random ticks, writes, proposals and validated messages. raft must not panic.
pub fn validation(input: &[u8]) {
    let mut generator = MessageGenerator(input);
    let mut member = match generator.byte() % 4 {
        // A joining member, which knows no configuration yet.
        0 => InMemoryMember::new(1, &[], &[]),
        1 => InMemoryMember::new(1, &[1, 2], &[]),
        2 => InMemoryMember::new(1, &[2, 3], &[1]),
        _ => InMemoryMember::new(1, &[1, 2, 3], &[4]),
    };
    while !generator.0.is_empty() && !member.stopped {
        match generator.byte() {
            0..=15 => member.tick(),
            16..=23 => (0..12).for_each(|_| member.tick()),
            24..=39 => member.persist(),
            40..=47 => member.persist_all(),
            48..=63 => member.apply(),
            64..=71 => {
                let entry = generator.entry(0, 0);
                // A member's own proposals are always well-formed.
                if validate::is_applicable(&entry) {
                    member.propose(entry);
                }
            }
            72..=79 => member.elect(),
            _ => {
                let message = generator.message(&member);
                // Validation is expected to reject some generated messages.
                let _ = member.receive(message);
            }
        }
        member.iterate();
        if member.sent.len() > 64 {
            member.sent.clear();
        }
        assert!(member.raw.raft.raft_log.committed <= member.raw.raft.raft_log.last_index());
    }
}
