//! `Maintenance.Status`, `Maintenance.Alarm`, and the gRPC Health service.

use crate::core::{CallParts, Caller, Context, ViewBasis};
use crate::error;
use crate::method::{Method, Permission};
use bytes::Bytes;
use prost::Message;
use ringd_grpc_server::Net;
use ringd_log_core::mailbox::messages::Status as MemberStatus;
use ringd_log_core::mailbox::rpc;
use ringd_proto::depth::decode;
use ringd_proto::etcdserverpb::alarm_request::AlarmAction;
use ringd_proto::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmResponse, AlarmType, DowngradeInfo, InternalRaftRequest, StatusRequest,
    StatusResponse,
};
use ringd_proto::health::{HealthCheckRequest, HealthCheckResponse, health_check_response::ServingStatus};
use ringd_proto::texts::{ALARM_KIND, ALARM_MEMBER, DISK_FULL, NO_LEADER, OUT_OF_SPACE};
use ringd_rpc::grpc::{Code, Status};
use ringd_state_machine::state::arrival;
use ringd_state_machine::state::outcome::ApplyResponse;
use ringd_state_machine::state::version::storage_version;

/// Formats an alarm as Go prints the message, omitting zero fields. (Go separates fields by one or two spaces,
/// depending on the build.)
fn alarm_text(alarm: &AlarmMember) -> String {
    let mut fields = Vec::new();
    if alarm.member_id != 0 {
        fields.push(format!("{ALARM_MEMBER}{}", alarm.member_id));
    }
    if alarm.alarm != 0 {
        let name = AlarmType::try_from(alarm.alarm).map(|kind| kind.as_str_name().to_string());
        fields.push(format!(
            "{ALARM_KIND}{}",
            name.unwrap_or_else(|_| alarm.alarm.to_string())
        ));
    }
    fields.join(" ")
}

fn downgrade_info(status: &MemberStatus) -> DowngradeInfo {
    let in_progress = status.downgrade.as_ref().filter(|downgrade| downgrade.enabled);
    in_progress.map_or_else(DowngradeInfo::default, |downgrade| DowngradeInfo {
        enabled: true,
        target_version: downgrade.target_version.clone(),
    })
}

pub(super) async fn status(cx: &Context, _: StatusRequest) -> Result<StatusResponse, Status> {
    let status = cx.query(rpc::Status {}).await?;
    let mut errors: Vec<String> = Vec::new();
    if status.leader == 0 {
        errors.push(NO_LEADER.to_string());
    }
    errors.extend(status.alarms.iter().map(alarm_text));
    match status.membership.own.space.lacks.filter(|_| status.is_learner) {
        Some(lacks) => errors.push(format!("this learner is {OUT_OF_SPACE}: {}", lacks.cause())),
        None => errors.extend(status.memory.limits.index_overflow(status.memory.index_charged)),
    }
    errors.extend(status.shortage.iter().map(|cause| format!("{DISK_FULL}: {cause}")));
    let impairment = status.impairment;
    errors.extend(impairment.map(|cause| format!("this member is out of service: {}", cause.describe())));
    let (version, db_size_quota) =
        cx.settings(|settings| (settings.member.version.to_string(), settings.member.quota_reported));
    Ok(StatusResponse {
        header: Some(cx.header()),
        version,
        db_size: status.size as i64,
        leader: status.leader,
        raft_index: status.commit_index,
        raft_term: status.term,
        raft_applied_index: status.applied_index,
        errors,
        db_size_in_use: status.size_in_use as i64,
        is_learner: status.is_learner,
        storage_version: storage_version(status.cluster_version.as_deref()),
        db_size_quota,
        downgrade_info: Some(downgrade_info(&status)),
    })
}

pub(super) async fn alarm(cx: &Context, request: AlarmRequest) -> Result<AlarmResponse, Status> {
    let attempt = async |basis: ViewBasis| {
        // Any user may list alarms; changing them requires root.
        if request.action != AlarmAction::Get as i32 {
            cx.authorize(Permission::Root).map_err(|status| basis.refusal(status))?;
        }
        if request.action == AlarmAction::Activate as i32 {
            let raised = cx.query(rpc::Status {}).await?.alarms.len();
            arrival::check_alarm(&request, raised).map_err(|error| basis.refusal(error::on_arrival(error)))?;
        }
        let request = InternalRaftRequest {
            alarm: Some(request),
            ..Default::default()
        };
        cx.propose_on(basis, request).await
    };
    match cx.with_permission(attempt).await? {
        (header, ApplyResponse::Alarm(alarms)) => Ok(AlarmResponse {
            header: Some(header),
            alarms: alarms.unwrap_or_default(),
        }),
        (_, other) => unreachable!("expected a list of alarms, got {other:?}"),
    }
}

const SERVING: HealthCheckResponse = HealthCheckResponse {
    status: ServingStatus::Serving as i32,
};

fn health(is_serving: bool) -> HealthCheckResponse {
    let status = if is_serving {
        ServingStatus::Serving
    } else {
        ServingStatus::NotServing
    };
    HealthCheckResponse { status: status as i32 }
}

pub(super) async fn health_check(cx: &Context, request: HealthCheckRequest) -> Result<HealthCheckResponse, Status> {
    match request.service.as_str() {
        "" => Ok(health(cx.core.is_serving())),
        _ => Err(Status::new(Code::NotFound, "unknown service")),
    }
}

pub(super) fn health_list(
    parts: &mut CallParts<'_>,
    is_serving: bool,
    net: &mut Net,
    caller: Caller,
    _: Bytes,
) -> Result<(), Status> {
    let health = health(is_serving);
    // The map entry is encoded by hand, because Go writes an empty key and prost omits it.
    let mut entry = vec![0x0a, 0x00, 0x12, health.encoded_len() as u8];
    health.encode_raw(&mut entry);
    let mut response = vec![0x0a, entry.len() as u8];
    response.extend(entry);
    parts.respond_bytes(net, caller, &response)
}

/// Sends the current gRPC health status and keeps the stream open until the member stops.
pub(super) fn health_watch(
    parts: &mut CallParts<'_>,
    is_serving: bool,
    net: &mut Net,
    caller: Caller,
    message: Bytes,
) -> Result<(), Status> {
    let request: HealthCheckRequest = decode(message).map_err(|error| error::stream_status(&error.into()))?;
    let response = match request.service.as_str() {
        "" if !is_serving => return Err(error::not_ready()),
        "" => SERVING,
        _ => HealthCheckResponse {
            status: ServingStatus::ServiceUnknown as i32,
        },
    };
    let length = response.encoded_len();
    let _ = caller.send_message(net, length, |out| response.encode_raw(out));
    parts.env.metrics.count_streamed(Method::HealthWatch, length);
    Ok(())
}
