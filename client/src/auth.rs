//! The Auth service: users, roles and permissions.

use crate::proto::*;
use crate::{Result, call::Channel};

/// The access control calls of a [`Client`](crate::Client).
///
/// ```
/// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/doc.rs"));
/// # fn main() { run(async |client| {
/// use ringd_client::proto::{Permission, permission::Type};
///
/// let auth = client.auth();
/// auth.add_role("writer").await?;
/// auth.grant_permission("writer", Permission::prefix("app/").with_type(Type::Readwrite)).await?;
/// auth.add_user("app", Some("secret")).await?;
/// auth.grant_role("app", "writer").await?;
/// assert_eq!(auth.user("app").await?.roles, ["writer"]);
/// # Ok(()) }) }
/// ```
#[derive(Clone, Copy, Debug)]
pub struct Auth<'a>(pub(crate) &'a Channel);

impl Auth<'_> {
    /// Turns authentication on. The user `root` must exist and have the role `root`.
    pub async fn enable(self) -> Result<AuthEnableResponse> {
        self.0.call(AuthEnableRequest {}).await
    }

    /// Turns authentication off.
    pub async fn disable(self) -> Result<AuthDisableResponse> {
        self.0.call(AuthDisableRequest {}).await
    }

    /// Returns whether authentication is on.
    pub async fn status(self) -> Result<AuthStatusResponse> {
        self.0.call(AuthStatusRequest {}).await
    }

    /// Adds a user. One without a password can authenticate only with a client certificate.
    pub async fn add_user(self, name: &str, password: Option<&str>) -> Result<AuthUserAddResponse> {
        let request = AuthUserAddRequest {
            name: name.into(),
            password: password.unwrap_or_default().into(),
            options: Some(UserAddOptions {
                no_password: password.is_none(),
            }),
            ..Default::default()
        };
        self.0.call(request).await
    }

    /// Returns a user's roles.
    pub async fn user(self, name: &str) -> Result<AuthUserGetResponse> {
        self.0.call(AuthUserGetRequest { name: name.into() }).await
    }

    /// Lists the names of all users.
    pub async fn users(self) -> Result<AuthUserListResponse> {
        self.0.call(AuthUserListRequest {}).await
    }

    /// Deletes a user.
    pub async fn delete_user(self, name: &str) -> Result<AuthUserDeleteResponse> {
        self.0.call(AuthUserDeleteRequest { name: name.into() }).await
    }

    /// Sets a user's password.
    pub async fn change_password(self, name: &str, password: &str) -> Result<AuthUserChangePasswordResponse> {
        let (name, password) = (name.into(), password.into());
        self.0
            .call(AuthUserChangePasswordRequest {
                name,
                password,
                ..Default::default()
            })
            .await
    }

    /// Grants a role to a user.
    pub async fn grant_role(self, user: &str, role: &str) -> Result<AuthUserGrantRoleResponse> {
        self.0
            .call(AuthUserGrantRoleRequest {
                user: user.into(),
                role: role.into(),
            })
            .await
    }

    /// Revokes a role from a user.
    pub async fn revoke_role(self, user: &str, role: &str) -> Result<AuthUserRevokeRoleResponse> {
        self.0
            .call(AuthUserRevokeRoleRequest {
                name: user.into(),
                role: role.into(),
            })
            .await
    }

    /// Adds a role without permissions.
    pub async fn add_role(self, name: &str) -> Result<AuthRoleAddResponse> {
        self.0.call(AuthRoleAddRequest { name: name.into() }).await
    }

    /// Returns a role's permissions.
    pub async fn role(self, name: &str) -> Result<AuthRoleGetResponse> {
        self.0.call(AuthRoleGetRequest { role: name.into() }).await
    }

    /// Lists the names of all roles.
    pub async fn roles(self) -> Result<AuthRoleListResponse> {
        self.0.call(AuthRoleListRequest {}).await
    }

    /// Deletes a role, and revokes it from its users.
    pub async fn delete_role(self, name: &str) -> Result<AuthRoleDeleteResponse> {
        self.0.call(AuthRoleDeleteRequest { role: name.into() }).await
    }

    /// Grants a permission to a role, replacing one for the same keys.
    pub async fn grant_permission(self, role: &str, permission: Permission) -> Result<AuthRoleGrantPermissionResponse> {
        self.0
            .call(AuthRoleGrantPermissionRequest {
                name: role.into(),
                perm: Some(permission),
            })
            .await
    }

    /// Revokes the role's permission for exactly these keys, whatever its type.
    pub async fn revoke_permission(self, role: &str, keys: Permission) -> Result<AuthRoleRevokePermissionResponse> {
        let Permission { key, range_end, .. } = keys;
        self.0
            .call(AuthRoleRevokePermissionRequest {
                role: role.into(),
                key,
                range_end,
            })
            .await
    }
}
