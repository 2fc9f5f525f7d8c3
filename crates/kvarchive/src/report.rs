//! What the user is told: results on standard output, and all else on standard error.

use indicatif::{HumanBytes, ProgressBar, ProgressStyle};
use std::io::Write;
use std::time::{Duration, Instant, SystemTime};

/// Where there is no terminal for a bar, long work says this often how far it is.
const LINE_PERIOD: Duration = Duration::from_secs(10);
const WORD_BYTES_MAX: usize = 60;

pub(crate) fn print(line: &str) {
    let _reader_is_gone = writeln!(std::io::stdout(), "{line}");
}

pub(crate) fn say(line: &str) {
    let _reader_is_gone = writeln!(std::io::stderr(), "{line}");
}

/// A key or another word of the user's, as text for a terminal.
pub(crate) fn quoted(word: &[u8]) -> String {
    format!("\"{}\"", word.escape_ascii())
}

/// As [`quoted`], but only the beginning of a long word.
pub(crate) fn shortened(word: &[u8]) -> String {
    word.get(..WORD_BYTES_MAX).filter(|_| word.len() > WORD_BYTES_MAX).map_or_else(|| quoted(word), |start| quoted(start) + "...")
}

/// A line of the archiver's log. What a server or the store has said stays on that line.
pub(crate) fn log(line: &str) {
    say(&format!("{} {}", time(now()), line.replace(char::is_control, " ")));
}

/// Logs a trouble that comes again and again only when it changes.
#[derive(Default)]
pub(crate) struct Repeating(String);

impl Repeating {
    pub(crate) fn log(&mut self, line: String) {
        if line != self.0 {
            log(&line);
            self.0 = line;
        }
    }

    pub(crate) fn end(&mut self) {
        self.0.clear();
    }
}

/// In Unix seconds.
pub(crate) fn now() -> i64 {
    SystemTime::UNIX_EPOCH.elapsed().map_or(0, |passed| passed.as_secs() as i64)
}

/// As `--to` takes it.
pub(crate) fn time(second: i64) -> String {
    jiff::Timestamp::from_second(second).map_or(second.to_string(), |time| time.to_string())
}

pub(crate) struct Progress {
    what: &'static str,
    bar: ProgressBar,
    said: Instant,
    counts_bytes: bool,
}

impl Progress {
    pub(crate) fn of_bytes(what: &'static str, total: u64) -> Progress {
        Progress::new(what, total, true)
    }

    pub(crate) fn of_keys(what: &'static str, total: u64) -> Progress {
        Progress::new(what, total, false)
    }

    fn new(what: &'static str, total: u64, counts_bytes: bool) -> Progress {
        let amount = if counts_bytes { "{bytes} of {total_bytes}" } else { "{human_pos} of {human_len} keys" };
        let style =
            ProgressStyle::with_template(&format!("{what} {{wide_bar}} {amount}, {{eta}} left")).expect("the template is valid");
        Progress { what, bar: ProgressBar::new(total).with_style(style), said: Instant::now(), counts_bytes }
    }

    pub(crate) fn add(&mut self, amount: u64) {
        self.bar.inc(amount);
        if self.bar.is_hidden() && self.said.elapsed() >= LINE_PERIOD {
            self.said = Instant::now();
            let show = |amount: u64| if self.counts_bytes { HumanBytes(amount).to_string() } else { format!("{amount} keys") };
            say(&format!("{}: {} of {}.", self.what, show(self.bar.position()), show(self.bar.length().unwrap_or_default())));
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.bar.finish_and_clear();
    }
}
