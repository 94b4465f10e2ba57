//! A watch client that checks its responses against the model. Each watch must get every event for its keys from its
//! start revision, exactly once, in order and in whole revisions, even across restarts of the member. Progress
//! notifications must neither overtake events nor go backwards, go only to watches that want them, and arrive if the
//! client waits for one.

use super::load::WorkloadProfile;
use super::model::{ModelKeyVersion, ReferenceKvStore};
use prost::Message;
use ringd_disk::medium::SeededRng;
use ringd_proto::etcdserverpb::WatchResponse;
use ringd_proto::interval::RangeEnd;
use ringd_proto::mvccpb::{Event, KeyValue};
use ringd_state_machine::mvcc::watch::{CreateRequest, ProgressHint, StreamId, WatchOptions};
use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::sync::Arc;

/// The state that a watch response is checked against.
#[derive(Clone, Copy)]
pub struct ExpectedWatchState<'a> {
    pub model: &'a ReferenceKvStore,
    /// The compact revision that the member has published to its readers.
    pub compact_revision: i64,
    /// The revision that the member has applied and published.
    pub revision: i64,
}

/// A watch as its client sees it.
#[derive(Clone)]
pub struct ClientWatch {
    key: Vec<u8>,
    range_end: Vec<u8>,
    options: WatchOptions,
    /// The requested start revision; 0 for the current revision.
    start: i64,
    /// All events up to this revision were received or are not wanted. For a watch from the current revision, `None`
    /// until the member reports that revision.
    seen: Option<i64>,
    /// The revision that the client waits for, and has hinted at.
    awaited: i64,
    /// Events of a fragmented response whose last fragment is still missing.
    partial: Vec<Event>,
}

impl fmt::Debug for ClientWatch {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (key, end) = (self.key.escape_ascii(), self.range_end.escape_ascii());
        let (start, seen, options) = (self.start, self.seen, self.options);
        write!(
            formatter,
            "the watch from {key} to {end} since {start}, seen {seen:?}, {options:?},"
        )
    }
}

impl ClientWatch {
    /// A random watch on one key, a range, a prefix or all keys, from the current, a past or a future revision.
    pub fn draw(random: &mut SeededRng, profile: &WorkloadProfile, model: &ReferenceKvStore) -> ClientWatch {
        let key = |at: u64| format!("key{at:04}").into_bytes();
        let at = random.below(profile.keys);
        let prefix = key(at)[..5 + random.below(3) as usize].to_vec();
        let (key, range_end) = match random.below(5) {
            0 => (profile.key_at(at).into_bytes(), Vec::new()),
            1 => (key(at), key(at + 1 + random.below(profile.keys))),
            2 => (key(at), b"\0".to_vec()),
            3 => (prefix.clone(), prefix_end(&prefix)),
            _ => (b"\0".to_vec(), b"\0".to_vec()),
        };
        let options = WatchOptions {
            no_put: random.below(6) == 0,
            no_delete: random.below(6) == 0,
            prev_kv: random.coin(),
            fragment: random.coin(),
            progress_notify: random.coin(),
        };
        let newest = model.revision();
        let seen = match random.below(4) {
            0 | 1 => None,
            2 => Some(random.below(newest as u64) as i64),
            _ => Some(newest + random.below(20) as i64),
        };
        ClientWatch {
            key,
            range_end,
            options,
            start: 0,
            seen,
            awaited: 0,
            partial: Vec::new(),
        }
    }

    /// A watch on a prefix that the workload does not write, from the revision after `seen`.
    pub fn idle(progress_notify: bool, seen: i64) -> ClientWatch {
        ClientWatch {
            key: b"idle".to_vec(),
            range_end: prefix_end(b"idle"),
            options: WatchOptions {
                progress_notify,
                ..WatchOptions::default()
            },
            start: 0,
            seen: Some(seen),
            awaited: 0,
            partial: Vec::new(),
        }
    }

    /// The request that creates the watch, or resumes it after the last revision seen.
    pub fn request(&mut self) -> CreateRequest<'_> {
        self.start = self.seen.map_or(0, |seen| seen + 1);
        self.awaited = 0;
        CreateRequest {
            key: &self.key,
            range_end: &self.range_end,
            start_revision: self.start,
            watch_id: 0,
            options: self.options,
            ..CreateRequest::default()
        }
    }

    /// Probes the watch's prefix at `revision`, and waits for that revision if the watch is one that gets eager
    /// progress notifications.
    pub fn probe(&mut self, revision: i64) -> ProgressHint {
        if self.options.progress_notify && self.range_end == prefix_end(&self.key) {
            self.awaited = self.awaited.max(revision);
        }
        ProgressHint::of_probe(&self.key, revision)
    }

    /// The events that the watch must receive next.
    fn due<'a>(&'a self, model: &'a ReferenceKvStore) -> impl Iterator<Item = &'a Arc<ModelKeyVersion>> {
        let end = RangeEnd::from_request(&self.range_end);
        let options = self.options;
        let wanted = self.seen.map_or(&[][..], |seen| model.events_after(seen));
        wanted.iter().filter(move |record| {
            let filtered = if record.tombstone {
                options.no_delete
            } else {
                options.no_put
            };
            !filtered && end.contains(&self.key, record.key.as_bytes())
        })
    }

    fn check_event(
        &self,
        state: ExpectedWatchState<'_>,
        event: &Event,
        record: &ModelKeyVersion,
    ) -> Result<(), String> {
        let main = record.revision.main;
        let expected = KeyValue {
            mod_revision: main,
            ..key_value(record)
        };
        if event.kv.as_ref() != Some(&expected) || (event.r#type == 1) != record.tombstone {
            let revision = event.kv.as_ref().map(|kv| kv.mod_revision);
            return Err(format!(
                "got an event of revision {revision:?} where {record:?} was due"
            ));
        }
        let previous = state.model.alive_at(&record.key, main - 1);
        let previous = previous.filter(|_| self.options.prev_kv);
        match (&event.prev_kv, previous) {
            (Some(found), Some(previous)) if *found == key_value(previous) => Ok(()),
            (None, None) => Ok(()),
            // `prev_kv` may be missing only if the revision before the event was compacted.
            (None, Some(_)) if main - 1 < state.compact_revision => Ok(()),
            (found, previous) => Err(format!("got {found:?} as prev_kv, expected {previous:?}")),
        }
    }

    /// Checks the events of a complete response.
    fn on_events(&mut self, state: ExpectedWatchState<'_>, events: &[Event]) -> Result<(), String> {
        let mut due = self.due(state.model);
        let mut last = 0;
        for event in events {
            let record = due.next().ok_or("got an event where none was due")?;
            self.check_event(state, event, record)?;
            last = record.revision.main;
        }
        if due.next().is_some_and(|record| record.revision.main == last) {
            return Err(format!("got a part of revision {last} only"));
        }
        drop(due);
        self.seen = self.seen.max(Some(last));
        Ok(())
    }

    fn on_progress(&mut self, state: ExpectedWatchState<'_>, revision: i64) -> Result<(), String> {
        if let Some(record) = self.due(state.model).next()
            && record.revision.main <= revision
        {
            return Err(format!("got progress {revision}, which is ahead of {record:?}"));
        }
        if revision < self.start || self.seen.is_some_and(|seen| revision < seen) {
            return Err(format!("got progress {revision}, which goes backwards"));
        }
        self.seen = self.seen.map(|seen| seen.max(revision));
        Ok(())
    }

    /// The watch's next revision was compacted, so it resumes at the compact revision.
    fn on_compaction(&mut self, state: ExpectedWatchState<'_>, compact_revision: i64) -> Result<(), String> {
        let next = self.seen.map_or(i64::MAX, |seen| seen + 1);
        if next >= compact_revision || compact_revision > state.compact_revision {
            return Err(format!(
                "was canceled for compact revision {compact_revision}, its next is {next}"
            ));
        }
        self.seen = Some(compact_revision - 1);
        Ok(())
    }
}

/// The end of the range of all keys with `prefix`, whose last byte is not 0xff.
fn prefix_end(prefix: &[u8]) -> Vec<u8> {
    let mut end = prefix.to_vec();
    *end.last_mut().expect("a prefix is not empty") += 1;
    end
}

/// A record as the API returns it, except that a tombstone lacks its mod revision.
fn key_value(record: &ModelKeyVersion) -> KeyValue {
    KeyValue::decode(&record.stored()[..]).expect("the model encodes it")
}

/// The action that a watch client must take after a watch response.
#[derive(Debug)]
pub enum WatchClientAction {
    Nothing,
    /// The response answered a watch progress request; the client has nothing to do.
    Progress,
    /// A compaction canceled this watch: cancel its ID and create it again.
    Recreate(i64, ClientWatch),
}

/// A simulated watch client with one watch stream.
pub struct SimWatchClient {
    /// The client's watch stream, which changes on every reconnect.
    pub stream: StreamId,
    /// Responses that the client has not read yet.
    pub inbox: VecDeque<WatchResponse>,
    /// The number of unread responses at which the watch stream applies backpressure.
    pub capacity: usize,
    /// Watches by id.
    pub watches: BTreeMap<i64, ClientWatch>,
    /// Watches whose creation was requested but not yet confirmed.
    pub creating: VecDeque<ClientWatch>,
    /// Watches whose cancellation was requested but not yet confirmed.
    pub canceling: Vec<i64>,
    /// The highest revision received on this stream, in an event or a progress notification.
    floor: i64,
}

impl SimWatchClient {
    /// Creates a client without watches.
    pub fn new(capacity: usize) -> SimWatchClient {
        SimWatchClient {
            stream: 0,
            inbox: VecDeque::new(),
            capacity,
            watches: BTreeMap::new(),
            creating: VecDeque::new(),
            canceling: Vec::new(),
            floor: 0,
        }
    }

    /// Switches to a new stream, and returns the watches to resume on it.
    pub fn disconnected(&mut self, stream: StreamId) -> Vec<ClientWatch> {
        self.stream = stream;
        self.inbox.clear();
        self.floor = 0;
        let canceling = std::mem::take(&mut self.canceling);
        let known = std::mem::take(&mut self.watches).into_iter();
        let known = known.filter(|(id, _)| !canceling.contains(id)).map(|(_, watch)| watch);
        let mut again: Vec<ClientWatch> = known.chain(std::mem::take(&mut self.creating)).collect();
        for watch in &mut again {
            watch.partial.clear();
        }
        again
    }

    /// Checks the next watch response against the model.
    pub fn receive(
        &mut self,
        state: ExpectedWatchState<'_>,
        response: WatchResponse,
    ) -> Result<WatchClientAction, String> {
        let revision = response.header.as_ref().map_or(-1, |header| header.revision);
        if revision > state.model.revision() {
            return Err(format!("got revision {revision}, which does not exist"));
        }
        if revision > state.revision {
            return Err(format!("got revision {revision}, which the member has not applied"));
        }
        if response.created {
            let mut watch = self.creating.pop_front().ok_or("an unrequested watch was created")?;
            if response.canceled {
                return Err(format!("{watch:?} was refused: {}", response.cancel_reason));
            }
            watch.seen = watch.seen.or(Some(revision));
            let is_duplicate = self.watches.insert(response.watch_id, watch).is_some();
            return if is_duplicate {
                Err("a watch ID was assigned twice".into())
            } else {
                Ok(WatchClientAction::Nothing)
            };
        }
        if response.watch_id == -1 {
            return self.on_progress(state, revision);
        }
        if response.canceled {
            return self.on_canceled(state, &response);
        }
        let id = response.watch_id;
        let watch = self
            .watches
            .get_mut(&id)
            .ok_or_else(|| format!("response for unknown watch {id}"))?;
        if response.events.is_empty() {
            if !watch.options.progress_notify {
                return Err(format!("{watch:?} got an unwanted progress notification"));
            }
            watch
                .on_progress(state, revision)
                .map_err(|reason| format!("{watch:?} {reason}"))?;
            self.floor = self.floor.max(revision);
            return Ok(WatchClientAction::Nothing);
        }
        watch.partial.extend(response.events);
        if response.fragment {
            return Ok(WatchClientAction::Nothing);
        }
        let events = std::mem::take(&mut watch.partial);
        watch
            .on_events(state, &events)
            .map_err(|reason| format!("{watch:?} {reason}"))?;
        let last = watch.seen.unwrap_or(0);
        if last > revision {
            return Err(format!("the header of events up to {last} has revision {revision}"));
        }
        self.floor = self.floor.max(last);
        Ok(WatchClientAction::Nothing)
    }

    fn on_canceled(
        &mut self,
        state: ExpectedWatchState<'_>,
        response: &WatchResponse,
    ) -> Result<WatchClientAction, String> {
        let id = response.watch_id;
        if response.compact_revision > 0 {
            let mut watch = self.watches.remove(&id).ok_or("a watch was canceled twice")?;
            // A compaction can end a watch between two fragments. Like etcd's Go client, drop those received.
            watch.partial.clear();
            let result = watch.on_compaction(state, response.compact_revision);
            result.map_err(|reason| format!("{watch:?} {reason}"))?;
            if self.canceling.contains(&id) {
                return Ok(WatchClientAction::Nothing);
            }
            return Ok(WatchClientAction::Recreate(id, watch));
        }
        if !response.cancel_reason.is_empty() {
            return Err(format!("watch {id} was canceled: {}", response.cancel_reason));
        }
        let at = self.canceling.iter().position(|canceling| *canceling == id);
        let at = at.ok_or_else(|| format!("watch {id} was canceled without a request"))?;
        self.canceling.swap_remove(at);
        self.watches.remove(&id);
        Ok(WatchClientAction::Nothing)
    }

    fn on_progress(&mut self, state: ExpectedWatchState<'_>, revision: i64) -> Result<WatchClientAction, String> {
        if revision < self.floor {
            return Err(format!("got progress {revision} after {}", self.floor));
        }
        self.floor = revision;
        for watch in self.watches.values_mut() {
            watch
                .on_progress(state, revision)
                .map_err(|reason| format!("{watch:?} {reason}"))?;
        }
        Ok(WatchClientAction::Progress)
    }

    /// The highest revision received on this stream, in an event or a progress notification.
    pub fn floor(&self) -> i64 {
        self.floor
    }

    /// Checks that no watch is missing an event. Call this only when no response is pending.
    pub fn check_complete(&self, model: &ReferenceKvStore) -> Result<(), String> {
        if !self.creating.is_empty() {
            return Err("a watch was never created".to_string());
        }
        for watch in self.watches.values() {
            if let Some(record) = watch.due(model).next() {
                return Err(format!("{watch:?} never got {record:?}"));
            }
            if watch.seen.is_some_and(|seen| seen < watch.awaited) {
                return Err(format!("{watch:?} still waits for revision {}", watch.awaited));
            }
            if !watch.partial.is_empty() {
                return Err(format!("{watch:?} never got the last fragment"));
            }
        }
        Ok(())
    }

    /// Whether the client has watches and all have reached their start revision, so that progress requests get a
    /// response.
    pub fn has_started(&self, revision: i64) -> bool {
        !self.watches.is_empty() && self.watches.values().all(|watch| watch.start <= revision)
    }
}
