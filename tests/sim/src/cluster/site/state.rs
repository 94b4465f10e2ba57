//! A site's state and its event loop.

use super::host::{ALL, Host, Mode, Process, seat};
use super::transport::Sender;
use crate::cluster::member::Member;
use crate::cluster::world::mix::configure;
use crate::cluster::{Feature, InjectedBug};
use crate::driver::stream;
use raft::eraftpb::Message;
use ringd_disk::medium::SeededRng;
use ringd_log_core::RepairAllowance;
use ringd_log_core::assembly::known_peers::KnownPeers;
use ringd_log_core::assembly::presence::BootstrapFlags;
use ringd_log_core::mailbox::messages::Request;
use ringd_log_core::peer_protocol::messages::TransportEvent;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt::Display;
use std::ops::{Index, IndexMut};
use std::time::Duration;

/// The transport's pause between two dials. Everything but the log cores advances in these steps.
pub const TICK_US: u64 = 100_000;
pub const PROBE_INTERVAL_US: u64 = 500_000;
pub const TOKEN: &str = "etcd-cluster";

/// The events of a run that has passed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SiteStats {
    pub acknowledged: u64,
    pub bootstraps: u64,
    pub set_aside: u64,
    pub replaced_volumes: u64,
    pub restores: u64,
    pub proxy_responses: u64,
    /// Visits of an unknown peer to a cluster that was serving.
    pub visits: u64,
    pub followed_advice: u64,
    pub recoveries: u64,
    pub moves: u64,
    pub refused_starts: u64,
    /// Probes that found two ready clusters, within the grace period.
    pub rivalries: u64,
}

#[derive(Default)]
pub struct Faults {
    pub proxy: Option<(Option<usize>, u16)>,
    pub split: Option<usize>,
    pub healed_us: u64,
}

/// The facts that only the simulation knows.
#[derive(Default)]
pub struct Truth {
    /// The acknowledged writes, except those that a fault or a restore has given up.
    pub writes: BTreeSet<u64>,
    /// The IDs whose removal any member has applied.
    pub removed: BTreeSet<u64>,
    /// Since when two clusters are ready that can reach each other.
    pub rivalry_us: Option<u64>,
    /// Each lineage's ID with each member that has served in it.
    pub served: BTreeSet<(u64, u64)>,
    /// The hosts from and to which a member has moved.
    pub moves: Vec<(usize, usize)>,
}

pub struct Site {
    hosts: BTreeMap<usize, Host>,
    pub canary: InjectedBug,
    pub random: SeededRng,
    pub now_us: u64,
    /// The number of hosts that the operator wants.
    pub size: usize,
    pub obeyed_us: u64,
    pub backups: Vec<Vec<u8>>,
    pub faults: Faults,
    /// Each raft message in flight, with its arrival time, its sender's cluster ID and standing, and its destination.
    pub in_flight: VecDeque<(u64, Sender, usize, Message)>,
    pub truth: Truth,
    tokens: u64,
    pub journal: Vec<String>,
    pub stats: SiteStats,
}

impl Index<usize> for Site {
    type Output = Host;

    fn index(&self, host: usize) -> &Host {
        &self.hosts[&host]
    }
}

impl IndexMut<usize> for Site {
    fn index_mut(&mut self, host: usize) -> &mut Host {
        self.hosts.get_mut(&host).expect("the host exists")
    }
}

impl Site {
    pub fn new(seed: u64, canary: InjectedBug) -> Site {
        let mut random = stream(seed, "site");
        let features = Vec::from_iter(random.coin().then_some(Feature::ShortLogs));
        let mut plan = configure(seed, &features, InjectedBug::None, true);
        plan.strict_reconfiguration = true;
        plan.segment_bytes = Some(64 << 10);
        let create = |number: usize| {
            let mut member = Member::new(number as u64, &[], &plan, &mut random);
            member.assemble_in(&seat(number), false);
            member.boot.repair.allowance = Some(RepairAllowance::default());
            member.is_tainted = true;
            let host = Host {
                member,
                list: Vec::new(),
                token: TOKEN,
                mode: Mode::Auto,
                forces_new_cluster: false,
                restoration: None,
                process: Process::default(),
                known_peers: KnownPeers::new(seat(number), String::new(), BootstrapFlags::default(), Duration::ZERO),
                restart_us: None,
                image: None,
            };
            (number, host)
        };
        Site {
            hosts: ALL.map(create).collect(),
            random,
            now_us: 0,
            canary,
            size: 0,
            obeyed_us: 0,
            backups: Vec::new(),
            faults: Faults::default(),
            in_flight: VecDeque::new(),
            truth: Truth::default(),
            tokens: 0,
            journal: Vec::new(),
            stats: SiteStats::default(),
        }
    }

    pub fn now(&self) -> Duration {
        Duration::from_micros(self.now_us)
    }

    /// The journal and the hosts' states, for a failure's message.
    pub fn describe(&mut self) -> String {
        for host in ALL {
            let Host { list, process, .. } = &self[host];
            let state = match self[host].core() {
                Some(core) => {
                    let own = core.member_report();
                    let members = own.members.iter().map(|one| (&one.name, one.id as u16, one.is_learner));
                    let ids = [own.cluster_id, own.id, own.leader].map(|id| id as u16);
                    let log = [own.last_term, own.last_index, own.applied_index];
                    format!(
                        "IDs {ids:x?}, log {log:?}, {:?}, {:x?}, {:x?}",
                        core.states(),
                        core.standing().get(),
                        Vec::from_iter(members)
                    )
                }
                None if self[host].is_supervised() => "no member".to_string(),
                None => continue,
            };
            self.note(format!("m{host} lists {list:?}: {state}, {:?}", process.obstacle));
        }
        self.journal.join("\n")
    }

    pub fn note(&mut self, event: impl Display) {
        self.journal
            .push(format!("{:7.1} s: {event}", self.now_us as f64 / 1e6));
    }

    pub fn request(&mut self, host: usize, request: impl FnOnce(u64) -> Request) {
        self.tokens += 1;
        if let Some(host) = self.hosts.get_mut(&host).filter(|host| host.core().is_some()) {
            host.member.requests.push(request(self.tokens));
            host.member.wake(self.now_us);
        }
    }

    pub fn notify(&mut self, host: usize, event: TransportEvent) {
        if let Some(host) = self.hosts.get_mut(&host).filter(|host| host.core().is_some()) {
            host.member.inbox.push(event);
            host.member.wake(self.now_us);
        }
    }

    pub fn run_for(&mut self, time_us: u64) -> Result<(), String> {
        (0..time_us.div_ceil(TICK_US)).try_for_each(|_| self.tick())
    }

    fn tick(&mut self) -> Result<(), String> {
        let end_us = self.now_us + TICK_US;
        while let Some(next_us) = self.next_event_us().filter(|next_us| *next_us < end_us) {
            self.now_us = self.now_us.max(next_us);
            self.deliver_due_messages();
            for host in ALL {
                if self[host].core().is_some() && self[host].member.wake_us <= self.now_us {
                    self.iterate(host)?;
                }
            }
        }
        self.now_us = end_us;
        for host in ALL {
            self.supervise(host)?;
            self.drive_round(host)?;
            self.end_listening(host)?;
            self.dial_peers(host);
            self.call_former_urls(host);
        }
        if self.now_us.is_multiple_of(PROBE_INTERVAL_US) {
            ALL.for_each(|host| self.probe(host));
            self.check_rivalry()?;
            self.check_data()?;
        }
        Ok(())
    }

    fn next_event_us(&self) -> Option<u64> {
        let running = self.hosts.values().filter(|host| host.core().is_some());
        let arrival = self.in_flight.front().map(|(at_us, ..)| *at_us);
        running.map(|host| host.member.wake_us).chain(arrival).min()
    }

    fn iterate(&mut self, host: usize) -> Result<(), String> {
        let member = &mut self.hosts.get_mut(&host).expect("the host exists").member;
        let output = member.iterate(self.now_us);
        let removed = member.core.iter().flat_map(|core| core.state().members().removed());
        self.truth.removed.extend(removed);
        for reply in output.replies {
            self.on_reply(host, reply)?;
        }
        if let Some(end) = output.end {
            return self.on_exit(host, end);
        }
        for id in output.disconnects {
            self[host].process.connected.remove(&id);
            self[host].process.streams.remove(&id);
        }
        self.stage_snapshot(host);
        for message in output.messages {
            self.send(host, message);
        }
        let mut snapshots = output.snapshots.into_iter();
        snapshots.try_for_each(|(message, export)| self.send_snapshot(host, message, export))
    }
}
