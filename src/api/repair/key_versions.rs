//! `/members/key-versions`: gives a peer this member's values of a key whose delta entry it cannot expand.

use crate::core::{CoreEnv, PeerLink, ReadPath};
use crate::http::response::{Response, respond};
use crate::read::records::{KeyValueReadError, PageReader};
use ringd_disk::crc::crc32c;
use ringd_grpc_server::{HttpExchangeId, Net};
use ringd_log_core::mailbox::messages::Request;
use ringd_peers::repair::key_versions::{BEHIND, decode_query, encode_found};
use ringd_peers::transport::identity::{CLUSTER_ID_MISMATCH, field};
use ringd_reactor::serve;
use ringd_rpc::http::http1;
use ringd_state_machine::mvcc::revision::Revision;
use ringd_state_machine::mvcc::view::View;
use ringd_state_machine::state::delta::find_version;

pub(crate) fn handle(
    env: &CoreEnv,
    reads: &ReadPath,
    peers: &PeerLink,
    net: &mut Net,
    exchange: HttpExchangeId,
    request: &http1::Request,
    body: &[u8],
) {
    let reject = move |net: &mut Net, response| respond(net, exchange, &None, &response);
    if request.method != "POST" {
        return reject(net, Response::error(405, "Method Not Allowed").with("Allow", "POST"));
    }
    let cluster_id = format!("{:x}", env.identity().cluster_id);
    if request.get(&field::CLUSTER_ID.to_ascii_lowercase()) != Some(cluster_id.as_bytes()) {
        return reject(net, Response::error(412, CLUSTER_ID_MISMATCH));
    }
    let Some(query) = decode_query(body) else {
        return reject(net, Response::error(400, "error unmarshalling request"));
    };
    let (Some(core), Some(slot)) = (env.handle(), peers.key_version_slot()) else {
        return reject(
            net,
            Response::error(503, "too many requests for key versions in flight"),
        );
    };
    let (view, records) = {
        // A record that the index has after the view was taken is in that view, whatever is compacted later.
        let keys = reads.index.pin();
        let view = keys.view().clone();
        let find = |revision| find_version(&keys, &query.key, revision).filter(|_| revision <= view.revision);
        let records = [query.base_revision, query.next_revision].map(find);
        (view, records)
    };
    if view.revision < query.base_revision {
        return reject(
            net,
            Response::error(BEHIND, "this member has not applied the revision yet"),
        );
    }
    let pages = reads.pages.clone();
    serve::spawn(async move {
        let values = (
            value(&pages, &view, records[0]).await,
            value(&pages, &view, records[1]).await,
        );
        drop(slot);
        let (Ok(base), Ok(next)) = values else {
            return core.with_net(|net| reject(net, Response::error(500, "failed to read the key-value")));
        };
        if base.as_deref().is_some_and(|own| crc32c(own) != query.checksum) {
            core.post(Request::DataDiffers);
        }
        let body = encode_found(view.applied_index, [base.as_deref(), next.as_deref()]);
        // Sending fails only if the peer has disconnected.
        let _ = core.with_net(|net| net.respond(exchange, 200, &[("Content-Type", "application/octet-stream")], &body));
    });
}

async fn value(
    pages: &PageReader,
    view: &View,
    record: Option<Revision>,
) -> Result<Option<Vec<u8>>, KeyValueReadError> {
    let Some(revision) = record else { return Ok(None) };
    if let Some(recent) = view.window.get(revision) {
        return Ok(Some(recent.fields().value.to_vec()));
    }
    Ok(Some(pages.record(view, revision).await?.view().value.to_vec()))
}
