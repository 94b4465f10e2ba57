//! Workloads that imitate Kubernetes nodes and pods.

use super::{CallCountingMode, FreeCallSlot, Workload, since_epoch};
use crate::client::ScannedResponse;
use crate::load::template::{Call, KEYS_MAX, RequestTemplate};

/// Nodes that renew their Lease objects round-robin with a compare-and-swap Txn, as kubelets do. The objects are
/// created first.
pub struct NodeHeartbeatWorkload {
    templates: [RequestTemplate; 2],
    /// Each node's `mod_revision`; 0 before its object is created and while an update is in flight.
    revisions: Vec<i64>,
    sent: u64,
    created: u64,
    turn: usize,
}

impl NodeHeartbeatWorkload {
    pub fn new(nodes: u64, value_bytes: usize) -> Self {
        Self {
            templates: [
                RequestTemplate::put(value_bytes),
                RequestTemplate::put_if_unchanged(value_bytes),
            ],
            revisions: vec![0; nodes as usize],
            sent: 0,
            created: 0,
            turn: 0,
        }
    }
}

impl Workload for NodeHeartbeatWorkload {
    fn templates(&self) -> &[RequestTemplate] {
        &self.templates
    }

    fn next(&mut self, _turn: FreeCallSlot) -> Option<Call> {
        let nodes = self.revisions.len();
        if self.sent < nodes as u64 {
            self.sent += 1;
            let key = self.sent - 1;
            return Some(Call { key, ..Call::default() });
        }
        if !self.is_prepared() {
            return None;
        }
        // Skip nodes whose last update is still in flight.
        let node = (0..nodes)
            .map(|step| (self.turn + step) % nodes)
            .find(|node| self.revisions[*node] != 0)?;
        self.turn = (node + 1) % nodes;
        Some(Call {
            template: 1,
            key: node as u64,
            number: std::mem::take(&mut self.revisions[node]),
            ..Call::default()
        })
    }

    fn done(&mut self, _slot: usize, call: &Call, reply: &ScannedResponse) -> CallCountingMode {
        self.revisions[call.key as usize] = reply.revision;
        self.created += u64::from(self.created < self.sent);
        CallCountingMode::Call
    }

    fn is_prepared(&self) -> bool {
        self.created == self.revisions.len() as u64
    }
}

/// Each concurrent caller handles one pod at a time: it creates the pod, updates it `UPDATES` times and deletes
/// it, each by a Txn on its `mod_revision`, with consistent reads in between.
pub struct PodChurn {
    templates: [RequestTemplate; 3],
    pods: Vec<Pod>,
    /// The key number of the first pod; the other pods' keys follow it.
    first: u64,
}

#[derive(Clone, Copy, Default)]
struct Pod {
    cycle: u64,
    step: usize,
    revision: i64,
}

/// Pod keys start here, at an offset taken from the clock: a pod must not exist when it is created, and earlier runs
/// leave pods behind.
const PODS_FROM: u64 = KEYS_MAX / 2;
/// The number of status updates between a pod's creation and its deletion.
const UPDATES: usize = 3;
const PUT: usize = 0;
const DELETE: usize = 1;
const GET: usize = 2;

impl PodChurn {
    pub fn new(slots: usize, value_bytes: usize) -> Self {
        Self {
            templates: [
                RequestTemplate::put_if_unchanged(value_bytes),
                RequestTemplate::delete_if_unchanged(),
                RequestTemplate::probe(),
            ],
            pods: vec![Pod::default(); slots],
            first: PODS_FROM + since_epoch().as_secs() % 4000 * 100_000,
        }
    }

    /// The request template for a step of a pod's lifecycle: create, then a get before each update, then delete.
    fn template(step: usize) -> usize {
        match step {
            0 => PUT,
            step if step > 2 * UPDATES => DELETE,
            step if step % 2 == 1 => GET,
            _ => PUT,
        }
    }
}

impl Workload for PodChurn {
    fn templates(&self) -> &[RequestTemplate] {
        &self.templates
    }

    fn next(&mut self, turn: FreeCallSlot) -> Option<Call> {
        let slot = turn.slot;
        let pod = self.pods[slot];
        let number = pod.cycle * self.pods.len() as u64 + slot as u64;
        Some(Call {
            template: Self::template(pod.step),
            key: PODS_FROM + (self.first - PODS_FROM + number) % (KEYS_MAX - PODS_FROM),
            number: pod.revision,
            ..Call::default()
        })
    }

    fn done(&mut self, slot: usize, call: &Call, reply: &ScannedResponse) -> CallCountingMode {
        let pod = &mut self.pods[slot];
        match call.template {
            DELETE => {
                *pod = Pod {
                    cycle: pod.cycle + 1,
                    ..Pod::default()
                }
            }
            template => {
                pod.step += 1;
                if template == PUT {
                    pod.revision = reply.revision;
                }
            }
        }
        CallCountingMode::Call
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{reply, turn};
    use super::*;

    #[test]
    fn pod_is_created_read_updated_and_deleted() {
        let mut churn = PodChurn::new(2, 64);
        let mut seen = Vec::new();
        for revision in 10..18 {
            let call = churn.next(turn(1, 0)).unwrap();
            seen.push((call.template, call.key - churn.first, call.number));
            churn.done(1, &call, &reply(revision));
        }
        let expected = [
            (PUT, 1, 0),
            (GET, 1, 10),
            (PUT, 1, 10),
            (GET, 1, 12),
            (PUT, 1, 12),
            (GET, 1, 14),
            (PUT, 1, 14),
            (DELETE, 1, 16),
        ];
        assert_eq!(seen, expected);
        let next = churn.next(turn(1, 0)).unwrap();
        assert_eq!((next.template, next.key - churn.first, next.number), (PUT, 3, 0));
        assert_eq!(churn.next(turn(0, 0)).unwrap().key, churn.first);
    }

    #[test]
    fn heartbeat_compares_the_previous_revision() {
        let mut beats = NodeHeartbeatWorkload::new(2, 64);
        let first = beats.next(turn(0, 0)).unwrap();
        let second = beats.next(turn(1, 0)).unwrap();
        assert_eq!((first.number, second.number), (0, 0));
        assert!(beats.next(turn(2, 0)).is_none() && !beats.is_prepared());
        beats.done(1, &second, &reply(5));
        beats.done(0, &first, &reply(4));
        assert!(beats.is_prepared());
        let beat = beats.next(turn(0, 0)).unwrap();
        assert_eq!((beat.key, beat.number), (0, 4));
        assert_eq!(beats.next(turn(1, 0)).unwrap().number, 5);
        assert!(beats.next(turn(2, 0)).is_none(), "both updates are in flight");
        beats.done(0, &beat, &reply(6));
        assert_eq!(beats.next(turn(0, 0)).unwrap().number, 6);
    }
}
