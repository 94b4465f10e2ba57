//! The context of a command: its operands and the global flags, and from those a printer and clients.

use super::cli::environment::EnvVarProblems;
use super::cli::{GlobalFlags, PositionalArgs};
use super::connect::{Connector, Credentials, TlsFlags, endpoints};
use super::failure::{Failure, Result};
use super::log;
use super::print::{Format, Printer};
use super::program::Program;
use super::target::{Identity, Target, cluster_id};
use ringd_client::Client;
use std::cell::OnceCell;
use std::time::Duration;

/// The input of a command, apart from its own flags.
pub struct Invocation {
    pub program: Program,
    /// Whether the command has the output format `yaml`. The others must refuse it before they write anything.
    pub accepts_yaml: bool,
    pub globals: GlobalFlags,
    pub operands: PositionalArgs,
    /// `--command-timeout`, if a flag or an environment variable sets it.
    pub explicit_timeout: Option<Duration>,
    pub environment: EnvVarProblems,
    pub connector: OnceCell<Connector>,
}

impl Invocation {
    pub fn printer(&self) -> Result<Printer> {
        match self.globals.write_out.as_str() {
            "yaml" if self.accepts_yaml && self.globals.hex => {
                Err(Failure::bad_feature("--hex does not apply to --write-out=yaml"))
            }
            "yaml" if self.accepts_yaml => Ok(Printer::YAML),
            format => Printer::new(format, self.globals.hex),
        }
    }

    fn report_environment(&self) -> Result {
        self.environment.print(self.globals.debug)
    }

    /// Enforces `--expect-cluster`. The machine comes first, so that no other server gets the credentials.
    pub async fn check_cluster(&self) -> Result {
        let Some(text) = &self.globals.expect_cluster else {
            return Ok(());
        };
        let expected = Identity::parse(text)?;
        expected.check_host()?;
        let Some(expected) = expected.id else {
            return Ok(());
        };
        let id = cluster_id(&self.connect().await?.0).await?;
        if id != expected {
            return Err(Failure::error(format!(
                "--expect-cluster is {expected:x}, but the endpoints lead to cluster {id:x}; nothing was changed"
            )));
        }
        Ok(())
    }

    /// The cluster of `client`, for a confirmation or a printed command.
    pub async fn target(&self, client: &Client) -> Result<Target> {
        Target::of(&self.globals).identify(client).await
    }

    /// Checks the environment and the global flags, discovers the endpoints and prompts for the password, all once.
    pub fn connector(&self) -> Result<(Connector, Printer)> {
        if let Some(connector) = self.connector.get() {
            return Ok((connector.clone(), self.printer()?));
        }
        self.report_environment()?;
        let globals = self.globals.clone();
        let endpoints = endpoints(&globals)?;
        let tls = TlsFlags::of(&globals)?;
        let credentials = match globals.auth_jwt_token.as_str() {
            "" => Credentials::from_flags(&globals.user, &globals.password, "Password: ")?,
            token => Credentials::token(token),
        };
        let printer = self.printer()?;
        let mut connector = Connector {
            globals,
            endpoints,
            tls,
            credentials,
        };
        connector.bind_credentials_to_tls();
        Ok((self.connector.get_or_init(|| connector).clone(), printer))
    }

    /// Connects a client whose calls are limited by `--command-timeout`.
    pub async fn connect(&self) -> Result<(Client, Printer)> {
        let (connector, printer) = self.connector()?;
        Ok((connector.connect().await?, printer))
    }

    /// Connects for a command to which etcdctl applies no timeout. Scripts rely on that to wait for a starting server,
    /// so only an explicit `--command-timeout` applies.
    pub async fn connect_without_default_timeout(&self) -> Result<(Client, Printer)> {
        let (client, printer) = self.connect().await?;
        log::enable_client_warnings();
        Ok((client.with_timeout(self.explicit_timeout), printer))
    }

    /// Connects for a command that runs until it is stopped.
    pub async fn connect_without_timeout(&self) -> Result<(Client, Printer)> {
        let (client, printer) = self.connect().await?;
        log::enable_client_warnings();
        Ok((client.with_timeout(None), printer))
    }

    /// Whether `--write-out` selects JSON rather than text.
    pub fn is_json(&self) -> Result<bool> {
        let name = &self.globals.write_out;
        match Printer::new(name, false)?.format {
            Format::Json => Ok(true),
            Format::Simple | Format::Table => Ok(false),
            Format::Fields | Format::Protobuf | Format::Yaml => {
                Err(Failure::bad_feature(format!("{name} not supported as output format")))
            }
        }
    }
}
