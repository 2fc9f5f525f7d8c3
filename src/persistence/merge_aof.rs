//! `kvcore --merge-aof`: turns the segments of a stopped node into one file, which redis-server and releases up to 0.3.0 load.
//!
//! The merged file is synced before the manifest names it, and the segments are removed last. So an interrupted run loses nothing.

use super::check_aof::read_as_start;
use super::cut::cut_off;
use super::disk::{Disk, directory_of};
use super::interleave::{Span, merge};
use super::manifest::{Manifest, store};
use super::recovery::{Contents, recover};
use super::segment::{SegmentSeq, sets};
use super::windows::cut_to_prefix;
use kvconfig::structures::os_reason;
use std::fs::{self, File, TryLockError};
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::{Path, PathBuf};

/// Returns what to tell the user.
pub(crate) fn run(path: &Path) -> Result<String, String> {
    let shown = path.display();
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let stem = name
        .strip_suffix(".manifest")
        .ok_or_else(|| format!("{shown} is no manifest. Name a file such as appendonlydir/appendonly.aof.manifest."))?;
    let text = fs::read(path).map_err(|error| failure(path, &error))?;
    let mut manifest = Manifest::parse(&text).map_err(|error| error.messages().join("\n"))?;
    let directory = directory_of(path);
    let paths: Vec<PathBuf> = manifest.incremental().iter().map(|entry| entry.path(directory)).collect();
    let mut contents = Vec::new();
    for (entry, segment) in manifest.incremental().iter().zip(&paths) {
        contents.push(survey(segment, SegmentSeq(entry.seq), path)?);
    }
    let first: usize = sets(&contents, |own| (own.line, own.bytes))
        .take_while(|set| !set.iter().any(|own| own.windows.is_guarded()))
        .map(<[Contents]>::len)
        .sum();
    if first == contents.len() {
        return Ok(format!("Nothing to merge: redis-server loads {shown} as it is."));
    }
    let mut cuts = recover(&contents).map_err(|disagreement| disagreement.to_string())?.cuts;
    let borrowed: Vec<&Path> = paths.iter().map(PathBuf::as_path).collect();
    cut_to_prefix(&contents, &borrowed, &mut cuts).map_err(|error| failure(directory, &error))?;
    let mut told = String::new();
    let mut spans = Vec::new();
    for (own, segment) in contents.iter().zip(&paths).skip(first).rev() {
        let span = Span::of(segment, *cuts.get(&own.segment).unwrap_or(&own.bytes));
        if let Some(kept) = cut_off(&mut Disk, segment, span.range.end).map_err(|error| failure(segment, &error))? {
            told += &format!("A crash has left {} unfinished. Its end is kept in {}.\n", segment.display(), kept.display());
        }
        spans.insert(0, span);
    }
    // An interrupted run, or a crash, may have left a file with the next name.
    let merged = loop {
        let merged = manifest.merge_from(stem, first).ok_or("The manifest has no more sequence numbers.")?.path(directory);
        if !merged.exists() {
            break merged;
        }
    };
    write_merged(&spans, &merged).inspect_err(|_| _ = fs::remove_file(&merged)).map_err(|error| failure(&merged, &error))?;
    store(&mut Disk, directory, &name, &manifest).map_err(|error| error.to_string())?;
    for Span { path, .. } in &spans {
        fs::remove_file(path).map_err(|error| failure(path, &error))?;
    }
    Ok(format!("{told}Merged {} segments into {}.", spans.len(), merged.display()))
}

fn failure(path: &Path, error: &io::Error) -> String {
    format!("Can't merge the segments: {}: {}.", path.display(), os_reason(error))
}

fn survey(path: &Path, seq: SegmentSeq, manifest: &Path) -> Result<Contents, String> {
    let file = File::open(path).map_err(|error| failure(path, &error))?;
    if matches!(file.try_lock(), Err(TryLockError::WouldBlock)) {
        return Err(format!("A node is appending to {}. Stop it first.", path.display()));
    }
    let reading = file.metadata().and_then(|facts| read_as_start(path, 0..facts.len(), Some(seq)));
    let reading = reading.map_err(|error| failure(path, &error))?;
    match reading.damage.filter(|_| !reading.is_torn) {
        None => Ok(reading.contents),
        Some(damage) => Err(format!(
            "{} is corrupt at offset {}: {damage}. Make a backup of the directory, then run kvcore --check-aof --fix {}",
            path.display(),
            reading.contents.bytes,
            manifest.display()
        )),
    }
}

/// The file gets the permissions and the owner of the segments, so that the server can append to it also if root has run the tool.
fn write_merged(spans: &[Span], path: &Path) -> io::Result<()> {
    let facts = fs::metadata(&spans[0].path)?;
    let file = File::create(path)?;
    file.set_permissions(facts.permissions())?;
    let _only_root_may = fchown(&file, Some(facts.uid()), Some(facts.gid()));
    let mut out = BufWriter::with_capacity(1 << 20, &file);
    merge(spans, |bytes| out.write_all(bytes))?;
    out.into_inner()?.sync_all()
}
