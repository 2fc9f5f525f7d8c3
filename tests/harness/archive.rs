//! `kvcore --archive` and `--restore` as processes.

use super::following::TWO;
use super::{Client, Server, kvcore_path};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant, SystemTime};
use tempfile::TempDir;

/// A base waits for the node's delay, and a log for its period. A busy machine adds to both.
const PATIENCE: Duration = Duration::from_secs(90);

/// A store, and the archiver that may be writing to it. A test that fails prints the archiver's log.
pub(crate) struct Archive {
    pub url: String,
    pub environment: Vec<(&'static str, String)>,
    pub home: TempDir,
    archiver: Option<Child>,
}

/// A node on a restored directory.
pub(crate) struct Restored {
    pub server: Server,
    _directory: TempDir,
}

impl Archive {
    /// In a directory.
    pub(crate) fn new() -> Archive {
        let home = tempfile::tempdir().expect("a directory");
        Archive { url: format!("file://{}/store", home.path().display()), environment: Vec::new(), home, archiver: None }
    }

    pub(crate) fn command(&self, flag: &str) -> Command {
        let mut command = Command::new(kvcore_path());
        command.env_clear().env("HOME", self.home.path()).envs(self.environment.iter().map(|(name, value)| (name, value)));
        command.args([flag, &self.url]).stdin(Stdio::null());
        command
    }

    /// Starts the archiver on servers of this host.
    pub(crate) fn follow(&mut self, ports: &[u16], options: &[&str]) {
        let log = File::options().create(true).append(true).open(self.home.path().join("log")).expect("a file");
        let mut command = self.command("--archive");
        command.arg("--from").args(ports.iter().map(|port| format!("127.0.0.1:{port}"))).args(options).stderr(log);
        assert!(self.archiver.replace(command.spawn().expect("it starts")).is_none());
    }

    pub(crate) fn signal(&self, name: &str) {
        let id = self.archiver.as_ref().expect("it runs").id().to_string();
        assert!(Command::new("kill").args(["-s", name, &id]).status().is_ok_and(|status| status.success()));
    }

    pub(crate) fn kill(&mut self) {
        if let Some(mut archiver) = self.archiver.take() {
            archiver.kill().and_then(|()| archiver.wait()).expect("it ends");
        }
    }

    /// Ends the archiver by SIGTERM, after which the store has all that it has received.
    pub(crate) fn stop(&mut self) {
        self.signal("TERM");
        assert!(self.archiver.take().expect("it runs").wait().is_ok_and(|status| status.success()));
    }

    pub(crate) fn log(&self) -> String {
        fs::read_to_string(self.home.path().join("log")).unwrap_or_default()
    }

    /// Waits until the log has these words so often.
    #[track_caller]
    pub(crate) fn logs(&self, words: &str, times: usize) {
        patiently(words, || self.log().matches(words).count() >= times);
    }

    /// What `--restore` prints with these further arguments: its results, or its error.
    pub(crate) fn ask(&self, arguments: &[&str]) -> Result<String, String> {
        let output = self.command("--restore").args(arguments).output().expect("it starts");
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        assert!(matches!(output.status.code(), Some(0 | 1)), "{output:?}");
        if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stdout) + &text(&output.stderr)) }
    }

    /// The ranges of `--list`, in Unix seconds.
    pub(crate) fn windows(&self) -> Vec<[i64; 2]> {
        let listed = self.ask(&["--list"]).unwrap_or_default();
        let second = |time: &str| chrono::DateTime::parse_from_rfc3339(time).expect("a time").timestamp();
        listed.lines().filter_map(|line| line.trim().split_once(" to ")).map(|(first, last)| [first, last].map(second)).collect()
    }

    /// Waits until so many shards have this moment.
    #[track_caller]
    pub(crate) fn reaches(&self, moment: i64, shards: usize) {
        let has = |[first, last]: &[i64; 2]| (*first..=*last).contains(&moment);
        patiently(&format!("the archive has {moment}"), || self.windows().iter().filter(|window| has(window)).count() >= shards);
    }

    pub(crate) fn try_restore(&self, moment: impl ToString, options: &[&str]) -> Result<TempDir, String> {
        let directory = tempfile::tempdir().expect("a directory");
        self.ask(&[&["--to", &moment.to_string(), "--dir", &directory.path().to_string_lossy()], options].concat())?;
        Ok(directory)
    }

    #[track_caller]
    pub(crate) fn restore(&self, moment: impl ToString) -> Restored {
        let directory = self.try_restore(moment, &[]).unwrap_or_else(|error| panic!("{error}"));
        let server = Server::following(TWO, &["--dir", &directory.path().to_string_lossy(), "--appendonly", "yes"]);
        Restored { server, _directory: directory }
    }

    /// The files in the directory whose names begin so, in the order of their names.
    pub(crate) fn objects(&self, kind: &str) -> Vec<PathBuf> {
        let inside =
            |path: &Path| fs::read_dir(path).into_iter().flatten().flatten().map(|entry| entry.path()).collect::<Vec<_>>();
        let store = Path::new(self.url.strip_prefix("file://").expect("a directory"));
        let mut files: Vec<PathBuf> = inside(store).iter().flat_map(|shard| inside(shard)).flat_map(|id| inside(&id)).collect();
        files.retain(|path| path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(kind)));
        files.sort_by_key(|path| path.file_name().map(ToOwned::to_owned));
        files
    }
}

impl Drop for Archive {
    fn drop(&mut self) {
        self.kill();
        if std::thread::panicking() {
            println!("the archiver's log:\n{}", self.log());
        }
    }
}

#[track_caller]
pub(crate) fn patiently(what: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + PATIENCE;
    while !condition() {
        assert!(Instant::now() < deadline, "waited {PATIENCE:?} in vain: {what}");
        std::thread::sleep(Duration::from_millis(250));
    }
}

pub(crate) fn unix_second() -> i64 {
    SystemTime::UNIX_EPOCH.elapsed().expect("it is after 1970").as_secs() as i64
}

/// Waits for a moment that has all writes so far on these nodes, and no later one.
pub(crate) fn next_moment(nodes: &[&Server]) -> i64 {
    for node in nodes {
        // The reply comes when the writes have their places in the stream.
        Client::connect(node.port).expect("it listens").run("REPLCONF TIMELINE 0");
    }
    let moment = unix_second() + 1;
    while unix_second() < moment {
        std::thread::sleep(Duration::from_millis(20));
    }
    moment
}
