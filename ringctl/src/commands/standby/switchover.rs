//! `switchover`.

use super::flags::{self, DestinationFlags, describe};
use ringctl_online::failure::{Failure, Result};
use ringctl_online::invocation::Invocation;
use ringctl_online::log;
use ringctl_online::permissions::check_source;
use ringctl_online::terminal;
use ringd_backup::standby::{FenceKind, Switchover, SwitchoverOptions, SwitchoverStep};
use ringd_state_machine::state::standby::ClusterIdPrefix;
use std::ffi::OsString;
use std::time::Duration;

const ALARM_NOTE: &str = "The source is etcd or an older ringd, so a CORRUPT alarm stands in for the fence. It fails \
    the members' health checks, and `alarm disarm` removes it: stop the source for good afterwards, and do not \
    change its users meanwhile. Before the fence, an etcd member also pauses its writes while it hashes its store.";

/// The default of `--bump-revision`: two days of 5 000 writes a second.
const BUMP_DEFAULT: i64 = 1_000_000_000;

#[derive(clap::Args)]
pub(crate) struct SwitchoverArgs {
    #[command(flatten)]
    destination: DestinationFlags,
    /// Fail unless these are the replicated prefixes; can be repeated
    #[arg(long)]
    prefix: Vec<OsString>,
    /// With prefixes, add this to the destination's revision; by default 1000000000
    #[arg(long)]
    bump_revision: Option<i64>,
    /// How long to wait for a cluster once the source is fenced, before the switchover is undone
    #[arg(long, default_value = "30s")]
    fence_timeout: String,
    /// Confirm that no client writes the keys or renews their leases, if the source is etcd
    #[arg(long)]
    writers_stopped: bool,
    /// Open the destination only after you have stopped the fenced source; needed if that is etcd and has leases
    #[arg(long)]
    wait_for_source_stop: bool,
    /// Move a prefix although the source has no key under it
    #[arg(long)]
    allow_empty: bool,
    /// Let the source accept writes again after a switchover that was interrupted
    #[arg(long)]
    undo: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
}

impl SwitchoverArgs {
    pub(crate) async fn run(&self, invocation: &Invocation) -> Result {
        flags::check_no_operands(invocation, "switchover")?;
        let (prefixes, limit) = (flags::prefixes(&self.prefix)?, self.limit()?);
        let bump = flags::check_bump(self.bump_revision.unwrap_or(BUMP_DEFAULT))?;
        let clusters = self.destination.clusters(invocation).await?;
        log::enable(tracing::Level::WARN);
        let switchover = Switchover::inspect(&clusters).await?;
        flags::check_prefixes(&prefixes, &switchover.prefixes)?;
        if self.bump_revision.is_some() && switchover.prefixes.is_empty() && !switchover.is_finished {
            return Err(Failure::bad_arguments(
                "--bump-revision applies only to a standby for prefixes",
            ));
        }
        if self.undo {
            switchover.undo(limit).await?;
            return terminal::write_line(match switchover.other_fence.map(ClusterIdPrefix::of) {
                Some(id) => format!("The source stays fenced for cluster {id}; the destination is still its standby"),
                None => "The source accepts writes, and the destination is still its standby".to_string(),
            });
        }
        if switchover.is_finished {
            return terminal::write_line("The switchover is already finished: the destination is open");
        }
        check_source(&clusters.source).await?;
        let options = SwitchoverOptions {
            bump,
            limit,
            are_writers_stopped: self.writers_stopped,
            waits_for_source_stop: self.wait_for_source_stop,
            allows_empty: self.allow_empty,
        };
        switchover.check(&options).await?;
        if switchover.fence_kind == FenceKind::Alarm {
            terminal::write_line(ALARM_NOTE)?;
        }
        if !self.yes {
            let (from, to) = (
                clusters.source.endpoints().join(","),
                clusters.destination.endpoints().join(","),
            );
            let keys = describe(&switchover.prefixes);
            let source = invocation.target(&clusters.source).await?;
            source
                .confirm(&format!("Move the writes to {keys} from {from} to {to}?"))
                .await?;
        }
        switch(&switchover, &options).await
    }

    fn limit(&self) -> Result<Duration> {
        let limit = ringd_config::input::duration(&self.fence_timeout).ok();
        let text = &self.fence_timeout;
        let invalid = || Failure::bad_arguments(format!("invalid --fence-timeout {text:?}: it must be from 1s to 1d"));
        (limit.filter(|limit| (1..=24 * 60 * 60).contains(&limit.as_secs()))).ok_or_else(invalid)
    }
}

async fn switch(switchover: &Switchover<'_>, options: &SwitchoverOptions) -> Result {
    let report = |step| {
        let line = match step {
            SwitchoverStep::CatchingUp => "Comparing the keys and catching up".to_string(),
            SwitchoverStep::Verified { hashed_revision } => {
                let hashed = hashed_revision.map(|revision| format!(", and so is HashKV at revision {revision}"));
                format!("The keys are equal{}", hashed.unwrap_or_default())
            }
            SwitchoverStep::Fenced { revision } => format!("The source's writes end at revision {revision}"),
            SwitchoverStep::AwaitingSourceStop => format!(
                "Stop every member of the source within {} s, and keep them stopped; the destination then opens",
                options.limit.as_secs()
            ),
        };
        // A closed pipe must not stop a switchover between the fence and its end.
        let _ = terminal::write_line(line);
    };
    let error = match switchover.run(options, report).await {
        Ok(outcome) => {
            let (revision, pause) = (outcome.revision, outcome.pause.as_secs_f64());
            return terminal::write_line(format!(
                "The destination is open at revision {revision}; writes were refused for {pause:.3} s"
            ));
        }
        Err(error) => Failure::from(error).message,
    };
    Err(Failure::error(match switchover.roll_back(options.limit).await {
        Ok(false) => format!("{error}; this switchover has not fenced the source"),
        Ok(true) => format!("{error}; the switchover was undone, and its fence removed"),
        Err(cause) => format!(
            "{error}; undoing it failed too ({cause}), so the source may be fenced; run this command again, with or \
             without --undo"
        ),
    }))
}
