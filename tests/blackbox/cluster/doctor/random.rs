//! The doctor's promise from the other side. Each round makes random mistakes on a new cluster. If the doctor passes
//! it, each member in turn is stopped and restarted, and the cluster must take writes throughout.
//!
//! `RINGD_DOCTOR_ROUNDS` sets the number of rounds, and `RINGD_SEED` the seed of the first.
//! `RINGD_DOCTOR_ETCD=1` mixes etcd members in. `RINGD_DOCTOR_MISTAKES`, such as `Fence,Kill`, makes those the harmful
//! ones, one a round.

use super::certificates::PeerPki;
use super::harness::{ETCD, RINGD, Ringctl};
use super::topology::restart_empty_and_alone;
use ringd_disk::medium::SeededRng;
use ringd_proto::etcdserverpb as pb;
use ringd_proto::ringdpb::standby_change_request::Action;
use ringd_proto::ringdpb::{StandbyChangeRequest, StandbyChangeResponse};
use std::fs;
use std::time::Duration;
use support::certificates::CertificateAuthority;
use support::cluster::{Cluster, LOOSE};
use support::ports::ReservedPort;
use support::proxy::PeerTrafficProxies;
use support::{block_on, etcd, number_from_environment, wait};

/// A skipped check can only make the doctor pass more clusters. The proxies admit no handshake of the doctor's.
const SKIPPED: &str = "--skip=cpu-latency,disk-latency,peer-latency,elections,certificates";

/// In the order in which they are made: the later ones can keep the cluster from serving the earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Mistake {
    // These are harmless.
    MoveLeader,
    Restart,
    Renew,
    TrustSecondCa,
    Sever,
    // These are not, or not always.
    WrongPeerUrl,
    AddAbsentVoter,
    Fence,
    NoSpace,
    Corrupt,
    WrongCertificate,
    WrongCaFile,
    EmptyKeyFile,
    ForceNewCluster,
    StartEmptyAndAlone,
    MoveDirectory,
    CutOneWay,
    CutBothWays,
    Freeze,
    Kill,
}

use Mistake::*;

const HARMLESS: [Mistake; 5] = [MoveLeader, Restart, Renew, TrustSecondCa, Sever];
const HARMFUL: [Mistake; 15] = [
    WrongPeerUrl,
    AddAbsentVoter,
    Fence,
    NoSpace,
    Corrupt,
    WrongCertificate,
    WrongCaFile,
    EmptyKeyFile,
    ForceNewCluster,
    StartEmptyAndAlone,
    MoveDirectory,
    CutOneWay,
    CutBothWays,
    Freeze,
    Kill,
];

struct Round {
    random: SeededRng,
    pki: PeerPki,
    cluster: Cluster,
    proxies: Option<PeerTrafficProxies>,
    has_etcd: bool,
    /// Where nothing listens.
    absent: ReservedPort,
}

impl Round {
    fn start(seed: u64, has_etcd: bool) -> Round {
        let (mut random, pki) = (SeededRng::new(seed), PeerPki::new(3));
        pki.renew(0);
        let mut programs = [RINGD; 3];
        if has_etcd {
            programs = [ETCD, ETCD, RINGD].map(|program| if random.coin() { program } else { ETCD });
        }
        // The doctor must reach etcd's peer ports to see their certificates.
        let has_tls = !has_etcd || random.coin();
        let mut cluster = if has_tls {
            pki.unstarted(&programs, &[LOOSE])
        } else {
            Cluster::unstarted(&programs, &[LOOSE])
        };
        let proxies = (!has_etcd || !has_tls).then(|| PeerTrafficProxies::start_cluster(&mut cluster));
        if proxies.is_none() {
            cluster.bootstrap();
            cluster.wait();
        }
        Round {
            random,
            pki,
            cluster,
            proxies,
            has_etcd,
            absent: ReservedPort::reserve(),
        }
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.random.below(choices.len() as u64) as usize]
    }

    /// The report, as an error unless the doctor exits with 0.
    fn doctor(&mut self) -> Result<(), String> {
        let (ringctl, line) = if self.has_etcd {
            let ringctl = Ringctl::at_all(&self.cluster).with("--skip=disk-space,memory,restart");
            (
                ringctl.with(&self.pki.cacert()),
                "doctor --strict --scan-etcd --election-timeout=1s",
            )
        } else {
            (Ringctl::at_all(&self.cluster), "doctor --duration=200ms")
        };
        let output = ringctl.with(SKIPPED).run(line);
        (output.code == Some(0)).then_some(()).ok_or(output.out)
    }

    fn spawn(&mut self, member: usize) {
        self.cluster.members[member].spawn().expect("it starts");
        if let Some(proxies) = &self.proxies {
            proxies.register_processes(&self.cluster);
        }
    }

    fn make(&mut self, mistake: Mistake, member: usize) {
        let other = (member + self.pick(&[1, 2])) % 3;
        let certificate = self.pick(&[0, 1, 2, 3, 4]);
        let (server, files) = (&mut self.cluster.members[member], &self.pki.members[member].1);
        let second_ca = || CertificateAuthority::new("second").pem();
        match (mistake, &self.proxies) {
            // etcd does not show the files that only its next start reads, so that check is skipped.
            (WrongCaFile | EmptyKeyFile | MoveDirectory | Fence, _) if self.has_etcd => {}
            (Sever | CutOneWay | CutBothWays, None) => {}
            (MoveLeader, _) => block_on(self.cluster.transfer_leadership(member)),
            (Restart, _) => {
                server.kill();
                self.spawn(member);
                self.cluster.wait();
            }
            (Renew, _) => self.pki.renew(member),
            (TrustSecondCa, _) => files.write("ca.crt", second_ca() + &self.pki.authority.pem()),
            (Sever, Some(proxies)) => proxies.sever(),
            (WrongPeerUrl | AddAbsentVoter | Fence | NoSpace | Corrupt, _) => self.administer(mistake, member),
            (WrongCertificate, _) => files.write("server.crt", &self.pki.mistakes(member)[certificate].0),
            (WrongCaFile, _) => files.write("ca.crt", second_ca()),
            (EmptyKeyFile, _) => files.write("server.key", ""),
            (ForceNewCluster, _) => {
                server.kill();
                server.set_overrides(&["--force-new-cluster".to_string()]);
                self.spawn(member);
            }
            (StartEmptyAndAlone, _) => restart_empty_and_alone(server),
            (MoveDirectory, _) => {
                let data = server.data_directory();
                fs::rename(&data, data.with_extension("moved")).expect("the directory is moved");
            }
            (CutOneWay, Some(proxies)) => proxies.cut(member, other),
            (CutBothWays, Some(proxies)) => {
                proxies.cut(member, other);
                proxies.cut(other, member);
            }
            (Freeze, _) => server.signal("STOP"),
            (Kill, _) => server.kill(),
        }
    }

    /// An earlier mistake may make the cluster refuse these. The doctor is judged by what the cluster does, either way.
    fn administer(&self, mistake: Mistake, member: usize) {
        let (server, id) = (&self.cluster.members[member], block_on(self.cluster.id(member)));
        let url = server.peer_url().replace(
            &server.advertised_peer_address(),
            &format!("127.0.0.1:{}", self.absent.number()),
        );
        let alarm = |kind| server.try_call::<pb::AlarmResponse>(etcd::ALARM, &etcd::raise_alarm(id, kind));
        let fence = StandbyChangeRequest {
            action: Action::Fence.into(),
            cluster_id: 0xabc,
            ..Default::default()
        };
        match mistake {
            WrongPeerUrl => drop(Ringctl::at(server).run(&format!("member update {id:x} --peer-urls={url}"))),
            AddAbsentVoter => drop(Ringctl::at(server).run(&format!("member add absent --peer-urls={url}"))),
            Fence => drop(server.try_call::<StandbyChangeResponse>("/ringdpb.Admin/StandbyChange", &fence)),
            NoSpace => drop(alarm(pb::AlarmType::Nospace)),
            _ => drop(alarm(pb::AlarmType::Corrupt)),
        }
    }

    /// Each running member takes a write, which all the others then have.
    fn assert_writes(&self, occasion: &str) {
        let running = || self.cluster.members.iter().filter(|member| member.is_started());
        for writer in running() {
            let key = format!("{occasion}/{}", writer.name());
            for member in [writer].into_iter().chain(running()) {
                let line = if member.name() == writer.name() { "put" } else { "get" };
                let value = if line == "put" { " written" } else { "" };
                wait::within(Duration::from_secs(60), &format!("{line} {key}"), || {
                    let output = Ringctl::at(member).run(&format!("{line} {key}{value}"));
                    let is_done = output.code == Some(0) && (line == "put" || output.out.contains("written"));
                    is_done.then_some(()).ok_or(output)
                });
            }
        }
    }

    fn assert_promise(&mut self) {
        self.assert_writes("before");
        let first = self.pick(&[0, 1, 2]);
        for member in (first..first + 3).map(|member| member % 3) {
            if self.random.coin() {
                self.cluster.members[member].kill();
            } else {
                self.cluster.members[member].stop();
            }
            self.assert_writes(&format!("without-{member}"));
            self.spawn(member);
            self.assert_writes(&format!("again-with-{member}"));
        }
    }
}

#[test]
fn cluster_that_the_doctor_passes_survives_the_restart_of_each_member() {
    support::confined::raise_descriptor_limit();
    // The default rounds have a wrong peer URL with a cut, a fence, and two clusters that the doctor passes.
    let first = support::seed(23);
    let chosen = std::env::var("RINGD_DOCTOR_MISTAKES").unwrap_or_default();
    let named = |name: &str| {
        HARMFUL
            .into_iter()
            .find(|mistake| format!("{mistake:?}") == name)
            .expect(name)
    };
    let mut chosen = chosen.split_terminator(',').map(named).cycle();
    let has_etcd = number_from_environment("RINGD_DOCTOR_ETCD", 0) == 1;
    for seed in (first..).take(number_from_environment("RINGD_DOCTOR_ROUNDS", 4) as usize) {
        let mut round = Round::start(seed, has_etcd);
        wait::until("the doctor passes a new cluster", || round.doctor());
        // Each harmful mistake has a member of its own, so that none hides another.
        let (victim, harmful) = (round.pick(&[0, 1, 2]), round.pick(&[0, 1, 1, 1, 2]));
        let mut mistakes = Vec::from_iter((0..harmful).map(|next| (round.pick(&HARMFUL), (victim + next) % 3)));
        if let Some(mistake) = chosen.next() {
            mistakes = vec![(mistake, victim)];
        }
        let is_harmless = mistakes.is_empty();
        mistakes.extend((0..2).map(|_| (round.pick(&HARMLESS), round.pick(&[0, 1, 2]))));
        mistakes.sort();
        eprintln!("RINGD_SEED={seed}: {mistakes:?}");
        for (mistake, member) in mistakes {
            round.make(mistake, member);
        }
        // The first report may have only the passing effects of a harmless change.
        let verdict = if is_harmless {
            wait::until("the doctor passes harmless changes", || round.doctor());
            Ok(())
        } else {
            round.doctor().or_else(|_| round.doctor())
        };
        match verdict {
            Ok(()) => round.assert_promise(),
            Err(report) => eprintln!("    {}", report.lines().next().unwrap_or_default()),
        }
    }
}
