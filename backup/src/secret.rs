//! Keeps secrets out of messages, for when one is passed in place of a file name or inside a URL.

use std::borrow::Cow;

const HIDDEN: &str = "[hidden]";
/// The starts of age's private keys. The rest of such a key has only letters, digits and dashes.
const AGE_PREFIXES: [&str; 2] = ["AGE-SECRET-KEY-", "AGE-PLUGIN-"];
/// The end of the first and the last line of a private key in PEM format.
const PEM_LABEL: &str = "PRIVATE KEY-----";
/// The starts of a PEM file, an age key and a file from age-keygen in base64, as a kubeconfig or a Secret holds them.
const BASE64_PREFIXES: [&str; 3] = ["LS0TLS1CRUDJTI", "QUDFLVNFQ1JFVC1LRVK", "IYBJCMVHDGVKOI"];
/// The prefixes of a private key's PEM body: RSA and P-256 in their own formats; RSA, P-256, P-384 and Ed25519 in
/// PKCS #8.
const PEM_BODY_MARKS: [&str; 6] = [
    "IBAAKCA",
    "MHCCAQEE",
    "IBADANBGKQ",
    "MIGHAGEAMB",
    "MIG2AGEAMB",
    "MC4CAQAWBQ",
];
/// The fields of an Azure connection string or URL that hold a secret.
const AZURE_FIELDS: [&str; 4] = ["ACCOUNTKEY=", "SHAREDACCESSSIGNATURE=", "?SIG=", "&SIG="];
/// A word of this many letters and digits is taken for encoded key material, not for part of a file name.
const ENCODED_KEY_CHARACTERS: usize = 40;

/// Replaces the private keys of age and in PEM format, also in base64, and Azure's keys and signatures.
pub fn hide_private_keys(text: &str) -> Cow<'_, str> {
    let upper = text.to_ascii_uppercase();
    let (mut shown, mut done) = (String::new(), 0);
    while let Some((start, end)) = find_private_key(&upper[done..]) {
        shown += &text[done..done + start];
        shown += HIDDEN;
        done += end;
    }
    match done {
        0 => text.into(),
        _ => (shown + &text[done..]).into(),
    }
}

/// The start and end of the secret part of the first private key in a text in upper case.
fn find_private_key(text: &str) -> Option<(usize, usize)> {
    let after = |marker: &str| text.find(marker).map(|index| index + marker.len());
    let age = AGE_PREFIXES.into_iter().filter_map(after).map(|start| {
        let length = text[start..].find(|c: char| !c.is_ascii_alphanumeric() && c != '-');
        (start, length.map_or(text.len(), |length| start + length))
    });
    let pem = after(PEM_LABEL).map(|start| {
        let length = text[start..].find(PEM_LABEL).map(|length| length + PEM_LABEL.len());
        (start, length.map_or(text.len(), |length| start + length))
    });
    let base64 = BASE64_PREFIXES
        .into_iter()
        .chain(PEM_BODY_MARKS)
        .filter_map(after)
        .map(|start| {
            // Line breaks are included, also as `\n` in a quoted text.
            let length = text[start..].find(|c: char| !c.is_ascii_alphanumeric() && !"+/=\r\n\\".contains(c));
            (start, length.map_or(text.len(), |length| start + length))
        });
    let azure = AZURE_FIELDS.into_iter().filter_map(after).map(|start| {
        let length = text[start..].find(|c: char| c.is_whitespace() || ";\"".contains(c));
        (start, length.map_or(text.len(), |length| start + length))
    });
    age.chain(pem).chain(base64).chain(azure).min()
}

/// Whether a text has the marks of a private key.
pub(crate) fn has_private_key(text: &str) -> bool {
    matches!(hide_private_keys(text), Cow::Owned(_))
}

/// Whether a text that was given as the name of a key file may be the key itself, possibly in base64 or cut short.
pub(crate) fn may_be_key(text: &str) -> bool {
    let mut words = text.split(|c: char| !c.is_ascii_alphanumeric());
    has_private_key(text) || text.contains('\n') || words.any(|word| word.len() >= ENCODED_KEY_CHARACTERS)
}

/// A URL without its user, password and query, which may hold credentials.
pub(crate) fn hide_credentials(url: &str) -> String {
    let (scheme, rest) = url.split_at(url.find("://").map_or(0, |index| index + 3));
    let rest = match rest.rsplit_once('@') {
        Some((_, host)) => format!("{HIDDEN}@{host}"),
        None => rest.to_string(),
    };
    match rest.split_once('?') {
        Some((path, _)) => format!("{scheme}{path}?{HIDDEN}"),
        None => format!("{scheme}{rest}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn private_keys_are_hidden_and_the_rest_is_kept() {
        let pem = "-----BEGIN EC PRIVATE KEY-----\nsecret\n-----END EC PRIVATE KEY-----";
        for (text, expected) in [
            ("é \"AGE-SECRET-KEY-1SECRET\": no", "é \"AGE-SECRET-KEY-[hidden]\": no"),
            ("age-secret-key-pq-1secret", "age-secret-key-[hidden]"),
            (
                "AGE-PLUGIN-X-1A AGE-SECRET-KEY-1B",
                "AGE-PLUGIN-[hidden] AGE-SECRET-KEY-[hidden]",
            ),
            (
                &format!("open {pem}: no"),
                "open -----BEGIN EC PRIVATE KEY-----[hidden]: no",
            ),
            (&pem[..35], "-----BEGIN EC PRIVATE KEY-----[hidden]"),
            ("open LS0tLS1CRUdJTiBF+/\nQQ==: no", "open LS0tLS1CRUdJTi[hidden]: no"),
            ("QUdFLVNFQ1JFVC1LRVktMQ==", "QUdFLVNFQ1JFVC1LRVk[hidden]"),
            ("IyBjcmVhdGVkOiAy", "IyBjcmVhdGVkOi[hidden]"),
            ("open MIIEpAIBAAKCAQEA/\nQQ==: no", "open MIIEpAIBAAKCA[hidden]: no"),
            ("MIGHAgEAMBMGByqG", "MIGHAgEAMB[hidden]"),
            (
                "AccountKey=a/b==;EndpointSuffix=c",
                "AccountKey=[hidden];EndpointSuffix=c",
            ),
            ("SharedAccessSignature=sp=r&sig=a", "SharedAccessSignature=[hidden]"),
            ("pass its private key", "pass its private key"),
        ] {
            assert_eq!(hide_private_keys(text), expected);
        }
    }

    #[test]
    fn credentials_in_urls_are_hidden() {
        assert_eq!(hide_credentials("gs://id:pa/ss@b/p"), "gs://[hidden]@b/p");
        assert_eq!(hide_credentials("https://b/p?sig=secret"), "https://b/p?[hidden]");
        assert_eq!(hide_credentials("s3:/b"), "s3:/b");
    }
}
