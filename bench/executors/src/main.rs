//! One job on ringd's reactor and on other runtimes over io_uring: accept connections, read a request, write it
//! durably, answer. `scripts/executors` runs and compares them.

mod commit;
mod compio;
mod glommio;
mod job;
mod load;
mod monoio;
mod ringd;
mod tokio_uring;

use ::ringd::reactor::roles::CpuSet;
use clap::Parser;
use job::Job;
use load::Load;
use std::error::Error;
use std::process::ExitCode;

/// The job on a runtime, or the load for it
#[derive(Parser)]
#[command(name = "executors")]
enum Command {
    /// Serve on ringd's reactor
    Ringd(Job),
    /// Serve on glommio
    Glommio(Job),
    /// Serve on monoio
    Monoio(Job),
    /// Serve on compio
    Compio(Job),
    /// Serve on tokio-uring
    TokioUring(Job),
    /// Send requests to one of them
    Load(Load),
}

fn main() -> ExitCode {
    let result = match Command::parse() {
        Command::Ringd(job) => serve(&job, ringd::serve),
        Command::Glommio(job) => serve(&job, glommio::serve),
        Command::Monoio(job) => serve(&job, monoio::serve),
        Command::Compio(job) => serve(&job, compio::serve),
        Command::TokioUring(job) => serve(&job, tokio_uring::serve),
        Command::Load(load) => load::run(load),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("executors: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Creates the file and serves, with all of the runtime's threads pinned to one CPU.
fn serve(job: &Job, on_runtime: fn(&Job) -> Result<(), Box<dyn Error>>) -> Result<(), Box<dyn Error>> {
    let cpus = CpuSet::of_this_thread()?.cpus();
    CpuSet::of(&cpus[..1]).pin_this_thread();
    job.make_file()?;
    on_runtime(job)
}
