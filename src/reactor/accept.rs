//! The acceptor: one thread accepts from all listeners and hands each connection to a serve core.
//!
//! The serve cores get client connections in turn, and a connection stays on its core until it is closed.
//!
//! Some file descriptors are reserved. Failing to open the next WAL segment is fatal, so a flood of client connections
//! must neither cause that nor lock out peers.

use super::activity::ThreadActivity;
use super::activity::progress::Progress;
use super::eventfd::poll;
use super::mailbox::{self, SendError};
use super::{Doorbell, ListenSocket, start};
use crate::limits::{ACCEPTED_QUEUE, DESCRIPTORS_RESERVED, DESCRIPTORS_RESERVED_DIVISOR};
use rustix::event::{PollFd, PollFlags};
use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

/// How long an accepted connection waits for space in the queue of a serve core. The wait also delays a shutdown.
const ACCEPTED_QUEUE_WAIT: Duration = Duration::from_secs(2);
/// How often the acceptor tries the queues again during that wait.
const ACCEPTED_QUEUE_POLL: Duration = Duration::from_millis(1);
/// Minimum interval between warnings about failed accepts.
const ACCEPT_WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// The index of the serve core that also runs the peer transport.
pub const PEER_CORE: usize = 0;

/// An accepted connection, on its way to the thread that will serve it.
#[derive(Debug)]
pub struct AcceptedConnection {
    /// The socket.
    pub socket: OwnedFd,
    /// The index of the listener that accepted the connection.
    pub listener: usize,
}

/// Which serve core gets a listener's connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectionPlacement {
    /// Each serve core in turn.
    AnyCore,
    /// Always [`PEER_CORE`]. For peer connections, which share state.
    FirstCore,
}

/// The end of the queue from which a serve core takes its accepted connections.
pub type AcceptedReceiver = mailbox::Receiver<AcceptedConnection, 1>;

/// A serve core to which the acceptor sends connections.
pub struct ConnectionTargetCore {
    activity: ThreadActivity,
    sender: mailbox::Sender<AcceptedConnection, 1>,
}

impl ConnectionTargetCore {
    /// Creates the queue of accepted connections for the thread with this `activity`, which `doorbell` wakes.
    pub fn new(
        activity: ThreadActivity,
        doorbell: &Doorbell,
        acceptor: &Doorbell,
    ) -> (ConnectionTargetCore, AcceptedReceiver) {
        let (sender, receiver) = mailbox::mailbox([ACCEPTED_QUEUE], doorbell, acceptor);
        (ConnectionTargetCore { activity, sender }, receiver)
    }

    /// A gauge of the mailbox's occupancy.
    pub fn gauge(&self) -> mailbox::MailboxStatsProbe {
        self.sender.gauge()
    }
}

/// Flags that the acceptor thread reads before it sleeps.
#[derive(Default)]
struct AcceptorFlags {
    stop: AtomicBool,
    accepts_clients: AtomicBool,
}

/// The acceptor thread.
pub struct AcceptorThread {
    control: Arc<AcceptorFlags>,
    doorbell: Doorbell,
    thread: Option<thread::JoinHandle<()>>,
}

impl AcceptorThread {
    /// Like [`Self::start_for_peers`], but open to clients at once.
    #[cfg(any(test, feature = "testing"))]
    pub fn start(
        listeners: Vec<(ListenSocket, ConnectionPlacement)>,
        targets: Vec<ConnectionTargetCore>,
        doorbell: &Doorbell,
    ) -> io::Result<AcceptorThread> {
        AcceptorThread::start_for_peers(listeners, targets, doorbell).inspect(AcceptorThread::open_to_clients)
    }

    /// Starts accepting from `listeners`: only peer connections ([`ConnectionPlacement::FirstCore`]) until
    /// [`Self::open_to_clients`]. `doorbell` wakes the acceptor thread, and must be the one given to `targets`.
    pub fn start_for_peers(
        listeners: Vec<(ListenSocket, ConnectionPlacement)>,
        mut targets: Vec<ConnectionTargetCore>,
        doorbell: &Doorbell,
    ) -> io::Result<AcceptorThread> {
        assert!(!targets.is_empty(), "the acceptor needs a serve core");
        let control = Arc::<AcceptorFlags>::default();
        let thread_control = control.clone();
        let thread_doorbell = doorbell.clone();
        let accept = move || accept_until(&thread_control, &listeners, &mut targets, &thread_doorbell);
        let thread = thread::Builder::new().name("accept".to_string()).spawn(accept)?;
        Ok(AcceptorThread {
            control,
            doorbell: doorbell.clone(),
            thread: Some(thread),
        })
    }

    /// Accepts from all listeners from now on.
    pub fn open_to_clients(&self) {
        self.control.accepts_clients.store(true, Ordering::Release);
        self.doorbell.ring();
    }

    /// Stops accepting and closes the listeners; connections that wait in the kernel's queue are refused.
    pub fn stop(mut self) {
        self.end();
    }

    fn end(&mut self) {
        self.control.stop.store(true, Ordering::Release);
        self.doorbell.ring();
        if let Some(thread) = self.thread.take()
            && thread.join().is_err()
        {
            tracing::error!("the thread that accepts connections panicked");
        }
    }
}

impl Drop for AcceptorThread {
    fn drop(&mut self) {
        self.end();
    }
}

fn accept_until(
    control: &AcceptorFlags,
    listeners: &[(ListenSocket, ConnectionPlacement)],
    targets: &mut [ConnectionTargetCore],
    doorbell: &Doorbell,
) {
    let mut warnings = WarningRateLimiter::default();
    let mut next_core = 0;
    while !control.stop.load(Ordering::Acquire) {
        let accepts_clients = control.accepts_clients.load(Ordering::Acquire);
        wait(listeners, doorbell, control, accepts_clients);
        for (index, (listener, placement)) in listeners.iter().enumerate() {
            if accepts_clients || *placement == ConnectionPlacement::FirstCore {
                accept_from(listener, index, *placement, targets, &mut next_core, &mut warnings);
            }
        }
    }
}

/// The descriptor number at which connections are rejected, given the limit `max`. The kernel allocates the lowest free
/// descriptor, so all lower ones are in use. Clients may not use the reserved descriptors, and peers only half of them.
fn last_descriptor(placement: ConnectionPlacement, max: u64) -> u64 {
    let reserved = DESCRIPTORS_RESERVED.min(max / DESCRIPTORS_RESERVED_DIVISOR);
    max - match placement {
        ConnectionPlacement::AnyCore => reserved,
        ConnectionPlacement::FirstCore => reserved / 2,
    }
}

/// About how many more connections the process can open without taking the reserved descriptors.
pub fn spare_descriptors() -> u64 {
    let last = last_descriptor(ConnectionPlacement::AnyCore, start::descriptors_max());
    let lowest_free = io::stderr().as_fd().try_clone_to_owned();
    lowest_free.map_or(0, |free| last.saturating_sub(free.as_raw_fd() as u64))
}

/// Sleeps until a listener has a connection, or another thread wakes this one.
fn wait(
    listeners: &[(ListenSocket, ConnectionPlacement)],
    doorbell: &Doorbell,
    control: &AcceptorFlags,
    accepts_clients: bool,
) {
    let listeners = listeners
        .iter()
        .filter(|(_, placement)| accepts_clients || *placement == ConnectionPlacement::FirstCore);
    let mut entries: Vec<_> = listeners
        .map(|(listener, _)| PollFd::new(listener, PollFlags::IN))
        .collect();
    entries.push(PollFd::new(doorbell, PollFlags::IN));
    doorbell.about_to_sleep();
    if !control.stop.load(Ordering::Acquire) && control.accepts_clients.load(Ordering::Acquire) == accepts_clients {
        poll(&mut entries, None);
    }
    doorbell.awake();
    if entries.last().is_some_and(|entry| !entry.revents().is_empty()) {
        doorbell.clear();
    }
}

/// Accepts a bounded number of connections, so that no listener starves another.
fn accept_from(
    listener: &ListenSocket,
    index: usize,
    placement: ConnectionPlacement,
    targets: &mut [ConnectionTargetCore],
    next_core: &mut usize,
    warnings: &mut WarningRateLimiter,
) {
    let last = last_descriptor(placement, start::descriptors_max());
    for _ in 0..ACCEPTED_QUEUE {
        match listener.accept() {
            Ok(socket) if socket.as_raw_fd() as u64 >= last => {
                if warnings.is_due(Instant::now()) {
                    let address = listener.local_address();
                    tracing::warn!(
                        last,
                        "rejected a connection on {address}: too few file descriptors are left; raise LimitNOFILE"
                    );
                }
            }
            Ok(socket) => {
                let accepted = AcceptedConnection {
                    socket,
                    listener: index,
                };
                let mut order = candidates(placement, targets.len(), next_core);
                // If only stuck cores could take the connection, it is closed. So a probe fails at once, and a client
                // tries its other endpoints (safety rule 67).
                order.retain(|core| !targets[*core].activity.is(Progress::Stuck));
                order.sort_by_key(|core| targets[*core].activity.is(Progress::Late));
                if !order.is_empty() && !hand_over(accepted, targets, &order) {
                    if warnings.is_due(Instant::now()) {
                        tracing::warn!("rejected a connection: the queues of all serve cores are full");
                    }
                    return;
                }
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
            Err(error) if is_connection_error(&error) => {}
            Err(error) => {
                // Out of descriptors or memory. The connection stays in the backlog, so retrying at once would spin.
                if warnings.is_due(Instant::now()) {
                    tracing::warn!("failed to accept a connection on {}: {error}", listener.local_address());
                }
                thread::sleep(Duration::from_millis(50));
                return;
            }
        }
    }
}

/// The serve cores to which a new connection is offered, in order. A client connection uses up the turn of `next_core`.
fn candidates(placement: ConnectionPlacement, cores: usize, next_core: &mut usize) -> Vec<usize> {
    match placement {
        ConnectionPlacement::FirstCore => vec![PEER_CORE],
        ConnectionPlacement::AnyCore => {
            let first = std::mem::replace(next_core, (*next_core + 1) % cores);
            (first..cores).chain(0..first).collect()
        }
    }
}

/// Rate-limits warnings, because their cause may persist for days.
#[derive(Default)]
struct WarningRateLimiter {
    last: Option<Instant>,
}

impl WarningRateLimiter {
    fn is_due(&mut self, now: Instant) -> bool {
        let is_due = self.last.is_none_or(|last| now >= last + ACCEPT_WARNING_INTERVAL);
        if is_due {
            self.last = Some(now);
        }
        is_due
    }
}

/// Whether an error of accept(2) concerns only the pending connection, and not the listener.
fn is_connection_error(error: &io::Error) -> bool {
    let network_errors = [
        libc::ENETDOWN,
        libc::EPROTO,
        libc::EHOSTDOWN,
        libc::EHOSTUNREACH,
        libc::ENETUNREACH,
    ];
    matches!(
        error.kind(),
        io::ErrorKind::ConnectionAborted | io::ErrorKind::Interrupted
    ) || error
        .raw_os_error()
        .is_some_and(|errno| network_errors.contains(&errno))
}

/// Sends a connection to the first core in `order` whose queue is not full. While all are, further connections wait in
/// the kernel's queue. If that lasts, closes it and returns `false`.
fn hand_over(mut connection: AcceptedConnection, targets: &mut [ConnectionTargetCore], order: &[usize]) -> bool {
    let deadline = Instant::now() + ACCEPTED_QUEUE_WAIT;
    loop {
        for &index in order {
            match targets[index].sender.send(0, connection) {
                Ok(()) => return true,
                Err(SendError::Full(back) | SendError::Closed(back)) => connection = back,
            }
        }
        if Instant::now() >= deadline || order.iter().all(|index| targets[*index].sender.is_closed()) {
            return false;
        }
        thread::sleep(ACCEPTED_QUEUE_POLL);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn descriptor_reserve_is_larger_for_clients_than_for_peers() {
        let last = |max| {
            [ConnectionPlacement::AnyCore, ConnectionPlacement::FirstCore]
                .map(|placement| last_descriptor(placement, max))
        };
        assert_eq!(last(65_536), [65_408, 65_472]);
        assert_eq!(last(256), [192, 224], "a quarter of a low limit");
    }

    #[test]
    fn clients_get_the_cores_in_turn_whatever_peers_connect() {
        let mut next_core = 0;
        for expected in [[0, 1, 2], [1, 2, 0], [2, 0, 1], [0, 1, 2]] {
            assert_eq!(candidates(ConnectionPlacement::AnyCore, 3, &mut next_core), expected);
            assert_eq!(
                candidates(ConnectionPlacement::FirstCore, 3, &mut next_core),
                [PEER_CORE]
            );
        }
    }

    #[test]
    fn warnings_are_rate_limited() {
        let mut warnings = WarningRateLimiter::default();
        let begin = Instant::now();
        let due = (0..600).filter(|at| warnings.is_due(begin + *at * Duration::from_millis(50)));
        assert_eq!(due.count(), 3, "in 30 seconds");
    }
}
