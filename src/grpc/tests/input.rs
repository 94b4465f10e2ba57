//! What a call announces and sends beside what is looked at.

use bytes::Bytes;

use super::calls::{CALL, caller, with};
use crate::grpc::message::{MessageReader, compressed_prefix};
use crate::grpc::{Code, Event, Status, gzip};

/// The method comes first: grpc-go looks at the encoding once it knows whom the call is for.
#[test]
fn an_encoding_is_refused_by_whoever_knows_the_method() {
    for (encoding, refusal) in [
        (
            "snappy",
            Some("grpc: Decompressor is not installed for grpc-encoding \"snappy\""),
        ),
        ("gzip", None),
        ("identity", None),
        ("", None),
    ] {
        let mut caller = caller();
        let events = caller.start_with(1, &with(&[("grpc-encoding", encoding)]), false);
        assert!(matches!(events[..], [Event::Started { .. }]), "{events:?}");
        let status = caller.server.request().refused_encoding();
        assert_eq!(status.as_ref().map(|status| &*status.message), refusal);
        assert!(status.is_none_or(|status| status.code == Code::Unimplemented));
    }
}

/// What is behind the message of a unary call is not looked at: no event, no error, and its bytes go back to the
/// caller's window.
#[test]
fn input_that_is_ignored_may_be_anything() {
    for rest in [&[9u8; 40_000][..], &[0, 255, 255, 255, 255], &[0, 0, 0, 0, 9, 1]] {
        let mut caller = caller();
        let bytes = [&[0, 0, 0, 0, 1, 7], rest].concat();
        let events = caller.start_with(1, &CALL, false);
        let [Event::Started { call, .. }] = events[..] else {
            panic!("{events:?}")
        };
        let events = caller.data(1, &bytes[..6], false);
        assert!(matches!(events[..], [Event::Message { last: false, .. }]), "{events:?}");
        caller.server.ignore_input(call);
        for (place, piece) in bytes[6..].chunks(16_000).enumerate() {
            assert_eq!(caller.data(1, piece, (place + 1) * 16_000 >= rest.len()), []);
        }
        caller.server.finish(call, &Status::no_unary_message()).unwrap();
        assert!(caller.answer(1).ended);
    }
}

/// A compressed request gets a compressed answer, beside which what is better sent as it is may stand.
#[test]
fn gzip_goes_there_and_back() {
    let mut caller = caller();
    let events = caller.start_with(1, &with(&[("grpc-encoding", "gzip")]), false);
    let [Event::Started { call, .. }] = events[..] else {
        panic!("{events:?}")
    };
    let request = gzip::compress(&[b'x'; 900]).unwrap();
    let framed = [&compressed_prefix(request.len())[..], &request].concat();
    let events = caller.data(1, &framed, true);
    assert!(
        matches!(&events[..], [Event::Message { message, last: true, .. }] if message[..] == [b'x'; 900]),
        "{events:?}"
    );
    assert_eq!(caller.server.take_packed_bytes(), 900);
    caller.server.send_message(call, Bytes::from_static(b"one")).unwrap();
    let write = |out: &mut Vec<u8>| out.extend_from_slice(b"two");
    caller.server.send_message_with(call, 3, write).unwrap();
    caller.server.begin_message(call, 5).unwrap();
    caller.server.send_part(call, Bytes::from_static(b"three")).unwrap();
    caller.server.send_message(call, Bytes::new()).unwrap();
    caller.server.begin_message(call, 4).unwrap();
    caller.server.send_part(call, Bytes::from_static(b"fo")).unwrap();
    caller.server.send_part(call, Bytes::from_static(b"ur")).unwrap();
    caller.server.finish(call, &Status::OK).unwrap();
    let answer = caller.answer(1);
    assert!(
        answer
            .header
            .contains(&("grpc-encoding".to_string(), "gzip".to_string()))
    );
    let mut data = Bytes::from(answer.data);
    let mut reader = MessageReader::default();
    let messages = std::iter::from_fn(|| reader.next(&mut data, 100, b"gzip").unwrap()).map(|framed| {
        let bytes = framed.bytes;
        let message = if framed.is_compressed {
            gzip::decompress(&bytes, 9, 9).unwrap()
        } else {
            bytes
        };
        (framed.is_compressed, message)
    });
    let expected = [
        (true, "one"),
        (true, "two"),
        (true, "three"),
        (false, ""),
        (false, "four"),
    ];
    assert_eq!(
        messages.collect::<Vec<_>>(),
        expected.map(|(is_compressed, text)| (is_compressed, Bytes::from(text)))
    );
}

/// What a compressed message becomes counts against the bounds of one that is not.
#[test]
fn a_compressed_message_is_bounded_by_what_it_becomes() {
    for (assembly_max, text) in [
        (
            1 << 20,
            "grpc: received message after decompression larger than max 1000",
        ),
        (500, "grpc: too many bytes of unfinished messages"),
    ] {
        let mut caller = caller();
        caller.server.set_assembly_max(assembly_max);
        let events = caller.start_with(1, &with(&[("grpc-encoding", "gzip")]), false);
        let [Event::Started { call, .. }] = events[..] else {
            panic!("{events:?}")
        };
        let bomb = gzip::compress(&[0; 100_000]).unwrap();
        let framed = [&compressed_prefix(bomb.len())[..], &bomb].concat();
        assert_eq!(caller.data(1, &framed, true), [Event::Cancelled { call }]);
        let answer = caller.answer(1);
        assert!(
            answer.header.contains(&("grpc-status".to_string(), "8".to_string())),
            "{answer:?}"
        );
        assert!(
            answer.header.contains(&("grpc-message".to_string(), text.to_string())),
            "{answer:?}"
        );
    }
}

#[test]
fn every_call_hears_of_the_end_of_its_connection() {
    for (count, by_fault) in [(64, false), (65, false), (1000, false), (1000, true)] {
        let mut caller = caller();
        for number in 0..count {
            caller.start(2 * number + 1, &[], false);
        }
        match by_fault {
            true => caller
                .server
                .http()
                .close(crate::http::ErrorCode::PROTOCOL_ERROR, "test"),
            false => caller.server.http().disconnect(),
        }
        let events = std::iter::from_fn(|| caller.server.next_event());
        let cancelled = events.filter(|event| matches!(event, Event::Cancelled { .. }));
        assert_eq!(cancelled.count(), count as usize);
    }
}
