//! Parses JSON numbers as integers.

/// Parses an integer, which may be written with a decimal point or an exponent. `None` if it has a fractional part or
/// is too large for any field.
pub(super) fn integer(text: &str) -> Option<i128> {
    let (mantissa, exponent) = match text.split_once(['e', 'E']) {
        Some((mantissa, exponent)) => (mantissa, exponent.parse::<i32>().ok()?),
        None => (text, 0),
    };
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let (sign, whole) = whole.strip_prefix('-').map_or((1, whole), |whole| (-1, whole));
    let digits = [whole, fraction].concat();
    let significant = digits.trim_start_matches('0');
    let trimmed = significant.trim_end_matches('0');
    if trimmed.is_empty() {
        return Some(0);
    }
    let zeros = i64::from(exponent) + (significant.len() - trimmed.len()) as i64 - fraction.len() as i64;
    let zeros = u32::try_from(zeros).ok()?;
    let number: i128 = trimmed.parse().ok()?;
    number.checked_mul(10i128.checked_pow(zeros)?)?.checked_mul(sign)
}

#[cfg(test)]
mod tests {
    use super::integer;

    #[test]
    fn parses_decimal_and_exponent_notation() {
        let table = [
            ("0", Some(0)),
            ("-0.00e5", Some(0)),
            ("17", Some(17)),
            ("-170.0", Some(-170)),
            ("1.25e2", Some(125)),
            ("1.25e1", None),
            ("0.001e3", Some(1)),
            ("1700E-2", Some(17)),
            ("1e-1", None),
            ("18446744073709551615", Some(u64::MAX.into())),
            ("1e2147483647", None),
            ("1e99999999999", None),
            ("999999999999999999999999999999999999999999", None),
        ];
        for (text, expected) in table {
            assert_eq!(integer(text), expected, "{text}");
        }
    }
}
