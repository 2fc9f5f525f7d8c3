//! A directory for restored data that other users cannot read, and that is removed however the restore ends.
//!
//! Each has a *keeper*: a process of this program that starts the directory's node, and waits for the end of its standard input. That
//! comes also when the restore is killed. The keeper then kills the node and removes the directory. If both are killed, the
//! directory is no longer locked, and the next restore removes it.

use crate::Trouble;
use crate::files::unwritable;
use std::ffi::{OsStr, OsString};
use std::fs::{self, File, Permissions};
use std::io::{self, Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use tempfile::TempDir;
use tokio::signal::unix::{SignalKind, signal};

const PREFIX: &str = "kvcore-restoring-";
/// The node's directory. It is made once the private one is locked.
const DATA: &str = "data";
/// The node's arguments, with a zero byte between them.
const ARGUMENTS: &str = "arguments";
const LOG: &str = "log";
/// The keeper makes one of these files when the node has ended.
const SUCCEEDED: &str = "succeeded";
const FAILED: &str = "failed";
const POLL_PERIOD: Duration = Duration::from_millis(10);

pub(crate) struct Private {
    keeper: Child,
    directory: TempDir,
    /// The directory, open and locked.
    handle: File,
}

impl Private {
    pub(crate) fn new(parent: &Path) -> Result<Private, Trouble> {
        remove_abandoned(parent);
        let fault = |error| unwritable(parent, &error);
        let directory = tempfile::Builder::new().prefix(PREFIX).permissions(Permissions::from_mode(0o700)).tempdir_in(parent);
        let directory = directory.map_err(fault)?;
        let handle = File::open(directory.path()).map_err(fault)?;
        // Where there are no locks, no directory counts as abandoned.
        let _is_locked = handle.lock();
        fs::create_dir(directory.path().join(DATA)).map_err(fault)?;
        let keeper = std::env::current_exe().and_then(|program| {
            let mut command = Command::new(program);
            command.args(["--restore", "-", "--keeper-of"]).arg(directory.path());
            // A signal to the restore's group must not reach it.
            command.process_group(0).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()
        });
        Ok(Private { keeper: keeper.map_err(|error| format!("No process can be started: {error}"))?, directory, handle })
    }

    /// The node's working directory.
    pub(crate) fn data(&self) -> PathBuf {
        self.directory.path().join(DATA)
    }

    /// A path to a file in [`Private::data`] that is short enough for a socket.
    pub(crate) fn short_path(&self, name: &str) -> PathBuf {
        format!("/proc/self/fd/{}/{DATA}/{name}", self.handle.as_raw_fd()).into()
    }

    pub(crate) fn start_node(&mut self, arguments: &[OsString]) -> io::Result<()> {
        fs::write(self.directory.path().join(ARGUMENTS), arguments.join(OsStr::new("\0")).as_bytes())?;
        self.keeper.stdin.as_mut().ok_or(io::ErrorKind::BrokenPipe)?.write_all(b"\n")
    }

    /// Whether the node has ended with success. `None`: it runs.
    pub(crate) fn ending(&mut self) -> Option<bool> {
        let has = |name| self.directory.path().join(name).exists();
        let has_succeeded = has(SUCCEEDED);
        (has_succeeded || has(FAILED) || !matches!(self.keeper.try_wait(), Ok(None))).then_some(has_succeeded)
    }

    pub(crate) fn log(&self) -> Vec<u8> {
        fs::read(self.directory.path().join(LOG)).unwrap_or_default()
    }
}

impl Drop for Private {
    fn drop(&mut self) {
        // This closes the keeper's input first.
        let _has_ended = self.keeper.wait();
    }
}

fn remove_abandoned(parent: &Path) {
    for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
        if entry.file_name().as_bytes().starts_with(PREFIX.as_bytes())
            && entry.file_type().is_ok_and(|kind| kind.is_dir())
            && entry.path().join(DATA).exists()
            && File::open(entry.path()).is_ok_and(|handle| handle.try_lock().is_ok())
        {
            let _is_another_users = fs::remove_dir_all(entry.path());
        }
    }
}

/// The life of a keeper. It blocks its thread.
pub(crate) fn keep(directory: &Path) -> Result<(), Trouble> {
    if !directory.file_name().is_some_and(|name| name.as_bytes().starts_with(PREFIX.as_bytes())) {
        return Err(format!("{} is no directory of a restore.", directory.display()));
    }
    let _ignored = [SignalKind::hangup(), SignalKind::interrupt(), SignalKind::quit(), SignalKind::terminate()].map(signal);
    if io::stdin().read_exact(&mut [0]).is_ok() {
        let input = std::thread::spawn(|| io::copy(&mut io::stdin(), &mut io::sink()));
        let ending = match run_node(directory, || input.is_finished()) {
            Ok(true) => SUCCEEDED,
            Ok(false) => FAILED,
            Err(error) => {
                let _is_full = fs::write(directory.join(LOG), error.to_string());
                FAILED
            }
        };
        // Without the file, the restore learns of the end from this process's.
        if File::create(directory.join(ending)).is_ok() {
            let _has_ended = input.join();
        }
    }
    fs::remove_dir_all(directory).map_err(|error| error.to_string())
}

/// Returns whether the node has ended by itself, and with success.
fn run_node(directory: &Path, must_end: impl Fn() -> bool) -> io::Result<bool> {
    let arguments = fs::read(directory.join(ARGUMENTS))?;
    let log = File::create(directory.join(LOG))?;
    let mut command = Command::new(std::env::current_exe()?);
    command.args(arguments.split(|byte| *byte == 0).map(OsStr::from_bytes)).current_dir(directory.join(DATA));
    let mut node = command.env("KVCORE_IMAGE", "no").stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn()?;
    while !must_end() && matches!(node.try_wait(), Ok(None)) {
        std::thread::sleep(POLL_PERIOD);
    }
    node.kill()?;
    Ok(node.wait()?.success())
}
