//! The `flow` scenario: one resource's calls, which go on whatever the server answers. Two of these processes are a
//! flood and its quiet neighbour.

mod options;
mod resource;
mod run;

use options::Options;
pub use options::USAGE;
use std::process::ExitCode;

pub const SCENARIO: &str = "flow";

pub fn main(arguments: impl Iterator<Item = String>) -> ExitCode {
    let options = match Options::parse(arguments) {
        Ok(options) => options,
        Err(error) => {
            eprintln!("ringd-bench: {error}\n{USAGE}");
            return ExitCode::from(2);
        }
    };
    match run::run(&options) {
        Ok(report) => {
            println!("{report}");
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("ringd-bench: {error}");
            ExitCode::FAILURE
        }
    }
}
