//! Property tests of whole conversations, split and interleaved at random.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use proptest::prelude::*;

use super::client::{frame_bytes, frames};
use crate::http::frame::{self, flag, kind, read_u32, setting};
use crate::http::{Config, Connection, Event, HeaderField, fuzz};

const NOW: Duration = Duration::from_secs(1);

/// A request's body parts and padding, and the length of its response.
#[derive(Clone, Debug)]
struct RequestResponseCase {
    parts: Vec<Vec<u8>>,
    padding: u8,
    reply: usize,
    trailers: bool,
    split_headers: bool,
}

fn exchange() -> impl Strategy<Value = RequestResponseCase> {
    let part = proptest::collection::vec(any::<u8>(), 0..3_000);
    (
        proptest::collection::vec(part, 0..5),
        0u8..40,
        0usize..90_000,
        any::<bool>(),
        any::<bool>(),
    )
        .prop_map(|(parts, padding, reply, trailers, split_headers)| RequestResponseCase {
            parts,
            padding,
            reply,
            trailers,
            split_headers,
        })
}

/// The frames of one request, grouped into units that must not be interleaved.
fn request_frames(id: u32, exchange: &RequestResponseCase) -> Vec<Vec<u8>> {
    let mut block = super::client::POST.to_vec();
    block.extend_from_slice(&[0x40, 1, b'n', 3]);
    block.extend_from_slice(format!("{id:03}").as_bytes());
    let mut units = Vec::new();
    if exchange.split_headers {
        let mut unit = frame_bytes(kind::HEADERS, 0, id, &block[..4]);
        unit.extend(frame_bytes(kind::CONTINUATION, flag::END_HEADERS, id, &block[4..]));
        units.push(unit);
    } else {
        units.push(frame_bytes(kind::HEADERS, flag::END_HEADERS, id, &block));
    }
    for part in &exchange.parts {
        if exchange.padding > 0 {
            let padding = vec![0; usize::from(exchange.padding)];
            let payload = [&[exchange.padding], &part[..], &padding].concat();
            units.push(frame_bytes(kind::DATA, flag::PADDED, id, &payload));
        } else {
            units.push(frame_bytes(kind::DATA, 0, id, part));
        }
    }
    units.push(frame_bytes(kind::DATA, flag::END_STREAM, id, b""));
    units
}

/// Interleaves the frames of all requests by `order`, requests beginning in the order of their ids.
fn interleave(exchanges: &[RequestResponseCase], order: &[u8]) -> Vec<u8> {
    let mut queues: Vec<std::collections::VecDeque<Vec<u8>>> = exchanges
        .iter()
        .enumerate()
        .map(|(index, exchange)| request_frames(2 * index as u32 + 1, exchange).into())
        .collect();
    let mut wire = frame::PREFACE.to_vec();
    frame::write_settings(&mut wire, &[(setting::INITIAL_WINDOW_SIZE, 1_000)]);
    for queue in &mut queues {
        wire.extend(queue.pop_front().unwrap());
    }
    let mut order = order.iter().cycle();
    while queues.iter().any(|queue| !queue.is_empty()) {
        let start = usize::from(*order.next().unwrap()) % queues.len();
        let next = (0..queues.len())
            .map(|step| (start + step) % queues.len())
            .find(|index| !queues[*index].is_empty());
        wire.extend(queues[next.unwrap()].pop_front().unwrap());
    }
    wire
}

/// The server's side: collects bodies, and responds to each complete request.
#[derive(Default)]
struct TestHttp2Server {
    bodies: BTreeMap<u32, Vec<u8>>,
    names: BTreeMap<u32, Vec<u8>>,
}

impl TestHttp2Server {
    fn on(&mut self, connection: &mut Connection, event: Event, exchanges: &[RequestResponseCase]) {
        match event {
            Event::Request { stream, .. } => {
                let name = connection.request().get("n").unwrap().to_vec();
                self.names.insert(stream.id(), name);
            }
            Event::Data { stream, data, end } => {
                connection.release(stream, data.len());
                self.bodies.entry(stream.id()).or_default().extend_from_slice(&data);
                if end {
                    let exchange = &exchanges[stream.id() as usize / 2];
                    let reply: Vec<u8> = (0..exchange.reply).map(|position| (position % 251) as u8).collect();
                    connection
                        .respond(stream, 200, &[HeaderField::repeated("a", b"b")], false)
                        .unwrap();
                    connection
                        .send_data(stream, Bytes::from(reply), !exchange.trailers)
                        .unwrap();
                    if exchange.trailers {
                        connection
                            .send_trailers(stream, &[HeaderField::repeated("c", b"d")])
                            .unwrap();
                    }
                }
            }
            other => panic!("{other:?}"),
        }
    }
}

/// The client's side: collects replies and opens windows a little at a time.
#[derive(Default)]
struct TestHttp2Client {
    replies: BTreeMap<u32, Vec<u8>>,
    ended: Vec<u32>,
    windows: BTreeMap<u32, i64>,
    connection_window: i64,
}

impl TestHttp2Client {
    fn on(&mut self, output: &[u8], step: u32) -> Vec<u8> {
        let mut back = Vec::new();
        for frame in frames(output) {
            if frame.kind == kind::DATA {
                let length = frame.payload.len() as i64;
                let window = self.windows.entry(frame.stream).or_insert(1_000);
                *window -= length;
                self.connection_window -= length;
                assert!(*window >= 0 && self.connection_window >= 0, "sent beyond a window");
                assert!(frame.payload.len() <= 16_384);
                self.replies
                    .entry(frame.stream)
                    .or_default()
                    .extend_from_slice(&frame.payload);
                if frame.flags & flag::END_STREAM == 0 {
                    *window += i64::from(step);
                    frame::write_window_update(&mut back, frame.stream, step);
                }
                if length > 0 {
                    self.connection_window += length;
                    frame::write_window_update(&mut back, 0, length as u32);
                }
            }
            if matches!(frame.kind, kind::DATA | kind::HEADERS) && frame.flags & flag::END_STREAM != 0 {
                self.ended.push(frame.stream);
            }
            assert_ne!(frame.kind, kind::GOAWAY, "{:?}", read_u32(&frame.payload[4..]));
            assert_ne!(frame.kind, kind::RST_STREAM);
        }
        back
    }
}

fn converse(
    exchanges: &[RequestResponseCase],
    wire: &[u8],
    cuts: &[usize],
    step: u32,
) -> (TestHttp2Server, TestHttp2Client) {
    let mut connection = Connection::new(Arc::new(Config::default()), NOW);
    let mut served = TestHttp2Server::default();
    let mut received = TestHttp2Client {
        connection_window: 65_535,
        ..TestHttp2Client::default()
    };
    let mut wire = Bytes::copy_from_slice(wire);
    let mut cuts = cuts.iter().cycle();
    loop {
        let length = (*cuts.next().unwrap()).min(wire.len());
        connection.receive(wire.split_to(length), NOW);
        while let Some(event) = connection.next_event() {
            served.on(&mut connection, event, exchanges);
        }
        let output = connection.take_output(Vec::new(), NOW);
        let back = received.on(&output, step);
        assert_eq!(connection.closed(), None);
        if back.is_empty() && wire.is_empty() && !connection.has_output() {
            break;
        }
        // Append the client's frames after the undelivered bytes, so that they never land in the middle of a frame.
        wire = Bytes::from([&wire[..], &back].concat());
    }
    assert_eq!(connection.stream_count(), 0);
    assert_eq!(connection.buffered_bytes(), 0);
    (served, received)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn conversation_result_is_independent_of_input_splits(
        exchanges in proptest::collection::vec(exchange(), 1..6),
        order: [u8; 16],
        cuts in proptest::collection::vec(1usize..2_000, 1..20),
        step in 1_000u32..20_000,
    ) {
        let wire = interleave(&exchanges, &order);
        let (served, received) = converse(&exchanges, &wire, &cuts, step);
        for (index, exchange) in exchanges.iter().enumerate() {
            let id = 2 * index as u32 + 1;
            prop_assert_eq!(&served.names[&id], &format!("{id:03}").into_bytes());
            prop_assert_eq!(&served.bodies[&id], &exchange.parts.concat());
            let reply = received.replies.get(&id).cloned().unwrap_or_default();
            prop_assert_eq!(reply.len(), exchange.reply);
            prop_assert!(reply.iter().enumerate().all(|(position, byte)| *byte == (position % 251) as u8));
        }
        let mut ended = received.ended.clone();
        ended.sort();
        prop_assert_eq!(ended, (0..exchanges.len() as u32).map(|index| 2 * index + 1).collect::<Vec<_>>());
    }

    #[test]
    fn fuzz_entry_points_do_not_panic(input in proptest::collection::vec(any::<u8>(), 0..2_000)) {
        fuzz::hpack(&input);
        fuzz::huffman_string(&input);
        fuzz::connection(&input);
        fuzz::http1(&input);
    }

    #[test]
    fn arbitrary_frames_do_not_panic(
        choices: [u8; 128],
        sent in proptest::collection::vec(
            (0u8..11, any::<u8>(), 0u32..12, proptest::collection::vec(any::<u8>(), 0..40)), 0..40),
    ) {
        let mut wire = Vec::new();
        for (kind, flags, stream, payload) in sent {
            let payload = if kind == kind::HEADERS { [&super::client::POST[..], &payload].concat() } else { payload };
            wire.extend(frame_bytes(kind, flags, stream, &payload));
        }
        let mut input: Vec<u8> = choices.iter().copied().cycle().take(wire.len() / 7 + 1).collect();
        input.extend(wire);
        fuzz::connection(&input);
    }
}

#[test]
fn a_conversation_may_come_byte_by_byte() {
    let exchange = RequestResponseCase {
        parts: vec![b"abc".to_vec(), vec![]],
        padding: 3,
        reply: 2_500,
        trailers: true,
        split_headers: true,
    };
    let exchanges = [
        exchange.clone(),
        RequestResponseCase {
            padding: 0,
            trailers: false,
            split_headers: false,
            ..exchange
        },
    ];
    let wire = interleave(&exchanges, &[0, 1]);
    for cut in 1..40 {
        let (served, _) = converse(&exchanges, &wire, &[cut], 1_000);
        assert_eq!(served.bodies[&1], b"abc");
        assert_eq!(served.bodies[&3], b"abc");
    }
}
