//! The model: a cluster's history, the wall clock, and a record of every state that either has had.

use crate::Timestamp;
use bytes::Bytes;
use rand::RngExt;
use rand::rngs::StdRng;
use ringd_client::proto::event::EventType;
use ringd_client::proto::{Event, KeyValue};
use std::collections::BTreeMap;
use std::rc::Rc;
use tokio::sync::Notify;
use tokio::time::Instant;

/// 2026-01-31T09:30:00Z.
const EPOCH: Timestamp = Timestamp(1_769_851_800_000_000);
/// More keys than the first page of a comparison has, so that it needs several.
const KEYS: u8 = 80;
const USERS: u8 = 3;
const LEASES: i64 = 4;

pub(crate) type Keys = BTreeMap<Bytes, KeyValue>;
/// Each user's password.
pub(crate) type Users = BTreeMap<u8, u8>;
/// Each lease's TTL.
pub(crate) type Leases = BTreeMap<i64, i64>;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Operation {
    /// Puts `count` consecutive keys in one revision.
    Put {
        first: u8,
        count: u8,
        value: u8,
    },
    Delete {
        key: u8,
    },
    /// Sets a user's password, or deletes the user.
    User {
        user: u8,
        password: Option<u8>,
    },
    /// Revokes a lease, and grants it again unless the TTL is 0.
    Lease {
        id: i64,
        ttl: i64,
    },
    Quota(Option<u8>),
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct State {
    pub revision: i64,
    pub keys: Rc<Keys>,
    pub users: Users,
    pub leases: Leases,
    pub quota: Option<u8>,
}

pub(crate) struct History {
    pub operations: Vec<Operation>,
    /// The events of each revision from 2 on.
    pub events: Vec<Vec<Event>>,
    /// The keys at each revision from 1 on.
    pub keys: Vec<Rc<Keys>>,
    pub users: Users,
    pub leases: Leases,
    pub quota: Option<u8>,
    pub auth_revision: u64,
    pub compact_revision: i64,
    /// The changes of metadata, as ringd logs them.
    pub changes: Vec<LoggedChange>,
    pub witnesses: Vec<ModelWitness>,
}

pub(crate) struct LoggedChange {
    pub revision: i64,
    pub instant: Instant,
    pub auth_revision: u64,
    pub operation: Operation,
}

#[derive(Clone, Copy)]
pub(crate) struct ModelWitness {
    pub request_id: u64,
    /// The numbers of operations and of changes of metadata before it.
    pub operations: usize,
    pub changes: usize,
    /// Whether the member has the changes after it.
    pub is_continued: bool,
}

pub(crate) struct World {
    pub random: StdRng,
    pub history: History,
    pub cluster_id: u64,
    /// Changes when the member's process is replaced, which ends its streams.
    pub incarnation: u64,
    /// Since when calls time out and streams are silent, if they do.
    pub partitioned_since: Option<Instant>,
    pub fails_snapshots: bool,
    /// Whether the member reports its metadata changes, or has only the calls of etcd.
    pub is_ringd: bool,
    /// The number of polls of metadata in all histories, and of the pages of keys that were read.
    pub poll_count: u64,
    pub page_count: usize,
    /// Whether every read of a page is preceded by writes, and by a compaction at the last of them.
    pub compacts_before_pages: bool,
    /// Every state that the cluster has had, with the instant from which it had it.
    pub states: Vec<(Instant, State)>,
    /// The instant of each clock step, with the time that the clock showed right after it. The first is the start.
    pub clock_steps: Vec<(Instant, Timestamp)>,
    pub changed: Rc<Notify>,
}

impl Operation {
    pub(super) fn random_write(random: &mut StdRng) -> Operation {
        let (first, value) = (random.random_range(0..KEYS), random.random());
        match random.random_range(0..10) {
            0..3 => Operation::Delete { key: first },
            kind => Operation::Put {
                first,
                count: if kind == 3 { 30 } else { 1 },
                value,
            },
        }
    }

    /// etcd has no quotas, and does not show that a lease was granted again between two polls.
    pub(super) fn random_metadata(random: &mut StdRng, is_ringd: bool) -> Operation {
        let id = random.random_range(1..=LEASES);
        match random.random_range(0..4) {
            0 => Operation::random_user(random),
            1 if is_ringd => Operation::Quota(random.random_bool(0.5).then(|| random.random_range(0..2))),
            _ => Operation::Lease {
                id,
                ttl: random.random_range(0..if is_ringd { 3 } else { 2 }) * 100 * id,
            },
        }
    }

    pub(super) fn random_user(random: &mut StdRng) -> Operation {
        Operation::User {
            user: random.random_range(0..USERS),
            password: random.random_bool(0.7).then(|| random.random()),
        }
    }
}

impl History {
    fn new() -> History {
        History {
            operations: Vec::new(),
            events: Vec::new(),
            keys: vec![Rc::default()],
            users: Users::new(),
            leases: Leases::from([(7, 60)]),
            quota: None,
            auth_revision: 1,
            compact_revision: 0,
            changes: Vec::new(),
            witnesses: Vec::new(),
        }
    }

    pub(super) fn revision(&self) -> i64 {
        self.keys.len() as i64
    }

    pub(super) fn state(&self) -> State {
        State {
            revision: self.revision(),
            keys: self.keys[self.keys.len() - 1].clone(),
            users: self.users.clone(),
            leases: self.leases.clone(),
            quota: self.quota,
        }
    }

    fn apply(&mut self, operation: Operation) {
        self.operations.push(operation);
        let (revision, mut keys) = (self.revision() + 1, Keys::clone(&self.state().keys));
        let name = |key: u8| Bytes::from(vec![b'k', key % KEYS]);
        let mut events = Vec::new();
        let mut emit = |kind: EventType, key: Bytes, pair: KeyValue| {
            let pair = KeyValue {
                key,
                mod_revision: revision,
                ..pair
            };
            events.push(Event {
                r#type: kind as i32,
                kv: Some(pair.clone()),
                ..Default::default()
            });
            pair
        };
        match operation {
            Operation::Put { first, count, value } => {
                for key in (first..first + count).map(name) {
                    let pair = KeyValue {
                        create_revision: keys.get(&key).map_or(revision, |old| old.create_revision),
                        version: keys.get(&key).map_or(1, |old| old.version + 1),
                        value: vec![value].into(),
                        ..Default::default()
                    };
                    keys.insert(key.clone(), emit(EventType::Put, key, pair));
                }
            }
            Operation::Delete { key } => {
                if keys.remove(&name(key)).is_some() {
                    emit(EventType::Delete, name(key), KeyValue::default());
                }
            }
            Operation::User { user, password } => {
                self.users.remove(&user);
                self.users.extend(password.map(|password| (user, password)));
                self.auth_revision += 1;
            }
            Operation::Lease { id, ttl } => {
                self.leases.remove(&id);
                self.leases.extend((ttl > 0).then_some((id, ttl)));
            }
            Operation::Quota(quota) => self.quota = quota,
        }
        if !matches!(operation, Operation::Put { .. } | Operation::Delete { .. }) {
            self.changes.push(LoggedChange {
                revision: revision - 1,
                instant: Instant::now(),
                auth_revision: self.auth_revision,
                operation,
            });
        }
        if !events.is_empty() {
            self.events.push(events);
            self.keys.push(keys.into());
        }
    }
}

impl World {
    pub(super) fn new(random: StdRng, is_ringd: bool) -> World {
        let history = History::new();
        World {
            random,
            states: vec![(Instant::now(), history.state())],
            history,
            cluster_id: 1,
            incarnation: 0,
            partitioned_since: None,
            fails_snapshots: false,
            is_ringd,
            poll_count: 0,
            page_count: 0,
            compacts_before_pages: false,
            clock_steps: vec![(Instant::now(), EPOCH)],
            changed: Rc::default(),
        }
    }

    pub(super) fn wall_clock(&self) -> Timestamp {
        let (instant, time) = self.clock_steps[self.clock_steps.len() - 1];
        time.plus(instant.elapsed())
    }

    pub(super) fn step_clock(&mut self, microseconds: i64) {
        let time = Timestamp(self.wall_clock().0 + microseconds);
        self.clock_steps.push((Instant::now(), time));
    }

    pub(super) fn apply(&mut self, operation: Operation) {
        self.history.apply(operation);
        self.states.push((Instant::now(), self.history.state()));
        self.changed.notify_waiters();
    }

    pub(super) fn restart_member(&mut self) {
        self.incarnation += 1;
        // Every other restart loses the log of changes. The rest stand for a failover.
        if self.incarnation % 2 == 1 {
            self.forget_changes();
        }
        self.changed.notify_waiters();
    }

    pub(super) fn forget_changes(&mut self) {
        (self.history.witnesses.iter_mut()).for_each(|witness| witness.is_continued = false);
    }

    /// Restores the cluster to its state after the first `kept` operations. The raft term does not give that away, and
    /// as in a copy of a disk the witnesses up to there remain.
    pub(super) fn restore(&mut self, kept: usize) {
        let old = std::mem::replace(&mut self.history, History::new());
        (old.operations[..kept].iter()).for_each(|operation| self.history.apply(*operation));
        self.history.witnesses = old.witnesses;
        self.history.witnesses.retain(|witness| witness.operations <= kept);
        self.forget_changes();
        self.states.push((Instant::now(), self.history.state()));
        self.restart_member();
    }

    /// Each state with the instants from which and until which the cluster had it.
    pub(super) fn lifetimes(&self) -> impl Iterator<Item = (Instant, Instant, &State)> {
        let ends = self.states[1..].iter().map(|(start, _)| *start).chain([Instant::now()]);
        (self.states.iter().zip(ends)).map(|((start, state), end)| (*start, end, state))
    }
}
