//! Every tool that makes an open cluster from a fenced one or a standby says so.

use super::harness::*;
use support::server::Program;
use support::wait;

/// Runs an offline command, which must succeed, and returns its messages.
fn messages(line: &str) -> String {
    assert_succeeds(output(&mut ringctl(&Vec::from_iter(line.split(' '))))).error
}

#[test]
fn offline_commands_say_that_they_drop_a_fence_or_the_role_of_a_standby() {
    let (mut source, destination) = pair(Program::Ringd);
    put(&source, "key", "");
    let backup = BackupFixture::of(&source, &[]);
    let (data, scratch) = (source.data_directory(), backup.scratch.path().display());
    let data = data.display();
    drop(Replicator::synced(&source, &destination, ""));
    control(&destination, &format!("snapshot save {scratch}/standby.db"));
    let restored = messages(&format!("snapshot restore {scratch}/standby.db --data-dir {scratch}/0"));
    assert!(restored.contains("that role is dropped"), "{restored}");
    assert_eq!(assert_succeeds(backup.restore(&[])).error, "");

    assert_succeeds(switchover(&source, &destination, "--yes"));
    wait::until("the warning", || {
        backup.restore(&[]).error.contains("the fence is dropped")
    });
    control(&source, &format!("snapshot save {scratch}/fenced.db --allow-stale"));
    source.kill();
    for line in [
        format!("salvage {data} {scratch}/salvaged.db"),
        format!("snapshot convert {data}/member/snap/db {scratch}/converted.db"),
        format!("snapshot restore {data}/member/snap/db --data-dir {scratch}/1"),
        format!("snapshot restore {scratch}/fenced.db --data-dir {scratch}/2"),
    ] {
        let text = messages(&line);
        assert!(
            text.contains("moved all keys") && text.contains("the fence is dropped"),
            "{line}: {text}"
        );
    }
}

#[test]
fn salvage_says_that_it_drops_the_alarm_that_fences_an_imported_etcd() {
    let (mut source, destination) = pair(Program::Reference);
    put(&source, "key", "");
    drop(Replicator::synced(&source, &destination, ""));
    assert_succeeds(switchover(&source, &destination, "--yes"));
    source.stop();
    let data = source.data_directory().display().to_string();
    messages(&format!("import --data-dir {data}"));
    let text = messages(&format!("salvage {data} {data}/salvaged.db"));
    assert!(text.contains("the fence is dropped"), "{text}");
}
