//! Runs the client programs, and records what their sessions report.
//!
//! Each line of a program's input, `NAME ENDPOINTS TTL_S DEADLINE_S PAUSE_MS REVISION`, starts a session with
//! connections of its own. It logs in as root, keeps a lease alive, watches the key `NAME` from `REVISION`, and puts
//! that key after every pause. Each line of the output is `NAME` and one of:
//!
//! * `lease ID`, `put ok` or `event VERSION`;
//! * `call-failed`, `token-refused`, `lease-lost` or `watch-ended`, with the reason;
//! * `note`, with anything that helps to explain a failure.
//!
//! `RINGD_SESSION_CERTIFICATES` names a directory with `ca.crt` and `client.pem`. Go's client and gRPC's C core then
//! use mutual TLS instead of the password, alternate puts with gets, and require a leader for the watch.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use prost::Message;
use tempfile::NamedTempFile;

use support::server::{bound_to_this_thread, tool};

/// `round_robin` and `pick_first` are gRPC's C core.
pub const CLIENTS: [&str; 6] = ["jetcd", "go", "round_robin", "pick_first", "node", "json"];
/// This and the deadline are far beyond the delays of an overloaded machine.
pub const LEASE_TTL: Duration = Duration::from_secs(15);
const DEADLINE: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_millis(500);

/// One session's reports so far.
#[derive(Clone, Default)]
pub struct Session {
    pub client: &'static str,
    pub lease: i64,
    pub puts: u64,
    /// The version in the last event.
    pub version: u64,
    /// The other reports by their first word, each with its time.
    pub incidents: BTreeMap<String, Vec<String>>,
}

impl Session {
    fn record(&mut self, what: &str, detail: &str, time: Duration) {
        match what {
            "lease" => self.lease = detail.parse().expect("an ID"),
            "put" => self.puts += 1,
            "event" => {
                let last = std::mem::replace(&mut self.version, detail.parse().expect("a version"));
                if self.version != last + 1 {
                    self.record("event-skipped", &format!("{detail} after {last}"), time);
                }
            }
            _ => (self.incidents.entry(what.into()).or_default()).push(format!("{time:.1?} {detail:.200}")),
        }
    }
}

/// One process for each client. Dropping this kills them.
pub struct Clients {
    processes: [Child; CLIENTS.len()],
    sessions: Arc<Mutex<BTreeMap<String, Session>>>,
    pub started: Instant,
    /// The revision from which new sessions watch.
    pub first_revision: i64,
    _descriptors: NamedTempFile,
}

impl Clients {
    pub fn start() -> Clients {
        let protos = concat!(env!("CARGO_MANIFEST_DIR"), "/../../client/proto");
        let compiled = protox::compile(["rpc.proto"], [protos]).expect("valid protos");
        let mut descriptors = NamedTempFile::new().expect("a file");
        descriptors.write_all(&compiled.encode_to_vec()).expect("a write");
        let mut clients = Clients {
            processes: CLIENTS.map(|client| command(client, descriptors.path()).spawn().expect(client)),
            sessions: Arc::default(),
            started: Instant::now(),
            first_revision: 1,
            _descriptors: descriptors,
        };
        for process in &mut clients.processes {
            let output = BufReader::new(process.stdout.take().expect("a pipe"));
            let (sessions, started) = (clients.sessions.clone(), clients.started);
            std::thread::spawn(move || {
                for line in output.lines().map_while(Result::ok) {
                    let mut words = line.splitn(3, ' ');
                    let [name, what, detail] = [(); 3].map(|()| words.next().unwrap_or_default());
                    match sessions.lock().expect("not poisoned").get_mut(name) {
                        Some(session) => session.record(what, detail, started.elapsed()),
                        None => eprintln!("{line}"),
                    }
                }
            });
        }
        clients
    }

    /// Starts the session `CLIENT/suffix` of the chosen clients.
    pub fn open(&self, chosen: &[&str], suffix: &str, endpoints: &[String]) {
        let (ttl, deadline, pause) = (LEASE_TTL.as_secs(), DEADLINE.as_secs(), PAUSE.as_millis());
        let all = CLIENTS.into_iter().zip(&self.processes);
        for (client, process) in all.filter(|(client, _)| chosen.contains(client)) {
            let name = format!("{client}/{suffix}");
            let line = format!(
                "{name} {} {ttl} {deadline} {pause} {}\n",
                endpoints.join(","),
                self.first_revision
            );
            let mut sessions = self.sessions.lock().expect("not poisoned");
            sessions.entry(name).or_default().client = client;
            let mut input = process.stdin.as_ref().expect("a pipe");
            input.write_all(line.as_bytes()).expect(client);
        }
    }

    pub fn sessions(&self) -> BTreeMap<String, Session> {
        self.sessions.lock().expect("not poisoned").clone()
    }

    /// Records an incident that only the test can see.
    pub fn record(&self, name: &str, what: &str, detail: &str) {
        let mut sessions = self.sessions.lock().expect("not poisoned");
        (sessions.get_mut(name).expect("a session")).record(what, detail, self.started.elapsed());
    }

    pub fn forget_startup(&self) {
        for session in self.sessions.lock().expect("not poisoned").values_mut() {
            session.incidents.remove("call-failed");
            session.incidents.remove("token-refused");
        }
    }

    /// Sends a signal, named without `SIG`, to all programs.
    pub fn signal(&self, name: &str) {
        let ids = self.processes.iter().map(|process| process.id().to_string());
        let sent = Command::new("kill").arg(format!("-{name}")).args(ids).status();
        assert!(sent.expect("run kill").success());
    }
}

impl Drop for Clients {
    fn drop(&mut self) {
        for process in &mut self.processes {
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

fn command(client: &str, descriptors: &Path) -> Command {
    let sources = Path::new(env!("CARGO_MANIFEST_DIR")).join("../clients");
    let mut command = bound_to_this_thread(match client {
        "go" => tool("go-clients/sessions"),
        "jetcd" => "java".into(),
        "node" => "node".into(),
        _ => "python3".into(),
    });
    match client {
        "go" => &mut command,
        "jetcd" => command
            .args(["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-XX:-UsePerfData"])
            .args(["-Dslf4j.internal.verbosity=ERROR", "-cp", ".:*", "Sessions"])
            .current_dir(tool("java-clients")),
        "node" => command
            .arg(sources.join("node/sessions.js"))
            .env("NODE_PATH", tool("node-clients/node_modules")),
        _ => command
            .args([&*sources.join("python/sessions.py"), Path::new(client), descriptors])
            .env("GRPC_VERBOSITY", "ERROR")
            .env("PYTHONPATH", tool("python-clients")),
    };
    command.stdin(Stdio::piped()).stdout(Stdio::piped());
    command
}
