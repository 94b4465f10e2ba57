//! What the online commands have in common: etcdctl's global flags (`cli`), the connection to a cluster (`connect`),
//! exit codes (`failure`) and output formats (`print`). The commands themselves are in `ringctl::commands`.
//!
//! The offline commands share the syntax of the command line and the exit codes.

#![deny(clippy::print_stderr)]
#![warn(unreachable_pub)]

pub mod cli;
pub mod connect;
pub mod exec;
pub mod failure;
pub mod go;
pub mod http;
pub mod invocation;
mod json;
pub mod load;
pub mod log;
pub mod metrics;
pub mod password;
pub mod permissions;
pub mod print;
pub mod program;
pub mod readiness;
pub mod roles;
pub mod shell;
pub mod target;
pub mod terminal;
pub mod tls_check;
pub mod tls_flags;
