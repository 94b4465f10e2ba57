//! Rate and size limits: a hostile peer hits them, and a well-behaved one does not.

use std::time::Duration;

use bytes::Bytes;

use super::client::{Client, POST};
use crate::http::frame::{flag, kind, setting};
use crate::http::{CloseReason, Config, ErrorCode, Event, HeaderField, Keepalive};
use crate::limits;

const CALM: ErrorCode = ErrorCode::ENHANCE_YOUR_CALM;

/// Repeats a frame until the connection closes; returns the number of repetitions.
#[track_caller]
fn flood(client: &mut Client, mut send: impl FnMut(&mut Client, u32)) -> u32 {
    for count in 0..100_000 {
        send(client, count);
        client.events();
        if client.server.closed().is_some() {
            client.assert_goaway(CALM);
            return count;
        }
        client.read();
    }
    panic!("never got ENHANCE_YOUR_CALM");
}

#[test]
fn rapid_resets_are_limited() {
    let mut client = Client::new();
    let count = flood(&mut client, |client, count| {
        let id = 2 * count + 1;
        client.post(id, false).frame(kind::RST_STREAM, 0, id, &[0, 0, 0, 8]);
    });
    assert!(
        count >= limits::HTTP_RESETS.0 && count < 2 * limits::HTTP_RESETS.0,
        "{count}"
    );
    let mut client = Client::new();
    for count in 0..20_000 {
        client.now += Duration::from_millis(3);
        client
            .post(2 * count + 1, false)
            .frame(kind::RST_STREAM, 0, 2 * count + 1, &[0, 0, 0, 8])
            .events();
    }
    assert_eq!(client.server.closed(), None, "cancelling now and then is fine");
}

/// Clients open and cancel a short watch for each event they await, on the connection of their long-lived watches.
#[test]
fn short_lived_watches_do_not_trip_the_reset_limit() {
    for has_response in [true, false] {
        let mut client = Client::new();
        let long = client.open(1, false);
        for count in 1..100_000 {
            client.now += Duration::from_secs(1) / if has_response { 20_000 } else { 1_600 };
            let id = 2 * count + 1;
            let stream = client.open(id, false);
            if has_response {
                client.server.respond(stream, 200, &[], false).unwrap();
                let created = Bytes::from_static(b"created");
                client.server.send_data(stream, created, false).unwrap();
                client.read();
                client.window_update(0, 7);
            }
            // Some clients send another reset for each frame in flight: headers, data, trailers.
            for _ in 0..4 {
                client.frame(kind::RST_STREAM, 0, id, &[0, 0, 0, 8]).events();
            }
        }
        assert_eq!(client.server.closed(), None, "has response: {has_response}");
        assert!(client.server.is_open(long));
    }
}

/// Resetting streams whose responses were produced but not consumed leads to ENHANCE_YOUR_CALM.
#[test]
fn resets_of_queued_responses_are_limited() {
    let mut client = Client::new();
    let count = flood(&mut client, |client, count| {
        let id = 2 * count + 1;
        let stream = client.open(id, false);
        client.server.respond(stream, 200, &[], false).unwrap();
        let more_than_the_window = Bytes::from_static(&[0; 70_000]);
        client.server.send_data(stream, more_than_the_window, false).unwrap();
        client.frame(kind::RST_STREAM, 0, id, &[0, 0, 0, 8]);
    });
    assert!(count >= limits::HTTP_RESETS.0);
}

#[test]
fn provoked_resets_are_limited() {
    let mut client = Client::new();
    flood(&mut client, |client, count| {
        let id = 2 * count + 1;
        client.post(id, true).window_update(id, 0);
    });
    let mut client = Client::new();
    flood(&mut client, |client, count| {
        client.frame(kind::HEADERS, flag::END_HEADERS, 2 * count + 1, &POST[..2]);
    });
}

#[test]
fn empty_data_frames_are_limited() {
    let mut client = Client::new();
    client.open(1, false);
    flood(&mut client, |client, _| {
        client.data(1, b"", false);
    });
    let mut client = Client::new();
    client.open(1, false);
    flood(&mut client, |client, _| {
        client.frame(kind::DATA, flag::PADDED, 1, &[3, 0, 0, 0]);
    });
}

#[test]
fn control_and_unknown_frame_floods_are_limited() {
    type Send = fn(&mut Client, u32);
    let floods: [Send; 6] = [
        |client, _| {
            client.settings(&[]);
        },
        |client, _| {
            client.frame(kind::SETTINGS, flag::ACK, 0, &[]);
        },
        |client, count| {
            client.window_update(0, 1 + count % 2);
        },
        |client, _| {
            client.frame(kind::PRIORITY, 0, 1, &[0; 5]);
        },
        |client, _| {
            client.frame(0x42, 0, 0, b"");
        },
        |client, _| {
            client.frame(kind::PING, flag::ACK, 0, &[0; 8]);
        },
    ];
    for send in floods {
        flood(&mut Client::new(), send);
    }
    // Each part of a response earns the client one ping, and no more.
    let mut client = Client::new();
    let stream = client.open(1, false);
    client.server.respond(stream, 200, &[], false).unwrap();
    let count = flood(&mut client, |client, _| {
        client
            .server
            .send_data(stream, Bytes::from_static(b"x"), false)
            .unwrap();
        client.frame(kind::PING, 0, 0, &[0; 8]).frame(kind::PING, 0, 0, &[0; 8]);
        client.now += Duration::from_micros(10);
    });
    assert!(count >= limits::HTTP_PINGS.0);
}

#[test]
fn window_updates_for_sent_data_are_free() {
    let mut client = Client::new();
    let stream = client.open(1, true);
    client.server.respond(stream, 200, &[], false).unwrap();
    for _ in 0..20_000 {
        client
            .server
            .send_data(stream, Bytes::from_static(b"x"), false)
            .unwrap();
        client.read();
        client.window_update(0, 1).window_update(1, 1).events();
    }
    assert_eq!(client.server.closed(), None);
}

/// grpc-go measures the bandwidth with a ping for each round trip in which data came.
#[test]
fn pings_that_measure_the_bandwidth_are_free() {
    let mut client = Client::new();
    for count in 0..20_000 {
        let stream = client.open(2 * count + 1, true);
        client.server.respond(stream, 200, &[], false).unwrap();
        client.server.send_data(stream, Bytes::from_static(b"x"), true).unwrap();
        client.read();
        client.frame(kind::PING, 0, 0, &[0; 8]).events();
        client.now += Duration::from_micros(100);
    }
    assert_eq!(client.server.closed(), None);
}

/// gRPC's C core sends a WINDOW_UPDATE for each new stream, and one for the connection after each response, even a
/// trailers-only one.
#[test]
fn window_updates_for_new_streams_and_empty_responses_are_free() {
    let mut client = Client::new();
    let mut streams = Vec::new();
    for count in 0..8_000 {
        streams.push(client.open(2 * count + 1, true));
        client.window_update(2 * count + 1, 65_536).events();
    }
    for stream in streams {
        client.server.respond(stream, 200, &[], true).unwrap();
        client.read();
        client.window_update(0, 1).window_update(0, 1).events();
    }
    assert_eq!(client.server.closed(), None);
}

#[test]
fn frames_for_closed_streams_are_limited() {
    let mut client = Client::new();
    let stream = client.open(1, false);
    client.server.reset(stream, ErrorCode::CANCEL);
    client.read();
    flood(&mut client, |client, _| {
        client.data(1, b"x", false);
    });
    let mut client = Client::new();
    for id in 0..20_000 {
        // The server responds early, so the request's last frame arrives on a closed stream; that is not abuse.
        let stream = client.open(2 * id + 1, false);
        client.server.respond(stream, 200, &[], true).unwrap();
        client.read();
        client.data(2 * id + 1, b"x", true).events();
    }
    assert_eq!(client.server.closed(), None);
}

#[test]
fn unread_control_frames_are_limited() {
    let mut client = Client::new();
    let stream = client.open(1, false);
    client.server.respond(stream, 200, &[], false).unwrap();
    client.read();
    for _ in 0..limits::HTTP_CONTROL_BYTES {
        client.now += Duration::from_secs(10);
        client.frame(kind::PING, 0, 0, &[0; 8]).events();
        if client.server.closed().is_some() {
            client.assert_goaway(CALM);
            return;
        }
        assert!(client.server.buffered_bytes() <= limits::HTTP_CONTROL_BYTES + 100);
    }
    panic!("never got ENHANCE_YOUR_CALM");
}

#[test]
fn header_blocks_in_too_many_frames_or_too_long() {
    let mut client = Client::new();
    client.frame(kind::HEADERS, 0, 1, &POST);
    for _ in 0..=limits::HTTP_CONTINUATION_FRAMES {
        client.frame(kind::CONTINUATION, 0, 1, &[]);
    }
    client.assert_goaway(CALM);
    let mut client = Client::new();
    client.frame(kind::HEADERS, 0, 1, &POST);
    for _ in 0..limits::HTTP_HEADER_BLOCK_BYTES / 16_384 {
        client.frame(kind::CONTINUATION, 0, 1, &[0; 16_384]);
    }
    client.assert_goaway(CALM);
    let mut client = Client::new();
    client.server.set_block_max(0);
    client.frame(kind::HEADERS, 0, 1, &POST);
    for _ in 0..4 {
        client.frame(kind::CONTINUATION, 0, 1, &[0; 16_384]);
    }
    client.assert_goaway(CALM);
}

/// An oversized header list, such as one with a 200 KB token, fails only its own call. Later calls may still refer to
/// the HPACK table entries that it added.
#[test]
fn oversized_multi_frame_header_list_fails_only_its_call() {
    let mut client = Client::new();
    let other = client.open(1, false);
    let mut block = POST.to_vec();
    // A header field of 200 000 bytes, then a field that enters the HPACK table.
    block.extend_from_slice(&[0x00, 1, b'a', 0x7f, 0xc1, 0x99, 0x0c]);
    block.extend_from_slice(&vec![b'x'; 127 + 0x41 + (0x19 << 7) + (0x0c << 14)]);
    block.extend_from_slice(&[0x40, 1, b'b', 1, b'c']);
    let mut parts = block.chunks(16_384).peekable();
    client.frame(kind::HEADERS, 0, 3, parts.next().unwrap());
    while let Some(part) = parts.next() {
        assert_eq!(client.events(), []);
        assert!(client.server.buffered_bytes() >= 16_384, "the partial block is counted");
        let flags = if parts.peek().is_none() { flag::END_HEADERS } else { 0 };
        client.frame(kind::CONTINUATION, flags, 3, part);
    }
    assert_eq!(client.events(), []);
    let frames = client.read();
    assert!(
        frames
            .iter()
            .any(|frame| frame.kind == kind::HEADERS && frame.payload[..5] == [8, 3, b'4', b'3', b'1'])
    );
    assert!(client.server.is_open(other) && client.server.closed().is_none());
    let next = [&POST[..], &[0xbe]].concat();
    client.frame(kind::HEADERS, flag::END_HEADERS, 5, &next);
    assert!(matches!(client.events()[..], [Event::Request { .. }]));
    assert_eq!(client.server.request().get("b"), Some(&b"c"[..]));
}

#[test]
fn oversized_header_list_gets_431_and_hpack_table_stays_in_sync() {
    let config = Config {
        max_header_list: 220,
        ..Config::default()
    };
    let mut client = Client::with(config);
    let mut block = POST.to_vec();
    block.extend_from_slice(&[0x40, 1, b'a', 100]);
    block.extend_from_slice(&[b'x'; 100]);
    client.frame(kind::HEADERS, flag::END_HEADERS, 1, &block);
    assert_eq!(client.events(), []);
    let frames = client.read();
    assert_eq!(frames[0].payload[..5], [8, 3, b'4', b'3', b'1']);
    assert_eq!((frames[1].kind, frames[1].stream), (kind::RST_STREAM, 1));
    // The header field that was dropped from the oversized header list is still in the HPACK table.
    client.frame(
        kind::HEADERS,
        flag::END_HEADERS | flag::END_STREAM,
        3,
        &[0x82, 0x86, 0xbe],
    );
    client.assert_reset(3, ErrorCode::PROTOCOL_ERROR);
}

#[test]
fn streams_beyond_the_limit_are_refused_and_freed_ones_count_again() {
    let mut client = Client::with(Config {
        max_concurrent_streams: 2,
        ..Config::default()
    });
    let stream = client.open(1, true);
    client.open(3, false);
    client.post(5, true).assert_reset(5, ErrorCode::REFUSED_STREAM);
    client.server.respond(stream, 200, &[], true).unwrap();
    client.open(7, true);
}

#[test]
fn too_many_pings_get_the_same_goaway_as_from_grpc_go() {
    let mut client = Client::new();
    client.open(1, false);
    for _ in 0..4 {
        client.frame(kind::PING, 0, 0, &[0; 8]);
        client.now += Duration::from_secs(1);
    }
    client.events();
    let frames = client.read();
    let goaway = frames.last().unwrap();
    assert_eq!(goaway.kind, kind::GOAWAY);
    assert_eq!(goaway.payload[4..8], CALM.0.to_be_bytes());
    assert_eq!(&goaway.payload[8..], b"too_many_pings");
    assert_eq!(
        client.server.closed(),
        Some(CloseReason::Fault {
            code: CALM,
            reason: "too_many_pings"
        })
    );
}

#[test]
fn idle_peer_is_pinged_then_closed() {
    let keepalive = Keepalive {
        interval: Duration::from_secs(60),
        ..Keepalive::default()
    };
    let mut client = Client::with(Config {
        keepalive,
        ..Config::default()
    });
    assert_eq!(client.server.deadline(), client.now + Duration::from_secs(60));
    client.now += Duration::from_secs(60);
    client.server.on_timer(client.now);
    let frames = client.read();
    assert_eq!((frames[0].kind, frames[0].flags), (kind::PING, 0));
    client.frame(kind::PING, flag::ACK, 0, &[0; 8]).events();
    client.now += Duration::from_secs(60);
    client.server.on_timer(client.now);
    assert_eq!(client.read().len(), 1);
    client.server.on_timer(client.now + Duration::from_secs(20));
    assert_eq!(client.server.closed(), Some(CloseReason::KeepaliveTimeout));
}

#[test]
fn peer_without_a_preface_times_out() {
    let mut client = Client::silent(Config::default());
    client.out = b"PRI * HTTP".to_vec();
    client.events();
    client.read();
    client
        .server
        .on_timer(client.now + Duration::from_secs(limits::HTTP_PREFACE_SECONDS - 1));
    assert_eq!(client.server.closed(), None);
    client
        .server
        .on_timer(client.now + Duration::from_secs(limits::HTTP_PREFACE_SECONDS));
    assert_eq!(client.server.closed(), Some(CloseReason::PrefaceTimeout));
}

#[test]
fn an_idle_connection_is_small_even_after_a_busy_time() {
    let mut client = Client::new();
    let streams: Vec<_> = (0..5_000).map(|id| client.open(2 * id + 1, true)).collect();
    for stream in streams {
        client
            .server
            .respond(stream, 200, &[HeaderField::repeated("a", b"b")], true)
            .unwrap();
    }
    while client.server.has_output() {
        client.read();
    }
    assert_eq!(client.server.buffered_bytes(), 0);
    let size = size_of_val(&client.server);
    assert!(size < 1_100, "{size} bytes");
}

#[test]
fn thousands_of_streams_at_once_are_served() {
    let mut client = Client::new();
    client.settings(&[(setting::INITIAL_WINDOW_SIZE, 1)]);
    let streams: Vec<_> = (0..10_000).map(|id| client.open(2 * id + 1, true)).collect();
    for stream in &streams {
        client.server.respond(*stream, 200, &[], false).unwrap();
        client
            .server
            .send_data(*stream, Bytes::from_static(b"abc"), true)
            .unwrap();
    }
    while client.server.has_output() {
        client.read();
    }
    client.settings(&[(setting::INITIAL_WINDOW_SIZE, 3)]);
    let events: Vec<Event> = client.events();
    assert_eq!(events, []);
    while client.server.has_output() {
        client.read();
    }
    assert_eq!(client.server.stream_count(), 0);
}

/// A request that adds a field to the HPACK table, with a name of 3 967 bytes and no value.
fn request_with_long_name() -> Vec<u8> {
    [&POST[..], &[0x40, 0x7f, 0x80, 30][..], &[b'a'; 3_967], &[0]].concat()
}

#[test]
fn header_block_that_repeats_a_long_name_closes_the_connection() {
    let mut client = Client::new();
    let block = [request_with_long_name(), [0x7e, 0].repeat(1_000)].concat();
    client.frame(kind::HEADERS, flag::END_HEADERS, 1, &block).events();
    client.assert_goaway(ErrorCode::COMPRESSION_ERROR);
}

#[test]
fn streams_with_long_headers_are_refused_until_others_end() {
    let mut client = Client::new();
    let mut opens = |id, block: &[u8]| {
        !client
            .frame(kind::HEADERS, flag::END_HEADERS, id, block)
            .events()
            .is_empty()
    };
    assert!(opens(1, &request_with_long_name()));
    let block = [&POST[..], &[0xbe; 16][..]].concat();
    let refused = (3..1_200).step_by(2).find(|id| !opens(*id, &block)).unwrap();
    assert!(refused > 1_000, "{refused}");
    client.assert_reset(refused, ErrorCode::REFUSED_STREAM);
    client.open(refused + 2, false);
    client.frame(kind::RST_STREAM, 0, 3, &[0, 0, 0, 8]).events();
    let event = client
        .frame(kind::HEADERS, flag::END_HEADERS, refused + 4, &block)
        .event();
    assert!(matches!(event, Event::Request { .. }));
}

/// With a pass over the streams for each entry, this input would take 18 billion steps.
#[test]
fn last_initial_window_of_a_frame_holds_and_the_largest_can_overflow() {
    let mut client = Client::new();
    let streams = Vec::from_iter((0..limits::HTTP_STREAMS as u32).map(|number| client.open(2 * number + 1, false)));
    let windows = Vec::from_iter((7..2_737).rev().map(|window| (setting::INITIAL_WINDOW_SIZE, window)));
    for _ in 0..100 {
        client.settings(&windows).events();
    }
    assert!(streams.iter().all(|stream| client.server.capacity(*stream) == 7));
    client.read();
    let overflowing = [0, 0x7fff_ffff, 0].map(|window| (setting::INITIAL_WINDOW_SIZE, window));
    client.window_update(1, 1).settings(&overflowing).events();
    client.assert_goaway(ErrorCode::FLOW_CONTROL_ERROR);
}

#[test]
fn many_waiting_streams_are_checked_after_the_buffered_frames() {
    let mut client = Client::new();
    client.settings(&[(setting::INITIAL_WINDOW_SIZE, 0)]).events();
    for number in 0..=limits::HTTP_EAGER_WAITERS as u32 {
        let stream = client.open(2 * number + 1, false);
        client.server.notify_writable(stream);
    }
    let events = client.window_update(1, 1).data(3, b"a", false).events();
    assert!(matches!(events[..], [Event::Data { .. }, Event::Writable { stream }] if stream.id() == 1));
}
