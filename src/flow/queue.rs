//! A weighted fair queue (start-time fair queueing; Goyal, Vin and Cheng, 1996).
//!
//! Each flow has a virtual time: the cost of what it was served, divided by its weight. The flow with the lowest one is
//! served next. A flow that was idle starts at the queue's clock, so it goes first but has saved up nothing. Costs are
//! charged after the service, because CPU time is not known before.

use super::policy::Flow;
use rustc_hash::FxHashMap;
use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};

struct Lane<T> {
    flow: Flow,
    virtual_time: u64,
    /// Like `virtual_time`, but including what has bypassed the queue. It does not affect the order.
    total_time: u64,
    /// The items with their ranks, in ascending order.
    items: VecDeque<(u64, T)>,
}

/// Items that wait for one resource.
pub struct FairQueue<T> {
    lanes: FxHashMap<u64, Lane<T>>,
    /// The flows that have items, by virtual time. A charge leaves an entry too low until it reaches the top.
    order: BinaryHeap<Reverse<(u64, u64)>>,
    /// The sum of the weights of the flows in `order`.
    weights: u64,
    clock: u64,
    len: usize,
}

impl<T> Default for FairQueue<T> {
    fn default() -> FairQueue<T> {
        FairQueue {
            lanes: FxHashMap::default(),
            order: BinaryHeap::new(),
            weights: 0,
            clock: 0,
            len: 0,
        }
    }
}

impl<T> FairQueue<T> {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Whether `flow` has an item in the queue.
    pub fn contains(&self, flow: Flow) -> bool {
        self.len > 0 && self.lanes.get(&flow.id).is_some_and(|lane| !lane.items.is_empty())
    }

    /// Adds an item. Within a flow, lower ranks go first, and equal ones in order of arrival.
    pub fn push(&mut self, flow: Flow, rank: u64, item: T) {
        let lane = self.lane(flow);
        let position = match lane.items.back() {
            Some((last, _)) if *last > rank => lane.items.partition_point(|(other, _)| *other <= rank),
            _ => lane.items.len(),
        };
        lane.items.insert(position, (rank, item));
        if lane.items.len() == 1 {
            let virtual_time = lane.virtual_time;
            let weight = lane.flow.weight;
            self.order.push(Reverse((virtual_time, flow.id)));
            self.weights += u64::from(weight);
        }
        self.len += 1;
        self.assert_consistent();
    }

    /// Removes the next item, if `is_due` accepts it. The caller then charges its flow.
    pub fn pop_if(&mut self, is_due: impl FnOnce(&mut T) -> bool) -> Option<(Flow, T)> {
        let lane = loop {
            let mut top = self.order.peek_mut()?;
            let lane = self.lanes.get_mut(&top.0.1).expect("a flow with items has a lane");
            if top.0.0 == lane.virtual_time {
                break lane;
            }
            top.0.0 = lane.virtual_time;
        };
        let (_, item) = lane.items.pop_front_if(|(_, item)| is_due(item))?;
        self.clock = self.clock.max(lane.virtual_time);
        self.len -= 1;
        if lane.items.is_empty() {
            self.order.pop();
            self.weights -= u64::from(lane.flow.weight);
        }
        let flow = lane.flow;
        self.assert_consistent();
        Some((flow, item))
    }

    /// Records that `flow` was served.
    pub fn charge(&mut self, flow: Flow, cost: u64) {
        let lane = self.lane(flow);
        let time = cost.div_ceil(flow.weight.into());
        lane.virtual_time += time;
        lane.total_time += time;
        // The clock advances with every charge. Otherwise a steady stream of new flows would hold it back, and starve
        // all other flows.
        self.clock += cost.div_ceil(self.weights + u64::from(flow.weight));
    }

    /// Lets an item bypass the waiting ones, unless its flow is ahead of its share by more than `burst`.
    pub(crate) fn try_bypass(&mut self, flow: Flow, cost: u64, burst: u64) -> bool {
        if self.is_empty() {
            return true;
        }
        let limit = self.clock + burst / u64::from(flow.weight);
        let lane = self.lane(flow);
        let is_within_share = lane.total_time <= limit;
        if is_within_share {
            lane.total_time += cost.div_ceil(flow.weight.into());
        }
        is_within_share
    }

    /// Removes the items that `is_expired` accepts.
    pub(crate) fn expire(&mut self, is_expired: impl Fn(&T) -> bool) -> Vec<T> {
        let mut expired = Vec::new();
        self.order.retain(|Reverse((_, id))| {
            let lane = self.lanes.get_mut(id).expect("a flow with items has a lane");
            if lane.items.iter().any(|(_, item)| is_expired(item)) {
                for (rank, item) in std::mem::take(&mut lane.items) {
                    match is_expired(&item) {
                        true => expired.push(item),
                        false => lane.items.push_back((rank, item)),
                    }
                }
            }
            self.weights -= u64::from(lane.items.is_empty()) * u64::from(lane.flow.weight);
            !lane.items.is_empty()
        });
        self.len -= expired.len();
        self.assert_consistent();
        expired
    }

    /// Checks that a queue with items offers one, because an item whose flow is missing from `order` would starve.
    fn assert_consistent(&self) {
        debug_assert_eq!(
            self.order.is_empty(),
            self.len == 0,
            "exactly the flows with items are ordered"
        );
        debug_assert!(self.len > 0 || self.weights == 0, "only flows with items have a share");
    }

    /// The lane of `flow`. Idle flows that the clock has passed are forgotten before the table would grow.
    fn lane(&mut self, flow: Flow) -> &mut Lane<T> {
        let clock = self.clock;
        if self.lanes.len() == self.lanes.capacity() && !self.lanes.contains_key(&flow.id) {
            (self.lanes).retain(|_, lane| !lane.items.is_empty() || lane.total_time > clock);
            self.lanes.reserve(self.lanes.len());
        }
        let lane = self.lanes.entry(flow.id).or_insert_with(|| Lane {
            flow,
            virtual_time: 0,
            total_time: 0,
            items: VecDeque::new(),
        });
        if lane.items.is_empty() {
            lane.virtual_time = lane.virtual_time.max(clock);
            lane.total_time = lane.total_time.max(clock);
        }
        lane
    }
}
