//! Locks and elections of etcd's client library (through etcdctl), of ringctl and of the gRPC services exclude each
//! other, on both ringd and etcd 3.7.5.

use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use prost::Message;
use ringd_proto::etcdserverpb as pb;
use ringd_proto::v3electionpb::{CampaignRequest, CampaignResponse, LeaderRequest, LeaderResponse, ResignRequest};
use ringd_proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};

use support::{
    block_on,
    cli::CliProgram,
    etcd,
    grpc::Channel,
    server::{Program, Server},
    users, wait,
};

const TIMEOUT: Duration = Duration::from_secs(30);
/// How long to wait to confirm that no response arrives.
const QUIET_PERIOD: Duration = Duration::from_millis(300);

/// An etcdctl process that is killed on drop.
struct EtcdctlProcess(Child);

impl EtcdctlProcess {
    fn start(cli: CliProgram, server: &Server, arguments: &[&str]) -> EtcdctlProcess {
        let mut command = cli.command();
        command.arg(format!("--endpoints={}", server.address())).args(arguments);
        let quiet = command
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::null());
        EtcdctlProcess(quiet.spawn().expect("etcdctl starts"))
    }

    /// Waits until etcdctl prints its key, then sends SIGINT, which makes it release the lock or resign.
    fn interrupt(&mut self) {
        let mut lines = BufReader::new(self.0.stdout.take().expect("a pipe")).lines();
        lines.next().expect("a line").expect("its key");
        let signal = Command::new("kill").args(["-INT", &self.0.id().to_string()]).status();
        assert!(signal.expect("kill runs").success());
        self.0.wait().expect("etcdctl exits");
        // Keep the pipe open until exit, since etcdctl may still write to it.
        drop(lines);
    }
}

impl Drop for EtcdctlProcess {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Waits until exactly `count` keys have the prefix `name/`.
async fn wait_for_keys(channel: &Channel, name: &str, count: i64) {
    let all = etcd::get_prefix(&format!("{name}/"));
    wait::within_async(TIMEOUT, &format!("{count} keys"), async || {
        let found = channel.range(&all).await;
        (found.count == count).then_some(()).ok_or(found.count)
    })
    .await;
}

fn lock(name: &'static str) -> LockRequest {
    let (name, lease) = (name.into(), 0);
    LockRequest { name, lease }
}

/// The Lock service waits for a lock held through the client library, and vice versa.
async fn locks_exclude_each_other(cli: CliProgram, program: Program) {
    let server = Server::start(program, &["--unsafe-no-fsync"]);
    let channel = server.channel().await;
    let mut first = EtcdctlProcess::start(cli, &server, &["lock", "job"]);
    wait_for_keys(&channel, "job", 1).await;
    let request = lock("job");
    let mut second = Box::pin(channel.call::<LockResponse>(etcd::LOCK, &request));
    let early = tokio::time::timeout(QUIET_PERIOD, &mut second).await;
    assert!(early.is_err(), "{program:?}: {early:?} while etcdctl has the lock");
    wait_for_keys(&channel, "job", 2).await;
    let third = EtcdctlProcess::start(cli, &server, &["lock", "job", "--", "true"]);
    wait_for_keys(&channel, "job", 3).await;
    first.interrupt();
    let second = tokio::time::timeout(TIMEOUT, second)
        .await
        .expect("in time")
        .expect("the lock");
    tokio::time::sleep(QUIET_PERIOD).await;
    wait_for_keys(&channel, "job", 2).await;
    let unlock = UnlockRequest { key: second.key };
    let _: UnlockResponse = channel.call(etcd::UNLOCK, &unlock).await.expect("unlock");
    wait_for_keys(&channel, "job", 0).await;
    drop(third);
}

#[test]
fn library_and_service_locks_exclude_each_other() {
    block_on(async {
        for cli in [CliProgram::Etcdctl, CliProgram::Ringctl] {
            locks_exclude_each_other(cli, Program::subject()).await;
            locks_exclude_each_other(cli, Program::Reference).await;
        }
    });
}

/// A waiter whose call is canceled, times out or loses its connection is removed from the queue.
async fn abandoned_waiters_are_removed(program: Program) {
    let server = Server::start(program, &["--unsafe-no-fsync"]);
    let channel = server.channel().await;
    let _: LockResponse = channel.call(etcd::LOCK, &lock("job")).await.expect("the lock");
    let message = lock("job").encode_to_vec();

    let mut cancelled = channel.stream(etcd::LOCK, &[]).await.expect("a call");
    cancelled.send_raw(&message).expect("send");
    wait_for_keys(&channel, "job", 2).await;
    cancelled.cancel();
    wait_for_keys(&channel, "job", 1).await;

    let late = [("grpc-timeout", "300m")];
    let late = channel.unary(etcd::LOCK, message.clone().into(), &late).await;
    assert!(late.messages.is_empty(), "{program:?}: {late:?}");
    wait_for_keys(&channel, "job", 1).await;

    // The waiter's connection closes.
    let other = server.channel().await;
    let mut gone = other.stream(etcd::LOCK, &[]).await.expect("a call");
    gone.send_raw(&message).expect("send");
    wait_for_keys(&channel, "job", 2).await;
    drop((gone, other));
    wait_for_keys(&channel, "job", 1).await;
}

#[test]
fn abandoned_lock_call_leaves_no_key() {
    block_on(async {
        abandoned_waiters_are_removed(Program::subject()).await;
        abandoned_waiters_are_removed(Program::Reference).await;
    });
}

#[test]
fn just_canceled_waiter_does_not_get_the_lock() {
    let server = Server::start(Program::Ringd, &["--unsafe-no-fsync"]);
    server.with_channel(async |channel| {
        for _ in 0..3 {
            let LockResponse { key, .. } = channel.call(etcd::LOCK, &lock("job")).await.expect("the lock");
            let mut waiting = channel.stream(etcd::LOCK, &[]).await.expect("a call");
            waiting.send(&lock("job")).expect("send");
            wait_for_keys(&channel, "job", 2).await;
            waiting.cancel();
            // This round trip ensures that the server has processed the cancellation.
            wait_for_keys(&channel, "other", 0).await;
            let _: UnlockResponse = channel
                .call(etcd::UNLOCK, &UnlockRequest { key })
                .await
                .expect("unlock");
            wait_for_keys(&channel, "job", 0).await;
        }
    });
}

/// With authentication enabled, etcd leaves the key until its lease expires; ringd deletes it.
#[test]
fn abandoned_lock_call_leaves_no_key_with_auth() {
    block_on(async {
        let server = Server::start(Program::Ringd, &["--unsafe-no-fsync", "--bcrypt-cost=4"]);
        let channel = server.channel().await;
        let root = users::enable(&channel).await;
        let refused = channel.call::<LockResponse>(etcd::LOCK, &lock("job")).await;
        assert!(refused.is_err(), "an anonymous caller got {refused:?}");
        let locked: LockResponse = root.call(&channel, etcd::LOCK, &lock("job")).await.expect("the lock");
        let mut waiting = root.stream(&channel, etcd::LOCK).await.expect("a call");
        waiting.send(&lock("job")).expect("send");
        let all = etcd::get_prefix("job/");
        for count in [2, 1] {
            wait::within_async(TIMEOUT, &format!("{count} keys"), async || {
                let found: pb::RangeResponse = root.call(&channel, etcd::RANGE, &all).await.expect("keys");
                found.count == count
            })
            .await;
            waiting.cancel();
        }
        let unlock = UnlockRequest { key: locked.key };
        let _: UnlockResponse = root.call(&channel, etcd::UNLOCK, &unlock).await.expect("unlock");
    });
}

/// Records what an observer sees of three candidates, one of which is etcdctl.
async fn observed(cli: CliProgram, program: Program) -> Vec<String> {
    let server = Server::start(program, &["--unsafe-no-fsync"]);
    let channel = server.channel().await;
    let name = || "post".into();
    let mut observer = channel.begin(etcd::OBSERVE, &LeaderRequest { name: name() }).await;
    tokio::time::sleep(QUIET_PERIOD).await;
    let mut transcript = Vec::new();
    let mut observe = async |candidates: &str| {
        let response = tokio::time::timeout(TIMEOUT, observer.next::<LeaderResponse>()).await;
        let response = response.expect("in time").expect("no error").expect("a leader");
        let (header, kv) = (response.header.expect("a header"), response.kv.expect("a key"));
        let (revision, kv_revision) = (header.revision, kv.mod_revision);
        transcript.push(format!("{candidates}: {:?} at {revision}, {kv_revision}", kv.value));
    };
    let campaign = |value: &'static str| CampaignRequest {
        name: name(),
        lease: 0,
        value: value.into(),
    };
    let first: CampaignResponse = channel.call(etcd::CAMPAIGN, &campaign("one")).await.expect("campaign");
    observe("one").await;
    let mut second = EtcdctlProcess::start(cli, &server, &["elect", "post", "two"]);
    wait_for_keys(&channel, "post", 2).await;
    let request = campaign("three");
    let mut third = Box::pin(channel.call::<CampaignResponse>(etcd::CAMPAIGN, &request));
    assert!(tokio::time::timeout(QUIET_PERIOD, &mut third).await.is_err());
    let _: ringd_proto::v3electionpb::ResignResponse = channel
        .call(etcd::RESIGN, &ResignRequest { leader: first.leader })
        .await
        .expect("resign");
    observe("two and three").await;
    second.interrupt();
    observe("three").await;
    let third = tokio::time::timeout(TIMEOUT, third)
        .await
        .expect("in time")
        .expect("campaign");
    transcript.push(format!("{:?}", third.header.map(|header| header.revision)));
    transcript
}

#[test]
fn observed_leaders_match_etcd() {
    block_on(async {
        let theirs = observed(CliProgram::Etcdctl, Program::Reference).await;
        for cli in [CliProgram::Etcdctl, CliProgram::Ringctl] {
            assert_eq!(observed(cli, Program::subject()).await, theirs, "{cli:?}");
        }
    });
}
