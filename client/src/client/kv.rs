//! Reads, writes, transactions and watches on keys.

use super::Client;
use crate::limits::LIST_PAGE_KEYS;
use crate::list::RangeCursor;
use crate::proto::*;
use crate::{ResponseStream, Result, StmBuilder, Watcher};

impl Client {
    /// Reads a key, or the keys that a [`RangeRequest`] selects. The read is linearizable by default.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/doc.rs"));
    /// # fn main() { run(async |client| {
    /// use ringd_client::proto::RangeRequest;
    ///
    /// client.put("users/ada", "1").await?;
    /// client.put("users/bob", "2").await?;
    /// assert!(client.get("users/eve").await?.kvs.is_empty());
    ///
    /// let first = client.get(RangeRequest::prefix("users/").with_limit(1)).await?;
    /// assert_eq!((first.kvs.len(), first.count, first.more), (1, 2, true));
    /// # Ok(()) }) }
    /// ```
    pub async fn get(&self, request: impl Into<RangeRequest>) -> Result<RangeResponse> {
        self.call(request.into()).await
    }

    /// Sets the value of a key. For a lease or other options, pass a [`PutRequest`] to [`Client::call`].
    pub async fn put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<PutResponse> {
        self.call(PutRequest::new(key, value)).await
    }

    /// Deletes a key, or the keys that a [`DeleteRangeRequest`] selects.
    pub async fn delete(&self, request: impl Into<DeleteRangeRequest>) -> Result<DeleteRangeResponse> {
        self.call(request.into()).await
    }

    /// Runs a transaction. One that only reads is retried like any read.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/doc.rs"));
    /// # fn main() { run(async |client| {
    /// use ringd_client::proto::{Compare, PutRequest, RangeRequest, TxnRequest, compare::CompareResult::Equal};
    ///
    /// let create = TxnRequest::new()
    ///     .when(Compare::version("owner", Equal, 0))
    ///     .then(PutRequest::new("owner", "ada"))
    ///     .otherwise(RangeRequest::key("owner"));
    /// assert!(client.txn(create.clone()).await?.succeeded);
    ///
    /// let second = client.txn(create).await?;
    /// assert!(!second.succeeded);
    /// assert_eq!(second.responses[0].as_range().unwrap().kvs[0].value, "ada");
    /// # Ok(()) }) }
    /// ```
    pub async fn txn(&self, request: TxnRequest) -> Result<TxnResponse> {
        self.call(request).await
    }

    /// Starts a transaction that is written as code, and runs again if another client changes what it has read.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/doc.rs"));
    /// # fn main() { run(async |client| {
    /// client.put("old", "value").await?;
    /// let rename = client.stm().run(|stm| async move {
    ///     stm.put("new", stm.get("old").await?.unwrap_or_default());
    ///     stm.delete("old");
    ///     Ok::<_, ringd_client::Error>(())
    /// });
    /// rename.await?;
    /// assert_eq!(client.get("new").await?.kvs[0].value, "value");
    /// # Ok(()) }) }
    /// ```
    pub fn stm(&self) -> StmBuilder {
        StmBuilder::new(self.channel.clone())
    }

    /// Discards the history before `revision`, for all keys and regardless of the namespace.
    pub async fn compact(&self, revision: i64) -> Result<CompactionResponse> {
        self.call(CompactionRequest {
            revision,
            physical: false,
        })
        .await
    }

    /// Reads a range in key order, in pages of at most `page_size` keys.
    ///
    /// All pages are from one revision, which is in their headers; watch from the next one to follow the changes. Each
    /// page has the `count` of the whole range, and its own timeout. The request's limit applies to all pages together.
    /// The stream fails with [`Reason::Compacted`](crate::Reason::Compacted) if that revision is compacted before the
    /// last page.
    pub fn get_pages(&self, request: RangeRequest, page_size: u32) -> ResponseStream<RangeResponse> {
        RangeCursor::start(&self.channel, request, page_size, false)
    }

    /// Like [`get_pages`](Self::get_pages), but the server chooses the size of the parts and sends them without waiting
    /// for further requests. On servers before etcd 3.7, and with revision filters, it falls back to pages.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/doc.rs"));
    /// # fn main() { run(async |client| {
    /// use ringd_client::proto::{RangeRequest, WatchCreateRequest};
    /// use std::collections::BTreeMap;
    ///
    /// # client.put("pods/a", "1").await?;
    /// let (mut cache, mut revision) = (BTreeMap::new(), 0);
    /// let mut parts = client.get_stream(RangeRequest::prefix("pods/"));
    /// while let Some(part) = parts.next().await.transpose()? {
    ///     revision = part.revision();
    ///     cache.extend(part.kvs.into_iter().map(|pair| (pair.key, pair.value)));
    /// }
    /// let changes = client.watch(WatchCreateRequest::prefix("pods/").with_start_revision(revision + 1)).await?;
    /// # assert_eq!(cache.len(), 1); drop(changes);
    /// # Ok(()) }) }
    /// ```
    pub fn get_stream(&self, request: RangeRequest) -> ResponseStream<RangeResponse> {
        RangeCursor::start(&self.channel, request, LIST_PAGE_KEYS, true)
    }

    /// Watches a key, or the keys that a [`WatchCreateRequest`] selects. Returns once a member that has a leader has
    /// created the watch.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/doc.rs"));
    /// # fn main() { run(async |client| {
    /// use ringd_client::proto::{WatchCreateRequest, event::EventType};
    ///
    /// let revision = client.put("jobs/1", "queued").await?.revision();
    /// client.delete("jobs/1").await?;
    ///
    /// let mut watcher = client.watch(WatchCreateRequest::prefix("jobs/").with_start_revision(revision)).await?;
    /// let mut seen = Vec::new();
    /// while let Some(response) = watcher.next().await.transpose()? {
    ///     seen.extend(response.events.iter().map(|event| event.r#type()));
    /// #   if seen.len() == 2 { break }
    /// }
    /// # assert_eq!(seen, [EventType::Put, EventType::Delete]);
    /// # Ok(()) }) }
    /// ```
    pub async fn watch(&self, request: impl Into<WatchCreateRequest>) -> Result<Watcher> {
        Watcher::start(&self.channel, request.into()).await
    }
}
