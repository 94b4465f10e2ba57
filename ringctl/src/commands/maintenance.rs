//! `alarm`, `move-leader` and `downgrade`.

use ringctl_online::failure::{Failure, Result};
use ringctl_online::go;
use ringctl_online::invocation::Invocation;
use ringctl_online::print::{DowngradeResult, HeaderOnlyOutput};
use ringctl_online::program::Program;
use ringd_client::proto::alarm_request::AlarmAction;
use ringd_client::proto::downgrade_request::DowngradeAction;
use ringd_client::proto::{
    AlarmMember, AlarmRequest, AlarmResponse, AlarmType, DowngradeRequest, MoveLeaderRequest, StatusRequest,
};

#[derive(clap::Subcommand)]
pub(crate) enum Alarm {
    /// Clears the alarms of one type, by default NOSPACE; etcdctl clears all
    #[command(override_usage = "[NOSPACE | CORRUPT]")]
    Disarm,
    /// Lists the active alarms
    List,
}

#[derive(clap::Subcommand)]
pub(crate) enum Downgrade {
    /// Checks that the cluster can be downgraded to a version
    #[command(override_usage = "<version>")]
    Validate,
    /// Starts a downgrade to a version
    #[command(override_usage = "<version>")]
    Enable,
    /// Cancels the downgrade
    Cancel,
}

impl Alarm {
    pub(super) async fn run(&self, invocation: &Invocation) -> Result {
        let name = match self {
            Alarm::Disarm => "disarm",
            Alarm::List => "list",
        };
        let selected = match (self, &invocation.operands.texts()?[..]) {
            (_, []) => None,
            (Alarm::Disarm, [kind]) if invocation.program == Program::Ringctl => {
                let known = AlarmType::from_str_name(&kind.to_uppercase()).filter(|kind| *kind != AlarmType::None);
                Some(known.ok_or_else(|| Failure::bad_arguments("the type of an alarm is NOSPACE or CORRUPT"))?)
            }
            _ => {
                return Err(Failure::bad_arguments(format!(
                    "alarm {name} command accepts no arguments"
                )));
            }
        };
        let (client, printer) = invocation.connect().await?;
        let active = client.call(AlarmRequest::default()).await?;
        if let Alarm::List = self {
            return printer.print(&active);
        }
        // A CORRUPT alarm guards wrong data, or is the fence of a switchover, so it must be named.
        let is_selected = |alarm: &&AlarmMember| {
            invocation.program == Program::Etcdctl || alarm.alarm() == selected.unwrap_or(AlarmType::Nospace)
        };
        let mut cleared = AlarmResponse::default();
        for alarm in active.alarms.iter().filter(is_selected) {
            let request = AlarmRequest {
                action: AlarmAction::Deactivate.into(),
                member_id: alarm.member_id,
                alarm: alarm.alarm,
            };
            cleared.alarms.extend(client.call(request).await?.alarms);
        }
        printer.print(&cleared)?;
        if selected.is_none() && !active.alarms.iter().all(|alarm| is_selected(&alarm)) {
            return Err(Failure::error(
                "a CORRUPT alarm remains; `doctor` shows its cause, and `alarm disarm CORRUPT` clears it",
            ));
        }
        Ok(())
    }
}

impl Downgrade {
    pub(super) async fn run(&self, invocation: &Invocation) -> Result {
        let (name, action) = match self {
            Downgrade::Validate => ("validate", DowngradeAction::Validate),
            Downgrade::Enable => ("enable", DowngradeAction::Enable),
            Downgrade::Cancel => ("cancel", DowngradeAction::Cancel),
        };
        let version = match &invocation.operands.texts()?[..] {
            _ if action == DowngradeAction::Cancel => String::new(),
            [] => return Err(Failure::bad_arguments("TARGET_VERSION not provided")),
            [version] if version.is_empty() => return Err(Failure::bad_arguments("target version not provided")),
            [version] => version.clone(),
            _ => return Err(Failure::bad_arguments("too many arguments")),
        };
        let (client, printer) = invocation.connect().await?;
        let action = action.into();
        let response = client.call(DowngradeRequest { action, version }).await?;
        printer.print(&DowngradeResult { action: name, response })
    }
}

/// Sends the `MoveLeader` request to the leader, which must be among the endpoints.
pub(super) async fn move_leader(invocation: &Invocation) -> Result {
    let [target] = invocation.operands.exactly("move-leader command needs 1 argument")?;
    let target_id = go::parse_uint(&target, 16).map_err(Failure::bad_arguments)?;
    let (connector, printer) = invocation.connector()?;
    for endpoint in &connector.endpoints {
        let client = connector.to(endpoint).connect().await?;
        let status = client.call(StatusRequest {}).await?;
        if status.header.unwrap_or_default().member_id == status.leader {
            let response = client.call(MoveLeaderRequest { target_id }).await?;
            let message = format!("Leadership transferred from {:x} to {target_id:x}", status.leader);
            return printer.print(&HeaderOnlyOutput::new(response.header, message).without_fields_format());
        }
    }
    let endpoints = go::list(&connector.endpoints);
    Err(Failure::bad_arguments(format!(
        "no leader endpoint given at {endpoints}"
    )))
}
