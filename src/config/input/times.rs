//! Parses a date and time as other tools print it: RFC 3339 and 2822, PostgreSQL, Go, `date`, git and JavaScript.
//!
//! The text is split into words, which are classified by their shape, so their order does not matter. A spelling that
//! can mean two moments is refused: one without a zone, or with a date such as 01/02/2026.

use super::durations::duration;
use super::error::ValueError;
use chrono::{DateTime, Datelike, Month, NaiveDate, NaiveTime, Weekday};

const DATE_FORMATS: [&str; 7] = [
    "%Y-%m-%d", "%Y/%m/%d", "%B %d %Y", "%d %B %Y", "%d.%m.%Y", "%d %B %y", "%d-%B-%y",
];
const TIME_FORMATS: [&str; 4] = ["%H:%M:%S%.f", "%H:%M", "%I:%M:%S%.f %p", "%I:%M %p"];

/// The abbreviations of the time zone database, by their offset from UTC in minutes. Where an abbreviation has several
/// offsets, the usual one is last.
const ZONES: [(i32, &str); 26] = [
    (480, "pst cst awst hkt sgt wita"),
    (-240, "cdt ast edt"),
    (-660, "sst"),
    (-600, "hst"),
    (-540, "akst hdt"),
    (-480, "pst akdt"),
    (-420, "mst pdt"),
    (-360, "cst mdt"),
    (-300, "cst cdt est"),
    (-210, "nst"),
    (-180, "adt"),
    (-150, "ndt"),
    (0, "z ut utc gmt wet"),
    (60, "ist bst cet met wat west"),
    (120, "ist cat cest eet mest sast"),
    (180, "eat eest idt msk"),
    (300, "pkt"),
    (330, "ist"),
    (420, "wib"),
    (540, "jst kst wit"),
    (570, "acst"),
    (600, "aest chst"),
    (630, "acdt"),
    (660, "aedt"),
    (720, "nzst"),
    (780, "nzdt"),
];
/// The abbreviations without a usual offset. They are accepted only on a machine whose zone has that abbreviation.
const AMBIGUOUS_ZONES: [&str; 2] = ["cst", "ist"];

/// The valid forms, which every [`TimeError`] shows.
const EXPECTED: &str = "expected a time with a zone such as 2026-01-31T09:30:00Z, or one such as \"10m ago\"";

/// Why a text names no moment.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum TimeError {
    /// The text ends with `ago`, but does not begin with a duration.
    #[error("{0}; {expected}", expected = EXPECTED)]
    Age(ValueError),
    #[error("{0}; {expected}", expected = EXPECTED)]
    Absolute(InvalidTime),
}

/// Why a text is not a date and time with a zone.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidTime {
    #[error("no valid date was found")]
    Date,
    #[error("no valid time of day was found")]
    TimeOfDay,
    #[error("the day of the week does not match the date")]
    Weekday,
    #[error("the time zone is missing; append Z for UTC, or an offset such as +01:00")]
    MissingZone,
    #[error("the time zone is invalid or unknown; write its offset, such as +01:00")]
    UnknownZone,
    #[error("several time zones have this abbreviation; write the offset, such as +01:00")]
    AmbiguousZone,
}

#[derive(Default)]
struct Words<'a> {
    date: Vec<&'a str>,
    time: Vec<&'a str>,
    weekday: Option<Weekday>,
    offsets: Vec<&'a str>,
    abbreviations: Vec<&'a str>,
}

/// A machine's time zone at some moment.
pub struct LocalZone {
    pub abbreviation: String,
    /// Seconds east of UTC.
    pub offset: i32,
}

/// Reads a date and time with a zone, or a duration before `now` such as `10m ago`. `now` and the result are in
/// microseconds since the Unix epoch. `local_zone` returns this machine's zone at a time in seconds since then.
pub fn time(text: &str, now: i64, local_zone: impl Fn(i64) -> Option<LocalZone>) -> Result<i64, TimeError> {
    let text = text.trim();
    let before_now = |age: u128| now.saturating_sub(i64::try_from(age).unwrap_or(i64::MAX)).max(0);
    match text.to_ascii_lowercase().strip_suffix("ago") {
        Some(age) => {
            let age = duration(text[..age.len()].trim_end()).map_err(TimeError::Age)?;
            Ok(before_now(age.as_micros()))
        }
        None => parse(text, local_zone).map_err(TimeError::Absolute),
    }
}

fn parse(text: &str, local_zone: impl Fn(i64) -> Option<LocalZone>) -> Result<i64, InvalidTime> {
    if let Some(time) = parse_compact(text) {
        return Ok(time);
    }
    let text = normalize(text);
    let words = Words::split(&text);
    let date = words.date.join(" ");
    let time = words.time.join(" ");
    let dates = DATE_FORMATS.map(|format| NaiveDate::parse_from_str(&date, format));
    let date = dates.into_iter().flatten().find(|date| date.year() >= 1969);
    let date = date.ok_or(InvalidTime::Date)?;
    if words.weekday.is_some_and(|weekday| weekday != date.weekday()) {
        return Err(InvalidTime::Weekday);
    }
    let times = TIME_FORMATS.map(|format| NaiveTime::parse_from_str(&time, format));
    let time = times.into_iter().flatten().next().ok_or(InvalidTime::TimeOfDay)?;
    let local = date.and_time(time).and_utc().timestamp_micros();
    let at = |offset: i32| local - i64::from(offset) * 1_000_000;
    // The offset alone proves nothing: New York in summer has that of Cuba's CDT, but there CDT means Chicago.
    let is_in_use = |abbreviation: &str, offset| {
        local_zone(at(offset).div_euclid(1_000_000))
            .is_some_and(|zone| zone.offset == offset && zone.abbreviation.eq_ignore_ascii_case(abbreviation))
    };
    words.offset(is_in_use).map(at)
}

/// Parses the forms without separators: the time since the epoch, with or without `@`, and ISO 8601's basic format.
fn parse_compact(text: &str) -> Option<i64> {
    // From 2001 to 2286, the number of digits tells milliseconds, microseconds and nanoseconds apart.
    let digits = text.strip_prefix('@').unwrap_or(text);
    if [13, 16, 19].contains(&digits.len()) && digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return format!("{digits:0<16}")[..16].parse().ok();
    }
    let whole_digits = text.bytes().take_while(u8::is_ascii_digit).count();
    let parsed = match text.strip_prefix('@').or((whole_digits == 10).then_some(text)) {
        Some(seconds) => DateTime::parse_from_str(seconds, "%s%.f"),
        None if whole_digits == 8 => DateTime::parse_from_str(text, "%Y%m%dT%H%M%S%.f%#z"),
        None => return None,
    };
    parsed.ok().map(|time| time.timestamp_micros())
}

/// Converts to lower case, separates the date from the time, and drops what follows the time: Go's monotonic reading,
/// and a zone's name in brackets.
fn normalize(text: &str) -> String {
    let text = text.to_ascii_lowercase().replace("a.m.", "am").replace("p.m.", "pm");
    let text = text.replace('\u{2212}', "-");
    let end = [" m=", "(", "["].iter().filter_map(|suffix| text.find(suffix)).min();
    let text = &text[..end.unwrap_or(text.len())];
    let is_digit = |index: usize| text.as_bytes().get(index).is_some_and(u8::is_ascii_digit);
    let replace = |(index, character): (usize, char)| {
        let is_between_digits = index > 0 && is_digit(index - 1) && is_digit(index + 1);
        match (character, is_between_digits) {
            (',', true) => '.',
            (',', false) | ('t', true) => ' ',
            _ => character,
        }
    };
    text.char_indices().map(replace).collect()
}

impl<'a> Words<'a> {
    fn split(text: &'a str) -> Words<'a> {
        let mut words = Words::default();
        for word in text.split_whitespace() {
            if word.starts_with(|c: char| c.is_ascii_digit()) && word.contains(':') {
                let end = word.find(|c: char| !c.is_ascii_digit() && !":.".contains(c));
                let (time, rest) = word.split_at(end.unwrap_or(word.len()));
                words.time.push(time);
                words.add(rest);
            } else {
                words.add(word);
            }
        }
        words
    }

    fn add(&mut self, word: &'a str) {
        // JavaScript prints GMT+0100, and Windows UTC+01:00. GMT+1 is refused: POSIX gives it the opposite sign.
        let offset = word.strip_prefix("gmt").or(word.strip_prefix("utc"));
        let offset = offset.filter(|rest| matches!(rest.len(), 5 | 6)).unwrap_or(word);
        if offset.starts_with(['+', '-']) {
            self.offsets.push(offset);
        } else if word == "am" || word == "pm" {
            self.time.push(word);
        } else if let Ok(weekday) = word.parse() {
            self.weekday = Some(weekday);
        } else if word.starts_with(|c: char| c.is_ascii_digit()) || word.parse::<Month>().is_ok() {
            self.date.push(word);
        } else if !word.is_empty() {
            self.abbreviations.push(word);
        }
    }

    /// The offset from UTC in seconds. Go prints an offset and then the zone's name, which can be an offset too.
    fn offset(&self, is_in_use: impl Fn(&str, i32) -> bool) -> Result<i32, InvalidTime> {
        let offsets: Vec<_> = self.offsets.iter().map(|offset| parse_offset(offset)).collect();
        match (&offsets[..], &self.abbreviations[..]) {
            ([], []) => Err(InvalidTime::MissingZone),
            ([], [abbreviation]) => offset_of(abbreviation, is_in_use),
            ([Some(offset)], []) => Ok(*offset),
            // Another word must not be ignored, because it may mean "afternoon".
            ([Some(offset)], [name]) if name.bytes().all(|byte| byte.is_ascii_alphabetic()) => Ok(*offset),
            ([Some(offset), Some(name)], []) if offset == name => Ok(*offset),
            _ => Err(InvalidTime::UnknownZone),
        }
    }
}

/// Parses a sign and hours, optionally with minutes and seconds.
fn parse_offset(text: &str) -> Option<i32> {
    let (sign, digits) = text.split_at_checked(1)?;
    let digits = digits.replace(':', "");
    if ![2, 4, 6].contains(&digits.len()) || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let time = NaiveTime::parse_from_str(&format!("{digits:0<6}"), "%H%M%S").ok()?;
    let seconds = (time - NaiveTime::MIN).num_seconds() as i32;
    Some(if sign == "-" { -seconds } else { seconds })
}

fn offset_of(abbreviation: &str, is_in_use: impl Fn(&str, i32) -> bool) -> Result<i32, InvalidTime> {
    let zones = ZONES
        .iter()
        .filter(|(_, names)| names.split(' ').any(|name| name == abbreviation));
    let offsets: Vec<i32> = zones.map(|(minutes, _)| 60 * minutes).collect();
    match offsets.iter().find(|offset| is_in_use(abbreviation, **offset)) {
        Some(local) => Ok(*local),
        None if AMBIGUOUS_ZONES.contains(&abbreviation) => Err(InvalidTime::AmbiguousZone),
        None => offsets.last().copied().ok_or(InvalidTime::UnknownZone),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 2026-01-31T09:30:00Z, a Saturday.
    const MOMENT: i64 = 1_769_851_800_000_000;

    fn in_utc(text: &str) -> Result<i64, InvalidTime> {
        in_zone(text, "UTC", 0)
    }

    fn in_zone(text: &str, abbreviation: &str, offset: i32) -> Result<i64, InvalidTime> {
        parse(text, |_| {
            let abbreviation = abbreviation.to_string();
            Some(LocalZone { abbreviation, offset })
        })
    }

    #[test]
    fn spellings_of_other_tools_are_accepted() {
        for text in [
            "2026-01-31 09:30:00+00",
            "2026-01-31 01:30:00-08",
            "2026-01-31 15:00:00+05:30",
            "2026-01-31 09:30:00.000 UTC",
            "Sat Jan 31 01:30:00.00 2026 PST",
            "31.01.2026 10:30:00.00 CET",
            "2026-01-31 09:30:00 +0000 UTC",
            "2026-01-31 10:30:00 +0100 CET m=+0.000012345",
            "2026-01-31 15:15:00 +0545 +0545",
            "2026-01-31 06:30:00 -0300 -03",
            "2026-01-31 17:30:00 +0800 CST",
            "31 Jan 26 02:30 MST",
            "Saturday, 31-Jan-26 09:30:00 GMT",
            "Sat Jan 31 09:30:00 UTC 2026",
            "Sat Jan 31 06:30:00 -03 2026",
            "Sat Jan 31 04:30:00 AM EST 2026",
            "Sat 31 Jan 2026 06:30:00 PM JST",
            "Sat 31 Jan 2026 03:15:00 p.m. +0545",
            "Sat 31 Jan 10:30:00 CET 2026",
            "Sat, 31 Jan 2026 10:30:00 +0100",
            "Sat Jan 31 10:30:00 2026 +0100",
            "Sat Jan 31 2026 10:30:00 GMT+0100 (Central European Standard Time)",
            "2026-01-31T10:30+01:00",
            "2026-01-31T10:30:00+01:00[Europe/Berlin]",
            "2026/01/31 09:30:00 UTC",
            "20260131T093000Z",
            "1769851800",
            "@1769851800",
            "1769851800000",
            "@1769851800000",
            "1769851800000000",
            "1769851800000000000",
            "2026-01-31 10:30:00 UTC+01:00",
            "2026-01-31T10:30:00UTC+0100",
            "2026-01-31 04:30 GMT\u{2212}05:00",
        ] {
            assert_eq!(in_utc(text), Ok(MOMENT), "{text}");
        }
        for text in [
            "2026-01-31 09:30:00.123456789 +0000 UTC",
            "2026-01-31T09:30:00,123456789+00:00",
            "1769851800.123456789",
        ] {
            assert_eq!(in_utc(text), Ok(MOMENT + 123_456), "{text}");
        }
        for text in ["1769851800.5", "1769851800500", "2026-01-31T10:30:00.5UTC+01:00"] {
            assert_eq!(in_utc(text), Ok(MOMENT + 500_000), "{text}");
        }
        assert_eq!(in_utc("Sun Feb  1 09:30:00 UTC 2026"), Ok(MOMENT + 86_400_000_000));
    }

    #[test]
    fn abbreviation_with_several_offsets_means_the_local_one() {
        assert_eq!(in_zone("Sat Jan 31 15:00:00 IST 2026", "IST", 19_800), Ok(MOMENT));
        assert_eq!(in_zone("Sat Jan 31 03:30:00 CST 2026", "CST", -21_600), Ok(MOMENT));
        assert_eq!(in_zone("Sat Jan 31 17:30:00 PST 2026", "PST", 28_800), Ok(MOMENT));
        assert_eq!(in_utc("Sat Jan 31 04:30:00 CDT 2026"), Ok(MOMENT));
        assert_eq!(in_utc("Sat Jan 31 15:00:00 IST 2026"), Err(InvalidTime::AmbiguousZone));
    }

    #[test]
    fn local_zone_with_another_abbreviation_does_not_decide() {
        assert_eq!(in_zone("Sat Jan 31 04:30:00 CDT 2026", "EDT", -14_400), Ok(MOMENT));
        assert_eq!(in_zone("Sat Jan 31 01:30:00 PST 2026", "CST", 28_800), Ok(MOMENT));
        let refused = Err(InvalidTime::AmbiguousZone);
        assert_eq!(in_zone("Sat Jan 31 03:30:00 CST 2026", "EST", -18_000), refused);
        assert_eq!(in_zone("Sat Jan 31 15:00:00 IST 2026", "CET", 3600), refused);
    }

    #[test]
    fn spellings_that_would_need_a_guess_are_refused() {
        for (text, error) in [
            ("2026-01-31 09:30:00", InvalidTime::MissingZone),
            ("01/02/2026 09:30:00 UTC", InvalidTime::Date),
            ("2026-02-30 09:30:00 UTC", InvalidTime::Date),
            ("2026-01-31 UTC", InvalidTime::TimeOfDay),
            ("2026-01-31 13:30:00 AM UTC", InvalidTime::TimeOfDay),
            ("Fri Jan 31 09:30:00 UTC 2026", InvalidTime::Weekday),
            ("2026-01-31 09:30:00 GMT+1", InvalidTime::UnknownZone),
            ("2026-01-31 09:30:00 +25", InvalidTime::UnknownZone),
            ("2026-01-31 09:30:00 +01 +02", InvalidTime::UnknownZone),
            ("2026-01-31 09:30:00é", InvalidTime::UnknownZone),
            ("2026-01-31 03:15:00 nachm. +0545", InvalidTime::UnknownZone),
            ("2026-01-31 09:30:00 UTC+1", InvalidTime::UnknownZone),
            ("20260131093000", InvalidTime::Date),
            ("1207", InvalidTime::Date),
        ] {
            assert_eq!(in_utc(text), Err(error), "{text}");
        }
    }
}
