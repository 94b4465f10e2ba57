//! `watch`: prints the events of a key range, and optionally runs a command for each.

use super::{kv, words};
use ringctl_online::cli::{PositionalArgs, parse_line};
use ringctl_online::failure::{Failure, Result, describe, exit};
use ringctl_online::invocation::Invocation;
use ringctl_online::print::{Format, Printer};
use ringctl_online::program::Program;
use ringctl_online::{exec, go, terminal};
use ringctl_output::stderr_line;
use ringd_client::proto::{WatchCreateRequest, WatchResponse};
use ringd_client::{Bytes, Client, Error, Watcher};
use std::os::unix::ffi::OsStringExt;
use tokio::sync::watch;
use tokio::task::JoinSet;

const BAD_ARGUMENT_COUNT: &str = "bad number of arguments";

#[derive(clap::Parser)]
pub(crate) struct Watch {
    /// Read `watch` and `progress` commands from standard input
    #[arg(short, long)]
    interactive: bool,
    /// Watch all keys that start with the key
    #[arg(long)]
    prefix: bool,
    /// Start at this revision
    #[arg(long, default_value = "0")]
    rev: i64,
    /// Print the previous key and value of each event
    #[arg(long)]
    prev_kv: bool,
    /// Print the server's periodic progress notifications
    #[arg(long)]
    progress_notify: bool,
}

/// Prints the responses of one watch.
struct WatchEventPrinter {
    printer: Printer,
    /// The command to run for each event, with its arguments; may be empty.
    command: Vec<Bytes>,
}

impl Watch {
    pub(super) async fn run(&self, invocation: &Invocation) -> Result {
        let default_range = range_from_environment()?;
        if self.interactive {
            let (client, printer) = invocation.connect_without_timeout().await?;
            return run_interactively(
                &client.with_require_leader(true),
                printer,
                &default_range,
                invocation.program,
            )
            .await;
        }
        let (range, command) = split_operands(&invocation.operands, &default_range)?;
        kv::check_nothing_dropped(&range, invocation.program)?;
        let request = self.request(&range).map_err(Failure::bad_arguments)?;
        let (client, printer) = invocation.connect_without_timeout().await?;
        let watcher = client.with_require_leader(true).watch(request).await;
        let (_no_requests, progress_requests) = watch::channel(());
        WatchEventPrinter { printer, command }
            .follow(watcher, progress_requests)
            .await?;
        Err(Failure::new(exit::INTERRUPTED, "watch is canceled by the server"))
    }

    fn request(&self, range: &[Bytes]) -> Result<WatchCreateRequest, &'static str> {
        let (key, range_end) = match range {
            [] => return Err(BAD_ARGUMENT_COUNT),
            [_, _] if self.prefix => return Err("`range_end` and `--prefix` are mutually exclusive"),
            [key, end] => (key.clone(), end.clone()),
            [key, ..] if self.prefix => kv::prefix_range(key),
            [key, ..] => (key.clone(), Bytes::new()),
        };
        Ok(WatchCreateRequest {
            key,
            range_end,
            start_revision: self.rev,
            prev_kv: self.prev_kv,
            progress_notify: self.progress_notify,
            ..WatchCreateRequest::default()
        })
    }
}

/// The values of `ETCDCTL_WATCH_KEY` and `ETCDCTL_WATCH_RANGE_END` that are set.
fn range_from_environment() -> Result<Vec<Bytes>> {
    let names = ["ETCDCTL_WATCH_KEY", "ETCDCTL_WATCH_RANGE_END"];
    let [key, end] = names.map(|name| Bytes::from(std::env::var_os(name).unwrap_or_default().into_vec()));
    if key.is_empty() && !end.is_empty() {
        let message = format!("{} is empty but got {}={}", names[0], names[1], go::quote(end));
        return Err(Failure::bad_arguments(message));
    }
    Ok([key, end].into_iter().filter(|value| !value.is_empty()).collect())
}

/// Separates the key range from the command after `--`.
fn split_operands(operands: &PositionalArgs, default_range: &[Bytes]) -> Result<(Vec<Bytes>, Vec<Bytes>)> {
    let (range, command) = (operands.values).split_at(operands.separator.unwrap_or(operands.values.len()));
    let problem = match (range, default_range) {
        _ if operands.separator.is_some() && command.is_empty() => " (found separator --, but no commands)",
        ([], []) => "",
        ([], range) | (range, []) => return Ok((range.to_vec(), command.to_vec())),
        _ => " (found conflicting environment key)",
    };
    Err(Failure::bad_arguments(format!("{BAD_ARGUMENT_COUNT}{problem}")))
}

/// Starts a watch for each `watch` line, until standard input ends.
async fn run_interactively(client: &Client, printer: Printer, default_range: &[Bytes], program: Program) -> Result {
    let progress_requests = watch::Sender::new(());
    let mut watches = JoinSet::new();
    loop {
        let line = next_line(&mut watches).await?;
        let text = String::from_utf8_lossy(&line);
        let words = words::split(&line, program)?;
        match words.split_first().map(|(name, arguments)| (&name[..], arguments)) {
            None => stderr_line!("Invalid command: {text} (watch and progress supported)"),
            Some((b"watch", [])) if default_range.is_empty() => {
                stderr_line!("Invalid command {text} (command type or key is not provided)");
            }
            Some((b"watch", arguments)) => {
                let (flags, operands) = parse_line::<Watch>(arguments).map_err(Failure::bad_arguments)?;
                let (range, command) = split_operands(&operands, default_range)?;
                kv::check_nothing_dropped(&range, program)?;
                match flags.request(&range) {
                    Ok(request) => {
                        let watcher = client.watch(request).await;
                        watches.spawn(
                            WatchEventPrinter { printer, command }.follow(watcher, progress_requests.subscribe()),
                        );
                    }
                    Err(problem) => stderr_line!("Invalid command {text} ({problem})"),
                }
            }
            Some((b"progress", _)) => progress_requests.send_replace(()),
            Some(_) => stderr_line!("Invalid command {text} (only support watch)"),
        }
    }
}

/// Waits for a line of input, or for a watch to fail.
async fn next_line(watches: &mut JoinSet<Result>) -> Result<Vec<u8>> {
    let mut line = std::pin::pin!(terminal::read_line());
    let unreadable = |cause| Failure::invalid_input(format!("error reading watch request line: {cause}"));
    loop {
        tokio::select! {
            line = &mut line => return line.map_err(unreadable),
            Some(ended) = watches.join_next() => ended.map_err(|error| Failure::error(error.to_string()))??,
        }
    }
}

impl WatchEventPrinter {
    /// Prints responses until the watch is canceled.
    async fn follow(self, watcher: Result<Watcher, Error>, mut progress_requests: watch::Receiver<()>) -> Result {
        let mut watcher = match watcher {
            Ok(watcher) => watcher,
            Err(error) => return self.print_cancellation(error),
        };
        loop {
            tokio::select! {
                response = watcher.next() => match response {
                    Some(Ok(response)) => self.print(&response).await?,
                    Some(Err(error)) => return self.print_cancellation(error),
                    None => return Ok(()),
                },
                Ok(()) = progress_requests.changed() => watcher.request_progress(),
            }
        }
    }

    fn print_cancellation(&self, error: Error) -> Result {
        let response = match &error {
            Error::Compacted { response, .. } => (**response).clone(),
            _ => WatchResponse {
                canceled: true,
                ..WatchResponse::default()
            },
        };
        stderr_line!("watch was canceled ({})", describe(error));
        self.printer.print(&response)
    }

    async fn print(&self, response: &WatchResponse) -> Result {
        let revision = response.header.unwrap_or_default().revision;
        if response.events.is_empty() {
            let comment = if self.printer.format == Format::Yaml { "# " } else { "" };
            terminal::write_line(format!("{comment}progress notify: {revision}"))?;
        }
        self.printer.print(response)?;
        let Some((program, arguments)) = self.command.split_first() else {
            return Ok(());
        };
        for event in &response.events {
            let kv = event.kv.clone().unwrap_or_default();
            let environment = vec![
                ("ETCD_WATCH_REVISION", revision.to_string().into()),
                ("ETCD_WATCH_EVENT_TYPE", go::quote(event.r#type().as_str_name()).into()),
                ("ETCD_WATCH_KEY", go::quote(kv.key).into()),
                ("ETCD_WATCH_VALUE", go::quote(kv.value).into()),
            ];
            if let Err(failure) = exec::run(program, arguments, environment).await {
                let words: Vec<String> = self.command.iter().map(go::quote).collect();
                stderr_line!("command {} error ({})", go::list(&words), failure.message);
                return Err(Failure::silent(exit::ERROR));
            }
        }
        Ok(())
    }
}
