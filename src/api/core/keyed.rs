//! The keys that a decoded request names, for flows, rate limits and the observers.
//!
//! A request's first bytes do not tell: a transaction may begin with anything, and protobuf fields may repeat.

use ringd_proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest, TxnRequest, request_op::Request};
use ringd_proto::interval::RangeEnd;
use ringd_state_machine::auth::Principal;
use ringd_state_machine::state::authz;

/// A request that names keys.
#[derive(Clone, Copy)]
pub(crate) enum KeyedRequest<'a> {
    Range(&'a RangeRequest),
    Put(&'a PutRequest),
    Delete(&'a DeleteRangeRequest),
    Txn(&'a TxnRequest),
    /// The start key of a new watch that its user may create.
    Watch(&'a [u8]),
}

/// The keys of one operation or compare.
#[derive(Clone, Copy)]
pub(crate) struct KeyAccess<'a> {
    pub key: &'a [u8],
    pub range_end: &'a [u8],
    /// The bytes that a write stores. `None` for a read.
    written: Option<usize>,
}

impl<'a> KeyedRequest<'a> {
    /// The first access that `accepts`: in both branches, and then among the compares. Decoding has bounded the depth.
    pub(super) fn find(self, accepts: &mut impl FnMut(&KeyAccess<'a>) -> bool) -> Option<KeyAccess<'a>> {
        let access = |key, range_end, written| KeyAccess {
            key,
            range_end,
            written,
        };
        let only = match self {
            Self::Range(range) => access(&range.key[..], &range.range_end[..], None),
            Self::Put(put) => access(&put.key, b"", Some(put.key.len() + put.value.len())),
            Self::Delete(delete) => access(&delete.key, &delete.range_end, Some(0)),
            Self::Watch(key) => access(key, b"", None),
            Self::Txn(txn) => {
                let mut operations = txn.success.iter().chain(&txn.failure);
                let found = operations.find_map(|operation| Self::of(operation.request.as_ref()?).find(accepts));
                let mut compares = txn.compare.iter().map(|of| access(&of.key, &of.range_end, None));
                return found.or_else(|| compares.find(accepts));
            }
        };
        Some(only).filter(accepts)
    }

    fn of(operation: &'a Request) -> Self {
        match operation {
            Request::RequestRange(range) => Self::Range(range),
            Request::RequestPut(put) => Self::Put(put),
            Request::RequestDeleteRange(delete) => Self::Delete(delete),
            Request::RequestTxn(txn) => Self::Txn(txn),
        }
    }

    /// The key that stands for the request: that of its largest put, or else of its first delete, read or compare.
    pub(super) fn main_key(self) -> &'a [u8] {
        let mut main = None::<KeyAccess<'a>>;
        self.find(&mut |access| {
            if main.is_none_or(|main| access.written > main.written) {
                main = Some(*access);
            }
            false
        });
        main.map_or(b"", |main| main.key)
    }

    /// Whether the rate limit of `prefix` applies. One busy prefix must not stop those who read the whole store.
    pub(super) fn counts_for(self, prefix: &[u8]) -> bool {
        let mut counts = |access: &KeyAccess<'a>| {
            let end = RangeEnd::from_request(access.range_end);
            let reads_all = end == RangeEnd::Unbounded && access.written.is_none();
            access.key.starts_with(prefix) || !reads_all && end.contains(access.key, prefix)
        };
        self.find(&mut counts).is_some()
    }

    pub(super) fn is_permitted(self, user: Principal<'_>) -> bool {
        match self {
            Self::Range(range) => authz::check_range(user, range).is_ok(),
            Self::Put(put) => authz::check_put_key(user, put).is_ok(),
            Self::Delete(delete) => authz::check_delete(user, delete).is_ok(),
            Self::Txn(txn) => authz::check_txn_keys(user, txn).is_ok(),
            Self::Watch(_) => true,
        }
    }
}
