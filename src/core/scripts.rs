//! The scripts that clients have sent, and one core's interpreters.
//!
//! The node has the scripts ([`ScriptCache`]); each core remembers those that it has used, and compiles a script when it first runs it. So EVALSHA takes no lock, and a
//! script that one core has loaded exists on all when the reply leaves.

use super::registry::{Plan, Registry, Run};
use super::view::CoreView;
use crate::exchange::functions::{Functions, Library, NewestFunctions, Reach};
use crate::observe::clock::Moment;
use crate::observe::log;
use hashbrown::HashMap;
use kvconfig::Config;
use kvheap::{Account, budget};
use kvscript::{CallSite, Callable, Digest, Interpreter, JsonSettings, Options, ScriptFlags, SharedRandom, Shebang, Source};
use kvshard::command::AclCategory;
use kvshard::keyspace::slot::SlotId;
use kvshard::{Args, Error, Flags, Group};
use sha1::{Digest as _, Sha1};
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

/// Scripts of EVAL that are kept; the least recently used are evicted, as in Redis since 7.4. Those of SCRIPT LOAD stay.
const EVALS_MAX: usize = 500;
/// Bytes that the scripts of one interpreter may use.
const MEMORY_MAX: usize = 1 << 30;
/// How many more scripts than the node's cache a core may hold before it prunes the evicted ones.
const FORGOTTEN_MAX: usize = 100;
/// Largest reply buffer that an interpreter keeps for reuse, bytes.
const REPLY_KEPT_MAX: usize = 16 << 10;

pub(crate) const NO_SCRIPT: Error = Error::Text("NOSCRIPT No matching script. Please use EVAL.");

pub(crate) const NO_FUNCTION: Error = Error::Text("ERR Function not found");

#[derive(Clone)]
pub(crate) struct Script {
    pub digest: Digest,
    /// The digest in hexadecimal digits.
    pub name: String,
    pub text: Arc<[u8]>,
    pub flags: ScriptFlags,
    /// The sources of the keys that the script uses besides its declared ones. `None`: the sources are unknown, or the script
    /// needs more than keys.
    key_prefixes: Option<Vec<Source>>,
    /// Bytes of the shebang, which is not compiled.
    skipped: usize,
    reach: Arc<Reach>,
    usage: Arc<Usage>,
}

/// Eviction state, shared by all cores' copies of a script. It changes only after scripts were added, so cores mostly just read it.
#[derive(Default)]
struct Usage {
    /// The value of [`ScriptCache::added`] when the script was last used.
    used_at: AtomicU64,
    is_evicted: AtomicBool,
}

/// The options of an interpreter that may use `memory_max` bytes.
pub(crate) fn interpreter_options(config: &Config, memory_max: usize) -> kvscript::Options {
    kvscript::Options { memory_max, version: config.redis_version, has_deprecated_api: config.lua_enable_deprecated_api }
}

impl Script {
    pub(crate) fn new(text: &[u8]) -> Result<Script, Error> {
        let shebang = Shebang::of_script(text).map_err(|error| Error::Owned(format!("ERR {error}")))?;
        let digest = Sha1::digest(text).into();
        let name = hex::encode(digest);
        let reach = Arc::new(Reach::of(text));
        Ok(Script {
            digest,
            name,
            text: text.into(),
            flags: shebang.flags,
            key_prefixes: None,
            skipped: shebang.len,
            reach,
            usage: Arc::default(),
        })
    }

    fn bytes(&self) -> usize {
        self.text.len() + size_of::<Script>()
    }
}

/// The code that a client wants to run: a script, or a function of a library.
pub(crate) struct ScriptCall {
    pub program: Program,
    /// `numkeys`: how many of the following arguments are keys.
    pub keys: usize,
    /// The command allows no writes.
    pub is_read_only: bool,
}

impl ScriptCall {
    /// Whether the script makes further keys, all of which are proven to have the hash tag of its declared ones. `args` are those of its command.
    pub(crate) fn stays_in_slot(&self, args: Args<'_>) -> bool {
        let Program::Script(script) = &self.program else { return false };
        let Some(prefixes) = script.key_prefixes.as_ref().filter(|prefixes| !prefixes.is_empty() && self.keys > 0) else {
            return false;
        };
        let slot = SlotId::of_key(args.at(KEYS_AT));
        let has_tag = |prefix: &[u8]| SlotId::of_prefix(prefix) == Some(slot);
        let mut keys = args.slice(KEYS_AT, KEYS_AT + self.keys).iter();
        keys.all(has_tag)
            && prefixes.iter().all(|prefix| match *prefix {
                Source::Key | Source::KeyPrefix => true,
                Source::ArgumentPrefix(at) => args.get(at.saturating_add(KEYS_AT + self.keys)).is_some_and(has_tag),
            })
    }

    /// Whether the run may [link keys](kvshard::keyspace::links). `args` are those of its command.
    #[inline]
    pub(crate) fn may_link(&self, view: &CoreView, args: Args<'_>) -> bool {
        let names_rule = || args.iter().any(|word| word.eq_ignore_ascii_case(b"ts.createrule"));
        !self.program.is_confined() && (self.program.reach().may_link(view.settings(), view.hasher().links()) || names_rule())
    }
}

#[derive(Clone)]
pub(crate) enum Program {
    Script(Arc<Script>),
    /// `at`: which of the library's functions.
    Function {
        library: Arc<Library>,
        at: usize,
    },
}

impl Program {
    pub(crate) fn name(&self) -> &str {
        match self {
            Program::Script(script) => &script.name,
            Program::Function { library, at } => &library.functions[*at].name,
        }
    }

    pub(crate) fn flags(&self) -> ScriptFlags {
        match self {
            Program::Script(script) => script.flags,
            Program::Function { library, at } => library.functions[*at].flags,
        }
    }

    pub(crate) fn is_function(&self) -> bool {
        matches!(self, Program::Function { .. })
    }

    /// Whether the code is proven to use no keys but its declared ones, and nothing else of the node. Such a script never has to
    /// be rolled back because of a command that it calls, so it can travel like a command.
    pub(crate) fn is_confined(&self) -> bool {
        matches!(self, Program::Script(script) if script.key_prefixes.as_ref().is_some_and(Vec::is_empty))
    }

    /// Whether a run begins with all shards: see [`Reach::needs_all`] and [`Program::has_state`].
    pub(crate) fn needs_all(&self) -> bool {
        self.reach().needs_all() || self.has_state()
    }

    /// Whether this is a function whose library has changed its [variables](crate::exchange::functions::LibraryState).
    #[inline]
    pub(crate) fn has_state(&self) -> bool {
        matches!(self, Program::Function { library, .. } if library.state.is_changed())
    }

    pub(crate) fn reach(&self) -> &Reach {
        match self {
            Program::Script(script) => &script.reach,
            Program::Function { library, .. } => &library.reach,
        }
    }
}

/// Where the keys of a script begin in its command's arguments.
pub(crate) const KEYS_AT: usize = 3;

/// The node's scripts.
#[derive(Default)]
pub(crate) struct ScriptCache {
    cached: Mutex<Cached>,
    /// Incremented by SCRIPT FLUSH, which invalidates the cores' local caches.
    flushes: AtomicU64,
    /// Incremented when a script has changed the settings of `cjson`.
    json_version: AtomicU64,
    /// Number of scripts that EVAL has added: the clock for [`Usage::used_at`].
    added: AtomicU64,
    /// Scripts of EVAL that were forgotten to keep their number small.
    pub evicted: AtomicU64,
    /// Scripts may run `noscript` commands (DEBUG SET-DISABLE-DENY-SCRIPTS).
    pub allows_all: AtomicBool,
    random: SharedRandom,
}

#[derive(Default)]
struct Cached {
    scripts: HashMap<Digest, Arc<Script>>,
    /// Scripts added only by EVAL, oldest first.
    evals: Vec<Arc<Script>>,
    /// Bytes of all scripts.
    bytes: usize,
    json: JsonSettings,
}

impl ScriptCache {
    fn cached(&self) -> MutexGuard<'_, Cached> {
        self.cached.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
    }

    pub(crate) fn find(&self, digest: &Digest) -> Option<Arc<Script>> {
        self.cached().scripts.get(digest).cloned()
    }

    /// Adds a script. `stays`: the script was loaded by SCRIPT LOAD.
    fn add(&self, script: Arc<Script>, stays: bool) -> Arc<Script> {
        let mut cached = self.cached();
        let digest = script.digest;
        let is_new = !cached.scripts.contains_key(&script.digest);
        let script = cached.scripts.entry(digest).or_insert(script).clone();
        cached.bytes += if is_new { script.bytes() } else { 0 };
        if stays && !is_new {
            cached.evals.retain(|other| other.digest != digest);
        } else if is_new && !stays {
            // Each core also has the compiled form of a script.
            let is_tight = budget::is_tight(Account::Scripts);
            let kept = if is_tight { cached.evals.len() / 2 } else { EVALS_MAX - 1 };
            while cached.evals.len() > kept {
                self.evict(&mut cached);
            }
            self.added.fetch_add(1, Ordering::Relaxed);
            self.touch(&script);
            cached.evals.push(script.clone());
        }
        script
    }

    /// Evicts the least recently used script of EVAL.
    fn evict(&self, cached: &mut Cached) {
        let oldest = (0..cached.evals.len()).min_by_key(|at| cached.evals[*at].usage.used_at.load(Ordering::Relaxed));
        if let Some(script) = oldest.map(|at| cached.evals.remove(at)) {
            script.usage.is_evicted.store(true, Ordering::Relaxed);
            cached.scripts.remove(&script.digest);
            cached.bytes -= script.bytes();
            self.evicted.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Records a use of the script.
    fn touch(&self, script: &Script) {
        let now = self.added.load(Ordering::Relaxed);
        if script.usage.used_at.load(Ordering::Relaxed) != now {
            script.usage.used_at.store(now, Ordering::Relaxed);
        }
    }

    pub(crate) fn flush(&self) {
        *self.cached() = Cached::default();
        self.flushes.fetch_add(1, Ordering::Release);
        self.json_version.fetch_add(1, Ordering::Release);
    }

    /// How many scripts there are, and their bytes.
    pub(crate) fn size(&self) -> (usize, usize) {
        let cached = self.cached();
        (cached.scripts.len(), cached.bytes)
    }
}

/// One core's cached scripts and functions, and its interpreters.
pub(crate) struct Scripts {
    options: Options,
    known: HashMap<Digest, Arc<Script>>,
    flushes: u64,
    /// Interpreters that run no script. There is more than one only if a script had to wait while others ran.
    #[expect(clippy::vec_box, reason = "an interpreter is large, and moves as its box")]
    idle: Vec<Box<Interpreter>>,
    functions: Arc<Functions>,
    /// Version of the node's function table when this core copied it.
    functions_version: u64,
    /// The libraries that the interpreters may have loaded.
    libraries: HashMap<Digest, Arc<Library>>,
    /// Changes of the node's table since `libraries` was pruned.
    stale_libraries: usize,
    /// The functions that this core has looked up in this version of the table, by lower-case name.
    called: HashMap<Vec<u8>, (Arc<Library>, usize)>,
    /// The node's settings of `cjson`, and their version.
    json: (JsonSettings, u64),
}

fn compile(script: &Script, interpreter: &mut Interpreter) -> Result<Callable, Error> {
    let compiled = interpreter.prepare(&script.digest, &script.text[script.skipped..]);
    compiled.map_err(|error| Error::Owned(format!("ERR Error compiling script (new function): {error}")))
}

/// See [`Script::key_prefixes`].
fn key_prefixes(sites: &[CallSite], registry: &Registry) -> Option<Vec<Source>> {
    let mut prefixes = BTreeSet::new();
    for site in sites {
        for source in sources_of_keys(site, registry)? {
            prefixes.insert((*source)?);
        }
    }
    prefixes.remove(&Source::Key);
    Some(prefixes.into_iter().collect())
}

/// The sources of the arguments that may be keys. `None`: the command may need more than the keys that it names.
fn sources_of_keys<'a>(CallSite { command, sources }: &'a CallSite, registry: &Registry) -> Option<&'a [Option<Source>]> {
    let command = registry.by_word(command).filter(|command| command.subcommands.is_empty())?;
    let spec = command.spec;
    match (&command.run, command.plan) {
        _ if spec.dynamic_keys.is_some() || spec.linking.is_some() || spec.spans_databases => None,
        (Run::Shard(_), Plan::OneKey(at)) => sources.get(at.checked_sub(1)?..at),
        (Run::Shard(_), Plan::Keys) => Some(sources),
        // TIME, which rate limiters ask for.
        (Run::Node(_), _) => {
            let is_harmless = spec.group == Group::Server
                && spec.flags.has(Flags::FAST)
                && !spec.acl.any(AclCategory::ADMIN.with(AclCategory::DANGEROUS))
                && spec.arity == 1;
            is_harmless.then_some(&[])
        }
        _ => None,
    }
}

/// Finds a function in an interpreter, which loads the library at its first use.
fn load_function(library: &Library, at: usize, interpreter: &mut Interpreter) -> Result<Callable, Error> {
    let name = &library.functions[at].name;
    if let Some(callable) = interpreter.function(&library.digest, at, name) {
        return Ok(callable);
    }
    interpreter.load(&library.digest, library.source(), &mut || true).map_err(|error| Error::Owned(format!("ERR {error}")))?;
    interpreter.function(&library.digest, at, name).ok_or(NO_FUNCTION)
}

impl Scripts {
    pub(crate) fn new(config: &Config) -> Scripts {
        Scripts {
            options: interpreter_options(config, MEMORY_MAX),
            known: HashMap::default(),
            flushes: 0,
            idle: Vec::new(),
            functions: Arc::default(),
            functions_version: 0,
            libraries: HashMap::default(),
            stale_libraries: 0,
            called: HashMap::default(),
            json: (JsonSettings::default(), 0),
        }
    }

    fn look_at_flushes(&mut self, cache: &ScriptCache) {
        let flushes = cache.flushes.load(Ordering::Acquire);
        if flushes != self.flushes {
            self.flushes = flushes;
            self.known = HashMap::default();
            // Drop the interpreters to free the flushed scripts' memory.
            self.idle.clear();
        }
    }

    /// The script with this digest.
    pub(crate) fn find(&mut self, cache: &ScriptCache, digest: &Digest) -> Option<Arc<Script>> {
        self.look_at_flushes(cache);
        if let Some(script) = self.known.get(digest).filter(|script| !script.usage.is_evicted.load(Ordering::Relaxed)) {
            cache.touch(script);
            return Some(script.clone());
        }
        let script = cache.find(digest)?;
        cache.touch(&script);
        self.remember(cache, &script);
        Some(script)
    }

    /// Finds or adds the script with this text. A new script is compiled before it is shared. `stays`: never evict it (SCRIPT
    /// LOAD).
    pub(crate) fn of_text(
        &mut self,
        (cache, registry): (&ScriptCache, &Registry),
        text: &[u8],
        stays: bool,
        seed: u64,
    ) -> Result<Arc<Script>, Error> {
        let _account = Account::Scripts.enter();
        let digest = Sha1::digest(text).into();
        if let Some(script) = self.find(cache, &digest) {
            return Ok(if stays { cache.add(script, true) } else { script });
        }
        if stays {
            check_room(cache.size().1)?;
        }
        let mut script = Script::new(text)?;
        let mut interpreter = self.interpreter(seed)?;
        let compiled = compile(&script, &mut interpreter);
        let sites = compiled.as_ref().ok().and_then(|compiled| interpreter.call_sites(*compiled));
        self.give_back(interpreter);
        compiled?;
        script.key_prefixes = sites.and_then(|sites| key_prefixes(&sites, registry));
        let script = cache.add(Arc::new(script), stays);
        self.remember(cache, &script);
        Ok(script)
    }

    fn remember(&mut self, cache: &ScriptCache, script: &Script) {
        let _account = Account::Scripts.enter();
        // Copy the script: each run updates its reference count, which cores must not share.
        self.known.insert(script.digest, Arc::new(script.clone()));
        let is_long = self.known.len() > EVALS_MAX + FORGOTTEN_MAX && self.known.len() > cache.size().0 + FORGOTTEN_MAX;
        if is_long || budget::is_tight(Account::Scripts) && self.known.len() > cache.size().0 {
            let cached = cache.cached();
            let gone: Vec<Digest> = self.known.keys().filter(|digest| !cached.scripts.contains_key(*digest)).copied().collect();
            drop(cached);
            for digest in gone {
                self.known.remove(&digest);
                self.idle.iter_mut().for_each(|interpreter| interpreter.forget(&digest));
            }
        }
    }

    fn interpreter(&mut self, seed: u64) -> Result<Box<Interpreter>, Error> {
        let new =
            || Interpreter::new(self.options, seed).map(Box::new).ok_or(Error::Text("ERR not enough memory for an interpreter"));
        self.idle.pop().map_or_else(new, Ok)
    }

    /// An interpreter, and the program as that interpreter has compiled it. `holds_all`: the run has all keys of the node, and so gets
    /// the interpreter with its library's state, if there is one.
    ///
    /// # Errors
    /// The client's error reply: there is no memory for an interpreter, the script does not compile, or the function's library
    /// does not load or lacks the function.
    pub(crate) fn take(&mut self, program: &Program, holds_all: bool, seed: u64) -> Result<(Box<Interpreter>, Callable), Error> {
        if let Program::Function { library, at } = program
            && holds_all
            && library.state.is_changed()
        {
            let mut interpreter = library.state.take().expect("the previous call has held all shards, and has ended").unpark();
            return match load_function(library, *at, &mut interpreter) {
                Ok(callable) => Ok((interpreter, callable)),
                Err(error) => {
                    self.end_run(program, true, interpreter);
                    Err(error)
                }
            };
        }
        let mut interpreter = self.interpreter(seed)?;
        let ready = match program {
            Program::Script(script) => compile(script, &mut interpreter),
            Program::Function { library, at } => load_function(library, *at, &mut interpreter),
        };
        match ready {
            Ok(callable) => Ok((interpreter, callable)),
            Err(error) => {
                self.give_back(interpreter);
                Err(error)
            }
        }
    }

    /// Gives an interpreter the node's settings of `cjson` and its random numbers, before it runs a script.
    pub(crate) fn load_settings(&mut self, cache: &ScriptCache, interpreter: &mut Interpreter) {
        interpreter.share_random(&cache.random);
        let version = cache.json_version.load(Ordering::Acquire);
        if version != self.json.1 {
            self.json = (cache.cached().json, version);
        }
        interpreter.json_settings().into_iter().for_each(|settings| *settings = self.json.0);
    }

    /// Makes the settings of `cjson` that a script has changed the node's.
    pub(crate) fn store_json_settings(&self, cache: &ScriptCache, interpreter: &mut Interpreter) {
        if let Some(settings) = interpreter.json_settings().filter(|settings| **settings != self.json.0) {
            cache.cached().json = *settings;
            cache.json_version.fetch_add(1, Ordering::Release);
        }
    }

    /// The library that defines a function, and the function's index in it.
    pub(crate) fn function(&mut self, newest: &NewestFunctions, name: &[u8]) -> Option<(Arc<Library>, usize)> {
        self.follow_functions(newest);
        let called = self.called.get(name).or_else(|| self.called.get(&name.to_ascii_lowercase()));
        if let Some(found) = called {
            return Some(found.clone());
        }
        let (shared, at) = self.functions.find(name)?.clone();
        let found = (self.own_library(&shared), at);
        self.called.insert(name.to_ascii_lowercase(), found.clone());
        Some(found)
    }

    /// This core's copy of a library: each call updates the reference count, which cores must not share.
    fn own_library(&mut self, shared: &Library) -> Arc<Library> {
        let _account = Account::Scripts.enter();
        // If the same code was loaded again, its variables start anew.
        if let Some(own) = self.libraries.get(&shared.digest).filter(|own| Arc::ptr_eq(&own.state, &shared.state)) {
            return own.clone();
        }
        let own = Arc::new(shared.clone());
        self.libraries.insert(shared.digest, own.clone());
        own
    }

    #[inline]
    fn follow_functions(&mut self, newest: &NewestFunctions) {
        let version = newest.version();
        if version != self.functions_version {
            self.stale_libraries += (version - self.functions_version) as usize;
            self.functions = newest.get();
            self.functions_version = version;
            self.called = HashMap::default();
            self.prune_libraries();
        }
    }

    /// Unloads the libraries that the node no longer has, once they may be a good part of all. The search thus costs a constant
    /// for each change.
    fn prune_libraries(&mut self) {
        let surplus = self.libraries.len().saturating_sub(self.functions.libraries().len());
        if self.stale_libraries.max(surplus) * 4 < self.libraries.len() {
            return;
        }
        self.stale_libraries = 0;
        let is_gone = |own: &Library| self.functions.library(&own.name).is_none_or(|known| known.digest != own.digest);
        for (digest, _) in self.libraries.extract_if(|_, own| is_gone(own)) {
            self.idle.iter_mut().for_each(|interpreter| interpreter.forget_library(&digest));
        }
        self.libraries.shrink_to_fit();
    }

    /// Loads the code of a library. `most_ms`: how long that may take.
    pub(crate) fn load_library(
        &mut self,
        newest: &NewestFunctions,
        code: &[u8],
        seed: u64,
        most_ms: u128,
    ) -> Result<Library, Error> {
        let _account = Account::Scripts.enter();
        self.follow_functions(newest);
        let mut interpreter = self.interpreter(seed)?;
        let began = Moment::now();
        let library = Library::load(code, &mut interpreter, &mut || began.elapsed().as_millis() <= most_ms);
        self.give_back(interpreter);
        // The interpreter keeps the library until it is pruned, even if the node refuses it.
        library.inspect(|library| _ = self.libraries.entry(library.digest).or_insert_with(|| Arc::new(library.clone())))
    }

    /// Memory used by idle interpreters, bytes.
    pub(crate) fn memory(&self) -> usize {
        self.idle.iter().map(|interpreter| interpreter.memory()).sum()
    }

    /// Keeps the buffer of a script's reply for the next reply.
    pub(crate) fn recycle(&mut self, reply: Vec<u8>) {
        if let Some(interpreter) = self.idle.last_mut().filter(|_| reply.capacity() <= REPLY_KEPT_MAX) {
            *interpreter.output() = reply;
        }
    }

    /// Takes back the interpreter of [`Scripts::take`]. With `has_state`, the program's library keeps the interpreter.
    pub(crate) fn end_run(&mut self, program: &Program, has_state: bool, interpreter: Box<Interpreter>) {
        match program {
            Program::Function { library, .. } if has_state => library.state.put(interpreter.park_with(&library.digest)),
            _ => self.give_back(interpreter),
        }
    }

    fn give_back(&mut self, interpreter: Box<Interpreter>) {
        self.idle.push(interpreter);
    }
}

/// Fails if the budget allows no more permanent code beside the `loaded` bytes. Running scripts need the rest of the budget.
pub(crate) fn check_room(loaded: usize) -> Result<(), Error> {
    match loaded as u64 > budget::share(Account::Scripts) / 4 && budget::is_tight(Account::Scripts) {
        true => Err(Error::Text("OOM loaded scripts and functions have used up their memory; see 'maxmemory-headroom'")),
        false => Ok(()),
    }
}

/// Writes a line of `redis.log`.
pub(crate) fn log_line(level: kvscript::Log, text: &[u8]) {
    let text = String::from_utf8_lossy(text);
    match level {
        kvscript::Log::Debug => log::write(log::Level::Debug, &text),
        kvscript::Log::Verbose => log::verbose(&text),
        kvscript::Log::Notice => log::notice(&text),
        kvscript::Log::Warning => log::warning(&text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::simulation::node::REGISTRY;

    #[test]
    fn a_script_is_confined_if_all_its_commands_use_only_declared_keys() {
        let cache = ScriptCache::default();
        let mut scripts = Scripts::new(&Config::default());
        for (call, is_confined) in [
            ("'SET', KEYS[1], ARGV[1]", true),
            ("'rpoplpush', KEYS[1], KEYS[2]", true),
            // The key may be a time series with a rule, whose other end changes too.
            ("'rename', KEYS[1], KEYS[2]", false),
            ("'time'", true),
            ("'set', ARGV[1], KEYS[1]", false),
            ("'del', KEYS[1], unpack(ARGV)", false),
            ("'move', KEYS[1], 1", false),
            ("'sort', KEYS[1], 'by', 'w*'", false),
            ("'dbsize'", false),
            ("'select', 1", false),
            ("'lastsave'", false),
            ("'publish', KEYS[1], KEYS[1]", false),
            ("'no such command', KEYS[1]", false),
        ] {
            let script = scripts.of_text((&cache, &REGISTRY), format!("redis.call({call})").as_bytes(), false, 1).unwrap();
            assert_eq!(Program::Script(script).is_confined(), is_confined, "{call}");
        }
    }

    #[test]
    fn a_script_stays_in_its_slot_if_each_key_begins_with_the_declared_hash_tag() {
        let cache = ScriptCache::default();
        let mut scripts = Scripts::new(&Config::default());
        for (key, rest, stays) in [
            ("ARGV[1] .. 7", "1 {q}:id {q}:job:", true),
            ("ARGV[2]", "2 {q}:id a{q} other {q}", true),
            ("KEYS[1] .. ':n'", "1 {q}", true),
            ("ARGV[1] .. 7", "1 {q}:id {r}:job:", false),
            ("ARGV[1] .. '}'", "1 {q}:id {q", false),
            ("ARGV[1] .. 7", "1 {q}:id q", false),
            ("ARGV[1] .. 7", "1 {}{q} {}{q}", false),
            ("ARGV[1] .. 7", "0 {q}", false),
            ("ARGV[2] .. 7", "1 {q} {q}", false),
            ("ARGV[1e300]", "1 {q} {q}", false),
            ("KEYS[1] .. ':n'", "1 q", false),
            ("KEYS[2] .. ':n'", "2 {q} {r}", false),
            ("'job:' .. KEYS[1]", "1 {q}", false),
        ] {
            let script = scripts.of_text((&cache, &REGISTRY), format!("redis.call('get', {key})").as_bytes(), false, 1).unwrap();
            let call = ScriptCall { program: Program::Script(script), keys: rest[..1].parse().unwrap(), is_read_only: false };
            let args = kvshard::command::ArgsBuf::from_line(&format!("EVAL text {rest}"));
            assert_eq!(call.stays_in_slot(args.args()), stays, "{key} with {rest}");
        }
    }

    #[test]
    fn scripts_are_the_nodes() {
        let cache = ScriptCache::default();
        let mut one = Scripts::new(&Config::default());
        let mut other = Scripts::new(&Config::default());
        let script = one.of_text((&cache, &REGISTRY), b"return 1", true, 1).expect("it compiles");
        assert_eq!(script.name, "e0e1f9fabfc9d4800c877a703b823ac0578ff8db");
        assert!(other.find(&cache, &script.digest).is_some());
        for number in 0..EVALS_MAX + 10 {
            one.of_text((&cache, &REGISTRY), format!("return {number} + 1").as_bytes(), false, 1).expect("it compiles");
        }
        assert_eq!((cache.size().0, cache.evicted.load(Ordering::Relaxed)), (EVALS_MAX + 1, 10));
        assert!(other.find(&cache, &script.digest).is_some(), "what was loaded stays");
        cache.flush();
        assert!(other.find(&cache, &script.digest).is_none() && one.find(&cache, &script.digest).is_none());
        let error = one.of_text((&cache, &REGISTRY), b"return (", false, 1).err().map(|error| error.text().into_owned());
        assert!(error.is_some_and(|error| error.starts_with("ERR Error compiling script (new function): user_script:1:")));
    }

    #[test]
    fn a_core_unloads_the_libraries_that_were_replaced() {
        let newest = NewestFunctions::default();
        let mut core = Scripts::new(&Config::default());
        for round in 0..200 {
            let code = format!("#!lua name=l{0}\nredis.register_function('f{0}', function() return {round} end)", round % 20);
            let library = core.load_library(&newest, code.as_bytes(), 1, u128::MAX).expect("it loads");
            let mut functions = Functions::clone(&newest.get());
            functions.add(Arc::new(library), true).expect("no other library has the function");
            newest.set(functions);
            let (found, _) = core.function(&newest, format!("F{}", round % 20).as_bytes()).expect("it was added");
            assert_eq!(&*found.code, code.as_bytes());
            assert!(core.libraries.len() < 30, "{} in round {round}", core.libraries.len());
        }
        newest.set(Functions::default());
        assert!(core.function(&newest, b"f0").is_none() && core.libraries.is_empty());
    }

    /// Regression: a core kept its copy of an evicted script, so EVAL did not add it again, and other cores answered NOSCRIPT.
    #[test]
    fn the_least_recently_used_script_is_evicted_on_all_cores() {
        let cache = ScriptCache::default();
        let mut one = Scripts::new(&Config::default());
        let mut other = Scripts::new(&Config::default());
        let eval = |core: &mut Scripts, text: &str| {
            core.of_text((&cache, &REGISTRY), text.as_bytes(), false, 1).expect("it compiles").digest
        };
        let hot = eval(&mut one, "return 'hot'");
        let cold = eval(&mut one, "return 'cold'");
        for number in 0..2 * EVALS_MAX {
            eval(&mut other, &format!("return {number}"));
            assert!(one.find(&cache, &hot).is_some());
        }
        assert!(other.find(&cache, &hot).is_some());
        assert!(one.find(&cache, &cold).is_none() && other.find(&cache, &cold).is_none());
        eval(&mut one, "return 'cold'");
        assert!(other.find(&cache, &cold).is_some());
    }
}
