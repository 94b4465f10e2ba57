//! Latency of durable writes with each WAL write method, one in flight, into a preallocated and zeroed file.
//!
//! `disk_latency DIRECTORY [WRITES] [BYTES] [CPU]`: prints microseconds at p50, p90 and p99, and the CPU time that this
//! process (kernel workers included) spent per write. Methods are interleaved in rounds, because machines drift.
//!
//! The last row is a minimal server that only receives, writes and replies, as seen by a client on `CPU`.

use ringd_disk::buffer::AlignedBuffer;
use ringd_disk::disk::{Disk, DiskOpOutcome, FileId, OpenMode, Operation};
use ringd_reactor::Doorbell;
use ringd_reactor::disk::{DiskOptions, DurableWriteMethod};
use ringd_reactor::log::{DiskIoDriverKind, LogReactor};
use ringd_reactor::roles::CpuSet;
use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::fd::AsRawFd;
use std::path::PathBuf;
use std::time::{Duration, Instant};

const ROUNDS: usize = 4;
const FILE_BYTES: usize = 16 << 20;

#[derive(Clone, Copy)]
enum DiskWriteMethod {
    ThisThread,
    Reactor(DiskIoDriverKind),
    Socket,
}

struct WritePathSamples {
    name: &'static str,
    write_path: DiskWriteMethod,
    samples: Vec<Duration>,
    cpu: Duration,
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut arguments = std::env::args().skip(1);
    let usage = "usage: disk_latency DIRECTORY [WRITES] [BYTES] [CPU]";
    let directory = PathBuf::from(arguments.next().ok_or(usage)?);
    let writes: usize = arguments.next().map_or(Ok(1000), |text| text.parse())?;
    let bytes: usize = arguments.next().map_or(Ok(4096), |text| text.parse())?;
    let client_cpus = match arguments.next() {
        Some(cpu) => CpuSet::of(&[cpu.parse()?]),
        None => CpuSet::of_this_thread()?,
    };
    let method = |name, write_path| WritePathSamples {
        name,
        write_path,
        samples: Vec::new(),
        cpu: Duration::ZERO,
    };
    let mut methods = [
        method("pwritev2(RWF_DSYNC), calling thread", DiskWriteMethod::ThisThread),
        method(
            "threads: pwritev2(RWF_DSYNC)",
            DiskWriteMethod::Reactor(DiskIoDriverKind::Threads),
        ),
        method(
            "ring: write RWF_DSYNC",
            DiskWriteMethod::Reactor(DiskIoDriverKind::Ring(DurableWriteMethod::Dsync)),
        ),
        method(
            "ring: write, linked fdatasync",
            DiskWriteMethod::Reactor(DiskIoDriverKind::Ring(DurableWriteMethod::LinkedSync)),
        ),
        method(
            "ring, durable writes on a thread",
            DiskWriteMethod::Reactor(DiskIoDriverKind::Ring(DurableWriteMethod::Thread)),
        ),
        method("calling thread, requested over a socket", DiskWriteMethod::Socket),
    ];
    for _ in 0..ROUNDS {
        for method in &mut methods {
            let path = directory.join("disk_latency.tmp");
            let cpu = cpu_time();
            let (writes, samples) = (writes / ROUNDS, &mut method.samples);
            match method.write_path {
                DiskWriteMethod::ThisThread => samples.extend(timed(writes, blocking_writer(&path, bytes)?)?),
                DiskWriteMethod::Reactor(writer) => through_reactor(writer, &path, writes, bytes, samples)?,
                DiskWriteMethod::Socket => {
                    samples.extend(over_a_socket(writes, &client_cpus, blocking_writer(&path, bytes)?)?)
                }
            }
            method.cpu += cpu_time().saturating_sub(cpu);
            std::fs::remove_file(&path)?;
        }
    }
    println!(
        "{:<38} {:>8} {:>8} {:>8} {:>10}",
        "method", "p50 us", "p90 us", "p99 us", "cpu us/op"
    );
    for method in &mut methods {
        method.samples.sort();
        let at = |share: usize| method.samples[method.samples.len() * share / 100].as_micros();
        let cpu = method.cpu.as_micros() / method.samples.len() as u128;
        println!(
            "{:<38} {:>8} {:>8} {:>8} {:>10}",
            method.name,
            at(50),
            at(90),
            at(99),
            cpu
        );
    }
    Ok(())
}

/// User and system time of the process.
fn cpu_time() -> Duration {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: `time` is a timespec that outlives the call.
    unsafe { libc::clock_gettime(libc::CLOCK_PROCESS_CPUTIME_ID, &mut time) };
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

fn through_reactor(
    writer: DiskIoDriverKind,
    path: &std::path::Path,
    writes: usize,
    bytes: usize,
    samples: &mut Vec<Duration>,
) -> Result<(), Box<dyn std::error::Error>> {
    let doorbell = Doorbell::new("bench")?;
    let mut reactor = LogReactor::new(writer, DiskOptions::default(), &doorbell)?;
    let (file, _) = reactor.disk().open(path, OpenMode::CreateNew)?;
    prepare(reactor.disk(), file)?;
    let mut buffer = AlignedBuffer::zeroed(bytes);
    let mut completions = Vec::new();
    for number in 0..writes {
        let offset = (number * buffer.len() % FILE_BYTES) as u64;
        buffer[0] = number as u8;
        let began = Instant::now();
        reactor.disk().submit(
            1,
            Operation::Write {
                file,
                offset,
                buffer,
                durable: true,
            },
        );
        while completions.is_empty() {
            reactor.wait(None, || false);
            reactor.disk().poll(&mut completions);
        }
        samples.push(began.elapsed());
        let Some(Ok(DiskOpOutcome::Written { buffer: back })) = completions.pop().map(|completion| completion.result)
        else {
            return Err("a durable write failed".into());
        };
        buffer = back;
    }
    Ok(())
}

fn prepare(disk: &mut dyn Disk, file: FileId) -> Result<(), Box<dyn std::error::Error>> {
    for offset in (0..FILE_BYTES).step_by(1 << 20) {
        disk.call(Operation::Write {
            file,
            offset: offset as u64,
            buffer: AlignedBuffer::zeroed(1 << 20),
            durable: false,
        })?;
    }
    disk.call(Operation::Sync { file })?;
    Ok(())
}

/// Returns a function that performs the n-th durable write on the calling thread, waking no other thread.
fn blocking_writer(
    path: &std::path::Path,
    bytes: usize,
) -> Result<impl FnMut(usize) -> io::Result<()>, Box<dyn std::error::Error>> {
    let doorbell = Doorbell::new("bench")?;
    let mut reactor = LogReactor::new(DiskIoDriverKind::Threads, DiskOptions::default(), &doorbell)?;
    let (file, _) = reactor.disk().open(path, OpenMode::CreateNew)?;
    prepare(reactor.disk(), file)?;
    let mut options = std::fs::OpenOptions::new();
    let file = std::os::unix::fs::OpenOptionsExt::custom_flags(options.write(true), libc::O_DIRECT).open(path)?;
    let buffer = AlignedBuffer::zeroed(bytes);
    Ok(move |number: usize| {
        let offset = (number * buffer.len() % FILE_BYTES) as i64;
        let part = libc::iovec {
            iov_base: buffer.as_ptr().cast_mut().cast(),
            iov_len: buffer.len(),
        };
        // SAFETY: `part` describes `buffer`, which outlives the call and is only read by it.
        let written = unsafe { libc::pwritev2(file.as_raw_fd(), &part, 1, offset, libc::RWF_DSYNC) };
        match written == buffer.len() as isize {
            true => Ok(()),
            false => Err(io::Error::other("a durable write failed")),
        }
    })
}

/// The latency of each of `count` calls.
fn timed(count: usize, mut call: impl FnMut(usize) -> io::Result<()>) -> io::Result<Vec<Duration>> {
    let time = |number| {
        let began = Instant::now();
        call(number).map(|()| began.elapsed())
    };
    (0..count).map(time).collect()
}

/// The latency of each write as seen by a client that requests it with one byte over loopback.
fn over_a_socket(
    writes: usize,
    client_cpus: &CpuSet,
    mut write: impl FnMut(usize) -> io::Result<()>,
) -> io::Result<Vec<Duration>> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let mut client = TcpStream::connect(listener.local_addr()?)?;
    std::thread::scope(|scope| {
        // This socket closes before the scope joins the client thread, so a server failure also ends the client.
        let (mut server, _) = listener.accept()?;
        let client_thread = scope.spawn(move || {
            client_cpus.pin_this_thread();
            timed(writes, |_| {
                client.write_all(&[0])?;
                client.read_exact(&mut [0])
            })
        });
        for number in 0..writes {
            server.read_exact(&mut [0])?;
            write(number)?;
            server.write_all(&[0])?;
        }
        client_thread
            .join()
            .map_err(|_| io::Error::other("the client panicked"))?
    })
}
