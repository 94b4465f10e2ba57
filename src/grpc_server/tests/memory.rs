//! Tests that the memory limits for responses and requests hold whatever clients do, and that clients that read their
//! responses are still served.

use super::*;
use crate::limits::UPLOAD_BYTES_MIN;
use ringd_reactor::limits::RECEIVE_BYTES;

fn with_memory(response_bytes_max: usize, request_bytes_max: usize) -> ConnectionOptions {
    ConnectionOptions {
        pool: Pool::new(PoolBounds::fixed(|class| match class {
            Class::Responses => response_bytes_max,
            _ => request_bytes_max,
        })),
        ..options()
    }
}

/// The allowed transient overshoot of a memory limit: one response part per client admitted concurrently.
const SLACK: usize = 1 << 20;

#[test]
fn stalled_clients_leave_half_of_response_memory_to_readers() {
    const SHARE: usize = 4 << 20;
    let server = EchoServer::start(with_memory(SHARE, 1 << 20));
    let idle: Vec<_> = (0..40)
        .map(|_| {
            let mut socket = connect_raw(server.address, 0x7fff_ffff);
            socket.write_all(&request_frame("/echo/Endless", 1)).unwrap();
            socket
        })
        .collect();
    let sent = || server.seen.endless_bytes.load(Ordering::Relaxed);
    let mut before = 0;
    while before == 0 || sent() > before {
        before = sent();
        std::thread::sleep(Duration::from_millis(300));
    }
    for _ in 0..2 {
        with_client(&server, |mut client| async move {
            let (response, _) = client.send_request(request("/echo/Endless"), false).unwrap();
            let mut body = response.await.unwrap().into_body();
            let mut received = 0;
            while received < 10 << 20 {
                let chunk = body.data().await.unwrap().unwrap();
                body.flow_control().release_capacity(chunk.len()).unwrap();
                received += chunk.len();
            }
        });
    }
    let max = server.seen.max_buffered.load(Ordering::Relaxed);
    assert!((SHARE / 4..SHARE + SLACK).contains(&max), "{max} bytes were held");
    drop(idle);
    server.stop();
}

/// Unary responses are queued even without free memory, so clients that do not read them must be closed.
#[test]
fn stalled_clients_are_closed_when_response_memory_is_exhausted() {
    const SHARE: usize = 2 << 20;
    let server = EchoServer::start(with_memory(SHARE, 1 << 20));
    let mut sockets: Vec<_> = (0..8)
        .map(|_| {
            let mut socket = connect_raw(server.address, 0);
            let message = framed(&[7; 16_000]);
            for stream in (1..120).step_by(2) {
                let length = (message.len() as u32).to_be_bytes();
                let data = [&length[1..], &[0, 1, 0, 0, 0, stream][..], &message].concat();
                let request = [request_frame("/echo/Unary", stream), data].concat();
                // The server may have closed the connection already.
                if socket.write_all(&request).is_err() {
                    break;
                }
            }
            socket.set_read_timeout(Some(TIMEOUT)).unwrap();
            socket
        })
        .collect();
    // Each connection requests about 960 KB, so two fit within the response memory limit.
    let began = Instant::now();
    let mut closed = 0;
    while closed < 5 {
        assert!(began.elapsed() < TIMEOUT, "{closed} connections were closed");
        sockets.retain_mut(|socket| {
            socket.set_read_timeout(Some(Duration::from_millis(50))).unwrap();
            let read = socket.read(&mut [0; 65_536]);
            let over = match &read {
                Ok(length) => *length == 0,
                Err(error) => error.kind() == std::io::ErrorKind::ConnectionReset,
            };
            closed += usize::from(over);
            !over
        });
    }
    with_client(&server, |mut client| async move {
        let (response, mut body) = client.send_request(request("/echo/Unary"), false).unwrap();
        body.send_data(framed(b"meanwhile"), true).unwrap();
        assert_eq!(read_response(response).await.1, "0");
    });
    assert!(sockets.len() >= 2, "more connections were closed than necessary");
    server.stop();
}

/// While memory lasts, a client may read large responses slowly and make other calls on the same connection.
#[test]
fn calls_concurrent_with_large_responses_are_not_refused() {
    let server = EchoServer::start(with_memory(64 << 20, 16 << 20));
    with_client(&server, |mut client| async move {
        let mut call = |message: Bytes| {
            let (response, mut body) = client.send_request(request("/echo/Unary"), false).unwrap();
            body.send_data(message, true).unwrap();
            response
        };
        let mut large = Vec::new();
        for _ in 0..4 {
            // The headers have arrived; the body waits for flow control.
            large.push(call(framed(&vec![7; 900_000])).await.unwrap());
        }
        let small: Vec<_> = (0..10).map(|_| call(framed(b"small"))).collect();
        let large = large.into_iter().map(body);
        let small = small.into_iter().map(read_response);
        let (large, small) =
            futures::future::join(futures::future::join_all(large), futures::future::join_all(small)).await;
        assert!(large.iter().all(|(_, status)| status == "0"));
        assert!(
            small
                .iter()
                .all(|(message, status)| (&message[5..], &status[..]) == (b"small", "0"))
        );
    });
    server.stop();
}

#[test]
fn partial_requests_beyond_their_share_wait_and_then_complete() {
    const SHARE: usize = 1 << 20;
    const CLIENTS: usize = 16;
    let server = EchoServer::start(with_memory(64 << 20, SHARE));
    let held = || server.seen.requests_held.load(Ordering::Relaxed);
    let message = framed(&vec![7; 900_000]);
    client_runtime().block_on(async {
        let mut open = Vec::new();
        for _ in 0..CLIENTS {
            let socket = tokio::net::TcpStream::connect(server.address).await.unwrap();
            let (client, connection) = handshake(socket).await;
            tokio::spawn(connection);
            let mut client = client.ready().await.unwrap();
            let (response, mut body) = client.send_request(request("/echo/Unary"), false).unwrap();
            body.send_data(message.slice(..600_000), false).unwrap();
            open.push((client, tokio::spawn(read_response(response)), body));
        }
        let began = Instant::now();
        while held() <= SHARE {
            assert!(began.elapsed() < TIMEOUT, "only {} bytes have arrived", held());
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        tokio::time::sleep(2 * NET_TICK).await;
        let first_parts = CLIENTS * (UPLOAD_BYTES_MIN + RECEIVE_BYTES);
        // Each lane has an overdraft, and the starts of clients that prove slow may double the share.
        assert!(
            held() <= 2 * (SHARE + message.len()) + first_parts,
            "{} bytes are held",
            held()
        );
        for (_, _, body) in &mut open {
            body.send_data(message.slice(600_000..), true).unwrap();
        }
        for (_client, response, _body) in open {
            assert_eq!(response.await.unwrap().1, "0");
        }
    });
    server.stop();
}

#[test]
fn stalled_partial_requests_are_closed_under_memory_pressure() {
    let server = EchoServer::start(ConnectionOptions {
        http: stalling_after(Duration::from_secs(5)),
        ..with_memory(1 << 20, 1 << 20)
    });
    let runtime = client_runtime();
    runtime.block_on(async {
        let mut calls = Vec::new();
        for _ in 0..3 {
            let socket = tokio::net::TcpStream::connect(server.address).await.unwrap();
            let (client, connection) = handshake(socket).await;
            let over = tokio::spawn(connection);
            let mut client = client.ready().await.unwrap();
            let (response, body) = client.send_request(request("/echo/Unary"), false).unwrap();
            calls.push((over, response, body, client));
        }
        let message = framed(&vec![7; 300_000]);
        let (_, response, mut slow, _client) = calls.pop().unwrap();
        let began = Instant::now();
        for (count, (_, _, body, _)) in (1..).zip(&mut calls) {
            body.send_data(message.slice(..299_000), false).unwrap();
            while server.seen.requests_held.load(Ordering::Relaxed) < count * 298_000 {
                assert!(began.elapsed() < TIMEOUT, "the requests do not arrive");
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
        }
        // The first connection is now throttled when it lacks less than a frame, which needs no grant.
        calls[0].2.send_data(message.slice(299_000..299_001), false).unwrap();
        // A request that makes progress is not closed, however slow it is. It keeps up the pressure on the last other.
        let mut rest = message;
        while rest.len() > 20_000 || !calls.iter().all(|(over, ..)| over.is_finished()) {
            assert!(began.elapsed() < TIMEOUT, "a stalled request stays");
            let length = if rest.len() > 20_000 { 10_000 } else { 1 };
            slow.send_data(rest.split_to(length), false).unwrap();
            tokio::time::sleep(Duration::from_millis(250)).await;
        }
        slow.send_data(rest, true).unwrap();
        assert_eq!(read_response(response).await.1, "0");
        for (over, response, ..) in calls {
            let closed = tokio::time::timeout(TIMEOUT, over).await;
            assert!(closed.is_ok() && response.await.is_err());
        }
    });
    server.stop();
}
