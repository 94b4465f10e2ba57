//! The command line of the `flow` scenario.

use crate::flags::{ADDRESS, seconds, within};
use std::net::SocketAddr;

pub const NAMESPACES: u64 = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Calls {
    /// Puts every object once, which the others need
    Create,
    /// Alternates an update by a Txn on the mod_revision with a linearizable get
    Quiet,
    /// Puts without a compare
    Writes,
}

/// Calls for the objects of one resource: values of 10 KB, in ten namespaces.
/// Prints "ready" when the calls begin, and then JSON. Failed calls are counted and not repeated; in the latencies they
/// count as the whole deadline. Broken connections are opened again.
#[derive(Debug, clap::Parser)]
#[command(verbatim_doc_comment)]
pub struct Options {
    #[arg(long, default_value = ADDRESS)]
    pub address: SocketAddr,
    /// Of the resource
    #[arg(long, default_value = "/registry/pods/")]
    pub prefix: String,
    /// Objects, a multiple of 10
    #[arg(long, default_value = "2000", value_parser = within(1..=1_000_000_u64))]
    pub keys: u64,
    /// Random bytes in every version, as with encryption at rest
    #[arg(long)]
    pub incompressible: bool,
    #[arg(long, default_value = "quiet")]
    pub calls: Calls,
    #[arg(long, default_value = "1", value_parser = within(1..=1000_usize))]
    pub connections: usize,
    /// Calls in flight on each connection, at most
    #[arg(long, default_value = "64", value_parser = within(1..=10_000_usize))]
    pub streams: usize,
    /// Calls due per second (an open loop); one that finds no free stream is not sent. Without it, a closed loop, whose
    /// last calls are awaited and counted
    #[arg(long, value_parser = within(0.1..=1e6))]
    pub rate: Option<f64>,
    /// Seconds after which a call is cancelled; the grpc-timeout of all calls
    #[arg(long, default_value = "5", value_parser = seconds(0.1..=3600.0))]
    pub deadline: f64,
    /// Seconds before the measurement
    #[arg(long, default_value = "0", value_parser = seconds(0.0..=1e6))]
    pub warm_up: f64,
    /// Measured
    #[arg(long, default_value = "10", value_parser = seconds(0.1..=1e6))]
    pub seconds: f64,
}
