//! Request templates: how the request of a call is encoded, and what its response must show.

use crate::client::encode::ProtobufEncode;
use crate::client::{RpcMethod, ScannedResponse, requests};
use crate::noise::SeededRng;
use std::sync::Arc;

/// The prefix of every key, followed by a decimal number of `KEY_DIGITS` digits.
const KEY_PREFIX: &[u8] = b"/bench/key/";
const KEY_DIGITS: usize = 9;
/// The number of distinct keys.
pub const KEYS_MAX: u64 = 1_000_000_000;
/// The range end that covers all benchmark keys.
pub const KEYS_END: &[u8] = b"/bench/key0";

/// The check that a response must pass, in addition to status OK.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ResponseCheck {
    /// The response has at least this many bytes.
    Bytes(u64),
    /// The response is that of a Txn whose compares succeeded.
    Succeeded,
}

type EncodeRequest = dyn Fn(&mut Vec<u8>, &Call, &mut Values) + Send + Sync;

#[derive(Clone)]
pub struct RequestTemplate {
    pub method: RpcMethod,
    encode: Arc<EncodeRequest>,
    check: ResponseCheck,
    /// The number of keys that one call changes, in one revision.
    changes: u64,
}

/// The parameters of one gRPC call.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Call {
    /// The index of the request template in the workload's list.
    pub template: usize,
    pub key: u64,
    /// The range end, for request templates that have one.
    pub end: u64,
    /// A revision, for request templates that have one.
    pub number: i64,
}

/// Makes the values of puts.
#[derive(Default)]
pub struct Values {
    /// A value's first eight bytes. Callers change it, so that successive values differ.
    pub stamp: u64,
    buffer: Vec<u8>,
}

impl Values {
    /// The stamp, then random characters of six bits each. They compress 1.3 times at best, like Kubernetes' small
    /// objects.
    #[inline]
    fn of(&mut self, call: &Call, length: usize) -> &[u8] {
        self.buffer.resize(length, 0);
        let (stamp, text) = self.buffer.split_at_mut(size_of::<u64>());
        stamp.copy_from_slice(&self.stamp.to_le_bytes());
        SeededRng::of(&[self.stamp, call.key]).fill(text);
        for byte in text {
            *byte = b'0' + (*byte & 63);
        }
        &self.buffer
    }
}

impl RequestTemplate {
    fn new(method: RpcMethod, encode: impl Fn(&mut Vec<u8>, &Call, &mut Values) + Send + Sync + 'static) -> Self {
        let check = match method {
            RpcMethod::Txn => ResponseCheck::Succeeded,
            _ => ResponseCheck::Bytes(1),
        };
        Self {
            method,
            encode: Arc::new(encode),
            check,
            changes: 0,
        }
    }

    fn writes(self, changes: u64) -> Self {
        Self { changes, ..self }
    }

    fn check(self, check: ResponseCheck) -> Self {
        Self { check, ..self }
    }

    /// Puts the call's key.
    pub fn put(value_bytes: usize) -> Self {
        Self::new(RpcMethod::Put, move |out, call, values| {
            requests::put(out, &key_of(call.key), values.of(call, value_bytes), 0);
        })
        .writes(1)
    }

    /// Gets the call's key.
    pub fn get(value_bytes: usize) -> Self {
        Self::new(RpcMethod::Range, move |out, call, _| {
            out.bytes(1, key_of(call.key));
        })
        .check(ResponseCheck::Bytes(value_bytes as u64))
    }

    /// A count-only get of the call's key, whose response is small regardless of the value.
    pub fn count() -> Self {
        Self::new(RpcMethod::Range, |out, call, _| {
            out.bytes(1, key_of(call.key));
            out.number(9, 1);
        })
    }

    /// A range from the call's key at the revision `Call::number` (0 is the latest), with at least `rows` keys.
    pub fn list(list: ListOptions, rows: u64) -> Self {
        let method = if list.stream {
            RpcMethod::RangeStream
        } else {
            RpcMethod::Range
        };
        Self::new(method, move |out, call, _| {
            let end = key_of(call.end);
            out.bytes(1, key_of(call.key));
            out.bytes(2, if list.has_end { &end } else { KEYS_END });
            out.nonzero(3, list.limit);
            out.nonzero(4, call.number as u64);
        })
        .check(ResponseCheck::Bytes((rows * list.row_bytes).max(1)))
    }

    /// Kubernetes' write: puts the call's key if its `mod_revision` is `number` (0 if it must not exist).
    pub fn put_if_unchanged(value_bytes: usize) -> Self {
        Self::new(RpcMethod::Txn, move |out, call, values| {
            let value = values.of(call, value_bytes);
            requests::update(out, &key_of(call.key), call.number, value);
        })
        .writes(1)
    }

    /// Kubernetes' consistent read, which only probes the revision.
    pub fn probe() -> Self {
        Self::new(RpcMethod::Range, |out, _, _| requests::get(out, KEY_PREFIX))
    }

    /// Kubernetes' delete: deletes the call's key if its `mod_revision` is `number`.
    pub fn delete_if_unchanged() -> Self {
        Self::new(RpcMethod::Txn, move |out, call, _| {
            requests::delete(out, &key_of(call.key), call.number);
        })
        .writes(1)
    }

    /// The number of keys that a call has changed; `None` if it failed or its response is not as expected.
    #[inline]
    pub fn changes(&self, response: &ScannedResponse) -> Option<u64> {
        let is_expected = match self.check {
            _ if response.refused || response.error.is_some() => false,
            ResponseCheck::Bytes(least) => response.bytes >= least,
            ResponseCheck::Succeeded => response.succeeded,
        };
        is_expected.then_some(self.changes)
    }

    /// The length of a request, apart from the digits of its numbers.
    pub fn length(&self) -> usize {
        let mut request = Vec::new();
        self.write(&mut request, &Call::default(), &mut Values::default());
        request.len()
    }

    /// Appends a call's request message.
    #[inline]
    pub fn write(&self, out: &mut Vec<u8>, call: &Call, values: &mut Values) {
        (self.encode)(out, call, values);
    }
}

/// The options of a list request.
#[derive(Clone, Copy, Debug, Default)]
pub struct ListOptions {
    /// The maximum number of keys; 0 for no limit.
    pub limit: u64,
    /// Whether to use RangeStream.
    pub stream: bool,
    /// Whether the Range request ends at the key `Call::end` instead of covering all keys.
    pub has_end: bool,
    /// The minimum response size per key.
    pub row_bytes: u64,
}

/// The benchmark key with the index `number`.
#[inline]
pub fn key_of(mut number: u64) -> [u8; KEY_PREFIX.len() + KEY_DIGITS] {
    let mut key = [0; KEY_PREFIX.len() + KEY_DIGITS];
    let (prefix, digits) = key.split_at_mut(KEY_PREFIX.len());
    prefix.copy_from_slice(KEY_PREFIX);
    for digit in digits.iter_mut().rev() {
        *digit = b'0' + (number % 10) as u8;
        number /= 10;
    }
    key
}

#[cfg(test)]
mod tests {
    use super::*;
    use prost::Message;
    use ringd_proto::etcdserverpb::{compare::TargetUnion, request_op::Request, *};

    /// A call's request, whose encoding must be prost's.
    fn written<M: Message + Default>(template: &RequestTemplate, key: u64, number: i64) -> M {
        let mut out = Vec::new();
        let call = Call {
            key,
            number,
            end: key + 500,
            template: 0,
        };
        let buffer = Vec::new();
        template.write(&mut out, &call, &mut Values { stamp: 7, buffer });
        let request = M::decode(&out[..]).unwrap();
        assert_eq!(request.encode_to_vec(), out);
        request
    }

    #[test]
    fn put_has_key_and_stamp() {
        let request: PutRequest = written(&RequestTemplate::put(256), 123_456, 0);
        assert_eq!(request.key, "/bench/key/000123456");
        assert_eq!(
            (request.value.len(), &request.value[..8]),
            (256, &7u64.to_le_bytes()[..])
        );
    }

    #[test]
    fn values_are_reproducible_and_barely_compress() {
        let template = RequestTemplate::put(4000);
        let request = |key| written::<PutRequest>(&template, key, 0).encode_to_vec();
        assert_eq!(request(1), request(1));
        let requests: Vec<u8> = (0..16).flat_map(request).collect();
        let compressed = zstd::bulk::compress(&requests, 1).unwrap();
        assert!(compressed.len() * 3 > requests.len() * 2, "{} bytes", compressed.len());
    }

    #[test]
    fn conditional_put_has_its_key_in_compare_and_put() {
        let request: TxnRequest = written(&RequestTemplate::put_if_unchanged(64), 999_999_999, 300);
        let key = key_of(999_999_999);
        assert_eq!(request.compare[0].key[..], key);
        assert_eq!(request.compare[0].target_union, Some(TargetUnion::ModRevision(300)));
        let Some(Request::RequestPut(put)) = &request.success[0].request else {
            panic!("{request:?}");
        };
        assert_eq!(put.key[..], key);
    }

    #[test]
    fn list_range_covers_the_last_key() {
        let list = ListOptions {
            limit: 500,
            ..ListOptions::default()
        };
        let request: RangeRequest = written(&RequestTemplate::list(list, 0), 0, 0);
        assert!(request.range_end[..] > key_of(999_999_999)[..] && request.range_end.len() == KEY_PREFIX.len());
        assert_eq!((request.limit, request.revision), (500, 0));
    }

    #[test]
    fn page_has_range_end_and_revision() {
        let list = ListOptions {
            has_end: true,
            ..ListOptions::default()
        };
        for revision in [0, 77] {
            let request: RangeRequest = written(&RequestTemplate::list(list, 0), 20, revision);
            assert_eq!(
                (&request.key[..], &request.range_end[..]),
                (&key_of(20)[..], &key_of(520)[..])
            );
            assert_eq!(request.revision, revision);
        }
    }
}
