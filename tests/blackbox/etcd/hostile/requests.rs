//! Draws mutated requests that etcd survives, and whose outcome does not depend on timing.

use bytes::Bytes;
use rand::{RngExt, SeedableRng, seq::IndexedRandom};
use rand_chacha::ChaCha8Rng;
use ringd_proto::etcdserverpb as pb;
use ringd_proto::etcdserverpb::request_op::Request;
use ringd_proto::{depth, schema};
use support::etcd;

use super::protobuf::{Choices, Generator};
use super::shapes;
use super::store::BULK;

/// The methods and their weights. None changes the membership, so no member dials an address from a request.
const METHODS: [(&str, u32); 19] = [
    (etcd::TXN, 50),
    (etcd::PUT, 12),
    (etcd::RANGE, 10),
    (etcd::DELETE_RANGE, 5),
    (etcd::COMPACT, 1),
    (etcd::HASH_KV, 1),
    (etcd::LEASE_GRANT, 10),
    (etcd::LEASE_REVOKE, 1),
    (etcd::LEASE_LEASES, 1),
    (etcd::AUTH_STATUS, 1),
    (etcd::AUTH_DISABLE, 1),
    (etcd::USER_ADD, 1),
    (etcd::USER_GET, 1),
    (etcd::USER_CHANGE_PASSWORD, 1),
    (etcd::USER_GRANT_ROLE, 1),
    (etcd::ROLE_ADD, 1),
    (etcd::ROLE_GET, 1),
    (etcd::ROLE_GRANT_PERMISSION, 2),
    (etcd::ROLE_REVOKE_PERMISSION, 1),
];
/// The largest is the limit of a gRPC message, which is above that of a request.
const SIZES: [usize; 4] = [2000, 2000, 60_000, 2 << 20];
/// Leases with at least this TTL outlast any run.
const LONG_TTL: i64 = 1_000_000;
/// etcd holds the rows of all of a transaction's scans in memory, and serves nobody meanwhile.
const BULK_SCANS_MAX: usize = 2;

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Caller {
    Anonymous,
    Forged,
    /// May read and write some of the generator's keys, but not the bulk.
    Tenant,
    Root,
}

pub struct MutatedRequest {
    pub caller: Caller,
    pub method: &'static str,
    pub bytes: Bytes,
}

/// Extremes that a short random run is unlikely to draw.
pub fn scripted() -> impl Iterator<Item = MutatedRequest> {
    let transactions = [
        (
            Caller::Anonymous,
            shapes::overridden_by_nothing(&shapes::nested(300, Vec::new())),
        ),
        (Caller::Anonymous, shapes::filtered_ranges_between_puts()),
        (Caller::Root, shapes::range_compares_not_taken("a")),
        (Caller::Anonymous, shapes::too_many(shapes::SUCCESS)),
    ];
    transactions.into_iter().map(|(caller, bytes)| MutatedRequest {
        caller,
        method: etcd::TXN,
        bytes: bytes.into(),
    })
}

/// The endless requests of a seed.
pub fn of_seed(seed: u64) -> impl Iterator<Item = MutatedRequest> {
    use Caller::*;
    let mut random = ChaCha8Rng::seed_from_u64(seed);
    let generator = Generator {
        words: Vec::from(["99900", "99990"].map(|number| format!("{BULK}{number}"))),
        numbers: vec![LONG_TTL as u64, 30, 100],
    };
    let drawn = std::iter::repeat_with(move || {
        let (method, _) = *METHODS
            .choose_weighted(&mut random, |method| method.1)
            .expect("a method");
        let (service, name) = method[1..].split_once('/').expect("a path");
        let (schema, _) = schema::call(service, name).expect(method);
        let input: [u8; 400] = random.random();
        // A message stays plain after the end of its input, so more of the short ones are valid and reach apply.
        let mut choices = Choices(&input[..input.len() >> random.random_range(0..6)]);
        let caller = *choices.pick(&[Anonymous, Anonymous, Forged, Tenant, Root, Root, Root, Root]);
        let size = *choices.pick(&SIZES);
        let bytes = generator.message(&mut choices, schema, size).into();
        MutatedRequest { caller, method, bytes }
    });
    drawn.filter(|request| !spoils_the_comparison(request))
}

fn spoils_the_comparison(request: &MutatedRequest) -> bool {
    let bytes = request.bytes.clone();
    match request.method {
        // Each server would choose its own ID, or its own moment of expiry.
        etcd::LEASE_GRANT => {
            depth::decode::<pb::LeaseGrantRequest>(bytes).is_ok_and(|grant| grant.id == 0 || grant.ttl < LONG_TTL)
        }
        _ if matches!(request.caller, Caller::Anonymous | Caller::Forged) => false,
        // The first two would end the tokens, and a hash depends on the progress of compactions.
        etcd::AUTH_DISABLE | etcd::USER_CHANGE_PASSWORD | etcd::HASH_KV => request.caller == Caller::Root,
        // etcd loses a record if it compacts at a revision that changed a key twice. The first 40 only add the bulk.
        etcd::COMPACT => {
            depth::decode::<pb::CompactionRequest>(bytes).is_ok_and(|compact| (40..1 << 30).contains(&compact.revision))
        }
        etcd::DELETE_RANGE => depth::decode::<pb::DeleteRangeRequest>(bytes)
            .is_ok_and(|delete| spans_bulk(&delete.key, &delete.range_end)),
        etcd::TXN => depth::decode_txn(bytes, 128).is_ok_and(|txn| is_harmful(&txn)),
        _ => false,
    }
}

/// Whether a range reaches into the bulk keys, apart from the last hundred.
fn spans_bulk(key: &[u8], end: &[u8]) -> bool {
    (end == b"\0" || end > BULK.as_bytes()) && key < format!("{BULK}99900").as_bytes()
}

/// Whether a transaction may delete the bulk keys, or exhaust or crash etcd.
fn is_harmful(txn: &pb::TxnRequest) -> bool {
    let mut scans = 0;
    let mut deletes = false;
    let mut ignores = false;
    let mut pending = vec![txn];
    while let Some(txn) = pending.pop() {
        for compare in &txn.compare {
            scans += usize::from(spans_bulk(&compare.key, &compare.range_end));
        }
        for operation in txn.success.iter().chain(&txn.failure) {
            match &operation.request {
                Some(Request::RequestRange(range)) => scans += usize::from(spans_bulk(&range.key, &range.range_end)),
                Some(Request::RequestPut(put)) => ignores |= put.ignore_value || put.ignore_lease,
                Some(Request::RequestDeleteRange(delete)) if spans_bulk(&delete.key, &delete.range_end) => return true,
                Some(Request::RequestDeleteRange(_)) => deletes = true,
                Some(Request::RequestTxn(inner)) => pending.push(inner),
                None => {}
            }
        }
    }
    // etcd panics on a put that keeps the value or lease of a key that the transaction has deleted.
    scans > BULK_SCANS_MAX || (deletes && ignores)
}
