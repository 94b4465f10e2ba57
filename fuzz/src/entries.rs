//! The fuzz targets, by name. Shared by the fuzzers and by the test that replays the corpus (`tests/fuzz_corpus.rs`).
//!
//! Every target accepts arbitrary bytes. It must not panic, nor use memory out of proportion to the input and the
//! limits.

#[path = "member/mod.rs"]
mod member;
#[path = "protobuf.rs"]
mod protobuf;

use bytes::Bytes;
use member::Target;
use prost::Message;
use ringd_log_core::peer_protocol;
use ringd_peers::snapshots::native;
use ringd_proto::depth;
use ringd_proto::json;
use ringd_proto::plain::{self, FastDecodableMessage};
use ringd_proto::schema::HasSchema;
use ringd_proto::{etcdserverpb as pb, health};
use ringd_rpc::{grpc, http};
use ringd_state_machine::state::backend;
use ringd_state_machine::state::entry::decode_entry;
use ringd_state_machine::state::{StateError, validate};
use ringd_storage::{bbolt, pages, wal};
use std::fmt::Debug;

/// The maximum number of compares and operations in a transaction: etcd's default.
const MAX_TXN_OPS: usize = 128;

/// A fuzz target.
pub struct Entry {
    /// Names its corpus, `fuzz/corpus/<name>`.
    pub name: &'static str,
    /// Runs the target on one input.
    pub run: fn(&[u8]),
    /// The largest input tried, in bytes.
    pub length_max: usize,
}

const fn entry(name: &'static str, length_max: usize, run: fn(&[u8])) -> Entry {
    Entry { name, run, length_max }
}

/// All fuzz targets.
pub const ENTRIES: &[Entry] = &[
    entry("http2", 8_192, http::fuzz::connection),
    entry("http1", 4_096, http::fuzz::http1),
    entry("http1_client", 4_096, http::fuzz::responses),
    entry("hpack", 4_096, |input| {
        http::fuzz::hpack(input);
        http::fuzz::huffman_string(input);
    }),
    entry("grpc", 4_096, grpc::fuzz::connection),
    entry("grpc_values", 1_024, |input| {
        grpc::fuzz::values(input);
        grpc::fuzz::messages(input);
    }),
    entry("requests", 4_096, requests),
    entry("delta_entry", 8_192, ringd_state_machine::state::delta::fuzz),
    entry("json", 4_096, requests_in_json),
    entry("settings", 1_024, settings),
    entry("wal", 16_384, wal::fuzz),
    entry("page_file", 80_000, page_file),
    entry("page_node", 8_192, pages::fuzz::node),
    entry("page_meta", 8_192, pages::fuzz::meta_page),
    entry("page_stream", 32_768, |input| {
        pages::fuzz::stream(input);
    }),
    entry("native_messages", 1_024, native::messages::fuzz),
    entry("peer_streams", 4_096, peer_protocol::fuzz::streams),
    entry("bbolt_file", 65_536, |input| {
        bbolt::fuzz::file(input);
        bbolt::fuzz::sealed_file(input);
    }),
    entry("backend_row", 1_024, backend::fuzz::row),
    entry("backend_import", 65_536, |input| {
        backend::fuzz::import(input);
    }),
    entry("peer_gate", 4_096, peer_protocol::fuzz::validation),
    entry("member_data", 512, |input| member::run(Target::Data, input)),
    entry("member_admin", 512, |input| member::run(Target::Admin, input)),
    entry("member_standby", 512, |input| member::run(Target::Standby, input)),
    entry("member_connections", 512, |input| {
        member::run(Target::Connections, input)
    }),
    entry("member_peers", 512, |input| member::run(Target::Peers, input)),
];

/// Treats the input as the beginning of a page file, padded with zeros to cover the first 2 MiB.
fn page_file(input: &[u8]) {
    let mut file = input.to_vec();
    file.resize(file.len().next_multiple_of(8_192).max(2_129_920), 0);
    pages::fuzz::file(&file);
}

/// Treats the input as a JSON request. A request that parses must survive a round trip through JSON.
fn requests_in_json(input: &[u8]) {
    for schema in [
        pb::TxnRequest::SCHEMA,
        pb::WatchRequest::SCHEMA,
        pb::AuthUserAddRequest::SCHEMA,
    ] {
        let Ok(message) = json::to_protobuf(schema, input) else {
            continue;
        };
        let mut text = String::new();
        let mut writer = json::ProtoToJsonWriter::new(schema, &mut text);
        writer.feed(&message, &mut text);
        assert!(writer.end(&mut text));
        assert_eq!(json::to_protobuf(schema, text.as_bytes()), Ok(message));
    }
}

/// A client's request: the first byte chooses the type, the rest is the message.
fn requests(input: &[u8]) {
    let Some((&kind, message)) = input.split_first() else {
        return;
    };
    let bytes = Bytes::copy_from_slice(message);
    let flat = [
        again::<pb::DeleteRangeRequest>,
        again::<pb::CompactionRequest>,
        again::<pb::LeaseGrantRequest>,
        again::<pb::LeaseRevokeRequest>,
        again::<pb::LeaseKeepAliveRequest>,
        again::<pb::LeaseTimeToLiveRequest>,
        again::<pb::LeaseLeasesRequest>,
        again::<pb::MemberAddRequest>,
        again::<pb::MemberRemoveRequest>,
        again::<pb::MemberUpdateRequest>,
        again::<pb::MemberListRequest>,
        again::<pb::MemberPromoteRequest>,
        again::<pb::AlarmRequest>,
        again::<pb::StatusRequest>,
        again::<pb::DefragmentRequest>,
        again::<pb::HashRequest>,
        again::<pb::HashKvRequest>,
        again::<pb::SnapshotRequest>,
        again::<pb::MoveLeaderRequest>,
        again::<pb::DowngradeRequest>,
        again::<health::HealthCheckRequest>,
    ];
    match kind {
        0 => checked::<pb::RangeRequest>(bytes, validate::check_range),
        1 => checked::<pb::RangeRequest>(bytes, validate::check_range_stream),
        2 => checked::<pb::PutRequest>(bytes, validate::check_put),
        3 => checked::<pb::DeleteRangeRequest>(bytes, validate::check_delete),
        4 => transaction(bytes),
        5 => again::<pb::WatchRequest>(bytes),
        6 => {
            plain_is_prosts::<pb::InternalRaftRequest>(&bytes);
            let (mut request, mut again) = Default::default();
            if decode_entry(&bytes, &mut request).is_ok() {
                assert_eq!(decode_entry(&request.encode_to_vec().into(), &mut again), Ok(()));
                assert_eq!(again, request);
            }
        }
        _ => flat[usize::from(kind) % flat.len()](bytes),
    }
}

/// A message that decodes must survive a round trip through its encoding.
fn again<M: HasSchema + Message + Default + PartialEq + Debug>(bytes: Bytes) {
    if let Ok(request) = depth::decode::<M>(bytes) {
        assert_eq!(depth::decode(request.encode_to_vec().into()), Ok(request));
    }
}

fn checked<M: HasSchema + Message + FastDecodableMessage + PartialEq + Debug>(
    bytes: Bytes,
    check: fn(&M) -> Result<(), StateError>,
) {
    plain_is_prosts::<M>(&bytes);
    if let Ok(request) = depth::decode::<M>(bytes) {
        let _ = check(&request);
        assert_eq!(depth::decode(request.encode_to_vec().into()), Ok(request));
    }
}

/// If the single-pass decoder accepts the input, it must agree with prost's decoder.
fn plain_is_prosts<M: HasSchema + Message + FastDecodableMessage + PartialEq + Debug>(bytes: &Bytes) {
    if let Some(request) = plain::decode::<M>(bytes) {
        assert_eq!(depth::decode(bytes.clone()), Ok(request));
    }
}

fn transaction(bytes: Bytes) {
    plain_is_prosts::<pb::TxnRequest>(&bytes);
    let Ok(request) = depth::decode_txn(bytes, MAX_TXN_OPS) else {
        return;
    };
    if validate::check_txn(&request, MAX_TXN_OPS).is_ok() {
        assert!(validate::is_read_only(&request) || !validate::is_serializable(&request));
        let encoded = Bytes::from(request.encode_to_vec());
        assert_eq!(depth::decode_txn(encoded, MAX_TXN_OPS), Ok(request));
    }
}

/// Panics on an input that only coverage guidance finds quickly. A fuzzer that misses it is misconfigured.
pub const CANARY: Entry = entry("canary", 64, |input| {
    let wanted = b"canary";
    let right = wanted.iter().zip(input).take_while(|(wanted, byte)| wanted == byte);
    assert!(right.count() < wanted.len(), "the canary is found");
});

/// The parsers of settings and key files.
fn settings(bytes: &[u8]) {
    use ringd_config::input;
    let text = &*String::from_utf8_lossy(bytes);
    let _ = (input::size(text), input::byte_flag(text), input::count(text));
    let _ = (input::secret(bytes), input::time(text, 0, |_| None));
    let (strict, lenient) = (input::go_duration(text), input::duration(text));
    assert!(strict.is_err() || strict == lenient);
    // A list loses nothing but separators.
    let content = |text: &str| text.replace(|c| input::is_weak_separator(c) || c == ',' || c == '\u{feff}', "");
    let pairs = input::pair_list(text, |value| input::size(value).is_ok());
    for items in [input::list(text), input::prefix_list(text), pairs] {
        assert_eq!(content(&items.concat()), content(text));
    }
    let (pattern, key) = bytes.split_at(bytes.len() / 2);
    let pattern = input::PrefixPattern::new(pattern);
    assert!(!pattern.matches(key) || key.starts_with(pattern.head()));
    let _ = input::Pem::parse(bytes).into_text();
}
