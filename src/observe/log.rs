//! The log. By default it has Redis's format: `pid:role day month year time.ms level message`.

use super::log_format::LogLine;
use kvconfig::values::{LogFormat, TimestampFormat};
pub(crate) use kvmachine::Level;
use std::ffi::CString;
use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Mutex, OnceLock, PoisonError};
use std::thread;
use std::time::SystemTime;

/// The process's role, by the letter that its log lines show.
#[derive(Clone, Copy)]
#[repr(u8)]
pub(crate) enum Role {
    Primary = b'M',
    Replica = b'S',
    Sentinel = b'X',
}

/// The log file; not set: standard output.
static FILE: OnceLock<PathBuf> = OnceLock::new();
/// The process's name in syslog; not set: nothing is sent there.
static SYSTEM_LOG: OnceLock<CString> = OnceLock::new();
static LEAST: AtomicU8 = AtomicU8::new(Level::Notice as u8);
/// Changed at the start and by `Node::set_replicaof`.
static ROLE: AtomicU8 = AtomicU8::new(Role::Primary as u8);
static FORMATS: Mutex<Formats> = Mutex::new(Formats::LEGACY);

#[derive(Clone, Copy)]
struct Formats {
    line: LogFormat,
    timestamp: TimestampFormat,
}

impl Formats {
    const LEGACY: Formats = Formats { line: LogFormat::Legacy, timestamp: TimestampFormat::Legacy };

    fn line(self, pid: u32, role: char, at: SystemTime, level: Level, message: &str) -> String {
        let since = at.duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
        let seconds = since.as_secs() as i64;
        let timestamp = match self.timestamp {
            TimestampFormat::Legacy => format!("{}.{:03}", local_time(seconds), since.subsec_millis()),
            TimestampFormat::Iso8601 => iso_time(seconds, since.subsec_millis()),
            TimestampFormat::Milliseconds => since.as_millis().to_string(),
        };
        LogLine { pid, role, timestamp: &timestamp, level, message }.text(self.line)
    }
}

pub(crate) fn set_formats(line: LogFormat, timestamp: TimestampFormat) {
    *FORMATS.lock().unwrap_or_else(PoisonError::into_inner) = Formats { line, timestamp };
}

/// Sets the log file; an empty `path` is standard output. To be called once. Fails if the file cannot be written.
pub(crate) fn open(path: &Path) -> io::Result<()> {
    if !path.as_os_str().is_empty() {
        append_to(path, b"")?;
        let first = FILE.set(path.to_owned());
        assert!(first.is_ok(), "a process has one log");
    }
    Ok(())
}

/// Sends messages to syslog, too (`syslog-enabled`). `facility` is a number of syslog(3). To be called once.
pub(crate) fn open_system_log(name: &[u8], facility: i32) {
    let name = CString::new(name).unwrap_or_default();
    let name = SYSTEM_LOG.get_or_init(|| name);
    // SAFETY: the name is NUL-terminated, and stays where it is as long as the process lives.
    unsafe { libc::openlog(name.as_ptr(), libc::LOG_PID | libc::LOG_NDELAY | libc::LOG_NOWAIT, facility) };
}

fn tell_system(level: Level, message: &str) {
    let priority = match level {
        Level::Debug => libc::LOG_DEBUG,
        Level::Verbose => libc::LOG_INFO,
        Level::Notice => libc::LOG_NOTICE,
        Level::Warning | Level::Nothing => libc::LOG_WARNING,
    };
    if let Ok(message) = CString::new(message) {
        // SAFETY: both strings are NUL-terminated, and the first asks for one string.
        unsafe { libc::syslog(priority, c"%s".as_ptr(), message.as_ptr()) };
    }
}

/// Says why the calling thread is about to end the process.
pub(crate) fn thread_failure(cause: &str) {
    warning(&format!("Fatal: the thread {} has failed: {cause}. Exiting.", thread::current().name().unwrap_or_default()));
}

/// Opens the file for each line, as Redis does: tools that rotate logs rename the file without telling the process.
fn append_to(path: &Path, text: &[u8]) -> io::Result<()> {
    File::options().append(true).create(true).open(path)?.write_all(text)
}

/// Whether the log is standard output.
pub(crate) fn is_printed() -> bool {
    FILE.get().is_none()
}

/// `hide-user-data-from-log`.
static HIDES_USER_DATA: std::sync::atomic::AtomicBool = std::sync::atomic::AtomicBool::new(false);

pub(crate) fn hide_user_data(hides: bool) {
    HIDES_USER_DATA.store(hides, Ordering::Relaxed);
}

/// A text that has keys, arguments or names of clients in it, as the log may show it.
pub(crate) fn user_data(text: &str) -> &str {
    if HIDES_USER_DATA.load(Ordering::Relaxed) { "*redacted*" } else { text }
}

pub(crate) fn set_least(level: Level) {
    LEAST.store(level as u8, Ordering::Relaxed);
}

/// The level of [`set_least`].
pub(crate) fn least() -> Level {
    [Level::Debug, Level::Verbose, Level::Notice, Level::Warning, Level::Nothing][usize::from(LEAST.load(Ordering::Relaxed))]
}

pub(crate) fn set_role(role: Role) {
    ROLE.store(role as u8, Ordering::Relaxed);
}

/// Whether a message of this level would be written. If not, the caller need not format it.
pub(crate) fn wants(level: Level) -> bool {
    level as u8 >= LEAST.load(Ordering::Relaxed)
}

pub(crate) fn write(level: Level, message: &str) {
    write_if(wants(level), level, message);
}

/// A notice that is written at any `loglevel`.
pub(crate) fn audit(message: &str) {
    write_if(true, Level::Notice, message);
}

fn write_if(is_wanted: bool, level: Level, message: &str) {
    #[cfg(test)]
    if super::clock::simulated::is_on() {
        return super::story::note(|| format!("log: {message}"));
    }
    if is_wanted {
        let role = ROLE.load(Ordering::Relaxed);
        let formats = *FORMATS.lock().unwrap_or_else(PoisonError::into_inner);
        append(&formats.line(std::process::id(), role.into(), SystemTime::now(), level, message));
        if SYSTEM_LOG.get().is_some() {
            tell_system(level, message);
        }
    }
}

/// Whether a progress bar occupies the terminal's last line.
static IS_OVER_BAR: std::sync::atomic::AtomicBool = std::sync::atomic::AtomicBool::new(false);

/// While `is_over_bar`, a line that goes to a terminal first erases the progress bar there, which is drawn again below it.
pub(crate) fn set_over_bar(is_over_bar: bool) {
    IS_OVER_BAR.store(is_over_bar && io::IsTerminal::is_terminal(&io::stdout()), Ordering::Relaxed);
}

/// Writes text as it is.
pub(crate) fn append(text: &str) {
    // A log that cannot be written must not stop the node.
    let _unwritable = match FILE.get() {
        Some(path) => append_to(path, text.as_bytes()),
        // The test harness captures only what the macro prints.
        None if cfg!(test) => return print!("{text}"),
        None if IS_OVER_BAR.load(Ordering::Relaxed) => io::stdout().write_all(format!("\r\x1b[2K{text}").as_bytes()),
        None => io::stdout().write_all(text.as_bytes()),
    };
}

pub(crate) fn notice(message: &str) {
    write(Level::Notice, message);
}

pub(crate) fn warning(message: &str) {
    write(Level::Warning, message);
}

pub(crate) fn verbose(message: &str) {
    write(Level::Verbose, message);
}

/// A line in Redis's format. `role` is the letter of a [`Role`], or `C` for a checking tool.
pub(crate) fn format_line(pid: u32, role: char, at: SystemTime, level: Level, message: &str) -> String {
    Formats::LEGACY.line(pid, role, at, level, message)
}

const MONTHS: [&str; 12] = ["Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec"];

/// `21 Nov 2026 09:15:41` in local time.
fn local_time(seconds: i64) -> String {
    let parts = local_parts(seconds);
    let month = MONTHS[(parts.tm_mon as usize).min(11)];
    format!("{:02} {month} {} {:02}:{:02}:{:02}", parts.tm_mday, 1900 + parts.tm_year, parts.tm_hour, parts.tm_min, parts.tm_sec)
}

/// `Sat Nov 21 09:15:41 2026` in local time, as ctime(3) writes it.
pub(crate) fn calendar_time(seconds: i64) -> String {
    let parts = local_parts(seconds);
    const DAYS: [&str; 7] = ["Sun", "Mon", "Tue", "Wed", "Thu", "Fri", "Sat"];
    let (day, month) = (DAYS[(parts.tm_wday as usize).min(6)], MONTHS[(parts.tm_mon as usize).min(11)]);
    let libc::tm { tm_mday, tm_hour, tm_min, tm_sec, tm_year, .. } = parts;
    format!("{day} {month} {tm_mday:2} {tm_hour:02}:{tm_min:02}:{tm_sec:02} {}", 1900 + tm_year)
}

/// `2026-11-21T09:15:41.250+01:00` in local time.
fn iso_time(seconds: i64, millis: u32) -> String {
    let libc::tm { tm_year, tm_mon, tm_mday, tm_hour, tm_min, tm_sec, tm_gmtoff, .. } = local_parts(seconds);
    let date = format!("{}-{:02}-{tm_mday:02}", 1900 + tm_year, tm_mon + 1);
    let sign = if tm_gmtoff < 0 { '-' } else { '+' };
    let minutes = tm_gmtoff.abs() / 60;
    format!("{date}T{tm_hour:02}:{tm_min:02}:{tm_sec:02}.{millis:03}{sign}{:02}:{:02}", minutes / 60, minutes % 60)
}

fn local_parts(seconds: i64) -> libc::tm {
    // SAFETY: `tm` is plain numbers and a pointer; all zeros is a valid value.
    let mut parts: libc::tm = unsafe { std::mem::zeroed() };
    // SAFETY: both pointers are to live values of the types the function wants.
    unsafe { libc::localtime_r(&seconds, &mut parts) };
    parts
}
