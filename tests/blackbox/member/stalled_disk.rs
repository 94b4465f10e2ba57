//! While a file system or a device hangs, only the calls that need it wait. No core blocks in the kernel.

use prost::Message;
use ringd_disk::buffer::AlignedBuffer;
use ringd_proto::etcdserverpb as pb;
use std::fs::{self, File};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::{Arc, mpsc};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};
use support::corruption::{KEY_ON_DISK, SMALL_BUDGET, compare_value, fill, has_left_memory};
use support::grpc::{Channel, Status};
use support::mount::MountedFileSystem;
use support::pass_through::PassThroughFuseMount;
use support::server::{Program, Server, thread_directory};
use support::{block_on, etcd, skipped, wait};
use tokio::time::{sleep, timeout};

const LEASE: i64 = 7;
const TIMEOUT: Duration = Duration::from_secs(30);
/// One serve core, so that all calls share it. The long election timeout keeps stalled calls from timing out.
const FLAGS: [&str; 3] = [SMALL_BUDGET, "--cores=2", "--election-timeout=3000"];
const LEASE_TTL_S: i64 = 5;
/// More writes than the queue of a loop device holds.
const NEIGHBOUR_WRITES: usize = 384;
const BLOCK_BYTES: usize = 4096;

/// Checks that both cores respond, and renews the lease.
async fn probe(server: &Server, channel: &Channel) {
    let status = channel.call::<pb::StatusResponse>(etcd::STATUS, &pb::StatusRequest {});
    let status = timeout(TIMEOUT, status).await.expect("a core is blocked");
    status.expect("the log core responds");
    assert_eq!(server.http_body("/livez").expect("a response").trim(), "ok");
    let mut renewals = channel.stream(etcd::LEASE_KEEP_ALIVE, &[]).await.expect("a stream");
    renewals
        .send(&pb::LeaseKeepAliveRequest { id: LEASE })
        .expect("a renewal");
    let renewed: Option<pb::LeaseKeepAliveResponse> = renewals.next().await.expect("a response");
    assert_eq!(renewed.expect("a message").ttl, LEASE_TTL_S, "the lease has expired");
}

async fn connect_with_lease(server: &Server) -> Channel {
    let channel = server.channel().await;
    channel.grant_lease(LEASE, LEASE_TTL_S).await;
    channel
}

/// Makes a call that needs the file system while `stall` lasts, which is for `duration`. Probes the member meanwhile.
async fn call_during_stall(
    (server, channel): (&Server, &Channel),
    stall: impl Sized,
    duration: Duration,
    (method, request): (&'static str, Vec<u8>),
) {
    let caller = channel.clone();
    let call = tokio::spawn(async move { caller.unary(method, request.into(), &[]).await.status });
    let began = Instant::now();
    while began.elapsed() < duration {
        sleep(Duration::from_millis(100)).await;
        probe(server, channel).await;
    }
    assert!(!call.is_finished(), "{method} did not need the file system");
    drop(stall);
    assert_eq!(call.await.expect("a status"), Status::ok(), "{method}");
    probe(server, channel).await;
}

/// Writes values, and waits until the first ones can only be read from the page file.
async fn fill_beyond_memory(server: &Server) {
    fill(server).await;
    wait::until_async("the value has left the memory", async || has_left_memory(server)).await;
}

/// A read by a serve core, a read by the log core, and a checkpoint.
fn calls_that_need_the_page_file() -> [(&'static str, Vec<u8>); 3] {
    [
        (etcd::RANGE, etcd::get(KEY_ON_DISK.to_string()).encode_to_vec()),
        (etcd::TXN, compare_value(KEY_ON_DISK + 1).encode_to_vec()),
        (etcd::DEFRAGMENT, Vec::new()),
    ]
}

#[test]
fn stalled_wal_directory_blocks_neither_probes_nor_renewals() {
    let Some(files) = PassThroughFuseMount::mount() else {
        return;
    };
    let wal = format!("--wal-dir={}", files.path().join("wal").display());
    let server = Server::start(Program::Ringd, &[&FLAGS[..], &[&wal]].concat());
    block_on(async {
        let channel = connect_with_lease(&server).await;
        let put = (etcd::PUT, etcd::put("key", "value").encode_to_vec());
        let duration = Duration::from_secs(LEASE_TTL_S as u64 + 1);
        call_during_stall((&server, &channel), files.stall(), duration, put).await;
    });
}

#[test]
fn stalled_data_directory_blocks_no_core() {
    let Some(files) = PassThroughFuseMount::mount() else {
        return;
    };
    let directory = support::TestDirectory::create().expect("a directory for the WAL");
    let wal = format!("--wal-dir={}", directory.path().join("wal").display());
    // The server's log output stays off the mount.
    let data = format!("--data-dir={}", files.path().join("data").display());
    let server = Server::start(Program::Ringd, &[&FLAGS[..], &[&wal, &data]].concat());
    block_on(async {
        fill_beyond_memory(&server).await;
        let channel = connect_with_lease(&server).await;
        for call in calls_that_need_the_page_file() {
            call_during_stall((&server, &channel), files.stall(), Duration::from_millis(500), call).await;
        }
    });
}

/// A file with room for the neighbour's writes, opened for direct I/O.
fn neighbour_file(path: &Path) -> Arc<File> {
    fs::write(path, vec![1; 2 * NEIGHBOUR_WRITES * BLOCK_BYTES]).expect("a file");
    let file = File::options().write(true).custom_flags(libc::O_DIRECT).open(path);
    let file = file.expect("direct I/O");
    file.sync_all().expect("a sync");
    Arc::new(file)
}

/// Fills the queue of a stalled device, and returns once every writer waits for it.
fn saturate(file: &Arc<File>) -> Vec<JoinHandle<()>> {
    let (started, tasks) = mpsc::channel();
    let writers = Vec::from_iter((0..NEIGHBOUR_WRITES).map(|number| {
        let (file, started) = (file.clone(), started.clone());
        thread::spawn(move || {
            started.send(fs::canonicalize("/proc/thread-self")).expect("a receiver");
            // The gaps keep the kernel from merging the writes.
            let offset = (2 * number * BLOCK_BYTES) as u64;
            file.write_all_at(&AlignedBuffer::zeroed(BLOCK_BYTES), offset)
                .expect("a write");
        })
    }));
    for task in tasks.iter().take(NEIGHBOUR_WRITES) {
        let status = task.expect("a thread").join("status");
        let is_running = |status: String| status.contains("State:\tR");
        wait::until("a writer waits", || !fs::read_to_string(&status).is_ok_and(is_running));
    }
    writers
}

#[test]
fn saturated_and_stalled_device_blocks_no_core() {
    let Some(files) = PassThroughFuseMount::mount() else {
        return;
    };
    let Some(device) = MountedFileSystem::ext4_at(Some(&files.path().join("image")), 1 << 30) else {
        return;
    };
    let neighbour = neighbour_file(&device.path().join("neighbour"));
    let data = format!("--data-dir={}", device.path().join("data").display());
    let server = Server::start(Program::Ringd, &[&FLAGS[..], &[&data]].concat());
    block_on(async {
        fill_beyond_memory(&server).await;
        let channel = connect_with_lease(&server).await;
        let put = (etcd::PUT, etcd::put("key", "value").encode_to_vec());
        for call in calls_that_need_the_page_file().into_iter().chain([put]) {
            let stall = files.stall();
            let writers = saturate(&neighbour);
            call_during_stall((&server, &channel), stall, Duration::from_millis(500), call).await;
            writers.into_iter().for_each(|writer| writer.join().expect("a writer"));
        }
    });
}

/// A write that a core started itself would block it only if the device stalled at that very moment. The kernel counts
/// I/O for the thread that starts it, so its counters show every such write.
#[test]
fn log_core_starts_no_write_itself() {
    let server = Server::start(Program::Ringd, &FLAGS);
    let device_bytes = || {
        let thread = thread_directory(server.process_id(), "log").expect("a core");
        let counters = fs::read_to_string(thread.join("io")).ok()?;
        counters
            .lines()
            .find(|line| line.starts_with("write_bytes"))
            .map(str::to_string)
    };
    let Some(before) = device_bytes() else {
        return skipped("a kernel with I/O accounting");
    };
    block_on(fill(&server));
    assert_eq!(device_bytes(), Some(before));
}

struct Busy<'a>(&'a PassThroughFuseMount);

impl Drop for Busy<'_> {
    fn drop(&mut self) {
        self.0.set_busy(false);
    }
}

#[test]
fn lasting_eagain_delays_calls_and_fails_none() {
    for driver in ["--io-driver=auto", "--io-driver=epoll"] {
        let Some(files) = PassThroughFuseMount::mount() else {
            return;
        };
        let data = format!("--data-dir={}", files.path().join("data").display());
        let server = Server::start(Program::Ringd, &[&FLAGS[..], &[&data, driver]].concat());
        block_on(async {
            fill_beyond_memory(&server).await;
            let channel = connect_with_lease(&server).await;
            let put = (etcd::PUT, etcd::put("key", "value").encode_to_vec());
            for call in [put].into_iter().chain(calls_that_need_the_page_file()) {
                files.set_busy(true);
                call_during_stall((&server, &channel), Busy(&files), Duration::from_millis(500), call).await;
            }
        });
    }
}
