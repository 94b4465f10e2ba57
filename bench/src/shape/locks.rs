//! The step in which many clients wait for one lock.

use super::model::{Model, expect_equal};
use super::session::{Inbox, Session};
use super::step::Step;
use crate::client::RpcMethod;
use ringd_proto::etcdserverpb::{RangeRequest, RangeResponse};
use ringd_proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest};
use std::io;
use std::time::Duration;

const NAME: &str = "/shape/lock";
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Waiters arrive in groups, so that none runs into the server's request timeout.
const ARRIVALS_MAX: usize = 100;

fn waiters(session: &mut Session, count_only: bool) -> io::Result<RangeResponse> {
    let request = RangeRequest {
        key: format!("{NAME}/").into(),
        range_end: format!("{NAME}0").into(),
        count_only,
        ..Default::default()
    };
    session.call(RpcMethod::Range, &request)
}

pub fn contend(session: &mut Session, model: &Model, step: &Step) -> io::Result<()> {
    for lease in 1..=model.leases {
        let stream = session.open(RpcMethod::Lock, Inbox::Streams, lease);
        session.send(
            stream,
            &LockRequest {
                name: NAME.into(),
                lease: lease as i64,
            },
        );
        let ends_group = lease % ARRIVALS_MAX == 0 || lease == model.leases;
        while ends_group && waiters(session, true)?.count < lease as i64 {
            std::thread::sleep(POLL_INTERVAL);
        }
    }
    let mut queue = waiters(session, false)?.kvs;
    expect_equal("number of waiters", queue.len(), model.leases)?;
    queue.sort_by_key(|row| row.create_revision);
    for next in queue.iter().take(step.times) {
        let (lease, LockResponse { key, .. }) = session.receive(Inbox::Streams)?;
        expect_equal("holder", (lease as i64, &key), (next.lease, &next.key))?;
        expect_equal("number of other holders", session.arrived(Inbox::Streams), 0)?;
        session.apply(RpcMethod::Unlock, [UnlockRequest { key }])?;
    }
    Ok(())
}
