//! Native snapshots, using the production exporter and receiver. Connections break and alter bytes, and the leader, the
//! source and the receiver may crash at any time, the receiver between any two disk operations.

use super::snapshots::{SEND_TIMEOUT_US, directory};
use crate::cluster::{InjectedBug, SimulatedCluster};
use crate::member::page_file;
use raft::eraftpb::Message;
use ringd_disk::disk::{Disk, DiskCompletion, Operation};
use ringd_disk::faulty::FaultyDisk;
use ringd_log_core::boot::directory::RECEIVED_FILE;
use ringd_log_core::consensus::position::EntryIndexAndTerm;
use ringd_log_core::peer_protocol::messages::{StoredCheckpoint, TransportCommand, TransportEvent};
use ringd_log_core::snapshots::receiver::native::{
    NativeReceiveError, NativeReceiver, PageStreamHead, SnapshotRequirements, discard_partial,
};
use ringd_state_machine::state::SKIP_SECRETS;
use ringd_storage::pages::{CheckpointInput, Options, PageStore, PageStreamExporter, PageStreamStep};

/// How long the receiver waits for a source that makes no progress.
const SOURCE_PATIENCE_US: u64 = 1_500_000;
const RETRY_US: u64 = 50_000;

/// The state of a native snapshot's transfer, on all members that take part.
pub struct NativeTransfer {
    /// The sources that have not failed; the first is the current one.
    sources: Vec<u64>,
    /// The checkpoint that the current source has pinned, and its startup count then.
    pin: Option<(StoredCheckpoint, u64)>,
    /// The source's side of an open connection.
    exporter: Option<PageStreamExporter>,
    /// The receiver's partial snapshot, and its startup count when it took the offer.
    receiver: Option<(NativeReceiver, u64)>,
    /// When the receiver gives up on the source, and when the leader gives up on the receiver.
    source_until_us: u64,
    offer_until_us: u64,
    /// The bytes of the last part that a narrow link has not sent yet.
    unsent_bytes: u64,
}

impl NativeTransfer {
    pub fn new(sources: Vec<u64>, now_us: u64) -> NativeTransfer {
        NativeTransfer {
            sources,
            pin: None,
            exporter: None,
            receiver: None,
            source_until_us: 0,
            offer_until_us: now_us + SEND_TIMEOUT_US,
            unsent_bytes: 0,
        }
    }
}

/// The result of a step of a [`NativeTransfer`].
pub(super) enum NativeStep {
    /// The transfer continues after this time.
    Continue(u64),
    /// The snapshot is durable, and awaits the receiver's decision.
    Fetched(EntryIndexAndTerm),
    /// The transfer has ended, with this response to the leader.
    Ended(bool),
}

/// The receiver's disk, with the injected bugs that bypass the verification or the sync.
struct ReceiverDisk<'a>(&'a mut dyn Disk, InjectedBug);

impl Disk for ReceiverDisk<'_> {
    fn submit(&mut self, token: u64, mut operation: Operation) {
        match (self.1, &mut operation) {
            (InjectedBug::UnsyncedSnapshot, Operation::Sync { .. }) => {
                operation = Operation::List { path: directory() };
            }
            (InjectedBug::UnverifiedPages, Operation::Write { offset, buffer, .. }) if *offset > 8192 => {
                buffer[100] ^= 1;
            }
            _ => {}
        }
        self.0.submit(token, operation);
    }

    fn poll(&mut self, completions: &mut Vec<DiskCompletion>) {
        self.0.poll(completions);
    }

    fn wait(&mut self, completions: &mut Vec<DiskCompletion>) {
        self.0.wait(completions);
    }
}

/// Runs an exporter until it starts, has a part or ends.
fn export(exporter: &mut PageStreamExporter, disk: &FaultyDisk) -> Result<PageStreamStep, String> {
    let volume = disk.volume();
    let contents = volume.resolve(&page_file()).and_then(|inode| volume.contents(inode));
    let contents = contents.map_err(|error| format!("the page file: {error}"))?;
    let failed = |failure| format!("failed to export a page stream: {failure}");
    loop {
        match exporter.step().map_err(failed)? {
            PageStreamStep::Skipping => {}
            PageStreamStep::Read(reads) => {
                for read in reads {
                    let mut bytes = vec![0; read.length()];
                    let length = contents.read(read.offset(), &mut bytes);
                    exporter.insert(&read, &bytes[..length]).map_err(failed)?;
                }
            }
            step => return Ok(step),
        }
    }
}

impl SimulatedCluster {
    /// The transfer of a snapshot from the leader, if it is to be native.
    pub(super) fn native_transfer(&mut self, message: &Message) -> Option<NativeTransfer> {
        let supports = |id: &u64| self.members.get(id).is_some_and(|member| !member.features().is_empty());
        if !self.plan.has_native_snapshots || !supports(&message.from) || !supports(&message.to) {
            return None;
        }
        if std::mem::take(&mut self.members.get_mut(&message.to)?.needs_bbolt) {
            return None;
        }
        Some(NativeTransfer::new(vec![message.from], self.now_us))
    }

    /// The startup count of a member that is up.
    fn lifetime(&self, id: u64) -> Option<u64> {
        let member = self.members.get(&id).filter(|member| member.core.is_some());
        member.map(|member| member.lifetimes)
    }

    pub(super) fn can_talk(&self, one: u64, other: u64) -> bool {
        let is_awake = |id| self.members.get(&id).is_some_and(|member| member.is_awake(self.now_us));
        is_awake(one) && is_awake(other) && self.network.connects(one, other) && self.network.connects(other, one)
    }

    /// Advances a transfer. `has_leader` is whether the process that made the offer still runs.
    pub(super) fn step_native(
        &mut self,
        transfer: &mut NativeTransfer,
        message: &Message,
        has_leader: bool,
    ) -> Result<NativeStep, String> {
        let to = message.to;
        if transfer.unsent_bytes > 0 {
            return Ok(NativeStep::Continue(self.send_slice(transfer, to)));
        }
        (transfer.receiver).take_if(|(_, lifetime)| Some(*lifetime) != self.lifetime(to));
        if transfer.receiver.is_none() {
            return Ok(self.offer(transfer, message, has_leader));
        }
        transfer.offer_until_us = self.now_us + SEND_TIMEOUT_US;
        let source = transfer.sources[0];
        let is_lost = |(pinned, lifetime): &mut (StoredCheckpoint, u64)| {
            pinned.root.is_expired() || Some(*lifetime) != self.lifetime(source)
        };
        if transfer.pin.take_if(is_lost).is_some() {
            transfer.exporter = None;
        }
        if self.can_talk(source, to) && transfer.pin.is_none() {
            transfer.pin = self.pin(source, self.requirements(message).index_min);
        }
        if !self.can_talk(source, to) || transfer.pin.is_none() {
            let is_patient = self.now_us < transfer.source_until_us || !self.members[&to].is_awake(self.now_us);
            return Ok(match is_patient {
                true => NativeStep::Continue(RETRY_US),
                false => self.next_source(transfer, to),
            });
        }
        transfer.source_until_us = self.now_us + SOURCE_PATIENCE_US;
        let step = match transfer.exporter.is_some() {
            true => self.send_pages(transfer, message),
            false => self.connect(transfer, message),
        };
        let step = match step {
            Ok(step) => step,
            Err(reason) => {
                self.report_corrupt_read(source, Err(reason))?;
                return Ok(self.next_source(transfer, to));
            }
        };
        // The source's checkpoint may be newer than the receiver's removal, and then lacks it.
        let is_removed =
            (self.members[&source].core.as_ref()).is_some_and(|core| core.state().members().is_removed(to));
        match step {
            Ok(step) => Ok(step),
            Err(error @ (NativeReceiveError::Invalid(_) | NativeReceiveError::TooOld { .. }))
                if self.lifetime(to).is_some() && !is_removed =>
            {
                Err(format!("member {to} refused a native snapshot: {error}"))
            }
            Err(error) => Ok(self.receiver_failed(transfer, to, &error)),
        }
    }

    /// Returns how long the next slice of a part takes. The rest of the part speeds up as soon as the link is healed.
    fn send_slice(&self, transfer: &mut NativeTransfer, to: u64) -> u64 {
        let unsent = transfer.unsent_bytes;
        let whole_us = self.network.sending_us(transfer.sources[0], to, unsent as usize);
        if whole_us <= RETRY_US {
            transfer.unsent_bytes = 0;
            return whole_us.max(1);
        }
        transfer.unsent_bytes -= unsent * RETRY_US / whole_us;
        RETRY_US
    }

    fn requirements(&self, message: &Message) -> SnapshotRequirements {
        let is_stale = self.canary == InjectedBug::StaleSnapshotSource;
        SnapshotRequirements {
            member_id: message.to,
            index_min: if is_stale {
                0
            } else {
                message.get_snapshot().get_metadata().index
            },
            compression: self.members[&message.to].compression(),
        }
    }

    /// Delivers the leader's offer to a receiver that is not fetching.
    fn offer(&mut self, transfer: &mut NativeTransfer, message: &Message, has_leader: bool) -> NativeStep {
        transfer.exporter = None;
        if !has_leader || self.now_us > transfer.offer_until_us {
            return NativeStep::Ended(false);
        }
        if !self.can_talk(message.from, message.to) {
            return NativeStep::Continue(RETRY_US);
        }
        if !self.admits_snapshot(message) {
            return NativeStep::Ended(false);
        }
        let member = self.members.get_mut(&message.to).expect("the member is up");
        let applied = member.core.as_ref().expect("the member is up").state().applied_index();
        if message.from != message.to && applied >= message.get_snapshot().get_metadata().index {
            return NativeStep::Ended(true);
        }
        let Ok(receiver) = NativeReceiver::open(&mut member.disk.helper(u64::MAX), &directory()) else {
            return NativeStep::Ended(false);
        };
        member.is_receiving = true;
        self.report.partial_snapshots_found += u64::from(receiver.position().pages > 0);
        transfer.receiver = Some((receiver, member.lifetimes));
        transfer.source_until_us = self.now_us + SOURCE_PATIENCE_US;
        NativeStep::Continue(self.network.delay_us())
    }

    /// Asks a source's log core for a checkpoint that contains the entry `index`.
    fn pin(&mut self, source: u64, index: u64) -> Option<(StoredCheckpoint, u64)> {
        let member = self.members.get_mut(&source)?;
        let now = member.now(self.now_us);
        member.wake(self.now_us);
        let core = member.core.as_mut()?;
        core.handle_peer(TransportEvent::CheckpointWanted { index }, now);
        let stored = core.take_to_peers().find_map(|command| match command {
            TransportCommand::Checkpoint(report) => report.checkpoint,
            _ => None,
        });
        let stored = stored.filter(|stored| stored.root.fields().applied_index >= index)?;
        Some((stored, member.lifetimes))
    }

    fn next_source(&mut self, transfer: &mut NativeTransfer, to: u64) -> NativeStep {
        transfer.sources.remove(0);
        (transfer.pin, transfer.exporter) = (None, None);
        transfer.source_until_us = self.now_us + SOURCE_PATIENCE_US;
        if !transfer.sources.is_empty() && transfer.receiver.is_some() {
            return NativeStep::Continue(RETRY_US);
        }
        let member = self.members.get_mut(&to).expect("the member is up");
        if let Some((receiver, _)) = transfer.receiver.take() {
            receiver.close(&mut member.disk.helper(u64::MAX));
        }
        member.is_receiving = false;
        self.report.broken_snapshots += 1;
        NativeStep::Ended(false)
    }

    fn receiver_failed(&mut self, transfer: &mut NativeTransfer, to: u64, error: &NativeReceiveError) -> NativeStep {
        if self.lifetime(to).is_none() {
            // It has crashed. The leader repeats its offer.
            transfer.receiver = None;
            return NativeStep::Continue(RETRY_US);
        }
        let is_unsuitable = !matches!(error, NativeReceiveError::Disk(_));
        if !is_unsuitable {
            transfer.sources.truncate(1);
        }
        let step = self.next_source(transfer, to);
        if let NativeStep::Ended(_) = step {
            let member = self.members.get_mut(&to).expect("the member is up");
            discard_partial(&mut member.disk.helper(u64::MAX), &directory());
            member.needs_bbolt = is_unsuitable;
        }
        step
    }

    /// Runs a call of the receiver, which may crash in it.
    fn on_receiver<T>(
        &mut self,
        to: u64,
        call: impl FnOnce(&mut ReceiverDisk<'_>) -> Result<T, NativeReceiveError>,
    ) -> Result<T, NativeReceiveError> {
        let crashes = self.has_random_faults() && self.transfer_random.below(10) == 0;
        let left = if crashes {
            1 + self.transfer_random.below(12)
        } else {
            u64::MAX
        };
        let member = self.members.get_mut(&to).expect("the member is up");
        let result = call(&mut ReceiverDisk(&mut member.disk.helper(left), self.canary));
        if !crashes {
            return result;
        }
        self.crash(to);
        Err(NativeReceiveError::Invalid("the receiver has crashed".into()))
    }

    fn connect(
        &mut self,
        transfer: &mut NativeTransfer,
        message: &Message,
    ) -> Result<Result<NativeStep, NativeReceiveError>, String> {
        let (StoredCheckpoint { root, format }, _) = transfer.pin.clone().expect("a checkpoint is pinned");
        let (receiver, _) = transfer.receiver.as_mut().expect("the offer was taken");
        let mut exporter = PageStreamExporter::new(root.clone(), format, receiver.position());
        let PageStreamStep::Starts(from) = export(&mut exporter, &self.members[&transfer.sources[0]].disk)? else {
            return Err("a page stream has no start".into());
        };
        self.report.resumed_snapshots += u64::from(from.pages > 0);
        let head = PageStreamHead {
            index: root.fields().applied_index,
            bytes: root.bytes_in_use(),
            format,
            dictionary_bytes: root.dictionary_bytes() as u64,
            from,
        };
        transfer.exporter = Some(exporter);
        let checked = self.requirements(message).check(&head);
        let begun = checked.and_then(|()| self.on_receiver(message.to, |disk| receiver.begin(disk, head)));
        Ok(begun.map(|()| NativeStep::Continue(self.network.delay_us())))
    }

    /// Sends the next part, or only its beginning, or an altered one.
    fn send_pages(
        &mut self,
        transfer: &mut NativeTransfer,
        message: &Message,
    ) -> Result<Result<NativeStep, NativeReceiveError>, String> {
        let exporter = transfer.exporter.as_mut().expect("a connection is open");
        let PageStreamStep::Part(mut part) = export(exporter, &self.members[&transfer.sources[0]].disk)? else {
            return self.finish_native(transfer, message);
        };
        let has_faults = self.has_random_faults();
        let (at, is_altered) = (
            self.transfer_random.below(part.len() as u64) as usize,
            has_faults && self.transfer_random.below(30) == 0,
        );
        if is_altered {
            part[at] ^= 1;
        } else if self.network.breaks() || has_faults && self.transfer_random.below(5) == 0 {
            part.truncate(at);
            transfer.exporter = None;
        }
        let (receiver, _) = transfer.receiver.as_mut().expect("the offer was taken");
        let written = self.on_receiver(message.to, |disk| {
            receiver.append(disk, &part)?;
            receiver.flush(disk)
        });
        match written {
            Ok(_) if is_altered => Err(format!("member {} accepted an altered page stream", message.to)),
            Err(NativeReceiveError::Page(error)) if !is_altered => {
                Err(format!("member {} refused an intact page stream: {error}", message.to))
            }
            written => {
                if written.is_ok() && self.network.sending_us(transfer.sources[0], message.to, part.len()) > 0 {
                    transfer.unsent_bytes = part.len() as u64;
                }
                Ok(written.map(|_| NativeStep::Continue(self.network.delay_us())))
            }
        }
    }

    fn finish_native(
        &mut self,
        transfer: &mut NativeTransfer,
        message: &Message,
    ) -> Result<Result<NativeStep, NativeReceiveError>, String> {
        let (to, requirements) = (message.to, self.requirements(message));
        let (receiver, _) = transfer.receiver.take().expect("the offer was taken");
        let position = match self.on_receiver(to, |disk| receiver.finish(disk, &requirements)) {
            Ok(position) => position,
            Err(error) => return Ok(Err(error)),
        };
        if position.index < message.get_snapshot().get_metadata().index {
            return Err(format!(
                "member {to} has fetched a snapshot from before the leader's retained log"
            ));
        }
        let (pinned, _) = transfer.pin.take().expect("a checkpoint is pinned");
        let member = self.members.get_mut(&to).expect("the member is up");
        let (path, volume) = (directory().join(RECEIVED_FILE), member.disk.volume());
        let file = volume.resolve(&path).and_then(|inode| volume.contents(inode));
        let bytes = file.map_err(|error| format!("the received file: {error}"))?.allocated();
        if bytes > pinned.root.bytes_in_use() {
            return Err(format!("a snapshot takes {bytes} bytes, more than its source uses"));
        }
        if self.canary == InjectedBug::SourcesIdentity {
            let disk = &mut member.disk.helper(u64::MAX);
            if let Ok(mut store) = PageStore::open(disk, &path, Options::new(0..8, SKIP_SECRETS)) {
                drop(store.run(disk, CheckpointInput::new(pinned.root.fields().clone(), 0)));
            }
        }
        self.report.native_snapshots += 1;
        Ok(Ok(NativeStep::Fetched(position)))
    }
}
