//! A request that etcd accepted, and that ringd refuses on arrival, is a difference that names the limit.

use super::files::Recording;
use super::*;
use bytes::Bytes;
use prost::Message;
use ringd_proto::etcdserverpb::request_op::Request::{RequestPut, RequestRange, RequestTxn};
use ringd_proto::etcdserverpb::{self as pb, AlarmType};
use serde_json::json;
use support::etcd::*;
use support::server::Program;
use support::users;

/// The smallest budget, whose reads may take 4 MiB.
const SMALL_BUDGET: &str = "67108864";
const LARGE_BUDGET: &str = "1073741824";

fn encoded(request: &impl Message) -> Bytes {
    request.encode_to_vec().into()
}

/// The message of the call's status, which is empty after a success.
fn call(server: &Server, method: &str, request: &Bytes) -> String {
    let reply = server.with_channel(async |channel| channel.unary(method, request.clone(), &[]).await);
    reply.status.message.to_string()
}

/// Records calls that `etcd` accepts, after checking that ringd refuses each of them.
fn record(etcd: Program, flags: &[&str], prepare: impl Fn(&Server), calls: &[(&str, Bytes)]) -> Recording {
    let recording = Recording::start(etcd, flags);
    let budget = format!("--memory-budget={SMALL_BUDGET}");
    let ringd = Server::start(Program::Ringd, &[flags, &[&budget]].concat());
    prepare(&recording.server);
    prepare(&ringd);
    recording.save("before");
    for (method, request) in calls {
        assert_ne!(call(&ringd, method, request), "", "{method}");
        assert_eq!(call(&recording.server, method, request), "", "{method}");
    }
    recording.save("after");
    recording
}

/// Each limit's name, with the number of its requests.
#[track_caller]
fn limits(report: &Value) -> Value {
    assert_eq!(report["differences"], json!([]), "{report}");
    let refusals = report["refusals"].as_array().unwrap().iter();
    refusals.map(|each| json!([each["limit"], each["count"]])).collect()
}

fn between_puts(range: pb::RangeRequest) -> (&'static str, Bytes) {
    let [first, last] = ["first", "last"].map(|key| RequestPut(put(key, "secret")));
    (TXN, encoded(&txn([first, RequestRange(range), last])))
}

fn nested(levels: usize) -> Bytes {
    let innermost = txn([RequestPut(put("deep", "secret"))]);
    encoded(&(1..levels).fold(innermost, |inner, _| txn([RequestTxn(inner)])))
}

#[test]
fn list_between_writes_is_different_unless_the_budget_holds_it() {
    let fill = |server: &Server| {
        for batch in 0..100 {
            let puts = (0..1000).map(|number| RequestPut(put(format!("k/{batch}/{number}"), "")));
            assert_eq!(call(server, TXN, &encoded(&txn(puts))), "");
        }
    };
    // Without values, a list is measured by a scan instead of an estimate.
    let keys = pb::RangeRequest {
        keys_only: true,
        ..get_prefix("k/")
    };
    let calls = [between_puts(get_prefix("k/")), between_puts(keys)];
    let recording = record(Program::Reference, &["--max-txn-ops=1000"], fill, &calls);
    let run = |budget, code| {
        let result = output(recording.trial().arg("-w=json").env("ETCD_MEMORY_BUDGET", budget));
        assert!(!result.out.contains("secret"), "{result:?}");
        report(&result, code)
    };

    let small = run(SMALL_BUDGET, DIFFERENT);
    assert_eq!(limits(&small), json!([["read_memory", 2]]));
    let entry = small["replay"]["before"]["index"].as_u64().unwrap() + 1;
    assert_reason(&small, &format!("ringd would refuse entry {entry} on arrival"));
    assert_reason(&small, "more than the 4194304 bytes that --memory-budget leaves");
    assert_eq!(small["refusals"][0]["raised_by"], "--memory-budget");

    let warnings = run(LARGE_BUDGET, EQUAL)["warnings"].to_string();
    assert!(
        warnings.contains("with only the advised budget, ringd would refuse"),
        "{warnings}"
    );
}

#[test]
fn each_exceeded_limit_is_named_once_with_its_count() {
    let name = "n".repeat(1100);
    let raise_many = |server: &Server| {
        server.with_channel(async |channel| {
            for member in 1..=1024 {
                let request = raise_alarm(member, AlarmType::Nospace);
                channel.alarm(&request).await;
            }
        });
    };
    let calls = [(ALARM, encoded(&raise_alarm(2000, AlarmType::Nospace)))];
    let recording = record(Program::Reference, &[], raise_many, &calls);
    assert_eq!(limits(&recording.report(DIFFERENT)), json!([["alarms", 1]]));

    let id = recording
        .server
        .with_channel(async |channel| channel.range(&get("key")).await);
    let update = pb::MemberUpdateRequest {
        id: id.header.unwrap().member_id,
        peer_ur_ls: Vec::from_iter((1..=65).map(|port| format!("http://127.0.0.1:{port}"))),
    };
    let calls = [
        (ROLE_ADD, encoded(&pb::AuthRoleAddRequest { name: name.clone() })),
        (TXN, nested(257)),
        (USER_ADD, encoded(&users::user(&name, "secret"))),
        (MEMBER_UPDATE, encoded(&update)),
    ];
    let recording = record(Program::Reference, &["--max-txn-ops=1000"], |_| {}, &calls);
    let found = recording.report(DIFFERENT);
    assert_eq!(
        limits(&found),
        json!([["name_length", 2], ["txn_depth", 1], ["peer_urls", 1]])
    );
    assert_reason(&found, "name exceeds the limit of 1024 bytes");
    let text = output(&mut recording.trial()).out;
    assert!(
        text.contains("nests more than 256 levels") && !text.contains("nnnn"),
        "{text}"
    );
}

#[test]
fn requests_that_only_an_old_etcd_finds_valid_are_different() {
    let unknown_order = pb::RangeRequest {
        sort_order: 9,
        ..get("key")
    };
    // ringd stores such a name in another form, so the role must be gone before the comparison.
    let role = Bytes::from_static(b"\x0a\x02a\xff");
    let calls = [
        (ROLE_ADD, role.clone()),
        (ROLE_DELETE, role),
        between_puts(unknown_order),
    ];
    let recording = record(Program::Etcd351, &[], |_| {}, &calls);
    let found = recording.report(DIFFERENT);
    assert_eq!(limits(&found), json!([["name_encoding", 2], ["validation", 1]]));
}

/// ringd takes over etcd's flags, even if the trial is not told them.
#[test]
fn requests_at_the_limits_or_within_raised_flags_are_equal() {
    let recording = Recording::start(
        Program::Reference,
        &["--max-txn-ops=1000", "--max-request-bytes=3000000"],
    );
    recording.save("before");
    let wide = txn((0..1000).map(|key| RequestPut(put(key.to_string(), ""))));
    for (method, request) in [
        (ROLE_ADD, encoded(&pb::AuthRoleAddRequest { name: "n".repeat(1024) })),
        (TXN, nested(256)),
        (TXN, encoded(&wide)),
        (PUT, encoded(&put("large", vec![0; 2_000_000]))),
    ] {
        assert_eq!(call(&recording.server, method, &request), "", "{method}");
    }
    // etcd has rejected this one as well.
    let failing = (1..257).fold(txn([RequestPut(leased_put("key", "x", 1))]), |inner, _| {
        txn([RequestTxn(inner)])
    });
    assert!(call(&recording.server, TXN, &encoded(&failing)).contains("lease not found"));
    recording.save("after");
    assert_eq!(limits(&recording.report(EQUAL)), json!([]));
}
