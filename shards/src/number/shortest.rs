//! The short form of doubles that Redis has since 7.2: the digits of Grisu2, with or without an exponent.

/// Writes a finite number other than 0.
pub fn write(out: &mut Vec<u8>, value: f64) {
    let mut buffer = dtoa::Buffer::new();
    let text = buffer.format_finite(value.abs());
    let (mantissa, exponent) = text.split_once('e').map_or((text, 0), |(left, right)| (left, right.parse().unwrap_or(0)));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let (mut all, mut len) = ([0; 32], 0);
    for digit in whole.bytes().chain(fraction.bytes()).skip_while(|digit| *digit == b'0') {
        (all[len], len) = (digit, len + 1);
    }
    let zeros = all[..len].iter().rev().take_while(|digit| **digit == b'0').count();
    if value < 0.0 {
        out.push(b'-');
    }
    lay_out(out, &all[..len - zeros], exponent + zeros as i32 - fraction.len() as i32);
}

/// Writes `digits · 10^scale`.
fn lay_out(out: &mut Vec<u8>, digits: &[u8], scale: i32) {
    let zeros = |count: i32| std::iter::repeat_n(b'0', count.max(0) as usize);
    let before_point = digits.len() as i32 + scale;
    let exponent = before_point - 1;
    if (0..8).contains(&scale) {
        out.extend(digits.iter().copied().chain(zeros(scale)));
    } else if scale < 0 && (scale > -7 || exponent.abs() < 4) {
        let (whole, fraction) = digits.split_at(before_point.max(0) as usize);
        out.extend_from_slice(if whole.is_empty() { b"0" } else { whole });
        out.push(b'.');
        out.extend(zeros(-before_point).chain(fraction.iter().copied()));
    } else {
        out.push(digits[0]);
        if digits.len() > 1 {
            out.push(b'.');
            out.extend_from_slice(&digits[1..]);
        }
        out.extend_from_slice(if exponent < 0 { b"e-" } else { b"e+" });
        out.extend_from_slice(itoa::Buffer::new().format(exponent.abs()).as_bytes());
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    fn text(value: f64) -> String {
        let mut out = Vec::new();
        super::write(&mut out, value);
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn forms_are_those_of_redis() {
        for form in ["19.99", "-1.1", "0.00001", "1e-7", "1.234e-5", "0.3333333333333333", "1e+21", "1.5e+300", "5e-324"] {
            assert_eq!(text(form.parse().unwrap()), form);
        }
    }

    proptest! {
        #[test]
        fn every_number_reads_back(value in proptest::num::f64::NORMAL | proptest::num::f64::SUBNORMAL) {
            prop_assert_eq!(text(value).parse::<f64>(), Ok(value));
        }
    }
}
