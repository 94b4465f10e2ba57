//! RFC 3339 timestamps, which probe responses use to report the peer's clock.

use ringd_rpc::http::date::UtcDateTime;
use std::time::Duration;

/// Formats a time since the Unix epoch in UTC as Go does: `2026-11-30T16:10:08.25Z`.
pub(super) fn format(since_epoch: Duration) -> String {
    let UtcDateTime {
        year,
        month,
        day,
        hour,
        minute,
        second,
        ..
    } = UtcDateTime::from_unix(since_epoch.as_secs());
    let fraction = match since_epoch.subsec_nanos() {
        0 => String::new(),
        nanos => format!(".{nanos:09}").trim_end_matches('0').to_string(),
    };
    format!("{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}{fraction}Z")
}

/// Parses a timestamp with any UTC offset. `None` if it is malformed or before 1970.
pub(super) fn parse(text: &str) -> Option<Duration> {
    let (date, time) = text.split_once(['T', 't'])?;
    let numbers = |text: &str, separator: char| -> Option<[u32; 3]> {
        let parts: Vec<u32> = text.split(separator).map_while(digits).collect();
        parts.try_into().ok()
    };
    let [year, month, day] = numbers(date, '-')?;
    let at = time.find(['Z', 'z', '+', '-'])?;
    let (clock, offset) = time.split_at(at);
    let (clock, fraction) = clock.split_once('.').unwrap_or((clock, "0"));
    let [hour, minute, second] = numbers(clock, ':')?;
    if !(1..=12).contains(&month) || !(1..=31).contains(&day) || hour > 23 || minute > 59 || second > 60 {
        return None;
    }
    let offset_minutes = match offset.as_bytes().first()? {
        b'Z' | b'z' => 0,
        sign => {
            let (hours, minutes) = offset[1..].split_once(':')?;
            let minutes = i64::from(digits(hours)?) * 60 + i64::from(digits(minutes)?);
            if *sign == b'-' { -minutes } else { minutes }
        }
    };
    let days = days_from_civil(i64::from(year), month, day);
    let seconds = days * 86_400 + i64::from(hour * 3600 + minute * 60 + second) - offset_minutes * 60;
    let fraction: String = fraction.chars().chain("000000000".chars()).take(9).collect();
    Some(Duration::new(u64::try_from(seconds).ok()?, digits(&fraction)?))
}

fn digits(text: &str) -> Option<u32> {
    let is_plain = !text.is_empty() && text.len() <= 9 && text.bytes().all(|byte| byte.is_ascii_digit());
    is_plain.then(|| text.parse().ok())?
}

/// Days from 1970-01-01 to a Gregorian date. Years start in March here, which puts the leap day last.
fn days_from_civil(year: i64, month: u32, day: u32) -> i64 {
    let year = year - i64::from(month <= 2);
    let (era, year_of_era) = (year.div_euclid(400), year.rem_euclid(400));
    let day_of_year = (153 * i64::from((month + 9) % 12) + 2) / 5 + i64::from(day) - 1;
    era * 146_097 + year_of_era * 365 + year_of_era / 4 - year_of_era / 100 + day_of_year - 719_468
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_round_trip() {
        for (seconds, nanos, text) in [
            (0, 0, "1970-01-01T00:00:00Z"),
            (951_782_400, 0, "2000-02-29T00:00:00Z"),
            (1_796_055_008, 250_000_000, "2026-11-30T16:10:08.25Z"),
            (4_107_542_399, 1, "2100-02-28T23:59:59.000000001Z"),
        ] {
            let timestamp = Duration::new(seconds, nanos);
            assert_eq!(format(timestamp), text);
            assert_eq!(parse(text), Some(timestamp));
        }
        for day in (0..40_000).step_by(7) {
            let timestamp = Duration::from_secs(day * 86_400 + day);
            assert_eq!(parse(&format(timestamp)), Some(timestamp));
        }
    }

    #[test]
    fn utc_offsets_are_applied() {
        let utc = parse("2026-11-30T16:10:08Z");
        assert!(utc.is_some());
        assert_eq!(parse("2026-11-30T18:40:08+02:30"), utc);
        assert_eq!(parse("2026-11-30T11:10:08-05:00"), utc);
    }

    #[test]
    fn malformed_timestamps_are_rejected() {
        for text in [
            "",
            "T",
            "2026-11-30",
            "2026-13-30T16:10:08Z",
            "2026-11-30T16:10:08",
            "2026-11-30T16:10Z",
            "1969-12-31T23:59:59Z",
            "a-b-cTd:e:fZ",
            "2026-11-30T16:10:08+2",
            "2026-11-30T16:10:08.xZ",
        ] {
            assert_eq!(parse(text), None, "{text}");
        }
    }
}
