//! A backup process, ringctl's commands on its target, and a blocking client.

use ringd_client::proto::{HashKvRequest, KeyValue, LeaseGrantRequest, PutRequest, RangeRequest};
use ringd_client::{Client, Request};
use serde_json::Value;
use std::fs::{self, File};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};
use support::TestDirectory;
use support::cluster::CommandOutput;
use support::ports::ReservedPort;
use support::server::{Program, Server, bound_to_this_thread, tool};
use support::{block_on, cli::ringctl_path, http, wait};

pub const TIMEOUT: Duration = Duration::from_secs(120);

/// ringctl with an empty environment, so that no proxy or AWS setting of the machine applies.
pub fn ringctl(arguments: &[&str]) -> Command {
    let mut command = bound_to_this_thread(ringctl_path());
    command.env_clear().args(arguments).stdin(Stdio::null());
    command
}

pub fn output(command: &mut Command) -> CommandOutput {
    let output = command.output().expect("the program starts");
    CommandOutput {
        out: String::from_utf8_lossy(&output.stdout).into(),
        error: String::from_utf8_lossy(&output.stderr).into(),
        code: output.status.code(),
    }
}

#[track_caller]
pub fn assert_fails(output: CommandOutput, texts: &[&str]) {
    assert!(output.code.is_some_and(|code| code != 0 && code != 101), "{output:?}");
    for text in texts {
        assert!(output.error.contains(text), "{text:?} is missing: {output:?}");
    }
}

#[track_caller]
pub fn assert_succeeds(output: CommandOutput) -> CommandOutput {
    assert_eq!(output.code, Some(0), "{output:?}");
    output
}

/// A backup target (directory or bucket), and the backup process that writes to it.
pub struct BackupFixture {
    pub url: String,
    pub environment: Vec<(&'static str, String)>,
    pub flush_interval: &'static str,
    pub scratch: TestDirectory,
    metrics_port: ReservedPort,
    process: Option<Child>,
}

impl BackupFixture {
    /// Creates a directory as the backup target, without starting a backup process.
    pub fn new() -> BackupFixture {
        let scratch = TestDirectory::create().unwrap();
        BackupFixture {
            url: scratch.path().join("target").display().to_string(),
            environment: Vec::new(),
            flush_interval: "100ms",
            scratch,
            metrics_port: ReservedPort::reserve(),
            process: None,
        }
    }

    /// Starts a backup of `server` to a directory, and waits for its first full backup.
    pub fn of(server: &Server, flags: &[&str]) -> BackupFixture {
        let mut backup = BackupFixture::new();
        backup.start(&server.address(), flags);
        backup.wait_for_revision(1);
        backup
    }

    pub fn start(&mut self, endpoints: &str, flags: &[&str]) {
        assert!(self.process.is_none());
        let log = File::options()
            .create(true)
            .append(true)
            .open(self.path("log"))
            .unwrap();
        let mut command = self.command(
            "run",
            &["--endpoints", endpoints, "--flush-interval", self.flush_interval],
        );
        command.arg(format!("--listen-metrics=127.0.0.1:{}", self.metrics_port.number()));
        command.env("TMPDIR", self.scratch.path()).args(flags).stderr(log);
        self.process = Some(command.spawn().unwrap());
    }

    pub fn kill(&mut self) {
        if let Some(mut process) = self.process.take() {
            process.kill().unwrap();
            process.wait().unwrap();
        }
    }

    pub fn process_id(&self) -> u32 {
        self.process.as_ref().unwrap().id()
    }

    pub fn stop(&mut self) {
        let id = self.process_id().to_string();
        assert!(Command::new("kill").args(["-TERM", &id]).status().unwrap().success());
        assert!(self.wait_for_exit().success());
    }

    pub fn wait_for_exit(&mut self) -> ExitStatus {
        let status = wait::until("the exit", || self.process.as_mut().unwrap().try_wait().unwrap());
        self.process = None;
        status
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.scratch.path().join(name)
    }

    pub fn log(&self) -> String {
        fs::read_to_string(self.path("log")).unwrap_or_default()
    }

    #[track_caller]
    pub fn wait_for_log(&self, text: &str) {
        wait::until(text, || self.log().contains(text));
    }

    pub fn get(&self, path: &str) -> String {
        let address = format!("127.0.0.1:{}", self.metrics_port.number());
        wait::until("the metrics port", || TcpStream::connect(&address).ok());
        http::request(&address, "GET", path).body
    }

    /// Requests a proof, and returns whether it has passed.
    pub fn prove(&self) -> bool {
        let before = self.metric("proofs_total");
        http::request(&format!("127.0.0.1:{}", self.metrics_port.number()), "POST", "/proof");
        self.wait_for_metric("proofs_total", before + 1.0);
        self.metric("proof_failed") == 0.0
    }

    pub fn metric(&self, name: &str) -> f64 {
        let body = self.get("/metrics");
        let prefix = format!("ringd_backup_{name} ");
        body.lines()
            .find_map(|line| line.strip_prefix(&prefix)?.parse().ok())
            .expect(name)
    }

    #[track_caller]
    pub fn wait_for_metric(&self, name: &str, least: f64) {
        wait::until(name, || self.metric(name) >= least);
    }

    #[track_caller]
    pub fn wait_for_revision(&self, revision: i64) {
        self.wait_for_metric("revision", revision as f64);
    }

    /// Waits until the backup covers the present, and returns that time.
    pub fn wait_for_now(&self) -> String {
        let (time, since) = (now(), Instant::now());
        wait::until("the present", || {
            let elapsed = since.elapsed().as_secs_f64();
            self.metric("age_seconds") < elapsed
        });
        time
    }

    fn command(&self, name: &str, flags: &[&str]) -> Command {
        let mut command = ringctl(&["backup", name, &self.url]);
        command.args(flags).envs(self.environment.clone());
        command
    }

    pub fn run(&self, name: &str, flags: &[&str]) -> CommandOutput {
        output(&mut self.command(name, flags))
    }

    pub fn timelines(&self) -> Vec<Value> {
        let listing: Value = serde_json::from_str(&self.run("list", &["-w", "json"]).out).unwrap_or_default();
        listing["timelines"].as_array().cloned().unwrap_or_default()
    }

    /// The first and last revision of each revision range that the backup can restore.
    pub fn ranges(&self) -> Vec<(i64, i64)> {
        let ranges = self
            .timelines()
            .into_iter()
            .flat_map(|timeline| timeline["ranges"].as_array().cloned());
        let revision = |moment: &Value| moment["revision"].as_i64().unwrap();
        ranges
            .flatten()
            .map(|range| (revision(&range["first"]), revision(&range["last"])))
            .collect()
    }

    /// The revisions before and after each gap, and what it lacks.
    pub fn gaps(&self) -> Vec<(i64, i64, String)> {
        let gaps = self
            .timelines()
            .into_iter()
            .filter_map(|timeline| timeline["gaps"].as_array().cloned());
        let revision = |moment: &Value| moment["revision"].as_i64().unwrap_or(i64::MAX);
        let lack = |gap: &Value| gap["lacks"].as_str().unwrap().to_string();
        gaps.flatten()
            .map(|gap| (revision(&gap["after"]), revision(&gap["until"]), lack(&gap)))
            .collect()
    }

    /// The files in the backup directory that have this extension, in order.
    pub fn objects(&self, extension: &str) -> Vec<PathBuf> {
        let children = |path: &Path| {
            fs::read_dir(path)
                .into_iter()
                .flatten()
                .map(|entry| entry.unwrap().path())
        };
        let mut paths: Vec<_> = children(self.url.as_ref())
            .flat_map(|folder| children(&folder))
            .collect();
        paths.retain(|path| path.extension().is_some_and(|found| found == extension));
        paths.sort();
        paths
    }

    /// The segment that has a revision. Others can follow it that have none.
    pub fn segment_with(&self, revision: i64) -> PathBuf {
        let has_revision = |path: &PathBuf| {
            let fields = path.file_name().unwrap().to_str().unwrap().split('-');
            let bounds = Vec::from_iter(fields.skip(1).take(2).map(|field| field.parse::<i64>().unwrap()));
            bounds[0] < revision && revision <= bounds[1]
        };
        self.objects("segment").into_iter().find(has_revision).unwrap()
    }

    pub fn restore(&self, flags: &[&str]) -> CommandOutput {
        output(
            self.command("restore", flags)
                .arg("--output")
                .arg(self.path("restored.db")),
        )
    }

    /// Restores a point in time, and starts `program` on the result after that program's own `snapshot restore`.
    #[track_caller]
    pub fn serve(&self, program: Program, flags: &[&str]) -> Server {
        assert_succeeds(self.restore(flags));
        let mut server = Server::prepare(program, &[]);
        self.restore_into(&mut server);
        server
    }

    /// Replaces the data of a stopped server with the last restored file, and starts it. It keeps its cluster ID.
    pub fn restore_into(&self, server: &mut Server) {
        let _ = fs::remove_dir_all(server.data_directory());
        let mut command = match server.program() {
            Program::Ringd => ringctl(&[]),
            _ => Command::new(tool("reference/etcdutl")),
        };
        command.args(["snapshot", "restore"]).arg(self.path("restored.db"));
        command.args((server.program() == Program::Ringd).then_some("--keep-revisions"));
        command.arg("--initial-cluster=default=http://127.0.0.1:2380");
        command.arg("--initial-advertise-peer-urls=http://127.0.0.1:2380");
        assert_succeeds(output(command.arg("--data-dir").arg(server.data_directory())));
        server.restart();
    }
}

impl Drop for BackupFixture {
    fn drop(&mut self) {
        self.kill();
        if std::thread::panicking() {
            eprintln!("the log of the backup:\n{}", self.log());
        }
    }
}

/// The current time in RFC 3339.
pub fn now() -> String {
    output(Command::new("date").args(["-u", "+%Y-%m-%dT%H:%M:%S.%6NZ"]))
        .out
        .trim()
        .to_string()
}

#[track_caller]
pub fn call<R: Request>(server: &Server, request: R) -> R::Response {
    let call = async {
        Client::builder([server.address()])
            .timeout(TIMEOUT)
            .connect_lazy()?
            .with_allow_stale(true)
            .call(request)
            .await
    };
    block_on(call).unwrap()
}

/// Runs a command of ringctl on the server, and returns its output.
#[track_caller]
pub fn control(server: &Server, line: &str) -> String {
    let mut command = ringctl(&line.split(' ').collect::<Vec<_>>());
    command.args(["--command-timeout=60s", "--endpoints", &server.address()]);
    assert_succeeds(output(&mut command)).out
}

/// Puts a key, and returns the revision of the put.
pub fn put(server: &Server, key: &str, value: impl AsRef<[u8]>) -> i64 {
    put_leased(server, key, value, 0)
}

pub fn put_leased(server: &Server, key: &str, value: impl AsRef<[u8]>, lease: i64) -> i64 {
    let request = PutRequest {
        lease,
        ..PutRequest::new(key, value)
    };
    call(server, request).revision()
}

pub fn grant(server: &Server, id: i64, ttl: i64) {
    call(server, LeaseGrantRequest { id, ttl });
}

/// All keys at a revision; 0 is the current one.
pub fn listing(server: &Server, revision: i64) -> Vec<KeyValue> {
    let request = RangeRequest {
        revision,
        ..RangeRequest::prefix("")
    };
    call(server, request).kvs
}

/// The current keys and values, as `key=value`.
pub fn contents(server: &Server) -> Vec<String> {
    let describe = |pair: &KeyValue| format!("{}={}", pair.key.escape_ascii(), pair.value.escape_ascii());
    listing(server, 0).iter().map(describe).collect()
}

/// Asserts that `restored` is at `revision`, with the keys, the compact revision and the HashKV of `original`.
#[track_caller]
pub fn assert_same_history(original: &Server, restored: &Server, revision: i64) {
    assert!(
        listing(restored, 0) == listing(original, revision),
        "the keys differ at {revision}"
    );
    let (expected, found) = (
        call(original, HashKvRequest { revision }),
        call(restored, HashKvRequest { revision: 0 }),
    );
    assert_eq!(
        (found.header.unwrap().revision, found.hash, found.compact_revision),
        (revision, expected.hash, expected.compact_revision)
    );
}
