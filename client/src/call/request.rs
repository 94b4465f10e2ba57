//! Maps each request message to its method and its response type.

use super::{Method, namespace::Namespaced};
use crate::proto::{alarm_request::AlarmAction, downgrade_request::DowngradeAction, *};

/// A request that [`Client::call`](crate::Client::call) can send. This trait is sealed.
pub trait Request: prost::Message + Namespaced {
    /// The message that the server responds with.
    type Response: prost::Message + Default + Namespaced + 'static;

    /// The method that serves this request. Whether it counts as a read can depend on the request's content.
    fn method(&self) -> Method;
}

/// Implements `Request`. Each line has the method name, its two messages, and a function that classifies a request.
macro_rules! requests {
    ($($service:literal { $($name:literal: $request:ty => $response:ty, $kind:expr;)* })*) => {$($(
        impl Request for $request {
            type Response = $response;

            fn method(&self) -> Method {
                let kind: fn(&Self, &'static str) -> Method = $kind;
                kind(self, concat!("/", $service, "/", $name))
            }
        }
    )*)*};
}

requests! {
    "etcdserverpb.KV" {
        "Range": RangeRequest => RangeResponse, |range, path| read_method(path, range.serializable);
        "Put": PutRequest => PutResponse, write;
        "DeleteRange": DeleteRangeRequest => DeleteRangeResponse, write;
        "Txn": TxnRequest => TxnResponse, transaction;
        "Compact": CompactionRequest => CompactionResponse, write;
    }
    "etcdserverpb.Lease" {
        "LeaseGrant": LeaseGrantRequest => LeaseGrantResponse, write;
        "LeaseRevoke": LeaseRevokeRequest => LeaseRevokeResponse, write;
        // Retried like a read, because a repeated renewal is harmless.
        "LeaseKeepAlive": LeaseKeepAliveRequest => LeaseKeepAliveResponse,
            |_, path| Method { is_renewal: true, ..Method::read(path) };
        "LeaseTimeToLive": LeaseTimeToLiveRequest => LeaseTimeToLiveResponse, read;
        "LeaseLeases": LeaseLeasesRequest => LeaseLeasesResponse, local_read;
    }
    "etcdserverpb.Cluster" {
        "MemberAdd": MemberAddRequest => MemberAddResponse, write;
        "MemberRemove": MemberRemoveRequest => MemberRemoveResponse, write;
        "MemberUpdate": MemberUpdateRequest => MemberUpdateResponse, write;
        "MemberList": MemberListRequest => MemberListResponse, |list, path| read_method(path, !list.linearizable);
        "MemberPromote": MemberPromoteRequest => MemberPromoteResponse, write;
    }
    "etcdserverpb.Maintenance" {
        "Alarm": AlarmRequest => AlarmResponse, |alarm, path| read_if(path, alarm.action == AlarmAction::Get as i32);
        "Status": StatusRequest => StatusResponse, local_read;
        "Defragment": DefragmentRequest => DefragmentResponse, |_, path| Method::write(path).local();
        "Hash": HashRequest => HashResponse, local_read;
        "HashKV": HashKvRequest => HashKvResponse, local_read;
        "MoveLeader": MoveLeaderRequest => MoveLeaderResponse, write;
        "Downgrade": DowngradeRequest => DowngradeResponse,
            |downgrade, path| read_if(path, downgrade.action == DowngradeAction::Validate as i32);
    }
    "etcdserverpb.Auth" {
        "AuthEnable": AuthEnableRequest => AuthEnableResponse, write;
        "AuthDisable": AuthDisableRequest => AuthDisableResponse, write;
        "AuthStatus": AuthStatusRequest => AuthStatusResponse, read;
        "Authenticate": AuthenticateRequest => AuthenticateResponse, read;
        "UserAdd": AuthUserAddRequest => AuthUserAddResponse, write;
        "UserGet": AuthUserGetRequest => AuthUserGetResponse, read;
        "UserList": AuthUserListRequest => AuthUserListResponse, read;
        "UserDelete": AuthUserDeleteRequest => AuthUserDeleteResponse, write;
        "UserChangePassword": AuthUserChangePasswordRequest => AuthUserChangePasswordResponse, write;
        "UserGrantRole": AuthUserGrantRoleRequest => AuthUserGrantRoleResponse, write;
        "UserRevokeRole": AuthUserRevokeRoleRequest => AuthUserRevokeRoleResponse, write;
        "RoleAdd": AuthRoleAddRequest => AuthRoleAddResponse, write;
        "RoleGet": AuthRoleGetRequest => AuthRoleGetResponse, read;
        "RoleList": AuthRoleListRequest => AuthRoleListResponse, read;
        "RoleDelete": AuthRoleDeleteRequest => AuthRoleDeleteResponse, write;
        "RoleGrantPermission": AuthRoleGrantPermissionRequest => AuthRoleGrantPermissionResponse, write;
        "RoleRevokePermission": AuthRoleRevokePermissionRequest => AuthRoleRevokePermissionResponse, write;
    }
    "v3lockpb.Lock" {
        "Lock": LockRequest => LockResponse, write;
        "Unlock": UnlockRequest => UnlockResponse, write;
    }
    "v3electionpb.Election" {
        "Campaign": CampaignRequest => CampaignResponse, write;
        "Proclaim": ProclaimRequest => ProclaimResponse, write;
        "Leader": LeaderRequest => LeaderResponse, read;
        "Resign": ResignRequest => ResignResponse, write;
    }
    "ringdpb.Admin" {
        "QuotaSet": admin::QuotaSetRequest => admin::QuotaSetResponse, write;
        "QuotaDelete": admin::QuotaDeleteRequest => admin::QuotaDeleteResponse, write;
        "QuotaList": admin::QuotaListRequest => admin::QuotaListResponse, read;
        "StandbyStatus": admin::StandbyStatusRequest => admin::StandbyStatusResponse, read;
        "StandbyChange": admin::StandbyChangeRequest => admin::StandbyChangeResponse, write;
        // Retried like a read, because a repeated batch has no effect.
        "StandbyAppend": admin::StandbyAppendRequest => admin::StandbyAppendResponse, read;
        "AccountsExport": admin::AccountsExportRequest => admin::AccountsExportResponse, read;
        "MetadataChanges": admin::MetadataChangesRequest => admin::MetadataChangesResponse, read;
        "MetadataExport": admin::MetadataExportRequest => admin::MetadataChangesResponse, read;
    }
}

fn read<R>(_: &R, path: &'static str) -> Method {
    Method::read(path)
}

fn local_read<R>(_: &R, path: &'static str) -> Method {
    Method::read(path).local()
}

fn write<R>(_: &R, path: &'static str) -> Method {
    Method::write(path)
}

fn read_if(path: &'static str, is_read: bool) -> Method {
    if is_read {
        Method::read(path)
    } else {
        Method::write(path)
    }
}

fn read_method(path: &'static str, is_local: bool) -> Method {
    if is_local {
        Method::read(path).local()
    } else {
        Method::read(path)
    }
}

fn transaction(txn: &TxnRequest, path: &'static str) -> Method {
    if has_only_ranges(txn, &|_| true) {
        read_method(path, has_only_ranges(txn, &|range| range.serializable))
    } else {
        Method::write(path)
    }
}

/// Whether every operation in both branches, however nested, is a range that satisfies `condition`.
fn has_only_ranges(txn: &TxnRequest, condition: &dyn Fn(&RangeRequest) -> bool) -> bool {
    txn.success
        .iter()
        .chain(&txn.failure)
        .all(|operation| match &operation.request {
            Some(request_op::Request::RequestRange(range)) => condition(range),
            Some(request_op::Request::RequestTxn(nested)) => has_only_ranges(nested, condition),
            _ => false,
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transaction_is_repeatable_only_without_writes_at_any_depth() {
        let reading = TxnRequest::new().then(RangeRequest::key("a"));
        assert!(reading.method().is_repeatable && reading.method().needs_leader);
        let nested = TxnRequest::new().otherwise(DeleteRangeRequest::key("a"));
        assert!(!reading.otherwise(nested).method().is_repeatable);
    }
}
