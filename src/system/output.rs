//! Printing before the process ends, without a panic if the reader has gone or the disk is full.

use std::io::{self, Write};
use std::process::ExitCode;

/// Prints `text` on standard output and gives `code`, or 1 if it could not be written.
pub(crate) fn print(text: &str, code: u8) -> ExitCode {
    let mut out = io::stdout().lock();
    let written = writeln!(out, "{}", text.trim_end()).and_then(|()| out.flush());
    ExitCode::from(if written.is_ok() { code } else { code.max(1) })
}

/// Prints `text` on standard error, ignoring write errors.
pub(crate) fn print_error(text: &str) {
    let _nobody_listens = writeln!(io::stderr(), "{text}");
}
