//! Reading a configuration: file, standard input and the command line's overrides, line by line.
//!
//! This module defines what a line means (comments, quotes, `include`, later lines win) and the error for a bad line, in the form
//! that redis-server prints. Lines that other modules interpret (users, renamed commands, Sentinel) are kept with their location.
//! `dir` is resolved and checked, but the process does not change to it.
//!
//! Two things are stricter than in Redis, which silently misreads the first and crashes on the second: a word that starts with
//! `#` after a directive of several words is refused (a comment needs a line of its own), and the depth of includes is limited.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fmt;
use std::fs;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use kvshard::glob;

use super::structures::os_reason;
use super::table::{Config, DIRECTIVES, Directive};
use super::{Mode, REDIS_VERSION, plain_text, words};

/// The cluster bus port is the client port plus this offset, unless `cluster-port` is set.
pub const BUS_PORT_DISTANCE: u16 = 10_000;

/// Maximum nesting depth of `include`.
pub const INCLUDE_DEPTH_MAX: usize = 16;

/// Obsolete directives: accepted with one argument, and ignored.
pub(super) const RETIRED: &[&str] = &["list-max-ziplist-entries", "list-max-ziplist-value", "lua-replicate-commands"];

/// Directives that declare something instead of setting a value. They may occur any number of times.
pub(super) const DECLARATIONS: &[&str] = &["include", "rename-command", "user", "role", "loadmodule", "sentinel"];

const COMMENT_HINT: &str = "Hint: a comment must stand on its own line.";

/// The location of a configuration line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LineLocation {
    /// Counts from 1; the overrides of the command line count on after the end of the file.
    pub line: usize,
    /// The line without blanks around it. Of a variable's line, only the words before the value, which may be a password.
    pub text: String,
    pub origin: Origin,
}

/// Where a configuration line comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Origin {
    /// The file that the node was started with, or standard input.
    Main,
    CommandLine,
    Included(PathBuf),
    /// The image has made the line from the variable of this name.
    Variable(String),
}

/// A line that another module interprets, without the directive's name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Declaration {
    pub words: Vec<Vec<u8>>,
    pub location: LineLocation,
}

impl Declaration {
    /// Builds a declaration from a line, for tests.
    pub fn of(line: &str) -> Declaration {
        let words = words::split(line.as_bytes()).expect("a good line");
        Declaration { words, location: LineLocation { line: 1, text: line.to_owned(), origin: Origin::Main } }
    }
}

/// Everything that was read.
#[derive(Clone, Debug)]
pub struct Loaded {
    pub mode: Mode,
    pub config: Config,
    /// Names (never aliases) of the directives that were given a value.
    pub mentioned: BTreeSet<&'static str>,
    pub declared: Declared,
}

/// What other modules interpret. Lines are in the order in which they were read.
#[derive(Clone, Debug, Default)]
pub struct Declared {
    /// `user name rules…`
    pub users: Vec<Declaration>,
    /// `role name rules…`
    pub roles: Vec<Declaration>,
    /// `rename-command from to`
    pub renamed_commands: Vec<Declaration>,
    /// `loadmodule path arguments…`
    pub modules: Vec<Declaration>,
    /// `sentinel option…`
    pub sentinel: Vec<Declaration>,
    /// A password that the default user has whatever `users` or an ACL file say. Only the image sets it.
    pub default_password: Option<Box<[u8]>>,
    /// The node must not start if clients could act as the default user without a password. Only the image sets it.
    pub needs_password: bool,
}

/// Why the configuration cannot be used; printed, it is what goes to standard error before exit code 1.
#[derive(Debug)]
pub enum LoadError {
    Line {
        location: LineLocation,
        reason: String,
        hint: Option<String>,
    },
    /// No single line is at fault.
    Whole {
        reason: String,
    },
    Unreadable {
        path: PathBuf,
        error: io::Error,
    },
    /// A sentence about a variable or a path of the image.
    Image(String),
}

impl LoadError {
    /// The error for a [`Declaration`] that the module interpreting it finds wrong.
    pub fn at(location: &LineLocation, reason: impl Into<String>) -> LoadError {
        LoadError::Line { location: location.clone(), reason: reason.into(), hint: None }
    }
}

impl fmt::Display for LoadError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let heading = format!("\n*** FATAL CONFIG FILE ERROR (Redis {REDIS_VERSION}) ***\n");
        match self {
            LoadError::Line { location: LineLocation { origin: Origin::Variable(name), text, .. }, reason, .. } => {
                write!(f, "{name} sets {text}: {reason}")
            }
            LoadError::Line { location, reason, hint } => {
                writeln!(f, "{heading}Reading the configuration file, at line {}", location.line)?;
                writeln!(f, ">>> '{}'", location.text)?;
                write!(f, "{reason}")?;
                if let Origin::Included(file) = &location.origin {
                    write!(f, "\nIn the included file '{}'.", file.display())?;
                }
                hint.iter().try_for_each(|hint| write!(f, "\n{hint}"))
            }
            LoadError::Whole { reason } => write!(f, "{heading}{reason}"),
            LoadError::Unreadable { path, error } => {
                write!(f, "Fatal error, can't open config file '{}': {}", path.display(), os_reason(error))
            }
            LoadError::Image(sentence) => f.write_str(sentence),
        }
    }
}

impl std::error::Error for LoadError {}

/// What to read, and for which kind of process. All parts are optional and are read in this order.
#[derive(Debug, Default)]
pub struct Sources<'a> {
    pub mode: Mode,
    pub file: Option<&'a Path>,
    /// What came over standard input.
    pub input: Option<&'a [u8]>,
    /// Lines made from the command line.
    pub overrides: Option<&'a [u8]>,
}

/// Reads `sources` over the defaults.
pub fn load(sources: &Sources) -> Result<Loaded, LoadError> {
    Loader::of_files(sources)?.finish(sources.overrides)
}

fn check_tiering(config: &Config) -> Result<(), &'static str> {
    match config.tiering_dir.is_empty() || config.tiering_max_bytes >= 1 << 20 {
        true => Ok(()),
        false => Err("tiering-dir needs a tiering-max-bytes of at least 1mb"),
    }
}

/// Rejects settings that are invalid in cluster mode (with Redis's messages), and those that are valid only in cluster mode.
fn check_cluster(config: &Config) -> Result<(), &'static str> {
    if !config.cluster_enabled {
        return match config.core_ports || config.cluster_single_node {
            true => Err("core-ports and cluster-single-node are for nodes of a cluster: they need cluster-enabled yes"),
            false => Ok(()),
        };
    }
    if config.replicaof.is_some() {
        return Err("replicaof directive not allowed in cluster mode");
    }
    if config.cluster_port == 0 && config.cluster_client_port() > u16::MAX - BUS_PORT_DISTANCE {
        return Err(
            "Redis port number too high. Cluster communication port is 10,000 port numbers higher than your Redis port. Your Redis port \
                    number must be 55535 or less.",
        );
    }
    Ok(())
}

/// Only certificates keep strangers off the cluster bus.
pub(super) fn check_bus_protection(config: &Config) -> Result<(), &'static str> {
    match config.cluster_enabled && config.cluster_bus_port_protected_mode && !config.tls_cluster {
        true => Err("cluster-bus-port-protected-mode yes needs tls-cluster yes"),
        false => Ok(()),
    }
}

/// Checks that apply only to a node with an embedded Sentinel.
fn check_embedded_sentinel(loaded: &Loaded) -> Result<(), LoadError> {
    let Loaded { config, declared, .. } = loaded;
    if config.sentinel_port == config.port {
        let reason = format!("port and sentinel-port are both {}: the Sentinel needs its own.", config.port);
        return Err(LoadError::Whole { reason });
    }
    // The Sentinel writes its lines to the main file, so the next start would read included ones twice.
    match declared.sentinel.iter().find(|line| matches!(line.location.origin, Origin::Included(_))) {
        Some(line) => {
            Err(LoadError::at(&line.location, "The Sentinel writes such lines into the main file: they have to stand there"))
        }
        None => Ok(()),
    }
}

/// The content of `path`. With a wildcard: of all files that match, perhaps none.
fn read_files(dir: &Path, path: &Path) -> Result<Vec<u8>, LoadError> {
    let has_wildcard = path.as_os_str().as_bytes().iter().any(|byte| b"*?[".contains(byte));
    let paths = if has_wildcard { matching_files(&dir.join(path)) } else { vec![dir.join(path)] };
    let mut text = Vec::new();
    for file in paths {
        let named = if has_wildcard { file.clone() } else { path.to_owned() };
        text.extend(text.last().is_some_and(|last| *last != b'\n').then_some(b'\n'));
        text.extend(plain_text(&fs::read(&file).map_err(|error| LoadError::Unreadable { path: named, error })?));
    }
    Ok(text)
}

/// The paths that match `pattern`, an absolute path whose parts may hold wildcards, in order. A leading dot is only
/// matched by a dot.
fn matching_files(pattern: &Path) -> Vec<PathBuf> {
    let mut found = vec![PathBuf::new()];
    for part in pattern.components() {
        let part = part.as_os_str();
        if !part.as_bytes().iter().any(|byte| b"*?[".contains(byte)) {
            found.iter_mut().for_each(|path| path.push(part));
            continue;
        }
        let shown = |name: &OsStr| {
            let hidden = name.as_bytes().starts_with(b".") && !part.as_bytes().starts_with(b".");
            !hidden && glob::matches(part.as_bytes(), name.as_bytes(), false)
        };
        let entries = |dir: PathBuf| {
            let names = fs::read_dir(&dir).into_iter().flatten().flatten().map(|entry| entry.file_name());
            let mut names: Vec<_> = names.filter(|name| shown(name)).collect();
            names.sort();
            names.into_iter().map(move |name| dir.join(name)).collect::<Vec<_>>()
        };
        found = found.into_iter().flat_map(entries).collect();
    }
    found.retain(|path| path.exists());
    found
}

/// A configuration whose files have been read, but not yet its overrides. The image sets its variables in between.
pub struct Loader {
    loaded: Loaded,
    include_depth: usize,
    /// The paths that `include` lines have named.
    included: Vec<PathBuf>,
    /// The number of lines in the file and standard input together.
    main_lines: usize,
}

/// Reason and hint of a bad line.
type BadLine = (String, Option<String>);

impl Loader {
    /// Reads the file and standard input over the defaults.
    pub fn of_files(sources: &Sources) -> Result<Loader, LoadError> {
        let (mode, config) = (sources.mode, Config::default_of(sources.mode));
        let mut text = match sources.file {
            Some(path) => read_files(&config.dir.0, path)?,
            None => Vec::new(),
        };
        text.extend(plain_text(sources.input.unwrap_or_default()));
        let loaded = Loaded { mode, config, mentioned: BTreeSet::new(), declared: Declared::default() };
        let main_lines = text.split(|byte| *byte == b'\n').count();
        let mut loader = Loader { loaded, include_depth: 0, included: Vec::new(), main_lines };
        loader.read(&text, &Origin::Main, 1)?;
        Ok(loader)
    }

    /// Reads the line of `directive` and `values`, for which `variable` asks.
    pub fn set(&mut self, variable: &str, directive: &[&[u8]], values: &[&[u8]]) -> Result<(), LoadError> {
        let text = String::from_utf8_lossy(&directive.join(&b' ')).into_owned();
        let words: Vec<Vec<u8>> = directive.iter().chain(values).map(|word| word.to_vec()).collect();
        self.read_words(&words, &LineLocation { line: 1, text, origin: Origin::Variable(variable.to_owned()) })
    }

    pub fn config(&self) -> &Config {
        &self.loaded.config
    }

    pub fn is_mentioned(&self, directive: &str) -> bool {
        self.loaded.mentioned.contains(directive)
    }

    pub fn has_included(&self, path: &Path) -> bool {
        self.included.iter().any(|included| included == path)
    }

    pub fn sentinel_lines(&mut self) -> &mut [Declaration] {
        &mut self.loaded.declared.sentinel
    }

    /// Reads the lines made from the command line, and checks the whole.
    pub fn finish(mut self, overrides: Option<&[u8]>) -> Result<Loaded, LoadError> {
        self.read(overrides.unwrap_or_default(), &Origin::CommandLine, self.main_lines + 1)?;
        self.check_log_file()?;
        let mut loaded = self.loaded;
        loaded.config.settle();
        if !loaded.mode.has_data() {
            loaded.config.leave_out_data();
        }
        if loaded.config.embeds_sentinel() {
            check_embedded_sentinel(&loaded)?;
        }
        if loaded.mode.has_data() {
            check_cluster(&loaded.config)
                .and_then(|()| check_bus_protection(&loaded.config))
                .and_then(|()| check_tiering(&loaded.config))
                .and(loaded.config.check_majority())
                .map_err(|reason| LoadError::Whole { reason: reason.to_owned() })?;
        }
        Ok(loaded)
    }

    fn read(&mut self, text: &[u8], origin: &Origin, first_line: usize) -> Result<(), LoadError> {
        for (index, line) in text.split(|byte| *byte == b'\n').enumerate() {
            let line = line.trim_ascii();
            if line.is_empty() || line[0] == b'#' {
                continue;
            }
            let location = LineLocation {
                line: first_line + index,
                text: String::from_utf8_lossy(line).into_owned(),
                origin: origin.clone(),
            };
            let words = words::split(line).ok_or_else(|| LoadError::at(&location, "Unbalanced quotes in configuration line"))?;
            self.read_words(&words, &location)?;
        }
        Ok(())
    }

    fn read_words(&mut self, words: &[Vec<u8>], location: &LineLocation) -> Result<(), LoadError> {
        let fail = |(reason, hint)| LoadError::Line { location: location.clone(), reason, hint };
        let Some((name, words)) = words.split_first() else {
            return Ok(());
        };
        if let Some(directive) = Directive::find(name) {
            return self.assign(directive, words).map_err(fail);
        }
        let name = name.to_ascii_lowercase();
        if RETIRED.iter().any(|retired| retired.as_bytes() == name) && words.len() == 1 {
            return Ok(());
        }
        let kept = || Declaration { words: words.to_vec(), location: location.clone() };
        match (name.as_slice(), words) {
            (b"include", [path]) => return self.include(path, location),
            (b"rename-command", [_, _]) => self.loaded.declared.renamed_commands.push(kept()),
            (b"user", [_, ..]) => self.loaded.declared.users.push(kept()),
            (b"role", [_, ..]) => self.loaded.declared.roles.push(kept()),
            (b"loadmodule", [_, ..]) => self.loaded.declared.modules.push(kept()),
            (b"sentinel", [_, ..]) => self.loaded.declared.sentinel.push(kept()),
            // From `--sentinel` on the command line, which `command_line` has handled.
            (b"sentinel", []) => {}
            _ => return Err(fail(unknown(&name, words))),
        }
        Ok(())
    }

    fn assign(&mut self, directive: &'static Directive, words: &[Vec<u8>]) -> Result<(), BadLine> {
        let comment = words.iter().skip(1).any(|word| word.starts_with(b"#"));
        let hint = || comment.then(|| COMMENT_HINT.to_owned());
        let several = directive.spec.several_words;
        if !several && words.len() != 1 {
            return Err(("wrong number of arguments".to_owned(), hint()));
        }
        if several && (comment || words.first().is_some_and(|word| word.starts_with(b"#"))) {
            return Err(("wrong number of arguments".to_owned(), Some(COMMENT_HINT.to_owned())));
        }
        // `--save "900 1"`: one word that holds several.
        let split = match words {
            [one] if several && !one.is_empty() => words::split(one),
            _ => None,
        };
        let earlier_points = self.loaded.config.save.clone();
        let assigned = directive.assign(&mut self.loaded.config, split.as_deref().unwrap_or(words));
        assigned.map_err(|reason| (reason.into_owned(), hint()))?;
        let first = self.loaded.mentioned.insert(directive.name);
        // `save` lines accumulate, and an empty one clears them all; the first line replaces the defaults.
        if directive.name == "save" && !first && !matches!(words, [only] if only.is_empty()) {
            self.loaded.config.save.splice(0..0, earlier_points);
        }
        Ok(())
    }

    fn include(&mut self, path: &[u8], location: &LineLocation) -> Result<(), LoadError> {
        if self.include_depth == INCLUDE_DEPTH_MAX {
            return Err(LoadError::at(location, format!("include files nest deeper than {INCLUDE_DEPTH_MAX}")));
        }
        let path = Path::new(OsStr::from_bytes(path));
        let text = read_files(&self.loaded.config.dir.0, path)?;
        self.included.push(self.loaded.config.dir.resolve(path));
        self.include_depth += 1;
        let outcome = self.read(&text, &Origin::Included(path.to_owned()), 1);
        self.include_depth -= 1;
        outcome.and_then(|()| self.check_log_file())
    }

    /// Finds out whether the log file can be written while an error can still go to the terminal.
    fn check_log_file(&self) -> Result<(), LoadError> {
        let config = &self.loaded.config;
        if config.logfile.is_empty() {
            return Ok(());
        }
        let path = config.dir.resolve(config.logfile.path());
        match fs::OpenOptions::new().append(true).create(true).open(path) {
            Ok(_) => Ok(()),
            Err(error) => Err(LoadError::Whole { reason: format!("Can't open the log file: {}", os_reason(&error)) }),
        }
    }
}

fn unknown(name: &[u8], words: &[Vec<u8>]) -> BadLine {
    let name = String::from_utf8_lossy(name);
    let hint = if RETIRED.contains(&&*name) {
        None
    } else if DECLARATIONS.contains(&&*name) {
        words.iter().any(|word| word.starts_with(b"#")).then(|| COMMENT_HINT.to_owned())
    } else if name == "down-after-milliseconds" {
        Some("Hint: write 'sentinel down-after-milliseconds <master-name> <milliseconds>'.".to_owned())
    } else {
        nearest(&name).map(|known| format!("Hint: did you mean '{known}'?"))
    };
    ("Bad directive or wrong number of arguments".to_owned(), hint)
}

/// The known name with the smallest edit distance, if it is close enough to be a typo.
fn nearest(name: &str) -> Option<&'static str> {
    const NAME_BYTES_MAX: usize = 64;
    if name.len() > NAME_BYTES_MAX {
        return None;
    }
    let known = DIRECTIVES.iter().filter(|directive| !directive.spec.hidden).flat_map(Directive::all_names);
    let known = known.chain(DECLARATIONS.iter().copied());
    let (distance, best) = known.map(|known| (edits(name.as_bytes(), known.as_bytes()), known)).min()?;
    (distance <= (name.len() / 3).max(1)).then_some(best)
}

/// The fewest insertions, deletions and replacements of a byte that turn one name into the other.
fn edits(from: &[u8], to: &[u8]) -> usize {
    let mut row: Vec<usize> = (0..=to.len()).collect();
    for (i, a) in from.iter().enumerate() {
        let mut diagonal = row[0];
        row[0] = i + 1;
        for (j, b) in to.iter().enumerate() {
            let replaced = diagonal + usize::from(a != b);
            diagonal = row[j + 1];
            row[j + 1] = replaced.min(row[j] + 1).min(diagonal + 1);
        }
    }
    row[to.len()]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::structures::SavePoint;
    use crate::values::MaxmemoryPolicy;

    fn read(text: &str) -> Result<Loaded, LoadError> {
        load(&Sources { input: Some(text.as_bytes()), ..Sources::default() })
    }

    fn error(text: &str) -> String {
        read(text).expect_err(text).to_string()
    }

    #[test]
    fn a_plain_file() {
        let loaded =
            read("# 포트\r\n\n  Port 7000 \nmaxmemory 1gb\nmaxmemory-policy allkeys-lru\nrequirepass \"a b\"\nport 7001\n");
        let config = loaded.expect("a good file").config;
        assert_eq!(config.port, 7001, "later lines win");
        assert_eq!(config.maxmemory, 1 << 30);
        assert_eq!(config.maxmemory_policy, MaxmemoryPolicy::AllkeysLru);
        assert_eq!(&config.requirepass[..], b"a b");
    }

    #[test]
    fn save_lines_add_up_after_the_first() {
        let points = |text| read(text).expect(text).config.save;
        let point = |seconds, changes| SavePoint { seconds, changes };
        assert_eq!(points("save 900 1\nsave 60 5"), [point(900, 1), point(60, 5)]);
        assert_eq!(points("save \"900 1 60 5\""), [point(900, 1), point(60, 5)]);
        assert_eq!(points("save 900 1\nsave \"\"\nsave 60 5"), [point(60, 5)]);
        assert_eq!(points("save \"\""), []);
        assert_eq!(points("port 1").len(), 3);
    }

    #[test]
    fn aliases_and_retired_names() {
        let config = read("slave-priority 7\nslaveof 10.0.0.1 6380\nlua-replicate-commands yes").expect("known").config;
        assert_eq!(config.replica_priority, 7);
        assert_eq!(config.replicaof.expect("given").port, 6380);
    }

    #[test]
    fn kernel_features_are_named_as_the_reactor_has_them() {
        let names = |text: &str| read(text).map(|loaded| loaded.config.io_uring_features.names().to_vec());
        assert_eq!(names("io-uring-features no-multishot-recv NO-all").expect("right"), ["multishot_recv", "all"]);
        assert_eq!(names("io-uring-features ALL").expect("right"), ["all"]);
        assert!(names("io-uring-features multishot-recv").is_err());
        assert!(names("io-uring-features \"\"").expect("right").is_empty());
    }

    #[test]
    fn lines_of_others_are_kept_with_their_location() {
        let loaded =
            read("user ann on >pw #ff\n\nrename-command FLUSHALL \"\"\nsentinel monitor m 127.0.0.1 1 2").expect("known");
        assert_eq!(loaded.declared.users[0].words, [&b"ann"[..], b"on", b">pw", b"#ff"]);
        assert_eq!(loaded.declared.renamed_commands[0].words, [&b"FLUSHALL"[..], b""]);
        assert_eq!(loaded.declared.sentinel[0].location.line, 4);
        let later = LoadError::at(&loaded.declared.renamed_commands[0].location, "No such command in rename-command").to_string();
        assert!(later.contains("at line 3\n>>> 'rename-command FLUSHALL \"\"'\nNo such command"), "{later}");
    }

    #[test]
    fn a_bad_line_is_reported_as_redis_does() {
        let text = "\n*** FATAL CONFIG FILE ERROR (Redis 7.0.15) ***\nReading the configuration file, at line 2\n\
                    >>> 'port abc'\nargument couldn't be parsed into an integer";
        assert_eq!(error("timeout 0\n port abc \n"), text);
        assert!(error("port \"1").ends_with("Unbalanced quotes in configuration line"));
        assert!(error("daemonize").ends_with("wrong number of arguments"));
        assert!(error("include").ends_with("Bad directive or wrong number of arguments"));
        assert!(error("dir /nonexistent/x").ends_with(">>> 'dir /nonexistent/x'\nNo such file or directory"));
        assert!(error("logfile /nonexistent/x").ends_with("***\nCan't open the log file: No such file or directory"));
    }

    #[test]
    fn unknown_names_get_the_nearest_known_one() {
        assert!(error("maxmemroy 1gb").ends_with("Hint: did you mean 'maxmemory'?"));
        assert!(error("replica-of a 1").ends_with("Hint: did you mean 'replicaof'?"));
        assert!(error("no-such-thing-at-all 1").ends_with("wrong number of arguments"));
        assert!(error("down-after-milliseconds 1000").contains("sentinel down-after-milliseconds <master-name>"));
    }

    #[test]
    fn trailing_comments_are_refused_with_a_hint() {
        for line in ["port 6379 # 포트", "repl-backlog-size 10MB #x", "bind 0.0.0.0 # all", "save 900 1 # x", "bind #x"] {
            assert!(error(line).ends_with(COMMENT_HINT), "{line}");
        }
        assert!(read("requirepass #secret").is_ok(), "a value may start with the sign");
    }

    #[test]
    fn includes_are_relative_to_the_directory_and_may_match_nothing() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let write = |name: &str, text: &str| fs::write(dir.path().join(name), text).expect("written");
        write("b.conf", "port 2\n");
        write("a.conf", "port 1\ntimeout 9\n");
        write(".hidden.conf", "port 3\n");
        write("loop.inc", "include loop.inc\n");
        let at = |rest: &str| format!("dir {}\n{rest}", dir.path().display());
        let config = read(&at("include *.conf")).expect("two files").config;
        assert_eq!((config.port, config.timeout), (2, 9), "in order of names, hidden files left out");
        assert!(read(&at("include none-*.conf")).is_ok());
        assert!(error(&at("include loop.inc")).contains("nest deeper"));
        assert!(error(&at("include none.conf")).starts_with("Fatal error, can't open config file 'none.conf': No such"));
        write("bad.inc", "prot 1\n");
        assert!(error(&at("include bad.inc")).contains("In the included file 'bad.inc'."));
    }

    #[test]
    fn reading_is_total() {
        use proptest::prelude::*;
        let names: Vec<&str> = DIRECTIVES.iter().map(|directive| directive.name).filter(|n| *n != "logfile").collect();
        proptest!(|(name in proptest::sample::select(names), rest in "[ -~]{0,20}", raw: Vec<u8>)| {
            let _ = read(&format!("{name} {rest}"));
            let _ = load(&Sources { input: Some(&raw), ..Sources::default() });
        });
    }
}
