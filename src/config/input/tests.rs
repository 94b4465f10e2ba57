use super::*;
use std::time::Duration;

#[test]
fn encoding_follows_the_byte_order_mark() {
    let text = "name: münchen\n";
    let units: Vec<u16> = text.encode_utf16().collect();
    let little: Vec<u8> = units.iter().flat_map(|unit| unit.to_le_bytes()).collect();
    let big: Vec<u8> = units.iter().flat_map(|unit| unit.to_be_bytes()).collect();
    for bytes in [
        text.as_bytes().to_vec(),
        [b"\xEF\xBB\xBF", text.as_bytes()].concat(),
        [text.as_bytes(), b"\x1a"].concat(),
        [b"\xFF\xFE", &little[..]].concat(),
        [b"\xFE\xFF", &big[..]].concat(),
    ] {
        assert_eq!(super::text(&bytes).as_deref(), Ok(text));
    }
    assert_eq!(
        super::text(b"a: 1\nname: M\xfcller\n").unwrap_err(),
        "line 2 is not UTF-8; save the file as UTF-8"
    );
    assert!(super::text(&little).unwrap_err().contains("byte order mark"));
    assert!(super::text(b"\xFF\xFEa").is_err());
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
