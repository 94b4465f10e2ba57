//! The settings of the member whose directory is converted, from its config file or its variables.

use ringd_config::parse::{self, CommandLineAction};
use ringd_config::values;
use std::error::Error;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};

/// The others affect neither a conversion nor a trial, and may be valid only together with the member's flags.
const VARIABLES: [&str; 8] = [
    "ETCD_CONFIG_FILE",
    "ETCD_MAX_REQUEST_BYTES",
    "ETCD_MAX_TXN_OPS",
    "ETCD_MEMORY_BUDGET",
    "ETCD_NAME",
    "ETCD_QUOTA_BACKEND_BYTES",
    "ETCD_VALUE_COMPRESSION",
    "ETCD_WAL_DIR",
];

/// The values of the server's flags of these names.
pub struct MemberSettings {
    /// `None` for the default, which says nothing about the member.
    pub name: Option<String>,
    pub max_request_bytes: usize,
    pub max_txn_ops: usize,
    pub memory_budget: u64,
    pub quota_backend_bytes: i64,
    pub value_compression: bool,
    pub wal_dir: Option<PathBuf>,
}

impl MemberSettings {
    /// Reads them as the server does: a config file overrides all variables.
    pub fn read(config_file: Option<&Path>) -> Result<MemberSettings, Box<dyn Error>> {
        let arguments = config_file
            .into_iter()
            .flat_map(|path| [OsStr::new("--config-file"), path.as_os_str()]);
        let variables = VARIABLES
            .into_iter()
            .filter_map(|name| Some((name.into(), std::env::var_os(name)?)));
        let CommandLineAction::Start(raw) = parse::read(arguments, variables)? else {
            unreachable!("no argument selects another action");
        };
        Ok(MemberSettings {
            name: Some(raw.get("name").to_string()).filter(|name| name != "default"),
            max_request_bytes: raw.get("max-request-bytes").parse()?,
            max_txn_ops: raw.get("max-txn-ops").parse()?,
            memory_budget: ringd_config::memory_budget(raw.get("memory-budget"))?,
            quota_backend_bytes: raw.get("quota-backend-bytes").parse()?,
            value_compression: values::boolean(raw.get("value-compression"))?,
            wal_dir: Some(raw.path("wal-dir").to_path_buf()).filter(|path| !path.as_os_str().is_empty()),
        })
    }
}
