//! The tasks that serve client connections: accept, read, write, end-of-iteration flush, timer and shutdown.

use super::connection::Handshake;
use super::driver::{ConnectionDriver, SocketFlushOutcome};
use super::handler::RequestHandler;
use super::holdings::{Charge, Holdings};
use super::ids::{ClientInfo, ConnectionKey};
use super::local_events;
use super::options::ConnectionOptions;
use super::protocol::{ConnectionProtocol, Http1State};
use super::shutdown;
use super::table::Net;
use super::uploads::UploadQueue;
use crate::limits::HANDSHAKE_TIMEOUT;
use crate::limits::NET_TICK;
use crate::limits::TLS_BYTES;
use ringd_reactor::accept::{AcceptedConnection, AcceptedReceiver};
use ringd_reactor::serve::{self, DoorbellWaiter, Either, Notify, SocketStream};
use ringd_rpc::http::http1;
use ringd_tls::{Acceptor, HANDSHAKE_RECORD, TlsContext, common_name};
use std::cell::RefCell;
use std::io;
use std::net::Shutdown;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long shutdown waits for connection tasks after their sockets are closed.
const NET_TASK_EXIT_TIMEOUT: Duration = Duration::from_millis(200);
/// How often a held handshake checks whether the server has become ready.
const GATE_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The connections and the request handler of one serve core. Clones share the same state.
pub struct Connections<H: RequestHandler> {
    shared: Rc<SharedConnectionState<H>>,
}

struct SharedConnectionState<H> {
    driver: RefCell<ConnectionDriver<H>>,
    iteration: Notify,
}

impl<H: RequestHandler> Clone for Connections<H> {
    fn clone(&self) -> Connections<H> {
        let shared = self.shared.clone();
        Connections { shared }
    }
}

impl<H: RequestHandler> Connections<H> {
    /// Creates an empty set of connections, and spawns its flush, timer and certificate revocation tasks on this
    /// thread.
    pub fn new(handler: H, options: ConnectionOptions) -> Connections<H> {
        let net = Net::new(options);
        let core = Connections {
            shared: Rc::new(SharedConnectionState {
                driver: RefCell::new(ConnectionDriver {
                    handler,
                    net,
                    uploads: UploadQueue::default(),
                }),
                iteration: Notify::new(),
            }),
        };
        serve::spawn(core.clone().run_iterations());
        serve::spawn(run_timer(Rc::downgrade(&core.shared)));
        for security in core.configs_with_crl() {
            let secured = security.clone();
            let end = move |shared, revocations: &_| {
                Connections { shared }.drive(|driver| driver.close_revoked(&secured, revocations));
            };
            serve::spawn(serve::watch_revocations(Rc::downgrade(&core.shared), security, end));
        }
        core
    }

    /// Runs `act` on the request handler outside of a connection event, for example on mailbox messages. At the end of
    /// the loop iteration, `RequestHandler::iteration_end` is called and the output is flushed.
    pub fn with<R>(&self, act: impl FnOnce(&mut H, &mut Net) -> R) -> R {
        self.drive(|driver| act(&mut driver.handler, &mut driver.net))
    }

    pub(super) fn drive<R>(&self, act: impl FnOnce(&mut ConnectionDriver<H>) -> R) -> R {
        let mut driver = self.shared.driver.borrow_mut();
        driver.net.tick();
        let result = act(&mut driver);
        drop(driver);
        self.shared.iteration.notify();
        result
    }

    /// Schedules a flush of the connections' output at the end of this event loop iteration.
    pub(super) fn wake(&self) {
        self.shared.iteration.notify();
    }

    /// Receives connections from the acceptor thread until it stops.
    pub async fn accept_all(&self, mut accepted: AcceptedReceiver, mut waiter: DoorbellWaiter) {
        loop {
            match accepted.pop() {
                Some(connection) => self.accept(connection),
                None if accepted.is_closed() => return,
                None => {
                    waiter
                        .wait_unless(|| !accepted.is_empty() || accepted.is_closed())
                        .await
                }
            }
        }
    }

    /// Adds an accepted connection, or closes it if this thread is at its connection limit or shutting down.
    pub(super) fn accept(&self, connection: AcceptedConnection) {
        let driver = &mut *self.shared.driver.borrow_mut();
        driver.close_excess();
        let net = &mut driver.net;
        let open = net.connections.len() + net.lingering.len() + net.handshakes.len();
        if net.closing || open >= net.options.connections {
            tracing::warn!(
                limit = net.options.connections,
                "rejected connection: connection limit reached, or server is shutting down"
            );
            return;
        }
        let stream = SocketStream::from_socket(connection.socket);
        let listener = net.options.listeners.get(connection.listener);
        let plaintext = listener.and_then(|listener| listener.plaintext);
        match listener.and_then(|listener| listener.security.clone()) {
            Some(acceptor) => {
                let handshake = Handshake {
                    address: stream.peer_address(),
                    opened: net.tick(),
                    holdings: Holdings::new(&net.holdings),
                    abort: Rc::default(),
                };
                let held = (handshake.holdings.charge(TLS_BYTES), handshake.abort.clone());
                serve::spawn(tls_handshake(
                    Rc::downgrade(&self.shared),
                    net.handshakes.insert(handshake),
                    held,
                    stream,
                    connection.listener,
                    plaintext,
                    acceptor,
                ));
            }
            None => _ = self.begin(net, stream, connection.listener),
        }
        // The calls of a closed connection may have left work for the end of the iteration.
        self.wake();
    }

    /// Registers a connection that is ready for HTTP, and spawns its read task.
    fn begin(&self, net: &mut Net, stream: SocketStream, listener: usize) -> ConnectionKey {
        let address = stream.peer_address();
        let chain = stream.certificates();
        let info = ClientInfo {
            address,
            listener,
            common_name: chain.first().and_then(common_name).map(Rc::from),
        };
        let (key, resume) = net.insert(stream.clone(), info);
        let interrupt = net.connections[key.slot()].interrupt.clone();
        serve::spawn_input(self.clone().read(key, stream, resume, interrupt));
        key
    }

    /// Returns the function that takes a connection back after [`RequestHandler::take_over`], once its response is
    /// written. That function does not keep the handler alive, because a response may never end.
    pub fn take_back(&self, listener: usize) -> impl FnOnce(SocketStream, http1::Connection) + use<H> {
        let shared = Rc::downgrade(&self.shared);
        move |stream, mut connection| {
            let Some(shared) = shared.upgrade() else { return };
            let core = Connections { shared };
            core.drive(|driver| {
                let net = &mut driver.net;
                if net.closing {
                    return;
                }
                let slot = core.begin(net, stream, listener).slot();
                connection.set_max_body(net.options.max_body);
                net.connections[slot].protocol = ConnectionProtocol::Http1(Box::new(Http1State {
                    connection,
                    ..Http1State::new(net.options.max_body, net.now())
                }));
                // The next request may have arrived with the last one.
                driver.handle_input(slot);
            });
        }
    }

    /// The distinct TLS configurations of the listeners that have a certificate revocation list (CRL).
    fn configs_with_crl(&self) -> Vec<Arc<TlsContext>> {
        let listeners = self.shared.driver.borrow().net.options.listeners.clone();
        let acceptors = listeners.iter().filter_map(|listener| listener.security.as_ref());
        let mut found: Vec<Arc<TlsContext>> = Vec::new();
        for acceptor in acceptors.filter(|acceptor| acceptor.security.can_revoke()) {
            if !found.iter().any(|known| Arc::ptr_eq(known, &acceptor.security)) {
                found.push(acceptor.security.clone());
            }
        }
        found
    }

    /// Shuts down gracefully: notifies the handler and the peers, waits at most `bound` for calls to complete, and
    /// closes the remaining connections. Stop the acceptor first.
    pub async fn shutdown(&self, bound: Duration) {
        self.drive(|driver| {
            // GOAWAY goes first, so that a client whose stream ends opens the next one elsewhere.
            shutdown::announce(driver);
            driver.handler.shutting_down(&mut driver.net);
        });
        let until = Instant::now() + bound;
        while Instant::now() < until && !self.shared.driver.borrow().net.connections.is_empty() {
            serve::sleep(Duration::from_millis(5)).await;
            self.drive(shutdown::close_silent);
        }
        self.drive(|driver| {
            let slots: Vec<usize> = driver.net.connections.iter().map(|(slot, _)| slot).collect();
            if !slots.is_empty() {
                tracing::warn!(
                    connections = slots.len(),
                    "graceful shutdown timed out; closing connections"
                );
            }
            slots.into_iter().for_each(|slot| driver.disconnect(slot));
        });
        // Let the clients read the final bytes before their sockets close.
        while Instant::now() < until && !self.shared.driver.borrow().net.lingering.is_empty() {
            serve::sleep(Duration::from_millis(5)).await;
        }
        self.with(|_, net| {
            net.ended = true;
            net.lingering
                .drain(..)
                .for_each(|(_, stream)| stream.shutdown(Shutdown::Both));
        });
        // Connection tasks exit once their sockets close. Wait for them, so that dropping the last `Connections` clone
        // drops the request handler and its mailboxes.
        let until = Instant::now() + NET_TASK_EXIT_TIMEOUT;
        while Instant::now() < until && Rc::strong_count(&self.shared) > 1 {
            serve::sleep(Duration::from_millis(1)).await;
        }
    }

    /// The read task of a connection.
    async fn read(self, key: ConnectionKey, stream: SocketStream, resume: Rc<Notify>, interrupt: Rc<Notify>) {
        loop {
            while self.shared.driver.borrow().has_input(key) {
                serve::yield_now().await;
                self.drive(|driver| driver.net.find(key).map(|slot| driver.handle_input(slot)));
            }
            let wants_read = {
                let driver = &mut *self.shared.driver.borrow_mut();
                driver.net.find(key).map(|slot| driver.wants_read(slot))
            };
            match wants_read {
                Some(true) => {}
                Some(false) => {
                    resume.notified().await;
                    continue;
                }
                None if self.shared.driver.borrow_mut().was_handed_off(key) => return,
                None => return self.drain(&stream).await,
            }
            let Either::Right(received) = serve::either(interrupt.notified(), stream.receive()).await else {
                continue;
            };
            self.drive(|driver| {
                let Some(slot) = driver.net.find(key) else { return };
                match received {
                    Ok(bytes) if !bytes.is_empty() => driver.receive(slot, bytes),
                    Ok(_) if driver.end_input(slot) => {}
                    _ => driver.disconnect(slot),
                }
            });
        }
    }

    /// Discards input on a closed connection, until the peer closes its side or the timer closes the socket.
    async fn drain(&self, stream: &SocketStream) {
        while stream.receive().await.is_ok_and(|bytes| !bytes.is_empty()) {}
        let closed = |other: &SocketStream| other.is_same(stream);
        let lingering = &mut self.shared.driver.borrow_mut().net.lingering;
        lingering.retain(|(_, other)| !closed(other));
    }

    /// Writes the rest of a buffer that the socket did not accept at once.
    async fn write(self, key: ConnectionKey, stream: SocketStream, buffer: Vec<u8>, mut sent: usize) {
        let mut failed = false;
        while sent < buffer.len() && !failed {
            match stream.write(&buffer[sent..]).await {
                Ok(written) if written > 0 => sent += written,
                _ => failed = true,
            }
            let net = &mut self.shared.driver.borrow_mut().net;
            let now = net.tick();
            let Some(slot) = net.find(key) else { return };
            if let Some(writing) = &mut net.connections[slot].writing {
                net.statistics.sent_bytes += (writing.left - (buffer.len() - sent)) as u64;
                writing.left = buffer.len() - sent;
                writing.progressed = now;
            }
        }
        self.drive(|driver| {
            let Some(slot) = driver.net.find(key) else { return };
            if failed {
                return driver.disconnect(slot);
            }
            driver.net.connections[slot].writing = None;
            driver.net.recount(slot);
            driver.net.mark(slot);
        });
    }

    /// At the end of every loop iteration, lets the handler send its batched work and then flushes every dirty
    /// connection.
    async fn run_iterations(self) {
        let mut marked = Vec::new();
        loop {
            self.shared.iteration.notified().await;
            let driver = &mut *self.shared.driver.borrow_mut();
            if driver.net.ended {
                return;
            }
            driver.net.tick();
            local_events::forget_dropped(driver);
            driver.handler.iteration_end(&mut driver.net);
            driver.uploads.advance(&mut driver.net, &mut driver.handler);
            std::mem::swap(&mut marked, &mut driver.net.dirty);
            let mut any_events = false;
            for slot in marked.drain(..) {
                let Some(connection) = driver.net.connections.get_mut(slot) else {
                    continue;
                };
                if !std::mem::take(&mut connection.dirty) {
                    continue;
                }
                let flushed = driver.flush(slot, &mut any_events);
                driver.net.recount(slot);
                if let SocketFlushOutcome::Blocked(buffer, sent) = flushed {
                    let key = driver.net.key_of(slot);
                    let stream = driver.net.connections[slot].stream.clone();
                    serve::spawn(self.clone().write(key, stream, buffer, sent));
                }
                driver.hand_off(slot);
            }
            any_events |= driver.wake_waiting();
            if any_events || !driver.net.dirty.is_empty() {
                self.shared.iteration.notify();
            }
        }
    }
}

/// Performs the TLS handshake, and registers the connection if it succeeds.
async fn tls_handshake<H: RequestHandler>(
    shared: Weak<SharedConnectionState<H>>,
    slot: usize,
    (_charge, abort): (Charge, Rc<Notify>),
    stream: SocketStream,
    listener: usize,
    plaintext: Option<usize>,
    acceptor: Arc<Acceptor>,
) {
    let address = stream.peer_address();
    let handshake = async {
        if let Some(plaintext) = plaintext
            && within_handshake_timeout(stream.peek()).await? != Some(HANDSHAKE_RECORD)
        {
            return Ok(Some((stream, plaintext)));
        }
        // Do no TLS work until the client has sent something.
        let hello = within_handshake_timeout(serve::receive_hello(&stream)).await?;
        if acceptor.protocols.contains(&"h2") && !pass_gate(&shared, &stream, &hello.0).await {
            return Ok(None);
        }
        let stream = within_handshake_timeout(serve::accept_tls(stream, hello, &acceptor)).await?;
        Ok(Some((stream, listener)))
    };
    let result: io::Result<_> = match serve::either(abort.notified(), handshake).await {
        Either::Left(()) => Ok(None),
        Either::Right(result) => result,
    };
    let Some(shared) = shared.upgrade() else { return };
    let core = Connections { shared };
    let net = &mut core.shared.driver.borrow_mut().net;
    net.handshakes.remove(slot);
    match result {
        Ok(Some((stream, listener))) if !net.closing => _ = core.begin(net, stream, listener),
        Ok(_) => {}
        Err(error) => acceptor.log_rejection(address, &error),
    }
}

async fn within_handshake_timeout<T>(step: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let result = serve::timeout(HANDSHAKE_TIMEOUT, step).await;
    result.unwrap_or_else(|| Err(io::Error::other("TLS handshake timed out")))
}

/// Waits while the gate holds a TLS handshake. Returns false if the connection is to be closed.
async fn pass_gate<H>(shared: &Weak<SharedConnectionState<H>>, stream: &SocketStream, hello: &[u8]) -> bool {
    let gate = || shared.upgrade().map(|shared| shared.driver.borrow().net.gate);
    let since = Instant::now();
    while let Some(gate) = gate() {
        if !gate.holds(hello) {
            return true;
        }
        // A client sends nothing more before the server's response, unless it gives up.
        if gate.has_timed_out(since.elapsed()) || serve::timeout(GATE_POLL_INTERVAL, stream.peek()).await.is_some() {
            break;
        }
    }
    false
}

/// Checks timeouts every `NET_TICK`, until the connections are dropped.
async fn run_timer<H: RequestHandler>(shared: Weak<SharedConnectionState<H>>) {
    let mut periodic = serve::Periodic::new(NET_TICK);
    loop {
        periodic.tick().await;
        let Some(shared) = shared.upgrade() else { return };
        Connections { shared }.drive(|driver| {
            driver.on_timer();
            local_events::expire(driver);
        });
    }
}
