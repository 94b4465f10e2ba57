//! Locks and elections of etcd's library, by etcdctl, and of the service: who uses the one waits for who uses the
//! other. On ringd and on etcd 3.7.4.

use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use prost::Message;
use ringd::proto::etcdserverpb as pb;
use ringd::proto::v3electionpb::{CampaignRequest, CampaignResponse, LeaderRequest, LeaderResponse, ResignRequest};
use ringd::proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};

use crate::support::{
    block_on, etcd,
    grpc::Channel,
    server::{Program, Server, tool},
    users,
};

const PATIENCE: Duration = Duration::from_secs(30);
/// Long enough for an answer that must not come.
const WHILE: Duration = Duration::from_millis(300);

/// An etcdctl, which ends with the test.
struct Ctl(Child);

impl Ctl {
    fn start(server: &Server, arguments: &[&str]) -> Ctl {
        let mut command = Command::new(tool("reference/etcdctl"));
        command.arg(format!("--endpoints={}", server.address())).args(arguments);
        let quiet = command
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::null());
        Ctl(quiet.spawn().expect("etcdctl starts"))
    }

    /// Ends it as Ctrl-C does, upon which it gives back what it has. It says when it has that.
    fn interrupt(&mut self) {
        let mut said = BufReader::new(self.0.stdout.take().expect("a pipe")).lines();
        said.next().expect("a line").expect("its key");
        let signal = Command::new("kill").args(["-INT", &self.0.id().to_string()]).status();
        assert!(signal.expect("kill runs").success());
        self.0.wait().expect("etcdctl ends");
        // Only now, for it may still have been writing.
        drop(said);
    }
}

impl Drop for Ctl {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Waits until there are so many keys that begin with `name/`.
async fn wait_for_keys(channel: &Channel, name: &str, count: i64) {
    let deadline = Instant::now() + PATIENCE;
    loop {
        let all = etcd::get_prefix(&format!("{name}/"));
        let found: pb::RangeResponse = channel.call(etcd::RANGE, &all).await.expect("keys");
        if found.count == count {
            return;
        }
        assert!(Instant::now() < deadline, "{} keys instead of {count}", found.count);
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

fn lock(name: &'static str) -> LockRequest {
    let (name, lease) = (name.into(), 0);
    LockRequest { name, lease }
}

/// The service waits for the library, and the library for the service.
async fn locks_exclude_each_other(program: Program) {
    let server = Server::start(program, &["--unsafe-no-fsync"]);
    let channel = Channel::connect(&server.address()).await.expect("a connection");
    let mut first = Ctl::start(&server, &["lock", "job"]);
    wait_for_keys(&channel, "job", 1).await;
    let request = lock("job");
    let mut second = Box::pin(channel.call::<LockResponse>(etcd::LOCK, &request));
    let early = tokio::time::timeout(WHILE, &mut second).await;
    assert!(early.is_err(), "{program:?}: {early:?} while etcdctl has the lock");
    wait_for_keys(&channel, "job", 2).await;
    let third = Ctl::start(&server, &["lock", "job", "--", "true"]);
    wait_for_keys(&channel, "job", 3).await;
    first.interrupt();
    let second = tokio::time::timeout(PATIENCE, second)
        .await
        .expect("in time")
        .expect("the lock");
    tokio::time::sleep(WHILE).await;
    wait_for_keys(&channel, "job", 2).await;
    let unlock = UnlockRequest { key: second.key };
    let _: UnlockResponse = channel.call(etcd::UNLOCK, &unlock).await.expect("no lock");
    wait_for_keys(&channel, "job", 0).await;
    drop(third);
}

#[test]
fn a_lock_is_one_for_library_and_service() {
    block_on(async {
        locks_exclude_each_other(Program::subject()).await;
        locks_exclude_each_other(Program::Reference).await;
    });
}

/// Who waits and goes away, by the end of the call, of its time or of its connection, is in nobody's way.
async fn nobody_waits_for_who_has_gone(program: Program) {
    let server = Server::start(program, &["--unsafe-no-fsync"]);
    let channel = Channel::connect(&server.address()).await.expect("a connection");
    let _: LockResponse = channel.call(etcd::LOCK, &lock("job")).await.expect("the lock");
    let message = lock("job").encode_to_vec();

    let mut cancelled = channel.stream(etcd::LOCK, &[]).await.expect("a call");
    cancelled.send_raw(&message).expect("it is sent");
    wait_for_keys(&channel, "job", 2).await;
    cancelled.cancel();
    wait_for_keys(&channel, "job", 1).await;

    let late = [("grpc-timeout", "300m")];
    let late = channel.unary(etcd::LOCK, message.clone().into(), &late).await;
    assert!(late.messages.is_empty(), "{program:?}: {late:?}");
    wait_for_keys(&channel, "job", 1).await;

    // Its connection ends with it.
    let other = Channel::connect(&server.address()).await.expect("a connection");
    let mut gone = other.stream(etcd::LOCK, &[]).await.expect("a call");
    gone.send_raw(&message).expect("it is sent");
    wait_for_keys(&channel, "job", 2).await;
    drop((gone, other));
    wait_for_keys(&channel, "job", 1).await;
}

#[test]
fn who_has_gone_leaves_no_key() {
    block_on(async {
        nobody_waits_for_who_has_gone(Program::subject()).await;
        nobody_waits_for_who_has_gone(Program::Reference).await;
    });
}

#[test]
fn who_has_just_gone_does_not_get_the_lock() {
    let server = Server::start(Program::Ringd, &["--unsafe-no-fsync"]);
    block_on(async {
        let channel = Channel::connect(&server.address()).await.expect("a connection");
        for _ in 0..3 {
            let LockResponse { key, .. } = channel.call(etcd::LOCK, &lock("job")).await.expect("the lock");
            let mut waiting = channel.stream(etcd::LOCK, &[]).await.expect("a call");
            waiting.send(&lock("job")).expect("it is sent");
            wait_for_keys(&channel, "job", 2).await;
            waiting.cancel();
            // With this answer the server has heard of it.
            wait_for_keys(&channel, "other", 0).await;
            let _: UnlockResponse = channel
                .call(etcd::UNLOCK, &UnlockRequest { key })
                .await
                .expect("its end");
            wait_for_keys(&channel, "job", 0).await;
        }
    });
}

/// With users on, too, where etcd's key stays until its lease ends.
#[test]
fn a_user_who_has_gone_leaves_no_key() {
    block_on(async {
        let server = Server::start(Program::Ringd, &["--unsafe-no-fsync", "--bcrypt-cost=4"]);
        let channel = Channel::connect(&server.address()).await.expect("a connection");
        let root = users::enable(&channel).await;
        let refused = channel.call::<LockResponse>(etcd::LOCK, &lock("job")).await;
        assert!(refused.is_err(), "{refused:?} to nobody");
        let locked: LockResponse = root.call(&channel, etcd::LOCK, &lock("job")).await.expect("the lock");
        let mut waiting = root.stream(&channel, etcd::LOCK).await.expect("a call");
        waiting.send(&lock("job")).expect("it is sent");
        let all = etcd::get_prefix("job/");
        for count in [2, 1] {
            let deadline = Instant::now() + PATIENCE;
            loop {
                let found: pb::RangeResponse = root.call(&channel, etcd::RANGE, &all).await.expect("keys");
                if found.count == count {
                    break;
                }
                assert!(Instant::now() < deadline, "{found:?}");
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            waiting.cancel();
        }
        let unlock = UnlockRequest { key: locked.key };
        let _: UnlockResponse = root.call(&channel, etcd::UNLOCK, &unlock).await.expect("no lock");
    });
}

/// What an observer hears of two candidates, one of whom is etcdctl.
async fn observed(program: Program) -> Vec<String> {
    let server = Server::start(program, &["--unsafe-no-fsync"]);
    let channel = Channel::connect(&server.address()).await.expect("a connection");
    let name = || "post".into();
    let mut observer = channel.stream(etcd::OBSERVE, &[]).await.expect("a call");
    observer.send(&LeaderRequest { name: name() }).expect("it is sent");
    observer.finish_sending().expect("it is sent");
    tokio::time::sleep(WHILE).await;
    let mut told = Vec::new();
    let mut hear = async |candidates: &str| {
        let heard = tokio::time::timeout(PATIENCE, observer.next::<LeaderResponse>()).await;
        let heard = heard.expect("in time").expect("no error").expect("a leader");
        let (header, kv) = (heard.header.expect("a header"), heard.kv.expect("a key"));
        let (revision, kv_revision) = (header.revision, kv.mod_revision);
        told.push(format!("{candidates}: {:?} at {revision}, {kv_revision}", kv.value));
    };
    let campaign = |value: &'static str| CampaignRequest {
        name: name(),
        lease: 0,
        value: value.into(),
    };
    let first: CampaignResponse = channel.call(etcd::CAMPAIGN, &campaign("one")).await.expect("it leads");
    hear("one").await;
    let mut second = Ctl::start(&server, &["elect", "post", "two"]);
    wait_for_keys(&channel, "post", 2).await;
    let request = campaign("three");
    let mut third = Box::pin(channel.call::<CampaignResponse>(etcd::CAMPAIGN, &request));
    assert!(tokio::time::timeout(WHILE, &mut third).await.is_err());
    let _: ringd::proto::v3electionpb::ResignResponse = channel
        .call(etcd::RESIGN, &ResignRequest { leader: first.leader })
        .await
        .expect("it leads no more");
    hear("two and three").await;
    second.interrupt();
    hear("three").await;
    let third = tokio::time::timeout(PATIENCE, third)
        .await
        .expect("in time")
        .expect("it leads");
    told.push(format!("{:?}", third.header.map(|header| header.revision)));
    told
}

#[test]
fn leaders_are_told_as_by_etcd() {
    block_on(async {
        let ours = observed(Program::subject()).await;
        assert_eq!(ours, observed(Program::Reference).await);
    });
}
