//! Every feature at once: three members with TLS, authentication, quotas by prefix, deltas and kubeadm's flags serve
//! updates of 10 KB on slow disks, while one member at a time is killed, frozen or corrupted.
//!
//! `RINGD_COMBINED_SECONDS` sets the length, though every kind of fault occurs at least once. `RINGD_SEED`
//! repeats the faults of a run.

mod load;
mod upgrade;

use crate::repair::random::{await_clean_pass, corrupt};
use load::{Load, StoredObject};
use ringd_disk::medium::SeededRng;
use ringd_proto::authpb::permission::Type;
use ringd_proto::{etcdserverpb as pb, ringdpb};
use std::path::Path;
use std::time::{Duration, Instant};
use std::{fs, thread};
use support::certificates::{CertificateAuthority, TlsFiles, as_args};
use support::cluster::Cluster;
use support::grpc::Channel;
use support::pass_through::PassThroughFuseMount;
use support::server::Program;
use support::updates::{OBJECT_BYTES, delta_entries};
use support::{block_on, etcd, number_from_environment, users, wait};

/// What kubeadm passes besides addresses and certificates.
const KUBEADM: [&str; 3] = [
    "--feature-gates=InitialCorruptCheck=true",
    "--snapshot-count=10000",
    "--watch-progress-notify-interval=5s",
];
/// By default, a member would find corruption within twelve hours, and repair three a day.
const ACCELERATED: [&str; 4] = [
    "--scrub-interval=1s",
    "--self-repair-limit=1000",
    "--bcrypt-cost=4",
    "--log-level=info",
];
/// Sync times in milliseconds. Those of the quorum are at most half the election timeout, so that writes must go on.
const VICTIM_SYNCS: [u64; 6] = [0, 20, 300, 600, 1200, 1500];
const QUORUM_SYNCS: [u64; 8] = [0, 0, 0, 1, 5, 20, 100, 500];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    SlowestDisk,
    Kill,
    Freeze,
    CorruptWhileRunning,
    CorruptWhileDown,
}

const FAULTS: [Fault; 5] = [
    Fault::SlowestDisk,
    Fault::Kill,
    Fault::Freeze,
    Fault::CorruptWhileRunning,
    Fault::CorruptWhileDown,
];

struct CombinedCluster {
    // Dropped before the disks.
    cluster: Cluster,
    disks: Vec<PassThroughFuseMount>,
    _files: TlsFiles,
}

impl CombinedCluster {
    fn start(authority: &CertificateAuthority, binary: &Path) -> Option<CombinedCluster> {
        let disks: Vec<_> = (0..3).map(|_| PassThroughFuseMount::mount()).collect::<Option<_>>()?;
        let files = TlsFiles::of(authority, &authority.certify("control-plane"));
        let tls = [files.for_clients(), files.for_peers()].concat();
        let flags = [&as_args(&tls)[..], &KUBEADM, &ACCELERATED].concat();
        let mut cluster = Cluster::unstarted(&[Program::Ringd; 3], &flags);
        for (member, disk) in cluster.members.iter_mut().zip(&disks) {
            member.set_ringd_binary(binary);
            let data = disk.path().join("data");
            fs::create_dir(&data).expect("a directory");
            std::os::unix::fs::symlink(data, member.data_directory()).expect("a link");
        }
        cluster.bootstrap();
        cluster.wait();
        Some(CombinedCluster {
            cluster,
            disks,
            _files: files,
        })
    }

    fn delay_syncs(&self, milliseconds: [u64; 3]) {
        for (disk, time) in self.disks.iter().zip(milliseconds.map(Duration::from_millis)) {
            disk.delay_syncs(time);
            disk.delay_directory_syncs(time);
        }
    }

    fn assert_none_has_exited(&mut self) {
        for (number, member) in self.cluster.members.iter_mut().enumerate() {
            assert_eq!(member.exit_status(), None, "member {number} has exited by itself");
        }
    }

    /// Waits until the writers have had some more updates acknowledged.
    fn await_writes(&mut self, load: &Load, count: u64) {
        let wanted = load.acknowledged() + count;
        wait::until("writes go on", || {
            self.assert_none_has_exited();
            assert!(!load.is_over(), "a client has failed");
            (load.acknowledged() >= wanted)
                .then_some(())
                .ok_or_else(|| load.errors())
        });
    }

    /// Injects one fault, and waits until the victim has recovered without help. Returns the delta entries meanwhile.
    fn inject(&mut self, fault: Fault, load: &Load, random: &mut SeededRng) -> u64 {
        let is_leader = |member: &usize| self.cluster.sum_series(*member, "etcd_server_is_leader") == 1;
        let leader = wait::until("a leader", || (0..3).find(is_leader));
        let victim = (leader + [0, 0, 1, 2][random.below(4) as usize]) % 3;
        let mut draw = |among: &[u64]| among[random.below(among.len() as u64) as usize];
        let mut syncs = [(); 3].map(|()| draw(&QUORUM_SYNCS));
        syncs[victim] = draw(&VICTIM_SYNCS[if fault == Fault::SlowestDisk { 4 } else { 0 }..]);
        println!("{fault:?} of member {victim}, leader {leader}; syncs of {syncs:?} ms");
        let witness = (victim + 1) % 3;
        let deltas_before = delta_entries(&self.cluster.members[witness]);
        self.delay_syncs(syncs);
        thread::sleep(Duration::from_millis(random.below(1000)));

        let server = &mut self.cluster.members[victim];
        match fault {
            Fault::Kill | Fault::CorruptWhileDown => server.kill(),
            Fault::Freeze => server.signal("STOP"),
            Fault::SlowestDisk | Fault::CorruptWhileRunning => {}
        }
        // The files vary between runs, so they must not affect the later draws.
        let mut places = SeededRng::new(random.below(u64::MAX));
        if matches!(fault, Fault::CorruptWhileRunning | Fault::CorruptWhileDown) {
            println!("    {}", wait::until("a corruption", || corrupt(server, &mut places)));
        }
        thread::sleep(Duration::from_millis(random.below(2500)));
        // Half of the victims return at once, which may be in the middle of an election.
        if random.coin() {
            self.await_writes(load, load::WRITERS as u64);
        }
        let server = &mut self.cluster.members[victim];
        match fault {
            Fault::Kill | Fault::CorruptWhileDown => server.spawn().expect("a member starts"),
            Fault::Freeze => server.signal("CONT"),
            Fault::SlowestDisk | Fault::CorruptWhileRunning => {}
        }
        self.await_writes(load, 2 * load::WRITERS as u64);

        self.delay_syncs([0; 3]);
        block_on(await_clean_pass(&self.cluster.members[victim]));
        self.await_writes(load, 10 * load::WRITERS as u64);
        delta_entries(&self.cluster.members[witness]).saturating_sub(deltas_before)
    }

    fn inject_all(&mut self, load: &Load) {
        let seed = support::seed(1);
        let length = Duration::from_secs(number_from_environment("RINGD_COMBINED_SECONDS", 20));
        self.await_writes(load, 2 * (load::WRITERS * load::KEYS) as u64);
        let (began, before) = (Instant::now(), load.acknowledged());
        let (mut random, mut left, mut faults, mut deltas) = (SeededRng::new(seed), Vec::new(), 0, 0);
        while faults < FAULTS.len() || began.elapsed() < length {
            if left.is_empty() {
                left = FAULTS.to_vec();
            }
            let fault = left.swap_remove(random.below(left.len() as u64) as usize);
            print!(
                "{} s, {} updates: ",
                began.elapsed().as_secs(),
                load.acknowledged() - before
            );
            deltas += self.inject(fault, load, &mut random);
            faults += 1;
        }
        let updates = load.acknowledged() - before;
        let repairs: u64 = (0..3)
            .map(|member| self.cluster.sum_series(member, "ringd_repairs_total"))
            .sum();
        println!("{faults} faults, {repairs} repairs, {updates} updates, {deltas} delta entries");
        println!("errors that clients retried: {:#?}", load.errors());
        assert!(deltas >= updates / 2, "{deltas} of {updates} updates were deltas");
    }
}

/// Sets the quotas, fills the tenant's, and turns on authentication.
async fn configure(root: &Channel) {
    for (prefix, max_bytes) in [("/registry/*/", 1 << 30), ("/tenants/*/", 2 * OBJECT_BYTES as u64 - 1)] {
        let quota = Some(ringdpb::Quota {
            prefix: prefix.into(),
            max_bytes,
            max_keys: 10_000,
        });
        let request = ringdpb::QuotaSetRequest { quota };
        wait::until_async("a quota is set", async || {
            root.call::<()>("/ringdpb.Admin/QuotaSet", &request).await
        })
        .await;
    }
    let (name, first) = (load::USER, etcd::put("/tenants/full/first", [0; OBJECT_BYTES]));
    let made = async {
        root.call::<()>(etcd::PUT, &first).await?;
        root.call::<()>(etcd::USER_ADD, &users::user(name, name)).await?;
        root.call::<()>(etcd::ROLE_ADD, &pb::AuthRoleAddRequest { name: name.into() })
            .await?;
        root.call::<()>(
            etcd::ROLE_GRANT_PERMISSION,
            &users::permit(name, Type::Readwrite, "/", "0"),
        )
        .await?;
        root.call::<()>(etcd::USER_GRANT_ROLE, &users::grant(name, name)).await
    };
    made.await.expect("a user");
    users::enable(root).await;
}

/// Every member must have exactly the acknowledged objects, the same hash and no alarm.
async fn verify(members: &[Channel], mut objects: Vec<StoredObject>) {
    objects.sort_by(|one, other| one.key.cmp(&other.key));
    for member in members {
        let list = async || member.call(etcd::RANGE, &etcd::get_prefix("/registry/")).await;
        let listed: pb::RangeResponse = wait::until_async("a list", list).await;
        assert_eq!(listed.kvs.len(), objects.len());
        objects
            .iter()
            .zip(&listed.kvs)
            .for_each(|(object, stored)| object.assert_is(stored));
        wait::until_async("no alarm stays", async || {
            match member
                .call::<pb::AlarmResponse>(etcd::ALARM, &pb::AlarmRequest::default())
                .await
            {
                Ok(listed) if listed.alarms.is_empty() => Ok(()),
                other => Err(other),
            }
        })
        .await;
    }
    wait::until_async("the members have the same hash", async || {
        let mut hashes = Vec::new();
        for member in members {
            let hash = etcd::hash_at(member, 0).await;
            hashes.push(hash.map(|hash| (hash.hash, hash.hash_revision, hash.compact_revision)));
        }
        let are_equal = hashes.iter().all(|hash| *hash == hashes[0]) && matches!(hashes[0], Ok((_, 1.., _)));
        are_equal.then_some(()).ok_or(hashes)
    })
    .await;
}

/// Runs the clients until `disturb` returns, and then verifies the members.
fn run_under_load(
    combined: &mut CombinedCluster,
    authority: &CertificateAuthority,
    disturb: impl FnOnce(&mut CombinedCluster, &Load),
) {
    let addresses = combined.cluster.addresses();
    let [root, user] = ["root", load::USER].map(|name| authority.client(Some(&authority.certify(name))));
    let connect = async |address: &String| Channel::connect_with_tls(address, &root).await.expect("a connection");
    block_on(async { configure(&connect(&addresses[0]).await).await });

    let load = Load::new(addresses.clone(), root.clone(), user);
    let objects = thread::scope(|scope| {
        let clients = scope.spawn(|| block_on(load.run()));
        let ending = load.end_on_drop();
        disturb(combined, &load);
        drop(ending);
        clients.join().expect("no client fails")
    });
    block_on(async { verify(&futures::future::join_all(addresses.iter().map(connect)).await, objects).await });
    combined.assert_none_has_exited();
}

#[test]
fn all_features_together_lose_no_write_and_need_no_operator_under_random_faults() {
    let authority = CertificateAuthority::new("etcd-ca");
    let Some(mut combined) = CombinedCluster::start(&authority, &Program::Ringd.path()) else {
        return;
    };
    run_under_load(&mut combined, &authority, CombinedCluster::inject_all);
}
