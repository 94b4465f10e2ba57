//! `ringctl status`, `doctor` and its bundle, against ringd, etcd and mixed clusters.

mod bundle;
mod certificates;
mod copies;
mod findings;
mod harness;
mod random;
mod resources;
mod security;
mod status;
mod topology;
