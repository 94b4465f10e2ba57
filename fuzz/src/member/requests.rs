//! Well-framed gRPC calls with generated messages.

use super::Target;
use super::grpc::{Client, call_headers, header, length_prefixed};
use super::protobuf::{Choices, delimited, integer};
use super::series::Series;
use super::wire::Wait;
use flate2::{Compression, write::GzEncoder};
use ringd_api::method::Method::{self, *};
use ringd_proto::ringdpb::ReplicatedChanges;
use ringd_proto::schema::{self, HasSchema, Schema};
use std::io::Write;

/// The largest message that gRPC accepts with the default `--max-request-bytes`.
const MESSAGE_BYTES_MAX: usize = 2 << 20;
const CALLS_MAX: usize = 8;

/// The calls that leave the member usable, whoever makes them. A Txn has by far the most forms.
pub const DATA_METHODS: [Method; 24] = [
    Put,
    Range,
    RangeStream,
    DeleteRange,
    Txn,
    Txn,
    Txn,
    Txn,
    Txn,
    Compact,
    Watch,
    Watch,
    LeaseGrant,
    LeaseRevoke,
    LeaseKeepAlive,
    LeaseTimeToLive,
    LeaseLeases,
    Lock,
    Unlock,
    Campaign,
    Proclaim,
    Leader,
    Observe,
    Resign,
];

pub fn run(series: &Series, choices: &mut Choices) {
    let mut client = Client::open(&series.server);
    if series.target == Target::Standby {
        replicate(series, &mut client, choices);
    }
    for _ in 0..=choices.below(CALLS_MAX) {
        if !choices.0.is_empty() {
            call(series, &mut client, choices);
        }
    }
    client.response(Wait::UntilIdle);
}

/// A bound on a message's size. Large messages are slow, so most inputs get none.
pub fn room(choices: &mut Choices) -> usize {
    // libFuzzer favours the lowest and the highest bytes.
    match choices.byte() {
        200..204 => MESSAGE_BYTES_MAX,
        140..200 => 128 << 10,
        _ => 8 << 10,
    }
}

pub fn token<'s>(series: &'s Series, choices: &mut Choices) -> &'s str {
    match choices.below(8) {
        0..4 => &series.root_token,
        4 | 5 => &series.user_token,
        6 => "",
        _ => "forged.1",
    }
}

pub fn schema_of(method: Method) -> &'static Schema {
    let (service, name) = if method == OldReflection { Reflection } else { method }.path();
    schema::call(service, name).expect("a schema for each method").0
}

pub fn message(series: &Series, choices: &mut Choices, schema: &'static Schema) -> Vec<u8> {
    // A third of the choices that make the room large.
    let is_padded = matches!(choices.0.first(), Some(180..=200));
    let room = room(choices);
    let mut message = series.generator.message(choices, schema, room);
    if is_padded {
        // The generator's sizes rarely come near a limit. Any byte below 128 is a whole key, length or number.
        let padding = (room - message.len()) * choices.below(256) / 255;
        message.extend([choices.below(128) as u8].repeat(padding));
    }
    message
}

fn call(series: &Series, client: &mut Client, choices: &mut Choices) {
    let token = token(series, choices);
    let is_restricted = series.has_auth && token != series.root_token;
    let takes_any = if series.target.is_privileged() {
        !choices.one_in(4)
    } else {
        choices.one_in(2) && is_restricted
    };
    let method = *choices.pick(if takes_any { Method::ALL } else { &DATA_METHODS });
    let may_block = method.is_endless() || matches!(method, Lock | Campaign);
    let wait = if may_block { Wait::UntilIdle } else { series.wait() };
    let is_compressed = choices.one_in(32);
    let ending = choices.below(8);
    let mut headers = call_headers(method, token);
    if is_compressed {
        headers.extend(header("grpc-encoding", b"gzip"));
    }
    client.begin(&headers);
    let count = if method.streams_requests() {
        1 + choices.below(4)
    } else {
        1
    };
    for _ in 0..count {
        let mut message = message(series, choices, schema_of(method));
        if is_compressed {
            // The limits apply to the message, however well it compresses.
            super::cost::count_traffic(message.len());
            let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
            message = encoder
                .write_all(&message)
                .and_then(|()| encoder.finish())
                .expect("memory");
        }
        client.send(
            &length_prefixed(&message, is_compressed),
            !method.streams_requests(),
            wait,
        );
    }
    match ending {
        7 => client.cancel(),
        // The next call overlaps with this one.
        6 => {}
        _ => drop(client.response(wait)),
    }
}

/// Makes the member a standby cluster and sends it batches, whose schema the request's `bytes` field hides.
fn replicate(series: &Series, client: &mut Client, choices: &mut Choices) -> Option<()> {
    let epoch = series.follow()?;
    let mut call =
        |method, fields: &[Vec<u8>]| client.call(method, &series.root_token, &fields.concat(), Wait::UntilIdle);
    let mut sequence = 1;
    for _ in 0..=choices.below(CALLS_MAX) {
        let is_partial = integer(4, choices.one_in(4).into());
        let changes = delimited(3, &message(series, choices, ReplicatedChanges::SCHEMA));
        let batch = [integer(1, epoch), integer(2, sequence), changes, is_partial];
        sequence += u64::from(call(StandbyAppend, &batch).is_some());
    }
    Some(())
}
