//! `--flow-weights` and `--flow-rate-limits`.

use super::raw::RawConfig;
use super::{ConfigError, input};
use crate::limits::{FLOW_RULES_MAX, FLOW_WEIGHT_MAX};
use ringd_keys::PREFIX_BYTES_MAX;

/// The requests that a weight or a rate limit applies to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FlowSelector {
    Prefix(String),
    User(String),
}

/// A limit per second, above zero.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rate {
    Calls(u64),
    /// Bytes of requests.
    Bytes(u64),
}

/// The operator's settings of flow control.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FlowConfig {
    pub weights: Vec<(FlowSelector, u32)>,
    pub rate_limits: Vec<(FlowSelector, Rate)>,
}

impl FlowConfig {
    pub(super) fn from_raw(raw: &RawConfig) -> Result<FlowConfig, ConfigError> {
        Ok(FlowConfig {
            weights: rules(raw, "flow-weights", weight)?,
            rate_limits: rules(raw, "flow-rate-limits", rate)?,
        })
    }
}

/// Why an entry of `--flow-weights` or `--flow-rate-limits` is invalid.
#[derive(Debug, thiserror::Error)]
enum RuleError {
    #[error("expected PREFIX=VALUE or user:NAME=VALUE")]
    NoValue,
    #[error("a prefix has at most {max} bytes", max = PREFIX_BYTES_MAX)]
    LongPrefix,
    #[error("the prefix or user is empty")]
    EmptySelector,
    #[error(transparent)]
    Pattern(#[from] input::PatternError),
    #[error("a weight is a whole number from 1 to {max}", max = FLOW_WEIGHT_MAX)]
    InvalidWeight,
    #[error("a rate limit takes no *; name each prefix, which covers all keys below it")]
    StarInRateLimit,
    #[error("a rate is above 0: calls per second, such as 500, or bytes, such as 10MiB")]
    InvalidRate,
}

type ParseValue<T> = fn(&FlowSelector, &str) -> Result<T, RuleError>;

fn rules<T>(raw: &RawConfig, flag: &str, parse: ParseValue<T>) -> Result<Vec<(FlowSelector, T)>, ConfigError> {
    let entries = input::pair_list(raw.get(flag), |value| input::size(without_period(value)).is_ok());
    if entries.len() > FLOW_RULES_MAX {
        return Err(ConfigError::new(format!(
            "--{flag} has more than {FLOW_RULES_MAX} entries"
        )));
    }
    let rule = |entry: &str| {
        let (name, value) = entry.rsplit_once('=').ok_or(RuleError::NoValue)?;
        let selector = match name.trim().split_at_checked("user:".len()) {
            Some((tag, user)) if tag.eq_ignore_ascii_case("user:") => FlowSelector::User(user.trim().to_string()),
            _ if name.len() > PREFIX_BYTES_MAX => return Err(RuleError::LongPrefix),
            _ => FlowSelector::Prefix(name.trim().to_string()),
        };
        if matches!(&selector, FlowSelector::Prefix(name) | FlowSelector::User(name) if name.is_empty()) {
            return Err(RuleError::EmptySelector);
        }
        parse(&selector, value.trim()).map(|value| (selector, value))
    };
    let named = |entry: &String| rule(entry).map_err(|why| ConfigError::new(format!("--{flag}: {entry:?}: {why}")));
    entries.iter().map(named).collect()
}

fn weight(selector: &FlowSelector, text: &str) -> Result<u32, RuleError> {
    if let FlowSelector::Prefix(pattern) = selector {
        input::check_grouping_pattern(pattern)?;
    }
    let weight = input::count(text)
        .ok()
        .and_then(|weight| u32::try_from(weight).ok())
        .filter(|weight| (1..=FLOW_WEIGHT_MAX).contains(weight));
    weight.ok_or(RuleError::InvalidWeight)
}

fn rate(selector: &FlowSelector, text: &str) -> Result<Rate, RuleError> {
    if matches!(selector, FlowSelector::Prefix(prefix) if prefix.contains('*')) {
        return Err(RuleError::StarInRateLimit);
    }
    let text = without_period(text);
    // A size needs its B or i, because `10k` could mean either.
    let rate = match text.as_bytes().last() {
        Some(b'0'..=b'9') => input::count(text).ok().map(Rate::Calls),
        Some(b'B' | b'b' | b'I' | b'i') => input::size(text).ok().map(Rate::Bytes),
        _ => None,
    };
    let rate = rate.filter(|rate| !matches!(rate, Rate::Calls(0) | Rate::Bytes(0)));
    rate.ok_or(RuleError::InvalidRate)
}

/// A rate without its `/s`.
fn without_period(rate: &str) -> &str {
    let is_second = |unit: &str| {
        ["s", "sec", "second"]
            .iter()
            .any(|known| unit.trim().eq_ignore_ascii_case(known))
    };
    let parts = rate.split_once('/').filter(|(_, unit)| is_second(unit));
    parts.map_or(rate, |(amount, _)| amount.trim_end())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(argument: &str) -> Result<FlowConfig, String> {
        let read = crate::parse::read([argument], Vec::new()).map_err(|error| error.to_string())?;
        let crate::parse::CommandLineAction::Start(raw) = read else {
            panic!("{argument}")
        };
        FlowConfig::from_raw(&raw).map_err(|error| error.to_string())
    }

    #[test]
    fn rules_parse_in_any_case_and_with_spaces() {
        let prefix = |text: &str| FlowSelector::Prefix(text.into());
        let user = FlowSelector::User("Ann".into());
        let weights = parse("--flow-weights=/t/*/=2, User:Ann = 100,/a=b/=1").unwrap().weights;
        assert_eq!(
            weights,
            [(prefix("/t/*/"), 2), (user.clone(), 100), (prefix("/a=b/"), 1)]
        );
        let limits = parse("--flow-rate-limits=/a/=500/s,user:Ann=1.5mib")
            .unwrap()
            .rate_limits;
        assert_eq!(
            limits,
            [(prefix("/a/"), Rate::Calls(500)), (user, Rate::Bytes(3 << 19))]
        );
    }

    #[test]
    fn rates_take_any_separator_and_spelling() {
        let config = parse("--flow-rate-limits=/a/=10Mi /b/=1e3/s;user:a=10 MB/sec\n/c/=5").unwrap();
        let rates = Vec::from_iter(config.rate_limits.iter().map(|(_, rate)| *rate));
        assert_eq!(
            rates,
            [
                Rate::Bytes(10 << 20),
                Rate::Calls(1000),
                Rate::Bytes(10_000_000),
                Rate::Calls(5)
            ]
        );
    }

    #[test]
    fn invalid_rules_are_named() {
        for (argument, expected) in [
            ("--flow-weights=/a/", "\"/a/\": expected PREFIX=VALUE"),
            ("--flow-weights=user:=1", "is empty"),
            ("--flow-weights=/a/=0", "from 1 to 100"),
            ("--flow-weights=/a*=1", "followed by /"),
            ("--flow-rate-limits=/*/=1", "takes no *"),
            ("--flow-rate-limits=/a/=0", "above 0"),
            ("--flow-rate-limits=/a/=10k", "such as 10MiB"),
        ] {
            let error = parse(argument).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }
}
