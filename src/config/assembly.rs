//! The flags with which a cluster starts without an operator: `--initial-cluster-state=auto`, a root password and a
//! backup.

use super::raw::RawConfig;
use super::{ConfigError, boolean, cluster, input, unsigned};
use crate::limits::PASSWORD_MAX_BYTES;
use std::fmt;
use std::path::PathBuf;

/// What a new cluster starts with.
#[derive(Clone, Debug, Default)]
pub struct InitialContents {
    /// `--initial-root-password-file`.
    pub root_password: Option<RootPassword>,
    /// `--enforce-root-password`.
    pub enforces_root_password: bool,
    pub snapshot: Option<InitialSnapshot>,
    /// `--keep-revisions`.
    pub keeps_revisions: bool,
}

/// A password that is never printed.
#[derive(Clone)]
pub struct RootPassword(pub String);

impl fmt::Debug for RootPassword {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("<redacted>")
    }
}

/// `--initial-snapshot` and `--initial-snapshot-bump-revision`.
#[derive(Clone, Debug)]
pub struct InitialSnapshot {
    pub path: PathBuf,
    pub revision: RestoredRevision,
}

/// The revision at which a cluster continues after a restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestoredRevision {
    /// Above any that a client can have seen. The new cluster chooses it before it serves, and compacts its history.
    AboveSeen,
    /// As with etcdutl: the backup's revision plus this amount. Unless that is 0, the history counts as compacted.
    BumpedBy(i64),
}

impl InitialContents {
    pub(super) fn from_raw(raw: &RawConfig) -> Result<InitialContents, ConfigError> {
        let root_password = root_password(raw)?;
        let enforces_root_password = boolean(raw, "enforce-root-password")?;
        if enforces_root_password && root_password.is_none() {
            let message = "--enforce-root-password requires --initial-root-password-file";
            return Err(ConfigError::new(message.to_string()));
        }
        let keeps_revisions = boolean(raw, "keep-revisions")?;
        Ok(InitialContents {
            root_password,
            enforces_root_password,
            snapshot: snapshot(raw, keeps_revisions)?,
            keeps_revisions,
        })
    }
}

fn root_password(raw: &RawConfig) -> Result<Option<RootPassword>, ConfigError> {
    let path = raw.path("initial-root-password-file");
    if path.as_os_str().is_empty() {
        return Ok(None);
    }
    let invalid =
        |problem: String| ConfigError::new(format!("--initial-root-password-file: {}: {problem}", path.display()));
    let bytes = std::fs::read(path).map_err(|error| invalid(error.to_string()))?;
    let password = input::secret(&bytes).map_err(|error| invalid(error.to_string()))?;
    if password.len() > PASSWORD_MAX_BYTES {
        return Err(invalid(format!(
            "the password is longer than {PASSWORD_MAX_BYTES} bytes"
        )));
    }
    Ok(Some(RootPassword(password)))
}

fn snapshot(raw: &RawConfig, keeps_revisions: bool) -> Result<Option<InitialSnapshot>, ConfigError> {
    let invalid = |message: &str| Err(ConfigError::new(message.to_string()));
    let path = raw.path("initial-snapshot").to_path_buf();
    let bump_revision = unsigned(raw, "initial-snapshot-bump-revision")? as i64;
    if path.as_os_str().is_empty() {
        return match bump_revision {
            0 => Ok(None),
            _ => invalid("--initial-snapshot-bump-revision requires --initial-snapshot"),
        };
    }
    if !cluster::is_auto(raw) {
        return invalid("--initial-snapshot requires --initial-cluster-state=auto; or use `ringctl snapshot restore`");
    }
    let revision = match (bump_revision, keeps_revisions) {
        (0, false) => RestoredRevision::AboveSeen,
        (1.., true) => return invalid("--initial-snapshot-bump-revision contradicts --keep-revisions"),
        _ => RestoredRevision::BumpedBy(bump_revision),
    };
    Ok(Some(InitialSnapshot { path, revision }))
}
