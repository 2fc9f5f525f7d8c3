//! The house rules that a machine can check: who may import whom, where `unsafe` may stand, what must not be
//! left behind, and that the sample configurations start.

mod circles;
mod dispatch;

use crate::harness::{Exceptions, Server};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// The node's modules, from the top: a module may import from its own row and from those below, never from above.
const LAYERS: &[&[&str]] = &[
    &["main", "syscall", "lib", "fuzz", "cli", "node", "system", "coroutines"],
    &["reactor"],
    &["dispatch"],
    &["commands"],
    &["coordinator", "peers"],
    &["core"],
    &["exchange"],
    &["acl", "persistence", "tls"],
    &["observe", "resolver", "wait"],
];

/// Upward imports that are allowed, each with its reason.
const UPWARD: &[&str] = &[
    // CONFIG and SHUTDOWN act on the process.
    "commands -> system",
    // The role decides how soon the kernel is to kill the process.
    "core -> system",
    // The waker between cores.
    "dispatch -> reactor",
    // The executor follows the choice between io_uring and epoll.
    "peers -> reactor",
    // Replication ids are made of the system's randomness.
    "peers -> system",
];

const PRODUCT: &[&str] = &["src", "shards/src", "crates"];
const ALL_CODE: &[&str] = &["src", "shards/src", "crates", "tests", "benches"];

/// Files that may hold `unsafe`.
const UNSAFE_FILES: &[&str] = &[
    "crates/kvheap/src/account.rs",
    "crates/kvheap/src/arena.rs",
    "crates/kvheap/src/free_list.rs",
    "crates/kvheap/src/heap.rs",
    "crates/kvheap/src/segment.rs",
    "crates/kvheap/src/tests.rs",
    "crates/kvscript/build.rs",
    "crates/kvscript/src/convert.rs",
    "crates/kvscript/src/environments.rs",
    "crates/kvscript/src/functions.rs",
    "crates/kvscript/src/host.rs",
    "crates/kvscript/src/interpreter.rs",
    "crates/kvscript/src/libraries/bits.rs",
    "crates/kvscript/src/libraries/json.rs",
    "crates/kvscript/src/libraries/json/decode.rs",
    "crates/kvscript/src/libraries/json/encode.rs",
    "crates/kvscript/src/libraries/json/settings.rs",
    "crates/kvscript/src/libraries/mod.rs",
    "crates/kvscript/src/libraries/msgpack.rs",
    "crates/kvscript/src/libraries/output.rs",
    "crates/kvscript/src/libraries/pack.rs",
    "crates/kvscript/src/libraries/patterns.rs",
    "crates/kvscript/src/libraries/patterns/matcher.rs",
    "crates/kvscript/src/libraries/tables.rs",
    "crates/kvscript/src/libraries/tests.rs",
    "crates/kvscript/src/redis.rs",
    "crates/kvscript/src/sandbox.rs",
    "crates/kvscript/src/stack.rs",
    "shards/src/defrag.rs",
    "shards/src/keyspace/db.rs",
    "shards/src/keyspace/entry.rs",
    "shards/src/reborrow.rs",
    "shards/src/table/chunk.rs",
    "shards/src/table/page.rs",
    "shards/src/table/pointers.rs",
    "shards/src/value/member.rs",
    "shards/src/value/packed_box.rs",
    "shards/src/value/scored.rs",
    "shards/src/value/set/table.rs",
    "shards/src/value/sorted_set/tree.rs",
    "shards/src/value/thin.rs",
    "src/commands/info/node.rs",
    "src/core/compaction/zstd.rs",
    "src/coroutines/mod.rs",
    "src/observe/allocator.rs",
    "src/observe/clock.rs",
    "src/observe/cpu.rs",
    "src/observe/crash.rs",
    "src/observe/large_blocks.rs",
    "src/observe/log.rs",
    "src/observe/memory.rs",
    "src/observe/slabs.rs",
    "src/peers/tasks.rs",
    "src/reactor/buffers.rs",
    "src/reactor/enter.rs",
    "src/reactor/epoll.rs",
    "src/reactor/features.rs",
    "src/reactor/idle.rs",
    "src/reactor/listener.rs",
    "src/reactor/ring.rs",
    "src/reactor/ring_tests.rs",
    "src/reactor/syscalls.rs",
    "src/reactor/wake.rs",
    "src/syscall.rs",
    "src/system/limits.rs",
    "src/system/process.rs",
    "src/system/scheduling.rs",
    "crates/kvvector/src/prefetch.rs",
];

/// What the shard crate may not touch: it has no I/O, clock, thread or randomness of its own.
const NOT_IN_THE_SHARD: &[&str] = &[
    "std::net",
    "std::fs",
    "std::thread",
    "std::env",
    "std::process",
    "std::time::Instant",
    "std::time::SystemTime",
    "Instant::now",
    "SystemTime::now",
];

/// Names of files and folders that do not say what is in them.
const NAMES_OF_NOTHING: &[&str] = &["utils", "util", "common", "helpers", "helper", "manager", "misc"];

/// Words that fit almost any type, so that their meanings multiply.
const GENERAL_WORDS: &[&str] = &["Part", "Place", "Request", "Wanted"];

struct Source {
    /// From the root of the project.
    path: String,
    text: String,
}

impl Source {
    /// The text before the tests that the file ends with.
    fn body(&self) -> &str {
        self.text.find("#[cfg(test)]\nmod tests {").map_or(&self.text, |at| &self.text[..at])
    }

    /// Lines of code with their numbers, without comments.
    fn code(&self) -> impl Iterator<Item = (usize, &str)> {
        self.text
            .lines()
            .enumerate()
            .map(|(index, line)| (index + 1, line.split("//").next().unwrap_or("")))
            .filter(|(_, line)| !line.trim().is_empty())
    }

    fn is_test(&self) -> bool {
        self.path.contains("/tests/")
            || self.path.starts_with("src/simulation/")
            || self.path.ends_with("tests.rs")
            || self.path.ends_with("testing.rs")
            || self.path.starts_with("tests/")
    }
}

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

fn files_below(folder: &Path, extension: &str, found: &mut Vec<PathBuf>) {
    let Ok(entries) = std::fs::read_dir(folder) else { return };
    for path in entries.map(|entry| entry.expect("a directory entry").path()) {
        if path.is_dir() {
            files_below(&path, extension, found);
        } else if path.extension().is_some_and(|found| found == extension) {
            found.push(path);
        }
    }
}

fn sources(folders: &[&str]) -> Vec<Source> {
    let mut paths = Vec::new();
    folders.iter().for_each(|folder| files_below(&root().join(folder), "rs", &mut paths));
    paths.sort();
    let relative = |path: &Path| path.strip_prefix(root()).expect("inside the project").to_string_lossy().into_owned();
    let sources: Vec<_> = paths
        .iter()
        .map(|path| Source { path: relative(path), text: std::fs::read_to_string(path).expect("a source file") })
        .collect();
    assert!(!sources.is_empty(), "nothing in {folders:?}");
    sources
}

#[track_caller]
fn none(what: &str, found: Vec<String>) {
    assert!(found.is_empty(), "{what}:\n  {}", found.join("\n  "));
}

fn module_of(path: &str) -> &str {
    let rest = path.strip_prefix("src/").expect("a file of the node");
    rest.split('/').next().expect("a first part").trim_end_matches(".rs")
}

fn layer(module: &str) -> Option<usize> {
    LAYERS.iter().position(|row| row.contains(&module))
}

/// The modules named after `crate::` in a line.
fn imported(line: &str) -> Vec<&str> {
    let names = line
        .split("crate::")
        .skip(1)
        .map(|rest| rest.split(|c: char| !c.is_ascii_alphanumeric() && c != '_').next().unwrap_or(""));
    names.filter(|name| layer(name).is_some()).collect()
}

#[test]
fn imports_go_one_way() {
    let mut wrong = Vec::new();
    let (upward, mut modules) = (Exceptions::new(UPWARD), BTreeSet::new());
    for source in sources(&["src"]).iter().filter(|source| !source.is_test()) {
        let module = module_of(&source.path);
        modules.insert(module.to_owned());
        let Some(own) = layer(module) else {
            wrong.push(format!("{}: the module {module} has no place in the table of layers", source.path));
            continue;
        };
        let lines = source.body().lines().count();
        for (number, line) in source.code().take_while(|(number, _)| *number <= lines) {
            for name in imported(line) {
                let points_up = layer(name).is_some_and(|other| other < own);
                if points_up && !upward.excuse(&format!("{module} -> {name}")) {
                    wrong.push(format!("{}:{number}: {module} imports from {name}, which stands above it", source.path));
                }
            }
        }
    }
    let gone = LAYERS.iter().flat_map(|row| *row).filter(|module| !modules.contains(**module));
    wrong.extend(gone.map(|module| format!("there is no module {module} any more")));
    none("imports", wrong);
}

/// The files below a folder that are no tests: their paths from there, and their code without comments and tests.
fn code_below(folder: &str) -> Vec<(String, String)> {
    let sources = sources(&[folder]);
    let files = sources.iter().filter(|source| !source.is_test()).map(|source| {
        let path = source.path.strip_prefix(folder).expect("a file of the folder").trim_start_matches('/');
        let body = source.text.split("\nmod tests {").next().unwrap_or("");
        let code: Vec<&str> = body.lines().map(|line| line.split("//").next().unwrap_or("")).collect();
        (path.to_owned(), code.join("\n"))
    });
    files.collect()
}

#[test]
fn files_of_the_shard_import_one_way() {
    none("files that import each other", circles::circles(&code_below("shards/src")));
}

/// The keyspace and the rollback stand below the commands. Methods count too: a family adds none to the keyspace's types.
#[test]
fn the_keyspace_knows_no_commands() {
    let mut wrong = Vec::new();
    for (path, code) in code_below("shards/src") {
        let is_below = path.starts_with("keyspace/") || path.starts_with("undo/") || path == "shard.rs";
        if is_below && code.split(|c: char| !c.is_ascii_alphanumeric() && c != '_').any(|name| name == "family") {
            wrong.push(format!("{path} imports from family"));
        }
        if path == "shard.rs" && ["pub dbs:", "&mut Db", "&mut [Db]"].iter().any(|item| code.contains(item)) {
            wrong.push(format!("{path} lets the node change a database behind the feed of changes"));
        }
        if path.starts_with("family/") && ["impl Shard ", "impl Db "].iter().any(|item| code.contains(item)) {
            wrong.push(format!("{path} has methods of the keyspace"));
        }
    }
    none("the keyspace must not depend on commands", wrong);
}

#[test]
fn files_of_different_rooms_import_one_way() {
    none("files of different rooms that import each other", circles::circles_between_rooms(&code_below("src")));
}

#[test]
fn the_shard_has_no_outside() {
    let mut wrong = Vec::new();
    for source in sources(&["crates/kvjson/src", "crates/kvvector/src", "shards/src", "crates/kvsearch/src"])
        .iter()
        .filter(|source| !source.is_test())
    {
        for (number, line) in source.code() {
            wrong.extend(
                NOT_IN_THE_SHARD
                    .iter()
                    .filter(|name| line.contains(*name))
                    .map(|name| format!("{}:{number}: {name}", source.path)),
            );
        }
    }
    none("kvshard is given its clock, seeds and bytes; it does not fetch them", wrong);
}

#[test]
fn files_say_what_they_are() {
    let wrong = sources(ALL_CODE)
        .iter()
        .filter(|source| !source.is_test() && !source.text.starts_with("//! "))
        .map(|source| source.path.clone())
        .collect();
    none("files without a module comment on their first line", wrong);
    let nameless = |path: &str| path.split(['/', '.']).any(|part| NAMES_OF_NOTHING.contains(&part));
    none(
        "names that say nothing",
        sources(ALL_CODE).into_iter().map(|source| source.path).filter(|path| nameless(path)).collect(),
    );
}

#[test]
fn a_general_word_names_one_type() {
    let sources = sources(PRODUCT);
    for word in GENERAL_WORDS {
        let defines = |source: &&Source| {
            source.code().any(|(_, line)| {
                let words: Vec<&str> = line.split(|c: char| !c.is_ascii_alphanumeric()).collect();
                words.windows(2).any(|pair| ["struct", "enum", "trait"].contains(&pair[0]) && pair[1] == *word)
            })
        };
        let paths: Vec<_> =
            sources.iter().filter(|source| !source.is_test()).filter(defines).map(|source| &source.path).collect();
        assert!(paths.len() <= 1, "several types are called {word}; give the new one a more specific name: {paths:?}");
    }
}

#[test]
fn unsafe_stands_only_where_listed() {
    let word = concat!("un", "safe");
    let (mut wrong, listed) = (Vec::new(), Exceptions::new(UNSAFE_FILES));
    for source in sources(ALL_CODE) {
        let uses = source.code().any(|(_, line)| {
            line.split(|c: char| !c.is_ascii_alphanumeric() && c != '_').any(|name| name == word) && !line.contains("#![")
        });
        if uses && source.path != "tests/project/tidy.rs" && !listed.excuse(&source.path) {
            wrong.push(format!("{}: not in the list", source.path));
        }
    }
    none(word, wrong);
}

#[test]
fn miri_checks_every_unsafe_module_of_kvshard() {
    let script = std::fs::read_to_string(root().join("tests/tools/unsafe")).unwrap();
    let checked = script.lines().find_map(|line| line.strip_prefix("modules=(")?.strip_suffix(')')).unwrap();
    let modules = UNSAFE_FILES.iter().filter_map(|path| Some(path.strip_prefix("shards/src/")?.replace('/', "::")));
    let missing = modules.filter(|module| !checked.split(' ').any(|prefix| module.starts_with(prefix)));
    none("modules that tests/tools/unsafe leaves out", missing.collect());
}

#[test]
fn nothing_is_left_behind() {
    // Put together so that this file does not name them itself.
    let marks =
        [["to", "do!("], ["unimple", "mented!("], ["db", "g!("], ["FIX", "ME"], ["XX", "X "], ["TO", "DO"], ["#[ign", "ore"]]
            .map(|parts| parts.concat());
    let mut wrong = Vec::new();
    for source in sources(ALL_CODE) {
        for (index, line) in source.text.lines().enumerate() {
            wrong.extend(
                marks
                    .iter()
                    .filter(|mark| line.contains(mark.as_str()))
                    .map(|mark| format!("{}:{}: {mark}", source.path, index + 1)),
            );
        }
    }
    none("leftovers", wrong);
}

#[test]
fn nothing_unwraps_outside_tests() {
    let call = concat!(".un", "wrap()");
    let mut wrong = Vec::new();
    for source in sources(PRODUCT).iter().filter(|source| !source.is_test()) {
        for (index, line) in source.body().lines().enumerate() {
            let code = line.split("//").next().unwrap_or("");
            if code.contains(call) {
                wrong.push(format!("{}:{}", source.path, index + 1));
            }
        }
    }
    none("an expect that names the invariant says more", wrong);
}

/// A row that names no test skips nothing, and a renamed test would fail where it is to be skipped.
#[test]
fn the_tables_of_needs_and_modes_name_tests() {
    let (sources, mut wrong) = (sources(&["tests"]), Vec::new());
    let table = ["tests/needs", "tests/modes"].map(|path| std::fs::read_to_string(root().join(path)).expect("a table")).concat();
    for row in table.lines().filter(|row| !row.is_empty() && !row.starts_with('#')) {
        let test = row.split_whitespace().nth(1).expect("a need and a test");
        let (module, name) = test.trim_end_matches("::").rsplit_once("::").expect("a module and a name");
        let items = match test.ends_with("::") {
            true => vec![format!("mod {name} {{"), format!("!({name}, ")],
            false => vec![format!("#[test]\nfn {name}()")],
        };
        let files = [".rs", "/mod.rs"].map(|end| format!("/{}{end}", module.replace("::", "/")));
        let is_module = |path: &str| files.iter().any(|file| path.ends_with(file));
        if !sources.iter().any(|source| is_module(&source.path) && items.iter().any(|item| source.text.contains(item))) {
            wrong.push(test.to_owned());
        }
    }
    none("tests/needs or tests/modes names tests that do not exist", wrong);
}

#[test]
fn sample_configurations_serve_only_their_own_host() {
    let mut samples = Vec::new();
    files_below(&root().join("conf"), "conf", &mut samples);
    for sample in samples {
        let text = std::fs::read_to_string(&sample).expect("a sample");
        let access: Vec<&str> =
            text.lines().filter(|line| line.starts_with("bind ") || line.starts_with("protected-mode ")).collect();
        assert_eq!(access, ["bind 127.0.0.1 -::1", "protected-mode yes"], "{}", sample.display());
    }
}

#[test]
fn sample_configurations_start() {
    let mut samples = Vec::new();
    files_below(&root().join("conf"), "conf", &mut samples);
    assert!(!samples.is_empty(), "conf/ holds the samples");
    // tests/availability/sentinel.rs starts that of a Sentinel.
    for sample in samples.iter().filter(|sample| !sample.ends_with("sentinel.conf")) {
        let mut server = Server::kvcore(1, &[&sample.to_string_lossy(), "--daemonize", "no", "--logfile", "", "--dir", "."]);
        let mut client = server.client();
        for line in std::fs::read_to_string(sample).expect("a sample").lines() {
            let Some((name, _)) = line.trim().split_once(' ').filter(|(name, _)| !name.starts_with('#')) else { continue };
            if !["include", "rename-command", "user", "loadmodule"].contains(&name) {
                let reply = client.command(&["CONFIG", "GET", name]);
                assert!(!reply.items().is_empty(), "{}: CONFIG GET does not know {name}", sample.display());
            }
        }
        server.check_healthy();
    }
}
