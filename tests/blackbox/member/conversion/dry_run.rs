//! `import --dry-run` beside a running etcd. The other tests compare it with their imports, in `support::conversion`.

use super::{count_keys, member_path, put_keys};
use ringd_conversion::{DryRunOutcome, SnapAndWalDirs};
use ringd_reactor::disk::OsFileSystem;
use ringd_storage::pages::CompressionOptions;
use std::ops::ControlFlow;
use support::conversion::{dry_run, import, ringctl, version_of};
use support::exited::ProcessOutput;
use support::server::{Program, Server};

#[test]
fn running_etcd_of_each_version_gets_a_forecast() {
    for program in [Program::Etcd351, Program::Etcd36, Program::Reference] {
        let mut server = Server::start(program, &[]);
        put_keys(&server, 0..20, 1000);
        let version = format!("etcd {}, running", version_of(program));
        let expected = [
            &*version,
            "Space: ",
            "Memory: ",
            "Pause: ",
            "Way back:  open",
            "ringctl snapshot convert",
            "will succeed.",
        ];
        ProcessOutput::of(ringctl(&server, &["import", "--dry-run"])).expect(0, &expected);
        assert_eq!(count_keys(&server), 20);
        server.stop();
        dry_run(&server, &["--quota-backend-bytes=8KiB"]).expect(0, &["20 keys", "above the quota"]);
        import(&server, &[]).expect(0, &["imported"]);
    }
}

#[test]
fn forecast_uses_the_variables_and_the_config_file_of_the_member() {
    let elsewhere = support::TestDirectory::create().expect("a directory");
    let wal = elsewhere.path().join("wal").display().to_string();
    let server = Server::start(Program::Reference, &[&format!("--wal-dir={wal}")]);
    put_keys(&server, 0..20, 1000);
    let file = elsewhere.path().join("etcd.yaml").display().to_string();
    let text = format!("quota-backend-bytes: 7340032\nmemory-budget: 77MiB\nwal-dir: {wal}\n");
    std::fs::write(&file, text).expect("a file");
    let forecast = |flags: &[&str], config_file: &str| {
        let mut command = std::process::Command::new(ringctl(&server, &["import"]).get_program());
        command
            .args(["import", "--dry-run", "--data-dir"])
            .arg(server.data_directory())
            .args(flags);
        command.envs([
            ("ETCD_QUOTA_BACKEND_BYTES", "5242880"),
            ("ETCD_MEMORY_BUDGET", "99MiB"),
            ("ETCD_WAL_DIR", &wal),
            ("ETCD_CONFIG_FILE", config_file),
        ]);
        ProcessOutput::of(command)
    };
    forecast(&["--wal-dir", &wal], "").expect(0, &["of 5 MiB", "has 99 MiB"]);
    forecast(&["--quota-backend-bytes=6MiB"], "").expect(0, &["of 6 MiB", "will succeed"]);
    forecast(&[], &file).expect(0, &["of 7 MiB", "has 77 MiB"]);
    forecast(&["--config-file", &file], "").expect(0, &["of 7 MiB", "has 77 MiB"]);
}

#[test]
fn scan_misses_no_key_when_etcd_reuses_the_pages_ahead_of_it() {
    let server = Server::start(Program::Reference, &["--backend-batch-limit=1", "--unsafe-no-fsync"]);
    put_keys(&server, 0..100, 1000);
    let directories = SnapAndWalDirs::new(OsFileSystem, &server.data_directory(), &member_path(&server, "wal"));
    let mut has_written = false;
    let outcome = ringd_conversion::dry_run(&directories, CompressionOptions::enabled(true), &mut |_, _| {
        if !std::mem::replace(&mut has_written, true) {
            put_keys(&server, 0..100, 1000);
            server.compact(200);
            put_keys(&server, 100..200, 1000);
        }
        ControlFlow::Continue(())
    });
    let Ok(DryRunOutcome::Imports(forecast)) = outcome else {
        panic!("{outcome:?}");
    };
    assert!(forecast.store.keys >= 199, "{forecast:?}");
}

#[test]
fn member_directory_is_refused_with_the_remedy() {
    let server = Server::start(Program::Reference, &[]);
    let mut command = std::process::Command::new(ringctl(&server, &["import"]).get_program());
    command.args(["import", "--dry-run", "--data-dir"]);
    command.arg(server.data_directory().join("member"));
    ProcessOutput::of(command).expect(1, &["the directory that contains member"]);
}
