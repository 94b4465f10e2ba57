//! Who may do what: users, roles and permissions, and the rule that all reads and writes go by.
//!
//! [`Accounts`] is replicated state, changed by apply alone. What the cores that serve need of it is [`Permissions`]:
//! immutable, and published together with the data that it guards. [`Principal`] is one user as of one of these, or nobody.

mod accounts;
mod error;
mod keys;
mod permissions;
mod search_tree;
mod tokens;

pub use accounts::{Accounts, AuthResponse, Change, name_too_long};
pub use error::AuthError;
pub use permissions::{Permissions, Principal, User};
pub use tokens::Tokens;

/// The user, and the role, that may do everything.
pub const ROOT: &str = "root";
