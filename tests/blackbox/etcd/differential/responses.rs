//! Defines when two responses are equal.
//!
//! Statuses, HTTP heads and bytes must match after normalizing the raft term, member-specific sizes and log indexes,
//! server-chosen ids, and the order of ties in a sort. Each message must also be canonically encoded, so that equal
//! content implies equal bytes.

use prost::Message;
use ringd_proto::{etcdserverpb as pb, mvccpb, v3electionpb, v3lockpb};

use super::malformed::{decode, decode_txn};
use support::{
    etcd,
    grpc::{Reply, Status},
};

/// Allowed difference in a lease's remaining TTL, in seconds. The servers grant the lease and are queried at slightly
/// different times, more so on a loaded machine.
const TTL_TOLERANCE: u64 = 3;
/// The TTL tolerance grows by one second per this many granted seconds, since long leases are queried much later.
const TTL_TOLERANCE_SHARE: u64 = 1000;

/// Replaces no-break spaces by spaces. Go's protobuf picks one of the two for its errors based on the binary's hash, to
/// discourage comparing error texts.
pub fn normalize_go_text(status: &mut Status) {
    status.message = status.message.replace('\u{a0}', " ");
}

/// Compares both servers' responses to one request. The error describes the difference.
pub fn compare(method: &str, request: &[u8], subject: &Reply, reference: &Reply) -> Result<(), String> {
    if subject.status != reference.status || subject.head != reference.head {
        return Err("the statuses or heads differ".into());
    }
    if subject.metadata != reference.metadata {
        return Err("the header or trailer metadata differs".into());
    }
    if reference.status.code != 0 && subject.messages == reference.messages {
        return Ok(());
    }
    match method {
        etcd::RANGE => {
            let request = decode::<pb::RangeRequest>(request).unwrap_or_default();
            same::<pb::RangeResponse>(subject, reference, |response| normalize_ties(&request, response))
        }
        etcd::RANGE_STREAM => merged_chunks_are_same(request, subject, reference),
        etcd::PUT => same::<pb::PutResponse>(subject, reference, |_| ()),
        etcd::DELETE_RANGE => same::<pb::DeleteRangeResponse>(subject, reference, |_| ()),
        etcd::TXN => {
            let request = decode_txn(request).unwrap_or_default();
            same::<pb::TxnResponse>(subject, reference, |response| {
                each_range(&request, response, normalize_ties)
            })
        }
        etcd::COMPACT => same::<pb::CompactionResponse>(subject, reference, |_| ()),
        etcd::LEASE_GRANT => {
            let named = decode::<pb::LeaseGrantRequest>(request).is_some_and(|request| request.id != 0);
            same::<pb::LeaseGrantResponse>(subject, reference, |response| {
                response.id = if named { response.id } else { i64::from(response.id > 0) };
            })
        }
        etcd::LEASE_REVOKE => same::<pb::LeaseRevokeResponse>(subject, reference, |_| ()),
        etcd::LEASE_KEEP_ALIVE => same::<pb::LeaseKeepAliveResponse>(subject, reference, |_| ()),
        etcd::LEASE_TIME_TO_LIVE => same_time_to_live(subject, reference),
        etcd::LEASE_LEASES => same::<pb::LeaseLeasesResponse>(subject, reference, |response| {
            response.leases.sort_by_key(|lease| lease.id);
        }),
        etcd::STATUS => same::<pb::StatusResponse>(subject, reference, |response| {
            (response.db_size, response.db_size_in_use) = (0, 0);
            // Go prints one space or two between fields, depending on the build.
            response
                .errors
                .iter_mut()
                .for_each(|error| *error = error.replace("  ", " "));
            response.errors.sort();
            (response.raft_index, response.raft_applied_index, response.raft_term) = (0, 0, 0);
        }),
        etcd::HASH_KV => same::<pb::HashKvResponse>(subject, reference, |_| ()),
        // The hash covers the whole bbolt or page file, which is member-specific.
        etcd::HASH => same::<pb::HashResponse>(subject, reference, |response| response.hash = 0),
        // etcd lists alarms in Go's random map order.
        etcd::ALARM => same::<pb::AlarmResponse>(subject, reference, |response| {
            response.alarms.sort_by_key(|alarm| (alarm.member_id, alarm.alarm));
        }),
        etcd::MEMBER_LIST => same::<pb::MemberListResponse>(subject, reference, |_| ()),
        _ if method.starts_with("/etcdserverpb.Auth/") => compare_auth(method, subject, reference),
        _ if subject.messages == reference.messages => Ok(()),
        _ => Err("the messages differ".into()),
    }
}

/// Compares responses of the Auth service.
fn compare_auth(method: &str, subject: &Reply, reference: &Reply) -> Result<(), String> {
    match method {
        etcd::AUTH_ENABLE => same::<pb::AuthEnableResponse>(subject, reference, |_| ()),
        etcd::AUTH_DISABLE => same::<pb::AuthDisableResponse>(subject, reference, |_| ()),
        etcd::AUTH_STATUS => same::<pb::AuthStatusResponse>(subject, reference, |_| ()),
        // The part of an auth token before the dot is random, so only the rest is compared.
        etcd::AUTHENTICATE => same::<pb::AuthenticateResponse>(subject, reference, |response| {
            response.token = response.token.split('.').next_back().unwrap_or_default().to_string();
        }),
        etcd::USER_ADD => same::<pb::AuthUserAddResponse>(subject, reference, |_| ()),
        etcd::USER_GET => same::<pb::AuthUserGetResponse>(subject, reference, |_| ()),
        etcd::USER_LIST => same::<pb::AuthUserListResponse>(subject, reference, |_| ()),
        etcd::USER_DELETE => same::<pb::AuthUserDeleteResponse>(subject, reference, |_| ()),
        etcd::USER_CHANGE_PASSWORD => same::<pb::AuthUserChangePasswordResponse>(subject, reference, |_| ()),
        etcd::USER_GRANT_ROLE => same::<pb::AuthUserGrantRoleResponse>(subject, reference, |_| ()),
        etcd::USER_REVOKE_ROLE => same::<pb::AuthUserRevokeRoleResponse>(subject, reference, |_| ()),
        etcd::ROLE_ADD => same::<pb::AuthRoleAddResponse>(subject, reference, |_| ()),
        etcd::ROLE_GET => same::<pb::AuthRoleGetResponse>(subject, reference, |_| ()),
        etcd::ROLE_LIST => same::<pb::AuthRoleListResponse>(subject, reference, |_| ()),
        etcd::ROLE_DELETE => same::<pb::AuthRoleDeleteResponse>(subject, reference, |_| ()),
        etcd::ROLE_GRANT_PERMISSION => same::<pb::AuthRoleGrantPermissionResponse>(subject, reference, |_| ()),
        etcd::ROLE_REVOKE_PERMISSION => same::<pb::AuthRoleRevokePermissionResponse>(subject, reference, |_| ()),
        _ => Err(format!("{method} is not compared")),
    }
}

/// A response that begins with the common header.
pub trait HasResponseHeader: Message + Default + PartialEq {
    fn header(&mut self) -> &mut Option<pb::ResponseHeader>;

    fn decode_whole(message: &[u8]) -> Result<Self, prost::DecodeError> {
        Self::decode(message)
    }
}

/// One level of a `TxnResponse`, which may nest deeper than prost allows.
#[derive(Message)]
struct TxnLevel {
    #[prost(message, optional, tag = "1")]
    header: Option<pb::ResponseHeader>,
    #[prost(bool, tag = "2")]
    succeeded: bool,
    #[prost(bytes = "vec", repeated, tag = "3")]
    responses: Vec<Vec<u8>>,
}

/// The transaction in a `ResponseOp`.
#[derive(Message)]
struct NestedTxn {
    #[prost(bytes = "vec", optional, tag = "4")]
    txn: Option<Vec<u8>>,
}

impl HasResponseHeader for pb::TxnResponse {
    fn header(&mut self) -> &mut Option<pb::ResponseHeader> {
        &mut self.header
    }

    fn decode_whole(message: &[u8]) -> Result<Self, prost::DecodeError> {
        let level = TxnLevel::decode(message)?;
        let operation = |bytes: &Vec<u8>| match NestedTxn::decode(&bytes[..])?.txn {
            None => pb::ResponseOp::decode(&bytes[..]),
            Some(txn) => Ok(pb::ResponseOp {
                response: Some(pb::response_op::Response::ResponseTxn(Self::decode_whole(&txn)?)),
            }),
        };
        Ok(pb::TxnResponse {
            header: level.header,
            succeeded: level.succeeded,
            responses: level.responses.iter().map(operation).collect::<Result<_, _>>()?,
        })
    }
}

macro_rules! impl_has_header {
    ($($message:ident),*) => {
        $(impl HasResponseHeader for pb::$message {
            fn header(&mut self) -> &mut Option<pb::ResponseHeader> {
                &mut self.header
            }
        })*
    };
}

impl_has_header!(
    RangeResponse,
    PutResponse,
    DeleteRangeResponse,
    CompactionResponse,
    LeaseGrantResponse,
    LeaseRevokeResponse,
    LeaseKeepAliveResponse,
    LeaseTimeToLiveResponse,
    LeaseLeasesResponse,
    StatusResponse,
    HashKvResponse,
    HashResponse,
    AlarmResponse,
    MemberListResponse,
    WatchResponse,
    AuthEnableResponse,
    AuthDisableResponse,
    AuthStatusResponse,
    AuthenticateResponse,
    AuthUserAddResponse,
    AuthUserGetResponse,
    AuthUserListResponse,
    AuthUserDeleteResponse,
    AuthUserChangePasswordResponse,
    AuthUserGrantRoleResponse,
    AuthUserRevokeRoleResponse,
    AuthRoleAddResponse,
    AuthRoleGetResponse,
    AuthRoleListResponse,
    AuthRoleDeleteResponse,
    AuthRoleGrantPermissionResponse,
    AuthRoleRevokePermissionResponse
);

/// Decodes a message, rejects non-canonical encodings, and masks the raft term.
pub fn read<R: HasResponseHeader>(message: &[u8]) -> Result<R, String> {
    let mut response = R::decode_whole(message).map_err(|error| format!("failed to decode a response: {error}"))?;
    if response.encode_to_vec() != message {
        return Err("a response is not in the canonical encoding".into());
    }
    if let Some(header) = response.header() {
        header.raft_term = header.raft_term.min(1);
    }
    Ok(response)
}

fn same<R: HasResponseHeader>(subject: &Reply, reference: &Reply, normalize: impl Fn(&mut R)) -> Result<(), String> {
    if subject.messages.len() != reference.messages.len() {
        return Err("the message counts differ".into());
    }
    for (ours, theirs) in subject.messages.iter().zip(&reference.messages) {
        let (mut ours, mut theirs) = (read::<R>(ours)?, read::<R>(theirs)?);
        normalize(&mut ours);
        normalize(&mut theirs);
        if ours != theirs {
            return Err("the messages differ".into());
        }
    }
    Ok(())
}

/// Remaining TTLs may differ slightly, and keys may be in any order.
fn same_time_to_live(subject: &Reply, reference: &Reply) -> Result<(), String> {
    let decoded = |reply: &Reply| pb::LeaseTimeToLiveResponse::decode(reply.messages.first()?.clone()).ok();
    if let (Some(ours), Some(theirs)) = (decoded(subject), decoded(reference)) {
        let tolerance = TTL_TOLERANCE + theirs.granted_ttl.unsigned_abs() / TTL_TOLERANCE_SHARE;
        let (ours, theirs) = (ours.ttl, theirs.ttl);
        if ours.abs_diff(theirs) > tolerance || (ours < 0) != (theirs < 0) {
            return Err(format!("the remaining TTLs differ: {ours} and {theirs}"));
        }
    }
    same::<pb::LeaseTimeToLiveResponse>(subject, reference, |response| {
        response.ttl = 0;
        response.keys.sort();
    })
}

/// Compares two range streams by their merged chunks. Only the last chunk carries `header`, `more` and `count`.
fn merged_chunks_are_same(request: &[u8], subject: &Reply, reference: &Reply) -> Result<(), String> {
    let request = decode::<pb::RangeRequest>(request).unwrap_or_default();
    let (mut ours, mut theirs) = (merge_chunks(subject)?, merge_chunks(reference)?);
    normalize_ties(&request, &mut ours);
    normalize_ties(&request, &mut theirs);
    if ours != theirs {
        return Err("the merged chunks differ".into());
    }
    Ok(())
}

fn merge_chunks(reply: &Reply) -> Result<pb::RangeResponse, String> {
    let mut merged = pb::RangeResponse::default();
    for (index, message) in reply.messages.iter().enumerate() {
        let chunk = pb::RangeStreamResponse::decode(message.clone()).map_err(|error| error.to_string())?;
        if chunk.encode_to_vec() != *message {
            return Err("a chunk is not in the canonical encoding".into());
        }
        let chunk = chunk.range_response.ok_or("a chunk without a range response")?;
        let last = index + 1 == reply.messages.len();
        if last != chunk.header.is_some() || (!last && (chunk.more || chunk.count != 0)) {
            return Err("header, more and count belong to the last chunk alone".into());
        }
        merged
            .merge(chunk.encode_to_vec().as_slice())
            .map_err(|error| error.to_string())?;
    }
    if let Some(header) = merged.header.as_mut() {
        header.raft_term = header.raft_term.min(1);
    }
    Ok(merged)
}

/// Up to this many key-values Go uses insertion sort, which is stable: ties stay in key order.
const STABLE_SORT_ROWS_MAX: i64 = 12;

/// Orders ties by key, unless the result is small enough for etcd's order to be deterministic.
fn normalize_ties(request: &pb::RangeRequest, response: &mut pb::RangeResponse) {
    if response.count > STABLE_SORT_ROWS_MAX {
        normalize_all_ties(request, response);
    }
}

/// Orders ties by key. If the limit falls within a run of ties, any of them may have been omitted, so those key-values
/// are blanked.
pub fn normalize_all_ties(request: &pb::RangeRequest, response: &mut pb::RangeResponse) {
    let target = pb::range_request::SortTarget::try_from(request.sort_target).unwrap_or_default();
    if target == pb::range_request::SortTarget::Key {
        return;
    }
    let by = |kv: &mvccpb::KeyValue| sorted_by(target, kv);
    // Without a sort order or filters, the limit is applied in key order before sorting.
    let filters = [
        request.min_mod_revision,
        request.max_mod_revision,
        request.min_create_revision,
        request.max_create_revision,
    ];
    let is_cut_sorted = request.sort_order != pb::range_request::SortOrder::None as i32 || filters != [0; 4];
    let cut = response.more && is_cut_sorted;
    let last = response.kvs.last().map(by);
    for rows in response.kvs.chunk_by_mut(|left, right| by(left) == by(right)) {
        if cut && last.as_ref() == rows.first().map(by).as_ref() {
            rows.fill(mvccpb::KeyValue::default());
        } else {
            rows.sort_by(|left, right| left.key.cmp(&right.key));
        }
    }
}

fn sorted_by(target: pb::range_request::SortTarget, kv: &mvccpb::KeyValue) -> (i64, bytes::Bytes) {
    use pb::range_request::SortTarget;
    match target {
        SortTarget::Key => (0, kv.key.clone()),
        SortTarget::Version => (kv.version, bytes::Bytes::new()),
        SortTarget::Create => (kv.create_revision, bytes::Bytes::new()),
        SortTarget::Mod => (kv.mod_revision, bytes::Bytes::new()),
        SortTarget::Value => (0, kv.value.clone()),
    }
}

/// Calls `visit` for every range in the executed branches of a transaction, with its response.
pub fn each_range(
    request: &pb::TxnRequest,
    response: &mut pb::TxnResponse,
    visit: fn(&pb::RangeRequest, &mut pb::RangeResponse),
) {
    let branch = if response.succeeded {
        &request.success
    } else {
        &request.failure
    };
    for (operation, response) in branch.iter().zip(&mut response.responses) {
        use pb::{request_op::Request, response_op::Response};
        match (&operation.request, &mut response.response) {
            (Some(Request::RequestRange(request)), Some(Response::ResponseRange(response))) => visit(request, response),
            (Some(Request::RequestTxn(request)), Some(Response::ResponseTxn(response))) => {
                each_range(request, response, visit)
            }
            _ => {}
        }
    }
}

/// Formats a message with all its fields, plus the raw bytes if it is invalid or not canonical.
pub fn describe_message(method: &str, message: &bytes::Bytes) -> String {
    fn decode_to_string<R: Message + Default + std::fmt::Debug>(message: &bytes::Bytes) -> String {
        match R::decode(message.clone()) {
            Err(error) => format!("{error}: {message:02x?}"),
            Ok(it) if it.encode_to_vec() != *message => format!("{it:?}, not canonical: {message:02x?}"),
            Ok(it) => format!("{it:?}"),
        }
    }
    let decode_to_string: fn(&bytes::Bytes) -> String = match method {
        etcd::RANGE => decode_to_string::<pb::RangeResponse>,
        etcd::RANGE_STREAM => decode_to_string::<pb::RangeStreamResponse>,
        etcd::PUT => decode_to_string::<pb::PutResponse>,
        etcd::DELETE_RANGE => decode_to_string::<pb::DeleteRangeResponse>,
        etcd::TXN => decode_to_string::<pb::TxnResponse>,
        etcd::COMPACT => decode_to_string::<pb::CompactionResponse>,
        etcd::LEASE_GRANT => decode_to_string::<pb::LeaseGrantResponse>,
        etcd::LEASE_REVOKE => decode_to_string::<pb::LeaseRevokeResponse>,
        etcd::LEASE_KEEP_ALIVE => decode_to_string::<pb::LeaseKeepAliveResponse>,
        etcd::LEASE_TIME_TO_LIVE => decode_to_string::<pb::LeaseTimeToLiveResponse>,
        etcd::LEASE_LEASES => decode_to_string::<pb::LeaseLeasesResponse>,
        etcd::STATUS => decode_to_string::<pb::StatusResponse>,
        etcd::HASH_KV => decode_to_string::<pb::HashKvResponse>,
        etcd::HASH => decode_to_string::<pb::HashResponse>,
        etcd::DEFRAGMENT => decode_to_string::<pb::DefragmentResponse>,
        etcd::ALARM => decode_to_string::<pb::AlarmResponse>,
        etcd::MOVE_LEADER => decode_to_string::<pb::MoveLeaderResponse>,
        etcd::DOWNGRADE => decode_to_string::<pb::DowngradeResponse>,
        etcd::MEMBER_LIST => decode_to_string::<pb::MemberListResponse>,
        etcd::MEMBER_ADD => decode_to_string::<pb::MemberAddResponse>,
        etcd::MEMBER_REMOVE => decode_to_string::<pb::MemberRemoveResponse>,
        etcd::MEMBER_UPDATE => decode_to_string::<pb::MemberUpdateResponse>,
        etcd::MEMBER_PROMOTE => decode_to_string::<pb::MemberPromoteResponse>,
        etcd::WATCH => decode_to_string::<pb::WatchResponse>,
        etcd::AUTH_ENABLE => decode_to_string::<pb::AuthEnableResponse>,
        etcd::AUTH_DISABLE => decode_to_string::<pb::AuthDisableResponse>,
        etcd::AUTH_STATUS => decode_to_string::<pb::AuthStatusResponse>,
        etcd::AUTHENTICATE => decode_to_string::<pb::AuthenticateResponse>,
        etcd::USER_ADD => decode_to_string::<pb::AuthUserAddResponse>,
        etcd::USER_GET => decode_to_string::<pb::AuthUserGetResponse>,
        etcd::USER_LIST => decode_to_string::<pb::AuthUserListResponse>,
        etcd::USER_DELETE => decode_to_string::<pb::AuthUserDeleteResponse>,
        etcd::USER_CHANGE_PASSWORD => decode_to_string::<pb::AuthUserChangePasswordResponse>,
        etcd::USER_GRANT_ROLE => decode_to_string::<pb::AuthUserGrantRoleResponse>,
        etcd::USER_REVOKE_ROLE => decode_to_string::<pb::AuthUserRevokeRoleResponse>,
        etcd::ROLE_ADD => decode_to_string::<pb::AuthRoleAddResponse>,
        etcd::ROLE_GET => decode_to_string::<pb::AuthRoleGetResponse>,
        etcd::ROLE_LIST => decode_to_string::<pb::AuthRoleListResponse>,
        etcd::ROLE_DELETE => decode_to_string::<pb::AuthRoleDeleteResponse>,
        etcd::ROLE_GRANT_PERMISSION => decode_to_string::<pb::AuthRoleGrantPermissionResponse>,
        etcd::ROLE_REVOKE_PERMISSION => decode_to_string::<pb::AuthRoleRevokePermissionResponse>,
        etcd::LOCK => decode_to_string::<v3lockpb::LockResponse>,
        etcd::UNLOCK => decode_to_string::<v3lockpb::UnlockResponse>,
        etcd::CAMPAIGN => decode_to_string::<v3electionpb::CampaignResponse>,
        etcd::PROCLAIM => decode_to_string::<v3electionpb::ProclaimResponse>,
        etcd::LEADER => decode_to_string::<v3electionpb::LeaderResponse>,
        etcd::RESIGN => decode_to_string::<v3electionpb::ResignResponse>,
        _ => |message| format!("{message:02x?}"),
    };
    decode_to_string(message)
}

/// Formats a reply for a failure report.
pub fn describe(method: &str, reply: &Reply) -> String {
    let messages: Vec<String> = reply
        .messages
        .iter()
        .map(|message| describe_message(method, message))
        .collect();
    format!(
        "{:?}, head {:?}, fields {:?}, {} message(s)\n    {}",
        reply.status,
        reply.head,
        reply.metadata,
        messages.len(),
        messages.join("\n    ")
    )
}
