//! Runs ringctl against one member.

use serde_json::Value;
use std::collections::BTreeSet;
use std::process::Command;
use support::cli::ringctl_path;
use support::cluster::{Cluster, CommandOutput};
use support::server::{Program, Server};
use support::wait;

pub const RINGD: Program = Program::Ringd;
pub const ETCD: Program = Program::Reference;
pub const DOCTOR: &str = "doctor --duration=200ms";
pub const STRICT: &str = "doctor --duration=200ms --strict --scan-etcd";
pub const PATIENT: &str = "--command-timeout=60s";

/// These rightly report a machine on which other tests run. `slow_writes` has the machine to itself, and tests them.
const LATENCY_CHECKS: [&str; 4] = ["write-latency", "cpu-latency", "disk-latency", "peer-latency"];
/// How many runs in a row must be clean, once the first is.
const CLEAN_RUNS: usize = 3;

/// Why checks do not run on a healthy etcd.
const HIDDEN_BY_ETCD: [&str; 3] = [
    "only a current ringd reports this",
    "--force-new-cluster is not on its command line",
    "it notices a silent peer only after",
];

/// Also for one member, because a plain [`Server`] advertises ports that are not its own.
pub fn start(programs: &[Program], flags: &[&str]) -> Cluster {
    Cluster::start_with(programs, flags)
}

/// The connection flags of a ringctl.
#[derive(Clone)]
pub struct Ringctl(Vec<String>);

impl Ringctl {
    pub fn at(member: &Server) -> Ringctl {
        Ringctl::at_address(&member.address())
    }

    pub fn at_address(address: &str) -> Ringctl {
        Ringctl(vec![format!("--endpoints={address}")])
    }

    /// With the scheme, so that `--cacert` does not turn TLS on.
    pub fn at_all(cluster: &Cluster) -> Ringctl {
        Ringctl(vec![format!(
            "--endpoints=http://{}",
            cluster.addresses().join(",http://")
        )])
    }

    pub fn with(&self, flag: &str) -> Ringctl {
        Ringctl([&self.0[..], &[flag.to_string()]].concat())
    }

    pub fn run(&self, line: &str) -> CommandOutput {
        let mut command = Command::new(ringctl_path());
        let output = command
            .env_clear()
            .args(line.split(' '))
            .args(&self.0)
            .output()
            .expect("ringctl runs");
        let [out, error] = [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).expect("UTF-8"));
        CommandOutput {
            out,
            error,
            code: output.status.code(),
        }
    }

    #[track_caller]
    pub fn ok(&self, line: &str) -> String {
        let output = self.with(PATIENT).with("--dial-timeout=60s").run(line);
        assert_eq!(output.code, Some(0), "{line}: {output:?}");
        output.out
    }

    /// Repeats a command until it has this exit code and all these texts, wherever its lines are wrapped. A doctor
    /// that has exited with 0 must then do so again, unless it finds that this machine is slow.
    #[track_caller]
    pub fn prints(&self, line: &str, code: i32, texts: &[&str]) -> String {
        let words = wait::until(&format!("{line} prints {texts:?}"), || {
            let output = self.run(line);
            let fits = |line: &str| line.chars().count() <= 80 && !line.contains(char::is_control);
            assert!(output.out.lines().all(fits), "{}", output.out);
            let words = Vec::from_iter(output.out.split_whitespace().chain(output.error.split_whitespace())).join(" ");
            let is_expected = output.code == Some(code) && texts.iter().all(|text| words.contains(text));
            is_expected.then_some(words).ok_or(output)
        });
        if code == 0 && [DOCTOR, STRICT].contains(&line) {
            let unhurried = self.with(&format!("--skip={}", LATENCY_CHECKS.join(",")));
            (1..CLEAN_RUNS).for_each(|_| drop(unhurried.ok(line)));
        }
        words
    }

    pub fn json(&self, line: &str) -> Value {
        let output = self.with("--write-out=json").run(line);
        serde_json::from_str(&output.out).unwrap_or_else(|_| panic!("{output:?}"))
    }

    /// Waits for findings with these texts, and checks that their runbooks exist.
    #[track_caller]
    pub fn finds(&self, texts: &[&str]) -> String {
        let report = self.prints(DOCTOR, 1, texts);
        for link in report.split(' ').filter(|word| word.starts_with("docs/")) {
            let page = std::fs::read_to_string(format!("{}/../../{link}", env!("CARGO_MANIFEST_DIR"))).expect(link);
            assert!(page.contains("\n## Commands\n"), "{link} is not a runbook");
        }
        report
    }

    /// Runs the commands in the cure of a finding, as they are printed.
    #[track_caller]
    pub fn follow(&self, summary: &str) {
        let cure = wait::until(summary, || {
            let report = self.json(DOCTOR);
            let mut findings = report["findings"].as_array()?.iter();
            let finding = findings.find(|finding| finding["summary"].to_string().contains(summary))?;
            finding["cure"].as_str().map(String::from)
        });
        for line in cure.split('`').filter_map(|part| part.strip_prefix("ringctl ")) {
            let output = self.with(PATIENT).run(line);
            assert_eq!(output.code, Some(0), "{line}: {output:?}");
        }
    }

    /// The names of all checks, from the refusal of one that does not exist.
    fn checks(&self) -> BTreeSet<String> {
        let error = self.run("doctor --skip=unknown").error;
        let (_, names) = error.split_once("is none of ").expect("a list of the checks");
        BTreeSet::from_iter(names.split(',').map(|name| name.trim().to_string()))
    }

    /// Runs the doctor once. All checks must pass, but for those of latencies and those that cannot run on etcd.
    fn examine(&self, checks: &BTreeSet<String>) -> Result<(), String> {
        let json = self.with("--write-out=json");
        let output = json.with(&format!("--skip={}", LATENCY_CHECKS.join(","))).run(STRICT);
        let report: Value = serde_json::from_str(&output.out).map_err(|_| format!("{output:?}"))?;
        let list = |name: &str| report[name].as_array().expect("a list");
        let has_etcd = || self.with(PATIENT).run("status").out.contains(" etcd 3.");
        let is_of_etcd = |gap: &Value| {
            HIDDEN_BY_ETCD
                .iter()
                .any(|cause| gap["cause"].to_string().contains(cause))
        };
        // Without a replicator or a backup, `copies` has no subject.
        let is_excused = |check: &str| check == "copies" || LATENCY_CHECKS.contains(&check);
        let has_passed = |check: &String| is_excused(check) || list("passed").iter().any(|passed| passed == check);
        let is_expected = match output.code {
            Some(0) => checks.iter().all(has_passed),
            Some(2) => list("unchecked").iter().all(is_of_etcd) && has_etcd(),
            _ => false,
        };
        is_expected.then_some(()).ok_or(output.out)
    }

    /// Waits until a cure or the startup has taken effect. From then on, every run of the doctor must be clean.
    #[track_caller]
    pub fn finds_nothing(&self) {
        let checks = self.checks();
        wait::until("the doctor finds nothing", || self.examine(&checks));
        for _ in 1..CLEAN_RUNS {
            if let Err(report) = self.with(PATIENT).examine(&checks) {
                panic!("a finding follows a clean run: {report}");
            }
        }
    }

    /// As `finds_nothing`, after waiting until this check of a latency passes.
    #[track_caller]
    pub fn finds_no_latency(&self, check: &str) {
        wait::until(&format!("{check} passes"), || {
            let report = self.json(DOCTOR);
            let passed = report["passed"].as_array().expect("a list");
            passed.iter().any(|name| name == check).then_some(()).ok_or(report)
        });
        self.finds_nothing();
    }

    /// Enables authentication, and returns root's ringctl.
    pub fn enable_authentication(&self, password: &str) -> Ringctl {
        self.ok(&format!("user add root:{password}"));
        self.ok("auth enable");
        self.with(&format!("--user=root:{password}"))
    }
}
