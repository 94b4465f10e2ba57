//! Cluster state as reported by `/health`, `/readyz` and `/debug/vars`.

use serde_json::Value;

use support::{
    block_on,
    cluster::{Cluster, QUICK_ELECTIONS},
    http,
    proxy::PeerTrafficProxies,
    server::{Program, Server},
    wait,
};

/// The delay makes the time from the election until the member publishes its attributes longer than a request takes.
#[test]
fn member_is_healthy_only_after_it_has_published() {
    let mut cluster = Cluster::unstarted(&[Program::Ringd; 3], &[QUICK_ELECTIONS]);
    let proxies = PeerTrafficProxies::between(&mut cluster);
    proxies.delay(std::time::Duration::from_millis(30));
    cluster.bootstrap();
    proxies.register_processes(&cluster);
    let check = |member: &Server, path: &str| {
        wait::until("it is healthy", || {
            member
                .http_get(path)
                .is_ok_and(|response| response.starts_with("HTTP/1.1 200"))
        });
        let members = http::request(&member.peer_address(), "GET", "/members").body;
        assert!(
            members.contains(&format!("\"http://{}\"", member.address())),
            "{path}: {members}"
        );
    };
    std::thread::scope(|scope| {
        for member in &cluster.members {
            for path in ["/health", "/readyz"] {
                scope.spawn(move || check(member, path));
            }
        }
    });
}

#[test]
fn debug_vars_has_the_variables_of_etcd() {
    let cluster = Cluster::start(&[Program::Ringd, Program::Reference]);
    for leader in [0, 1] {
        block_on(cluster.transfer_leadership(leader));
        let [ours, theirs] = [0, 1].map(|member| {
            let response = http::request(&cluster.members[member].address(), "GET", "/debug/vars");
            assert_eq!(response.field("content-type"), Some("application/json; charset=utf-8"));
            let body = cluster.members[member].http_body("/debug/vars").expect("a response");
            serde_json::from_str::<Value>(&body).expect("JSON")
        });
        let keys = |value: &Value| {
            value
                .as_object()
                .expect("an object")
                .keys()
                .cloned()
                .collect::<Vec<_>>()
        };
        assert_eq!(keys(&ours), keys(&theirs));
        assert_eq!(
            ours["file_descriptor_limit"].is_u64(),
            theirs["file_descriptor_limit"].is_u64()
        );
        assert_eq!(ours["cmdline"][1], theirs["cmdline"][1]);
        let status = [&ours["raft.status"], &theirs["raft.status"]];
        assert_eq!(keys(status[0]), keys(status[1]));
        let (leading, following) = (status[leader], status[1 - leader]);
        assert_eq!([&following["lead"], &following["vote"]], [&leading["id"]; 2]);
        assert_eq!(
            [&leading["raftState"], &following["raftState"]],
            ["StateLeader", "StateFollower"]
        );
        let own = &leading["progress"][leading["id"].as_str().expect("an ID")];
        assert!(
            own["match"].as_u64() > Some(0) && own["state"] == "StateReplicate",
            "{own}"
        );
        assert_eq!(
            (keys(&leading["progress"]).len(), keys(&following["progress"]).len()),
            (2, 0)
        );
    }
    for member in &cluster.members {
        assert_eq!(http::request(&member.address(), "POST", "/debug/vars").status, 405);
        assert_eq!(http::request(&member.peer_address(), "GET", "/debug/vars").status, 404);
    }
}
