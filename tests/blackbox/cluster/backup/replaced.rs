//! The cluster is replaced by a copy that resembles it, or by an empty one.

use super::harness::*;
use std::fs;
use support::bump::save;
use support::server::{Program, Server};
use support::wait;

fn replace_with_saved(server: &mut Server, backup: &BackupFixture) {
    server.kill();
    backup.restore_into(server);
}

fn restart_empty(server: &mut Server) {
    fs::remove_dir_all(server.data_directory()).unwrap();
    server.restart();
}

fn wait_for_timelines(backup: &BackupFixture, count: usize) {
    backup.wait_for_now();
    assert_eq!(backup.ranges().len(), count);
}

#[test]
fn copy_with_the_same_last_write_is_not_spliced_onto_the_timeline() {
    let programs = [Program::Ringd, Program::Reference];
    for (program, is_compacted) in programs.into_iter().flat_map(|each| [(each, true), (each, false)]) {
        let mut server = Server::start(program, &[]);
        let mut backup = BackupFixture::of(&server, &[]);
        put(&server, "common", "");
        save(&server, &backup.path("restored.db"));
        let write = |server: &Server, value| {
            put(server, "differs", value);
            let last = put(server, "last", "same");
            if is_compacted {
                server.compact(last);
            }
            last
        };
        backup.wait_for_revision(write(&server, "discarded"));
        backup.stop();
        replace_with_saved(&mut server, &backup);
        write(&server, "real");
        let last = put(&server, "later", "");
        backup.start(&server.address(), &[]);
        backup.wait_for_revision(last);

        assert_eq!(contents(&backup.serve(Program::Ringd, &[])), contents(&server));
        assert_eq!(backup.ranges(), [(1, 4), (last, last)]);
        let warning = assert_succeeds(backup.restore(&[])).error;
        assert!(warning.contains("the history broke"), "{warning}");
    }
}

#[test]
fn timeline_continues_on_a_cluster_that_is_compacted_at_its_last_revision() {
    for program in [Program::Ringd, Program::Reference, Program::Etcd351] {
        let server = Server::start(program, &["--bcrypt-cost=4"]);
        control(&server, "user add ann:secret");
        let mut backup = BackupFixture::of(&server, &[]);
        // More keys than the first page of the comparison has.
        let revision = (0..70).map(|key| put(&server, &key.to_string(), "")).max().unwrap();
        backup.wait_for_revision(revision);
        backup.stop();
        server.compact(revision);
        let last = put(&server, "later", "");
        backup.start(&server.address(), &[]);
        backup.wait_for_revision(last);
        assert_eq!((backup.ranges(), backup.objects("full").len()), (vec![(1, last)], 1));
    }
}

#[test]
fn copy_that_differs_only_in_a_password_gets_its_own_timeline() {
    let mut server = Server::subject(&["--bcrypt-cost=4"]);
    let mut backup = BackupFixture::new();
    put(&server, "key", "value");
    save(&server, &backup.path("restored.db"));
    control(&server, "user add ann:discarded");
    backup.start(&server.address(), &[]);
    backup.wait_for_revision(2);
    backup.stop();
    replace_with_saved(&mut server, &backup);
    control(&server, "user add ann:real");
    backup.start(&server.address(), &[]);
    wait_for_timelines(&backup, 2);
    assert!(backup.log().contains("users or roles differ"));
}

#[test]
fn restore_after_a_member_restarted_empty_names_the_moment_before() {
    let mut server = Server::subject(&[]);
    let backup = BackupFixture::of(&server, &[]);
    backup.wait_for_revision(put(&server, "key", "value"));
    server.kill();
    restart_empty(&mut server);
    wait_for_timelines(&backup, 2);
    let texts = ["the history broke", "revision 2 at", "--timeline 000001-"];
    assert_fails(backup.restore(&[]), &texts);
    let warning = assert_succeeds(backup.restore(&["--to-time", &backup.wait_for_now()])).error;
    assert!(texts[..2].iter().all(|text| warning.contains(text)), "{warning}");
    let restored = backup.serve(Program::Ringd, &["--timeline=1"]);
    assert_eq!(contents(&restored), ["key=value"]);
    // The earlier result is newer, and would be kept with a warning.
    fs::remove_file(backup.path("restored.db")).unwrap();
    assert_eq!(assert_succeeds(backup.restore(&["--timeline=2"])).error, "");
}

#[test]
fn last_state_of_a_lost_cluster_outlives_the_retention() {
    let mut server = Server::subject(&[]);
    let flags = ["--retention=1s", "--full-interval=500ms"];
    let mut backup = BackupFixture::of(&server, &flags);
    backup.wait_for_revision(put(&server, "key", "value"));
    server.kill();
    backup.wait_for_metric("age_seconds", 2.0);
    restart_empty(&mut server);
    // Retention has been applied to both timelines once the new one has lost its first full backup.
    let is_new = |path: &std::path::PathBuf| path.to_string_lossy().contains("/000002-");
    let first = wait::until("the new timeline", || backup.objects("full").into_iter().find(is_new));
    wait::until("the removal", || !first.exists());
    let restored = backup.serve(Program::Ringd, &["--timeline=1"]);
    assert_eq!(contents(&restored), ["key=value"]);

    backup.stop();
    backup.start(&server.address(), &["--retention=1s", "--timeline-retention=1s"]);
    wait::until("the expiry", || backup.timelines().len() == 1);
}
