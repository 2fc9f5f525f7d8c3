//! The last line in the log of a process that a fault or a signal ends: `Redis 7.0.15 crashed by signal: 11, si_code: 1`, which
//! monitoring looks for. The process then ends by that signal as it would have without this, with the same status and core dump.
//!
//! The handler may interrupt anything, an allocation or a half-written line of the log too. It therefore allocates nothing, takes no
//! lock, calls only functions that POSIX allows in handlers, and needs little stack: it runs on the small one that the standard library
//! gives each thread for its own handler of overflows.

use kvconfig::REDIS_VERSION;
use std::ffi::CString;
use std::fmt::{self, Write};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

const SIGNALS: [i32; 5] = [libc::SIGSEGV, libc::SIGBUS, libc::SIGFPE, libc::SIGILL, libc::SIGABRT];
/// Longest text that is written, bytes.
const TEXT_BYTES_MAX: usize = 256;

/// The log file; empty: standard output.
static FILE: OnceLock<CString> = OnceLock::new();
/// The previous action of each of [`SIGNALS`].
static EARLIER: OnceLock<[libc::sigaction; SIGNALS.len()]> = OnceLock::new();
/// `crash-log-enabled`.
static ENABLED: AtomicBool = AtomicBool::new(true);
/// Whether the cause is already logged: a panic, which ends in SIGABRT, or an earlier signal.
static REPORTED: AtomicBool = AtomicBool::new(false);

pub(crate) fn set_enabled(enabled: bool) {
    ENABLED.store(enabled, Ordering::Relaxed);
}

/// Suppresses the signal report, because the cause of the exit is logged already or is about to be.
pub(crate) fn is_told() {
    REPORTED.store(true, Ordering::Relaxed);
}

/// Makes signals that end the process write a line into the log file `path`. To be called once.
pub(crate) fn report_signals(path: &Path) -> io::Result<()> {
    FILE.get_or_init(|| CString::new(path.as_os_str().as_bytes()).unwrap_or_default());
    // SAFETY: all zeros is a valid `sigaction`: the default action, no flags, no blocked signals.
    let mut earlier: [libc::sigaction; SIGNALS.len()] = unsafe { std::mem::zeroed() };
    for (signal, earlier) in SIGNALS.iter().zip(&mut earlier) {
        // SAFETY: `earlier` is a live value of the type that the call fills.
        if unsafe { libc::sigaction(*signal, std::ptr::null(), earlier) } != 0 {
            return Err(io::Error::last_os_error());
        }
    }
    EARLIER.get_or_init(|| earlier);
    for signal in SIGNALS {
        // SAFETY: as above.
        let mut action: libc::sigaction = unsafe { std::mem::zeroed() };
        action.sa_sigaction = on_signal as *const () as usize;
        action.sa_flags = libc::SA_SIGINFO | libc::SA_ONSTACK;
        // SAFETY: `action` is valid, and the handler has the form that SA_SIGINFO asks for and does only what handlers may.
        if unsafe { libc::sigaction(signal, &action, std::ptr::null_mut()) } != 0 {
            return Err(io::Error::last_os_error());
        }
    }
    Ok(())
}

extern "C" fn on_signal(signal: i32, info: *mut libc::siginfo_t, _context: *mut libc::c_void) {
    // SAFETY: the kernel passes a valid `siginfo_t` to a handler with SA_SIGINFO.
    let code = unsafe { (*info).si_code };
    let is_first = !REPORTED.swap(true, Ordering::Relaxed);
    if is_first && ENABLED.load(Ordering::Relaxed) {
        // SAFETY: both calls are allowed in handlers; a null pointer asks `time` for the result only.
        let (process, now) = unsafe { (libc::getpid(), libc::time(std::ptr::null_mut())) };
        let mut text = Text { bytes: [0; TEXT_BYTES_MAX], len: 0 };
        // Text that does not fit is cut off.
        let _cut =
            writeln!(text, "{process}:signal-handler ({now}) Redis {REDIS_VERSION} crashed by signal: {signal}, si_code: {code}");
        if code > 0 && matches!(signal, libc::SIGSEGV | libc::SIGBUS) {
            // SAFETY: the kernel has set the address for these signals.
            let address = unsafe { (*info).si_addr() };
            let _cut = writeln!(text, "{process}:signal-handler ({now}) Accessing address: {address:p}");
        }
        write_to_log(&text.bytes[..text.len]);
    }
    // A fault of the program repeats when this handler returns, and then runs the previous action: that of the standard library,
    // which recognizes a stack overflow, or the default. A signal from another process does not repeat by itself.
    let earlier = EARLIER.get().and_then(|all| SIGNALS.iter().position(|other| *other == signal).map(|at| &all[at]));
    // SAFETY: the actions are valid; all three calls are allowed in handlers. The raised signal is delivered when this one returns.
    unsafe {
        match earlier.filter(|_| code > 0) {
            Some(earlier) => {
                libc::sigaction(signal, earlier, std::ptr::null_mut());
            }
            None => {
                libc::signal(signal, libc::SIG_DFL);
                libc::raise(signal);
            }
        }
    }
}

fn write_to_log(text: &[u8]) {
    let file = FILE.get().filter(|file| !file.is_empty());
    // SAFETY: the path ends with NUL, `text` is live, and both calls are allowed in handlers. Nothing can be done if they fail.
    unsafe {
        let to = match file {
            Some(path) => libc::open(path.as_ptr(), libc::O_WRONLY | libc::O_APPEND | libc::O_CREAT | libc::O_CLOEXEC, 0o644),
            None => libc::STDOUT_FILENO,
        };
        libc::write(to, text.as_ptr().cast(), text.len());
    }
}

/// A text buffer of fixed size.
struct Text {
    bytes: [u8; TEXT_BYTES_MAX],
    len: usize,
}

impl Write for Text {
    fn write_str(&mut self, more: &str) -> fmt::Result {
        let taken = more.len().min(TEXT_BYTES_MAX - self.len);
        self.bytes[self.len..][..taken].copy_from_slice(&more.as_bytes()[..taken]);
        self.len += taken;
        if taken == more.len() { Ok(()) } else { Err(fmt::Error) }
    }
}
