//! Background watches on all keys, each on its own stream. Each must receive every change exactly once
//! and in order.

use super::template::{KEYS_END, key_of};
use super::{STALL_TIMEOUT, ready::EpollPoller, stall_error};
use crate::watch::streams::WatchStreams;
use ringd_proto::etcdserverpb::WatchCreateRequest;
use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd;

/// The number of watch streams per connection.
const STREAMS: usize = 100;

pub struct Watchers {
    pub connections: Vec<WatchStreams>,
    pub count: usize,
    pub events: u64,
}

impl Watchers {
    /// Connects, and waits until all `count` watches are created.
    pub fn open(address: SocketAddr, count: usize, prev_kv: bool) -> io::Result<Self> {
        let mut ready = EpollPoller::new()?;
        let mut connections = Vec::new();
        for which in 0..count.div_ceil(STREAMS) {
            let mut connection = WatchStreams::open(address)?;
            for _ in 0..STREAMS.min(count - which * STREAMS) {
                connection.watch(vec![WatchCreateRequest {
                    key: key_of(0).into(),
                    range_end: KEYS_END.into(),
                    prev_kv,
                    progress_notify: true,
                    ..Default::default()
                }]);
            }
            ready.add(connection.wire.socket().as_fd(), which)?;
            connections.push(connection);
        }
        let mut watchers = Self {
            connections,
            count,
            events: 0,
        };
        while watchers.connections.iter().map(|each| each.created).sum::<usize>() < count {
            for connection in &mut watchers.connections {
                connection.wire.flush()?;
            }
            let mut events = Vec::new();
            ready.wait(STALL_TIMEOUT, &mut events)?;
            if events.is_empty() {
                return Err(stall_error());
            }
            for (which, _) in events {
                watchers.receive(which)?;
            }
        }
        Ok(watchers)
    }

    /// Reads once from the connection `which`.
    pub fn receive(&mut self, which: usize) -> io::Result<()> {
        let events = &mut self.events;
        self.connections[which].receive(&mut |_| *events += 1)
    }

    /// Whether every watch has received `changes` events. Extra events are an error.
    pub fn received_all(&self, changes: u64) -> io::Result<bool> {
        let wanted = changes * self.count as u64;
        if self.events > wanted {
            let message = format!(
                "too many events: {} for {changes} changes and {} watches",
                self.events, self.count
            );
            return Err(io::Error::other(message));
        }
        Ok(self.events == wanted)
    }
}
