//! Eager progress notifications reach the watch that a client waits for, on any core or member, and no other watch.

use std::time::Duration;

use ringd_proto::etcdserverpb as pb;

use support::{
    block_on,
    cluster::{CLUSTER_TIMEOUT, Cluster},
    etcd::{self, get, put},
    grpc::{Channel, Stream},
    server::{Program, Server},
    wait,
};

/// A watch cache's connection and its watch of one prefix.
struct WatchCache {
    channel: Channel,
    stream: Stream,
}

impl WatchCache {
    async fn open(server: &Server, prefix: &str, progress_notify: bool) -> WatchCache {
        let channel = server.channel().await;
        let stream = channel.stream(etcd::WATCH, &[]).await.expect("a stream");
        let mut cache = WatchCache { channel, stream };
        let create = pb::WatchCreateRequest {
            progress_notify,
            ..etcd::watch_prefix(prefix)
        };
        cache.stream.create_watch(create);
        assert!(cache.next(CLUSTER_TIMEOUT).await.expect("a response").created);
        cache
    }

    async fn next(&mut self, timeout: Duration) -> Option<pb::WatchResponse> {
        let response = tokio::time::timeout(timeout, self.stream.next()).await.ok()?;
        Some(response.expect("a response").expect("an open stream"))
    }

    /// The revision of the next progress notification.
    async fn notification(&mut self, timeout: Duration) -> Option<i64> {
        let response = self.next(timeout).await?;
        assert!(response.watch_id == 0 && response.events.is_empty(), "{response:?}");
        Some(response.header.expect("a header").revision)
    }

    /// Requests progress, and returns how many notifications preceded the response.
    async fn request_progress(&mut self) -> usize {
        self.stream.send(&etcd::request_progress()).expect("a request");
        let mut notifications = 0;
        while self.next(CLUSTER_TIMEOUT).await.expect("a response").watch_id != -1 {
            notifications += 1;
        }
        notifications
    }
}

/// A call after which a watch cache of `/registry/pods/` waits for the response's revision.
#[derive(Clone, Copy, Debug)]
enum Trigger {
    Probe,
    /// The probe of etcd's cache library.
    Count,
    Conflict,
}

impl Trigger {
    /// Writes another resource, makes the call, and returns its revision.
    async fn fire(self, channel: &Channel) -> i64 {
        write_node(channel).await;
        match self {
            Trigger::Probe => read(channel, &get("/registry/pods")).await,
            Trigger::Count => {
                let request = pb::RangeRequest {
                    limit: 1,
                    count_only: true,
                    ..get("/registry/pods/")
                };
                read(channel, &request).await
            }
            Trigger::Conflict => fail_update(channel, Vec::new()).await,
        }
    }
}

async fn write_node(channel: &Channel) {
    let written = channel.call(etcd::PUT, &put("/registry/nodes/a", "")).await;
    let _: pb::PutResponse = written.expect("a put");
}

async fn read(channel: &Channel, request: &pb::RangeRequest) -> i64 {
    let response = channel.range(request).await;
    response.header.expect("a header").revision
}

async fn fail_update(channel: &Channel, failure: Vec<pb::RequestOp>) -> i64 {
    let key = "/registry/pods/default/web";
    let request = pb::TxnRequest {
        compare: vec![etcd::mod_revision_is(key, 1)],
        success: vec![etcd::operation(pb::request_op::Request::RequestPut(put(key, "")))],
        failure,
    };
    let response = channel.txn(&request).await;
    assert!(!response.succeeded);
    response.header.expect("a header").revision
}

/// A call on another connection counts only shortly after a progress request, which a loaded machine can miss.
async fn assert_notified(cache: &mut WatchCache, channel: &Channel, trigger: Trigger) {
    wait::until_async(&format!("a notification after a {trigger:?}"), async || {
        cache.request_progress().await;
        let revision = trigger.fire(channel).await;
        cache.notification(Duration::from_millis(500)).await == Some(revision)
    })
    .await;
}

fn metric(server: &Server, name: &str) -> f64 {
    let metrics = server.metrics();
    let values = metrics.lines().filter(|line| line.starts_with(name));
    values
        .map(|line| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap())
        .sum()
}

#[test]
fn only_the_watch_on_the_callers_connection_is_notified() {
    let server = Server::start(Program::Ringd, &["--cores=3"]);
    block_on(async {
        let mut own = WatchCache::open(&server, "/registry/pods/", true).await;
        let mut others = [
            WatchCache::open(&server, "/registry/pods/", true).await,
            WatchCache::open(&server, "/registry/pods/", false).await,
            WatchCache::open(&server, "/registry/podtemplates/", true).await,
        ];
        for trigger in [Trigger::Probe, Trigger::Conflict] {
            for other in &mut others {
                assert_eq!(other.request_progress().await, 0);
            }
            let revision = trigger.fire(&own.channel).await;
            assert_eq!(own.notification(CLUSTER_TIMEOUT).await, Some(revision));
        }
        // Nobody waits after these.
        write_node(&own.channel).await;
        let (serializable, revision) = (true, 1);
        read(
            &own.channel,
            &pb::RangeRequest {
                serializable,
                ..get("/registry/pods")
            },
        )
        .await;
        read(&own.channel, &etcd::get_at("/registry/pods", revision)).await;
        read(&own.channel, &get("/registry/pods/default/web")).await;
        let else_get = pb::request_op::Request::RequestRange(get("/registry/pods/default/web"));
        fail_update(&own.channel, vec![etcd::operation(else_get)]).await;
        for cache in others.iter_mut().chain([&mut own]) {
            assert_eq!(cache.request_progress().await, 0);
        }
        assert_eq!(metric(&server, "ringd_watch_eager_progress_total"), 2.0);
        // Connections are spread over the serve cores.
        for other in &others[1..] {
            assert_notified(&mut own, &other.channel, Trigger::Probe).await;
        }
    });
}

#[test]
fn count_of_the_prefix_is_a_probe_even_if_that_is_a_key() {
    let server = Server::start(Program::Ringd, &[]);
    block_on(async {
        for _ in 0..2 {
            let mut cache = WatchCache::open(&server, "/registry/pods/", true).await;
            let revision = Trigger::Count.fire(&cache.channel).await;
            assert_eq!(cache.notification(CLUSTER_TIMEOUT).await, Some(revision));
            // Nobody waits after counting the objects.
            write_node(&cache.channel).await;
            let count = etcd::count_prefix("/registry/pods/");
            read(&cache.channel, &count).await;
            assert_eq!(cache.request_progress().await, 0);
            cache.channel.put_with(&put("/registry/pods/", "")).await;
        }
    });
}

#[test]
fn the_flag_turns_them_off() {
    let server = Server::start(Program::Ringd, &["--watch-eager-progress=false"]);
    block_on(async {
        let mut cache = WatchCache::open(&server, "/registry/pods/", true).await;
        for trigger in [Trigger::Probe, Trigger::Count, Trigger::Conflict] {
            trigger.fire(&cache.channel).await;
            assert_eq!(cache.request_progress().await, 0);
        }
    });
    assert_eq!(metric(&server, "ringd_watch_eager_progress_total"), 0.0);
}

#[test]
fn a_call_on_any_member_notifies_a_watch_on_any_other_also_after_a_restart() {
    let mut cluster = Cluster::of_three(Program::Ringd);
    block_on(async {
        for watched in 0..3 {
            let mut cache = WatchCache::open(&cluster.members[watched], "/registry/pods/", true).await;
            for (called, trigger) in [(1, Trigger::Probe), (2, Trigger::Conflict), (1, Trigger::Count)] {
                let channel = cluster.members[(watched + called) % 3].channel().await;
                assert_notified(&mut cache, &channel, trigger).await;
            }
        }
        let follower = (cluster.leader().await + 1) % 3;
        let mut cache = WatchCache::open(&cluster.members[(follower + 1) % 3], "/registry/pods/", true).await;
        cluster.members[follower].kill_and_restart();
        let channel = cluster.members[follower].channel().await;
        assert_notified(&mut cache, &channel, Trigger::Probe).await;
    });
}

#[test]
fn two_members_notify_each_other_beside_an_etcd_member() {
    let cluster = Cluster::start(&[Program::Ringd, Program::Ringd, Program::Reference]);
    block_on(async {
        let mut cache = WatchCache::open(&cluster.members[0], "/registry/pods/", true).await;
        assert_notified(&mut cache, &cluster.members[1].channel().await, Trigger::Probe).await;
        write_node(&cluster.members[2].channel().await).await;
    });
}
