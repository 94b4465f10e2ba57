//! `lock` and `elect`.
//!
//! Both hold a key that is attached to a session's lease. They revoke the lease when they exit, so that a waiter that
//! is interrupted leaves the queue at once. Except under the name `etcdctl`, they fail once the key is lost, and
//! `lock` stops its command, because the next waiter is running by then.

use ringctl_online::failure::{Failure, Result, describe};
use ringctl_online::invocation::Invocation;
use ringctl_online::print::{Printer, RangePrinter};
use ringctl_online::program::Program;
use ringctl_online::terminal::StopSignals;
use ringctl_online::{exec, log};
use ringctl_output::stderr_line;
use ringd_client::proto::{RangeRequest, RangeResponse};
use ringd_client::{Bytes, Client, LockGuard, Session};
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

/// The TTL of an election's session, and of a lock's if `--ttl` is not positive.
const DEFAULT_TTL: Duration = Duration::from_secs(60);
/// How long to try to revoke the lease at exit. If that fails, the lease expires.
const REVOKE_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(clap::Args)]
pub(crate) struct Lock {
    /// Seconds after which the lock is released if this process stops renewing it
    #[arg(long, default_value = "10")]
    ttl: i64,
}

#[derive(clap::Args)]
pub(crate) struct Elect {
    /// Print each new leader instead of campaigning
    #[arg(short, long)]
    listen: bool,
}

/// A running `lock` or `elect`.
struct LockOrElectSession {
    client: Client,
    printer: Printer,
    session: Session,
    signals: StopSignals,
    program: Program,
}

impl Lock {
    pub(super) async fn run(&self, invocation: &Invocation) -> Result {
        let Some((name, command)) = invocation.operands.values.split_first() else {
            let message = "lock takes a lock name argument and an optional command to execute";
            return Err(Failure::bad_arguments(message));
        };
        let ttl = match self.ttl {
            ..=0 => DEFAULT_TTL,
            seconds => Duration::from_secs(seconds.unsigned_abs()),
        };
        let mut participant = LockOrElectSession::start(invocation, ttl).await?;
        let result = participant.hold_lock(name, command).await;
        participant.leave().await;
        result
    }
}

impl Elect {
    pub(super) async fn run(&self, invocation: &Invocation) -> Result {
        let problem = match (&invocation.operands.values[..], self.listen) {
            ([name], true) => return observe(invocation, name).await,
            ([name, proposal], false) => {
                let mut participant = LockOrElectSession::start(invocation, DEFAULT_TTL).await?;
                let result = participant.lead(name, proposal).await;
                participant.leave().await;
                return result;
            }
            ([_], false) => "no proposal argument but -l not set",
            ([_, _], true) => "proposal given but -l is set",
            _ => "elect takes one election name argument and an optional proposal argument",
        };
        Err(Failure::bad_arguments(problem))
    }
}

impl LockOrElectSession {
    async fn start(invocation: &Invocation, ttl: Duration) -> Result<LockOrElectSession> {
        let (client, printer) = invocation.connect_without_timeout().await?;
        Ok(LockOrElectSession {
            session: client.session(ttl).await?,
            signals: StopSignals::install()?,
            client,
            printer,
            program: invocation.program,
        })
    }

    async fn leave(self) {
        // After an error the revocation may fail too, and the first error is the one to report.
        let _ = tokio::time::timeout(REVOKE_TIMEOUT, self.session.close()).await;
    }

    async fn hold_lock(&mut self, name: &Bytes, command: &[Bytes]) -> Result {
        let guard = unless_stopped(&mut self.signals, self.session.lock(name.clone())).await?;
        if let Some((program, arguments)) = command.split_first() {
            let lost = loss(
                self.program,
                guard.lost(),
                "the lock was lost, so the command was sent SIGTERM",
            );
            let result = run_locked(&guard, program, arguments, lost).await;
            // If unlocking fails, still return the command's exit code, or a script that retries would run it twice.
            if unless_stopped(&mut StopSignals::install()?, guard.unlock())
                .await
                .is_err()
            {
                stderr_line!("Warning: failed to release the lock; its lease may have ended while the command ran");
            }
            return result;
        }
        let key = RangeRequest::key(Bytes::copy_from_slice(guard.key()));
        let held = unless_stopped(&mut self.signals, self.client.call(key)).await?;
        if held.kvs.is_empty() {
            return Err(Failure::error("lock lost on init"));
        }
        RangePrinter::new(self.printer)?.print(&held)?;
        let lost = loss(self.program, guard.lost(), "the lock was lost");
        self.wait_for_signal("session expired", lost).await?;
        unless_stopped(&mut self.signals, guard.unlock()).await
    }

    async fn lead(&mut self, name: &Bytes, proposal: &Bytes) -> Result {
        let campaign = self.session.campaign(name.clone(), proposal.clone());
        let leadership = unless_stopped(&mut self.signals, campaign).await?;
        let key = RangeRequest::key(Bytes::copy_from_slice(leadership.key()));
        let leader = unless_stopped(&mut self.signals, self.client.call(key)).await?;
        RangePrinter::new(self.printer)?.print(&leader)?;
        let lost = loss(self.program, leadership.lost(), "the leadership was lost");
        self.wait_for_signal("elect: session expired", lost).await?;
        unless_stopped(&mut self.signals, leadership.resign()).await
    }

    async fn wait_for_signal(&mut self, expiry_message: &str, lost: impl Future<Output = Failure>) -> Result {
        tokio::select! {
            biased;
            () = self.signals.received() => Ok(()),
            () = self.session.expired() => Err(Failure::error(expiry_message)),
            failure = lost => Err(failure),
        }
    }
}

/// Completes after `lost`, but never under the name `etcdctl`.
async fn loss(program: Program, lost: impl Future<Output = ()>, message: &str) -> Failure {
    if program == Program::Etcdctl {
        return std::future::pending().await;
    }
    lost.await;
    Failure::error(message)
}

async fn unless_stopped<T>(
    signals: &mut StopSignals,
    work: impl Future<Output = ringd_client::Result<T>>,
) -> Result<T> {
    tokio::select! {
        result = work => Ok(result?),
        () = signals.received() => Err(Failure::error("context canceled")),
    }
}

/// Runs a command to completion. A signal does not release the lock, because the command may still be running.
async fn run_locked(
    guard: &LockGuard,
    program: &[u8],
    arguments: &[Bytes],
    lost: impl Future<Output = Failure>,
) -> Result {
    let mut environment: Vec<(&str, OsString)> = vec![
        ("ETCD_LOCK_KEY", OsStr::from_bytes(guard.key()).into()),
        ("ETCD_LOCK_REV", guard.header().revision.to_string().into()),
    ];
    // As with etcdctl, keep inherited `ETCD_LOCK_*` variables: under nested locks, the command sees the outermost.
    environment.retain(|(name, _)| std::env::var_os(name).is_none());
    exec::run_until(program, arguments, environment, lost).await
}

async fn observe(invocation: &Invocation, name: &Bytes) -> Result {
    let (client, printer) = invocation.connect_without_timeout().await?;
    let mut signals = StopSignals::install()?;
    let mut leaders = client.observe(name.clone());
    loop {
        let leader = tokio::select! {
            leader = leaders.next() => leader,
            () = signals.received() => return Ok(()),
        };
        match leader {
            Some(Ok(leader)) => RangePrinter::new(printer)?.print(&RangeResponse {
                header: leader.header,
                kvs: leader.kv.into_iter().collect(),
                ..RangeResponse::default()
            })?,
            Some(Err(error)) => log::warn("failed to observe the election", &[("error", &describe(error))]),
            None => return Err(Failure::error("elect: observer lost")),
        }
    }
}
