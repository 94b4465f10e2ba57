//! The acceptor: one thread accepts from all listeners and hands each connection to the least loaded serve core.
//!
//! Some file descriptors are reserved. Failing to open the next WAL segment is fatal, so a flood of client connections
//! must neither cause that nor lock out peers.
//!
//! Load is recent work, not the number of connections: the thread's recent CPU utilization, plus the expected load of
//! the connections assigned since it was measured. Equally loaded threads are assigned connections round-robin.

use super::activity::ThreadCpuClock;
use super::mailbox::{self, SendError};
use super::{Doorbell, ListenSocket, start};
use crate::limits::{
    ACCEPT_WARNING_INTERVAL, ACCEPTED_QUEUE, DESCRIPTORS_RESERVED, DESCRIPTORS_RESERVED_DIVISOR, LOAD_SAMPLE,
};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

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
    /// The least loaded serve core.
    LeastLoaded,
    /// The first serve core, regardless of load. For peer connections, which share state.
    FirstCore,
}

/// The end of the queue from which a serve core takes its accepted connections.
pub type AcceptedReceiver = mailbox::Receiver<AcceptedConnection, 1>;

/// A serve core to which the acceptor sends connections.
pub struct ConnectionTargetCore {
    clock: ThreadCpuClock,
    sender: mailbox::Sender<AcceptedConnection, 1>,
    cpu_time: Duration,
    load: CoreLoadEstimate,
}

/// The load estimate of a serve core.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct CoreLoadEstimate {
    /// Recent CPU utilization, between 0 and 1.
    busy: f64,
    /// Connections assigned to the thread since its CPU utilization was last sampled.
    assigned: u32,
    /// Connections assigned in total.
    total: u64,
}

/// The CPU utilization assumed for a new connection until its thread's utilization is next sampled.
const LOAD_PER_CONNECTION: f64 = 0.01;
/// Threads whose loads differ by less than this count as equally loaded.
const LOAD_STEP: f64 = 0.05;

impl ConnectionTargetCore {
    /// Creates the queue of accepted connections for the thread whose CPU time `clock` reads and that `doorbell` wakes.
    pub fn new(
        clock: ThreadCpuClock,
        doorbell: &Doorbell,
        acceptor: &Doorbell,
    ) -> (ConnectionTargetCore, AcceptedReceiver) {
        let (sender, receiver) = mailbox::mailbox([ACCEPTED_QUEUE], doorbell, acceptor);
        let target = ConnectionTargetCore {
            clock,
            sender,
            cpu_time: clock.cpu_time(),
            load: CoreLoadEstimate::default(),
        };
        (target, receiver)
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
    /// Starts accepting from `listeners`. `doorbell` wakes the acceptor thread, and must be the one given to `targets`.
    pub fn start(
        listeners: Vec<(ListenSocket, ConnectionPlacement)>,
        targets: Vec<ConnectionTargetCore>,
        doorbell: &Doorbell,
    ) -> io::Result<AcceptorThread> {
        AcceptorThread::start_for_peers(listeners, targets, doorbell).inspect(AcceptorThread::open_to_clients)
    }

    /// Like `start`, but accepts only peer connections ([`ConnectionPlacement::FirstCore`]) until
    /// [`Self::open_to_clients`].
    pub fn start_for_peers(
        listeners: Vec<(ListenSocket, ConnectionPlacement)>,
        targets: Vec<ConnectionTargetCore>,
        doorbell: &Doorbell,
    ) -> io::Result<AcceptorThread> {
        assert!(!targets.is_empty(), "the acceptor needs a serve core");
        let control = Arc::<AcceptorFlags>::default();
        let (thread_control, thread_doorbell) = (control.clone(), doorbell.clone());
        let thread = thread::Builder::new().name("accept".to_string()).spawn(move || {
            accept_until(&thread_control, &listeners, targets, &thread_doorbell);
        })?;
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
    mut targets: Vec<ConnectionTargetCore>,
    doorbell: &Doorbell,
) {
    let mut sampled = Instant::now();
    let mut warnings = WarningRateLimiter::default();
    while !control.stop.load(Ordering::Acquire) {
        let accepts_clients = control.accepts_clients.load(Ordering::Acquire);
        wait(listeners, doorbell, control, accepts_clients);
        if sampled.elapsed() >= LOAD_SAMPLE {
            sample(&mut targets, sampled.elapsed());
            sampled = Instant::now();
        }
        for (index, (listener, placement)) in listeners.iter().enumerate() {
            let targets = match placement {
                ConnectionPlacement::LeastLoaded if !accepts_clients => continue,
                ConnectionPlacement::LeastLoaded => &mut targets[..],
                ConnectionPlacement::FirstCore => &mut targets[..1],
            };
            let last = last_descriptor(*placement, start::descriptors_max());
            accept_from(listener, index, targets, last, &mut warnings);
        }
    }
}

/// The descriptor number at which connections are rejected, given the limit `max`. The kernel allocates the lowest free
/// descriptor, so all lower ones are in use. Clients may not use the reserved descriptors, and peers only half of them.
fn last_descriptor(placement: ConnectionPlacement, max: u64) -> u64 {
    let reserved = DESCRIPTORS_RESERVED.min(max / DESCRIPTORS_RESERVED_DIVISOR);
    max - match placement {
        ConnectionPlacement::LeastLoaded => reserved,
        ConnectionPlacement::FirstCore => reserved / 2,
    }
}

/// Sleeps until a listener has a connection or another thread wakes this one.
fn wait(
    listeners: &[(ListenSocket, ConnectionPlacement)],
    doorbell: &Doorbell,
    control: &AcceptorFlags,
    accepts_clients: bool,
) {
    let entry = |fd| libc::pollfd {
        fd,
        events: libc::POLLIN,
        revents: 0,
    };
    let listeners = listeners
        .iter()
        .filter(|(_, placement)| accepts_clients || *placement == ConnectionPlacement::FirstCore);
    let mut entries: Vec<_> = listeners.map(|(listener, _)| entry(listener.as_raw_fd())).collect();
    entries.push(entry(doorbell.as_raw_fd()));
    doorbell.about_to_sleep();
    if !control.stop.load(Ordering::Acquire) && control.accepts_clients.load(Ordering::Acquire) == accepts_clients {
        // SAFETY: the pointer and the length describe `entries`, which outlives the call.
        unsafe { libc::poll(entries.as_mut_ptr(), entries.len() as libc::nfds_t, -1) };
    }
    doorbell.awake();
    if entries.last().is_some_and(|entry| entry.revents != 0) {
        doorbell.clear();
    }
}

/// Updates each serve core's utilization, as a moving average in which the new sample has half the weight.
fn sample(targets: &mut [ConnectionTargetCore], interval: Duration) {
    for target in targets {
        let cpu_time = target.clock.cpu_time();
        let busy = cpu_time.saturating_sub(target.cpu_time).as_secs_f64() / interval.as_secs_f64();
        target.cpu_time = cpu_time;
        target.load.busy = (target.load.busy + busy.min(1.0)) / 2.0;
        target.load.assigned = 0;
    }
}

/// Accepts a bounded number of connections, so that no listener starves another.
fn accept_from(
    listener: &ListenSocket,
    index: usize,
    targets: &mut [ConnectionTargetCore],
    last: u64,
    warnings: &mut WarningRateLimiter,
) {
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
                if !hand_over(accepted, targets) && warnings.is_due(Instant::now()) {
                    tracing::warn!("rejected a connection: the queues of all serve cores are full");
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

/// Sends a connection to the least loaded thread whose queue is not full. If all are, closes it and returns `false`.
fn hand_over(mut connection: AcceptedConnection, targets: &mut [ConnectionTargetCore]) -> bool {
    let loads: Vec<CoreLoadEstimate> = targets.iter().map(|target| target.load).collect();
    for index in by_load(&loads) {
        let target = &mut targets[index];
        match target.sender.send(0, connection) {
            Ok(()) => {
                target.load.assigned += 1;
                target.load.total += 1;
                return true;
            }
            Err(SendError::Full(back) | SendError::Closed(back)) => connection = back,
        }
    }
    false
}

/// The indexes of the serve cores, from least to most loaded.
fn by_load(loads: &[CoreLoadEstimate]) -> Vec<usize> {
    let step = |load: &CoreLoadEstimate| {
        let expected = load.busy + f64::from(load.assigned) * LOAD_PER_CONNECTION;
        (expected / LOAD_STEP) as u64
    };
    let mut order: Vec<usize> = (0..loads.len()).collect();
    order.sort_by_key(|&index| (step(&loads[index]), loads[index].total));
    order
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_less_busy_core_comes_first() {
        let load = |busy, assigned, total| CoreLoadEstimate { busy, assigned, total };
        assert_eq!(by_load(&[load(0.9, 0, 1), load(0.1, 0, 100)]), [1, 0]);
        assert_eq!(by_load(&[load(0.11, 0, 7), load(0.12, 0, 5)]), [1, 0]);
        // A burst of connections goes to the idle thread only until it is expected to be as busy as the other one.
        assert_eq!(by_load(&[load(0.0, 30, 30), load(0.2, 0, 0)]), [1, 0]);
    }

    #[test]
    fn descriptor_reserve_is_larger_for_clients_than_for_peers() {
        let last = |max| {
            [ConnectionPlacement::LeastLoaded, ConnectionPlacement::FirstCore]
                .map(|placement| last_descriptor(placement, max))
        };
        assert_eq!(last(65_536), [65_408, 65_472]);
        assert_eq!(last(256), [192, 224], "a quarter of a low limit");
    }

    #[test]
    fn warnings_are_rate_limited() {
        let (mut warnings, begin) = (WarningRateLimiter::default(), Instant::now());
        let due = (0..600).filter(|at| warnings.is_due(begin + *at * Duration::from_millis(50)));
        assert_eq!(due.count(), 3, "in 30 seconds");
    }

    #[test]
    fn a_burst_is_spread_over_idle_cores() {
        let mut loads = [CoreLoadEstimate::default(); 3];
        for _ in 0..90 {
            let next = by_load(&loads)[0];
            loads[next].assigned += 1;
            loads[next].total += 1;
        }
        assert!(loads.iter().all(|load| load.total == 30), "{loads:?}");
    }
}
