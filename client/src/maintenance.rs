//! The Maintenance service: status, alarms, backups and upkeep.

use crate::proto::{alarm_request::AlarmAction, downgrade_request::DowngradeAction, *};
use crate::{Method, ResponseStream, Result, call::Channel};

const SNAPSHOT: Method = Method::read("/etcdserverpb.Maintenance/Snapshot").local();

/// The maintenance calls of a [`Client`](crate::Client). Most concern the member that serves them, so choose it with
/// [`Client::with_endpoint`](crate::Client::with_endpoint).
///
/// ```
/// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/doc.rs"));
/// # fn main() { run(async |client| {
/// for endpoint in client.endpoints() {
///     let status = client.with_endpoint(&endpoint)?.maintenance().status().await?;
///     println!("{endpoint}: version {}, {} bytes", status.version, status.db_size);
/// #   assert!(status.db_size > 0);
/// }
/// # Ok(()) }) }
/// ```
#[derive(Clone, Copy, Debug)]
pub struct Maintenance<'a>(pub(crate) &'a Channel);

impl Maintenance<'_> {
    /// Returns the member's version, sizes and Raft state.
    pub async fn status(self) -> Result<StatusResponse> {
        self.0.call(StatusRequest {}).await
    }

    /// Lists the cluster's active alarms.
    pub async fn alarms(self) -> Result<AlarmResponse> {
        self.0.call(AlarmRequest::default()).await
    }

    /// Clears one of the [`alarms`](Self::alarms).
    pub async fn disarm(self, alarm: AlarmMember) -> Result<AlarmResponse> {
        let AlarmMember { member_id, alarm } = alarm;
        self.0
            .call(AlarmRequest {
                action: AlarmAction::Deactivate.into(),
                member_id,
                alarm,
            })
            .await
    }

    /// Returns the member's free space to the file system. On etcd this can need a longer timeout.
    pub async fn defragment(self) -> Result<DefragmentResponse> {
        self.0.call(DefragmentRequest {}).await
    }

    /// Hashes the member's keys up to `revision`, or up to the current revision if it is 0.
    pub async fn hash_kv(self, revision: i64) -> Result<HashKvResponse> {
        self.0.call(HashKvRequest { revision }).await
    }

    /// Streams a backup of the member. The backup file is the concatenation of all `blob` fields, and is complete only
    /// if the stream ends without an error.
    pub async fn snapshot(self) -> Result<ResponseStream<SnapshotResponse>> {
        self.0.server_stream(SNAPSHOT, &SnapshotRequest {}).await
    }

    /// Transfers the leadership to the member `target_id`. Only the current leader accepts this call.
    pub async fn move_leader(self, target_id: u64) -> Result<MoveLeaderResponse> {
        self.0.call(MoveLeaderRequest { target_id }).await
    }

    /// Validates, enables or cancels a downgrade of the cluster to `version`, such as `"3.6"`.
    pub async fn downgrade(self, action: DowngradeAction, version: impl Into<String>) -> Result<DowngradeResponse> {
        self.0
            .call(DowngradeRequest {
                action: action.into(),
                version: version.into(),
            })
            .await
    }
}
