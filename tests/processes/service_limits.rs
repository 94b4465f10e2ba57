//! Calls other than reads and writes of keys cannot stop or exhaust a member.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use prost::Message;
use ringd_proto::authpb::permission::Type;
use ringd_proto::etcdserverpb as pb;
use support::grpc::Channel;
use support::server::{Program, Server};
use support::users::{self, AuthTokenClient};
use support::{etcd, wait};

fn start(flags: &[&str]) -> Server {
    Server::start(
        Program::Ringd,
        &[&["--cores=1", "--bcrypt-cost=4", "--log-level=warn"], flags].concat(),
    )
}

async fn accept(channel: &Channel, method: &str, request: &impl Message) {
    channel.call::<()>(method, request).await.expect(method);
}

async fn refuse(channel: &Channel, method: &str, request: &impl Message, text: &str) {
    let status = channel.call::<()>(method, request).await.expect_err(method);
    assert!(status.message.contains(text), "{status:?}");
}

/// A peer URL at which nothing listens.
fn peer_url(server: &Server, number: usize) -> String {
    format!("unix://{}/peer:{number}", server.data_directory().display())
}

#[test]
fn last_voter_cannot_be_removed() {
    let mut server = start(&["--strict-reconfig-check=false"]);
    let removal = server.with_channel(async |channel| {
        let id = channel.range(&etcd::get("a")).await.header.expect("a header").member_id;
        channel
            .call::<()>(etcd::MEMBER_REMOVE, &pb::MemberRemoveRequest { id })
            .await
    });
    server.kill_and_restart();
    assert!(removal.unwrap_err().message.contains("not enough started members"));
}

#[test]
fn members_always_fit_a_checkpoint() {
    let mut server = start(&["--max-learners=1000"]);
    let refusal = server.with_channel(async |channel| {
        for number in 1..220 {
            channel
                .call::<()>(etcd::MEMBER_ADD, &etcd::add_member(peer_url(&server, number), true))
                .await?;
        }
        Ok::<_, support::grpc::Status>(())
    });
    server.restart_cleanly();
    assert_eq!(refusal.unwrap_err().message, "etcdserver: too many members in cluster");
}

#[test]
fn peer_urls_are_bounded() {
    let server = start(&[]);
    server.with_channel(async |channel| {
        let mut add = etcd::add_member(peer_url(&server, 1) + &"0".repeat(20_000), true);
        refuse(&channel, etcd::MEMBER_ADD, &add, "exceed the limit").await;
        add.peer_ur_ls = (1..=65).map(|number| peer_url(&server, number)).collect();
        refuse(&channel, etcd::MEMBER_ADD, &add, "exceed the limit").await;
        add.peer_ur_ls.pop();
        accept(&channel, etcd::MEMBER_ADD, &add).await;
    });
}

#[test]
fn alarms_are_bounded() {
    start(&["--unsafe-no-fsync"]).with_channel(async |channel| {
        let raise = |member| etcd::raise_alarm(member, pb::AlarmType::Nospace);
        for member in 1..=1024 {
            accept(&channel, etcd::ALARM, &raise(member)).await;
        }
        refuse(&channel, etcd::ALARM, &raise(1025), "already raised").await;
        accept(&channel, etcd::ALARM, &etcd::disarm(1, pb::AlarmType::Nospace)).await;
        accept(&channel, etcd::ALARM, &raise(1025)).await;
    });
}

#[test]
fn costly_password_hash_logs_in_and_delays_no_other_user() {
    let server = start(&[]);
    server.with_channel(async |channel| {
        // The first takes days to verify. The second is that of "secret".
        let endless = format!("$2a$31${}", ".".repeat(53));
        for (name, hash) in [
            ("ann", &endless[..]),
            ("bob", "$2a$17$abcdefghijklmnopqrstuuv7ukzgikHCJRq88kHG2Qk1WHE1OdTzO"),
        ] {
            accept(&channel, etcd::USER_ADD, &users::user(name, "first")).await;
            let change = pb::AuthUserChangePasswordRequest {
                hashed_password: STANDARD.encode(hash),
                ..users::change_password(name, "")
            };
            accept(&channel, etcd::USER_CHANGE_PASSWORD, &change).await;
        }
        accept(&channel, etcd::USER_ADD, &users::user("eve", "secret")).await;
        users::enable(&channel).await;
        let login = async || AuthTokenClient::login(&channel, "bob", "secret").await;
        wait::within_async(std::time::Duration::from_secs(600), "a login of cost 17", login).await;
        let guess = pb::AuthenticateRequest {
            name: "ann".into(),
            password: "guess".into(),
        };
        let reply = channel
            .unary(
                etcd::AUTHENTICATE,
                guess.encode_to_vec().into(),
                &[("grpc-timeout", "500m")],
            )
            .await;
        assert_eq!(reply.status.message, "context deadline exceeded");
        AuthTokenClient::login(&channel, "eve", "secret")
            .await
            .expect("a token");
    });
}

#[test]
fn failed_login_does_not_log_a_huge_name() {
    let server = start(&[]);
    server.with_channel(async |channel| {
        users::enable(&channel).await;
        assert!(
            AuthTokenClient::login(&channel, &"x".repeat(1 << 20), "")
                .await
                .is_err()
        );
    });
    wait::until("the warning", || server.log().contains("invalid authentication"));
    assert!(server.log().len() < 100_000);
}

#[test]
fn users_and_roles_are_bounded() {
    start(&["--unsafe-no-fsync"]).with_channel(async |channel| {
        let role = |number: u32| pb::AuthRoleAddRequest {
            name: number.to_string(),
        };
        let permit = |number| users::permit(&role(number).name, Type::Read, &"k".repeat(1 << 20), "");
        for number in 0..64 {
            accept(&channel, etcd::ROLE_ADD, &role(number)).await;
            accept(&channel, etcd::ROLE_GRANT_PERMISSION, &permit(number)).await;
        }
        refuse(&channel, etcd::ROLE_GRANT_PERMISSION, &permit(0), "exceed the limit").await;
        refuse(&channel, etcd::ROLE_ADD, &role(64), "exceed the limit").await;
        accept(
            &channel,
            etcd::ROLE_DELETE,
            &pb::AuthRoleDeleteRequest { role: "0".into() },
        )
        .await;
        accept(&channel, etcd::ROLE_ADD, &role(64)).await;
    });
}

#[test]
fn permission_is_not_copied_for_each_user_of_its_role() {
    let server = start(&["--unsafe-no-fsync"]);
    server.with_channel(async |channel| {
        accept(
            &channel,
            etcd::ROLE_ADD,
            &pb::AuthRoleAddRequest { name: "role".into() },
        )
        .await;
        for name in (0..50).map(|number| number.to_string()) {
            accept(&channel, etcd::USER_ADD, &users::user(&name, "secret")).await;
            accept(&channel, etcd::USER_GRANT_ROLE, &users::grant(&name, "role")).await;
        }
        let root = users::enable(&channel).await;
        let before = server.usage().peak_resident_bytes;
        let permit = users::permit("role", Type::Readwrite, &"k".repeat(1 << 20), "");
        root.ok(&channel, etcd::ROLE_GRANT_PERMISSION, &permit).await;
        let growth = server.usage().peak_resident_bytes.saturating_sub(before);
        assert!(growth < 64 << 20, "{growth}");
    });
}

#[test]
fn requests_of_waiting_calls_are_bounded() {
    start(&[]).with_channel(async |channel| {
        accept(&channel, etcd::LEASE_GRANT, &etcd::grant_lease(1, 600)).await;
        accept(&channel, etcd::CAMPAIGN, &etcd::lock("job", 1)).await;
        let mut padded = etcd::lock("job", 1).encode_to_vec();
        prost::encoding::bytes::encode(15, &vec![0; 1 << 20], &mut padded);
        let mut observers = Vec::new();
        for _ in 0..65 {
            let mut observer = channel.stream(etcd::OBSERVE, &[]).await.expect("a stream");
            observer.send_raw(&padded).expect("a request");
            observer.finish_sending().expect("its end");
            observer.next_raw().await.expect("the leader");
            observers.push(observer);
        }
        let lock = async || channel.unary(etcd::LOCK, padded.clone().into(), &[]).await.status;
        assert_eq!(lock().await.message, "etcdserver: too many requests");
        accept(&channel, etcd::LOCK, &etcd::lock("job", 1)).await;
        observers[0].cancel();
        wait::until_async("a large request passes again", async || lock().await.code == 0).await;
    });
}

#[test]
fn watches_are_bounded() {
    start(&["--memory-budget=64MiB"]).with_channel(async |channel| {
        let mut stream = channel.stream(etcd::WATCH, &[]).await.expect("a stream");
        for _ in 0..256 {
            (0..1024).for_each(|_| stream.create_watch(etcd::watch("a")));
            for _ in 0..1024 {
                stream.next_raw().await.expect("a response");
            }
        }
        stream.create_watch(etcd::watch("a"));
        assert!(stream.watch_response().await.cancel_reason.contains("too many watches"));
        stream.send(&etcd::cancel_watch(0)).expect("a request");
        assert!(stream.watch_response().await.canceled);
        stream.create_watch(etcd::watch("a"));
        assert!(!stream.watch_response().await.canceled);
    });
}
