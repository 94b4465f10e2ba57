//! The bcrypt work for `--initial-root-password-file`, which the main thread does so that the log core need not.

use ringd_api::auth::passwords::PasswordHasher;
use ringd_config::{BootstrapConfig, Config};
use ringd_state_machine::auth::{Permissions, ROOT};
use std::sync::Arc;

/// The password, hashed as in a log entry.
pub(super) fn hash(config: &Config) -> Option<String> {
    let password = config.bootstrap.initial_contents.root_password.as_ref()?;
    warn_of_blanks(&config.bootstrap);
    let hash = PasswordHasher::new(config.auth.bcrypt_cost).hash(&password.0);
    Some(hash.expect("the password's length and the cost are valid"))
}

/// Warns of blanks around the password, which are part of it but invisible in its file.
pub(super) fn warn_of_blanks(bootstrap: &BootstrapConfig) {
    let password = bootstrap.initial_contents.root_password.as_ref();
    if password.is_some_and(|password| password.0.trim() != password.0) {
        tracing::warn!("--initial-root-password-file: the password begins or ends with a blank, which is part of it");
    }
}

/// Warns if the data that the member started with has another password, since tools that read the file are locked out.
pub(super) fn report_mismatch(config: &Config, permissions: Option<Arc<Permissions>>) {
    let (Some(password), Some(permissions)) = (&config.bootstrap.initial_contents.root_password, permissions) else {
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
