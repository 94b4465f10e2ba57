//! An address with a volume, flags and a supervised process.

use crate::cluster::member::Member;
use ringd_disk::faulty::FaultyDisk;
use ringd_log_core::assembly::known_peers::KnownPeers;
use ringd_log_core::assembly::obstacle::Obstacle;
use ringd_log_core::assembly::presence::{BootstrapFlags, JoiningMember, Presence, Seat};
use ringd_log_core::core::LogCore;
use ringd_log_core::lineage::Standing;
use ringd_log_core::lineage::first_start::NewDirectory;
use ringd_state_machine::state::features::ClusterFeature;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

/// The operator's hosts, the unknown peer's, and both.
pub const OWN: RangeInclusive<usize> = 1..=5;
pub const UNKNOWN_PEER: usize = 6;
pub const ALL: RangeInclusive<usize> = 1..=UNKNOWN_PEER;

pub struct Host {
    pub member: Member,
    /// `--initial-cluster` and `--initial-cluster-token`.
    pub list: Vec<usize>,
    pub token: &'static str,
    pub mode: Mode,
    pub forces_new_cluster: bool,
    /// The restore of its volume, until it has served.
    pub restoration: Option<Restoration>,
    pub process: Process,
    pub known_peers: KnownPeers,
    /// When the supervisor starts the next process.
    pub restart_us: Option<u64>,
    pub image: Option<FaultyDisk>,
}

#[derive(Clone, Copy)]
pub struct Restoration {
    /// The number of members in the restored cluster.
    pub size: usize,
    /// The host's startups before the restore.
    pub lifetimes: u64,
}

/// `--initial-cluster-state`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    Auto,
    New,
    Existing,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub enum Phase {
    #[default]
    Down,
    /// It exits at every startup.
    Failing,
    Joining(JoiningMember),
    /// It would start in a new cluster, and waits for calls.
    Listening(NewDirectory),
    Member,
    Removed,
}

/// The state that ends with a host's process.
#[derive(Default)]
pub struct Process {
    pub phase: Phase,
    pub started_us: u64,
    pub has_served: bool,
    /// Whether it has its peers' responses, and the time of its next step.
    pub has_asked: bool,
    pub next_us: u64,
    /// The reason in `/readyz`, and since when one of its kind is shown.
    pub obstacle: Option<Obstacle>,
    pub obstacle_us: u64,
    /// By member ID, the host that has dialed under it last. Messages take that stream.
    pub streams: BTreeMap<u64, usize>,
    pub connected: BTreeSet<u64>,
    /// Whether the last probe's linearizable read has succeeded.
    pub has_read: bool,
    /// While it is ready, the host of its leader, which identifies its cluster even after a fork.
    pub ready_under: Option<usize>,
    pub ready_us: u64,
    /// The writes that it has acknowledged.
    pub writes: Vec<u64>,
}

pub fn seat(host: usize) -> Seat {
    Seat {
        name: format!("m{host}"),
        peer_urls: vec![format!("http://m{host}:2380")],
    }
}

/// The host that a name or a URL belongs to.
pub fn host_of(text: &str) -> usize {
    let digit = text.bytes().find(u8::is_ascii_digit);
    usize::from(digit.expect("it has the host's number") - b'0')
}

impl Host {
    pub fn core(&self) -> Option<&LogCore> {
        self.member.core.as_ref()
    }

    pub fn presence(&self) -> Option<Presence> {
        match &self.process.phase {
            _ if self.mode != Mode::Auto => None,
            Phase::Down | Phase::Failing | Phase::Listening(_) => None,
            Phase::Joining(joining) => Some(Presence::Joining(joining.clone())),
            Phase::Member => Some(Presence::Member(self.core()?.member_report())),
            Phase::Removed => Some(Presence::Removed),
        }
    }

    /// What it tells its peers about its lineage. An earlier release tells them nothing.
    pub fn standing(&self) -> Standing {
        let core = self
            .core()
            .filter(|_| self.member.features().contains(ClusterFeature::Lineage));
        core.map(|core| core.standing().get()).unwrap_or_default()
    }

    pub fn is_supervised(&self) -> bool {
        self.process.phase != Phase::Down || self.restart_us.is_some()
    }

    pub fn flags(&self) -> BootstrapFlags {
        let seats = self.list.iter().copied().map(seat);
        BootstrapFlags {
            members: seats.map(|seat| (seat.name, seat.peer_urls)).collect(),
            ..BootstrapFlags::default()
        }
    }

    /// The ID and the host of each other member of its cluster.
    pub fn peers(&self) -> impl Iterator<Item = (u64, usize)> {
        self.core().into_iter().flat_map(|core| {
            let members = core.state().members().iter();
            let others = members.filter(|member| member.id != core.identity().member_id);
            others.map(|member| (member.id, host_of(&member.peer_urls[0])))
        })
    }

    pub fn dials(&self, host: usize) -> bool {
        self.peers().any(|(_, peer)| peer == host)
    }

    pub fn knows(&self, host: usize) -> bool {
        self.mode == Mode::Auto && self.list.contains(&host) || self.dials(host)
    }

    /// The host that gets its messages for the member `id`.
    pub fn route(&self, id: u64) -> Option<usize> {
        let recorded = || self.peers().find(|(peer, _)| *peer == id).map(|(_, host)| host);
        self.process.streams.get(&id).copied().or_else(recorded)
    }
}
