//! Bugs that tests inject into apply, to show that a trial finds them. Each makes ringd compute something else than an
//! entry asks for. `RINGD_INJECTED_BUG` names one; as in the server, a release build ignores it.

use ringd_proto::etcdserverpb::InternalRaftRequest;
use std::sync::LazyLock;

static BUG: LazyLock<String> = LazyLock::new(|| {
    let name = std::env::var("RINGD_INJECTED_BUG").ok();
    name.filter(|_| cfg!(debug_assertions)).unwrap_or_default()
});

pub(super) fn inject(request: &mut InternalRaftRequest) {
    match BUG.as_str() {
        "ignores-compares" => request.txn.iter_mut().for_each(|txn| txn.compare.clear()),
        "truncates-values" => request.put.iter_mut().for_each(|put| put.value.truncate(1)),
        "detaches-leases" => request.put.iter_mut().for_each(|put| put.lease = 0),
        "doubles-ttls" => request.lease_grant.iter_mut().for_each(|grant| grant.ttl *= 2),
        "ignores-revocations" => request.lease_revoke = None,
        "ignores-compactions" => request.compaction = None,
        "ignores-passwords" => request.auth_user_change_password = None,
        "ignores-permissions" => request.auth_role_grant_permission = None,
        "ignores-alarms" => request.alarm = None,
        _ => {}
    }
}
