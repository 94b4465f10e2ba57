//! Clusters of servers as child processes: of ringd, of etcd, or mixed.

use std::{collections::BTreeMap, process::Stdio, time::Duration};

use prost::Message;
use ringd_proto::etcdserverpb as pb;

use super::{
    cli::CliProgram,
    etcd::{MEMBER_ADD, MEMBER_PROMOTE, MEMBER_REMOVE, MOVE_LEADER, RANGE, STATUS, get},
    failover::timed_out,
    grpc::{Channel, Status},
    server::{Program, Server},
    wait,
};

/// Time limit for a cluster to converge, on a loaded machine.
pub const CLUSTER_TIMEOUT: Duration = Duration::from_secs(60);
/// etcd may drop a membership change without responding.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(30);
/// Overrides etcdctl's default timeouts of 2 and 5 seconds, which a loaded machine can exceed.
const ETCDCTL_TIMEOUTS: [&str; 2] = ["--dial-timeout=60s", "--command-timeout=60s"];
/// Names of the initial members.
const NAMES: [&str; 5] = ["one", "two", "three", "four", "five"];

/// Flags of every ringd member, because several share the machine.
const SMALL: [&str; 2] = ["--cores=1", "--memory-budget=128MiB"];

/// The default of every member here, so that a wait for a CPU changes no leader. It lengthens the bootstrap of three
/// members by half a second, but that of two, and the replacement of a leader that is frozen or runs etcd, by three
/// seconds.
pub const STEADY: &str = "--election-timeout=3000";
/// The servers' own default, for tests of elections and of the timeouts that follow from them.
pub const QUICK_ELECTIONS: &str = "--election-timeout=1000";

/// Lets members be added and removed at once, instead of when all have been connected for five seconds.
pub const LOOSE: &str = "--strict-reconfig-check=false";

/// A cluster. Its members are killed when it is dropped.
pub struct Cluster {
    pub members: Vec<Server>,
}

/// A command's output and exit code.
#[derive(Debug, PartialEq)]
pub struct CommandOutput {
    pub out: String,
    pub error: String,
    pub code: Option<i32>,
}

fn prepare_member(program: Program, flags: &[&str]) -> Server {
    let size = if program == Program::Ringd { &SMALL[..] } else { &[] };
    Server::prepare(program, &[size, flags].concat()).with_defaults(&[STEADY])
}

impl Cluster {
    /// Bootstraps a cluster with one member for each program, and waits until all are healthy.
    pub fn start(programs: &[Program]) -> Self {
        Self::start_with(programs, &[])
    }

    /// As `start`, with additional flags.
    pub fn start_with(programs: &[Program], flags: &[&str]) -> Self {
        let mut cluster = Self::unstarted(programs, flags);
        cluster.bootstrap();
        cluster.wait();
        cluster
    }

    /// Prepares one member for each program, with additional flags, and starts none.
    pub fn unstarted(programs: &[Program], flags: &[&str]) -> Self {
        let members = programs.iter().map(|program| prepare_member(*program, flags)).collect();
        Self { members }
    }

    /// Starts the prepared servers as the members of a new cluster, and does not wait for them.
    pub fn bootstrap(&mut self) {
        self.configure_initial_cluster();
        self.spawn_all();
    }

    /// Starts all members, and does not wait for them.
    pub fn spawn_all(&mut self) {
        for member in &mut self.members {
            member.spawn().expect("a member starts");
        }
    }

    /// Configures the prepared servers as the initial members of a new cluster, and starts none.
    pub fn configure_initial_cluster(&mut self) {
        let members = NAMES.iter().zip(&self.members);
        let members = members.map(|(name, member)| format!("{name}={}", member.peer_url()));
        let list = members.collect::<Vec<_>>().join(",");
        for (member, name) in self.members.iter_mut().zip(NAMES) {
            member.set_initial_cluster(name, list.clone(), false);
        }
    }

    /// Starts three members of one program.
    pub fn of_three(program: Program) -> Self {
        Self::start(&[program; 3])
    }

    /// Prepares an additional member without starting it. Pass its peer URL to `member add`.
    pub fn prepare(&mut self, program: Program, name: &str) -> usize {
        self.prepare_with(program, name, &[])
    }

    /// As `prepare`, with additional flags.
    pub fn prepare_with(&mut self, program: Program, name: &str, extra: &[&str]) -> usize {
        self.members.push(prepare_member(program, extra));
        let new = self.members.len() - 1;
        let all: Vec<usize> = (0..new).collect();
        self.join(new, name, &all);
        new
    }

    /// Reserves the addresses of an additional member, without configuring it.
    pub fn reserve(&mut self, program: Program) -> usize {
        self.members.push(prepare_member(program, &[]));
        self.members.len() - 1
    }

    /// Configures member `new` to join these members.
    pub fn join(&mut self, new: usize, name: &str, members: &[usize]) {
        let url = |name: &str, member: &Server| format!("{name}={}", member.peer_url());
        let old = members.iter().map(|member| &self.members[*member]);
        let mut all: Vec<String> = old.map(|member| url(member.name(), member)).collect();
        all.push(url(name, &self.members[new]));
        self.members[new].set_initial_cluster(name, all.join(","), true);
    }

    /// Starts a member that was added, once all others know it: etcd exits if the first peer that it asks does not.
    pub async fn spawn_added(&mut self, new: usize) {
        let url = self.members[new].peer_url();
        for member in self.members.iter().filter(|member| member.is_started()) {
            let channel = member.channel().await;
            wait::until_async("a member knows the new one", async || {
                let list = channel.members().await;
                list.members.iter().any(|listed| listed.peer_ur_ls.contains(&url))
            })
            .await;
        }
        self.members[new].spawn().expect("a member starts");
    }

    /// Waits until the members have made the proposals of a startup, so that these race with no test.
    pub fn wait(&mut self) {
        self.wait_without_features();
        self.wait_for_features();
    }

    /// Waits until every started member is healthy and has a cluster version. etcd cannot join before that, and the
    /// leader proposes it by itself. This suits a cluster whose features stay off although all members run ringd.
    pub fn wait_without_features(&mut self) {
        for member in self.members.iter_mut().filter(|member| member.is_started()) {
            member.wait_until_healthy().expect("a healthy member");
            wait::until("the cluster version is decided", || {
                // A member with TLS is asked at its metrics URL, which has no such path.
                let pending = [r#""etcdcluster":"not_decided""#, "does not serve"];
                (member.http_body("/version")).is_ok_and(|body| !pending.iter().any(|text| body.contains(text)))
            });
        }
    }

    /// Waits until a cluster of ringd members has turned on its features.
    fn wait_for_features(&self) {
        let is_started_ringd = |member: &Server| member.program() == Program::Ringd && member.is_started();
        if self.members.len() < 2 || !self.members.iter().all(is_started_ringd) {
            return;
        }
        let is_off = |metrics: String| metrics.contains(r#"ringd_cluster_feature_enabled{name="failover"} 0"#);
        let is_on = |member: &Server| !member.http_body("/metrics").is_ok_and(is_off);
        wait::until("the cluster features are on", || self.members.iter().all(is_on));
    }

    /// The sum of a member's series whose names start with `series`.
    pub fn sum_series(&self, member: usize, series: &str) -> u64 {
        let metrics = self.members[member].metrics();
        let lines = metrics.lines().filter(|line| line.starts_with(series));
        let counts = lines.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok());
        counts.sum::<f64>() as u64
    }

    /// Waits until `members` together have counted `count` in a series. A snapshot, for one, is counted only some time
    /// after its receiver serves it.
    #[track_caller]
    pub fn await_count(&self, members: &[usize], series: &str, count: u64) {
        wait::until(&format!("{series} reaches {count}"), || {
            members
                .iter()
                .map(|member| self.sum_series(*member, series))
                .sum::<u64>()
                >= count
        });
    }

    /// The client addresses of all members.
    pub fn addresses(&self) -> Vec<String> {
        self.members.iter().map(Server::address).collect()
    }

    /// A new connection to each member.
    pub async fn channels(&self) -> Vec<Channel> {
        let mut channels = Vec::new();
        for member in &self.members {
            channels.push(member.channel().await);
        }
        channels
    }

    /// Runs etcdctl 3.7.5 against these members, or against all if the list is empty.
    pub fn etcdctl(&self, members: &[usize], arguments: &[&str]) -> CommandOutput {
        self.run_cli(CliProgram::Etcdctl, members, arguments)
    }

    /// Adds the prepared member `new` through member `through`, and returns its ID.
    pub async fn add_member(&self, through: usize, new: usize, is_learner: bool) -> u64 {
        let peer_ur_ls = vec![self.members[new].peer_url()];
        let request = pb::MemberAddRequest { peer_ur_ls, is_learner };
        let added: pb::MemberAddResponse = self.change_membership(through, MEMBER_ADD, &request).await;
        added.member.expect("the new member").id
    }

    /// Promotes a learner, once it has caught up.
    pub async fn promote_member(&self, through: usize, id: u64) {
        self.change_membership(through, MEMBER_PROMOTE, &pb::MemberPromoteRequest { id })
            .await
    }

    pub async fn remove_member(&self, through: usize, id: u64) {
        self.change_membership(through, MEMBER_REMOVE, &pb::MemberRemoveRequest { id })
            .await
    }

    /// Repeats a change while it is too early for it. Without [`LOOSE`], that takes five seconds in a new cluster.
    pub async fn change_membership<R: Message + Default>(
        &self,
        through: usize,
        method: &str,
        request: &impl Message,
    ) -> R {
        wait::until_async(method, async || {
            let channel = self.members[through].channel().await;
            // A new etcd leader drops changes until it has applied its log, which a linearizable read waits for.
            let _ = channel.call::<()>(RANGE, &get("key")).await;
            let call = tokio::time::timeout(CHANGE_TIMEOUT, channel.call(method, request));
            let result = call.await.unwrap_or_else(|_| Err(timed_out()));
            result.inspect_err(|status| {
                let is_early = method == MEMBER_PROMOTE || status.message.ends_with("unhealthy cluster");
                let has_etcd = self
                    .members
                    .iter()
                    .any(|member| member.is_started() && member.program() != Program::Ringd);
                assert!(is_early || has_etcd, "{method}: {status:?}");
            })
        })
        .await
    }

    /// Runs a command-line client against these members, or against all if the list is empty.
    pub fn run_cli(&self, cli: CliProgram, members: &[usize], arguments: &[&str]) -> CommandOutput {
        let all: Vec<usize> = (0..self.members.len()).collect();
        let chosen = if members.is_empty() { &all } else { members };
        let endpoints: Vec<String> = chosen.iter().map(|member| self.members[*member].address()).collect();
        let output = cli
            .command()
            .arg(format!("--endpoints={}", endpoints.join(",")))
            .args(ETCDCTL_TIMEOUTS)
            .args(arguments)
            .stdin(Stdio::null())
            .output()
            .expect("etcdctl runs");
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        CommandOutput {
            out: text(&output.stdout),
            error: without_log(&text(&output.stderr)),
            code: output.status.code(),
        }
    }

    /// A member's status; `None` if it does not respond.
    pub async fn status(&self, member: usize) -> Option<pb::StatusResponse> {
        let channel = Channel::connect(&self.members[member].address()).await.ok()?;
        let request = channel.call(STATUS, &pb::StatusRequest {});
        tokio::time::timeout(Duration::from_secs(5), request).await.ok()?.ok()
    }

    /// Waits for a leader that responds and that a majority reports, and returns it. No member may follow another,
    /// since etcd loses the writes that it forwards to a former leader.
    pub async fn leader(&self) -> usize {
        wait::until_async("a leader", async || {
            let mut votes: BTreeMap<u64, usize> = BTreeMap::new();
            let mut own = Vec::new();
            let mut states = Vec::new();
            for member in 0..self.members.len() {
                let Some(status) = self.status(member).await else {
                    states.push(format!("member {member} does not respond"));
                    continue;
                };
                let id = status.header.map_or(0, |header| header.member_id);
                *votes.entry(status.leader).or_default() += 1;
                own.push((member, id));
                states.push(format!(
                    "member {member} is {id:x}: leader {:x}, term {}, index {}, {:?}",
                    status.leader, status.raft_term, status.raft_index, status.errors
                ));
            }
            let majority = self.members.len() / 2 + 1;
            votes.remove(&0);
            let leader = votes.iter().find(|(_, count)| votes.len() == 1 && **count >= majority);
            let leader = leader.and_then(|(leader, _)| own.iter().find(|(_, id)| id == leader));
            leader.map(|(member, _)| *member).ok_or(states)
        })
        .await
    }

    /// Transfers leadership to `member`.
    pub async fn transfer_leadership(&self, member: usize) {
        wait::until_async("leadership moves", async || {
            let leader = self.leader().await;
            if leader == member {
                return Ok(());
            }
            let target_id = self.id(member).await;
            let channel = self.members[leader].channel().await;
            let moved: Result<pb::MoveLeaderResponse, Status> =
                channel.call(MOVE_LEADER, &pb::MoveLeaderRequest { target_id }).await;
            // The next attempt checks that a majority has followed.
            Err(moved)
        })
        .await;
    }

    /// A member's id.
    pub async fn id(&self, member: usize) -> u64 {
        let status = self.status(member).await.expect("a status");
        status.header.expect("a header").member_id
    }

    /// Waits until all running members have the same revision and hash. No client may be writing.
    pub async fn settle(&mut self) {
        wait::until_async("the members have the same hash", async || {
            let mut hashes = Vec::new();
            for member in 0..self.members.len() {
                if !self.members[member].is_running() {
                    continue;
                }
                let Ok(channel) = Channel::connect(&self.members[member].address()).await else {
                    continue;
                };
                let hash = super::etcd::hash_at(&channel, 0).await;
                // etcd 3.5 does not report the hashed revision, which is its current one.
                let revision = |hash: &pb::HashKvResponse| hash.header.as_ref().map(|header| header.revision);
                let summary = |hash: pb::HashKvResponse| (hash.hash, hash.compact_revision, revision(&hash));
                hashes.push(hash.map(summary).ok());
            }
            let are_equal = hashes.iter().all(|hash| hash.is_some() && *hash == hashes[0]);
            are_equal.then_some(()).ok_or(hashes)
        })
        .await;
    }
}

/// Removes etcdctl's JSON log lines, which contain addresses and times, from its stderr.
pub fn without_log(text: &str) -> String {
    let lines = text.lines().filter(|line| !line.starts_with('{'));
    lines.map(|line| format!("{line}\n")).collect()
}
