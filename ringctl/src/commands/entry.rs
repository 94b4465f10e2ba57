//! Runs an online command line from its words to its exit code.

use super::{diff, parse};
use ringctl_online::failure::{Failure, Result};
use ringctl_online::program::Program;
use std::ffi::OsString;
use std::process::ExitCode;

/// Runs an online command. `tree` has all commands of the program, and `arguments` exclude its name.
pub(crate) fn main(program: Program, tree: &clap::Command, arguments: Vec<OsString>) -> ExitCode {
    let is_diff = parse::names_diff(program, tree, arguments.clone());
    match run(program, tree, arguments) {
        Ok(()) => ExitCode::SUCCESS,
        // This covers the failures before the command runs. Their usual code would say that the sources differ.
        Err(failure) if is_diff && !failure.message.is_empty() => failure.with_code(diff::TROUBLE).report(),
        Err(failure) => failure.report(),
    }
}

fn run(program: Program, tree: &clap::Command, arguments: Vec<OsString>) -> Result {
    let Some((command, invocation)) = parse::parse(program, tree, arguments)? else {
        return Ok(());
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| Failure::error(format!("failed to start the async runtime: {error}")))?;
    let result = runtime.block_on(async {
        invocation.check_cluster().await?;
        command.run(&invocation).await
    });
    if let (Err(failure), Some(connector)) = (&result, invocation.connector.get()) {
        runtime.block_on(connector.explain(failure));
    }
    // Dropping the runtime would wait for a pending read of standard input.
    runtime.shutdown_background();
    result
}
