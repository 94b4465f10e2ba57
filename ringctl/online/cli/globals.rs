//! The flags that every online command accepts.

use crate::go::parse_duration;
use clap::ArgAction;
use std::time::Duration;

#[derive(clap::Args, Clone)]
pub struct GlobalFlags {
    /// Comma-separated client URLs of the members
    #[arg(long, global = true, default_value = "127.0.0.1:2379")]
    endpoints: Vec<String>,
    /// Fail unless the cluster has this ID, and with ID@HOSTNAME, unless this is that machine
    #[arg(long, global = true)]
    pub(crate) expect_cluster: Option<String>,
    /// Print the settings and the client's debug log
    #[arg(long, global = true)]
    pub(crate) debug: bool,
    /// Output format: fields, json, protobuf, simple or table
    #[arg(short, long, global = true, default_value = "simple")]
    pub(crate) write_out: String,
    /// Print keys, values and IDs in hexadecimal
    #[arg(long, global = true)]
    pub(crate) hex: bool,
    /// Timeout for connecting and logging in with --user
    #[arg(long, global = true, default_value = "2s", value_parser = parse_duration)]
    pub dial_timeout: Duration,
    /// Timeout for a short-running command
    #[arg(long, global = true, default_value = "5s", value_parser = parse_duration)]
    pub command_timeout: Duration,
    /// Interval of keepalive pings; 0 disables them, and less than 10s counts as 10s
    #[arg(long, global = true, default_value = "2s", value_parser = parse_duration)]
    pub(crate) keepalive_time: Duration,
    /// Timeout for the response to a keepalive ping
    #[arg(long, global = true, default_value = "6s", value_parser = parse_duration)]
    pub(crate) keepalive_timeout: Duration,
    /// Size limit of a request; 0 means 2 MiB
    #[arg(long, global = true, default_value = "0")]
    pub max_request_bytes: i64,
    /// Size limit of a response; 0 means 2 GiB
    #[arg(long, global = true, default_value = "0")]
    pub max_recv_bytes: i64,
    /// Use plaintext for endpoints without a scheme, unless a TLS flag is set
    #[arg(long, global = true, default_value = "true", action = ArgAction::Set)]
    pub(crate) insecure_transport: bool,
    /// Accept SRV records of plaintext endpoints
    #[arg(long, global = true, default_value = "true", action = ArgAction::Set)]
    pub(crate) insecure_discovery: bool,
    /// Do not verify the server's certificate; for tests only
    #[arg(long, global = true)]
    pub(crate) insecure_skip_tls_verify: bool,
    /// Client certificate file
    #[arg(long, global = true)]
    pub(crate) cert: Option<String>,
    /// Private key file of the client certificate
    #[arg(long, global = true)]
    pub(crate) key: Option<String>,
    /// CA bundle that verifies the server's certificate
    #[arg(long, global = true)]
    pub(crate) cacert: Option<String>,
    /// JWT to authenticate with, instead of --user
    #[arg(long, global = true, default_value = "")]
    pub(crate) auth_jwt_token: String,
    /// NAME or NAME:PASSWORD to log in with; prompts for a missing password
    #[arg(long, global = true, default_value = "")]
    pub(crate) user: String,
    /// Password; --user is then only the name
    #[arg(long, global = true, default_value = "")]
    pub(crate) password: String,
    /// Domain whose SRV records list the endpoints
    #[arg(short = 'd', long, global = true, default_value = "")]
    pub(crate) discovery_srv: String,
    /// Suffix of the service name in the SRV records
    #[arg(long, global = true, default_value = "")]
    pub(crate) discovery_srv_name: String,
    /// Whether the command is one that etcdctl lacks.
    #[arg(skip)]
    pub is_own_command: bool,
    /// Whether the program runs under the name `etcdctl`, where it keeps etcdctl's pitfalls.
    #[arg(skip)]
    pub is_etcdctl: bool,
}

impl GlobalFlags {
    /// The endpoints of all `--endpoints` flags.
    pub(crate) fn listed_endpoints(&self) -> Vec<String> {
        let endpoints = self.endpoints.iter().flat_map(|list| ringd_config::input::list(list));
        let endpoints = endpoints.map(|endpoint| endpoint.trim_matches('"').to_string());
        endpoints.filter(|text| !text.is_empty()).collect()
    }
}
