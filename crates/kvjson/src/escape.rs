//! Strings as JSON text: quotes, backslashes and control characters are escaped, and nothing else.

/// Bytes that are tested together; the compiler makes vector instructions of the test.
const BLOCK: usize = 16;

/// Whether the string is its own JSON text, but for the quotes.
#[inline]
pub(crate) fn is_plain(string: &[u8]) -> bool {
    !string.iter().fold(false, |found, byte| found | needs_escape(*byte))
}

/// Appends a string in quotes.
pub fn write_string(string: &[u8], out: &mut Vec<u8>) {
    out.reserve(string.len() + 2);
    out.push(b'"');
    write_unquoted(string, out);
    out.push(b'"');
}

pub(crate) fn write_unquoted(mut string: &[u8], out: &mut Vec<u8>) {
    loop {
        let blocks = BLOCK * string.as_chunks::<BLOCK>().0.iter().take_while(|block| is_plain(*block)).count();
        let plain = blocks + string[blocks..].iter().take_while(|byte| !needs_escape(**byte)).count();
        out.extend_from_slice(&string[..plain]);
        match string.get(plain) {
            None => return,
            Some(&byte @ (b'"' | b'\\')) => out.extend_from_slice(&[b'\\', byte]),
            Some(0x08) => out.extend_from_slice(b"\\b"),
            Some(0x0C) => out.extend_from_slice(b"\\f"),
            Some(b'\n') => out.extend_from_slice(b"\\n"),
            Some(b'\r') => out.extend_from_slice(b"\\r"),
            Some(b'\t') => out.extend_from_slice(b"\\t"),
            Some(byte) => {
                out.extend_from_slice(b"\\u00");
                out.extend([byte >> 4, byte & 15].map(|digit| b"0123456789abcdef"[usize::from(digit)]));
            }
        }
        string = &string[plain + 1..];
    }
}

#[inline]
fn needs_escape(byte: u8) -> bool {
    (byte < b' ') | (byte == b'"') | (byte == b'\\')
}
