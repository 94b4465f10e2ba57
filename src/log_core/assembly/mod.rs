//! Self-assembly (`--initial-cluster-state=auto`): members with the same flags bootstrap, grow and mend their cluster.
//!
//! # Problem
//!
//! With etcd's flags an operator must tell each member whether its cluster is new or exists, and must remove and add a
//! member that has lost its volume. A StatefulSet can do neither, because it starts each pod with the same flags every
//! time. So each process must find out for itself what to do, although peers may be down, their lists may differ, and
//! volumes may be empty, old or misplaced. A wrong guess would bootstrap a second cluster over the first, or let a
//! member vote twice. `docs/operating/assembly.md` describes the operator's side.
//!
//! # Invariants
//!
//! * Each irreversible step needs its proof from the table in `docs/internals/safety.md`. A failed probe, an HTTP
//!   status or an incoming call proves nothing. Without proof a process keeps its data and reports an `Obstacle`.
//! * A cluster is bootstrapped only if every known peer reports an unused volume, the listed peers report equal flags,
//!   and the process has listened for the calls of an existing cluster (safety rule 60). A caller is exempt if no
//!   other peer names it, and its response has another token or does not name this process's seat.
//! * A member ID is random, durable before it is reported, and used up before the member's first message. So the ID is
//!   lost together with the votes and entries that belong to it (rule 61).
//! * Data that a member has acknowledged is set aside, and never deleted. A process that was removed while it ran does
//!   not join again, except after a lost majority (rule 63).
//! * A recovery from a lost majority needs both proof and the operator's request, and reuses no revision (rule 64).
//!
//! # Phases
//!
//! 1. **Open the volume.** `MemberVolume::open` completes any step that a crash has interrupted. With a WAL and a state
//!    the process is a member, and continues at phase 4. Otherwise it is a *joining member*, and draws an ID.
//! 2. **Probe and plan.** In each round the process probes its *known peers*: the listed seats, its cluster's members,
//!    whoever calls its peer port, and the seats that those name. Each responds with its `Presence`. `plan_joining`
//!    then returns one step: bootstrap, apply to a leader, start because a cluster has added the ID, draw another ID,
//!    or wait.
//! 3. **Start.** Only the listed member with the first name bootstraps, and only its directory starts with a state.
//!    Every other member starts with an empty log and gets a snapshot, so no two members have to compute the same first
//!    state. The new directory counts only after `MemberVolume::commit_start`.
//! 4. **Keep probing.** A running member continues the rounds, and `plan_member` finds what raft cannot. The member
//!    leaves if it was removed, or if its cluster's first state was lost. It withdraws from service beside a rival
//!    cluster, and offers a recovery if a majority of the volumes is lost. A member that leaves returns to phase 1 in a
//!    new process.
//!
//! # Files
//!
//! | file | job |
//! |---|---|
//! | `presence` | what peers report to each other; its JSON is a wire format |
//! | `plan::known_peers` | whom to probe, how far each peer is trusted, and its last response or `ProbeFailure` |
//! | `plan` | every decision, and so every proof |
//! | `obstacle` | why a process waits, and the advice in its log and in `/readyz` |
//! | `volume` | the marker files that make each step durable |
//!
//! The waits before a step, such as `BOOTSTRAP_LISTEN`, are constants of `plan`. The pauses between probes are in
//! `plan::known_peers` and `limits::assembly`. This folder has no sockets, clock or randomness, so that the simulation
//! can run it. These parts lie in other layers:
//!
//! * `server::assembly` runs the rounds and carries out the steps, through the client and listener of `peers::startup`.
//! * `log_core::membership::assembly` fills a running member's `MemberReport`.
//! * `api::assembly` holds the known peers and the current obstacle, which it logs and keeps for `/readyz`.
//! * `api::peers::join` responds to the probes once the cores run, and authorizes requests to join (rule 65).
//! * The leader's `log_core::membership::autopilot` adds the applicants and removes their predecessors (rule 62),
//!   because all automatic membership changes must come from one planner.
//! * `log_core::boot::backup::bootstrap` writes the first directory, with the code that restores a backup.
//!
//! # Tests
//!
//! `tests/sim/src/cluster/world/pods` runs a StatefulSet under crashes and lost volumes. `tests/sim/src/cluster/site`
//! adds differing lists, misplaced volumes, unknown peers, and an operator who follows the advice. In
//! `tests/sim/scripted`, `cluster.rs` and `site.rs` check that the bugs which `is_injected!` marks here are detected.
//! `tests/blackbox/cluster/assembly` runs real processes.

pub mod obstacle;
pub mod plan;
pub mod presence;
pub mod volume;

pub use plan::known_peers;
