//! Tests of HTTP/2 flow control and of the round-robin scheduling of streams.

use std::time::Duration;

use bytes::Bytes;

use super::client::Client;
use crate::http::frame::{flag, kind, setting};
use crate::http::{CloseReason, Config, ErrorCode, Event, HeaderField, StreamKey};
use crate::limits::{HTTP_CONNECTION_QUEUE_BYTES, HTTP_OUTPUT_BYTES, HTTP_STREAM_QUEUE_BYTES, HTTP_UNSENT_RESPONSES};

fn respond(client: &mut Client, id: u32) -> StreamKey {
    let stream = client.open(id, true);
    client.server.respond(stream, 200, &[], false).unwrap();
    stream
}

fn bulk(length: usize) -> Bytes {
    Bytes::from(vec![7; length])
}

#[test]
fn stream_stops_at_its_window_and_resumes_on_update() {
    let mut client = Client::new();
    client.settings(&[(setting::INITIAL_WINDOW_SIZE, 10)]);
    let stream = respond(&mut client, 1);
    client.server.send_data(stream, bulk(25), true).unwrap();
    assert_eq!(client.read_data(), [(1, 10)]);
    assert!(!client.server.has_output());
    client.window_update(1, 3).events();
    assert_eq!(client.read_data(), [(1, 3)]);
    client.window_update(1, 100).events();
    let frames = client.read();
    assert_eq!((frames[0].flags, frames[0].payload.len()), (flag::END_STREAM, 12));
    assert_eq!(client.server.stream_count(), 0);
}

#[test]
fn queued_data_and_trailers_keep_their_order() {
    let mut client = Client::new();
    client.settings(&[(setting::INITIAL_WINDOW_SIZE, 4)]);
    let stream = respond(&mut client, 1);
    client.server.send_data(stream, bulk(6), false).unwrap();
    client.server.send_data(stream, bulk(1), false).unwrap();
    client
        .server
        .send_trailers(stream, &[HeaderField::repeated("grpc-status", b"0")])
        .unwrap();
    let other = respond(&mut client, 3);
    client.server.send_data(other, bulk(1), false).unwrap();
    client
        .server
        .send_trailers(other, &[HeaderField::repeated("grpc-status", b"0")])
        .unwrap();
    let frames = client.read();
    for header in frames.iter().filter(|frame| frame.kind == kind::HEADERS) {
        client.headers(header);
    }
    client.window_update(1, 10).events();
    let frames = client.read();
    let kinds: Vec<_> = frames.iter().map(|frame| (frame.kind, frame.payload.len())).collect();
    assert_eq!(kinds, [(kind::DATA, 3), (kind::HEADERS, 1)]);
    assert_eq!(client.headers(&frames[1]), [("grpc-status".into(), "0".into())]);
    assert_eq!(frames[1].flags & flag::END_STREAM, flag::END_STREAM);
}

#[test]
fn connection_window_limits_all_streams() {
    let mut client = Client::new();
    client.settings(&[(setting::INITIAL_WINDOW_SIZE, 1 << 20)]);
    let first = respond(&mut client, 1);
    let second = respond(&mut client, 3);
    client.server.send_data(first, bulk(60_000), false).unwrap();
    client.server.send_data(second, bulk(60_000), false).unwrap();
    let sent: usize = client.read_data().iter().map(|(_, length)| length).sum();
    assert_eq!(sent, 65_535);
    assert!(!client.server.has_output());
    client.window_update(0, 100_000).events();
    let sent: usize = client.read_data().iter().map(|(_, length)| length).sum();
    assert_eq!(sent, 120_000 - 65_535);
}

#[test]
fn initial_window_change_adjusts_open_streams() {
    let mut client = Client::new();
    let stream = respond(&mut client, 1);
    client.server.send_data(stream, bulk(65_000), false).unwrap();
    client.read();
    client
        .settings(&[(setting::INITIAL_WINDOW_SIZE, 100)])
        .window_update(0, 1 << 20)
        .events();
    client.read();
    client.server.send_data(stream, bulk(1_000), false).unwrap();
    assert_eq!(client.read_data(), [], "the window is negative");
    client.window_update(1, 64_900).events();
    assert_eq!(client.read_data(), []);
    client.window_update(1, 10).events();
    assert_eq!(client.read_data(), [(1, 10)]);
    client.settings(&[(setting::INITIAL_WINDOW_SIZE, 120)]).events();
    assert_eq!(client.read_data(), [(1, 20)], "a raise makes streams ready");
    client
        .window_update(1, 0x7fff_ffff - 1_000)
        .settings(&[(setting::INITIAL_WINDOW_SIZE, 0x7fff_ffff)]);
    client.assert_goaway(ErrorCode::FLOW_CONTROL_ERROR);
}

#[test]
fn streams_are_scheduled_round_robin_by_frame() {
    let mut client = Client::new();
    client
        .settings(&[(setting::INITIAL_WINDOW_SIZE, 1 << 20)])
        .window_update(0, 1 << 20);
    let streams: Vec<_> = [1, 3, 5].map(|id| respond(&mut client, id)).into();
    client.read();
    client.server.send_data(streams[0], bulk(50_000), true).unwrap();
    for _ in 0..10 {
        client.server.send_data(streams[1], bulk(5_000), false).unwrap();
    }
    client.server.send_data(streams[2], bulk(16_385), true).unwrap();
    let turns = [
        (1, 16_384),
        (3, 16_384),
        (5, 16_384),
        (1, 16_384),
        (3, 16_384),
        (5, 1),
        (1, 16_384),
        (3, 16_384),
        (1, 848),
        (3, 848),
    ];
    assert_eq!(client.read_data(), turns);
}

#[test]
fn consecutive_parts_share_a_frame() {
    let mut client = Client::new();
    let first = respond(&mut client, 1);
    let second = respond(&mut client, 3);
    client.read();
    for _ in 0..20 {
        client.server.send_data(first, bulk(1_000), false).unwrap();
    }
    for _ in 0..2 {
        client.server.send_data(second, bulk(10), false).unwrap();
        client.server.send_data(first, bulk(10), false).unwrap();
    }
    client.server.send_data(first, bulk(0), true).unwrap();
    let frames = client.read();
    let shape: Vec<_> = frames
        .iter()
        .map(|frame| (frame.stream, frame.payload.len(), frame.flags))
        .collect();
    let end = flag::END_STREAM;
    assert_eq!(
        shape,
        [
            (1, 16_000, 0),
            (1, 4_000, 0),
            (3, 10, 0),
            (1, 10, 0),
            (3, 10, 0),
            (1, 10, end)
        ]
    );
    client.server.send_data(second, bulk(5), false).unwrap();
    assert_eq!(client.read_data(), [(3, 5)]);
    client.server.send_data(second, bulk(6), true).unwrap();
    assert_eq!(client.read_data(), [(3, 6)], "output already taken is not extended");
}

#[test]
fn small_replies_and_control_frames_overtake_bulk_data() {
    let mut client = Client::new();
    client
        .settings(&[(setting::INITIAL_WINDOW_SIZE, 1 << 20)])
        .window_update(0, 1 << 20);
    let big = respond(&mut client, 1);
    client.read();
    client.server.send_data(big, bulk(900_000), true).unwrap();
    let first = client.read_data();
    assert!(
        first.iter().map(|(_, length)| length).sum::<usize>() <= HTTP_OUTPUT_BYTES + 16_384,
        "bounded"
    );
    client.frame(kind::PING, 0, 0, &[0; 8]).events();
    let small = respond(&mut client, 3);
    client.server.send_data(small, bulk(100), true).unwrap();
    let frames = client.read();
    let kinds: Vec<_> = frames.iter().map(|frame| (frame.kind, frame.stream)).take(4).collect();
    assert_eq!(
        kinds,
        [(kind::PING, 0), (kind::HEADERS, 3), (kind::DATA, 3), (kind::DATA, 1)]
    );
}

#[test]
fn producers_are_woken_when_capacity_frees_up() {
    let mut client = Client::new();
    client
        .settings(&[(setting::INITIAL_WINDOW_SIZE, 1 << 24)])
        .window_update(0, 1 << 24);
    let stream = respond(&mut client, 1);
    assert_eq!(client.server.capacity(stream), HTTP_STREAM_QUEUE_BYTES);
    client
        .server
        .send_data(stream, bulk(HTTP_STREAM_QUEUE_BYTES), false)
        .unwrap();
    assert_eq!(client.server.capacity(stream), 0);
    client.server.notify_writable(stream);
    assert_eq!(client.events(), []);
    client.read();
    assert_eq!(client.events(), [Event::Writable { stream }]);
    assert_eq!(client.events(), [], "signalled only once");
    client.server.notify_writable(stream);
    assert_eq!(
        client.events(),
        [Event::Writable { stream }],
        "there is capacity already"
    );
}

#[test]
fn producers_wait_for_the_windows_not_for_memory() {
    let mut client = Client::new();
    client.settings(&[(setting::INITIAL_WINDOW_SIZE, 0)]);
    let stream = respond(&mut client, 1);
    assert_eq!(client.server.capacity(stream), 0);
    client.server.notify_writable(stream);
    client.window_update(1, 10);
    assert_eq!(client.events(), [Event::Writable { stream }]);
    assert_eq!(client.server.capacity(stream), 10);
    client.server.send_data(stream, bulk(10), false).unwrap();
    client.server.notify_writable(stream);
    client.settings(&[(setting::INITIAL_WINDOW_SIZE, 5_000)]);
    assert_eq!(client.events(), [Event::Writable { stream }]);
    client.server.notify_writable(stream);
    client.events();
    client.server.reset(stream, ErrorCode::CANCEL);
    client.window_update(1, 10);
    assert_eq!(client.events(), []);
}

#[test]
fn all_queues_together_are_bounded() {
    let mut client = Client::new();
    client
        .settings(&[(setting::INITIAL_WINDOW_SIZE, 1 << 24)])
        .window_update(0, 1 << 24);
    let streams: Vec<_> = (0..8).map(|i| respond(&mut client, 2 * i + 1)).collect();
    let mut total = 0;
    for stream in &streams {
        let capacity = client.server.capacity(*stream);
        client.server.send_data(*stream, bulk(capacity), false).unwrap();
        total += capacity;
    }
    assert_eq!(total, HTTP_CONNECTION_QUEUE_BYTES);
    client.server.notify_writable(streams[7]);
    assert_eq!(client.events(), []);
    client.read();
    assert_eq!(client.events(), [Event::Writable { stream: streams[7] }]);
    client
        .server
        .send_data(streams[7], bulk(HTTP_CONNECTION_QUEUE_BYTES), false)
        .unwrap();
}

#[test]
fn new_streams_are_refused_only_with_many_unsent_responses() {
    let mut client = Client::new();
    client.settings(&[(setting::INITIAL_WINDOW_SIZE, 0)]);
    let long = respond(&mut client, 1);
    let queued = bulk(2 * HTTP_CONNECTION_QUEUE_BYTES);
    client.server.send_data(long, queued, false).unwrap();
    let short = (0..HTTP_UNSENT_RESPONSES).map(|number| {
        let stream = respond(&mut client, 2 * number + 3);
        client.server.send_data(stream, bulk(10), true).unwrap();
        stream
    });
    let short: Vec<_> = short.collect();
    client.post(1001, true).assert_reset(1001, ErrorCode::REFUSED_STREAM);
    client.server.reset(short[0], ErrorCode::CANCEL);
    respond(&mut client, 1003);
}

#[test]
fn receive_windows_are_replenished_as_data_is_consumed() {
    let config = Config {
        stream_window: 65_536,
        connection_window: 131_072,
        ..Config::default()
    };
    let mut client = Client::with(config);
    let stream = client.open(1, false);
    for _ in 0..4 {
        client.data(1, &[0; 16_384], false);
    }
    assert_eq!(client.events().len(), 4);
    let updates: Vec<_> = client.read().iter().map(|frame| (frame.kind, frame.stream)).collect();
    assert_eq!(
        updates,
        [(kind::WINDOW_UPDATE, 0)],
        "the connection window is replenished immediately"
    );
    client.server.release(stream, 20_000);
    assert_eq!(client.read(), []);
    client.server.release(stream, 40_000);
    let frames = client.read();
    assert_eq!((frames[0].kind, frames[0].stream), (kind::WINDOW_UPDATE, 1));
    assert_eq!(frames[0].payload, 60_000u32.to_be_bytes());
    for _ in 0..3 {
        client.data(1, &[0; 16_384], false);
    }
    assert_eq!(client.events().len(), 3);
    client
        .data(1, &[0; 16_384], false)
        .assert_reset(1, ErrorCode::FLOW_CONTROL_ERROR);
}

#[test]
fn padding_counts_and_is_released_automatically() {
    let config = Config {
        stream_window: 65_535,
        connection_window: 65_535,
        ..Config::default()
    };
    let mut client = Client::with(config);
    let stream = client.open(1, false);
    let mut padded = vec![255];
    padded.resize(256, 0);
    for round in 0..2_000 {
        client.frame(kind::DATA, flag::PADDED, 1, &padded[..256]);
        padded[0] = 254;
        let events = client.events();
        assert_eq!(events.len(), usize::from(round > 0), "{:?}", client.server.closed());
        for event in events {
            let Event::Data { data, .. } = event else {
                panic!("{event:?}")
            };
            client.server.release(stream, data.len());
        }
        client.read();
    }
}

#[test]
fn data_for_closed_streams_counts_against_the_connection_window() {
    let config = Config {
        stream_window: 65_535,
        connection_window: 65_535,
        ..Config::default()
    };
    let mut client = Client::with(config);
    let stream = client.open(1, false);
    client.server.reset(stream, ErrorCode::CANCEL);
    client.read();
    let mut updates = 0;
    for _ in 0..20 {
        client.data(1, &[0; 16_384], false).events();
        updates += client
            .read()
            .iter()
            .filter(|frame| frame.kind == kind::WINDOW_UPDATE)
            .count();
    }
    assert!(updates >= 6);
    assert_eq!(client.server.closed(), None);
}

#[test]
fn stalled_response_is_reset() {
    let mut client = Client::new();
    client.settings(&[(setting::INITIAL_WINDOW_SIZE, 100)]);
    let queued = respond(&mut client, 1);
    let waiting = respond(&mut client, 3);
    let idle = respond(&mut client, 5);
    client.server.send_data(queued, bulk(500), false).unwrap();
    client.server.send_data(waiting, bulk(100), false).unwrap();
    client.server.notify_writable(waiting);
    client.events();
    client.read();
    let start = client.now;
    let at = |seconds| start + Duration::from_secs(seconds);
    assert_eq!(client.server.stalled_since(), Some(start));
    client.server.on_timer(at(29));
    client.now = at(29);
    client.window_update(1, 1);
    assert_eq!(client.events(), []);
    client.read();
    client.server.on_timer(at(30));
    let reset = |stream| Event::Reset {
        stream,
        code: ErrorCode::CANCEL,
    };
    assert_eq!(client.events(), [reset(waiting)]);
    client.read();
    client.server.on_timer(at(59));
    assert_eq!(client.events(), [reset(queued)]);
    assert_eq!(
        client.server.stalled_since(),
        Some(at(59)),
        "its RST_STREAM is not sent yet"
    );
    client.read();
    assert_eq!(client.server.stalled_since(), None);
    assert!(client.server.is_open(idle), "an idle stream is not stalled");
}

#[test]
fn stalled_bidirectional_stream_is_reset_with_a_code_that_clients_resume_after() {
    let mut client = Client::new();
    client.settings(&[(setting::INITIAL_WINDOW_SIZE, 100)]);
    let stream = client.open(1, false);
    client.server.respond(stream, 200, &[], false).unwrap();
    client.server.send_data(stream, bulk(500), false).unwrap();
    client.events();
    client.read();
    client.server.on_timer(client.now + Duration::from_secs(30));
    let code = ErrorCode::INTERNAL_ERROR;
    assert_eq!(client.events(), [Event::Reset { stream, code }]);
}

#[test]
fn peer_that_reads_nothing_is_closed() {
    let mut client = Client::new();
    let stream = respond(&mut client, 1);
    client.server.send_data(stream, bulk(10), true).unwrap();
    client.server.on_timer(client.now + Duration::from_secs(29));
    assert_eq!(client.server.closed(), None);
    client.server.on_timer(client.now + Duration::from_secs(30));
    assert_eq!(client.server.closed(), Some(CloseReason::Stalled));
}

#[test]
fn full_output_buffer_pauses_reading() {
    let mut client = Client::new();
    client
        .settings(&[(setting::INITIAL_WINDOW_SIZE, 1 << 20)])
        .window_update(0, 1 << 20);
    client.events();
    client.read();
    let mut responded = 0;
    for id in 0..100 {
        client.post(2 * id + 1, true);
    }
    let mut events = client.events().into_iter();
    while let Some(Event::Request { stream, .. }) = events.next() {
        client.server.respond(stream, 200, &[], false).unwrap();
        client.server.send_data(stream, bulk(16_000), true).unwrap();
        responded += 1;
    }
    assert!(responded > 10);
    assert!(!client.server.wants_read());
    client.post(1_001, true);
    assert_eq!(client.events(), []);
    while client.server.has_output() {
        client.read();
    }
    assert!(client.server.wants_read());
    assert_eq!(client.events().len(), 1, "parsed once the output has drained");
}

#[test]
fn shared_payload_is_framed_in_order_without_a_copy() {
    let mut client = Client::new();
    let stream = respond(&mut client, 1);
    let body: Bytes = (0..40_000u32).map(|at| (at % 251) as u8).collect();
    client.server.send_data(stream, bulk(3), false).unwrap();
    assert!(client.server.try_send_shared(stream, b"pre", b"head", body.clone()));
    client.server.send_data(stream, bulk(2), false).unwrap();
    assert!(!body.is_unique());
    assert!(client.server.unsent_bytes() > body.len());
    // Less than the payload is left of the initial flow control window.
    assert!(!client.server.try_send_shared(stream, b"", b"", body.clone()));

    let data = client.read().into_iter().filter(|frame| frame.kind == kind::DATA);
    let payloads: Vec<_> = data.map(|frame| frame.payload).collect();
    assert!(payloads.iter().all(|payload| payload.len() <= 16_384));
    assert_eq!(payloads.concat(), [&bulk(3)[..], b"prehead", &body, &bulk(2)].concat());
    assert!(body.is_unique());
}

#[test]
fn shared_payload_does_not_overtake_queued_data() {
    let mut client = Client::new();
    let stream = respond(&mut client, 1);
    client.server.send_data(stream, bulk(20_000), false).unwrap();
    assert!(!client.server.try_send_shared(stream, b"", b"", bulk(5000)));
    client.read();
    assert!(client.server.try_send_shared(stream, b"", b"", bulk(5000)));
}

#[test]
fn producers_are_woken_in_turn_as_far_as_the_connection_has_capacity() {
    let mut client = Client::new();
    let streams = Vec::from_iter((0..400).map(|number| respond(&mut client, 1 + 2 * number)));
    streams.iter().for_each(|stream| client.server.notify_writable(*stream));
    let mut woken = client.events();
    assert_eq!(woken.len(), 16, "one for every 4 KiB of the window");
    // They have nothing to send, so the others must not wait for a window update.
    while client.server.take_deferred_wakeups() {
        woken.extend(client.events());
    }
    assert_eq!(
        woken,
        Vec::from_iter(streams.into_iter().map(|stream| Event::Writable { stream }))
    );
}
