//! Load shedding: decides which connections are closed because their clients do not read.
//!
//! An ordinary response has a timeout, which is shorter while the share for responses is exceeded. A connection with an
//! endless call, such as a watch, has no timeout: its producer stops, so it holds little. Together, such connections
//! may keep most of the share for any time. Beyond that, those that hold the most are closed.

use super::protocol::ConnectionProtocol;
use super::table::Net;
use crate::limits::NET_UNSTALLED_PART;
use rustc_hash::FxHashMap;
use std::cmp::Reverse;
use std::time::Duration;

/// While response memory is over budget, connections that are stalled for this long are closed.
const NET_SHED_AFTER: Duration = Duration::from_secs(1);

/// A connection whose client does not read.
#[derive(Clone, Copy)]
struct StalledConnection {
    slot: usize,
    waited: Duration,
    /// Its response memory, including that of its in-process calls.
    bytes: usize,
    has_endless: bool,
}

/// Whether responses have memory to spare. etcd waits for a paused client, so the stall timeout applies only otherwise.
pub(super) fn tolerates_pauses(net: &Net) -> bool {
    net.memory.committed() < net.memory.limits().responses / 2
}

/// The slots of the connections to close now, and the bytes that each holds.
pub(super) fn to_close(net: &mut Net, now: Duration) -> Vec<(usize, usize)> {
    let max = net.memory.limits().responses;
    let kept_max = max - max / NET_UNSTALLED_PART;
    let committed = net.memory.committed();
    if committed <= kept_max {
        return Vec::new();
    }
    let (mut endless, mut ordinary): (Vec<_>, Vec<_>) = find(net, now).partition(|stalled| stalled.has_endless);
    let mut closed = Vec::new();
    let mut freed = 0;
    ordinary.sort_unstable_by_key(|stalled| Reverse(stalled.waited));
    for stalled in ordinary {
        if net.memory.used.responses <= max + freed {
            break;
        }
        freed += stalled.bytes;
        closed.push((stalled.slot, stalled.bytes));
    }
    let stall = net.options.http.stall;
    let has_timed_out = |stalled: &StalledConnection| stalled.waited >= stall;
    let bytes = |stalled: &StalledConnection| stalled.bytes;
    let mut held: usize = endless.iter().map(bytes).sum();
    let mut kept: usize = endless.iter().filter(|stalled| has_timed_out(stalled)).map(bytes).sum();
    endless.sort_unstable_by_key(|stalled| Reverse(stalled.bytes));
    for stalled in endless {
        let blocks_others = held > kept_max && committed >= max + freed;
        // A single connection may keep more, because one event can be that large.
        let keeps_too_much = has_timed_out(&stalled) && kept > kept_max.max(stalled.bytes);
        if blocks_others || keeps_too_much {
            (held, freed) = (held - stalled.bytes, freed + stalled.bytes);
            kept -= if has_timed_out(&stalled) { stalled.bytes } else { 0 };
            closed.push((stalled.slot, stalled.bytes));
        }
    }
    closed
}

/// The connections that hold response memory, and have made no progress for `NET_SHED_AFTER`.
fn find(net: &mut Net, now: Duration) -> impl Iterator<Item = StalledConnection> {
    let mut in_process: FxHashMap<usize, usize> = FxHashMap::default();
    for (connection, bytes) in net.locals.held_bytes() {
        if let Some(slot) = net.find(connection) {
            *in_process.entry(slot).or_default() += bytes;
        }
    }
    net.connections.iter_mut().filter_map(move |(slot, connection)| {
        let bytes = connection.counted.responses + in_process.get(&slot).unwrap_or(&0);
        let of_streams = match &mut connection.protocol {
            ConnectionProtocol::Grpc(grpc) if bytes > 0 => grpc.http().stalled_since(),
            _ => None,
        };
        let of_socket = connection.writing.map(|writing| writing.progressed);
        let waited = now.saturating_sub(of_socket.into_iter().chain(of_streams).min()?);
        (bytes > 0 && waited >= NET_SHED_AFTER).then(|| StalledConnection {
            slot,
            waited,
            bytes,
            has_endless: connection.protocol.has_endless(),
        })
    })
}
