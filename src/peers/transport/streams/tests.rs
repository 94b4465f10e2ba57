//! Which stream a message takes, and what a peer that stops reading costs.

use super::*;
use raft::eraftpb::Entry;
use ringd_reactor::serve::{SocketStream, await_completion};
use ringd_reactor::socket_waits::SocketWaits;
use std::io::Read;
use std::os::unix::net::UnixStream;
use std::pin::pin;
use std::task::{Context, Poll, Waker};

const PEER: u64 = 2;

fn poll_once<T>(future: impl Future<Output = T>) -> Poll<T> {
    pin!(future).poll(&mut Context::from_waker(Waker::noop()))
}

/// Opens an outgoing stream, and returns the peer's end.
fn open(streams: &mut PeerStreams, channel: PeerChannelKind) -> UnixStream {
    let (socket, peer) = UnixStream::pair().unwrap();
    (socket.set_nonblocking(true).and(peer.set_nonblocking(true))).unwrap();
    let Poll::Ready(socket) = poll_once(SocketStream::from_socket(socket.into()).detach()) else {
        unreachable!("it has no clone");
    };
    let accepts = StreamExtensions {
        progress_hints: false,
        deltas: false,
    };
    let writer = StreamWriter::new(socket.into_polled(), false, channel, accepts, PEER);
    let direction = Direction::Outgoing(Box::new(writer));
    let lend = |lender| streams.adopt(LentStream { direction, lender }, Duration::ZERO);
    assert!(poll_once(await_completion(lend)).is_pending());
    peer
}

fn message(kind: MessageType, bytes: usize) -> Vec<Message> {
    let entry = Entry {
        data: vec![1; bytes].into(),
        ..Entry::default()
    };
    let mut message = Message {
        to: PEER,
        entries: Vec::from_iter((bytes > 0).then_some(entry)),
        ..Message::default()
    };
    message.set_msg_type(kind);
    vec![message]
}

fn has_input(mut peer: &UnixStream) -> bool {
    peer.read(&mut [0; 4096]).is_ok_and(|length| length > 0)
}

fn count_unreachable(streams: &mut PeerStreams) -> usize {
    let mut count = 0;
    streams.receive(Duration::ZERO, |event| {
        count += usize::from(matches!(event, TransportEvent::Unreachable(PEER)));
    });
    count
}

#[test]
fn channel_depends_on_open_streams() {
    let streams = &mut PeerStreams::new(Arc::default());
    let is_sent = |streams: &mut PeerStreams, kind| {
        let unsent = streams.send(message(kind, 0));
        streams.flush(Duration::ZERO);
        unsent.is_empty()
    };
    assert!(!is_sent(streams, MessageType::MsgAppend));
    let appends = open(streams, PeerChannelKind::Append);
    assert!(!is_sent(streams, MessageType::MsgHeartbeat));
    let others = open(streams, PeerChannelKind::Message);
    assert!(is_sent(streams, MessageType::MsgAppend) && has_input(&appends) && !has_input(&others));
    assert!(is_sent(streams, MessageType::MsgHeartbeat) && has_input(&others) && !has_input(&appends));

    drop(appends);
    let mut waits = SocketWaits::default();
    streams.take_waits(|wait| waits.add(wait));
    waits.poll(Duration::from_secs(60));
    streams.flush(Duration::ZERO);
    assert!(is_sent(streams, MessageType::MsgAppend) && has_input(&others));
    assert_eq!(count_unreachable(streams), 0);
}

#[test]
fn rule_18_peer_that_reads_no_appends_gets_heartbeats_until_that_stream_times_out() {
    let streams = &mut PeerStreams::new(Arc::default());
    let [_appends, others] = [PeerChannelKind::Append, PeerChannelKind::Message].map(|kind| open(streams, kind));
    for _ in 0..2 * crate::limits::transport::APPEND_QUEUE_BYTES / (512 << 10) {
        streams.send(message(MessageType::MsgAppend, 512 << 10));
        streams.send(message(MessageType::MsgHeartbeat, 0));
        streams.flush(Duration::ZERO);
        assert!(has_input(&others));
    }
    assert_eq!(count_unreachable(streams), 1, "the queue is bounded");
    assert!(!streams.has_work());

    let mut now = Duration::ZERO;
    while streams.find_writer(PEER, PeerChannelKind::Append).is_some() {
        now = streams.deadline();
        assert!(now <= CONNECTION_IO_TIMEOUT);
        streams.flush(now);
    }
    assert_eq!((now, count_unreachable(streams)), (CONNECTION_IO_TIMEOUT, 1));
    assert!(has_input(&others), "an idle stream has heartbeats of its own");
}
