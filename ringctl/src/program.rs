//! The program that the binary acts as, which depends on the name it was started under.

use crate::{offline, online};
use clap::Command;
use clap_complete::Shell;
use ringd::config::{CLUSTER_VERSION, ETCD_VERSION};
use std::ffi::OsStr;
use std::path::Path;

const WRITE_OUT_HELP: &str =
    "Output format: fields, json, protobuf, simple or table; yaml for get, watch, history, dump-db and revert";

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

    /// The output of `completion`.
    pub fn completion(self, shell: Shell) -> Vec<u8> {
        let mut script = Vec::new();
        clap_complete::generate(shell, &mut self.command_tree(), self.name(), &mut script);
        script
    }

    /// All commands of the program.
    pub fn command_tree(self) -> Command {
        let tree = match self {
            Program::Ringctl => merge(online::command_tree(), &offline::command_tree())
                .mut_subcommand("compaction", |command| command.override_usage("<revision | latest>"))
                .mut_arg("write_out", |flag| flag.help(WRITE_OUT_HELP))
                .about("Client and offline tool for ringd and etcd"),
            Program::Etcdctl => online::etcdctl_command_tree(),
            Program::Etcdutl => offline::command_tree(),
        };
        tree.name(self.name())
    }
}

/// Adds the offline commands to the online tree, for help, suggestions and completion.
fn merge(mut tree: Command, offline: &Command) -> Command {
    for command in offline.get_subcommands() {
        let name = command.get_name();
        tree = match tree.find_subcommand(name) {
            None => {
                let timeout = offline.get_arguments().filter(|flag| flag.get_id() == "timeout");
                tree.subcommand(command.clone().args(timeout))
            }
            Some(_) => tree.mut_subcommand(name, |shared| {
                let flags = command.get_arguments().filter(|flag| !flag.is_positional());
                let flags = flags.map(|flag| flag.clone().required(false));
                shared.args(flags).subcommands(command.get_subcommands())
            }),
        };
    }
    tree
}
