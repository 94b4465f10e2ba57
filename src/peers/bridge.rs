//! Runs the peer transport on a serve core, and connects it to the log core through mailboxes.

use super::link::{LogCoreLink, PeerInput};
use super::moved::MovedPeers;
use super::repair::key_version_client::KeyVersionClient;
use super::repair::{self, difference};
use super::snapshots::bbolt_source::SnapshotSender;
use super::snapshots::install::SnapshotInstaller;
use super::snapshots::native::routes;
use super::snapshots::native::transfers::NativeSnapshots;
use super::snapshots::send;
use crate::transport::counters::TransportMetrics;
use crate::transport::identity::{LocalMemberIdentity, SourceMember};
use crate::transport::streams::LentStream;
use crate::transport::{LocalFuture, PeerClient, PeerMessageSink, SnapshotBody, Transport};
use raft::eraftpb::Message;
use ringd_log_core::limits::snapshots::SNAPSHOT_CACHE_BYTES;
use ringd_log_core::lineage::Meeting;
use ringd_log_core::peer_protocol::messages::{HashRequest, TransportCommand, TransportEvent};
use ringd_reactor::mailbox::{Receiver, Sender};
use ringd_reactor::serve::{self, PageFileReader};
use ringd_state_machine::state::backend::EtcdDbExporter;
use ringd_state_machine::state::features::FeatureSet;
use ringd_storage::pages::CompressionOptions;
use std::error::Error;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;

/// Rate limit of a snapshot to one follower.
const SNAPSHOT_BYTES_PER_SECOND: u64 = 128 << 20;

/// The peer transport's ends of the mailboxes (cross-thread queues) that connect it to the log core.
pub struct TransportMailboxEnds {
    /// Sends transport events to the log core.
    pub events: Sender<PeerInput, 1>,
    /// Receives commands from the log core.
    pub commands: Receiver<TransportCommand, 1>,
}

/// The running peer transport and its link to the log core.
pub struct RaftTransportBridge {
    transport: Transport,
    moved: MovedPeers,
    commands: Receiver<TransportCommand, 1>,
    link: Rc<LogCoreLink>,
    native: Rc<NativeSnapshots>,
    key_versions: Rc<KeyVersionClient>,
    page_file: PathBuf,
}

/// The [`PeerMessageSink`] that forwards the transport's incoming messages and delivery reports to the log core.
struct LogCoreSink {
    link: Rc<LogCoreLink>,
    installer: Rc<SnapshotInstaller>,
}

impl PeerMessageSink for LogCoreSink {
    fn step(&self, message: Message) -> bool {
        self.link.try_send(TransportEvent::Message(Box::new(message)))
    }

    fn drive(&self, stream: LentStream) {
        self.link.send_input(PeerInput::Stream(stream));
    }

    fn unreachable(&self, id: u64) {
        // The event is safe to drop: the next lost message reports the peer as unreachable again.
        self.link.try_send(TransportEvent::Unreachable(id));
    }

    fn snapshot_sent(&self, id: u64, received: bool) {
        self.link.send(TransportEvent::SnapshotSent { id, received });
    }

    fn connected(&self, id: u64, is_connected: bool) {
        self.link.send(TransportEvent::Connected { id, is_connected });
    }

    fn supports(&self, id: u64, features: FeatureSet) {
        self.link.send(TransportEvent::Supports { id, features });
    }

    fn met(&self, meeting: Meeting) -> bool {
        self.link.try_send(TransportEvent::Met(Box::new(meeting)))
    }

    fn gone(&self, id: u64) {
        // The event is safe to drop: the next refused dial repeats it.
        self.link.try_send(TransportEvent::Gone(id));
    }

    fn removed(&self, by: u64) {
        self.link.send(TransportEvent::Removed { by });
    }

    fn receive_snapshot(
        &self,
        message: Message,
        body: SnapshotBody,
    ) -> LocalFuture<'static, Result<u64, Box<dyn Error>>> {
        let installer = self.installer.clone();
        Box::pin(async move { Ok(installer.receive_bbolt(message, body).await?) })
    }
}

impl RaftTransportBridge {
    /// Starts the peer transport on the calling thread.
    ///
    /// Snapshots are sent from `page_file` and received into its directory.
    pub fn start(
        local: LocalMemberIdentity,
        moved: MovedPeers,
        counters: Arc<TransportMetrics>,
        mailboxes: TransportMailboxEnds,
        page_file: &Path,
        compression: CompressionOptions,
    ) -> RaftTransportBridge {
        let link = Rc::new(LogCoreLink::new(mailboxes.events));
        let directory = page_file.parent().unwrap_or(Path::new(".")).to_path_buf();
        if let Some(difference) = difference::recorded(&directory) {
            link.send(TransportEvent::DifferenceRecorded(difference));
        }
        let installer = Rc::new(SnapshotInstaller::new(link.clone(), directory, compression));
        let native = NativeSnapshots::start(installer.clone(), counters.clone(), page_file.to_path_buf());
        let key_versions = KeyVersionClient::new(PeerClient::new(local.clone()), link.clone());
        let sink = LogCoreSink {
            link: link.clone(),
            installer,
        };
        let transport = Transport::new(local, Rc::new(sink), counters);
        routes::register(&transport, native.clone());
        transport.look_for_original(moved.own_stored_urls());
        RaftTransportBridge {
            transport,
            moved,
            commands: mailboxes.commands,
            link,
            native,
            key_versions,
            page_file: page_file.to_path_buf(),
        }
    }

    /// The transport, which serves incoming peer connections.
    pub fn transport(&self) -> &Transport {
        &self.transport
    }

    /// Whether commands from the log core are waiting.
    pub fn has_commands(&mut self) -> bool {
        !self.commands.is_empty()
    }

    /// Executes the commands that the log core has queued for the peer transport. Hashing needs the API's readers, so
    /// that is left to `compare_hashes`.
    pub fn work(&mut self, compare_hashes: impl Fn(HashRequest, Vec<SourceMember>)) {
        self.link.flush_backlog();
        while let Some(command) = self.commands.pop() {
            match command {
                TransportCommand::Messages(messages) => self.transport.send(messages),
                // Only streams carry progress hints, and the log core writes those itself.
                TransportCommand::ProgressHints { .. } => {}
                TransportCommand::Snapshot { message, root, removed } => {
                    self.send_snapshot(*message, EtcdDbExporter::new(root, removed))
                }
                TransportCommand::Repair(request) => {
                    serve::spawn(repair::snapshot::run(
                        self.native.clone(),
                        self.transport.clone(),
                        request,
                    ));
                }
                TransportCommand::FetchVersions(query) => {
                    for peer in self.transport.peers() {
                        serve::spawn(self.key_versions.clone().fetch(peer, query.clone()));
                    }
                }
                TransportCommand::CompareHashes(request) => compare_hashes(request, self.transport.peers()),
                TransportCommand::RecordDifference(found) => {
                    let directory = self.native.installer.directory.clone();
                    serve::spawn(serve::run_blocking(move || difference::record(&directory, found)));
                }
                TransportCommand::Checkpoint(report) => self.native.reported(&report),
                TransportCommand::SnapshotDecided(decision) => self.native.installer.decided(decision),
                TransportCommand::Disconnect(id) => self.transport.disconnect(id),
                TransportCommand::FormerUrls(urls) => self.transport.set_former_urls(urls),
                TransportCommand::Members { members, removed } => {
                    let is_in_use = |feature| members.iter().any(|member| member.support(feature).is_some());
                    self.transport.require_features(is_in_use);
                    let members = members.iter().map(|member| (member.id, self.moved.urls(member)));
                    self.transport.set_members(members.collect(), removed);
                }
            }
        }
    }

    fn send_snapshot(&self, message: Message, export: EtcdDbExporter) {
        let transport = self.transport.clone();
        let link = self.link.clone();
        let path = self.page_file.clone();
        serve::spawn(async move {
            match PageFileReader::open(&path).await {
                Ok((file, _)) => {
                    let source = SnapshotSender::new(export, file, SNAPSHOT_CACHE_BYTES, SNAPSHOT_BYTES_PER_SECOND);
                    send::start(&transport, message, Box::new(source));
                }
                Err(error) => {
                    tracing::warn!("failed to open the page file to send a snapshot: {error}");
                    link.send(TransportEvent::SnapshotSent {
                        id: message.to,
                        received: false,
                    });
                }
            }
        });
    }

    /// Closes all peer connections.
    pub fn stop(&self) {
        self.transport.stop();
    }
}
