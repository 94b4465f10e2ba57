//! TLS between two streams on one thread.

use super::*;
use ringd_config::{Config, parse};
use ringd_tls::{Acceptor, TlsContext};

/// A self-signed certificate, which peers accept without verification.
fn security() -> (tempfile::TempDir, Arc<TlsContext>) {
    let directory = tempfile::tempdir().unwrap();
    let flags = [
        "--listen-peer-urls=https://127.0.0.1:1",
        "--peer-auto-tls",
        &format!("--data-dir={}", directory.path().display()),
    ];
    let config = match parse::read(flags, []) {
        Ok(parse::CommandLineAction::Start(raw)) => Config::from_raw(raw).unwrap(),
        other => panic!("{other:?}"),
    };
    (directory, TlsContext::open(&config.tls.peers).unwrap())
}

fn acceptor(security: &Arc<TlsContext>) -> Arc<Acceptor> {
    Arc::new(Acceptor {
        security: security.clone(),
        protocols: &[],
        checks_address: false,
        endpoint: "peer endpoint",
    })
}

/// A TLS 1.3 client may send data together with its Finished message, and then wait for the response.
pub(super) fn data_sent_with_the_handshake_is_received(driver: IoDriverKind) {
    on_core(driver, || async {
        let (_directory, security) = security();
        let acceptor = acceptor(&security);
        let (mut client, server) = UnixStream::pair().unwrap();
        let received = spawn_with_result(async move {
            let stream = SocketStream::from_socket(server.into());
            let hello = receive_hello(&stream).await.unwrap();
            let stream = accept_tls(stream, hello, &acceptor).await.unwrap();
            stream.receive().await.unwrap()
        });
        let speak = move || {
            let mut connection = security.connect("127.0.0.1", &[]).unwrap();
            connection.writer().write_all(b"hello").unwrap();
            while connection.is_handshaking() {
                connection.write_tls(&mut client).unwrap();
                connection.read_tls(&mut client).unwrap();
                connection.process_new_packets().unwrap();
            }
            let mut last = Vec::new();
            while connection.wants_write() {
                connection.write_tls(&mut last).unwrap();
            }
            client.write_all(&last).unwrap();
            client
        };
        let _client = run_blocking(speak).await;
        assert_eq!(until(&received).await, b"hello"[..]);
    });
}

/// Both sides concurrently send more than any buffer holds, in writes of varying size. All data arrives, then EOF.
pub(super) fn tls_transfers_all_data_in_both_directions(driver: IoDriverKind) {
    on_core(driver, || async {
        let (_directory, security) = security();
        let acceptor = acceptor(&security);
        let (ours, theirs) = UnixStream::pair().unwrap();
        let ours = SocketStream::from_socket(ours.into());
        let theirs = SocketStream::from_socket(theirs.into());
        let accepted = spawn_with_result(async move {
            let hello = receive_hello(&theirs).await.unwrap();
            accept_tls(theirs, hello, &acceptor).await.unwrap()
        });
        let ours = connect_tls(ours, "127.0.0.1", &security).await.unwrap();
        assert_eq!(ours.certificates().len(), 1);
        let theirs = until(&accepted).await;
        let bytes: Vec<u8> = (0..3_000_000u32).map(|number| (number % 251) as u8).collect();
        let bytes = Rc::new(bytes);
        let ends = [(ours.clone(), theirs.clone()), (theirs, ours)].map(|(from, to)| {
            let sent = bytes.clone();
            spawn(async move {
                let mut rest = &sent[..];
                for length in (1..).map(|number| number * 7919 % 200_000) {
                    let (part, remainder) = rest.split_at(length.min(rest.len()));
                    from.write_all(part).await.unwrap();
                    rest = remainder;
                    if rest.is_empty() {
                        return from.shutdown(Shutdown::Write);
                    }
                }
            });
            spawn_with_result(async move {
                let mut received = Vec::new();
                loop {
                    let part = to.receive().await.unwrap();
                    if part.is_empty() {
                        return received;
                    }
                    received.extend_from_slice(&part);
                }
            })
        });
        for end in ends {
            assert!(until(&end).await == *bytes);
        }
    });
}
