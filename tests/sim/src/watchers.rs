//! Simulated watches: the production code that delivers events to watches, with clients that are slow, reconnect, and
//! resume their watches after every restart of the member.

use super::client::{ClientWatch, ExpectedWatchState, SimWatchClient, WatchClientAction};
use super::load::WorkloadProfile;
use super::member::{CLUSTER_ID, MEMBER_ID};
use super::model::ReferenceKvStore;
use super::observe::{load_page, published};
use super::report::InjectedBug;
use bytes::Bytes;
use prost::Message as _;
use ringd_disk::faulty::FaultyDisk;
use ringd_disk::medium::SeededRng;
use ringd_log_core::core::LogCore;
use ringd_log_core::limits::LOG_CORE_CACHE_BYTES;
use ringd_proto::etcdserverpb::WatchResponse;
use ringd_state_machine::mvcc::index::SharedKeyIndex;
use ringd_state_machine::mvcc::revision::Revision;
use ringd_state_machine::mvcc::view::View;
use ringd_state_machine::mvcc::watch::{
    DISCARDED_WATCH_ID, EventHistorySources, Message, StreamId, WatchHub, WatchHubConfig, WatchResponseSink,
};
use ringd_storage::pages::{Corrupt, PageAddress, PageCache};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::Duration;

/// The number of watch clients, each with one stream.
const CLIENTS: usize = 4;
/// The maximum number of watches per client.
const WATCHES_MAX: usize = 5;
/// Watch responses longer than this are fragmented.
const FRAGMENT_BYTES: usize = 2_000;
/// While all pending watch responses are being delivered, the number of rounds within which the next event must arrive.
const DRAIN_ROUNDS: u32 = 10_000;

/// Gives watch delivery access to the page cache and the key index, for reading past events.
struct WatchHistoryReader<'a> {
    cache: &'a mut PageCache,
    index: &'a SharedKeyIndex<View>,
}

impl EventHistorySources for WatchHistoryReader<'_> {
    fn cache(&mut self) -> &mut PageCache {
        self.cache
    }

    fn compact_revision(&self) -> i64 {
        self.index.pin().view().compact_revision
    }

    fn corruption(&self, _address: &PageAddress) -> Option<Corrupt> {
        // No corruption is ever recorded: loading a corrupt page fails the simulation at once.
        None
    }

    fn revision_at(&self, key: &[u8], main: i64) -> Option<Revision> {
        self.index.pin().get(key, main).map(|meta| meta.revision)
    }
}

/// Responses that arrive in parts: for each stream, the total length and the bytes so far.
type PartialResponses = BTreeMap<StreamId, (usize, Vec<u8>)>;

/// Delivers watch responses to the simulated clients.
struct WatchClientSink<'a> {
    clients: &'a mut [SimWatchClient],
    partial: &'a mut PartialResponses,
    canary: InjectedBug,
    /// Whether an injected bug that occurs only once has occurred.
    canary_fired: &'a Cell<bool>,
}

impl WatchResponseSink for WatchClientSink<'_> {
    fn can_send(&self, stream: StreamId) -> bool {
        let client = self.clients.iter().find(|client| client.stream == stream);
        client.is_none_or(|client| client.inbox.len() < client.capacity)
    }

    fn send(&mut self, stream: StreamId, message: Message<'_>) {
        self.deliver(stream, &message.to_parts().concat());
    }

    fn begin(&mut self, stream: StreamId, length: usize) {
        let unfinished = self.partial.insert(stream, (length, Vec::new()));
        assert!(unfinished.is_none(), "a message begins inside another");
    }

    fn send_part(&mut self, stream: StreamId, part: Bytes) {
        let (length, mut bytes) = self.partial.remove(&stream).expect("a message was begun");
        bytes.extend_from_slice(&part);
        assert!(bytes.len() <= length, "a message is longer than announced");
        if bytes.len() == length {
            return self.deliver(stream, &bytes);
        }
        self.partial.insert(stream, (length, bytes));
    }
}

impl WatchClientSink<'_> {
    fn deliver(&mut self, stream: StreamId, bytes: &[u8]) {
        assert!(!self.partial.contains_key(&stream), "a message is sent inside another");
        let mut response = WatchResponse::decode(bytes).expect("the hub encodes a WatchResponse");
        if response.watch_id == DISCARDED_WATCH_ID {
            return;
        }
        self.inject_canary(&mut response);
        let client = self.clients.iter_mut().find(|client| client.stream == stream);
        if let Some(client) = client {
            client.inbox.push_back(response);
        }
    }

    fn inject_canary(&self, response: &mut WatchResponse) {
        let is_progress = response.events.is_empty() && !response.created && !response.canceled;
        match self.canary {
            InjectedBug::DroppedEvent if response.events.len() > 1 && !self.canary_fired.replace(true) => {
                response.events.remove(0);
            }
            InjectedBug::RepeatedEvent if !response.events.is_empty() && !self.canary_fired.replace(true) => {
                response.events.push(response.events[0].clone());
            }
            InjectedBug::EarlyProgress if is_progress => {
                response.header.get_or_insert_default().revision += 1;
            }
            _ => {}
        }
    }
}

/// A member's production watch delivery code, and its simulated clients. The clients survive restarts of the member.
pub struct SimulatedWatchers {
    canary: InjectedBug,
    canary_fired: Cell<bool>,
    random: SeededRng,
    profile: WorkloadProfile,
    hub: WatchHub,
    cache: PageCache,
    /// Pages that unsynced watches are waiting for, and the view that the pages belong to.
    loading: Option<(View, Vec<PageAddress>)>,
    /// The remaining loop iterations in which watch delivery is stalled.
    stalled: u64,
    clients: Vec<SimWatchClient>,
    partial: PartialResponses,
    next_stream: StreamId,
    /// The number of watch responses received.
    pub messages: u64,
    /// Watches canceled by a compaction.
    pub compacted: u64,
    /// Responses to progress requests.
    pub progresses: u64,
}

fn new_hub(random: &mut SeededRng, revision: i64) -> WatchHub {
    let config = WatchHubConfig {
        cluster_id: CLUSTER_ID,
        member_id: MEMBER_ID,
        fragment_bytes: FRAGMENT_BYTES,
        progress_interval: Duration::from_secs(1 + random.below(20)),
        seed: random.bits(),
        key_bytes_max: usize::MAX,
    };
    WatchHub::new(config, revision)
}

impl SimulatedWatchers {
    /// Creates simulated clients that have no watches yet.
    pub fn new(canary: InjectedBug, seed: u64, profile: WorkloadProfile) -> SimulatedWatchers {
        let mut random = SeededRng::new(seed);
        let clients = (0..CLIENTS).map(|_| SimWatchClient::new(1 + random.below(30) as usize));
        SimulatedWatchers {
            canary,
            canary_fired: Cell::new(false),
            clients: clients.collect(),
            partial: PartialResponses::new(),
            hub: new_hub(&mut random, 1),
            random,
            profile,
            cache: PageCache::for_requests(LOG_CORE_CACHE_BYTES),
            loading: None,
            stalled: 0,
            next_stream: 0,
            messages: 0,
            compacted: 0,
            progresses: 0,
        }
    }

    /// Sets the size of the page cache through which watches read past events.
    pub fn set_cache_bytes(&mut self, bytes: usize) {
        self.cache = PageCache::for_requests(bytes);
    }

    /// Reconnects all clients after a startup.
    pub fn restarted(&mut self, core: &LogCore, now: Duration) {
        let view = published(core);
        self.hub = new_hub(&mut self.random, view.revision);
        self.cache.clear();
        self.loading = None;
        for at in 0..self.clients.len() {
            self.connect(at, &view, now);
        }
    }

    /// Drops cached pages after a snapshot was installed. Clients stay connected.
    pub fn follow_store(&mut self) {
        self.cache.clear();
        self.loading = None;
    }

    /// Opens a new stream for a client and resumes its watches.
    fn connect(&mut self, at: usize, view: &View, now: Duration) {
        self.next_stream += 1;
        self.hub.open(self.next_stream, now);
        let clients = &self.clients;
        let is_open = |stream: &StreamId| (0..CLIENTS).any(|other| other != at && clients[other].stream == *stream);
        self.partial.retain(|stream, _| is_open(stream));
        for watch in self.clients[at].disconnected(self.next_stream) {
            self.create_watch(at, watch, view, now);
        }
    }

    /// Exchanges one of this member's clients for one of another member's; each keeps its watches.
    pub fn exchange(
        &mut self,
        core: &LogCore,
        now: Duration,
        other: &mut SimulatedWatchers,
        other_core: &LogCore,
        other_now: Duration,
    ) {
        let at = self.random.below(CLIENTS as u64) as usize;
        self.hub.close(self.clients[at].stream);
        other.hub.close(other.clients[at].stream);
        std::mem::swap(&mut self.clients[at], &mut other.clients[at]);
        self.connect(at, &published(core), now);
        other.connect(at, &published(other_core), other_now);
    }

    fn create_watch(&mut self, at: usize, mut watch: ClientWatch, view: &View, now: Duration) {
        let stream = self.clients[at].stream;
        let mut sink = WatchClientSink {
            clients: &mut self.clients,
            partial: &mut self.partial,
            canary: self.canary,
            canary_fired: &self.canary_fired,
        };
        let mut request = watch.request();
        request.options.progress_notify |= self.canary == InjectedBug::UnwantedProgress;
        self.hub.create(stream, request, view, now, &mut sink);
        self.clients[at].creating.push_back(watch);
    }

    fn cancel(&mut self, at: usize, id: i64, view: &View) {
        let client = &mut self.clients[at];
        client.canceling.push(id);
        let stream = client.stream;
        let mut sink = WatchClientSink {
            clients: &mut self.clients,
            partial: &mut self.partial,
            canary: self.canary,
            canary_fired: &self.canary_fired,
        };
        self.hub.cancel(stream, id, view, &mut sink);
    }

    /// Simulates one loop iteration of watch delivery, and of the clients that read the watches.
    pub fn iterate(
        &mut self,
        core: &LogCore,
        disk: &FaultyDisk,
        model: &ReferenceKvStore,
        now: Duration,
    ) -> Result<(), String> {
        let view = published(core);
        if self.random.below(6) == 0 {
            self.act(model, &view, now);
        }
        let at = self.random.below(CLIENTS as u64) as usize;
        let count = self.random.below(8);
        self.consume(at, count, model, &view, now)?;
        if self.stalled > 0 {
            self.stalled -= 1;
            return Ok(());
        }
        if self.random.below(300) == 0 {
            self.stalled = self.random.below(300);
        }
        if self.random.below(3) == 0 {
            self.load(disk)?;
        }
        self.advance(core, view, now).map(drop)
    }

    /// Lets a random watch client send a request, unless backpressure keeps the server from reading its stream.
    fn act(&mut self, model: &ReferenceKvStore, view: &View, now: Duration) {
        let at = self.random.below(CLIENTS as u64) as usize;
        let client = &self.clients[at];
        if client.inbox.len() >= client.capacity || self.hub.is_busy(client.stream) {
            return;
        }
        match self.random.below(20) {
            0..8 if client.watches.len() + client.creating.len() < WATCHES_MAX => {
                let watch = ClientWatch::draw(&mut self.random, &self.profile, model);
                self.create_watch(at, watch, view, now);
            }
            8..11 => {
                let count = client.watches.len().max(1) as u64;
                let chosen = client.watches.keys().nth(self.random.below(count) as usize).copied();
                if let Some(id) = chosen.filter(|id| !client.canceling.contains(id)) {
                    self.cancel(at, id, view);
                }
            }
            11..16 => self.hub.request_progress(client.stream),
            // Another member may have served the probe, at a revision that this one has yet to apply.
            16..19 => self.probe(at, model.revision(), now),
            19 => {
                self.hub.close(client.stream);
                self.connect(at, view, now);
            }
            _ => {}
        }
    }

    /// Lets a client wait for its watches to reach `revision`, after probes on their connection or on another.
    fn probe(&mut self, at: usize, revision: i64, now: Duration) {
        let client = &mut self.clients[at];
        for watch in client.watches.values_mut() {
            let hint = watch.probe(revision);
            if self.canary == InjectedBug::LostProgressHint {
                continue;
            }
            if self.random.coin() {
                self.hub.hint_own(hint, client.stream);
            } else {
                self.hub.expect_waits(client.stream, now);
                self.hub.hint(hint, now);
            }
        }
    }

    /// Lets a watch client read up to `count` responses.
    fn consume(
        &mut self,
        at: usize,
        count: u64,
        model: &ReferenceKvStore,
        view: &View,
        now: Duration,
    ) -> Result<(), String> {
        let client = &self.clients[at];
        let was_full = client.inbox.len() >= client.capacity;
        for _ in 0..count {
            let client = &mut self.clients[at];
            let Some(response) = client.inbox.pop_front() else {
                break;
            };
            self.messages += 1;
            let state = ExpectedWatchState {
                model,
                compact_revision: view.compact_revision,
                revision: view.revision,
            };
            let follow_up = client.receive(state, response);
            match follow_up.map_err(|reason| format!("watch client {at}: {reason}"))? {
                WatchClientAction::Nothing => {}
                WatchClientAction::Progress => self.progresses += 1,
                WatchClientAction::Recreate(id, watch) => {
                    self.compacted += 1;
                    self.cancel(at, id, view);
                    self.create_watch(at, watch, view, now);
                }
            }
        }
        let client = &self.clients[at];
        if was_full && client.inbox.len() < client.capacity {
            self.hub.writable(client.stream);
        }
        Ok(())
    }

    /// Loads the pages that unsynced watches are waiting for.
    fn load(&mut self, disk: &FaultyDisk) -> Result<(), String> {
        let Some((view, addresses)) = self.loading.take() else {
            return Ok(());
        };
        // As on a serve core, the watches of an expired view try again with a newer one.
        if view.pages.is_expired() {
            return Ok(());
        }
        addresses
            .iter()
            .try_for_each(|address| load_page(disk, &view.pages, &mut self.cache, address))
    }

    /// Advances watch delivery by one step, and returns whether it has more work.
    fn advance(&mut self, core: &LogCore, view: View, now: Duration) -> Result<bool, String> {
        let mut reads = WatchHistoryReader {
            cache: &mut self.cache,
            index: core.state().index(),
        };
        let mut sink = WatchClientSink {
            clients: &mut self.clients,
            partial: &mut self.partial,
            canary: self.canary,
            canary_fired: &self.canary_fired,
        };
        let advance = self.hub.advance(&view, &mut reads, &mut sink, now);
        if let Some(failure) = advance.failures.first() {
            return Err(format!("watches lost their history: {failure}"));
        }
        if let Some(stream) = advance.aborted.first() {
            return Err(format!("watch stream {stream} was reset"));
        }
        let has_more = advance.more || !advance.missing.is_empty();
        if !advance.missing.is_empty() {
            self.loading = Some((view, advance.missing));
        }
        Ok(has_more)
    }

    /// Delivers all pending responses, then checks that no watch is missing an event and that progress reaches the
    /// newest revision.
    pub fn drain(
        &mut self,
        core: &LogCore,
        disk: &FaultyDisk,
        model: &ReferenceKvStore,
        now: Duration,
    ) -> Result<(), String> {
        self.stalled = 0;
        self.run_until_idle(core, disk, model, now)?;
        let view = published(core);
        for at in 0..CLIENTS {
            if self.random.coin() {
                self.probe(at, view.revision, now);
                self.run_until_idle(core, disk, model, now)?;
            }
            let client = &self.clients[at];
            client
                .check_complete(model)
                .map_err(|reason| format!("watch client {at}: {reason}"))?;
            if !client.has_started(view.revision) {
                continue;
            }
            let before = self.progresses;
            self.hub.request_progress(client.stream);
            self.run_until_idle(core, disk, model, now)?;
            let progress = self.clients[at].floor();
            if self.progresses == before || progress != view.revision {
                let revision = view.revision;
                return Err(format!(
                    "watch client {at} got progress {progress} while idle at revision {revision}"
                ));
            }
        }
        Ok(())
    }

    /// Lets a client wait for the newest revision on two watches that get no events, of which one asks for progress.
    pub fn probe_idle_watches(
        &mut self,
        core: &LogCore,
        disk: &FaultyDisk,
        model: &ReferenceKvStore,
        now: Duration,
    ) -> Result<(), String> {
        let view = published(core);
        for progress_notify in [true, false] {
            self.create_watch(0, ClientWatch::idle(progress_notify, view.revision - 1), &view, now);
        }
        self.run_until_idle(core, disk, model, now)?;
        self.probe(0, view.revision, now);
        self.drain(core, disk, model, now)
    }

    /// Runs until no response is pending.
    fn run_until_idle(
        &mut self,
        core: &LogCore,
        disk: &FaultyDisk,
        model: &ReferenceKvStore,
        now: Duration,
    ) -> Result<(), String> {
        let mut idle_rounds = 0;
        while idle_rounds < DRAIN_ROUNDS {
            let view = published(core);
            self.load(disk)?;
            let has_more = self.advance(core, view.clone(), now)?;
            let is_empty = self.clients.iter().all(|client| client.inbox.is_empty());
            if !has_more && is_empty {
                return Ok(());
            }
            let has_events = |client: &SimWatchClient| client.inbox.iter().any(|response| !response.events.is_empty());
            idle_rounds = if self.clients.iter().any(has_events) {
                0
            } else {
                idle_rounds + 1
            };
            for at in 0..CLIENTS {
                self.consume(at, u64::MAX, model, &view, now)?;
            }
        }
        Err("liveness: watches make no progress".to_string())
    }
}
