//! Known differences from etcd 3.7.5, for etcd 3.5.1 and for ringd.
//!
//! A difference that an exception explains is ignored. A request that would make the two etcd versions' states diverge
//! is not sent.

use std::collections::BTreeMap;

use prost::Message;
use ringd_proto::etcdserverpb as pb;
use ringd_proto::etcdserverpb::watch_request::RequestUnion;

use super::requests::GeneratedAction;
use super::responses::{each_range, normalize_all_ties};
use support::{etcd, grpc::Reply, server::Program};

/// One known difference from etcd 3.7.5.
struct KnownEtcdDifference {
    /// A description of the change in etcd's or ringd's behaviour that causes this difference from etcd 3.7.5.
    change: &'static str,
    /// Rewrites the tested server's reply to what etcd 3.7.5 would return. Takes method, request and both replies.
    explain: fn(&str, &[u8], &mut Reply, &Reply),
}

/// The differences of etcd 3.5.1, found by running it against 3.7.5.
const SINCE_3_5_1: &[KnownEtcdDifference] = &[
    KnownEtcdDifference {
        change: "3.7 adds KV.RangeStream",
        explain: range_stream,
    },
    KnownEtcdDifference {
        change: "3.6 adds hash_revision to the HashKV response",
        explain: hash_revision,
    },
    KnownEtcdDifference {
        change: "3.6 answers HashKV of a compacted revision with the hash made by that compaction",
        explain: compaction_hash,
    },
    KnownEtcdDifference {
        change: "3.7 checks a txn's operations one by one, so that another error may come first",
        explain: txn_error,
    },
    KnownEtcdDifference {
        change: "grpc-go 1.46 answers a malformed method name with Unimplemented",
        explain: malformed_method,
    },
    KnownEtcdDifference {
        change: "3.6 adds storageVersion, dbSizeQuota and downgradeInfo to Status",
        explain: status_fields,
    },
    KnownEtcdDifference {
        change: "3.7 answers keys_only from the index, without the lease",
        explain: keys_only_lease,
    },
    KnownEtcdDifference {
        change: "3.7's Go version keeps ties in key order when it sorts few rows",
        explain: tie_order,
    },
];

/// ringd's deliberate differences.
///
/// For a RangeStream with a sort target but no sort order, etcd sorts each page separately and continues after the
/// page's last key in sorted order, so it skips or repeats key-values. ringd sorts the whole range.
const OWN_EXCEPTIONS: &[KnownEtcdDifference] = &[KnownEtcdDifference {
    change: "RangeStream with a sort target loses no rows between pages",
    explain: sorted_stream,
}];

/// The known differences from etcd 3.7.5 that apply to the program under test.
pub struct KnownEtcdDifferences {
    subject: Program,
    list: &'static [KnownEtcdDifference],
}

impl KnownEtcdDifferences {
    /// Returns the known differences of `subject` from etcd 3.7.5.
    pub fn of(subject: Program) -> Self {
        let list = match subject {
            Program::Etcd351 => SINCE_3_5_1,
            Program::Ringd => OWN_EXCEPTIONS,
            // etcd 3.6 is only used in cluster tests.
            Program::Reference | Program::Etcd36 => &[],
        };
        Self { subject, list }
    }

    /// The number of known differences from etcd 3.7.5.
    pub fn count(&self) -> usize {
        self.list.len()
    }

    /// Rewrites the tested server's reply to what 3.7.5 would return, and tallies the exceptions that changed it.
    pub fn apply(
        &self,
        method: &str,
        request: &[u8],
        subject: &mut Reply,
        reference: &Reply,
        tally: &mut BTreeMap<String, u64>,
    ) {
        for exception in self.list {
            let before = subject.clone();
            (exception.explain)(method, request, subject, reference);
            if *subject != before {
                *tally.entry(format!("exception: {}", exception.change)).or_default() += 1;
            }
        }
    }

    /// True for a step that would make the two etcd versions' states diverge. `newest` is the current revision.
    pub fn avoids(&self, step: &GeneratedAction, newest: i64) -> bool {
        let compatible = match step {
            GeneratedAction::Call { method, request } => is_decoded_identically(method, request),
            // Older grpc-go words the error for a truncated prefix differently, and the body may request any sort.
            GeneratedAction::Framed { method, .. } => {
                let known = [etcd::RANGE, etcd::RANGE_STREAM, etcd::LEASE_LEASES, etcd::STATUS];
                !known.contains(&method.as_str())
            }
            // Since 3.6.6 etcd rejects a negative start revision. Since 3.6.2 it no longer sends old events to a watch
            // that starts in the future. In older versions a watch with id -1 gets no events.
            GeneratedAction::Watch {
                request:
                    pb::WatchRequest {
                        request_union: Some(RequestUnion::CreateRequest(watch)),
                    },
                ..
            } => (0..=newest).contains(&watch.start_revision) && watch.watch_id != -1,
            _ => true,
        };
        self.subject == Program::Etcd351 && !compatible
    }
}

/// False for bytes that only one of the two protobuf decoders accepts, and for unknown sort options: 3.5.1 panics on
/// some of those, and later versions reject them.
fn is_decoded_identically(method: &str, request: &[u8]) -> bool {
    match method {
        etcd::PUT => pb::PutRequest::decode(request).is_ok(),
        etcd::DELETE_RANGE => pb::DeleteRangeRequest::decode(request).is_ok(),
        etcd::RANGE => pb::RangeRequest::decode(request).is_ok_and(|range| sort_is_known(&range)),
        etcd::TXN => pb::TxnRequest::decode(request).is_ok_and(|txn| sorts_are_known(&txn)),
        etcd::COMPACT => pb::CompactionRequest::decode(request).is_ok(),
        etcd::HASH_KV => pb::HashKvRequest::decode(request).is_ok(),
        etcd::LEASE_GRANT => pb::LeaseGrantRequest::decode(request).is_ok(),
        etcd::LEASE_REVOKE => pb::LeaseRevokeRequest::decode(request).is_ok(),
        etcd::LEASE_TIME_TO_LIVE => pb::LeaseTimeToLiveRequest::decode(request).is_ok(),
        etcd::LEASE_LEASES => pb::LeaseLeasesRequest::decode(request).is_ok(),
        etcd::STATUS => pb::StatusRequest::decode(request).is_ok(),
        etcd::ALARM => pb::AlarmRequest::decode(request).is_ok(),
        _ => true,
    }
}

fn sort_is_known(range: &pb::RangeRequest) -> bool {
    (0..=2).contains(&range.sort_order) && (0..=4).contains(&range.sort_target)
}

fn sorts_are_known(txn: &pb::TxnRequest) -> bool {
    use pb::request_op::Request;
    txn.success
        .iter()
        .chain(&txn.failure)
        .all(|operation| match &operation.request {
            Some(Request::RequestRange(range)) => sort_is_known(range),
            Some(Request::RequestTxn(txn)) => sorts_are_known(txn),
            _ => true,
        })
}

fn range_stream(method: &str, _request: &[u8], subject: &mut Reply, reference: &Reply) {
    if method == etcd::RANGE_STREAM && subject.status.message.starts_with("unknown method RangeStream") {
        *subject = reference.clone();
    }
}

fn sorted_stream(method: &str, request: &[u8], subject: &mut Reply, reference: &Reply) {
    let pages = |reply: &Reply| -> Option<Vec<pb::RangeResponse>> {
        let chunks = reply.messages.iter();
        chunks
            .map(|chunk| pb::RangeStreamResponse::decode(chunk.clone()).ok()?.range_response)
            .collect()
    };
    let (Some(ours), Some(theirs)) = (pages(subject), pages(reference)) else {
        return;
    };
    let request = pb::RangeRequest::decode(request).unwrap_or_default();
    let is_sorted = request.sort_target != pb::range_request::SortTarget::Key as i32;
    let is_paged = theirs.len() > 1 || theirs.last().is_some_and(|page| page.more);
    let is_successful = subject.status.code == 0 && reference.status.code == 0;
    let revision = |pages: &[pb::RangeResponse]| Some(pages.last()?.header.as_ref()?.revision);
    if method == etcd::RANGE_STREAM && is_successful && is_sorted && is_paged && revision(&ours) == revision(&theirs) {
        *subject = reference.clone();
    }
}

/// Rewrites each message in the reply of the server under test.
fn rewrite<R: Message + Default>(subject: &mut Reply, reference: &Reply, change: impl Fn(&mut R, &R)) {
    for (ours, theirs) in subject.messages.iter_mut().zip(&reference.messages) {
        if let (Ok(mut message), Ok(theirs)) = (R::decode(ours.clone()), R::decode(theirs.clone())) {
            change(&mut message, &theirs);
            *ours = message.encode_to_vec().into();
        }
    }
}

fn hash_revision(method: &str, _request: &[u8], subject: &mut Reply, reference: &Reply) {
    if method == etcd::HASH_KV {
        rewrite::<pb::HashKvResponse>(subject, reference, |ours, theirs| {
            ours.hash_revision = theirs.hash_revision
        });
    }
}

/// A known HashKV difference: the requested revision is compacted on the server under test, while etcd 3.7.5 returned a
/// retained compaction hash, recognizable by a compact revision below the requested one.
fn compaction_hash(method: &str, request: &[u8], subject: &mut Reply, reference: &Reply) {
    let (Ok(theirs), Ok(request)) = (
        reference.message::<pb::HashKvResponse>(),
        pb::HashKvRequest::decode(request),
    ) else {
        return;
    };
    let is_compacted = match subject.message::<pb::HashKvResponse>() {
        Ok(ours) => ours.compact_revision >= request.revision,
        Err(status) => status.message.ends_with("required revision has been compacted"),
    };
    if method == etcd::HASH_KV && is_compacted && theirs.compact_revision < request.revision {
        *subject = reference.clone();
    }
}

fn txn_error(method: &str, _request: &[u8], subject: &mut Reply, reference: &Reply) {
    if method == etcd::TXN && subject.status.code > 0 && reference.status.code > 0 {
        subject.status.clone_from(&reference.status);
    }
}

fn malformed_method(_method: &str, _request: &[u8], subject: &mut Reply, reference: &Reply) {
    if subject.status.code == 8 && subject.status.message.starts_with("malformed method name") {
        subject.status.code = reference.status.code;
    }
}

fn status_fields(method: &str, _request: &[u8], subject: &mut Reply, reference: &Reply) {
    if method == etcd::STATUS {
        rewrite::<pb::StatusResponse>(subject, reference, |ours, theirs| {
            ours.version.clone_from(&theirs.version);
            ours.storage_version.clone_from(&theirs.storage_version);
            ours.db_size_quota = theirs.db_size_quota;
            ours.downgrade_info.clone_from(&theirs.downgrade_info);
        });
    }
}

fn tie_order(method: &str, request: &[u8], subject: &mut Reply, reference: &Reply) {
    fn equal_ignoring_tie_order<R: Message + Default + PartialEq>(
        subject: &Reply,
        reference: &Reply,
        normalize: impl Fn(&mut R),
    ) -> bool {
        let normalized = |reply: &Reply| {
            let mut response = R::decode(reply.messages.first()?.clone()).ok()?;
            normalize(&mut response);
            Some(response)
        };
        normalized(subject).is_some() && normalized(subject) == normalized(reference)
    }
    let explained = match method {
        etcd::RANGE => {
            let request = pb::RangeRequest::decode(request).unwrap_or_default();
            equal_ignoring_tie_order(subject, reference, |response| normalize_all_ties(&request, response))
        }
        etcd::TXN => {
            let request = pb::TxnRequest::decode(request).unwrap_or_default();
            equal_ignoring_tie_order(subject, reference, |response| {
                each_range(&request, response, normalize_all_ties)
            })
        }
        _ => false,
    };
    if explained {
        subject.messages = reference.messages.clone();
    }
}

fn keys_only_lease(method: &str, request: &[u8], subject: &mut Reply, reference: &Reply) {
    match method {
        etcd::RANGE => {
            let request = pb::RangeRequest::decode(request).unwrap_or_default();
            rewrite::<pb::RangeResponse>(subject, reference, |ours, _| clear_leases(&request, ours));
        }
        etcd::TXN => {
            let request = pb::TxnRequest::decode(request).unwrap_or_default();
            rewrite::<pb::TxnResponse>(subject, reference, |ours, _| each_range(&request, ours, clear_leases));
        }
        _ => {}
    }
}

fn clear_leases(request: &pb::RangeRequest, response: &mut pb::RangeResponse) {
    if request.keys_only && request.sort_target != pb::range_request::SortTarget::Value as i32 {
        response.kvs.iter_mut().for_each(|kv| kv.lease = 0);
    }
}
