//! The node's function libraries, which are part of the data set.
//!
//! All cores see the same libraries at any moment: a change creates a new table, which the cores detect by its version number.

use super::newest::Newest;
use kvscript::{Digest, Function, Interpreter, Parked, Shebang};
use kvshard::keyspace::links::LinkDirectory;
use kvshard::{Error, Settings};
use rpds::RedBlackTreeMapSync;
use sha1::{Digest as _, Sha1};
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

#[derive(Clone)]
pub(crate) struct Library {
    pub name: String,
    pub code: Arc<[u8]>,
    pub digest: Digest,
    /// Bytes of the shebang, which is not compiled.
    skipped: usize,
    pub functions: Vec<Function>,
    pub reach: Arc<Reach>,
    pub state: Arc<LibraryState>,
}

/// The one copy of a library's variables, once a call has changed them: the interpreter that has run this call. Only a call that holds
/// all shards may use it, so the calls of such a library run one at a time.
#[derive(Default)]
pub(crate) struct LibraryState {
    is_changed: AtomicBool,
    /// `None` during a call.
    interpreter: Mutex<Option<Parked>>,
}

impl LibraryState {
    #[inline]
    pub(crate) fn is_changed(&self) -> bool {
        self.is_changed.load(Ordering::Acquire)
    }

    /// The caller holds all shards, and [puts](LibraryState::put) its interpreter here before it releases them.
    pub(crate) fn note_change(&self) {
        self.is_changed.store(true, Ordering::Release);
    }

    pub(crate) fn take(&self) -> Option<Parked> {
        self.interpreter.lock().unwrap_or_else(PoisonError::into_inner).take()
    }

    pub(crate) fn put(&self, interpreter: Parked) {
        *self.interpreter.lock().unwrap_or_else(PoisonError::into_inner) = Some(interpreter);
    }
}

/// Which shards a script or a library's functions need, and whether they may link keys.
pub(crate) struct Reach {
    /// So many further runs that stay within their keys' shard still begin with all shards.
    distrust: AtomicU8,
    /// The text names TS.CREATERULE, or a run has linked keys.
    links: AtomicBool,
    /// It names a command that links keys only where there are rules, and one that does under `ts-compaction-policy`.
    renames: bool,
    adds_samples: bool,
}

impl Reach {
    /// A run that strays outweighs two that do not: it is rolled back if it has begun on one shard.
    const PER_STRAY: u8 = 2;
    const DISTRUST_MAX: u8 = 32;

    pub(crate) fn of(text: &[u8]) -> Reach {
        let text = text.to_ascii_lowercase();
        let names = |word: &str| memchr::memmem::find(&text, word.as_bytes()).is_some();
        Reach {
            distrust: AtomicU8::new(0),
            links: AtomicBool::new(names("createrule")),
            renames: names("rename"),
            adds_samples: ["ts.add", "ts.incrby", "ts.decrby"].into_iter().any(names),
        }
    }

    #[inline]
    pub(crate) fn may_link(&self, settings: &Settings, directory: &LinkDirectory) -> bool {
        self.links.load(Ordering::Relaxed)
            || (self.renames && !directory.is_empty())
            || (self.adds_samples && !settings.series.policy.rules().is_empty())
    }

    pub(crate) fn note_link(&self) {
        self.links.store(true, Ordering::Relaxed);
    }

    /// Whether runs have lately used undeclared keys of other cores, or changed values too large to copy.
    #[inline]
    pub(crate) fn needs_all(&self) -> bool {
        self.distrust.load(Ordering::Relaxed) > 0
    }

    /// Notes whether a run has needed all shards. Cores that do so at once may overwrite each other.
    #[inline]
    pub(crate) fn note_run(&self, has_strayed: bool) {
        let before = self.distrust.load(Ordering::Relaxed);
        let after = if has_strayed { (before + Reach::PER_STRAY).min(Reach::DISTRUST_MAX) } else { before.saturating_sub(1) };
        if after != before {
            self.distrust.store(after, Ordering::Relaxed);
        }
    }
}

impl Library {
    /// Loads a library's code into `interpreter`. `has_time` is polled periodically and returns whether loading may continue.
    pub(crate) fn load(code: &[u8], interpreter: &mut Interpreter, has_time: &mut dyn FnMut() -> bool) -> Result<Library, Error> {
        let failed = |text: String| Error::Owned(format!("ERR {text}"));
        let shebang = Shebang::of_library(code).map_err(failed)?;
        let digest = Sha1::digest(code).into();
        let functions = interpreter.load(&digest, &code[shebang.len..], has_time).map_err(failed)?.to_vec();
        let name = shebang.name.unwrap_or_default();
        let reach = Arc::new(Reach::of(code));
        Ok(Library { name, code: code.into(), digest, skipped: shebang.len, functions, reach, state: Arc::default() })
    }

    /// The code without the shebang, as it is compiled.
    pub(crate) fn source(&self) -> &[u8] {
        &self.code[self.skipped..]
    }
}

/// All libraries as of one moment. Copies share all that has not changed, so a change costs O(log N).
#[derive(Clone, Default)]
pub(crate) struct Functions {
    libraries: RedBlackTreeMapSync<String, Arc<Library>>,
    /// Each function's library and index in it, by lower-case name: as in Redis, lookup is case-insensitive.
    by_name: RedBlackTreeMapSync<Vec<u8>, (Arc<Library>, usize)>,
    bytes: usize,
}

impl Functions {
    pub(crate) fn libraries(&self) -> impl ExactSizeIterator<Item = &Arc<Library>> {
        self.libraries.values()
    }

    pub(crate) fn count(&self) -> usize {
        self.by_name.size()
    }

    /// The library that defines a function, and the function's index in it.
    pub(crate) fn find(&self, function: &[u8]) -> Option<&(Arc<Library>, usize)> {
        self.by_name.get(function).or_else(|| self.by_name.get(&function.to_ascii_lowercase()))
    }

    /// Adds a library. `replaces`: overwrite an existing library of the same name.
    pub(crate) fn add(&mut self, library: Arc<Library>, replaces: bool) -> Result<(), Error> {
        let old = self.libraries.get(&library.name);
        if old.is_some() && !replaces {
            return Err(Error::Owned(format!("ERR Library '{}' already exists", library.name)));
        }
        let is_old = |of: &Arc<Library>| old.is_some_and(|old| Arc::ptr_eq(of, old));
        let taken = |function: &&Function| {
            self.by_name.get(&function.name.as_bytes().to_ascii_lowercase()).is_some_and(|(of, _)| !is_old(of))
        };
        if let Some(function) = library.functions.iter().find(taken) {
            return Err(Error::Owned(format!("ERR Function {} already exists", function.name)));
        }
        let _replaced = self.remove(&library.name.clone());
        self.insert(library);
        Ok(())
    }

    fn insert(&mut self, library: Arc<Library>) {
        for (at, function) in library.functions.iter().enumerate() {
            self.by_name.insert_mut(function.name.as_bytes().to_ascii_lowercase(), (library.clone(), at));
        }
        self.bytes += library.code.len() + size_of::<Library>();
        self.libraries.insert_mut(library.name.clone(), library);
    }

    /// Removes a library; false: there is none of this name.
    pub(crate) fn remove(&mut self, name: &str) -> bool {
        let Some(library) = self.libraries.get(name).cloned() else { return false };
        self.libraries.remove_mut(name);
        self.bytes -= library.code.len() + size_of::<Library>();
        library.functions.iter().for_each(|function| _ = self.by_name.remove_mut(&function.name.as_bytes().to_ascii_lowercase()));
        true
    }

    pub(crate) fn has_library(&self, name: &str) -> bool {
        self.libraries.contains_key(name)
    }

    pub(crate) fn library(&self, name: &str) -> Option<&Arc<Library>> {
        self.libraries.get(name)
    }

    /// Bytes of all libraries, roughly.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }
}

/// The newest table, which all cores see.
pub(crate) type NewestFunctions = Newest<Functions>;
