//! v2 store compatibility for members older than 3.7. etcd 3.5 and 3.6 need the membership in v2 store format in every
//! raft snapshot, and 3.5 publishes member attributes and the cluster version with v2 API requests. ringd has no v2
//! store, and skips all other v2 requests.

use crate::state::members::{Member, Members, json};
use ringd_proto::etcdserverpb::{InternalRaftRequest, RequestHeader};
use ringd_proto::membershippb::{Attributes, ClusterMemberAttrSetRequest, ClusterVersionSetRequest};
use ringd_wire_format::protobuf::take_bytes;
use ringd_wire_format::varint::take_varint;
use serde::Deserialize;
use serde_json::{Map, Value, json as object};
use std::collections::{BTreeMap, BTreeSet};

/// The v2 store directory of members.
const MEMBERS: &str = "/0/members/";
/// The v2 store key of the cluster version.
const VERSION: &str = "/0/version";

/// The v2 store directory of clients' keys.
const KEYS: &[u8] = b"/1";

/// The leading fields of a v2 API request.
///
/// etcd 3.5 proposes these: `PUT` below `/0` for its attributes and the cluster version; `PUT`, `POST` and `DELETE` of
/// clients' keys (`/1`) and of v2 users and roles (`/2`); `QGET` for a read with `quorum=true`; and `SYNC`, with which
/// the leader expires keys. Only the first kind changes anything outside the v2 store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct V2Request<'a> {
    id: u64,
    pub method: &'a [u8],
    /// Like the value, not necessarily UTF-8.
    pub path: &'a [u8],
    value: &'a [u8],
}

impl<'a> V2Request<'a> {
    /// Decodes a log entry; `None` if it is not a v2 request. Those start with an ID and a method, fields that v3
    /// requests leave out. Failing to decode as a v3 request is no test, because a `SYNC` does decode as one.
    #[inline]
    pub fn decode(entry: &'a [u8]) -> Option<V2Request<'a>> {
        let mut rest = entry.strip_prefix(&[0x08])?;
        let id = take_varint(&mut rest)?;
        let mut field = |tag: u8| match rest.strip_prefix(&[tag]) {
            Some(after) => {
                rest = after;
                take_bytes(&mut rest)
            }
            None => Some(&[][..]),
        };
        let request = V2Request {
            id,
            method: field(0x12)?,
            path: field(0x1a)?,
            value: field(0x22)?,
        };
        let is_method = !request.method.is_empty() && request.method.iter().all(u8::is_ascii_uppercase);
        is_method.then_some(request)
    }

    /// The v3 request with the same effect. `None` if the request concerns only the v2 store, and so is skipped.
    pub(super) fn translate(&self) -> Option<InternalRaftRequest> {
        if self.method != b"PUT" {
            return None;
        }
        let path = str::from_utf8(self.path).ok()?;
        let value = str::from_utf8(self.value).ok()?;
        let mut translated = InternalRaftRequest {
            header: Some(RequestHeader {
                id: self.id,
                ..Default::default()
            }),
            ..Default::default()
        };
        if path == VERSION {
            translated.cluster_version_set = Some(ClusterVersionSetRequest { ver: value.into() });
            return Some(translated);
        }
        let id = path.strip_prefix(MEMBERS)?.strip_suffix("/attributes")?;
        let attributes: V2Attributes = serde_json::from_str(value).ok()?;
        translated.cluster_member_attr_set = Some(Box::new(ClusterMemberAttrSetRequest {
            member_id: u64::from_str_radix(id, 16).ok()?,
            member_attributes: Some(Attributes {
                name: attributes.name,
                client_urls: attributes.client_urls.unwrap_or_default(),
            }),
        }));
        Some(translated)
    }
}

#[derive(Deserialize)]
struct V2Attributes {
    #[serde(default)]
    name: String,
    #[serde(rename = "clientURLs", default)]
    client_urls: Option<Vec<String>>,
}

/// The end of an error message about clients' v2 keys.
pub const V2_REMEDY: &str = "which ringd does not have; delete the v2 keys and, recursively, their directories, and \
                             let etcd write a snapshot without them (--snapshot-count=1)";

/// Whether the entry is a client's write to the v2 key space.
pub fn is_key_write(entry: &[u8]) -> bool {
    V2Request::decode(entry)
        .is_some_and(|request| matches!(request.method, b"PUT" | b"POST" | b"DELETE") && request.path.starts_with(KEYS))
}

/// The contents of a v2 store that matter to an import.
#[derive(Debug, Default, PartialEq)]
pub struct V2Store {
    pub members: BTreeMap<u64, Member>,
    pub removed: BTreeSet<u64>,
    /// The tree of the clients' keys, in the store's JSON, if there are any.
    pub keys: Option<String>,
}

impl V2Store {
    /// Decodes the data of a raft snapshot.
    pub fn decode(data: &[u8]) -> Result<V2Store, serde_json::Error> {
        if data.is_empty() {
            return Ok(V2Store::default());
        }
        let store: Value = serde_json::from_slice(data)?;
        let children = |path: &str| {
            let children = store.pointer(&format!("/Root/Children/{path}/Children"));
            children.and_then(Value::as_object).into_iter().flatten()
        };
        let id = |name: &String| u64::from_str_radix(name, 16).ok();
        let mut members = BTreeMap::new();
        for (id, node) in children("0/Children/members").filter_map(|(name, node)| Some((id(name)?, node))) {
            let mut fields = Map::from_iter([("id".into(), id.into()), ("peerURLs".into(), Value::Null)]);
            for part in ["raftAttributes", "attributes"] {
                let text = node["Children"][part]["Value"].as_str().unwrap_or("{}");
                fields.extend(serde_json::from_str::<Map<String, Value>>(text)?);
            }
            members.insert(id, serde_json::from_value(fields.into())?);
        }
        Ok(V2Store {
            members,
            removed: (children("0/Children/removed_members").filter_map(|(name, _)| id(name))).collect(),
            keys: (children("1").next()).map(|_| store["Root"]["Children"]["1"].to_string()),
        })
    }
}

/// Go's zero time, which means no expiry.
const NO_EXPIRY: &str = "0001-01-01T00:00:00Z";

/// Builds v2 store nodes. Each leaf increments the store index.
struct V2NodeBuilder {
    index: u64,
}

impl V2NodeBuilder {
    fn node(&self, path: &str, value: &str, children: Value) -> Value {
        object!({
            "Path": path, "CreatedIndex": self.index, "ModifiedIndex": self.index, "ExpireTime": NO_EXPIRY,
            "Value": value, "Children": children,
        })
    }

    fn leaf(&mut self, path: &str, value: &str) -> Value {
        self.index += 1;
        self.node(path, value, Value::Null)
    }

    fn member(&mut self, member: &Member) -> Value {
        let path = format!("{MEMBERS}{:x}", member.id);
        let text = |value: Value| String::from_utf8_lossy(&json(&value)).into_owned();
        let mut raft = object!({ "peerURLs": member.peer_urls });
        if member.is_learner {
            raft["isLearner"] = true.into();
        }
        let mut children = Map::new();
        let raft = self.leaf(&format!("{path}/raftAttributes"), &text(raft));
        children.insert("raftAttributes".into(), raft);
        if !member.client_urls.is_empty() {
            let mut attributes = object!({ "clientURLs": member.client_urls });
            if !member.name.is_empty() {
                attributes["name"] = member.name.clone().into();
            }
            let attributes = self.leaf(&format!("{path}/attributes"), &text(attributes));
            children.insert("attributes".into(), attributes);
        }
        self.node(&path, "", children.into())
    }
}

/// Encodes the members, the removed members and the cluster version as a v2 store in JSON. The watch history and
/// statistics are omitted; the receiver keeps its own.
pub fn snapshot(members: &Members) -> Vec<u8> {
    let mut store = V2NodeBuilder { index: 0 };
    let mut cluster = Map::new();
    let present: Map<String, Value> = members
        .iter()
        .map(|member| (format!("{:x}", member.id), store.member(member)))
        .collect();
    if !present.is_empty() {
        cluster.insert("members".into(), store.node("/0/members", "", present.into()));
    }
    let leaf_of = |id: u64| (format!("{id:x}"), format!("/0/removed_members/{id:x}"));
    let removed: Map<String, Value> = members
        .removed()
        .map(leaf_of)
        .map(|(name, path)| (name, store.leaf(&path, "")))
        .collect();
    if !removed.is_empty() {
        cluster.insert(
            "removed_members".into(),
            store.node("/0/removed_members", "", removed.into()),
        );
    }
    if let Some(version) = members.version() {
        cluster.insert("version".into(), store.leaf(VERSION, version));
    }
    let index = store.index;
    let empty = || Value::Object(Map::new());
    let cluster = store.node("/0", "", cluster.into());
    let keys = store.node("/1", "", empty());
    let root = store.node("/", "", object!({ "0": cluster, "1": keys }));
    json(&object!({ "Root": root, "CurrentIndex": index, "CurrentVersion": 2 }))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An entry as Go encodes it, with every field present.
    fn encode(method: &str, path: &[u8], value: &[u8]) -> Vec<u8> {
        let mut entry = vec![0x08, 9];
        for (tag, bytes) in [(0x12, method.as_bytes()), (0x1a, path), (0x22, value)] {
            entry.extend([tag, bytes.len() as u8]);
            entry.extend(bytes);
        }
        entry.extend(b"\x28\0\x32\0\x38\0\x48\0\x50\0\x58\0\x60\0\x68\0\x70\0\x78\0\x80\x01\0");
        entry
    }

    fn entry(path: &str, value: &str) -> Vec<u8> {
        encode("PUT", path.as_bytes(), value.as_bytes())
    }

    fn request(entry: &[u8]) -> Option<InternalRaftRequest> {
        V2Request::decode(entry)?.translate()
    }

    #[test]
    fn requests_to_the_v2_store_are_recognized_and_have_no_translation() {
        for (method, path, writes_key) in [
            ("QGET", &b"/1/x"[..], false),
            ("QGET", b"/0/version", false),
            ("SYNC", b"", false),
            ("PUT", b"/2/users/ann", false),
            ("PUT", b"/1/\xff", true),
            ("POST", b"/1/queue", true),
            ("DELETE", b"/1/x", true),
        ] {
            let entry = encode(method, path, b"\xff");
            assert_eq!(V2Request::decode(&entry).unwrap().translate(), None, "{method}");
            assert_eq!(is_key_write(&entry), writes_key, "{method}");
        }
        // A v3 put with an ID, and a truncated v2 request.
        assert_eq!(V2Request::decode(b"\x08\x09\x22\x03\x0a\x01k"), None);
        assert_eq!(V2Request::decode(&entry("/1/x", "")[..10]), None);
    }

    #[test]
    fn v2_requests_from_3_5_are_translated() {
        let attributes = r#"{"name":"n","clientURLs":["http://h:2379"]}"#;
        let translated = request(&entry("/0/members/8e9e/attributes", attributes)).unwrap();
        let attributes = translated.cluster_member_attr_set.unwrap();
        assert_eq!((translated.header.unwrap().id, attributes.member_id), (9, 0x8e9e));
        let attributes = attributes.member_attributes.unwrap();
        assert_eq!(
            (&*attributes.name, attributes.client_urls),
            ("n", vec!["http://h:2379".to_string()])
        );
        let translated = request(&entry("/0/version", "3.5.0")).unwrap();
        assert_eq!(translated.cluster_version_set.unwrap().ver, "3.5.0");
        for (path, value) in [
            ("/1/key", "x"),
            ("/0/members/zz/attributes", "{}"),
            ("/0/members/1/attributes", "{"),
        ] {
            assert_eq!(request(&entry(path, value)), None, "{path}");
        }
        assert_eq!(request(b"\xff"), None);
    }

    /// Compares with the output of etcd 3.7.1's `GetMembershipInfoInV2Format` for a similar cluster, without history
    /// and statistics.
    #[test]
    fn snapshot_membership_matches_v2_store_format() {
        let mut members = Members::default();
        members.add(Member {
            id: 0x8e9e,
            peer_urls: vec!["http://h:2380".into()],
            name: "a<&>".into(),
            client_urls: vec!["http://h:2379".into()],
            ..Default::default()
        });
        members.add(Member {
            id: 7,
            peer_urls: vec!["http://i:2380".into()],
            is_learner: true,
            ..Default::default()
        });
        members.add(Member::default());
        members.remove(0);
        let version = ClusterVersionSetRequest { ver: "3.6.0".into() };
        members.set_version(&version).unwrap();
        let written = snapshot(&members);
        let store: Value = serde_json::from_slice(&written).unwrap();
        let at = |path: &str| store.pointer(path).cloned().unwrap_or_default();
        let members = "/Root/Children/0/Children/members/Children";
        assert_eq!(
            at(&format!("{members}/7/Children/raftAttributes/Value")),
            r#"{"isLearner":true,"peerURLs":["http://i:2380"]}"#
        );
        assert_eq!(at(&format!("{members}/7/Children/attributes")), Value::Null);
        assert_eq!(
            at(&format!("{members}/8e9e/Children/attributes")),
            object!({
                "Path": "/0/members/8e9e/attributes", "CreatedIndex": 3, "ModifiedIndex": 3, "ExpireTime": NO_EXPIRY,
                "Value": r#"{"clientURLs":["http://h:2379"],"name":"a\u003c\u0026\u003e"}"#, "Children": null,
            })
        );
        assert_eq!(at("/Root/Children/0/Children/version/Value"), "3.6.0");
        assert_eq!(
            at("/Root/Children/0/Children/removed_members/Children/0/Path"),
            "/0/removed_members/0"
        );
        assert_eq!(at("/Root/Children/1/Children"), object!({}));
        assert_eq!(at("/CurrentVersion"), 2);
        let text = String::from_utf8(written).unwrap();
        assert!(
            text.contains(r"\\u003c"),
            "the member's own JSON is escaped once and quoted: {text}"
        );
    }
}
