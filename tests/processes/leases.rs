//! The Lease service.

use crate::keys::read;
use ringd_proto::etcdserverpb as pb;
use support::server::Server;
use support::{etcd, wait};

/// Puts `key` with a new lease, and returns the lease's ID.
pub fn put_leased(server: &Server, key: &str, ttl: i64) -> i64 {
    let lease: pb::LeaseGrantResponse = server.call(etcd::LEASE_GRANT, &pb::LeaseGrantRequest { ttl, id: 0 });
    let mut put = etcd::put(key, "1");
    put.lease = lease.id;
    server.call::<()>(etcd::PUT, &put);
    lease.id
}

/// Renews a lease, and returns its TTL, which is 0 if it is gone.
pub fn renew(server: &Server, id: i64) -> i64 {
    server.with_channel(async |channel| {
        let mut stream = channel.stream(etcd::LEASE_KEEP_ALIVE, &[]).await.unwrap();
        stream.send(&pb::LeaseKeepAliveRequest { id }).unwrap();
        stream.next::<pb::LeaseKeepAliveResponse>().await.unwrap().unwrap().ttl
    })
}

#[test]
fn only_the_lease_that_is_not_renewed_expires() {
    let server = Server::subject(&[]);
    let [renewed, abandoned] = ["a1", "a2"].map(|key| put_leased(&server, key, 5));
    wait::until("the later lease expires", || {
        assert_eq!(renew(&server, renewed), 5);
        read(&server, &etcd::get_prefix("a")) == ["a1=1"]
    });
    assert_eq!(renew(&server, abandoned), 0);
}

#[test]
fn lease_survives_a_kill_and_its_revocation_deletes_its_key() {
    let mut server = Server::subject(&[]);
    let [id, _] = ["a1", "a2"].map(|key| put_leased(&server, key, 600));
    server.kill_and_restart();
    assert_eq!(renew(&server, id), 600);
    server.call::<()>(etcd::LEASE_REVOKE, &pb::LeaseRevokeRequest { id });
    assert_eq!(read(&server, &etcd::get_prefix("a")), ["a2=1"]);
}

#[test]
fn put_without_a_lease_detaches_its_key() {
    let server = Server::subject(&[]);
    let id = put_leased(&server, "a", 600);
    server.put("a", "2");
    server.call::<()>(etcd::LEASE_REVOKE, &pb::LeaseRevokeRequest { id });
    assert_eq!(read(&server, &etcd::get("a")), ["a=2"]);
}
