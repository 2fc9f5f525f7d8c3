//! Numbers as the replies of search show them.

const DIGITS: i32 = 12;

/// An integer in full, and any other number as printf's `%.12g`.
pub(crate) fn number_text(value: f64) -> Vec<u8> {
    if value.abs() < i64::MAX as f64 && value as i64 as f64 == value {
        return (value as i64).to_string().into_bytes();
    }
    if value.is_nan() && value.is_sign_negative() {
        return b"-nan".to_vec();
    }
    let scientific = format!("{value:.*e}", DIGITS as usize - 1);
    let Some((mantissa, exponent)) = scientific.split_once('e') else { return scientific.to_ascii_lowercase().into_bytes() };
    let exponent: i32 = exponent.parse().expect("an exponent is an integer");
    if !(-4..DIGITS).contains(&exponent) {
        return format!("{}e{exponent:+03}", mantissa.trim_end_matches('0').trim_end_matches('.')).into_bytes();
    }
    let mut text = Vec::with_capacity(20);
    text.extend((value < 0.0).then_some(b'-'));
    let point = text.len() + 1 + exponent.max(0) as usize;
    text.extend((exponent..0).map(|_| b'0').chain(mantissa.bytes().filter(u8::is_ascii_digit)));
    text.insert(point, b'.');
    while text.pop_if(|last| *last == b'0').is_some() {}
    text.pop_if(|last| *last == b'.');
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_shown_as_by_printf() {
        for text in ["0", "-12.5", "0.000123", "1.23e-05", "1000000000000000000", "1e+19", "-inf", "nan"] {
            assert_eq!(number_text(text.parse().unwrap()), text.as_bytes());
        }
        for (value, text) in [(2.0 / 3.0, "0.666666666667"), (99.999_999_999_99, "100"), (1e12 + 0.5, "1e+12"), (-0.0, "0")] {
            assert_eq!(number_text(value), text.as_bytes());
        }
    }
}
