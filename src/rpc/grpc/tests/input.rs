//! Tests of gRPC message compression, of request data that is discarded, and of connection loss.

use bytes::Bytes;

use super::calls::{caller, with};
use crate::grpc::message::{MessageReader, compressed_prefix};
use crate::grpc::{Code, Event, Status, gzip};

/// grpc-go checks `grpc-encoding` only after it has resolved the method.
#[test]
fn unsupported_encoding_is_reported_after_the_call_starts() {
    for (encoding, error) in [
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
        assert_eq!(status.as_ref().map(|status| &*status.message), error);
        assert!(status.is_none_or(|status| status.code == Code::Unimplemented));
    }
}

/// Input after the message of a unary call is discarded: no event, no error, and its bytes return to the flow control
/// window.
#[test]
fn input_that_is_ignored_may_be_anything() {
    for rest in [&[9u8; 40_000][..], &[0, 255, 255, 255, 255], &[0, 0, 0, 0, 9, 1]] {
        let mut caller = caller();
        let bytes = [&[0, 0, 0, 0, 1, 7], rest].concat();
        let call = caller.begin(1, &[]);
        let events = caller.data(1, &bytes[..6], false);
        assert!(matches!(events[..], [Event::Message { last: false, .. }]), "{events:?}");
        caller.server.ignore_input(call);
        for (offset, piece) in bytes[6..].chunks(16_000).enumerate() {
            assert_eq!(caller.data(1, piece, (offset + 1) * 16_000 >= rest.len()), []);
        }
        caller.server.finish(call, &Status::no_unary_message()).unwrap();
        assert!(caller.response(1).ended);
    }
}

/// A compressed request gets compressed responses, except for empty messages and those sent in several parts.
#[test]
fn gzip_call_round_trips() {
    let mut caller = caller();
    let call = caller.begin(1, &[("grpc-encoding", "gzip")]);
    let request = gzip::compress(&[b'x'; 900]).unwrap();
    let framed = [&compressed_prefix(request.len())[..], &request].concat();
    let events = caller.data(1, &framed, true);
    assert!(
        matches!(&events[..], [Event::Message { message, last: true, .. }] if message[..] == [b'x'; 900]),
        "{events:?}"
    );
    assert_eq!(caller.server.take_gzip_bytes(), 900);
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
    let response = caller.response(1);
    assert!(
        response
            .header
            .contains(&("grpc-encoding".to_string(), "gzip".to_string()))
    );
    let mut data = Bytes::from(response.data);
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

/// The limits apply to the decompressed size of a message.
#[test]
fn compressed_message_is_limited_by_decompressed_size() {
    for (assembly_max, text) in [
        (
            1 << 20,
            "grpc: received message after decompression larger than max 1000",
        ),
        (500, "grpc: too many bytes of unfinished messages"),
    ] {
        let mut caller = caller();
        caller.server.set_assembly_max(assembly_max);
        let call = caller.begin(1, &[("grpc-encoding", "gzip")]);
        let bomb = gzip::compress(&[0; 100_000]).unwrap();
        let framed = [&compressed_prefix(bomb.len())[..], &bomb].concat();
        assert_eq!(caller.data(1, &framed, true), [Event::Cancelled { call }]);
        let response = caller.response(1);
        assert!(
            response.header.contains(&("grpc-status".to_string(), "8".to_string())),
            "{response:?}"
        );
        assert!(
            response
                .header
                .contains(&("grpc-message".to_string(), text.to_string())),
            "{response:?}"
        );
    }
}

#[test]
fn every_call_is_cancelled_when_its_connection_closes() {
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
