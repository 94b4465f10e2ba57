//! The table of gRPC methods: their paths, permissions and handlers.

use ringd_rpc::grpc::{Request, Status};
use ringd_state_machine::state_table::Operation;

/// Passes the method table to the macro `$then`. Each line has: the `Method` variant, the service and method name of
/// the path, the [`Permission`] required while authentication is enabled, the kind of handler, and the handler.
///
/// A `unary` handler is an `async` function of a [`Context`](super::core::Context) and the decoded request. A `direct`
/// handler runs without a task, and takes `CallParts`, the connections, the caller and the encoded message. The kinds
/// `with_…` are direct handlers that also take the part of the serve core which the kind names.
macro_rules! methods {
    ($then:ident) => {
        $then! {
            Range = "etcdserverpb.KV" "Range" keys with_hints kv::range;
            RangeStream = "etcdserverpb.KV" "RangeStream" keys direct range_stream::range_stream;
            Put = "etcdserverpb.KV" "Put" keys direct kv::put;
            DeleteRange = "etcdserverpb.KV" "DeleteRange" keys direct kv::delete_range;
            Txn = "etcdserverpb.KV" "Txn" keys direct kv::txn;
            Compact = "etcdserverpb.KV" "Compact" root unary kv::compact;
            Watch = "etcdserverpb.Watch" "Watch" keys with_watches watch::message;
            LeaseGrant = "etcdserverpb.Lease" "LeaseGrant" user unary leases::service::grant;
            LeaseRevoke = "etcdserverpb.Lease" "LeaseRevoke" user unary leases::service::revoke;
            LeaseKeepAlive = "etcdserverpb.Lease" "LeaseKeepAlive" keys with_leases keep_alive::receive;
            LeaseTimeToLive = "etcdserverpb.Lease" "LeaseTimeToLive" user with_leases leases::service::time_to_live;
            LeaseLeases = "etcdserverpb.Lease" "LeaseLeases" user direct leases::service::leases;
            MemberAdd = "etcdserverpb.Cluster" "MemberAdd" root unary cluster::add;
            MemberRemove = "etcdserverpb.Cluster" "MemberRemove" root unary cluster::remove;
            MemberUpdate = "etcdserverpb.Cluster" "MemberUpdate" root unary cluster::update;
            MemberList = "etcdserverpb.Cluster" "MemberList" user unary cluster::list;
            MemberPromote = "etcdserverpb.Cluster" "MemberPromote" root unary cluster::promote;
            Alarm = "etcdserverpb.Maintenance" "Alarm" user unary maintenance::alarm;
            Status = "etcdserverpb.Maintenance" "Status" user unary maintenance::status;
            Defragment = "etcdserverpb.Maintenance" "Defragment" root unary defragment::defragment;
            Hash = "etcdserverpb.Maintenance" "Hash" root direct hash::hash;
            HashKv = "etcdserverpb.Maintenance" "HashKV" root direct hash::hash_kv;
            Snapshot = "etcdserverpb.Maintenance" "Snapshot" root direct backup::snapshot;
            MoveLeader = "etcdserverpb.Maintenance" "MoveLeader" root unary cluster::move_leader;
            Downgrade = "etcdserverpb.Maintenance" "Downgrade" root unary downgrade::downgrade;
            AuthEnable = "etcdserverpb.Auth" "AuthEnable" keys unary auth::enable;
            AuthDisable = "etcdserverpb.Auth" "AuthDisable" keys unary auth::disable;
            AuthStatus = "etcdserverpb.Auth" "AuthStatus" anybody unary auth::status;
            Authenticate = "etcdserverpb.Auth" "Authenticate" anybody unary auth::authenticate;
            UserAdd = "etcdserverpb.Auth" "UserAdd" keys unary auth::user_add;
            UserGet = "etcdserverpb.Auth" "UserGet" keys unary auth::user_get;
            UserList = "etcdserverpb.Auth" "UserList" keys unary auth::user_list;
            UserDelete = "etcdserverpb.Auth" "UserDelete" keys unary auth::user_delete;
            UserChangePassword = "etcdserverpb.Auth" "UserChangePassword" keys unary auth::user_change_password;
            UserGrantRole = "etcdserverpb.Auth" "UserGrantRole" keys unary auth::user_grant_role;
            UserRevokeRole = "etcdserverpb.Auth" "UserRevokeRole" keys unary auth::user_revoke_role;
            RoleAdd = "etcdserverpb.Auth" "RoleAdd" keys unary auth::role_add;
            RoleGet = "etcdserverpb.Auth" "RoleGet" keys unary auth::role_get;
            RoleList = "etcdserverpb.Auth" "RoleList" keys unary auth::role_list;
            RoleDelete = "etcdserverpb.Auth" "RoleDelete" keys unary auth::role_delete;
            RoleGrantPermission = "etcdserverpb.Auth" "RoleGrantPermission" keys unary auth::role_grant_permission;
            RoleRevokePermission = "etcdserverpb.Auth" "RoleRevokePermission" keys unary auth::role_revoke_permission;
            Usage = "ringdpb.Diagnostics" "Usage" root direct diagnostics::usage;
            Load = "ringdpb.Diagnostics" "Load" root unary diagnostics::load;
            Settings = "ringdpb.Diagnostics" "Settings" root unary diagnostics::settings;
            Clients = "ringdpb.Diagnostics" "Clients" root unary diagnostics::clients;
            Lock = "v3lockpb.Lock" "Lock" keys unary lock::lock;
            Unlock = "v3lockpb.Lock" "Unlock" keys unary lock::unlock;
            Campaign = "v3electionpb.Election" "Campaign" keys unary election::campaign;
            Proclaim = "v3electionpb.Election" "Proclaim" keys unary election::proclaim;
            Leader = "v3electionpb.Election" "Leader" keys unary election::leader;
            Observe = "v3electionpb.Election" "Observe" keys direct election::observe;
            Resign = "v3electionpb.Election" "Resign" keys unary election::resign;
            HealthCheck = "grpc.health.v1.Health" "Check" anybody unary maintenance::health_check;
            HealthWatch = "grpc.health.v1.Health" "Watch" anybody with_health maintenance::health_watch;
            HealthList = "grpc.health.v1.Health" "List" anybody with_health maintenance::health_list;
            Reflection = "grpc.reflection.v1.ServerReflection" "ServerReflectionInfo" anybody direct reflection::info;
            OldReflection = "grpc.reflection.v1alpha.ServerReflection" "ServerReflectionInfo" anybody
                direct reflection::old_info;
            MemberRoles = "ringdpb.Admin" "MemberRoles" user unary admin::member_roles;
            QuotaSet = "ringdpb.Admin" "QuotaSet" root unary quotas::set;
            QuotaDelete = "ringdpb.Admin" "QuotaDelete" root unary quotas::delete;
            QuotaList = "ringdpb.Admin" "QuotaList" root unary quotas::list;
            StandbyStatus = "ringdpb.Admin" "StandbyStatus" root unary standby::status;
            StandbyChange = "ringdpb.Admin" "StandbyChange" root unary standby::change;
            StandbyAppend = "ringdpb.Admin" "StandbyAppend" root unary standby::append;
            AccountsExport = "ringdpb.Admin" "AccountsExport" root unary standby::export_accounts;
            MetadataChanges = "ringdpb.Admin" "MetadataChanges" root unary metadata::changes;
            MetadataExport = "ringdpb.Admin" "MetadataExport" root unary metadata::export;
        }
    };
}
pub(super) use methods;

/// The permission that a method requires while authentication is enabled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Permission {
    /// No permission is required; anonymous callers are allowed.
    Anybody,
    /// Any user, authenticated by token or client certificate.
    User,
    /// A user with the role `root`.
    Root,
    /// The permission depends on the keys or users in the request, and is checked where the request is executed.
    Keys,
}

macro_rules! permission {
    (anybody) => {
        Permission::Anybody
    };
    (user) => {
        Permission::User
    };
    (root) => {
        Permission::Root
    };
    (keys) => {
        Permission::Keys
    };
}

macro_rules! define {
    ($($variant:ident = $service:literal $name:literal $permission:ident $kind:ident $handler:path;)*) => {
        /// A gRPC method of the API.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        #[allow(missing_docs)]
        pub enum Method {
            $($variant,)*
        }

        impl Method {
            /// All gRPC methods.
            pub const ALL: &[Method] = &[$(Method::$variant,)*];

            /// The service and method name in the path.
            pub fn path(self) -> (&'static str, &'static str) {
                match self {
                    $(Method::$variant => ($service, $name),)*
                }
            }

            /// A method name that is unique across the services, for logs and load reports.
            pub fn name(self) -> &'static str {
                match self {
                    $(Method::$variant => stringify!($variant),)*
                }
            }

            /// The permission required while authentication is enabled.
            pub fn permission(self) -> Permission {
                match self {
                    $(Method::$variant => permission!($permission),)*
                }
            }

            /// The gRPC method of a request. The path is split into service and method only to word the error.
            pub fn of(request: &Request<'_>) -> Result<Method, Status> {
                let path = request.path();
                $(if path == concat!("/", $service, "/", $name).as_bytes() {
                    return Ok(Method::$variant);
                })*
                request.method().and_then(|(service, name)| Method::find(service, name))
            }

            fn find(service: &str, name: &str) -> Result<Method, Status> {
                match (service, name) {
                    $(($service, $name) => Ok(Method::$variant),)*
                    _ if Method::ALL.iter().any(|method| method.path().0 == service) => {
                        Err(Status::unknown_method(name, service))
                    }
                    _ => Err(Status::unknown_service(service)),
                }
            }
        }
    };
}
methods!(define);

impl Method {
    /// The method's row in the table of states. A transaction that writes is a `Write` too, which apply decides.
    #[inline]
    pub fn operation(self) -> Operation {
        use Method::*;
        match self {
            HealthCheck | HealthList | Reflection | OldReflection => Operation::Probe,
            // It sends the status only once, so it waits until that is SERVING.
            HealthWatch => Operation::Administer,
            Status | MemberRoles => Operation::Status,
            Range | RangeStream | Txn | Watch | Leader | Observe => Operation::Read,
            Put | DeleteRange | Compact | LeaseGrant | LeaseRevoke | LeaseKeepAlive => Operation::Write,
            Lock | Unlock | Campaign | Proclaim | Resign => Operation::Write,
            AuthEnable | AuthDisable | UserAdd | UserDelete | UserChangePassword => Operation::Write,
            UserGrantRole | UserRevokeRole | RoleAdd | RoleDelete => Operation::Write,
            RoleGrantPermission | RoleRevokePermission => Operation::Write,
            Hash | HashKv => Operation::Hash,
            Snapshot => Operation::Backup,
            LeaseTimeToLive | LeaseLeases | Alarm | Defragment | MoveLeader | Downgrade => Operation::Administer,
            MemberAdd | MemberRemove | MemberUpdate | MemberList | MemberPromote => Operation::Administer,
            AuthStatus | Authenticate | UserGet | UserList | RoleGet | RoleList => Operation::Administer,
            Usage | Load | Settings | Clients | QuotaSet | QuotaDelete | QuotaList => Operation::Administer,
            StandbyStatus | StandbyChange | StandbyAppend | AccountsExport => Operation::Administer,
            MetadataChanges | MetadataExport => Operation::Administer,
        }
    }

    /// Whether the method belongs to a ringd-specific service, which etcd lacks.
    pub fn is_extension(self) -> bool {
        self.path().0.starts_with("ringdpb.")
    }

    /// Whether the server may send more than one message.
    pub(super) fn streams_responses(self) -> bool {
        self.is_endless() || matches!(self, Method::RangeStream | Method::Snapshot)
    }

    /// Whether the call stays open until the client cancels it or the member stops.
    pub fn is_endless(self) -> bool {
        self.streams_requests() || matches!(self, Method::HealthWatch | Method::Observe)
    }

    /// Whether the caller may send more than one message.
    pub fn streams_requests(self) -> bool {
        matches!(
            self,
            Method::Watch | Method::LeaseKeepAlive | Method::Reflection | Method::OldReflection
        )
    }

    /// Whether the method is a write whose async handler may produce a long response.
    pub(super) fn has_long_write_response(self) -> bool {
        use Method::{Alarm, Campaign, Lock, MemberAdd, MemberPromote, MemberRemove, MemberUpdate};
        matches!(
            self,
            Alarm | Campaign | Lock | MemberAdd | MemberPromote | MemberRemove | MemberUpdate
        )
    }

    /// Whether the call has one request and one response.
    pub fn is_unary(self) -> bool {
        !self.streams_responses()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn find_resolves_every_path_and_rejects_unknown_ones() {
        for method in Method::ALL {
            let (service, name) = method.path();
            assert_eq!(Method::find(service, name), Ok(*method));
        }
        let text = |service, name| Method::find(service, name).unwrap_err().message.into_owned();
        assert_eq!(
            text("etcdserverpb.KV", "Get"),
            "unknown method Get for service etcdserverpb.KV"
        );
        assert_eq!(text("x.Y", "Z"), "unknown service x.Y");
    }
}
