//! The command line: decides from the program's name and its arguments what the process does.
//!
//! There are three forms. If `--help`, `--version` or a tool's flag comes first, clap reads the arguments (`flags.rs`).
//! After `--check-aof`, or if the program is called redis-check-aof or redis-check-rdb, they are that tool's. Anything else is in
//! redis-server's form: a first word without a dash is the file, `-` in first or last position reads standard input, and
//! `--directive value…` makes a line that is read after both. With `--sentinel`, or called redis-sentinel, the process is a Sentinel.
//! Each of these names may also begin with `valkey-`.
//!
//! Nothing here prints or exits: [`invocation`] returns a [`Launch`], a check to run, or an [`Exit`].

mod flags;
pub(crate) mod image;
pub(crate) mod secrets;

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use clap::FromArgMatches;
use kvops::{compare, traffic};
use kvshard::Version;

use crate::system::cpu_set::CpuSet;
use crate::system::{Role, process};
use crate::wait;
use flags::Document;
use image::{Environment, Image};
use kvconfig::Config;
use kvconfig::load::{Declared, LoadError, Loaded, Sources, load};
use kvconfig::structures::os_reason;
use kvconfig::{Mode, words};

/// A node or a Sentinel to start. The caller changes to `config.dir` first, as relative paths count from there.
#[derive(Clone, Debug)]
pub(crate) struct Launch {
    pub mode: Mode,
    pub config: Config,
    /// Absolute path of the configuration file, for CONFIG REWRITE and INFO. `None`: there is no file.
    pub config_file: Option<PathBuf>,
    /// How many shard threads to start: as configured, or one for each CPU the process may use.
    pub cores: usize,
    /// The CPU for the threads that serve the whole node. `None`: any.
    pub coordinator_cpu: Option<usize>,
    /// Lines for the log, as warnings, once it is open.
    pub notices: Vec<String>,
    /// Lines that other modules interpret: users, renamed commands.
    pub declared: Declared,
}

/// What the process is to do.
#[derive(Debug)]
pub(crate) enum Invocation {
    Serve(Box<Launch>),
    CheckSystem(Role),
    /// redis-check-aof with these arguments; `program` is its name in the usage line.
    CheckAof {
        program: OsString,
        arguments: Vec<OsString>,
    },
    /// The RDB file to check.
    CheckRdb(OsString),
    /// The manifest whose segments are to be merged.
    MergeAof(PathBuf),
    Compare(Box<compare::Options>),
    /// `--record` or `--replay`.
    Traffic(Box<traffic::Options>),
    /// `--archive` or `--restore`.
    Archive(Box<kvarchive::Options>),
    /// A Sentinel started this process to exec this script; see [`process::start_script`].
    Script(Vec<OsString>),
}

/// The process ends without running anything: after an error, or after printing help, the version or a generated document.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Exit {
    pub code: u8,
    /// For standard output where the code is 0, for standard error otherwise.
    pub message: String,
}

impl Exit {
    fn refused(message: impl Into<String>) -> Exit {
        Exit { code: 1, message: message.into() }
    }
}

impl From<LoadError> for Exit {
    fn from(error: LoadError) -> Exit {
        Exit::refused(error.to_string())
    }
}

/// Reads the arguments (the first is the program's name). `input` reads standard input and is called only for `-`.
pub(crate) fn invocation(
    arguments: &[OsString],
    environment: &Environment,
    input: impl FnOnce() -> std::io::Result<Vec<u8>>,
) -> Result<Invocation, Exit> {
    let name = arguments.first().map(|name| Path::new(name).file_name().unwrap_or(name)).unwrap_or(OsStr::new("kvcore"));
    let name = name.to_string_lossy().replace("valkey-", "redis-");
    let rest = arguments.get(1..).unwrap_or_default();
    if let [first, words @ ..] = rest
        && first == process::SCRIPT
    {
        return Ok(Invocation::Script(words.to_vec()));
    }
    if name.contains("redis-check-rdb") {
        return check_rdb(arguments);
    }
    if name.contains("redis-check-aof") {
        return Ok(Invocation::CheckAof { program: arguments[0].clone(), arguments: rest.to_vec() });
    }
    if name.contains("redis-trib") {
        return Err(Exit::refused(instead_of_trib(rest)));
    }
    if let [first, rest @ ..] = rest
        && first == "--check-aof"
    {
        return Ok(Invocation::CheckAof { program: OsString::from("kvcore --check-aof"), arguments: rest.to_vec() });
    }
    if rest.first().is_some_and(|first| is_switch(first)) {
        return switches(&name, rest);
    }
    let launch = server(name.contains("redis-sentinel"), rest, environment, input)?;
    Ok(Invocation::Serve(Box::new(launch)))
}

/// Reads arguments in redis-server's form, and all that they name.
fn server(
    is_called_sentinel: bool,
    arguments: &[OsString],
    environment: &Environment,
    input: impl FnOnce() -> std::io::Result<Vec<u8>>,
) -> Result<Launch, Exit> {
    let mut image = environment.image();
    let flags = image.as_mut().map_or(Ok(Vec::new()), Image::extra_flags)?;
    let mut line = ServerLine::read(&flags).followed_by(ServerLine::read(arguments))?;
    let is_sentinel = is_called_sentinel
        || flags.iter().chain(arguments).any(|argument| argument == "--sentinel")
        || (arguments.is_empty() && image.as_ref().is_some_and(Image::describes_sentinel));
    if let Some(image) = image.as_mut().filter(|_| is_sentinel && line.file.is_none()) {
        line.file = Some(image.sentinel_file()?);
    }
    let input = match line.reads_input {
        true => Some(input().map_err(|error| Exit::refused(format!("Can't read standard input: {error}")))?),
        false => None,
    };
    let file = line.file.take().map(|file| std::path::absolute(&file).unwrap_or(file));
    let mode = if is_sentinel { Mode::Sentinel } else { Mode::Standalone };
    let sources = Sources { mode, file: file.as_deref(), input: input.as_deref(), overrides: Some(&line.overrides) };
    let (loaded, notices) = match image {
        Some(image) => image.load(&sources)?,
        None => (load(&sources)?, environment.switched_off()),
    };
    if is_sentinel || loaded.config.embeds_sentinel() {
        check_state_file(file.as_deref()).map_err(Exit::refused)?;
    }
    match kvconfig::refusal(&loaded) {
        Some(reason) => Err(Exit::refused(reason)),
        None => Ok(launch(loaded, file, notices)),
    }
}

/// Options of redis-trib.rb without a value. All its other options take one.
const TRIB_SWITCHES: &[&str] = &["--slave", "--copy", "--replace", "--yes", "--use-empty-masters", "--simulate"];

/// Explains the redis-cli command that replaces a redis-trib.rb call since Redis 5. redis-cli takes the options after the
/// addresses.
fn instead_of_trib(arguments: &[OsString]) -> String {
    let (mut words, mut options) = (arguments.iter().map(|word| word.to_string_lossy()).peekable(), String::new());
    let mut line = format!("redis-cli --cluster {}", words.next().unwrap_or("help".into()));
    while let Some(option) = words.next_if(|word| word.starts_with("--")) {
        options += &option.replacen("--", " --cluster-", 1).replace("--cluster-password", "-a");
        if !TRIB_SWITCHES.contains(&&*option) {
            options.extend(words.next().map(|value| format!(" {value}")));
        }
    }
    line.extend(words.map(|word| format!(" {word}")));
    format!("redis-trib.rb has become a part of redis-cli. Please type:\n{line}{options}")
}

/// Checks the configuration file, in which a Sentinel stores its state. The error messages are Redis's.
fn check_state_file(file: Option<&Path>) -> Result<(), String> {
    let file = file.ok_or("Sentinel needs config file on disk to save state. Exiting...")?;
    let is_writable = File::options().append(true).open(file).map(drop);
    is_writable
        .map_err(|error| format!("Sentinel config file {} is not writable: {}. Exiting...", file.display(), os_reason(&error)))
}

fn launch(loaded: Loaded, config_file: Option<PathBuf>, mut notices: Vec<String>) -> Launch {
    let listed = CpuSet::usable(&loaded.config.server_cpulist).ok().flatten();
    let usable = wait::threads().min(listed.map_or(usize::MAX, |cpus| cpus.count()));
    notices.extend(kvconfig::notices(&loaded));
    let Loaded { mode, config, declared, .. } = loaded;
    let mode = if mode.has_data() && config.cluster_enabled { Mode::Cluster } else { mode };
    let cores = if config.cores == 0 { usable } else { config.cores };
    if cores > usable {
        notices.push(format!("{cores} cores were asked for but this process may use {usable} CPUs: threads will share them."));
    }
    let coordinator_cpu = usize::try_from(config.coordinator_cpu).ok();
    Launch { mode, config, config_file, cores, coordinator_cpu, notices, declared }
}

/// The arguments of redis-check-rdb: a file, or `--version`.
fn check_rdb(arguments: &[OsString]) -> Result<Invocation, Exit> {
    match arguments {
        [_, switch] if switch == "-v" || switch == "--version" => {
            Err(Exit { code: 0, message: format!("redis-check-rdb {}", Version::DEFAULT) })
        }
        [_, file] => Ok(Invocation::CheckRdb(file.clone())),
        _ => {
            let name = arguments.first().map_or("redis-check-rdb".into(), |name| name.to_string_lossy());
            Err(Exit::refused(format!("Usage: {name} <rdb-file-name>")))
        }
    }
}

/// The version in the shape of redis-server's line. Whoever calls the program by one of Redis's names takes the number after `v=`
/// for a version of Redis.
fn version_line(program: &str) -> String {
    let (own, reported, bits) = (env!("CARGO_PKG_VERSION"), Version::DEFAULT, usize::BITS);
    if ["redis-", "valkey-"].iter().any(|name| program.contains(name)) {
        format!("Redis server v={reported} sha=00000000:0 malloc=mimalloc bits={bits} build=0 (kvcore {own})")
    } else {
        format!("kvcore server v={own} (Redis {reported} compatible) bits={bits} malloc=mimalloc")
    }
}

fn is_switch(argument: &OsStr) -> bool {
    // The options of `--compare` may stand before it.
    let is_tool = |name: &[u8]| flags::TOOLS.iter().any(|tool| tool.as_bytes() == name) || name.starts_with(b"compare");
    matches!(argument.as_bytes(), b"-h" | b"--help" | b"-v" | b"-V" | b"--version")
        || argument.as_bytes().strip_prefix(b"--").and_then(|flag| flag.split(|&byte| byte == b'=').next()).is_some_and(is_tool)
}

fn switches(program: &str, arguments: &[OsString]) -> Result<Invocation, Exit> {
    let matches = flags::command()
        .try_get_matches_from(std::iter::once(OsStr::new("kvcore")).chain(arguments.iter().map(OsString::as_os_str)));
    let refused = |error: clap::Error| Exit { code: error.exit_code() as u8, message: error.render().to_string() };
    let matches = matches.map_err(refused)?;
    if matches.get_flag("version") {
        return Err(Exit { code: 0, message: version_line(program) });
    }
    if let Some(&document) = matches.get_one::<Document>("generate") {
        return Err(Exit { code: 0, message: flags::generate(document) });
    }
    if let Some(file) = matches.get_one::<OsString>("check-rdb") {
        return Ok(Invocation::CheckRdb(file.clone()));
    }
    if let Some(manifest) = matches.get_one::<OsString>("merge-aof") {
        return Ok(Invocation::MergeAof(manifest.into()));
    }
    if matches.contains_id("compare") {
        return Ok(Invocation::Compare(Box::new(compare::Options::from_arg_matches(&matches).map_err(refused)?)));
    }
    if matches.contains_id("record") || matches.contains_id("replay") {
        let mut options = traffic::Options::from_arg_matches(&matches).map_err(refused)?;
        options.from = matches.get_many::<String>("from").into_iter().flatten().cloned().collect();
        options.cores = matches.get_one::<String>("cores").cloned();
        return Ok(Invocation::Traffic(Box::new(options)));
    }
    if matches.contains_id("archive") || matches.contains_id("restore") {
        let mut options = kvarchive::Options::from_arg_matches(&matches).map_err(refused)?;
        options.directory = matches.get_one::<String>("dir").map(PathBuf::from);
        return Ok(Invocation::Archive(Box::new(options)));
    }
    let role = matches.get_one::<Role>("role").copied().unwrap_or(Role::Store);
    Ok(Invocation::CheckSystem(role))
}

/// redis-server's own form of a command line.
#[derive(Debug, Default, PartialEq, Eq)]
struct ServerLine {
    file: Option<PathBuf>,
    reads_input: bool,
    /// One line for each directive.
    overrides: Vec<u8>,
}

impl ServerLine {
    fn read(arguments: &[OsString]) -> ServerLine {
        let mut line = ServerLine::default();
        let words: Vec<&[u8]> = arguments.iter().map(|argument| argument.as_bytes()).collect();
        // A directive takes at least one word, even one with dashes, before the next may begin.
        let mut complete = true;
        let mut index = 0;
        while let Some(word) = words.get(index).copied() {
            let next = words.get(index + 1).copied();
            let at_an_end = index == 0 || next.is_none();
            if index == 0 && !word.starts_with(b"-") {
                line.file = (!word.is_empty()).then(|| PathBuf::from(OsStr::from_bytes(word)));
            } else if word == b"-" && at_an_end {
                line.reads_input = true;
            } else if complete && word == b"--cores" && line.file.is_none() && is_cores_before_file(&words[index..]) {
                // `--cores 8 node.conf`: the file follows kvcore's own switch.
                line.directive(b"cores");
                line.value(words[index + 1]);
                line.file = Some(PathBuf::from(OsStr::from_bytes(words[index + 2])));
                index += 2;
            } else if index == 0 && word == b"--sentinel" && next.is_some_and(|next| !next.starts_with(b"-")) {
                // `--sentinel sentinel.conf`: without a file there would be no Sentinel.
                line.file = next.map(|file| PathBuf::from(OsStr::from_bytes(file)));
                index += 1;
            } else if complete && word.starts_with(b"--") {
                line.directive(&word[2..]);
                complete = words::split(word).is_none_or(|words| words.len() != 1);
                let alone = next.is_none_or(|next| next.starts_with(b"--"));
                if word == b"--sentinel" && alone {
                    complete = true;
                }
                if !complete && word.eq_ignore_ascii_case(b"--save") && alone {
                    line.overrides.extend_from_slice(b"\"\"");
                    complete = next.is_some();
                }
            } else {
                line.value(word);
                complete = true;
            }
            index += 1;
        }
        line
    }

    /// Joins the image's extra flags with the arguments, which count after them.
    fn followed_by(self, later: ServerLine) -> Result<ServerLine, Exit> {
        if self.file.is_some() && later.file.is_some() {
            return Err(Exit::refused("The arguments and the extra flags in a variable both name a configuration file."));
        }
        let overrides = if self.overrides.is_empty() { later.overrides } else { [self.overrides, later.overrides].join(&b'\n') };
        Ok(ServerLine { file: later.file.or(self.file), reads_input: self.reads_input || later.reads_input, overrides })
    }

    fn directive(&mut self, name: &[u8]) {
        if !self.overrides.is_empty() {
            self.overrides.push(b'\n');
        }
        self.overrides.extend_from_slice(name);
        self.overrides.push(b' ');
    }

    fn value(&mut self, word: &[u8]) {
        self.overrides.extend(words::quote(word));
        self.overrides.push(b' ');
    }
}

/// Whether `words` are `--cores N file`, with nothing but a directive or the end after them.
fn is_cores_before_file(words: &[&[u8]]) -> bool {
    let (Some(count), Some(file)) = (words.get(1), words.get(2)) else {
        return false;
    };
    !count.is_empty() && count.iter().all(u8::is_ascii_digit) && !file.starts_with(b"-")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn arguments(words: &[&str]) -> Vec<OsString> {
        words.iter().map(OsString::from).collect()
    }

    fn line(words: &[&str]) -> (Option<String>, bool, String) {
        let line = ServerLine::read(&arguments(words));
        let file = line.file.map(|file| file.display().to_string());
        (file, line.reads_input, String::from_utf8(line.overrides).expect("text"))
    }

    fn serve(words: &[&str]) -> Launch {
        match invocation(&arguments(words), &Environment::default(), || Ok(b"timeout 3\nport 1\n".to_vec())) {
            Ok(Invocation::Serve(launch)) => *launch,
            other => panic!("{words:?}: {other:?}"),
        }
    }

    fn exit(words: &[&str]) -> Exit {
        invocation(&arguments(words), &Environment::default(), || Ok(Vec::new())).expect_err("an end")
    }

    #[test]
    fn the_form_of_redis_server() {
        let some = |file: &str| Some(file.to_owned());
        let none = None::<String>;
        assert_eq!(line(&["a.conf"]), (some("a.conf"), false, String::new()));
        assert_eq!(line(&["-"]), (none.clone(), true, String::new()));
        assert_eq!(line(&["a.conf", "--port", "1", "-"]), (some("a.conf"), true, "port \"1\" ".into()));
        assert_eq!(line(&["--port 1", "--timeout", "2"]), (none.clone(), false, "port 1 \ntimeout \"2\" ".into()));
        assert_eq!(line(&["--save", "900", "1", "60", "2"]), (none.clone(), false, "save \"900\" \"1\" \"60\" \"2\" ".into()));
        assert_eq!(line(&["--save", "--port", "1"]), (none.clone(), false, "save \"\"\nport \"1\" ".into()));
        assert_eq!(line(&["--save"]), (none.clone(), false, "save \"\"".into()));
        assert_eq!(line(&["--save", ""]), (none.clone(), false, "save \"\" ".into()));
        assert_eq!(line(&["--requirepass", "--x", "--port", "1"]), (none, false, "requirepass \"--x\" \nport \"1\" ".into()));
        assert_eq!(line(&["--cores", "8", "n.conf", "--port", "1"]), (some("n.conf"), false, "cores \"8\" \nport \"1\" ".into()));
    }

    #[test]
    fn file_input_and_overrides_count_in_this_order() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let file = dir.path().join("n.conf");
        std::fs::write(&file, "port 5\ntimeout 5\ntcp-backlog 5\ncores 3\n").expect("written");
        let launch = serve(&["kvcore", file.to_str().expect("text"), "--port", "7", "-"]);
        let config = &launch.config;
        assert_eq!((config.port, config.timeout, config.tcp_backlog, launch.cores), (7, 3, 5, 3));
        assert_eq!(launch.config_file, Some(file));
        assert_eq!(serve(&["redis-server"]).config.port, 6379);
        assert!(serve(&["kvcore"]).cores >= 1);
        assert_eq!(serve(&["kvcore", "--save", ""]).config.save, []);
    }

    #[test]
    fn charts_command_line_is_understood() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let include = dir.path().join("redis.conf");
        std::fs::write(&include, "rename-command FLUSHDB \"\"\nslave-read-only yes\n").expect("written");
        let include = include.to_str().expect("text");
        let launch = serve(&[
            "redis-server",
            "--port",
            "6379",
            "--requirepass",
            "p",
            "--masterauth",
            "p",
            "--include",
            include,
            "--include",
            include,
            "--slaveof",
            "redis-master",
            "6379",
        ]);
        assert_eq!(launch.declared.renamed_commands.len(), 2);
        assert_eq!(launch.config.replicaof.expect("given").host, "redis-master");
    }

    #[test]
    fn what_is_not_there_is_refused_in_one_sentence() {
        for words in [&["kvcore", "--loadmodule", "x.so"][..], &["kvcore", "--rdma-port", "6380"]] {
            let exit = exit(words);
            assert_eq!(exit.code, 1);
            assert!(exit.message.ends_with("is not available in this version of kvcore."), "{}", exit.message);
        }
    }

    #[test]
    fn a_sentinel_has_a_file_and_no_data() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join("s.conf");
        let lines = "tcp-backlog 5\ncores 3\nappendonly yes\nsave 1 1\nreplicaof 127.0.0.1 1\nsentinel monitor m 127.0.0.1 1 2\n";
        std::fs::write(&path, lines).expect("written");
        let file = path.to_str().expect("text");
        for words in [
            &["/usr/bin/redis-sentinel", file][..],
            &["kvcore", "--sentinel", file],
            &["kvcore", "--sentinel", file, "--timeout", "3"],
            &["kvcore", file, "--timeout", "3", "--sentinel"],
            &["redis-server", file, "--sentinel", "--timeout", "3"],
        ] {
            let Launch { mode, config, config_file, cores, notices, declared, .. } = serve(words);
            assert_eq!((mode, config_file.as_deref(), cores), (Mode::Sentinel, Some(path.as_path()), 1), "{words:?}");
            assert_eq!((config.port, config.tcp_backlog, config.protected_mode), (26379, 5, false));
            assert_eq!((config.appendonly, config.save.len(), config.replicaof), (false, 0, None));
            assert_eq!((notices, declared.sentinel.len()), (Vec::new(), 1));
        }
        for words in [&["redis-sentinel"][..], &["kvcore", "--sentinel", "--port", "1"], &["redis-sentinel", "-"]] {
            assert_eq!(exit(words).message, "Sentinel needs config file on disk to save state. Exiting...", "{words:?}");
        }
    }

    #[test]
    fn errors_name_the_line_made_from_the_arguments() {
        let exit = exit(&["kvcore", "--port", "abc"]);
        let expected = "at line 2\n>>> 'port \"abc\"'\nargument couldn't be parsed into an integer";
        assert_eq!(exit.code, 1);
        assert!(exit.message.ends_with(expected), "{}", exit.message);
    }

    #[test]
    fn help_version_and_check() {
        for switch in ["-v", "-V", "--version"] {
            let exit = exit(&["kvcore", switch]);
            assert!(exit.code == 0 && exit.message.starts_with("kvcore server v=0."), "{}", exit.message);
            assert!(exit.message.contains("(Redis 7.4.0 compatible) bits=64"));
        }
        for program in ["redis-server", "/usr/bin/redis-sentinel", "valkey-server"] {
            let line = exit(&[program, "--version"]).message;
            assert!(line.starts_with(&format!("Redis server v={} sha=", Config::default().redis_version)), "{line}");
        }
        for switch in ["-h", "--help"] {
            let exit = exit(&["kvcore", switch]);
            assert!(exit.code == 0 && exit.message.contains("--check-system"), "{}", exit.message);
        }
        let check = |words: &[&str]| invocation(&arguments(words), &Environment::default(), || Ok(Vec::new()));
        for (words, expected) in [
            (&["kvcore", "--check-aof", "--fix", "x"][..], "kvcore --check-aof"),
            (&["/bin/redis-check-aof", "--fix", "x"], "/bin/redis-check-aof"),
        ] {
            match check(words) {
                Ok(Invocation::CheckAof { program, arguments }) => {
                    assert_eq!((program, arguments), (expected.into(), vec!["--fix".into(), "x".into()]))
                }
                other => panic!("{words:?}: {other:?}"),
            }
        }
        assert!(matches!(check(&["kvcore", "--check-system"]), Ok(Invocation::CheckSystem(Role::Store))));
        assert!(matches!(check(&["kvcore", "--check-system", "--role", "proxy"]), Ok(Invocation::CheckSystem(Role::Proxy))));
        assert_eq!(exit(&["kvcore", "--check-system", "--role", "x"]).code, 2);
    }

    #[test]
    fn redis_trib_says_what_to_type() {
        for (words, line) in [
            (&["create", "--replicas", "1", "a:1", "b:2", "c:3"][..], "create a:1 b:2 c:3 --cluster-replicas 1"),
            (&["reshard", "--from", "x", "--yes", "--password", "pw", "a:1"], "reshard a:1 --cluster-from x --cluster-yes -a pw"),
            (&["add-node", "--slave", "new:1", "old:1"], "add-node new:1 old:1 --cluster-slave"),
            (&[], "help"),
        ] {
            let Exit { code, message } = exit(&[&["/usr/bin/redis-trib.rb"], words].concat());
            assert_eq!((code, message.lines().last()), (1, Some(&*format!("redis-cli --cluster {line}"))));
        }
    }

    #[test]
    fn checking_an_rdb_file() {
        for words in [
            &["kvcore", "--check-rdb", "dump.rdb"][..],
            &["/usr/bin/redis-check-rdb", "dump.rdb"],
            &["valkey-check-rdb", "dump.rdb"],
        ] {
            let found = invocation(&arguments(words), &Environment::default(), || Ok(Vec::new()));
            assert!(matches!(&found, Ok(Invocation::CheckRdb(file)) if file == "dump.rdb"), "{words:?}: {found:?}");
        }
        let version = Exit { code: 0, message: "redis-check-rdb 7.4.0".into() };
        assert_eq!(exit(&["redis-check-rdb", "--version"]), version);
        for words in [&["redis-check-rdb"][..], &["redis-check-rdb", "a", "b"]] {
            assert_eq!(exit(words), Exit { code: 1, message: "Usage: redis-check-rdb <rdb-file-name>".into() });
        }
        assert_eq!(exit(&["kvcore", "--check-rdb"]).code, 2);
    }
}
