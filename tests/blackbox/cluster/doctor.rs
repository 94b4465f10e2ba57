//! `ringctl status`, `doctor` and its bundle, against ringd, etcd and mixed clusters.

mod bundle;
mod findings;
mod harness;
mod security;
mod status;
