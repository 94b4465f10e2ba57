//! Backpressure on large requests: while memory or the handler's space is scarce, connections send them in turns.
//!
//! A waiting connection is not read, unless HTTP/2 flow control already holds its large messages back; its small calls
//! are then served as usual. Flows are not known before a request is complete, so turns go in order of arrival.
//!
//! Partial requests could fill the memory and wait for each other. To prevent that, the connection that has the turn
//! may *overdraw* by as much as it needs to complete a message, and keeps the turn until the overdraft is returned or
//! fits the share. So a serve core never waits for another core.
//!
//! A slow client keeps its turn for seconds. So fast and [slow](super::pace) connections wait in two *lanes*, each with
//! its own turn and overdraft. A connection that proves slow in the fast lane gives up that turn.

use super::connection::{Connection, UploadState};
use super::handler::RequestHandler;
use super::ids::ConnectionKey;
use super::memory::ConnectionMemoryBudget;
use super::table::Net;
use crate::limits::{UPLOAD_BYTES_MIN, UPLOAD_FAST_BYTES, UPLOAD_SILENCE_MAX, UPLOAD_SLOW_STARTS_BYTES_MAX};
use ringd_rpc::limits::HTTP_CONNECTION_WINDOW;
use ringd_rpc::limits::{HTTP_GRANT_BYTES, HTTP_THROTTLED_WINDOW};
use std::collections::VecDeque;
use std::time::Duration;

/// What a connection may add in its turn besides the longest request: its HTTP/2 window, one grant, and the first parts
/// of 2 048 throttled streams.
const UPLOAD_TURN_BYTES: usize =
    HTTP_CONNECTION_WINDOW as usize + HTTP_GRANT_BYTES + 2048 * HTTP_THROTTLED_WINDOW as usize;
/// The next upload waits no longer than this for a slow one, if there is memory for both.
const UPLOAD_TURN_TIME: Duration = Duration::from_millis(200);

/// The uploading connections of one serve core.
#[derive(Default)]
pub(super) struct UploadQueue {
    /// The fast lane, and the slow one.
    lanes: [UploadLane; 2],
    blocker_checked_at: Duration,
}

#[derive(Default)]
struct UploadLane {
    /// The connections that wait for a turn, each at most once and with whether it is parked.
    waiting: VecDeque<(ConnectionKey, bool)>,
    turn: Option<UploadTurn>,
}

struct UploadTurn {
    connection: ConnectionKey,
    began: Duration,
    /// Since when the server has been waiting for the client, and not the reverse.
    awaited_since: Duration,
}

impl UploadQueue {
    /// Queues a connection if its large requests have to wait.
    pub(super) fn check(&mut self, net: &mut Net, handler: &mut impl RequestHandler, slot: usize) {
        let key = net.key_of(slot);
        let now = net.now();
        let connection = &mut net.connections[slot];
        if connection.upload != UploadState::Free {
            return;
        }
        // A backlog is input that was not parsed yet, and may be small requests. Input that adds nothing needs no turn:
        // the client acknowledges each change of the throttle, which would otherwise cause the next.
        let must_wait = connection.counted.requests >= UPLOAD_BYTES_MIN
            && connection.counted.requests != connection.held_after_turn
            && !connection.has_backlog
            && (lacks_memory(&net.memory, connection) || handler.defers_uploads(net.memory.member_requests(), now));
        let http2 = connection.protocol.http2();
        if !must_wait && !http2.as_ref().is_some_and(|http| http.awaits_grant()) {
            return;
        }
        let is_parked = http2.is_none_or(|http| {
            http.throttle();
            !http.is_held_back()
        });
        if is_parked {
            connection.upload = UploadState::Parked;
            handler.set_upload_parked(key, true, now);
        } else {
            connection.upload = UploadState::HeldBack;
        }
        self.lanes[usize::from(connection.pace.is_slow())]
            .waiting
            .push_back((key, is_parked));
        net.mark(slot);
    }

    /// Queues a connection whose client can send no more without a turn. Any other is queued only by its next input, so
    /// that a stalled one times out.
    pub(super) fn check_throttled(&mut self, net: &mut Net, handler: &mut impl RequestHandler, slot: usize) {
        if (net.connections[slot].protocol.http2()).is_some_and(|http| http.awaits_grant()) {
            self.check(net, handler, slot);
        }
    }

    /// Passes on the turns that are over. Called in every loop iteration, before the flush.
    pub(super) fn advance(&mut self, net: &mut Net, handler: &mut impl RequestHandler) {
        for is_slow in [false, true] {
            if let Some(slot) = self.lanes[usize::from(is_slow)].end_turn_if_over(net, handler, is_slow) {
                self.check_throttled(net, handler, slot);
            }
        }
        self.lanes
            .iter_mut()
            .for_each(|lane| lane.begin_next_turn(net, handler));
    }

    /// The connections that block their lanes, because they have an overdraft and do not complete their messages.
    pub(super) fn blockers(&mut self, net: &Net) -> [Option<usize>; 2] {
        // After a stall of this thread, the client's input may be waiting in the socket.
        if net.now() > std::mem::replace(&mut self.blocker_checked_at, net.now()) + UPLOAD_SILENCE_MAX / 2 {
            return [None; 2];
        }
        self.lanes.each_ref().map(|lane| lane.blocker(net))
    }
}

impl UploadLane {
    /// Returns the connection whose turn has ended.
    fn end_turn_if_over(&mut self, net: &mut Net, handler: &impl RequestHandler, is_slow_lane: bool) -> Option<usize> {
        let now = net.now();
        let turn = self.turn.as_mut()?;
        let Some(slot) = net.find(turn.connection) else {
            self.turn = None;
            return None;
        };
        let is_complete = has_completed(&mut net.connections[slot]);
        let has_expired = now >= turn.began + UPLOAD_TURN_TIME;
        let gives_way = !is_slow_lane && !is_complete && leaves_fast_lane(net, slot, has_expired);
        if gives_way || (is_complete || has_expired) && may_keep_overdraft(net, slot) {
            self.turn = None;
            end_turn(net, slot);
            return Some(slot);
        }
        if is_complete && (handler.defers_uploads(0, now) || grant(net, slot)) || net.connections[slot].paused {
            turn.awaited_since = now;
        }
        None
    }

    fn begin_next_turn(&mut self, net: &mut Net, handler: &mut impl RequestHandler) {
        let now = net.now();
        while self.turn.is_none()
            && let Some(&(connection, is_parked)) = self.waiting.front()
            && !handler.defers_uploads(0, now)
        {
            self.waiting.pop_front();
            if is_parked {
                handler.set_upload_parked(connection, false, now);
            }
            self.turn = net.find(connection).and_then(|slot| begin_turn(net, slot));
        }
    }

    fn blocker(&self, net: &Net) -> Option<usize> {
        let turn = self.turn.as_ref().filter(|_| !self.waiting.is_empty())?;
        let slot = net.find(turn.connection)?;
        let connection = &net.connections[slot];
        let silent_at = connection.received.max(turn.awaited_since) + UPLOAD_SILENCE_MAX;
        let deadline = silent_at.min(turn.awaited_since + net.options.http.stall);
        (connection.counted.overdraft > 0 && net.now() >= deadline).then_some(slot)
    }
}

/// Whether memory is too scarce to read a connection without a turn. Turns let fast clients finish, and so free memory.
/// Slow ones would only wait for each other, so they are read until the share is full.
fn lacks_memory(memory: &ConnectionMemoryBudget, connection: &Connection) -> bool {
    if connection.pace.is_slow() {
        memory.member_requests() > memory.member_requests_share()
    } else {
        memory.has_request_pressure()
    }
}

/// The bytes of partial requests beyond which a connection's request fails.
pub(super) fn hard_limit(net: &Net, slot: usize) -> usize {
    let connection = &net.connections[slot];
    let UploadState::Turn { held_before } = connection.upload else {
        return net.memory.assembly_max(connection.counted);
    };
    let longest = net.options.grpc.max_message.max(net.options.max_body as usize);
    held_before + UPLOAD_TURN_BYTES + longest
}

/// Returns `None` if no message of the connection needs a turn any more.
fn begin_turn(net: &mut Net, slot: usize) -> Option<UploadTurn> {
    let now = net.now();
    let connection = &mut net.connections[slot];
    let held_before = connection.counted.requests;
    connection.upload = UploadState::Turn { held_before };
    // The server has made the client wait, so that time does not count toward the stall timeout.
    connection.received = now;
    connection.resume.notify();
    if has_completed(connection) && !grant(net, slot) {
        end_turn(net, slot);
        return None;
    }
    Some(UploadTurn {
        connection: net.key_of(slot),
        began: now,
        awaited_since: now,
    })
}

fn end_turn(net: &mut Net, slot: usize) {
    let connection = &mut net.connections[slot];
    connection.upload = UploadState::Free;
    if let Some(http) = connection.protocol.http2() {
        http.try_unthrottle();
    }
    net.mark(slot);
    net.recount(slot);
    net.connections[slot].held_after_turn = net.connections[slot].counted.requests;
}

/// Whether a connection has sent all that it was allowed to.
fn has_completed(connection: &mut Connection) -> bool {
    match connection.protocol.http2() {
        Some(http) => http.awaits_grant(),
        None => connection.counted.requests < UPLOAD_BYTES_MIN,
    }
}

/// Lets the next messages of an HTTP/2 connection complete. Returns whether there were any.
fn grant(net: &mut Net, slot: usize) -> bool {
    let is_granted = net.connections[slot].protocol.http2().is_some_and(|http| http.grant());
    if is_granted {
        net.mark(slot);
    }
    is_granted
}

/// Whether what a connection has added in its turn may stay afterwards.
fn may_keep_overdraft(net: &mut Net, slot: usize) -> bool {
    let connection = &mut net.connections[slot];
    let memory = &net.memory;
    let streams = connection.protocol.http2().map_or(0, |http| http.stream_count());
    // A busy client always has the first parts of its waiting messages here.
    let first_parts = UPLOAD_BYTES_MIN + streams * HTTP_THROTTLED_WINDOW as usize;
    connection.counted.overdraft == 0
        || memory.member_requests() <= memory.member_requests_share()
        || connection.counted.requests <= first_parts && memory.used.requests <= memory.requests_max()
}

/// Whether a connection is too slow for its turn in the fast lane, and there is memory for what it has sent so far.
fn leaves_fast_lane(net: &Net, slot: usize, has_expired: bool) -> bool {
    let connection = &net.connections[slot];
    // The pace is measured on input, so it does not show that a client has fallen silent.
    let is_slow = connection.pace.is_slow() || has_expired && connection.counted.overdraft < UPLOAD_FAST_BYTES / 2;
    let share = net.memory.member_requests_share();
    is_slow && net.memory.member_requests() <= share + share.min(UPLOAD_SLOW_STARTS_BYTES_MAX)
}
