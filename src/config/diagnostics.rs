//! `--audit-log` with its related flags, `--metrics-prefixes` and `--warning-unary-request-duration`.

use super::log::LogRotation;
use super::raw::RawConfig;
use super::{ConfigError, duration, input};
use crate::limits::METRICS_PATTERNS_MAX;
use std::path::PathBuf;
use std::time::Duration;

/// The settings of the audit log, of `request stats` and of the per-key-prefix metrics.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiagnosticsConfig {
    /// The audit log, if `--audit-log` is set.
    pub audit: Option<AuditConfig>,
    /// `--metrics-prefixes`, without duplicates.
    pub metrics_prefixes: Vec<String>,
    /// `--warning-unary-request-duration`.
    pub slow_unary_threshold: Duration,
}

/// The settings of the audit log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuditConfig {
    /// `--audit-log`.
    pub path: PathBuf,
    /// `--audit-log-prefixes`; empty for all keys.
    pub prefixes: Vec<String>,
    /// `--audit-log-rotation-config-json`.
    pub rotation: LogRotation,
}

impl DiagnosticsConfig {
    pub(super) fn from_raw(raw: &RawConfig) -> Result<DiagnosticsConfig, ConfigError> {
        Ok(DiagnosticsConfig {
            audit: audit(raw)?,
            slow_unary_threshold: match duration(raw, "warning-unary-request-duration")? {
                Duration::ZERO => Duration::from_millis(300),
                threshold => threshold,
            },
            metrics_prefixes: metrics_prefixes(raw.get("metrics-prefixes"))?,
        })
    }
}

fn audit(raw: &RawConfig) -> Result<Option<AuditConfig>, ConfigError> {
    let path = raw.get("audit-log");
    let prefixes = input::prefix_list(raw.get("audit-log-prefixes"));
    if path.is_empty() {
        return match prefixes.is_empty() {
            true => Ok(None),
            false => Err(ConfigError::new(
                "--audit-log-prefixes needs --audit-log=FILE".to_string(),
            )),
        };
    }
    let rotation = LogRotation::parse(raw.get("audit-log-rotation-config-json"))
        .map_err(|problem| ConfigError::new(format!("--audit-log-rotation-config-json: {problem}")))?;
    Ok(Some(AuditConfig {
        path: path.into(),
        prefixes,
        rotation,
    }))
}

fn metrics_prefixes(text: &str) -> Result<Vec<String>, ConfigError> {
    let invalid = |problem: String| ConfigError::new(format!("--metrics-prefixes: {problem}"));
    let mut patterns = Vec::new();
    for pattern in input::prefix_list(text) {
        input::check_grouping_pattern(&pattern).map_err(|problem| invalid(format!("{pattern:?}: {problem}")))?;
        if !patterns.contains(&pattern) {
            patterns.push(pattern);
        }
    }
    match patterns.len() {
        ..=METRICS_PATTERNS_MAX => Ok(patterns),
        count => Err(invalid(format!(
            "{count} prefixes exceed the limit of {METRICS_PATTERNS_MAX}; use * for a level, as in /registry/*/"
        ))),
    }
}
