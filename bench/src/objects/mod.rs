//! The `objects` scenarios: pods of Kubernetes' size, written, watched and read as kube-apiserver does.

mod audit;
pub mod client;
pub mod encode;
pub mod generator;
mod options;
mod probes;
mod reads;
pub mod requests;
pub mod scan;
mod updates;
pub mod usage;

use generator::KubeObjectGenerator;
use options::Options;
pub use options::USAGE;
use std::process::ExitCode;

pub const SCENARIOS: [&str; 4] = ["objects", "objects-load", "objects-list", "objects-get"];

/// Runs one of [`SCENARIOS`].
pub fn main(scenario: &str, arguments: impl Iterator<Item = String>) -> ExitCode {
    let options = match Options::parse(arguments) {
        Ok(options) => options,
        Err(error) => {
            eprintln!("ringd-bench: {error}\n{USAGE}");
            return ExitCode::from(2);
        }
    };
    let generator =
        || KubeObjectGenerator::new(options.seed, options.keys, options.value_bytes, options.incompressible);
    let outcome = match scenario {
        "objects-load" => updates::load(&options, &generator()),
        "objects-list" => reads::list(&options),
        "objects-get" => reads::get(&options, &generator()),
        _ => updates::run(&options, &generator()),
    };
    match outcome {
        Ok(report) => {
            eprint!("{}", usage::summary(&report));
            println!("{report}");
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("ringd-bench: {error}");
            ExitCode::FAILURE
        }
    }
}
