//! Request templates: messages that are encoded once and patched for each call.
//!
//! prost encodes each message with placeholders: keys numbered from 0, a range end, a value stamp and nine-byte
//! varints. Each call overwrites them in place.

use super::reply::ParsedResponse;
use crate::kubernetes::KubernetesVersion;
use crate::noise::SeededRng;
use prost::Message;
use ringd_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use ringd_proto::etcdserverpb::request_op::Request;
use ringd_proto::etcdserverpb::watch_request::RequestUnion;
use ringd_proto::etcdserverpb::{
    CompactionRequest, Compare, DeleteRangeRequest, LeaseGrantRequest, LeaseKeepAliveRequest, LeaseRevokeRequest,
    PutRequest, RangeRequest, RequestOp, TxnRequest, WatchCreateRequest, WatchRequest,
};

/// The prefix of every key, followed by a decimal number of `KEY_DIGITS` digits.
pub const KEY_PREFIX: &[u8] = b"/bench/key/";
pub const KEY_DIGITS: usize = 9;
/// The number of distinct keys.
pub const KEYS_MAX: u64 = 1_000_000_000;
/// The range end that covers all benchmark keys.
pub const KEYS_END: &[u8] = b"/bench/key0";
/// The key number that marks the range end in a pre-encoded request, to be overwritten for each call.
const END_MARK: u64 = KEYS_MAX - 1;
/// The maximum number of consecutive keys in one call; `NUMBERS_PER_CALL` is the maximum number of integer fields.
pub const KEYS_PER_CALL: usize = 128;
pub const NUMBERS_PER_CALL: usize = 4;
/// The placeholder for a value's first eight bytes, which each call overwrites so that successive values differ.
const STAMP: &[u8; 8] = b"\x01stamp\x02\x03";
/// Fills a template's value after `STAMP`. No protobuf field that can follow a value starts with this byte.
const PADDING: u8 = b'v';
/// A request template's first integer placeholder; others count down. Its nine-byte varint fits any 63-bit number.
const NUMBER: i64 = 0x5a5a_5a5a_5a5a_5a5a;
const NUMBER_LENGTH: usize = 9;
/// The TTL in seconds of leases that must outlast any benchmark run.
pub const LEASE_TTL: i64 = 36_000;

/// A field of a pre-encoded request that is overwritten for each call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PerCallRequestField {
    /// A key field of the request template. It is set to the call's key number plus this offset.
    Key(u64),
    End,
    /// A value of this many bytes: an 8-byte stamp that makes values differ, then random text.
    Value(usize),
    /// A placeholder for a revision or lease ID, by its index among the call's integer parameters.
    Number(usize),
}

/// The check that a response must pass, in addition to status OK.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResponseCheck {
    /// The response has at least this many bytes.
    Bytes(u32),
    /// The response is that of a Txn whose compares succeeded.
    Succeeded,
    /// The response is that of a Txn whose compares may succeed or fail. Its failure branch writes nothing.
    Decided,
    /// The response reports a lease with a positive TTL, or a created watch.
    Alive,
}

/// A pre-encoded request.
#[derive(Clone, Debug)]
pub struct RequestTemplate {
    /// The gRPC method's path.
    pub path: &'static str,
    message: Vec<u8>,
    patches: Vec<(usize, PerCallRequestField)>,
    /// Whether calls are messages on one long-lived stream, each with one response message.
    pub streaming: bool,
    pub accept: ResponseCheck,
    /// How many revisions one call of this request creates.
    pub revisions: u64,
    /// The number of keys that one call of this request changes.
    pub changes: u64,
}

/// The parameters of one gRPC call, which are patched into a request template.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Call {
    /// The index of the request template in the workload's list.
    pub template: usize,
    pub key: u64,
    /// The range end, for request templates that have one.
    pub end: u64,
    /// A revision or a lease ID, depending on the request template.
    pub number: i64,
    /// The revisions for a Txn's compares after the first.
    pub others: [i64; NUMBERS_PER_CALL - 1],
}

impl Call {
    fn number(&self, which: usize) -> i64 {
        match which {
            0 => self.number,
            other => self.others[other - 1],
        }
    }
}

impl RequestTemplate {
    fn new(path: &'static str, message: &impl Message) -> Self {
        let message = message.encode_to_vec();
        let offsets = |mark: Vec<u8>| {
            let offsets = message.windows(mark.len()).enumerate();
            offsets.filter_map(move |(offset, part)| (part == mark).then_some(offset))
        };
        let keys = offsets(KEY_PREFIX.to_vec()).filter_map(|offset| {
            let digits = offset + KEY_PREFIX.len();
            let digits_end = digits + KEY_DIGITS;
            match std::str::from_utf8(message.get(digits..digits_end)?)
                .ok()?
                .parse()
                .ok()?
            {
                END_MARK => Some((digits, PerCallRequestField::End)),
                key => Some((digits, PerCallRequestField::Key(key))),
            }
        });
        let stamps = offsets(STAMP.to_vec()).map(|offset| {
            let padding = message[offset + STAMP.len()..]
                .iter()
                .take_while(|byte| **byte == PADDING);
            (offset, PerCallRequestField::Value(STAMP.len() + padding.count()))
        });
        let numbers = (0..NUMBERS_PER_CALL).flat_map(|which| {
            offsets(number_mark(which)).map(move |offset| (offset, PerCallRequestField::Number(which)))
        });
        let patches = keys.chain(stamps).chain(numbers).collect();
        Self {
            path,
            message,
            patches,
            streaming: false,
            accept: ResponseCheck::Bytes(1),
            revisions: 0,
            changes: 0,
        }
    }

    fn writes(self) -> Self {
        self.writes_keys(1)
    }

    /// Declares that each call changes `changes` keys in one revision.
    fn writes_keys(self, changes: u64) -> Self {
        Self {
            revisions: u64::from(changes > 0),
            changes,
            ..self
        }
    }

    fn accept(self, accept: ResponseCheck) -> Self {
        Self { accept, ..self }
    }

    /// The template of a Put request; each call fills in its own key.
    pub fn put(value_bytes: usize) -> Self {
        Self::new("/etcdserverpb.KV/Put", &put(0, value_bytes, 0)).writes()
    }

    /// A request template that puts the call's key and attaches it to the lease `Call::number`.
    pub fn put_with_lease(value_bytes: usize) -> Self {
        Self::new("/etcdserverpb.KV/Put", &put(0, value_bytes, NUMBER)).writes()
    }

    /// A request template for a get of the call's key.
    pub fn get(serializable: bool, value_bytes: usize) -> Self {
        let request = RangeRequest {
            key: key_of(0).into(),
            serializable,
            ..Default::default()
        };
        Self::new("/etcdserverpb.KV/Range", &request).accept(ResponseCheck::Bytes(value_bytes as u32))
    }

    /// A count-only get of the call's key, whose response is small regardless of the value.
    pub fn count() -> Self {
        let request = RangeRequest {
            count_only: true,
            ..get(0)
        };
        Self::new("/etcdserverpb.KV/Range", &request)
    }

    /// A request template for a range from the call's key that must return at least `rows` keys.
    pub fn list(list: ListOptions, rows: u64) -> Self {
        let end = match list.has_end {
            true => key_of(END_MARK),
            false => KEYS_END.to_vec(),
        };
        let request = RangeRequest {
            key: key_of(0).into(),
            range_end: end.into(),
            revision: if list.at_revision { NUMBER } else { 0 },
            serializable: list.serializable,
            limit: list.limit as i64,
            keys_only: list.projection == ListedFields::Keys,
            count_only: list.projection == ListedFields::Count,
            ..Default::default()
        };
        let path = if list.stream {
            "/etcdserverpb.KV/RangeStream"
        } else {
            "/etcdserverpb.KV/Range"
        };
        let least = (rows * list.row_bytes).clamp(1, u64::from(u32::MAX));
        Self::new(path, &request).accept(ResponseCheck::Bytes(least as u32))
    }

    /// A template for watches with an apiserver's options; each request supplies the key range and start revision.
    /// A watch stays open once created, and its events are ignored.
    pub fn watch(kubernetes: KubernetesVersion) -> Self {
        let create = WatchCreateRequest {
            key: key_of(0).into(),
            range_end: key_of(END_MARK).into(),
            start_revision: NUMBER,
            progress_notify: true,
            prev_kv: !kubernetes.reads_from_cache(),
            ..Default::default()
        };
        let request = WatchRequest {
            request_union: Some(RequestUnion::CreateRequest(create)),
        };
        Self {
            streaming: true,
            ..Self::new("/etcdserverpb.Watch/Watch", &request).accept(ResponseCheck::Alive)
        }
    }

    /// A Txn without compares that puts `operations` consecutive keys.
    pub fn txn_put(operations: usize, value_bytes: usize) -> Self {
        let puts = (0..operations as u64).map(|at| Request::RequestPut(put(at, value_bytes, 0)));
        Self::new("/etcdserverpb.KV/Txn", &txn(vec![], puts.collect(), vec![]))
            .accept(ResponseCheck::Succeeded)
            .writes_keys(operations as u64)
    }

    /// A Txn without compares that reads the call's key, or `limit` keys starting there.
    pub fn txn_get(limit: u64) -> Self {
        let get = match limit {
            0 | 1 => get(0),
            limit => RangeRequest {
                range_end: KEYS_END.into(),
                limit: limit as i64,
                ..get(0)
            },
        };
        Self::new(
            "/etcdserverpb.KV/Txn",
            &txn(vec![], vec![Request::RequestRange(get)], vec![]),
        )
        .accept(ResponseCheck::Succeeded)
    }

    /// The commit of a software transaction, as in etcd's `concurrency.STM`: if `keys` consecutive keys still have the
    /// call's revisions, it puts the first `writes` of them; otherwise it reads them all.
    pub fn stm_commit(keys: usize, writes: usize, value_bytes: usize) -> Self {
        let compares = (0..keys).map(unchanged).collect();
        let puts = (0..writes as u64).map(|at| Request::RequestPut(put(at, value_bytes, 0)));
        let gets = (0..keys as u64).map(|at| Request::RequestRange(get(at)));
        Self::new("/etcdserverpb.KV/Txn", &txn(compares, puts.collect(), gets.collect()))
            .accept(ResponseCheck::Decided)
            .writes_keys(writes as u64)
    }

    /// A request template that compacts at the revision `Call::number`.
    pub fn compact() -> Self {
        let request = CompactionRequest {
            revision: NUMBER,
            ..Default::default()
        };
        Self::new("/etcdserverpb.KV/Compact", &request)
    }

    /// Kubernetes' write: puts the call's key if its `mod_revision` is `number` (0 if it must not exist).
    pub fn put_if_unchanged(value_bytes: usize, kubernetes: KubernetesVersion) -> Self {
        let put = Request::RequestPut(put(0, value_bytes, 0));
        let request = txn(vec![unchanged(0)], vec![put], on_conflict(kubernetes));
        Self::new("/etcdserverpb.KV/Txn", &request)
            .accept(ResponseCheck::Succeeded)
            .writes()
    }

    /// Kubernetes' consistent read: a get of the call's key or, since 1.38, only a probe of the revision.
    pub fn consistent_read(value_bytes: usize, kubernetes: KubernetesVersion) -> Self {
        if !kubernetes.reads_from_cache() {
            return Self::get(false, value_bytes);
        }
        let probe = RangeRequest {
            key: KEY_PREFIX.into(),
            limit: 1,
            ..Default::default()
        };
        Self::new("/etcdserverpb.KV/Range", &probe).accept(ResponseCheck::Bytes(1))
    }

    /// Kubernetes' delete: deletes the call's key if its `mod_revision` is `number`.
    pub fn delete_if_unchanged(kubernetes: KubernetesVersion) -> Self {
        let delete = Request::RequestDeleteRange(DeleteRangeRequest {
            key: key_of(0).into(),
            ..Default::default()
        });
        let request = txn(vec![unchanged(0)], vec![delete], on_conflict(kubernetes));
        Self::new("/etcdserverpb.KV/Txn", &request)
            .accept(ResponseCheck::Succeeded)
            .writes()
    }

    /// A request template that grants the lease `Call::number`, with a TTL in seconds.
    pub fn lease_grant(ttl_s: i64) -> Self {
        let request = LeaseGrantRequest { ttl: ttl_s, id: NUMBER };
        Self::new("/etcdserverpb.Lease/LeaseGrant", &request).accept(ResponseCheck::Alive)
    }

    /// A request template that revokes the lease `Call::number`; `keys` is whether the lease has a key attached.
    pub fn lease_revoke(keys: bool) -> Self {
        let template = Self::new("/etcdserverpb.Lease/LeaseRevoke", &LeaseRevokeRequest { id: NUMBER });
        if keys { template.writes() } else { template }
    }

    /// A request template that renews the lease `Call::number`, on a stream.
    pub fn lease_keep_alive() -> Self {
        let template = Self::new(
            "/etcdserverpb.Lease/LeaseKeepAlive",
            &LeaseKeepAliveRequest { id: NUMBER },
        );
        Self {
            streaming: true,
            ..template.accept(ResponseCheck::Alive)
        }
    }

    /// Whether a successful response means that the writes were applied.
    pub fn has_changed(&self, reply: &ParsedResponse) -> bool {
        self.accept != ResponseCheck::Decided || reply.second == 1
    }

    /// The length of the request message, in bytes.
    pub fn length(&self) -> usize {
        self.message.len()
    }

    /// Appends a call's request message. `stamp` is written into the value, so that successive values differ.
    #[inline]
    pub fn write(&self, out: &mut Vec<u8>, call: &Call, stamp: u64) {
        let start = out.len();
        out.extend_from_slice(&self.message);
        for &(offset, patch) in &self.patches {
            let part = &mut out[start + offset..];
            match patch {
                PerCallRequestField::Key(delta) => write_digits(&mut part[..KEY_DIGITS], call.key + delta),
                PerCallRequestField::End => write_digits(&mut part[..KEY_DIGITS], call.end),
                PerCallRequestField::Value(length) => {
                    part[..STAMP.len()].copy_from_slice(&stamp.to_le_bytes());
                    write_text(
                        &mut part[STAMP.len()..length],
                        SeededRng::of(&[stamp, call.key, offset as u64]),
                    );
                }
                PerCallRequestField::Number(which) => write_number(&mut part[..NUMBER_LENGTH], call.number(which)),
            }
        }
    }
}

/// The options of a list request.
#[derive(Clone, Copy, Debug, Default)]
pub struct ListOptions {
    pub serializable: bool,
    /// The maximum number of keys; 0 for no limit.
    pub limit: u64,
    /// Whether to use RangeStream.
    pub stream: bool,
    /// Whether the Range request ends at the key `Call::end` instead of covering all keys.
    pub has_end: bool,
    /// Whether the list reads at the revision `Call::number`, where 0 is the latest.
    pub at_revision: bool,
    pub projection: ListedFields,
    /// The minimum response size per key.
    pub row_bytes: u64,
}

/// The parts of each key-value pair that a list returns.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ListedFields {
    #[default]
    All,
    Keys,
    Count,
}

fn number_mark(which: usize) -> Vec<u8> {
    let mut mark = Vec::new();
    prost::encoding::encode_varint((NUMBER - which as i64) as u64, &mut mark);
    assert_eq!(mark.len(), NUMBER_LENGTH);
    mark
}

fn put(key: u64, value_bytes: usize, lease: i64) -> PutRequest {
    assert!(value_bytes >= STAMP.len(), "a value holds its stamp");
    let mut value = STAMP.to_vec();
    value.resize(value_bytes, PADDING);
    PutRequest {
        key: key_of(key).into(),
        value: value.into(),
        lease,
        ..Default::default()
    }
}

fn get(key: u64) -> RangeRequest {
    RangeRequest {
        key: key_of(key).into(),
        ..Default::default()
    }
}

/// A Txn compare of the `mod_revision` of the call's n-th key with the call's n-th integer parameter.
fn unchanged(which: usize) -> Compare {
    Compare {
        result: CompareResult::Equal as i32,
        target: CompareTarget::Mod as i32,
        key: key_of(which as u64).into(),
        target_union: Some(TargetUnion::ModRevision(NUMBER - which as i64)),
        ..Default::default()
    }
}

/// The failure branch of Kubernetes' transactions.
fn on_conflict(kubernetes: KubernetesVersion) -> Vec<Request> {
    Vec::from_iter((!kubernetes.reads_from_cache()).then(|| Request::RequestRange(get(0))))
}

fn txn(compare: Vec<Compare>, then: Vec<Request>, otherwise: Vec<Request>) -> TxnRequest {
    let operations = |requests: Vec<Request>| {
        let operations = requests.into_iter().map(|request| RequestOp { request: Some(request) });
        operations.collect()
    };
    TxnRequest {
        compare,
        success: operations(then),
        failure: operations(otherwise),
    }
}

/// The benchmark key with the index `number`.
pub fn key_of(number: u64) -> Vec<u8> {
    let mut key = KEY_PREFIX.to_vec();
    key.resize(KEY_PREFIX.len() + KEY_DIGITS, b'0');
    write_digits(&mut key[KEY_PREFIX.len()..], number);
    key
}

/// Fills `text` with random characters of six bits each. They compress 1.3 times at best, like Kubernetes' small
/// objects.
#[inline]
fn write_text(text: &mut [u8], mut noise: SeededRng) {
    noise.fill(text);
    for byte in text {
        *byte = b'0' + (*byte & 63);
    }
}

fn write_digits(digits: &mut [u8], mut number: u64) {
    for digit in digits.iter_mut().rev() {
        *digit = b'0' + (number % 10) as u8;
        number /= 10;
    }
}

/// Writes a varint padded to the length of the request template's integer placeholder (nine bytes).
fn write_number(bytes: &mut [u8], number: i64) {
    debug_assert!(number >= 0);
    let last = bytes.len() - 1;
    for (index, byte) in bytes.iter_mut().enumerate() {
        *byte = (number >> (7 * index)) as u8 & 0x7f | if index < last { 0x80 } else { 0 };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(template: &RequestTemplate, key: u64, number: i64) -> Vec<u8> {
        let mut out = Vec::new();
        let call = Call {
            key,
            number,
            end: key + 500,
            others: [1, 2, 3].map(|more| number.saturating_add(more)),
            ..Call::default()
        };
        template.write(&mut out, &call, 7);
        assert_eq!(out.len(), template.length());
        out
    }

    #[test]
    fn put_is_patched_with_key_stamp_and_lease() {
        let request = PutRequest::decode(&written(&RequestTemplate::put(256), 123_456, 0)[..]).unwrap();
        assert_eq!(request.key, "/bench/key/000123456");
        assert_eq!(
            (request.value.len(), &request.value[..8]),
            (256, &7u64.to_le_bytes()[..])
        );
        let request = PutRequest::decode(&written(&RequestTemplate::put_with_lease(8), 1, i64::MAX)[..]).unwrap();
        assert_eq!((request.value.len(), request.lease), (8, i64::MAX));
    }

    #[test]
    fn values_are_reproducible_and_barely_compress() {
        let template = RequestTemplate::txn_put(4, 1000);
        assert_eq!(written(&template, 1, 0), written(&template, 1, 0));
        let requests: Vec<u8> = (0..16).flat_map(|key| written(&template, key, 0)).collect();
        let compressed = zstd::bulk::compress(&requests, 1).unwrap();
        assert!(compressed.len() * 3 > requests.len() * 2, "{} bytes", compressed.len());
    }

    #[test]
    fn conditional_put_is_patched_in_compare_and_both_branches() {
        let request = TxnRequest::decode(
            &written(
                &RequestTemplate::put_if_unchanged(64, KubernetesVersion::V1_37),
                999_999_999,
                300,
            )[..],
        )
        .unwrap();
        let key = key_of(999_999_999);
        assert_eq!(request.compare[0].key, key);
        assert_eq!(request.compare[0].target_union, Some(TargetUnion::ModRevision(300)));
        let Some(Request::RequestPut(put)) = &request.success[0].request else {
            panic!("{request:?}");
        };
        let Some(Request::RequestRange(range)) = &request.failure[0].request else {
            panic!("{request:?}");
        };
        assert_eq!((&put.key[..], &range.key[..]), (&key[..], &key[..]));
    }

    #[test]
    fn lease_requests_are_patched_with_the_id() {
        let grant = LeaseGrantRequest::decode(&written(&RequestTemplate::lease_grant(LEASE_TTL), 0, 5)[..]).unwrap();
        assert_eq!((grant.id, grant.ttl), (5, LEASE_TTL));
        let renewal =
            LeaseKeepAliveRequest::decode(&written(&RequestTemplate::lease_keep_alive(), 0, 1 << 40)[..]).unwrap();
        assert_eq!(renewal.id, 1 << 40);
    }

    #[test]
    fn list_range_covers_the_last_key() {
        let list = ListOptions {
            serializable: true,
            limit: 500,
            ..ListOptions::default()
        };
        let request = RangeRequest::decode(&written(&RequestTemplate::list(list, 0), 0, 0)[..]).unwrap();
        assert!(request.range_end[..] > key_of(999_999_999)[..] && request.range_end.len() == KEY_PREFIX.len());
        assert_eq!((request.limit, request.serializable, request.revision), (500, true, 0));
    }

    #[test]
    fn page_and_watch_are_patched_with_range_end_and_revision() {
        let list = ListOptions {
            has_end: true,
            at_revision: true,
            projection: ListedFields::Keys,
            ..ListOptions::default()
        };
        for revision in [0, 77] {
            let request = RangeRequest::decode(&written(&RequestTemplate::list(list, 0), 20, revision)[..]).unwrap();
            assert_eq!(
                (&request.key[..], &request.range_end[..]),
                (&key_of(20)[..], &key_of(520)[..])
            );
            assert_eq!((request.revision, request.keys_only), (revision, true));
        }
        let request =
            WatchRequest::decode(&written(&RequestTemplate::watch(KubernetesVersion::V1_37), 20, 78)[..]).unwrap();
        let Some(RequestUnion::CreateRequest(create)) = request.request_union else {
            panic!("{request:?}");
        };
        assert_eq!(
            (&create.key[..], &create.range_end[..]),
            (&key_of(20)[..], &key_of(520)[..])
        );
        assert_eq!((create.start_revision, create.prev_kv), (78, true));
    }

    #[test]
    fn multi_key_transactions_use_consecutive_keys() {
        let template = RequestTemplate::txn_put(128, 8);
        let request = TxnRequest::decode(&written(&template, 1000, 0)[..]).unwrap();
        for (at, operation) in request.success.iter().enumerate() {
            let Some(Request::RequestPut(put)) = &operation.request else {
                panic!("{operation:?}");
            };
            assert_eq!(put.key, key_of(1000 + at as u64));
        }
        assert_eq!(
            (request.success.len(), template.revisions, template.changes),
            (128, 1, 128)
        );
        let request = TxnRequest::decode(&written(&RequestTemplate::stm_commit(4, 2, 8), 7, 300)[..]).unwrap();
        for (at, compare) in request.compare.iter().enumerate() {
            assert_eq!(compare.key, key_of(7 + at as u64));
            assert_eq!(compare.target_union, Some(TargetUnion::ModRevision(300 + at as i64)));
        }
        assert_eq!(
            (request.compare.len(), request.success.len(), request.failure.len()),
            (4, 2, 4)
        );
    }
}
