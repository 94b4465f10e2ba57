//! The writes and gets of the apiservers, in an open loop: each request has a time at which it is due, and its latency
//! counts from then, however long it had to wait for a stream or for the object's previous write.

use super::event_leases::KubeEventTtlLease;
use super::options::Options;
use super::store::KubeObjectVersion;
use super::{APISERVERS, InFlightCallTag, Nanos, SECOND};
use crate::audit::KeyChangeSummary;
use crate::client::{Client, RpcMethod, ScannedResponse, key_hash, requests};
use crate::noise::SeededRng;
use crate::objects::generator::KubeObjectGenerator;
use crate::resource::{KubeObjectBuffer, KubeResourceKind};
use std::collections::VecDeque;
use std::io;

/// Calls in flight on one connection: 60 ms of a million nodes' heartbeats. Further requests wait in the generator.
const STREAMS_MAX: usize = 2048;
/// A prime above any number of nodes. Stepping by it visits every node once per period, in an order unlike the keys'.
const NODE_STRIDE: u64 = 2_654_435_761;
/// A recorded pod is written ten times in its life, and 1.4 % of the recorded compares failed.
const WRITES_PER_DELETION: u64 = 10;
const WRITES_PER_CONFLICT: u64 = 70;
const LEASE_NOT_FOUND: &str = "requested lease not found";

#[derive(Clone, Copy, PartialEq, Eq)]
enum WriteKind {
    /// An update, or a creation if the object does not exist.
    Put,
    /// An update from a stale cache: the compare fails, and the write is repeated with the current revision.
    Conflict,
    Delete,
}

#[derive(Clone, Copy)]
pub struct ScheduledWrite {
    pub change: KeyChangeSummary,
    pub due: Nanos,
    kind: WriteKind,
    /// The object's `mod_revision` before the write; 0 for a creation.
    previous_revision: i64,
    /// The object's position; see [`object_at`].
    object: u32,
    /// The write's position in its resource's schedule.
    sequence: u64,
}

#[derive(Clone, Copy)]
pub struct ScheduledGet {
    pub due: Nanos,
    resource: KubeResourceKind,
    /// A random object's last acknowledged revision when the get was sent.
    known_revision: i64,
}

/// Evenly spaced due times.
struct FixedRateSchedule {
    /// The time between two requests; infinite if none is ever due.
    period: f64,
    sent: u64,
}

impl FixedRateSchedule {
    fn new(rate: f64) -> FixedRateSchedule {
        FixedRateSchedule {
            period: SECOND / rate,
            sent: 0,
        }
    }

    fn due(&self) -> Nanos {
        ((self.sent as f64 + 0.5) * self.period) as Nanos
    }

    fn apiserver(&self) -> usize {
        self.sent as usize % APISERVERS
    }
}

/// The number of the object at `position` among `count`. Nodes' states are kept in the order of their writes, which
/// saves the generator two cache misses for each.
fn object_at(resource: KubeResourceKind, position: u32, count: usize) -> u64 {
    match resource {
        KubeResourceKind::Leases | KubeResourceKind::Nodes => u64::from(position) * NODE_STRIDE % count as u64,
        KubeResourceKind::Pods | KubeResourceKind::Events => position.into(),
    }
}

pub struct KubeTrafficModel<'a> {
    generator: &'a KubeObjectGenerator,
    /// The Kubernetes objects' states, in the order of [`object_at`]. This array and the request schedules are indexed
    /// by [`KubeResourceKind`].
    objects: [Vec<KubeObjectVersion>; 4],
    writes: [FixedRateSchedule; 4],
    gets: [FixedRateSchedule; 4],
    pub event_leases: [KubeEventTtlLease; APISERVERS],
    /// Makes the IDs of Events distinct from those of earlier runs.
    first_event_id: u64,
    /// Deleted pods, which the next pod writes create again.
    deleted_pods: VecDeque<u32>,
    /// Requests to send again, whose latency keeps counting.
    retries: Vec<InFlightCallTag>,
    /// Requests that were started and have not completed.
    pub outstanding: usize,
    pub refused: u64,
    pub conflicts: u64,
    noise: SeededRng,
    buffer: KubeObjectBuffer,
}

impl<'a> KubeTrafficModel<'a> {
    pub fn new(
        options: &Options,
        generator: &'a KubeObjectGenerator,
        objects: [Vec<KubeObjectVersion>; 4],
        revision: i64,
    ) -> Self {
        KubeTrafficModel {
            generator,
            objects: KubeResourceKind::ALL.map(|resource| {
                let states = &objects[resource as usize];
                let at = |position| states[object_at(resource, position, states.len()) as usize];
                (0..states.len() as u32).map(at).collect()
            }),
            writes: KubeResourceKind::ALL.map(|resource| FixedRateSchedule::new(options.write_rate(resource))),
            gets: KubeResourceKind::ALL.map(|resource| FixedRateSchedule::new(options.get_rate(resource))),
            event_leases: std::array::from_fn(|_| KubeEventTtlLease::new(options.event_ttl)),
            first_event_id: (revision as u64) << 24,
            deleted_pods: VecDeque::new(),
            retries: Vec::new(),
            outstanding: 0,
            refused: 0,
            conflicts: 0,
            noise: SeededRng::of(&[options.seed, revision as u64]),
            buffer: KubeObjectBuffer::default(),
        }
    }

    fn object(&self, resource: KubeResourceKind, position: u32) -> u64 {
        object_at(resource, position, self.objects[resource as usize].len())
    }

    /// When the oldest request that has not been started is due.
    pub fn next_due(&self) -> Nanos {
        self.writes
            .iter()
            .chain(&self.gets)
            .map(FixedRateSchedule::due)
            .min()
            .unwrap_or(Nanos::MAX)
    }

    /// Sends the retries, and the requests that were due before `until`.
    pub fn send(&mut self, clients: &mut [Client<InFlightCallTag>], until: Nanos) {
        while let Some(call) = self.retries.pop() {
            match call {
                InFlightCallTag::Write(write) => self.send_write(clients, write),
                InFlightCallTag::Get(get) => self.send_get(clients, get),
                _ => {}
            }
        }
        for resource in KubeResourceKind::ALL {
            let is_ready = |schedule: &FixedRateSchedule, clients: &[Client<InFlightCallTag>]| {
                schedule.due() < until && clients[resource.connection(schedule.apiserver())].in_flight() < STREAMS_MAX
            };
            let mut can_write = true;
            // In the order of their due times, or writes would take every free stream and starve the gets.
            loop {
                let (writes, gets) = (&self.writes[resource as usize], &self.gets[resource as usize]);
                let has_get = is_ready(gets, clients);
                if can_write && is_ready(writes, clients) && !(has_get && gets.due() < writes.due()) {
                    can_write = self.start_write(clients, resource);
                } else if has_get {
                    self.start_get(clients, resource);
                } else {
                    break;
                }
            }
        }
    }

    /// Sends a resource's next write, unless it has to wait.
    fn start_write(&mut self, clients: &mut [Client<InFlightCallTag>], resource: KubeResourceKind) -> bool {
        let Some(write) = self.next_write(resource) else {
            return false;
        };
        self.send_write(clients, write);
        self.writes[resource as usize].sent += 1;
        self.outstanding += 1;
        true
    }

    fn start_get(&mut self, clients: &mut [Client<InFlightCallTag>], resource: KubeResourceKind) {
        let states = &self.objects[resource as usize];
        let object = self.noise.below(states.len() as u64) as usize;
        let get = ScheduledGet {
            due: self.gets[resource as usize].due(),
            resource,
            known_revision: states[object].mod_revision,
        };
        self.send_get(clients, get);
        self.gets[resource as usize].sent += 1;
        self.outstanding += 1;
    }

    /// Chooses the object of a resource's next write; `None` if the write has to wait.
    fn next_write(&mut self, resource: KubeResourceKind) -> Option<ScheduledWrite> {
        let (schedule, pods) = (
            &self.writes[resource as usize],
            self.objects[KubeResourceKind::Pods as usize].len() as u64,
        );
        let (sequence, states) = (schedule.sent, &mut self.objects[resource as usize]);
        let mut kind = WriteKind::Put;
        let object = match resource {
            KubeResourceKind::Events if !self.event_leases[schedule.apiserver()].is_granted() => return None,
            KubeResourceKind::Events => self.noise.below(pods),
            KubeResourceKind::Pods if let Some(pod) = self.deleted_pods.pop_front() => pod.into(),
            KubeResourceKind::Pods => {
                if sequence % WRITES_PER_DELETION == WRITES_PER_DELETION - 1 {
                    kind = WriteKind::Delete;
                } else if sequence % WRITES_PER_CONFLICT == WRITES_PER_DELETION / 2 {
                    kind = WriteKind::Conflict;
                }
                Some(self.noise.below(pods)).filter(|pod| !states[*pod as usize].busy)?
            }
            KubeResourceKind::Leases | KubeResourceKind::Nodes => {
                Some(sequence % states.len() as u64).filter(|node| !states[*node as usize].busy)?
            }
        };
        let mut previous_revision = 0;
        if let Some(state) = states.get_mut(object as usize) {
            (state.busy, previous_revision) = (true, state.mod_revision);
        }
        Some(ScheduledWrite {
            change: KeyChangeSummary {
                resource,
                key_hash: 0,
                value_bytes: 0,
                version: None,
            },
            previous_revision,
            due: schedule.due(),
            kind,
            object: object as u32,
            sequence,
        })
    }

    fn send_write(&mut self, clients: &mut [Client<InFlightCallTag>], mut write: ScheduledWrite) {
        let (resource, apiserver) = (write.change.resource, write.sequence as usize % APISERVERS);
        let (version, lease) = match resource {
            KubeResourceKind::Events => (
                self.first_event_id + write.sequence,
                self.event_leases[apiserver].attach(),
            ),
            _ => (self.objects[resource as usize][write.object as usize].version.into(), 0),
        };
        let object = self.object(resource, write.object);
        self.buffer.set(self.generator, resource, object, version);
        let (KubeObjectBuffer { key, value }, revision) = (&self.buffer, write.previous_revision);
        write.change.key_hash = key_hash(key);
        write.change.value_bytes = if write.kind == WriteKind::Delete {
            0
        } else {
            value.len() as u32
        };
        clients[resource.connection(apiserver)].call(RpcMethod::Txn, InFlightCallTag::Write(write), |out| match write
            .kind
        {
            WriteKind::Put if revision == 0 => requests::create(out, key, value, lease),
            WriteKind::Put => requests::update(out, key, revision, value),
            WriteKind::Conflict => requests::update(out, key, revision - 1, value),
            WriteKind::Delete => requests::delete(out, key, revision),
        });
    }

    fn send_get(&mut self, clients: &mut [Client<InFlightCallTag>], get: ScheduledGet) {
        let client = &mut clients[get.resource.connection(self.gets[get.resource as usize].apiserver())];
        client.call(RpcMethod::Range, InFlightCallTag::Get(get), |out| {
            requests::probe(out, get.resource.prefix())
        });
    }

    /// Handles the response to a write, and returns whether the write took effect. An error that is not retried stays
    /// in `response` for the caller.
    pub fn complete_write(&mut self, mut write: ScheduledWrite, response: &mut ScannedResponse) -> io::Result<bool> {
        let resource = write.change.resource;
        // Also retry on a missing lease: a Kubernetes Event's lease can expire while the server is stalled.
        if response.refused
            || response
                .error
                .take_if(|error| error.contains(LEASE_NOT_FOUND))
                .is_some()
        {
            self.refused += 1;
            self.retries.push(InFlightCallTag::Write(write));
            return Ok(false);
        }
        if write.kind == WriteKind::Conflict && !response.succeeded && response.error.is_none() {
            self.conflicts += 1;
            write.kind = WriteKind::Put;
            self.retries.push(InFlightCallTag::Write(write));
            return Ok(false);
        }
        self.outstanding -= 1;
        if response.error.is_some() {
            return Ok(false);
        }
        if !response.succeeded || write.kind == WriteKind::Conflict {
            let object = self.object(resource, write.object);
            return Err(io::Error::other(format!(
                "object {object} of {resource:?} does not have revision {}: is another client writing these keys?",
                write.previous_revision
            )));
        }
        if let Some(state) = self.objects[resource as usize].get_mut(write.object as usize) {
            if write.kind == WriteKind::Delete {
                state.mod_revision = 0;
                self.deleted_pods.push_back(write.object);
            } else {
                (state.mod_revision, state.version, state.busy) = (response.revision, state.version + 1, false);
            }
        }
        Ok(true)
    }

    /// Handles the response to a get, and returns whether it has a result. Fails if the result is stale.
    pub fn complete_get(&mut self, get: ScheduledGet, response: &ScannedResponse) -> io::Result<bool> {
        if response.refused {
            self.refused += 1;
            self.retries.push(InFlightCallTag::Get(get));
            return Ok(false);
        }
        self.outstanding -= 1;
        if response.error.is_none() && response.revision < get.known_revision {
            return Err(io::Error::other(format!(
                "stale read: a probe of {:?} got revision {} after {}",
                get.resource, response.revision, get.known_revision
            )));
        }
        Ok(response.error.is_none())
    }
}
