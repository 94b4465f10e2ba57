//! Authentication and authorization errors.

/// An auth error. `Display` gives the text that etcd sends to clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AuthError {
    /// Authentication cannot be enabled without the user `root`.
    #[error("etcdserver: root user does not exist")]
    NoRootUser,
    /// Authentication cannot be enabled unless the user `root` has the role `root`.
    #[error("etcdserver: root user does not have root role")]
    NoRootRole,
    /// A user with this name exists.
    #[error("etcdserver: user name already exists")]
    UserExists,
    /// The user name is empty, or the caller is anonymous.
    #[error("etcdserver: user name is empty")]
    UserEmpty,
    /// There is no such user.
    #[error("etcdserver: user name not found")]
    UserNotFound,
    /// A role with this name exists.
    #[error("etcdserver: role name already exists")]
    RoleExists,
    /// There is no such role.
    #[error("etcdserver: role name not found")]
    RoleNotFound,
    /// A role without a name.
    #[error("etcdserver: role name is empty")]
    RoleEmpty,
    /// Wrong name or password.
    #[error("etcdserver: authentication failed, invalid user ID or password")]
    AuthFailed,
    /// A grant request contains no permission.
    #[error("etcdserver: permission not given")]
    PermissionNotGiven,
    /// The user lacks the required permission.
    #[error("etcdserver: permission denied")]
    PermissionDenied,
    /// The user does not have the role to revoke.
    #[error("etcdserver: role is not granted to the user")]
    RoleNotGranted,
    /// The role does not have the permission to revoke.
    #[error("etcdserver: permission is not granted to the role")]
    PermissionNotGranted,
    /// A login was attempted while authentication is disabled.
    #[error("etcdserver: authentication is not enabled")]
    NotEnabled,
    /// The token is unknown, invalid or expired.
    #[error("etcdserver: invalid auth token")]
    InvalidToken,
    /// The request would remove the root user or role while authentication is enabled, or has an invalid key range.
    #[error("etcdserver: invalid auth management")]
    InvalidManagement,
    /// The auth revision changed after the request was authenticated; the request can be retried.
    #[error("etcdserver: revision of auth store is old")]
    OldRevision,
    /// The password hash is not valid base64. etcd returns this text for that case.
    #[error("auth: authentication failed, password was given for no password user")]
    BadHash,
}
