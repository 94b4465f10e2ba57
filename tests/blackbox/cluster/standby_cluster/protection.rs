//! A standby cluster is protected when its source enables authentication, even if that shuts the replicator out.

use super::harness::*;
use ringd_client::Reason;
use ringd_client::proto::{AuthEnableRequest, AuthUserAddRequest, AuthUserGrantRoleRequest, RangeRequest};
use support::server::{Program, Server};

const ROOT: &str = "--user=root:secret";

fn add_root(server: &Server) {
    let user = AuthUserAddRequest {
        name: "root".into(),
        password: "secret".into(),
        ..Default::default()
    };
    call(server, user);
    let grant = AuthUserGrantRoleRequest {
        user: "root".into(),
        role: "root".into(),
    };
    call(server, grant);
}

#[track_caller]
fn assert_protected(standby: &Server) {
    let read = RangeRequest {
        serializable: true,
        ..RangeRequest::key("secret")
    };
    assert_eq!(try_call(standby, read).err(), Some(Some(Reason::UserEmpty)));
}

#[test]
fn standby_gets_the_users_with_which_its_source_shuts_the_replicator_out() {
    let (source, standby) = pair(Program::Ringd);
    put(&source, "secret", "value");
    let replicator = Replicator::synced(&source, &standby, "");
    add_root(&source);
    call(&source, AuthEnableRequest {});
    replicator.assert_exits(1, "refuses the credentials");
    assert_protected(&standby);
    assert_succeeds(run(&source, &format!("put secret later {ROOT}")));
    let _resumed = Replicator::synced(&source, &standby, ROOT);
    assert!(control(&standby, &format!("get secret {ROOT}")).contains("later"));
}

#[test]
fn standby_of_etcd_is_protected_whether_or_not_it_has_the_root_user() {
    let (source, standby) = pair(Program::Reference);
    let replicator = Replicator::synced(&source, &standby, "");
    add_root(&source);
    call(&source, AuthEnableRequest {});
    replicator.assert_exits(1, "the source has enabled authentication");
    assert_protected(&standby);
}

#[test]
fn standby_that_lacks_the_root_user_opens_only_to_the_root_of_its_source() {
    for (program, flags) in [(Program::Reference, ""), (Program::Ringd, "--prefix=sec")] {
        let (source, standby) = pair(program);
        put(&source, "secret", "value");
        put(&source, "unrelated", "value");
        drop(Replicator::synced(&source, &standby, flags));
        add_root(&source);
        call(&source, AuthEnableRequest {});
        Replicator::start(&source, &standby, flags).assert_exits(1, "before its root user was copied");
        assert_protected(&standby);

        let other = start(Program::Ringd, "other", &[]);
        put(&other, "secret", "other");
        put(&other, "unrelated", "value");
        add_root(&other);
        call(&other, AuthEnableRequest {});
        let flags = format!("{flags} {ROOT}");
        Replicator::start(&other, &standby, &flags).assert_exits(1, "the destination refuses the credentials");

        assert_succeeds(run(&source, &format!("put secret later {ROOT}")));
        let _resumed = Replicator::synced(&source, &standby, &flags);
        assert!(control(&standby, &format!("get secret {ROOT}")).contains("later"));
        assert_protected(&standby);
    }
}

#[test]
fn replicator_that_starts_too_late_protects_only_the_standby_of_its_source() {
    let ((source, standby), other) = (pair(Program::Ringd), start(Program::Ringd, "other", &[]));
    add_root(&source);
    drop(Replicator::synced(&source, &standby, ""));
    add_root(&other);
    call(&other, AuthEnableRequest {});
    Replicator::start(&other, &standby, "").assert_exits(1, "root");
    assert_succeeds(run(&standby, "get secret --consistency=s"));

    call(&source, AuthEnableRequest {});
    Replicator::start(&source, &standby, "").assert_exits(1, "with the last known users");
    assert_protected(&standby);
    Replicator::synced(&source, &standby, ROOT);
}
