//! The scenarios. Each checks that the subject has reached its state, and leaves it able to recover.

use std::fs;
use std::path::Path;
use std::process::Command;

use ringd_proto::etcdserverpb as pb;
use tempfile::NamedTempFile;

use super::run::{OTHER, Run, SUBJECT};
use crate::corruption::diverge_with;
use crate::repair::{ONE_SEGMENT, corrupt_wal, metric, overwrite};
use support::cli::ringctl_path;
use support::corruption::{KEY_ON_DISK, compare_value, fill, flip_bit};
use support::exited::ProcessOutput;
use support::server::{Program, Server};
use support::stuck::StuckCoreBug;
use support::{block_on, bump, etcd, incompressible, users, wait};

const PEERS: [usize; 2] = [0, 1];
const SHORT_LOG: [&str; 2] = ["--snapshot-count=50", "--snapshot-catchup-entries=50"];
const UNREADY: &str = "HTTP/1.1 503";
const REPAIRED: &str = "\nringd_repairs_total 1";

pub fn serving(run: &mut Run) {
    run.bootstrap(&[]).connect(OTHER);
    run.hold();
}

pub fn down(run: &mut Run) {
    run.bootstrap(&[]).connect(OTHER);
    run.subject().kill();
    run.hold();
    run.spawn();
}

pub fn restarted(run: &mut Run) {
    restart(run.bootstrap(&[]), OTHER);
}

pub fn restarted_leader(run: &mut Run) {
    restart(run.bootstrap(&[]), SUBJECT);
}

/// The watches resume at a raised revision.
pub fn restarted_after_a_restore(run: &mut Run) {
    let file = NamedTempFile::new().expect("a file");
    bump::save(&Server::start(Program::Ringd, &[]), file.path());
    let snapshot = format!("--initial-snapshot={}", file.path().display());
    run.bootstrap(&["--initial-cluster-state=auto", &snapshot]);
    run.clients.first_revision = run.subject().put("raised", "");
    assert!(bump::RAISED_REVISIONS.contains(&run.clients.first_revision));
    restart(run, OTHER);
}

fn restart(run: &mut Run, leader: usize) {
    run.connect(leader);
    assert!(run.subject().stop().success());
    run.spawn();
    run.hold();
}

pub fn restarted_alone(run: &mut Run) {
    run.bootstrap(&[]).connect(OTHER);
    run.subject().kill();
    start_alone(run, UNREADY);
}

fn start_alone(run: &mut Run, reason: &str) {
    run.cut(&PEERS);
    run.spawn();
    run.expect_unready(reason);
    run.hold();
    run.expect_unready(reason);
}

pub fn cut_off(run: &mut Run) {
    isolate(run.bootstrap(&[]), OTHER);
}

pub fn cut_off_leader(run: &mut Run) {
    isolate(run.bootstrap(&[]), SUBJECT);
}

fn isolate(run: &mut Run, leader: usize) {
    run.connect(leader);
    run.cut(&PEERS);
    run.expect_http("/metrics", "\netcd_server_has_leader 0");
    run.hold();
}

pub fn frozen(run: &mut Run) {
    run.bootstrap(&[]).connect(OTHER);
    run.subject().signal("STOP");
    run.hold();
    run.subject().signal("CONT");
}

pub fn stuck_serve_core(run: &mut Run) {
    block_thread(run, "serve-0");
}

pub fn stuck_log_core(run: &mut Run) {
    block_thread(run, "log");
}

fn block_thread(run: &mut Run, thread: &str) {
    run.bootstrap(&[]).subject().kill();
    let bug = StuckCoreBug::spawn(run.subject());
    run.proxies.register_processes(&run.cluster);
    run.cluster.wait();
    run.connect(OTHER);
    bug.stick(run.subject(), thread, "block");
    run.hold();
    bug.release(run.subject(), thread);
}

/// The subject leads, and is alone in exceeding its quota.
pub fn impaired(run: &mut Run) {
    run.subject().set_overrides(&["--quota-backend-bytes=8000000".into()]);
    run.bootstrap(&[]).connect(SUBJECT);
    for number in 0..9 {
        run.call::<()>(OTHER, etcd::PUT, &etcd::put("large", incompressible(number, 1_000_000)));
    }
    run.expect_unready("out of service");
    run.hold();
    run.subject().stop();
    run.subject().set_overrides(&[]);
    run.spawn();
}

pub fn sent_a_snapshot(run: &mut Run) {
    isolate(run.bootstrap(&SHORT_LOG), OTHER);
    for _ in 0..200 {
        run.call::<()>(OTHER, etcd::PUT, &etcd::put("missed", ""));
    }
    // The proxies hold entries that would make the snapshot unnecessary.
    run.proxies.sever();
    run.proxies.heal();
    run.expect_log("applied snapshot");
}

/// The subject is replaced, and learns of the cluster from a follower, but hears nothing from the leader.
pub fn joining(run: &mut Run) {
    run.bootstrap(&["--strict-reconfig-check=false"]);
    let id = block_on(run.cluster.id(SUBJECT));
    run.connect(OTHER);
    lose_volume(run);
    let add = etcd::add_member(run.subject().peer_url(), false);
    run.call::<()>(1, etcd::MEMBER_REMOVE, &pb::MemberRemoveRequest { id });
    run.call::<()>(1, etcd::MEMBER_ADD, &add);
    run.cluster.join(SUBJECT, "three", &PEERS);
    run.cut(&[OTHER]);
    run.spawn();
    let wal = run.subject().data_directory().join("member/wal");
    wait::until("it has a WAL", || wal.exists());
    run.hold();
    run.expect_unready(UNREADY);
}

/// The subject is asked to remove itself, and joins again when it is restarted.
pub fn removed(run: &mut Run) {
    run.bootstrap(&[
        "--initial-cluster-state=auto",
        "--member-stable-time=5s",
        "--strict-reconfig-check=false",
    ]);
    let id = block_on(run.cluster.id(SUBJECT));
    run.connect(OTHER);
    run.call::<()>(SUBJECT, etcd::MEMBER_REMOVE, &pb::MemberRemoveRequest { id });
    run.expect_unready("removed");
    run.hold();
    run.subject().kill();
    give_root_password(run);
    run.spawn();
}

/// The subject restarts on the volume of a cluster in which it was alone.
pub fn contested(run: &mut Run) {
    let data = run.subject().data_directory();
    let rename = |from: &Path, to: &Path| fs::rename(from, to).expect("a data directory");
    let (foreign, own) = (data.with_file_name("foreign"), data.with_file_name("own"));
    let alone = format!("three={}", run.subject().peer_url());
    run.subject().set_initial_cluster("three", alone, false);
    run.subject().spawn().expect("it starts");
    run.expect_http("/readyz", "200 OK");
    run.subject().stop();
    rename(&data, &foreign);
    run.bootstrap(&["--initial-cluster-state=auto"]).connect(OTHER);
    run.subject().kill();
    rename(&data, &own);
    rename(&foreign, &data);
    run.spawn();
    run.expect_unready("several clusters");
    run.hold();
    run.subject().kill();
    rename(&data, &foreign);
    rename(&own, &data);
    run.spawn();
}

fn lose_volume(run: &mut Run) {
    run.subject().kill();
    fs::remove_dir_all(run.subject().data_directory()).expect("a data directory");
}

/// The subject waits for its peers without data, and then passes through being a learner.
pub fn replacing_itself(run: &mut Run) {
    run.bootstrap(&["--initial-cluster-state=auto", "--member-stable-time=5s"])
        .connect(OTHER);
    lose_volume(run);
    give_root_password(run);
    start_alone(run, "waiting for");
}

fn give_root_password(run: &mut Run) {
    let password = run.subject().data_directory().with_file_name("password");
    fs::write(&password, "root").expect("a file");
    let flag = format!("--initial-root-password-file={}", password.display());
    run.subject().set_overrides(&[flag]);
}

pub fn importing(run: &mut Run) {
    (0..3).for_each(|member| run.cluster.members[member].set_program(Program::Reference));
    block_on(fill(run.bootstrap(&[]).subject()));
    run.connect(OTHER);
    run.subject().kill();
    run.subject().set_program(Program::Ringd);
    run.spawn();
    run.expect_log("importing etcd's data directory");
    run.hold();
}

/// The WAL records that an entry is committed only with the next one, so no put may follow the new user.
pub fn unconfirmed_users(run: &mut Run) {
    run.bootstrap(&[]).connect(OTHER);
    run.clients.signal("STOP");
    run.call::<()>(1, etcd::PUT, &etcd::put("after the puts in flight", ""));
    run.call::<()>(SUBJECT, etcd::USER_ADD, &users::user("new", "new"));
    run.subject().kill();
    run.clients.signal("CONT");
    start_alone(run, UNREADY);
    let mut save = Command::new(ringctl_path());
    save.env_clear().args([
        "--endpoints",
        &run.subject().address(),
        "--dial-timeout=30s",
        "snapshot",
        "save",
    ]);
    save.arg(run.subject().data_directory().with_file_name("backup"));
    let refusal = ProcessOutput::of(save).output;
    assert!(refusal.contains("a change of users"), "{refusal}");
}

pub fn without_page_file(run: &mut Run) {
    run.bootstrap(&[]).connect(OTHER);
    lose_page_file(run);
    start_alone(run, "repairing from a peer");
}

fn lose_page_file(run: &mut Run) {
    run.subject().stop();
    overwrite(&run.subject().page_file(), 0, &[0xaa; 8192]);
}

pub fn without_log(run: &mut Run) {
    run.bootstrap(&[ONE_SEGMENT]).subject().stop();
    run.spawn();
    run.cluster.wait();
    run.subject().put("to be corrupted", incompressible(0, 200_000));
    run.connect(OTHER);
    run.subject().kill();
    corrupt_wal(run.subject());
    start_alone(run, "recovering lost WAL entries");
}

/// Connects the clients, and commits an entry for which the subject needs a value that is corrupt in its page file.
fn corrupt(run: &mut Run, leader: usize) {
    block_on(fill(run.subject()));
    run.connect(leader);
    block_on(flip_bit(run.subject(), KEY_ON_DISK));
    run.call::<()>(OTHER, etcd::TXN, &compare_value(KEY_ON_DISK));
}

pub fn repaired_leader(run: &mut Run) {
    corrupt(run.bootstrap(&[]), SUBJECT);
    run.expect_log("repairing this member from a peer");
    run.hold();
    run.expect_http("/metrics", REPAIRED);
}

/// The subject has used up its repairs, so this one lasts, as that of a large store would.
pub fn long_repair(run: &mut Run) {
    lose_page_file(run.bootstrap(&["--self-repair-limit=1"]));
    run.spawn();
    run.expect_http("/metrics", REPAIRED);
    run.cluster.wait();
    corrupt(run, OTHER);
    run.expect_unready("disk is probably failing");
    let applied = |run: &mut Run| metric(run.subject(), "etcd_server_proposals_applied_total").expect("an index");
    let halted_at = applied(run);
    run.hold();
    assert_eq!(applied(run), halted_at);
    run.subject().kill();
    run.subject().set_overrides(&["--self-repair-limit=2".into()]);
    run.spawn();
}

pub fn repaired_beside_etcd(run: &mut Run) {
    (0..SUBJECT).for_each(|member| run.cluster.members[member].set_program(Program::Reference));
    corrupt(run.bootstrap(&SHORT_LOG), OTHER);
    run.expect_log("preparing to catch up like a new member");
    run.hold();
    run.expect_http("/metrics", REPAIRED);
}

pub fn diverged(run: &mut Run) {
    diverge_with(&mut run.bootstrap(&[]).cluster, OTHER, b"right", b"wrong");
    run.spawn();
    run.cluster.wait();
    run.connect(OTHER);
    run.subject().stop();
    run.subject()
        .set_overrides(&["--feature-gates=InitialCorruptCheck=true".to_string()]);
    run.spawn();
    run.expect_log("found data inconsistency with peers");
    run.hold();
    run.expect_http("/metrics", REPAIRED);
}
