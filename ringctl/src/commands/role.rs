//! The `role` commands.

use super::ZERO_KEY;
use super::kv::prefix_range;
use super::pitfalls;
use ringctl_online::cli::PositionalArgs;
use ringctl_online::failure::{Failure, Result};
use ringctl_online::invocation::Invocation;
use ringctl_online::print::{HeaderOnlyOutput, RolePermissions};
use ringctl_online::program::Program;
use ringd_client::Bytes;
use ringd_client::proto::permission::Type;
use ringd_client::proto::{
    AuthRoleAddRequest, AuthRoleDeleteRequest, AuthRoleGetRequest, AuthRoleGrantPermissionRequest, AuthRoleListRequest,
    AuthRoleRevokePermissionRequest, Permission,
};

#[derive(clap::Subcommand)]
pub(crate) enum Role {
    /// Adds a role
    #[command(override_usage = "<role>")]
    Add,
    /// Deletes a role
    #[command(override_usage = "<role>")]
    Delete,
    /// Prints the permissions of a role
    #[command(override_usage = "<role>")]
    Get,
    /// Lists all roles
    List,
    /// Grants access to a key or a range of keys
    #[command(override_usage = "<role> <read|write|readwrite> <key> [range_end]")]
    GrantPermission(RangeFlags),
    /// Revokes access to a key or a range of keys
    #[command(override_usage = "<role> <key> [range_end]")]
    RevokePermission(RangeFlags),
}

#[derive(clap::Args)]
pub(crate) struct RangeFlags {
    /// Apply to all keys that start with the key
    #[arg(long)]
    prefix: bool,
    /// Apply to the key and all greater keys
    #[arg(long)]
    from_key: bool,
    /// Apply to all keys
    #[arg(long)]
    all: bool,
}

impl Role {
    pub(super) async fn run(&self, invocation: &Invocation) -> Result {
        let operands = &invocation.operands;
        match self {
            Role::Add => {
                let [name] = operands.exactly("role add command requires role name as its argument")?;
                let (client, printer) = invocation.connect_without_default_timeout().await?;
                let message = format!("Role {name} created");
                let response = client.call(AuthRoleAddRequest { name }).await?;
                printer.print(&HeaderOnlyOutput::new(response.header, message))
            }
            Role::Delete => {
                let [role] = operands.exactly("role delete command requires role name as its argument")?;
                let (client, printer) = invocation.connect_without_default_timeout().await?;
                let message = format!("Role {role} deleted");
                let response = client.call(AuthRoleDeleteRequest { role }).await?;
                printer.print(&HeaderOnlyOutput::new(response.header, message))
            }
            Role::Get => {
                let [role] = operands.exactly("role get command requires role name as its argument")?;
                let (client, printer) = invocation.connect_without_default_timeout().await?;
                let response = client.call(AuthRoleGetRequest { role: role.clone() }).await?;
                printer.print(&RolePermissions { role: &role, response })
            }
            Role::List => {
                let [] = operands.exactly("role list command requires no arguments")?;
                let (client, printer) = invocation.connect_without_default_timeout().await?;
                printer.print(&client.call(AuthRoleListRequest {}).await?)
            }
            Role::GrantPermission(flags) => grant(invocation, flags).await,
            Role::RevokePermission(flags) => revoke(invocation, flags).await,
        }
    }
}

async fn grant(invocation: &Invocation, flags: &RangeFlags) -> Result {
    let (role, access, bounds) = match &invocation.operands.values[..] {
        [role, access, bounds @ ..] if flags.all || !bounds.is_empty() => (role, access, bounds),
        _ => {
            let message = "role grant command requires role name, permission type, and key [endkey] as its argument";
            return Err(Failure::bad_arguments(message));
        }
    };
    let (name, access) = (PositionalArgs::text(role)?, PositionalArgs::text(access)?);
    let perm_type = Type::from_str_name(&access.to_uppercase());
    let perm_type = perm_type.ok_or_else(|| Failure::bad_arguments(format!("invalid permission type: {access}")))?;
    let (key, range_end) = flags.range(bounds, invocation.program)?;
    let perm = Some(Permission {
        perm_type: perm_type.into(),
        key,
        range_end,
    });
    let (client, printer) = invocation.connect_without_default_timeout().await?;
    let message = format!("Role {name} updated");
    let response = client.call(AuthRoleGrantPermissionRequest { name, perm }).await?;
    printer.print(&HeaderOnlyOutput::new(response.header, message))
}

async fn revoke(invocation: &Invocation, flags: &RangeFlags) -> Result {
    let (role, bounds) = match &invocation.operands.values[..] {
        [role, bounds @ ..] if flags.all || !bounds.is_empty() => (role, bounds),
        _ => {
            let message = "role revoke-permission command requires role name and key [endkey] as its argument";
            return Err(Failure::bad_arguments(message));
        }
    };
    let (key, range_end) = flags.range(bounds, invocation.program)?;
    let given_key = bounds.first().cloned().unwrap_or_default();
    let subject = match &range_end[..] {
        _ if flags.all => b"all keys".to_vec(),
        b"" => [b"key ", &given_key[..]].concat(),
        b"\0" => [b"range [", &given_key[..], b", <open ended>"].concat(),
        end => [b"range [", &given_key[..], b", ", end, b")"].concat(),
    };
    let message = [b"Permission of ", &subject[..], b" is revoked from role ", role].concat();
    let role = PositionalArgs::text(role)?;
    let (client, printer) = invocation.connect_without_default_timeout().await?;
    let response = client
        .call(AuthRoleRevokePermissionRequest { role, key, range_end })
        .await?;
    printer.print(&HeaderOnlyOutput::new(response.header, message))
}

impl RangeFlags {
    /// `bounds` are the key and the range end, as far as they are given.
    fn range(&self, bounds: &[Bytes], program: Program) -> Result<(Bytes, Bytes)> {
        if let Some(all) = pitfalls::all_keys(self.all, self.prefix || self.from_key, bounds, program)? {
            return Ok(all);
        }
        let key = bounds.first().cloned().unwrap_or_default();
        self.named_range(&key, bounds.get(1)).map_err(Failure::bad_arguments)
    }

    fn named_range(&self, key: &Bytes, end: Option<&Bytes>) -> Result<(Bytes, Bytes), &'static str> {
        // etcdctl ignores a range end after an empty key.
        match (end.filter(|_| !key.is_empty()), self.prefix, self.from_key) {
            (Some(_), true, _) => Err("unexpected endkey argument with --prefix flag"),
            (Some(_), _, true) => Err("unexpected endkey argument with --from-key flag"),
            (Some(end), false, false) => Ok((key.clone(), end.clone())),
            (None, true, true) => Err("--from-key and --prefix flags are mutually exclusive"),
            (None, true, false) => Ok(prefix_range(key)),
            (None, false, is_from_key) => {
                let key = if key.is_empty() { ZERO_KEY } else { key.clone() };
                Ok((key, if is_from_key { ZERO_KEY } else { Bytes::new() }))
            }
        }
    }
}
