//! The clients of the fault tests: they write, read, watch, and renew leases or let them expire.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    rc::Rc,
    time::Duration,
};

use ringd_proto::etcdserverpb as pb;
use ringd_sim::linearizability::{History, Response, Row};
use ringd_sim::model::{Op, ReferenceKvStore};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use support::{
    etcd::{
        self, LEASE_GRANT, LEASE_KEEP_ALIVE, PUT, RANGE, TXN, WATCH, create_watch, get_prefix, mod_revision_is,
        operation, put,
    },
    failover::{FailoverClient, timed_out},
    grpc::{Status, Stream},
};

/// Number of keys that are overwritten repeatedly.
const KEYS: u64 = 5;
/// The pause between a client's requests, since several members and their clients share one machine.
const PAUSE: Duration = Duration::from_millis(5);
/// The timeout of readers. It is long, so that a paused member gets to respond to reads sent during the pause.
const READ_PATIENCE: Duration = Duration::from_secs(10);
/// The timeout of clients that must fail over quickly.
const SHORT_PATIENCE: Duration = Duration::from_secs(1);
/// A watcher with several endpoints fails over after this much silence.
const WATCH_PATIENCE: Duration = Duration::from_secs(2);
/// The TTL of renewed leases.
pub const RENEWED_TTL: Duration = Duration::from_secs(5);
/// The interval between keep-alives.
const KEEP_ALIVE: Duration = Duration::from_millis(700);
/// The TTL of leases that are left to expire: etcd's minimum.
pub const EXPIRING_TTL: Duration = Duration::from_secs(2);
/// The interval between grants of leases that are left to expire.
const EXPIRING_PAUSE: Duration = Duration::from_secs(1);

/// State shared by the clients.
#[derive(Default)]
pub struct SharedWorkloadState {
    pub history: RefCell<History>,
    pub stop: Cell<bool>,
    /// Lengthens the pause between the requests of writers and readers, for long tests.
    pub extra_pause: Cell<Duration>,
    /// The revision at which watchers stop; 0 until it is known.
    pub until: Cell<i64>,
    numbers: Cell<u64>,
    /// When the deletion of a lease's key was first seen.
    pub gone: RefCell<BTreeMap<String, Instant>>,
    /// Leases by their key.
    pub leases: RefCell<BTreeMap<String, ObservedLease>>,
    /// Number of watches created.
    pub watches: Cell<u64>,
}

/// The clients' knowledge of a lease.
pub struct ObservedLease {
    pub ttl: Duration,
    /// Whether the put of the lease's key was acknowledged.
    pub has_key: bool,
    /// When the last successful renewal, or else the grant, was sent.
    pub since: Instant,
    pub renewals: u64,
    /// The time at which a keep-alive reported that the lease does not exist.
    pub lost: Option<Instant>,
}

impl SharedWorkloadState {
    fn number(&self) -> u64 {
        self.numbers.set(self.numbers.get() + 1);
        self.numbers.get()
    }

    /// Writes a key without retrying, and returns whether the write was acknowledged.
    pub async fn write(&self, client: &mut FailoverClient, key: String, lease: i64, patience: Duration) -> bool {
        let value = format!("value {}", self.number());
        let request = etcd::leased_put(&key, &value, lease);
        let number = self.history.borrow_mut().invoke(Op::put(key, value.into()));
        let Ok(answer) = client.once::<pb::PutResponse>(PUT, &request, patience).await else {
            return false;
        };
        self.complete(number, answer.header, Response::Applied(0));
        true
    }

    /// Puts `key` if its mod revision equals the argument `found` (compare-and-swap), without retrying.
    async fn swap(&self, client: &mut FailoverClient, key: String, found: i64) {
        let value = format!("value {}", self.number());
        let written = pb::request_op::Request::RequestPut(put(&key, &value));
        let request = pb::TxnRequest {
            compare: vec![mod_revision_is(&key, found)],
            success: vec![operation(written)],
            ..Default::default()
        };
        let op = Op::guarded_put(&key, value.into(), found);
        let number = self.history.borrow_mut().invoke(op);
        if let Ok(answer) = client.once::<pb::TxnResponse>(TXN, &request, SHORT_PATIENCE).await {
            self.complete(number, answer.header, Response::Applied(answer.succeeded.into()));
        }
    }

    /// Reads the keys with their mod revisions, without retrying.
    async fn read(&self, client: &mut FailoverClient, patience: Duration) -> Option<Vec<(String, i64)>> {
        let request = get_prefix("key/");
        let op = Op::get("key/", Some(text(&request.range_end)));
        let number = self.history.borrow_mut().invoke(op);
        let answer: pb::RangeResponse = client.once(RANGE, &request, patience).await.ok()?;
        let found = answer.kvs.iter().map(|row| Row::new(&row.key, row.mod_revision));
        self.complete(number, answer.header, Response::Found(found.collect()));
        let rows = answer.kvs.iter().map(|row| (text(&row.key), row.mod_revision));
        Some(rows.collect())
    }

    /// Waits for the watchers, and checks the clients' operations against the writes that they saw.
    pub async fn check_history(&self, watchers: &mut Vec<JoinHandle<Vec<Op>>>) {
        let mut seen = Vec::new();
        for watcher in watchers.drain(..) {
            seen.push(watcher.await.expect("a watcher detected a violation"));
        }
        seen.sort_by_key(Vec::len);
        let writes = seen.pop().expect("there are watchers");
        let agree = seen.iter().all(|seen| writes.starts_with(seen));
        assert!(agree, "watchers saw different events");
        let mut history = self.history.take();
        println!("{} operations, {} revisions", history.operations.len(), writes.len());
        let mut store = ReferenceKvStore::default();
        for write in writes {
            store.apply(&write);
            // Only leases delete keys.
            if matches!(write, Op::Delete { .. }) {
                history.allow(write);
            }
        }
        history.check(&store).unwrap_or_else(|problem| panic!("{problem}"));
    }

    fn complete(&self, number: usize, header: Option<pb::ResponseHeader>, response: Response) {
        let revision = header.expect("a header").revision;
        self.history.borrow_mut().complete(number, revision, response);
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Sends plain puts and compare-and-swap transactions, through changing members.
pub async fn write(load: Rc<SharedWorkloadState>, addresses: Vec<String>, at: usize) {
    let mut client = FailoverClient::new(addresses, at);
    while !load.stop.get() {
        let key = format!("key/{}", support::random_below(KEYS));
        if support::random_below(10) < 7 {
            load.write(&mut client, key, 0, SHORT_PATIENCE).await;
        } else if let Some(rows) = load.read(&mut client, SHORT_PATIENCE).await {
            let found = rows.iter().find(|(other, _)| *other == key);
            load.swap(&mut client, key, found.map_or(0, |(_, revision)| *revision))
                .await;
        }
        sleep(PAUSE + load.extra_pause.get()).await;
    }
}

/// Reads repeatedly through one of the members at `addresses`.
pub async fn read(load: Rc<SharedWorkloadState>, addresses: Vec<String>) {
    let mut client = FailoverClient::new(addresses, 0);
    while !load.stop.get() {
        load.read(&mut client, READ_PATIENCE).await;
        sleep(PAUSE + load.extra_pause.get()).await;
    }
}

/// Keeps a lease with one key alive, and grants a new one whenever it is lost.
pub async fn renew_leases(load: Rc<SharedWorkloadState>, addresses: Vec<String>, at: usize) {
    let mut client = FailoverClient::new(addresses, at);
    while !load.stop.get() {
        let Some((id, key)) = grant(&load, &mut client, "kept", RENEWED_TTL).await else {
            continue;
        };
        let mut stream = None;
        while !load.stop.get() {
            let sent_at = Instant::now();
            match renew(&mut client, &mut stream, id).await {
                Ok(0) => {
                    load.leases.borrow_mut().get_mut(&key).expect("it was granted").lost = Some(Instant::now());
                    break;
                }
                Ok(_) => {
                    let mut leases = load.leases.borrow_mut();
                    let lease = leases.get_mut(&key).expect("it was granted");
                    (lease.since, lease.renewals) = (sent_at, lease.renewals + 1);
                }
                Err(_) => {
                    stream = None;
                    client.fail_over();
                    continue;
                }
            }
            sleep(KEEP_ALIVE).await;
        }
    }
}

/// Grants leases that are never renewed.
pub async fn let_leases_expire(load: Rc<SharedWorkloadState>, addresses: Vec<String>) {
    let mut client = FailoverClient::new(addresses, 0);
    while !load.stop.get() {
        grant(&load, &mut client, "expiring", EXPIRING_TTL).await;
        sleep(EXPIRING_PAUSE).await;
    }
}

/// Grants a lease and attaches a key. Returns the lease ID and the key.
async fn grant(
    load: &SharedWorkloadState,
    client: &mut FailoverClient,
    kind: &str,
    ttl: Duration,
) -> Option<(i64, String)> {
    let id = load.number() as i64;
    let since = Instant::now();
    let request = etcd::grant_lease(id, ttl.as_secs() as i64);
    if client
        .once::<pb::LeaseGrantResponse>(LEASE_GRANT, &request, SHORT_PATIENCE)
        .await
        .is_err()
    {
        sleep(PAUSE).await;
        return None;
    }
    let key = format!("{kind}/{id}");
    let lease = ObservedLease {
        ttl,
        has_key: false,
        since,
        renewals: 0,
        lost: None,
    };
    load.leases.borrow_mut().insert(key.clone(), lease);
    let has_key = load.write(client, key.clone(), id, SHORT_PATIENCE).await;
    load.leases.borrow_mut().get_mut(&key).expect("just granted").has_key = has_key;
    Some((id, key))
}

/// Sends one keep-alive and returns the remaining TTL, which is 0 if the lease does not exist.
async fn renew(client: &mut FailoverClient, stream: &mut Option<Stream>, id: i64) -> Result<i64, Status> {
    if stream.is_none() {
        *stream = Some(client.stream(LEASE_KEEP_ALIVE, &[]).await?);
    }
    let stream = stream.as_mut().expect("it was just opened");
    stream.send(&pb::LeaseKeepAliveRequest { id })?;
    let answer = timeout(SHORT_PATIENCE, stream.next::<pb::LeaseKeepAliveResponse>()).await;
    let answer = answer.unwrap_or_else(|_| Err(timed_out()))?;
    Ok(answer.ok_or_else(timed_out)?.ttl)
}

/// A watch of all keys from the first revision, which resumes after the last event seen whenever it fails.
pub struct ResumingWatcher {
    load: Rc<SharedWorkloadState>,
    client: FailoverClient,
    /// Whether the watcher requires a leader and may fail over to another member.
    roams: bool,
    pub records: Vec<Op>,
}

impl ResumingWatcher {
    /// Creates a watcher. With several addresses, it leaves members that are silent or have no leader.
    pub fn new(load: Rc<SharedWorkloadState>, addresses: Vec<String>) -> Self {
        Self {
            load,
            roams: addresses.len() > 1,
            client: FailoverClient::new(addresses, 0),
            records: Vec::new(),
        }
    }

    fn revision(&self) -> i64 {
        1 + self.records.len() as i64
    }

    /// Watches up to the revision `SharedWorkloadState::until`, and returns the events seen.
    pub async fn watch(mut self) -> Vec<Op> {
        while !self.is_done() {
            self.load.watches.set(self.load.watches.get() + 1);
            if self.watch_once().await.is_err() {
                self.client.fail_over();
                sleep(Duration::from_millis(50)).await;
            }
        }
        self.records
    }

    fn is_done(&self) -> bool {
        (1..=self.revision()).contains(&self.load.until.get())
    }

    async fn watch_once(&mut self) -> Result<(), Status> {
        let wanted: &[(&str, &str)] = if self.roams { &[("hasleader", "true")] } else { &[] };
        let Ok(mut stream) = self.client.stream(WATCH, wanted).await else {
            // The client has failed over already. Failing over again could alternate between two dead members.
            sleep(Duration::from_millis(50)).await;
            return Ok(());
        };
        stream.send(&create_watch(pb::WatchCreateRequest {
            start_revision: self.revision() + 1,
            ..etcd::watch_range([0], [0])
        }))?;
        while !self.is_done() {
            let next = match timeout(WATCH_PATIENCE, stream.next::<pb::WatchResponse>()).await {
                Ok(next) => next?.ok_or_else(timed_out)?,
                Err(_) if self.roams => return Err(timed_out()),
                Err(_) => continue,
            };
            if next.canceled {
                assert_eq!(next.compact_revision, 0, "nothing is compacted here");
                return Err(timed_out());
            }
            next.events.into_iter().for_each(|event| self.take(event));
        }
        Ok(())
    }

    fn take(&mut self, event: ringd_proto::mvccpb::Event) {
        let row = event.kv.expect("a row");
        let key = text(&row.key);
        assert_eq!(
            row.mod_revision,
            self.revision() + 1,
            "a gap or a repetition in the events, at {key}"
        );
        if row.value.is_empty() {
            self.load
                .gone
                .borrow_mut()
                .entry(key.clone())
                .or_insert_with(Instant::now);
            self.records.push(Op::Delete { key, end: None });
        } else {
            self.records.push(Op::put(key, row.value.into()));
        }
    }
}
