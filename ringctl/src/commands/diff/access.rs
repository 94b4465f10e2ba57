//! Decides which of `diff`'s live sources get the global credentials: only those of the cluster at `--endpoints`.

use super::operand::Place;
use ringctl_online::connect::{Connector, Credentials, TlsFlags};
use ringctl_online::http::Origin;
use ringd_client::proto::MemberListRequest;

/// The connector for a live source, and whether it lacks credentials that `global` has.
pub(super) async fn connector_for(place: &Place, global: &Connector) -> (Connector, bool) {
    let mut connector = global.clone();
    match place {
        Place::Cluster(endpoints) => connector.endpoints = endpoints.clone(),
        Place::Member(endpoint) => connector.endpoints = vec![endpoint.clone()],
        Place::DefaultCluster | Place::Stored(_) => {}
    }
    let is_among = |known: &[String]| {
        let is_known = |url: &String| {
            known
                .iter()
                .any(|own| Origin::of(own, global) == Origin::of(url, global))
        };
        connector.endpoints.iter().all(is_known)
    };
    let has_credentials = !matches!(global.credentials, Credentials::Anonymous) || !global.tls.cert.is_empty();
    if is_among(&global.endpoints)
        || has_credentials && matches!(place, Place::Member(_)) && is_among(&member_urls(global).await)
    {
        return (connector, false);
    }
    connector.credentials = Credentials::Anonymous;
    connector.tls = if connector.endpoints.iter().any(|url| global.uses_tls(url)) {
        TlsFlags {
            cacert: global.tls.cacert.clone(),
            is_required: global.uses_tls(""),
            skips_verification: global.tls.skips_verification,
            ..TlsFlags::default()
        }
    } else {
        TlsFlags::default()
    };
    (connector, has_credentials)
}

/// The client URLs of the cluster's members; none if it does not tell.
async fn member_urls(global: &Connector) -> Vec<String> {
    let Ok(client) = global.connect_quietly().await else {
        return Vec::new();
    };
    let list = client.call(MemberListRequest { linearizable: false }).await;
    let members = list.unwrap_or_default().members.into_iter();
    members.flat_map(|member| member.client_ur_ls).collect()
}
