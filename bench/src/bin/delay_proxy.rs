//! A TCP proxy that adds latency, for kernels without netem.
//!
//! `delay_proxy LISTEN TARGET MICROSECONDS`: prints its address once it listens, then forwards each connection to
//! `TARGET`. Every byte leaves `MICROSECONDS` after it arrived, in both directions, so a round trip takes twice that
//! much longer. Reading goes on during the delay, which therefore does not limit throughput.

use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread;
use std::time::{Duration, Instant};

const USAGE: &str = "usage: delay_proxy LISTEN TARGET MICROSECONDS";
const CHUNK_BYTES_MAX: usize = 256 << 10;
/// In each direction of a connection. A full queue pushes back on the sender.
const QUEUED_CHUNKS_MAX: usize = 256;

struct Chunk {
    due: Instant,
    bytes: Vec<u8>,
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [listen, target, microseconds] = arguments.as_slice() else {
        return Err(USAGE.into());
    };
    let target = target.parse()?;
    let delay = Duration::from_micros(microseconds.parse::<u32>()?.into());
    // By default a sleep may end 50 µs late. New threads inherit the setting.
    if let Err(error) = std::fs::write("/proc/self/timerslack_ns", "1") {
        eprintln!("delay_proxy: failed to reduce the timer slack; delays will be longer: {error}");
    }
    let listener = TcpListener::bind(listen)?;
    println!("{}", listener.local_addr()?);
    loop {
        let (client, _) = listener.accept()?;
        // If the target is down, the client sees its connection closed.
        thread::spawn(move || proxy(&client, target, delay));
    }
}

/// Forwards one connection until both directions have ended.
fn proxy(client: &TcpStream, target: SocketAddr, delay: Duration) -> io::Result<()> {
    let server = &TcpStream::connect(target)?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    thread::scope(|scope| {
        for (from, to) in [(client, server), (server, client)] {
            let (sender, receiver) = sync_channel(QUEUED_CHUNKS_MAX);
            scope.spawn(move || receive(from, sender, delay));
            scope.spawn(move || {
                if send(to, receiver).is_err() {
                    // Wakes the thread that reads for this direction.
                    let _ = from.shutdown(Shutdown::Read);
                }
            });
        }
    });
    Ok(())
}

fn receive(mut from: &TcpStream, queue: SyncSender<Chunk>, delay: Duration) {
    let mut buffer = vec![0; CHUNK_BYTES_MAX];
    while let Ok(length @ 1..) = from.read(&mut buffer) {
        let chunk = Chunk {
            due: Instant::now() + delay,
            bytes: buffer[..length].to_vec(),
        };
        if queue.send(chunk).is_err() {
            return;
        }
    }
}

fn send(mut to: &TcpStream, queue: Receiver<Chunk>) -> io::Result<()> {
    for chunk in queue {
        thread::sleep(chunk.due.saturating_duration_since(Instant::now()));
        to.write_all(&chunk.bytes)?;
    }
    to.shutdown(Shutdown::Write)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A client's socket, and the socket that the target accepted for it from the proxy.
    fn connect_through_proxy(delay: Duration) -> (TcpStream, TcpStream) {
        let target = TcpListener::bind("127.0.0.1:0").unwrap();
        let target_address = target.local_addr().unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        thread::spawn(move || proxy(&listener.accept().unwrap().0, target_address, delay));
        (client, target.accept().unwrap().0)
    }

    #[test]
    fn bytes_arrive_in_order_and_a_half_close_leaves_the_other_direction_open() {
        let (mut client, mut server) = connect_through_proxy(Duration::from_micros(500));
        let sent: Vec<u8> = (0..CHUNK_BYTES_MAX as u32).flat_map(u32::to_le_bytes).collect();
        client.write_all(&sent).unwrap();
        client.shutdown(Shutdown::Write).unwrap();
        let mut received = Vec::new();
        server.read_to_end(&mut received).unwrap();
        assert!(received == sent);
        server.write_all(b"response").unwrap();
        drop(server);
        assert_eq!(io::read_to_string(client).unwrap(), "response");
    }

    #[test]
    fn bytes_are_held_back_in_both_directions() {
        let (client, server) = connect_through_proxy(Duration::from_secs(3600));
        for (mut from, mut to) in [(&client, &server), (&server, &client)] {
            from.write_all(b"x").unwrap();
            to.set_read_timeout(Some(Duration::from_millis(50))).unwrap();
            assert_eq!(to.read(&mut [0]).unwrap_err().kind(), io::ErrorKind::WouldBlock);
        }
    }
}
