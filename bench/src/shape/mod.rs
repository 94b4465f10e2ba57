//! `ringd-bench shape`: runs the steps of one shape of `scripts/bench shapes` on an empty store, and checks every
//! response. It reads one step a line, and prints a line after each, so that its caller can measure in between.

mod auth;
mod keys;
mod leases;
mod locks;
mod model;
mod session;
mod step;
mod watches;

use crate::flags::{self, CommandError};
use clap::Parser;
use model::Model;
use session::Session;
use std::io;
use std::net::SocketAddr;
use step::{Action, Step};

/// Runs the steps on standard input, such as `put keys=1000 batch=100`. The step `help` describes them.
#[derive(Parser)]
struct ShapeOptions {
    #[arg(long, default_value = flags::ADDRESS)]
    address: SocketAddr,
}

pub fn main(scenario: &str, arguments: &[String]) -> Result<(), CommandError> {
    let options: ShapeOptions = flags::parse(scenario, arguments, &[])?;
    let mut session = Session::connect(options.address)?;
    let mut model = Model::default();
    for line in io::stdin().lines() {
        run(&mut session, &mut model, &Step::from_line(&line?)?)?;
        session.await_events(&model)?;
        println!("done");
    }
    Ok(())
}

fn run(session: &mut Session, model: &mut Model, step: &Step) -> io::Result<()> {
    match step.action {
        Action::Connect => session.reconnect(step.count, step.narrow),
        Action::Stall => session.add_slow_clients(step.count),
        Action::Put => keys::put(session, model, step),
        Action::Get => keys::get(session, model, step),
        Action::Range => keys::range(session, model, step),
        Action::Delete => keys::delete(session, model, step),
        Action::Compact => keys::compact(session),
        Action::Grant => leases::grant(session, model, step),
        Action::Renew => leases::renew(session, model, step),
        Action::Inspect => leases::inspect(session, model),
        Action::Revoke => leases::revoke(session, model),
        Action::Watch => session.watch(model, step),
        Action::Users => auth::add_users(session, step),
        Action::Protect => auth::protect(session, model, step),
        Action::Login => auth::login(session, auth::TENANT, step.count),
        Action::Lock => locks::contend(session, model, step),
    }
}
