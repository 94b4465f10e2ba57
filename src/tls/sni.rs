//! Serves clients whose SNI is not a valid host name, such as `host:port`.
//!
//! Go ignores the syntax of the name. rustls aborts the handshake and has no option against it. ringd does not use the
//! name, so on such a connection the extension is *masked*: its type is replaced by a private one, which rustls skips.
//! The handshake transcript must still be the client's, so the connection's cipher suites hash each ClientHello with
//! the type restored. Every byte that the client sent thus stays authenticated, and a mistake here can only fail the
//! handshake. Connections with a valid SNI, or none, use rustls's own suites.

use rustls::crypto::hash::{Context, Hash, HashAlgorithm, Output};
use rustls::crypto::{CipherSuiteCommon, CryptoProvider, aws_lc_rs};
use rustls::pki_types::ServerName;
use rustls::{SupportedCipherSuite, Tls12CipherSuite, Tls13CipherSuite};
use std::borrow::Cow;
use std::ops::Range;
use std::sync::LazyLock;

const SERVER_NAME: [u8; 2] = [0, 0];
const ALPN: [u8; 2] = [0, 16];
/// The private-use TLS extension type that replaces the type of an invalid SNI extension, so that rustls skips it.
const MASKED: [u8; 2] = [0xff, 0x5e];

const RECORD_HEADER_BYTES: usize = 5;
const CHANGE_CIPHER_SPEC: u8 = 20;
/// The first byte of every TLS connection.
pub const HANDSHAKE_RECORD: u8 = 22;
const CLIENT_HELLO: u8 = 1;

/// The end of the field at `at`, which begins with a length of `width` bytes.
fn end_of_field(bytes: &[u8], at: usize, width: usize) -> Option<usize> {
    let length = bytes
        .get(at..at + width)?
        .iter()
        .fold(0, |length, byte| length << 8 | usize::from(*byte));
    Some(at + width + length)
}

/// The payload of the first TLS record that is not a ChangeCipherSpec. It may end after `input`.
fn first_payload(input: &[u8]) -> Option<Range<usize>> {
    let start = match *input.first()? {
        CHANGE_CIPHER_SPEC => end_of_field(input, 3, 2)?,
        _ => 0,
    };
    Some(start + RECORD_HEADER_BYTES..end_of_field(input, start + 3, 2)?)
}

/// Whether `input` is TLS and ends within the record that may hold a ClientHello.
pub fn is_partial_hello(input: &[u8]) -> bool {
    matches!(input.first(), Some(&(HANDSHAKE_RECORD | CHANGE_CIPHER_SPEC)))
        && first_payload(input).is_none_or(|payload| payload.end > input.len())
}

/// Finds an extension, with its header, in the ClientHello that `message` begins with. The message may be truncated.
fn find_extension(message: &[u8], kind: [u8; 2]) -> Option<Range<usize>> {
    if message.first() != Some(&CLIENT_HELLO) {
        return None;
    }
    // After the header, the version and the random: the session ID, the cipher suites and the compression methods.
    let list = [1, 2, 1]
        .into_iter()
        .try_fold(4 + 2 + 32, |at, width| end_of_field(message, at, width))?;
    let mut at = list + 2;
    let end = end_of_field(message, list, 2)?.min(end_of_field(message, 1, 3)?);
    while at < end {
        let next = end_of_field(message, at + 2, 2)?;
        if message[at..at + 2] == kind {
            return Some(at..next);
        }
        at = next;
    }
    None
}

/// The protocols that the ClientHello in `input` offers by ALPN.
pub fn offered_protocols(input: &[u8]) -> impl Iterator<Item = &[u8]> {
    let message = first_payload(input).and_then(|payload| input.get(payload));
    // The names follow the extension's header and the list's length.
    let names = message.and_then(|message| message.get(find_extension(message, ALPN)?)?.get(6..));
    let mut names = names.unwrap_or_default();
    std::iter::from_fn(move || {
        let (field, rest) = names.split_at_checked(end_of_field(names, 0, 1)?)?;
        names = rest;
        field.get(1..)
    })
}

/// Hides an invalid SNI from rustls by changing its extension type in the ClientHello. Returns whether there was one.
pub fn mask_invalid_sni(input: &mut [u8]) -> bool {
    let extension = first_payload(input).and_then(|payload| {
        let is_handshake = input.get(payload.start - RECORD_HEADER_BYTES) == Some(&HANDSHAKE_RECORD);
        let message = input.get_mut(payload).filter(|_| is_handshake)?;
        message.get_mut(find_extension(message, SERVER_NAME)?)
    });
    let Some(extension) = extension else { return false };
    // The server name follows the SNI extension's header, the name list's length, and the name's type and length.
    let name = end_of_field(extension, 7, 2).and_then(|end| extension.get(9..end));
    let is_invalid = name.is_some_and(|name| ServerName::try_from(name).is_err());
    if is_invalid {
        extension[..2].copy_from_slice(&MASKED);
    }
    is_invalid
}

/// Restores a part of the TLS handshake transcript to the bytes that the client sent.
pub(super) fn unmasked(transcript: &[u8]) -> Cow<'_, [u8]> {
    let mut restored = Cow::Borrowed(transcript);
    if let Some(extension) = find_extension(transcript, MASKED) {
        restored.to_mut()[extension.start..][..2].copy_from_slice(&SERVER_NAME);
    }
    restored
}

/// A copy of `provider` for connections whose SNI was hidden from rustls: its transcript hashes restore the SNI.
pub(super) fn unmasking(provider: &CryptoProvider) -> CryptoProvider {
    // rustls requires `'static` cipher suites.
    static SUITES: LazyLock<Vec<SupportedCipherSuite>> =
        LazyLock::new(|| aws_lc_rs::ALL_CIPHER_SUITES.iter().map(unmasking_suite).collect());
    let counterpart = |suite: &SupportedCipherSuite| SUITES.iter().find(|other| other.suite() == suite.suite());
    CryptoProvider {
        cipher_suites: provider.cipher_suites.iter().filter_map(counterpart).copied().collect(),
        ..provider.clone()
    }
}

fn unmasking_suite(suite: &SupportedCipherSuite) -> SupportedCipherSuite {
    let common = |common: &CipherSuiteCommon| CipherSuiteCommon {
        hash_provider: Box::leak(Box::new(SniRestoringHash(common.hash_provider))),
        ..*common
    };
    match *suite {
        SupportedCipherSuite::Tls12(suite) => {
            let common = common(&suite.common);
            SupportedCipherSuite::Tls12(Box::leak(Box::new(Tls12CipherSuite { common, ..*suite })))
        }
        SupportedCipherSuite::Tls13(suite) => {
            let common = common(&suite.common);
            SupportedCipherSuite::Tls13(Box::leak(Box::new(Tls13CipherSuite { common, ..*suite })))
        }
    }
}

/// A hash or hash state that restores a hidden SNI. rustls passes it handshake messages from their first byte.
struct SniRestoringHash<T>(T);

impl Hash for SniRestoringHash<&'static dyn Hash> {
    fn start(&self) -> Box<dyn Context> {
        Box::new(SniRestoringHash(self.0.start()))
    }

    fn hash(&self, data: &[u8]) -> Output {
        self.0.hash(&unmasked(data))
    }

    fn output_len(&self) -> usize {
        self.0.output_len()
    }

    fn algorithm(&self) -> HashAlgorithm {
        self.0.algorithm()
    }
}

impl Context for SniRestoringHash<Box<dyn Context>> {
    fn fork_finish(&self) -> Output {
        self.0.fork_finish()
    }

    fn fork(&self) -> Box<dyn Context> {
        Box::new(SniRestoringHash(self.0.fork()))
    }

    fn finish(self: Box<Self>) -> Output {
        self.0.finish()
    }

    fn update(&mut self, data: &[u8]) {
        self.0.update(&unmasked(data));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn hello(name: &[u8]) -> Vec<u8> {
        let field = |content: &[u8]| [&(content.len() as u16).to_be_bytes(), content].concat();
        let extension = [&SERVER_NAME[..], &field(&field(&[&[0], &field(name)[..]].concat()))].concat();
        let body = [
            &[3, 3][..],
            &[7; 32],
            &[0],
            &field(&[0x13, 1]),
            &[1, 0],
            &field(&extension),
        ]
        .concat();
        let message = [&[CLIENT_HELLO, 0], &field(&body)[..]].concat();
        [&[HANDSHAKE_RECORD, 3, 1], &field(&message)[..]].concat()
    }

    #[test]
    fn only_invalid_names_are_masked() {
        for (name, is_invalid) in [
            ("a.example", false),
            ("127.0.0.1", false),
            ("a:2379", true),
            ("[::1]", true),
        ] {
            let mut input = hello(name.as_bytes());
            assert!((1..input.len()).all(|length| is_partial_hello(&input[..length])) && !is_partial_hello(&input));
            assert_eq!(mask_invalid_sni(&mut input), is_invalid, "{name}");
            assert_eq!(input != hello(name.as_bytes()), is_invalid, "{name}");
        }
    }

    proptest! {
        #[test]
        fn unmasking_restores_any_corrupted_hello(damage in prop::collection::vec((0..67usize, 0..24u8), 0..3)) {
            let mut sent = hello(b"a:2379");
            damage.into_iter().for_each(|(at, byte)| sent[at] = byte);
            let mut masked = sent.clone();
            mask_invalid_sni(&mut masked);
            prop_assert_eq!(&*unmasked(&masked[RECORD_HEADER_BYTES..]), &sent[RECORD_HEADER_BYTES..]);
        }
    }
}
