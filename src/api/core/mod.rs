//! The state of the API on one serve core, and the ways in which handlers borrow its parts.
//!
//! [`ApiCore`] owns the parts. Each has one job, its own state and its own methods:
//!
//! | part | job |
//! |---|---|
//! | `env` | the settings, the metrics, and the handle for new tasks; handlers only read it |
//! | `admission`, `delayed` | whether the member's state lets a call in; only the dispatch uses them |
//! | `calls`, `authenticator`, `observers` | the open calls, their users, and the reports on them |
//! | `reads` | the store, the page cache, and the revisions that reads pin |
//! | `log` | the requests to the log core, and their waiters |
//! | `watches`, `leases`, `peers`, `compaction_hasher` | the state of one mechanism each |
//!
//! No handler gets an `ApiCore`. Only the dispatch (`call::dispatch`), the router (`api::services`) and the event loop
//! (`wiring`) have one, and they lend a handler the parts that its signature names:
//!
//! * A handler that runs without a task takes [`CallParts`], which it needs to authorize, serve and complete any call.
//!   If it uses the state of a mechanism, that is a further parameter. Plain HTTP handlers get only shared borrows.
//! * A task holds a [`CoreHandle`], whose accessors each lend certain parts for the duration of a closure. The task of
//!   a call has it in its [`Context`].
//!
//! This module reaches the handlers only through [`RequestHandlers`].

mod access;
pub(super) mod call;
mod env;
mod handle;
pub(super) mod keyed;
pub(super) mod leases;
mod log;
pub mod observers;
mod peer_link;
pub mod reads;
pub mod settings;
mod watch;
mod wiring;

pub(crate) use access::authn::{KeyReadingRequest, all_readable};
pub(super) use access::confirm::ViewBasis;
pub(crate) use access::password_job::run_password_job;
pub(crate) use call::caller::Caller;
pub(super) use call::context::unary;
pub use call::context::{Context, ScanTurn, TaskExit, TaskPriority, forward_corruption};
pub(super) use call::table::{Calls, RequestState};
pub(super) use env::CoreEnv;
pub(super) use handle::{InProcessCall, InProcessClient, InProcessStream};
pub(super) use log::client::Proposal;
pub(crate) use log::submit::{query, read_index};
pub(super) use log::waiter::{PendingRead, Waiter, WriteRequest};
pub(super) use observers::call_metrics::LocalMetrics;
pub(crate) use observers::slow_log::RaftWaitProgress;
pub(super) use peer_link::PeerLink;
pub(super) use reads::read_path::ReadPath;
pub use settings::ApiSettings;
pub(super) use watch::progress_hints::ProgressHints;
pub(crate) use watch::watches::Request as WatchesRequest;
pub(super) use watch::watches::Watches;

use super::method::Method;
use access::admission::CallAdmission;
use access::authn::{Authenticator, CallAuth};
use access::delayed::DelayedRequests;
use bytes::Bytes;
use leases::Leases;
use log::client::LogClient;
use observers::CallObservers;
use ringd_grpc_server::{Connections, HttpExchangeId, Net};
use ringd_proto::etcdserverpb::ResponseHeader;
use ringd_rpc::grpc::Status;
use ringd_rpc::http::http1;
use ringd_state_machine::state::compaction_hash::CompactionHasher;

/// The handlers of gRPC calls and HTTP requests. A trait, so that this module does not depend on them.
pub trait RequestHandlers {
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
    fn http(&self, core: &mut ApiCore, net: &mut Net, exchange: HttpExchangeId, request: &http1::Request, body: &[u8]);

    /// Whether a plain HTTP request's body is a stream of requests, each of which is handled as it arrives.
    fn streams_body(&self, request: &http1::Request) -> bool;

    /// Called when a raft snapshot from another member has replaced the store.
    fn store_replaced(&self, core: &mut ApiCore);

    /// Processes the work that was batched during this loop iteration.
    fn iteration_end(&self, core: &mut ApiCore, net: &mut Net);
}

/// The API state of one serve core.
pub struct ApiCore {
    services: &'static dyn RequestHandlers,
    env: CoreEnv,
    admission: CallAdmission,
    delayed: DelayedRequests,
    calls: Calls,
    authenticator: Authenticator,
    observers: CallObservers,
    reads: ReadPath,
    log: LogClient,
    watches: Watches,
    leases: Leases,
    peers: PeerLink,
    /// The hasher of compactions; `None` while a task uses it, and on threads that do not hash compactions.
    compaction_hasher: Option<CompactionHasher>,
}

/// The parts that it takes to authorize, serve and complete a gRPC call.
///
/// The private ones are reached only through methods, so that no handler can propose without the checks of
/// `log::propose`, or complete a call that the observers do not see.
pub(super) struct CallParts<'a> {
    pub env: &'a CoreEnv,
    pub calls: &'a mut Calls,
    pub reads: &'a mut ReadPath,
    authenticator: &'a Authenticator,
    observers: &'a mut CallObservers,
    log: &'a mut LogClient,
}

/// The parts that it takes to hash compactions.
pub(super) struct HasherParts<'a> {
    pub env: &'a CoreEnv,
    pub reads: &'a mut ReadPath,
    pub log: &'a mut LogClient,
    pub hasher: &'a mut Option<CompactionHasher>,
}

/// A task's access to the parts of its serve core.
#[derive(Clone)]
pub struct CoreHandle {
    connections: Connections<ApiCore>,
}

impl ApiCore {
    #[inline]
    fn split(&mut self) -> (CallParts<'_>, &mut Watches, &mut Leases) {
        let parts = CallParts {
            env: &self.env,
            calls: &mut self.calls,
            reads: &mut self.reads,
            authenticator: &self.authenticator,
            observers: &mut self.observers,
            log: &mut self.log,
        };
        (parts, &mut self.watches, &mut self.leases)
    }

    #[inline]
    pub(super) fn call_parts(&mut self) -> CallParts<'_> {
        self.split().0
    }

    #[inline]
    pub(super) fn watch_parts(&mut self) -> (CallParts<'_>, &mut Watches) {
        let (parts, watches, _) = self.split();
        (parts, watches)
    }

    #[inline]
    pub(super) fn lease_parts(&mut self) -> (CallParts<'_>, &mut Leases) {
        let (parts, _, leases) = self.split();
        (parts, leases)
    }

    pub(super) fn http_parts(&self) -> (&CoreEnv, &ReadPath, &PeerLink) {
        (&self.env, &self.reads, &self.peers)
    }

    pub(super) fn hasher_parts(&mut self) -> HasherParts<'_> {
        HasherParts {
            env: &self.env,
            reads: &mut self.reads,
            log: &mut self.log,
            hasher: &mut self.compaction_hasher,
        }
    }
}

impl CallParts<'_> {
    /// Authentication and authorization for one call.
    pub(super) fn auth(&self, caller: Caller) -> CallAuth<'_> {
        CallAuth {
            authenticator: self.authenticator,
            calls: self.calls,
            index: &self.reads.index,
            caller,
        }
    }

    /// A response header for the newest view.
    pub(super) fn header(&self) -> ResponseHeader {
        self.env.header(self.reads)
    }
}
