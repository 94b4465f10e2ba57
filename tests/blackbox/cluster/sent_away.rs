//! Proxies and the kubelet in front of a member that cannot serve (safety rule 69).

use std::process::Stdio;

use crate::backup::harness::{BackupFixture, assert_succeeds, output, ringctl};
use crate::standby_cluster::harness::{self, Replicator};
use support::cluster::Cluster;
use support::exited::KillOnDrop;
use support::ports::ReservedPort;
use support::proxy::PeerTrafficProxies;
use support::server::{Program, Server, bound_to_this_thread, tool};
use support::{block_on, http, incompressible, wait};

const SICK: usize = 2;
const SMALL_QUOTA: &str = "--quota-backend-bytes=1000000";

/// Three members, the last of which has a small quota and these flags.
fn start(flags: &[String]) -> (Cluster, PeerTrafficProxies) {
    let mut cluster = Cluster::unstarted(&[Program::Ringd; 3], &[]);
    cluster.members[SICK].set_overrides(&[flags, &[SMALL_QUOTA.to_string()]].concat());
    let links = PeerTrafficProxies::start_cluster(&mut cluster);
    block_on(cluster.transfer_leadership(0));
    (cluster, links)
}

fn exceed_quota(cluster: &Cluster) {
    cluster.members[0].put("large", incompressible(0, 1_200_000));
    await_out_of_service(cluster);
}

fn await_out_of_service(cluster: &Cluster) {
    wait::until("the member is out of service", || {
        let metrics = cluster.members[SICK].http_body("/metrics");
        metrics.is_ok_and(|metrics| metrics.contains("\nringd_out_of_service 1"))
    });
}

fn restart(cluster: &mut Cluster, links: &PeerTrafficProxies) {
    cluster.members[SICK].kill();
    cluster.members[SICK].spawn().expect("it starts");
    links.register_processes(cluster);
    wait::until("it is live", || {
        cluster.members[SICK]
            .http_body("/livez")
            .is_ok_and(|body| body == "ok\n")
    });
}

fn restart_without_peers(cluster: &mut Cluster, links: &PeerTrafficProxies) {
    for peer in 0..SICK {
        links.cut(peer, SICK);
        links.cut(SICK, peer);
    }
    restart(cluster, links);
}

/// A gateway that gives its first connection to the last member, and then takes turns.
fn start_gateway(cluster: &Cluster) -> Server {
    let endpoints = [0, SICK, 1].map(|member| cluster.members[member].address());
    let mut gateway = Server::prepare(Program::Ringd, &[]);
    let mut command = bound_to_this_thread(Program::Ringd.path());
    command.args(["gateway", "start", "--listen-addr", &gateway.address()]);
    command.args(["--endpoints", &endpoints.join(",")]);
    gateway.spawn_command(command).expect("a process");
    wait::until("the gateway", || gateway.log().contains("ready to proxy"));
    gateway
}

fn assert_puts_succeed(address: &str) {
    for _ in 0..6 {
        assert_succeeds(output(&mut ringctl(&[
            "--endpoints",
            address,
            "--command-timeout=15s",
            "put",
            "key",
            "value",
        ])));
    }
}

#[test]
fn rule_69_ringctl_behind_the_gateway_leaves_a_member_that_is_out_of_service_or_has_no_peers() {
    let (mut cluster, links) = start(&[]);
    let gateway = start_gateway(&cluster);
    exceed_quota(&cluster);
    assert_puts_succeed(&gateway.address());
    restart_without_peers(&mut cluster, &links);
    assert_puts_succeed(&gateway.address());
}

#[test]
fn rule_69_backup_and_replicator_behind_the_gateway_leave_a_member_that_is_out_of_service() {
    let (cluster, _links) = start(&[]);
    exceed_quota(&cluster);
    let gateways = [(); 2].map(|()| start_gateway(&cluster));
    let mut backup = BackupFixture::new();
    backup.start(&gateways[0].address(), &[]);
    let standby = harness::start(Program::Ringd, "destination", &[]);
    let _replicator = Replicator::between(&gateways[1].address(), &standby.address(), "");
    backup.wait_for_revision(2);
    let revision = cluster.members[0].put("later", "");
    backup.wait_for_revision(revision);
    wait::until("the copy", || {
        harness::run(&standby, "get later --consistency=s")
            .out
            .contains("later")
    });
}

/// `check` is the argument of `option httpchk`, and any further lines. The last member is preferred.
fn start_haproxy(cluster: &Cluster, check: &str) -> (Server, KillOnDrop) {
    let front = Server::prepare(Program::Ringd, &[]);
    let [healthy, sick] = [0, SICK].map(|member| cluster.members[member].address());
    let configuration = format!(
        "listen ringd\n mode tcp\n timeout connect 20s\n timeout check 20s\n timeout client 1h\n timeout server 1h\n \
         bind {}\n option httpchk {check}\n default-server check inter 100ms\n \
         server sick {sick}\n server healthy {healthy} backup\n",
        front.address()
    );
    let path = front.data_directory().with_file_name("haproxy.cfg");
    std::fs::write(&path, configuration).expect("a file");
    let mut command = bound_to_this_thread(tool("network-tools/haproxy"));
    command.args(["-db", "-n", "50", "-f"]).arg(path).stderr(Stdio::null());
    (front, KillOnDrop(command.spawn().expect("HAProxy starts")))
}

#[test]
fn rule_69_haproxy_with_stock_checks_avoids_a_member_that_is_out_of_service_or_has_no_peers() {
    let (mut cluster, links) = start(&[]);
    let checks = [
        "GET /version",
        "",
        "GET /version\n http-check expect string etcd",
        "GET /readyz\n http-check expect string ok",
    ];
    let proxies = checks.map(|check| start_haproxy(&cluster, check));
    let await_route_to = |cluster: &Cluster, member: usize| {
        let own = format!("server_id=\"{:x}\"", block_on(cluster.id(member)));
        for (front, _) in &proxies {
            wait::until("HAProxy's choice", || {
                front.http_body("/metrics").is_ok_and(|page| page.contains(&own))
            });
        }
    };
    await_route_to(&cluster, SICK);
    exceed_quota(&cluster);
    await_route_to(&cluster, 0);
    cluster.members[SICK].set_overrides(&[]);
    restart(&mut cluster, &links);
    await_route_to(&cluster, SICK);

    restart_without_peers(&mut cluster, &links);
    for (method, path) in [("GET", "/version"), ("OPTIONS", "/")] {
        assert_eq!(
            http::request(&cluster.members[SICK].address(), method, path).status,
            503
        );
    }
    await_route_to(&cluster, 0);
    proxies
        .iter()
        .for_each(|(front, _)| assert_puts_succeed(&front.address()));
}

#[test]
fn rule_69_member_that_restarts_over_its_quota_passes_kubeadms_startup_probe_and_stays_unready() {
    let port = ReservedPort::reserve();
    let address = format!("127.0.0.1:{}", port.number());
    let (mut cluster, links) = start(&[format!("--listen-metrics-urls=http://{address}")]);
    exceed_quota(&cluster);
    let probe = |path: &str, agent: &str| {
        let head =
            format!("GET {path} HTTP/1.1\r\nHost: {address}\r\nUser-Agent: {agent}\r\nConnection: close\r\n\r\n");
        http::send_raw(&address, "GET", head.as_bytes()).status
    };
    // The second path is that of kubeadm before 1.31.
    for path in ["/readyz", "/health?serializable=false"] {
        restart(&mut cluster, &links);
        await_out_of_service(&cluster);
        assert_eq!(probe(path, "curl/8.0"), 503);
        assert_eq!([(); 3].map(|()| probe(path, "kube-probe/1.34")), [200, 503, 503]);
        assert_eq!(probe("/livez", "kube-probe/1.34"), 200);
    }
}
