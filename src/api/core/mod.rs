//! The state that the services of one serve core share.
//!
//! [`ApiCore`] is a list of parts, each of which owns its state and has its own methods. Operations that involve
//! several parts are in four files: `dispatch` (events from connections), `respond` (completing calls), `submit`
//! (requests to the log core) and `context` (tasks).
//!
//! The services are functions over `ApiCore` outside this module, which reaches them only through [`Services`]. Hot
//! calls borrow the core directly and need no task. The others are `async` functions of a [`Context`] and a request.

mod admission;
mod authn;
mod backpressure;
mod call_metrics;
mod caller;
mod calls;
mod compactions;
mod context;
mod dispatch;
mod horizon;
mod keep_alives;
mod log_client;
mod read_index;
mod read_pins;
mod renewers;
mod request_prefix;
pub(super) mod slots;
mod slow_log;
pub mod spans;
pub mod store;
mod token_wait;
mod watch_sink;
mod watches;
mod write_queue;

pub use authn::{Credentials, ReadTarget, all_readable};
pub use backpressure::WriteLimits;
pub use caller::Caller;
pub use context::{Context, Priority, TaskExit, unary};
pub use log_client::{PendingRead, Proposal, Waiter, WriteRequest, query};
pub use read_index::read_index;
pub use slow_log::CallProgress;
pub use watches::Request as WatchesRequest;

use super::auth::jwt;
use super::auth::jwt::{JwtProvider, KeyFiles};
use super::auth::passwords::Passwords;
use super::encode::Identity;
use super::http::response::ListenerRole;
use super::method::Method;
use super::read::memory::ReadMemory;
use super::read::records::PageReader;
use crate::config::auth::{AuthConfig, JwtConfig, TokenKind};
use crate::config::feature_gates::FeatureGates;
use crate::config::http_access::HttpAccess;
use crate::grpc::Status;
use crate::http::http1;
use crate::limits::API_PART_BYTES;
use crate::log_core::mailbox::messages::Request;
use crate::log_core::mailbox::raft_status::SharedRaftStatus;
use crate::metrics::Registry;
use crate::mvcc::index::Index;
use crate::mvcc::readers::Readers;
use crate::mvcc::view::View;
use crate::net::{Connections, Exchange, Net};
use crate::peers::transport::identity::LocalMember;
use crate::peers::transport::{PeerClient, Transport};
use crate::proto::etcdserverpb::{RangeRequest, ResponseHeader};
use crate::reactor::activity::ThreadStats;
use crate::reactor::mailbox::Sender;
use crate::reactor::serve;
use bytes::Bytes;
use compactions::CompactionHashes;
use prost::Message;
use renewers::Renewers;
use slots::Slots;
use std::rc::Rc;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use store::Store;
use watches::Watches;
pub use write_queue::WriteThrottle;

/// Configuration and shared handles, the same for every serve core.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The cluster and member ids for response headers.
    pub identity: Identity,
    /// The base of request ids. Differs between restarts, so that ids are not reused.
    pub first_request_id: u64,
    /// `--max-txn-ops`.
    pub max_txn_operations: usize,
    /// `--max-request-bytes`.
    pub max_request_bytes: usize,
    /// `--quota-backend-bytes` as `Status` reports it.
    pub quota_reported: i64,
    /// `--enable-grpc-gateway`.
    pub has_gateway: bool,
    /// `--feature-gates`.
    pub gates: FeatureGates,
    /// The etcd version that this member reports.
    pub version: &'static str,
    /// Time after which a pending request fails.
    pub request_timeout: Duration,
    /// `--warning-apply-duration`: a request that takes longer is logged.
    pub slow_request_threshold: Duration,
    /// Time between progress notifications of a watch.
    pub progress_interval: Duration,
    /// Limits on one core's writes in flight.
    pub write_limits: WriteLimits,
    /// Shared by all serve cores.
    pub write_throttle: WriteThrottle,
    /// The memory budget of long reads, shared by all cores.
    pub read_memory: ReadMemory,
    /// Memory for long keys of this core's watches, in bytes.
    pub watch_key_bytes: usize,
    /// The role of each listener, by listener index.
    pub listener_roles: Arc<[ListenerRole]>,
    /// Whether each listener's URL requires TLS, by listener index.
    pub listener_tls: Arc<[bool]>,
    /// `--cors` and `--host-whitelist`.
    pub browsers: HttpAccess,
    /// The metrics of all serve cores.
    pub metrics: Arc<Registry>,
    /// Thread and mailbox statistics. Set once all threads have started.
    pub activities: Arc<OnceLock<ThreadStats>>,
    /// Per-peer transport counters.
    pub peers: Arc<crate::peers::transport::counters::Counters>,
    /// The identity that this member presents to its peers.
    pub local: LocalMember,
    /// The current leader and this member's role, as published by the log core.
    pub standing: Arc<SharedRaftStatus>,
    /// The instant from which the log core's clock counts.
    pub log_core_epoch: Instant,
    /// `--election-timeout`.
    pub election_timeout: Duration,
    /// `--auth-token` and related flags.
    pub access: AuthConfig,
}

/// The handlers of gRPC calls and HTTP requests. A trait, so that this module does not depend on them.
pub trait Services {
    /// Handles a request message; the response may follow later. An error completes the call with that status.
    fn call(
        &self,
        core: &mut ApiCore,
        net: &mut Net,
        caller: Caller,
        method: Method,
        message: Bytes,
    ) -> Result<(), Status>;

    /// The client has closed its side of a request stream.
    fn half_closed(&self, core: &mut ApiCore, net: &mut Net, caller: Caller, method: Method);

    /// A stream has send capacity again.
    fn writable(&self, core: &mut ApiCore, net: &mut Net, caller: Caller, method: Method);

    /// Handles a plain HTTP request; the response may follow later.
    fn http(&self, core: &mut ApiCore, net: &mut Net, exchange: Exchange, request: &http1::Request, body: &[u8]);

    /// A snapshot from another member has replaced the store.
    fn store_replaced(&self, core: &mut ApiCore);

    /// Processes the work that was batched during this loop iteration.
    fn turn_end(&self, core: &mut ApiCore, net: &mut Net);
}

/// The common part of one core's services.
pub struct ApiCore {
    services: &'static dyn Services,
    pub(super) settings: Settings,
    /// The core's number.
    pub(super) number: usize,
    pub(super) store: Arc<Store>,
    /// The store's.
    pub(super) index: Arc<Index<View>>,
    pub(super) pages: PageReader,
    pub(super) horizon: horizon::Horizon,
    pub(super) readers: Readers,
    reading: read_pins::Reading,
    calls: calls::Calls,
    /// This core's connections, for tasks; there are none yet at its start, and none any more at its end.
    connections: Option<Connections<ApiCore>>,
    requests: log_client::Requests,
    confirming: read_index::Confirming,
    leaderless: admission::Leaderless,
    pub(super) watches: Watches,
    ahead: Vec<token_wait::Ahead>,
    shown: authn::Shown,
    /// The second in which the last message came.
    now_s: u64,
    /// Gets that came in this turn.
    pub(super) gets: Vec<(Caller, RangeRequest)>,
    pub(super) renewers: Renewers,
    pub(super) compaction_hashes: CompactionHashes,
    /// On the core where peers' connections live, what serves them.
    transport: Option<Transport>,
    /// Asks other members.
    pub(super) asker: PeerClient,
    /// Requests that are passed on to the leader.
    pub(super) forwards: Slots,
    /// Hashes that are being made for other members.
    pub(super) peer_hashes: Slots,
    tracer: Option<spans::Tracer>,
    /// With `--auth-token=jwt`.
    pub(super) signed_tokens: Option<Rc<JwtProvider>>,
    pub(super) passwords: Arc<Passwords>,
    /// Log-ins and new passwords whose hashes are waited for.
    pub(super) passwords_waiting: usize,
    is_stopping: bool,
}

impl ApiCore {
    /// The common part of core `number`, for `services` that read `store` through `pages`. What they ask of the log
    /// core goes through `requests`.
    pub fn new(
        services: &'static dyn Services,
        settings: Settings,
        store: Arc<Store>,
        pages: PageReader,
        number: usize,
        requests: Sender<Request, 1>,
        readers: Readers,
    ) -> ApiCore {
        let first_id = settings.first_request_id.wrapping_add((number as u64) << 40);
        let index = store.index().clone();
        let watches = Watches::new(&settings, number, index.pin().view().revision);
        ApiCore {
            services,
            number,
            store,
            index,
            pages,
            horizon: horizon::Horizon::default(),
            readers,
            reading: Default::default(),
            calls: Default::default(),
            connections: None,
            requests: log_client::Requests::new(
                requests,
                first_id,
                backpressure::WriteBackpressure::new(settings.write_limits),
                settings.write_throttle.clone(),
            ),
            confirming: Default::default(),
            leaderless: Default::default(),
            watches,
            ahead: Vec::new(),
            shown: Default::default(),
            now_s: 0,
            gets: Vec::new(),
            renewers: Default::default(),
            compaction_hashes: Default::default(),
            transport: None,
            asker: PeerClient::new(settings.local.clone()),
            forwards: Slots::default(),
            peer_hashes: Slots::default(),
            tracer: None,
            signed_tokens: None,
            passwords: Arc::new(Passwords::new(settings.access.bcrypt_cost)),
            passwords_waiting: 0,
            is_stopping: false,
            settings,
        }
    }

    /// Tells the services the connections they serve.
    pub fn attach(&mut self, connections: Connections<ApiCore>) {
        self.connections = Some(connections);
    }

    /// Users' tokens are signed, with the keys in these files.
    pub fn sign_tokens(&mut self, files: KeyFiles) {
        let TokenKind::Jwt(JwtConfig { life, .. }) = self.settings.access.tokens else {
            return;
        };
        let signed = Rc::new(JwtProvider::new(&files, life));
        serve::spawn(jwt::reload_periodically(Rc::downgrade(&signed), files));
        self.signed_tokens = Some(signed);
    }

    /// Gives the services of the core where peers' connections live what serves those.
    pub fn serve_peers(&mut self, transport: Transport) {
        self.transport = Some(transport);
    }

    /// When the watches have to be looked at even if nothing happens.
    pub fn next_watch_tick(&self) -> Option<Duration> {
        self.watches.next_tick()
    }

    /// The time of `next_watch_tick` may have come.
    pub fn watch_tick(&mut self, now: Duration) {
        self.watches.tick(now);
    }

    /// The connections, for a task; `None` when the core ends.
    pub(super) fn connections(&self) -> Option<Connections<ApiCore>> {
        self.connections.clone()
    }

    /// Whether the core shuts down.
    pub fn is_stopping(&self) -> bool {
        self.is_stopping
    }

    /// A header as of the newest view.
    pub(super) fn header(&self) -> ResponseHeader {
        self.settings.identity.header_of(self.index.pin().view())
    }

    /// Answers a unary call.
    pub(super) fn respond(&mut self, net: &mut Net, caller: Caller, message: &impl Message) {
        let length = message.encoded_len();
        if length > API_PART_BYTES {
            let sent = self.respond_bytes(net, caller, &message.encode_to_vec());
            // The write has taken effect, and "too many requests" would say that it has not.
            let is_write = self
                .state(caller)
                .is_some_and(|state| state.method.has_long_write_response());
            let sent = sent.map_err(|status| if is_write { super::error::timed_out() } else { status });
            return self.fail_if(net, caller, sent);
        }
        self.reply(net, caller, length, |out| message.encode_raw(out));
    }

    /// Answers a unary call at once with a short message of `length` bytes, which `write` appends.
    pub(super) fn reply(&mut self, net: &mut Net, caller: Caller, length: usize, write: impl FnOnce(&mut Vec<u8>)) {
        // A call that is gone meanwhile needs no answer.
        let _ = caller.reply(net, length, write);
        self.complete_ok(net, caller, length);
    }

    /// Ends a call with a status.
    pub(super) fn fail(&mut self, net: &mut Net, caller: Caller, status: &Status) {
        let _ = caller.finish(net, status);
        self.forget(net, caller, Err(status));
    }

    pub(super) fn fail_if(&mut self, net: &mut Net, caller: Caller, result: Result<(), Status>) {
        if let Err(status) = result {
            self.fail(net, caller, &status);
        }
    }
}
