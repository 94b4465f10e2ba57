//! A single-threaded gRPC echo server, to measure the cost of ringd's connection handling without a database.
//!
//! `echo ADDRESS [CPU]`; load it with h2load and a framed message, for example
//! `h2load -n 500000 -c 16 -m 32 -d message -H 'content-type: application/grpc' -H 'te: trailers' http://ADDRESS/e/E`.
//! Every second with traffic, it prints the request count, CPU time per request and requests per send.

use bytes::Bytes;
use ringd_base::memory::{Pool, PoolBounds};
use ringd_rpc::grpc::{Config, Request, Status};
use ringd_runtime::net::{Call, ClientInfo, ConnectionOptions, Connections, Net, RequestHandler};
use ringd_runtime::reactor::Doorbell;
use ringd_runtime::reactor::accept::{AcceptorThread, ConnectionPlacement, ConnectionTargetCore};
use ringd_runtime::reactor::roles::CpuSet;
use ringd_runtime::reactor::serve::{DoorbellWaiter, ReactorThreadOptions, ServeCore, run_blocking};
use ringd_runtime::reactor::socket::{ListenAddress, ListenOptions, ListenSocket};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;

#[derive(Default)]
struct EchoCounters {
    requests: AtomicU64,
    sends: AtomicU64,
}

struct EchoHandler(Arc<EchoCounters>);

impl RequestHandler for EchoHandler {
    type Head = ();

    fn head(&mut self, _: &Request<'_>, _: &ClientInfo) {}

    fn started(&mut self, _: &mut Net, _: Call, (): (), _: Option<Duration>) -> u64 {
        0
    }

    fn message(&mut self, net: &mut Net, call: Call, _: u64, message: Bytes, _: bool) {
        self.0.requests.fetch_add(1, Ordering::Relaxed);
        let _ = net.reply(call, message.len(), |out| out.extend_from_slice(&message));
    }

    fn half_closed(&mut self, net: &mut Net, call: Call, _: u64) {
        let _ = net.finish(call, &Status::OK);
    }

    fn cancelled(&mut self, _: &mut Net, _: Call, _: u64) {}

    fn writable(&mut self, _: &mut Net, _: Call, _: u64) {}

    fn iteration_end(&mut self, net: &mut Net) {
        self.0.sends.store(net.statistics().sends, Ordering::Relaxed);
    }

    fn shutting_down(&mut self, _: &mut Net) {}
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut arguments = std::env::args().skip(1);
    let address = arguments.next().ok_or("usage: echo ADDRESS [CPU]")?;
    let cpus = arguments
        .next()
        .map(|cpu| cpu.parse().map(|cpu| CpuSet::of(&[cpu])))
        .transpose()?;
    let listener = ListenSocket::bind(&ListenAddress::Tcp(address.parse()?), ListenOptions::default())?;
    let (accept_doorbell, doorbell) = (Doorbell::new("accept")?, Doorbell::new("serve")?);
    let counters = Arc::new(EchoCounters::default());
    let (pass, passed) = mpsc::channel();
    let (core_counters, core_doorbell) = (counters.clone(), doorbell.clone());
    let options = ConnectionOptions {
        http: Arc::default(),
        grpc: Arc::new(Config {
            max_message: 2 << 20,
            plain_http: false,
        }),
        max_body: 1 << 20,
        connections: 10_000,
        pool: Pool::new(PoolBounds::fixed(|_| usize::MAX)),
        listeners: std::sync::Arc::new([]),
    };
    let name = "serve-0".to_string();
    let core_options = ReactorThreadOptions {
        name,
        cpus,
        ..ReactorThreadOptions::default()
    };
    let core = ServeCore::start(core_options, move || async move {
        let core = Connections::new(EchoHandler(core_counters), options);
        let received = run_blocking(move || passed.recv()).await;
        if let Ok(accepted) = received {
            let waiter = DoorbellWaiter::new(&core_doorbell);
            core.accept_all(accepted, waiter).await;
        }
    })?;
    let (target, receiver) = ConnectionTargetCore::new(core.clock(), &doorbell, &accept_doorbell);
    pass.send(receiver)?;
    let _acceptor = AcceptorThread::start(
        vec![(listener, ConnectionPlacement::AnyCore)],
        vec![target],
        &accept_doorbell,
    )?;
    let (mut requests, mut sends, mut cpu) = (0, 0, Duration::ZERO);
    loop {
        std::thread::sleep(Duration::from_secs(1));
        let now = (
            counters.requests.load(Ordering::Relaxed),
            counters.sends.load(Ordering::Relaxed),
        );
        let cpu_now = core.cpu_time();
        let count = now.0 - requests;
        if count > 0 {
            let each = (cpu_now - cpu).as_secs_f64() * 1e6 / count as f64;
            let batch = count as f64 / (now.1 - sends).max(1) as f64;
            println!("{count} requests, {each:.2} us CPU each, {batch:.1} requests per send");
        }
        (requests, sends, cpu) = (now.0, now.1, cpu_now);
    }
}
