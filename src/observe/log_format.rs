//! The forms of a log line that `log-format` chooses. Their fields are Valkey's.

use kvconfig::values::LogFormat;
use kvmachine::Level;
use std::fmt::Write;

pub(super) struct LogLine<'a> {
    pub pid: u32,
    /// The letter of a [`Role`](super::log::Role), or `C` for a checking tool.
    pub role: char,
    pub timestamp: &'a str,
    pub level: Level,
    pub message: &'a str,
}

impl LogLine<'_> {
    /// With its line feed. Only in the legacy form can a message take several lines.
    pub(super) fn text(&self, format: LogFormat) -> String {
        let LogLine { pid, role: letter, timestamp, level, message } = *self;
        let (mark, level) = match level {
            Level::Debug => ('.', "debug"),
            Level::Verbose => ('-', "info"),
            Level::Notice => ('*', "notice"),
            Level::Warning | Level::Nothing => ('#', "warning"),
        };
        let role = match letter {
            'S' => "replica",
            'X' => "sentinel",
            _ => "primary",
        };
        match format {
            LogFormat::Legacy => format!("{pid}:{letter} {timestamp} {mark} {message}\n"),
            LogFormat::Logfmt => {
                let message = escaped(&message.replace('"', "'").replace(['\r', '\n'], " "));
                format!("pid={pid} role={role} timestamp=\"{timestamp}\" level={level} message=\"{message}\"\n")
            }
            LogFormat::Json => {
                let message = escaped(message);
                format!(r#"{{"pid":{pid},"role":"{role}","timestamp":"{timestamp}","level":"{level}","message":"{message}"}}"#)
                    + "\n"
            }
        }
    }
}

/// The inside of a JSON string. Readers of logfmt know the same escapes.
fn escaped(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for letter in text.chars() {
        match letter {
            '"' | '\\' => out.extend(['\\', letter]),
            '\n' => out.push_str("\\n"),
            ..' ' => write!(out, "\\u{:04x}", u32::from(letter)).expect("a string takes any text"),
            _ => out.push(letter),
        }
    }
    out
}
