//! `ringctl replay` does the captured work on scratch members, admits nobody else to them, and leaves nothing behind.

use super::workload::{self, PREFIX, VALUE};
use super::*;
use crate::backup::harness::{assert_fails, assert_succeeds};
use ringd_proto::etcdserverpb::AlarmType;
use std::os::unix::fs::PermissionsExt;
use std::process::Stdio;
use std::time::Duration;
use support::etcd::*;
use support::grpc::Channel;
use support::server::Program;
use support::users;

/// A speed at which all writes are due at once, so that they take their revisions in another order.
const AT_ONCE: &str = "--speeds=100000";

/// A directory with a `capture`, in which replays run.
struct Workplace(TestDirectory);

impl Workplace {
    fn capture(server: &Server, writes: impl AsyncFnOnce(&Channel)) -> Workplace {
        let place = Workplace(support::TestDirectory::create().unwrap());
        let flags = format!("--user=root:root --keep={}", place.path("capture").display());
        let trial = RunningTrial::start(beside(server, &flags));
        server.with_channel(async |channel| writes(&channel).await);
        let result = trial.finish();
        report(&result, EQUAL);
        assert!(result.error.contains("Secrets too"), "{result:?}");
        place
    }

    /// A stored capture of format 1: 41 puts in two seconds, with a lease and a compaction.
    fn sample() -> Workplace {
        let place = Workplace(support::TestDirectory::create().unwrap());
        let archive = concat!(env!("CARGO_MANIFEST_DIR"), "/cluster/samples/capture-format-1.tar.gz");
        assert_succeeds(output(
            Command::new("tar").args(["-xzf", archive, "-C"]).arg(place.0.path()),
        ));
        place
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// Other tests run members on this machine.
    fn replay(&self, flags: &str) -> Command {
        let mut command = ringctl(&["replay", "capture", "--beside-member", "-w=json", "--ringd"]);
        command.arg(Program::Ringd.path()).args(flags.split_whitespace());
        command.current_dir(self.0.path());
        command
    }

    fn scratch_directories(&self) -> Vec<PathBuf> {
        let paths = fs::read_dir(self.path("capture"))
            .unwrap()
            .map(|entry| entry.unwrap().path());
        paths
            .filter(|path| path.to_string_lossy().contains("ringctl-replay-"))
            .collect()
    }

    /// The IDs and command lines of the scratch members.
    fn members(&self) -> Vec<(String, String)> {
        let flag = format!("--data-dir={}", self.0.path().display());
        let processes = fs::read_dir("/proc").unwrap().flatten().filter_map(|entry| {
            let line = fs::read_to_string(entry.path().join("cmdline")).ok()?;
            let is_member = line.contains(&flag) && line.contains("--listen-client-urls");
            is_member.then(|| (entry.file_name().to_string_lossy().into_owned(), line))
        });
        processes.collect()
    }

    /// Delays the last write by an hour, and starts a replay.
    fn start_long_replay(&self, mut command: Command) -> (KillOnDrop, String) {
        let times = fs::read_to_string(self.path("capture/times")).unwrap();
        let (earlier, last) = times.trim_end().rsplit_once('\n').unwrap();
        let index = last.split(' ').next().unwrap();
        fs::write(
            self.path("capture/times"),
            format!("{earlier}\n{index} 3600000000 3600000000\n"),
        )
        .unwrap();
        let process = KillOnDrop(
            command
                .stderr(File::create(self.path("error")).unwrap())
                .spawn()
                .unwrap(),
        );
        let (_, line) = wait::until("a scratch member runs", || self.members().pop());
        let url = line
            .split('\0')
            .find_map(|flag| flag.strip_prefix("--listen-client-urls="));
        (process, url.unwrap().to_string())
    }
}

#[track_caller]
fn replay_report(command: &mut Command, code: i32) -> Value {
    let result = output(command);
    assert_eq!(result.code, Some(code), "{result:?}");
    serde_json::from_str(&result.out).unwrap()
}

fn signal(name: &str, process: impl std::fmt::Display) {
    assert_succeeds(output(
        Command::new("sh").args(["-c", &format!("kill -{name} {process}")]),
    ));
}

/// `RINGD_SEED` selects other writes.
fn random_writes_replay_to_equal_data(program: Program, members: usize) {
    let server = Server::start(program, &["--bcrypt-cost=4"]);
    let seed = support::seed(1);
    server.with_channel(async |channel| {
        workload::write(&channel, seed + 1, 50).await;
        // This lease is in the first snapshot, and expires during the capture.
        channel.grant_lease(100, 2).await;
        channel.put_with(&leased_put("expiring", "x", 100)).await;
    });
    let place = Workplace::capture(&server, async |channel| {
        let _watches = [
            channel.watch(watch_prefix(PREFIX)).await,
            channel.watch(watch("idle")).await,
        ];
        workload::write(channel, seed, 400).await;
        wait::until_async("the lease expires", async || {
            channel.range(&get("expiring")).await.count == 0
        })
        .await;
        channel.alarm(&raise_alarm(7, AlarmType::Nospace)).await;
        assert!(channel.try_put("refused", "x").await.is_err());
        channel.alarm(&disarm(7, AlarmType::Nospace)).await;
        channel.put("last", "x").await;
        users::enable(channel).await;
    });
    let mut command = place.replay(&format!("{AT_ONCE} --members={members} --etcd"));
    // An operator's shell can have a real member's variables.
    command.arg(program.path()).env("ETCD_WAL_DIR", place.path("real"));
    let report = replay_report(&mut command, 0);
    assert!(!place.path("real").exists() && place.scratch_directories().is_empty() && place.members().is_empty());
    let capture = &report["capture"];
    for (field, least) in [("writes", 1000), ("compactions", 1), ("refused_writes", 1)] {
        assert!(capture[field].as_u64() >= Some(least), "{field}: {report}");
    }
    assert!(capture["traffic"]["reads_per_second"].as_f64() > Some(0.0), "{report}");
    assert!(capture["traffic"]["events_per_change"].as_f64() > Some(0.0), "{report}");
    for (series, server) in report["servers"].as_array().unwrap().iter().zip(["ringd", "etcd"]) {
        assert_eq!(series["server"], server);
        let measured = &series["runs"][0]["measured"];
        for field in ["p50_seconds", "cpu_percent", "memory_bytes", "disk_bytes"] {
            assert!(measured[field].as_f64() > Some(0.0), "{field}: {report}");
        }
        // Two segments are preallocated, and nothing is left of the restore.
        assert!(measured["disk_bytes"].as_u64() < Some(170_000_000), "{report}");
        assert!(measured["modelled"]["events"].as_u64() > Some(0), "{report}");
    }
    let page = fs::read_to_string(place.path("replay.html")).unwrap();
    assert_eq!(page.matches("<polyline").count(), 10);
    let json = fs::read_to_string(place.path("replay.json")).unwrap();
    assert_eq!(serde_json::from_str::<Value>(&json).unwrap(), report);
    for secret in ["registry/", "expiring", VALUE] {
        assert!(!page.contains(secret) && !json.contains(secret), "{secret}");
    }
}

#[test]
fn random_writes_of_etcd_3_5_replay_to_equal_data() {
    random_writes_replay_to_equal_data(Program::Etcd351, 1);
}

#[test]
#[ignore = "soak"]
fn random_writes_of_etcd_3_6_replay_to_equal_data() {
    random_writes_replay_to_equal_data(Program::Etcd36, 1);
}

#[test]
fn random_writes_replay_to_equal_data_on_three_members() {
    random_writes_replay_to_equal_data(Program::Reference, 3);
}

#[test]
fn capture_is_private_and_its_writes_keep_their_pace() {
    let server = Server::start(Program::Reference, &[]);
    let place = Workplace::capture(&server, async |channel| {
        channel.put("first", "x").await;
        tokio::time::sleep(Duration::from_secs(2)).await;
        channel.put("second", "x").await;
    });
    for (name, mode) in [("", 0o700), ("wal", 0o700), ("before.db", 0o600), ("after.db", 0o600)] {
        let found = fs::metadata(place.path("capture").join(name)).unwrap();
        assert_eq!(found.permissions().mode() & 0o777, mode, "{name}");
    }
    let report = replay_report(&mut place.replay("--speeds=2"), 0);
    let captured = report["capture"]["seconds"].as_f64().unwrap();
    let replayed = report["servers"][0]["runs"][0]["measured"]["seconds"].as_f64().unwrap();
    // The first put is seen late if the trial waits for a CPU.
    assert!(captured > 1.0 && replayed >= captured / 2.0, "{report}");

    let flags = "--before=capture/before.db --after=capture/after.db --wal-dir=capture/wal";
    let mut again = ringctl(&["trial"]);
    assert_succeeds(output(again.args(flags.split(' ')).current_dir(place.0.path())));
    assert_refused(again.arg("--keep=other"), &["--keep does not apply"]);
    for (directory, text) in [
        (place.path("capture"), "is not empty"),
        (server.data_directory().join("capture"), "in etcd's directory"),
        (place.path("missing/capture"), "name another directory with --keep"),
    ] {
        assert_refused(beside(&server, "").arg("--keep").arg(directory), &[text]);
    }
}

#[test]
fn stored_capture_replays_and_is_void_with_another_second_snapshot() {
    let place = Workplace::sample();
    fs::write(place.path("replay.json"), "mine").unwrap();
    // This etcd is older than the captured one.
    let mut command = place.replay(AT_ONCE);
    let report = replay_report(command.arg("--etcd").arg(Program::Etcd351.path()), 0);
    assert_eq!(report["capture"]["writes"], 43);
    assert_eq!(report["servers"][1]["version"], "3.5.1");
    let page = fs::read_to_string(place.path("replay.html")).unwrap();
    assert!(!page.contains("sustained 100000"), "{page}");
    assert_eq!(fs::read_to_string(place.path("replay.json.kept-1")).unwrap(), "mine");

    let mut bytes = fs::read(place.path("capture/after.db")).unwrap();
    // Without its hash, the file passes for a copied database.
    bytes.truncate(bytes.len() / 512 * 512);
    while let Some(at) = bytes.windows(8).position(|window| window == b"value-40") {
        bytes[at] = b'V';
    }
    fs::write(place.path("capture/after.db"), bytes).unwrap();
    let report = replay_report(&mut place.replay(""), INCONCLUSIVE);
    let series = &report["servers"][0];
    assert!(
        series["runs"][0]["void"].as_str().unwrap().contains("differ"),
        "{report}"
    );
    assert!(series["runs"][1].is_null() && series["highest_sustained_speed"].is_null());
    assert!(!place.path("replay.json.kept-2").exists());
}

#[test]
fn paused_member_ends_the_speeds_because_latency_counts_from_the_due_time() {
    let place = Workplace::sample();
    let mut command = place.replay("");
    command.stderr(Stdio::null());
    let mut replay = KillOnDrop(
        command
            .stdout(File::create(place.path("out")).unwrap())
            .spawn()
            .unwrap(),
    );
    let (member, _) = wait::until("a scratch member runs", || place.members().pop());
    // The member is stopped for most of each period, for as long as it lives.
    let pauses = format!("while kill -STOP {member} 2>&-; do sleep 0.3; kill -CONT {member}; sleep 0.15; done");
    let _pauser = KillOnDrop(Command::new("sh").args(["-c", &pauses]).spawn().unwrap());
    assert!(replay.0.wait().unwrap().success());
    let report: Value = serde_json::from_slice(&fs::read(place.path("out")).unwrap()).unwrap();
    let series = &report["servers"][0];
    assert!(series["runs"][0]["measured"]["saturation"].is_string(), "{report}");
    assert!(series["runs"][1].is_null() && series["highest_sustained_speed"].is_null());
}

#[test]
fn scratch_member_admits_no_other_client_and_an_interruption_removes_it() {
    let place = Workplace::sample();
    let (mut replay, url) = place.start_long_replay(place.replay(""));
    let scratch = place.scratch_directories().pop().unwrap();
    assert_eq!(fs::metadata(&scratch).unwrap().permissions().mode() & 0o777, 0o700);
    let get = |flags: &[&str]| {
        let mut command = ringctl(&[
            "get",
            "key",
            "--cacert=ca.crt",
            "--command-timeout=2s",
            "--endpoints",
            &url,
        ]);
        output(command.args(flags).current_dir(&scratch)).code
    };
    wait::until("the member serves", || {
        get(&["--cert=member.crt", "--key=member.key"]) == Some(0)
    });
    assert_ne!(get(&[]), Some(0));
    signal("INT", replay.0.id());
    assert_eq!(replay.0.wait().unwrap().code(), Some(5));
    assert!(place.scratch_directories().is_empty() && place.members().is_empty());
}

#[test]
fn members_end_with_a_killed_replay_and_only_then_the_next_one_removes_their_files() {
    let place = Workplace::sample();
    let (mut replay, _) = place.start_long_replay(place.replay(""));
    replay_report(&mut place.replay(AT_ONCE), 0);
    assert_eq!(place.scratch_directories().len(), 1);
    replay.0.kill().unwrap();
    replay.0.wait().unwrap();
    wait::until("the member ends", || place.members().is_empty());
    replay_report(&mut place.replay(AT_ONCE), 0);
    assert!(place.scratch_directories().is_empty());
}

#[test]
fn replay_under_nohup_outlasts_a_hangup_and_is_void_once_its_member_ends() {
    let place = Workplace::sample();
    let plain = place.replay("");
    let mut command = Command::new("nohup");
    command.arg(plain.get_program()).args(plain.get_args());
    command.current_dir(place.0.path()).stdout(Stdio::null());
    let (mut replay, url) = place.start_long_replay(command);
    signal("HUP", replay.0.id());
    let scratch = place.scratch_directories().pop().unwrap();
    let mut get = ringctl(&[
        "get",
        "/sample/keys/5",
        "--cacert=ca.crt",
        "--cert=member.crt",
        "--key=member.key",
    ]);
    get.args(["--endpoints", &url]).current_dir(scratch);
    wait::until("only the last write is left", || {
        output(&mut get).out.contains("value-40")
    });
    signal("KILL", &place.members()[0].0);
    assert_eq!(replay.0.wait().unwrap().code(), Some(INCONCLUSIVE));
    assert!(
        fs::read_to_string(place.path("error"))
            .unwrap()
            .contains("a scratch member has ended")
    );
}

#[test]
fn refusals_name_their_cause_and_leave_nothing() {
    let place = Workplace::sample();
    let refused = |command: &mut Command, text: &str| {
        assert_fails(output(command.current_dir(place.0.path())), &[text]);
        assert!(place.scratch_directories().is_empty() && !place.path("replay.html").exists());
    };
    let _live = Server::start(Program::Ringd, &[]);
    refused(&mut ringctl(&["replay", "capture"]), "--beside-member");
    refused(&mut ringctl(&["replay", "."]), "is not a complete capture");
    refused(
        place.replay("--etcd").arg(Program::Ringd.path()),
        "is not etcd 3.5 to 3.7",
    );
    for (flags, text) in [
        ("--etcd=./missing", "name the program with --etcd"),
        ("--members=2", "expected 1 or 3"),
        ("--scratch-dir=missing", "--scratch-dir"),
        ("--report=missing/page.html", "--report"),
    ] {
        refused(&mut place.replay(flags), text);
    }
    for (name, contents, text) in [
        ("times", "1 0 0\n", "has no time"),
        ("before.db", "", "is empty"),
        ("capture.json", "{\"format\": 2}", "needs a later ringctl"),
        ("capture.json", "{\"format\": 1", "is corrupt"),
    ] {
        let path = place.path("capture").join(name);
        let original = fs::read(&path).unwrap();
        fs::write(&path, contents).unwrap();
        refused(&mut place.replay(""), text);
        fs::write(&path, original).unwrap();
    }
    let sparse = File::options().write(true).open(place.path("capture/before.db"));
    sparse.unwrap().set_len(8 << 40).unwrap();
    refused(&mut place.replay(""), "name another directory with --scratch-dir");
}
