//! The command line of the `control-plane` scenario.

use crate::flags::{ADDRESS, or_zero, seconds, within};
use crate::process::ServerProcessIds;
use crate::resource::KubeResourceKind;
use std::net::SocketAddr;
use std::path::PathBuf;

const NODES_MAX: u64 = 3_000_000;

/// Creates the objects of a Kubernetes cluster that the store lacks, then behaves as its three apiservers: per node a
/// Lease renewal every 10 s and a Node update every 5 minutes, one pod write per 100 nodes and second, Events on
/// leases, consistent reads, watches with progress requests, and compactions.
/// Prints JSON on stdout and a summary on stderr. Exits with 1 when a connection failed, a read was stale, or an event
/// was lost, out of order or wrong. After a late or failed request it exits with 0, and "aborted" has the reason.
#[derive(Debug, clap::Parser)]
#[command(verbatim_doc_comment)]
pub struct Options {
    /// The server, or three, separated by commas, one for each apiserver
    #[arg(long, visible_alias = "address", default_value = ADDRESS, value_delimiter = ',')]
    pub endpoints: Vec<SocketAddr>,
    /// The server's process IDs, separated by commas, for its CPU time and memory
    #[arg(long)]
    pub process: Option<ServerProcessIds>,
    /// The server's data directory, for its size
    #[arg(long)]
    pub data_dir: Option<PathBuf>,
    #[arg(long, default_value = "5000", value_parser = within(3..=NODES_MAX))]
    pub nodes: u64,
    /// Enlarges the store and the lists, but not the rate of requests
    #[arg(long, default_value = "4", value_parser = within(1..=1000_u64))]
    pub pods_per_node: u64,
    /// After the warm-up, all apiservers drop their watches, list everything and watch again; the measurement lasts at
    /// least until their watches have caught up
    #[arg(long)]
    pub relist: bool,
    /// Seconds of load before the measurement
    #[arg(long, default_value = "5", value_parser = seconds(0.0..=1e6))]
    pub warm_up: f64,
    /// Measured; 0 only creates the objects
    #[arg(long, default_value = "30", value_parser = or_zero(seconds(0.1..=1e6)))]
    pub seconds: f64,
    /// Seconds between compactions, each to the revision of the previous one; 0 for none
    #[arg(long, default_value = "120", value_parser = or_zero(seconds(0.1..=1e6)))]
    pub compact_interval: f64,
    /// Seconds until an Event expires
    #[arg(long, default_value = "120", value_parser = seconds(0.1..=1e6))]
    pub event_ttl: f64,
    /// Ends the run early when a request is this many seconds late
    #[arg(long, default_value = "30", value_parser = seconds(0.1..=1e6))]
    pub abort_after: f64,
    /// Ends it once the p99 of heartbeats or of the event delay over all of --seconds is certain to exceed this many
    /// seconds; 0 for never
    #[arg(long, default_value = "0", value_parser = seconds(0.0..=1e6))]
    pub abort_p99: f64,
    /// Of keys and values; a store can be reused only with the seed that loaded it
    #[arg(long, default_value = "1")]
    pub seed: u64,
}

impl Options {
    /// The objects of a resource that exist throughout a run.
    pub fn objects(&self, resource: KubeResourceKind) -> u64 {
        match resource {
            KubeResourceKind::Leases | KubeResourceKind::Nodes => self.nodes,
            KubeResourceKind::Pods => self.nodes * self.pods_per_node,
            KubeResourceKind::Events => 0,
        }
    }

    /// Writes per second.
    pub fn write_rate(&self, resource: KubeResourceKind) -> f64 {
        let per_node = match resource {
            KubeResourceKind::Leases => 1.0 / 10.0,
            KubeResourceKind::Nodes => 1.0 / 300.0,
            KubeResourceKind::Pods | KubeResourceKind::Events => 1.0 / 100.0,
        };
        self.nodes as f64 * per_node
    }

    /// Gets per second: one for three writes, so that they are a quarter of all calls. Events are never read, and their
    /// share goes to the pods.
    pub fn get_rate(&self, resource: KubeResourceKind) -> f64 {
        match resource {
            KubeResourceKind::Leases | KubeResourceKind::Nodes => self.write_rate(resource) / 3.0,
            KubeResourceKind::Pods => (self.write_rate(resource) + self.write_rate(KubeResourceKind::Events)) / 3.0,
            KubeResourceKind::Events => 0.0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<Options, clap::Error> {
        crate::flags::parse("", &crate::flags::words(text), &[])
    }

    #[test]
    fn switches_take_an_optional_value() {
        let options = parse("--relist --nodes 9").unwrap();
        assert!(options.relist && options.nodes == 9);
        assert!(!parse("--relist 0").unwrap().relist);
    }

    #[test]
    fn a_quarter_of_all_calls_are_gets() {
        let options = parse("--nodes 3000").unwrap();
        let writes: f64 = KubeResourceKind::ALL
            .map(|resource| options.write_rate(resource))
            .iter()
            .sum();
        let gets: f64 = KubeResourceKind::ALL
            .map(|resource| options.get_rate(resource))
            .iter()
            .sum();
        assert!((writes - 370.0).abs() < 1e-9 && (gets / (gets + writes) - 0.25).abs() < 1e-9);
    }

    #[test]
    fn more_pods_per_node_add_objects_but_no_writes() {
        let options = parse("--nodes 50000 --pods-per-node 40").unwrap();
        assert_eq!(options.objects(KubeResourceKind::Pods), 2_000_000);
        assert_eq!(options.write_rate(KubeResourceKind::Pods).round(), 500.0);
    }

    #[test]
    fn invalid_flags_are_rejected() {
        for flags in [
            "--nodes 0",
            "--nodes",
            "--pods-per-node 0",
            "--nodes --relist",
            "--seconds nan",
            "--relist maybe",
            "--x 1",
        ] {
            assert!(parse(flags).is_err(), "{flags}");
        }
    }
}
