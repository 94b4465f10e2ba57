//! ringd without io_uring: it logs that once and runs on epoll and threads, alone and in a cluster, and acknowledged
//! writes survive a kill.

use ringd_proto::etcdserverpb as pb;
use std::cell::{Cell, RefCell};
use std::process::Stdio;
use std::rc::Rc;
use support::cluster::Cluster;
use support::confined::{self, IoUringSeccompMode};
use support::etcd::{self, RANGE, WATCH, get};
use support::exited::KillOnDrop;
use support::grpc::{Channel, Status};
use support::server::{Program, Server};
use support::{block_on, wait};

/// The log message when io_uring is unavailable.
const FALLBACK_MESSAGE: &str = "using epoll and threads instead of io_uring";
/// Lets the server choose its I/O driver (io_uring or epoll), overriding the environment.
const AUTO_DRIVER: &str = "--io-driver=auto";
/// Clients that write at the same time.
const WRITERS: usize = 64;

async fn connect(address: &str) -> Channel {
    Channel::connect(address).await.expect("a connection")
}

async fn read(channel: &Channel, key: &str) -> Vec<u8> {
    let response: Result<pb::RangeResponse, Status> = channel.call(RANGE, &get(key)).await;
    let response = response.expect("a response");
    response.kvs.first().map(|pair| pair.value.to_vec()).unwrap_or_default()
}

/// Writes on many connections, and kills `server` meanwhile. Returns each writer's number of acknowledged writes.
async fn write_until_killed(server: &mut Server) -> Vec<usize> {
    let acknowledged = Rc::new(RefCell::new(vec![0; WRITERS]));
    let is_killed = Rc::new(Cell::new(false));
    let tasks = tokio::task::LocalSet::new();
    for writer in 0..WRITERS {
        let (acknowledged, is_killed, address) = (acknowledged.clone(), is_killed.clone(), server.address());
        tasks.spawn_local(async move {
            let channel = connect(&address).await;
            for number in 1.. {
                let result = channel.try_put(format!("{writer}/{number}"), number.to_string()).await;
                match result {
                    Ok(_) => acknowledged.borrow_mut()[writer] = number,
                    Err(status) => return assert!(is_killed.get(), "{status:?}"),
                }
            }
        });
    }
    let has_enough = async || acknowledged.borrow().iter().all(|count| *count >= 20);
    tasks.run_until(wait::until_async("writes succeed", has_enough)).await;
    is_killed.set(true);
    server.kill();
    tasks.await;
    acknowledged.take()
}

#[test]
fn acknowledged_writes_survive_a_kill_without_io_uring() {
    confined::confine(IoUringSeccompMode::Fails(libc::EPERM), || {
        let mut server = Server::start(Program::Ringd, &[AUTO_DRIVER]);
        let log = server.log();
        assert_eq!(log.matches(FALLBACK_MESSAGE).count(), 1, "{log}");
        assert_eq!(log.matches("io_uring is ").count(), 1, "no reason: {log}");
        for _ in 0..2 {
            let acknowledged = block_on(write_until_killed(&mut server));
            server.restart();
            block_on(async {
                let channel = connect(&server.address()).await;
                for (writer, count) in acknowledged.into_iter().enumerate() {
                    for number in 1..=count {
                        let value = read(&channel, &format!("{writer}/{number}")).await;
                        assert_eq!(value, number.to_string().into_bytes(), "{writer}/{number}");
                    }
                }
            });
        }
        assert!(server.stop().success());
    });
}

#[test]
fn cluster_without_io_uring_survives_the_loss_of_its_leader() {
    confined::confine(IoUringSeccompMode::Fails(libc::ENOSYS), || {
        let mut cluster = Cluster::start_with(&[Program::Ringd; 3], &[AUTO_DRIVER]);
        assert!(
            cluster
                .members
                .iter()
                .all(|member| member.log().contains(FALLBACK_MESSAGE))
        );
        block_on(async {
            let addresses = cluster.addresses();
            let mut watched = connect(&addresses[2]).await.stream(WATCH, &[]).await.expect("a stream");
            watched.create_watch(etcd::watch("key"));
            let created: Option<pb::WatchResponse> = watched.next().await.expect("a response");
            assert!(created.is_some_and(|created| created.created));
            for (number, address) in addresses.iter().enumerate() {
                let value = number.to_string();
                connect(address).await.put("key", &value).await;
                for reader in &addresses {
                    assert_eq!(read(&connect(reader).await, "key").await, value.as_bytes());
                }
                let seen: Option<pb::WatchResponse> = watched.next().await.expect("an event");
                let event = seen.and_then(|seen| seen.events.into_iter().next()).expect("an event");
                assert_eq!(event.kv.expect("a pair").value, value.into_bytes());
            }
            let leader = cluster.leader().await;
            cluster.members[leader].kill();
            let other = (leader + 1) % 3;
            let channel = connect(&addresses[other]).await;
            wait::until_async("a write", async || channel.try_put("key", "without it").await).await;
            cluster.members[leader].restart();
            assert_eq!(read(&connect(&addresses[leader]).await, "key").await, b"without it");
            cluster.settle().await;
        });
    });
}

/// With `--io-driver=epoll`, a seccomp filter that kills on `io_uring_setup` is never triggered.
#[test]
fn epoll_driver_never_calls_io_uring() {
    confined::confine(IoUringSeccompMode::Kills, || {
        let mut server = Server::start(Program::Ringd, &["--io-driver=epoll"]);
        block_on(async {
            let channel = connect(&server.address()).await;
            channel.put("key", "value").await;
            assert_eq!(read(&channel, "key").await, b"value");
        });
        assert!(!server.log().contains("io_uring"), "{}", server.log());
        assert!(server.stop().success());
    });
}

/// Kernels that count io_uring rings as locked memory refuse them here, and others allow them. The member serves either
/// way.
#[test]
fn member_serves_with_a_low_memlock_limit() {
    if !confined::has_io_uring() {
        return;
    }
    let server = Server::prepare(Program::Ringd, &[AUTO_DRIVER]);
    let log = tempfile::NamedTempFile::new().expect("a file");
    let mut command = server.command(Program::Ringd);
    confined::with_locked_memory(&mut command, 16 * 1024);
    command.stdin(Stdio::null()).stdout(Stdio::null());
    command.stderr(log.reopen().expect("a second handle"));
    let _child = KillOnDrop(command.spawn().expect("a process"));
    let output = || std::fs::read_to_string(log.path()).expect("a log");
    wait::until("the member is healthy", || {
        let health = server.http_get("/health").unwrap_or_default();
        health.contains("\"health\":\"true\"").then_some(()).ok_or_else(output)
    });
    let output = output();
    if output.contains("io_uring") {
        assert!(
            output.contains(FALLBACK_MESSAGE) && output.contains("lock 16 KiB (RLIMIT_MEMLOCK)"),
            "{output}"
        );
    }
}
