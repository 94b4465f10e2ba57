//! Requests in the shapes that kube-apiserver 1.38 sends.

use super::encode::ProtobufEncode;

const COMPARE_TARGET_VERSION: u64 = 0;
const COMPARE_TARGET_MOD: u64 = 2;

fn compare_mod_revision(out: &mut Vec<u8>, key: &[u8], mod_revision: i64) {
    out.message(1, |out| {
        out.number(2, COMPARE_TARGET_MOD);
        out.bytes(3, key);
        out.number(6, mod_revision as u64);
    });
}

/// A Put. Lease 0 is none.
#[inline]
pub fn put(out: &mut Vec<u8>, key: &[u8], value: &[u8], lease: i64) {
    out.bytes(1, key);
    out.bytes(2, value);
    out.nonzero(3, lease as u64);
}

/// A put in a Txn's success branch; by itself, a Txn without a compare.
pub fn then_put(out: &mut Vec<u8>, key: &[u8], value: &[u8], lease: i64) {
    let size = key.len() + value.len();
    out.large(2, size, |out| out.large(2, size, |out| put(out, key, value, lease)));
}

/// A get in a Txn's failure branch.
pub fn else_get(out: &mut Vec<u8>, key: &[u8]) {
    out.message(3, |out| out.message(1, |out| out.bytes(1, key)));
}

/// The `range_end` that selects all keys with `prefix`, whose last byte must not be 0xff.
fn prefix_end(prefix: &[u8]) -> Vec<u8> {
    let mut end = prefix.to_vec();
    if let Some(last) = end.last_mut() {
        *last += 1;
    }
    end
}

/// A Txn that puts the value if the key's `mod_revision` is as expected.
pub fn update(out: &mut Vec<u8>, key: &[u8], mod_revision: i64, value: &[u8]) {
    compare_mod_revision(out, key, mod_revision);
    then_put(out, key, value, 0);
}

/// A Txn that puts the value if the key does not exist. Lease 0 is none.
pub fn create(out: &mut Vec<u8>, key: &[u8], value: &[u8], lease: i64) {
    compare_mod_revision(out, key, 0);
    then_put(out, key, value, lease);
}

/// A Txn that deletes the key if its `mod_revision` is as expected.
pub fn delete(out: &mut Vec<u8>, key: &[u8], mod_revision: i64) {
    compare_mod_revision(out, key, mod_revision);
    out.message(2, |out| out.message(3, |out| out.bytes(1, key)));
}

/// A Txn that puts the value if the key's `version` is as expected, and else gets the key.
pub fn update_version(out: &mut Vec<u8>, key: &[u8], version: u64, value: &[u8]) {
    out.message(1, |out| {
        out.number(2, COMPARE_TARGET_VERSION);
        out.bytes(3, key);
        out.number(4, version);
    });
    then_put(out, key, value, 0);
    else_get(out, key);
}

pub fn grant(out: &mut Vec<u8>, ttl_seconds: u64) {
    out.number(1, ttl_seconds);
}

pub fn get(out: &mut Vec<u8>, key: &[u8]) {
    out.bytes(1, key);
    out.number(3, 1);
}

/// A get that only reads the store's revision, before a read from the watch cache of `prefix`.
pub fn probe(out: &mut Vec<u8>, prefix: &[u8]) {
    get(out, prefix.strip_suffix(b"/").unwrap_or(prefix));
}

/// A page of the keys with `prefix`, from `key` on. Limit 0 is none, and revision 0 is the newest.
pub fn page(out: &mut Vec<u8>, prefix: &[u8], key: &[u8], limit: u64, revision: i64) {
    out.bytes(1, key);
    out.bytes(2, prefix_end(prefix));
    out.number(3, limit);
    out.number(4, revision as u64);
}

/// A page without values, at the newest revision.
pub fn key_page(out: &mut Vec<u8>, prefix: &[u8], key: &[u8], limit: u64) {
    page(out, prefix, key, limit, 0);
    out.number(8, 1);
}

/// A watch of all keys with `prefix`, with `progress_notify`.
pub fn watch(out: &mut Vec<u8>, prefix: &[u8], start_revision: i64, prev_kv: bool) {
    watch_range(out, prefix, &prefix_end(prefix), start_revision, true, prev_kv);
}

/// A watch of a key, or of a range if `end` is not empty. Revision 0 is the next.
pub fn watch_range(out: &mut Vec<u8>, key: &[u8], end: &[u8], start_revision: i64, progress: bool, prev_kv: bool) {
    out.message(1, |out| {
        out.bytes(1, key);
        if !end.is_empty() {
            out.bytes(2, end);
        }
        out.nonzero(3, start_revision as u64);
        out.nonzero(4, progress);
        out.nonzero(6, prev_kv);
    });
}

pub fn progress(out: &mut Vec<u8>) {
    out.bytes(3, []);
}

pub fn compact(out: &mut Vec<u8>, revision: i64) {
    out.number(1, revision as u64);
}

#[cfg(test)]
mod tests {
    use super::*;
    use prost::Message;
    use ringd_proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
    use ringd_proto::etcdserverpb::request_op::Request;
    use ringd_proto::etcdserverpb::{TxnRequest, WatchRequest, watch_request::RequestUnion};

    #[test]
    fn update_is_a_canonical_txn_on_mod_revision() {
        let mut bytes = Vec::new();
        update(&mut bytes, b"key", 300, &[7; 20_000]);
        else_get(&mut bytes, b"key");
        let txn = TxnRequest::decode(&bytes[..]).unwrap();
        assert_eq!(txn.encode_to_vec(), bytes);
        assert_eq!(txn.compare[0].target, CompareTarget::Mod as i32);
        assert_eq!(txn.compare[0].target_union, Some(TargetUnion::ModRevision(300)));
        assert!(matches!(&txn.success[0].request, Some(Request::RequestPut(put)) if put.value.len() == 20_000));
        assert!(matches!(&txn.failure[0].request, Some(Request::RequestRange(get)) if get.key[..] == *b"key"));
        bytes.clear();
        update(&mut bytes, b"key", 300, b"value");
        assert_eq!(TxnRequest::decode(&bytes[..]).unwrap().failure, []);
    }

    #[test]
    fn watch_asks_for_progress_and_only_on_request_for_previous_values() {
        for prev_kv in [false, true] {
            let mut bytes = Vec::new();
            watch(&mut bytes, b"/pods/", 9, prev_kv);
            let request = WatchRequest::decode(&bytes[..]).unwrap();
            let Some(RequestUnion::CreateRequest(create)) = request.request_union else {
                panic!("not a create request");
            };
            assert!(create.prev_kv == prev_kv && create.progress_notify && create.start_revision == 9);
            assert_eq!(create.range_end[..], *b"/pods0");
        }
    }
}
