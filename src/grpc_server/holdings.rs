//! Bounds what clients hold open, for the whole member.
//!
//! Whatever lasts as long as a client likes is charged to its connection: the connection itself, its streams with their
//! metadata, their tasks and in-process calls, and watches. All connections together have one share of the memory
//! budget. Messages in transit are counted by [`memory`](super::memory) instead.
//!
//! * When the share is nearly used up, connections that hold much get nothing more. The rest is left for the others, so
//!   a flood refuses only its own calls.
//! * When the share is exceeded, connections of the client that holds the most are closed. So there is always room for
//!   a new connection, such as a probe's.

use crate::limits::{CALLS_FREE_PART, CLOSING_FREE_PART, ENDLESS_FREE_PART, ORDINARY_CONNECTION_PART};
use ringd_memory::pool::{Account, Class, Pool};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BinaryHeap};
use std::net::IpAddr;
use std::rc::{Rc, Weak};
use std::time::Duration;

/// The memory that the connections of one serve core hold.
pub(super) struct CoreHoldings {
    bytes: Cell<usize>,
    account: RefCell<Account>,
    serve_cores: usize,
}

impl CoreHoldings {
    pub(super) fn new(pool: &Pool, serve_cores: usize) -> Rc<CoreHoldings> {
        Rc::new(CoreHoldings {
            bytes: Cell::new(0),
            account: RefCell::new(pool.account(Class::Connections, 0)),
            serve_cores,
        })
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes.get()
    }

    /// The size of the member's share.
    pub(super) fn share(&self) -> usize {
        self.account.borrow().pool().bounds(Class::Connections).ceiling
    }

    /// Tells the other cores and the caches what this core holds.
    pub(super) fn report(&self) {
        self.account.borrow_mut().set(self.bytes());
    }

    /// Reports this core's bytes, and returns how many of them it must free. A core that has no more than an even part
    /// of the share leaves that to the others.
    pub(super) fn excess(&self) -> usize {
        self.report();
        let share = self.share();
        let own_max = (share / self.serve_cores).max(share.saturating_sub(self.account.borrow().others()));
        if self.bytes() <= own_max {
            return 0;
        }
        self.bytes() - own_max + own_max / CLOSING_FREE_PART
    }
}

/// The memory of one connection. Dropping it ends all its charges, also those of tasks that have yet to see the close.
pub(super) struct Holdings(Rc<Balance>);

struct Balance {
    bytes: Cell<usize>,
    core: Rc<CoreHoldings>,
}

impl Drop for Balance {
    fn drop(&mut self) {
        self.core.bytes.set(self.core.bytes() - self.bytes.get());
    }
}

impl Holdings {
    pub(super) fn new(core: &Rc<CoreHoldings>) -> Holdings {
        Holdings(Rc::new(Balance {
            bytes: Cell::new(0),
            core: core.clone(),
        }))
    }

    pub(super) fn bytes(&self) -> usize {
        self.0.bytes.get()
    }

    pub(super) fn charge(&self, bytes: usize) -> Charge {
        Charge::new(Rc::downgrade(&self.0), bytes)
    }
}

/// Memory that counts against a connection until this is dropped. The default belongs to no connection.
#[derive(Default)]
pub struct Charge {
    balance: Weak<Balance>,
    bytes: usize,
}

impl Charge {
    fn new(balance: Weak<Balance>, bytes: usize) -> Charge {
        let mut charge = Charge { balance, bytes: 0 };
        charge.set(bytes);
        charge
    }

    /// Another charge against the same connection.
    #[must_use]
    pub fn another(&self, bytes: usize) -> Charge {
        Charge::new(self.balance.clone(), bytes)
    }

    /// Changes the charge to `bytes`.
    #[inline]
    pub fn set(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.bytes, bytes);
        if before != bytes
            && let Some(balance) = self.balance.upgrade()
        {
            balance.bytes.set(balance.bytes.get() + bytes - before);
            balance.core.bytes.set(balance.core.bytes() + bytes - before);
        }
    }

    /// Whether the connection may open something more. `is_endless` is whether that lasts until the client ends it.
    pub fn has_room(&self, is_endless: bool) -> bool {
        let Some(balance) = self.balance.upgrade() else {
            return true;
        };
        let share = balance.core.share();
        let free_min = share / if is_endless { ENDLESS_FREE_PART } else { CALLS_FREE_PART };
        balance.bytes.get() <= share / ORDINARY_CONNECTION_PART
            || balance.core.bytes() + balance.core.account.borrow().others() <= share - free_min
    }
}

impl Drop for Charge {
    #[inline]
    fn drop(&mut self) {
        self.set(0);
    }
}

/// A connection that could be closed.
pub(super) struct Holder<T> {
    pub(super) id: T,
    /// The client; `None` on a Unix socket.
    pub(super) address: Option<IpAddr>,
    pub(super) opened: Duration,
    pub(super) bytes: usize,
}

/// Chooses connections that hold `excess` bytes together, each from the client that then holds the most. A client loses
/// its largest connections first. Of its ordinary ones it loses the newest, because the clients behind one address
/// cannot be told apart, and those that were there before a flood are not part of it.
pub(super) fn to_close<T>(holders: impl Iterator<Item = Holder<T>>, mut excess: usize, share: usize) -> Vec<Holder<T>> {
    let mut clients: BTreeMap<Option<IpAddr>, Vec<Holder<T>>> = BTreeMap::new();
    for holder in holders {
        clients.entry(holder.address).or_default().push(holder);
    }
    let mut totals = BinaryHeap::new();
    for (address, holders) in &mut clients {
        holders.sort_unstable_by_key(|holder| (holder.bytes.max(share / ORDINARY_CONNECTION_PART), holder.opened));
        totals.push((holders.iter().map(|holder| holder.bytes).sum::<usize>(), *address));
    }
    let mut closed = Vec::new();
    while excess > 0
        && let Some((total, address)) = totals.pop()
    {
        if let Some(holder) = clients.get_mut(&address).and_then(Vec::pop) {
            excess = excess.saturating_sub(holder.bytes);
            totals.push((total - holder.bytes, address));
            closed.push(holder);
        }
    }
    closed
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringd_memory::pool::PoolBounds;

    const MIB: usize = 1 << 20;

    #[test]
    fn flood_on_one_core_leaves_room_for_ordinary_connections_on_all() {
        let pool = Pool::new(PoolBounds::fixed(|_| 64 * MIB));
        let [first, second] = [(); 2].map(|()| CoreHoldings::new(&pool, 2));
        let flood = Holdings::new(&first);
        let ordinary = Holdings::new(&second);
        let mut large = flood.charge(49 * MIB);
        assert_eq!(first.excess(), 0);
        let mut small = ordinary.charge(MIB);
        assert!(!large.has_room(true) && large.has_room(false) && small.has_room(true));
        small.set(3 * MIB);
        assert!(!small.has_room(false));
        large.set(63 * MIB);
        first.report();
        assert!(second.excess() == 0 && first.excess() > 2 * MIB);
        drop(flood);
        assert_eq!((first.bytes(), first.excess()), (0, 0));
        assert!(small.has_room(true));
    }

    #[test]
    fn largest_client_loses_its_large_connections_and_then_its_newest() {
        let closed = |excess| {
            let holders = [(1, 300), (2, 200), (2, 90), (2, 80), (2, 70), (2, 100), (2, 60)];
            let holders = holders.into_iter().zip(0..).map(|((host, bytes), id)| Holder {
                id,
                address: Some(IpAddr::from([192, 0, 2, host])),
                opened: Duration::from_secs(id),
                bytes,
            });
            Vec::from_iter(to_close(holders, excess, 3200).into_iter().map(|holder| holder.id))
        };
        assert_eq!(closed(1), [1]);
        assert_eq!(closed(361), [1, 6, 5, 0]);
    }
}
