//! The bcrypt work for `--initial-root-password-file`, which the main thread does so that the log core need not.

use crate::api::auth::passwords::PasswordHasher;
use ringd_config::Config;
use ringd_state_machine::auth::{Permissions, ROOT};
use std::sync::Arc;

/// The password, hashed as in a log entry.
pub fn hash(config: &Config) -> Option<String> {
    let password = config.initial_contents.root_password.as_ref()?;
    let hash = PasswordHasher::new(config.auth.bcrypt_cost).hash(&password.0);
    Some(hash.expect("the password's length and the cost are valid"))
}

/// Warns if the data that the member started with has another password, since tools that read the file are locked out.
pub fn report_mismatch(config: &Config, permissions: Option<Arc<Permissions>>) {
    let (Some(password), Some(permissions)) = (&config.initial_contents.root_password, permissions) else {
        return;
    };
    let hash = permissions.user(ROOT).account().and_then(|root| root.password.clone());
    if !PasswordHasher::new(config.auth.bcrypt_cost).verify(&password.0, hash.as_deref()) {
        tracing::warn!(
            "root's stored password differs from --initial-root-password-file, and stays in force; if it is lost, \
             restore a backup with --initial-snapshot and --enforce-root-password"
        );
    }
}
