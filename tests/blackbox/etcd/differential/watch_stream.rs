//! One watch stream of one server: records what each watch received, and checks the watch guarantees.
//!
//! The batching of events into responses is timing-dependent and not compared. Checked per server: revisions never
//! decrease, the events of one revision arrive together, and no event arrives after a progress response covered it.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::Duration,
};

use bytes::Bytes;
use ringd_proto::{etcdserverpb as pb, mvccpb};
use tokio::time::{Instant, timeout_at};

use super::responses;
use support::{
    etcd,
    grpc::{Channel, Status, Stream},
};

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// Interval between repeated progress requests: etcd does not respond while a watch is unsynced.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(30);

/// An item that a watch received, and that the same watch on the other server must receive too.
#[derive(Clone, Debug, PartialEq)]
pub enum ReceivedWatchItem {
    /// A put or delete event.
    Event(mvccpb::Event),
    /// Cancellation of the watch, with the compact revision and the reason.
    Canceled(i64, String),
}

/// A watch stream, and the items that its watches received.
pub struct WatchStream {
    stream: Stream,
    created: VecDeque<pb::WatchResponse>,
    seen: BTreeMap<i64, Vec<ReceivedWatchItem>>,
    positions: BTreeMap<i64, i64>,
    fragments: BTreeMap<i64, bool>,
    progress: i64,
    /// The watches that existed at the last progress response. A newer watch may still receive older events.
    covered_by_progress: BTreeSet<i64>,
    /// The watches with `progress_notify`. ringd may notify them at any time, if they are on a prefix.
    notified: BTreeSet<i64>,
    /// True for a server whose progress responses may overtake events.
    progress_overtakes: bool,
    fragment_count: u64,
}

impl WatchStream {
    /// Opens a stream.
    pub async fn open(channel: &Channel) -> Result<Self, String> {
        let stream = channel
            .stream(etcd::WATCH, &[])
            .await
            .map_err(|status| format!("{status:?}"))?;
        Ok(Self {
            stream,
            created: VecDeque::new(),
            seen: BTreeMap::new(),
            positions: BTreeMap::new(),
            fragments: BTreeMap::new(),
            progress: 0,
            covered_by_progress: BTreeSet::new(),
            notified: BTreeSet::new(),
            progress_overtakes: false,
            fragment_count: 0,
        })
    }

    /// Allows events after a progress response that covers them, as etcd before 3.5.13 sends them.
    pub fn let_progress_overtake(&mut self) {
        self.progress_overtakes = true;
    }

    /// Sends a request without waiting for a response.
    pub fn send(&mut self, request: &pb::WatchRequest) -> Result<(), String> {
        self.stream.send(request).map_err(|status| format!("{status:?}"))
    }

    /// Sends a create request and returns the `created` response.
    pub async fn create(&mut self, request: &pb::WatchRequest) -> Result<pb::WatchResponse, String> {
        self.send(request)?;
        let deadline = Instant::now() + RESPONSE_TIMEOUT;
        loop {
            if let Some(created) = self.created.pop_front() {
                if let Some(pb::watch_request::RequestUnion::CreateRequest(create)) = &request.request_union
                    && create.progress_notify
                    && !created.canceled
                {
                    self.notified.insert(created.watch_id);
                }
                return Ok(created);
            }
            self.receive(deadline).await?;
        }
    }

    /// Cancels an existing watch and waits for the confirmation.
    pub async fn cancel(&mut self, watch_id: i64) -> Result<(), String> {
        self.send(&etcd::cancel_watch(watch_id))?;
        self.wait_for_end(watch_id).await
    }

    /// Waits until the server reports a watch as canceled.
    pub async fn wait_for_end(&mut self, watch_id: i64) -> Result<(), String> {
        let deadline = Instant::now() + RESPONSE_TIMEOUT;
        while !self
            .seen
            .get(&watch_id)
            .is_some_and(|seen| matches!(seen.last(), Some(ReceivedWatchItem::Canceled(..))))
        {
            self.receive(deadline).await?;
        }
        Ok(())
    }

    /// Waits until a progress response shows that every watch of this stream has reached `revision`.
    pub async fn wait_for_progress(&mut self, revision: i64) -> Result<(), String> {
        let deadline = Instant::now() + RESPONSE_TIMEOUT;
        while self.progress < revision {
            if Instant::now() > deadline {
                return Err(format!(
                    "no progress to revision {revision} within {RESPONSE_TIMEOUT:?}, only {}",
                    self.progress
                ));
            }
            self.send(&etcd::request_progress())?;
            self.receive_until(Instant::now() + PROGRESS_INTERVAL, revision).await?;
        }
        Ok(())
    }

    async fn receive_until(&mut self, end: Instant, revision: i64) -> Result<(), String> {
        while self.progress < revision {
            match timeout_at(end, self.stream.next_raw()).await {
                Err(_) => return Ok(()),
                Ok(response) => self.handle_message(response)?,
            }
        }
        Ok(())
    }

    /// Processes all responses that arrive within `time`.
    pub async fn receive_for(&mut self, time: Duration) -> Result<(), String> {
        self.receive_until(Instant::now() + time, i64::MAX).await
    }

    /// Requests progress once, waits for `time`, and returns the latest progress revision, which may be an older one.
    pub async fn request_progress(&mut self, time: Duration) -> Result<i64, String> {
        self.send(&etcd::request_progress())?;
        self.receive_for(time).await?;
        Ok(self.progress)
    }

    /// Number of responses that had the `fragment` flag set.
    pub fn fragments(&self) -> u64 {
        self.fragment_count
    }

    /// Number of items received since the last `take_seen`.
    pub fn seen_count(&self) -> usize {
        self.seen.values().map(Vec::len).sum()
    }

    /// The items that each watch received since the last call.
    pub fn take_seen(&mut self) -> BTreeMap<i64, Vec<ReceivedWatchItem>> {
        std::mem::take(&mut self.seen)
    }

    async fn receive(&mut self, deadline: Instant) -> Result<(), String> {
        let response = timeout_at(deadline, self.stream.next_raw()).await;
        self.handle_message(
            response.map_err(|_| format!("a watch stream did not respond within {RESPONSE_TIMEOUT:?}"))?,
        )
    }

    fn handle_message(&mut self, message: Result<Option<Bytes>, Status>) -> Result<(), String> {
        let message = message
            .map_err(|status| format!("a watch stream failed: {status:?}"))?
            .ok_or("a watch stream ended unexpectedly")?;
        let response: pb::WatchResponse = responses::read(&message)?;
        let id = response.watch_id;
        if response.created {
            self.positions.insert(id, 0);
            self.covered_by_progress.remove(&id);
            self.notified.remove(&id);
            self.created.push_back(response);
        } else if response.canceled {
            let seen = ReceivedWatchItem::Canceled(response.compact_revision, response.cancel_reason);
            self.seen.entry(id).or_default().push(seen);
            if response.compact_revision != 0 {
                // The server keeps the id, and reports no progress, until the client cancels too.
                self.send(&etcd::cancel_watch(id))?;
            }
        } else if response.events.is_empty() {
            self.handle_progress(&response)?;
        } else {
            self.handle_events(response)?;
        }
        Ok(())
    }

    fn handle_progress(&mut self, response: &pb::WatchResponse) -> Result<(), String> {
        let revision = response.header.as_ref().map_or(0, |header| header.revision);
        let id = response.watch_id;
        if id != -1 && self.notified.contains(&id) {
            // From now on, an event up to this revision is out of order.
            return match self.positions.insert(id, revision) {
                Some(position) if position > revision => {
                    Err(format!("watch {id}: progress to {revision} after {position}"))
                }
                _ => Ok(()),
            };
        }
        if id != -1 {
            return Err(format!(
                "an empty response that is not a progress response: {response:?}"
            ));
        }
        if revision < self.progress {
            return Err(format!("progress went back from {} to {revision}", self.progress));
        }
        self.progress = revision;
        self.covered_by_progress = self.positions.keys().copied().collect();
        Ok(())
    }

    fn handle_events(&mut self, response: pb::WatchResponse) -> Result<(), String> {
        let id = response.watch_id;
        let revision = response.header.as_ref().map_or(0, |header| header.revision);
        self.fragment_count += u64::from(response.fragment);
        let continued = self.fragments.insert(id, response.fragment).unwrap_or(false);
        let mut position = *self
            .positions
            .get(&id)
            .ok_or(format!("events for watch {id}, which does not exist"))?;
        for (index, event) in response.events.iter().enumerate() {
            let at = event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
            let together = index > 0 || continued;
            if at < position || (at == position && !together) {
                return Err(format!(
                    "watch {id}: an event of revision {at} after revision {position}"
                ));
            }
            if at > revision {
                return Err(format!(
                    "watch {id}: an event of revision {at} under a header of revision {revision}"
                ));
            }
            if at <= self.progress && !self.progress_overtakes && self.covered_by_progress.contains(&id) {
                return Err(format!(
                    "watch {id}: an event of revision {at} after progress to {}",
                    self.progress
                ));
            }
            position = at;
        }
        self.positions.insert(id, position);
        self.seen
            .entry(id)
            .or_default()
            .extend(response.events.into_iter().map(ReceivedWatchItem::Event));
        Ok(())
    }
}
