//! Numbers in arguments and replies, read and written exactly as Redis does.

mod long_double;
mod natural;
mod shortest;
mod text;

use crate::{Change, Version};
pub use long_double::LongDouble;
use long_double::{Format, Ratio, fraction_text, round_shift};
use text::Decimal;
pub use text::Text;

/// A canonical decimal i64: no sign `+`, no leading zeros, no spaces.
#[inline]
pub fn parse_i64(text: &[u8]) -> Option<i64> {
    let (negative, digits) = match text {
        [b'-', rest @ ..] => (true, rest),
        rest => (false, rest),
    };
    match digits {
        [] => return None,
        [b'0'] => return (!negative).then_some(0),
        [b'1'..=b'9', ..] if digits.len() <= 19 => {}
        _ => return None,
    }
    let mut value: u64 = 0;
    for &digit in digits {
        let digit = digit.wrapping_sub(b'0');
        if digit > 9 {
            return None;
        }
        // At most 19 digits: below 10^19, which fits u64.
        value = value * 10 + u64::from(digit);
    }
    if negative { (value <= 1 << 63).then(|| (value as i64).wrapping_neg()) } else { i64::try_from(value).ok() }
}

/// A canonical decimal u64.
pub fn parse_u64(text: &[u8]) -> Option<u64> {
    match text {
        [b'0'] => Some(0),
        [b'1'..=b'9', ..] if text.len() <= 20 && text.iter().all(u8::is_ascii_digit) => {
            std::str::from_utf8(text).ok()?.parse().ok()
        }
        _ => None,
    }
}

/// Parses the integer at the start of `text` as strtol does: whitespace, sign, digits. On overflow, `Err` holds the saturated
/// value. Also returns the number of bytes consumed, 0 if there is no digit.
pub fn leading_integer(text: &[u8]) -> (Result<i64, i64>, usize) {
    let blanks = text.iter().take_while(|byte| byte.is_ascii_whitespace() || **byte == 0x0b).count();
    let negative = text.get(blanks) == Some(&b'-');
    let start = blanks + usize::from(matches!(text.get(blanks), Some(b'-' | b'+')));
    let digits = text[start..].iter().take_while(|byte| byte.is_ascii_digit()).count();
    if digits == 0 {
        return (Ok(0), 0);
    }
    let value = text[start..start + digits].iter().try_fold(0i64, |value, digit| {
        let digit = i64::from(digit - b'0');
        value.checked_mul(10)?.checked_add(if negative { -digit } else { digit })
    });
    (value.ok_or(if negative { i64::MIN } else { i64::MAX }), start + digits)
}

/// Parses all of `text` as strtod does: decimal, exponent, hexadecimal, `inf`, `infinity`. `None` for anything else, for NaN, and
/// on overflow or underflow to zero.
pub fn parse_f64(text: &[u8]) -> Option<f64> {
    let (negative, magnitude) = match text {
        [b'-', rest @ ..] => (true, rest),
        [b'+', rest @ ..] => (false, rest),
        rest => (false, rest),
    };
    let first = *magnitude.first()?;
    let value = if let [b'0', b'x' | b'X', hex @ ..] = magnitude {
        let (mantissa, exponent) = Ratio::from_hex(hex)?.rounded(&DOUBLE)?;
        double(mantissa, exponent)
    } else if first.is_ascii_digit() || first == b'.' {
        let value = std::str::from_utf8(magnitude).ok()?.parse::<f64>().ok()?;
        let vanished = value == 0.0
            && magnitude.iter().take_while(|byte| !byte.eq_ignore_ascii_case(&b'e')).any(|byte| matches!(byte, b'1'..=b'9'));
        if value.is_infinite() || vanished {
            return None;
        }
        value
    } else if magnitude.eq_ignore_ascii_case(b"inf") || magnitude.eq_ignore_ascii_case(b"infinity") {
        f64::INFINITY
    } else {
        return None;
    };
    Some(if negative { -value } else { value })
}

const DOUBLE: Format = Format { bits: 53, exponent_min: -1074, exponent_max: 971 };

/// The double `mantissa · 2^exponent`. The mantissa must have been rounded to the bits of a double.
fn double(mantissa: u64, exponent: i32) -> f64 {
    const FRACTION_BITS: u32 = DOUBLE.bits - 1;
    if mantissa >> FRACTION_BITS == 0 {
        return f64::from_bits(mantissa);
    }
    let biased = (i64::from(exponent) - DOUBLE.exponent_min + 1) as u64;
    f64::from_bits(biased << FRACTION_BITS | (mantissa & ((1 << FRACTION_BITS) - 1)))
}

/// A double other than NaN as an integer of the same order. The two zeros have one key.
#[inline]
pub fn sort_key(value: f64) -> u64 {
    let bits = (value + 0.0).to_bits();
    if bits >> 63 == 1 { !bits } else { bits | 1 << 63 }
}

/// A double as files have it.
pub fn write_f64(out: &mut Vec<u8>, value: f64) {
    write_double(out, value, Version::BASE);
}

/// Appends [`double_text`].
pub fn write_double(out: &mut Vec<u8>, value: f64, version: Version) {
    out.extend_from_slice(&double_text(value, version));
}

/// A double as a version of Redis shows it: the shortest form or `%.17g`, `inf`, `-inf`, `nan`.
pub fn double_text(value: f64, version: Version) -> Text {
    const EXACT_MAX: f64 = (1u64 << 52) as f64;
    const INTEGER_MAX: f64 = (1u64 << 62) as f64;
    let is_shortest = version.has(Change::ShortestDoubles);
    let is_small = value.abs() < EXACT_MAX || (is_shortest && value.abs() <= INTEGER_MAX);
    if value.is_nan() {
        Text::new(b"nan")
    } else if value.is_infinite() {
        Text::new(if value > 0.0 { b"inf" } else { b"-inf" })
    } else if value == 0.0 {
        Text::new(if value.is_sign_positive() { b"0" } else { b"-0" })
    } else if is_small && value as i64 as f64 == value {
        Text::new(itoa::Buffer::new().format(value as i64).as_bytes())
    } else if is_shortest {
        shortest::text(value)
    } else {
        g17_text(value)
    }
}

/// A score as DEBUG DIGEST takes it. Unlike in replies, a round integer may have an exponent.
pub fn write_digested(out: &mut Vec<u8>, value: f64, version: Version) {
    if version.has(Change::ShortestDoubles) && value.is_finite() && value != 0.0 {
        out.extend_from_slice(&shortest::text(value));
    } else {
        write_f64(out, value);
    }
}

/// A longitude or latitude as printf's `%.17f` has it, without trailing zeros; zero has no sign.
pub fn degrees_text(degrees: f64) -> Text {
    let (mantissa, exponent) = parts(degrees);
    debug_assert!(exponent < 0, "degrees are far below 2^52");
    fraction_text(degrees < 0.0, mantissa, exponent.unsigned_abs())
}

/// `count / 10,000` with four decimals.
pub fn ten_thousandths_text(count: u64) -> Text {
    let mut text = Text::new(itoa::Buffer::new().format(count / 10_000).as_bytes());
    text.push(b".");
    text.push(&[1000, 100, 10, 1].map(|unit| b'0' + (count / unit % 10) as u8));
    text
}

/// The magnitude of a finite double as `mantissa · 2^exponent`.
fn parts(value: f64) -> (u64, i32) {
    let (biased, fraction) = ((value.abs().to_bits() >> 52) as i32, value.to_bits() & ((1 << 52) - 1));
    (if biased == 0 { fraction } else { fraction | 1 << 52 }, biased.max(1) - 1075)
}

/// printf's `%.17g` of a finite number other than 0: 17 significant digits without trailing zeros; with an exponent below 10^-4
/// and from 10^17 on.
fn g17_text(value: f64) -> Text {
    let (digits, scale) = seventeen_digits(value).unwrap_or_else(|| seventeen_digits_of_any(value));
    let mut text = Text::sign(value < 0.0);
    Decimal::new(digits, scale).write_general(&mut text);
    text
}

/// `(digits, scale)` such that `digits · 10^scale` is the magnitude rounded to 17 digits. `None`: it is not between 2^-16 and
/// 2^52, where the exact product fits 128 bits.
fn seventeen_digits(value: f64) -> Option<(u64, i32)> {
    let (mantissa, exponent) = parts(value);
    if !(-68..0).contains(&exponent) {
        return None;
    }
    // 1233 / 2^12 is log10(2), closely enough for these exponents. The product has 17 or 18 digits before the point.
    let decimals = (16 - (((exponent + 52) * 1233) >> 12)) as u32;
    let times_ten_to = |power: u32| u128::from(mantissa) * (u128::from(5u64.pow(power)) << power);
    let decimals = decimals - u32::from(times_ten_to(decimals) >> -exponent >= 10u128.pow(17));
    Some((round_shift(times_ten_to(decimals), exponent.unsigned_abs(), false) as u64, -(decimals as i32)))
}

/// The same for any finite number, by the standard library's long arithmetic.
#[cold]
fn seventeen_digits_of_any(value: f64) -> (u64, i32) {
    let text = format!("{:.16e}", value.abs());
    let (digits, exponent) = text.split_once('e').expect("the format has an exponent");
    let digits = digits.bytes().filter(u8::is_ascii_digit).fold(0, |number, digit| 10 * number + u64::from(digit - b'0'));
    (digits, exponent.parse::<i32>().expect("the exponent is an integer") - 16)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leading_integers_are_those_of_strtol() {
        let cases: [(&[u8], _); 11] = [
            (b"", (Ok(0), 0)),
            (b"x", (Ok(0), 0)),
            (b" -", (Ok(0), 0)),
            (b"+-1", (Ok(0), 0)),
            (b"12x", (Ok(12), 2)),
            (b" \t\x0b+12", (Ok(12), 6)),
            (b"-007 ", (Ok(-7), 4)),
            (b"-9223372036854775808", (Ok(i64::MIN), 20)),
            (b"-9223372036854775809", (Err(i64::MIN), 20)),
            (b"9223372036854775808!", (Err(i64::MAX), 19)),
            (b"\r\n5", (Ok(5), 3)),
        ];
        for (text, expected) in cases {
            assert_eq!(leading_integer(text), expected, "{}", text.escape_ascii());
        }
    }

    #[test]
    fn integers_are_canonical() {
        for (text, want) in [
            ("0", Some(0)),
            ("-0", None),
            ("01", None),
            ("+1", None),
            (" 1", None),
            ("9223372036854775807", Some(i64::MAX)),
            ("9223372036854775808", None),
            ("-9223372036854775808", Some(i64::MIN)),
            ("-9223372036854775809", None),
            ("99999999999999999999", None),
            ("", None),
            ("-", None),
            ("1a", None),
        ] {
            assert_eq!(parse_i64(text.as_bytes()), want, "{text:?}");
        }
    }

    #[test]
    fn floats_read_like_strtold() {
        for (text, want) in [
            ("1.5", Some(1.5)),
            ("+3", Some(3.0)),
            (".5", Some(0.5)),
            ("5.", Some(5.0)),
            ("1e3", Some(1000.0)),
            ("0x10", Some(16.0)),
            ("0x1.8p1", Some(3.0)),
            ("-inf", Some(f64::NEG_INFINITY)),
            ("nan", None),
            (" 1", None),
            ("1 ", None),
            ("", None),
            ("e1", None),
            ("1e", None),
            ("1e400", None),
            ("1e-400", None),
            ("0e-400", Some(0.0)),
            ("5e-324", Some(5e-324)),
            ("0x1.fffffffffffff8p0", Some(2.0)),
            ("0x1p-1074", Some(5e-324)),
            ("0x1p-1076", None),
            ("0x1p1024", None),
        ] {
            assert_eq!(parse_f64(text.as_bytes()), want, "{text:?}");
        }
    }

    #[test]
    fn floats_print_like_printf_17g() {
        for (value, want) in [
            (3.0, "3"),
            (0.1, "0.10000000000000001"),
            (1e300, "1.0000000000000001e+300"),
            (1e-10, "1e-10"),
            (0.00012, "0.00012"),
            (0.000012, "1.2e-05"),
            (5e-324, "4.9406564584124654e-324"),
            (-0.0, "-0"),
            (0.0, "0"),
            (9007199254740993.0, "9007199254740992"),
            (99999999999999999.0, "1e+17"),
            (-2.5, "-2.5"),
            (1e20, "1e+20"),
            (123456789012345680.0, "1.2345678901234568e+17"),
        ] {
            let mut out = Vec::new();
            write_f64(&mut out, value);
            assert_eq!(String::from_utf8(out).unwrap(), want);
        }
    }

    #[test]
    fn integer_arithmetic_gives_the_digits_of_the_standard_library() {
        let mut random = crate::random::Random::new(1);
        for _ in 0..30_000 {
            // Few bits make ties; the neighbours of powers of ten make carries.
            let any = (random.next() >> random.below(64) | 1) as f64 / 2f64.powi(random.below(90) as i32);
            let near_ten = f64::from_bits(10f64.powi(random.below(24) as i32 - 6).to_bits() + random.below(5) - 2);
            for value in [any, -any, near_ten] {
                if let Some(found) = seventeen_digits(value) {
                    assert_eq!(found, seventeen_digits_of_any(value), "{value:e}");
                }
                if value.abs() <= 180.0 {
                    let text = format!("{value:.17}");
                    let text = text.trim_end_matches('0').trim_end_matches('.');
                    assert_eq!(&*degrees_text(value), if text == "-0" { "0" } else { text }.as_bytes(), "{value:e}");
                }
            }
        }
        assert_eq!((&*degrees_text(-0.0), &*ten_thousandths_text(120_034)), (&b"0"[..], &b"12.0034"[..]));
    }
}
