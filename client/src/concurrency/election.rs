//! Leader elections.

use super::Session;
use super::queue::{LockWaiterKey, owner_request, prefix_of};
use crate::proto::{event::EventType, *};
use crate::{Client, Error, ResponseStream, Result, Watcher};
use bytes::Bytes;
use futures_util::stream::try_unfold;
use std::collections::VecDeque;

impl Session {
    /// Waits, without a timeout, to become the leader of the election `name`, and publishes `value` as the leader.
    ///
    /// Candidates lead in the order in which they arrived. The election is shared with `etcdctl elect` and clientv3's
    /// `Election`. What [`Session::lock`] says about names and fencing applies here too.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/doc.rs"));
    /// # fn main() { run(async |client| {
    /// # async fn schedule_jobs() {}
    /// let session = client.session(std::time::Duration::from_secs(60)).await?;
    /// let leadership = session.campaign("elections/scheduler", "node-1").await?;
    /// assert_eq!(client.leader("elections/scheduler").await?.unwrap().kv.unwrap().value, "node-1");
    ///
    /// tokio::select! {
    ///     () = schedule_jobs() => leadership.resign().await?,
    ///     () = leadership.lost() => eprintln!("no longer the leader"),
    /// }
    /// # Ok(()) }) }
    /// ```
    ///
    /// # Cancel safety
    ///
    /// Dropping the future withdraws the candidacy, and deletes the session's key in the background.
    pub async fn campaign(&self, name: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<Leadership> {
        let value = Bytes::copy_from_slice(value.as_ref());
        LockWaiterKey::acquire(self, name.as_ref(), value).await.map(Leadership)
    }
}

/// A won election. Dropping it resigns in the background.
#[derive(Debug)]
#[must_use = "dropping the leadership resigns"]
pub struct Leadership(LockWaiterKey);

impl Leadership {
    /// The key that holds the leadership.
    pub fn key(&self) -> &[u8] {
        &self.0.key
    }

    /// The create revision of the key. It is greater for each successive leader.
    pub fn revision(&self) -> i64 {
        self.0.revision
    }

    /// The header of the response that confirmed the leadership.
    pub fn header(&self) -> &ResponseHeader {
        &self.0.header
    }

    /// A transaction condition that holds for as long as the leadership does.
    pub fn is_owner(&self) -> Compare {
        self.0.is_present()
    }

    /// Completes when the leadership is lost, because its key was deleted or the session ended. Cancel safe.
    pub async fn lost(&self) {
        self.0.lost().await;
    }

    /// Publishes a new value. Fails with [`Error::OwnershipLost`] if the leadership has been lost.
    pub async fn proclaim(&self, value: impl AsRef<[u8]>) -> Result<()> {
        self.0.set_value(value.as_ref()).await
    }

    /// Gives up the leadership, retrying until the session ends. The resignation continues if the future is dropped.
    pub async fn resign(self) -> Result<()> {
        self.0.release().await
    }
}

impl Client {
    /// Reads the current leader of the election `name`, if there is one.
    pub async fn leader(&self, name: impl AsRef<[u8]>) -> Result<Option<LeaderResponse>> {
        let mut response = self.get(owner_request(&prefix_of(name.as_ref()))).await?;
        Ok(response.kvs.pop().map(|pair| LeaderResponse {
            header: response.header,
            kv: Some(pair),
        }))
    }

    /// Follows the election `name`: yields the current leader, and then each new leader and proclaimed value. It waits
    /// while there is no leader or no connection. A leader that has already resigned again can be skipped.
    pub fn observe(&self, name: impl AsRef<[u8]>) -> ResponseStream<LeaderResponse> {
        let observer = ElectionObserver {
            client: self.with_timeout(None),
            prefix: prefix_of(name.as_ref()),
            watcher: None,
            has_leader: false,
            pending: VecDeque::new(),
            last_seen: None,
        };
        ResponseStream::new(try_unfold(observer, |mut observer| async move {
            let leader = observer.next().await?;
            Ok(Some((leader, observer)))
        }))
    }
}

struct ElectionObserver {
    client: Client,
    prefix: Bytes,
    /// Watches the leader's key, or the whole prefix if there is no leader. `None` when the leader has to be read.
    watcher: Option<Watcher>,
    has_leader: bool,
    /// The election leader's values from the last watch response that have not been returned to the caller yet.
    pending: VecDeque<LeaderResponse>,
    /// The last yielded version of the leader's key, which a read after a compaction can return again.
    last_seen: Option<KeyValue>,
}

impl ElectionObserver {
    async fn next(&mut self) -> Result<LeaderResponse> {
        loop {
            match self.pending.pop_front() {
                Some(leader) if leader.kv != self.last_seen => {
                    self.last_seen.clone_from(&leader.kv);
                    return Ok(leader);
                }
                Some(_) => {}
                None => match self.fetch().await {
                    Err(Error::Compacted { .. }) => self.watcher = None,
                    result => result?,
                },
            }
        }
    }

    async fn fetch(&mut self) -> Result<()> {
        let Some(watcher) = &mut self.watcher else {
            return self.read_leader().await;
        };
        let response = watcher.next().await.transpose()?.unwrap_or_default();
        let is_proclamation = |event: &Event| self.has_leader && event.r#type() == EventType::Put;
        if response.events.is_empty() || !response.events.iter().all(is_proclamation) {
            self.watcher = None;
        }
        let proclamations = response.events.into_iter().take_while(is_proclamation);
        self.pending.extend(proclamations.map(|event| LeaderResponse {
            header: response.header,
            kv: event.kv,
        }));
        Ok(())
    }

    async fn read_leader(&mut self) -> Result<()> {
        let mut response = self.client.get(owner_request(&self.prefix)).await?;
        let leader = response.kvs.pop();
        let request = match &leader {
            Some(pair) => WatchCreateRequest::key(&pair.key),
            None => WatchCreateRequest::prefix(&self.prefix),
        };
        self.has_leader = leader.is_some();
        self.pending.extend(leader.map(|pair| LeaderResponse {
            header: response.header,
            kv: Some(pair),
        }));
        self.watcher = Some(
            self.client
                .watch(request.with_start_revision(response.revision() + 1))
                .await?,
        );
        Ok(())
    }
}
