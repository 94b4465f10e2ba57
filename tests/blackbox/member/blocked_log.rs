//! A log output that takes no more lines delays neither requests, nor other outputs, nor an exit.

use futures::future::join_all;
use rustix::process::{Pid, Signal, kill_process};
use std::io::{self, BufRead, BufReader, PipeReader, Read, Write};
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, ExitStatus, Stdio};
use std::time::Duration;
use std::{fs, thread};
use support::exited::KillOnDrop;
use support::server::{Program, Server};
use support::stuck::StuckCoreBug;
use support::{block_on, etcd, wait};

const TIMEOUT: Duration = Duration::from_secs(30);
/// At this level each call is logged.
const DEBUG: &str = "--log-level=debug";
/// More calls than the lines that a queue holds.
const CALLS: usize = 5000;

/// A process whose standard output and standard error are one pipe, which is full from the start.
struct Blocked {
    process: KillOnDrop,
    pipe: PipeReader,
}

impl Blocked {
    fn spawn(mut command: Command) -> Blocked {
        let (pipe, mut writer) = io::pipe().expect("a pipe");
        let capacity = rustix::pipe::fcntl_getpipe_size(&writer).expect("a size");
        writer.write_all(&vec![b'\n'; capacity]).expect("a full pipe");
        command
            .stdin(Stdio::null())
            .stdout(writer.try_clone().expect("a handle"))
            .stderr(writer);
        let process = KillOnDrop(command.spawn().expect("a process"));
        Blocked { process, pipe }
    }

    fn serve(server: &Server, command: Command) -> Blocked {
        let blocked = Blocked::spawn(command);
        let is_healthy = || server.http_get("/health").is_ok_and(|body| body.contains("\"true\""));
        wait::within(TIMEOUT, "the member is healthy", is_healthy);
        blocked
    }

    fn terminate(&self) {
        kill_process(Pid::from_child(&self.process.0), Signal::TERM).expect("the process exists");
    }

    fn wait(&mut self) -> ExitStatus {
        wait::within(TIMEOUT, "the process exits", || {
            self.process.0.try_wait().expect("a child")
        })
    }

    /// Reads the pipe until the process has exited.
    fn drain(&mut self) -> String {
        let mut output = String::new();
        self.pipe.read_to_string(&mut output).expect("text");
        output.trim_start().to_string()
    }
}

fn overflow_the_queue(server: &Server) {
    block_on(async {
        let (channel, get) = (server.channel().await, etcd::get("key"));
        for _ in 0..CALLS / 50 {
            join_all((0..50).map(|_| channel.range(&get))).await;
        }
    });
}

#[test]
fn full_pipe_blocks_no_call_and_no_other_output() {
    let directory = support::TestDirectory::create().expect("a directory");
    let file = directory.path().join("ringd.log");
    let outputs = format!("--log-outputs=stdout,stderr,{}", file.display());
    let server = Server::prepare(Program::Ringd, &[DEBUG, &outputs]);
    let blocked = Blocked::serve(&server, server.command(Program::Ringd));
    overflow_the_queue(&server);
    server.put("key", "value");
    assert_eq!(server.http_body("/livez").expect("a response"), "ok\n");
    let metrics = server.metrics();
    let dropped = metrics
        .lines()
        .find_map(|line| line.strip_prefix("ringd_log_lines_dropped_total "));
    assert_ne!(dropped.expect("the metric"), "0");
    wait::until("the file has the put", || {
        fs::read_to_string(&file).expect("a log").contains(etcd::PUT)
    });

    let reports_drops = |line: io::Result<String>| line.expect("text").contains("dropped log lines");
    let reader = thread::spawn(move || BufReader::new(blocked.pipe).lines().any(reports_drops));
    wait::until("the log reports its gap", || reader.is_finished());
    assert!(reader.join().expect("a result"));
}

#[test]
fn full_pipe_prevents_no_exit() {
    let server = Server::prepare(Program::Ringd, &[DEBUG]);
    let mut stopped = Blocked::serve(&server, server.command(Program::Ringd));
    overflow_the_queue(&server);
    stopped.terminate();

    let unusable = Server::prepare(
        Program::Ringd,
        &["--data-dir=/dev/null/data", "--log-outputs=/dev/null"],
    );
    let mut failed = Blocked::spawn(unusable.command(Program::Ringd));

    let mut buggy = Server::prepare(Program::Ringd, &[]);
    let (bug, command) = StuckCoreBug::prepare(&mut buggy);
    bug.panic("log");
    let mut panicked = Blocked::spawn(command);

    assert_eq!(stopped.wait().code(), Some(0));
    assert_eq!(failed.wait().code(), Some(1));
    assert_eq!(panicked.wait().signal(), Some(libc::SIGABRT));
}

#[test]
fn exit_waits_for_a_late_reader_of_the_last_lines() {
    let server = Server::prepare(Program::Ringd, &["--log-level=info"]);
    let mut stopped = Blocked::serve(&server, server.command(Program::Ringd));
    stopped.terminate();
    wait::until("the member stops serving", || server.http_get("/livez").is_err());
    // Without a flush, the process would exit meanwhile.
    thread::sleep(Duration::from_millis(300));
    let output = stopped.drain();
    assert!(output.ends_with("\"msg\":\"stopped\"}\n"), "{output}");

    let mut buggy = Server::prepare(Program::Ringd, &["--log-level=info"]);
    let (bug, command) = StuckCoreBug::prepare(&mut buggy);
    let mut panicked = Blocked::serve(&buggy, command);
    bug.panic("log");
    thread::sleep(Duration::from_millis(300));
    let output = panicked.drain();
    for text in [
        "ready to serve client requests",
        "thread 'log' panicked at",
        "an injected panic",
    ] {
        assert!(output.contains(text), "{output}");
    }
}
