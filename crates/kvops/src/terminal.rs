//! What the tools print. Text that a server, a client or a file has chosen is printed as ASCII.

use crate::Trouble;
use std::io::{self, Write};

/// Longest name or error that is shown whole.
const SHOWN_BYTES_MAX: usize = 256;

/// Prints a result on standard output.
pub(crate) fn print(line: &str) -> Result<(), Trouble> {
    writeln!(io::stdout(), "{line}").map_err(|error| format!("cannot write the result: {error}"))
}

/// Prints a line on standard error. If that fails, there is nobody to tell.
pub(crate) fn say(line: &str) {
    let _ = writeln!(io::stderr(), "{line}");
}

/// A name in quotes, as redis-cli reads it.
pub(crate) fn quoted(name: &[u8]) -> String {
    let (shown, rest) = shortened(name);
    format!("\"{}\"{rest}", shown.escape_ascii())
}

/// A server's text without anything that a terminal would interpret.
pub(crate) fn printable(text: impl AsRef<[u8]>) -> String {
    let (shown, rest) = shortened(text.as_ref());
    shown.escape_ascii().to_string().replace("\\'", "'") + &rest
}

/// The part that is shown, and a note if that is not all.
fn shortened(bytes: &[u8]) -> (&[u8], String) {
    if bytes.len() > SHOWN_BYTES_MAX {
        (&bytes[..SHOWN_BYTES_MAX], format!("... ({} bytes)", bytes.len()))
    } else {
        (bytes, String::new())
    }
}
