//! The `auth` commands.

use ringctl_online::failure::Result;
use ringctl_online::invocation::Invocation;
use ringctl_online::terminal;
use ringd_client::proto::{
    AuthDisableRequest, AuthEnableRequest, AuthRoleAddRequest, AuthStatusRequest, AuthUserGrantRoleRequest,
};
use ringd_client::{Client, Reason};

#[derive(clap::Subcommand)]
pub(crate) enum Auth {
    /// Enables authentication; the user root must exist
    Enable,
    /// Disables authentication
    Disable,
    /// Prints whether authentication is enabled
    Status,
}

impl Auth {
    pub(super) async fn run(&self, invocation: &Invocation) -> Result {
        let name = match self {
            Auth::Enable => "enable",
            Auth::Disable => "disable",
            Auth::Status => "status",
        };
        let [] = (invocation.operands).exactly(&format!("auth {name} command does not accept any arguments"))?;
        let (client, printer) = invocation.connect().await?;
        match self {
            Auth::Enable => {
                enable(&client).await?;
                terminal::write_line("Authentication Enabled")
            }
            Auth::Disable => {
                client.call(AuthDisableRequest {}).await?;
                terminal::write_line("Authentication Disabled")
            }
            Auth::Status => printer.print(&client.call(AuthStatusRequest {}).await?),
        }
    }
}

/// Creates and grants the role `root` if the user `root` lacks it.
async fn enable(client: &Client) -> ringd_client::Result<()> {
    match client.call(AuthEnableRequest {}).await {
        Err(error) if error.reason() == Some(Reason::RootRoleMissing) => {}
        result => return result.map(drop),
    }
    let root = || "root".to_string();
    client.call(AuthRoleAddRequest { name: root() }).await?;
    let (user, role) = (root(), root());
    client.call(AuthUserGrantRoleRequest { user, role }).await?;
    client.call(AuthEnableRequest {}).await.map(drop)
}
