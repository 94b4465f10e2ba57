//! The `ringd` program: reads its configuration, sets up logging, runs the server.

#![deny(unsafe_code, clippy::unwrap_used)]

use ringd::config::{self, Config, ConfigError, parse};
use ringd::log_core::core::Fatal;
use ringd::server::{ServerError, logging};
use std::io::{self, Write};
use std::process::ExitCode;

/// etcd's exit code for a command line it does not understand.
const USAGE: u8 = 2;

fn main() -> ExitCode {
    end_on_panic();
    let config = match configure() {
        Ok(Some(config)) => config,
        Ok(None) => return ExitCode::SUCCESS,
        Err(error) => {
            tell(&format!("ringd: {error}\nRun ringd --help for the flags."));
            return ExitCode::from(USAGE);
        }
    };
    if let Err(error) = logging::start(&config.log) {
        tell(&format!("ringd: {error}"));
        return ExitCode::FAILURE;
    }
    for warning in &config.warnings {
        tracing::warn!("{warning}");
    }
    match ringd::server::run(&config) {
        Ok(()) => {
            tracing::info!("stopped");
            ExitCode::SUCCESS
        }
        Err(error) => {
            tracing::error!("{error}");
            // Once is enough for who sees the log anyway.
            if !config.log.is_seen() {
                tell(&format!("ringd: {error}"));
            }
            match error {
                // Wanted, as in etcd: who restarts what has failed leaves it ended.
                ServerError::Fatal(Fatal::Removed) => ExitCode::SUCCESS,
                _ if error.is_usage_error() => ExitCode::from(USAGE),
                _ => ExitCode::FAILURE,
            }
        }
    }
}

/// Says it on standard error, if that takes it: it may be a file on a full disk.
fn tell(text: &str) {
    let _ = writeln!(io::stderr(), "{text}");
}

/// A core that panics takes the member with it, in builds that unwind as well: the others would wait for it for ever.
fn end_on_panic() {
    let tell = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        tell(panic);
        std::process::abort();
    }));
}

/// The configuration; `None` when only help or version was asked for.
fn configure() -> Result<Option<Config>, ConfigError> {
    match parse::read(std::env::args_os().skip(1), std::env::vars_os())? {
        parse::Request::Help => print!("{}", config::help()),
        parse::Request::Version => print!("{}", config::version()),
        parse::Request::Start(raw) => return Config::from_raw(raw).map(Some),
    }
    Ok(None)
}
