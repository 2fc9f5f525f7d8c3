//! Numbers and foreign text in the form in which the page shows them.

/// Longest foreign text that is shown, in characters.
const TEXT_CHARS_MAX: usize = 200;
/// The node cuts a name after 126 bytes and a slow command's argument after 128, even inside a character, and appends "...".
/// So many bytes are left before that character.
const CUT_BYTES_MIN: usize = 123;

/// A whole number with separators: 1,234,567.
pub(crate) fn whole(number: f64) -> String {
    let digits = (number as u64).to_string();
    let groups: Vec<_> = digits.as_bytes().rchunks(3).rev().map(String::from_utf8_lossy).collect();
    groups.join(",")
}

/// "1 key", "2 keys".
pub(crate) fn counted(number: f64, noun: &str) -> String {
    format!("{} {noun}{}", whole(number), if number == 1.0 { "" } else { "s" })
}

pub(crate) fn bytes(number: f64) -> String {
    scaled(number, 1024.0, &["B", "KiB", "MiB", "GiB", "TiB"])
}

pub(crate) fn micros(number: f64) -> String {
    if number < 10.0 { format!("{number:.1}\u{a0}µs") } else { scaled(number, 1000.0, &["µs", "ms", "s"]) }
}

/// About three digits, in the largest of `units` that fits.
fn scaled(number: f64, step: f64, units: &[&str]) -> String {
    let (mut number, mut unit) = (number.max(0.0), 0);
    while number >= 999.5 && unit + 1 < units.len() {
        (number, unit) = (number / step, unit + 1);
    }
    let decimals = if unit == 0 { 0 } else { usize::from(number < 99.95) + usize::from(number < 9.995) };
    format!("{number:.decimals$}\u{a0}{}", units[unit])
}

pub(crate) fn seconds(number: f64) -> String {
    match number as u64 {
        seconds @ ..120 => format!("{seconds}\u{a0}s"),
        seconds @ ..7200 => format!("{}\u{a0}min", seconds / 60),
        seconds @ ..172_800 => format!("{}\u{a0}h", seconds / 3600),
        seconds => format!("{}\u{a0}days", seconds / 86_400),
    }
}

/// `part` of `all`, from 0 to 1.
pub(crate) fn share(part: f64, all: f64) -> f64 {
    if all > 0.0 { (part / all).clamp(0.0, 1.0) } else { 0.0 }
}

pub(crate) fn percent(share: f64) -> String {
    format!("{:.0}%", 100.0 * share)
}

pub(crate) fn address(host: &str, port: &str) -> String {
    text(&if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") })
}

/// Text that a client or a peer has chosen, cut short. Control characters and those that change the direction of writing are spelt out.
pub(crate) fn text(foreign: &str) -> String {
    shortened(foreign.chars().map(visible))
}

/// The same for a key, value or script. Backslashes and bytes that are not UTF-8 are escaped too, so redis-cli can read it back.
pub(crate) fn name(bytes: &[u8]) -> String {
    let mut end = 0;
    let pieces = bytes.utf8_chunks().flat_map(|chunk| {
        end += chunk.valid().len();
        let is_late = end >= CUT_BYTES_MIN;
        end += chunk.invalid().len();
        let is_unfinished = str::from_utf8(chunk.invalid()).is_err_and(|error| error.error_len().is_none());
        let is_cut = is_late && is_unfinished && bytes[end..].starts_with(b"...");
        let characters = chunk.valid().chars().map(|it| if it == '\\' { escaped(b"\\") } else { visible(it) });
        characters.chain((!is_cut && !chunk.invalid().is_empty()).then(|| escaped(chunk.invalid())))
    });
    shortened(pieces)
}

fn shortened(mut characters: impl Iterator<Item = String>) -> String {
    let shown: String = characters.by_ref().take(TEXT_CHARS_MAX).collect();
    if characters.next().is_some() { shown + "…" } else { shown }
}

fn visible(character: char) -> String {
    let is_invisible = character.is_control() || matches!(character, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    let text = character.to_string();
    if is_invisible { escaped(text.as_bytes()) } else { text }
}

/// As redis-cli shows the bytes, without the quotes.
fn escaped(bytes: &[u8]) -> String {
    let mut quoted = Vec::new();
    kvprotocol::quote(bytes, &mut quoted);
    String::from_utf8_lossy(&quoted[1..quoted.len() - 1]).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_get_their_units() {
        let shown =
            [whole(1_234_567.0), whole(-1.0), bytes(999.0), bytes(1536.0), bytes(-5.0), micros(12_345.0), seconds(7200.0)];
        assert_eq!(shown.join("|").replace('\u{a0}', " "), "1,234,567|0|999 B|1.50 KiB|0 B|12.3 ms|2 h");
    }

    #[test]
    fn foreign_text_is_short_and_visible() {
        assert_eq!(text("a\n\u{202e}é"), r"a\n\xe2\x80\xaeé");
        assert_eq!(text(&"é".repeat(TEXT_CHARS_MAX + 1)), "é".repeat(TEXT_CHARS_MAX) + "…");
    }

    #[test]
    fn names_have_escapes_and_whole_characters() {
        assert_eq!(name(b"a\xff\0\\x\xd0\xb6\xd0..."), r"a\xff\x00\\xж\xd0...");
        for character in ["ж", "語", "🔑"] {
            let long = format!("a{}", character.repeat(70));
            let cut = [&long.as_bytes()[..126], b"..."].concat();
            assert_eq!(name(&cut), format!("a{}...", character.repeat(125 / character.len())));
        }
    }
}
