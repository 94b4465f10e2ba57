//! The `user` commands.

use clap::ArgAction;
use ringctl_online::failure::{Failure, Result};
use ringctl_online::invocation::Invocation;
use ringctl_online::password::{decode, first_word, trimmed, warn_of_blanks};
use ringctl_online::print::{HeaderOnlyOutput, RolePermissions, UserRoles};
use ringctl_online::program::Program;
use ringctl_online::terminal;
use ringctl_output::stderr_line;
use ringd_client::proto::{
    AuthRoleGetRequest, AuthUserAddRequest, AuthUserChangePasswordRequest, AuthUserDeleteRequest, AuthUserGetRequest,
    AuthUserGrantRoleRequest, AuthUserListRequest, AuthUserRevokeRoleRequest, UserAddOptions,
};

#[derive(clap::Subcommand)]
pub(crate) enum User {
    /// Adds a user
    #[command(override_usage = "<name or name:password>")]
    Add(UserAddArgs),
    /// Deletes a user
    #[command(override_usage = "<name>")]
    Delete,
    /// Prints the roles of a user
    #[command(override_usage = "<name>")]
    Get {
        /// Print the permissions of each role
        #[arg(long)]
        detail: bool,
    },
    /// Lists all users
    List,
    /// Changes the password of a user
    #[command(override_usage = "<name>")]
    Passwd(PasswordInput),
    /// Grants a role to a user
    #[command(override_usage = "<name> <role>")]
    GrantRole,
    /// Revokes a role from a user
    #[command(override_usage = "<name> <role>")]
    RevokeRole,
}

#[derive(clap::Args)]
pub(crate) struct UserAddArgs {
    #[command(flatten)]
    input: PasswordInput,
    /// The password of the new user
    #[arg(long, default_value = "")]
    new_user_password: String,
    /// Create a user who can authenticate only with a client certificate
    #[arg(long)]
    no_password: bool,
}

#[derive(clap::Args)]
pub(crate) struct PasswordInput {
    /// Prompt twice for the password; if false, read it once from standard input
    #[arg(long, default_value = "true", action = ArgAction::Set)]
    interactive: bool,
}

impl User {
    pub(super) async fn run(&self, invocation: &Invocation) -> Result {
        let operands = &invocation.operands;
        match self {
            User::Add(add) => add.run(invocation).await,
            User::Get { detail } => get(invocation, *detail).await,
            User::Delete => {
                let [name] = operands.exactly("user delete command requires user name as its argument")?;
                let (client, printer) = invocation.connect_without_default_timeout().await?;
                let message = format!("User {name} deleted");
                let response = client.call(AuthUserDeleteRequest { name }).await?;
                printer.print(&HeaderOnlyOutput::new(response.header, message))
            }
            User::List => {
                let [] = operands.exactly("user list command requires no arguments")?;
                let (client, printer) = invocation.connect_without_default_timeout().await?;
                printer.print(&client.call(AuthUserListRequest {}).await?)
            }
            User::Passwd(input) => {
                let [name] = operands.exactly("user passwd command requires user name as its argument")?;
                let password = input.read(&name, invocation.program)?;
                check_not_empty(&password, invocation.program)?;
                let request = AuthUserChangePasswordRequest {
                    password,
                    name,
                    hashed_password: String::new(),
                };
                let (client, printer) = invocation.connect_without_default_timeout().await?;
                printer.print(&HeaderOnlyOutput::new(
                    client.call(request).await?.header,
                    "Password updated",
                ))
            }
            User::GrantRole => {
                let message = "user grant command requires user name and role name as its argument";
                let [user, role] = operands.exactly(message)?;
                let (client, printer) = invocation.connect_without_default_timeout().await?;
                let message = format!("Role {role} is granted to user {user}");
                let response = client.call(AuthUserGrantRoleRequest { user, role }).await?;
                printer.print(&HeaderOnlyOutput::new(response.header, message))
            }
            User::RevokeRole => {
                let message = "user revoke-role requires user name and role name as its argument";
                let [name, role] = operands.exactly(message)?;
                let (client, printer) = invocation.connect_without_default_timeout().await?;
                let message = format!("Role {role} is revoked from user {name}");
                let response = client.call(AuthUserRevokeRoleRequest { name, role }).await?;
                printer.print(&HeaderOnlyOutput::new(response.header, message))
            }
        }
    }
}

impl UserAddArgs {
    async fn run(&self, invocation: &Invocation) -> Result {
        let [operand] = (invocation.operands).exactly("user add command requires user name as its argument")?;
        let (name, password) = match operand.split_once(':') {
            _ if self.no_password => (operand.as_str(), String::new()),
            _ if !self.new_user_password.is_empty() => (operand.as_str(), self.new_user_password.clone()),
            Some(("", _)) => return Err(Failure::bad_arguments("empty user name is not allowed")),
            Some((name, password)) => (name, password.to_string()),
            None => (operand.as_str(), self.input.read(&operand, invocation.program)?),
        };
        if !self.no_password {
            check_not_empty(&password, invocation.program)?;
        }
        warn_of_blanks(&password, "the command line");
        let no_password = self.no_password;
        let request = AuthUserAddRequest {
            name: name.to_string(),
            password,
            options: Some(UserAddOptions { no_password }),
            hashed_password: String::new(),
        };
        let (client, printer) = invocation.connect_without_default_timeout().await?;
        let response = client.call(request).await?;
        printer.print(&HeaderOnlyOutput::new(response.header, format!("User {name} created")))
    }
}

/// An empty password admits anybody who knows the user's name. etcdctl accepts one.
fn check_not_empty(password: &str, program: Program) -> Result {
    if !password.trim().is_empty() {
        return Ok(());
    }
    if program == Program::Etcdctl {
        stderr_line!("Warning: the password is empty");
        return Ok(());
    }
    Err(Failure::bad_arguments(
        "the password is empty, so nothing was changed; `user add --no-password` is for a user with a certificate",
    ))
}

impl PasswordInput {
    fn read(&self, user: &str, program: Program) -> Result<String> {
        let failed = |cause: String| Failure::bad_arguments(format!("failed to ask password: {cause}"));
        if !self.interactive {
            let line = terminal::read_line_blocking().map_err(|error| failed(error.to_string()))?;
            let line = decode(line).map_err(|cause| failed(cause.to_string()))?;
            let password = if program == Program::Etcdctl {
                first_word(&line)
            } else {
                trimmed(&line)
            };
            return Ok(password.to_string());
        }
        let ask = |prompt: String| terminal::ask_password(&prompt).map_err(|failure| failed(failure.message));
        let password = ask(format!("Password of {user}: "))?;
        if password.is_empty() {
            return Err(Failure::bad_arguments("empty password"));
        }
        match ask(format!("Type password of {user} again for confirmation: "))? == password {
            true => Ok(password),
            false => Err(Failure::bad_arguments("given passwords are different")),
        }
    }
}

async fn get(invocation: &Invocation, is_detailed: bool) -> Result {
    let [user] = (invocation.operands).exactly("user get command requires user name as its argument")?;
    let (client, printer) = invocation.connect_without_default_timeout().await?;
    let response = client.call(AuthUserGetRequest { name: user.clone() }).await?;
    if !is_detailed {
        return printer.print(&UserRoles { user: &user, response });
    }
    terminal::write_line(format!("User: {user}"))?;
    for role in &response.roles {
        terminal::write_line("")?;
        let response = client.call(AuthRoleGetRequest { role: role.clone() }).await?;
        printer.print(&RolePermissions { role, response })?;
    }
    Ok(())
}
