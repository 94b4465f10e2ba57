//! What the online commands have in common: etcdctl's global flags (`cli`), the connection to a cluster (`connect`),
//! exit codes (`failure`) and output formats (`print`). The commands themselves are in `crate::commands`.

pub(crate) mod cli;
pub(crate) mod connect;
pub(crate) mod exec;
pub(crate) mod failure;
pub(crate) mod go;
pub(crate) mod http;
pub(crate) mod invocation;
mod json;
pub(crate) mod load;
pub(crate) mod log;
pub(crate) mod metrics;
pub(crate) mod password;
pub(crate) mod permissions;
pub(crate) mod print;
pub(crate) mod program;
pub(crate) mod readiness;
pub(crate) mod roles;
pub(crate) mod shell;
pub(crate) mod target;
pub(crate) mod terminal;
pub(crate) mod tls_check;
pub(crate) mod tls_flags;
