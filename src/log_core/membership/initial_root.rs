//! `--initial-root-password-file`: enables authentication before the member serves (safety rule 66).
//!
//! Every member may propose the entries: repeating them is harmless, and apply refuses them once one set is complete.
//! They carry no user, so they can do only what any client of an open cluster can.

use ringd_injected_bugs::is_injected;
use ringd_proto::etcdserverpb::{
    AuthEnableRequest, AuthRoleAddRequest, AuthUserAddRequest, AuthUserDeleteRequest, AuthUserGrantRoleRequest,
    InternalRaftRequest,
};
use ringd_state_machine::auth::ROOT;
use ringd_state_machine::state::State;
use ringd_state_machine::state_table::Operation;

/// Whether the cluster lacks authentication, and can enable it.
pub(super) fn is_due(state: &State) -> bool {
    let is_new = state.members().iter().all(|member| member.client_urls.is_empty());
    // A fenced or standby cluster refuses changes of users, so the member would never serve.
    let is_possible = is_new || state.standby().role().allows(Operation::Write);
    is_possible && state.accounts().permissions().is_none() && !is_injected!(ServesBeforeRootPassword)
}

/// The entries that create root and enable authentication. An existing root is replaced, because one that was added
/// with `--no-password` ignores a change of its password.
#[allow(clippy::useless_conversion, reason = "some of the fields are boxed")]
pub(super) fn requests(hash: &str) -> [InternalRaftRequest; 5] {
    let add = AuthUserAddRequest {
        name: ROOT.to_string(),
        hashed_password: hash.to_string(),
        ..Default::default()
    };
    let grant = AuthUserGrantRoleRequest {
        user: ROOT.to_string(),
        role: ROOT.to_string(),
    };
    let mut requests: [InternalRaftRequest; 5] = Default::default();
    requests[0].auth_user_delete = Some(AuthUserDeleteRequest { name: ROOT.to_string() }.into());
    requests[1].auth_user_add = Some(add.into());
    requests[2].auth_role_add = Some(AuthRoleAddRequest { name: ROOT.to_string() }.into());
    requests[3].auth_user_grant_role = Some(grant.into());
    requests[4].auth_enable = Some(AuthEnableRequest {}.into());
    requests
}
