//! Holds a serve core's proposals until it has read any cancellations that their clients have already sent.
//!
//! Usually that is the end of the loop iteration. But input that has waited in a socket, because the process was frozen
//! or the connection paused, may have been canceled many reads later. The deadlines of such calls are not enough:
//! `grpc-timeout` is relative, and only the arrival of the last byte is known. So proposals from such stale input are
//! held until the sockets are drained. While a socket was full, its client could not send further cancellations, so the
//! hold also leaves time for those to arrive.
//!
//! A leader that was replaced while it was frozen fails the writes that it got meanwhile, canceled or not, because the
//! other members have accepted newer writes since (safety rule 33).

use crate::core::call::caller::Caller;
use crate::core::{CallParts, CoreHandle};
use crate::error;
use crate::limits::flow::STALE_INPUT_ITERATIONS_MAX;
use ringd_grpc_server::limits::NET_TICK;
use ringd_grpc_server::{ConnectionKey, Net};
use ringd_log_core::mailbox::messages::{Request, RequestDropReason};
use ringd_reactor::serve;
use rustc_hash::FxHashMap;
use std::time::Duration;

/// Input that was left unread for this long is stale: cancellations may follow its requests. An idle serve core still
/// runs once per `NET_TICK`.
const STALE_INPUT_AGE: Duration = NET_TICK.saturating_add(Duration::from_millis(100));
/// For this long after a serve core has stalled, all input counts as stale, also that of connections not yet accepted.
const STALE_INPUT_TIME: Duration = Duration::from_secs(1);
/// For this long after a stall, proposals are held even if no input arrives. It covers a round trip, and the time that
/// a client needs to send what did not fit into the socket.
const STALE_INPUT_REFILL_TIME: Duration = Duration::from_millis(200);
/// Proposals from stale input are held until this many loop iterations in a row have had no input.
const STALE_INPUT_QUIET_ITERATIONS: u32 = 3;

/// A proposal that the log core does not have yet.
pub(super) struct UnsentProposal {
    /// The client's call, whose end withdraws the proposal.
    pub origin: Caller,
    pub token: u64,
    pub request: Request,
}

/// The unsent proposals of one serve core. They count as requests in flight, which bounds them.
#[derive(Default)]
pub(super) struct ProposalOutbox {
    /// The proposals to send at the end of this loop iteration.
    fresh: Vec<UnsentProposal>,
    /// The proposals from stale input, and whether each arrived while this member was a stalled leader.
    held: Vec<(UnsentProposal, bool)>,
    is_draining: bool,
    /// When this serve core was last seen running.
    ran_at: Duration,
    /// Whether the member was the leader at that time.
    led: bool,
    /// When the last stall ended, if the member led at its start.
    leader_resumed_at: Option<Duration>,
    /// Until when all input is stale. Input stays stale while proposals are held, so that none overtakes those.
    stale_until: Option<Duration>,
    /// Until when clients may still be sending what did not fit into the sockets during the stall.
    refilled_at: Duration,
    /// Since when each paused connection has been paused.
    paused_at: FxHashMap<ConnectionKey, Duration>,
    /// Until when the input of each connection that was paused for long is stale.
    stale_connections: FxHashMap<ConnectionKey, Duration>,
}

impl ProposalOutbox {
    /// Whether what is being read from `connection` may have waited for long.
    pub(super) fn is_stale(&mut self, connection: ConnectionKey, now: Duration) -> bool {
        self.detect_stall(now);
        self.stale_until.is_some()
            || !self.stale_connections.is_empty() && self.stale_connections.contains_key(&connection)
    }

    fn detect_stall(&mut self, now: Duration) {
        if now > std::mem::replace(&mut self.ran_at, now) + STALE_INPUT_AGE {
            self.stale_until = Some(now + STALE_INPUT_TIME);
            self.refilled_at = now + STALE_INPUT_REFILL_TIME;
            self.leader_resumed_at = self.led.then_some(now);
        }
    }

    fn expire_staleness(&mut self, now: Duration) {
        self.stale_until.take_if(|until| *until <= now);
        if !self.stale_connections.is_empty() {
            self.stale_connections.retain(|_, until| now < *until);
        }
    }

    pub(super) fn push(&mut self, proposal: UnsentProposal, net: &Net) {
        let connection = proposal.origin.call.connection;
        if !self.is_stale(connection, net.now()) {
            return self.fresh.push(proposal);
        }
        let is_for_leader = (self.leader_resumed_at).is_some_and(|at| net.now() <= at + net.input_age(connection));
        self.held.push((proposal, is_for_leader));
    }

    fn paused(&mut self, connection: ConnectionKey, now: Duration) {
        self.paused_at.entry(connection).or_insert(now);
    }

    pub(super) fn resumed(&mut self, connection: ConnectionKey, now: Duration) {
        if (self.paused_at.remove(&connection)).is_some_and(|since| now > since + STALE_INPUT_AGE) {
            self.stale_connections.insert(connection, now + STALE_INPUT_AGE);
        }
    }
}

impl CallParts<'_> {
    /// Records that backpressure has paused a connection, or has resumed it.
    pub(crate) fn record_pause(&mut self, connection: ConnectionKey, is_paused: bool, now: Duration) {
        if is_paused {
            self.env.metrics.pauses.add(1);
            self.log.outbox.paused(connection, now);
        } else {
            self.log.outbox.resumed(connection, now);
        }
    }

    /// The deadline of a call that starts now. In stale input, part of its `timeout` has passed in the socket.
    pub(in crate::core) fn deadline_after(
        &mut self,
        net: &Net,
        connection: ConnectionKey,
        timeout: Duration,
    ) -> Duration {
        let waited = if self.log.outbox.is_stale(connection, net.now()) {
            net.input_age(connection)
        } else {
            Duration::ZERO
        };
        net.now().saturating_add(timeout.saturating_sub(waited))
    }

    /// Sends the proposals of this loop iteration to the log core, and arranges the same for the held ones.
    pub(in crate::core) fn send_proposals(&mut self, net: &mut Net) {
        let mut fresh = std::mem::take(&mut self.log.outbox.fresh);
        fresh.drain(..).for_each(|proposal| self.send_proposal(net, proposal));
        let leads = self.leads();
        let outbox = &mut self.log.outbox;
        let now = net.now();
        outbox.fresh = fresh;
        outbox.detect_stall(now);
        outbox.led = leads;
        if outbox.held.is_empty() {
            outbox.expire_staleness(now);
        } else if !std::mem::replace(&mut outbox.is_draining, true) {
            match self.env.handle() {
                Some(core) => serve::spawn(send_after_draining(core)),
                None => self.send_held(net),
            }
        }
    }

    fn send_held(&mut self, net: &mut Net) {
        self.log.outbox.is_draining = false;
        self.log.outbox.expire_staleness(net.now());
        for (proposal, is_for_leader) in std::mem::take(&mut self.log.outbox.held) {
            if !is_for_leader || self.leads() {
                self.send_proposal(net, proposal);
            } else if let Some(waiter) = self.log.take_unsent(proposal.token) {
                self.fail_waiter(net, waiter, &error::dropped(RequestDropReason::LeaderFailed));
            }
        }
    }

    fn leads(&self) -> bool {
        self.env.leader() == self.env.identity().member_id
    }

    fn send_proposal(&mut self, net: &mut Net, UnsentProposal { origin, token, request }: UnsentProposal) {
        // A call of the JSON gateway outlives its client until the next timer tick.
        let is_abandoned = origin.is_in_process() && origin.is_abandoned(net);
        if let Some(state) = self.calls.get_mut(origin).filter(|_| !is_abandoned) {
            state.proposal = Some(token);
            self.log.post(request);
        } else if let Some(waiter) = self.log.take_unsent(token) {
            self.fail_waiter(net, waiter, &error::canceled());
        }
    }
}

/// Sends the held proposals once the serve core has run out of input, or has read as much as a socket can hold.
async fn send_after_draining(core: CoreHandle) {
    let refill = core.with_calls(|parts, net| parts.log.outbox.refilled_at.saturating_sub(net.now()));
    if !refill.is_zero() {
        serve::sleep(refill).await;
    }
    let mut received = 0;
    let mut quiet_iterations = 0;
    for _ in 0..STALE_INPUT_ITERATIONS_MAX {
        serve::next_iteration().await;
        let total = core.with_net(|net| net.statistics().received_bytes);
        let is_quiet = std::mem::replace(&mut received, total) == total && !serve::has_input();
        quiet_iterations = if is_quiet { quiet_iterations + 1 } else { 0 };
        if quiet_iterations == STALE_INPUT_QUIET_ITERATIONS {
            break;
        }
    }
    core.with_calls(|parts, net| parts.send_held(net));
}
