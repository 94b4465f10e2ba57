//! The methods that the scenarios call, and what they learn from a response.

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RpcMethod {
    #[default]
    Put,
    Txn,
    Range,
    /// A Range request whose returned keys are collected in [`ScannedResponse::listed`].
    ListKeys,
    RangeStream,
    Compact,
    Watch,
    LeaseGrant,
    LeaseRevoke,
    LeaseKeepAlive,
    DeleteRange,
    LeaseTimeToLive,
    AuthEnable,
    Authenticate,
    UserAdd,
    UserList,
    UserGrantRole,
    RoleAdd,
    RoleGrantPermission,
    Lock,
    Unlock,
}

impl RpcMethod {
    pub const COUNT: usize = RpcMethod::Unlock as usize + 1;

    #[inline]
    pub fn is_bidirectional(self) -> bool {
        matches!(self, RpcMethod::Watch | RpcMethod::LeaseKeepAlive)
    }

    pub fn path(self) -> &'static str {
        match self {
            RpcMethod::Put => "/etcdserverpb.KV/Put",
            RpcMethod::Txn => "/etcdserverpb.KV/Txn",
            RpcMethod::Range | RpcMethod::ListKeys => "/etcdserverpb.KV/Range",
            RpcMethod::RangeStream => "/etcdserverpb.KV/RangeStream",
            RpcMethod::Compact => "/etcdserverpb.KV/Compact",
            RpcMethod::Watch => "/etcdserverpb.Watch/Watch",
            RpcMethod::LeaseGrant => "/etcdserverpb.Lease/LeaseGrant",
            RpcMethod::LeaseRevoke => "/etcdserverpb.Lease/LeaseRevoke",
            RpcMethod::LeaseKeepAlive => "/etcdserverpb.Lease/LeaseKeepAlive",
            RpcMethod::DeleteRange => "/etcdserverpb.KV/DeleteRange",
            RpcMethod::LeaseTimeToLive => "/etcdserverpb.Lease/LeaseTimeToLive",
            RpcMethod::AuthEnable => "/etcdserverpb.Auth/AuthEnable",
            RpcMethod::Authenticate => "/etcdserverpb.Auth/Authenticate",
            RpcMethod::UserAdd => "/etcdserverpb.Auth/UserAdd",
            RpcMethod::UserList => "/etcdserverpb.Auth/UserList",
            RpcMethod::UserGrantRole => "/etcdserverpb.Auth/UserGrantRole",
            RpcMethod::RoleAdd => "/etcdserverpb.Auth/RoleAdd",
            RpcMethod::RoleGrantPermission => "/etcdserverpb.Auth/RoleGrantPermission",
            RpcMethod::Lock => "/v3lockpb.Lock/Lock",
            RpcMethod::Unlock => "/v3lockpb.Lock/Unlock",
        }
    }
}

/// How much of its responses a connection reads. Less costs less CPU.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum Detail {
    /// No rows and no events.
    Brief,
    /// Events without their keys.
    Revisions,
    #[default]
    Full,
    /// Copies of the messages in [`ScannedResponse::copies`], and no fields.
    Copies,
}

/// A `KeyValue`'s metadata, without the key and value bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyValueMetadata {
    pub mod_revision: i64,
    pub version: u64,
    pub value_bytes: u32,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Event {
    pub key_hash: u32,
    pub row: KeyValueMetadata,
    pub deleted: bool,
}

/// One key-value returned by a [`RpcMethod::ListKeys`] call.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ListedKey {
    pub key_hash: u32,
    /// The key's last bytes; zeros if it is shorter.
    pub suffix: [u8; 8],
    pub row: KeyValueMetadata,
}

/// The fields extracted so far from a stream's responses.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ScannedResponse {
    pub messages: u64,
    pub bytes: u64,
    /// The server answered "too many requests" and did nothing.
    pub refused: bool,
    /// Why the call failed, on a client that reports errors.
    pub error: Option<String>,
    pub revision: i64,
    pub succeeded: bool,
    pub more: bool,
    /// The messages that report a created watch, or a lease with a positive TTL.
    pub alive: usize,
    pub cancelled: bool,
    /// The revision of the last progress notification of a watch.
    pub progress: i64,
    pub lease: i64,
    /// The number of keys in the requested range, regardless of the limit.
    pub count: u64,
    pub rows: u64,
    pub value_bytes: u64,
    /// The metadata of the last `KeyValue` read, and its key.
    pub row: KeyValueMetadata,
    pub key: Vec<u8>,
    /// Completely parsed watch events; the caller drains them.
    pub events: Vec<Event>,
    pub listed: Vec<ListedKey>,
    /// Complete messages; the caller drains them.
    pub copies: Vec<Vec<u8>>,
}

impl ScannedResponse {
    /// Forgets all fields, but keeps the buffers.
    #[inline]
    pub(super) fn clear(&mut self) {
        self.key.clear();
        self.events.clear();
        *self = ScannedResponse {
            key: std::mem::take(&mut self.key),
            events: std::mem::take(&mut self.events),
            ..ScannedResponse::default()
        };
    }
}

pub fn key_hash(key: &[u8]) -> u32 {
    ringd_disk::crc::crc32c(key)
}
