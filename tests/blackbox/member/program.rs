//! The binary itself: its flags, `--version`, its use of CPUs and memory, and unimplemented calls.

use bytes::Bytes;
use ringd_config::flags::FLAGS;
use ringd_reactor::roles::CpuSet;
use std::collections::BTreeMap;
use std::process::Command;
use support::exited::ProcessOutput;
use support::server::{Program, Server};

const UNIMPLEMENTED: i32 = 12;
/// Flags whose default only looks different: ringd derives it from another flag, or it has no effect.
const DERIVED: [&str; 2] = ["initial-cluster", "log-rotation-config-json"];

/// etcd 3.7.5's flags and their defaults, parsed from its help text.
fn flags_of_etcd() -> BTreeMap<String, String> {
    let mut command = Command::new(Program::Reference.path());
    command.arg("--help");
    let help = ProcessOutput::of(command).output;
    let mut flags = BTreeMap::new();
    let mut name = String::new();
    for line in help.lines() {
        if let Some(flag) = line.strip_prefix("  -") {
            name = flag.split(' ').next().unwrap_or_default().to_string();
            flags.insert(name.clone(), String::new());
        }
        if let Some((_, default)) = line.rsplit_once("(default ") {
            let default = default.trim_end_matches(')').trim_matches('"');
            flags.insert(name.clone(), default.to_string());
        }
    }
    flags
}

/// A default as Go prints it: durations down to the second.
fn as_go_prints(default: &str) -> &str {
    match default {
        "2h" => "2h0m0s",
        "1m" => "1m0s",
        _ => default,
    }
}

#[test]
fn every_flag_of_etcd_is_known_with_its_default() {
    let etcds = flags_of_etcd();
    assert!(etcds.len() > 100, "the reference does not list its flags: {etcds:?}");
    for (name, default) in &etcds {
        let flag = FLAGS.iter().find(|flag| flag.name == name);
        let flag = flag.unwrap_or_else(|| panic!("--{name} is not known"));
        if name == "cors" {
            assert_eq!(
                (flag.default, default.as_str()),
                ("", "*"),
                "only etcd admits all web pages"
            );
        } else if !default.is_empty() && !DERIVED.contains(&flag.name) {
            // Go prints no default that is empty or zero.
            assert_eq!(as_go_prints(flag.default), default, "--{name}");
        }
    }
}

#[test]
fn version_prints_the_same_four_lines_as_etcd() {
    let reported = |program: Program| {
        let mut command = Command::new(program.path());
        command.arg("--version");
        let exited = ProcessOutput::of(command);
        exited.expect(0, &[]);
        let lines = exited.output.lines().map(|line| line.split_once(": ").expect("a name"));
        let lines = lines.map(|(name, value)| (name.to_string(), value.to_string()));
        lines.collect::<Vec<_>>()
    };
    let (ours, etcds) = (reported(Program::Ringd), reported(Program::Etcd351));
    let names = |lines: &[(String, String)]| lines.iter().map(|(name, _)| name.clone()).collect::<Vec<_>>();
    assert_eq!(names(&ours), names(&etcds));
    assert_eq!(ours[0].1, "3.7.5");
    assert_eq!(ours[1].1, format!("ringd-{}", env!("CARGO_PKG_VERSION")));
    assert_eq!(ours[3], etcds[3]);
}

#[test]
fn startup_logs_cores_and_memory_shares() {
    let server = Server::start(
        Program::Ringd,
        &["--log-level=info", "--cores=1", "--memory-budget=64MiB"],
    );
    let log = server.log();
    let line = log
        .lines()
        .find(|line| line.contains("assigned CPUs and memory budget"));
    let reported: serde_json::Value = serde_json::from_str(line.expect("the line")).expect("JSON");
    assert_eq!((&reported["level"], &reported["cores"]), (&"info".into(), &1.into()));
    assert_eq!(
        reported["serve-cpus"],
        format!("[{}]", reported["log-cpus"].as_str().expect("a list"))
    );
    for (name, parts) in [
        ("memory-budget", 32),
        ("event-window", 8),
        ("not-stored-yet", 6),
        ("index", 22),
        ("log-core-page-caches", 1),
        ("proposals", 1),
        ("answers", 2),
        ("requests", 4),
        ("long-reads", 4),
    ] {
        assert_eq!(reported[name].as_u64(), Some(parts << 21), "{name} in {reported}");
    }
    for (name, sixteenths) in [
        ("page-caches", 20),
        ("resident-pages", 128),
        ("dictionaries", 5),
        ("watch-keys", 8),
    ] {
        assert_eq!(reported[name].as_u64(), Some(sixteenths << 17), "{name} in {reported}");
    }
}

#[test]
fn more_cores_than_cpus_serve_with_a_warning() {
    let allowed = CpuSet::of_this_thread().expect("a mask").cpus();
    CpuSet::of(&allowed[..allowed.len().min(2)]).pin_this_thread();
    let server = Server::start(Program::Ringd, &["--cores=5"]);
    assert!(server.log().contains("--cores exceeds the CPUs"), "{}", server.log());
    let metrics = server.metrics();
    assert!(metrics.contains("core=\"serve-3\""), "{metrics}");
}

#[test]
fn memory_budget_above_available_memory_warns() {
    let budget = format!("--memory-budget={}", 1u64 << 50);
    let server = Server::start(Program::Ringd, &["--cores=1", &budget]);
    let log = server.log();
    assert!(
        log.contains("--memory-budget=1125899906842624 is more than the"),
        "{log}"
    );
    let server = Server::start(Program::Ringd, &["--cores=1", "--memory-budget=64MiB"]);
    assert!(!server.log().contains("is more than the"), "{}", server.log());
}

/// The process inherits its CPU affinity mask, as under `taskset`.
#[test]
fn no_thread_leaves_the_mask_of_the_process() {
    let allowed = CpuSet::of_this_thread().expect("a mask").cpus();
    let last = *allowed.last().expect("a CPU");
    CpuSet::of(&[last]).pin_this_thread();
    let server = Server::start(Program::Ringd, &[]);
    let tasks = std::fs::read_dir(format!("/proc/{}/task", server.process_id())).expect("the process runs");
    let masks: Vec<String> = tasks
        .filter_map(|task| std::fs::read_to_string(task.ok()?.path().join("status")).ok())
        .filter_map(|status| {
            Some(
                status
                    .split_once("Cpus_allowed_list:")?
                    .1
                    .lines()
                    .next()?
                    .trim()
                    .to_string(),
            )
        })
        .collect();
    assert!(masks.len() > 3, "log core, serve core and their helpers: {masks:?}");
    assert!(
        masks.iter().all(|mask| *mask == last.to_string()),
        "CPU {last}: {masks:?}"
    );
}

#[test]
fn unsupported_calls_return_unimplemented() {
    let server = Server::start(Program::Ringd, &[]);
    let paths = ["/grpc.channelz.v1.Channelz/GetServers"];
    server.with_channel(async |channel| {
        for path in paths {
            let reply = channel.unary(path, Bytes::new(), &[]).await;
            assert_eq!(reply.status.code, UNIMPLEMENTED, "{path}: {:?}", reply.status);
            assert!(
                !reply.status.message.is_empty() && reply.messages.is_empty(),
                "{path}: {reply:?}"
            );
        }
    });
}
