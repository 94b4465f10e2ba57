//! A rolling upgrade from the last release and the way back, under the same load. `RINGD_LAST_RELEASE` names that
//! release's ringd.

use super::{CombinedCluster, Load, load, run_under_load};
use ringd_proto::etcdserverpb as pb;
use rustls::ClientConfig;
use std::path::Path;
use std::sync::Arc;
use support::certificates::CertificateAuthority;
use support::grpc::Channel;
use support::server::{Program, Server};
use support::{block_on, etcd, wait};

/// Makes each member the leader in turn, so that each version leads and follows the other.
fn rotate_leadership(combined: &mut CombinedCluster, load: &Load, root: &Arc<ClientConfig>) {
    let addresses = combined.cluster.addresses();
    for leader in 0..addresses.len() {
        block_on(async {
            let connections = addresses.iter().map(|address| Channel::connect_with_tls(address, root));
            let members = futures::future::try_join_all(connections).await.expect("connections");
            move_leader(&members, leader).await;
            grant_and_revoke_leases(&members).await;
        });
        combined.await_writes(load, 10 * load::WRITERS as u64);
    }
}

async fn move_leader(members: &[Channel], target: usize) {
    wait::until_async("leadership moves", async || {
        let status: pb::StatusResponse = members[target].call(etcd::STATUS, &()).await.expect("a status");
        let target_id = status.header.expect("a header").member_id;
        for member in members {
            // All but the leader refuse.
            let _ = member
                .call::<()>(etcd::MOVE_LEADER, &pb::MoveLeaderRequest { target_id })
                .await;
        }
        status.leader == target_id
    })
    .await;
}

/// The load has no leases, and how a follower proposes one depends on the leader's version.
async fn grant_and_revoke_leases(members: &[Channel]) {
    for (member, next) in members.iter().zip(members.iter().cycle().skip(1)) {
        let request = pb::LeaseGrantRequest { ttl: 600, id: 0 };
        let lease: pb::LeaseGrantResponse = member.call(etcd::LEASE_GRANT, &request).await.expect("a lease");
        let request = pb::LeaseRevokeRequest { id: lease.id };
        next.call::<()>(etcd::LEASE_REVOKE, &request)
            .await
            .expect("a revocation");
    }
}

fn last_logged_version(member: &Server) -> String {
    let log = member.log();
    let (_, rest) = log.rsplit_once(r#""ringd-version":""#).expect("a version in the log");
    rest.split('"').next().unwrap_or_default().to_string()
}

fn restart_with(combined: &mut CombinedCluster, load: &Load, member: usize, binary: &Path, signal: &str) {
    let server = &mut combined.cluster.members[member];
    let before = last_logged_version(server);
    server.signal(signal);
    server.wait_for_exit();
    // The member must have entries to catch up on.
    combined.await_writes(load, 10 * load::WRITERS as u64);
    let server = &mut combined.cluster.members[member];
    server.set_ringd_binary(binary);
    server.spawn().expect("a member starts");
    server.wait_until_healthy().expect("a healthy member");
    let after = last_logged_version(server);
    println!(
        "member {member}, SIG{signal}: {before} to {after}; {} updates",
        load.acknowledged()
    );
    // Until the next release, both report one version.
    let running = std::fs::read_link(format!("/proc/{}/exe", server.process_id()));
    assert_eq!(running.expect("a process"), binary.canonicalize().expect("a program"));
}

#[test]
#[ignore = "needs the last release, which `scripts/soak upgrade` builds"]
fn rolling_upgrade_and_rollback_lose_no_write() {
    let old = std::env::var("RINGD_LAST_RELEASE").expect("RINGD_LAST_RELEASE is set");
    let binaries = [Program::Ringd.path(), old.into()];
    let authority = CertificateAuthority::new("etcd-ca");
    let root = authority.client(Some(&authority.certify("root")));
    let mut combined = CombinedCluster::start(&authority, &binaries[1]).expect("FUSE is available");
    run_under_load(&mut combined, &authority, |combined, load| {
        combined.await_writes(load, 2 * (load::WRITERS * load::KEYS) as u64);
        // After a kill, each version also replays the other's WAL. The last member to restart is the leader.
        for signal in ["TERM", "KILL"] {
            for binary in &binaries {
                for member in 0..3 {
                    restart_with(combined, load, member, binary, signal);
                    rotate_leadership(combined, load, &root);
                }
            }
        }
        println!("errors that clients retried: {:#?}", load.errors());
    });
    // A repair would hide that one version cannot read the other's files.
    for member in 0..3 {
        assert_eq!(combined.cluster.sum_series(member, "ringd_repairs_total"), 0);
    }
}
