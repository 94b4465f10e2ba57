//! What answers each call, plain request and reply of the log core: the only file that knows all services.

use super::core::{ApiCore, Caller, Decided, Read, Services, Waiting, unary};
use super::method::{Method, methods};
use super::read::{buffered, point, sliced};
use super::{auth, backup, cluster, downgrade, election, error, hash, hash_compactions};
use super::{http, kv, lease, lock, maintenance, reflection, watch};
use crate::grpc::Status;
use crate::http::http1;
use crate::log_core::mailbox::messages::Reply;
use crate::log_core::mailbox::rpc::{self, Applied, Propose, ReadIndex, Renew};
use crate::net::{Exchange, Net};
use bytes::Bytes;

/// All services.
pub struct Api;

macro_rules! answer {
    (direct $handler:path, $core:ident $net:ident $caller:ident $method:ident $message:ident) => {
        $handler($core, $net, $caller, $message)
    };
    (unary $handler:path, $core:ident $net:ident $caller:ident $method:ident $message:ident) => {
        unary($core, $caller, $message, $handler)
    };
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
                $(Method::$variant => answer!($kind $handler, core net caller method message),)*
            }
        }
    };
}

impl Services for Api {
    methods!(calls);

    fn half_closed(&self, core: &mut ApiCore, net: &mut Net, caller: Caller, method: Method) {
        // A watch stream goes on when its client has no more to ask.
        if method != Method::Watch {
            lease::keep_alive_half_closed(core, net, caller);
        }
    }

    fn writable(&self, core: &mut ApiCore, net: &mut Net, caller: Caller, method: Method) {
        match method {
            Method::Watch => watch::writable(core, net, caller),
            _ => lease::keep_alive_flow(core, net, caller),
        }
    }

    fn http(&self, core: &mut ApiCore, net: &mut Net, exchange: Exchange, request: &http1::Request, body: &[u8]) {
        http::answer(core, net, exchange, request, body);
    }

    fn store_replaced(&self, core: &mut ApiCore) {
        hash_compactions::skip(core);
        if core.number == 0 {
            super::preload::spawn(core);
        }
    }

    fn turn_end(&self, core: &mut ApiCore, net: &mut Net) {
        point::answer_gets(core, net);
        watch::advance(core, net);
    }
}

/// Takes a reply of the log core.
pub fn reply(core: &mut ApiCore, net: &mut Net, reply: Reply) {
    core.follow_store();
    if let Reply::Published = reply {
        hash_compactions::look(core);
        core.hurry_reads();
        core.look_ahead(net);
        return core.watches.published();
    }
    let Some((waiting, reply)) = core.take_waiting(net, reply) else {
        return;
    };
    let answered = match waiting {
        Waiting::Write { caller, payload } => match rpc::response::<Propose>(reply) {
            Ok(applied) => {
                let Applied {
                    apply_time: applying, ..
                } = applied;
                let at = net.now();
                core.decided(caller, Decided::Applied { at, applying });
                return kv::applied(core, net, caller, payload, applied);
            }
            Err(reason) => Err((Waiting::Write { caller, payload }, reason)),
        },
        Waiting::KeepAlive { caller, nth, id } => match rpc::response::<Renew>(reply) {
            Ok(renewed) => return lease::renewed_there(core, net, caller, (nth, id), renewed),
            Err(reason) => Err((Waiting::KeepAlive { caller, nth, id }, reason)),
        },
        Waiting::Reads { reads } => match rpc::response::<ReadIndex>(reply) {
            Ok(()) => return reads_confirmed(core, net, reads),
            Err(reason) => Err((Waiting::Reads { reads }, reason)),
        },
        Waiting::Task { .. } => Ok(()),
    };
    if let Err((waiting, reason)) = answered {
        core.give_up(net, waiting, &error::dropped(reason));
    }
}

/// Answers the reads of a round, and has the next one asked for.
fn reads_confirmed(core: &mut ApiCore, net: &mut Net, reads: Vec<Read>) {
    core.reads_confirmed(net);
    let mut together = Vec::new();
    for read in reads {
        match read {
            Read::Range { caller, request } => {
                core.decided(caller, Decided::Readable(net.now()));
                together.push((caller, request));
            }
            Read::RangeStream { caller, request } => {
                let result = sliced::range_stream_now(core, net, caller, &request);
                core.fail_if(net, caller, result);
            }
            Read::Txn { caller, request } => {
                let result = buffered::read_txn(core, net, caller, request);
                core.fail_if(net, caller, result);
            }
            Read::Task { answer } => answer.came(Ok(())),
        }
    }
    point::answer_ranges(core, net, &together);
}
