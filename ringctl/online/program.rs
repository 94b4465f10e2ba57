//! The program that the binary acts as, which depends on the name it was started under.

use clap::Command;
use clap_complete::Shell;
use ringd_config::{CLUSTER_VERSION, ETCD_VERSION};
use std::ffi::OsStr;
use std::path::Path;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Program {
    /// Invoked as `ringctl`, which has the commands of both etcdctl and etcdutl.
    Ringctl,
    /// Invoked as `etcdctl`: only the online commands, for a running cluster.
    Etcdctl,
    /// Invoked as `etcdutl`: only the offline commands, for backups and data directories.
    Etcdutl,
}

impl Program {
    /// Selects the program by `argv[0]`.
    pub fn invoked_as(path: &OsStr) -> Program {
        match Path::new(path).file_name().and_then(OsStr::to_str) {
            Some("etcdctl") => Program::Etcdctl,
            Some("etcdutl") => Program::Etcdutl,
            _ => Program::Ringctl,
        }
    }

    pub fn name(self) -> &'static str {
        match self {
            Program::Ringctl => "ringctl",
            Program::Etcdctl => "etcdctl",
            Program::Etcdutl => "etcdutl",
        }
    }

    /// The output of `version`. Run as etcdctl or etcdutl, it reports etcd's version, by which scripts choose their
    /// flags.
    pub fn version(self) -> String {
        let version = match self {
            Program::Ringctl => env!("CARGO_PKG_VERSION"),
            Program::Etcdctl | Program::Etcdutl => ETCD_VERSION,
        };
        let (api, _) = CLUSTER_VERSION.rsplit_once('.').unwrap_or((CLUSTER_VERSION, ""));
        format!("{} version: {version}\nAPI version: {api}\n", self.name())
    }

    /// The output of `completion`. `tree` has all commands of the program.
    pub fn completion(self, shell: Shell, mut tree: Command) -> Vec<u8> {
        let mut script = Vec::new();
        clap_complete::generate(shell, &mut tree, self.name(), &mut script);
        script
    }
}
