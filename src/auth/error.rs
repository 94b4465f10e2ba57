//! Why a request about users, or in the name of one, is refused.

/// A refusal; `Display` gives the text that etcd puts on the wire.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AuthError {
    /// Authentication is to be turned on, and there is no user `root`.
    #[error("etcdserver: root user does not exist")]
    NoRootUser,
    /// Authentication is to be turned on, and `root` has not the role `root`.
    #[error("etcdserver: root user does not have root role")]
    NoRootRole,
    /// The name is taken.
    #[error("etcdserver: user name already exists")]
    UserExists,
    /// A user without a name; also who asks without having logged in.
    #[error("etcdserver: user name is empty")]
    UserEmpty,
    /// There is no such user.
    #[error("etcdserver: user name not found")]
    UserNotFound,
    /// The name is taken.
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
    /// A grant of nothing.
    #[error("etcdserver: permission not given")]
    PermissionNotGiven,
    /// The user may not.
    #[error("etcdserver: permission denied")]
    PermissionDenied,
    /// The user has not the role that is to be taken.
    #[error("etcdserver: role is not granted to the user")]
    RoleNotGranted,
    /// The role has not the permission that is to be taken.
    #[error("etcdserver: permission is not granted to the role")]
    PermissionNotGranted,
    /// There is nothing to log in for.
    #[error("etcdserver: authentication is not enabled")]
    NotEnabled,
    /// A token that nobody has.
    #[error("etcdserver: invalid auth token")]
    InvalidToken,
    /// It would leave nobody in charge, or is no interval.
    #[error("etcdserver: invalid auth management")]
    InvalidManagement,
    /// Users or roles have changed since the request was let in; it can be made again.
    #[error("etcdserver: revision of auth store is old")]
    OldRevision,
    /// The hash of a password is no base64. etcd has this text for it.
    #[error("auth: authentication failed, password was given for no password user")]
    BadHash,
}
