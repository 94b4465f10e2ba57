//! `cp member/snap/db` as a backup, and the two names that earlier releases gave the page file.

use super::{command, etcdutl, expect_same, fill, refuses, ringctl, text};
use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;
use support::bump::restored;
use support::cli::ringctl_path;
use support::cluster::Cluster;
use support::conversion::write_layout_1;
use support::exited::ProcessOutput;
use support::server::{Program, Server};
use support::{block_on, bump, etcd, incompressible, wait};

/// Runs a script in `member/snap`.
fn run_script(server: &Server, script: &str) {
    let mut shell = Command::new("sh");
    shell
        .args(["-ec", script])
        .current_dir(server.data_directory().join("member/snap"));
    ProcessOutput::of(shell).expect(0, &[]);
}

/// Copies the file without following a link, like tar and `talosctl cp`.
fn copy_database(server: &Server) -> PathBuf {
    run_script(server, "cp -a db ../../../copy.db");
    server.data_directory().with_file_name("copy.db")
}

fn await_revision_in_copy(server: &Server, revision: i64) -> PathBuf {
    wait::until("a copy has the last write", || {
        let copy = copy_database(server);
        let mut status = command(&["snapshot", "status", text(&copy), "-wjson"]);
        status.args((server.program() != Program::Ringd).then_some("--skip-hash-check"));
        let status = ProcessOutput::of(status);
        assert!(!status.output.contains("guard file"), "{}", status.output);
        status
            .output
            .contains(&format!("\"revision\":{revision},"))
            .then_some(copy)
    })
}

#[test]
fn copy_from_a_stopped_or_killed_member_restores_in_ringd_and_after_conversion_in_etcd() {
    for (program, is_killed) in [
        (Program::Ringd, false),
        (Program::Ringd, true),
        (Program::Reference, true),
    ] {
        let mut server = Server::start(program, &["--unsafe-no-fsync"]);
        fill(&server);
        server.put("last", "1");
        let ((hash, compacted, revision), wanted) = (server.hash(0), block_on(etcd::all_at(&server, &[0, 250])));
        if is_killed {
            await_revision_in_copy(&server, revision);
            server.kill();
        } else {
            server.stop();
        }
        let copy = copy_database(&server);
        fs::remove_dir_all(server.data_directory()).expect("the node is wiped");
        assert_eq!(
            ringctl(&["hashkv", text(&copy)]),
            format!("{hash}, {revision}, {compacted}\n")
        );
        let snapshot = copy.with_file_name("snapshot.db");
        let convert = ["snapshot", "convert", text(&copy), text(&snapshot)];
        ringctl(&convert);
        refuses(&convert, 1, &["exists"]);
        etcdutl(&["snapshot", "status", text(&snapshot)]);
        for member in [
            restored(Program::Ringd, &copy, &["--skip-hash-check"]),
            restored(Program::Reference, &snapshot, &[]),
        ] {
            expect_same(&block_on(etcd::all_at(&member, &[0, 250])), &wanted);
            assert_eq!(member.hash(0), (hash, compacted, revision));
        }
    }
}

/// The number of checkpoints so far, and the size of the page file's contents.
fn checkpoints_and_size(server: &Server) -> (u64, i64) {
    let metrics = server.http_body("/metrics").expect("the metrics");
    let name = "etcd_disk_backend_commit_duration_seconds_count ";
    let count = metrics.lines().find_map(|line| line.strip_prefix(name)?.parse().ok());
    let status = server.with_channel(async |channel| channel.status().await);
    (count.expect("a count"), status.db_size_in_use)
}

/// The log core's unit tests assert the limit of a second. This one leaves time for a loaded machine.
fn put_and_await_checkpoint(server: &Server, key: &str, value: &[u8]) {
    let (count, _) = checkpoints_and_size(server);
    server.put(key, value);
    wait::within(Duration::from_secs(4), "a checkpoint follows", || {
        checkpoints_and_size(server).0 > count
    });
}

#[test]
fn light_load_reaches_the_copy_soon_and_neither_bloats_it_nor_keeps_the_member_busy() {
    let mut server = Server::start(Program::Ringd, &["--unsafe-no-fsync"]);
    server.restart_cleanly();
    let (first_count, first_size) = checkpoints_and_size(&server);
    for number in 0..8 {
        put_and_await_checkpoint(&server, &format!("key/{number}"), &incompressible(number, 800));
    }
    await_revision_in_copy(&server, 9);
    let (count, size) = checkpoints_and_size(&server);
    assert!(
        count >= first_count + 8 && size <= first_size + 3 * 8192,
        "{size} after {first_size}"
    );
    std::thread::sleep(Duration::from_secs(2));
    assert!(checkpoints_and_size(&server).0 <= count + 1);
}

#[test]
fn copy_that_takes_several_checkpoints_of_a_light_load_is_whole() {
    let mut server = Server::start(Program::Ringd, &["--unsafe-no-fsync"]);
    let value = incompressible(0, 1 << 20);
    for number in 0..40 {
        server.put(&format!("large/{number}"), &value);
    }
    server.restart_cleanly();
    let copy = copy_database(&server);
    let first = fs::read(&copy).expect("the copy");
    for _ in 0..4 {
        put_and_await_checkpoint(&server, "key", b"later");
    }
    let later = fs::read(server.page_file()).expect("the page file");
    let meta_bytes = 2 * 8192;
    fs::write(&copy, [&first[..meta_bytes], &later[meta_bytes..]].concat()).expect("a slow copy");
    assert!(ringctl(&["snapshot", "status", text(&copy), "-wjson"]).contains("\"revision\":41,"));
}

#[test]
fn copy_from_a_leaderless_member_restores_under_the_name_etcdutl() {
    let mut cluster = Cluster::of_three(Program::Ringd);
    let revision = cluster.members[0].put("key", "value");
    cluster.members[1..].iter_mut().for_each(Server::kill);
    let copy = await_revision_in_copy(&cluster.members[0], revision);
    let (mut server, link) = (Server::prepare(Program::Ringd, &[]), copy.with_file_name("etcdutl"));
    std::os::unix::fs::symlink(ringctl_path(), &link).expect("a link");
    let mut restore = Command::new(link);
    restore
        .args(["snapshot", "restore", text(&copy), "--skip-hash-check", "--data-dir"])
        .arg(server.data_directory());
    ProcessOutput::of(restore).expect(0, &[]);
    server.restart();
    assert_eq!(server.put("key", "later"), revision + 1);
}

/// The compaction is only in the WAL, so the page file still has its records.
#[test]
fn conversion_omits_compacted_records() {
    let mut server = Server::start(Program::Ringd, &[]);
    let revision = fill(&server);
    server.stop();
    copy_database(&server);
    server.restart();
    server.compact(revision);
    let saved = server.data_directory().with_file_name("saved.db");
    bump::save(&server, &saved);
    server.kill();
    run_script(&server, "cp ../../../copy.db db");
    let converted = saved.with_file_name("converted.db");
    ringctl(&["snapshot", "convert", text(&server.page_file()), text(&converted)]);
    let [saved, converted] = [saved, converted].map(|file| ringctl(&["dump-db", text(&file), "--bucket=key"]));
    assert!(saved == converted);
}

/// A slow copy has its start from one commit, and its rest from a later one, which has reused pages for valid data.
#[test]
fn torn_copy_is_restored_as_one_commit_or_refused() {
    let mut server = Server::prepare(Program::Ringd, &["--unsafe-no-fsync"]);
    let mut commits = Vec::new();
    for round in 0..6 {
        server.restart();
        let puts = (0..40).map(|key| server.put(&format!("key/{key}"), incompressible(round * 40 + key, key * 100)));
        server.compact(puts.max().expect("a revision") - 1);
        if round >= 3 {
            // Otherwise so small a file would not reuse its holes yet.
            server.call::<()>(etcd::DEFRAGMENT, &());
        }
        server.stop();
        let copy = copy_database(&server);
        commits.push((fs::read(&copy).expect("a copy"), ringctl(&["hashkv", text(&copy)])));
    }
    let ((first, hash), mut codes) = (&commits[0], Vec::new());
    for (later, _) in &commits[1..] {
        for offset in [2, 5, 10, 40].map(|pages| first.len().min(later.len()).min(pages * 8192)) {
            let directory = support::TestDirectory::create().expect("a directory");
            let [torn, data, snapshot] = ["torn", "data", "snapshot"].map(|name| directory.path().join(name));
            fs::write(&torn, [&first[..offset], &later[offset..]].concat()).expect("a file");
            for (verb, target, file) in [
                (
                    &["restore", text(&torn), "--skip-hash-check", "--data-dir"][..],
                    &data,
                    &data.join("member/snap/db"),
                ),
                (&["convert", text(&torn)], &snapshot, &snapshot),
            ] {
                let exited = ProcessOutput::of(command(&[&["snapshot"], verb, &[text(target)]].concat()));
                match exited.code {
                    Some(0) => assert_eq!(&ringctl(&["hashkv", text(file)]), hash),
                    code => assert!(code == Some(1) && !target.exists(), "{}", exited.output),
                }
                codes.push(exited.code);
            }
        }
    }
    assert!(codes.contains(&Some(0)) && codes.contains(&Some(1)), "{codes:?}");
}

/// 0.4.0 left `db.ringd` as a symbolic link, and 0.5.0 as a hard link. `copy.db` lacks the last write.
#[test]
fn member_keeps_its_data_whatever_became_of_the_link_of_an_earlier_release() {
    let mut server = Server::start(Program::Ringd, &[]);
    for (script, is_replaced) in [
        (":", false),
        (": >former-index-limit", false),
        ("cd ../..; cp -r member copy; rm -r member; mv copy member", false),
        ("cp db.ringd ../saved; : >db; cp ../saved db.ringd", false),
        ("rm db.ringd; : >db.ringd", false),
        ("ln -sf db db.ringd", false),
        (
            "ln -sf db db.ringd; cd ../..; cp -rL member copy; rm -r member; mv copy member",
            false,
        ),
        ("rm db", false),
        ("tar cf ../tar db.ringd; rm db db.ringd; tar xf ../tar", false),
        ("cp -a db.ringd ../kept; rm db db.ringd; mv ../kept db.ringd", false),
        (
            "tar cf ../tar db; dd if=/dev/zero of=db bs=8192 count=2 conv=notrunc; tar xf ../tar",
            true,
        ),
        ("ln -sf ../saved db.ringd", false),
        ("rm db; ln -s db.ringd db", false),
        ("cp db.ringd ../saved; : >db; mv ../saved db.ringd", true),
        ("mv ../../../copy.db db.ringd", true),
        ("mv ../../../copy.db db", true),
    ] {
        copy_database(&server);
        let revision = server.put("key", script);
        server.stop();
        run_script(&server, &format!("cp db ../../../latest.db; ln db db.ringd; {script}"));
        ringctl(&["verify", "--data-dir", text(&server.data_directory())]);
        server.restart();
        assert_eq!(server.put("key", "later"), revision + 1, "{script}");
        run_script(
            &server,
            "test ! -L db; test ! -L db.ringd; test ! -e db.ringd; test $(stat -c %h db) = 1",
        );
        let replaced = server.page_file().with_extension("ringd.replaced");
        let latest = fs::read(server.data_directory().with_file_name("latest.db")).expect("a copy");
        assert!(
            fs::read(&replaced).ok() != Some(latest),
            "{script}: the earlier checkpoint is used"
        );
        assert_eq!(fs::remove_file(replaced).is_ok(), is_replaced, "{script}");
    }
}

#[test]
fn startup_converts_layout_1() {
    let mut server = Server::start(Program::Ringd, &[]);
    let revision = server.put("key", "value");
    server.stop();
    write_layout_1(&server);
    server.restart();
    await_revision_in_copy(&server, revision);
    run_script(&server, "test ! -e db.ringd");
}
