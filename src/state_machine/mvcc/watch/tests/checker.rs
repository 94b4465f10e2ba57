//! Checks the watch guarantees, message by message, against the list of all records: each watch gets every event in its
//! span from its start on, in order, once, in complete main revisions; progress never runs ahead or goes backwards.

use super::*;
use ringd_proto::interval::RangeEnd;
use ringd_proto::mvccpb;

/// A watch as the client requested it.
#[derive(Clone, Debug)]
pub(crate) struct WatchSpec {
    pub key: Vec<u8>,
    pub range_end: Vec<u8>,
    pub options: WatchOptions,
    pub start: i64,
    /// The store revision at the time of the request.
    pub revision: i64,
}

/// The client's state of a watch.
#[derive(Debug)]
pub(crate) struct ClientWatch {
    pub spec: WatchSpec,
    /// The revision up to which the watch has received every event.
    pub seen: i64,
    /// Events of an incomplete fragmented response.
    partial: Vec<mvccpb::Event>,
    pub is_canceled: bool,
}

impl ClientWatch {
    /// The first main revision that the watch wants.
    fn start(&self) -> i64 {
        match self.spec.start {
            0 => self.spec.revision + 1,
            start => start,
        }
    }

    /// The lower bound of the watch's progress: the requested start revision, or else the store revision at creation.
    fn begins(&self) -> i64 {
        match self.spec.start {
            0 => self.spec.revision,
            start => start,
        }
    }

    /// Whether `revision` has reached the watch's start revision.
    pub(super) fn has_begun(&self, revision: i64) -> bool {
        self.begins() <= revision
    }

    /// The events that the watch must receive next.
    fn due<'a>(&'a self, history: &'a [KeyVersionToStore]) -> impl Iterator<Item = &'a KeyVersionToStore> {
        let from = self.start().max(self.seen + 1);
        let start = history.partition_point(|record| record.id.main < from);
        let end = RangeEnd::from_request(&self.spec.range_end);
        let options = self.spec.options;
        history[start..].iter().filter(move |record| {
            let filtered = if record.tombstone {
                options.no_delete
            } else {
                options.no_put
            };
            !filtered && end.contains(&self.spec.key, &record.key)
        })
    }

    fn check_event(&self, world: &TestStore, event: &mvccpb::Event, record: &KeyVersionToStore) -> Result<(), String> {
        let encoded = |record: &KeyVersionToStore| {
            let mut bytes = Vec::new();
            fields(record).encode(&mut bytes);
            mvccpb::KeyValue::decode(&bytes[..]).unwrap()
        };
        let kv = event.kv.clone().unwrap_or_default();
        let tombstone = event.r#type == 1;
        if kv != encoded(record) || tombstone != record.tombstone {
            return Err(format!("{event:?} where {record:?} was expected"));
        }
        let before = record.id.main - 1;
        let previous = newest(&world.history, &record.key, before).filter(|_| self.spec.options.prev_kv);
        match (&event.prev_kv, previous) {
            (Some(found), Some(previous)) if *found == encoded(previous) => Ok(()),
            (None, None) => Ok(()),
            // The previous record may be missing, but only if the revision before the event was compacted.
            (None, Some(_)) if before < world.compact_revision => Ok(()),
            (found, previous) => Err(format!("prev_kv {found:?} where {previous:?} was expected")),
        }
    }

    /// Checks the events of a complete message.
    fn take_events(&mut self, world: &TestStore, events: Vec<mvccpb::Event>, header: i64) -> Result<(), String> {
        let last = {
            let mut due = self.due(&world.history);
            let mut last = 0;
            for event in &events {
                let record = due
                    .next()
                    .ok_or_else(|| format!("{event:?} where nothing was expected"))?;
                self.check_event(world, event, record)?;
                last = record.id.main;
            }
            match due.next().map(|record| record.id.main) {
                Some(next) if next == last => return Err(format!("main revision {last} is split")),
                Some(next) if next <= header => {
                    return Err(format!("header {header} where an event of {next} was expected"));
                }
                _ => last,
            }
        };
        self.seen = self.seen.max(last);
        Ok(())
    }

    fn take_progress(&mut self, world: &TestStore, revision: i64) -> Result<(), String> {
        if let Some(record) = self
            .due(&world.history)
            .next()
            .filter(|record| record.id.main <= revision)
        {
            return Err(format!("progress {revision} is ahead of {record:?}"));
        }
        if revision < self.seen.max(self.begins()) {
            return Err(format!("progress {revision} goes back: {self:?}"));
        }
        self.seen = self.seen.max(revision);
        Ok(())
    }
}

/// Models the clients of all streams and checks the messages that they receive.
#[derive(Default)]
pub(crate) struct WatchOutputChecker {
    spec: BTreeMap<StreamId, VecDeque<WatchSpec>>,
    pub watches: BTreeMap<(StreamId, i64), ClientWatch>,
    /// For each stream, the revision of its newest progress response, notification or event.
    progress: BTreeMap<StreamId, i64>,
    /// Coverage counters, so that a test can assert that it exercised each case.
    pub events: usize,
    pub progresses: usize,
    pub compactions: usize,
    pub fragments: usize,
}

impl WatchOutputChecker {
    pub(super) fn expect_created(&mut self, stream: StreamId, spec: WatchSpec) {
        self.spec.entry(stream).or_default().push_back(spec);
    }

    /// Drops the state of a closed stream.
    pub(super) fn forget(&mut self, stream: StreamId) {
        self.spec.remove(&stream);
        self.progress.remove(&stream);
        self.watches.retain(|(other, _), _| *other != stream);
    }

    /// The watches of a stream that get events.
    pub(super) fn active(&self, stream: StreamId) -> Vec<i64> {
        let watches = self
            .watches
            .iter()
            .filter(|((other, _), watch)| *other == stream && !watch.is_canceled);
        watches.map(|((_, id), _)| *id).collect()
    }

    /// Checks the next message of a stream.
    pub(super) fn take(&mut self, world: &TestStore, stream: StreamId, response: WatchResponse) -> Result<(), String> {
        let header = response.header.as_ref().map_or(-1, |header| header.revision);
        if header > world.revision {
            return Err(format!("header revision {header} is ahead of the store's"));
        }
        if response.created {
            return self.take_created(stream, &response, header);
        }
        if response.watch_id == -1 {
            return self.take_stream_progress(world, stream, header);
        }
        let key = (stream, response.watch_id);
        let watch = self
            .watches
            .get_mut(&key)
            .ok_or_else(|| format!("{response:?} for an unknown watch"))?;
        if response.canceled && response.compact_revision == 0 {
            self.watches.remove(&key);
            return Ok(());
        }
        if watch.is_canceled {
            return Err(format!("{response:?} for a canceled watch"));
        }
        if response.canceled {
            let compact = response.compact_revision;
            if watch.seen.max(watch.start() - 1) + 1 >= compact || compact > world.compact_revision || header != 0 {
                return Err(format!("canceled at {compact} for no reason: {watch:?}"));
            }
            watch.is_canceled = true;
            self.compactions += 1;
            return Ok(());
        }
        if response.events.is_empty() {
            self.progresses += 1;
            let progress_floor = self.progress.entry(stream).or_default();
            *progress_floor = header.max(*progress_floor);
            return watch.take_progress(world, header);
        }
        self.events += response.events.len();
        let newest = response
            .events
            .iter()
            .map(|event| event.kv.as_ref().map_or(0, |kv| kv.mod_revision))
            .max();
        if newest > Some(header) {
            return Err(format!("header revision {header} is behind an event"));
        }
        let progress = self.progress.entry(stream).or_default();
        *progress = newest.map_or(*progress, |newest| newest.max(*progress));
        watch.partial.extend(response.events);
        if response.fragment {
            self.fragments += 1;
            return if watch.spec.options.fragment {
                Ok(())
            } else {
                Err("unrequested fragment".into())
            };
        }
        let events = std::mem::take(&mut watch.partial);
        watch.take_events(world, events, header)
    }

    fn take_created(&mut self, stream: StreamId, response: &WatchResponse, header: i64) -> Result<(), String> {
        let spec = self.spec.get_mut(&stream).and_then(VecDeque::pop_front);
        let spec = spec.ok_or("created without a request")?;
        if header != spec.revision || response.canceled {
            return Err(format!("{response:?} as the response to {spec:?}"));
        }
        let watch = ClientWatch {
            spec,
            seen: 0,
            partial: Vec::new(),
            is_canceled: false,
        };
        match self.watches.insert((stream, response.watch_id), watch) {
            None => Ok(()),
            Some(_) => Err(format!("id {} is assigned twice", response.watch_id)),
        }
    }

    fn take_stream_progress(&mut self, world: &TestStore, stream: StreamId, revision: i64) -> Result<(), String> {
        self.progresses += 1;
        let last = self.progress.insert(stream, revision).unwrap_or(0);
        if revision < last {
            return Err(format!("progress {revision} after {last}"));
        }
        let mut watches = self.watches.range_mut((stream, i64::MIN)..=(stream, i64::MAX));
        watches.try_for_each(|(_, watch)| {
            if watch.is_canceled {
                Ok(())
            } else {
                watch.take_progress(world, revision)
            }
        })
    }

    /// Checks that every watch has received all its events. Call it once all streams are drained.
    pub(super) fn finish(&self, world: &TestStore) -> Result<(), String> {
        for (key, watch) in self.watches.iter().filter(|(_, watch)| !watch.is_canceled) {
            if let Some(record) = watch.due(&world.history).next() {
                return Err(format!("watch {key:?} never got {record:?}: {watch:?}"));
            }
            if !watch.partial.is_empty() {
                return Err(format!("watch {key:?} never got its last fragment"));
            }
        }
        Ok(())
    }
}
