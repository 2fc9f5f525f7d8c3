//! Repairs the incremental files before they are loaded: after a crash each may have lost its tail, and an operation over several shards
//! may be in some of them only.
//!
//! Every file is scanned, several in parallel. Then
//!
//! 1. an incomplete tail is truncated (`aof-load-truncated yes`). Redis truncates only the last file, as it writes to one at a
//!    time. A killed kvcore can leave a torn tail in as many files as it had cores, so each core's last non-empty file may have
//!    one, but no other file. The same files may have a corrupt tail, up to `aof-load-corrupt-tail-max-size`;
//! 2. what follows a lost [window](crate::persistence::windows) is truncated from the other files;
//! 3. each segment gets the line that a shutdown would have written, so that no later start takes an edit for this crash.
//!
//! Whatever is truncated is [kept](crate::persistence::cut).
//!
//! Segments may be preallocated, so trailing zeros are not part of a file. After a complete command they are truncated even with
//! `aof-load-truncated no`, as no data is lost.

use super::LoadError;
use super::aof::{AofLocation, Subject};
use super::edits::check_order;
use super::fatal;
use super::{rdb, resumption};
use crate::core::shared::Node;
use crate::exchange::peers::Resumption;
use crate::observe::log;
use crate::observe::watchdog::{self, Importance};
use crate::persistence::aof_reader::{AofItem, AofReader, Corrupt, End};
use crate::persistence::checkpoint::{self, Latest, PROMOTED};
use crate::persistence::cut::{cut_off, cut_off_in_place, without_zeros};
use crate::persistence::digests::BaseDigest;
use crate::persistence::disk::{FileLayer, is_full};
use crate::persistence::manifest::{Entry, Manifest};
use crate::persistence::recovery::{Contents, Recovery, Survey, recover};
use crate::persistence::segment::{SETTLED, SegmentSeq};
use crate::persistence::windows;
use crossbeam_channel::RecvTimeoutError;
use kvconfig::Config;
use kvconfig::structures::os_reason;
use kvreplication::majority::saved::{Found, Saved};
use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The result of scanning one file.
struct Surveyed<'p> {
    subject: Subject<'p>,
    /// The file's size on disk.
    bytes: u64,
    end: End,
    contents: Contents,
    /// Set if `end` is not the file's end, but the last good offset before a fault.
    corrupt_tail: Option<CorruptTail>,
}

#[derive(Clone, Copy)]
struct CorruptTail {
    cause: Corrupt,
    /// From the last good offset on, without trailing zeros.
    bytes: u64,
}

/// What the repaired files say. See [`Loaded`](super::Loaded).
#[derive(Default)]
pub(super) struct Repaired {
    pub segments: Vec<Contents>,
    pub found: Found,
    pub may_be_edited: bool,
    pub resumption: Option<Resumption>,
}

/// Repairs the incremental files of `manifest`.
pub(super) fn repair(
    disk: &mut impl FileLayer,
    node: &Node,
    config: &Config,
    location: &AofLocation,
    manifest: &Manifest,
    member: Option<&Saved>,
) -> Result<Repaired, LoadError> {
    let mut contents = Vec::new();
    let mut subjects = Vec::new();
    let files = survey_all(node, location, manifest.incremental(), config.aof_load_corrupt_tail_max_size)?;
    let ends: Vec<_> = files.iter().map(|file| (file.bytes, file.end, file.corrupt_tail)).collect();
    for file in files {
        contents.push(file.contents);
        subjects.push(file.subject);
    }
    for (at, (bytes, end, corrupt_tail)) in ends.into_iter().enumerate() {
        let was_being_settled = contents[at].after.is_some() && bytes - contents[at].bytes <= SETTLED.len() as u64;
        let may_be_cut = was_being_settled || contents[at].may_be_cut(&contents[at + 1..]);
        match corrupt_tail {
            None => cut_tail(disk, config, &subjects[at], bytes, end, may_be_cut)?,
            Some(tail) if may_be_cut => cut_corrupt_tail(disk, &subjects[at], tail, contents[at].bytes)?,
            Some(tail) => return subjects[at].corrupt(tail.cause),
        }
    }
    let paths: Vec<_> = subjects.iter().map(|subject| &*subject.path).collect();
    let mut recovery = decide(location, &contents, &paths)?;
    let (base, base_digest) = match manifest.base().map(|base| (base, base.path(&location.directory))) {
        None => (None, BaseDigest::default()),
        Some((_, path)) if rdb::is_edited(config, &path) => (None, BaseDigest::EDITED),
        // Any other base may go on with commands.
        Some((base, path)) => (rdb::position_of(&path).filter(|_| base.name.ends_with(b".rdb")), BaseDigest::of(base.seq, &path)),
    };
    let of_leader = member
        .and_then(|_| resumption::of_leader(location, base_digest, &contents, &paths))
        // The rule for crashes must not cut below that position.
        .map(|latest| Latest { is_exact: latest.is_exact && recovery.cuts.is_empty(), ..latest });
    let of_checkpoint = checkpoint::latest((base, base_digest), &contents, &recovery);
    let mut latest = of_leader.into_iter().chain(of_checkpoint).max_by_key(|latest| latest.position.offset);
    let estimate = resumption::estimate(latest.as_ref(), &contents);
    if let Some(latest) = latest.as_mut().filter(|latest| !latest.is_exact && resumption::rewinds(node, config, member, latest)) {
        log::notice(&format!(
            "The AOF goes back to its checkpoint at replication offset {}. The master sends the rest again.",
            latest.position.offset
        ));
        recovery = Recovery { cuts: latest.cuts.clone(), ..Recovery::default() };
        latest.is_exact = true;
    }
    for (operation, segment) in &recovery.incomplete {
        let (operation, segment) = (operation.0, segment.0);
        log::warning(&format!(
            "Operation {operation} had a part in segment {segment}, which the manifest no longer names or which was shortened: it stays incomplete"
        ));
    }
    for (contents, subject) in contents.iter().zip(&subjects) {
        let bytes = recovery.cuts.get(&contents.segment).unwrap_or(&contents.bytes);
        check_order(&node.registry, subject, *bytes, &recovery.completions_of(contents.segment))?;
    }
    // If the process was killed, a file's tail may be in the page cache only. Other files are about to be completed from it, and
    // the node will append to later ones: a power failure must not lose this tail and keep those writes.
    for subject in &subjects {
        File::open(&subject.path).and_then(|file| disk.sync(&file)).or_else(|error| subject.unreadable(&error))?;
    }
    // Directory entries may be unsynced too: a power failure must not restore the previous manifest.
    for directory in [&location.directory, Path::new(".")] {
        let fails = |error| fatal(format!("Fail to fsync AOF directory {}: {}", directory.display(), os_reason(&error)));
        disk.sync_directory(directory).or_else(fails)?;
    }
    apply(disk, config, &recovery, &contents, &subjects)?;
    if let Some(last) = subjects.last()
        && !node.replication.is_replica()
        && latest.as_ref().is_some_and(|latest| latest.is_refetchable)
    {
        append(disk, last, PROMOTED.to_vec())?;
    }
    let latest_offset = latest.as_ref().map(|latest| latest.position.offset);
    let exact = latest.filter(|latest| latest.is_exact).map(|latest| latest.position);
    for (own, entry) in contents.iter_mut().zip(manifest.incremental()) {
        if recovery.cuts.contains_key(&own.segment) || !recovery.completions_of(own.segment).is_empty() {
            *own = survey(node, location, entry)?.contents;
        }
    }
    for own in windows::unclosed(&contents) {
        let at = contents.partition_point(|earlier| earlier.segment < own.segment);
        append_if_room(disk, &subjects[at], windows::whole_to(windows::last_number(&contents)))?;
    }
    let after_crash = || resumption::after_crash(config, location, base_digest, &contents, &paths);
    Ok(Repaired {
        found: Found { exact, estimate, is_append_only: true },
        may_be_edited: !resumption::are_unedited(location, base_digest, &contents, &paths, latest_offset),
        resumption: if node.replication.is_replica() { None } else { exact.map(Into::into).or_else(after_crash) },
        segments: contents,
    })
}

fn decide(location: &AofLocation, contents: &[Contents], paths: &[&Path]) -> Result<Recovery, LoadError> {
    let manifest = location.manifest.display();
    let mut recovery = recover(contents).or_else(|disagreement| {
        fatal(format!("{disagreement}. One of the append only files of {manifest} is not what was written"))
    })?;
    windows::cut_to_prefix(contents, paths, &mut recovery.cuts).or_else(|error| {
        fatal(format!("Unrecoverable error reading the append only files of {manifest}: {}", os_reason(&error)))
    })?;
    Ok(recovery)
}

/// Fails if a start would repair the incremental files of `manifest`.
pub(super) fn verify(node: &Node, location: &AofLocation, manifest: &Manifest) -> Result<(), LoadError> {
    let files = survey_all(node, location, manifest.incremental(), 0)?;
    let contents: Vec<_> = files.iter().map(|file| file.contents.clone()).collect();
    let paths: Vec<_> = files.iter().map(|file| &*file.subject.path).collect();
    if decide(location, &contents, &paths).is_ok_and(|recovery| recovery.cuts.is_empty() && recovery.completions.is_empty()) {
        return Ok(());
    }
    let path = location.manifest.display();
    fatal(format!(
        "The append only files of {path} are incomplete, and preload-file changes no file. Make a backup of the directory, then run \
         kvcore --check-aof --fix {path}"
    ))
}

/// Truncates and completes the files, in an order that gives the next startup the same result if this one is interrupted.
///
/// Truncation comes first, since a completed file looks as if it had lost less. It goes from the last file to the first, since
/// the reason to truncate a core's later file may be a block in its earlier one.
fn apply(
    disk: &mut impl FileLayer,
    config: &Config,
    recovery: &Recovery,
    contents: &[Contents],
    subjects: &[Subject<'_>],
) -> Result<(), LoadError> {
    for (contents, subject) in contents.iter().zip(subjects).rev() {
        if let Some(&offset) = recovery.cuts.get(&contents.segment) {
            let name = &subject.name;
            if !config.aof_load_truncated && recovery.has_lost_bytes {
                return fatal(format!(
                    "The append only file {name} goes on, at offset {offset}, from what other files have lost. Set the 'aof-load-truncated' \
                     configuration option to yes to have it cut there. {}",
                    subject.remedy()
                ));
            }
            log::warning(&format!(
                "!!! Truncating the AOF {name} at offset {offset}: it goes on from what other files have lost !!!"
            ));
            truncate(disk, subject, offset)?;
        }
    }
    for (contents, subject) in contents.iter().zip(subjects) {
        let completions = recovery.completions_of(contents.segment);
        if !completions.is_empty() {
            let mut bytes = Vec::new();
            for completion in &completions {
                completion.write(&mut bytes);
            }
            append(disk, subject, bytes)?;
            let (name, count) = (&subject.name, completions.len());
            log::warning(&format!("AOF {name}: completed {count} operations from the files of other cores"));
        }
    }
    let is_emptied = |contents: &Contents| recovery.cuts.get(&contents.segment) == Some(&contents.head_bytes);
    let is_unsettled = |contents: &Contents| contents.after.is_some() && !is_emptied(contents);
    for (_, subject) in contents.iter().zip(subjects).filter(|(contents, _)| is_unsettled(contents)) {
        append_if_room(disk, subject, SETTLED.to_vec())?;
    }
    Ok(())
}

/// For a line that only guards against later damage, so that a full disk is no reason not to start.
fn append_if_room(disk: &mut impl FileLayer, subject: &Subject<'_>, line: Vec<u8>) -> Result<(), LoadError> {
    try_append(disk, &subject.path, line).or_else(|error| if is_full(&error) { Ok(()) } else { not_completed(subject, &error) })
}

/// Scans all files, as many in parallel as there are CPUs. Fails if their corrupt tails together exceed `corrupt_bytes_max`.
fn survey_all<'p>(
    node: &Node,
    location: &'p AofLocation,
    entries: &[Entry],
    corrupt_bytes_max: u64,
) -> Result<Vec<Surveyed<'p>>, LoadError> {
    let (next, threads) = (AtomicUsize::new(0), crate::wait::threads().min(entries.len()));
    let work = || {
        let mut surveyed = Vec::new();
        while let Some((at, entry)) = {
            let at = next.fetch_add(1, Ordering::Relaxed);
            entries.get(at).map(|entry| (at, entry))
        } {
            surveyed.push((at, survey(node, location, entry)?));
        }
        Ok(surveyed)
    };
    let parts: Vec<Result<Vec<(usize, Surveyed<'p>)>, LoadError>> = std::thread::scope(|scope| {
        // If the system has no thread to spare, this one scans all files.
        let (running, ended) = crossbeam_channel::bounded::<()>(0);
        let start = |running| {
            std::thread::Builder::new().name("kvcore-scan".to_owned()).spawn_scoped(scope, move || {
                let _running = running;
                let _watch = watchdog::watch_work(Importance::Auxiliary, || true);
                work()
            })
        };
        let others: Vec<_> = std::iter::repeat_n(running, threads.saturating_sub(1)).flat_map(start).collect();
        let own = work();
        // Waking up shows the watchdog that this thread is not the one that is stuck.
        while crate::wait::receive_within(&ended, watchdog::BEAT_INTERVAL) == Err(RecvTimeoutError::Timeout) {}
        others.into_iter().map(|other| other.join().expect("reading does not panic")).chain([own]).collect()
    });
    let mut all = Vec::with_capacity(entries.len());
    for part in parts {
        all.extend(part?);
    }
    all.sort_by_key(|(at, _)| *at);
    let mut corrupt_bytes = 0;
    for (_, file) in &all {
        let Some(tail) = file.corrupt_tail else { continue };
        corrupt_bytes += tail.bytes;
        if corrupt_bytes > corrupt_bytes_max {
            return file.subject.corrupt(tail.cause);
        }
    }
    Ok(all.into_iter().map(|(_, surveyed)| surveyed).collect())
}

fn survey<'p>(node: &Node, location: &'p AofLocation, entry: &Entry) -> Result<Surveyed<'p>, LoadError> {
    let subject = Subject::of(location, entry);
    let mut source = subject.open()?;
    let bytes = source.len;
    let written =
        File::open(&subject.path).and_then(|file| without_zeros(&file, bytes)).or_else(|error| subject.unreadable(&error))?;
    source.limit(written);
    let mut survey = Survey::new(SegmentSeq(entry.seq));
    let mut reader = AofReader::new().with_annotations();
    let fault = 'file: loop {
        let chunk = source.next()?;
        if chunk.is_empty() {
            break None;
        }
        if node.shutdown.is_requested() {
            return Err(LoadError::NodeEnds);
        }
        reader.feed(chunk);
        loop {
            let item = match reader.next() {
                Ok(item) => item,
                Err(corrupt) => break 'file Some(corrupt),
            };
            let (surveyed, offset) = match item {
                AofItem::Command(command) => (survey.command(&command), command.offset),
                AofItem::Annotation(annotation) => (survey.annotation(&annotation), annotation.offset),
                AofItem::NeedMore => break,
                // Not a kvcore segment: its tail is checked when it is loaded.
                AofItem::Preamble => {
                    let end = End::Whole { offset: bytes };
                    return Ok(Surveyed { subject, bytes, end, contents: survey.finish(bytes), corrupt_tail: None });
                }
            };
            surveyed.or_else(|damage| subject.damaged(&damage, offset))?;
        }
    };
    let truncated = reader.truncated();
    let ending = fault.map_or_else(|| reader.finish(), Err);
    let end = ending.unwrap_or(truncated);
    let (End::Whole { offset } | End::Truncated { offset, .. }) = end;
    let corrupt_tail = ending.err().map(|cause| CorruptTail { cause, bytes: written - offset });
    Ok(Surveyed { subject, bytes, end, contents: survey.finish(offset), corrupt_tail })
}

fn append(disk: &mut impl FileLayer, subject: &Subject<'_>, bytes: Vec<u8>) -> Result<(), LoadError> {
    try_append(disk, &subject.path, bytes).or_else(|error| not_completed(subject, &error))
}

/// Appends all of `bytes` or, on a full disk, none.
fn try_append(disk: &mut impl FileLayer, path: &Path, bytes: Vec<u8>) -> io::Result<()> {
    let file = File::options().write(true).open(path)?;
    let end = file.metadata()?.len();
    let written = disk.write(&file, bytes, end).1;
    if written.as_ref().is_err_and(is_full) {
        file.set_len(end)?;
    }
    written.and_then(|()| disk.sync(&file))
}

fn not_completed(subject: &Subject<'_>, error: &io::Error) -> Result<(), LoadError> {
    fatal(format!("Can't complete the append only file {}: {}", subject.path.display(), os_reason(error)))
}

/// Truncates a file's incomplete tail or trailing zeros, if that is allowed.
pub(super) fn cut_tail(
    disk: &mut impl FileLayer,
    config: &Config,
    subject: &Subject<'_>,
    bytes: u64,
    end: End,
    may_be_cut: bool,
) -> Result<(), LoadError> {
    let name = &subject.name;
    let (offset, loses) = match end {
        End::Whole { offset } if offset == bytes => return Ok(()),
        End::Whole { offset } => (offset, false),
        End::Truncated { offset, in_transaction } => {
            if in_transaction {
                log::warning(&format!("Revert incomplete MULTI/EXEC transaction in AOF file {name}"));
            }
            (offset, true)
        }
    };
    if subject.location.is_read_only {
        return subject.damaged(&"it ends unexpectedly, and preload-file changes no file", offset);
    }
    if loses && !config.aof_load_truncated {
        return fatal(format!(
            "Unexpected end of file reading the append only file {name}, at offset {offset}. You can: 1) Make a backup of your AOF file, \
             then use kvcore --check-aof --fix {}. 2) Alternatively you can set the 'aof-load-truncated' configuration option to yes and \
             restart the server.",
            subject.to_fix().display()
        ));
    }
    if loses && !may_be_cut {
        return fatal(format!(
            "Fatal error: the truncated file is not the last file: {name} ends unexpectedly at offset {offset}. {}",
            subject.remedy()
        ));
    }
    if loses {
        log::warning(&format!("!!! Warning: short read while loading the AOF file {name}!!!"));
    }
    log::warning(&format!("!!! Truncating the AOF {name} at offset {offset} !!!"));
    truncate(disk, subject, offset)?;
    match loses {
        true => log::warning(&format!("AOF {name} loaded anyway because aof-load-truncated is enabled")),
        false => {
            log::warning(&format!("AOF {name} ended with zeros, as a preallocated file does after a crash: no command is lost"))
        }
    }
    Ok(())
}

fn cut_corrupt_tail(disk: &mut impl FileLayer, subject: &Subject<'_>, tail: CorruptTail, offset: u64) -> Result<(), LoadError> {
    log::warning(&format!(
        "!!! Truncating the AOF {} at offset {offset}: its last {} bytes are corrupt ({}), which aof-load-corrupt-tail-max-size allows !!!",
        subject.name, tail.bytes, tail.cause.fault
    ));
    truncate(disk, subject, offset)
}

fn truncate(disk: &mut impl FileLayer, subject: &Subject<'_>, offset: u64) -> Result<(), LoadError> {
    let name = &subject.name;
    let kept = match cut_off(disk, &subject.path, offset) {
        Err(error) if is_full(&error) => cut_off_in_place(disk, &subject.path, offset).map(|(kept, lost_bytes)| {
            if lost_bytes > 0 {
                log::warning(&format!(
                    "The disk is full: the last {lost_bytes} bytes that are cut off the AOF {name} are not kept"
                ));
            }
            Some(kept).filter(|kept| kept.exists())
        }),
        kept => kept,
    };
    let kept = kept.or_else(|error| fatal(format!("Error truncating the AOF file {name}: {}", os_reason(&error))))?;
    kept.iter().for_each(|kept| log::warning(&format!("What is cut off the AOF {name} is kept in {}", kept.display())));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::tests::Noting;
    use super::*;
    use crate::persistence::segment::{Line, SegmentEncoder};
    use crate::persistence::testing::Owned;
    use crate::simulation::node::bare_node;
    use crate::simulation::random::Random;
    use std::os::unix::fs::FileExt;

    /// Otherwise, after a kill, a power failure could restore the old manifest although startup has used the new one.
    #[test]
    fn a_start_has_the_files_and_their_names_on_disk() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let (stem, directory, mut files) = ("file".to_owned(), folder.path().to_owned(), Manifest::default());
        let entries = files.open_segments(&stem, 1, 1).expect("there are numbers left");
        std::fs::write(entries[0].path(&directory), "").expect("written");
        let (node, mut disk) = (bare_node(Default::default(), 1).0, Noting::default());
        let location = AofLocation { manifest: directory.join("file.manifest"), directory, stem, is_read_only: false };
        assert!(repair(&mut disk, &node, &Config::default(), &location, &files, None).is_ok());
        assert_eq!(disk.0, ["sync".to_owned(), format!("sync {}", folder.path().display()), "sync .".to_owned()]);
    }

    /// Otherwise the next startup may truncate the file, as if it depended on data that the previous file has lost.
    #[test]
    fn a_start_notes_that_the_files_before_a_file_are_whole() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let (stem, directory, mut files) = ("file".to_owned(), folder.path().to_owned(), Manifest::default());
        let (head, path) = (Line { core: 0, cores: 1 }.head(), |entry: &Entry| entry.path(folder.path()));
        let first = files.open_segments(&stem, 1, 1).expect("there are numbers left")[0].clone();
        let second = files.open_segments(&stem, 1, 1).expect("there are numbers left")[0].clone();
        std::fs::write(path(&first), &head).expect("written");
        let text = [head.clone(), Line::after(SegmentSeq(first.seq), head.len() as u64)].concat();
        std::fs::write(path(&second), &text).expect("written");
        let location = AofLocation { manifest: directory.join("file.manifest"), directory, stem, is_read_only: false };
        let node = bare_node(Default::default(), 1).0;
        for _start in 0..2 {
            assert!(repair(&mut Noting::default(), &node, &Config::default(), &location, &files, None).is_ok());
            assert_eq!(std::fs::read(path(&second)).expect("read"), [&text, SETTLED].concat());
        }
    }

    #[test]
    fn what_a_start_appends_is_synced() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let (stem, directory, mut files) = ("file".to_owned(), folder.path().to_owned(), Manifest::default());
        let entries = files.open_segments(&stem, 1, 2).expect("there are numbers left");
        let mut texts = [0, 1].map(|core| Line { core, cores: 2 }.head());
        let both = Owned::new(1, &[(1, "SET a 1"), (2, "SET b 1")]);
        both.with(|operation| SegmentEncoder::new(false).operation(0, operation, SegmentSeq(1), &mut texts[0]));
        for (entry, text) in entries.iter().zip(&texts) {
            std::fs::write(entry.path(&directory), text).expect("written");
        }
        let location = AofLocation { manifest: directory.join("file.manifest"), directory, stem, is_read_only: false };
        let node = bare_node(Default::default(), 1).0;
        let [completing, idle] = [(); 2].map(|()| {
            let mut disk = Noting::default();
            assert!(repair(&mut disk, &node, &Config::default(), &location, &files, None).is_ok());
            disk.0.len()
        });
        assert_eq!(completing, idle + 1);
    }

    /// Simulates a process that dies after the given number of writes and syncs. The last write is torn.
    struct Dying(usize);

    impl Dying {
        fn step(&mut self) -> io::Result<()> {
            self.0 = self.0.checked_sub(1).ok_or(io::ErrorKind::Other)?;
            Ok(())
        }
    }

    impl FileLayer for Dying {
        fn write(&mut self, file: &File, bytes: Vec<u8>, offset: u64) -> (Vec<u8>, io::Result<()>) {
            let outcome = self.step();
            let written = file.write_all_at(&bytes[..if outcome.is_ok() { bytes.len() } else { bytes.len() / 2 }], offset);
            (bytes, outcome.and(written))
        }

        fn sync(&mut self, _: &File) -> io::Result<()> {
            self.step()
        }

        fn sync_directory(&mut self, _: &Path) -> io::Result<()> {
            Ok(())
        }

        fn create(&mut self, path: &Path) -> io::Result<File> {
            File::create(path)
        }

        fn rename(&mut self, _: &Path, _: &Path) -> io::Result<()> {
            unreachable!("files are repaired in place")
        }
    }

    /// The segments left after a power failure, of three cores with three segments each, ordered by sequence number from 1.
    fn after_a_power_cut(random: &mut Random) -> Vec<Vec<u8>> {
        let (mut texts, mut is_synced) = (Vec::<Vec<u8>>::new(), [false; 9]);
        for first in [0, 3, 6] {
            for (core, at) in (first..first + 3).enumerate() {
                let mut text = Line { core, cores: 3 }.head();
                if first > 0 && random.chance(30) {
                    text.extend(Line::after(SegmentSeq(at as i64 - 2), texts[at - 3].len() as u64));
                } else {
                    (core..at).step_by(3).for_each(|earlier| is_synced[earlier] = true);
                }
                texts.push(text);
            }
            for id in 2 * first..2 * first + 6 {
                let set = format!("SET key {id}");
                let parts: Vec<_> = (first..first + 3).filter(|_| random.chance(60)).map(|at| (at as i64 + 1, &*set)).collect();
                let mut operation = Owned::new(id as u64, &parts);
                if random.chance(50) {
                    operation.redundancy = crate::persistence::legacy::spanning::Redundancy::None;
                }
                // The remaining operations depend on no earlier data, like MSET.
                if random.chance(50) {
                    operation.seen_bytes = [0].into_iter().chain(texts.iter().map(|text| text.len() as u64)).collect();
                }
                for (seq, _) in parts {
                    let text = &mut texts[seq as usize - 1];
                    operation.with(|operation| SegmentEncoder::new(false).operation(0, operation, SegmentSeq(seq), text));
                }
            }
        }
        let head = Line { core: 0, cores: 3 }.head().len();
        for (text, _) in texts.iter_mut().zip(is_synced).filter(|(_, is_synced)| !is_synced) {
            text.truncate(head + random.below(2 * text.len()));
        }
        texts
    }

    #[test]
    fn an_interrupted_start_makes_no_difference_to_the_next() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let (stem, directory, mut files) = ("file".to_owned(), folder.path().to_owned(), Manifest::default());
        let entries = files.open_segments(&stem, 1, 9).expect("there are numbers left");
        let paths: Vec<_> = entries.iter().map(|entry| entry.path(&directory)).collect();
        let location = AofLocation { manifest: directory.join("file.manifest"), directory, stem, is_read_only: false };
        let (node, config) = (bare_node(Default::default(), 1).0, Config::default());
        for seed in 0..60 {
            let texts = after_a_power_cut(&mut Random::new(seed));
            // Runs two startups; returns whether the first succeeds, and the files after the second.
            let starts = |steps| {
                for file in std::fs::read_dir(folder.path()).expect("listed") {
                    std::fs::remove_file(file.expect("listed").path()).expect("removed");
                }
                for (path, text) in paths.iter().zip(&texts) {
                    std::fs::write(path, text).expect("written");
                }
                let [first, second] =
                    [steps, usize::MAX].map(|steps| repair(&mut Dying(steps), &node, &config, &location, &files, None).is_ok());
                assert!(second, "seed {seed}, after {steps} steps");
                (first, paths.iter().map(|path| std::fs::read_to_string(path).expect("read")).collect::<Vec<_>>())
            };
            let (_, expected) = starts(usize::MAX);
            for (steps, (_, found)) in (0..).map(starts).take_while(|(got_through, _)| !got_through).enumerate() {
                assert_eq!(found, expected, "seed {seed}, after {steps} steps");
            }
        }
    }
}
