//! The steps that grant, renew, inspect and revoke leases.

use super::model::{Model, expect_equal};
use super::session::{Inbox, Session, window};
use super::step::Step;
use crate::client::RpcMethod;
use ringd_proto::etcdserverpb as pb;
use std::io;

/// etcd's follower opens a connection to the leader for each.
const INSPECTIONS_IN_FLIGHT_MAX: usize = 100;

pub fn grant(session: &mut Session, model: &mut Model, step: &Step) -> io::Result<()> {
    model.leases = step.count;
    let requests = (1..=step.count as i64).map(|id| pb::LeaseGrantRequest { id, ttl: step.ttl });
    session.calls(
        RpcMethod::LeaseGrant,
        window(0),
        requests,
        |at, response: pb::LeaseGrantResponse| {
            expect_equal("lease and TTL", (response.id, response.ttl), (at as i64 + 1, step.ttl))
        },
    )
}

pub fn renew(session: &mut Session, model: &Model, step: &Step) -> io::Result<()> {
    let open = |at| session.open(RpcMethod::LeaseKeepAlive, Inbox::Streams, at);
    let streams = Vec::from_iter((0..step.streams).map(open));
    for _ in 0..step.times {
        for (id, &stream) in (1..=model.leases as i64).zip(streams.iter().cycle()) {
            session.send(stream, &pb::LeaseKeepAliveRequest { id });
        }
        let mut next_ids = Vec::from_iter(1..=streams.len() as i64);
        for _ in 0..model.leases {
            let (stream, response) = session.receive::<pb::LeaseKeepAliveResponse>(Inbox::Streams)?;
            expect_equal(
                "lease and TTL",
                (response.id, response.ttl),
                (next_ids[stream], step.ttl),
            )?;
            next_ids[stream] += streams.len() as i64;
        }
    }
    Ok(())
}

pub fn inspect(session: &mut Session, model: &Model) -> io::Result<()> {
    let requests = (1..=model.leases as i64).map(|id| pb::LeaseTimeToLiveRequest { id, keys: true });
    let check = |at, mut response: pb::LeaseTimeToLiveResponse| {
        expect_equal(
            "lease and liveness",
            (response.id, response.ttl > 0),
            (at as i64 + 1, true),
        )?;
        let attached = (at..model.history.len())
            .step_by(model.leases)
            .map(|key| model.key(key));
        response.keys.sort_unstable();
        expect_equal("keys, equal to the attached ones", attached.eq(response.keys), true)
    };
    session.calls(RpcMethod::LeaseTimeToLive, INSPECTIONS_IN_FLIGHT_MAX, requests, check)
}

pub fn revoke(session: &mut Session, model: &mut Model) -> io::Result<()> {
    let leases = std::mem::take(model).leases as i64;
    session.apply(
        RpcMethod::LeaseRevoke,
        (1..=leases).map(|id| pb::LeaseRevokeRequest { id }),
    )
}
