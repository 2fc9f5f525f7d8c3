//! Reading the timeout of blocking commands.

use crate::error::Error;
use crate::exec::Exec;
use crate::number::{LongDouble, parse_i64};
use crate::{Change, Version};

const NEGATIVE: Error = Error::Text("ERR timeout is negative");
const OUT_OF_RANGE: Error = Error::Text("ERR timeout is out of range");

/// Converts a timeout argument, in seconds with fractions, to milliseconds; 0: no timeout.
pub fn timeout_ms(x: &Exec<'_>, text: &[u8]) -> Result<i64, Error> {
    of_seconds(text, x.now, x.settings().version)
}

fn of_seconds(text: &[u8], now: i64, version: Version) -> Result<i64, Error> {
    let seconds = LongDouble::parse(text).ok_or(Error::Text("ERR timeout is not a float or out of range"))?;
    let is_too_long = version.has(Change::TimeoutsInRange) && LongDouble::ZERO.is_less(seconds);
    in_range(seconds.to_milliseconds().ok_or(if is_too_long { OUT_OF_RANGE } else { NEGATIVE })?, now, version)
}

/// Reads a timeout argument in milliseconds.
pub fn integer_timeout_ms(text: &[u8], now: i64, version: Version) -> Result<i64, Error> {
    in_range(parse_i64(text).ok_or(Error::Text("ERR timeout is not an integer or out of range"))?, now, version)
}

fn in_range(ms: i64, now: i64, version: Version) -> Result<i64, Error> {
    match ms {
        ..0 => Err(NEGATIVE),
        _ if now.checked_add(ms).is_none() && version.has(Change::TimeoutsInRange) => Err(OUT_OF_RANGE),
        _ => Ok(ms),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeouts_are_seconds_with_fractions() {
        let read = |text: &str| of_seconds(text.as_bytes(), 1000, Version::BASE).map_err(|e| e.text().into_owned());
        for (text, ms) in [
            ("0", 0),
            ("0.0001", 1),
            ("1.5", 1500),
            ("-0.0001", 0),
            ("-0.001", 0),
            ("1e-4950", 1),
            ("-1e-400", 0),
            ("9223372036854775", 9_223_372_036_854_775_000),
            ("9223372036854775.8", 9_223_372_036_854_775_800),
        ] {
            assert_eq!(read(text), Ok(ms), "{text}");
        }
        for text in ["-0.0011", "-1", "9223372036854775.9", "9223372036854775807", "1e309", "1e4932", "inf", "-inf"] {
            assert_eq!(read(text), Err("ERR timeout is negative".into()), "{text}");
        }
        for text in ["x", "", " 1", "nan", "1e4933", "1e-5000"] {
            assert_eq!(read(text), Err("ERR timeout is not a float or out of range".into()), "{text}");
        }
    }
}
