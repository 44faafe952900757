//! Parsing of sizes and durations such as `64MiB` and `50ms`.
//!
//! [`strict_duration`], which HTTP uses, accepts only an integer that is directly followed by a lowercase
//! unit. The functions for settings and flags ignore case and whitespace, and also accept the forms of
//! Kubernetes and Go: `2Gi`, `1.5s` and `1m30s`. Sizes have the units of `redis.conf`: `1k` is 1000 bytes,
//! and `1kb` is 1024, like `1KiB`.

use std::time::Duration;

/// The lowercase name of each unit, with its size.
type Units = &'static [(&'static str, u64)];

/// The units of sizes, in bytes.
const SIZE_UNITS: Units = &[
    ("", 1),
    ("b", 1),
    ("kib", 1 << 10),
    ("mib", 1 << 20),
    ("gib", 1 << 30),
    ("tib", 1 << 40),
    ("ki", 1 << 10),
    ("mi", 1 << 20),
    ("gi", 1 << 30),
    ("ti", 1 << 40),
    ("kb", 1 << 10),
    ("mb", 1 << 20),
    ("gb", 1 << 30),
    ("tb", 1 << 40),
    ("k", 1_000),
    ("m", 1_000_000),
    ("g", 1_000_000_000),
    ("t", 1_000_000_000_000),
];
/// The units of durations, in ms.
const DURATION_UNITS: Units = &[("ms", 1), ("s", 1_000), ("m", 60_000), ("h", 3_600_000), ("d", 86_400_000)];

/// How error messages describe a kind of value.
struct Quantity {
    name: &'static str,
    /// The expected form.
    expected: &'static str,
    /// What the value must be, besides well-formed. The highest values are those that fit into 63 bits.
    range: &'static str,
}

const SIZE: Quantity = Quantity {
    name: "size",
    expected: "a number of bytes, or a number and a unit, such as 64MiB",
    range: "it must be whole bytes, and the range is 0 to 8388607TiB",
};
const DURATION: Quantity = Quantity {
    name: "duration",
    expected: "a number and a unit (ms, s, m, h or d), such as 30s or 1m30s",
    range: "it must be whole milliseconds, and the range is 0 to 106751991167d",
};
const STRICT_DURATION: Quantity = Quantity {
    name: "duration",
    expected: "an integer and a unit (ms, s, m, h or d), such as 30s",
    range: "the number must be whole, and the range is 0 to 106751991167d",
};

/// Why a text is not a size or a duration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ParseErrorKind {
    /// The text is not a number followed by a known unit.
    Malformed,
    /// The number is negative, too precise or too large.
    OutOfRange,
}

/// An invalid size or duration. The message names the value and the expected form.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct ParseError {
    /// The cause, from which the HTTP API chooses a status code.
    pub kind: ParseErrorKind,
    message: String,
}

/// Parses a size such as `64MiB`, `2Gi`, `1.5gb` or `1048576`, and returns it in bytes. As in Kubernetes, a
/// size such as `0.1Gi` is rounded up.
///
/// # Errors
/// The text is not a size, or does not fit into 63 bits.
pub fn size(text: &str) -> Result<u64, ParseError> {
    let parse = || {
        let text = text.trim().to_ascii_lowercase();
        let number = text.trim_end_matches(char::is_alphabetic);
        let factor = factor(SIZE_UNITS, &text[number.len()..])?;
        let (bytes, is_exact) = scale(number.trim_end(), factor)?;

        // A fraction of the unit "byte" is not rounded, because the real unit has probably been forgotten.
        if !is_exact && factor == 1 {
            return Err(ParseErrorKind::OutOfRange);
        }
        within_63_bits(bytes)
    };
    parse().map_err(|kind| SIZE.error(text, kind))
}

/// Parses a duration with a unit: `50ms`, `1.5s`, `10m`, `2h30m`, `1d`.
///
/// # Errors
/// The unit is missing or unknown, or the number is out of range.
pub fn duration(text: &str) -> Result<Duration, ParseError> {
    duration_ms(text).map(Duration::from_millis)
}

/// Parses a duration as [`duration`] does, and returns it in ms.
///
/// # Errors
/// The text is not a duration.
pub fn duration_ms(text: &str) -> Result<u64, ParseError> {
    match text.trim().parse::<u64>() {
        Ok(0) => Ok(0),
        Ok(n) => Err(ParseError {
            kind: ParseErrorKind::Malformed,
            message: format!("invalid duration {text:?}: the unit is missing; did you mean {n}s or {n}ms?"),
        }),
        Err(_) => sum_of_terms(&text.trim().to_ascii_lowercase()).map_err(|kind| DURATION.error(text, kind)),
    }
}

/// Adds up the terms of a duration such as `1h30m`, in ms. There must be at least one.
fn sum_of_terms(mut text: &str) -> Result<u64, ParseErrorKind> {
    let mut sum: u128 = 0;
    loop {
        let (number, unit_and_rest) = split_unit(text);
        let rest = unit_and_rest.trim_start_matches(char::is_alphabetic);
        let unit = &unit_and_rest[..unit_and_rest.len() - rest.len()];

        let (ms, is_exact) = scale(number.trim(), factor(DURATION_UNITS, unit)?)?;
        if !is_exact {
            return Err(ParseErrorKind::OutOfRange);
        }
        sum = sum.saturating_add(ms);

        if rest.is_empty() {
            return within_63_bits(sum);
        }
        text = rest;
    }
}

/// Parses a duration without whitespace and with a lowercase unit, as in a query string.
///
/// # Errors
/// If the text has another form, or the number is out of range.
pub fn strict_duration(text: &str) -> Result<Duration, ParseError> {
    let parse = || {
        let (number, unit) = split_unit(text);
        let factor = factor(DURATION_UNITS, unit)?;
        if !is_number(number) {
            return Err(ParseErrorKind::Malformed);
        }
        let count: u64 = number.parse().map_err(|_| ParseErrorKind::OutOfRange)?;
        count.checked_mul(factor).ok_or(ParseErrorKind::OutOfRange)
    };
    parse().map(Duration::from_millis).map_err(|kind| STRICT_DURATION.error(text, kind))
}

/// Formats a duration of `ms` milliseconds in the largest unit that represents it exactly.
pub fn format_duration(ms: u64) -> String {
    let fits = |(_, unit_ms): &&(&str, u64)| ms.is_multiple_of(*unit_ms);
    let (name, unit_ms) = DURATION_UNITS.iter().rev().find(fits).unwrap_or(&DURATION_UNITS[0]);
    format!("{}{name}", ms / unit_ms)
}

/// Formats a size in the largest binary unit that represents it exactly.
pub fn format_size(bytes: u64) -> String {
    let units = [("TiB", 40), ("GiB", 30), ("MiB", 20), ("KiB", 10)];
    let exact = units.into_iter().find(|&(_, shift)| bytes != 0 && bytes.trailing_zeros() >= shift);
    let (name, shift) = exact.unwrap_or(("B", 0));
    format!("{}{name}", bytes >> shift)
}

/// Formats a number of bytes with a unit and about three digits: `512B`, `3.1G`.
pub fn format_bytes(bytes: u64) -> String {
    let (number, unit) = scaled(bytes);
    format!("{number}{unit}")
}

/// Formats a number of bytes with its limit: `3.1/8.0G`, or `12.0M/8.0G` if the units differ.
pub fn format_usage(bytes: u64, max: u64) -> String {
    let ((number, unit), (number_max, unit_max)) = (scaled(bytes), scaled(max));
    let unit = if unit == unit_max { "" } else { unit };
    format!("{number}{unit}/{number_max}{unit_max}")
}

fn scaled(bytes: u64) -> (String, &'static str) {
    const UNITS: [&str; 6] = ["B", "K", "M", "G", "T", "P"];
    if bytes < 1024 {
        return (bytes.to_string(), UNITS[0]);
    }
    let mut tenths = u128::from(bytes) * 10;
    let mut unit = 0;
    // Takes larger units until the number, rounded to a tenth, is below 1024.
    while tenths >= 10_235 && unit + 1 < UNITS.len() {
        tenths = (tenths + 512) / 1024;
        unit += 1;
    }
    (format!("{}.{}", tenths / 10, tenths % 10), UNITS[unit])
}

impl Quantity {
    fn error(&self, text: &str, kind: ParseErrorKind) -> ParseError {
        let cause = match kind {
            ParseErrorKind::Malformed => String::new(),
            ParseErrorKind::OutOfRange => format!("{}; ", self.range),
        };
        ParseError {
            kind,
            message: format!("invalid {} {text:?}: {cause}expected {}", self.name, self.expected),
        }
    }
}

fn split_unit(text: &str) -> (&str, &str) {
    text.split_at(text.find(|c: char| c.is_ascii_alphabetic()).unwrap_or(text.len()))
}

fn factor(units: Units, unit: &str) -> Result<u64, ParseErrorKind> {
    units.iter().find(|(name, _)| *name == unit).map(|&(_, factor)| factor).ok_or(ParseErrorKind::Malformed)
}

/// Multiplies a decimal number by the factor of its unit. Returns the product rounded up, and whether it is
/// exact. Floating point would not do, because `1.1s` must be 1100 ms.
fn scale(number: &str, factor: u64) -> Result<(u128, bool), ParseErrorKind> {
    // Helm writes large integers with an exponent, as in `1.073741824e+09`.
    let (number, exponent) = number.split_once('e').unwrap_or((number, "0"));
    let exponent: u32 = exponent.parse().map_err(|_| ParseErrorKind::Malformed)?;

    // Go and Kubernetes allow `.5`.
    let number = if number.starts_with('.') { format!("0{number}") } else { number.to_owned() };
    if !is_number(&number) {
        return Err(ParseErrorKind::Malformed);
    }

    let (integer, fraction) = number.split_once('.').unwrap_or((&number, ""));
    let product = || {
        let digits: u128 = format!("{integer}{fraction}").parse().ok()?;
        let dividend = digits.checked_mul(factor.into())?.checked_mul(10_u128.checked_pow(exponent)?)?;
        let divisor = 10_u128.checked_pow(fraction.len().try_into().ok()?)?;
        Some((dividend.div_ceil(divisor), dividend.is_multiple_of(divisor)))
    };
    product().ok_or(ParseErrorKind::OutOfRange)
}

fn within_63_bits(value: u128) -> Result<u64, ParseErrorKind> {
    i64::try_from(value).map(i64::cast_unsigned).map_err(|_| ParseErrorKind::OutOfRange)
}

/// Returns whether `text` is a decimal number. Negative and fractional ones count, so that they are
/// reported as out of range instead of as malformed.
fn is_number(text: &str) -> bool {
    let digits = text.strip_prefix('-').unwrap_or(text);
    let (integer, fraction) = digits.split_once('.').unwrap_or((digits, "0"));
    [integer, fraction].iter().all(|part| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes() {
        let good = [
            ("64MiB", 64 << 20),
            ("4 GiB", 4 << 30),
            ("1048576", 1 << 20),
            ("10mb", 10 << 20),
            ("4GB", 4 << 30),
            ("2k", 2_000),
            ("1g", 1_000_000_000),
            ("1m", 1_000_000),
            ("2Gi", 2 << 30),
            ("1.5gb", 3 << 29),
            (".5Mi", 1 << 19),
            ("0.1Ki", 103),
            ("1.073741824e+09", 1 << 30),
        ];
        for (text, bytes) in good {
            assert_eq!(size(text), Ok(bytes), "{text}");
        }
        for bad in ["", "MiB", "-1", "1.5", "1,5GiB", "1gb512mb", "64 MiBs", "10s", "1E"] {
            assert!(size(bad).is_err(), "{bad}");
        }
        for huge in ["99999999999TiB", "99999999999999999999", "1e99"] {
            assert_eq!(size(huge).unwrap_err().kind, ParseErrorKind::OutOfRange, "{huge}");
        }
    }

    #[test]
    fn durations_are_formatted_exactly() {
        let formatted = [1, 1_500, 90_000, 3_600_000, 172_800_000].map(format_duration);
        assert_eq!(formatted, ["1ms", "1500ms", "90s", "1h", "2d"]);
    }

    #[test]
    fn durations() {
        for (text, ms) in [("50ms", 50), ("30s", 30_000), ("10m", 600_000), ("2h", 7_200_000), ("0s", 0)] {
            assert_eq!(duration(text), Ok(Duration::from_millis(ms)), "{text}");
        }
        for (text, ms) in [("1.1s", 1_100), (".5h", 1_800_000), ("1m0s", 60_000), ("1h 2m3.5s", 3_723_500)] {
            assert_eq!(duration_ms(text), Ok(ms), "{text}");
        }
        for bad in ["", "s", "30", "1.5", "-5s", "0.5ms", "1m30", "1m-5s", "1,5s", "5 weeks", "1MiB"] {
            assert!(duration(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn only_zero_needs_no_unit() {
        assert_eq!(duration_ms("0"), Ok(0));
        assert!(duration_ms("300").unwrap_err().to_string().ends_with("did you mean 300s or 300ms?"));
    }

    #[test]
    fn out_of_range_error_names_the_range() {
        assert!(duration("-5s").unwrap_err().to_string().contains("the range is 0 to 106751991167d"));

        // The limits are `i64::MAX` milliseconds and `i64::MAX` bytes.
        assert!(duration("106751991167d").is_ok() && duration("106751991168d").is_err());
        assert!(size("8388607TiB").is_ok() && size("8388608TiB").is_err());
    }

    #[test]
    fn settings_ignore_case_and_whitespace() {
        assert_eq!(duration(" 30 S "), Ok(Duration::from_secs(30)));
    }

    #[test]
    fn errors_name_the_value_and_the_expected_form() {
        let expected =
            "invalid duration \"soon\": expected an integer and a unit (ms, s, m, h or d), such as 30s";
        assert_eq!(strict_duration("soon").unwrap_err().to_string(), expected);
        assert!(duration("soon").unwrap_err().to_string().ends_with("such as 30s or 1m30s"));
    }

    #[test]
    fn strict_duration_accepts_every_unit() {
        let cases = [
            ("0ms", 0),
            ("1500ms", 1_500),
            ("30s", 30_000),
            ("5m", 300_000),
            ("2h", 7_200_000),
            ("1d", 86_400_000),
        ];
        for (text, ms) in cases {
            assert_eq!(strict_duration(text), Ok(Duration::from_millis(ms)), "{text}");
        }
    }

    #[test]
    fn strict_duration_rejects_other_forms_as_malformed() {
        for text in [
            "", "30", "s", "30 s", "30S", "30sec", "x30s", "1h30m", "+5s", "--5s", ".5s", "1.s", "30s ", "٣s",
        ] {
            assert_eq!(strict_duration(text).unwrap_err().kind, ParseErrorKind::Malformed, "{text}");
        }
    }

    #[test]
    fn negative_fractional_and_huge_numbers_are_out_of_range() {
        for text in ["-5s", "1.5s", "99999999999999999999s", "18446744073709551615d"] {
            assert_eq!(strict_duration(text).unwrap_err().kind, ParseErrorKind::OutOfRange, "{text}");
        }
    }

    proptest::proptest! {
        #[test]
        fn parse_never_panics(text in "\\PC{0,12}") {
            let _ = (strict_duration(&text), duration(&text), size(&text));
        }
    }
}
