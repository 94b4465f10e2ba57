//! Grey failures: one member or link half works. `grey/run` plays them in namespaces, and `scripts/soak` runs all its
//! cells beside etcd. The three cells here judge no delay, and allow no lasting harm.

use support::server::{Program, bound_to_this_thread};

fn play(cell: &str) {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/cluster/client_matrix/grey/run");
    let mut command = bound_to_this_thread(script.into());
    command.env("RINGD_BINARY", Program::Ringd.path());
    command.args(["--strict", "--flag=--cores=1", "--flag=--memory-budget=128MiB", cell]);
    assert!(command.status().expect(script).success(), "{cell}");
}

#[test]
fn nginx_of_the_manual_moves_clients_off_a_leader_whose_disk_is_full() {
    play("nginx+disk-full/leader/alone");
}

#[test]
fn nginx_without_tls_to_the_members_avoids_one_that_repairs_itself() {
    play("nginx-plaintext+repair/follower/alone");
}

#[test]
fn haproxy_of_the_manual_moves_clients_off_a_member_that_hears_no_peer() {
    play("haproxy+link-one-way/follower/alone");
}
