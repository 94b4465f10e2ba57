//! Servers as child processes: ringd, the reference etcd 3.7.5, and older etcds, all started with the same flags.
//!
//! Every server has its own temporary directory and loopback ports. Single-node servers all advertise the same
//! addresses, so the cluster and member ids, which derive from them, are the same everywhere. Dropping a server kills
//! it. If the test is failing, that prints the end of its log, and its directory is kept.
//!
//! A server that is given certificates uses https URLs, and serves health checks on an extra plaintext port.

use std::{
    collections::BTreeSet,
    fs,
    io::{Read, Write},
    net::{SocketAddr, TcpStream},
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus},
    thread,
    time::Duration,
};

use super::{TestDirectory, control::Control, ports::ReservedPort, wait};

/// Time limit from spawn to the first healthy response, including crash recovery.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// Time limit for exiting after SIGTERM, on a loaded machine.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);
/// Startup attempts, in case another process takes a port in between.
const PORT_ATTEMPTS: u32 = 5;
/// How much of a server's log a failing test prints. More would bury the test's own message.
const TAIL_LINES: usize = 10;
const TAIL_LINE_CHARS: usize = 300;

/// The program that is under test when `RINGD_TEST_SUBJECT` is not set.
const DEFAULT_SUBJECT: Program = Program::Ringd;

/// A program that serves etcd's API.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Program {
    /// The ringd binary.
    Ringd,
    /// etcd 3.7.5, started by `tests/reference`.
    Reference,
    /// etcd 3.6.14, started by `tests/reference`, too.
    Etcd36,
    /// etcd 3.5.1 from its wheel.
    Etcd351,
}

impl Program {
    /// The program under test: `ringd`, `reference` or `3.5.1` in `RINGD_TEST_SUBJECT`.
    pub fn subject() -> Self {
        match std::env::var("RINGD_TEST_SUBJECT").as_deref() {
            Err(_) => DEFAULT_SUBJECT,
            Ok("ringd") => Self::Ringd,
            Ok("reference") => Self::Reference,
            Ok("3.5.1") => Self::Etcd351,
            Ok(other) => panic!("RINGD_TEST_SUBJECT={other}: give ringd, reference or 3.5.1"),
        }
    }

    /// The path of the binary. If it is missing, the test fails with instructions.
    pub fn path(self) -> PathBuf {
        match self {
            Self::Ringd => built_program("ringd"),
            Self::Reference => tool("reference/reference"),
            Self::Etcd36 => tool("etcd-3.6/reference"),
            Self::Etcd351 => tool("etcd-3.5.1/etcd"),
        }
    }
}

/// A program under cargo's target directory that `scripts/setup-tests` put there.
pub fn tool(path: &str) -> PathBuf {
    let file = target_directory().join(path);
    assert!(
        file.exists(),
        "{} is missing: run scripts/setup-tests first (scripts/test --all does)",
        file.display()
    );
    file
}

/// Where setup-tests builds: `CARGO_TARGET_DIR`, or `target` beside the project's Cargo.toml.
pub(crate) fn target_directory() -> PathBuf {
    if let Some(directory) = std::env::var_os("CARGO_TARGET_DIR") {
        return PathBuf::from(directory);
    }
    let manifest = Path::new(env!("CARGO_MANIFEST_DIR"));
    let root = manifest
        .ancestors()
        .find(|path| path.join("scripts/setup-tests").exists());
    root.expect("the project's root has scripts/setup-tests").join("target")
}

/// ringd or ringctl: `RINGD_BINARY` or `RINGCTL_BINARY`, or the one that cargo has built with the running test.
pub(crate) fn built_program(name: &str) -> PathBuf {
    let variables = [
        format!("{}_BINARY", name.to_uppercase()),
        format!("CARGO_BIN_EXE_{name}-under-test"),
        format!("CARGO_BIN_EXE_{name}"),
    ];
    let path = variables.iter().find_map(std::env::var_os);
    path.map_or_else(|| target_directory().join("debug").join(name), PathBuf::from)
}

/// The ringd that cargo has built with the running test, even if `RINGD_BINARY` names a release build.
pub(crate) fn ringd_with_test_code() -> PathBuf {
    let built = ["CARGO_BIN_EXE_ringd-under-test", "CARGO_BIN_EXE_ringd"];
    (built.iter().find_map(std::env::var_os)).map_or_else(|| Program::Ringd.path(), PathBuf::from)
}

/// A running server, or one that was killed and can be started again on the same directory and ports.
pub struct Server {
    program: Program,
    /// Another build of ringd than the one under test.
    ringd_binary: Option<PathBuf>,
    /// Flags that come first, and outlast a change of `arguments`.
    defaults: &'static [&'static str],
    arguments: Vec<String>,
    /// Flags that come last, and so replace the usual ones.
    overrides: Vec<String>,
    directory: TestDirectory,
    client_port: ReservedPort,
    peer_port: ReservedPort,
    metrics_port: ReservedPort,
    /// The advertised peer address, if it differs from the listen address.
    peers_at: Option<SocketAddr>,
    initial_cluster: Option<InitialCluster>,
    child: Option<Child>,
    /// The control of the latest process.
    control: Option<Control>,
    holds_checkpoints: bool,
}

/// A server's initial membership settings in a multi-member cluster.
#[derive(Clone, Debug)]
struct InitialCluster {
    /// The member's name.
    name: String,
    /// `--initial-cluster`; empty if discovery provides it.
    members: String,
    /// Whether the server joins an existing cluster instead of bootstrapping a new one.
    joins: bool,
}

impl Server {
    /// Reserves a directory and ports without starting the server. With membership settings it advertises its real
    /// addresses, unlike a single-node server.
    pub fn prepare(program: Program, arguments: &[&str]) -> Self {
        Self::prepare_in(&std::env::temp_dir(), program, arguments)
    }

    /// As `prepare`, with its directory in `parent`.
    pub fn prepare_in(parent: &Path, program: Program, arguments: &[&str]) -> Self {
        Self {
            program,
            ringd_binary: None,
            defaults: &[],
            arguments: arguments.iter().map(|argument| argument.to_string()).collect(),
            overrides: Vec::new(),
            directory: TestDirectory::create_in(parent).expect("a temporary directory"),
            client_port: ReservedPort::reserve(),
            peer_port: ReservedPort::reserve(),
            metrics_port: ReservedPort::reserve(),
            peers_at: None,
            initial_cluster: None,
            child: None,
            control: None,
            holds_checkpoints: false,
        }
    }

    pub(crate) fn with_defaults(mut self, flags: &'static [&'static str]) -> Self {
        self.defaults = flags;
        self
    }

    /// Sets the membership settings for the next startup. `members` is `--initial-cluster`.
    pub fn set_initial_cluster(&mut self, name: impl Into<String>, members: String, joins: bool) {
        let name = name.into();
        self.initial_cluster = Some(InitialCluster { name, members, joins });
    }

    /// Advertises a peer address other than the listen address. Call this before the first startup.
    pub fn advertise_peers_at(&mut self, address: SocketAddr) {
        self.peers_at = Some(address);
    }

    /// The peer address that the server advertises.
    pub fn advertised_peer_address(&self) -> String {
        self.peers_at
            .map_or_else(|| self.peer_address(), |address| address.to_string())
    }

    /// Sets the flags, in addition to the usual ones, for the next startup.
    pub fn set_arguments(&mut self, arguments: &[&str]) {
        self.arguments = arguments.iter().map(|argument| argument.to_string()).collect();
    }

    /// Sets the program for the next startup.
    pub fn set_program(&mut self, program: Program) {
        self.program = program;
    }

    /// Selects the build of ringd for the next startup.
    pub fn set_ringd_binary(&mut self, binary: &Path) {
        self.ringd_binary = Some(binary.to_path_buf());
    }

    /// Sets flags that override the usual ones for the next startup.
    pub fn set_overrides(&mut self, flags: &[String]) {
        self.overrides = flags.to_vec();
    }

    /// The server's member name.
    pub fn name(&self) -> &str {
        self.initial_cluster
            .as_ref()
            .map_or("default", |initial_cluster| &initial_cluster.name)
    }

    /// Starts `program` with an empty directory and additional flags, and waits until it is healthy.
    pub fn start(program: Program, arguments: &[&str]) -> Self {
        Self::start_in(&std::env::temp_dir(), program, arguments)
    }

    /// As `start`, with its directory in `parent`.
    pub fn start_in(parent: &Path, program: Program, arguments: &[&str]) -> Self {
        for attempt in 1.. {
            let mut server = Self::prepare_in(parent, program, arguments);
            match server.try_restart() {
                Ok(()) => return server,
                Err(problem) if attempt < PORT_ATTEMPTS && server.log().contains("address already in use") => {
                    eprintln!("{problem}; trying other ports");
                }
                Err(problem) => panic!("{problem}"),
            }
        }
        unreachable!("the loop above returns or panics")
    }

    /// Starts the program under test.
    pub fn subject(arguments: &[&str]) -> Self {
        Self::start(Program::subject(), arguments)
    }

    /// Starts the program under test. ringd gets at most two serve cores and this memory budget, so that its
    /// memory usage does not depend on the machine.
    pub fn subject_of_fixed_size(memory_budget: &str, arguments: &[&str]) -> Self {
        if Program::subject() != Program::Ringd {
            return Self::subject(arguments);
        }
        let cores = thread::available_parallelism().map_or(1, |count| count.get().min(2));
        let [cores, budget] = [format!("--cores={cores}"), format!("--memory-budget={memory_budget}")];
        Self::subject(&[&[&*cores, &*budget], arguments].concat())
    }

    /// Starts the reference etcd 3.7.5.
    pub fn reference(arguments: &[&str]) -> Self {
        Self::start(Program::Reference, arguments)
    }

    /// Starts a server that was killed or stopped, on its directory and ports, and waits until it serves.
    pub fn restart(&mut self) {
        if let Err(problem) = self.try_restart() {
            panic!("{problem}");
        }
    }

    /// Stops the server, asserts that it exits with success, and restarts it.
    #[track_caller]
    pub fn restart_cleanly(&mut self) {
        assert!(self.stop().success());
        self.restart();
    }

    /// Kills the server, and restarts it.
    pub fn kill_and_restart(&mut self) {
        self.kill();
        self.restart();
    }

    fn try_restart(&mut self) -> Result<(), String> {
        self.spawn()?;
        self.wait_until_healthy()?;
        self.wait_for_versions()
    }

    /// etcd reports healthy before it has decided the cluster version and written the storage version. Both appear in
    /// `/version`, Status, metrics and backups. A single node sets them without waiting for peers.
    fn wait_for_versions(&self) -> Result<(), String> {
        if self.initial_cluster.is_some() || !matches!(self.program, Program::Reference | Program::Etcd36) {
            return Ok(());
        }
        let decided = wait::try_within(START_TIMEOUT, || {
            // With client TLS the plaintext port has no `/version`, so both fields are absent.
            let versions = self.http_body("/version").map_err(|error| error.to_string())?;
            let field = |name: &str| versions.split_once(&format!("\"{name}\":\""))?.1.split('"').next();
            (field("storage") == field("etcdcluster")).then_some(()).ok_or(versions)
        });
        decided.map_err(|last| format!("{:?} has not decided its versions; {last}", self.program))
    }

    /// Starts the process, and does not wait for it.
    pub fn spawn(&mut self) -> Result<(), String> {
        self.spawn_command(self.command(self.program))
    }

    /// As `spawn`, with a [`Self::command`] that the caller has adapted.
    pub fn spawn_command(&mut self, mut command: Command) -> Result<(), String> {
        assert!(self.child.is_none(), "the server is running already");
        let log = fs::File::options()
            .create(true)
            .append(true)
            .open(self.log_path())
            .expect("the server's log file");
        self.control = Some(Control::attach(&mut command, self.holds_checkpoints));
        command
            .stdout(log.try_clone().expect("a second handle of the log file"))
            .stderr(log);
        let child = command
            .spawn()
            .map_err(|error| format!("{}: {error}", self.program.path().display()))?;
        self.child = Some(child);
        Ok(())
    }

    /// The command that runs `program` on this server's directory and ports, with the usual flags and its own.
    pub fn command(&self, program: Program) -> Command {
        let controllable = self.holds_checkpoints.then(ringd_with_test_code);
        let binary = (self.ringd_binary.clone().or(controllable)).filter(|_| program == Program::Ringd);
        let mut command = bound_to_this_thread(binary.unwrap_or_else(|| program.path()));
        let (clients, peers) = (self.scheme("--cert-file="), self.scheme("--peer-cert-file="));
        command
            .arg("--data-dir")
            .arg(self.data_directory())
            .arg(format!("--listen-client-urls={clients}://{}", self.address()))
            .arg(format!("--listen-peer-urls={peers}://{}", self.peer_address()))
            .arg("--log-level=warn")
            .args(self.defaults)
            .args(&self.arguments);
        if clients == "https" {
            command.arg(format!("--listen-metrics-urls=http://{}", self.plain_address()));
        }
        match &self.initial_cluster {
            None => command
                .arg(format!("--advertise-client-urls={clients}://127.0.0.1:2379"))
                .arg(format!("--initial-advertise-peer-urls={peers}://127.0.0.1:2380"))
                .arg(format!("--initial-cluster=default={peers}://127.0.0.1:2380")),
            Some(initial_cluster) => command
                .arg(format!("--advertise-client-urls={clients}://{}", self.address()))
                .arg(format!("--initial-advertise-peer-urls={}", self.peer_url()))
                .arg(format!("--name={}", initial_cluster.name))
                .args(
                    (!initial_cluster.members.is_empty())
                        .then(|| format!("--initial-cluster={}", initial_cluster.members)),
                )
                .args(initial_cluster.joins.then_some("--initial-cluster-state=existing")),
        };
        command.args(&self.overrides);
        command
    }

    /// Waits until `/health` succeeds, or fails only for a full disk.
    pub fn wait_until_healthy(&mut self) -> Result<(), String> {
        let exited = wait::try_within(START_TIMEOUT, || {
            if let Some(status) = self.exit_status() {
                return Ok(Some(status));
            }
            let response = self
                .http_get("/health?exclude=current_data")
                .map_err(|error| error.to_string())?;
            let is_serving = response.contains("\"health\":\"true\"") || response.contains("writes are refused");
            is_serving.then_some(None).ok_or(response)
        });
        match exited {
            Ok(None) => Ok(()),
            Ok(Some(status)) => {
                self.child = None;
                Err(format!("{:?} exited during startup: {status}", self.program))
            }
            Err(last) => Err(format!(
                "{:?} did not serve within {START_TIMEOUT:?}; {last}",
                self.program
            )),
        }
    }

    /// The URL scheme, which depends on whether this certificate flag is set.
    fn scheme(&self, certificate: &str) -> &'static str {
        let has_one = self.arguments.iter().any(|argument| argument.starts_with(certificate));
        if has_one { "https" } else { "http" }
    }

    /// The raw response, including headers, to an HTTP/1.1 GET on the plaintext port.
    pub fn http_get(&self, path: &str) -> std::io::Result<String> {
        let host = self.plain_address();
        let mut stream = TcpStream::connect(&host)?;
        stream.set_read_timeout(Some(Duration::from_secs(60)))?;
        write!(
            stream,
            "GET {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n"
        )?;
        let mut response = Vec::new();
        stream.read_to_end(&mut response)?;
        Ok(String::from_utf8_lossy(&response).into_owned())
    }

    /// The response body of a GET, with chunked encoding removed.
    pub fn http_body(&self, path: &str) -> std::io::Result<String> {
        let response = self.http_get(path)?;
        let (head, mut rest) = response.split_once("\r\n\r\n").unwrap_or_default();
        if !head.to_ascii_lowercase().contains("transfer-encoding: chunked") {
            return Ok(rest.to_string());
        }
        let mut body = String::new();
        while let Some((length, chunk)) = rest.split_once("\r\n") {
            let length = usize::from_str_radix(length, 16).map_err(std::io::Error::other)?;
            body.push_str(chunk.get(..length).unwrap_or_default());
            rest = chunk.get(length + 2..).unwrap_or_default();
        }
        Ok(body)
    }

    /// Sends SIGKILL and waits for the process to exit.
    pub fn kill(&mut self) {
        self.flush_log();
        let mut child = self.child.take().expect("the server is running");
        child.kill().expect("kill a child");
        child.wait().expect("wait for a child");
    }

    /// Sends SIGTERM and returns the exit status. Panics on timeout.
    pub fn stop(&mut self) -> ExitStatus {
        self.signal("TERM");
        self.wait_for_exit()
    }

    /// Waits for the process to exit, usually after SIGTERM, and returns its status. Panics on timeout.
    pub fn wait_for_exit(&mut self) -> ExitStatus {
        assert!(self.is_started(), "the server is not running");
        let status = wait::within(STOP_TIMEOUT, "the server exits", || self.exit_status());
        self.child = None;
        status
    }

    /// Sends a signal, named without `SIG`. For `STOP`, waits until the process has stopped.
    pub fn signal(&self, name: &str) {
        // The shell's own command, since a minimal system has no program of that name.
        let kill = format!("kill -{name} {}", self.process_id());
        let sent = Command::new("sh").args(["-c", &kill]).status();
        assert!(sent.expect("run kill").success(), "kill -{name} failed");
        if name == "STOP" {
            self.wait_until_paused();
        }
    }

    /// Waits until SIGSTOP has taken effect. One thread receives the signal when it is next scheduled, and only then
    /// stops the others, which serve until then.
    fn wait_until_paused(&self) {
        let status = format!("/proc/{}/status", self.process_id());
        wait::until("the server pauses", || {
            fs::read_to_string(&status).expect("a process").contains("State:\tT")
        });
    }

    /// The process id of the running server.
    pub fn process_id(&self) -> u32 {
        self.child.as_ref().expect("the server is running").id()
    }

    /// Whether the server was started, and not stopped or killed since.
    pub fn is_started(&self) -> bool {
        self.child.is_some()
    }

    /// Whether the process is running.
    pub fn is_running(&mut self) -> bool {
        self.child.is_some() && self.exit_status().is_none()
    }

    /// The exit status, if the process has exited by itself.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.as_mut()?.try_wait().expect("wait for a child")
    }

    /// The program that the server runs.
    pub fn program(&self) -> Program {
        self.program
    }

    /// The address for clients, `127.0.0.1:port`.
    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.client_port.number())
    }

    /// The plaintext address for health checks and metrics: the client address, or a separate one if clients use TLS.
    pub fn plain_address(&self) -> String {
        match self.scheme("--cert-file=") {
            "http" => self.address(),
            _ => format!("127.0.0.1:{}", self.metrics_port.number()),
        }
    }

    /// The peer URL that the server advertises.
    pub fn peer_url(&self) -> String {
        let scheme = self.scheme("--peer-cert-file=");
        format!("{scheme}://{}", self.advertised_peer_address())
    }

    /// The address for peers, `127.0.0.1:port`.
    pub fn peer_address(&self) -> String {
        format!("127.0.0.1:{}", self.peer_port.number())
    }

    /// The server's data directory.
    pub fn data_directory(&self) -> PathBuf {
        self.directory.path().join("data")
    }

    /// Waits until the lines that ringd has logged so far are in their files.
    fn flush_log(&self) {
        if let (Some(child), Some(control)) = (&self.child, &self.control) {
            control.flush_log(child.id());
        }
    }

    /// Holds the checkpoints that no call requests, or releases them. This lasts across restarts, and needs a build of
    /// ringd with the feature `testing`. A checkpoint that is running goes on: see [`Self::await_idle`].
    #[track_caller]
    pub fn hold_checkpoints(&mut self, are_held: bool) {
        self.holds_checkpoints = are_held;
        if let (Some(_), Some(control)) = (&self.child, &self.control) {
            let letter = if are_held { b'h' } else { b'r' };
            control.await_response("ringd with the feature `testing` responds", letter, true);
        }
    }

    /// Waits until no apply, checkpoint, removal or preallocation is running or due. This needs a build of ringd with
    /// the feature `testing`.
    #[track_caller]
    pub fn await_idle(&self) {
        let control = self.control.as_ref().expect("the server is running");
        control.await_response("ringd with the feature `testing` has no background work", b'w', false);
    }

    fn log_path(&self) -> PathBuf {
        self.directory.path().join("log")
    }

    /// The server's stdout and stderr since it was first started.
    pub fn log(&self) -> String {
        self.flush_log();
        String::from_utf8_lossy(&fs::read(self.log_path()).unwrap_or_default()).into_owned()
    }

    /// The last lines of the log. Of those from one statement only the last is shown, so that a flood hides nothing.
    fn log_tail(&self) -> String {
        let log = self.log();
        let mut callers = BTreeSet::new();
        let lines = log.lines().rev().filter(|line| {
            let caller = line.split(',').find(|field| field.starts_with("\"caller\":"));
            caller.is_none_or(|caller| callers.insert(caller))
        });
        lines.take(TAIL_LINES).fold(String::new(), |later, line| {
            format!(
                "{line:.TAIL_LINE_CHARS$}
{later}"
            )
        })
    }

    /// The process's current resource usage.
    pub fn usage(&self) -> ResourceUsage {
        ResourceUsage::read(self.process_id(), &self.data_directory())
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = child.kill();
            let _ = child.wait();
        }
        if thread::panicking() {
            let (program, name, tail) = (self.program, self.name(), self.log_tail());
            eprint!("--- {program:?} {name}, from {} ---\n{tail}", self.log_path().display());
        }
    }
}

/// The directory in `/proc` of the process's oldest thread with this name. Its helpers may briefly share the name.
pub fn thread_directory(process: u32, name: &str) -> Option<PathBuf> {
    let threads = fs::read_dir(format!("/proc/{process}/task")).ok()?;
    let has_name = |path: &PathBuf| fs::read_to_string(path.join("comm")).is_ok_and(|found| found.trim() == name);
    threads.flatten().map(|thread| thread.path()).find(has_name)
}

/// A command whose process the kernel kills when the calling thread exits, even by an abort. This needs `setpriv`,
/// which execs the program, so the process id is unchanged.
pub fn bound_to_this_thread(program: PathBuf) -> Command {
    let setpriv = Path::new("/usr/bin/setpriv");
    if !setpriv.exists() {
        return Command::new(program);
    }
    let mut command = Command::new(setpriv);
    command.args(["--pdeathsig", "KILL", "--"]).arg(program);
    command
}

/// Resource usage of a server process.
#[derive(Clone, Copy, Debug)]
pub struct ResourceUsage {
    /// Resident memory.
    pub resident_bytes: u64,
    /// Peak resident memory.
    pub peak_resident_bytes: u64,
    /// Open file descriptors.
    pub descriptors: u64,
    /// Blocks allocated to files below `member/wal`.
    pub wal_bytes: u64,
    /// Blocks allocated to files below `member/snap`.
    pub store_bytes: u64,
}

impl ResourceUsage {
    fn read(process: u32, data: &Path) -> Self {
        let status = fs::read_to_string(format!("/proc/{process}/status")).expect("the process runs");
        let kibibytes = |name: &str| -> u64 {
            let line = status
                .lines()
                .find(|line| line.starts_with(name))
                .expect("a line of /proc/PID/status");
            line.split_whitespace()
                .nth(1)
                .expect("a value")
                .parse()
                .expect("a number")
        };
        Self {
            resident_bytes: kibibytes("VmRSS:") * 1024,
            peak_resident_bytes: kibibytes("VmHWM:") * 1024,
            descriptors: fs::read_dir(format!("/proc/{process}/fd"))
                .expect("the process runs")
                .count() as u64,
            wal_bytes: allocated_bytes(&data.join("member/wal")),
            store_bytes: allocated_bytes(&data.join("member/snap")),
        }
    }
}

/// The space that the files of a directory take on disk; holes do not count. Files may vanish meanwhile.
fn allocated_bytes(directory: &Path) -> u64 {
    use std::os::unix::fs::MetadataExt;
    let Ok(entries) = fs::read_dir(directory) else { return 0 };
    entries
        .flatten()
        .filter_map(|entry| entry.metadata().ok())
        // The page file has two names.
        .map(|file| file.blocks() * 512 / file.nlink().max(1))
        .sum()
}
