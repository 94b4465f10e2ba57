//! Decides which connections a graceful shutdown waits for.

use super::connection::Connection;
use super::driver::ConnectionDriver;
use super::handler::RequestHandler;
use super::ids::{Call, GrpcCallLocator};
use super::protocol::ConnectionProtocol;
use super::table::Net;
use crate::limits::SHUTDOWN_SILENT_CLIENT;
use std::net::Shutdown;
use std::time::Duration;

impl Net {
    /// Marks a call that the shutdown ends and that its client resumes elsewhere, such as a watch. The shutdown does not
    /// wait for a client that has stopped reading it.
    pub fn set_expendable(&mut self, call: Call) {
        let Some(slot) = self.find(call.connection) else { return };
        match (&mut self.connections[slot].protocol, call.id) {
            (ConnectionProtocol::Grpc(grpc), GrpcCallLocator::Stream(id)) => grpc.http().set_expendable(id),
            (ConnectionProtocol::Http1(http1), _) => http1.is_expendable = true,
            _ => {}
        }
    }
}

/// Whether only expendable output is left, and the socket has accepted none of it for a while.
fn is_given_up(connection: &mut Connection, began: Duration, now: Duration) -> bool {
    let progressed = connection.writing.map_or(began, |writing| writing.progressed);
    now >= progressed.max(began) + SHUTDOWN_SILENT_CLIENT
        && match &mut connection.protocol {
            ConnectionProtocol::Unknown(_) => true,
            ConnectionProtocol::Grpc(grpc) => grpc.http().is_expendable(),
            ConnectionProtocol::Http1(http1) => http1.is_expendable,
        }
}

impl<H: RequestHandler> ConnectionDriver<H> {
    /// Tells every client to make its next calls elsewhere.
    pub(super) fn announce_shutdown(&mut self) {
        let now = self.net.tick();
        self.net.closing = true;
        let slots: Vec<usize> = self.net.connections.iter().map(|(slot, _)| slot).collect();
        for slot in slots {
            self.net.connections[slot].protocol.shutdown(now);
            if matches!(self.net.connections[slot].protocol, ConnectionProtocol::Unknown(_)) {
                self.remove(slot, Shutdown::Write);
            } else {
                self.net.mark(slot);
            }
        }
    }

    /// Closes the connections that are not worth waiting for, in a shutdown that was announced at `began`.
    pub(super) fn close_silent(&mut self, began: Duration) {
        let now = self.net.now();
        let slots: Vec<usize> = self.net.connections.iter().map(|(slot, _)| slot).collect();
        for slot in slots {
            if is_given_up(&mut self.net.connections[slot], began, now) {
                self.disconnect(slot);
            }
        }
    }
}
