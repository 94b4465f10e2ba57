//! The output of the `member` commands.

use super::Output;
use super::text::TextOutputBuffer;
use crate::go;
use crate::json::{JsonArray, JsonObjectBuilder};
use crate::roles::MemberRaftRoles;
use prost::Message;
use ringctl_output::table::Table;
use ringd_client::proto::{Member, MemberAddResponse, MemberListResponse, ResponseHeader};

/// The result of `member list`. Without ringd's member roles, the output equals etcdctl's.
pub struct MemberList {
    pub list: MemberListResponse,
    pub roles: Option<MemberRaftRoles>,
}

/// The result of `member remove`, `update` or `promote`. Their responses have the fields of a member list.
pub struct MembershipChange {
    pub id: u64,
    /// The verb phrase of the output line, such as "removed from".
    pub action: &'static str,
    pub list: MemberListResponse,
}

fn member_json(member: &Member, is_hex: bool) -> JsonObjectBuilder {
    let object = match is_hex {
        true => JsonObjectBuilder::new().field("ID", &format!("{:x}", member.id)),
        false => JsonObjectBuilder::new().optional("ID", &member.id),
    };
    (object.optional("name", &member.name))
        .optional("peerURLs", &member.peer_ur_ls)
        .optional("clientURLs", &member.client_ur_ls)
        .optional("isLearner", &member.is_learner)
}

fn members_json(
    header: &Option<ResponseHeader>,
    added: &Option<Member>,
    members: &[Member],
    roles: Option<&MemberRaftRoles>,
    is_hex: bool,
) -> String {
    let added = added.as_ref().map(|member| member_json(member, is_hex));
    let with_role = |member: &Member| match roles {
        None => member_json(member, is_hex),
        Some(roles) => (member_json(member, is_hex).field("role", roles.name(member.id)))
            .optional("leaderPriority", &roles.leader_priority(member.id)),
    };
    let members: Vec<JsonObjectBuilder> = members.iter().map(with_role).collect();
    if !is_hex {
        let object = JsonObjectBuilder::with_header(header).optional("member", &added);
        return object.optional("members", &members).finish();
    }
    let header = header.map(|header| {
        (JsonObjectBuilder::new().field("cluster_id", &format!("{:x}", header.cluster_id)))
            .field("member_id", &format!("{:x}", header.member_id))
            .optional("revision", &header.revision)
            .optional("raft_term", &header.raft_term)
    });
    let object = JsonObjectBuilder::new()
        .field("header", &header)
        .optional("member", &added);
    object.field("members", &JsonArray(members)).finish()
}

fn change_line(id: u64, action: &str, header: Option<ResponseHeader>) -> String {
    let cluster = header.unwrap_or_default().cluster_id;
    format!("Member {id:16x} {action} cluster {cluster:16x}")
}

fn row(member: &Member, roles: Option<&MemberRaftRoles>) -> Vec<String> {
    let mut row = vec![
        format!("{:x}", member.id),
        if member.name.is_empty() { "unstarted" } else { "started" }.to_string(),
        member.name.clone(),
        member.peer_ur_ls.join(","),
        member.client_ur_ls.join(","),
        member.is_learner.to_string(),
    ];
    if let Some(roles) = roles {
        row.extend([
            roles.name(member.id).to_string(),
            roles.leader_priority(member.id).to_string(),
        ]);
    }
    row
}

impl MemberList {
    fn rows(&self) -> impl Iterator<Item = Vec<String>> {
        self.list.members.iter().map(|member| row(member, self.roles.as_ref()))
    }
}

impl Output for MemberList {
    fn simple(&self, text: &mut TextOutputBuffer) {
        self.rows().for_each(|row| text.line(row.join(", ")));
    }

    fn json(&self, is_hex: bool) -> String {
        members_json(
            &self.list.header,
            &None,
            &self.list.members,
            self.roles.as_ref(),
            is_hex,
        )
    }

    fn fields(&self, text: &mut TextOutputBuffer) -> Option<()> {
        text.header(&self.list.header);
        for member in &self.list.members {
            text.id_field("ID", member.id);
            text.quoted_field("Name", &member.name);
            (member.peer_ur_ls.iter()).for_each(|url| text.quoted_field("PeerURL", url));
            (member.client_ur_ls.iter()).for_each(|url| text.quoted_field("ClientURL", url));
            text.field("IsLearner", member.is_learner);
            if let Some(roles) = &self.roles {
                text.quoted_field("Role", roles.name(member.id));
                text.field("LeaderPriority", roles.leader_priority(member.id));
            }
            text.line("");
        }
        Some(())
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.list.encode_to_vec())
    }

    fn table(&self) -> Option<Table> {
        let mut headings = vec!["ID", "status", "name", "peer addrs", "client addrs", "is learner"];
        if self.roles.is_some() {
            headings.extend(["role", "leader priority"]);
        }
        let rows = self.rows().collect();
        Some(Table { headings, rows })
    }
}

impl Output for MemberAddResponse {
    fn simple(&self, text: &mut TextOutputBuffer) {
        let member = self.member.clone().unwrap_or_default();
        let action = if member.is_learner {
            "added as learner to"
        } else {
            "added to"
        };
        text.line(change_line(member.id, action, self.header));
    }

    fn json(&self, is_hex: bool) -> String {
        members_json(&self.header, &self.member, &self.members, None, is_hex)
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }
}

impl Output for MembershipChange {
    fn simple(&self, text: &mut TextOutputBuffer) {
        text.line(change_line(self.id, self.action, self.list.header));
    }

    fn json(&self, is_hex: bool) -> String {
        members_json(&self.list.header, &None, &self.list.members, None, is_hex)
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.list.encode_to_vec())
    }
}

/// The environment variables with which an added member joins.
pub fn startup_settings(name: &str, peer_urls: &str, response: &MemberAddResponse) -> String {
    let added = response.member.as_ref().map(|member| member.id);
    let mut cluster = Vec::new();
    for member in &response.members {
        let name = if Some(member.id) == added { name } else { &member.name };
        cluster.extend(member.peer_ur_ls.iter().map(|url| format!("{name}={url}")));
    }
    let settings = [
        ("NAME", name),
        ("INITIAL_CLUSTER", &cluster.join(",")),
        ("INITIAL_ADVERTISE_PEER_URLS", peer_urls),
        ("INITIAL_CLUSTER_STATE", "existing"),
    ];
    let lines = settings.map(|(variable, value)| format!("ETCD_{variable}={}\n", go::quote(value)));
    format!("\n{}", lines.concat())
}
