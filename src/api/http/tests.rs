//! Tests of routing, query parsing and health responses, without a server.

use super::*;
use ringd_proto::etcdserverpb::{AlarmMember, AlarmType};
use ringd_state_machine::state::members::Member;
use std::time::Duration;

fn request(method: &str, target: &str) -> http1::Request {
    let mut connection = http1::Connection::new(0, Duration::ZERO);
    connection.receive(
        format!("{method} {target} HTTP/1.1\r\nHost: x\r\n\r\n").as_bytes(),
        Duration::ZERO,
    );
    match connection.next_event() {
        Some(http1::Event::Request(request)) => request,
        other => panic!("{other:?}"),
    }
}

fn response_to(role: ListenerRole, method: &str, target: &str) -> Response {
    match route(role, true, &request(method, target)) {
        Route::Response(response) => response,
        other => panic!("{target} leads to {other:?}"),
    }
}

fn endpoint(target: &str) -> StatusEndpoint {
    match route(ListenerRole::Metrics, true, &request("GET", target)) {
        Route::Endpoint(endpoint) => endpoint,
        other => panic!("{target} leads to {other:?}"),
    }
}

#[test]
fn malformed_path_is_rejected() {
    for (method, path) in [("GET", "/%zz"), ("OPTIONS", "/version%4")] {
        assert_eq!(response_to(ListenerRole::Client, method, path).status, 400, "{path}");
    }
}

#[test]
fn paths_are_routed_like_etcd() {
    let health = |excluded: &[&str], serializable| StatusEndpoint::Health {
        excluded: excluded.iter().map(|name| name.to_string()).collect(),
        serializable,
    };
    assert_eq!(endpoint("/health"), health(&[], false));
    assert_eq!(endpoint("http://a:1/health?serializable=true"), health(&[], true));
    assert_eq!(endpoint("/%68ealth?serializable=1"), health(&[], false));
    assert_eq!(
        endpoint("/health?exclude=NOSPACE&exclude=&exclude=%43ORRUPT&a;b&exclude=%zz"),
        health(&["NOSPACE", "CORRUPT"], false)
    );
    let checks = |kind, checks: &[HealthCheck], verbose| StatusEndpoint::Checks {
        kind,
        checks: checks.to_vec(),
        verbose,
    };
    assert_eq!(
        endpoint("/livez"),
        checks(
            ProbeKind::Live,
            &[HealthCheck::SerializableRead, HealthCheck::ThreadProgress],
            false
        )
    );
    assert_eq!(
        endpoint("/readyz?verbose&exclude=linearizable_read&exclude=x"),
        checks(
            ProbeKind::Ready,
            &[
                HealthCheck::DataCorruption,
                HealthCheck::SerializableRead,
                HealthCheck::NonLearner,
                HealthCheck::ApplyProgress,
                HealthCheck::CurrentData,
                HealthCheck::ThreadProgress
            ],
            true
        )
    );
    assert_eq!(
        endpoint("/readyz/non_learner?exclude=non_learner"),
        checks(ProbeKind::Ready, &[HealthCheck::NonLearner], false)
    );
    for unknown in [
        "/",
        "/livez/non_learner",
        "/livez/",
        "/readyzx",
        "/Health",
        "/version",
        "/v3/kv/put",
    ] {
        let response = response_to(ListenerRole::Metrics, "GET", unknown);
        assert_eq!(
            (response.status, &*response.body),
            (404, "404 page not found\n"),
            "{unknown}"
        );
    }
    assert_eq!(
        route(ListenerRole::Client, true, &request("GET", "/version")),
        Route::Endpoint(StatusEndpoint::Version)
    );
}

#[test]
fn version_of_a_waiting_member_has_no_word_that_a_balancer_expects() {
    let (status, body) = waiting_response(&request("GET", "/version"), "waiting for etcd-1");
    assert!(status == 503 && !body.contains("etcd"), "{body}");
}

#[test]
fn unsupported_methods_are_rejected() {
    for method in ["POST", "HEAD", "PUT"] {
        let response = response_to(ListenerRole::Client, method, "/readyz");
        assert_eq!((response.status, &*response.body), (405, "Method Not Allowed\n"));
        assert!(response.fields.contains(&("Allow", "GET".into())));
    }
    let options = request("OPTIONS", "/whatever");
    assert_eq!(route(ListenerRole::Client, true, &options), Route::Options);
    assert_eq!(response_to(ListenerRole::Metrics, "OPTIONS", "/health").status, 405);
}

#[test]
fn unclean_paths_are_redirected() {
    let location = |response: &Response| {
        let field = response.fields.iter().find(|(name, _)| *name == "Location");
        field.map(|(_, value)| value.to_string())
    };
    let table = [
        ("//health", "/health"),
        ("/livez/../health", "/health"),
        ("/./a//b/?x=1&y", "/a/b/?x=1&y"),
        ("/../..", "/"),
        ("//%22", "/%22"),
    ];
    for (target, expected) in table {
        let response = response_to(ListenerRole::Metrics, "GET", target);
        assert_eq!((response.status, location(&response).as_deref()), (307, Some(expected)));
    }
    let response = response_to(ListenerRole::Metrics, "GET", "//h?a=1&b=2");
    assert_eq!(response.body, "<a href=\"/h?a=1&amp;b=2\">Temporary Redirect</a>.\n\n");
    assert_eq!(response_to(ListenerRole::Metrics, "POST", "//h").body, "");
}

#[test]
fn paths_below_v3_are_routed_to_the_gateway() {
    let path = |target: &str| match route(ListenerRole::Client, true, &request("POST", target)) {
        Route::Call(path) => path,
        other => panic!("{target} leads to {other:?}"),
    };
    assert_eq!(path("/v3/kv/put"), "kv/put");
    assert_eq!(path("/v3beta/kv/put?x"), "kv/put");
    assert_eq!(path("/v3/kv/%70ut"), "kv/put");
    assert_eq!(path("/v3/"), "");
    assert_eq!(response_to(ListenerRole::Client, "POST", "/v3").status, 307);
    assert_eq!(response_to(ListenerRole::Metrics, "POST", "/v3/kv/put").status, 404);
    let without = route(ListenerRole::Client, false, &request("POST", "/v3/kv/put"));
    assert_eq!(without, Route::Response(Response::error(404, "404 page not found")));
}

fn status(alarms: &[AlarmType], leader: u64) -> MemberStatus {
    let alarms = alarms.iter().map(|alarm| AlarmMember {
        member_id: 7,
        alarm: *alarm as i32,
    });
    MemberStatus {
        leader,
        alarms: alarms.collect(),
        is_ready: true,
        ..Default::default()
    }
}

#[test]
fn health_reports_alarms_and_a_missing_leader() {
    let excluded = ["NOSPACE".to_string()];
    let table: [(MemberStatus, &[String], bool, Option<&str>); 7] = [
        (status(&[], 7), &[], false, None),
        (status(&[], 0), &[], false, Some("RAFT NO LEADER")),
        (status(&[], 0), &[], true, None),
        (status(&[AlarmType::Nospace], 0), &[], false, Some("ALARM NOSPACE")),
        (status(&[AlarmType::Nospace], 7), &excluded, false, None),
        (
            status(&[AlarmType::Nospace, AlarmType::Corrupt], 7),
            &excluded,
            true,
            Some("ALARM CORRUPT"),
        ),
        (status(&[AlarmType::None], 7), &[], true, Some("ALARM UNKNOWN")),
    ];
    for (status, excluded, serializable, expected) in table {
        assert_eq!(health::problem(&status, excluded, serializable).as_deref(), expected);
    }
    assert_eq!(health::response(None).body, r#"{"health":"true","reason":""}"#);
    let response = health::response(Some("ALARM NOSPACE".to_string()));
    assert_eq!(response.status, 503);
    assert_eq!(response.body, "{\"health\":\"false\",\"reason\":\"ALARM NOSPACE\"}\n");
}

#[test]
fn starting_member_and_refused_write_fail_health_without_an_alarm() {
    let mut status = status(&[], 7);
    status.is_ready = false;
    assert!(health::problem(&status, &[], false).is_some());
    assert_eq!(ready(Ok(&status), false).status, 503);
    assert_eq!(health::problem(&status, &[], true), None, "liveness probes pass");
    status.is_over_quota = true;
    assert_eq!(health::problem(&status, &[], true).as_deref(), Some("ALARM NOSPACE"));
    assert_eq!(health::problem(&status, &["NOSPACE".to_string()], true), None);
}

fn ready(status: Result<&MemberStatus, Failure>, verbose: bool) -> Response {
    let checks = ProbeKind::Ready.checks().iter();
    let results: Vec<_> = checks.map(|check| (*check, check.run(7, status))).collect();
    let shortage = status.ok().and_then(|status| status.shortage.as_deref());
    health::checks_response(ProbeKind::Ready, &results, shortage, verbose)
}

#[test]
fn readyz_lists_failed_checks() {
    let good = status(&[AlarmType::Nospace], 7);
    assert_eq!(ready(Ok(&good), false).body, "ok\n");
    assert_eq!(
        ready(Ok(&good), true).body,
        "[+]data_corruption ok\n[+]serializable_read ok\n[+]linearizable_read ok\n[+]non_learner ok\nok\n"
    );
    let full = MemberStatus {
        shortage: Some("the file system of /data is full".to_string()),
        ..good
    };
    assert_eq!(ready(Ok(&full), false).body, "ok\n");
    let response = ready(Ok(&full), true);
    let line = "\n[!]disk_space writes are refused: the file system of /data is full\nok\n";
    assert!(response.status == 200 && response.body.ends_with(line), "{response:?}");
    let mut bad = status(&[AlarmType::Corrupt], 0);
    bad.members.push(Member {
        id: 7,
        is_learner: true,
        ..Default::default()
    });
    let response = ready(Ok(&bad), false);
    assert_eq!(response.status, 503);
    assert_eq!(
        response.body,
        "[-]data_corruption failed: alarm activated: CORRUPT\n[+]serializable_read ok\n[-]linearizable_read failed: \
         etcdserver: no leader\n[-]non_learner failed: not supported for learner\n\n"
    );
    let response = ready(Err("etcdserver: request timed out"), false);
    assert!(
        response
            .body
            .contains("[+]serializable_read ok\n[-]linearizable_read failed: etcdserver: request timed out")
    );
}

#[test]
fn peer_listener_serves_only_peer_endpoints() {
    for (target, expected) in [
        ("/version", StatusEndpoint::PeerVersion(VersionQuery::Plain)),
        ("/members", StatusEndpoint::Members),
    ] {
        assert_eq!(
            route(ListenerRole::Peer, true, &request("GET", target)),
            Route::Endpoint(expected)
        );
        assert_eq!(response_to(ListenerRole::Peer, "POST", target).status, 405);
        assert_eq!(response_to(ListenerRole::Peer, "OPTIONS", target).status, 405);
    }
    for target in ["/health", "/metrics", "/readyz", "/members/", "/raft", "/v3/kv/put"] {
        assert_eq!(response_to(ListenerRole::Peer, "GET", target).status, 404, "{target}");
    }
    assert_eq!(response_to(ListenerRole::Client, "GET", "/members").status, 404);
}
