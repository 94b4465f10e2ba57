//! Keeps clients' balancers away from a server that is not ready, while probes and operators still reach it.
//!
//! A balancer uses a connection once its handshakes are complete, so a closed gate *holds* them:
//!
//! * **HTTP/2.** gRPC's libraries wait for the server's SETTINGS, which are therefore withheld. HTTP clients and
//!   `ringd-client` send a request without waiting, and that releases their connection.
//! * **TLS**, for a client that offers only gRPC, since some balancers wait for nothing else.
//!
//! Closing such connections instead would fail the calls of a client that has no other endpoint.

use super::Net;
use crate::ids::{Call, GrpcCallLocator};
use crate::options::Gate;
use crate::protocol::ConnectionProtocol;
use ringd_rpc::http::ErrorCode;

impl Net {
    /// Opening the gate releases the held connections. Closing it sends GOAWAY on the others, whose calls continue.
    #[inline]
    pub fn set_gate(&mut self, gate: Gate) {
        let before = std::mem::replace(&mut self.gate, gate);
        if (before == Gate::Open) != (gate == Gate::Open) {
            let slots: Vec<usize> = self.connections.iter().map(|(slot, _)| slot).collect();
            slots.into_iter().for_each(|slot| self.apply_gate(slot));
        }
    }

    pub(crate) fn apply_gate(&mut self, slot: usize) {
        let now = self.now();
        let connection = &mut self.connections[slot];
        if self.gate == Gate::Open {
            connection.is_held = false;
        } else if let Some(http) = connection.protocol.http2() {
            http.shutdown(now);
        }
        self.mark(slot);
    }

    /// Whether the call's client has been sent GOAWAY, and so makes its next call on another connection.
    pub fn is_draining(&mut self, call: Call) -> bool {
        let slot = self.find(call.connection).filter(|_| !call.is_in_process());
        let http = slot.and_then(|slot| self.connections[slot].protocol.http2());
        http.is_some_and(|http| http.is_draining())
    }

    /// Sends GOAWAY to the call's client, whose next connection a balancer can then give to another server.
    pub fn send_away(&mut self, call: Call) {
        if let Some(slot) = self.find(call.connection).filter(|_| !call.is_in_process()) {
            self.apply_gate(slot);
        }
    }

    /// Ends a call that has had no effect and no response, so that gRPC's libraries repeat it by themselves.
    pub fn refuse(&mut self, call: Call) {
        if let (GrpcCallLocator::Stream(id), Some(slot)) = (call.id, self.find(call.connection))
            && let ConnectionProtocol::Grpc(grpc) = &mut self.connections[slot].protocol
        {
            grpc.http().finish_drain_before(id);
        }
        self.cancel(call, ErrorCode::REFUSED_STREAM);
    }
}
