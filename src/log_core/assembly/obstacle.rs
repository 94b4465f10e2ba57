//! Why a member is not ready, and its advice to the operator. No advice deletes data (safety rule 64).

use std::fmt;

/// What a process waits for. The text goes to the log and to `/readyz`, and includes any advice.
///
/// `plan` returns an obstacle in `JoiningStep::Wait` for a joining member, and in `MemberStep::Unready` or `Withdraw`
/// for a running member. Only `ForeignVolume` is an error that ends the startup. Each variant needs an arm in
/// `tests/sim/src/cluster/site/advice.rs`, where a simulated operator follows the advice.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum Obstacle {
    #[error("waiting for {}: a cluster is founded only when all known members report being empty", .0.join(", "))]
    Silent(Vec<String>),
    #[error("waiting for calls from an existing cluster")]
    Listening,
    #[error(
        "waiting for {0}, which has another --initial-cluster, or differs in whether it has \
         --initial-root-password-file or --initial-snapshot; give all members the same flags"
    )]
    OtherFlags(String),
    #[error(
        "waiting for a member with data: a cluster has existed, so none is bootstrapped; check --data-dir and \
         --wal-dir, keep the copies on {}, and see docs/runbooks/lost-quorum.md",
        listed(.0)
    )]
    OldData(Vec<DataCopy>),
    #[error("waiting for {0}, whose data directory is a copy; restart it without its file member.candidate-*")]
    CopiedVolume(String),
    #[error(
        "the data directory belongs to the member {0}; return it if that member lacks it, or else move it elsewhere \
         to join anew; if that member has moved here, run `ringctl member update`"
    )]
    ForeignVolume(String),
    #[error("waiting for {0} to bootstrap the cluster")]
    AwaitsBootstrap(String),
    #[error("waiting for the cluster of {} to elect a leader", .0.join(", "))]
    NoLeader(Vec<String>),
    #[error(
        "waiting for the voters {}, which --initial-cluster lacks; keep all volumes and start them, and run `ringctl \
         member prune` before shrinking",
        .0.join(", ")
    )]
    Unpruned(Vec<String>),
    #[error("waiting for {} to reach this member at its peer URL", .0.join(", "))]
    Unreached(Vec<String>),
    #[error(
        "the members belong to several clusters, with copies on {}; correct --initial-cluster, or choose one cluster, \
         move the data of the other members elsewhere and restart them",
        listed(.0)
    )]
    SeveralClusters(Vec<DataCopy>),
    #[error("{}", .0.advice("DATA-DIR"))]
    MajorityLost(LostMajority),
}

/// The data that a peer has last reported.
#[derive(Clone, Debug, PartialEq)]
pub struct DataCopy {
    pub name: String,
    /// `None` for files that no member runs on.
    pub cluster_id: Option<u64>,
    /// The leader that the peer follows, which tells apart two clusters with the same ID.
    pub leader: u64,
    pub last_index: u64,
}

impl fmt::Display for DataCopy {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.cluster_id {
            Some(id) => write!(
                formatter,
                "{} (cluster {id:x}, leader {:x}, index {})",
                self.name, self.leader, self.last_index
            ),
            None => write!(formatter, "{} (set aside or incomplete)", self.name),
        }
    }
}

fn listed(copies: &[DataCopy]) -> String {
    Vec::from_iter(copies.iter().map(DataCopy::to_string)).join(", ")
}

/// A cluster that has no quorum unless lost volumes return.
#[derive(Clone, Debug, PartialEq)]
pub struct LostMajority {
    /// The names of the voters in whose seats other processes respond.
    pub lost: Vec<String>,
    /// The names of the voters and listed members that do not respond.
    pub silent: Vec<String>,
    /// The name of the voter with the newest log. `None` while a voter or a listed member is silent, because that
    /// member may be recovering already.
    pub survivor: Option<String>,
    pub copies: Vec<DataCopy>,
}

impl LostMajority {
    pub fn advice(&self, data_directory: &str) -> String {
        let remedy = match &self.survivor {
            Some(survivor) => format!(
                "run `ringctl recover --data-dir {data_directory}` on {survivor}, which restarts it as the only voter \
                 and loses the writes that it has not received"
            ),
            None if self.silent.is_empty() => "see docs/runbooks/salvage.md: no voter has a whole log".into(),
            None => format!(
                "start {}, after which this text names the next step",
                self.silent.join(", ")
            ),
        };
        let lost = self.lost.join(", ");
        let copies = listed(&self.copies);
        format!("a majority of the volumes is lost ({lost}); bring them back, or {remedy}; known copies: {copies}")
    }
}
