//! Moves gRPC connections between serve cores, without their clients noticing.
//!
//! A call that waits for the log core or runs as a task is bound to its core. So a leaving connection is not read until
//! such calls have completed, which takes about one commit. Then its socket, its TLS session, its HTTP/2 state and its
//! remaining calls travel in one message. A long response needs the client's window updates, so the connection is read
//! until that has ended. If it all takes too long, the connection stays. Nothing can fail after it has left: the other
//! core accepts it regardless of its limits.

use super::connection::{GrpcCallState, UploadState};
use super::connections::Connections;
use super::driver::ConnectionDriver;
use super::handler::RequestHandler;
use super::ids::{Call, ConnectionKey, GrpcCallLocator};
use super::memory::ClientBufferUsage;
use super::protocol::ConnectionProtocol;
use super::table::Net;
use ringd_reactor::Doorbell;
use ringd_reactor::balancer::{BalancedCore, ConnectionCounts, MoveOrder};
use ringd_reactor::limits::placement::{MOVE_DRAIN_TIMEOUT, MOVE_INTERVAL, MOVE_POLL_INTERVAL, MOVED_CALLS_MAX};
use ringd_reactor::placement::{Selection, choose};
use ringd_reactor::serve::{self, DetachedSocket, DoorbellWaiter, SocketStream};
use ringd_rpc::grpc;
use std::io;
use std::sync::{Arc, mpsc};
use std::time::Duration;

/// How long a connection tries to leave, which includes waiting for the end of a long response.
const MOVE_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a connection stays after an attempt to leave that has used up [`MOVE_DRAIN_TIMEOUT`] in vain.
const MOVE_RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// Whether calls can move to another serve core, from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MoveReadiness {
    /// The calls can move now.
    Ready,
    /// The calls are expected to become ready soon, without further input.
    Draining,
    /// One of the calls takes longer, and may need input to complete.
    Busy,
    /// The calls are bound to this core.
    Bound,
}

/// A request handler whose calls can continue on another serve core.
pub trait CallMover: RequestHandler {
    /// A call between two cores.
    type Moved: Send + 'static;

    /// Whether a connection can move with these calls and their tags. Some of them may have completed.
    fn readiness(
        &mut self,
        connection: ConnectionKey,
        calls: impl Iterator<Item = (Call, u64)>,
        now: Duration,
    ) -> MoveReadiness;

    /// Removes a ready call without completing it. Returns `None` if it has completed.
    fn release(&mut self, call: Call, tag: u64) -> Option<Self::Moved>;

    /// A connection has arrived. Its calls follow.
    fn arrived(&mut self, net: &Net);

    /// Continues a call that another core has released, and returns its new tag.
    fn adopt(&mut self, net: &mut Net, call: Call, moved: Self::Moved) -> u64;
}

/// The state of a connection between two cores.
struct MovedConnection<M> {
    listener: usize,
    grpc: Box<grpc::Connection>,
    calls: Vec<(GrpcCallState, Option<M>)>,
    work: usize,
}

/// The order comes along, so that the balancer knows that the move is in flight.
type Arrival<M> = (DetachedSocket, MovedConnection<M>, MoveOrder);
type Destination<M> = (mpsc::Sender<Arrival<M>>, Doorbell);

/// A serve core's ends of the queues for moves.
pub struct MovePort<H: CallMover> {
    orders: mpsc::Receiver<MoveOrder>,
    arrivals: mpsc::Receiver<Arrival<H::Moved>>,
    doorbell: Doorbell,
    counts: Arc<ConnectionCounts>,
    destinations: Vec<Destination<H::Moved>>,
}

impl<H: CallMover> MovePort<H> {
    /// Connects the serve cores with these names to each other and to the balancer.
    pub fn connect<'a>(names: impl Iterator<Item = &'a str>) -> io::Result<(Vec<Self>, Vec<BalancedCore>)> {
        let doorbells = names.map(Doorbell::new).collect::<io::Result<Vec<_>>>()?;
        let (senders, receivers): (Vec<_>, Vec<_>) = doorbells.iter().map(|_| mpsc::channel()).unzip();
        let destinations: Vec<_> = senders.into_iter().zip(doorbells.clone()).collect();
        let ends = receivers.into_iter().zip(doorbells).map(|(arrivals, doorbell)| {
            let (sender, orders) = mpsc::channel();
            let link = BalancedCore {
                orders: sender,
                doorbell: doorbell.clone(),
                counts: Arc::default(),
            };
            let port = MovePort {
                orders,
                arrivals,
                doorbell,
                counts: link.counts.clone(),
                destinations: destinations.clone(),
            };
            (port, link)
        });
        Ok(ends.unzip())
    }

    /// Carries out orders and takes in connections, until the balancer stops.
    pub async fn serve(self, connections: Connections<H>) {
        connections.with(|_, net| net.counts = self.counts.clone());
        let mut waiter = DoorbellWaiter::new(&self.doorbell);
        loop {
            while let Ok((socket, moved, _order)) = self.arrivals.try_recv() {
                arrive(&connections, socket, moved);
                serve::yield_now().await;
            }
            match self.orders.try_recv() {
                Ok(order) => {
                    for key in connections.drive(|driver| select(driver, order.planned.selection)) {
                        let destination = self.destinations[order.planned.to].clone();
                        serve::spawn(leave(connections.clone(), key, order.clone(), destination));
                    }
                }
                Err(mpsc::TryRecvError::Empty) => waiter.wait_unless(|| false).await,
                Err(mpsc::TryRecvError::Disconnected) => return,
            }
        }
    }
}

fn call_of(connection: ConnectionKey, state: &GrpcCallState) -> Call {
    let id = GrpcCallLocator::Stream(state.id);
    Call { connection, id }
}

fn readiness<H: CallMover>(driver: &mut ConnectionDriver<H>, key: ConnectionKey) -> MoveReadiness {
    let net = &driver.net;
    let connection = &net.connections[key.slot()];
    let is_grpc = matches!(&connection.protocol, ConnectionProtocol::Grpc(grpc) if grpc.closed().is_none());
    if !is_grpc || !connection.plain.is_empty() || connection.calls.len() > MOVED_CALLS_MAX || net.closing {
        return MoveReadiness::Bound;
    }
    let calls = connection.calls.iter().flatten();
    let calls = calls.map(|state| (call_of(key, state), state.tag));
    let of_calls = driver.handler.readiness(key, calls, net.now());
    if connection.upload != UploadState::Free {
        return of_calls.max(MoveReadiness::Busy);
    }
    if connection.writing.is_some() || connection.has_backlog || connection.paused {
        return of_calls.max(MoveReadiness::Draining);
    }
    of_calls
}

/// Chooses the connections that leave.
fn select<H: CallMover>(driver: &mut ConnectionDriver<H>, selection: Selection) -> Vec<ConnectionKey> {
    let all = driver.net.connections.iter();
    let all = all.map(|(slot, connection)| (driver.net.key_of(slot), connection.moves.work));
    choose(selection, all.collect(), |key| {
        let has_stayed = driver.net.now() >= driver.net.connections[key.slot()].moves.stays_until;
        match selection {
            Selection::Split { .. } => has_stayed && readiness(driver, key) <= MoveReadiness::Busy,
            Selection::Merge => has_stayed && readiness(driver, key) <= MoveReadiness::Draining,
            Selection::All => readiness(driver, key) <= MoveReadiness::Draining,
        }
    })
}

/// Sends a chosen connection to its destination as soon as it is ready, unless it has to stay.
async fn leave<H: CallMover>(
    connections: Connections<H>,
    key: ConnectionKey,
    order: MoveOrder,
    (destination, doorbell): Destination<H::Moved>,
) {
    let now = connections.with(|_, net| net.now());
    let mut departure = Departure {
        key,
        deadline: now + MOVE_TIMEOUT,
        polled: now,
        unread: Duration::ZERO,
    };
    loop {
        match connections.drive(|driver| departure.poll(driver)) {
            MoveReadiness::Ready => break,
            MoveReadiness::Draining | MoveReadiness::Busy => serve::sleep(MOVE_POLL_INTERVAL).await,
            MoveReadiness::Bound => return,
        }
    }
    let (stream, moved) = connections.drive(|driver| release(driver, key));
    // The send fails only if a shutdown has given up waiting for the move.
    let _ = destination.send((stream.detach().await, moved, order));
    doorbell.ring();
}

/// A connection's attempt to leave.
struct Departure {
    key: ConnectionKey,
    deadline: Duration,
    polled: Duration,
    /// The total time for which the connection has not been read.
    unread: Duration,
}

impl Departure {
    /// Returns the connection's readiness, and stops or resumes reading it accordingly.
    fn poll<H: CallMover>(&mut self, driver: &mut ConnectionDriver<H>) -> MoveReadiness {
        let Some(slot) = driver.net.find(self.key) else {
            return MoveReadiness::Bound;
        };
        let now = driver.net.now();
        let mut readiness = readiness(driver, self.key);
        let connection = &mut driver.net.connections[slot];
        if connection.moves.is_leaving {
            self.unread += now - self.polled;
        }
        self.polled = now;
        if self.unread >= MOVE_DRAIN_TIMEOUT {
            connection.moves.stays_until = now + MOVE_RETRY_INTERVAL;
            readiness = MoveReadiness::Bound;
        } else if now >= self.deadline {
            connection.moves.stays_until = now + MOVE_INTERVAL;
            readiness = MoveReadiness::Bound;
        }
        let is_leaving = readiness <= MoveReadiness::Draining;
        if std::mem::replace(&mut connection.moves.is_leaving, is_leaving) != is_leaving {
            connection.moves.interrupt.notify();
            connection.resume.notify();
        }
        readiness
    }
}

/// Removes a ready connection from its core, and lets its read task exit.
fn release<H: CallMover>(
    driver: &mut ConnectionDriver<H>,
    key: ConnectionKey,
) -> (SocketStream, MovedConnection<H::Moved>) {
    let ConnectionDriver { handler, net, .. } = driver;
    let connection = net.connections.remove(key.slot());
    net.memory.change(connection.counted, ClientBufferUsage::default());
    net.handed_off.push(key);
    connection.resume.notify();
    connection.drained.iter().for_each(|drained| drained.notify());
    let ConnectionProtocol::Grpc(grpc) = connection.protocol else {
        unreachable!("only gRPC connections are ready to move");
    };
    let calls = connection.calls.into_iter().flatten();
    let calls = calls.map(|state| (state, handler.release(call_of(key, &state), state.tag)));
    let moved = MovedConnection {
        listener: connection.info.listener,
        grpc,
        calls: calls.collect(),
        work: connection.moves.work,
    };
    (connection.stream, moved)
}

fn arrive<H: CallMover>(connections: &Connections<H>, socket: DetachedSocket, moved: MovedConnection<H::Moved>) {
    connections.with(|handler, net| {
        let key = connections.begin(net, socket.attach(), moved.listener);
        let slot = key.slot();
        net.connections[slot].protocol = ConnectionProtocol::Grpc(moved.grpc);
        net.connections[slot].moves.work = moved.work;
        net.recount(slot);
        net.apply_gate(slot);
        handler.arrived(net);
        for (state, call) in moved.calls {
            // A completed call keeps its deadline while its response is queued.
            let tag = call.map_or(state.tag, |call| handler.adopt(net, call_of(key, &state), call));
            net.connections[slot].remember(GrpcCallState { tag, ..state });
        }
    });
}
