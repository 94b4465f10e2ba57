//! Snapshot transfers between members, using the production export and receive code over a network that is slow, aborts
//! transfers and duplicates them. Either side may crash at any time, the receiver even between any two disk operations.

use super::native::{NativeStep, NativeTransfer};
use crate::cluster::member::Member;
use crate::cluster::{InjectedBug, SimulatedCluster};
use crate::member::page_file;
use crate::observe::load_page;
use raft::eraftpb::Message;
use ringd_disk::faulty::FaultyDisk;
use ringd_log_core::limits::snapshots::{SNAPSHOT_CACHE_BYTES, SNAPSHOT_STEP_RECORDS};
use ringd_log_core::peer_protocol::messages::{
    ReceivedSnapshot, RepairFailure, RepairRequest, SnapshotInstallDecision, SnapshotStagingResult, TransportEvent,
};
use ringd_log_core::peer_protocol::validate;
use ringd_log_core::snapshots::receiver::{self, SnapshotReceiver};
use ringd_state_machine::state::backend::{EtcdDbExportError, EtcdDbExportProgress, EtcdDbExporter};
use ringd_storage::pages::{PageCache, ReadFailure};
use std::path::PathBuf;

/// How often the receiver is polled for its decision whether to install a snapshot, in microseconds.
const POLL_INTERVAL_US: u64 = 5_000;
/// How long a sender waits for one part of a snapshot to be delivered.
pub(super) const SEND_TIMEOUT_US: u64 = 8_000_000;
/// An injected crash happens after at most this many disk operations.
const CRASH_OPERATIONS_MAX: u64 = 60;

/// One snapshot transfer.
pub struct SnapshotTransfer {
    /// Whether the receiver has requested the snapshot, and so takes the sender's place.
    is_repair: bool,
    message: Message,
    body: SnapshotSourceBytes,
    stage: SnapshotSendState,
    /// The snapshot bytes sent so far, kept in order to deliver the snapshot a second time.
    sent: Vec<u8>,
    /// The startup counts of sender and receiver when the snapshot transfer began. A duplicate transfer has no sender.
    sender: Option<u64>,
    receiver: Option<u64>,
    /// The time of the snapshot transfer's next step, and the time at which it times out if it is blocked.
    next_us: u64,
    until_us: u64,
}

enum SnapshotSourceBytes {
    /// The snapshot is exported from the sender's pages.
    Pages(Box<(EtcdDbExporter, PageCache)>),
    /// The recorded bytes of an earlier snapshot transfer.
    Copy(Vec<u8>),
    /// The receiver fetches a native snapshot.
    Native,
}

enum SnapshotSendState {
    Dialing,
    /// A native snapshot is being offered and fetched.
    Fetching(Box<NativeTransfer>),
    Sending(SnapshotReceiver),
    /// All bytes of the snapshot have arrived and are to be imported.
    Received(SnapshotReceiver),
    /// Waiting for the receiver to decide whether to install the snapshot.
    AwaitingDecision,
    /// The snapshot's page file is to be renamed for installation.
    Staging,
    /// The snapshot's sender is to be notified of success or failure.
    Responding(bool),
}

/// The result of one step of a snapshot transfer.
enum SnapshotStepResult {
    /// The snapshot transfer continues in this state at this time.
    At(u64, Box<SnapshotSendState>),
    Done,
}

/// The directory into which snapshots are received.
pub fn directory() -> PathBuf {
    page_file().parent().expect("it is in a directory").to_path_buf()
}

impl SnapshotTransfer {
    /// Starts a snapshot transfer of the sender's checkpoint.
    pub fn bbolt(message: Message, export: EtcdDbExporter, sender: u64, now_us: u64) -> SnapshotTransfer {
        let body = (export, PageCache::new(SNAPSHOT_CACHE_BYTES));
        SnapshotTransfer {
            is_repair: false,
            message,
            body: SnapshotSourceBytes::Pages(Box::new(body)),
            stage: SnapshotSendState::Dialing,
            sent: Vec::new(),
            sender: Some(sender),
            receiver: None,
            next_us: now_us,
            until_us: now_us + SEND_TIMEOUT_US,
        }
    }

    /// Starts the transfer of a native snapshot.
    pub fn native(message: Message, native: NativeTransfer, sender: u64, now_us: u64) -> SnapshotTransfer {
        SnapshotTransfer {
            is_repair: false,
            message,
            body: SnapshotSourceBytes::Native,
            stage: SnapshotSendState::Fetching(Box::new(native)),
            sent: Vec::new(),
            sender: Some(sender),
            receiver: None,
            next_us: now_us,
            until_us: u64::MAX,
        }
    }

    /// Starts the transfer of a snapshot that a corrupt member has requested.
    pub fn repair(request: RepairRequest, sources: Vec<u64>, lifetime: u64, now_us: u64) -> SnapshotTransfer {
        let mut message = Message {
            from: request.member_id,
            to: request.member_id,
            ..Message::default()
        };
        message.mut_snapshot().mut_metadata().index = request.index_min;
        SnapshotTransfer {
            is_repair: true,
            ..SnapshotTransfer::native(message, NativeTransfer::new(sources, now_us), lifetime, now_us)
        }
    }

    /// The snapshot transfer's state, for a failure message.
    pub fn describe(&self) -> String {
        let stage = match self.stage {
            SnapshotSendState::Dialing => "dialing",
            SnapshotSendState::Fetching(_) => "fetching",
            SnapshotSendState::Sending(_) => "sending",
            SnapshotSendState::Received(_) => "importing",
            SnapshotSendState::AwaitingDecision => "awaiting the decision",
            SnapshotSendState::Staging => "staging",
            SnapshotSendState::Responding(_) => "responding",
        };
        let (from, to) = (self.message.from, self.message.to);
        format!("snapshot from {from} to {to}: {stage}")
    }

    /// The time of the snapshot transfer's next step.
    pub fn next_us(&self) -> u64 {
        self.next_us
    }

    /// The next part of the snapshot; `None` at the end.
    pub fn part(&mut self, disk: Option<&FaultyDisk>) -> Result<Option<Vec<u8>>, String> {
        let (export, cache) = match &mut self.body {
            SnapshotSourceBytes::Copy(bytes) if bytes.is_empty() => return Ok(None),
            SnapshotSourceBytes::Copy(bytes) => return Ok(Some(std::mem::take(bytes))),
            SnapshotSourceBytes::Native => unreachable!("a native snapshot is fetched"),
            SnapshotSourceBytes::Pages(body) => (&mut body.0, &mut body.1),
        };
        let disk = disk.ok_or("the sender has no disk")?;
        loop {
            match export.step(cache, SNAPSHOT_STEP_RECORDS) {
                Ok(EtcdDbExportProgress::Chunk(chunk)) => return Ok(Some(chunk)),
                Ok(EtcdDbExportProgress::End) => return Ok(None),
                Ok(_) => {}
                Err(EtcdDbExportError::Page(ReadFailure::Missing(address))) => {
                    let root = export.root().clone();
                    load_page(disk, &root, cache, &address)?;
                }
                Err(error) => return Err(format!("failed to export a snapshot: {error}")),
            }
        }
    }
}

/// Corrupts part of a snapshot: flips a bit in the first long enough value, found by its repeating eight-byte pattern.
fn alter_value(part: &mut [u8]) {
    let repeats = |at: &usize| {
        let (word, rest) = part[*at..at + 24].split_at(8);
        word.iter().any(|byte| *byte != word[0]) && word == &rest[..8] && word == &rest[8..]
    };
    if let Some(at) = (0..part.len().saturating_sub(24)).find(repeats) {
        part[at + 12] ^= 1;
    }
}

impl SimulatedCluster {
    /// Advances all snapshot transfers that are due.
    pub(in crate::cluster) fn advance_transfers(&mut self) -> Result<(), String> {
        let (due, waiting) = std::mem::take(&mut self.transfers)
            .into_iter()
            .partition(|transfer: &SnapshotTransfer| transfer.next_us <= self.now_us);
        self.transfers = waiting;
        for transfer in due {
            let transfer: SnapshotTransfer = transfer;
            self.advance_transfer(transfer)?;
        }
        Ok(())
    }

    fn advance_transfer(&mut self, mut transfer: SnapshotTransfer) -> Result<(), String> {
        let (from, to) = (transfer.message.from, transfer.message.to);
        let lifetimes = |member: Option<&Member>| {
            member
                .filter(|member| member.core.is_some())
                .map(|member| member.lifetimes)
        };
        // This comes first, because an abort would close a file of the receiver's earlier process.
        if transfer.receiver.is_some() && transfer.receiver != lifetimes(self.members.get(&to)) {
            // The receiver's next startup deletes the partial snapshot.
            transfer.receiver = None;
            if !matches!(transfer.stage, SnapshotSendState::Responding(_)) {
                transfer.stage = SnapshotSendState::Responding(false);
            }
        }
        if transfer.sender.is_some() && transfer.sender != lifetimes(self.members.get(&from)) {
            transfer.sender = None;
            if matches!(transfer.body, SnapshotSourceBytes::Pages(_))
                && matches!(
                    transfer.stage,
                    SnapshotSendState::Dialing | SnapshotSendState::Sending(_)
                )
            {
                self.report.broken_snapshots += 1;
                return self.abort_transfer(transfer);
            }
        }
        if self.is_blocked(&transfer) {
            transfer.next_us = self.now_us + 50_000 + self.transfer_random.below(100_000);
            let may_end = matches!(
                transfer.stage,
                SnapshotSendState::Dialing | SnapshotSendState::Sending(_)
            );
            if may_end && transfer.next_us > transfer.until_us {
                self.report.broken_snapshots += 1;
                return self.abort_transfer(transfer);
            }
            self.transfers.push(transfer);
            return Ok(());
        }
        let stage = std::mem::replace(&mut transfer.stage, SnapshotSendState::Dialing);
        let next = match stage {
            SnapshotSendState::Dialing => self.dial(&mut transfer),
            SnapshotSendState::Fetching(native) => self.fetch(&mut transfer, native)?,
            SnapshotSendState::Sending(incoming) => self.send_part(&mut transfer, incoming)?,
            SnapshotSendState::Received(incoming) => self.import(&mut transfer, incoming),
            SnapshotSendState::AwaitingDecision => self.poll_decision(&transfer),
            SnapshotSendState::Staging => {
                let next = self.stage_snapshot(&transfer);
                self.export_during_install(to)?;
                next
            }
            SnapshotSendState::Responding(received) => self.respond_to_sender(&transfer, received),
        };
        if let SnapshotStepResult::At(time, stage) = next {
            (transfer.stage, transfer.next_us) = (*stage, time);
            self.transfers.push(transfer);
        }
        Ok(())
    }

    /// Whether the snapshot's sender or receiver is paused, or the network between them is partitioned.
    fn is_blocked(&self, transfer: &SnapshotTransfer) -> bool {
        let (from, to) = (transfer.message.from, transfer.message.to);
        let is_paused = |id: u64| {
            let member = self.members.get(&id);
            member.is_some_and(|member| member.core.is_some() && !member.is_awake(self.now_us))
        };
        match transfer.stage {
            SnapshotSendState::Dialing | SnapshotSendState::Sending(_) => {
                let is_cut = !self.network.connects(from, to) || !self.network.connects(to, from);
                is_cut || is_paused(to) || transfer.sender.is_some() && is_paused(from)
            }
            SnapshotSendState::Fetching(_) | SnapshotSendState::Responding(_) => false,
            _ => is_paused(to),
        }
    }

    /// Aborts a snapshot transfer: the receiver sees a truncated body, and the sender a failure.
    fn abort_transfer(&mut self, mut transfer: SnapshotTransfer) -> Result<(), String> {
        if let SnapshotSendState::Sending(incoming) = transfer.stage
            && let Some(receiver) = self.members.get_mut(&transfer.message.to)
            && transfer.receiver.is_some()
        {
            incoming.abandon(&mut receiver.disk.helper(u64::MAX));
            receiver.is_receiving = false;
        }
        if transfer.sender.is_some() {
            (transfer.stage, transfer.next_us) = (SnapshotSendState::Responding(false), self.now_us + 1_000);
            self.transfers.push(transfer);
        }
        Ok(())
    }

    fn after_latency(&mut self) -> u64 {
        let delay = self.network.delay_us();
        self.now_us + delay
    }

    fn fails(&mut self) -> SnapshotStepResult {
        SnapshotStepResult::At(self.after_latency(), Box::new(SnapshotSendState::Responding(false)))
    }

    /// Whether the receiver takes a snapshot's message now. It tells a sender that was removed.
    pub(super) fn admits_snapshot(&mut self, message: &Message) -> bool {
        let (from, to) = (message.from, message.to);
        let Some(receiver) = self.members.get(&to).filter(|member| member.core.is_some()) else {
            return false;
        };
        let core = receiver.core.as_ref().expect("the member is up");
        if core.state().members().is_removed(from) {
            if let Some(sender) = self.members.get_mut(&from).filter(|member| member.core.is_some()) {
                sender.inbox.push(TransportEvent::Removed { by: to });
            }
            return false;
        }
        // A repair is a request of the receiver itself.
        !receiver.is_receiving && (from == to || validate::stateless(message, to, Some(from)).is_ok())
    }

    fn fetch(
        &mut self,
        transfer: &mut SnapshotTransfer,
        mut native: Box<NativeTransfer>,
    ) -> Result<SnapshotStepResult, String> {
        let (wait_us, next) = match self.step_native(&mut native, &transfer.message, transfer.sender.is_some())? {
            NativeStep::Continue(wait_us) => (wait_us, SnapshotSendState::Fetching(native)),
            NativeStep::Ended(received) => (self.network.delay_us(), SnapshotSendState::Responding(received)),
            NativeStep::Fetched(position) => {
                let receiver = self.members.get_mut(&transfer.message.to).expect("the member is up");
                let message = Box::new(transfer.message.clone());
                (transfer.receiver, receiver.decision) = (Some(receiver.lifetimes), None);
                receiver.inbox.push(match transfer.is_repair {
                    true => TransportEvent::RepairFetched { index: position.index },
                    false => TransportEvent::Snapshot(ReceivedSnapshot { message, position }),
                });
                receiver.wake(self.now_us);
                (POLL_INTERVAL_US, SnapshotSendState::AwaitingDecision)
            }
        };
        Ok(SnapshotStepResult::At(self.now_us + wait_us, Box::new(next)))
    }

    fn dial(&mut self, transfer: &mut SnapshotTransfer) -> SnapshotStepResult {
        if !self.admits_snapshot(&transfer.message) {
            return self.fails();
        }
        let receiver = self.members.get_mut(&transfer.message.to).expect("the member is up");
        let message = transfer.message.clone();
        let Ok(incoming) = SnapshotReceiver::begin(&mut receiver.disk.helper(u64::MAX), &directory(), message) else {
            return self.fails();
        };
        receiver.is_receiving = true;
        transfer.receiver = Some(receiver.lifetimes);
        SnapshotStepResult::At(self.after_latency(), Box::new(SnapshotSendState::Sending(incoming)))
    }

    fn send_part(
        &mut self,
        transfer: &mut SnapshotTransfer,
        mut incoming: SnapshotReceiver,
    ) -> Result<SnapshotStepResult, String> {
        let (from, to) = (transfer.message.from, transfer.message.to);
        let disk = self.members.get(&from).map(|member| &member.disk);
        let part = match transfer.part(disk) {
            Ok(part) => part,
            Err(reason) => {
                self.report_corrupt_read(from, Err(reason))?;
                let receiver = self.members.get_mut(&to).expect("the member is up");
                incoming.abandon(&mut receiver.disk.helper(u64::MAX));
                receiver.is_receiving = false;
                return Ok(self.fails());
            }
        };
        let breaks = part.is_some() && self.network.breaks();
        let receiver = self.members.get_mut(&to).expect("the member is up");
        let Some(mut part) = part.filter(|_| !breaks) else {
            if breaks {
                self.report.broken_snapshots += 1;
                incoming.abandon(&mut receiver.disk.helper(u64::MAX));
                receiver.is_receiving = false;
                return Ok(self.fails());
            }
            self.repeat(transfer);
            return Ok(SnapshotStepResult::At(
                self.after_latency(),
                Box::new(SnapshotSendState::Received(incoming)),
            ));
        };
        if self.canary == InjectedBug::AlteredSnapshot {
            alter_value(&mut part);
        }
        if incoming.append(&mut receiver.disk.helper(u64::MAX), &part).is_err() {
            incoming.abandon(&mut receiver.disk.helper(u64::MAX));
            receiver.is_receiving = false;
            return Ok(self.fails());
        }
        transfer.sent.extend(part);
        transfer.until_us = self.now_us + SEND_TIMEOUT_US;
        Ok(SnapshotStepResult::At(
            self.after_latency(),
            Box::new(SnapshotSendState::Sending(incoming)),
        ))
    }

    /// Schedules a duplicate of the snapshot transfer, for which no sender is waiting: occasionally, or in a script.
    fn repeat(&mut self, transfer: &SnapshotTransfer) {
        let is_demanded = self.is_scripted && transfer.sender.is_some();
        if !is_demanded && self.transfer_random.below(5) > 0 {
            return;
        }
        let next_us = self.now_us + self.transfer_random.below(4_000_000);
        self.report.repeated_snapshots += 1;
        self.transfers.push(SnapshotTransfer {
            is_repair: false,
            message: transfer.message.clone(),
            body: SnapshotSourceBytes::Copy(transfer.sent.clone()),
            stage: SnapshotSendState::Dialing,
            sent: Vec::new(),
            sender: None,
            receiver: None,
            next_us,
            until_us: next_us + SEND_TIMEOUT_US,
        });
    }

    /// The number of disk operations after which the snapshot's receiver crashes; `u64::MAX` for no crash.
    fn operations_until_crash(&mut self) -> u64 {
        match self.has_random_faults() && self.transfer_random.below(4) == 0 {
            true => 1 + self.transfer_random.below(CRASH_OPERATIONS_MAX),
            false => u64::MAX,
        }
    }

    fn import(&mut self, transfer: &mut SnapshotTransfer, incoming: SnapshotReceiver) -> SnapshotStepResult {
        let (to, left) = (transfer.message.to, self.operations_until_crash());
        let receiver = self.members.get_mut(&to).expect("the member is up");
        let mut helper_disk = receiver.disk.helper(left);
        let finished = incoming.finish(
            &mut helper_disk,
            ringd_storage::pages::CompressionOptions::enabled(true),
        );
        if helper_disk.is_dead() {
            self.crash(to);
            return self.fails();
        }
        let Ok((received, _)) = finished else {
            receiver.is_receiving = false;
            return self.fails();
        };
        receiver.decision = None;
        receiver.inbox.push(TransportEvent::Snapshot(received));
        receiver.wake(self.now_us);
        SnapshotStepResult::At(
            self.now_us + POLL_INTERVAL_US,
            Box::new(SnapshotSendState::AwaitingDecision),
        )
    }

    fn poll_decision(&mut self, transfer: &SnapshotTransfer) -> SnapshotStepResult {
        let receiver = self.members.get_mut(&transfer.message.to).expect("the member is up");
        let Some(decision) = receiver.decision.take() else {
            return SnapshotStepResult::At(
                self.now_us + POLL_INTERVAL_US,
                Box::new(SnapshotSendState::AwaitingDecision),
            );
        };
        if decision == Ok(SnapshotInstallDecision::Install) {
            return SnapshotStepResult::At(self.after_latency(), Box::new(SnapshotSendState::Staging));
        }
        receiver::discard(&mut receiver.disk.helper(u64::MAX), &directory());
        receiver.is_receiving = false;
        self.report.known_snapshots += u64::from(decision.is_ok());
        SnapshotStepResult::At(
            self.after_latency(),
            Box::new(SnapshotSendState::Responding(decision.is_ok())),
        )
    }

    fn stage_snapshot(&mut self, transfer: &SnapshotTransfer) -> SnapshotStepResult {
        let (to, left) = (transfer.message.to, self.operations_until_crash());
        // Moving the received snapshot into place takes two disk operations; let a crash fall between them too.
        let left = if left == u64::MAX { left } else { 1 + left % 3 };
        let receiver = self.members.get_mut(&to).expect("the member is up");
        let mut helper_disk = receiver.disk.helper(left);
        let staged = receiver::stage(&mut helper_disk, &directory());
        // Startup syncs the file again, so only a crash before it shows a missing sync.
        if helper_disk.is_dead() || self.canary == InjectedBug::UnsyncedSnapshot {
            self.crash(to);
            return self.fails();
        }
        receiver.is_receiving = false;
        receiver.inbox.push(TransportEvent::SnapshotStaged(staged.clone()));
        receiver.wake(self.now_us);
        SnapshotStepResult::At(
            self.after_latency(),
            Box::new(SnapshotSendState::Responding(staged == SnapshotStagingResult::Staged)),
        )
    }

    /// Tells the sender whether its snapshot arrived. If the response is lost, the sender reports a failure.
    fn respond_to_sender(&mut self, transfer: &SnapshotTransfer, received: bool) -> SnapshotStepResult {
        let (from, to) = (transfer.message.from, transfer.message.to);
        let arrives = self.network.connects(to, from) && !self.network.breaks();
        if transfer.sender.is_some()
            && let Some(sender) = self.members.get_mut(&from)
        {
            sender.inbox.push(match transfer.is_repair {
                true => TransportEvent::RepairFailed(RepairFailure::Other("the transfer has ended".into())),
                false => TransportEvent::SnapshotSent {
                    id: to,
                    received: received && arrives,
                },
            });
            sender.wake(self.now_us);
        }
        SnapshotStepResult::Done
    }
}
