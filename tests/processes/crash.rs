//! kill -9 at random moments, under mixed load from several connections. After each restart every acknowledged write is
//! present, the revision has not gone back, and the hash of a recorded revision is unchanged.
//!
//! `RINGD_CRASH_ROUNDS` sets how often the server is killed. `RINGD_SEED` repeats the random choices of a run,
//! but not the server's state at the moment of the kill.

use std::{
    cell::RefCell,
    collections::BTreeMap,
    rc::Rc,
    time::{Duration, Instant},
};

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use ringd_proto::etcdserverpb as pb;
use ringd_proto::etcdserverpb::request_op::Request;
use support::{
    block_on, etcd, four_serve_cores,
    grpc::{Channel, Status},
    number_from_environment,
    server::Server,
    wait,
};
use tokio::task::LocalSet;

/// The default number of kills.
const QUICK_ROUNDS: u64 = 6;
/// Concurrent connections, each of which writes its own keys.
const WRITERS: usize = 6;
/// The number of keys of each writer.
const KEYS: usize = 8;
/// How long the server runs before it is killed, in milliseconds.
const UPTIME_MS: std::ops::Range<u64> = 50..600;
/// The server is not killed until it has acknowledged this many requests, or a minute has passed.
const ACKNOWLEDGED_MIN: u64 = 10;
/// A lease TTL that outlasts the test.
const LEASE_TTL: i64 = 100_000;
/// How many revisions a compaction keeps.
const KEPT_REVISIONS: i64 = 200;

/// The possible states of a key: the last acknowledged one, and later writes without a response.
#[derive(Clone, Debug, Default)]
struct PossibleKeyStates {
    acknowledged: Option<Vec<u8>>,
    /// The revision of the acknowledged write.
    revision: i64,
    unanswered: Vec<Option<Vec<u8>>>,
}

/// The expected state, shared by all writers.
#[derive(Debug, Default)]
struct ExpectedStoreState {
    keys: BTreeMap<String, PossibleKeyStates>,
    /// For each lease id, whether the lease must exist: its grant was acknowledged and no revoke was sent.
    leases: BTreeMap<i64, bool>,
    /// The highest revision in any response.
    revision: i64,
    /// The highest revision for which a compaction was sent; `compacted` is the highest known to have taken effect.
    compaction_sent: i64,
    compacted: i64,
    acknowledged: u64,
}

impl ExpectedStoreState {
    fn record_response(&mut self, header: &Option<pb::ResponseHeader>) -> i64 {
        let revision = header.as_ref().expect("a header").revision;
        self.revision = self.revision.max(revision);
        self.acknowledged += 1;
        revision
    }
}

/// Sends one connection's share of the load. Returns when the server is killed.
async fn write(address: String, writer: usize, mut random: ChaCha8Rng, ledger: Rc<RefCell<ExpectedStoreState>>) {
    let Ok(channel) = Channel::connect(&address).await else {
        return;
    };
    loop {
        let key = format!("w{writer}/{}", random.random_range(0..KEYS));
        let value = vec![random.random(); random.random_range(0..600)];
        let done = match random.random_range(0..20) {
            0..9 => put(&channel, &ledger, &key, value).await,
            9..13 => txn(&channel, &ledger, writer, &key, value).await,
            13..17 => delete(&channel, &ledger, &key).await,
            17 => grant(&channel, &ledger, random.random_range(1..1 << 40)).await,
            18 => revoke(&channel, &ledger, writer).await,
            _ => compact(&channel, &ledger).await,
        };
        match done {
            Ok(()) => {}
            // The server is gone, and the outcome of this request is unknown.
            Err(status) if status.code == Status::TRANSPORT || status.code == 14 => return,
            Err(status) => panic!("writer {writer}, key {key}: {status:?}"),
        }
    }
}

fn send(ledger: &Rc<RefCell<ExpectedStoreState>>, key: &str, value: Option<Vec<u8>>) {
    ledger
        .borrow_mut()
        .keys
        .entry(key.to_string())
        .or_default()
        .unanswered
        .push(value);
}

fn acknowledge(
    ledger: &Rc<RefCell<ExpectedStoreState>>,
    key: &str,
    value: Option<Vec<u8>>,
    header: &Option<pb::ResponseHeader>,
) {
    let mut ledger = ledger.borrow_mut();
    let revision = ledger.record_response(header);
    let expected = ledger.keys.get_mut(key).expect("it was sent");
    *expected = PossibleKeyStates {
        acknowledged: value,
        revision,
        unanswered: Vec::new(),
    };
}

async fn put(
    channel: &Channel,
    ledger: &Rc<RefCell<ExpectedStoreState>>,
    key: &str,
    value: Vec<u8>,
) -> Result<(), Status> {
    send(ledger, key, Some(value.clone()));
    let response: pb::PutResponse = channel.call(etcd::PUT, &etcd::put(key, &value)).await?;
    acknowledge(ledger, key, Some(value), &response.header);
    Ok(())
}

async fn delete(channel: &Channel, ledger: &Rc<RefCell<ExpectedStoreState>>, key: &str) -> Result<(), Status> {
    send(ledger, key, None);
    let response: pb::DeleteRangeResponse = channel.call(etcd::DELETE_RANGE, &etcd::delete(key)).await?;
    acknowledge(ledger, key, None, &response.header);
    Ok(())
}

/// Writes two keys in one revision: after a crash both are present or neither.
async fn txn(
    channel: &Channel,
    ledger: &Rc<RefCell<ExpectedStoreState>>,
    writer: usize,
    key: &str,
    value: Vec<u8>,
) -> Result<(), Status> {
    let twin = format!("w{writer}/twin");
    send(ledger, key, Some(value.clone()));
    send(ledger, &twin, Some(value.clone()));
    let puts = [key, &twin].map(|key| etcd::operation(Request::RequestPut(etcd::put(key, &value))));
    let request = etcd::txn_of(puts.to_vec());
    let response: pb::TxnResponse = channel.call(etcd::TXN, &request).await?;
    acknowledge(ledger, key, Some(value.clone()), &response.header);
    acknowledge(ledger, &twin, Some(value), &response.header);
    Ok(())
}

async fn grant(channel: &Channel, ledger: &Rc<RefCell<ExpectedStoreState>>, id: i64) -> Result<(), Status> {
    let request = pb::LeaseGrantRequest { ttl: LEASE_TTL, id };
    let response: pb::LeaseGrantResponse = channel.call(etcd::LEASE_GRANT, &request).await?;
    let mut ledger = ledger.borrow_mut();
    ledger.record_response(&response.header);
    ledger.leases.insert(id, true);
    Ok(())
}

/// Revokes a lease that no other writer picks.
async fn revoke(channel: &Channel, ledger: &Rc<RefCell<ExpectedStoreState>>, writer: usize) -> Result<(), Status> {
    let mine = |id: i64| id as usize % WRITERS == writer;
    let id = ledger
        .borrow()
        .leases
        .iter()
        .find(|(id, is_live)| **is_live && mine(**id))
        .map(|(id, _)| *id);
    let Some(id) = id else { return Ok(()) };
    ledger.borrow_mut().leases.insert(id, false);
    let response: pb::LeaseRevokeResponse = channel.call(etcd::LEASE_REVOKE, &pb::LeaseRevokeRequest { id }).await?;
    let mut ledger = ledger.borrow_mut();
    ledger.record_response(&response.header);
    ledger.leases.remove(&id);
    Ok(())
}

async fn compact(channel: &Channel, ledger: &Rc<RefCell<ExpectedStoreState>>) -> Result<(), Status> {
    let revision = ledger.borrow().revision - KEPT_REVISIONS;
    if revision <= ledger.borrow().compaction_sent {
        return Ok(());
    }
    ledger.borrow_mut().compaction_sent = revision;
    let request = etcd::compaction(revision, revision % 2 == 0);
    match channel.call::<pb::CompactionResponse>(etcd::COMPACT, &request).await {
        Ok(response) => {
            let mut ledger = ledger.borrow_mut();
            ledger.record_response(&response.header);
            ledger.compacted = ledger.compacted.max(revision);
            Ok(())
        }
        // Another writer already compacted at a later revision.
        Err(status) if status.code == 11 => Ok(()),
        Err(status) => Err(status),
    }
}

/// Compares the restarted server with the expected state, and records the outcome of writes that had no response.
async fn check(channel: &Channel, ledger: &mut ExpectedStoreState) {
    let everything = etcd::get_range("\0", "\0");
    let found = channel.range(&everything).await;
    let revision = found.header.as_ref().expect("a header").revision;
    assert!(
        revision >= ledger.revision,
        "the revision went back from {} to {revision}",
        ledger.revision
    );
    ledger.revision = revision;
    let mut stored: BTreeMap<String, (Vec<u8>, i64)> = BTreeMap::new();
    for kv in found.kvs {
        let key = String::from_utf8(kv.key.to_vec()).expect("a key of ours");
        stored.insert(key, (kv.value.to_vec(), kv.mod_revision));
    }
    for (key, expected) in &mut ledger.keys {
        let (value, at) = match stored.remove(key) {
            Some((value, at)) => (Some(value), at),
            None => (None, 0),
        };
        let acknowledged = value == expected.acknowledged && (value.is_none() || at == expected.revision);
        let unanswered = expected.unanswered.contains(&value) && (value.is_none() || at > expected.revision);
        assert!(
            acknowledged || unanswered,
            "{key} holds {value:02x?} of revision {at}, expected {expected:02x?}"
        );
        // The revision of an unacknowledged delete is unknown, so assume the current one.
        let at = match (at, acknowledged) {
            (0, true) => expected.revision,
            (0, false) => revision,
            (at, _) => at,
        };
        *expected = PossibleKeyStates {
            acknowledged: value,
            revision: at,
            unanswered: Vec::new(),
        };
    }
    assert!(
        stored.is_empty(),
        "unexpected keys, never written or already deleted: {stored:?}"
    );
    check_twins(ledger);
    check_compaction(channel, ledger).await;
    check_leases(channel, ledger).await;
}

/// Checks that txns are atomic. Each txn writes two keys, one of them named `twin`; if that one exists, so must the
/// other, unless it was overwritten.
fn check_twins(ledger: &ExpectedStoreState) {
    for (key, twin) in ledger.keys.iter().filter(|(key, _)| key.ends_with("/twin")) {
        let Some(value) = &twin.acknowledged else { continue };
        let prefix = key.trim_end_matches("twin");
        let others: Vec<_> = ledger
            .keys
            .iter()
            .filter(|(other, _)| other.starts_with(prefix) && *other != key)
            .collect();
        let partner = others
            .iter()
            .any(|(_, other)| other.revision == twin.revision && other.acknowledged.as_ref() == Some(value));
        let overwritten = others.iter().any(|(_, other)| other.revision > twin.revision);
        assert!(
            partner || overwritten,
            "{key} was written at {} without the other key of its txn",
            twin.revision
        );
    }
}

/// Compacted revisions stay compacted, and the compaction's own revision can be read.
async fn check_compaction(channel: &Channel, ledger: &ExpectedStoreState) {
    if ledger.compacted == 0 {
        return;
    }
    // No read can precede revision 1, because 0 means the current one.
    if ledger.compacted > 1 {
        let before = etcd::get_at("w0/0", ledger.compacted - 1);
        let refused = channel.call::<pb::RangeResponse>(etcd::RANGE, &before).await;
        assert!(
            matches!(&refused, Err(status) if status.code == 11),
            "compacted at {}: {refused:?}",
            ledger.compacted
        );
    }
    if ledger.compaction_sent == ledger.compacted {
        let at = etcd::get_at("w0/0", ledger.compacted);
        channel
            .call::<pb::RangeResponse>(etcd::RANGE, &at)
            .await
            .expect("a read at the compaction's revision");
    }
}

async fn check_leases(channel: &Channel, ledger: &mut ExpectedStoreState) {
    let response = channel.leases().await;
    let stored: Vec<i64> = response.leases.iter().map(|lease| lease.id).collect();
    for (id, is_live) in &ledger.leases {
        assert!(
            !is_live || stored.contains(id),
            "lease {id}, granted and never revoked, is gone"
        );
    }
    // For lease grants and revocations that got no response, adopt the server's state.
    ledger.leases = stored.into_iter().map(|id| (id, true)).collect();
}

/// The HashKV to compare after the next crash. It is taken at the current revision, which no compaction can remove.
async fn hash_at(channel: &Channel, revision: i64) -> Result<u32, Status> {
    etcd::hash_at(channel, revision).await.map(|response| response.hash)
}

#[test]
fn acknowledged_writes_survive_kill_9() {
    kill_repeatedly(Server::subject(&[]));
}

#[test]
fn acknowledged_writes_survive_kill_9_on_four_serve_cores() {
    kill_repeatedly(Server::subject(four_serve_cores()));
}

fn kill_repeatedly(mut server: Server) {
    let rounds = number_from_environment("RINGD_CRASH_ROUNDS", QUICK_ROUNDS);
    let seed = support::seed(1);
    let mut random = ChaCha8Rng::seed_from_u64(seed);
    let ledger = Rc::new(RefCell::new(ExpectedStoreState {
        revision: 1,
        ..Default::default()
    }));
    for round in 0..rounds {
        let uptime = Duration::from_millis(random.random_range(UPTIME_MS));
        let address = server.address();
        let seeds: Vec<u64> = (0..WRITERS).map(|_| random.random()).collect();
        block_on(LocalSet::new().run_until(async {
            let mut writers = Vec::new();
            for (writer, seed) in seeds.into_iter().enumerate() {
                let random = ChaCha8Rng::seed_from_u64(seed);
                writers.push(tokio::task::spawn_local(write(
                    address.clone(),
                    writer,
                    random,
                    ledger.clone(),
                )));
            }
            // Even on a slow machine, each process must do some work before it is killed.
            let (started, before) = (Instant::now(), ledger.borrow().acknowledged);
            tokio::time::sleep_until((started + uptime).into()).await;
            let has_worked = async || ledger.borrow().acknowledged >= before + ACKNOWLEDGED_MIN;
            wait::until_async("requests are acknowledged", has_worked).await;
            server.kill();
            for writer in writers {
                writer.await.expect("a writer does not panic");
            }
        }));
        server.restart();
        block_on(async {
            let channel = server.channel().await;
            let mut known = ledger.take();
            check(&channel, &mut known).await;
            // After one more kill, with no writes in between, HashKV at this revision must be unchanged.
            let revision = known.revision;
            let before = hash_at(&channel, revision).await.expect("a hash");
            server.kill_and_restart();
            let channel = server.channel().await;
            check(&channel, &mut known).await;
            ledger.replace(known);
            let after = hash_at(&channel, revision).await.expect("a hash");
            assert_eq!(
                before, after,
                "the hash of revision {revision} changed in round {round}"
            );
        });
    }
    let ledger = ledger.borrow();
    println!(
        "{rounds} rounds, {} acknowledged, revision {}, compacted {}",
        ledger.acknowledged, ledger.revision, ledger.compacted
    );
}
