//! Common calls, as methods of [`Server`], [`Channel`] and [`Stream`]. Those that return no `Result` must succeed.

use std::path::PathBuf;
use std::process::Command;

use prost::Message;
use ringd_proto::etcdserverpb as pb;

use super::grpc::{Channel, Status, Stream};
use super::server::Server;
use super::{block_on, cli, etcd, wait};

impl Server {
    /// Opens a new connection.
    pub async fn channel(&self) -> Channel {
        Channel::connect(&self.address()).await.expect("a connection")
    }

    /// Runs `calls` with a new connection on a new runtime, so it is not for async code.
    pub fn with_channel<T>(&self, calls: impl AsyncFnOnce(Channel) -> T) -> T {
        block_on(async { calls(self.channel().await).await })
    }

    /// Makes a call on a new connection and a new runtime, so it is not for async code.
    pub fn try_call<R: Message + Default>(&self, method: &str, request: &impl Message) -> Result<R, Status> {
        block_on(async { self.channel().await.call(method, request).await })
    }

    /// As `try_call`, for a call that must succeed.
    pub fn call<R: Message + Default>(&self, method: &str, request: &impl Message) -> R {
        self.try_call(method, request).expect(method)
    }

    /// Puts a key, and returns the revision.
    pub fn put(&self, key: &str, value: impl AsRef<[u8]>) -> i64 {
        block_on(async { self.channel().await.put(key, value).await })
    }

    /// Compacts, and waits until the server has removed the records.
    pub fn compact(&self, revision: i64) {
        block_on(async { self.channel().await.compact(revision, true).await });
    }

    /// The hash at `revision`, the compact revision that is reported with it, and the server's revision.
    pub fn hash(&self, revision: i64) -> (u32, i64, i64) {
        let hash: pb::HashKvResponse = self.call(etcd::HASH_KV, &pb::HashKvRequest { revision });
        let header = hash.header.expect("a header");
        (hash.hash, hash.compact_revision, header.revision)
    }

    /// A ringctl command against this server, with time limits for a loaded machine. Spaces separate its arguments.
    pub fn ringctl(&self, line: &str) -> Command {
        let mut command = Command::new(cli::ringctl_path());
        command.env_clear().arg(format!("--endpoints={}", self.address()));
        command
            .args(["--dial-timeout=60s", "--command-timeout=60s"])
            .args(line.split(' '));
        command
    }

    /// The body of `/metrics`.
    pub fn metrics(&self) -> String {
        self.http_body("/metrics").expect("metrics")
    }

    /// The value of a series without labels.
    pub fn metric(&self, name: &str) -> f64 {
        let metrics = self.metrics();
        let value = metrics
            .lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        value.expect("the series").parse().expect("a number")
    }

    /// Removes ringd's page file.
    pub fn remove_page_file(&self) {
        std::fs::remove_file(self.page_file()).expect("a page file");
    }

    /// The path of ringd's page file. The directory may be that of an earlier release.
    pub fn page_file(&self) -> PathBuf {
        let [new, old] = ["db", "db.ringd"].map(|name| self.data_directory().join("member/snap").join(name));
        if old.is_file() { old } else { new }
    }
}

impl Channel {
    /// Puts a key, and returns the revision.
    pub async fn try_put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<i64, Status> {
        let response: pb::PutResponse = self.call(etcd::PUT, &etcd::put(key, value)).await?;
        Ok(response.header.expect("a header").revision)
    }

    /// As `try_put`, for a put that must succeed.
    pub async fn put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> i64 {
        self.try_put(key, value).await.expect("a put")
    }

    /// Sends a put, and returns the whole response.
    pub async fn put_with(&self, request: &pb::PutRequest) -> pb::PutResponse {
        self.call(etcd::PUT, request).await.expect("a put")
    }

    /// Reads keys.
    pub async fn range(&self, request: &pb::RangeRequest) -> pb::RangeResponse {
        self.call(etcd::RANGE, request).await.expect("a read")
    }

    /// Deletes keys.
    pub async fn delete(&self, request: &pb::DeleteRangeRequest) -> pb::DeleteRangeResponse {
        self.call(etcd::DELETE_RANGE, request).await.expect("a delete")
    }

    /// Runs a txn, whose compares may fail.
    pub async fn txn(&self, request: &pb::TxnRequest) -> pb::TxnResponse {
        self.call(etcd::TXN, request).await.expect("a txn")
    }

    /// Raises, clears or lists alarms.
    pub async fn alarm(&self, request: &pb::AlarmRequest) -> pb::AlarmResponse {
        self.call(etcd::ALARM, request).await.expect("alarms")
    }

    /// Lists all alarms.
    pub async fn alarms(&self) -> pb::AlarmResponse {
        self.alarm(&pb::AlarmRequest::default()).await
    }

    /// Grants a lease of `ttl` seconds.
    pub async fn grant_lease(&self, id: i64, ttl: i64) {
        let request = etcd::grant_lease(id, ttl);
        let _: pb::LeaseGrantResponse = self.call(etcd::LEASE_GRANT, &request).await.expect("a lease");
    }

    /// Lists the leases.
    pub async fn leases(&self) -> pb::LeaseLeasesResponse {
        self.call(etcd::LEASE_LEASES, &()).await.expect("the leases")
    }

    /// Lists the members that this one knows.
    pub async fn members(&self) -> pb::MemberListResponse {
        self.call(etcd::MEMBER_LIST, &()).await.expect("the members")
    }

    /// Asks for a watch on a new stream, and leaves the response unread.
    pub async fn watch(&self, request: pb::WatchCreateRequest) -> Stream {
        let mut stream = self.stream(etcd::WATCH, &[]).await.expect("a stream");
        stream.create_watch(request);
        stream
    }

    /// Compacts. If `physical`, also waits until the server has removed the records.
    pub async fn compact(&self, revision: i64, physical: bool) {
        let request = pb::CompactionRequest { revision, physical };
        let _: pb::CompactionResponse = self.call(etcd::COMPACT, &request).await.expect("a compaction");
    }

    /// Defragments. In ringd this also writes a checkpoint.
    pub async fn defragment(&self) {
        let request = pb::DefragmentRequest {};
        let _: pb::DefragmentResponse = self.call(etcd::DEFRAGMENT, &request).await.expect("a defragmentation");
    }

    /// The member's status.
    pub async fn status(&self) -> pb::StatusResponse {
        self.call(etcd::STATUS, &pb::StatusRequest {}).await.expect("a status")
    }

    /// Sends the only request of a call, and leaves the response unread.
    pub async fn begin(&self, method: &str, request: &impl Message) -> Stream {
        let mut stream = self.stream(method, &[]).await.expect("a call");
        stream.send(request).expect("a request");
        stream.finish_sending().expect("the request's end");
        stream
    }
}

impl Stream {
    /// Asks for a watch, and leaves the response unread.
    pub fn create_watch(&mut self, request: pb::WatchCreateRequest) {
        self.send(&etcd::create_watch(request)).expect("a create request");
    }

    /// The next response of a watch stream.
    pub async fn watch_response(&mut self) -> pb::WatchResponse {
        let next = tokio::time::timeout(wait::LIMIT, self.next::<pb::WatchResponse>()).await;
        let response = next.expect("a response in time").expect("no error");
        response.expect("an open stream")
    }
}
