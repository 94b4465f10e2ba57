//! The peer transport between hosts. Lost messages and broken snapshots are left to the other cluster runs.

use super::host::{Phase, host_of, seat};
use super::state::Site;
use crate::cluster::world::snapshots::{SnapshotTransfer, directory};
use raft::eraftpb::Message;
use ringd_log_core::assembly::presence::proves_removal;
use ringd_log_core::consensus::replica::Identity;
use ringd_log_core::core::LogCore;
use ringd_log_core::lineage::{Contact, Meeting, Standing};
use ringd_log_core::mailbox::messages::Request;
use ringd_log_core::peer_protocol::messages::{SnapshotInstallDecision, TransportEvent};
use ringd_log_core::snapshots::receiver::{self, SnapshotReceiver};
use ringd_state_machine::state::backend::EtcdDbExporter;

const LATENCY_US: u64 = 500;
pub const PROXY_BODY: &str = "<html>denied</html>";

/// The fate of a request to a peer port.
#[derive(PartialEq)]
pub enum Link {
    Open,
    Cut,
    Proxy(u16),
}

/// What a request says about its sender.
pub struct Sender {
    cluster_id: u64,
    standing: Standing,
}

impl Site {
    pub fn link(&self, from: usize, to: usize) -> Link {
        match self.faults.proxy {
            _ if self.faults.split.is_some_and(|last| (from <= last) != (to <= last)) => Link::Cut,
            Some((host, status)) if host.is_none_or(|host| host == to) => Link::Proxy(status),
            _ => Link::Open,
        }
    }

    /// Opens a host's streams, and polls the profiles of its peers.
    pub fn dial_peers(&mut self, host: usize) {
        let Some(own) = self[host].core().map(LogCore::identity) else {
            return;
        };
        for (id, peer) in Vec::from_iter(self[host].peers()) {
            let link = self.link(host, peer);
            let status = match link {
                Link::Open => {
                    let status = self.accept_stream(peer, id, own, self[host].standing(), host);
                    status.inspect(|status| self.meet_responder(host, id, peer, *status))
                }
                Link::Cut => None,
                Link::Proxy(status) => {
                    self.stats.proxy_responses += 1;
                    Some(status)
                }
            };
            let is_removed = match (&link, status) {
                (Link::Proxy(status), _) => proves_removal(*status, PROXY_BODY, None, own.cluster_id),
                (_, Some(410)) => proves_removal(
                    410,
                    "removed member",
                    Some(&format!("{:x}", own.cluster_id)),
                    own.cluster_id,
                ),
                _ => false,
            };
            if is_removed {
                self.notify(host, TransportEvent::Removed { by: id });
            }
            let is_connected = link == Link::Open && matches!(status, Some(200 | 404));
            let connected = &mut self[host].process.connected;
            if is_connected && connected.insert(id) {
                let features = self[peer].member.features();
                self.notify(host, TransportEvent::Connected { id, is_connected });
                self.notify(host, TransportEvent::Supports { id, features });
            } else if !is_connected && connected.remove(&id) {
                self.notify(host, TransportEvent::Connected { id, is_connected });
            }
            if is_connected
                && (self[host].member.core.as_mut()).is_some_and(|core| core.autopilot().needs_profiles())
                && let Some(core) = &mut self[peer].member.core
            {
                let profile = core.autopilot().own_profile();
                self.request(host, |_| Request::PeerProfile { profile });
            }
        }
    }

    /// Tells a host of a process's standing, as `peers::transport::driver::meetings` does.
    fn meet(&mut self, host: usize, id: u64, contact: Contact, standing: Standing, is_admitted: bool) {
        let meeting = Meeting {
            id,
            contact,
            standing,
            is_admitted,
        };
        self.notify(host, TransportEvent::Met(Box::new(meeting)));
    }

    /// Handles the response of `peer` to the stream request of `host` for the member `id`.
    fn meet_responder(&mut self, host: usize, id: u64, peer: usize, status: u16) {
        let [own, other] = [host, peer].map(|host| self[host].core().expect("it runs").identity());
        let standing = self[peer].standing();
        let is_fellow = self[host].standing().admits(&standing).is_ok();
        let contact = if own.cluster_id == other.cluster_id {
            Contact::Peer
        } else {
            Contact::OtherCluster
        };
        let is_open = status == 200 && self[host].process.connected.contains(&other.member_id);
        if !is_open || !is_fellow {
            let id = if contact == Contact::Peer { other.member_id } else { id };
            self.meet(host, id, contact, standing, status == 200 && is_fellow);
        }
    }

    /// Calls the hosts from which a host's member has moved.
    pub fn call_former_urls(&mut self, host: usize) {
        for peer in Vec::from_iter(self[host].member.former_urls.iter().map(|url| host_of(url))) {
            let own = self[host].core().expect("its process calls").identity();
            if peer != host && self.link(host, peer) == Link::Open {
                self.accept_stream(peer, own.member_id, own, self[host].standing(), host);
                if self[peer].core().is_some_and(|core| core.identity() == own) {
                    self.meet(host, own.member_id, Contact::Peer, self[peer].standing(), false);
                }
            }
        }
    }

    /// The response of `host` to a stream request for the member `id`.
    pub fn accept_stream(
        &mut self,
        host: usize,
        id: u64,
        caller: Identity,
        standing: Standing,
        address: usize,
    ) -> Option<u16> {
        if let Phase::Listening(directory) = self[host].process.phase
            && directory.yields_to(caller.member_id, id, &standing)
        {
            self.refuse_start(host, "a cluster calls it");
        }
        let now = self.now();
        self[host]
            .known_peers
            .note_call(caller.member_id, &seat(address).peer_urls, now);
        let core = self[host].core()?;
        let members = core.state().members();
        if core.identity().cluster_id != caller.cluster_id {
            if caller.member_id != id {
                self.meet(host, id, Contact::OtherCluster, standing, false);
            }
            return Some(412);
        }
        let own = self[host].standing();
        let is_removed = members.is_removed(caller.member_id);
        if own.admits(&standing).is_err() || caller == core.identity() {
            let status = if is_removed && own.is_recovered_from(&standing) {
                410
            } else {
                412
            };
            self.meet(host, caller.member_id, Contact::Peer, standing, false);
            return Some(status);
        }
        if is_removed {
            return Some(410);
        }
        if core.identity().member_id != id {
            return Some(412);
        }
        let status = members.get(caller.member_id).map_or(404, |_| 200);
        if status == 404 || self[host].process.streams.get(&caller.member_id) != Some(&address) {
            self.meet(host, caller.member_id, Contact::Peer, standing, true);
        }
        // Two processes with one ID take the stream from each other.
        if !self[host].process.streams.contains_key(&caller.member_id) || self.random.coin() {
            self[host].process.streams.insert(caller.member_id, address);
        }
        Some(status)
    }

    fn accepts(&self, host: usize, sender: &Sender, message: &Message) -> bool {
        let identity = Identity {
            cluster_id: sender.cluster_id,
            member_id: message.to,
        };
        let is_fellow = self[host].standing().admits(&sender.standing).is_ok();
        let takes = |core: &LogCore| core.identity() == identity && !core.state().members().is_removed(message.from);
        is_fellow && self[host].core().is_some_and(takes)
    }

    /// The sender, and the host that takes its message.
    fn destination(&self, from: usize, message: &Message) -> Option<(Sender, usize)> {
        let sender = Sender {
            cluster_id: self[from].core()?.identity().cluster_id,
            standing: self[from].standing(),
        };
        let to = self[from].route(message.to)?;
        (self.link(from, to) == Link::Open && self.accepts(to, &sender, message)).then_some((sender, to))
    }

    pub fn send(&mut self, from: usize, message: Message) {
        let at_us = self.now_us + LATENCY_US;
        match self.destination(from, &message) {
            Some((sender, to)) => self.in_flight.push_back((at_us, sender, to, message)),
            None => {
                self[from].process.streams.remove(&message.to);
                self[from].member.inbox.push(TransportEvent::Unreachable(message.to));
            }
        }
    }

    pub fn deliver_due_messages(&mut self) {
        while let Some((_, sender, to, message)) = self.in_flight.pop_front_if(|next| next.0 <= self.now_us) {
            if self.accepts(to, &sender, &message) {
                // Without a stream, each message is a request of its own.
                if !self[to].process.connected.contains(&message.from) {
                    self.meet(to, message.from, Contact::Peer, sender.standing, true);
                }
                self.notify(to, TransportEvent::Message(Box::new(message)));
            }
        }
    }

    pub fn export(&self, host: usize, export: EtcdDbExporter) -> Result<Vec<u8>, String> {
        let mut transfer = SnapshotTransfer::bbolt(Message::default(), export, 0, self.now_us);
        let mut bytes = Vec::new();
        while let Some(part) = transfer.part(Some(&self[host].member.disk))? {
            bytes.extend(part);
        }
        Ok(bytes)
    }

    pub fn send_snapshot(&mut self, from: usize, message: Message, export: EtcdDbExporter) -> Result<(), String> {
        let id = message.to;
        let destination = self.destination(from, &message);
        let destination = destination.filter(|(_, to)| !self[*to].member.is_receiving);
        let received = destination.is_some();
        if let Some((sender, to)) = destination {
            self.meet(to, message.from, Contact::Peer, sender.standing, true);
            let bytes = self.export(from, export)?;
            let member = &mut self[to].member;
            member.is_receiving = true;
            let compression = member.compression();
            let disk = &mut member.disk.helper(u64::MAX);
            let mut receiver = SnapshotReceiver::begin(disk, &directory(), message).expect("the disk works");
            receiver.append(disk, &bytes).expect("the disk works");
            let (snapshot, _) = receiver.finish(disk, compression).expect("the snapshot is intact");
            self.notify(to, TransportEvent::Snapshot(snapshot));
        }
        self[from]
            .member
            .inbox
            .push(TransportEvent::SnapshotSent { id, received });
        Ok(())
    }

    /// Carries out a member's decision on the snapshot that it has received.
    pub fn stage_snapshot(&mut self, host: usize) {
        let member = &mut self[host].member;
        let Some(decision) = member.decision.take() else { return };
        member.is_receiving = false;
        if decision == Ok(SnapshotInstallDecision::Install) {
            let staged = receiver::stage(&mut member.disk.helper(u64::MAX), &directory());
            self.notify(host, TransportEvent::SnapshotStaged(staged));
        } else {
            receiver::discard(&mut member.disk.helper(u64::MAX), &directory());
        }
    }
}
