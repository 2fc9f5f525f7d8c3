//! The servers of a replay: their programs and their configuration.

use super::survey::Survey;
use crate::Trouble;
use crate::terminal::printable;
use crate::traffic::Options;
use std::path::{Path, PathBuf};

/// Directives that the user may not set: they would open a server to others, or lead it to files and servers that are not its own.
const RESERVED: &str = "aclfile appenddirname bind cluster-enabled cores daemonize dbfilename dir include logfile metrics-port \
    pidfile port rename-command replicaof requirepass save slaveof tls-port unixsocket unixsocketperm user";
/// Recorded settings that are the same as none, and are not worth a word in the report.
const USUAL: [&str; 7] = [
    "databases 16",
    "appendonly no",
    "appendfsync everysec",
    "maxmemory 0",
    "maxmemory-policy noeviction",
    "proto-max-bulk-len 536870912",
    "io-threads 1",
];

#[derive(Clone)]
pub(super) struct Contestant {
    pub program: PathBuf,
    /// `None`: the server of `--beside`.
    pub cores: Option<usize>,
    /// Lines of configuration.
    pub lines: Vec<String>,
    /// The snapshot, as an absolute path.
    pub data: Option<PathBuf>,
}

impl Contestant {
    pub(super) fn beside(options: &Options, survey: &Survey) -> Result<Option<Contestant>, Trouble> {
        let Some(named) = &options.beside else { return Ok(None) };
        // The server starts in another directory. A bare name is looked for on the PATH.
        let program = if named.components().count() > 1 { absolute("--beside", named)? } else { named.clone() };
        let lines = lines(survey.settings.iter(), options.with.iter().chain(&options.beside_with))?;
        Ok(Some(Contestant { program, cores: None, lines, data: data(options)? }))
    }

    pub(super) fn kvcore(options: &Options, survey: &Survey, cores: usize) -> Result<Contestant, Trouble> {
        let program = std::env::current_exe().map_err(|error| format!("this program cannot be found: {error}"))?;
        let recorded = survey.settings.iter().filter(|line| name_of(line) != "io-threads");
        let lines = lines(recorded, options.with.iter().chain(&options.kvcore_with))?;
        Ok(Contestant { program, cores: Some(cores), lines, data: data(options)? })
    }

    /// Has kvcore answer as this version of Redis does, unless the user has chosen one.
    pub(super) fn answer_as(&mut self, version: &str) {
        let is_version = version.split('.').map(|part| part.parse::<u8>().is_ok()).eq([true; 3]);
        if is_version && !self.lines.iter().any(|line| name_of(line) == "redis-version") {
            self.lines.push(format!("redis-version {version}"));
        }
    }

    /// The same server for comparing replies: it writes no file, and evicts nothing, which would be by chance. The blocks
    /// by which it trims a stream have as many entries as those of any other server.
    pub(super) fn for_check(&self) -> Contestant {
        let lines = self.lines.iter().filter(|line| !["appendonly", "maxmemory"].contains(&&*name_of(line)));
        Contestant { lines: lines.cloned().chain(["stream-node-max-bytes 0".to_owned()]).collect(), ..self.clone() }
    }

    pub(super) fn appends(&self) -> bool {
        let line = self.lines.iter().rfind(|line| name_of(line) == "appendonly");
        line.is_some_and(|line| line.to_lowercase().contains("yes"))
    }

    /// What messages call it before it has told its make.
    pub(super) fn name(&self) -> String {
        match self.cores {
            Some(cores) => format!("kvcore, {}", crate::traffic::counted(cores as u64, "core")),
            None => printable(self.program.as_os_str().as_encoded_bytes()),
        }
    }
}

/// The user's lines, and the recorded ones that they do not replace.
fn lines<'a>(
    recorded: impl Iterator<Item = &'a String>,
    given: impl Iterator<Item = &'a String>,
) -> Result<Vec<String>, Trouble> {
    let given: Vec<&String> = given.collect();
    for line in &given {
        let name = name_of(line);
        if line.contains(char::is_control)
            || name.is_empty()
            || !name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
        {
            return Err(format!("\"{}\" is not one line of configuration", printable(line)));
        }
        if RESERVED.split(' ').any(|reserved| reserved == name) {
            return Err(format!("a replay does not let its servers take {name}"));
        }
    }
    let is_kept = |line: &&String| !USUAL.contains(&line.as_str()) && given.iter().all(|other| name_of(other) != name_of(line));
    Ok(recorded.filter(is_kept).chain(given.iter().copied()).cloned().collect())
}

fn name_of(line: &str) -> String {
    line.split_whitespace().next().unwrap_or_default().to_lowercase()
}

fn data(options: &Options) -> Result<Option<PathBuf>, Trouble> {
    options.data.as_deref().map(|path| absolute("--data", path)).transpose()
}

fn absolute(flag: &str, path: &Path) -> Result<PathBuf, Trouble> {
    let fault = |error: std::io::Error| format!("{flag} {}: {error}", path.display());
    if !path.metadata().map_err(fault)?.is_file() {
        return Err(format!("{flag} {}: it is no regular file", path.display()));
    }
    std::path::absolute(path).map_err(fault)
}
