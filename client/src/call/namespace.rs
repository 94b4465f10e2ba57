//! Adds a namespace's prefix to the keys of requests, and removes it from the keys of responses.

use crate::{prefix_end, proto::*};
use bytes::Bytes;

/// A message that may contain keys. The trait cannot be named outside the crate, which seals `Request`.
pub trait Namespaced {
    /// Adds `prefix` to the keys of a request, or removes it from the keys of a response.
    fn translate_keys(&mut self, _prefix: &[u8]) {}
}

fn add(key: &mut Bytes, prefix: &[u8]) {
    *key = [prefix, key].concat().into();
}

fn add_to_range(key: &mut Bytes, end: &mut Bytes, prefix: &[u8]) {
    // An empty key stays empty, so that the server rejects it as it does outside a namespace.
    if !(key.is_empty() && end.is_empty()) {
        add(key, prefix);
    }
    match &end[..] {
        [] => {}
        [0] => *end = prefix_end(prefix),
        _ => add(end, prefix),
    }
}

fn strip(key: &mut Bytes, prefix: &[u8]) {
    if key.starts_with(prefix) {
        *key = key.slice(prefix.len()..);
    }
}

fn strip_all<'a>(pairs: impl IntoIterator<Item = &'a mut KeyValue>, prefix: &[u8]) {
    pairs.into_iter().for_each(|pair| strip(&mut pair.key, prefix));
}

macro_rules! translate {
    ($($($message:ty),+ => |$this:ident, $prefix:ident| $body:expr;)*) => {$($(
        impl Namespaced for $message {
            fn translate_keys(&mut self, $prefix: &[u8]) {
                let $this = self;
                $body
            }
        }
    )+)*};
}

translate! {
    RangeRequest, DeleteRangeRequest, Compare =>
        |this, prefix| add_to_range(&mut this.key, &mut this.range_end, prefix);
    PutRequest => |this, prefix| add_to_range(&mut this.key, &mut Bytes::new(), prefix);
    LockRequest, CampaignRequest, LeaderRequest => |this, prefix| add(&mut this.name, prefix);
    UnlockRequest => |this, prefix| add(&mut this.key, prefix);
    ProclaimRequest, ResignRequest => |this, prefix| if let Some(leader) = &mut this.leader {
        add(&mut leader.name, prefix);
        add(&mut leader.key, prefix);
    };
    RangeResponse => |this, prefix| strip_all(&mut this.kvs, prefix);
    PutResponse => |this, prefix| strip_all(&mut this.prev_kv, prefix);
    DeleteRangeResponse => |this, prefix| strip_all(&mut this.prev_kvs, prefix);
    LeaderResponse => |this, prefix| strip_all(&mut this.kv, prefix);
    LockResponse => |this, prefix| strip(&mut this.key, prefix);
    CampaignResponse => |this, prefix| if let Some(leader) = &mut this.leader {
        strip(&mut leader.name, prefix);
        strip(&mut leader.key, prefix);
    };
}

impl Namespaced for WatchCreateRequest {
    fn translate_keys(&mut self, prefix: &[u8]) {
        // The server takes an empty key as the zero byte, which would be outside the namespace.
        if self.key.is_empty() {
            self.key = Bytes::from_static(&[0]);
        }
        add_to_range(&mut self.key, &mut self.range_end, prefix);
    }
}

impl Namespaced for WatchResponse {
    fn translate_keys(&mut self, prefix: &[u8]) {
        for event in &mut self.events {
            strip_all(event.kv.iter_mut().chain(&mut event.prev_kv), prefix);
        }
    }
}

impl Namespaced for LeaseTimeToLiveResponse {
    fn translate_keys(&mut self, prefix: &[u8]) {
        self.keys.retain(|key| key.starts_with(prefix));
        self.keys.iter_mut().for_each(|key| strip(key, prefix));
    }
}

impl Namespaced for TxnRequest {
    fn translate_keys(&mut self, prefix: &[u8]) {
        use request_op::Request::*;
        self.compare
            .iter_mut()
            .for_each(|compare| compare.translate_keys(prefix));
        for operation in self.success.iter_mut().chain(&mut self.failure) {
            match &mut operation.request {
                Some(RequestRange(request)) => request.translate_keys(prefix),
                Some(RequestPut(request)) => request.translate_keys(prefix),
                Some(RequestDeleteRange(request)) => request.translate_keys(prefix),
                Some(RequestTxn(request)) => request.translate_keys(prefix),
                None => {}
            }
        }
    }
}

impl Namespaced for TxnResponse {
    fn translate_keys(&mut self, prefix: &[u8]) {
        use response_op::Response::*;
        for operation in &mut self.responses {
            match &mut operation.response {
                Some(ResponseRange(response)) => response.translate_keys(prefix),
                Some(ResponsePut(response)) => response.translate_keys(prefix),
                Some(ResponseDeleteRange(response)) => response.translate_keys(prefix),
                Some(ResponseTxn(response)) => response.translate_keys(prefix),
                None => {}
            }
        }
    }
}

macro_rules! untranslated {
    ($($message:path)*) => {$(impl Namespaced for $message {})*};
}

untranslated! {
    admin::QuotaSetRequest admin::QuotaSetResponse admin::QuotaDeleteRequest admin::QuotaDeleteResponse
    admin::QuotaListRequest admin::QuotaListResponse admin::StandbyStatusRequest admin::StandbyStatusResponse
    admin::StandbyChangeRequest admin::StandbyChangeResponse admin::StandbyAppendRequest admin::StandbyAppendResponse
    admin::AccountsExportRequest admin::AccountsExportResponse
    admin::MetadataChangesRequest admin::MetadataExportRequest admin::MetadataChangesResponse
}

untranslated! {
    CompactionRequest CompactionResponse UnlockResponse ProclaimResponse ResignResponse
    LeaseGrantRequest LeaseGrantResponse LeaseRevokeRequest LeaseRevokeResponse LeaseTimeToLiveRequest
    LeaseKeepAliveRequest LeaseKeepAliveResponse LeaseLeasesRequest LeaseLeasesResponse
    MemberAddRequest MemberAddResponse MemberRemoveRequest MemberRemoveResponse MemberUpdateRequest MemberUpdateResponse
    MemberListRequest MemberListResponse MemberPromoteRequest MemberPromoteResponse
    AlarmRequest AlarmResponse StatusRequest StatusResponse DefragmentRequest DefragmentResponse
    HashRequest HashResponse HashKvRequest HashKvResponse MoveLeaderRequest MoveLeaderResponse
    DowngradeRequest DowngradeResponse AuthEnableRequest AuthEnableResponse AuthDisableRequest AuthDisableResponse
    AuthStatusRequest AuthStatusResponse AuthenticateRequest AuthenticateResponse
    AuthUserAddRequest AuthUserAddResponse AuthUserGetRequest AuthUserGetResponse AuthUserListRequest
    AuthUserListResponse AuthUserDeleteRequest AuthUserDeleteResponse AuthUserChangePasswordRequest
    AuthUserChangePasswordResponse AuthUserGrantRoleRequest AuthUserGrantRoleResponse AuthUserRevokeRoleRequest
    AuthUserRevokeRoleResponse AuthRoleAddRequest AuthRoleAddResponse AuthRoleGetRequest AuthRoleGetResponse
    AuthRoleListRequest AuthRoleListResponse AuthRoleDeleteRequest AuthRoleDeleteResponse
    AuthRoleGrantPermissionRequest AuthRoleGrantPermissionResponse AuthRoleRevokePermissionRequest
    AuthRoleRevokePermissionResponse
}
