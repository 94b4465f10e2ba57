//! `/members/hashkv`: serves the hash of this member's history to its peers.

use crate::core::{CoreEnv, CoreHandle, PeerLink, TaskExit, all_readable};
use crate::error;
use crate::hash::{KvHistoryReader, StoreReader, source};
use crate::http::response::{Response, respond};
use ringd_grpc_server::{HttpExchangeId, Net};
use ringd_log_core::limits::PIN_AGE_MAX;
use ringd_log_core::mailbox::messages::Request;
use ringd_peers::limits::transport::HASH_REQUEST_BYTES_MAX;
use ringd_peers::transport::identity::{CLUSTER_ID_MISMATCH, field};
use ringd_reactor::serve;
use ringd_rpc::http::http1;
use ringd_state_machine::mvcc::compactions::KvHash;
use ringd_state_machine::mvcc::view::View;
use ringd_state_machine::state::StateError;
use ringd_state_machine::state::hash::KvHasher;
use ringd_state_machine::state_table::Operation;
use serde_json::Value;
use std::time::Instant;

/// The path of the peer endpoint for hashes.
pub(crate) const PATH: &str = "/members/hashkv";
/// etcd's errors for revisions that cannot be hashed. Peers match these texts.
pub(crate) const COMPACTED: &str = "mvcc: required revision has been compacted";
pub(crate) const FUTURE: &str = "mvcc: required revision is a future revision";
/// The request that tells a member that a quorum has other data. etcd sees only a request for a future revision.
pub(super) const DIFFERENCE_REPORT: &str = r#"{"revision":9223372036854775807,"differs":true}"#;

/// Why a hash could not be computed.
pub(crate) enum HashError {
    /// The revision is compacted or in the future.
    BadRevision(StateError),
    /// Reading the history failed.
    ReadFailed(TaskExit),
}

/// Returns the hash of the history up to `revision` (0 for all of it) and the store's newest revision. As in etcd, the
/// stored hash of a compaction at that revision takes precedence.
pub(crate) async fn hash_at(core: &CoreHandle, revision: i64) -> Result<(KvHash, i64), HashError> {
    let begun = core.with_reads(|reads| {
        let view = reads.index.pin().view().clone();
        if let Some(stored_hash) = reads.pins.readers.compactions().hash_at(revision) {
            return Ok(Err((stored_hash, view.revision)));
        }
        let hasher = KvHasher::new(revision, all_readable(&view)).map_err(HashError::BadRevision)?;
        let at_main = view.compact_revision.max(0);
        reads.pins.pin(at_main);
        if reads.index.pin().view().compact_revision > at_main {
            reads.pins.unpin(at_main);
            return Err(HashError::BadRevision(StateError::Compacted));
        }
        Ok(Ok((view, source(reads), hasher, at_main)))
    })?;
    let (view, source, hasher, at_main) = match begun {
        Ok(begun) => begun,
        Err(known) => return Ok(known),
    };
    let hashed = read(core, &source, &view, hasher).await;
    core.with_reads(|reads| reads.pins.unpin(at_main));
    Ok((hashed.map_err(HashError::ReadFailed)?, view.revision))
}

/// Feeds the key-value history to `hasher`. The caller must have pinned the compact revision.
async fn read(
    core: &CoreHandle,
    (store, pages): &StoreReader,
    view: &View,
    hasher: KvHasher,
) -> Result<KvHash, TaskExit> {
    let started_at = Instant::now();
    let check_open = || {
        if core.is_stopping() {
            return Err(TaskExit::CallClosed);
        }
        if started_at.elapsed() > PIN_AGE_MAX || store.is_expired() {
            return Err(TaskExit::Failed(error::expired()));
        }
        Ok(())
    };
    let history = KvHistoryReader::new(pages, store.index(), &check_open);
    history.hash_kv(view, hasher).await
}

/// Parses the requested revision as Go's JSON decoder does. `None` if the body is invalid.
fn revision_of(body: &[u8]) -> Option<i64> {
    match serde_json::from_slice(body).ok()? {
        Value::Null => Some(0),
        Value::Object(fields) => {
            let mut named = fields.iter().filter(|(name, _)| name.eq_ignore_ascii_case("revision"));
            match named.next_back() {
                None | Some((_, Value::Null)) => Some(0),
                Some((_, value)) => value.as_i64(),
            }
        }
        _ => None,
    }
}

/// Encodes the HashKV response as JSON like Go, which omits zero fields.
fn hash_response(cluster_id: u64, hash: KvHash, revision: i64) -> Response {
    let mut fields = vec![format!(r#""header":{{"revision":{revision}}}"#)];
    if hash.hash != 0 {
        fields.push(format!(r#""hash":{}"#, hash.hash));
    }
    for (name, number) in [
        ("compact_revision", hash.compact_revision),
        ("hash_revision", hash.revision),
    ] {
        if number != 0 {
            fields.push(format!(r#""{name}":{number}"#));
        }
    }
    Response::new(200, "application/json", format!("{{{}}}", fields.join(",")))
        .with("X-Etcd-Cluster-Id", format!("{cluster_id:x}"))
}

/// Handles a peer's request for a hash.
pub(crate) fn handle(
    env: &CoreEnv,
    peers: &PeerLink,
    net: &mut Net,
    exchange: HttpExchangeId,
    request: &http1::Request,
    body: &[u8],
) {
    let reject = |net: &mut Net, response| respond(net, exchange, &None, &response);
    if request.method != "GET" {
        return reject(net, Response::error(405, "Method Not Allowed").with("Allow", "GET"));
    }
    let cluster_id = env.identity().cluster_id;
    let their_cluster_id = request.get(&field::CLUSTER_ID.to_ascii_lowercase()).unwrap_or_default();
    if !their_cluster_id.is_empty() && their_cluster_id != format!("{cluster_id:x}").as_bytes() {
        return reject(net, Response::error(412, CLUSTER_ID_MISMATCH));
    }
    if body.len() > HASH_REQUEST_BYTES_MAX {
        return reject(net, Response::error(413, "request body too large"));
    }
    let Some(revision) = revision_of(body) else {
        return reject(net, Response::error(400, "error unmarshalling request"));
    };
    // A hash that is about to be replaced would only make the peer raise an alarm, or fail its initial check.
    if let Err(state) = env.raft_status().states().check(Operation::PeerHash) {
        return reject(net, Response::error(503, &state.to_string()));
    }
    let slot = peers.hash_slot();
    let (Some(core), Some(slot)) = (env.handle(), slot) else {
        return reject(net, Response::error(503, "too many hash requests in flight"));
    };
    let reports_difference = body == DIFFERENCE_REPORT.as_bytes();
    serve::spawn_background(async move {
        if reports_difference {
            core.post(Request::DataDiffers);
        }
        let response = match hash_at(&core, revision).await {
            Ok((hash, revision)) => hash_response(cluster_id, hash, revision),
            Err(HashError::BadRevision(StateError::Compacted)) => Response::error(400, COMPACTED),
            Err(HashError::BadRevision(_)) => Response::error(400, FUTURE),
            Err(HashError::ReadFailed(TaskExit::Failed(status))) => Response::error(500, &status.message),
            Err(HashError::ReadFailed(_)) => Response::error(500, "failed to read the key-value history"),
        };
        drop(slot);
        core.with_net(|net| respond(net, exchange, &None, &response));
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_is_parsed_like_go() {
        let cases: [(&[u8], Option<i64>); 9] = [
            (b"{}", Some(0)),
            (br#"{"revision":7}"#, Some(7)),
            (br#"{"Revision":7,"x":1}"#, Some(7)),
            (br#"{"revision":null}"#, Some(0)),
            (b"null", Some(0)),
            (b"", None),
            (br#"{"revision":"7"}"#, None),
            (br#"{"revision":1.5}"#, None),
            (b"[]", None),
        ];
        for (body, expected) in cases {
            assert_eq!(revision_of(body), expected, "{}", String::from_utf8_lossy(body));
        }
    }

    #[test]
    fn response_is_encoded_like_go() {
        let hash = KvHash {
            hash: 9,
            compact_revision: -1,
            revision: 3,
        };
        let expected = r#"{"header":{"revision":4},"hash":9,"compact_revision":-1,"hash_revision":3}"#;
        assert_eq!(hash_response(0xc, hash, 4).body, expected);
    }
}
