//! The Auth service. Users and roles are replicated state, so apply validates everything except passwords.

use crate::api::core::Context;
use crate::api::error;
use crate::api::peers::versions;
use crate::auth::{AuthError, AuthResponse};
use crate::grpc::{Code, Status};
use crate::limits::pages::KEY_MAX_BYTES;
use crate::log_core::mailbox::messages::Dropped;
use crate::proto::etcdserverpb::*;
use crate::reactor::serve;
use crate::state::outcome::ApplyResponse;
use std::sync::Arc;
use std::time::Instant;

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
    match cx.propose(request, 0).await? {
        (header, ApplyResponse::Access(answer)) => Ok((Some(header), answer)),
        (_, other) => unreachable!("{other:?} is no answer about users"),
    }
}

/// Proposes a change of users or roles. The member that received the request logs it with the user who made it.
async fn change(cx: &Context, request: InternalRaftRequest, message: String) -> Result<Option<ResponseHeader>, Status> {
    let asker = cx.connections.with(|core, _| core.auth(cx.caller).user_name());
    let (header, _) = propose(cx, request).await?;
    tracing::info!(by = asker, "{message}");
    Ok(header)
}

/// Runs CPU-heavy work such as bcrypt on a worker thread. The work is skipped if the request has timed out by then.
async fn run_password_job<T: Send + 'static>(
    cx: &Context,
    compute: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Status> {
    let deadline = Instant::now() + cx.connections.with(|core, _| core.settings.request_timeout);
    if !cx
        .connections
        .with(|core, _| core.authenticator.try_start_password_job())
    {
        return Err(error::dropped(Dropped::TooManyRequests));
    }
    let computed = serve::run_heavy(move || (Instant::now() < deadline).then(compute)).await;
    cx.connections.with(|core, _| core.authenticator.finish_password_job());
    computed.ok_or_else(error::timed_out)
}

/// The hash of a new password.
async fn hash(cx: &Context, password: String) -> Result<String, Status> {
    let passwords = cx.connections.with(|core, _| core.authenticator.passwords());
    let hash = run_password_job(cx, move || passwords.hash(&password)).await?;
    hash.map_err(|reason| Status::new(Code::Unknown, reason))
}

/// Rejects a name that is too long to be a key in the page file.
fn check_name(name: &str) -> Result<(), Status> {
    match name.len() <= KEY_MAX_BYTES {
        true => Ok(()),
        false => {
            let text = format!("etcdserver: a name has more than {KEY_MAX_BYTES} bytes");
            Err(Status::new(Code::InvalidArgument, text))
        }
    }
}

pub(super) async fn enable(cx: &Context, request: AuthEnableRequest) -> Result<AuthEnableResponse, Status> {
    if let Some(reason) = versions::auth_blocker(&cx.connections).await {
        return Err(Status::new(Code::FailedPrecondition, format!("etcdserver: {reason}")));
    }
    let request = entry!(auth_enable, request);
    let header = change(cx, request, "enabled authentication".into()).await?;
    Ok(AuthEnableResponse { header })
}

pub(super) async fn disable(cx: &Context, request: AuthDisableRequest) -> Result<AuthDisableResponse, Status> {
    let request = entry!(auth_disable, request);
    let header = change(cx, request, "disabled authentication".into()).await?;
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
        (_, other) => unreachable!("{other:?} is no status"),
    }
}

/// Verifies the password locally, then proposes the login so that every member learns the token. If users or roles
/// changed in between, the password may have changed too and is verified again.
pub(super) async fn authenticate(cx: &Context, request: AuthenticateRequest) -> Result<AuthenticateResponse, Status> {
    let AuthenticateRequest { name, password } = request;
    let password: Arc<str> = password.into();
    cx.read_index().await?;
    loop {
        let permissions = cx.permissions().ok_or_else(|| error::access(AuthError::NotEnabled))?;
        let hash = permissions
            .user(&name)
            .account()
            .and_then(|account| account.password.clone());
        let (passwords, given) = (
            cx.connections.with(|core, _| core.authenticator.passwords()),
            password.clone(),
        );
        if !run_password_job(cx, move || passwords.verify(&given, hash.as_deref())).await? {
            tracing::warn!(user = name, "refused a log-in: wrong name or password");
            return Err(error::access(AuthError::AuthFailed));
        }
        let signed = cx.connections.with(|core, _| core.authenticator.jwt());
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
        let (header, answer) = propose(cx, entry!(authenticate, request)).await?;
        let revision = cx.permissions().map(|permissions| permissions.revision());
        if revision != Some(permissions.revision()) {
            continue;
        }
        let token = match (signed, answer) {
            (Some(signed), _) => {
                let token = run_password_job(cx, signed.signer(name, permissions.revision())).await?;
                token.map_err(|reason| Status::new(Code::Unknown, reason))?
            }
            (None, AuthResponse::Token(token)) => token,
            (None, other) => unreachable!("{other:?} is no token"),
        };
        return Ok(AuthenticateResponse { header, token });
    }
}

pub(super) async fn user_add(cx: &Context, mut request: AuthUserAddRequest) -> Result<AuthUserAddResponse, Status> {
    check_name(&request.name)?;
    if !request.options.is_some_and(|options| options.no_password) {
        request.hashed_password = hash(cx, std::mem::take(&mut request.password)).await?;
    }
    let message = format!("added user {:?}", request.name);
    let request = entry!(auth_user_add, request);
    let header = change(cx, request, message).await?;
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
        (_, other) => unreachable!("{other:?} has no names"),
    }
}

pub(super) async fn user_delete(
    cx: &Context,
    request: AuthUserDeleteRequest,
) -> Result<AuthUserDeleteResponse, Status> {
    let message = format!("deleted user {:?}", request.name);
    let request = entry!(auth_user_delete, request);
    let header = change(cx, request, message).await?;
    Ok(AuthUserDeleteResponse { header })
}

pub(super) async fn user_change_password(
    cx: &Context,
    mut request: AuthUserChangePasswordRequest,
) -> Result<AuthUserChangePasswordResponse, Status> {
    if !request.password.is_empty() {
        request.hashed_password = hash(cx, std::mem::take(&mut request.password)).await?;
    }
    let message = format!("changed the password of user {:?}", request.name);
    let request = entry!(auth_user_change_password, request);
    let header = change(cx, request, message).await?;
    Ok(AuthUserChangePasswordResponse { header })
}

pub(super) async fn user_grant_role(
    cx: &Context,
    request: AuthUserGrantRoleRequest,
) -> Result<AuthUserGrantRoleResponse, Status> {
    let message = format!("granted role {:?} to user {:?}", request.role, request.user);
    let request = entry!(auth_user_grant_role, request);
    let header = change(cx, request, message).await?;
    Ok(AuthUserGrantRoleResponse { header })
}

pub(super) async fn user_revoke_role(
    cx: &Context,
    request: AuthUserRevokeRoleRequest,
) -> Result<AuthUserRevokeRoleResponse, Status> {
    let message = format!("took role {:?} from user {:?}", request.role, request.name);
    let request = entry!(auth_user_revoke_role, request);
    let header = change(cx, request, message).await?;
    Ok(AuthUserRevokeRoleResponse { header })
}

pub(super) async fn role_add(cx: &Context, request: AuthRoleAddRequest) -> Result<AuthRoleAddResponse, Status> {
    check_name(&request.name)?;
    let message = format!("added role {:?}", request.name);
    let request = entry!(auth_role_add, request);
    let header = change(cx, request, message).await?;
    Ok(AuthRoleAddResponse { header })
}

pub(super) async fn role_get(cx: &Context, request: AuthRoleGetRequest) -> Result<AuthRoleGetResponse, Status> {
    let request = entry!(auth_role_get, request);
    match propose(cx, request).await? {
        (header, AuthResponse::Permissions(perm)) => Ok(AuthRoleGetResponse { header, perm }),
        (_, other) => unreachable!("{other:?} has no permissions"),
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
    let message = format!("deleted role {:?}", request.role);
    let request = entry!(auth_role_delete, request);
    let header = change(cx, request, message).await?;
    Ok(AuthRoleDeleteResponse { header })
}

pub(super) async fn role_grant_permission(
    cx: &Context,
    request: AuthRoleGrantPermissionRequest,
) -> Result<AuthRoleGrantPermissionResponse, Status> {
    let perm = request.perm.clone().unwrap_or_default();
    let message = format!(
        "granted role {:?} {} on \"{}\" to \"{}\"",
        request.name,
        perm.perm_type().as_str_name(),
        perm.key.escape_ascii(),
        perm.range_end.escape_ascii()
    );
    let request = entry!(auth_role_grant_permission, request);
    let header = change(cx, request, message).await?;
    Ok(AuthRoleGrantPermissionResponse { header })
}

pub(super) async fn role_revoke_permission(
    cx: &Context,
    request: AuthRoleRevokePermissionRequest,
) -> Result<AuthRoleRevokePermissionResponse, Status> {
    let message = format!(
        "took the permission on \"{}\" to \"{}\" from role {:?}",
        request.key.escape_ascii(),
        request.range_end.escape_ascii(),
        request.role
    );
    let request = entry!(auth_role_revoke_permission, request);
    let header = change(cx, request, message).await?;
    Ok(AuthRoleRevokePermissionResponse { header })
}
