//! The output of the `auth`, `user` and `role` commands that return more than a header.

use super::Output;
use super::text::TextOutputBuffer;
use crate::go;
use crate::json::{Json, JsonObjectBuilder};
use prost::Message;
use ringd_client::prefix_end;
use ringd_client::proto::permission::Type;
use ringd_client::proto::{
    AuthRoleGetResponse, AuthRoleListResponse, AuthStatusResponse, AuthUserGetResponse, AuthUserListResponse,
    Permission,
};

pub struct RolePermissions<'a> {
    pub role: &'a str,
    pub response: AuthRoleGetResponse,
}

pub struct UserRoles<'a> {
    pub user: &'a str,
    pub response: AuthUserGetResponse,
}

impl Json for Permission {
    fn to_json(&self) -> String {
        (JsonObjectBuilder::new().optional("permType", &self.perm_type))
            .optional("key", &self.key)
            .optional("range_end", &self.range_end)
            .finish()
    }
}

fn permission_line(text: &mut TextOutputBuffer, Permission { key, range_end, .. }: &Permission) {
    match &range_end[..] {
        b"" => text.push("\t").push(key),
        b"\0" => text.push("\t[").push(key).push(", <open ended>"),
        end => text.push("\t[").push(key).push(", ").push(end).push(")"),
    };
    if !key.is_empty() && prefix_end(key) == range_end {
        text.push(" (prefix ").push(key).push(")");
    }
    text.line("");
}

impl Output for RolePermissions<'_> {
    fn simple(&self, text: &mut TextOutputBuffer) {
        text.line(format!("Role {}", self.role));
        let permissions = &self.response.perm;
        for (title, access) in [("KV Read:", Type::Read), ("KV Write:", Type::Write)] {
            text.line(title);
            if self.role == "root" && permissions.is_empty() {
                text.line("\t[, <open ended>");
            }
            let allows = |permission: &&Permission| [access, Type::Readwrite].contains(&permission.perm_type());
            (permissions.iter().filter(allows)).for_each(|permission| permission_line(text, permission));
        }
    }

    fn json(&self, _: bool) -> String {
        (JsonObjectBuilder::with_header(&self.response.header).optional("perm", &self.response.perm)).finish()
    }

    fn fields(&self, text: &mut TextOutputBuffer) -> Option<()> {
        text.header(&self.response.header);
        for permission in &self.response.perm {
            // etcdctl prints two spaces before this value.
            text.field("PermType", format_args!(" {}", permission.perm_type().as_str_name()));
            text.quoted_field("Key", &permission.key);
            text.quoted_field("RangeEnd", &permission.range_end);
        }
        Some(())
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.response.encode_to_vec())
    }
}

impl Output for AuthRoleListResponse {
    fn simple(&self, text: &mut TextOutputBuffer) {
        self.roles.iter().for_each(|role| text.line(role));
    }

    fn json(&self, _: bool) -> String {
        (JsonObjectBuilder::with_header(&self.header).optional("roles", &self.roles)).finish()
    }

    fn fields(&self, text: &mut TextOutputBuffer) -> Option<()> {
        text.header(&self.header);
        let roles: String = self.roles.iter().map(|role| format!(" {}", go::quote(role))).collect();
        text.line(format!("\"Roles\" :{roles}"));
        Some(())
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }
}

impl Output for UserRoles<'_> {
    fn simple(&self, text: &mut TextOutputBuffer) {
        let roles: String = self.response.roles.iter().map(|role| format!(" {role}")).collect();
        text.line(format!("User: {}\nRoles:{roles}", self.user));
    }

    fn json(&self, _: bool) -> String {
        (JsonObjectBuilder::with_header(&self.response.header).optional("roles", &self.response.roles)).finish()
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.response.encode_to_vec())
    }
}

impl Output for AuthUserListResponse {
    fn simple(&self, text: &mut TextOutputBuffer) {
        self.users.iter().for_each(|user| text.line(user));
    }

    fn json(&self, _: bool) -> String {
        (JsonObjectBuilder::with_header(&self.header).optional("users", &self.users)).finish()
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }
}

impl Output for AuthStatusResponse {
    fn simple(&self, text: &mut TextOutputBuffer) {
        text.line(format!("Authentication Status: {}", self.enabled));
        text.line(format!("AuthRevision: {}", self.auth_revision));
    }

    fn json(&self, _: bool) -> String {
        (JsonObjectBuilder::with_header(&self.header).optional("enabled", &self.enabled))
            .optional("authRevision", &self.auth_revision)
            .finish()
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }
}
