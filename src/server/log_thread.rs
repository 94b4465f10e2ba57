//! The log core's thread: mailboxes in, the log core's turns, mailboxes out, one wait.
//!
//! When a snapshot of another member has taken the place of the state, another log core begins with it and goes on for
//! the one before. Serve cores and peers see a pause.

use super::compression::CompressionThread;
use super::{End, ServerError};
use crate::api::core::store::Store;
use crate::consensus::replica::Identity;
use crate::io::disk::{Disk, DiskError};
use crate::limits::{
    BURST_BYTES, BURST_POLL_INTERVAL, LOG_REQUESTS_PER_TURN, PEER_LANE, PUBLISHED_LANE, REPLY_LANE, SHUTDOWN_LOG,
    SHUTDOWN_TRANSFER, SHUTDOWN_TRANSFER_POLL_INTERVAL,
};
use crate::log_core::boot::{self, Boot, BootError};
use crate::log_core::core::{Fatal, LogCore};
use crate::log_core::mailbox::messages::{Reply, Request};
use crate::log_core::mailbox::raft_status::SharedRaftStatus;
use crate::peers::messages::{FromPeers, ToPeers};
use crate::reactor::activity::Activity;
use crate::reactor::allocator::{self, BurstDetector};
use crate::reactor::disk::DiskOptions;
use crate::reactor::log::{LogReactor, Writer};
use crate::reactor::mailbox::{Receiver, Reservation, SendError, Sender};
use crate::reactor::{Doorbell, roles};
use crate::state::members;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::time::{Duration, Instant};

/// One serve core's ends of the mailboxes.
pub struct Port {
    /// Its requests.
    pub requests: Receiver<Request, 1>,
    /// Answers to it, and the news of publications.
    pub replies: Sender<Reply, 2>,
    /// A place for the answer of every request that was taken.
    pub reservations: Vec<Reservation>,
}

impl Port {
    /// Of a core that has asked nothing yet.
    pub fn new(requests: Receiver<Request, 1>, replies: Sender<Reply, 2>) -> Port {
        Port {
            requests,
            replies,
            reservations: Vec::new(),
        }
    }
}

/// The ends of the mailboxes to and from the transport of peers' messages.
pub struct PeerPort {
    /// What it received.
    pub events: Receiver<FromPeers, 1>,
    /// What it is to do.
    pub orders: Sender<ToPeers, 1>,
    /// Orders that found no room and must not be lost: of each kind one or a few.
    pub kept: Vec<ToPeers>,
}

/// All mailboxes of the log core.
pub struct Ports {
    /// Of the serve cores.
    pub cores: Vec<Port>,
    /// Of the transport.
    pub peers: PeerPort,
    /// `None` while checkpoints compress their own values.
    pub compression: Option<CompressionThread>,
}

/// What the thread is told.
pub struct LogThread {
    /// Where it runs.
    pub role: roles::Role,
    /// Its disk.
    pub writer: Writer,
    /// How the disk behaves.
    pub disk: DiskOptions,
    /// Where it runs, with threads of its own, while it starts: nobody else needs the CPUs then, or most wait for it.
    pub boot_cpus: roles::CpuSet,
    /// What it starts from.
    pub boot: Boot,
    /// Its doorbell.
    pub bell: Doorbell,
    /// How it is told to end.
    pub ending: Arc<Ending>,
    /// Where it says, once, that the member is ready.
    pub ready: Option<mpsc::Sender<End>>,
}

/// How the log core is told to end, in two steps: leadership leaves while peers can still be talked to, then the rest.
#[derive(Default)]
pub struct Ending {
    /// Set when leadership is to go to another member.
    leave: AtomicBool,
    /// Set by the log core when it has, or will not.
    left: AtomicBool,
    /// Set when the thread is to finish.
    stop: AtomicBool,
}

impl Ending {
    /// Asks the log core to hand leadership over, and waits for that; it takes no longer than an election would.
    pub fn leave(&self, bell: &Doorbell) {
        self.leave.store(true, Ordering::Release);
        bell.ring();
        let began = Instant::now();
        while !self.left.load(Ordering::Acquire) && began.elapsed() < SHUTDOWN_TRANSFER {
            std::thread::sleep(SHUTDOWN_TRANSFER_POLL_INTERVAL);
        }
    }

    /// Asks it to finish.
    pub fn stop(&self, bell: &Doorbell) {
        self.stop.store(true, Ordering::Release);
        bell.ring();
    }

    fn is_begun(&self) -> bool {
        self.stop.load(Ordering::Acquire) || self.leave.load(Ordering::Acquire) && !self.left.load(Ordering::Acquire)
    }
}

/// A member that has started.
pub struct Member {
    /// Who it is.
    pub identity: Identity,
    /// What serve cores read.
    pub store: Arc<Store>,
    /// Its place in the cluster.
    pub standing: Arc<SharedRaftStatus>,
    /// Where the log core's time begins.
    pub began: Instant,
    /// All members, as this one knows them.
    pub members: Vec<members::Member>,
    /// What the log core's thread does.
    pub activity: Activity,
}

/// How a start went.
pub type Started = Result<Member, BootError>;

impl LogThread {
    /// Runs the log core to its end. Says over `started` when it leads; then waits for its ports.
    pub fn run(mut self, started: &mpsc::Sender<Started>, ports: &mpsc::Receiver<Ports>) -> Result<(), ServerError> {
        let (began, activity) = (Instant::now(), Activity::of_this_thread());
        let (mut reactor, mut core, mut store) = match self.start(began) {
            Ok(started) => started,
            Err(error) => {
                let _ = started.send(Err(error));
                return Ok(());
            }
        };
        let _ = started.send(Ok(Member {
            identity: core.identity(),
            store: store.clone(),
            standing: core.raft_status().clone(),
            began,
            members: core.state().members().iter().cloned().collect(),
            activity: activity.clone(),
        }));
        let Ok(mut ports) = ports.recv() else { return Ok(()) };
        loop {
            // A new thread for each log core, so that no result reaches the wrong one.
            ports.compression = self.start_compression(&mut core);
            match serve(
                &mut core,
                &mut reactor,
                &mut ports,
                &self.ending,
                &mut self.ready,
                began,
                &activity,
            ) {
                Err(Fatal::Installed) => {}
                end => return Ok(end?),
            }
            send_replies(&mut core, &mut ports.cores);
            send_orders(&mut core, &mut ports.peers);
            let left = core.into_handoff();
            // Its files are closed, and nothing is written to them any more, before the next begins.
            drop(reactor);
            self.boot.prepare_restart();
            let next;
            (reactor, core, next) = self.start(began)?;
            core.inherit(left);
            std::mem::replace(&mut store, next.clone()).replace(next);
        }
    }

    fn start_compression(&self, core: &mut LogCore) -> Option<CompressionThread> {
        if !core.pages().compresses() {
            return None;
        }
        let thread = CompressionThread::start(self.boot_cpus.clone(), self.bell.clone());
        let warn =
            |error: &_| tracing::warn!("failed to spawn the compression thread; compressing on the log core: {error}");
        thread.inspect(|_| core.compression().offload()).inspect_err(warn).ok()
    }

    /// Starts a log core on a disk of its own.
    fn start(&self, began: Instant) -> Result<(LogReactor, LogCore, Arc<Store>), BootError> {
        self.boot_cpus.pin_this_thread();
        let mut reactor =
            LogReactor::with_fallback(self.writer, self.disk, &self.bell).map_err(|source| DiskError {
                operation: "set up the disk for",
                path: self.boot.data_directory.clone(),
                source,
            })?;
        let core = boot::start(reactor.disk(), self.boot.clone(), || began.elapsed())?;
        let store = Store::open(core.state().index(), core.pages().path())?;
        reactor.pin(&self.role.cpus);
        Ok((reactor, core, store))
    }
}

fn serve(
    core: &mut LogCore,
    reactor: &mut LogReactor,
    ports: &mut Ports,
    ending: &Ending,
    ready: &mut Option<mpsc::Sender<End>>,
    began: Instant,
    activity: &Activity,
) -> Result<(), Fatal> {
    let mut completions = Vec::new();
    let mut last_checkpoint: Option<Duration> = None;
    // Behind a burst what it left in memory is stored, and then what it took is given back.
    let (mut bursts, mut has_leavings, mut stored_at) = (BurstDetector::new(BURST_BYTES), false, None);
    loop {
        reactor.begin_turn();
        activity.turns.add(1);
        let now = began.elapsed();
        let was_ending = ending.is_begun();
        // Raft's own traffic goes first (rule 18).
        let mut busy = take_events(core, &mut ports.peers, now);
        busy |= take_requests(core, &mut ports.cores, now);
        reactor.disk().poll(&mut completions);
        for completion in completions.drain(..) {
            core.completed(completion)?;
        }
        busy |= core.turn(reactor.disk(), now)?;
        send_replies(core, &mut ports.cores);
        send_orders(core, &mut ports.peers);
        reactor.end_turn();
        if core.is_ready()
            && let Some(ends) = ready.take()
        {
            let _ = ends.send(End::Ready);
        }
        if ending.leave.load(Ordering::Acquire) && core.prepare_shutdown(now) {
            ending.left.store(true, Ordering::Release);
        }
        if ending.stop.load(Ordering::Acquire) {
            let since = *last_checkpoint.get_or_insert(now);
            if core.finish_shutdown() || now > since + SHUTDOWN_LOG {
                return Ok(());
            }
        }
        busy |= exchange_compression(core, &mut ports.compression);
        if !busy {
            if bursts.is_over(now, core.log_bytes()) {
                core.request_checkpoint();
                has_leavings = true;
            }
            if has_leavings && core.is_checkpoint_done() {
                // What readers of old views hold is freed a little later.
                let since = *stored_at.get_or_insert(now);
                if now >= since + 4 * BURST_POLL_INTERVAL {
                    allocator::trim();
                    (has_leavings, stored_at) = (false, None);
                }
            }
            let mut until = core.deadline().saturating_sub(began.elapsed());
            if was_ending {
                until = until.min(SHUTDOWN_TRANSFER_POLL_INTERVAL);
            }
            let has_work = || {
                ending.is_begun() && !was_ending
                    || !ports.peers.events.is_empty()
                    || ports.compression.as_mut().is_some_and(CompressionThread::has_result)
                    || ports.cores.iter_mut().any(|port| !port.requests.is_empty())
            };
            reactor.wait(Some(until.max(Duration::from_micros(100))), has_work);
        }
    }
}

/// Passes a job to the compression thread, or its result back. Returns whether there was a result.
fn exchange_compression(core: &mut LogCore, thread: &mut Option<CompressionThread>) -> bool {
    let Some(thread) = thread else { return false };
    if let Some(job) = core.compression().take_job() {
        thread.submit(job);
    }
    thread
        .take_result()
        .map(|result| core.compression().finish_job(result))
        .is_some()
}

/// Takes what peers sent. True when some was left.
fn take_events(core: &mut LogCore, port: &mut PeerPort, now: Duration) -> bool {
    for _ in 0..LOG_REQUESTS_PER_TURN {
        match port.events.pop() {
            Some(event) => core.handle_peer(event, now),
            None => return false,
        }
    }
    !port.events.is_empty()
}

/// Tells the transport what to do. Messages that find no room are lost, as they may be; who the members are is not.
fn send_orders(core: &mut LogCore, port: &mut PeerPort) {
    let mut lost = Vec::new();
    let waiting = std::mem::take(&mut port.kept);
    for order in waiting.into_iter().chain(core.take_to_peers()) {
        match port.orders.push(PEER_LANE, order) {
            Err(SendError::Full(ToPeers::Messages(messages))) => lost.extend(messages),
            Err(SendError::Full(order)) => port.kept.push(order),
            Ok(()) | Err(SendError::Closed(_)) => {}
        }
    }
    for message in lost {
        core.unreachable(message.to);
    }
    port.orders.ring();
}

/// Takes requests, each with a place for its answer set aside (rule 18). True when some were left.
fn take_requests(core: &mut LogCore, ports: &mut [Port], now: Duration) -> bool {
    let mut left = false;
    for (number, port) in ports.iter_mut().enumerate() {
        for taken in 0.. {
            if taken == LOG_REQUESTS_PER_TURN {
                left = true;
                break;
            }
            let Some(reservation) = port.replies.reserve(REPLY_LANE) else {
                break;
            };
            let Some(request) = port.requests.pop() else {
                port.replies.release(reservation);
                break;
            };
            if request.has_reply() {
                port.reservations.push(reservation);
            } else {
                port.replies.release(reservation);
            }
            core.handle(number, request, now);
        }
    }
    left
}

fn send_replies(core: &mut LogCore, ports: &mut [Port]) {
    for (number, reply) in core.take_replies() {
        let port = &mut ports[number];
        if matches!(reply, Reply::Published) {
            // A core that has such a message to read will see this publication, too.
            let _ = port.replies.push(PUBLISHED_LANE, reply);
            continue;
        }
        let reservation = port.reservations.pop().expect("a place was set aside for every answer");
        port.replies.push_reserved(reservation, reply);
    }
    for port in ports {
        port.replies.ring();
    }
}
