//! `--enable-distributed-tracing` and related flags.

use super::raw::RawConfig;
use super::values::NetAddress;
use super::{ConfigError, boolean, integer};

/// The denominator of the trace sampling rate.
const MILLION: i64 = 1_000_000;

/// The span collector and sampling settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DistributedTracing {
    /// `--distributed-tracing-address`.
    pub collector: NetAddress,
    /// `--distributed-tracing-service-name`.
    pub service: String,
    /// `--distributed-tracing-instance-id`; empty for none.
    pub instance: String,
    /// `--distributed-tracing-sampling-rate`: samples per million calls, for calls without a sampling decision.
    pub sampling_rate: u32,
}

impl DistributedTracing {
    /// Returns `None` if tracing is disabled. As in etcd, the other tracing flags are then not validated.
    pub(super) fn from_raw(raw: &RawConfig) -> Result<Option<DistributedTracing>, ConfigError> {
        if !boolean(raw, "enable-distributed-tracing")? {
            return Ok(None);
        }
        let address = raw.get("distributed-tracing-address");
        let collector = NetAddress::from_grpc_target(address).map_err(|problem| {
            let text = format!("--distributed-tracing-address: {address:?}: {problem}; give the collector's host:port");
            ConfigError::new(text)
        })?;
        let rate = integer(raw, "distributed-tracing-sampling-rate")?;
        if !(0..=MILLION).contains(&rate) {
            let text = format!("--distributed-tracing-sampling-rate: {rate} is not between 0 and {MILLION}");
            return Err(ConfigError::new(text));
        }
        Ok(Some(DistributedTracing {
            collector,
            service: raw.get("distributed-tracing-service-name").to_string(),
            instance: raw.get("distributed-tracing-instance-id").to_string(),
            sampling_rate: rate as u32,
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parse::{CommandLineAction, read};

    fn tracing(flags: &[&str]) -> Result<Option<DistributedTracing>, String> {
        match read(flags, []) {
            Ok(CommandLineAction::Start(raw)) => DistributedTracing::from_raw(&raw).map_err(|error| error.to_string()),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn defaults_and_validation_match_etcd() {
        let rate = "--distributed-tracing-sampling-rate=1000001";
        assert_eq!(tracing(&[rate]), Ok(None));
        let enabled = "--enable-distributed-tracing";
        let found = tracing(&[enabled]).unwrap().unwrap();
        assert_eq!(
            (found.collector.to_string().as_str(), found.sampling_rate),
            ("localhost:4317", 0)
        );
        assert_eq!((found.service.as_str(), found.instance.as_str()), ("etcd", ""));
        for flag in [
            rate,
            "--distributed-tracing-sampling-rate=-1",
            "--distributed-tracing-address=collector:",
        ] {
            let error = tracing(&[enabled, flag]).unwrap_err();
            assert!(error.starts_with(flag.split('=').next().unwrap()), "{error}");
        }
    }
}
