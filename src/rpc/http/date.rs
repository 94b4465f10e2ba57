//! Converts Unix time to a UTC date, and formats it for HTTP's `Date` field and for logs.

use std::fmt;

/// A calendar date and time of day in UTC.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UtcDateTime {
    pub year: u64,
    /// The month, starting at 1.
    pub month: u64,
    /// The day of the month, starting at 1.
    pub day: u64,
    pub hour: u64,
    pub minute: u64,
    pub second: u64,
    /// The day of the week; 0 is Sunday.
    pub weekday: u64,
}

const WEEKDAYS: [&str; 7] = ["Sun", "Mon", "Tue", "Wed", "Thu", "Fri", "Sat"];
const MONTHS: [&str; 12] = [
    "Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec",
];

/// Days in 400 years, the period of the Gregorian calendar.
const DAYS_OF_400_YEARS: u64 = 146_097;
/// Days from the first of March of the year 0 to 1970.
const DAYS_BEFORE_1970: u64 = 719_468;

impl UtcDateTime {
    /// Converts seconds since the Unix epoch to a UTC date and time.
    pub fn from_unix(seconds: u64) -> UtcDateTime {
        let days = seconds / 86_400;
        let (hour, minute, second) = (seconds / 3600 % 24, seconds / 60 % 60, seconds % 60);
        // In years that begin in March, the leap day comes last.
        let shifted = days + DAYS_BEFORE_1970;
        let (era, day_of_era) = (shifted / DAYS_OF_400_YEARS, shifted % DAYS_OF_400_YEARS);
        let year_of_era = (day_of_era - day_of_era / 1460 + day_of_era / 36_524 - day_of_era / 146_096) / 365;
        let day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
        let from_march = (5 * day_of_year + 2) / 153;
        let day = day_of_year - (153 * from_march + 2) / 5 + 1;
        let month = if from_march < 10 {
            from_march + 3
        } else {
            from_march - 9
        };
        UtcDateTime {
            year: era * 400 + year_of_era + u64::from(month <= 2),
            month,
            day,
            hour,
            minute,
            second,
            weekday: (days + 4) % 7,
        }
    }
}

impl fmt::Display for UtcDateTime {
    /// The HTTP date format, RFC 9110 §5.6.7.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let UtcDateTime {
            year,
            month,
            day,
            hour,
            minute,
            second,
            weekday,
        } = self;
        let (weekday, month) = (WEEKDAYS[*weekday as usize], MONTHS[*month as usize - 1]);
        write!(
            f,
            "{weekday}, {day:02} {month} {year} {hour:02}:{minute:02}:{second:02} GMT"
        )
    }
}

/// RFC 3339 with a fixed six-digit fraction, so that lines sort by time.
pub fn timestamp(since_1970: std::time::Duration) -> String {
    let UtcDateTime {
        year,
        month,
        day,
        hour,
        minute,
        second,
        ..
    } = UtcDateTime::from_unix(since_1970.as_secs());
    let fraction = since_1970.subsec_micros();
    format!("{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}.{fraction:06}Z")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unix_times_format_as_http_dates() {
        let table = [
            (0, "Thu, 01 Jan 1970 00:00:00 GMT"),
            (784_111_777, "Sun, 06 Nov 1994 08:49:37 GMT"),
            (951_827_696, "Tue, 29 Feb 2000 12:34:56 GMT"),
            (4_107_542_399, "Sun, 28 Feb 2100 23:59:59 GMT"),
            (4_107_542_400, "Mon, 01 Mar 2100 00:00:00 GMT"),
            (1_735_689_599, "Tue, 31 Dec 2024 23:59:59 GMT"),
        ];
        for (seconds, text) in table {
            assert_eq!(UtcDateTime::from_unix(seconds).to_string(), text);
        }
    }

    #[test]
    fn every_day_follows_the_day_before() {
        let mut before = UtcDateTime::from_unix(0);
        for day in 1..200_000 {
            let date = UtcDateTime::from_unix(day * 86_400);
            let next_day = date.day == before.day + 1 && date.month == before.month;
            let next_month = date.day == 1 && before.day >= 28 && date.month == before.month % 12 + 1;
            assert!(next_day || next_month, "{before:?} {date:?}");
            assert_eq!(date.weekday, (before.weekday + 1) % 7);
            before = date;
        }
    }
}
