//! `member prune` removes nobody for a list that may have a typing error.

use super::*;
use support::cluster::Cluster;
use support::server::Program;

#[test]
fn mistyped_names_remove_no_member() {
    let cluster = Cluster::of_three(Program::Ringd);
    let server = &cluster.members[0];
    for (list, cause) in [
        ("one,tow,trhee", r#"lists "tow", "trhee", but"#),
        ("one,two,Three", r#"lists "Three", but"#),
        ("one,,three", "an entry is empty"),
        ("one,two,", "an entry is empty"),
        ("one,two,two", "listed twice"),
    ] {
        let line = format!("member prune --initial-cluster={list}");
        assert_fails(online(server, &line), &[cause]);
        assert_eq!(control(server, "member list").lines().count(), 3);
    }
    // The chart's hook passes a list that has grown before its new members exist.
    let grown = online(server, "member prune --initial-cluster=one,two,three,four");
    assert_eq!(assert_succeeds(grown).out, "No unlisted member is left\n");
}
