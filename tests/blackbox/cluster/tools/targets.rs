//! Each of ringctl's own commands for a cluster, against each kind of target. It works, or names the cause and changes
//! nothing.

use super::permissions::{ANN, ROOT, restrict};
use super::*;
use crate::standby_cluster::harness::start;
use std::fs;
use support::certificates::{CertificateAuthority, TlsFiles, as_args};
use support::cluster::Cluster;
use support::exited::KillOnDrop;
use support::server::Program;
use support::wait;

/// Each command, and a part of its output on ringd, on etcd, without a permission and on a member that is not ready.
/// `+` marks a success, and `~` a command that keeps running. TO is an empty ringd, and DIR an empty directory.
const TABLE: &str = "\
status                          | +1 of 1 voter | +1 of 1 voter | +1 of 1 voter | LOST: 0 of 2
doctor --duration=200ms --skip=disk-latency | +No findings | +No findings | its other settings, to root | has no quorum
top --once --interval=100ms     | +PREFIX | the server is etcd | permission denied | not ready
quota set /q/ --keys=5          | +Quota of /q/ set | the server is etcd | permission denied | not ready
quota list                      | +/q/ | the server is etcd | permission denied | not ready
quota delete /q/                | +deleted | the server is etcd | permission denied | not ready
member prune --initial-cluster=one | +No unlisted | +No unlisted | +No unlisted | ~not ready
member replace ID new --peer-urls=PEER | the only voter | the only voter | the only voter | ~not ready
promote --yes                   | the cluster is open | is etcd | permission denied | not ready
replicate --status              | +is open | is etcd | permission denied | not ready
switchover --to=TO --yes        | not a standby | not a standby | permission denied | not ready
reclaim /key --yes              | +Deleted 1 keys | +Deleted 1 keys | permission denied | not ready
backup run DIR                  | +~stored a full | +~stored a full | ~root role | ~not ready
replicate --to=TO               | +~copy is complete | +~copy is complete | root role | ~not ready";

/// The commands that take a path, and the cause if that is in a directory that does not exist.
const PATHS: &str = "\
doctor --bundle=MISSING | failed to write the bundle MISSING
backup list MISSING | MISSING
backup verify MISSING | MISSING
backup restore MISSING --output=DIR/file | MISSING
backup restore BACKUP --output=MISSING | MISSING
backup restore BACKUP --output=DIR/file --identity=MISSING | MISSING
backup run DIR/backup --spool-dir=MISSING | MISSING
backup run DIR/backup --recipients-file=MISSING | MISSING
replicate --to=TO --spool-dir=MISSING | MISSING
replicate --to=TO --dest-cacert=MISSING | MISSING
switchover --to=TO --dest-cacert=MISSING | MISSING";

struct Target {
    cluster: Cluster,
    id: u64,
    destination: Server,
    directory: support::TestDirectory,
    /// The flags of the commands under test, and those of an observer who may see everything, if the member serves one.
    flags: String,
    observer: Option<String>,
}

impl Target {
    fn of(cluster: Cluster) -> Target {
        Target {
            id: 1,
            cluster,
            destination: start(Program::Ringd, "destination", &[]),
            directory: support::TestDirectory::create().unwrap(),
            flags: String::new(),
            observer: Some(String::new()),
        }
    }

    fn plain(programs: &[Program]) -> Target {
        let cluster = Cluster::start_with(programs, &["--bcrypt-cost=4"]);
        put(&cluster.members[0], "/key", "value");
        Target {
            id: support::block_on(cluster.id(0)),
            ..Target::of(cluster)
        }
    }

    /// The revision, the members, and the role of the destination.
    fn state(&self) -> Vec<String> {
        let mut state = vec![control(&self.destination, "replicate --status")];
        if let Some(flags) = &self.observer {
            let read = |line: &str| assert_succeeds(online(&self.cluster.members[0], &format!("{line} {flags}"))).out;
            state.extend([read("get /key -w fields"), read("member list")]);
        }
        state
    }

    fn check(&self, line: &str, cell: &str) {
        let (succeeds, text) = cell.strip_prefix('+').map_or((false, cell), |rest| (true, rest));
        let (is_service, text) = text.strip_prefix('~').map_or((false, text), |rest| (true, rest));
        let line = format!(
            "{line} --endpoints={} {}",
            self.cluster.members[0].address(),
            self.flags
        )
        .replace("=TO ", &format!("={} ", self.destination.address()))
        .replace(" ID ", &format!(" {:x} ", self.id))
        .replace("=PEER", &format!("={}", self.destination.peer_url()))
        .replace("DIR", self.directory.path().to_str().unwrap());
        let before = self.state();
        // A loaded machine can miss a default timeout. No attempt of a command that is refused may change anything.
        wait::until(&line, || {
            let log = tempfile::NamedTempFile::new().unwrap();
            let mut command = ringctl(&Vec::from_iter(line.split_whitespace()));
            let file = fs::File::create(log.path()).unwrap();
            let mut child = KillOnDrop(command.stdout(file.try_clone().unwrap()).stderr(file).spawn().unwrap());
            let printed = || fs::read_to_string(log.path()).unwrap();
            let status = wait::until(&line, || match child.0.try_wait().unwrap() {
                None if !is_service || !printed().contains(text) => Err(printed()),
                status => Ok(status),
            });
            drop(child);
            assert!(succeeds || self.state() == before, "{line}: {}", printed());
            let is_expected = status.map(|status| status.success()) == (!is_service).then_some(succeeds);
            (is_expected && printed().contains(text))
                .then_some(())
                .ok_or_else(printed)
        });
    }

    fn check_column(&self, column: usize) {
        rows(TABLE).for_each(|row| self.check(row[0], row[column]));
    }
}

fn rows(table: &str) -> impl Iterator<Item = Vec<&str>> {
    table.lines().map(|row| row.split('|').map(str::trim).collect())
}

#[test]
fn commands_on_ringd() {
    Target::plain(&[Program::Ringd]).check_column(1);
}

#[test]
fn commands_on_each_etcd() {
    for program in [Program::Reference, Program::Etcd36, Program::Etcd351] {
        Target::plain(&[program]).check_column(2);
    }
}

#[test]
fn commands_without_a_permission() {
    let mut target = Target::plain(&[Program::Ringd]);
    restrict(&target.cluster.members[0], &[]);
    (target.flags, target.observer) = (ANN.to_string(), Some(ROOT.to_string()));
    target.check_column(3);
}

#[test]
fn commands_on_a_member_that_is_not_ready() {
    let mut cluster = Cluster::unstarted(&[Program::Ringd; 2], &[]);
    cluster.configure_initial_cluster();
    cluster.members[0].spawn().unwrap();
    let mut target = Target::of(cluster);
    target.observer = None;
    target.flags = "--command-timeout=4s".to_string();
    // Each command waits for its timeout.
    std::thread::scope(|scope| {
        for row in rows(TABLE) {
            let target = &target;
            scope.spawn(move || target.check(row[0], row[4]));
        }
    });
}

#[test]
fn commands_without_tls_flags_or_with_a_mistyped_one() {
    let authority = CertificateAuthority::new("authority");
    let files = TlsFiles::of(&authority, &authority.certify("server"));
    let mut target = Target::of(Cluster::start_with(
        &[Program::Reference],
        &as_args(&files.for_clients()),
    ));
    let directory = files.path("").display().to_string();
    target.observer = Some(format!(
        "--cacert={directory}ca.crt --cert={directory}server.crt --key={directory}server.key"
    ));
    for row in rows(TABLE) {
        let mark = if row[1].contains('~') { "~" } else { "" };
        target.check(row[0], &format!("{mark}the server uses TLS"));
        let mistyped = format!("{} --cacert={directory}typo.crt", row[0]);
        target.check(&mistyped, "typo.crt: no such file");
    }
    target.check("ui", "~the server uses TLS");
}

#[test]
fn commands_with_a_mistyped_path() {
    let target = Target::plain(&[Program::Ringd]);
    let backup = BackupFixture::of(&target.cluster.members[0], &[]);
    let missing = target.directory.path().join("typo/name").display().to_string();
    let table = PATHS.replace("MISSING", &missing).replace("BACKUP", &backup.url);
    for row in rows(&table) {
        target.check(row[0], row[1]);
        assert_eq!(fs::read_dir(target.directory.path()).unwrap().count(), 0, "{}", row[0]);
    }
}
