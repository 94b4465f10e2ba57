//! Authorization at apply time, and users and roles across checkpoints and restarts.

use super::harness::Member;
use super::requests::{delete, nested, put, txn};
use crate::auth::{AuthError, AuthResponse};
use crate::state::{StateError, outcome};
use ringd_proto::authpb::{Permission, permission::Type};
use ringd_proto::etcdserverpb::{
    AuthEnableRequest, AuthRoleAddRequest, AuthRoleGrantPermissionRequest, AuthUserAddRequest, AuthUserGetRequest,
    AuthUserGrantRoleRequest, InternalAuthenticateRequest, InternalRaftRequest, LeaseGrantRequest, LeaseRevokeRequest,
    RequestHeader, request_op::Request,
};

macro_rules! entry {
    ($field:ident: $request:expr) => {
        InternalRaftRequest {
            $field: Some($request.into()),
            ..Default::default()
        }
    };
}

fn add_user(name: &str) -> InternalRaftRequest {
    entry!(auth_user_add: AuthUserAddRequest { name: name.into(), ..Default::default() })
}

fn grant(user: &str, role: &str) -> InternalRaftRequest {
    entry!(auth_user_grant_role: AuthUserGrantRoleRequest { user: user.into(), role: role.into() })
}

fn permit(kind: Type, key: &'static str, end: &'static str) -> InternalRaftRequest {
    let perm = Permission {
        perm_type: kind as i32,
        key: key.into(),
        range_end: end.into(),
    };
    entry!(auth_role_grant_permission: AuthRoleGrantPermissionRequest { name: "role".into(), perm: Some(perm) })
}

/// A member with a user `ann`, who may write `a` to `c` and read `b`, and authentication on.
fn member() -> Member {
    let mut member = Member::new();
    for request in [
        add_user("root"),
        grant("root", "root"),
        add_user("ann"),
        entry!(auth_role_add: AuthRoleAddRequest { name: "role".into() }),
        permit(Type::Write, "a", "c"),
        permit(Type::Read, "b", ""),
        grant("ann", "role"),
        entry!(auth_enable: AuthEnableRequest {}),
    ] {
        assert!(member.apply_raw(&request).result.is_ok(), "{request:?}");
    }
    member
}

/// Applies a request as the user `name`.
fn apply_as(
    member: &mut Member,
    name: &str,
    request: InternalRaftRequest,
) -> Result<outcome::ApplyResponse, AuthError> {
    let header = RequestHeader {
        username: name.into(),
        auth_revision: member.state.accounts().revision(),
        ..Default::default()
    };
    let request = InternalRaftRequest {
        header: Some(header),
        ..request
    };
    match member.apply_raw(&request).result {
        Ok(answer) => Ok(answer),
        Err(StateError::Access(error)) => Err(error),
        Err(other) => panic!("{other}"),
    }
}

#[test]
fn apply_enforces_permissions() {
    let mut member = member();
    let denied = Err(AuthError::PermissionDenied);
    assert!(apply_as(&mut member, "ann", entry!(put: put("a", "v"))).is_ok());
    assert_eq!(apply_as(&mut member, "ann", entry!(put: put("c", "v"))), denied);
    assert_eq!(apply_as(&mut member, "", entry!(put: put("a", "v"))), denied);
    assert_eq!(apply_as(&mut member, "nobody", entry!(put: put("a", "v"))), denied);
    let with_previous = |key| {
        let mut put = put(key, "v");
        put.prev_kv = true;
        put
    };
    assert_eq!(apply_as(&mut member, "ann", entry!(put: with_previous("a"))), denied);
    assert!(apply_as(&mut member, "ann", entry!(put: with_previous("b"))).is_ok());
    // The branch that is not taken is checked too, at any depth.
    let mut outer = txn(vec![]);
    outer.failure = txn(vec![nested(txn(vec![Request::RequestDeleteRange(delete("a", "d"))]))]).success;
    assert_eq!(apply_as(&mut member, "ann", entry!(txn: outer)), denied);
    // A user can neither attach to nor revoke a lease that has a key the user cannot write.
    assert!(
        apply_as(
            &mut member,
            "ann",
            entry!(lease_grant: LeaseGrantRequest { id: 7, ttl: 60 })
        )
        .is_ok()
    );
    let leased = |key| {
        let mut put = put(key, "v");
        put.lease = 7;
        put
    };
    assert!(apply_as(&mut member, "root", entry!(put: leased("z"))).is_ok());
    assert_eq!(apply_as(&mut member, "ann", entry!(put: leased("a"))), denied);
    let revoke = || entry!(lease_revoke: LeaseRevokeRequest { id: 7 });
    assert_eq!(apply_as(&mut member, "ann", revoke()), denied);
    assert!(apply_as(&mut member, "root", revoke()).is_ok());
}

#[test]
fn users_survive_a_restart() {
    let mut member = member();
    let login = || {
        let request = InternalAuthenticateRequest {
            name: "ann".into(),
            simple_token: "abc".into(),
            ..Default::default()
        };
        entry!(authenticate: request)
    };
    let index = member.index;
    let token = outcome::ApplyResponse::Access(AuthResponse::Token(format!("abc.{index}")));
    assert_eq!(apply_as(&mut member, "", login()), Ok(token));
    let revision = member.state.accounts().revision();
    let token_user = |member: &Member| {
        let permissions = member.state.accounts().permissions().expect("authentication is on");
        let principal = permissions.token(format!("abc.{index}").as_bytes(), Default::default());
        principal.map(|principal| principal.name.to_string())
    };
    assert_eq!(token_user(&member).as_deref(), Some("ann"));
    for _ in 0..2 {
        member.checkpoint();
        member.restart();
        assert_eq!(member.state.accounts().revision(), revision);
        // Tokens are not persisted.
        assert_eq!(token_user(&member), None);
        assert!(apply_as(&mut member, "ann", entry!(put: put("a", "v"))).is_ok());
        let denied = apply_as(&mut member, "ann", entry!(put: put("c", "v")));
        assert_eq!(denied, Err(AuthError::PermissionDenied));
        let roles = entry!(auth_user_get: AuthUserGetRequest { name: "ann".into() });
        let roles = apply_as(&mut member, "ann", roles);
        assert_eq!(
            roles,
            Ok(outcome::ApplyResponse::Access(AuthResponse::Names(vec!["role".into()])))
        );
    }
}
