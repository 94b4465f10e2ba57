//! Requests to every route of the peer port, most often with the headers of a learner that the member knows.

use super::connections::{close, disturb, open};
use super::http::{self, Headers, damage};
use super::protobuf::{Choices, delimited, integer, varint};
use super::requests::{message, token};
use super::series::Series;
use super::server::{Port, URLS};
use ringd_api::method::Method;
use ringd_peers::repair::key_versions;
use ringd_peers::snapshots::native::messages::{OFFER_PATH, PAGES_PATH, PROBE_PATH, SNAPSHOT_FIELD};
use ringd_peers::transport::identity::{DELTAS_PIPELINE_PATH, field};
use ringd_proto::etcdserverpb::{InternalRaftRequest, LeaseKeepAliveRequest, StatusResponse};
use ringd_proto::leasepb::LeaseInternalRequest;
use ringd_proto::schema::HasSchema;
use ringd_state_machine::state::entry::decode_entry;

const STEPS_MAX: usize = 4;
const MSG_PROP: u64 = 2;
const MSG_APP: u64 = 3;
const MSG_SNAP: u64 = 7;
const MSG_READ_INDEX: u64 = 15;
const MSG_READ_INDEX_RESP: u64 = 16;
/// etcd's type of proposal, and ringd's bound and conditional ones.
const PROPOSALS: [u64; 3] = [MSG_PROP, 1002, 1003];

type Body = fn(&Series, &mut Choices) -> Vec<u8>;

const EMPTY: Body = |_, _| Vec::new();
/// The verb, path and body of each route. A path that ends with a slash takes a member's ID.
const ROUTES: &[(&str, &str, Body)] = &[
    ("GET", "/version", EMPTY),
    ("GET", "/version?ringd=profile", EMPTY),
    ("GET", "/version?ringd=announce", EMPTY),
    ("GET", "/members", EMPTY),
    ("GET", "/downgrade/enabled", EMPTY),
    ("GET", "/members/hashkv", |series, choices| {
        fill(series, choices, r#"{"revision":#}"#)
    }),
    ("POST", "/members/promote/", EMPTY),
    ("POST", key_versions::PATH, version_query),
    ("POST", "/leases", renewal),
    ("POST", "/leases?auth-revision=1", renewal),
    ("POST", "/leases/internal", |series, choices| {
        message(series, choices, LeaseInternalRequest::SCHEMA)
    }),
    ("POST", "/ringd/leases", lease_batch),
    ("GET", ringd_api::assembly::PATH, EMPTY),
    ("POST", ringd_api::assembly::PATH, join_request),
    ("POST", "/raft", |series, choices| {
        raft_message(series, choices, MSG_PROP)
    }),
    ("POST", "/raft", any_raft_message),
    ("POST", DELTAS_PIPELINE_PATH, any_raft_message),
    ("GET", "/raft/probing", EMPTY),
    ("GET", "/raft/stream/message/", EMPTY),
    ("GET", "/raft/stream/msgapp/", EMPTY),
    ("POST", "/raft/snapshot", snapshot),
    ("GET", PROBE_PATH, EMPTY),
    ("POST", OFFER_PATH, snapshot),
    ("GET", PAGES_PATH, EMPTY),
];

pub fn run(series: &Series, choices: &mut Choices) {
    let port = if choices.one_in(8) { Port::PeerTls } else { Port::Peer };
    let mut wire = open(series, choices, port, "http/1.1");
    for _ in 0..=choices.below(STEPS_MAX) {
        let (verb, path, body) = *choices.pick(ROUTES);
        let body = body(series, choices);
        let body = damage(choices, body);
        if may_corrupt_log(&body) {
            continue;
        }
        let path = match path {
            "/members/promote/" => format!("{path}{}", near(series, choices, series.learner)),
            _ if path.ends_with('/') => format!("{path}{:x}", near(series, choices, series.learner)),
            _ => path.to_string(),
        };
        let headers = headers(series, choices);
        wire.queue(&http::request(choices, verb, &path, headers, &body));
        while choices.one_in(8) {
            // Damage to a queued request would bypass the check of its entries.
            wire.settle();
            disturb(&mut wire, choices);
        }
    }
    close(wire, choices);
}

/// Whether this appends entries that may not decode. The leader's log is then corrupt, so a follower stops, as in etcd.
/// Proposals get no such exception.
fn may_corrupt_log(body: &[u8]) -> bool {
    let Ok(message) = ringd_log_core::peer_protocol::wire::decode(body.to_vec().into()) else {
        return false;
    };
    let is_request = |data| decode_entry(data, &mut InternalRaftRequest::default()).is_ok();
    let mut entries = message.entries.iter();
    message.msg_type as u64 == MSG_APP && !entries.all(|entry| entry.entry_type == 0 && is_request(&entry.data))
}

/// Most often `usual`.
fn near(series: &Series, choices: &mut Choices, usual: u64) -> u64 {
    match choices.below(32) {
        29 => usual.wrapping_sub(1),
        30 => usual.wrapping_add(1),
        31 => series.generator.number(choices),
        _ => usual,
    }
}

/// Replaces each `#` with a number, each `$` with a string and each `@` with a URL.
fn fill(series: &Series, choices: &mut Choices, template: &str) -> Vec<u8> {
    let parts = template.bytes().map(|byte| match byte {
        b'#' => series.generator.number(choices).to_string().into(),
        b'$' => series.generator.text(choices, 8 << 10),
        b'@' => choices.pick(&URLS).as_bytes().into(),
        _ => vec![byte],
    });
    Vec::from_iter(parts).concat()
}

fn headers(series: &Series, choices: &mut Choices) -> Headers {
    let id = |id: u64| format!("{id:x}").into_bytes();
    let accepts = [
        "progress-hints, failover, quotas, deltas, standby-cluster, conditions",
        "",
    ];
    vec![
        (field::CLUSTER_ID, id(series.header.cluster_id)),
        (field::FROM, id(near(series, choices, series.learner))),
        (field::RAFT_TO, id(series.header.member_id)),
        (field::VERSION, "3.7.5".into()),
        (field::MIN_CLUSTER_VERSION, "3.0.0".into()),
        (field::PEER_URLS, URLS[1].into()),
        (field::ACCEPTS, choices.pick(&accepts).as_bytes().into()),
        (
            SNAPSHOT_FIELD,
            fill(series, choices, r#"{"index_min":#,"from":{"pages":#,"digest":0}}"#),
        ),
        ("authorization", token(series, choices).into()),
    ]
}

fn version_query(series: &Series, choices: &mut Choices) -> Vec<u8> {
    let numbers = [(); 3].map(|()| varint(series.generator.number(choices)));
    [numbers.concat(), series.generator.text(choices, 8 << 10)].concat()
}

fn renewal(series: &Series, choices: &mut Choices) -> Vec<u8> {
    message(series, choices, LeaseKeepAliveRequest::SCHEMA)
}

/// A batch has no schema, but its first field is a number, like a renewal's.
fn lease_batch(series: &Series, choices: &mut Choices) -> Vec<u8> {
    let ids = series
        .generator
        .number(choices)
        .to_le_bytes()
        .repeat(choices.size(10_000));
    [renewal(series, choices), delimited(2, &ids)].concat()
}

fn join_request(series: &Series, choices: &mut Choices) -> Vec<u8> {
    let template = r#"{"applicant":{"clusterId":#,"id":#,"seat":{"name":"$","peerUrls":["@"]}},"rootPassword":"$"}"#;
    fill(series, choices, template)
}

fn snapshot(series: &Series, choices: &mut Choices) -> Vec<u8> {
    let message = raft_message(series, choices, MSG_SNAP);
    [
        (message.len() as u64).to_be_bytes().into(),
        message,
        choices.run(16 << 10),
    ]
    .concat()
}

fn any_raft_message(series: &Series, choices: &mut Choices) -> Vec<u8> {
    let kind = if choices.one_in(2) {
        *choices.pick(&PROPOSALS)
    } else {
        choices.below(20) as u64
    };
    raft_message(series, choices, kind)
}

/// A `raftpb.Message` whose terms and indexes are near the member's.
fn raft_message(series: &Series, choices: &mut Choices, kind: u64) -> Vec<u8> {
    let status = series.try_call(Method::Status, &[]).unwrap_or_default();
    let status: StatusResponse = ringd_proto::depth::decode(status.into()).expect("a response");
    let is_forwarded = PROPOSALS.contains(&kind) || kind == MSG_READ_INDEX;
    let term = near(series, choices, status.raft_term);
    let index = near(series, choices, status.raft_index);
    let mut fields = vec![
        integer(1, kind),
        integer(2, series.header.member_id),
        integer(3, near(series, choices, series.learner)),
        integer(if is_forwarded { 15 } else { 4 }, term),
        integer(5, near(series, choices, status.raft_term)),
        integer(6, index),
        integer(8, near(series, choices, index)),
        integer(10, choices.one_in(4).into()),
        integer(11, near(series, choices, index)),
    ];
    if is_forwarded || matches!(kind, MSG_APP | MSG_READ_INDEX_RESP) {
        for offset in 1..=*choices.pick(&[1, 1, 2, 3]) {
            let entry = [
                integer(2, term),
                integer(3, index.wrapping_add(offset)),
                entry(series, choices),
            ];
            fields.push(delimited(7, &entry.concat()));
        }
    }
    if kind == MSG_SNAP {
        let voters = [series.header.member_id, series.learner].map(|id| integer(1, near(series, choices, id)));
        let metadata = [
            delimited(1, &voters.concat()),
            integer(2, index.wrapping_add(9)),
            integer(3, term),
        ];
        let offer = fill(series, choices, r#"{"sources":[{"id":#,"urls":["@"]}]}"#);
        fields.push(delimited(
            9,
            &[delimited(1, &offer), delimited(2, &metadata.concat())].concat(),
        ));
    }
    if choices.one_in(4) {
        fields.push(delimited(12, choices.literal()));
    }
    fields.concat()
}

/// The type and data of an entry: a membership change, or a request that no serve core has validated.
fn entry(series: &Series, choices: &mut Choices) -> Vec<u8> {
    if choices.one_in(32) {
        let id = series.generator.number(choices);
        let member = format!(
            r#"{{"id":{id},"peerURLs":["@"],"name":"$","isLearner":{}}}"#,
            choices.one_in(2)
        );
        let change = [
            integer(2, choices.below(4) as u64),
            integer(3, id),
            delimited(4, &fill(series, choices, &member)),
        ];
        return [integer(1, 1), delimited(4, &change.concat())].concat();
    }
    let fields = InternalRaftRequest::SCHEMA.fields();
    let requests = Vec::from_iter(fields.filter_map(|(field, _)| Some((field.number(), field.child()?))));
    let (number, schema) = *choices.pick(&requests);
    let header = [
        integer(1, 1),
        delimited(2, b"root"),
        integer(3, near(series, choices, u64::MAX)),
    ];
    let request = [
        delimited(number, &message(series, choices, schema)),
        delimited(100, &header.concat()),
    ];
    delimited(4, &request.concat())
}
