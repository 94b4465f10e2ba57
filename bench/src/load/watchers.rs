//! Many watches, whose events are counted and must come once and in order. One that is canceled aborts the run.

use crate::client::{ClientSettings, ConnectionPool, RpcMethod, ScannedResponse};
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

/// A server that does not respond for this long has failed.
pub const STALL_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, Copy)]
pub enum CallTag {
    /// A call, by its slot.
    Call(usize),
    /// A stream of the [`Watchers`].
    Watch(usize),
}

pub type Pool = ConnectionPool<CallTag>;

/// Each watch has its own stream.
const WATCHES_PER_CONNECTION: usize = 100;

pub struct Watchers {
    /// The revision of each watch's latest event.
    newest: Vec<i64>,
    created: usize,
    events: u64,
}

impl Watchers {
    /// Opens `count` watches whose request `encode` writes, and waits until they are created. No call may be in flight.
    pub fn open(pool: &mut Pool, address: SocketAddr, count: usize, encode: impl Fn(&mut Vec<u8>)) -> io::Result<Self> {
        for watch in 0..count {
            if watch % WATCHES_PER_CONNECTION == 0 {
                pool.add(address, ClientSettings::FAN_OUT)?;
            }
            let client = pool.clients.last_mut().expect("a connection was added");
            client.call(RpcMethod::Watch, CallTag::Watch(watch), &encode);
        }
        let mut watchers = Watchers {
            newest: vec![0; count],
            created: 0,
            events: 0,
        };
        while watchers.created < count {
            pool.poll(STALL_TIMEOUT, &mut |tag, response: &mut ScannedResponse, _| match tag {
                CallTag::Watch(watch) => watchers.receive(watch, response),
                CallTag::Call(_) => Ok(()),
            })?;
        }
        Ok(watchers)
    }

    /// Checks what has arrived for a watch.
    #[inline]
    pub fn receive(&mut self, watch: usize, response: &mut ScannedResponse) -> io::Result<()> {
        if response.cancelled {
            return Err(io::Error::other("a watch was canceled"));
        }
        self.created += std::mem::take(&mut response.alive);
        for event in response.events.drain(..) {
            let revision = event.row.mod_revision;
            let newest = std::mem::replace(&mut self.newest[watch], revision);
            // Every call changes at most one key.
            if revision <= newest {
                let message = format!("watch {watch} got an event twice or out of order: {revision} after {newest}");
                return Err(io::Error::other(message));
            }
            self.events += 1;
        }
        Ok(())
    }

    /// Whether every watch has received the events of so many `changes`. More are an error.
    pub fn received_all(&self, changes: u64) -> io::Result<bool> {
        let expected = changes * self.newest.len() as u64;
        if self.events > expected {
            let message = format!("received {} events, expected {expected}", self.events);
            return Err(io::Error::other(message));
        }
        Ok(self.events == expected)
    }
}
