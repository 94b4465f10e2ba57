//! Scripted simulations: canaries, rare events and regressions. Each line of a script is one phase.
//!
//! `RINGD_CLUSTER_SEEDS` and `RINGD_SIM_SEEDS` select other seeds for the clusters and for the single member.

mod checkers;
#[rustfmt::skip]
mod cluster;
#[rustfmt::skip]
mod lineage;
mod linearizability;
#[rustfmt::skip]
mod member;
#[rustfmt::skip]
mod site;
