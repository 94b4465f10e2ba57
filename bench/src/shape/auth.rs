//! The steps that add users, permissions and tokens.

use super::model::{Model, expect_equal};
use super::session::Session;
use super::step::Step;
use crate::client::RpcMethod;
use ringd_proto::authpb::{Permission, UserAddOptions, permission};
use ringd_proto::etcdserverpb as pb;
use std::io;

/// Each is the name of a user and of that user's role, and the password.
const ACCOUNTS: [&str; 2] = [ROOT, TENANT];
const ROOT: &str = "root";
pub const TENANT: &str = "tenant";
/// These calls are slow in etcd, where more would run into the request timeout.
const IN_FLIGHT_MAX: usize = 100;

pub fn add_users(session: &mut Session, step: &Step) -> io::Result<()> {
    let names = Vec::from_iter((0..step.count).map(|number| format!("user-{number:08}")));
    let requests = names.iter().map(|name| pb::AuthUserAddRequest {
        name: name.clone(),
        // Hashing would hide all other costs.
        options: Some(UserAddOptions { no_password: true }),
        ..Default::default()
    });
    session.calls(RpcMethod::UserAdd, IN_FLIGHT_MAX, requests, |_, ()| Ok(()))?;
    let mut listed: pb::AuthUserListResponse = session.call(RpcMethod::UserList, &())?;
    listed.users.retain(|name| !ACCOUNTS.contains(&name.as_str()));
    listed.users.sort_unstable();
    expect_equal("users, equal to the added ones", listed.users == names, true)
}

pub fn protect(session: &mut Session, model: &Model, step: &Step) -> io::Result<()> {
    let user = |name: &str| pb::AuthUserAddRequest {
        name: name.into(),
        password: name.into(),
        ..Default::default()
    };
    let membership = |name: &str| pb::AuthUserGrantRoleRequest {
        user: name.into(),
        role: name.into(),
    };
    let grants = (0..step.keys).map(|key| pb::AuthRoleGrantPermissionRequest {
        name: TENANT.into(),
        perm: Some(Permission {
            perm_type: permission::Type::Readwrite.into(),
            key: model.key(key),
            ..Default::default()
        }),
    });
    session.apply(RpcMethod::UserAdd, ACCOUNTS.map(user))?;
    session.apply(
        RpcMethod::RoleAdd,
        ACCOUNTS.map(|name| pb::AuthRoleAddRequest { name: name.into() }),
    )?;
    session.apply(RpcMethod::UserGrantRole, ACCOUNTS.map(membership))?;
    session.apply(RpcMethod::AuthEnable, [()])?;
    login(session, ROOT, 1)?;
    session.calls(RpcMethod::RoleGrantPermission, IN_FLIGHT_MAX, grants, |_, ()| Ok(()))
}

pub fn login(session: &mut Session, name: &str, count: usize) -> io::Result<()> {
    let request = pb::AuthenticateRequest {
        name: name.into(),
        password: name.into(),
    };
    session.tokens.clear();
    let mut tokens = Vec::new();
    let requests = std::iter::repeat_n(request, count);
    session.calls(
        RpcMethod::Authenticate,
        IN_FLIGHT_MAX,
        requests,
        |_, response: pb::AuthenticateResponse| {
            tokens.push(response.token);
            Ok(())
        },
    )?;
    session.tokens = tokens;
    Ok(())
}
