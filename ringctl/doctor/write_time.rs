//! Where the writes of the last minute have spent their time.
//!
//! A member knows only that a write has waited for its peers. What the same entries have waited for on those peers
//! tells how much of that was their disks and CPUs, and the rest was the network.

use super::cluster_probe::{ClusterProbe, Member};
use super::limits::STALLED_SECONDS;
use super::text::seconds;
use ringctl_online::metrics::{Scrape, WAL_SYNCS};
use ringd_log_core::write_time::WritePart;
use serde::Serialize;
use std::collections::BTreeMap;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Part {
    Admission,
    OwnDisk,
    Network,
    QuorumDisks,
    Cpu,
    Apply,
}

/// The mean times of one member, in seconds.
#[derive(Default)]
pub(super) struct MemberTimes {
    name: String,
    is_voter: bool,
    is_leader: bool,
    writes: f64,
    /// Indexed by [`WritePart`].
    of_write: [f64; 5],
    /// What any entry has waited for on this member.
    pub disk: f64,
    pub cpu: f64,
    pub apply: f64,
    /// The length of all its stalls.
    pub stalled: f64,
}

impl MemberTimes {
    /// `None` for etcd and an older ringd.
    pub(super) fn of(metrics: &Scrape) -> Option<MemberTimes> {
        let part = |name, part: WritePart| {
            let mut all = metrics.series(name).iter();
            let series = all.find(|series| series.label("part").as_deref() == Some(part.name()));
            series.map_or(0.0, |series| series.value)
        };
        let [disk, cpu, apply] = WritePart::OF_ENTRIES.map(|each| part("ringd_recent_entry_seconds", each));
        Some(MemberTimes {
            writes: metrics.value("ringd_recent_writes")?,
            of_write: WritePart::ALL.map(|each| part("ringd_recent_write_seconds", each)),
            disk,
            cpu,
            apply,
            stalled: metrics.value("ringd_recent_cpu_stall_seconds")?,
            ..MemberTimes::default()
        })
    }

    fn of_member(member: &Member) -> Option<MemberTimes> {
        let probe = member.probe.as_ref().ok()?;
        let metrics = probe.metrics().ok()?;
        let times = MemberTimes::of(metrics).unwrap_or_else(|| MemberTimes {
            disk: metrics.histogram(WAL_SYNCS, None).map_or(0.0, |syncs| syncs.mean),
            ..MemberTimes::default()
        });
        Some(MemberTimes {
            name: member.name(),
            is_voter: member.is_voter(),
            is_leader: probe.is_leader(),
            ..times
        })
    }

    pub(super) fn is_starved(&self) -> bool {
        self.stalled >= STALLED_SECONDS
    }

    /// The wait of all entries for the disk of `last` that cannot have been spent by this member's writes.
    fn unspent_disk_seconds(&self, last: &MemberTimes) -> f64 {
        let [_, own_disk, peers, ..] = self.of_write;
        (last.disk - own_disk - peers).max(0.0) * self.writes
    }

    /// The parts of a write of this member's clients, each with the member that has caused it. `voters` are in the
    /// order of their disks' speed. Takes from `unspent` what this member's writes have spent.
    fn parts<'a>(
        &'a self,
        voters: &[&'a MemberTimes],
        quorum: usize,
        unspent: &mut f64,
    ) -> Vec<(Part, &'a MemberTimes, f64)> {
        let [admission, own_disk, mut peers, cpu, apply] = self.of_write;
        let mut parts = vec![
            (Part::Admission, self, admission),
            (Part::OwnDisk, self, own_disk),
            (Part::Cpu, self, cpu),
            (Part::Apply, self, apply),
        ];
        let mut explain = |part, member, time: f64| {
            let time = time.clamp(0.0, peers.max(0.0));
            peers -= time;
            parts.push((part, member, time));
            time
        };
        // The disks sync at the same time, so only the excess over this member's own counts.
        if let Some(last) = voters.get(quorum.saturating_sub(1)) {
            explain(Part::QuorumDisks, *last, last.disk - own_disk);
            *unspent -= self.writes * explain(Part::QuorumDisks, *last, *unspent / self.writes);
        }
        // A follower depends on the leader, and the leader on the last follower of the fastest quorum.
        let mut voters = voters.to_vec();
        voters.retain(|voter| voter.is_leader != self.is_leader);
        voters.sort_by(|one, other| (one.stalled.total_cmp(&other.stalled)).then(one.cpu.total_cmp(&other.cpu)));
        if let Some(peer) = voters.get(if self.is_leader { quorum.saturating_sub(2) } else { 0 }) {
            // A stalled peer does not see the messages that wait in its sockets.
            explain(Part::Cpu, *peer, if peer.is_starved() { f64::MAX } else { peer.cpu });
            explain(Part::Apply, *peer, peer.apply);
        }
        explain(Part::Network, self, f64::MAX);
        parts
    }
}

/// The writes of all members' clients.
#[derive(Serialize)]
pub(crate) struct WriteTime {
    pub count: u64,
    pub mean_seconds: f64,
    /// The shares of the mean.
    part_seconds: BTreeMap<Part, f64>,
    largest_part: Part,
    /// The member that has caused most of the largest part.
    member: String,
    #[serde(skip)]
    is_leader: bool,
}

impl WriteTime {
    /// `None` if no member reports a write.
    pub(super) fn of(cluster_probe: &ClusterProbe) -> Option<WriteTime> {
        let members = Vec::from_iter(cluster_probe.members.iter().filter_map(MemberTimes::of_member));
        WriteTime::split(&members, cluster_probe.quorum())
    }

    fn split(members: &[MemberTimes], quorum: usize) -> Option<WriteTime> {
        let count: f64 = members.iter().map(|member| member.writes).sum();
        let mut part_seconds = BTreeMap::new();
        let mut by_member = BTreeMap::new();
        let mut voters = Vec::from_iter(members.iter().filter(|member| member.is_voter));
        voters.sort_by(|one, other| one.disk.total_cmp(&other.disk));
        // A disk's mean spreads a rare stall over all entries, although the writes of one member have waited for it.
        let mut unspent = voters.get(quorum.saturating_sub(1)).map_or(0.0, |last| {
            members.iter().map(|member| member.unspent_disk_seconds(last)).sum()
        });
        for writer in members.iter().filter(|member| member.writes > 0.0) {
            for (part, member, time) in writer.parts(&voters, quorum, &mut unspent) {
                let share = time * writer.writes / count;
                *part_seconds.entry(part).or_default() += share;
                *by_member.entry((part, &member.name, member.is_leader)).or_default() += share;
            }
        }
        let largest_part = *largest(part_seconds.iter())?;
        let (_, member, is_leader) = *largest(by_member.iter().filter(|((part, ..), _)| *part == largest_part))?;
        Some(WriteTime {
            count: count as u64,
            mean_seconds: part_seconds.values().sum(),
            part_seconds,
            largest_part,
            member: member.clone(),
            is_leader,
        })
    }

    pub(super) fn sentence(&self) -> String {
        let member = &self.member;
        let cause = match self.largest_part {
            Part::Admission => format!("admission at {member}"),
            Part::OwnDisk => format!("the disk of {member}"),
            Part::Network if self.is_leader => format!("the network between {member} and its followers"),
            Part::Network => format!("the network between {member} and the leader"),
            Part::QuorumDisks => format!("the quorum's disks, of which that of {member} is the last"),
            Part::Cpu => format!("a CPU at {member}"),
            Part::Apply => format!("apply at {member}"),
        };
        let mean = seconds(self.mean_seconds);
        let part = seconds(self.part_seconds[&self.largest_part]);
        format!("In the last minute a write took {mean}, and waited longest ({part}) for {cause}.")
    }
}

fn largest<'a, K>(times: impl Iterator<Item = (&'a K, &'a f64)>) -> Option<&'a K> {
    times.max_by(|one, other| one.1.total_cmp(other.1)).map(|(key, _)| key)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// m1 leads, and only `writer` has clients, whose writes wait 60 ms for the peers.
    fn cause(writer: usize, change: impl Fn(&mut [MemberTimes; 3])) -> (Part, String) {
        let mut members = [0, 1, 2].map(|index| MemberTimes {
            name: format!("m{}", index + 1),
            is_voter: true,
            is_leader: index == 0,
            writes: if index == writer { 100.0 } else { 0.0 },
            of_write: [0.0, 0.001, 0.06, 0.0, 0.0],
            disk: 0.001,
            ..MemberTimes::default()
        });
        change(&mut members);
        let time = WriteTime::split(&members, 2).unwrap();
        assert!((time.mean_seconds - 0.061).abs() < 1e-9, "{}", time.mean_seconds);
        (time.largest_part, time.member)
    }

    #[test]
    fn peer_is_blamed_only_if_the_write_needs_it() {
        let named = |part, member: &str| (part, member.to_string());
        assert_eq!(cause(0, |_| {}), named(Part::Network, "m1"));
        assert_eq!(cause(0, |members| members[2].disk = 0.06), named(Part::Network, "m1"));
        let both_disks = |members: &mut [MemberTimes; 3]| {
            members[1].disk = 0.09;
            members[2].disk = 0.06;
        };
        assert_eq!(cause(0, both_disks), named(Part::QuorumDisks, "m3"));
        assert_eq!(cause(1, |members| members[0].stalled = 30.0), named(Part::Cpu, "m1"));
        assert_eq!(
            cause(1, |members| members[2].stalled = 30.0),
            named(Part::Network, "m2")
        );
        assert_eq!(
            cause(0, |members| members[2].stalled = 30.0),
            named(Part::Network, "m1")
        );
        assert!(WriteTime::split(&[MemberTimes::default()], 1).is_none());
    }

    #[test]
    fn stall_of_the_disks_during_one_members_write_is_not_the_network() {
        // Each member has ten writes. One of the leader's waits 300 ms for the peers.
        let members = |followers_disk| {
            [0, 1, 2].map(|index| MemberTimes {
                is_voter: true,
                is_leader: index == 0,
                writes: 10.0,
                of_write: [0.0, 0.001, if index == 0 { 0.03 } else { 0.0 }, 0.0, 0.0],
                disk: if index == 0 { 0.001 } else { followers_disk },
                ..MemberTimes::default()
            })
        };
        for (followers_disk, part) in [(0.011, Part::QuorumDisks), (0.001, Part::Network)] {
            let time = WriteTime::split(&members(followers_disk), 2).unwrap();
            assert_eq!(time.largest_part, part);
            assert!(
                (time.part_seconds[&part] - 0.01).abs() < 1e-9,
                "{:?}",
                time.part_seconds
            );
        }
    }
}
