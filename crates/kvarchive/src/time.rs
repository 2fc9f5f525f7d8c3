//! Reads a time as logs and tools print it. It must leave no doubt about its zone.

use jiff::civil::DateTime;
use jiff::fmt::{rfc2822, strtime};
use jiff::tz::{self, Offset, TimeZone};
use jiff::{Timestamp, ZonedDateTime};
use std::collections::BTreeSet;

const FORMS: &str = "give Unix seconds, a time with its zone such as 2027-01-05T13:30:00Z, or latest";
/// Dates and times of day, once the zone is taken out: as ISO 8601 does not have them, but `date`, journalctl, PostgreSQL, Redis
/// and web servers do.
const CIVIL_FORMATS: [&str; 9] = [
    "%a %b %d %H:%M:%S%.f %Y",
    "%a %b %d %I:%M:%S %p %Y",
    "%a %d %b %Y %H:%M:%S%.f",
    "%a %d %b %Y %I:%M:%S %p",
    "%a %d %b %H:%M:%S %Y",
    "%a %Y-%m-%d %H:%M:%S%.f",
    "%d %b %Y %H:%M:%S%.f",
    "%Y/%m/%d %H:%M:%S%.f",
    "%d/%b/%Y:%H:%M:%S",
];

/// In Unix seconds, without a fraction. An error completes the sentence "The time is invalid: …".
pub(crate) fn parse(text: &str) -> Result<i64, String> {
    let mut words: Vec<&str> = text.trim().trim_matches(['[', ']']).split_whitespace().collect();
    let text = words.join(" ");
    let (whole, fraction) = text.trim_start_matches('@').split_once('.').unwrap_or((text.trim_start_matches('@'), ""));
    if let Ok(second) = whole.parse()
        && fraction.bytes().all(|byte| byte.is_ascii_digit())
    {
        let is_time = Timestamp::from_second(second).is_ok();
        return is_time.then_some(second).ok_or_else(|| "give Unix time in seconds, not in milliseconds".to_owned());
    }
    if let Ok(time) = text.parse().or_else(|_| text.parse().map(|zoned: ZonedDateTime| zoned.timestamp())) {
        return Ok(Timestamp::as_second(time));
    }
    if civil(&words).is_some() || strtime::parse("%b %d %H:%M:%S%.f", &text).is_ok() {
        return Err("it has no zone. Add one, such as Z, +01:00 or Europe/Berlin, and the year if that is missing".to_owned());
    }
    // Go prints an offset and its abbreviation.
    if let [.., offset, _] = words[..]
        && offset.starts_with(['+', '-'])
        && words.last().is_some_and(|word| word.bytes().all(|byte| byte.is_ascii_uppercase()))
    {
        words.pop();
    }
    // The zone is the last word, or as in `date` the one before the year.
    for at in (0..words.len()).rev().take(2) {
        if let Some(civil) = civil(&[&words[..at], &words[at + 1..]].concat()) {
            let time = offset_of(words[at], civil)?.to_timestamp(civil).map_err(|error| error.to_string())?;
            return Ok(time.as_second());
        }
    }
    rfc2822::DateTimeParser::new().parse_timestamp(&text).map(Timestamp::as_second).map_err(|_| FORMS.to_owned())
}

/// The parser of ISO 8601 takes an offset too and ignores it, so the words must have none.
fn civil(words: &[&str]) -> Option<DateTime> {
    let text = words.join(" ");
    let iso = text.parse().ok().filter(|_| text.parse::<Timestamp>().is_err() && !text.contains('['));
    iso.or_else(|| CIVIL_FORMATS.iter().find_map(|format| DateTime::strptime(format, &text).ok()))
}

/// `zone` is an offset, an abbreviation or a name of the time zone database.
fn offset_of(zone: &str, civil: DateTime) -> Result<Offset, String> {
    if let Some(offset) = ["%z", "%:z", "%:::z"].iter().find_map(|format| strtime::parse(format, zone).ok()?.offset()) {
        return Ok(offset);
    }
    if ["UTC", "GMT", "Z"].iter().any(|name| zone.eq_ignore_ascii_case(name)) {
        return Ok(Offset::UTC);
    }
    // An hour that a zone repeats has two offsets, each with its abbreviation.
    let offsets_in = |place: TimeZone| {
        let time = place.to_ambiguous_timestamp(civil);
        let infos = [time.earlier(), time.later()].into_iter().flatten().map(|time| place.to_offset_info(time));
        Vec::from_iter(infos.filter(|info| zone.contains('/') || info.abbreviation() == zone).map(|info| info.offset()))
    };
    let places = tz::db().available().filter(|name| !zone.contains('/') || name.as_str().eq_ignore_ascii_case(zone));
    let offsets: BTreeSet<Offset> = places.filter_map(|name| tz::db().get(name.as_str()).ok()).flat_map(offsets_in).collect();
    match Vec::from_iter(offsets)[..] {
        [offset] => Ok(offset),
        [] => Err(format!("this host knows no zone {} at that time. Give its offset, such as +01:00", zone.escape_debug())),
        ref several => {
            let several = Vec::from_iter(several.iter().map(Offset::to_string));
            Err(format!("{} may mean {}. Give the offset", zone.escape_debug(), several.join(" or ")))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_read_as_tools_print_it() {
        for text in [
            "1799155800",
            "@1799155800",
            " 1799155800.250000\n",
            "2027-01-05T13:30:00Z",
            "2027-01-05t13:30:00z",
            "2027-01-05T13:30Z",
            "20270105T133000Z",
            "2027-01-05T14:30:00+0100",
            "2027-01-05T14:30:00,999999999+01:00",
            "2027-01-05 14:30:00.25+01",
            "2027-01-05 19:00:00+05:30",
            "2027-01-05 14:30:00 +0100",
            "2027-01-05 10:30:00 -03",
            "2027-01-05 14:30:00.1 +0100 CET",
            "2027-01-05 13:30:00.250 UTC",
            "Tue Jan  5 13:30:00 UTC 2027",
            "Tue Jan  5 01:30:00 PM UTC 2027",
            "Tue Jan  5 10:30:00 -03 2027",
            "Tue 05 Jan 2027 01:30:00 PM UTC",
            "Tue  5 Jan 13:30:00 GMT 2027",
            "Tue 2027-01-05 13:30:00 UTC",
            "Tue, 05 Jan 2027 14:30:00 +0100",
            "Tue, 05 Jan 2027 13:30:00 GMT",
            "05 Jan 2027 13:30:00.123 UTC",
            "[05/Jan/2027:14:30:00 +0100]",
        ] {
            assert_eq!(parse(text), Ok(1_799_155_800), "{text}");
        }
    }

    #[test]
    fn a_zone_s_name_counts_only_if_it_has_one_meaning() {
        for text in ["Tue Jan  5 14:30:00 CET 2027", "2027-01-05 08:30:00 EST", "2027-01-05 14:30 Europe/Berlin"] {
            assert_eq!(parse(text), Ok(1_799_155_800), "{text}");
        }
        for text in ["2027-01-05 19:00:00 IST", "2026-10-25 02:30 Europe/Berlin"] {
            assert!(parse(text).unwrap_err().contains("may mean"), "{text}");
        }
        assert_eq!(parse("2026-10-25 02:30 CET"), parse("2026-10-25T01:30Z"));
    }

    #[test]
    fn what_is_missing_is_named() {
        for text in
            ["2027-01-05T13:30:00", "2027-01-05", "Jan 05 13:30:00", "05 Jan 2027 13:30:00.123", "Tue Jan  5 13:30:00 2027"]
        {
            assert!(parse(text).unwrap_err().contains("no zone"), "{text}");
        }
        assert!(parse("1799155800000").unwrap_err().contains("milliseconds"));
        for text in ["", "yesterday", "2027-01-05 13:30:00 XYZ", "2027-13-05T13:30:00Z", "2027-01-05T13:30:00+01:00 UTC"] {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
