//! The Auth service. Users and roles are replicated state, so apply validates everything except passwords.

use crate::auth::passwords::COMMON_LANE;
use crate::core::{Context, run_password_job};
use crate::error;
use crate::method::Permission;
use crate::peers::versions;
use ringd_log_core::mailbox::rpc;
use ringd_proto::etcdserverpb::*;
use ringd_rpc::grpc::{Code, Status};
use ringd_state_machine::auth::{AuthError, AuthResponse, ROOT};
use ringd_state_machine::state::arrival;
use ringd_state_machine::state::outcome::ApplyResponse;
use ringd_storage::limits::pages::KEY_MAX_BYTES;
use std::sync::Arc;
use tracing::info;

/// Length of the random part of a simple token.
const TOKEN_LETTERS: usize = 16;
const LETTERS: &[u8] = b"abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";

/// Wraps a request in an `InternalRaftRequest`.
macro_rules! entry {
    ($field:ident, $request:expr) => {
        InternalRaftRequest {
            $field: Some($request.into()),
            ..Default::default()
        }
    };
}

/// Proposes an auth request and waits for its result.
async fn propose(cx: &Context, request: InternalRaftRequest) -> Result<(Option<ResponseHeader>, AuthResponse), Status> {
    match cx.propose(request).await? {
        (header, ApplyResponse::Access(result)) => Ok((Some(header), result)),
        (_, other) => unreachable!("expected an auth result, got {other:?}"),
    }
}

/// Proposes a change of users or roles. The member that received the request logs the change and its author.
async fn change(
    cx: &Context,
    request: InternalRaftRequest,
    log: impl FnOnce(&str),
) -> Result<Option<ResponseHeader>, Status> {
    let user = cx.auth(|auth| auth.logged_name());
    let (header, _) = propose(cx, request).await?;
    log(&user);
    Ok(header)
}

/// Fails unless the caller is root, before any work is done for the call. A refusal is based on the current users and
/// roles.
async fn require_root(cx: &Context) -> Result<(), Status> {
    if cx.authorize(Permission::Root).is_err() {
        cx.confirm_permission().await?;
        cx.authorize(Permission::Root)?;
    }
    Ok(())
}

/// Fails if the users and roles have reached their size limit, before a change adds to them. Apply cannot check this,
/// because etcd has no such limit.
async fn check_space(cx: &Context) -> Result<(), Status> {
    // The proposal of any other caller is denied.
    if cx.authorize(Permission::Root).is_err() {
        return Ok(());
    }
    arrival::check_account_space(cx.query(rpc::Status {}).await?.account_bytes).map_err(error::on_arrival)
}

/// The hash of a new password. The permission is checked first, so that a denied caller cannot delay logins.
async fn hash(cx: &Context, password: String) -> Result<String, Status> {
    require_root(cx).await?;
    let passwords = cx.authenticator(|authenticator| authenticator.passwords());
    let hash = run_password_job(&cx.core, COMMON_LANE, cx.closed(), move || passwords.hash(&password)).await?;
    hash.map_err(|error| Status::new(Code::Unknown, error.to_string()))
}

/// A user without the role `root`. It is read through the log, because views have no users while authentication is off.
async fn find_restricted_user(cx: &Context) -> Result<Option<String>, Status> {
    // Apply checks the user root itself, with the error on which etcdctl grants it the role.
    for name in user_list(cx, AuthUserListRequest {})
        .await?
        .users
        .into_iter()
        .filter(|name| name != ROOT)
    {
        let user = user_get(cx, AuthUserGetRequest { name: name.clone() }).await?;
        if !user.roles.iter().any(|role| role == ROOT) {
            return Ok(Some(name));
        }
    }
    Ok(None)
}

pub(super) async fn enable(cx: &Context, request: AuthEnableRequest) -> Result<AuthEnableResponse, Status> {
    require_root(cx).await?;
    if let Some(version) = versions::find_lax_version(&cx.core).await
        && let Some(user) = find_restricted_user(cx).await?
    {
        let reason = versions::divergence_risk(&version, &user);
        return Err(Status::new(Code::FailedPrecondition, format!("etcdserver: {reason}")));
    }
    let request = entry!(auth_enable, request);
    let header = change(cx, request, |by| info!(by, "enabled authentication")).await?;
    Ok(AuthEnableResponse { header })
}

pub(super) async fn disable(cx: &Context, request: AuthDisableRequest) -> Result<AuthDisableResponse, Status> {
    let request = entry!(auth_disable, request);
    let header = change(cx, request, |by| info!(by, "disabled authentication")).await?;
    Ok(AuthDisableResponse { header })
}

pub(super) async fn status(cx: &Context, request: AuthStatusRequest) -> Result<AuthStatusResponse, Status> {
    let request = entry!(auth_status, request);
    match propose(cx, request).await? {
        (header, AuthResponse::Status(enabled, auth_revision)) => Ok(AuthStatusResponse {
            header,
            enabled,
            auth_revision,
        }),
        (_, other) => unreachable!("expected the auth status, got {other:?}"),
    }
}

/// Verifies the password locally, then proposes the login so that every member learns the token. If users or roles
/// changed between the two steps, the password may have changed too and is verified again.
pub(super) async fn authenticate(cx: &Context, request: AuthenticateRequest) -> Result<AuthenticateResponse, Status> {
    let AuthenticateRequest { name, password } = request;
    let password: Arc<str> = password.into();
    cx.read_index().await?;
    loop {
        let permissions = cx.permissions().ok_or_else(|| error::auth(AuthError::NotEnabled))?;
        let hash = permissions
            .user(&name)
            .account()
            .and_then(|account| account.password.clone());
        let passwords = cx.authenticator(|authenticator| authenticator.passwords());
        let given = password.clone();
        let lane = passwords.lane(hash.as_deref());
        if !run_password_job(&cx.core, lane, cx.closed(), move || {
            passwords.verify(&given, hash.as_deref())
        })
        .await?
        {
            let error = "invalid user ID or password";
            let user = String::from_iter(name.chars().take(KEY_MAX_BYTES));
            tracing::warn!(user, error, "invalid authentication was requested");
            return Err(error::auth(AuthError::AuthFailed));
        }
        let signed = cx.authenticator(|authenticator| authenticator.jwt());
        let letters = (0..TOKEN_LETTERS).map(|_| LETTERS[rand::random_range(0..LETTERS.len())] as char);
        let request = InternalAuthenticateRequest {
            name: name.clone(),
            // A JWT is self-contained, so members need not store it.
            simple_token: if signed.is_none() {
                letters.collect()
            } else {
                String::new()
            },
            ..Default::default()
        };
        let (header, result) = propose(cx, entry!(authenticate, request)).await?;
        let revision = cx.permissions().map(|permissions| permissions.revision());
        if revision != Some(permissions.revision()) {
            continue;
        }
        let token = match (signed, result) {
            (Some(signed), _) => {
                let token = run_password_job(
                    &cx.core,
                    COMMON_LANE,
                    cx.closed(),
                    signed.signer(name, permissions.revision()),
                )
                .await?;
                token.map_err(|error| Status::new(Code::Unknown, error.to_string()))?
            }
            (None, AuthResponse::Token(token)) => token,
            (None, other) => unreachable!("expected a token, got {other:?}"),
        };
        return Ok(AuthenticateResponse { header, token });
    }
}

pub(super) async fn user_add(cx: &Context, mut request: AuthUserAddRequest) -> Result<AuthUserAddResponse, Status> {
    arrival::check_name(&request.name).map_err(error::on_arrival)?;
    check_space(cx).await?;
    if !request.options.is_some_and(|options| options.no_password) {
        request.hashed_password = hash(cx, std::mem::take(&mut request.password)).await?;
    }
    let name = request.name.clone();
    let log = |by: &str| info!(by, "user-name" = name, "added a user");
    let request = entry!(auth_user_add, request);
    let header = change(cx, request, log).await?;
    Ok(AuthUserAddResponse { header })
}

pub(super) async fn user_get(cx: &Context, request: AuthUserGetRequest) -> Result<AuthUserGetResponse, Status> {
    let request = entry!(auth_user_get, request);
    let (header, roles) = names(cx, request).await?;
    Ok(AuthUserGetResponse { header, roles })
}

pub(super) async fn user_list(cx: &Context, request: AuthUserListRequest) -> Result<AuthUserListResponse, Status> {
    let request = entry!(auth_user_list, request);
    let (header, users) = names(cx, request).await?;
    Ok(AuthUserListResponse { header, users })
}

async fn names(cx: &Context, request: InternalRaftRequest) -> Result<(Option<ResponseHeader>, Vec<String>), Status> {
    match propose(cx, request).await? {
        (header, AuthResponse::Names(names)) => Ok((header, names)),
        (_, other) => unreachable!("expected a list of names, got {other:?}"),
    }
}

pub(super) async fn user_delete(
    cx: &Context,
    request: AuthUserDeleteRequest,
) -> Result<AuthUserDeleteResponse, Status> {
    let name = request.name.clone();
    let log = |by: &str| info!(by, "user-name" = name, "deleted a user");
    let request = entry!(auth_user_delete, request);
    let header = change(cx, request, log).await?;
    Ok(AuthUserDeleteResponse { header })
}

pub(super) async fn user_change_password(
    cx: &Context,
    mut request: AuthUserChangePasswordRequest,
) -> Result<AuthUserChangePasswordResponse, Status> {
    if request.password.is_empty() {
        check_space(cx).await?;
    } else {
        request.hashed_password = hash(cx, std::mem::take(&mut request.password)).await?;
    }
    let name = request.name.clone();
    let log = |by: &str| info!(by, "user-name" = name, "changed a password of a user");
    let request = entry!(auth_user_change_password, request);
    let header = change(cx, request, log).await?;
    Ok(AuthUserChangePasswordResponse { header })
}

pub(super) async fn user_grant_role(
    cx: &Context,
    request: AuthUserGrantRoleRequest,
) -> Result<AuthUserGrantRoleResponse, Status> {
    check_space(cx).await?;
    let user = request.user.clone();
    let role = request.role.clone();
    let log = |by: &str| {
        info!(
            by,
            "user-name" = user,
            "added-role-name" = role,
            "granted a role to a user"
        )
    };
    let request = entry!(auth_user_grant_role, request);
    let header = change(cx, request, log).await?;
    Ok(AuthUserGrantRoleResponse { header })
}

pub(super) async fn user_revoke_role(
    cx: &Context,
    request: AuthUserRevokeRoleRequest,
) -> Result<AuthUserRevokeRoleResponse, Status> {
    let user = request.name.clone();
    let role = request.role.clone();
    let log = |by: &str| {
        info!(
            by,
            "user-name" = user,
            "revoked-role-name" = role,
            "revoked a role from a user"
        )
    };
    let request = entry!(auth_user_revoke_role, request);
    let header = change(cx, request, log).await?;
    Ok(AuthUserRevokeRoleResponse { header })
}

pub(super) async fn role_add(cx: &Context, request: AuthRoleAddRequest) -> Result<AuthRoleAddResponse, Status> {
    arrival::check_name(&request.name).map_err(error::on_arrival)?;
    check_space(cx).await?;
    let name = request.name.clone();
    let log = |by: &str| info!(by, "role-name" = name, "created a role");
    let request = entry!(auth_role_add, request);
    let header = change(cx, request, log).await?;
    Ok(AuthRoleAddResponse { header })
}

pub(super) async fn role_get(cx: &Context, request: AuthRoleGetRequest) -> Result<AuthRoleGetResponse, Status> {
    let request = entry!(auth_role_get, request);
    match propose(cx, request).await? {
        (header, AuthResponse::Permissions(perm)) => Ok(AuthRoleGetResponse { header, perm }),
        (_, other) => unreachable!("expected permissions, got {other:?}"),
    }
}

pub(super) async fn role_list(cx: &Context, request: AuthRoleListRequest) -> Result<AuthRoleListResponse, Status> {
    let request = entry!(auth_role_list, request);
    let (header, roles) = names(cx, request).await?;
    Ok(AuthRoleListResponse { header, roles })
}

pub(super) async fn role_delete(
    cx: &Context,
    request: AuthRoleDeleteRequest,
) -> Result<AuthRoleDeleteResponse, Status> {
    let name = request.role.clone();
    let log = |by: &str| info!(by, "role-name" = name, "deleted a role");
    let request = entry!(auth_role_delete, request);
    let header = change(cx, request, log).await?;
    Ok(AuthRoleDeleteResponse { header })
}

pub(super) async fn role_grant_permission(
    cx: &Context,
    request: AuthRoleGrantPermissionRequest,
) -> Result<AuthRoleGrantPermissionResponse, Status> {
    check_space(cx).await?;
    let perm = request.perm.clone().unwrap_or_default();
    let name = request.name.clone();
    // The log message and fields match etcd's, which says "user" although the name is a role's.
    let log = |by: &str| {
        info!(
            by,
            "user-name" = name,
            "permission-name" = perm.perm_type().as_str_name(),
            key = perm.key.escape_ascii().to_string(),
            "range-end" = perm.range_end.escape_ascii().to_string(),
            "granted/updated a permission to a user"
        )
    };
    let request = entry!(auth_role_grant_permission, request);
    let header = change(cx, request, log).await?;
    Ok(AuthRoleGrantPermissionResponse { header })
}

pub(super) async fn role_revoke_permission(
    cx: &Context,
    request: AuthRoleRevokePermissionRequest,
) -> Result<AuthRoleRevokePermissionResponse, Status> {
    let revoked = request.clone();
    let log = |by: &str| {
        info!(
            by,
            "role-name" = revoked.role,
            key = revoked.key.escape_ascii().to_string(),
            "range-end" = revoked.range_end.escape_ascii().to_string(),
            "revoked a permission on range"
        )
    };
    let request = entry!(auth_role_revoke_permission, request);
    let header = change(cx, request, log).await?;
    Ok(AuthRoleRevokePermissionResponse { header })
}
