//! Writes one shard's data at one moment as append-only files in Redis's format: the base, and the stream after it.

use crate::Trouble;
use crate::catalog::Plan;
use crate::commands::Commands;
use crate::object::Kind;
use crate::report::Progress;
use crate::store::Store;
use futures_util::StreamExt;
use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::path::Path;

pub(crate) const DIRECTORY: &str = "appendonlydir";
const BASE: &str = "appendonly.aof.1.base.rdb";
const LOG: &str = "appendonly.aof.1.incr.aof";
/// What a primary sends only to replicas, and not to its files.
const NOT_LOGGED: [&str; 5] = ["ping", "replconf", "publish", "spublish", "cluster"];

/// Makes [`DIRECTORY`] in `parent`. It has its manifest only when all is on disk.
pub(crate) async fn write(store: &Store, plan: &Plan<'_>, parent: &Path) -> Result<(), Trouble> {
    let directory = parent.join(DIRECTORY);
    let fault = |error: io::Error| format!("{} cannot be written: {error}", directory.display());
    fs::create_dir(&directory).map_err(fault)?;
    let mut progress = Progress::of_bytes("Downloading", plan.objects().map(|object| object.bytes).sum());

    let mut base = File::create(directory.join(BASE)).map_err(fault)?;
    let mut parts = store.get_all(&plan.base);
    while let Some((part, content)) = parts.next().await {
        base.write_all(content?.payload()).map_err(fault)?;
        progress.add(part.bytes);
    }
    base.sync_all().map_err(fault)?;

    let mut log = BufWriter::with_capacity(1 << 20, File::create(directory.join(LOG)).map_err(fault)?);
    let mut commands = Commands::starting_at(plan.start.offset);
    let mut written = 0;
    // The length before a MULTI that has no EXEC yet.
    let mut open_since = None;
    let objects: Vec<_> = plan.logs.iter().map(|(object, _)| *object).collect();
    let mut contents = store.get_all(&objects).zip(futures_util::stream::iter(&plan.logs));
    while let Some(((object, content), (_, offsets))) = contents.next().await {
        let Kind::Log(span) = object.name.kind else { unreachable!("a plan's logs are logs") };
        let content = content?;
        let piece = &content.payload()[(offsets.start - span.from) as usize..(offsets.end - span.from) as usize];
        commands.read(piece, |command| {
            if NOT_LOGGED.iter().any(|name| command.is(name)) {
                return Ok(());
            }
            if command.is("multi") || command.is("exec") {
                open_since = command.is("multi").then_some(written);
            }
            written += command.bytes.len() as u64;
            log.write_all(command.bytes).map_err(fault)
        })?;
        progress.add(object.bytes);
    }
    let log = log.into_inner().map_err(|error| fault(error.into_error()))?;
    log.set_len(open_since.unwrap_or(written)).and_then(|()| log.sync_all()).map_err(fault)?;

    let manifest = format!("file {BASE} seq 1 type b\nfile {LOG} seq 1 type i\n");
    write_synced(&directory.join("appendonly.aof.manifest"), &manifest)
        .and_then(|()| File::open(&directory)?.sync_all())
        .map_err(fault)
}

pub(crate) fn write_synced(path: &Path, text: &str) -> io::Result<()> {
    let mut file = File::create(path)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()
}
