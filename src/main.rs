//! The `ringd` program: reads its configuration, sets up logging, runs the server.

#![deny(unsafe_code, clippy::unwrap_used)]

use ringd_config::log::{LogConfig, LogLevel, LogOutput};
use ringd_config::{Config, ConfigError, parse};
use ringd_log_core::core::FatalError;
use ringd_reactor::allocator::MiMalloc;
use ringd_server::logging::{self, print_error};
use ringd_server::{ServerError, config_check, systemd, tcp_gateway};
use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::{self, Write};
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};

#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

/// etcd's exit code for an invalid command line.
const USAGE: u8 = 2;

fn main() -> ExitCode {
    abort_on_panic();
    ringd_reactor::signals::disable_core_dumps();
    ringd_reactor::lookup::use_builtin_sources();
    // Reading the configuration can already wait for a disk.
    if let Err(error) = systemd::start_keep_alive() {
        print_error(&format!(
            "ringd: failed to start the thread that notifies systemd: {error}"
        ));
        return ExitCode::FAILURE;
    }
    let code = run_action().unwrap_or_else(|error| {
        print_error(&format!("ringd: {error}\nRun ringd --help for the flags."));
        ExitCode::from(USAGE)
    });
    logging::flush();
    code
}

fn run_action() -> Result<ExitCode, ConfigError> {
    if std::env::args_os().nth(1).is_some_and(|command| command == "gateway") {
        return gateway();
    }
    match parse::read(std::env::args_os().skip(1), std::env::vars_os())? {
        parse::CommandLineAction::Help => print!("{}", ringd_config::help()),
        parse::CommandLineAction::Version => print!("{}", ringd_config::version()),
        parse::CommandLineAction::Check(raw) => return Ok(check(&Config::from_raw(raw)?)),
        parse::CommandLineAction::Start(raw) => {
            // Earlier releases started with this value, so etcd's error is only a warning.
            if raw.get("v2-deprecation") == "not-yet" {
                let error = r#"invalid value "not-yet" for flag -v2-deprecation: invalid value "not-yet""#;
                print_error(&format!(
                    "ringd: {error}; starting without the v2 API, where etcd would exit"
                ));
            }
            return Ok(serve(&Config::from_raw(raw)?));
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn gateway() -> Result<ExitCode, ConfigError> {
    let Some(config) = tcp_gateway::GatewayConfig::parse(std::env::args_os().skip(2))? else {
        print!("{}", tcp_gateway::HELP);
        return Ok(ExitCode::SUCCESS);
    };
    // This fails only at a thread limit, at which the gateway fails too.
    let _ = logging::start(&LogConfig {
        level: LogLevel::Info,
        is_json: true,
        outputs: vec![LogOutput::Stderr],
        rotation: None,
    });
    if let Err(error) = tcp_gateway::run(&config) {
        print_error(&format!("ringd: gateway: {error}"));
        return Ok(ExitCode::FAILURE);
    }
    Ok(ExitCode::SUCCESS)
}

fn check(config: &Config) -> ExitCode {
    // The configured outputs may be files. At a thread limit, only the warnings are lost.
    let _ = logging::start(&LogConfig {
        level: LogLevel::Warn,
        is_json: false,
        outputs: vec![LogOutput::Stderr],
        rotation: None,
    });
    for warning in &config.warnings {
        tracing::warn!("{warning}");
    }
    let problems = config_check::problems(config);
    for problem in &problems {
        print_error(&format!("ringd: {problem}"));
    }
    match problems.first() {
        Some(problem) if problem.is_usage_error() => ExitCode::from(USAGE),
        Some(_) => ExitCode::FAILURE,
        None => {
            logging::flush();
            let _ = writeln!(io::stdout(), "The configuration is valid.");
            ExitCode::SUCCESS
        }
    }
}

fn serve(config: &Config) -> ExitCode {
    // The log's threads must stay on the member's CPUs too. `run` reports a failure, once there is a log.
    let _ = ringd_server::select_cpus(config);
    if let Err(error) = logging::start(&config.log) {
        print_error(&format!("ringd: {error}"));
        return ExitCode::FAILURE;
    }
    for warning in &config.warnings {
        tracing::warn!("{warning}");
    }
    match ringd_server::run(config) {
        Ok(()) => {
            tracing::info!(name = config.member.name, "closed etcd server");
            tracing::info!("stopped");
            ExitCode::SUCCESS
        }
        Err(cause @ (ServerError::Restart | ServerError::Reassemble)) => {
            tracing::warn!("{cause}");
            tracing::error!(target: logging::FATAL, "failed to restart: {}; start the member again", restart());
            ExitCode::FAILURE
        }
        Err(error) => {
            // As in etcd, wrong flags are not `fatal`: at that level, Bitnami's scripts replace the member.
            if error.is_usage_error() || matches!(error, ServerError::Fatal(FatalError::Removed)) {
                tracing::error!("{error}");
            } else {
                tracing::error!(target: logging::FATAL, "{error}");
            }
            // Avoid printing the error twice.
            if !config.log.writes_to_std_streams() {
                print_error(&format!("ringd: {error}"));
            }
            match error {
                // As in etcd, removal is a clean exit, so that a supervisor does not restart the member.
                ServerError::Fatal(FatalError::Removed) => ExitCode::SUCCESS,
                _ if error.is_usage_error() => ExitCode::from(USAGE),
                _ => ExitCode::FAILURE,
            }
        }
    }
}

/// Replaces this process by a new one with the same ID and arguments. Returns only if that fails.
fn restart() -> io::Error {
    let mut arguments = std::env::args_os();
    let name = arguments.next().unwrap_or_default();
    // An upgrade may have replaced the file. Otherwise its path keeps the process's name.
    let program = std::env::current_exe().ok().filter(|program| program.exists());
    let mut command = Command::new(program.unwrap_or_else(|| "/proc/self/exe".into()));
    logging::flush();
    command.arg0(name).args(arguments).exec()
}

/// Aborts the process on any panic, even in builds that unwind. Otherwise the other cores would wait forever.
fn abort_on_panic() {
    std::panic::set_hook(Box::new(|panic| {
        // The default hook writes directly to standard error, so a full pipe would prevent the abort.
        let thread = std::thread::current();
        print_error(&format!("thread '{}' {panic}", thread.name().unwrap_or("<unnamed>")));
        let backtrace = Backtrace::capture();
        if backtrace.status() == BacktraceStatus::Captured {
            print_error(&backtrace.to_string());
        }
        logging::flush();
        std::process::abort();
    }));
}
