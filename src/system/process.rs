//! What a process does with the system around it: becoming a daemon, signals, random numbers for ids.

use crate::core::shared::{Node, ShutdownOptions};
use crate::observe::watchdog::{self, Importance};
use crate::observe::{log, supervisor};
use kvconfig::structures::ShutdownBySignal;
use kvconfig::values::Supervision;
use std::env;
use std::ffi::{CStr, OsString, c_char};
use std::fs::File;
use std::io;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};

unsafe extern "C" {
    /// The C library's pointer to the first argument.
    static program_invocation_name: *mut c_char;
}

/// Changes the command line that `ps` and [`env::args_os`] show. `shown` has a replacement of the same length for each argument. Must be
/// called before any thread is started.
pub(crate) fn overwrite_arguments(shown: &[Vec<u8>]) {
    // SAFETY: the C library sets the pointer before `main`. The kernel has put the arguments one after the other on the stack, each
    // with its NUL, and no more of them are visited than there are. Each write stays before a NUL, and no other thread reads meanwhile.
    unsafe {
        let mut argument = program_invocation_name;
        for replacement in shown.iter().take(env::args_os().len()) {
            if argument.is_null() || CStr::from_ptr(argument).count_bytes() != replacement.len() {
                return;
            }
            argument.copy_from_nonoverlapping(replacement.as_ptr().cast(), replacement.len());
            argument = argument.add(replacement.len() + 1);
        }
    }
}

/// Detaches from the terminal. Must be called before any thread is started.
pub(crate) fn daemonize() -> io::Result<()> {
    // SAFETY: the process has one thread; the parent leaves at once without running destructors.
    unsafe {
        match libc::fork() {
            -1 => return Err(io::Error::last_os_error()),
            0 => {}
            _ => libc::_exit(0),
        }
        libc::setsid();
        let null = libc::open(c"/dev/null".as_ptr(), libc::O_RDWR);
        if null >= 0 {
            for fd in 0..3 {
                libc::dup2(null, fd);
            }
            if null > 2 {
                libc::close(null);
            }
        }
    }
    Ok(())
}

/// Notifies the supervisor named by `supervised` that the process has started. Returns whether there is one; if so, an `auto` in
/// `mode` is replaced by the detected supervisor.
pub(crate) fn meet_supervisor(mode: &mut Supervision) -> bool {
    let asked = match *mode {
        Supervision::Auto if env::var_os(UPSTART_JOB).is_some() => Supervision::Upstart,
        Supervision::Auto if env::var_os(supervisor::ADDRESS).is_some() => Supervision::Systemd,
        other => other,
    };
    let is_there = match asked {
        Supervision::Systemd => supervisor::notify("STATUS=Redis is loading..."),
        Supervision::Upstart => stop_for_upstart(),
        Supervision::Auto | Supervision::No => false,
    };
    if is_there {
        *mode = asked;
    }
    // With `supervised systemd` states are sent even if the manager is missing now: it may come later.
    if *mode == Supervision::Systemd {
        supervisor::serve();
        if is_there {
            log::notice(
                "Supervised by systemd. Please make sure you set appropriate values for TimeoutStartSec and TimeoutStopSec in your \
                 service unit.",
            );
        }
    }
    is_there
}

const UPSTART_JOB: &str = "UPSTART_JOB";

/// Upstart takes a process as ready when it stops itself, and then continues it.
fn stop_for_upstart() -> bool {
    if env::var_os(UPSTART_JOB).is_none() {
        log::warning("upstart supervision requested, but UPSTART_JOB not found!");
        return false;
    }
    log::notice("supervised by upstart, will stop to signal readiness.");
    // SAFETY: no memory is involved.
    unsafe { libc::raise(libc::SIGSTOP) };
    true
}

/// Keeps the kernel from backing any memory with huge pages.
pub(super) fn disable_huge_pages() {
    // SAFETY: no memory is involved. Where it fails, memory is as it was.
    unsafe { libc::prctl(libc::PR_SET_THP_DISABLE, 1usize, 0usize, 0usize, 0usize) };
}

/// Keeps the kernel from using huge pages that the process has not asked for. False before Linux 6.18.
pub(super) fn disable_unadvised_huge_pages() -> bool {
    const EXCEPT_ADVISED: usize = 1 << 1;
    // SAFETY: no memory is involved.
    unsafe { libc::prctl(libc::PR_SET_THP_DISABLE, 1usize, EXCEPT_ADVISED, 0usize, 0usize) == 0 }
}

/// Whether all huge pages are disabled, as a process inherits that from its parent.
pub(super) fn are_huge_pages_disabled() -> bool {
    // SAFETY: no memory is involved.
    unsafe { libc::prctl(libc::PR_GET_THP_DISABLE, 0usize, 0usize, 0usize, 0usize) == 1 }
}

fn shutdown_signals() -> libc::sigset_t {
    // SAFETY: a signal set is plain bits; `sigemptyset` makes it valid before it is used.
    unsafe {
        let mut set = std::mem::zeroed();
        libc::sigemptyset(&mut set);
        libc::sigaddset(&mut set, libc::SIGTERM);
        libc::sigaddset(&mut set, libc::SIGINT);
        set
    }
}

/// Locks a file for this process, as long as it is open. False: another process has locked it.
pub(crate) fn lock_file(file: &File) -> io::Result<bool> {
    match file.try_lock() {
        Ok(()) => Ok(true),
        Err(std::fs::TryLockError::WouldBlock) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// Blocks SIGTERM and SIGINT, for which [`watch_signals`] waits; must be called before threads are started. Ignores SIGPIPE,
/// SIGHUP and SIGALRM, and also SIGXFSZ: a file at its size limit then gives an error, as a full disk does.
pub(crate) fn block_signals() {
    let set = shutdown_signals();
    // SAFETY: `set` is a valid signal set; ignoring a signal installs no handler.
    unsafe {
        libc::pthread_sigmask(libc::SIG_BLOCK, &set, std::ptr::null_mut());
        libc::signal(libc::SIGPIPE, libc::SIG_IGN);
        libc::signal(libc::SIGHUP, libc::SIG_IGN);
        libc::signal(libc::SIGALRM, libc::SIG_IGN);
        libc::signal(libc::SIGXFSZ, libc::SIG_IGN);
    }
}

/// The first argument of a process that is to exec a script; the script's command line follows.
pub(crate) const SCRIPT: &str = "--become-script";
/// The exit code of a script that cannot be started: a Sentinel does not try it again.
pub(crate) const NOT_STARTED: u8 = 2;

/// Starts a program in the background, by way of kvcore itself and [`become_script`]. If this process had anything to do between fork and
/// exec, the kernel would have to copy its page tables, and a node with much data would stand still meanwhile.
pub(crate) fn start_script(words: &[String]) -> io::Result<Child> {
    Command::new("/proc/self/exe").arg(SCRIPT).args(words).stdin(Stdio::null()).spawn()
}

/// Execs a program, after restoring the signals that a node blocks or ignores. Returns only on failure.
pub(crate) fn become_script(words: &[OsString]) -> io::Error {
    let set = shutdown_signals();
    // SAFETY: `set` is a valid signal set; the default action is no handler.
    unsafe {
        libc::pthread_sigmask(libc::SIG_UNBLOCK, &set, std::ptr::null_mut());
        for signal in [libc::SIGHUP, libc::SIGALRM, libc::SIGXFSZ] {
            libc::signal(signal, libc::SIG_DFL);
        }
    }
    let Some((program, arguments)) = words.split_first() else { return io::ErrorKind::InvalidInput.into() };
    Command::new(program).args(arguments).exec()
}

/// Requests a graceful shutdown and wakes the cores on the first SIGTERM or SIGINT; exits immediately on a second SIGINT. The
/// body of a thread: it returns only if signals cannot be awaited.
pub(crate) fn watch_signals(node: &Node, wake_cores: impl Fn()) -> Result<(), String> {
    let set = shutdown_signals();
    let patience = libc::timespec { tv_sec: watchdog::BEAT_INTERVAL.as_secs() as _, tv_nsec: 0 };
    let heartbeat = Default::default();
    let _watch = watchdog::watch_loop(Importance::Auxiliary, &heartbeat);
    loop {
        heartbeat.beat();
        // SAFETY: `set` is a valid signal set, `patience` a valid time, and the signal's details may be left out.
        let signal = unsafe { libc::sigtimedwait(&set, std::ptr::null_mut(), &patience) };
        if signal < 0 {
            let error = io::Error::last_os_error();
            match error.kind() {
                io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted => continue,
                _ => return Err(error.to_string()),
            }
        }
        if node.shutdown.wanted().is_some() && signal == libc::SIGINT {
            log::warning("You insist... exiting now.");
            // The unfinished file of a save under way.
            let _none = std::fs::remove_file(format!("temp-{}.rdb", std::process::id()));
            std::process::exit(1);
        }
        let config = node.current_config();
        let (name, how) = match signal {
            libc::SIGINT => ("SIGINT", config.shutdown_on_sigint),
            _ => ("SIGTERM", config.shutdown_on_sigterm),
        };
        log::warning(&format!("Received {name} scheduling shutdown..."));
        let ShutdownBySignal { save, nosave: no_save, now, force, safe, failover } = how;
        node.shutdown.want(ShutdownOptions { no_save, save, now, force, safe, failover }, None);
        wake_cores();
    }
}

/// Needs no descriptor, so it works when all are in use.
fn random_bytes<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).expect("every supported kernel has getrandom");
    bytes
}

/// Lower-case hexadecimal digits, as run ids and replication ids are made of.
pub(crate) fn random_hex(digits: usize) -> String {
    let mut hex = hex::encode(random_bytes::<32>());
    hex.truncate(digits);
    hex
}

/// Seeds for hashing and sampling.
pub(crate) fn random_words() -> [u64; 4] {
    let bytes = random_bytes::<32>();
    std::array::from_fn(|word| u64::from_ne_bytes(std::array::from_fn(|byte| bytes[word * 8 + byte])))
}
