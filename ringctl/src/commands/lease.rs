//! The `lease` commands.

use ringctl_online::failure::{Failure, Result, describe, exit};
use ringctl_online::invocation::Invocation;
use ringctl_online::print::{Format, HeaderOnlyOutput, LeaseDetails};
use ringctl_online::{go, terminal};
use ringd_client::Error;
use ringd_client::proto::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseLeasesRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest,
};

#[derive(clap::Subcommand)]
pub(crate) enum Lease {
    /// Creates a lease
    #[command(override_usage = "<TTL in seconds>")]
    Grant,
    /// Revokes a lease, which deletes its keys
    #[command(override_usage = "<lease ID>")]
    Revoke,
    /// Prints the remaining time of a lease
    #[command(override_usage = "<lease ID>")]
    Timetolive {
        /// List the attached keys
        #[arg(long)]
        keys: bool,
    },
    /// Lists all leases
    List,
    /// Renews a lease until interrupted
    #[command(override_usage = "<lease ID>")]
    KeepAlive {
        /// Renew the lease once, and exit
        #[arg(long)]
        once: bool,
    },
}

impl Lease {
    pub(super) async fn run(&self, invocation: &Invocation) -> Result {
        match *self {
            Lease::Grant => grant(invocation).await,
            Lease::Revoke => revoke(invocation).await,
            Lease::Timetolive { keys } => {
                let id = lease_operand(invocation, "lease timetolive command needs lease ID as argument")?;
                let (client, printer) = invocation.connect_without_default_timeout().await?;
                let response = client.call(LeaseTimeToLiveRequest { id, keys }).await;
                printer.print(&LeaseDetails {
                    response: response.map_err(connection_failure)?,
                    lists_keys: keys,
                })
            }
            Lease::List => {
                let (client, printer) = invocation.connect_without_default_timeout().await?;
                printer.print(&client.call(LeaseLeasesRequest {}).await.map_err(connection_failure)?)
            }
            Lease::KeepAlive { once } => {
                let id = lease_operand(invocation, "lease keep-alive command needs lease ID as argument")?;
                match once {
                    true => renew_once(invocation, id).await,
                    false => keep_alive(invocation, id).await,
                }
            }
        }
    }
}

async fn grant(invocation: &Invocation) -> Result {
    let [ttl] = invocation.operands.exactly("lease grant command needs TTL argument")?;
    let ttl = go::parse_int(&ttl, 10).map_err(|error| Failure::bad_arguments(format!("bad TTL ({error})")))?;
    let (client, printer) = invocation.connect().await?;
    let response = client.call(LeaseGrantRequest { ttl, id: 0 }).await;
    printer.print(&response.map_err(|error| Failure::error(format!("failed to grant lease ({})", describe(error))))?)
}

async fn revoke(invocation: &Invocation) -> Result {
    let id = lease_operand(invocation, "lease revoke command needs 1 argument")?;
    let (client, printer) = invocation.connect().await?;
    let response = client.call(LeaseRevokeRequest { id }).await;
    let response = response.map_err(|error| Failure::error(format!("failed to revoke lease ({})", describe(error))))?;
    let message = format!("lease {} revoked", go::lease_id(id));
    printer.print(&HeaderOnlyOutput::new(response.header, message))
}

async fn renew_once(invocation: &Invocation, id: i64) -> Result {
    let (client, printer) = invocation.connect_without_default_timeout().await?;
    let response = client.call(LeaseKeepAliveRequest { id }).await;
    match response.map_err(connection_failure)? {
        response if response.ttl > 0 => printer.print(&response),
        _ => Err(Failure::new(
            exit::BAD_CONNECTION,
            "etcdserver: requested lease not found",
        )),
    }
}

async fn keep_alive(invocation: &Invocation, id: i64) -> Result {
    let (client, printer) = invocation.connect_without_timeout().await?;
    let error = match client.keep_alive(id).await {
        Ok(mut renewals) => loop {
            match renewals.next().await {
                Some(Ok(response)) => printer.print(&response)?,
                Some(Err(error)) => break error,
                None => break Error::LeaseExpired { lease: id },
            }
        },
        Err(error) => error,
    };
    match error {
        Error::LeaseExpired { .. } if printer.format == Format::Simple => {
            terminal::write_line(format!("lease {} expired or revoked.", go::lease_id(id)))
        }
        Error::LeaseExpired { .. } => Ok(()),
        error => Err(connection_failure(error)),
    }
}

fn lease_operand(invocation: &Invocation, wrong_count: &str) -> Result<i64> {
    let [id] = invocation.operands.exactly(wrong_count)?;
    go::parse_int(&id, 16)
        .map_err(|error| Failure::bad_arguments(format!("bad lease ID arg ({error}), expecting ID in Hex")))
}

/// Converts an error of a lease request to the exit code of a failed connection, as etcdctl does.
fn connection_failure(error: Error) -> Failure {
    Failure::from(error).with_code(exit::BAD_CONNECTION)
}
