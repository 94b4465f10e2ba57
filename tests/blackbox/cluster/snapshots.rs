//! Members that lag too far catch up by snapshot: from etcd to ringd, from ringd to etcd, and while serving clients.

use std::{
    io::{Read, Write},
    net::{Shutdown, TcpStream},
    time::Duration,
};

use raft::eraftpb::{Message, MessageType};
use ringd_log_core::peer_protocol::codec::encode_message;
use ringd_proto::etcdserverpb as pb;
use ringd_proto::v3electionpb::{CampaignRequest, CampaignResponse, LeaderRequest, LeaderResponse};
use tokio::time::{Instant, sleep, timeout};

use support::{
    block_on,
    cluster::{CLUSTER_TIMEOUT, Cluster},
    etcd::{
        self, CAMPAIGN, COMPACT, DELETE_RANGE, LEASE_GRANT, LEASE_REVOKE, LEASE_TIME_TO_LIVE, OBSERVE, PUT, RANGE,
        WATCH, delete, get, get_prefix, put,
    },
    failover::FailoverClient,
    grpc::{Channel, Stream},
    http::peer_request,
    proxy::PeerTrafficProxies,
    server::Program,
    wait,
};

/// Keeps the log short, so that a lagging member soon needs a snapshot.
const FLAGS: [&str; 2] = ["--snapshot-count=50", "--snapshot-catchup-entries=10"];
/// The number of writes while a member is down: enough for a checkpoint, which happens after a few megabytes.
const WRITES: usize = 200;
const VALUE_BYTES: usize = 100_000;
const SENT: &str = "etcd_network_snapshot_send_success{";

/// The gRPC status code of retryable errors.
const UNAVAILABLE: i32 = 14;

/// Writes keys under the prefix `round`, sequentially.
async fn write(client: &mut FailoverClient, round: &str) {
    for number in 0..WRITES {
        let request = put(format!("{round}/{number:04}"), vec![b'v'; VALUE_BYTES]);
        client.call::<pb::PutResponse>(PUT, &request).await;
    }
}

/// The third member is down while the others write, compact and delete. It then catches up and can lead.
fn catches_up(programs: [Program; 3]) {
    let mut cluster = Cluster::start_with(&programs, &FLAGS);
    block_on(async {
        cluster.transfer_leadership(0).await;
        let present = cluster.addresses()[..2].to_vec();
        let mut client = FailoverClient::new(present, 0);
        let lease = pb::LeaseGrantRequest { ttl: 1000, id: 7 };
        client.call::<pb::LeaseGrantResponse>(LEASE_GRANT, &lease).await;
        write(&mut client, "before").await;
        cluster.settle().await;
        cluster.members[2].kill();
        let leased = etcd::leased_put("leased", "x", 7);
        client.call::<pb::PutResponse>(PUT, &leased).await;
        write(&mut client, "away").await;
        let deleted: pb::DeleteRangeResponse = client.call(DELETE_RANGE, &delete("before/0001")).await;
        let revision = deleted.header.expect("a header").revision - 10;
        let compaction = etcd::compaction(revision, true);
        client.call::<pb::CompactionResponse>(COMPACT, &compaction).await;
        write(&mut client, "before").await;
        cluster.members[2].spawn().expect("the member restarts");
        cluster.wait();
        cluster.settle().await;
        cluster.await_count(&[0, 1], SENT, 1);
        // The member continues from the snapshot that it received.
        cluster.transfer_leadership(2).await;
        let mut client = FailoverClient::new(vec![cluster.members[2].address()], 0);
        client.call::<pb::PutResponse>(PUT, &put("led", "by it")).await;
        let left = pb::LeaseTimeToLiveRequest { id: 7, keys: true };
        let left: pb::LeaseTimeToLiveResponse = client.call(LEASE_TIME_TO_LIVE, &left).await;
        assert_eq!((left.granted_ttl, left.keys), (1000, vec!["leased".into()]));
        for address in cluster.addresses() {
            let mut client = FailoverClient::new(vec![address], 0);
            let read: pb::RangeResponse = client.call(RANGE, &get("led")).await;
            assert_eq!(read.count, 1);
        }
        cluster.settle().await;
    });
}

#[test]
fn lagging_etcd_restores_a_ringd_snapshot() {
    catches_up([Program::Ringd, Program::Ringd, Program::Reference]);
}

#[test]
fn lagging_ringd_restores_an_etcd_snapshot() {
    catches_up([Program::Reference, Program::Reference, Program::Ringd]);
}

/// A prefix watch on one stream of one connection. It does not require a leader, or the partition would cancel it.
struct PrefixWatcher {
    stream: Stream,
    keys: Vec<String>,
    revision: i64,
}

impl PrefixWatcher {
    async fn new(channel: &Channel) -> Self {
        let mut watcher = Self {
            stream: channel.stream(WATCH, &[]).await.expect("a stream"),
            keys: Vec::new(),
            revision: 0,
        };
        watcher.begin(1).await;
        watcher
    }

    /// Creates the watch at `start_revision`.
    async fn begin(&mut self, start_revision: i64) {
        let request = pb::WatchCreateRequest {
            start_revision,
            ..etcd::watch_prefix("watched/")
        };
        self.stream.create_watch(request);
        assert!(self.next().await.created);
    }

    /// The next response on this stream. The watcher never reconnects.
    async fn next(&mut self) -> pb::WatchResponse {
        let next = timeout(CLUSTER_TIMEOUT, self.stream.next()).await.expect("a response");
        next.expect("the stream stays open").expect("the stream stays open")
    }

    /// Waits until the watch has delivered exactly these keys.
    async fn sees(&mut self, expected: &[String]) {
        while self.keys.len() < expected.len() {
            let next = self.next().await;
            assert!(!next.canceled, "{next:?}");
            for row in next.events.into_iter().filter_map(|event| event.kv) {
                assert!(row.mod_revision > self.revision, "repeated: {row:?}");
                self.revision = row.mod_revision;
                self.keys.push(String::from_utf8(row.key.to_vec()).expect("text"));
            }
            assert!(
                expected.starts_with(&self.keys),
                "a gap or a repetition: {:?}",
                self.keys
            );
        }
    }
}

/// Retries a linearizable read on one connection until its member has a leader.
async fn read_with_retries(channel: Channel) -> pb::RangeResponse {
    let deadline = Instant::now() + CLUSTER_TIMEOUT;
    loop {
        match channel.call(RANGE, &get("unwatched")).await {
            Ok(answer) => return answer,
            Err(status) => assert!(
                status.code == UNAVAILABLE && Instant::now() < deadline,
                "unexpected status: {status:?}"
            ),
        }
    }
}

/// Reads serializably forever, on connections that different serve cores may own, and checks that the revision never
/// decreases.
async fn check_monotonic_reads(channels: [Channel; 2]) {
    let mut revision = 0;
    for channel in channels.iter().cycle() {
        let request = pb::RangeRequest {
            serializable: true,
            limit: 3,
            ..get_prefix("before")
        };
        let read = channel.range(&request).await;
        let current = read.header.expect("a header").revision;
        assert!(current >= revision, "revision {current} after {revision}");
        revision = current;
        sleep(Duration::from_millis(2)).await;
    }
}

/// Writes the keys `watched/{round}/{number}` for these numbers. Returns the revision of the last write.
async fn write_watched(
    client: &mut FailoverClient,
    round: usize,
    numbers: std::ops::Range<usize>,
    expected: &mut Vec<String>,
) -> i64 {
    let mut revision = 0;
    for number in numbers {
        let key = format!("watched/{round}/{number}");
        let written: pb::PutResponse = client.call(PUT, &put(&key, "x")).await;
        revision = written.header.expect("a header").revision;
        expected.push(key);
    }
    revision
}

/// A member is partitioned from its peers but not from its clients, and then receives a snapshot, twice. The clients
/// keep their connection and streams. A watch continues without gaps or duplicates, or is canceled as in etcd if the
/// history that it needs was compacted in the meantime.
#[test]
fn watches_continue_across_a_snapshot() {
    let mut cluster = Cluster::unstarted(&[Program::subject(); 3], &FLAGS);
    let proxies = PeerTrafficProxies::start_cluster(&mut cluster);
    block_on(async {
        cluster.transfer_leadership(0).await;
        let channel = cluster.members[2].channel().await;
        let mut watcher = PrefixWatcher::new(&channel).await;
        let present = cluster.addresses()[..2].to_vec();
        let mut client = FailoverClient::new(present, 0);
        write(&mut client, "before").await;
        let another = Channel::connect(&cluster.members[2].address()).await;
        let always = tokio::spawn(check_monotonic_reads([channel.clone(), another.expect("it serves")]));
        let mut expected = Vec::new();
        for compacts in [false, true] {
            let round = usize::from(compacts);
            if round > 0 {
                // Let the leader notice that it no longer needs to retain the log for this member.
                sleep(Duration::from_secs(1)).await;
            }
            write_watched(&mut client, round, 0..10, &mut expected).await;
            watcher.sees(&expected).await;
            for (from, to) in [(0, 2), (1, 2), (2, 0), (2, 1)] {
                proxies.cut(from, to);
            }
            let mut missed = Vec::new();
            let revision = write_watched(&mut client, round, 10..15, &mut missed).await;
            if compacts {
                let compaction = etcd::compaction(revision, false);
                client.call::<pb::CompactionResponse>(COMPACT, &compaction).await;
                missed.drain(..4);
            }
            expected.append(&mut missed);
            write_watched(&mut client, round, 15..20, &mut expected).await;
            write(&mut client, "unwatched").await;
            let before = cluster.sum_series(0, SENT) + cluster.sum_series(1, SENT);
            // The messages in flight are lost, and the member notices that it has no leader.
            proxies.sever();
            let has_no_leader = async || cluster.status(2).await.is_some_and(|status| status.leader == 0);
            wait::until_async("the member has no leader", has_no_leader).await;
            let reader = tokio::spawn(read_with_retries(channel.clone()));
            sleep(Duration::from_millis(500)).await;
            proxies.heal();
            if compacts {
                let end = watcher.next().await;
                assert_eq!((end.canceled, end.compact_revision), (true, revision), "{end:?}");
                watcher.begin(revision).await;
            }
            watcher.sees(&expected).await;
            reader.await.expect("it reads");
            cluster.await_count(&[0, 1], SENT, before + 1);
        }
        cluster.wait();
        cluster.settle().await;
        always.abort();
        let end = always.await.expect_err("it never ends by itself");
        assert!(end.is_cancelled(), "{end}");
        assert_eq!(watcher.keys, expected);
        // A restore must not reset the counter.
        cluster.await_count(&[2], "etcd_network_snapshot_receive_success{", 2);
        let read = channel.range(&get_prefix("watched/")).await;
        assert_eq!(read.count, 40);
    });
}

/// A store owns its page file's descriptor, so the descriptor shows whether its memory and disk space are still held.
#[test]
fn replaced_store_is_freed_while_calls_wait_for_an_election() {
    let mut cluster = Cluster::unstarted(&[Program::Ringd; 3], &FLAGS);
    let proxies = PeerTrafficProxies::start_cluster(&mut cluster);
    block_on(async {
        cluster.transfer_leadership(0).await;
        let mut client = FailoverClient::new(cluster.addresses()[..2].to_vec(), 0);
        let channel = cluster.members[2].channel().await;
        let campaign = |lease| CampaignRequest {
            name: "e".into(),
            lease,
            value: "v".into(),
        };
        for id in [1, 2] {
            client
                .call::<pb::LeaseGrantResponse>(LEASE_GRANT, &pb::LeaseGrantRequest { ttl: 1000, id })
                .await;
        }
        client.call::<CampaignResponse>(CAMPAIGN, &campaign(1)).await;
        let mut candidate = channel.begin(CAMPAIGN, &campaign(2)).await;
        let mut observer = channel.begin(OBSERVE, &LeaderRequest { name: "e".into() }).await;
        let are_waiting = async || {
            cluster.members[2]
                .metrics()
                .contains("\netcd_debugging_mvcc_watcher_total 2\n")
        };
        wait::until_async("the calls are waiting", are_waiting).await;
        for (from, to) in [(0, 2), (1, 2), (2, 0), (2, 1)] {
            proxies.cut(from, to);
        }
        write(&mut client, "missed").await;
        proxies.sever();
        let has_no_leader = async || cluster.status(2).await.is_some_and(|status| status.leader == 0);
        wait::until_async("the member has no leader", has_no_leader).await;
        proxies.heal();
        cluster.await_count(&[2], "etcd_network_snapshot_receive_success{", 1);
        cluster.wait();
        cluster.settle().await;
        let descriptors = format!("/proc/{}/fd", cluster.members[2].process_id());
        let is_freed = async || {
            let entries = std::fs::read_dir(&descriptors).expect("the member runs").flatten();
            let mut files = entries.flat_map(|entry| entry.path().read_link());
            !files.any(|file| file.ends_with("snap/db (deleted)"))
        };
        wait::until_async("the replaced page file is closed", is_freed).await;
        client
            .call::<pb::LeaseRevokeResponse>(LEASE_REVOKE, &pb::LeaseRevokeRequest { id: 1 })
            .await;
        assert!(
            candidate
                .next::<CampaignResponse>()
                .await
                .expect("it is elected")
                .is_some()
        );
        for lease in [1, 2] {
            let leader = observer.next::<LeaderResponse>().await.expect("an open stream");
            assert_eq!(leader.and_then(|leader| leader.kv).map(|kv| kv.lease), Some(lease));
        }
    });
}

/// If a member received two snapshots at once, it could mistake the outcome of one for that of the other.
#[test]
fn snapshots_are_received_one_at_a_time() {
    let cluster = Cluster::start(&[Program::Ringd]);
    let status = block_on(cluster.status(0)).expect("a member that answers");
    let header = status.header.expect("a header");
    let member = &cluster.members[0];
    let begun = begin_snapshot(&member.peer_address(), &header);
    wait::until("the snapshot is being received", || {
        cluster.sum_series(0, "etcd_network_snapshot_receive_inflights_total{") > 0
    });
    let second = begin_snapshot(&member.peer_address(), &header);
    assert!(truncate(second).contains("another snapshot is being received"));
    let answers = [
        truncate(begun),
        truncate(begin_snapshot(&member.peer_address(), &header)),
    ];
    for answer in answers {
        let failed = answer.contains("failed to save KV snapshot") && !answer.contains("another");
        assert!(failed, "{answer}");
    }
}

/// Sends a snapshot request without its database.
fn begin_snapshot(address: &str, to: &pb::ResponseHeader) -> TcpStream {
    let mut message = Message {
        from: 0x77,
        to: to.member_id,
        term: to.raft_term,
        ..Message::default()
    };
    message.set_msg_type(MessageType::MsgSnapshot);
    let metadata = message.mut_snapshot().mut_metadata();
    (metadata.index, metadata.term) = (1_000_000, to.raft_term);
    *metadata.mut_conf_state() = (vec![to.member_id], vec![]).into();
    let mut envelope = Vec::new();
    encode_message(&message, &mut envelope).expect("a message");
    let rest = format!("Content-Length: {}\r\n\r\n", envelope.len() + 5000);
    let cluster = format!("{:x}", to.cluster_id);
    let head = peer_request("POST /raft/snapshot", "77", &cluster, "3.7.5", &rest);
    let mut stream = TcpStream::connect(address).expect("a connection");
    stream.write_all(&[head, envelope].concat()).expect("it is sent");
    stream
}

/// Ends a snapshot request before its body is complete, and returns the response.
fn truncate(mut stream: TcpStream) -> String {
    stream.shutdown(Shutdown::Write).expect("an end");
    stream.set_read_timeout(Some(CLUSTER_TIMEOUT)).expect("a timeout");
    let mut answer = String::new();
    stream.read_to_string(&mut answer).expect("a response");
    answer
}
