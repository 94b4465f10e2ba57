//! Round-trip latency of the message queues between a serve core and the log core, with both sleeping between messages.
//!
//! `wake_latency [ROUNDS] [DISTANCE]`: pins both to the first CPU and the CPU `DISTANCE` after it, and prints p50, p90
//! and p99 in microseconds and the CPU time per round trip.

use ringd_runtime::reactor::Doorbell;
use ringd_runtime::reactor::disk::DiskOptions;
use ringd_runtime::reactor::log::{DiskBackend, LogReactor};
use ringd_runtime::reactor::mailbox::mailbox;
use ringd_runtime::reactor::roles::CpuSet;
use ringd_runtime::reactor::serve::{DoorbellWaiter, ReactorThreadOptions, ServeCore};
use std::time::{Duration, Instant};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut arguments = std::env::args().skip(1);
    let rounds: u64 = arguments.next().map_or(Ok(50_000), |text| text.parse())?;
    let distance: usize = arguments.next().map_or(Ok(1), |text| text.parse())?;
    let cpus = CpuSet::of_this_thread()?.cpus();
    let log_cpu = CpuSet::of(&[cpus[distance % cpus.len()]]);
    let (log_doorbell, serve_doorbell) = (Doorbell::new("log")?, Doorbell::new("serve")?);
    let (mut requests, mut at_log) = mailbox::<u64, 2>([1024, 1024], &log_doorbell, &serve_doorbell);
    let (mut replies, mut at_serve) = mailbox::<u64, 2>([1024, 1024], &serve_doorbell, &log_doorbell);
    let log = std::thread::spawn(move || {
        log_cpu.pin_this_thread();
        let Ok(mut reactor) = LogReactor::new(DiskBackend::default(), DiskOptions::default(), &log_doorbell) else {
            return;
        };
        while !at_log.is_closed() {
            while let Some(number) = at_log.pop() {
                let _ = replies.push(1, number);
            }
            replies.ring();
            reactor.wait(None, || at_log.is_closed() || !at_log.is_empty());
        }
    });
    let options = ReactorThreadOptions {
        name: "serve".to_string(),
        cpus: Some(CpuSet::of(&cpus[..1])),
        ..ReactorThreadOptions::default()
    };
    let cpu = cpu_time();
    let core = ServeCore::start(options, move || async move {
        let mut waiter = DoorbellWaiter::new(&serve_doorbell);
        let mut samples = Vec::with_capacity(rounds as usize);
        for number in 0..rounds {
            let began = Instant::now();
            if requests.send(1, number).is_err() {
                return;
            }
            while at_serve.pop().is_none() {
                waiter.wait_unless(|| !at_serve.is_empty()).await;
            }
            samples.push(began.elapsed());
        }
        samples.sort();
        let at = |share: usize| samples[samples.len() * share / 100].as_nanos() as f64 / 1000.0;
        println!("round trip us: p50 {:.1} p90 {:.1} p99 {:.1}", at(50), at(90), at(99));
    })?;
    core.join(Duration::from_secs(60));
    if log.join().is_err() {
        return Err("the log thread panicked".into());
    }
    println!(
        "CPU us per round trip: {:.1}",
        (cpu_time() - cpu).as_secs_f64() * 1e6 / rounds as f64
    );
    Ok(())
}

/// User and system time of the process.
fn cpu_time() -> Duration {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: `time` is a timespec that outlives the call.
    unsafe { libc::clock_gettime(libc::CLOCK_PROCESS_CPUTIME_ID, &mut time) };
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}
