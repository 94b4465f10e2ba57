//! Simulated clients. Each sends one request at a time to some member, with a timeout.

use crate::cluster::leases::Clocks;
use crate::cluster::{InjectedBug, SimulatedCluster};
use crate::deltas;
use crate::linearizability::{Response, Row};
use crate::load::{LONG_TTL_S, SHORT_LEASES, SHORT_TTL_S, range_request, request};
use crate::model::{ExpectedResponse, Op};
use crate::observe::published;
use bytes::Bytes;
use prost::Message as _;
use ringd_flow::limits::URGENT_FLOW_BYTES;
use ringd_flow::{Flow, WriteCost};
use ringd_log_core::core::LogCore;
use ringd_log_core::mailbox::leases::{LeaseAnswer, LeaseOperation};
use ringd_log_core::mailbox::messages::{Reply, Request, RequestDropReason};
use ringd_proto::etcdserverpb::{RangeRequest, RequestHeader};
use ringd_state_machine::mvcc::readers::CompactionGuard;
use ringd_state_machine::mvcc::revision::Revision;
use ringd_state_machine::mvcc::view::View;
use ringd_state_machine::state::features::ClusterFeature;
use ringd_state_machine::state::outcome::{ApplyResponse, Outcome};
use ringd_state_machine::state::read::for_each;
use ringd_state_machine::state::{StateError, cost};
use std::ops::ControlFlow;
use std::time::Duration;

/// The request timeout, in microseconds.
const REQUEST_TIMEOUT_US: u64 = 4_000_000;

/// A client's request in flight.
struct PendingRequest {
    token: u64,
    member: u64,
    since_us: u64,
    /// The same moment on the member's clock.
    sent_at: Duration,
    /// The member's term when the request was sent.
    term: u64,
    /// The member's count of startups and snapshot installations at that time, if it could propose writes again.
    failover_lifetime: Option<u64>,
    kind: RequestKind,
}

enum RequestKind {
    /// A read or write, by its index in the history.
    Operation(usize),
    Renewal {
        id: i64,
        grants: u64,
        requested: Clocks,
    },
}

pub struct Client {
    waiting: Option<PendingRequest>,
    member: u64,
    /// When the client acts next.
    pub next_us: u64,
}

impl Client {
    /// A client that initially connects to `member`.
    pub fn new(member: u64) -> Client {
        Client {
            waiting: None,
            member,
            next_us: 0,
        }
    }

    /// The member that has the client's read or write, and since when.
    pub fn pending_operation(&self) -> Option<(u64, u64)> {
        let waiting = self.waiting.as_ref()?;
        matches!(waiting.kind, RequestKind::Operation(_)).then_some((waiting.member, waiting.since_us))
    }

    /// Stops waiting for the request with this token. Returns false if the client does not wait for it.
    pub fn abandon(&mut self, token: u64) -> bool {
        self.waiting.take_if(|waiting| waiting.token == token).is_some()
    }

    /// Whether the client has no request in flight.
    pub fn is_idle(&self) -> bool {
        self.waiting.is_none()
    }
}

impl SimulatedCluster {
    pub(in crate::cluster) fn next_token(&mut self) -> u64 {
        self.tokens += 1;
        self.unanswered.insert(self.tokens);
        self.tokens
    }

    /// Lets each client that is due send a request or time out.
    pub(in crate::cluster) fn clients_act(&mut self) -> Result<(), String> {
        for at in 0..self.clients.len() {
            let client = &mut self.clients[at];
            if client.next_us > self.now_us {
                continue;
            }
            let pause = self.workload_random.below(self.pause_us);
            client.next_us = self.now_us + 1 + pause;
            if let Some(waiting) = &client.waiting {
                if self.now_us < waiting.since_us + REQUEST_TIMEOUT_US {
                    continue;
                }
                // Give up on the request. It may have taken effect, or may still do so.
                client.waiting = None;
                self.report.unknown += 1;
            }
            if self.is_load_running {
                self.send_random_request(at)?;
            }
        }
        Ok(())
    }

    fn send_random_request(&mut self, at: usize) -> Result<(), String> {
        let is_target = |id: &u64| self.load_target.is_none_or(|target| target == *id);
        // Quotas keep the older member out, so clients that stayed there would show no recovery from the faults.
        let is_kept_out = |id: &u64| {
            let has_quotas = !self.ledger.model().quotas().limits.is_empty();
            *id == self.plan.older_member && has_quotas && self.now_us >= self.nemesis.ends_us
        };
        let up: Vec<u64> = self.up().filter(|id| is_target(id) && !is_kept_out(id)).collect();
        if up.is_empty() {
            return Ok(());
        }
        let member = self.clients[at].member;
        if !up.contains(&member) || self.workload_random.below(12) == 0 {
            self.clients[at].member = up[self.workload_random.below(up.len() as u64) as usize];
        }
        let member = self.clients[at].member;
        match self.workload_random.below(100) {
            0..55 => self.send_write(at, member),
            55..75 => self.send_read(at, member),
            75..88 => return self.read_locally(member),
            _ => return self.send_renewal(at),
        }
        Ok(())
    }

    fn send(&mut self, at: usize, member: u64, kind: RequestKind, token: u64, request: Request) {
        let target = self.members.get_mut(&member).expect("the member is up");
        let core = target.core.as_mut().expect("the member is up");
        self.clients[at].waiting = Some(PendingRequest {
            term: core.node().term(),
            failover_lifetime: core.uses(ClusterFeature::Failover).then_some(target.lifetimes),
            token,
            member,
            since_us: self.now_us,
            sent_at: target.now(self.now_us),
            kind,
        });
        let now_us = self.now_us;
        let target = self.members.get_mut(&member).expect("the member is up");
        target.requests.push(request);
        target.wake(now_us);
    }

    /// A random write.
    fn draw_op(&mut self) -> Op {
        let mut op = self
            .plan
            .profile
            .draw_op(&mut self.workload_random, self.ledger.model());
        if let Op::Grant { id, ttl_s } = &mut op {
            *ttl_s = if SHORT_LEASES.contains(id) {
                3 + *id % 4
            } else {
                LONG_TTL_S
            };
        }
        if matches!(op, Op::Disarm { .. }) && self.holds_alarms() {
            op = Op::Revoke { id: 1 };
        }
        if matches!(op, Op::Disarm { .. }) && !self.disarms_all_alarms {
            // A client that disarms every alarm would hide a member that fails to disarm its own.
            let mut alarms = self.ledger.model().alarms().iter().copied();
            let is_left = |id: &u64| !self.alarms.owns_alarm(*id) || self.members[id].is_gone;
            op = match alarms.find(is_left) {
                Some(member) => Op::Disarm { member },
                None => Op::Revoke { id: 1 },
            };
        }
        op
    }

    fn send_write(&mut self, at: usize, member: u64) {
        let op = self.draw_op();
        self.send_op(at, member, op);
    }

    /// Lets client `at` send a write to a member.
    pub(super) fn send_op(&mut self, at: usize, member: u64, op: Op) {
        let (token, clocks) = (self.next_token(), self.clocks());
        let mut request = request(&op);
        request.header = Some(RequestHeader {
            id: token,
            ..Default::default()
        });
        let payload = Bytes::from(request.encode_to_vec());
        let target = self.members.get_mut(&member).expect("the member is up");
        let has_other_base = self.canary == InjectedBug::OtherDeltaBase;
        let deadline = self
            .mixed
            .cancellations
            .as_mut()
            .and_then(|calls| calls.draw(token, target, self.now_us));
        let core = target.core.as_ref().expect("the member is up");
        let delta = deltas::encode(core, &target.disk, &payload, has_other_base);
        self.report.unused_deltas += u64::from(delta.is_some() && !core.raft_status().uses_deltas());
        // As in the server, only a small write that adds no data bypasses flow control. Where the order of
        // the requests is checked, it must not overtake a queued write.
        let keeps_order = self.ledger.is_ordered && target.refusals.has_writes();
        let is_urgent = !op.uses_quota() && payload.len() as u64 <= URGENT_FLOW_BYTES && !keeps_order;
        let now = target.now(self.now_us);
        target.refusals.on_write(token, &op, payload.len(), now, deadline);
        let request = Request::Propose {
            token,
            id: token,
            delta,
            payload,
            cost: if self.canary == InjectedBug::QuotaIgnored {
                WriteCost::default()
            } else {
                cost::of_fixed(&request)
            },
            deadline,
            flow: (!is_urgent).then(Flow::default),
            based_on: None,
        };
        let number = self.history.invoke(op.clone());
        // The injected bug applies only to puts without a lease, because those cannot fail.
        if self.canary == InjectedBug::AnswerBeforeCommit && matches!(&op, Op::Put(put) if put.lease == 0) {
            // The injected bug acknowledges the put as soon as it is sent.
            let revision = self.ledger.model().revision() + 1;
            self.history.complete(number, revision, Response::Applied(0));
        }
        if matches!(op, Op::Grant { .. }) {
            self.grant_times.insert(token, clocks);
        }
        self.ledger.register(token, op);
        self.send(at, member, RequestKind::Operation(number), token, request);
        if let (Some(waiting), Some(_)) = (&mut self.clients[at].waiting, deadline) {
            // A write that times out may name a change of leader as the cause.
            waiting.failover_lifetime = None;
        }
    }

    pub(super) fn send_read(&mut self, at: usize, member: u64) {
        let keys = self.plan.profile.keys;
        let first = self.workload_random.below(keys);
        let end = self
            .workload_random
            .coin()
            .then(|| format!("key{:04}", first + 1 + self.workload_random.below(keys)));
        let key = self.plan.profile.key_at(first);
        let number = self.history.invoke(Op::get(key, end));
        if self.canary == InjectedBug::StaleRead
            || self.canary == InjectedBug::StaleReplicaRead && self.is_replica(member)
        {
            // These injected bugs skip ReadIndex.
            return self.read_for(number, member);
        }
        let token = self.next_token();
        self.send(
            at,
            member,
            RequestKind::Operation(number),
            token,
            Request::ReadIndex { token },
        );
    }

    fn is_replica(&self, member: u64) -> bool {
        self.plan.roles.is_some_and(|roles| roles.is_read_only(member))
    }

    pub(super) fn send_renewal(&mut self, at: usize) -> Result<(), String> {
        let known: Vec<i64> = SHORT_LEASES
            .filter(|id| self.ledger.model().leases().contains_key(id))
            .collect();
        // Only the leader renews leases, so pick any member that considers itself one.
        let leading: Vec<u64> = self.leading();
        if known.is_empty() || leading.is_empty() {
            return Ok(());
        }
        let id = known[self.workload_random.below(known.len() as u64) as usize];
        let member = leading[self.workload_random.below(leading.len() as u64) as usize];
        let (grants, requested, token) = (self.leases.grants(), self.clocks(), self.next_token());
        if token.is_multiple_of(2) && self.renew_without_log_core(id) {
            if self.plan.is_standalone && !self.core(member).state().lessor().contains(id) {
                return Err(format!("lease {id} was renewed although it no longer exists"));
            }
            self.report.renewed_locally += 1;
            self.leases.confirmed(id, self.now_us);
            return self.leases.renewed(id, grants, &requested);
        }
        let kind = RequestKind::Renewal { id, grants, requested };
        let request = Request::LeaseBatch {
            token,
            operation: LeaseOperation::Renew,
            ids: vec![id],
        };
        self.send(at, member, kind, token, request);
        Ok(())
    }

    /// Tries to renew a lease on any member, leader or not, without a message to its log core.
    fn renew_without_log_core(&self, id: i64) -> bool {
        let now_us = self.now_us;
        self.members
            .values()
            .filter(|member| member.is_awake(now_us))
            .any(|member| {
                let renewer = member.renewers.get(&id);
                renewer.is_some_and(|renewer| renewer.renew(member.now(now_us)).is_some())
            })
    }

    /// A serializable read. Between two restarts of a member, revisions must not go backwards.
    fn read_locally(&mut self, member: u64) -> Result<(), String> {
        let target = self.members.get_mut(&member).expect("the member is up");
        let Some(core) = target.core.as_ref().filter(|_| target.paused_us <= self.now_us) else {
            return Ok(());
        };
        let view = published(core);
        if view.revision < target.revision {
            return Err(format!(
                "member {member} went back to revision {} from {}",
                view.revision, target.revision
            ));
        }
        target.revision = view.revision;
        let rows = rows(core, "key", Some("key9"), view.revision, |_, at| at);
        let expected = self.ledger.model().range("key", Some("key9"), view.revision);
        if view.revision > self.ledger.model().revision() || rows != expected {
            return Err(format!(
                "a serializable read of member {member} finds {rows:?} at revision {}, expected {expected:?}",
                view.revision
            ));
        }
        self.report.local_reads += 1;
        Ok(())
    }

    /// Reads the key range of a linearizable read from `member`, and records the result in the history.
    fn read_for(&mut self, number: usize, member: u64) {
        let Op::Get { key, end, .. } = &self.history.operations[number].op else {
            unreachable!("operation {number} is not a read");
        };
        let Some(core) = self.members[&member].core.as_ref() else {
            return;
        };
        let view = published(core);
        let rows = rows(core, key, end.as_deref(), view.revision, |key, at| {
            Row::new(key, at.main)
        });
        self.report.reads += 1;
        self.report.replica_reads += u64::from(self.is_replica(member));
        self.history.complete(number, view.revision, Response::Found(rows));
    }

    /// Handles a member's reply.
    pub(in crate::cluster) fn on_reply(&mut self, member: u64, reply: Reply) -> Result<(), String> {
        let Some(token) = reply.token() else { return Ok(()) };
        if !self.unanswered.remove(&token) {
            return Err(format!("response to unknown or answered request {token}"));
        }
        let is_for = |client: &Client| client.waiting.as_ref().is_some_and(|waiting| waiting.token == token);
        let at = self.clients.iter().position(is_for);
        if let Reply::Applied {
            outcome, view, hold, ..
        } = &reply
        {
            // Check the reply even if its client has timed out.
            let output = self.check_response(token, outcome, view)?;
            if self.plan.has_readers {
                self.run_ranges(member, token, outcome, hold.clone());
            }
            if let Some(PendingRequest {
                kind: RequestKind::Operation(number),
                term,
                ..
            }) = at.and_then(|at| self.clients[at].waiting.take())
            {
                self.report.acknowledged += 1;
                self.report.survived += u64::from(view.term > term);
                self.history.complete(number, outcome.revision, output);
            }
            return Ok(());
        }
        let Some(at) = at else {
            return self.on_admin_reply(token, &reply);
        };
        let waiting = self.clients[at].waiting.take().expect("the client is waiting");
        debug_assert_eq!(waiting.member, member);
        if let Reply::Dropped { reason, .. } = reply {
            self.check_failover(&waiting, reason)?;
        }
        match (waiting.kind, reply) {
            (RequestKind::Operation(number), Reply::ReadIndexConfirmed { .. }) => self.read_for(number, member),
            (RequestKind::Operation(_), Reply::Dropped { reason, .. }) => {
                self.report.dropped += 1;
                self.report.refused += u64::from(reason == RequestDropReason::NoSpace);
                let is_refused = matches!(reason, RequestDropReason::TooManyRequests | RequestDropReason::NoSpace);
                // A standalone member knows the outcome of every write.
                if is_refused || self.plan.is_standalone {
                    self.ledger.reject(token)?;
                }
            }
            (RequestKind::Renewal { id, grants, requested }, Reply::LeaseAnswers { mut answers, .. }) => {
                let answer = answers.pop().ok_or("a renewal got no answer")?;
                self.check_renewal_answer(member, id, self.leases.exists_since(id, grants), &answer)?;
                if let LeaseAnswer::Renewed { renewer, .. } = answer {
                    self.member(member)
                        .renewers
                        .extend(renewer.map(|renewer| (id, renewer)));
                    self.leases.confirmed(id, self.now_us);
                    self.leases.renewed(id, grants, &requested)?;
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// A standalone member renews a lease unless that is gone, or has expired and awaits its revocation.
    fn check_renewal_answer(&self, member: u64, id: i64, exists: bool, answer: &LeaseAnswer) -> Result<(), String> {
        let member = &self.members[&member];
        let lease = member
            .core
            .as_ref()
            .and_then(|core| core.state().lessor().time_to_live(id, false, member.now(self.now_us)));
        let is_expected = match answer {
            LeaseAnswer::Renewed { ttl_s, .. } => *ttl_s == SHORT_TTL_S,
            LeaseAnswer::Retry => !exists || lease.is_none_or(|lease| matches!(lease.remaining_s, Some(..=0))),
            LeaseAnswer::NotFound => !exists,
            LeaseAnswer::Remaining(_) => false,
        };
        if self.plan.is_standalone && !is_expected {
            return Err(format!("the renewal of lease {id} returned {answer:?}"));
        }
        Ok(())
    }

    /// A write that is dropped before the client's timeout must not be so for a change of leader, unless a snapshot or
    /// a change of the members came in between, or its member has lost contact with the leader.
    fn check_failover(&self, write: &PendingRequest, reason: RequestDropReason) -> Result<(), String> {
        let is_leader_change = matches!(reason, RequestDropReason::NoLeader | RequestDropReason::LeaderFailed);
        let member = &self.members[&write.member];
        let is_installing = member.is_receiving || member.core.is_none();
        let is_steady = write.failover_lifetime == Some(member.lifetimes)
            && !member.contact.excuses(write.sent_at)
            && !is_installing
            && !self.nemesis.membership
            && !self.set.is_used()
            && self.plan.roles.is_none();
        match self.ledger.op(write.token).filter(|_| is_leader_change && is_steady) {
            Some(op) => Err(format!("{op:?} failed with {reason:?} on member {}", member.id)),
            None => Ok(()),
        }
    }

    /// Queues a transaction's ranges, which are evaluated some time after apply.
    fn run_ranges(&mut self, member: u64, token: u64, outcome: &Outcome, hold: Option<CompactionGuard>) {
        if let (Some(op), Some(answer)) = (self.ledger.op(token), self.ledger.answer(token)) {
            self.report.late_ranges += answer.found.len() as u64;
            let member = self.members.get_mut(&member).expect("the member has replied");
            member
                .reads
                .queue_ranges(outcome, &answer.found, &gets(op, answer.detail == 1), hold);
        }
    }

    /// Checks a response against the model.
    fn check_response(&self, token: u64, outcome: &Outcome, view: &View) -> Result<Response, String> {
        let op = self.ledger.op(token);
        let Some(expected) = self.ledger.answer(token) else {
            return Err(format!("{op:?} was acknowledged, but no member applied it"));
        };
        let actual = response_of(outcome, expected);
        let error = outcome.result.as_ref().err();
        if actual != *expected || (error == Some(&StateError::NoSpace)) != self.ledger.is_over_quota(token) {
            return Err(format!("{op:?} returned {actual:?} ({error:?}), expected {expected:?}"));
        }
        if view.revision < outcome.revision {
            return Err(format!(
                "the response to {token} has revision {}, but its view has {}",
                outcome.revision, view.revision
            ));
        }
        if self.plan.is_standalone {
            self.check_previous_value(&actual, view)?;
        }
        Ok(error.map_or(Response::Applied(actual.detail), |_| Response::Failed))
    }
}

/// The keys in a range with their mod revisions, read from the state that a member has published to readers.
fn rows<R>(core: &LogCore, key: &str, end: Option<&str>, main: i64, row: fn(&[u8], Revision) -> R) -> Vec<R> {
    let mut rows = Vec::new();
    let end = end.unwrap_or_default().as_bytes();
    for_each(&core.state().index().pin(), key.as_bytes(), end, main, |key, meta| {
        rows.push(row(key, meta.revision));
        ControlFlow::Continue(())
    });
    rows
}

/// The ranges of the branch of a transaction that was taken.
fn gets(op: &Op, succeeded: bool) -> Vec<RangeRequest> {
    let Op::Txn { then, otherwise, .. } = op else {
        return Vec::new();
    };
    let branch = if succeeded { then } else { otherwise };
    let ranges = branch.iter().filter_map(|op| match op {
        Op::Get { key, end, revision } => Some(range_request(key, end.as_deref(), *revision)),
        _ => None,
    });
    ranges.collect()
}

/// The parts of an applied request's result that the model predicts. Range results are checked later.
fn response_of(outcome: &Outcome, expected: &ExpectedResponse) -> ExpectedResponse {
    let (mut detail, mut previous) = (0, None);
    match &outcome.result {
        Ok(ApplyResponse::Put(put)) => previous = put.previous,
        Ok(ApplyResponse::Delete(delete)) => detail = delete.deleted,
        Ok(ApplyResponse::Txn(txn)) => detail = i64::from(txn.succeeded),
        _ => {}
    }
    ExpectedResponse {
        revision: outcome.revision,
        is_ok: outcome.result.is_ok(),
        detail,
        previous,
        found: expected.found.clone(),
    }
}
