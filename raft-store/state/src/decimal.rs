//! Exact, platform-independent decimal addition for `INCRBYFLOAT`.
//!
//! Redis adds numbers as C `long double`, whose width depends on the CPU, and prints 17 decimals without
//! trailing zeros (`string2ld` and `ld2string` in its `util.c`). Here the sum is exact and is rounded once to
//! 17 decimals, half to even. The result matches Redis whenever a `long double` can represent all digits;
//! otherwise it lacks Redis's rounding noise. The accepted syntax is that of Redis, except for hexadecimal
//! numbers.

use std::cmp::Ordering;

use quorate_primitives::limits::{FLOAT_INTEGER_DIGITS_MAX, FLOAT_TEXT_BYTES_MAX};

use crate::rejection::Rejection;

const DECIMALS: usize = 17;
/// The most zeros between the point and the first other digit. Redis refuses smaller numbers, because they
/// are below the range of a `long double`.
const LEADING_ZEROS_MAX: i64 = 4949;
/// Exponents saturate at this value, which stays out of range after any adjustment for digits.
const EXPONENT_MAX: i64 = 1 << 32;
const _: () = assert!("-.".len() + FLOAT_INTEGER_DIGITS_MAX + DECIMALS <= FLOAT_TEXT_BYTES_MAX);

/// An arbitrary-precision decimal number: ± digits × 10 ^ exponent.
#[derive(Debug)]
struct Decimal {
    negative: bool,
    /// The digits, most significant first, each from 0 to 9.
    digits: Vec<u8>,
    exponent: i64,
}

/// Returns the sum as text, with as many decimals as it needs, at most 17.
///
/// # Errors
/// Returns [`Rejection::NotAFloat`] if an input is not a number, or not within the range of a `long double`.
/// Returns [`Rejection::Overflow`] if an input is infinite, or the sum is outside that range.
pub(crate) fn sum(a: &[u8], b: &[u8]) -> Result<String, Rejection> {
    Decimal::parse(a)?.plus(Decimal::parse(b)?).rounded().text()
}

impl Decimal {
    fn parse(text: &[u8]) -> Result<Self, Rejection> {
        if text.len() > FLOAT_TEXT_BYTES_MAX {
            return Err(Rejection::NotAFloat);
        }
        let (negative, text) = signed(text);
        if [&b"inf"[..], b"infinity"].iter().any(|infinite| text.eq_ignore_ascii_case(infinite)) {
            return Err(Rejection::Overflow);
        }

        let (mantissa, exponent) = split(text, |byte| byte.eq_ignore_ascii_case(&b'e'));
        let (integer, decimals) = split(mantissa, |byte| *byte == b'.');
        let decimals = decimals.unwrap_or_default();
        let exponent = exponent.map_or(Ok(0), parse_exponent)?;
        let digits = [integer, decimals].concat();
        if digits.is_empty() || !digits.iter().all(u8::is_ascii_digit) {
            return Err(Rejection::NotAFloat);
        }

        let digits: Vec<u8> =
            digits.iter().map(|digit| digit - b'0').skip_while(|digit| *digit == 0).collect();
        if digits.is_empty() {
            return Ok(Self { negative: false, digits, exponent: 0 });
        }

        let exponent = exponent - decimals.len() as i64;
        let integer_digits = digits.len() as i64 + exponent;
        let range = -LEADING_ZEROS_MAX..=FLOAT_INTEGER_DIGITS_MAX as i64;
        if range.contains(&integer_digits) {
            Ok(Self { negative, digits, exponent })
        } else {
            Err(Rejection::NotAFloat)
        }
    }

    fn plus(mut self, mut other: Self) -> Self {
        let exponent = self.exponent.min(other.exponent);
        self.extend_to(exponent);
        other.extend_to(exponent);

        // The additional digit is for a carry.
        let len = self.digits.len().max(other.digits.len()) + 1;
        self.pad(len);
        other.pad(len);
        if self.negative == other.negative {
            add(&mut self.digits, &other.digits);
            return self;
        }
        if self.digits < other.digits {
            std::mem::swap(&mut self, &mut other);
        }
        subtract(&mut self.digits, &other.digits);
        self
    }

    /// Rounds the number to [`DECIMALS`] decimals, half to even.
    fn rounded(mut self) -> Self {
        let exponent = -(DECIMALS as i64);
        self.extend_to(exponent);
        let dropped = (exponent - self.exponent) as usize;
        self.pad(dropped + DECIMALS + 1);
        let rest = self.digits.split_off(self.digits.len() - dropped);
        let half: Vec<u8> = [5].into_iter().chain(std::iter::repeat(0)).take(dropped).collect();
        let odd = self.digits.last().is_some_and(|last| last % 2 == 1);
        let up = match rest.cmp(&half) {
            Ordering::Greater => true,
            Ordering::Equal => dropped > 0 && odd,
            Ordering::Less => false,
        };
        if up {
            let len = self.digits.len() + 1;
            let mut one = Self { negative: false, digits: vec![1], exponent };
            self.pad(len);
            one.pad(len);
            add(&mut self.digits, &one.digits);
        }
        Self { exponent, ..self }
    }

    fn text(&self) -> Result<String, Rejection> {
        let (integer, decimals) = self.digits.split_at(self.digits.len() - DECIMALS);
        let integer: Vec<u8> = integer.iter().copied().skip_while(|digit| *digit == 0).collect();
        if integer.len() > FLOAT_INTEGER_DIGITS_MAX {
            return Err(Rejection::Overflow);
        }
        let decimals = &decimals[..decimals.iter().rposition(|digit| *digit != 0).map_or(0, |last| last + 1)];
        let sign = if self.negative && !(integer.is_empty() && decimals.is_empty()) { "-" } else { "" };
        let point = if decimals.is_empty() { "" } else { "." };
        let integer = if integer.is_empty() { vec![0] } else { integer };
        let text_of = |digits: &[u8]| digits.iter().map(|digit| char::from(b'0' + digit)).collect::<String>();
        Ok([sign, &text_of(&integer), point, &text_of(decimals)].concat())
    }

    /// Appends zeros until the number has this exponent, unless its exponent is already as low.
    fn extend_to(&mut self, exponent: i64) {
        let zeros = (self.exponent - exponent).max(0);
        self.digits.resize(self.digits.len() + zeros as usize, 0);
        self.exponent -= zeros;
    }

    /// Prepends zeros until there are at least `len` digits.
    fn pad(&mut self, len: usize) {
        let zeros = len.saturating_sub(self.digits.len());
        self.digits.splice(..0, std::iter::repeat_n(0, zeros));
    }
}

/// Adds `b` to `a`. Both have the same length, and `a` begins with 0.
fn add(a: &mut [u8], b: &[u8]) {
    let mut carry = 0;
    for (a, b) in a.iter_mut().zip(b).rev() {
        let sum = *a + b + carry;
        *a = sum % 10;
        carry = sum / 10;
    }
}

/// Subtracts `b` from `a`. Both have the same length, and `a` is not smaller.
fn subtract(a: &mut [u8], b: &[u8]) {
    let mut borrowed = 0;
    for (a, b) in a.iter_mut().zip(b).rev() {
        let difference = 10 + *a - b - borrowed;
        *a = difference % 10;
        borrowed = 1 - difference / 10;
    }
}

fn signed(text: &[u8]) -> (bool, &[u8]) {
    match text {
        [b'-', rest @ ..] => (true, rest),
        [b'+', rest @ ..] => (false, rest),
        rest => (false, rest),
    }
}

fn split(text: &[u8], is: impl Fn(&u8) -> bool) -> (&[u8], Option<&[u8]>) {
    match text.iter().position(is) {
        Some(at) => (&text[..at], Some(&text[at + 1..])),
        None => (text, None),
    }
}

fn parse_exponent(text: &[u8]) -> Result<i64, Rejection> {
    let (negative, digits) = signed(text);
    if digits.is_empty() || !digits.iter().all(u8::is_ascii_digit) {
        return Err(Rejection::NotAFloat);
    }
    let add = |sum: i64, digit: &u8| (sum * 10 + i64::from(digit - b'0')).min(EXPONENT_MAX);
    let exponent = digits.iter().fold(0, add);
    Ok(if negative { -exponent } else { exponent })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::command::arbitrary::cases;

    fn added(a: &str, b: &str) -> Result<String, Rejection> {
        sum(a.as_bytes(), b.as_bytes())
    }

    /// The cases are from `tests/unit/type/incr.tcl` of Redis 7 and from its documentation of INCRBYFLOAT.
    #[test]
    fn adds_as_redis_does() {
        let cases = [
            ("0", "1", "1"),
            ("1", "0.25", "1.25"),
            ("1.5", "1.5", "3"),
            ("3.0e3", "200", "3200"),
            ("5.0e3", "2.0e2", "5200"),
            ("10.50", "0.1", "10.6"),
            ("10.6", "-5", "5.6"),
            ("3", "1.1", "4.1"),
            ("1", "-1.1", "-0.1"),
            ("17179869184", "1.5", "17179869185.5"),
            ("17179869184", "17179869184", "34359738368"),
        ];
        for (a, b, expected) in cases {
            assert_eq!(added(a, b).as_deref(), Ok(expected), "{a} + {b}");
            assert_eq!(added(b, a).as_deref(), Ok(expected), "{b} + {a}");
        }
    }

    #[test]
    fn negative_zero_is_normalised() {
        assert_eq!(added("-0", "-0.0").as_deref(), Ok("0"));
        assert_eq!(added("-0", "-1e-18").as_deref(), Ok("0"));
        let once = added("0", "0.024390243902439025").unwrap();
        assert_eq!(added(&once, "-0.024390243902439025").as_deref(), Ok("0"));
    }

    #[test]
    fn sum_rounds_once_half_to_even() {
        let cases = [
            ("0.000000000000000015", "0.00000000000000002"),
            ("0.000000000000000025", "0.00000000000000002"),
            ("0.0000000000000000250000000001", "0.00000000000000003"),
            ("-0.000000000000000015", "-0.00000000000000002"),
            ("0.999999999999999999", "1"),
            ("99.999999999999999999", "100"),
        ];
        for (text, expected) in cases {
            assert_eq!(added(text, "0").as_deref(), Ok(expected), "{text}");
        }
        assert_eq!(
            added("0.000000000000000004", "0.000000000000000004").as_deref(),
            Ok("0.00000000000000001")
        );
    }

    #[test]
    fn parses_strtold_syntax() {
        let same = [".5", "+.5", "0.5", "00.50", "5e-1", "5E-01", "0.05e1", "50.e-2"];
        for text in same.iter() {
            assert_eq!(added(text, "0").as_deref(), Ok("0.5"), "{text}");
        }
        for text in ["inf", "+inf", "-Infinity"] {
            assert_eq!(added("0", text), Err(Rejection::Overflow), "{text}");
        }
        let bad =
            ["", " 1", "1 ", " 1 ", "1\0", "-", "+", ".", "e5", "1e", "1e+", "--1", "+-1", "1.2.3", "1e1.5"];
        let worse = ["nan", "0x10", "abc", "1,5", "1e5000", "-1e99999999999999999999", "1e-5000", "infinite"];
        for text in bad.iter().chain(&worse) {
            assert_eq!(added(text, "0"), Err(Rejection::NotAFloat), "{text:?}");
            assert_eq!(added("0", text), Err(Rejection::NotAFloat), "{text:?}");
        }
        assert_eq!(sum(b"\xff", b"0"), Err(Rejection::NotAFloat));
    }

    /// Every sum can be parsed again, however large it is.
    #[test]
    fn input_length_and_magnitude_are_limited() {
        let largest = "9".repeat(FLOAT_INTEGER_DIGITS_MAX);
        assert_eq!(added(&largest, "1"), Err(Rejection::Overflow));
        assert_eq!(added(&format!("{largest}.5"), "0.5"), Err(Rejection::Overflow));
        assert_eq!(added(&format!("{largest}1"), "0"), Err(Rejection::NotAFloat));
        let long = added(&format!("-{largest}"), "-0.12345678901234567").unwrap();
        assert!(long.len() <= FLOAT_TEXT_BYTES_MAX);
        assert_eq!(added(&long, "0.12345678901234567").unwrap(), format!("-{largest}"));
        let zeros = |count| format!("0.{}1", "0".repeat(count));
        assert_eq!(
            added(&zeros(FLOAT_TEXT_BYTES_MAX - 3), "0"),
            Err(Rejection::NotAFloat),
            "it is too small"
        );
        assert_eq!(added(&zeros(4900), "0").as_deref(), Ok("0"));
        assert_eq!(added(&"0".repeat(FLOAT_TEXT_BYTES_MAX), "1").as_deref(), Ok("1"));
        assert_eq!(added(&"0".repeat(FLOAT_TEXT_BYTES_MAX + 1), "1"), Err(Rejection::NotAFloat));
    }

    proptest! {
        #![proptest_config(cases(512))]

        /// Compares the sum with one of 128-bit integers, in units of 10⁻⁹.
        #[test]
        fn sum_matches_integer_arithmetic(a in any::<i64>(), b in any::<i64>()) {
            const UNITS: i128 = 1_000_000_000;
            let text_of = |units: i128| {
                let sign = if units < 0 { "-" } else { "" };
                format!("{sign}{}.{:09}", units.abs() / UNITS, units.abs() % UNITS)
            };
            let expected = text_of(i128::from(a) + i128::from(b));
            let expected = expected.trim_end_matches('0').trim_end_matches('.');
            prop_assert_eq!(added(&text_of(a.into()), &text_of(b.into())).unwrap(), expected);
        }

        #[test]
        fn garbage_never_panics(a in "[-+.0-9eE]{0,12}", b in prop::collection::vec(any::<u8>(), 0..12)) {
            let _ = sum(a.as_bytes(), &b);
        }
    }
}
