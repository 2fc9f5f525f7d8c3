//! Writes one shard's data at one moment as append-only files in Redis's format: the base, and the stream after it.

use crate::Trouble;
use crate::catalog::Plan;
use crate::commands::Commands;
use crate::object::Kind;
use crate::private::Private;
use crate::report::Progress;
use crate::store::Store;
use crate::vocabulary::{NOT_LOGGED, Vocabulary};
use crate::writes::with_original_name;
use futures_util::StreamExt;
use kvshard::effects::write_command;
use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};

pub(crate) const DIRECTORY: &str = "appendonlydir";
const BASE: &str = "appendonly.aof.1.base.rdb";
const LOG: &str = "appendonly.aof.1.incr.aof";

/// A [`DIRECTORY`] that is being written. It has its manifest only when all is on disk.
pub(crate) struct Files {
    log: BufWriter<File>,
    written: u64,
    /// The database that [`Files::add`] has selected.
    database: u32,
    directory: PathBuf,
    private: Private,
}

/// Makes a private directory in `parent`, with the files of a plan.
pub(crate) async fn write(store: &Store, plan: &Plan<'_>, vocabulary: &Vocabulary, parent: &Path) -> Result<Private, Trouble> {
    let mut progress = Progress::of_bytes("Downloading", plan.objects().map(|object| object.bytes).sum());
    let mut files = Files::download(store, plan, Private::new(parent)?, &mut progress, |_| Ok(())).await?;
    let mut commands = Commands::starting_at(plan.start.offset);
    // The length before a MULTI that has no EXEC yet.
    let mut open_since = None;
    let objects: Vec<_> = plan.logs.iter().map(|(object, _)| *object).collect();
    let mut contents = store.get_all(&objects).zip(futures_util::stream::iter(&plan.logs));
    while let Some(((object, content), (_, offsets))) = contents.next().await {
        let Kind::Log(span) = object.name.kind else { unreachable!("a plan's logs are logs") };
        let content = content?;
        let piece = &content.payload()[(offsets.start - span.from) as usize..(offsets.end - span.from) as usize];
        commands.read(piece, |command| {
            let meaning = vocabulary.look_up(command.words());
            if NOT_LOGGED.contains(&meaning.name) {
                return Ok(());
            }
            if command.is("multi") || command.is("exec") {
                open_since = command.is("multi").then_some(files.written);
            }
            match meaning.is_renamed {
                true => files.encode(with_original_name(command.words(), meaning).args().iter()),
                false => files.append(command.bytes),
            }
        })?;
        progress.add(object.bytes);
    }
    files.written = open_since.unwrap_or(files.written);
    files.finish()
}

impl Files {
    /// Has the plan's base, whose parts `inspect` sees too, and an empty log.
    pub(crate) async fn download(
        store: &Store,
        plan: &Plan<'_>,
        private: Private,
        progress: &mut Progress,
        mut inspect: impl FnMut(&[u8]) -> Result<(), Trouble>,
    ) -> Result<Files, Trouble> {
        let files = Files::new(private)?;
        let fault = |error| unwritable(&files.directory, &error);
        let mut base = File::create(files.directory.join(BASE)).map_err(fault)?;
        let mut parts = store.get_all(&plan.base);
        while let Some((part, content)) = parts.next().await {
            let content = content?;
            inspect(content.payload())?;
            base.write_all(content.payload()).map_err(fault)?;
            progress.add(part.bytes);
        }
        base.sync_all().map_err(fault)?;
        Ok(files)
    }

    /// Has an empty log.
    pub(crate) fn with_same_base(&self, private: Private) -> Result<Files, Trouble> {
        let files = Files::new(private)?;
        let [from, to] = [self, &files].map(|files| files.directory.join(BASE));
        fs::hard_link(&from, &to).or_else(|_| fs::copy(&from, &to).map(drop)).map_err(|error| unwritable(&to, &error))?;
        Ok(files)
    }

    fn new(private: Private) -> Result<Files, Trouble> {
        let directory = private.data().join(DIRECTORY);
        let log = fs::create_dir(&directory).and_then(|()| File::create(directory.join(LOG)));
        let log = BufWriter::with_capacity(1 << 20, log.map_err(|error| unwritable(&directory, &error))?);
        Ok(Files { log, written: 0, database: 0, directory, private })
    }

    pub(crate) fn add<'a>(&mut self, database: u32, words: impl ExactSizeIterator<Item = &'a [u8]>) -> Result<(), Trouble> {
        if std::mem::replace(&mut self.database, database) != database {
            self.encode([b"SELECT", database.to_string().as_bytes()].into_iter())?;
        }
        self.encode(words)
    }

    fn encode<'a>(&mut self, words: impl ExactSizeIterator<Item = &'a [u8]>) -> Result<(), Trouble> {
        let mut bytes = Vec::new();
        write_command(&mut bytes, words);
        self.append(&bytes)
    }

    fn append(&mut self, bytes: &[u8]) -> Result<(), Trouble> {
        self.written += bytes.len() as u64;
        self.log.write_all(bytes).map_err(|error| unwritable(&self.directory, &error))
    }

    pub(crate) fn finish(self) -> Result<Private, Trouble> {
        let fault = |error| unwritable(&self.directory, &error);
        let log = self.log.into_inner().map_err(|error| fault(error.into_error()))?;
        log.set_len(self.written).and_then(|()| log.sync_all()).map_err(fault)?;
        let manifest = format!("file {BASE} seq 1 type b\nfile {LOG} seq 1 type i\n");
        write_synced(&self.directory.join("appendonly.aof.manifest"), &manifest).map_err(fault)?;
        File::open(&self.directory).and_then(|directory| directory.sync_all()).map_err(fault)?;
        Ok(self.private)
    }
}

pub(crate) fn unwritable(path: &Path, error: &io::Error) -> Trouble {
    format!("{} cannot be written: {error}", path.display())
}

pub(crate) fn write_synced(path: &Path, text: &str) -> io::Result<()> {
    let mut file = File::create(path)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()
}
