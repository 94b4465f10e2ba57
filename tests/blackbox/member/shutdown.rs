//! SIGTERM and SIGINT: the member stops accepting connections, finishes requests in flight, closes streams, writes a
//! final checkpoint, and exits with 0 in bounded time, whatever clients do.

use prost::Message;
use ringd_proto::etcdserverpb as pb;
use ringd_reactor::Doorbell;
use ringd_reactor::disk::{DiskOptions, ThreadPoolDisk};
use ringd_state_machine::state::SKIP_SECRETS;
use ringd_storage::pages::{self, PageStore};
use std::cell::Cell;
use std::net::TcpStream;
use std::rc::Rc;
use std::time::{Duration, Instant};
use support::etcd;
use support::frames::{END_STREAM, GOAWAY, HEADERS, RawConnection};
use support::grpc::{self, Channel, Stream};
use support::server::{Program, Server};
use support::{block_on, wait};
use tokio::task::LocalSet;

/// Enough keys for a list that is many times larger than the client's flow-control window.
const KEYS: usize = 40;
const VALUE_BYTES: usize = 32 << 10;
const TIMED_OUT: &str = "graceful shutdown timed out";

async fn fill(server: &Server) -> i64 {
    let channel = server.channel().await;
    let value = vec![b'x'; VALUE_BYTES];
    let mut revision = 0;
    for key in 0..KEYS {
        revision = channel.put(format!("key/{key:03}"), &value).await;
    }
    revision
}

/// Starts a list of all keys and reads its first bytes.
async fn begin_list(server: &Server) -> (Stream, usize) {
    let channel = Channel::connect_with_windows(&server.address(), 64 << 10, 64 << 10).await;
    let channel = channel.expect("a connection");
    let mut list = channel.begin(etcd::RANGE, &etcd::get_prefix("key/")).await;
    let first = list.next_piece().await.expect("an open call").expect("a piece");
    (list, first.len())
}

/// Waits until connections are refused.
async fn await_refusal(server: &Server) {
    let is_refused = async || TcpStream::connect(server.address()).is_err();
    wait::until_async("connections are refused", is_refused).await;
}

/// The revision that the page file holds.
fn stored_revision(server: &Server) -> i64 {
    let doorbell = Doorbell::new("test").expect("a doorbell");
    let mut disk = ThreadPoolDisk::new(DiskOptions::default(), &doorbell).expect("a disk");
    let path = server.page_file();
    let options = pages::Options::new(0..ringd_storage::limits::pages::OPERATIONS as u64, SKIP_SECRETS);
    let store = PageStore::open(&mut disk, &path, options).expect("a valid page file");
    store.root().fields().revision
}

fn check_graceful_shutdown(signal: &str) {
    let mut server = Server::start(Program::Ringd, &["--log-level=info"]);
    let mut acknowledged = 0;
    let local = LocalSet::new();
    block_on(local.run_until(async {
        acknowledged = fill(&server).await;
        let channel = server.channel().await;
        let mut watch = channel.watch(pb::WatchCreateRequest::default()).await;
        let created: Option<pb::WatchResponse> = watch.next().await.expect("an open call");
        assert!(created.expect("a response").created);
        let idle = TcpStream::connect(server.address()).expect("a connection");
        let (mut list, mut received) = begin_list(&server).await;
        server.signal(signal);
        await_refusal(&server).await;
        while let Some(piece) = list.next_piece().await.expect("a list in flight completes") {
            received += piece.len();
        }
        assert!(
            received > KEYS * VALUE_BYTES,
            "only {received} bytes of the list arrived"
        );
        let ended = watch.next::<pb::WatchResponse>().await;
        assert!(!matches!(ended, Ok(Some(_))), "the watch is still open: {ended:?}");
        drop(idle);
    }));
    assert!(server.wait_for_exit().success());
    let log = server.log();
    let last = log.lines().last().expect("a line");
    assert!(last.contains(r#""msg":"stopped""#), "the log ends with {last}");
    assert!(
        stored_revision(&server) >= acknowledged,
        "the last checkpoint lacks writes"
    );
    server.restart();
    let count = server.with_channel(async |channel| channel.range(&etcd::count_prefix("key/")).await);
    assert_eq!(count.count, KEYS as i64);
}

#[test]
fn sigterm_finishes_requests_in_flight() {
    check_graceful_shutdown("TERM");
}

#[test]
fn sigint_finishes_requests_in_flight() {
    check_graceful_shutdown("INT");
}

#[test]
fn client_that_does_not_read_does_not_block_shutdown() {
    let mut server = Server::start(Program::Ringd, &[]);
    block_on(async {
        let acknowledged = fill(&server).await;
        let (_list, _) = begin_list(&server).await;
        assert!(server.stop().success());
        assert!(server.log().contains(TIMED_OUT), "the list was not waited for");
        assert!(
            stored_revision(&server) >= acknowledged,
            "the last checkpoint lacks writes"
        );
    });
}

#[test]
fn put_of_a_client_that_is_slow_to_see_goaway_is_served() {
    let mut server = Server::start(Program::Ringd, &[]);
    let mut client = RawConnection::connect(&server.address()).expect("a connection");
    let deadline = Instant::now() + wait::LIMIT;
    let next = |client: &mut RawConnection| client.next(deadline).expect("an open connection").expect("a frame");
    // The server's settings: it has read the preface.
    next(&mut client);
    server.signal("TERM");
    while next(&mut client).kind != GOAWAY {}
    std::thread::sleep(ringd_grpc_server::limits::SHUTDOWN_SILENT_CLIENT * 3 / 2);
    let fields: [(&[u8], &[u8]); 4] = [
        (b":method", b"POST"),
        (b":scheme", b"http"),
        (b":path", etcd::PUT.as_bytes()),
        (b"content-type", b"application/grpc"),
    ];
    client.headers(1, &fields, false).expect("a call");
    let put = grpc::frame(&etcd::put("key", "value").encode_to_vec());
    client.data(1, &put, true).expect("a request");
    let mut received = Vec::new();
    loop {
        let frame = next(&mut client);
        if frame.kind == HEADERS {
            received.extend(client.fields(&frame));
            if frame.flags & END_STREAM != 0 {
                break;
            }
        }
    }
    assert!(received.contains(&("grpc-status".into(), "0".into())), "{received:?}");
    drop(client);
    assert!(server.wait_for_exit().success());
}

#[test]
fn shutdown_does_not_wait_for_a_stalled_watcher() {
    let mut server = Server::start(Program::Ringd, &[]);
    block_on(async {
        fill(&server).await;
        // The first client's flow-control window is full, and the second one's socket.
        let mut watches = Vec::new();
        for window in [64 << 10, 1 << 30] {
            let channel = Channel::connect_with_windows(&server.address(), window, window).await;
            let watch = channel.expect("a connection").stream(etcd::WATCH, &[]).await;
            let mut watch = watch.expect("a call");
            let create = etcd::create_watch(pb::WatchCreateRequest {
                start_revision: 1,
                ..etcd::watch_prefix("key/")
            });
            (0..20).for_each(|_| watch.send(&create).expect("a watch"));
            watch.next_piece().await.expect("an open call");
            watches.push(watch);
        }
        // This blocks the runtime, so the clients neither read nor answer the shutdown's ping.
        std::thread::sleep(Duration::from_millis(500));
        assert!(server.stop().success());
    });
    assert!(!server.log().contains(TIMED_OUT), "{}", server.log());
}

#[test]
fn writes_acknowledged_during_shutdown_are_kept() {
    let mut server = Server::start(Program::Ringd, &[]);
    let address = server.address();
    let local = LocalSet::new();
    let acknowledged: Vec<usize> = block_on(local.run_until(async {
        let writing = Rc::new(Cell::new(0));
        let writers = (0..8).map(|writer| {
            let (address, writing) = (address.clone(), writing.clone());
            tokio::task::spawn_local(async move {
                let channel = Channel::connect(&address).await.expect("a connection");
                let mut written = 0;
                loop {
                    let put = etcd::put(format!("writer/{writer}/{written:06}"), "x");
                    if channel.call::<pb::PutResponse>(etcd::PUT, &put).await.is_err() {
                        return written;
                    }
                    writing.set(writing.get() + usize::from(written == 0));
                    written += 1;
                }
            })
        });
        let writers: Vec<_> = writers.collect();
        tokio::time::sleep(Duration::from_millis(500)).await;
        wait::until_async("every writer has written", async || writing.get() >= writers.len()).await;
        server.signal("TERM");
        let mut acknowledged = Vec::new();
        for writer in writers {
            acknowledged.push(writer.await.expect("a writer ends"));
        }
        acknowledged
    }));
    assert!(server.wait_for_exit().success());
    assert!(acknowledged.iter().all(|written| *written > 0), "{acknowledged:?}");
    server.restart();
    server.with_channel(async |channel| {
        for (writer, written) in acknowledged.into_iter().enumerate() {
            let found = channel.range(&etcd::count_prefix(&format!("writer/{writer}/"))).await;
            let found = found.count as usize;
            // One more key may have been written whose response was lost.
            assert!(
                found == written || found == written + 1,
                "writer {writer}: {found} of {written}"
            );
        }
    });
}
