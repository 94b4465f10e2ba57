//! `ringctl status`, `doctor` and its bundle, against ringd, etcd and mixed clusters.

mod bundle;
mod certificates;
mod clients;
mod copies;
mod cures;
mod etcd_members;
mod findings;
mod harness;
mod old_etcd;
mod random;
mod resources;
mod security;
mod slow_writes;
mod status;
mod topology;
