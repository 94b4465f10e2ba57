//! The value and the history of one key. Revisions are strings, because they can exceed JavaScript's integers.
//!
//! Neither a key's name nor its value tells whether that is a secret. So no value or diff is sent without `reveal`.

use super::excerpt::{self, is_change, part};
use super::limits::{HEX_BYTES_MAX, TEXT_BYTES_MAX, VERSIONS_MAX};
use super::query::Query;
use ringctl_kubernetes::diff::{ManagedFields, diff};
use ringctl_kubernetes::stored::{self, StoredValue};
use ringctl_kubernetes::{compression, json};
use ringctl_online::failure::{Failure, Result};
use ringctl_online::go;
use ringctl_source::revisions::find_deletion;
use ringctl_source::{Keyspace, Lookup, RevertCommand, Version};
use ringd_client::Bytes;
use ringd_client::proto::KeyValue;
use serde_json::{Value, json};
use std::time::Duration;

/// How long a cluster's history is searched for the deletion of a key.
const DELETION_SEARCH_TIMEOUT: Duration = Duration::from_secs(30);

fn describe(version: &Version) -> Value {
    let pair = &version.pair;
    let kind = match pair.version {
        _ if version.is_deletion => "delete",
        1 => "create",
        _ => "update",
    };
    json!({
        "kind": kind,
        "revision": pair.mod_revision.to_string(),
        "created": pair.create_revision.to_string(),
        "version": pair.version,
        "size": pair.value.len(),
        "time": version.time.map(|time| time.to_string()),
    })
}

/// A revision at which the source can still read a version that is current at `at`, for `revert`.
fn readable_revision(keyspace: &Keyspace, version: &Version, at: i64, outlived_compaction: bool) -> Option<i64> {
    let own = version.pair.mod_revision;
    match keyspace {
        _ if version.is_deletion => None,
        Keyspace::Stored(stored) => Some(own.max(stored.first_restorable)).filter(|first| at == 0 || *first <= at),
        // That is the current value.
        Keyspace::Cluster { .. } if at == 0 => None,
        Keyspace::Cluster { .. } => Some(if outlived_compaction { at } else { own }),
    }
}

/// A value's metadata, and with `reveal` one part of its text.
pub(super) async fn value(keyspace: &Keyspace, command: &RevertCommand, query: Query<'_>) -> Result<Value> {
    let at = query.number("revision")?;
    let version = match keyspace.version_at(&query.key()?, at).await? {
        Lookup::Found(version) if !version.is_deletion => version,
        Lookup::Compacted => return Ok(json!({"missing": "compacted"})),
        Lookup::Found(_) | Lookup::Absent => return Ok(json!({"missing": "absent"})),
    };
    let pair = &version.pair;
    let mut response = describe(&version);
    let revision = readable_revision(keyspace, &version, at, true);
    response["revert"] = revision
        .and_then(|revision| command.of_key(&pair.key, revision, pair.lease != 0))
        .into();
    if pair.lease != 0 {
        // The value is worth showing without them.
        let times = keyspace.lease(pair.lease).await.unwrap_or_default();
        let id = go::lease_id(pair.lease);
        response["lease"] = json!({"id": id, "granted": times.granted, "remaining": times.remaining});
    }
    if pair.value.is_empty() || query.has("reveal") {
        response["content"] = content(&pair.value, query)?;
    }
    Ok(response)
}

fn content(stored: &[u8], query: Query) -> Result<Value> {
    let plain = compression::unframe(stored).unwrap_or(stored.into());
    let decoded = StoredValue::decode(stored);
    let is_kubernetes = !matches!(decoded, StoredValue::Other);
    let indented = json::indent(&plain).or_else(|| match decoded {
        StoredValue::Object(object) => json::indent(object.to_string().as_bytes()),
        _ => None,
    });
    let is_binary = |letter: char| letter.is_control() && !letter.is_ascii_whitespace();
    let text = str::from_utf8(&plain).ok().filter(|text| !text.contains(is_binary));
    let formats = [
        ("yaml", is_kubernetes),
        ("json", indented.is_some()),
        ("text", text.is_some()),
        ("hex", true),
    ];
    let formats = Vec::from_iter(
        formats
            .into_iter()
            .filter_map(|(name, applies)| applies.then_some(name)),
    );
    let wanted = query.text("format").unwrap_or_default();
    let format = formats.iter().find(|name| **name == wanted).unwrap_or(&formats[0]);
    let offset = query.number("offset")? as usize;
    let (text, next) = match *format {
        "yaml" => part(&stored::render(stored).0, offset, TEXT_BYTES_MAX),
        "json" => part(&indented.unwrap_or_default(), offset, TEXT_BYTES_MAX),
        "text" => part(text.unwrap_or_default(), offset, TEXT_BYTES_MAX),
        _ => hexadecimal(stored, offset),
    };
    let inflated = (plain.len() != stored.len()).then_some(plain.len());
    Ok(json!({"formats": formats, "format": format, "text": text, "next": next, "inflated": inflated}))
}

fn hexadecimal(bytes: &[u8], offset: usize) -> (String, Option<usize>) {
    let rest = bytes.get(offset..).unwrap_or_default();
    let mut text = String::new();
    for (position, row) in (offset..).step_by(16).zip(rest.chunks(16).take(HEX_BYTES_MAX / 16)) {
        let digits: String = row.iter().map(|byte| format!("{byte:02x} ")).collect();
        let letter = |byte: &u8| {
            if (b' '..=b'~').contains(byte) {
                char::from(*byte)
            } else {
                '.'
            }
        };
        text += &format!(
            "{position:08x}  {digits:48} {}\n",
            String::from_iter(row.iter().map(letter))
        );
    }
    (text, (rest.len() > HEX_BYTES_MAX).then(|| offset + HEX_BYTES_MAX))
}

async fn first_version(keyspace: &Keyspace, key: &Bytes, at: i64) -> Result<Lookup> {
    match (keyspace.version_at(key, at).await?, keyspace) {
        (
            Lookup::Absent,
            Keyspace::Cluster {
                client, serializable, ..
            },
        ) => {
            let search = find_deletion(client, *serializable, key, at);
            let search = tokio::time::timeout(DELETION_SEARCH_TIMEOUT, search).await;
            search.map_err(|_| Failure::error("the history is too long to search here; use the command `history`"))?
        }
        (found, _) => Ok(found),
    }
}

/// Adds the diff of two versions, and if that folds `managedFields`, the whole one too.
pub(super) fn add_diff(entry: &mut Value, pairs: [Option<&KeyValue>; 2], query: Query) {
    if !query.has("reveal") {
        entry["is_withheld"] = true.into();
        return;
    }
    let [old, new] = pairs.map(|pair| pair.map(|pair| &pair.value[..]));
    let [folded, whole] = [ManagedFields::Folded, ManagedFields::Shown].map(|fields| diff(old, new, fields));
    let (text, is_cut) = excerpt::of_diff(&folded);
    entry["diff"] = text.into();
    entry["is_cut"] = is_cut.into();
    if whole.lines().filter(is_change).ne(folded.lines().filter(is_change)) {
        let (text, is_cut) = excerpt::of_diff(&whole);
        entry["unfolded"] = json!({"diff": text, "is_cut": is_cut});
    }
}

/// One page of versions, from the one at `revision` backwards. Each has the diff from the one before it.
pub(super) async fn history(keyspace: &Keyspace, command: &RevertCommand, query: Query<'_>) -> Result<Value> {
    let key = query.key()?;
    let mut at = query.number("revision")?;
    let mut lookup = first_version(keyspace, &key, at).await?;
    let mut versions = Vec::new();
    while versions.len() < VERSIONS_MAX
        && let Lookup::Found(version) = &lookup
    {
        let before = (version.pair.mod_revision - 1).max(1);
        let older = keyspace.version_at(&key, before).await?;
        let mut entry = describe(version);
        let revision = readable_revision(keyspace, version, at, matches!(older, Lookup::Compacted));
        entry["revert"] = revision
            .and_then(|revision| command.of_key(&key, revision, version.pair.lease != 0))
            .into();
        entry["at"] = (at > 0).then(|| revision.unwrap_or(at).to_string()).into();
        if let Lookup::Found(older) = &older
            && !(older.is_deletion || version.is_deletion)
        {
            add_diff(&mut entry, [Some(&older.pair), Some(&version.pair)], query);
        }
        versions.push(entry);
        at = before;
        lookup = older;
    }
    let (end, has_next) = match lookup {
        Lookup::Found(_) => ("more", true),
        Lookup::Compacted => ("compacted", false),
        // A search for an earlier deletion is costly, so it waits to be asked for.
        Lookup::Absent if matches!(keyspace, Keyspace::Cluster { .. }) && !versions.is_empty() => ("created", true),
        Lookup::Absent => ("first", false),
    };
    Ok(json!({"versions": versions, "end": end, "next": has_next.then(|| at.to_string())}))
}
