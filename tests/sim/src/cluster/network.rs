//! The simulated network: it delays, loses, duplicates and reorders messages, and can be partitioned in one or both
//! directions. A direction can also have a bandwidth.
//!
//! Like the real transport, it never duplicates a forwarded proposal, unless that is bound to a term.

use raft::eraftpb::{Message, MessageType};
use ringd_disk::medium::SeededRng;
use ringd_log_core::peer_protocol::wire::encoded_length;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// The network's latency and fault rates.
#[derive(Clone, Debug)]
pub struct NetworkConditions {
    /// The usual latency, in microseconds.
    pub delay_us: Range<u64>,
    /// Messages lost, per thousand.
    pub lost: u64,
    /// Messages duplicated, per thousand.
    pub repeated: u64,
    /// How many of a thousand messages take up to a hundred times the usual latency.
    pub late: u64,
}

impl NetworkConditions {
    /// Low latency and no faults.
    pub fn healthy() -> NetworkConditions {
        NetworkConditions {
            delay_us: 50..400,
            lost: 0,
            repeated: 0,
            late: 0,
        }
    }

    pub fn draw(random: &mut SeededRng) -> NetworkConditions {
        let delays = [50..400, 100..5_000, 5_000..40_000, 1_000..150_000];
        NetworkConditions {
            delay_us: delays[random.below(4) as usize].clone(),
            lost: [0, 0, 10, 100, 300][random.below(5) as usize],
            repeated: [0, 20, 200][random.below(3) as usize],
            late: [0, 10, 50][random.below(3) as usize],
        }
    }
}

/// A direction with a bandwidth. As in the real transport, appends and other messages have a stream each, which keeps
/// their order. Only a leader's appends and a follower's proposals are large, so the two need not share the bandwidth.
struct NarrowLink {
    kbit_per_second: u64,
    /// When each stream has sent all that it has queued.
    idle_at_us: [u64; 2],
}

pub struct Network {
    conditions: NetworkConditions,
    /// Blocked directions, as (from, to).
    cut: BTreeSet<(u64, u64)>,
    /// The extra latency of some directions.
    delayed_us: BTreeMap<(u64, u64), u64>,
    narrow: BTreeMap<(u64, u64), NarrowLink>,
    /// The number of messages that waited behind others on a narrow link.
    pub queued: u64,
    /// Messages in flight, keyed by arrival time and a random tiebreaker.
    in_flight: BTreeMap<(u64, u64), Message>,
    random: SeededRng,
    /// The number of raft messages that the simulated network lost.
    pub lost: u64,
    /// The number of raft messages that the simulated network delivered.
    pub arrived: u64,
}

impl Network {
    /// Creates a healthy network.
    pub fn new(seed: u64) -> Network {
        Network {
            conditions: NetworkConditions::healthy(),
            cut: BTreeSet::new(),
            delayed_us: BTreeMap::new(),
            narrow: BTreeMap::new(),
            queued: 0,
            in_flight: BTreeMap::new(),
            random: SeededRng::new(seed),
            lost: 0,
            arrived: 0,
        }
    }

    pub fn set_conditions(&mut self, conditions: NetworkConditions) {
        self.conditions = conditions;
    }

    /// Blocks the messages from `from` to `to`.
    pub fn cut(&mut self, from: u64, to: u64) {
        self.cut.insert((from, to));
    }

    /// Blocks the messages between two members.
    pub fn separate(&mut self, one: u64, other: u64) {
        if one != other {
            self.cut.extend([(one, other), (other, one)]);
        }
    }

    /// Delays the messages from `from` to `to`.
    pub fn delay(&mut self, from: u64, to: u64, by_us: u64) {
        self.delayed_us.insert((from, to), by_us);
    }

    /// Limits the bandwidth from `from` to `to`.
    pub fn narrow(&mut self, from: u64, to: u64, kbit_per_second: u64) {
        let link = NarrowLink {
            kbit_per_second,
            idle_at_us: [0; 2],
        };
        self.narrow.insert((from, to), link);
    }

    /// The time for which `bytes` occupy the direction from `from` to `to`.
    pub fn sending_us(&self, from: u64, to: u64, bytes: usize) -> u64 {
        let link = self.narrow.get(&(from, to));
        link.map_or(0, |link| (bytes as u64 * 8_000).div_ceil(link.kbit_per_second))
    }

    /// Removes all partitions, extra latencies and limits of bandwidth.
    pub fn heal(&mut self) {
        self.cut.clear();
        self.narrow.clear();
        self.delayed_us.clear();
    }

    /// Whether the direction from `from` to `to` is not partitioned.
    pub fn connects(&self, from: u64, to: u64) -> bool {
        !self.cut.contains(&(from, to))
    }

    fn per_thousand(&mut self, times: u64) -> bool {
        self.random.below(1000) < times
    }

    /// Sends a message. Returns false if the sender notices that it was lost.
    pub fn send(&mut self, message: Message, now_us: u64) -> bool {
        let is_cut = !self.connects(message.from, message.to);
        if is_cut || self.per_thousand(self.conditions.lost) {
            self.lost += 1;
            return !is_cut || self.random.coin();
        }
        let may_repeat = message.get_msg_type() != MessageType::MsgPropose || message.commit_term != 0;
        if may_repeat && self.per_thousand(self.conditions.repeated) {
            self.put(message.clone(), now_us);
        }
        self.put(message, now_us);
        true
    }

    fn put(&mut self, message: Message, now_us: u64) {
        let direction = (message.from, message.to);
        let mut delay = self.delay_us();
        let sending_us = self.sending_us(message.from, message.to, encoded_length(&message));
        if let Some(link) = self.narrow.get_mut(&direction) {
            let idle_at_us = &mut link.idle_at_us[usize::from(message.get_msg_type() == MessageType::MsgAppend)];
            self.queued += u64::from(*idle_at_us > now_us);
            *idle_at_us = now_us.max(*idle_at_us) + sending_us;
            delay = *idle_at_us - now_us + self.conditions.delay_us.start;
        }
        delay += self.delayed_us.get(&direction).unwrap_or(&0);
        let order = self.random.bits();
        self.in_flight.insert((now_us + delay, order), message);
    }

    /// A random latency, in microseconds.
    pub fn delay_us(&mut self) -> u64 {
        let Range { start, end } = self.conditions.delay_us;
        let delay = start + self.random.below(end - start);
        if self.per_thousand(self.conditions.late) {
            delay * (1 + self.random.below(100))
        } else {
            delay
        }
    }

    /// Randomly decides whether a bulk transfer's connection breaks now.
    pub fn breaks(&mut self) -> bool {
        self.per_thousand(self.conditions.lost)
    }

    /// When the next message arrives.
    pub fn next_due(&self) -> Option<u64> {
        self.in_flight.keys().next().map(|(due, _)| *due)
    }

    /// Returns the messages due by now, dropping those whose direction was partitioned meanwhile.
    pub fn arrive(&mut self, now_us: u64) -> Vec<Message> {
        let mut arrived = Vec::new();
        while let Some(first) = self.in_flight.first_entry().filter(|first| first.key().0 <= now_us) {
            let message = first.remove();
            if self.connects(message.from, message.to) {
                self.arrived += 1;
                arrived.push(message);
            } else {
                self.lost += 1;
            }
        }
        arrived
    }
}
