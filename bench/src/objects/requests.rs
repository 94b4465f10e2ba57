//! Requests in the shapes that kube-apiserver sends.

use super::encode::Encode;
use super::generator::{PODS_END, PODS_PREFIX};

const COMPARE_TARGET_MOD: u64 = 2;

/// A Txn that puts the value if the key's `mod_revision` is as expected, and else gets the key.
pub fn update(out: &mut Vec<u8>, key: &[u8], mod_revision: i64, value: &[u8]) {
    out.message(1, |out| {
        out.number(2, COMPARE_TARGET_MOD);
        out.bytes(3, key);
        out.number(6, mod_revision as u64);
    });
    let size = key.len() + value.len();
    out.large(2, size, |out| {
        out.large(2, size, |out| {
            out.bytes(1, key);
            out.bytes(2, value);
        });
    });
    out.message(3, |out| out.message(1, |out| out.bytes(1, key)));
}

pub fn get(out: &mut Vec<u8>, key: &[u8]) {
    out.bytes(1, key);
    out.number(3, 1);
}

/// A page of pods from `key` on; revision 0 is the newest.
pub fn page(out: &mut Vec<u8>, key: &[u8], limit: u64, revision: i64) {
    out.bytes(1, key);
    out.bytes(2, PODS_END);
    out.number(3, limit);
    out.number(4, revision as u64);
}

/// A watch of all pods with `progress_notify` and `prev_kv`.
pub fn watch(out: &mut Vec<u8>, start_revision: i64) {
    out.message(1, |out| {
        out.bytes(1, PODS_PREFIX);
        out.bytes(2, PODS_END);
        out.number(3, start_revision as u64);
        out.number(4, 1);
        out.number(6, 1);
    });
}

pub fn compact(out: &mut Vec<u8>, revision: i64) {
    out.number(1, revision as u64);
}

#[cfg(test)]
mod tests {
    use super::*;
    use prost::Message;
    use ringd::proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
    use ringd::proto::etcdserverpb::request_op::Request;
    use ringd::proto::etcdserverpb::{TxnRequest, WatchRequest, watch_request::RequestUnion};

    #[test]
    fn update_is_a_canonical_txn_on_mod_revision() {
        let mut bytes = Vec::new();
        update(&mut bytes, b"key", 300, &[7; 20_000]);
        let txn = TxnRequest::decode(&bytes[..]).unwrap();
        assert_eq!(txn.encode_to_vec(), bytes);
        assert_eq!(txn.compare[0].target, CompareTarget::Mod as i32);
        assert_eq!(txn.compare[0].target_union, Some(TargetUnion::ModRevision(300)));
        assert!(matches!(&txn.success[0].request, Some(Request::RequestPut(put)) if put.value.len() == 20_000));
        assert!(matches!(&txn.failure[0].request, Some(Request::RequestRange(get)) if get.key[..] == *b"key"));
    }

    #[test]
    fn watch_asks_for_previous_values() {
        let mut bytes = Vec::new();
        watch(&mut bytes, 9);
        let Some(RequestUnion::CreateRequest(create)) = WatchRequest::decode(&bytes[..]).unwrap().request_union else {
            panic!("not a create request");
        };
        assert!(create.prev_kv && create.progress_notify && create.start_revision == 9);
    }
}
