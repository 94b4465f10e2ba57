//! The gRPC services, and the routing of calls, HTTP requests and the log core's replies to their handlers.

mod admin;
mod auth;
mod backup;
mod cluster;
mod defragment;
mod diagnostics;
mod downgrade;
mod election;
mod kv;
mod lock;
mod maintenance;
mod metadata;
mod quotas;
mod reflection;
mod standby;
mod txn_response;
mod wait_queue;
mod watch;
mod watch_access;

use super::core::{
    ApiCore, CallParts, Caller, PendingRead, ProgressHints, RaftWaitProgress, RequestHandlers, Waiter, unary,
};
use super::leases::{self, keep_alive};
use super::method::{Method, methods};
use super::read::{buffered, point, preload, range_stream};
use super::{error, hash, http};
use bytes::Bytes;
use ringd_grpc_server::{HttpExchangeId, Net};
use ringd_log_core::mailbox::messages::Reply;
use ringd_log_core::mailbox::rpc::{self, Propose, ReadIndex};
use ringd_rpc::grpc::Status;
use ringd_rpc::http::http1;

/// The implementation of [`RequestHandlers`] that routes to all gRPC services and HTTP endpoints.
pub struct ApiRouter;

/// Calls a handler with the parts that its kind in the table of methods takes.
macro_rules! invoke {
    (unary $handler:path, $core:ident $net:ident $caller:ident $message:ident) => {
        unary(&mut $core.call_parts(), $caller, $message, $handler)
    };
    (direct $handler:path, $core:ident $net:ident $caller:ident $message:ident) => {
        $handler(&mut $core.call_parts(), $net, $caller, $message)
    };
    (with_hints $handler:path, $core:ident $net:ident $caller:ident $message:ident) => {{
        let (mut parts, watches) = $core.watch_parts();
        $handler(&mut parts, &mut ProgressHints(watches), $net, $caller, $message)
    }};
    (with_watches $handler:path, $core:ident $net:ident $caller:ident $message:ident) => {{
        let (mut parts, watches) = $core.watch_parts();
        $handler(&mut parts, watches, $net, $caller, $message)
    }};
    (with_leases $handler:path, $core:ident $net:ident $caller:ident $message:ident) => {{
        let (mut parts, leases) = $core.lease_parts();
        $handler(&mut parts, leases, $net, $caller, $message)
    }};
    (with_health $handler:path, $core:ident $net:ident $caller:ident $message:ident) => {{
        let is_serving = $core.is_serving();
        $handler(&mut $core.call_parts(), is_serving, $net, $caller, $message)
    }};
}

macro_rules! calls {
    ($($variant:ident = $service:literal $name:literal $permission:ident $kind:ident $handler:path;)*) => {
        fn call(
            &self,
            core: &mut ApiCore,
            net: &mut Net,
            caller: Caller,
            method: Method,
            message: Bytes,
        ) -> Result<(), Status> {
            match method {
                $(Method::$variant => invoke!($kind $handler, core net caller message),)*
            }
        }
    };
}

impl RequestHandlers for ApiRouter {
    methods!(calls);

    fn half_closed(&self, core: &mut ApiCore, net: &mut Net, caller: Caller, method: Method) {
        // A watch stream stays open after its client has half-closed it.
        if method != Method::Watch {
            keep_alive::half_closed(&mut core.call_parts(), net, caller);
        }
    }

    fn writable(&self, core: &mut ApiCore, net: &mut Net, caller: Caller, method: Method) {
        match method {
            Method::Watch => watch::writable(core.watch_parts().1, net, caller),
            _ => keep_alive::apply_backpressure(core.call_parts().calls, net, caller),
        }
    }

    fn http(&self, core: &mut ApiCore, net: &mut Net, exchange: HttpExchangeId, request: &http1::Request, body: &[u8]) {
        let (env, reads, peers) = core.http_parts();
        http::handle(env, reads, peers, net, exchange, request, body);
    }

    fn streams_body(&self, request: &http1::Request) -> bool {
        http::streams_body(request)
    }

    fn store_replaced(&self, core: &mut ApiCore) {
        let mut parts = core.hasher_parts();
        hash::compaction::restart(&mut parts);
        if parts.env.number == 0 {
            preload::spawn(parts.reads);
        }
    }

    fn iteration_end(&self, core: &mut ApiCore, net: &mut Net) {
        let (mut parts, watches) = core.watch_parts();
        point::serve_gets(&mut parts, &mut ProgressHints(watches), net);
        watch::advance(&mut parts, watches, net);
        let (mut parts, leases) = core.lease_parts();
        leases::batches::advance(&mut parts, leases, net);
    }
}

/// Makes this serve core hash every compaction, and preload the page file. Only one serve core of a member does so.
pub fn start_store_tasks(core: &mut ApiCore) {
    let mut parts = core.hasher_parts();
    hash::compaction::enable(&mut parts);
    preload::spawn(parts.reads);
}

/// Handles a reply from the log core.
pub fn reply(core: &mut ApiCore, net: &mut Net, reply: Reply) {
    core.follow_store();
    if let Reply::Published = reply {
        hash::compaction::poll(&mut core.hasher_parts());
        core.call_parts().start_read_deadline();
        core.resume_delayed(net);
        return core.watch_parts().1.published();
    }
    let (mut parts, watches) = core.watch_parts();
    match reply {
        Reply::ProgressHints(hints) => watches.hint(hints.into_iter(), net.now()),
        reply => deliver(&mut parts, &mut ProgressHints(watches), net, reply),
    }
}

/// Passes the reply to a request to the calls that wait for it.
#[inline]
fn deliver(parts: &mut CallParts<'_>, hints: &mut ProgressHints<'_>, net: &mut Net, reply: Reply) {
    let Some((waiter, reply)) = parts.take_waiter(net, reply) else {
        return;
    };
    let outcome = match waiter {
        Waiter::Write { caller, payload } => match rpc::response::<Propose>(reply) {
            Ok(applied) => {
                parts.observe_apply(caller, &applied, net.now());
                return kv::applied(parts, hints, net, caller, payload, applied);
            }
            Err(reason) => Err((Waiter::Write { caller, payload }, reason)),
        },
        Waiter::Reads { round } => match rpc::response::<ReadIndex>(reply) {
            Ok(()) => {
                let reads = parts.read_index_completed(net, round);
                return serve_reads(parts, hints, net, reads);
            }
            Err(reason) => Err((Waiter::Reads { round }, reason)),
        },
        Waiter::Task { .. } => Ok(()),
    };
    if let Err((waiter, reason)) = outcome {
        parts.fail_waiter(net, waiter, &error::dropped(reason));
    }
}

/// Serves the reads of a ReadIndex round that has completed.
fn serve_reads(parts: &mut CallParts<'_>, hints: &mut ProgressHints<'_>, net: &mut Net, reads: Vec<PendingRead>) {
    let mut ranges = Vec::new();
    for read in reads {
        match read {
            PendingRead::Range { caller, request } => {
                parts.calls.set_progress(caller, RaftWaitProgress::Readable(net.now()));
                ranges.push((caller, request));
            }
            PendingRead::RangeStream { caller, request } => {
                let result = range_stream::range_stream_now(parts, caller, &request);
                parts.fail_if(net, caller, result);
            }
            PendingRead::Txn { caller, request } => {
                let result = buffered::read_txn(parts, net, caller, request);
                parts.fail_if(net, caller, result);
            }
            PendingRead::Task { result } => result.complete(Ok(())),
        }
    }
    point::serve_ranges(parts, hints, net, &ranges);
}
