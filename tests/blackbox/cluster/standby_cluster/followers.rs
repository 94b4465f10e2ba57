//! What replicators and backups do and report around a switchover, and during a long copy.

use super::harness::*;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};
use support::server::{Program, Server};
use support::{incompressible, wait};

const FENCED: &str = "the source is fenced";

#[test]
fn age_and_lag_grow_while_the_source_is_fenced_for_another_cluster() {
    for program in [Program::Ringd, Program::Reference] {
        let ((source, first), second) = (pair(program), start(Program::Ringd, "destination", &[]));
        put(&source, "key", "");
        drop(Replicator::synced(&source, &first, ""));
        let mut replicator = Replicator::synced(&source, &second, "");
        let backup = BackupFixture::of(&source, &[]);
        assert_succeeds(switchover(&source, &first, "--yes"));
        let fenced_at = Instant::now();
        backup.wait_for_log(FENCED);
        wait::until("the warning", || replicator.log().contains(FENCED));
        // Further polls must not advance either.
        thread::sleep(Duration::from_secs(2));
        let least = fenced_at.elapsed().as_secs_f64();
        assert!(backup.metric("age_seconds") >= least && replicator.metric("lag_seconds") >= least);

        drop(replicator);
        let mut restarted = Replicator::start(&source, &second, "");
        wait::until("the gauge", || restarted.metric("source_fenced") == 1.0);
        assert_eq!(restarted.metric("lag_seconds"), f64::INFINITY);
        if program == Program::Ringd {
            let id = format!("{:x}", state(&source).fences[0].destination_id);
            assert!(backup.log().contains(&id) && restarted.log().contains(&id));
        } else {
            control(&source, "alarm disarm CORRUPT");
            restarted.wait_for_present();
            backup.wait_for_now();
        }
    }
}

#[test]
fn backup_reports_a_prefix_that_has_moved_and_stays_current_for_the_rest() {
    let (source, destination) = pair(Program::Ringd);
    put(&source, "/pods/1", "");
    drop(Replicator::synced(&source, &destination, "--prefix=/pods/"));
    let backup = BackupFixture::of(&source, &[]);
    assert_eq!(backup.metric("source_fenced"), 0.0);
    assert_succeeds(switchover(&source, &destination, "--yes"));
    backup.wait_for_metric("source_fenced", 1.0);
    backup.wait_for_log("/pods/");
    let since = Instant::now();
    wait::until("a later moment", || {
        since.elapsed().as_secs_f64() > backup.metric("age_seconds")
    });
}

#[test]
fn replicator_does_not_wait_for_an_undo_to_stay_silent() {
    let (source, destination) = pair(Program::Ringd);
    let mut replicator = Replicator::synced(&source, &destination, "");
    assert_succeeds(switchover(&source, &destination, "--undo"));
    put(&source, "key", "");
    replicator.wait_for_present();
    assert!(replicator.log().contains("switchover has failed or was undone"));
}

/// Relays connections to `server`, at 200 KB/s while `is_slow` is set. Returns its address.
fn relay(server: &Server, is_slow: &Arc<AtomicBool>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (address, target, is_slow) = (listener.local_addr().unwrap(), server.address(), is_slow.clone());
    let forward = move |mut from: TcpStream, mut to: TcpStream| {
        let is_slow = is_slow.clone();
        thread::spawn(move || {
            let mut buffer = [0; 4096];
            while let Ok(length @ 1..) = from.read(&mut buffer)
                && to.write_all(&buffer[..length]).is_ok()
            {
                if is_slow.load(Relaxed) {
                    thread::sleep(Duration::from_micros(5 * length as u64));
                }
            }
            to.shutdown(Shutdown::Both)
        });
    };
    thread::spawn(move || {
        while let Ok((client, _)) = listener.accept()
            && let Ok(member) = TcpStream::connect(&target)
        {
            forward(client.try_clone().unwrap(), member.try_clone().unwrap());
            forward(member, client);
        }
    });
    address.to_string()
}

#[test]
fn slow_initial_copy_and_full_backup_log_their_progress() {
    let (source, destination) = pair(Program::Ringd);
    for number in 0..50 {
        put(&source, "key", incompressible(number, 100_000));
    }
    let [is_source_slow, is_destination_slow] = [(); 2].map(|()| Arc::new(AtomicBool::new(true)));
    let from = relay(&source, &is_source_slow);
    let mut replicator = Replicator::between(&from, &relay(&destination, &is_destination_slow), "");
    let mut backup = BackupFixture::new();
    backup.start(&from, &[]);
    backup.wait_for_log("downloading a snapshot percent=");
    wait::until("the download", || {
        replicator.log().contains("downloading a snapshot percent=")
    });
    is_source_slow.store(false, Relaxed);
    wait::until("the copy", || replicator.log().contains("to apply the copy percent="));
    is_destination_slow.store(false, Relaxed);
    replicator.wait_for_present();
    backup.wait_for_log("stored a full backup");
}

/// A page has two minutes, which the client would spend reconnecting instead of trying another member.
#[test]
fn member_that_dies_while_its_keys_are_read_is_given_up_at_once() {
    for is_backup in [true, false] {
        let (mut source, mut destination) = pair(Program::Ringd);
        for number in 0..20 {
            put(&source, &number.to_string(), incompressible(number, 500_000));
        }
        let is_slow = Arc::new(AtomicBool::new(true));
        let kill_during_read = |member: &mut Server, log: &dyn Fn() -> String| {
            wait::until("the keys are being read", || log().contains("reading the keys"));
            member.kill();
            is_slow.store(false, Relaxed);
            wait::within(Duration::from_secs(60), "the warning", || {
                log().contains("failed to follow")
            });
        };
        if is_backup {
            let mut backup = BackupFixture::of(&source, &[]);
            backup.kill();
            std::fs::remove_file(backup.path("log")).unwrap();
            backup.start(&relay(&source, &is_slow), &[]);
            kill_during_read(&mut source, &|| backup.log());
        } else {
            drop(Replicator::synced(&source, &destination, ""));
            let replicator = Replicator::between(&source.address(), &relay(&destination, &is_slow), "");
            kill_during_read(&mut destination, &|| replicator.log());
        }
    }
}
