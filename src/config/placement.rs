//! `--connection-placement`: how client connections are divided among the serve cores.

use super::ConfigError;

/// How client connections are divided among the serve cores.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PlacementPolicy {
    /// `fill`: as few cores as the load needs. Connections move as it changes.
    Fill,
    /// `spread`: all cores in turn. Connections never move.
    Spread,
    /// `rotate`: all cores in turn, and connections move all the time. For tests.
    Rotate,
}

impl PlacementPolicy {
    pub(super) fn from_text(text: &str) -> Result<PlacementPolicy, ConfigError> {
        match text {
            "fill" => Ok(PlacementPolicy::Fill),
            "spread" => Ok(PlacementPolicy::Spread),
            "rotate" => Ok(PlacementPolicy::Rotate),
            _ => Err(ConfigError::new(format!(
                "--connection-placement: {text:?} is not one of fill, spread, rotate"
            ))),
        }
    }
}
