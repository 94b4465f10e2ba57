//! The text forms of Go's standard library that etcdctl reads and prints: numbers, durations, quoted strings, errors.

use ringd_config::{input, values};
use std::io;
use std::num::IntErrorKind;
use std::time::Duration;
use unicode_general_category::get_general_category;

/// Formats like `%q`.
pub fn quote(bytes: impl AsRef<[u8]>) -> String {
    let text = ringd_rpc::grpc::quote(bytes.as_ref());
    if text.is_ascii() {
        return text;
    }
    let mut quoted = String::with_capacity(text.len());
    let mut rest = text.as_str();
    while let Some(start) = rest.bytes().position(|byte| !byte.is_ascii()) {
        quoted.push_str(&rest[..start]);
        let mut characters = rest[start..].chars();
        let character = characters.next().unwrap_or_default();
        rest = characters.as_str();
        match u32::from(character) {
            _ if is_printable(character) => quoted.push(character),
            code @ ..=0xffff => quoted += &format!("\\u{code:04x}"),
            code => quoted += &format!("\\U{code:08x}"),
        }
    }
    quoted + rest
}

/// Go prints letters, marks, numbers, punctuation and symbols.
fn is_printable(character: char) -> bool {
    get_general_category(character)
        .abbreviation()
        .starts_with(['L', 'M', 'N', 'P', 'S'])
}

/// Splits a leading string in double quotes from `text`. Returns `None` if the closing quote is missing.
pub fn split_quoted(text: &[u8]) -> Option<(&[u8], &[u8])> {
    let body = text.strip_prefix(b"\"")?;
    let mut position = 0;
    loop {
        match body.get(position)? {
            b'"' => return Some((&body[..position], &body[position + 1..])),
            b'\\' => position += 2,
            _ => position += 1,
        }
    }
}

/// Resolves the escapes in the body of a quoted string.
pub fn unescape(mut body: &[u8]) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    while let [first, rest @ ..] = body {
        body = rest;
        if *first != b'\\' {
            bytes.push(*first);
            continue;
        }
        let (kind, rest) = body.split_first()?;
        let (digits, radix) = match kind {
            b'x' => (rest.split_at_checked(2)?, 16),
            b'u' => (rest.split_at_checked(4)?, 16),
            b'U' => (rest.split_at_checked(8)?, 16),
            b'0'..=b'7' => (body.split_at_checked(3)?, 8),
            _ => {
                let index = b"abfnrtv\\\"".iter().position(|name| name == kind)?;
                bytes.push(b"\x07\x08\x0c\n\r\t\x0b\\\""[index]);
                body = rest;
                continue;
            }
        };
        let add_digit = |code: u32, digit: &u8| Some(code * radix + char::from(*digit).to_digit(radix)?);
        let code = digits.0.iter().try_fold(0, add_digit)?;
        match kind {
            b'u' | b'U' => bytes.extend(char::from_u32(code)?.to_string().as_bytes()),
            _ => bytes.push(u8::try_from(code).ok()?),
        }
        body = digits.1;
    }
    Some(bytes)
}

/// `strconv.ParseInt`. With radix 0, the prefix selects the radix, as in flag values.
pub fn parse_int(text: &str, radix: u32) -> Result<i64, String> {
    let (sign, digits) = match text.strip_prefix('-') {
        Some(digits) => (-1, digits),
        None => (1, text.strip_prefix('+').unwrap_or(text)),
    };
    parse_magnitude(digits, radix)
        .and_then(|magnitude| i64::try_from(sign * i128::from(magnitude)).map_err(|_| OUT_OF_RANGE))
        .map_err(|problem| format!("strconv.ParseInt: parsing {}: {problem}", quote(text)))
}

/// `strconv.ParseUint`.
pub fn parse_uint(text: &str, radix: u32) -> Result<u64, String> {
    parse_magnitude(text, radix).map_err(|problem| format!("strconv.ParseUint: parsing {}: {problem}", quote(text)))
}

pub const INVALID_SYNTAX: &str = "invalid syntax";
const OUT_OF_RANGE: &str = "value out of range";

fn parse_magnitude(text: &str, radix: u32) -> Result<u64, &'static str> {
    if radix == 0 {
        if text.starts_with('_') || text.ends_with('_') || text.contains("__") {
            return Err(INVALID_SYNTAX);
        }
        let digits = text.replace('_', "").to_ascii_lowercase();
        let mut prefixes = [("0x", 16), ("0o", 8), ("0b", 2)].into_iter();
        let prefixed = prefixes.find_map(|(prefix, radix)| Some((digits.strip_prefix(prefix)?, radix)));
        let (digits, radix) = prefixed.unwrap_or((&digits, if digits.starts_with('0') { 8 } else { 10 }));
        return parse_magnitude(digits, radix);
    }
    match u64::from_str_radix(text, radix) {
        Ok(number) if !text.starts_with('+') => Ok(number),
        Err(error) if *error.kind() == IntErrorKind::PosOverflow => Err(OUT_OF_RANGE),
        _ => Err(INVALID_SYNTAX),
    }
}

/// `strconv.ParseBool`.
pub(super) fn parse_bool(text: &str) -> Result<bool, String> {
    values::boolean(text).map_err(|_| format!("strconv.ParseBool: parsing {}: {INVALID_SYNTAX}", quote(text)))
}

/// `time.ParseDuration`. A negative duration is treated as zero.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    let magnitude = text.strip_prefix(['-', '+']).unwrap_or(text);
    match input::go_duration(magnitude) {
        Ok(_) if text.starts_with('-') => return Ok(Duration::ZERO),
        Ok(duration) if i64::try_from(duration.as_nanos()).is_ok() => return Ok(duration),
        _ => {}
    }
    let is_numeric = |character: char| character.is_ascii_digit() || character == '.';
    let mut units = magnitude.split(is_numeric).filter(|unit| !unit.is_empty());
    let unknown = units.find(|unit| input::go_duration(&format!("1{unit}")).is_err());
    let problem = match unknown {
        _ if !magnitude.starts_with(is_numeric) => "invalid duration".to_string(),
        Some(unit) => format!("unknown unit {} in duration", quote(unit)),
        None if magnitude.ends_with(is_numeric) => "missing unit in duration".to_string(),
        None => "invalid duration".to_string(),
    };
    Err(format!("time: {problem} {}", quote(text)))
}

/// `time.Duration.String`.
pub fn format_duration(duration: Duration) -> String {
    let decimal = |value: u128, digits: u32| {
        let (scale, width) = (10u128.pow(digits), digits as usize);
        let text = format!("{}.{:0width$}", value / scale, value % scale);
        text.trim_end_matches('0').trim_end_matches('.').to_string()
    };
    let (nanoseconds, minutes) = (duration.as_nanos(), duration.as_secs() / 60);
    let seconds = decimal(nanoseconds % 60_000_000_000, 9);
    match nanoseconds {
        1..1_000 => format!("{nanoseconds}ns"),
        1_000..1_000_000 => format!("{}µs", decimal(nanoseconds, 3)),
        1_000_000..1_000_000_000 => format!("{}ms", decimal(nanoseconds, 6)),
        _ if minutes == 0 => format!("{seconds}s"),
        _ if minutes < 60 => format!("{minutes}m{seconds}s"),
        _ => format!("{}h{}m{seconds}s", minutes / 60, minutes % 60),
    }
}

/// Formats a slice of strings like `%v`.
pub fn list(items: &[String]) -> String {
    format!("[{}]", items.join(" "))
}

/// The text of an OS error: `no such file or directory`.
pub fn os_error(error: &io::Error) -> String {
    let text = error.to_string();
    match text.split_once(" (os error ") {
        Some((description, _)) => description.to_lowercase(),
        None => text,
    }
}

/// Formats a lease ID like `%016x`, which prints a negative number with a sign.
pub fn lease_id(id: i64) -> String {
    match id < 0 {
        true => format!("-{:015x}", id.unsigned_abs()),
        false => format!("{id:016x}"),
    }
}
