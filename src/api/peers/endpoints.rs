//! The peer endpoints `/members` and `/downgrade/enabled`, in etcd's formats.

use crate::http::response::Response;
use ringd_log_core::mailbox::messages::Status as MemberStatus;
use ringd_rpc::grpc::Status;
use ringd_state_machine::state::members::Member;

/// The response of `/members`: the member list as JSON, with the cluster id in a header.
pub(crate) fn members(cluster_id: u64, members: &[Member]) -> Response {
    // A member that joins, or has started without its page file, has no list. A joining etcd would accept an empty
    // list.
    if members.is_empty() {
        return Response::error(503, "this member has not caught up yet");
    }
    // Serializing strings and numbers cannot fail.
    let list = serde_json::to_string(members).unwrap_or_default();
    // Go's JSON encoder escapes `&`, `<` and `>`, which can only occur inside strings.
    let list = list
        .replace('&', "\\u0026")
        .replace('<', "\\u003c")
        .replace('>', "\\u003e");
    Response::new(200, "application/json", format!("{list}\n")).with("X-Etcd-Cluster-Id", format!("{cluster_id:x}"))
}

/// The response of `/downgrade/enabled`: whether a downgrade is in progress, or why the linearizable read failed.
pub(crate) fn downgrade(cluster_id: u64, status: Result<&MemberStatus, &Status>) -> Response {
    let response = match status {
        Ok(status) => {
            let is_enabled = status.downgrade.as_ref().is_some_and(|downgrade| downgrade.enabled);
            Response::new(200, "text/plain", is_enabled.to_string())
        }
        Err(failure) => Response::error(500, &format!("failed linearized read: {}", failure.message)),
    };
    response.with("X-Etcd-Cluster-Id", format!("{cluster_id:x}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_are_encoded_like_go() {
        let member = Member {
            id: u64::MAX,
            name: "a<&>".into(),
            peer_urls: vec!["http://a:1".into()],
            ..Default::default()
        };
        assert_eq!(members(0xc, &[]).status, 503);
        let response = members(0xc, &[member]);
        let expected = r#"[{"id":18446744073709551615,"peerURLs":["http://a:1"],"name":"a\u003c\u0026\u003e"}]"#;
        assert_eq!(response.body, format!("{expected}\n"));
        assert!(
            response
                .fields
                .iter()
                .any(|(name, value)| *name == "X-Etcd-Cluster-Id" && value == "c")
        );
    }
}
