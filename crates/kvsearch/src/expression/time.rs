//! Times in expressions: seconds since 1970, shown in UTC with the formats of strftime.

use super::value::Value;
use chrono::format::{Fixed, Item, Parsed, StrftimeItems};
use chrono::{DateTime, Datelike, NaiveDate, NaiveDateTime, Utc};
use kvshard::Error;

pub(super) const DAY_S: i64 = 86_400;
pub(super) const FORMAT_BYTES_MAX: usize = 1024;

pub(super) fn of(value: &Value) -> Option<DateTime<Utc>> {
    DateTime::from_timestamp(value.to_number().filter(|seconds| seconds.is_finite())? as i64, 0)
}

pub(super) fn start_of(time: NaiveDateTime, period_s: i64) -> i64 {
    time.and_utc().timestamp() / period_s * period_s
}

pub(super) fn start_of_month(time: NaiveDateTime) -> i64 {
    start_of(time, DAY_S) - i64::from(time.day0()) * DAY_S
}

pub(super) fn format(value: &Value, format: &[u8]) -> Result<Value, Error> {
    if format.len() > FORMAT_BYTES_MAX {
        return Err(Error::Owned(format!("A time format is limited to {FORMAT_BYTES_MAX} bytes")));
    }
    let (Some(time), Ok(format)) = (of(value), str::from_utf8(format)) else { return Ok(Value::Null) };
    let as_in_libc = |item| if item == Item::Fixed(Fixed::TimezoneName) { Item::Literal("GMT") } else { item };
    let mut text = String::new();
    let written = time.format_with_items(StrftimeItems::new_lenient(format).map(as_in_libc)).write_to(&mut text);
    Ok(if written.is_err() || text.is_empty() { Value::Null } else { Value::text(text.as_bytes()) })
}

/// As strptime and timegm: a time zone and further text are passed over, and a part that the format lacks is that of
/// midnight on day 0 of January 1900.
pub(super) fn parse(text: &[u8], format: &[u8]) -> Option<f64> {
    let mut parts = Parsed::new();
    let items = StrftimeItems::new(str::from_utf8(format).ok()?);
    chrono::format::parse_and_remainder(&mut parts, str::from_utf8(text).ok()?, items).ok()?;
    if let Some(seconds) = parts.timestamp() {
        return Some(seconds as f64);
    }
    let date = parts.to_naive_date().ok().or_else(|| {
        let first = NaiveDate::from_ymd_opt(parts.year().unwrap_or(1900), parts.month().unwrap_or(1), 1)?;
        first.pred_opt()?.iter_days().nth(parts.day().unwrap_or(0) as usize)
    })?;
    let hour = parts.hour_div_12().unwrap_or(0) * 12 + parts.hour_mod_12().unwrap_or(0);
    let minute = date.and_hms_opt(hour, parts.minute().unwrap_or(0), 0)?.and_utc().timestamp();
    Some(minute as f64 + f64::from(parts.second().unwrap_or(0)))
}
