//! Two servers that receive the same requests in lockstep, with each pair of responses compared immediately.

use std::{
    collections::{BTreeMap, VecDeque},
    fmt,
    time::{Duration, Instant},
};

use bytes::Bytes;
use prost::Message;
use rand::SeedableRng;
use rand_chacha::ChaCha8Rng;
use ringd_proto::etcdserverpb as pb;

use super::{
    exceptions::KnownEtcdDifferences,
    malformed,
    requests::{self, GeneratedAction, RequestGenerator, STREAMS},
    responses,
    watch_stream::WatchStream,
};
use support::{
    etcd,
    grpc::{Channel, PREFIX_LENGTH, Reply, Status, Stream},
    server::{Program, Server},
    wait,
};

/// Every stream watches this key, so that progress requests get a response even if it has no other watch.
const SENTINEL: &str = "sentinel";
/// The id of the watch on the `SENTINEL` key.
const SENTINEL_ID: i64 = 1_000_000;
/// The number of puts of the `SENTINEL` key that advance the store to the start revision of every watch that starts a
/// few revisions in the future.
const SENTINEL_PUTS: usize = 6;
/// Timeout and poll interval for events that a progress response has overtaken.
const OVERTAKEN_TIMEOUT: Duration = Duration::from_secs(60);
const OVERTAKEN_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum length of a request or response in a failure report.
const REPORT_LENGTH: usize = 6000;

/// A failure report: the request, both responses, and the command to reproduce it.
pub struct ResponseMismatch(String);

impl fmt::Display for ResponseMismatch {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.0)
    }
}

/// One server and its long-lived streams.
struct ServerWithStreams {
    server: Server,
    channel: Channel,
    /// All connections; `channel` rotates through them.
    channels: VecDeque<Channel>,
    keep_alive: Stream,
    watch_streams: Vec<WatchStream>,
}

impl ServerWithStreams {
    async fn start(program: Program, flags: &[&str], connections: usize) -> Result<Self, String> {
        let server = Server::start(program, &[&["--unsafe-no-fsync"], flags].concat());
        let (address, mut channels) = (server.address(), VecDeque::new());
        for _ in 0..connections {
            channels.push_back(Channel::connect(&address).await.map_err(|error| error.to_string())?);
        }
        let channel = channels[0].clone();
        let keep_alive = channel
            .stream(etcd::LEASE_KEEP_ALIVE, &[])
            .await
            .map_err(|status| format!("{status:?}"))?;
        let mut watch_streams = Vec::new();
        for channel in channels.iter().cycle().skip(1).take(STREAMS) {
            let mut stream = WatchStream::open(channel).await?;
            if program == Program::Etcd351 {
                stream.let_progress_overtake();
            }
            stream.create(&sentinel_watch()).await?;
            watch_streams.push(stream);
        }
        Ok(Self {
            server,
            channel,
            channels,
            keep_alive,
            watch_streams,
        })
    }

    fn next_connection(&mut self) {
        self.channels.rotate_left(1);
        self.channel = self.channels[0].clone();
    }

    async fn keep_alive(&mut self, request: &pb::LeaseKeepAliveRequest) -> Reply {
        let mut messages = Vec::new();
        let response = match self.keep_alive.send(request) {
            Ok(()) => self.keep_alive.next_raw().await,
            Err(status) => Err(status),
        };
        let status = match response {
            Ok(message) => {
                messages.extend(message);
                Status::ok()
            }
            Err(status) => status,
        };
        Reply {
            status,
            head: None,
            metadata: Vec::new(),
            messages,
        }
    }

    /// Waits, for a bounded time, until a background compaction completes. From then on etcd 3.6 and later answer
    /// HashKV at the compact revision with the hash that the compaction computed, which includes the removed records.
    async fn wait_for_compaction(&self, revision: i64) {
        if self.server.program() == Program::Etcd351 {
            return;
        }
        wait::until_async("the compaction completes", async || {
            let hash = etcd::hash_at(&self.channel, revision).await;
            !hash.is_ok_and(|hash| hash.compact_revision == revision)
        })
        .await;
    }

    async fn wait_for_watches(&mut self, revision: i64) -> Result<(), String> {
        for stream in &mut self.watch_streams {
            stream.wait_for_progress(revision).await?;
        }
        Ok(())
    }

    /// Waits for watch events that progress responses have overtaken, until this server has sent as many as `other`.
    async fn wait_for_overtaken(&mut self, other: &Self) -> Result<(), String> {
        let deadline = Instant::now() + OVERTAKEN_TIMEOUT;
        for (stream, other) in self.watch_streams.iter_mut().zip(&other.watch_streams) {
            stream.receive_for(OVERTAKEN_INTERVAL).await?;
            while stream.seen_count() < other.seen_count() && Instant::now() < deadline {
                stream.receive_for(OVERTAKEN_INTERVAL).await?;
            }
        }
        Ok(())
    }

    async fn wait_for_lease_expiry(&self, id: i64) {
        let request = pb::LeaseTimeToLiveRequest { id, keys: false };
        wait::until_async("the lease expires", async || {
            let lease = self.channel.call(etcd::LEASE_TIME_TO_LIVE, &request).await;
            let lease: pb::LeaseTimeToLiveResponse = lease.expect("a lease's time");
            (lease.ttl < 0).then_some(()).ok_or((self.server.program(), lease))
        })
        .await;
    }
}

fn sentinel_watch() -> pb::WatchRequest {
    etcd::create_watch(pb::WatchCreateRequest {
        watch_id: SENTINEL_ID,
        ..etcd::watch(SENTINEL)
    })
}

/// Alters one reply of the server under test to prove that the comparison detects it. Called with each method and reply
/// until it returns true.
pub type TamperFn = fn(&str, &mut Reply) -> bool;

/// The program under test (the subject) and etcd 3.7.5 (the reference).
pub struct ComparedServers {
    subject: ServerWithStreams,
    reference: ServerWithStreams,
    exceptions: KnownEtcdDifferences,
    /// Number of requests sent.
    number: u64,
    seed: Option<(u64, u64)>,
    tampering: Option<TamperFn>,
    loses_event: bool,
    /// The number of requests per method and outcome, to show what a run covered.
    tally: BTreeMap<String, u64>,
}

impl ComparedServers {
    /// Starts both servers.
    pub async fn start(subject: Program) -> Self {
        Self::start_with(subject, &[], 1).await
    }

    /// Like `start`, with flags for the server under test. Consecutive steps and the watch streams use different
    /// connections.
    pub async fn start_with(subject: Program, flags: &[&str], connections: usize) -> Self {
        Self::try_start(subject, flags, connections)
            .await
            .unwrap_or_else(|problem| panic!("failed to start the servers: {problem}"))
    }

    async fn try_start(subject: Program, flags: &[&str], connections: usize) -> Result<Self, String> {
        Ok(Self {
            subject: ServerWithStreams::start(subject, flags, connections).await?,
            reference: ServerWithStreams::start(Program::Reference, &[], 1).await?,
            exceptions: KnownEtcdDifferences::of(subject),
            number: 0,
            seed: None,
            tampering: None,
            loses_event: false,
            tally: BTreeMap::new(),
        })
    }

    /// Drops one watch event of the server under test before the comparison.
    pub fn lose_an_event(&mut self) {
        self.loses_event = true;
    }

    /// Alters one reply of the server under test before the comparison.
    pub fn tamper(&mut self, tampering: TamperFn) {
        self.tampering = Some(tampering);
    }

    /// The number of requests per method and outcome.
    pub fn tally(&self) -> &BTreeMap<String, u64> {
        &self.tally
    }

    /// Number of known differences from etcd 3.7.5 that apply to the server under test.
    pub fn exceptions(&self) -> usize {
        self.exceptions.count()
    }

    /// Sends `count` random requests, stopping at the first difference.
    pub async fn run_random(&mut self, seed: u64, count: u64) -> Result<(), ResponseMismatch> {
        self.seed = Some((seed, count));
        let mut generator = RequestGenerator::new(ChaCha8Rng::seed_from_u64(seed));
        while self.number < count {
            let step = generator.step();
            if self.exceptions.avoids(&step, generator.revision) {
                continue;
            }
            self.run(&step, &mut generator).await?;
        }
        self.run(&GeneratedAction::CompareWatches, &mut generator).await
    }

    /// Sends one given request to both servers, and compares the responses.
    pub async fn check(&mut self, method: &'static str, request: &impl Message) -> Result<Reply, ResponseMismatch> {
        self.call(&requests::call(method, request), method, request.encode_to_vec().into())
            .await
    }

    /// As `check`, but panics on a difference.
    pub async fn expect_same(&mut self, method: &'static str, request: &impl Message) {
        if let Err(difference) = self.check(method, request).await {
            panic!("{difference}");
        }
    }

    /// Sends `body` as is, without adding gRPC framing.
    pub async fn check_framed(&mut self, method: &str, body: Bytes) -> Result<Reply, ResponseMismatch> {
        self.number += 1;
        let (subject, reference) = tokio::join!(
            self.subject.channel.framed(method, body.clone(), &[]),
            self.reference.channel.framed(method, body.clone(), &[])
        );
        let step = GeneratedAction::Framed {
            method: method.into(),
            body: body.clone(),
        };
        let request = body.get(PREFIX_LENGTH..).unwrap_or_default();
        self.compare(&step, method, request, subject, reference)
    }

    /// Sends raw request bytes to a method.
    pub async fn check_bytes(&mut self, method: &'static str, request: Bytes) -> Result<Reply, ResponseMismatch> {
        self.call(
            &GeneratedAction::Call {
                method,
                request: request.clone(),
            },
            method,
            request,
        )
        .await
    }

    /// The server under test, then the reference etcd.
    pub fn servers(&self) -> [&Server; 2] {
        [&self.subject.server, &self.reference.server]
    }

    /// Stops both servers so that their data directories can be inspected.
    pub fn stop(&mut self) -> [&mut Server; 2] {
        [&mut self.subject, &mut self.reference].map(|side| {
            side.server.stop();
            &mut side.server
        })
    }

    /// The first watch stream of the server under test, then that of the reference etcd.
    pub fn streams(&mut self) -> [&mut WatchStream; 2] {
        [&mut self.subject.watch_streams[0], &mut self.reference.watch_streams[0]]
    }

    /// Waits until a lease has expired on both servers.
    pub async fn wait_for_lease_expiry(&self, id: i64) {
        tokio::join!(
            self.subject.wait_for_lease_expiry(id),
            self.reference.wait_for_lease_expiry(id)
        );
    }

    async fn run(&mut self, step: &GeneratedAction, generator: &mut RequestGenerator) -> Result<(), ResponseMismatch> {
        self.subject.next_connection();
        match step {
            GeneratedAction::Call { method, request } => {
                if *method == etcd::COMPACT {
                    // Compacting while a watch is still unsynced would make the outcome timing-dependent.
                    self.compare_watches(generator).await?;
                }
                let response = self.call(step, method, request.clone()).await?;
                track_revision(generator, method, request, &response);
                if *method == etcd::COMPACT && response.status.code == 0 {
                    tokio::join!(
                        self.subject.wait_for_compaction(generator.compacted),
                        self.reference.wait_for_compaction(generator.compacted)
                    );
                }
            }
            GeneratedAction::Framed { method, body } => {
                self.check_framed(method, body.clone()).await?;
            }
            GeneratedAction::KeepAlive(request) => {
                self.number += 1;
                let (subject, reference) =
                    tokio::join!(self.subject.keep_alive(request), self.reference.keep_alive(request));
                self.compare(
                    step,
                    etcd::LEASE_KEEP_ALIVE,
                    &request.encode_to_vec(),
                    subject,
                    reference,
                )?;
            }
            GeneratedAction::Watch { stream, request } => self.create_watch(step, *stream, request, generator).await?,
            GeneratedAction::CancelWatch { stream, watch_id } => {
                self.compare_watches(generator).await?;
                let ours = self.subject.watch_streams[*stream].cancel(*watch_id).await;
                let theirs = self.reference.watch_streams[*stream].cancel(*watch_id).await;
                ours.and(theirs).map_err(|problem| self.difference(problem, step))?;
            }
            GeneratedAction::NoResponse { stream, request } => {
                let ours = self.subject.watch_streams[*stream].send(request);
                let theirs = self.reference.watch_streams[*stream].send(request);
                ours.and(theirs).map_err(|problem| self.difference(problem, step))?;
            }
            GeneratedAction::CompareWatches => self.compare_watches(generator).await?,
        }
        Ok(())
    }

    async fn call(&mut self, step: &GeneratedAction, method: &str, request: Bytes) -> Result<Reply, ResponseMismatch> {
        self.number += 1;
        let (subject, reference) = tokio::join!(
            self.subject.channel.unary(method, request.clone(), &[]),
            self.reference.channel.unary(method, request.clone(), &[])
        );
        self.compare(step, method, &request, subject, reference)
    }

    /// Compares both servers' replies, and returns that of the reference etcd.
    fn compare(
        &mut self,
        step: &GeneratedAction,
        method: &str,
        request: &[u8],
        mut subject: Reply,
        mut reference: Reply,
    ) -> Result<Reply, ResponseMismatch> {
        for reply in [&mut subject, &mut reference] {
            responses::normalize_go_text(&mut reply.status);
        }
        if self.tampering.is_some_and(|change| change(method, &mut subject)) {
            self.tampering = None;
        }
        let outcome = if reference.status.code == 0 {
            "ok"
        } else {
            &reference.status.message
        };
        *self.tally.entry(format!("{method}: {outcome}")).or_default() += 1;
        self.exceptions
            .apply(method, request, &mut subject, &reference, &mut self.tally);
        match responses::compare(method, request, &subject, &reference) {
            Ok(()) => Ok(reference),
            Err(problem) => {
                let responses = [&subject, &reference].map(|response| responses::describe(method, response));
                Err(self.difference(with_responses(&problem, &responses[0], &responses[1]), step))
            }
        }
    }

    async fn create_watch(
        &mut self,
        step: &GeneratedAction,
        stream: usize,
        request: &pb::WatchRequest,
        generator: &mut RequestGenerator,
    ) -> Result<(), ResponseMismatch> {
        self.number += 1;
        let ours = self.subject.watch_streams[stream].create(request).await;
        let theirs = self.reference.watch_streams[stream].create(request).await;
        let (ours, theirs) = match (ours, theirs) {
            (Ok(ours), Ok(theirs)) => (ours, theirs),
            (Err(problem), _) | (_, Err(problem)) => return Err(self.difference(problem, step)),
        };
        let subject = Reply {
            status: Status::ok(),
            head: None,
            metadata: Vec::new(),
            messages: vec![ours.encode_to_vec().into()],
        };
        let reference = Reply {
            messages: vec![theirs.encode_to_vec().into()],
            ..subject.clone()
        };
        self.compare(step, etcd::WATCH, &request.encode_to_vec(), subject, reference)?;
        if theirs.canceled {
            return Ok(());
        }
        let starts_compacted = starts_at(request).is_some_and(|start| (1..generator.compacted).contains(&start));
        if !starts_compacted {
            generator.watches[stream].push(theirs.watch_id);
            return Ok(());
        }
        // The server will cancel this watch asynchronously; its id stays in use until then.
        let (ours, theirs) = tokio::join!(
            self.subject.watch_streams[stream].wait_for_end(theirs.watch_id),
            self.reference.watch_streams[stream].wait_for_end(theirs.watch_id)
        );
        ours.and(theirs).map_err(|problem| self.difference(problem, step))
    }

    /// Puts the sentinel key until every watch has started, waits until all watches are synced, and compares what they
    /// received.
    async fn compare_watches(&mut self, generator: &mut RequestGenerator) -> Result<(), ResponseMismatch> {
        for _ in 0..SENTINEL_PUTS {
            let request = etcd::put(SENTINEL, "x");
            let response = self.check(etcd::PUT, &request).await?;
            track_revision(generator, etcd::PUT, b"", &response);
        }
        let revision = generator.revision;
        let step = GeneratedAction::CompareWatches;
        let (ours, theirs) = tokio::join!(
            self.subject.wait_for_watches(revision),
            self.reference.wait_for_watches(revision)
        );
        ours.map_err(|problem| self.difference(format!("subject: {problem}"), &step))?;
        theirs.map_err(|problem| self.difference(format!("reference: {problem}"), &step))?;
        if self.subject.server.program() == Program::Etcd351 {
            let overtaken = self.subject.wait_for_overtaken(&self.reference).await;
            overtaken.map_err(|problem| self.difference(problem, &step))?;
        }
        for stream in 0..STREAMS {
            let mut subject = self.subject.watch_streams[stream].take_seen();
            let reference = self.reference.watch_streams[stream].take_seen();
            if let Some(seen) = subject.values_mut().find(|seen| self.loses_event && seen.len() > 1) {
                seen.remove(0);
                self.loses_event = false;
            }
            if subject != reference {
                let problem = format!("the watches of stream {stream} received different events");
                let [subject, reference] = [format!("{subject:?}"), format!("{reference:?}")];
                return Err(self.difference(with_responses(&problem, &subject, &reference), &step));
            }
            let received = reference.values().map(|seen| seen.len() as u64).sum::<u64>();
            *self.tally.entry("watch events and cancellations".into()).or_default() += received;
            // The client also cancels a watch that compaction ended, so its id is free again.
            for (id, seen) in &reference {
                if seen
                    .iter()
                    .any(|seen| matches!(seen, super::watch_stream::ReceivedWatchItem::Canceled(..)))
                {
                    generator.watches[stream].retain(|watch| watch != id);
                }
            }
        }
        Ok(())
    }

    fn difference(&self, problem: impl fmt::Display, step: &GeneratedAction) -> ResponseMismatch {
        let step = shortened(&requests::describe(step));
        let again = self.seed.map_or_else(String::new, |(seed, count)| {
            format!(
                "\n  reproduce: RINGD_DIFFERENTIAL={seed}:{count} \
                 cargo test --package ringd-blackbox --test etcd random"
            )
        });
        ResponseMismatch(format!("request {}: {problem}\n  request: {step}{again}", self.number))
    }
}

/// Appends both responses to a problem description.
fn with_responses(problem: &str, subject: &str, reference: &str) -> String {
    format!(
        "{problem}\n  subject: {}\n  reference: {}",
        shortened(subject),
        shortened(reference)
    )
}

fn shortened(text: &str) -> String {
    text.chars().take(REPORT_LENGTH).collect()
}

/// Updates the request generator's knowledge of the store's revision from a response.
fn track_revision(generator: &mut RequestGenerator, method: &str, request: &[u8], response: &Reply) {
    let Some(message) = response.messages.last() else {
        return;
    };
    // All these responses begin with the header, so it can be decoded as a `PutResponse`.
    if let Ok(pb::PutResponse {
        header: Some(header), ..
    }) = pb::PutResponse::decode(header_of(message))
    {
        generator.revision = generator.revision.max(header.revision);
    }
    if method == etcd::TXN && malformed::decode(request).is_some_and(|txn| malformed::deletes(&txn)) {
        generator.double_write_revisions.insert(generator.revision);
    }
    if method == etcd::COMPACT && response.status.code == 0 {
        let compaction: pb::CompactionRequest = malformed::decode(request).unwrap_or_default();
        generator.compacted = generator.compacted.max(compaction.revision);
    }
}

/// The revision that a watch starts from, for a request that creates one.
fn starts_at(request: &pb::WatchRequest) -> Option<i64> {
    match request.request_union.as_ref()? {
        pb::watch_request::RequestUnion::CreateRequest(watch) => Some(watch.start_revision),
        _ => None,
    }
}

/// Returns the common response header, with its tag, if the message begins with one.
fn header_of(message: &Bytes) -> Bytes {
    match message.first() {
        Some(0x0a) if message.len() >= 2 => {
            let end = 2 + usize::from(message[1]);
            if message[1] < 0x80 && end <= message.len() {
                message.slice(..end)
            } else {
                Bytes::new()
            }
        }
        _ => Bytes::new(),
    }
}
