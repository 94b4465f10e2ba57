//! Status codes, and the encoding of a status in trailers.

use std::borrow::Cow;
use std::fmt::{self, Write};

/// A gRPC status code.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum Code {
    Ok = 0,
    Canceled = 1,
    Unknown = 2,
    InvalidArgument = 3,
    DeadlineExceeded = 4,
    NotFound = 5,
    AlreadyExists = 6,
    PermissionDenied = 7,
    ResourceExhausted = 8,
    FailedPrecondition = 9,
    Aborted = 10,
    OutOfRange = 11,
    Unimplemented = 12,
    Internal = 13,
    Unavailable = 14,
    DataLoss = 15,
    Unauthenticated = 16,
}

impl Code {
    /// The code as the value of `grpc-status`.
    pub fn digits(self) -> &'static str {
        const DIGITS: [&str; 17] = [
            "0", "1", "2", "3", "4", "5", "6", "7", "8", "9", "10", "11", "12", "13", "14", "15", "16",
        ];
        DIGITS[self as usize]
    }
}

/// The final status of a call. The constructors for protocol errors use grpc-go's texts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    pub code: Code,
    pub message: Cow<'static, str>,
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {}", self.code, self.message)
    }
}

impl std::error::Error for Status {}

impl Status {
    /// Rejects a response that is too long for the 32-bit length of a gRPC message, with etcd's limit and error.
    pub fn check_send_length(length: usize) -> Result<(), Status> {
        let max = ringd_wire_format::GRPC_SEND_BYTES_MAX;
        if length <= max {
            return Ok(());
        }
        let text = format!("grpc: trying to send message larger than max ({length} vs. {max})");
        Err(Status::new(Code::ResourceExhausted, text))
    }

    pub const OK: Self = Self {
        code: Code::Ok,
        message: Cow::Borrowed(""),
    };

    pub fn new(code: Code, message: impl Into<Cow<'static, str>>) -> Self {
        Self {
            code,
            message: message.into(),
        }
    }

    /// The status for a call to an unknown service.
    pub fn unknown_service(service: &str) -> Self {
        Self::new(Code::Unimplemented, format!("unknown service {service}"))
    }

    /// The status for a call to an unknown method of a known service.
    pub fn unknown_method(method: &str, service: &str) -> Self {
        Self::new(
            Code::Unimplemented,
            format!("unknown method {method} for service {service}"),
        )
    }

    /// A message of a streaming call cannot be decoded. Only `reason` differs from grpc-go's text.
    pub fn unreadable_message(reason: impl fmt::Display) -> Self {
        let text = format!("grpc: failed to unmarshal the received message: {reason}");
        Self::new(Code::Internal, text)
    }

    /// The message of a unary call cannot be decoded. Only `reason` differs from grpc-go's text.
    pub fn unreadable_request(reason: impl fmt::Display) -> Self {
        Self::new(Code::Internal, format!("grpc: error unmarshalling request: {reason}"))
    }

    /// A unary call ended without its message.
    pub fn no_unary_message() -> Self {
        Self::new(Code::Unknown, "EOF")
    }

    /// A unary call ended in the middle of its message.
    pub fn truncated_unary() -> Self {
        Self::new(Code::Unknown, "unexpected EOF")
    }

    /// A streaming call ended in the middle of a message.
    pub fn truncated_stream() -> Self {
        Self::new(Code::Internal, "unexpected EOF")
    }

    /// A server-streaming call ended without its message.
    pub fn no_stream_message() -> Self {
        let text = "cardinality violation: received no request message from non-client-streaming RPC";
        Self::new(Code::Internal, text)
    }

    /// A server-streaming call received a second message.
    pub fn second_stream_message() -> Self {
        let text = "cardinality violation: received multiple request messages for non-client-streaming RPC";
        Self::new(Code::Internal, text)
    }

    /// A message exceeds the size limit.
    pub fn message_too_long(length: usize, max: usize) -> Self {
        let text = format!("grpc: received message larger than max ({length} vs. {max})");
        Self::new(Code::ResourceExhausted, text)
    }

    /// There is no memory for the rest of a message. grpc-go has no such error.
    pub(super) fn reassembly_limit_exceeded() -> Self {
        Self::new(Code::ResourceExhausted, "grpc: too many bytes of unfinished messages")
    }

    /// The call's deadline passed.
    pub fn deadline_exceeded() -> Self {
        Self::new(Code::DeadlineExceeded, "context deadline exceeded")
    }
}

/// Encodes a status message for `grpc-message`: `%` and everything but printable ASCII is percent-encoded.
pub(crate) fn encode_message(message: &str) -> Cow<'_, str> {
    let plain = |byte: u8| matches!(byte, b' '..=b'~') && byte != b'%';
    if message.bytes().all(plain) {
        return Cow::Borrowed(message);
    }
    let mut encoded = String::with_capacity(message.len() * 2);
    for byte in message.bytes() {
        if plain(byte) {
            encoded.push(byte as char);
        } else {
            let _ = write!(encoded, "%{byte:02X}");
        }
    }
    Cow::Owned(encoded)
}

/// The inverse of [`encode_message`]. Invalid escapes are kept, and invalid UTF-8 is replaced.
#[cfg(any(test, feature = "testing"))]
pub(super) fn decode_message(encoded: &[u8]) -> String {
    let mut bytes = Vec::with_capacity(encoded.len());
    let mut rest = encoded;
    while let Some((first, tail)) = rest.split_first() {
        let digit = |at: usize| tail.get(at).and_then(|byte| (*byte as char).to_digit(16));
        match (first, digit(0), digit(1)) {
            (b'%', Some(high), Some(low)) => {
                bytes.push((high * 16 + low) as u8);
                rest = &tail[2..];
            }
            _ => {
                bytes.push(*first);
                rest = tail;
            }
        }
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Text in double quotes with escapes, as Go's `%q` prints it.
pub fn quote(bytes: &[u8]) -> String {
    let mut out = String::with_capacity(bytes.len() + bytes.len() / 4 + 2);
    out.push('"');
    // `write!` is several times slower, and most of a binary value is escaped.
    let escape = |out: &mut String, byte: u8| {
        out.push_str("\\x");
        out.extend([byte >> 4, byte & 15].map(|digit| char::from(b"0123456789abcdef"[usize::from(digit)])));
    };
    for chunk in bytes.utf8_chunks() {
        let mut rest = chunk.valid();
        loop {
            let is_special = |byte: u8| !(b' '..=b'~').contains(&byte) || byte == b'"' || byte == b'\\';
            let (plain, tail) = rest.split_at(rest.bytes().position(is_special).unwrap_or(rest.len()));
            out.push_str(plain);
            let mut characters = tail.chars();
            let Some(character) = characters.next() else { break };
            rest = characters.as_str();
            match character {
                '"' => out.push_str("\\\""),
                '\\' => out.push_str("\\\\"),
                '\x07' => out.push_str("\\a"),
                '\x08' => out.push_str("\\b"),
                '\x0c' => out.push_str("\\f"),
                '\n' => out.push_str("\\n"),
                '\r' => out.push_str("\\r"),
                '\t' => out.push_str("\\t"),
                '\x0b' => out.push_str("\\v"),
                '\0'..' ' | '\x7f' => escape(&mut out, character as u8),
                '\u{80}'..='\u{a0}' | '\u{ad}' => {
                    let _ = write!(out, "\\u{:04x}", character as u32);
                }
                _ => out.push(character),
            }
        }
        for byte in chunk.invalid() {
            escape(&mut out, *byte);
        }
    }
    out.push('"');
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_response_of_2_gib_is_rejected() {
        assert!(Status::check_send_length((1 << 31) - 1).is_ok());
        let status = Status::check_send_length(1 << 31).unwrap_err();
        assert_eq!(status.code, Code::ResourceExhausted);
        assert_eq!(
            status.message,
            "grpc: trying to send message larger than max (2147483648 vs. 2147483647)"
        );
    }
    use proptest::prelude::*;

    #[test]
    fn messages_are_percent_encoded_where_they_must() {
        assert!(matches!(encode_message("etcdserver: no leader"), Cow::Borrowed(_)));
        assert_eq!(encode_message("100%\n\u{7f}ü"), "100%25%0A%7F%C3%BC");
        assert_eq!(decode_message(b"100%25%0A%7F%C3%BC"), "100%\n\u{7f}ü");
        assert_eq!(decode_message(b"%zz%4"), "%zz%4");
        assert_eq!(decode_message(b"%FF"), "\u{fffd}");
    }

    #[test]
    fn quoting_is_that_of_go() {
        assert_eq!(quote(b"/a b"), r#""/a b""#);
        assert_eq!(
            quote(b"a\"\\\n\x01\x7f\xff\xc3\xbc\xc2\x80"),
            r#""a\"\\\n\x01\x7f\xffü\u0080""#
        );
    }

    proptest! {
        #[test]
        fn any_message_reads_back(message: String) {
            let encoded = encode_message(&message).into_owned();
            prop_assert!(encoded.bytes().all(|byte| matches!(byte, b' '..=b'~')));
            prop_assert_eq!(decode_message(encoded.as_bytes()), message);
        }
    }
}
