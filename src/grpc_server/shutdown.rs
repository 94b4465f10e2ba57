//! Decides which connections a graceful shutdown waits for.

use super::connection::Connection;
use super::driver::ConnectionDriver;
use super::handler::RequestHandler;
use super::protocol::ConnectionProtocol;
use crate::limits::SHUTDOWN_SILENT_CLIENT;
use std::net::Shutdown;
use std::time::Duration;

/// Whether a connection whose endless call the shutdown has ended has for a while had no other call, and sent nothing.
fn is_given_up(connection: &mut Connection, now: Duration) -> bool {
    let Some(since) = &mut connection.expendable_since else {
        return false;
    };
    if !connection.protocol.has_only_endless() {
        *since = now;
    }
    let progressed = connection.writing.map_or(*since, |writing| writing.progressed);
    now >= progressed.max(*since) + SHUTDOWN_SILENT_CLIENT
}

/// Tells every client to make its next calls elsewhere.
pub(super) fn announce<H: RequestHandler>(driver: &mut ConnectionDriver<H>) {
    let now = driver.net.tick();
    driver.net.closing = true;
    let slots: Vec<usize> = driver.net.connections.iter().map(|(slot, _)| slot).collect();
    for slot in slots {
        let connection = &mut driver.net.connections[slot];
        connection.protocol.shutdown(now);
        if connection.is_held || matches!(connection.protocol, ConnectionProtocol::Unknown(_)) {
            driver.remove(slot, Shutdown::Write);
        } else {
            driver.net.mark(slot);
        }
    }
}

/// Closes the connections that are not worth waiting for.
pub(super) fn close_silent<H: RequestHandler>(driver: &mut ConnectionDriver<H>) {
    let now = driver.net.now();
    let slots: Vec<usize> = driver.net.connections.iter().map(|(slot, _)| slot).collect();
    for slot in slots {
        if is_given_up(&mut driver.net.connections[slot], now) {
            driver.disconnect(slot);
        }
    }
}
