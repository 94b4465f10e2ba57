//! `--value-deltas`: when updates are written to the log as delta entries.

use super::ConfigError;

/// When a member proposes delta entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ValueDeltas {
    /// `auto`: while the cluster feature `deltas` is on, and the cluster has another member.
    Auto,
    /// `always`: also as the only member.
    Always,
    /// `never`: the member does not advertise the feature, so no delta entry reaches its WAL.
    Never,
}

impl ValueDeltas {
    pub(super) fn from_text(text: &str) -> Result<ValueDeltas, ConfigError> {
        match text {
            "auto" => Ok(ValueDeltas::Auto),
            "always" => Ok(ValueDeltas::Always),
            "never" => Ok(ValueDeltas::Never),
            _ => Err(ConfigError::new(format!(
                "--value-deltas: {text:?} is not one of auto, always, never"
            ))),
        }
    }
}
