//! The panic hook. A panic inside a guard of kvguard is logged and counted. Any other aborts the process before the stack unwinds,
//! so no destructor sees half-changed data, and no executor or thread swallows the panic.

use super::{crash, log};
use kvguard::Work;
use std::backtrace::Backtrace;
use std::panic::{self, PanicHookInfo};
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

/// Later contained panics are logged only when their count has doubled, as a client can repeat them at will.
const ALL_LOGGED_MAX: u64 = 64;
const MESSAGE_CHARACTERS_MAX: usize = 512;

static CONTAINED: AtomicU64 = AtomicU64::new(0);

pub(crate) fn install_hook() {
    let print = panic::take_hook();
    panic::set_hook(Box::new(move |report| {
        if let Some(work) = kvguard::claim() {
            return note_contained(work, report);
        }
        crash::is_told();
        let thread = thread::current();
        let name = thread.name().unwrap_or("unnamed");
        // Nobody sees what a daemon prints.
        if !log::is_printed() {
            log::warning(&format!("kvcore crashed: thread '{name}' {report}\n{}", Backtrace::force_capture()));
        }
        print(report);
        log::thread_failure("it has panicked");
        std::process::abort();
    }));
}

/// The number of contained panics since the start.
pub(crate) fn contained() -> u64 {
    CONTAINED.load(Ordering::Relaxed)
}

/// Takes no backtrace: reading the symbols would stop the core, and they would stay in memory.
fn note_contained(work: Work, report: &PanicHookInfo<'_>) {
    let count = CONTAINED.fetch_add(1, Ordering::Relaxed) + 1;
    if count <= ALL_LOGGED_MAX || count.is_power_of_two() {
        let text = report.to_string();
        let (location, message) = text.split_once('\n').unwrap_or((&text, ""));
        let message: String = log::user_data(message).escape_debug().take(MESSAGE_CHARACTERS_MAX).collect();
        log::warning(&format!("Contained panic {count}: a {} {location} {message}", work.name()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::process::ExitStatusExt;
    use std::process::Command;

    /// The test runs itself in a second process, which panics.
    #[test]
    fn a_panic_is_in_the_log_and_ends_the_process_unless_it_is_guarded() {
        if let Some(path) = std::env::var_os("KVCORE_PANICS_INTO") {
            log::open(path.as_ref()).expect("a log");
            install_hook();
            let body = || {
                (0..300).for_each(|_| assert!(kvguard::contain(Work::Path, || panic!("harm\nless")).is_err()));
                kvguard::contain(Work::Query, || kvguard::unguarded(|| panic!("half changed")))
            };
            let _ = thread::Builder::new().name("unlucky".into()).spawn(body).expect("a thread").join();
            return;
        }
        let file = tempfile::NamedTempFile::new().expect("a file");
        let output = Command::new(std::env::current_exe().expect("this program"))
            .arg("a_panic_is_in_the_log_and_ends_the_process_unless_it_is_guarded")
            .env("KVCORE_PANICS_INTO", file.path())
            .output()
            .expect("a second process");
        let text = std::fs::read_to_string(&file).expect("the log");
        assert_eq!(output.status.signal(), Some(libc::SIGABRT), "{text}");
        assert_eq!(text.matches("harm\\nless").count() as u64, ALL_LOGGED_MAX + 2, "{text}");
        assert!(text.contains("kvcore crashed: thread 'unlucky' panicked at src/observe/panics.rs"), "{text}");
        assert!(text.contains("half changed"), "{text}");
    }
}
