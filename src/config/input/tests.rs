//! Examples and properties of the parsers.

use super::*;
use proptest::collection::vec;
use proptest::{prop_assert_eq, proptest};
use std::time::Duration;

fn pem(bytes: &[u8]) -> Result<String, PemError> {
    Pem::parse(bytes).into_text()
}

#[test]
fn encoding_follows_the_byte_order_mark() {
    let text = "name: münchen\n";
    let units: Vec<u16> = text.encode_utf16().collect();
    let little: Vec<u8> = units.iter().flat_map(|unit| unit.to_le_bytes()).collect();
    let big: Vec<u8> = units.iter().flat_map(|unit| unit.to_be_bytes()).collect();
    for bytes in [
        text.as_bytes().to_vec(),
        [b"\xEF\xBB\xBF", text.as_bytes()].concat(),
        [b"\xFF\xFE", &little[..]].concat(),
        [b"\xFE\xFF", &big[..]].concat(),
    ] {
        assert_eq!(super::text(&bytes).as_deref(), Ok(text));
    }
    assert_eq!(
        super::text(b"a: 1\nname: M\xfcller\n").unwrap_err().to_string(),
        "line 2 is not UTF-8; save the file as UTF-8"
    );
    assert!(
        super::text(&little)
            .unwrap_err()
            .to_string()
            .contains("byte order mark")
    );
    assert!(super::text(b"\xFF\xFEa").is_err());
}

#[test]
fn password_is_decoded_exactly_or_refused() {
    let password = "p\u{4e0a}ß 🙂\u{fffd}";
    for way in [0, 1, 4, 5, 6] {
        assert_eq!(secret(&saved(&format!("{password}\n"), way)).as_deref(), Ok(password));
    }
    let invisible = TextFileError::InvisibleCharacter { line: 1 };
    let malformed = TextFileError::NotUtf8 { line: 1 };
    for (what, bytes, expected) in [
        ("Ctrl-Z", &b"pass\x1a"[..], &invisible),
        ("a second mark", b"\xEF\xBB\xBF\xEF\xBB\xBFpass", &invisible),
        ("UTF-16 without a mark", b"p\0a\0", &invisible),
        ("UTF-32", b"\xFF\xFE\0\0p\0\0\0", &invisible),
        ("Latin-1", b"p\xe4ss", &malformed),
        ("a lone surrogate", b"\xFF\xFEp\0\x3d\xd8", &malformed),
    ] {
        assert_eq!(secret(bytes).as_ref(), Err(expected), "{what}");
    }
}

#[test]
fn input_without_a_byte_order_mark_keeps_every_byte() {
    let binary = b"put \xff\0 \x1a\n".to_vec();
    assert_eq!(text_or_bytes(binary.clone()).as_ref(), Ok(&binary));
    assert_eq!(stream_line(binary.clone()), Ok(binary));
    for way in 4..7 {
        assert_eq!(text_or_bytes(saved("put ä\n", way)), Ok("put ä\n".into()));
    }
    assert_eq!(stream_line(saved("pä\n", 6)), Ok("pä\n".into()));
    // The stream was cut after U+4E0A, which is not the end of its line.
    assert!(stream_line(saved("p\u{4e0a}", 5)).is_err());
}

#[test]
fn malformed_byte_in_a_key_is_an_error() {
    assert!(pem(b"-----BEGIN KEY-----\nAA\xffAA\n-----END KEY-----\n").is_err());
}

#[test]
fn durations_parse_like_go() {
    assert_eq!(go_duration("1h30m").unwrap(), Duration::from_secs(5400));
    assert_eq!(go_duration("300ms").unwrap(), Duration::from_millis(300));
    assert_eq!(go_duration("1.5s").unwrap(), Duration::from_millis(1500));
    assert_eq!(go_duration("0").unwrap(), Duration::ZERO);
    for invalid in ["", "5", "s", "5x", "-1s", "1h30"] {
        assert!(go_duration(invalid).is_err(), "{invalid}");
    }
}

#[test]
fn byte_sizes_accept_binary_and_decimal_units() {
    assert_eq!(size("512MiB").unwrap(), 512 << 20);
    assert_eq!(size("7").unwrap(), 7);
    for text in ["2Gi", "2gi", "2 GiB", "2G", "2048m", "2_048Mi"] {
        assert_eq!(size(text), Ok(2 << 30), "{text}");
    }
    for text in ["2GB", "2gb", "2000MB", "2e9", "2e+09", "0.002TB"] {
        assert_eq!(size(text), Ok(2_000_000_000), "{text}");
    }
    assert_eq!(size("1.5Gi"), Ok(3 << 29));
    for text in ["x", "", "Gi", "-1G", "2Gx", "0.1", "inf", "1e30", "2µ"] {
        assert!(size(text).is_err(), "{text}");
    }
    assert!(size("99999999999TiB").is_err());
}

#[test]
fn counts_accept_spellings_with_one_meaning() {
    for text in [
        "01000000",
        "1_000_000",
        "1,000,000",
        "1 000 000",
        "1e+06",
        "1000000.0",
        "1000k",
        "1M\r",
    ] {
        assert_eq!(count(text), Ok(1_000_000), "{text}");
    }
    for text in [
        "", "1.5", "1,5", "5.000", "1,500k", "0,001", "1m", "-1", "1e30", "1e-999", "nan", "1 2",
    ] {
        assert!(count(text).is_err(), "{text}");
    }
    assert!(size("1,500GB").is_err());
    assert_eq!(["010", "-1", "8GiB"].map(byte_flag), [Ok(8), Ok(-1), Ok(8 << 30)]);
}

#[test]
fn days_are_a_duration_but_not_one_of_go() {
    for text in ["7d", "7 Days", "1w", "6d 24H", " 168h\r\n"] {
        assert_eq!(duration(text), Ok(Duration::from_secs(604_800)), "{text}");
        assert!(go_duration(text).is_err(), "{text}");
    }
    for text in [
        "1M",
        "1m s",
        ".s",
        "1.2.3s",
        "1,5h",
        "3600",
        "18446744073709551615s 1000ms",
    ] {
        assert!(duration(text).is_err(), "{text}");
    }
}

#[test]
fn blanks_inside_an_item_do_not_split_it() {
    assert_eq!(
        list("unix:///my dir/s:1 http://a:1"),
        ["unix:///my dir/s:1", "http://a:1"]
    );
    assert_eq!(list("2 - 5 7"), ["2 - 5", "7"]);
    assert_eq!(prefix_list("/my files/ /a;b c/ d/*"), ["/my files/", "/a;b c/", "d/*"]);
    assert_eq!(prefix_list("/a/\r\n/b/x/ /c d/;/e/"), ["/a/", "/b/x/", "/c d/", "/e/"]);
    let rates = pair_list("/a=b c/=10 MiB user:Ann Lee = 5;/b/=1 000", |value| size(value).is_ok());
    assert_eq!(rates, ["/a=b c/=10 MiB", "user:Ann Lee = 5", "/b/=1 000"]);
}

#[test]
fn commented_pem_blocks_stay_out() {
    let block = "-----BEGIN X-----\nAAAA\n-----END X-----\n";
    let one_line = block.replace('\n', " ");
    for (text, is_reported) in [
        (format!("# {block}"), false),
        (format!("# {one_line}{one_line}\n"), true),
        (format!("old: {block}"), true),
    ] {
        let parsed = Pem::parse((text.clone() + block).as_bytes());
        assert_eq!(
            (parsed.blocks.len(), parsed.has_skipped_block),
            (1, is_reported),
            "{text}"
        );
    }
    let error = pem(b"-----BEGIN PRIVATE KEY\nsecret\n-----END PRIVATE KEY-----")
        .unwrap_err()
        .to_string();
    assert!(!error.contains("secret"), "{error}");
}

#[test]
fn pem_block_is_read_from_yaml() {
    let block = "-----BEGIN X-----\nAAAA\n-----END X-----\n";
    let indented = format!("pem: |\n{block}").replace('\n', "\n    ");
    assert_eq!(pem(indented.as_bytes()).as_deref(), Ok(block));
}

#[test]
fn secret_is_one_line_and_keeps_its_blanks() {
    assert_eq!(secret("\u{feff} pä ss \r\n \r\n".as_bytes()).as_deref(), Ok(" pä ss "));
    for invalid in [&b"\n"[..], b"hunter2\nmore", b"hunter2\xe4"] {
        assert!(!secret(invalid).unwrap_err().to_string().contains("hunter2"));
    }
}

#[test]
fn file_url_is_decoded_although_its_literal_name_exists() {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path();
    let url = format!("{}/a%20b/c", root.display());
    assert_eq!(file_url_path(&url), root.join("a b/c"));
    std::fs::create_dir(root.join("a%20b")).unwrap();
    assert_eq!(file_url_path(&url), root.join("a b/c"));
    assert_eq!(file_url_path(&url.replace("%20", "%2520")), root.join("a%20b/c"));
}

/// A text file in one of the ways in which editors and templates save it.
fn saved(text: &str, way: u8) -> Vec<u8> {
    let marked = format!("\u{feff}{text}");
    match way {
        0 => text.trim_end().into(),
        1 => text.replace('\n', "\r\n    ").into(),
        2 => text.replace('\n', " ").into(),
        3 => [b"# M\xfcller\n", text.as_bytes()].concat(),
        4 => marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        5 => marked.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        _ => marked.into(),
    }
}

/// Tries every length for every star.
fn matches_by_search(pattern: &[u8], key: &[u8]) -> bool {
    match (pattern, key) {
        ([], _) => true,
        ([b'*', rest @ ..], _) if matches_by_search(rest, key) => true,
        ([b'*', ..], [byte, tail @ ..]) => *byte != b'/' && matches_by_search(pattern, tail),
        ([wanted, rest @ ..], [byte, tail @ ..]) => wanted == byte && matches_by_search(rest, tail),
        _ => false,
    }
}

proptest! {
    /// The backup of 0.2.0 read its durations with humantime.
    #[test]
    fn duration_agrees_with_humantime(
        text in "([0-9]{1,5}(\\.[0-9]{1,3})? ?(ns|usec|ms|secs|m|min|hr|h|d|days|wk|months|y|yrs|year) ?){1,3}"
    ) {
        if let Ok(expected) = humantime::parse_duration(&text) {
            prop_assert_eq!(duration(&text), Ok(expected));
        }
    }

    #[test]
    fn printed_numbers_and_times_are_read_back(number in 1_000_000_000_000..10_000_000_000_000u64) {
        prop_assert_eq!(count(&format!("{number:e}")), Ok(number));
        prop_assert_eq!(size(&format!("{number} kib")), Ok(number << 10));
        let span = Duration::from_nanos(number);
        prop_assert_eq!(go_duration(&format!("{span:?}")), Ok(span));
        let moment = chrono::DateTime::from_timestamp_millis(number as i64).unwrap();
        let zoned = moment.with_timezone(&chrono::FixedOffset::west_opt(12_600).unwrap());
        for text in [number.to_string(), zoned.to_rfc3339(), zoned.format("%F %T%.f UTC%:z").to_string()] {
            prop_assert_eq!(time(&text, 0, |_| None), Ok(moment.timestamp_micros()));
        }
    }

    #[test]
    fn any_separator_gives_the_same_items(items in vec("/[a-zé/]{1,6}=[1-9]", 0..5), gap in "[,; \t\r\n]{1,3}") {
        let text = items.join(&gap) + &gap;
        for found in [list(&text), prefix_list(&text), pair_list(&text, |value| count(value).is_ok())] {
            prop_assert_eq!(&found, &items);
        }
    }

    #[test]
    fn pattern_agrees_with_exhaustive_search(pattern in "[ab/*]{0,6}", keys in vec("[ab/]{0,8}", 30)) {
        for key in keys.iter().map(String::as_bytes) {
            prop_assert_eq!(PrefixPattern::new(&pattern).matches(key), matches_by_search(pattern.as_bytes(), key));
        }
    }

    #[test]
    fn concatenated_pem_files_lose_no_block(files in vec(("[A-Za-z0-9+/]{64}", 0..7u8), 1..4)) {
        let block = |body: &str| format!("-----BEGIN CERTIFICATE-----\n{body}\n-----END CERTIFICATE-----\n");
        let bytes = Vec::from_iter(files.iter().flat_map(|(body, way)| saved(&block(body), *way)));
        // The first byte order mark holds for the whole file, so a mixture with UTF-16 is refused.
        let encoding = |way: u8| Some(way).filter(|way| matches!(way, 4 | 5));
        if files.iter().all(|(_, way)| encoding(*way) == encoding(files[0].1)) {
            prop_assert_eq!(pem(&bytes), Ok(String::from_iter(files.iter().map(|(body, _)| block(body)))));
        } else {
            prop_assert_eq!(pem(&bytes), Err(PemError::Unreadable));
        }
    }
}
