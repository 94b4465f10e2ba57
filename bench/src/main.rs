//! `ringd-bench`: generates load on one etcd server and prints the results as one JSON object. `scripts/bench` uses
//! it to compare servers.

#![cfg_attr(test, allow(clippy::disallowed_methods))]

mod audit;
mod client;
mod control_plane;
mod flags;
mod flow;
mod load;
mod noise;
mod objects;
mod process;
mod resource;
mod shape;
mod usage;

use flags::CommandError;
use std::process::ExitCode;

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let (scenario, flags) = match arguments.split_first() {
        Some((scenario, flags)) if !scenario.starts_with('-') => (scenario.as_str(), flags),
        _ => ("SCENARIO", &arguments[..]),
    };
    let outcome = match scenario {
        "control-plane" => control_plane::main(scenario, flags),
        "flow" => flow::main(scenario, flags),
        "objects" | "objects-load" | "objects-list" | "objects-get" => objects::main(scenario, flags),
        "shape" => shape::main(scenario, flags),
        _ => load::main(scenario, flags),
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(CommandError::Usage(error)) => error.exit(),
        Err(CommandError::Failed(error)) => {
            eprintln!("ringd-bench: {error}");
            ExitCode::FAILURE
        }
    }
}
