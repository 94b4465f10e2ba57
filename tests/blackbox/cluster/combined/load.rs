//! The clients: writers of guarded puts, a watcher, a compactor, and a tenant that is over its quota. All of them move
//! to the next member after an error.

use prost::Message;
use ringd_proto::etcdserverpb as pb;
use ringd_proto::etcdserverpb::response_op::Response;
use ringd_proto::mvccpb::KeyValue;
use rustls::ClientConfig;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use support::failover::timed_out;
use support::grpc::{Channel, Status};
use support::updates::{OBJECT_BYTES, guarded_put};
use support::users::AuthTokenClient;
use support::{etcd, incompressible, wait};
use tokio::time::{sleep, timeout};

pub const WRITERS: usize = 16;
/// The objects of each writer.
pub const KEYS: usize = 20;
/// The name of the user, its password and its role.
pub const USER: &str = "kube-apiserver-etcd-client";
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);

const DEADLINE_EXCEEDED: i32 = 4;
const RESOURCE_EXHAUSTED: i32 = 8;
const OUT_OF_RANGE: i32 = 11;
const UNAVAILABLE: i32 = 14;
const DATA_LOSS: i32 = 15;
const UNAUTHENTICATED: i32 = 16;

/// What the clients share with the thread that injects faults.
pub struct Load {
    addresses: Vec<String>,
    root: Arc<ClientConfig>,
    user: Arc<ClientConfig>,
    acknowledged: AtomicU64,
    /// The highest acknowledged revision.
    revision: AtomicI64,
    is_over: AtomicBool,
    errors: Mutex<BTreeMap<String, u64>>,
}

/// Ends the load when it is dropped, so also when either thread fails.
pub struct LoadEnd<'a>(&'a Load);

impl Drop for LoadEnd<'_> {
    fn drop(&mut self) {
        self.0.is_over.store(true, Relaxed);
    }
}

/// The last acknowledged state of a key.
pub struct StoredObject {
    pub key: String,
    version: i64,
    mod_revision: i64,
}

impl StoredObject {
    pub fn assert_is(&self, stored: &KeyValue) {
        assert_eq!(
            (&stored.key[..], stored.version, stored.mod_revision),
            (self.key.as_bytes(), self.version, self.mod_revision),
            "an acknowledged write of {} is lost",
            self.key
        );
        assert!(
            stored.value == value(&stored.key, self.version),
            "{} has a wrong value",
            self.key
        );
    }
}

/// A value that differs from its other versions in a few hundred bytes, like a pod.
fn value(key: &[u8], version: i64) -> Vec<u8> {
    let mut value = incompressible(key, OBJECT_BYTES);
    value[..300].copy_from_slice(&incompressible((key, version), 300));
    // Random bytes would look encrypted, and never become a delta.
    value.iter_mut().for_each(|byte| *byte = b'A' + *byte % 26);
    value
}

/// Whether a fault explains an error. A member fails the call that finds its corruption, and forgets tokens when it
/// restarts.
fn is_transient(status: &Status) -> bool {
    let codes = [
        Status::TRANSPORT,
        DEADLINE_EXCEEDED,
        UNAVAILABLE,
        DATA_LOSS,
        UNAUTHENTICATED,
    ];
    codes.contains(&status.code) || status.message == "etcdserver: too many requests"
}

struct Client<'a> {
    load: &'a Load,
    certificate: &'a Arc<ClientConfig>,
    /// Whether it identifies itself with a token instead of its certificate.
    logs_in: bool,
    member: usize,
    connection: Option<(Channel, AuthTokenClient)>,
}

impl Client<'_> {
    async fn connected(&mut self) -> Result<&(Channel, AuthTokenClient), Status> {
        if self.connection.is_none() {
            let channel = Channel::connect_with_tls(&self.load.addresses[self.member % 3], self.certificate).await;
            let channel = channel.map_err(|error| Status {
                code: Status::TRANSPORT,
                message: error.to_string(),
            })?;
            let token = match self.logs_in {
                true => AuthTokenClient::login(&channel, USER, USER).await?,
                false => AuthTokenClient::default(),
            };
            self.connection = Some((channel, token));
        }
        Ok(self.connection.as_ref().expect("a connection"))
    }

    async fn fail_over(&mut self, status: &Status) {
        assert!(is_transient(status), "member {}: {status:?}", self.member % 3);
        *(self
            .load
            .errors
            .lock()
            .expect("not poisoned")
            .entry(format!("{status:?}")))
        .or_default() += 1;
        (self.member, self.connection) = (self.member + 1, None);
        sleep(Duration::from_millis(50)).await;
    }

    /// Repeats a call until its outcome is definite. Also returns whether an earlier attempt may have taken effect.
    async fn call<R: Message + Default>(&mut self, method: &str, request: &impl Message) -> (Result<R, Status>, bool) {
        let began = std::time::Instant::now();
        let mut is_retry = false;
        loop {
            let attempt = async {
                let (channel, token) = self.connected().await?;
                token.call(channel, method, request).await
            };
            match timeout(ATTEMPT_TIMEOUT, attempt)
                .await
                .unwrap_or_else(|_| Err(timed_out()))
            {
                Err(status) if is_transient(&status) => self.fail_over(&status).await,
                result => return (result, is_retry),
            }
            assert!(
                began.elapsed() < wait::LIMIT,
                "no member serves {method}: {:#?}",
                self.load.errors()
            );
            is_retry = true;
        }
    }

    /// Writes the next version. Nobody else writes the key, so the guard fails only after an attempt of this write.
    async fn update(&mut self, object: &mut StoredObject) {
        let put = etcd::put(&object.key, value(object.key.as_bytes(), object.version + 1));
        let earlier = self.load.revision.load(Relaxed);
        let (response, is_retry) = self.call(etcd::TXN, &guarded_put(put, object.mod_revision)).await;
        let response: pb::TxnResponse = response.expect("an update");
        object.version += 1;
        object.mod_revision = response.header.expect("a header").revision;
        if let Some(Response::ResponseRange(found)) = &response.responses[0].response {
            let stored = found.kvs.first().expect("an acknowledged key");
            assert!(
                is_retry,
                "an acknowledged write of {} is lost: version {}",
                object.key, stored.version
            );
            object.mod_revision = stored.mod_revision;
            object.assert_is(stored);
        }
        assert!(
            object.mod_revision > earlier,
            "revision {} is used again",
            object.mod_revision
        );
        self.load.revision.fetch_max(object.mod_revision, Relaxed);
        self.load.acknowledged.fetch_add(1, Relaxed);
    }

    /// Watches at one member from revision `next`, which it advances, until an error or a compaction.
    async fn follow(&mut self, next: &mut i64) -> Result<(), Status> {
        let create = etcd::create_watch(pb::WatchCreateRequest {
            start_revision: *next,
            prev_kv: true,
            ..etcd::watch_prefix("/registry/")
        });
        let open = async {
            let (channel, token) = self.connected().await?;
            token.stream(channel, etcd::WATCH).await
        };
        let mut stream = timeout(ATTEMPT_TIMEOUT, open).await.map_err(|_| timed_out())??;
        stream.send(&create)?;
        while !self.load.is_over() {
            let response = timeout(ATTEMPT_TIMEOUT, stream.next()).await.map_err(|_| timed_out())?;
            let response: pb::WatchResponse = response?.expect("an endless stream");
            if response.canceled && response.compact_revision == 0 {
                let (code, message) = (DATA_LOSS, response.cancel_reason);
                assert!(message.contains("corrupt"), "the watch was canceled: {message}");
                return Err(Status { code, message });
            } else if response.canceled {
                *next = response.compact_revision;
                break;
            }
            for event in response.events {
                let stored = event.kv.as_ref().expect("a key");
                assert!(
                    *next == 0 || stored.mod_revision == *next,
                    "the watcher has missed revision {next}"
                );
                *next = stored.mod_revision + 1;
                let is_right = |kv: &KeyValue| kv.value == value(&kv.key, kv.version);
                assert!(
                    is_right(stored) && event.prev_kv.iter().all(is_right),
                    "a wrong event before {next}"
                );
            }
        }
        Ok(())
    }
}

impl Load {
    pub fn new(addresses: Vec<String>, root: Arc<ClientConfig>, user: Arc<ClientConfig>) -> Load {
        Load {
            addresses,
            root,
            user,
            acknowledged: AtomicU64::new(0),
            revision: AtomicI64::new(0),
            is_over: AtomicBool::new(false),
            errors: Mutex::default(),
        }
    }

    pub fn acknowledged(&self) -> u64 {
        self.acknowledged.load(Relaxed)
    }

    pub fn is_over(&self) -> bool {
        self.is_over.load(Relaxed)
    }

    pub fn end_on_drop(&self) -> LoadEnd<'_> {
        LoadEnd(self)
    }

    /// How often each transient error has occurred.
    pub fn errors(&self) -> BTreeMap<String, u64> {
        self.errors.lock().expect("not poisoned").clone()
    }

    /// Runs all clients until the load is ended. Returns what the store must then hold.
    pub async fn run(&self) -> Vec<StoredObject> {
        let _ending = self.end_on_drop();
        let writers = futures::future::join_all((0..WRITERS).map(|writer| self.write(writer)));
        let (objects, ..) = tokio::join!(writers, self.watch(), self.compact(), self.exceed_quota());
        objects.into_iter().flatten().collect()
    }

    fn client(&self, member: usize) -> Client<'_> {
        Client {
            load: self,
            certificate: &self.user,
            logs_in: false,
            member,
            connection: None,
        }
    }

    async fn write(&self, writer: usize) -> Vec<StoredObject> {
        let mut client = self.client(writer);
        client.logs_in = writer.is_multiple_of(4);
        let mut objects = Vec::new();
        for number in (0..KEYS).cycle().take_while(|_| !self.is_over()) {
            if number == objects.len() {
                objects.push(StoredObject {
                    key: format!("/registry/pods/{writer}/{number}"),
                    version: 0,
                    mod_revision: 0,
                });
            }
            client.update(&mut objects[number]).await;
            sleep(Duration::from_millis(10)).await;
        }
        objects
    }

    async fn watch(&self) {
        let (mut client, mut next) = (self.client(0), 0);
        while !self.is_over() {
            if let Err(status) = client.follow(&mut next).await {
                client.fail_over(&status).await;
            }
        }
    }

    /// Compacts to the revision of the previous round, like the API server.
    async fn compact(&self) {
        let mut client = self.client(1);
        client.certificate = &self.root;
        while !self.is_over() {
            let (revision, physical) = (self.revision.load(Relaxed), false);
            sleep(Duration::from_secs(3)).await;
            // As in etcd, HashKV would return the hash of a compaction at 0 in place of the latest.
            let revision = revision.max(1);
            let request = pb::CompactionRequest { revision, physical };
            if let (Err(status), _) = client.call::<()>(etcd::COMPACT, &request).await {
                assert!(
                    status.code == OUT_OF_RANGE && status.message.ends_with("compacted"),
                    "{status:?}"
                );
            }
        }
    }

    async fn exceed_quota(&self) {
        let (mut client, put) = (self.client(2), etcd::put("/tenants/full/second", [0; OBJECT_BYTES]));
        while !self.is_over() {
            let status = client.call::<()>(etcd::PUT, &put).await.0.expect_err("the quota holds");
            assert!(
                status.code == RESOURCE_EXHAUSTED && status.message.contains("its quota"),
                "{status:?}"
            );
            sleep(Duration::from_millis(200)).await;
        }
    }
}
