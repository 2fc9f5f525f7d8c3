//! Samples and labels in replies.

use crate::reply::Reply;

#[inline]
pub fn write_row(r: &mut Reply<'_>, time: u64, values: &[f64]) {
    r.array(1 + values.len());
    r.integer(time as i64);
    values.iter().for_each(|&value| write_value(r, value));
}

/// In RESP2 a simple string with the shortest digits, which has an exponent below 1 and from 10^16 on: `2.5E-1`.
pub(super) fn write_value(r: &mut Reply<'_>, value: f64) {
    if r.resp3 {
        return r.double(if value.is_nan() { f64::NAN } else { value });
    } else if !value.is_finite() {
        return r.simple(if value.is_nan() { "NaN" } else { &"-Infinity"[usize::from(value > 0.0)..] });
    }
    // Counters and most gauges. Above 2^53 the shortest digits may not be the exact ones.
    let whole = value as i64;
    if whole as f64 == value && (1..1 << 53).contains(&whole.unsigned_abs()) {
        return r.simple_integer(whole);
    }
    let mut buffer = zmij::Buffer::new();
    let text = buffer.format_finite(value);
    if value == 0.0 || (1.0..1e16).contains(&value.abs()) {
        return r.simple(text.strip_suffix(".0").unwrap_or(text));
    }
    let Some(fraction) = text.trim_start_matches('-').strip_prefix("0.") else { return r.simple(&format!("{value:E}")) };
    let (first, rest) = fraction.trim_start_matches('0').split_at(1);
    let mut exponent = itoa::Buffer::new();
    let sign = if value < 0.0 { "+-" } else { "+" };
    let parts =
        [sign, first, if rest.is_empty() { "" } else { "." }, rest, "E-", exponent.format(fraction.len() - rest.len()), "\r\n"];
    parts.iter().for_each(|part| r.out.extend_from_slice(part.as_bytes()));
}

/// An empty value stands for a missing label.
pub fn write_labels<'a>(r: &mut Reply<'_>, labels: impl Iterator<Item = [&'a [u8]; 2]> + Clone) {
    begin_named(r, labels.clone().count());
    for [name, value] in labels {
        if !r.resp3 {
            r.array(2);
        }
        r.bulk(name);
        if value.is_empty() { r.null() } else { r.bulk(value) }
    }
}

/// A map in RESP3, and in RESP2 an array of arrays that begin with the names.
pub fn begin_named(r: &mut Reply<'_>, count: usize) {
    if r.resp3 { r.map(count) } else { r.array(count) }
}

/// Begins an entry of that kind whose value has so many parts.
pub fn begin_entry(r: &mut Reply<'_>, name: &[u8], parts: usize) {
    if r.resp3 {
        r.bulk(name);
        r.array(parts);
    } else {
        r.array(1 + parts);
        r.bulk(name);
    }
}
