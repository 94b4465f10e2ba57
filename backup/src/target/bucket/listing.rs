//! Validates a listing and removes foreign keys from it, before the client parses it.
//!
//! The stores allow any key, but the client fails a whole listing for one with `//`, `..` or a control character.
//! None of those can be a backup object.

use object_store::path::Path;

/// Whether a response is a listing that is complete or can be continued. The client takes any other XML, such as a
/// proxy's maintenance page, for an empty bucket, and a backup would then number its timelines from 1 again.
pub(super) fn is_valid(response: &[u8]) -> bool {
    let response = String::from_utf8_lossy(response);
    // Compatible servers differ in the exact name of the root element.
    let last_tag = response.rsplit_once('<').map(|(_, tag)| tag.trim_end());
    let is_truncated = split_element(&response, "IsTruncated").is_some_and(|(_, text, _)| text == "true");
    let is_root = |tag: &str| tag.contains("List") || tag.contains("EnumerationResults");
    last_tag.is_some_and(|tag| is_root(tag) && (tag.starts_with('/') || tag.ends_with("/>")))
        && (!is_truncated || response.contains("<NextContinuationToken>"))
}

/// Returns the XML of an S3 or Azure listing without the entries that the client cannot represent exactly.
pub(super) fn without_foreign_keys(response: &[u8]) -> String {
    let is_exact = |key: &str| Path::parse(key).is_ok_and(|path| path.as_ref() == key);
    let is_folder = |prefix: &str| prefix.strip_suffix('/').is_some_and(is_exact);
    let response = String::from_utf8_lossy(response);
    let response = retain(&response, "Contents", "Key", is_exact);
    let response = retain(&response, "CommonPrefixes", "Prefix", is_folder);
    let response = retain(&response, "Blob", "Name", is_exact);
    retain(&response, "BlobPrefix", "Name", is_folder)
}

/// Keeps the `entry` elements whose `field` is valid. A search for tags is enough, because text has `<` escaped.
fn retain(xml: &str, entry: &str, field: &str, is_valid: impl Fn(&str) -> bool) -> String {
    let (mut kept, mut rest) = (String::new(), xml);
    while let Some((before, content, after)) = split_element(rest, entry) {
        // An entry in an unexpected form is left to the client's parser.
        let is_kept = split_element(content, field)
            .is_none_or(|(_, text, _)| quick_xml::escape::unescape(text).is_ok_and(|text| is_valid(&text)));
        kept += if is_kept {
            &rest[..rest.len() - after.len()]
        } else {
            before
        };
        rest = after;
    }
    kept + rest
}

/// The text before, in and after the first element with this name.
fn split_element<'a>(xml: &'a str, name: &str) -> Option<(&'a str, &'a str, &'a str)> {
    let (before, rest) = xml.split_once(&format!("<{name}>"))?;
    let (content, after) = rest.split_once(&format!("</{name}>"))?;
    Some((before, content, after))
}
