//! The gateway's command line. As in etcd, flags may precede `start`, and have no environment variables.

use ringd_config::urls::UrlError;
use ringd_config::values::{self, NetAddress};
use ringd_config::{ConfigError, input};
use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

pub const HELP: &str = "\
Usage: ringd gateway start [flags]      forward TCP connections to the members of a cluster

  --listen-addr 127.0.0.1:23790
      address to listen on
  --endpoints 127.0.0.1:2379
      client addresses or URLs of the members
  --retry-delay 1m
      how often to dial the endpoints that failed; they are avoided meanwhile, as long as another works
  --discovery-srv
      domain whose _etcd-client-ssl and _etcd-client SRV records replace --endpoints
  --discovery-srv-name
      suffix of those service names
  --trusted-ca-file
      CAs with which to verify that the discovered endpoints have a certificate for that domain
  --insecure-discovery false
      use discovered endpoints without verifying them
";

/// Why a flag is refused.
#[derive(Debug, thiserror::Error)]
enum FlagError {
    #[error("flag needs an argument")]
    NoArgument,
    #[error("no endpoints found")]
    NoEndpoints,
    #[error("{0:?}: {1}")]
    Endpoint(String, UrlError),
    #[error(transparent)]
    Address(#[from] UrlError),
    #[error(transparent)]
    Value(#[from] input::ValueError),
    #[error("unknown flag or command; see ringd gateway --help")]
    Unknown,
}

/// The flags of `ringd gateway start`.
#[derive(Debug)]
pub struct GatewayConfig {
    pub(super) listen: NetAddress,
    pub(super) endpoints: Vec<NetAddress>,
    pub(super) retry_delay: Duration,
    pub(super) domain: String,
    pub(super) service_suffix: String,
    pub(super) trusted_ca: Option<PathBuf>,
    pub(super) is_discovery_insecure: bool,
}

impl GatewayConfig {
    /// Parses the arguments after `gateway`; `None` if they ask for the help.
    pub fn parse(arguments: impl Iterator<Item = OsString>) -> Result<Option<GatewayConfig>, ConfigError> {
        let arguments: Result<Vec<String>, _> = arguments.map(OsString::into_string).collect();
        let arguments = arguments.map_err(|argument| ConfigError::new(format!("{argument:?} is not UTF-8")))?;
        // A script that was saved with CRLF leaves a carriage return on its last argument.
        let arguments = Vec::from_iter(arguments.iter().map(|each| each.trim_end_matches('\r').to_string()));
        let local = |port| NetAddress::Tcp {
            host: "127.0.0.1".to_string(),
            port,
        };
        let mut config = GatewayConfig {
            listen: local(23790),
            endpoints: Vec::new(),
            retry_delay: Duration::from_secs(60),
            domain: String::new(),
            service_suffix: String::new(),
            trusted_ca: None,
            is_discovery_insecure: false,
        };
        let mut is_started = false;
        let mut arguments = arguments.iter().map(String::as_str);
        while let Some(argument) = arguments.next() {
            match argument {
                "-h" | "--help" => return Ok(None),
                "start" => is_started = true,
                "--insecure-discovery" => config.is_discovery_insecure = true,
                _ => {
                    let (flag, value) = match argument.split_once('=') {
                        Some((flag, value)) => (flag, Some(value)),
                        None => (argument, arguments.next()),
                    };
                    let set = config.set(flag, value);
                    set.map_err(|problem| ConfigError::new(format!("gateway: {flag}: {problem}")))?;
                }
            }
        }
        if config.endpoints.is_empty() {
            config.endpoints.push(local(2379));
        }
        Ok(is_started.then_some(config))
    }

    fn set(&mut self, flag: &str, value: Option<&str>) -> Result<(), FlagError> {
        let value = value.ok_or(FlagError::NoArgument);
        match flag {
            "--listen-addr" => self.listen = NetAddress::from_address(value?)?,
            "--endpoints" => {
                let listed = input::list(value?);
                if listed.is_empty() {
                    return Err(FlagError::NoEndpoints);
                }
                for text in &listed {
                    let address = if text.contains("://") {
                        NetAddress::for_dial(text)
                    } else {
                        NetAddress::from_address(text)
                    };
                    self.endpoints
                        .push(address.map_err(|problem| FlagError::Endpoint(text.to_string(), problem))?);
                }
            }
            "--retry-delay" => self.retry_delay = input::duration(value?)?,
            "--discovery-srv" => self.domain = value?.to_string(),
            "--discovery-srv-name" => self.service_suffix = value?.to_string(),
            "--trusted-ca-file" => self.trusted_ca = Some(value?).filter(|path| !path.is_empty()).map(PathBuf::from),
            "--insecure-discovery" => self.is_discovery_insecure = values::boolean(value?)?,
            _ => return Err(FlagError::Unknown),
        }
        Ok(())
    }
}
