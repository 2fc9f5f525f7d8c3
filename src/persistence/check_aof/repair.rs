//! What `--check-aof` knows beyond redis-check-aof: the rules by which a node's start refuses or cuts files, and how to cut several
//! files at once.

use super::{Check, Stop};
use crate::persistence::aof_reader::{AofItem, AofReader, End};
use crate::persistence::cut::cut_off;
use crate::persistence::disk::Disk;
use crate::persistence::rdb_input::header_fields;
use crate::persistence::recovery::{Contents, Survey, recover};
use crate::persistence::segment::SegmentSeq;
use crate::persistence::windows::cut_to_prefix;
use kvconfig::structures::os_reason;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::ops::Range;
use std::path::{Path, PathBuf};

const CHUNK_BYTES: u64 = 1 << 20;

/// A file that was checked.
pub(crate) struct Checked {
    /// As printed.
    pub name: String,
    pub path: PathBuf,
    pub size: u64,
    /// The length to which the file is to be cut.
    pub end: u64,
    /// The file's contents up to `end`. `None` unless it is an incremental file that was checked by the rules of a node's start.
    pub contents: Option<Contents>,
}

impl Checked {
    fn contents_after_cut(&self) -> Option<Contents> {
        self.contents.clone().map(|contents| Contents { is_to_be_cut: self.end < self.size, ..contents })
    }
}

/// A file as a start reads it.
pub(crate) struct Reading {
    /// The file's contents up to the first damage.
    pub contents: Contents,
    pub damage: Option<String>,
    /// The damage is an unfinished end.
    pub is_torn: bool,
}

/// Reads the commands in `range` of a file. `segment`: its number in the manifest, if that is known.
pub(crate) fn read_as_start(path: &Path, range: Range<u64>, segment: Option<SegmentSeq>) -> io::Result<Reading> {
    let mut file = File::open(path)?;
    file.seek(SeekFrom::Start(range.start))?;
    let (mut file, mut chunk) = (file.take(range.end - range.start), Vec::new());
    let mut reader = AofReader::at(range.start).with_annotations();
    let mut survey = segment.map_or_else(Survey::of_unknown_segment, Survey::new);
    // The end of the latest whole block, or of a command or annotation outside one; `begun`: the beginning of the latest.
    let mut whole = range.start;
    let mut is_torn = false;
    let (end, damage) = loop {
        let begun;
        let surveyed = match reader.next() {
            Ok(AofItem::Command(command)) => {
                begun = command.transaction.unwrap_or(command.offset);
                whole = if command.transaction.is_none() || command.args.is(0, "exec") { command.end } else { begun };
                survey.command(&command)
            }
            Ok(AofItem::Annotation(annotation)) => {
                begun = annotation.transaction.unwrap_or(annotation.offset);
                whole = annotation.transaction.unwrap_or(annotation.end);
                survey.annotation(&annotation)
            }
            Ok(AofItem::NeedMore | AofItem::Preamble) => {
                chunk.clear();
                if file.by_ref().take(CHUNK_BYTES).read_to_end(&mut chunk)? > 0 {
                    reader.feed(&chunk);
                    continue;
                }
                is_torn = !matches!(reader.finish(), Ok(End::Whole { .. }));
                break (whole, is_torn.then(|| "unexpected end of file".to_owned()));
            }
            Err(corrupt) => break (whole, Some(corrupt.fault.to_string())),
        };
        if let Err(damage) = surveyed {
            break (begun, Some(damage.to_string()));
        }
    };
    Ok(Reading { contents: survey.finish(end), damage, is_torn })
}

impl Check<'_> {
    /// Refuses a timestamp from before the base was written. Only a base in RDB format records that time.
    pub(super) fn check_coverage(&mut self, base: Option<PathBuf>, files: &[Checked]) -> Result<(), Stop> {
        let to = self.to_timestamp;
        let created = base.iter().flat_map(|base| header_fields(base)).find(|(name, _)| name == b"ctime");
        let is_covered = match created.and_then(|(_, seconds)| kvshard::number::parse_i64(&seconds)) {
            Some(created) => created <= to,
            None => files.iter().all(|file| file.end == file.size),
        };
        if is_covered || self.has_earlier_timestamp {
            return Ok(());
        }
        self.stop(&format!("The AOF has nothing before timestamp {to}: its base is newer, aborting...\n"))
    }

    /// Also cuts the commands that depend on data which other files have lost, or are about to lose.
    pub(super) fn cut_dependents(&mut self, files: &mut [Checked]) -> Result<(), Stop> {
        let contents: Vec<Contents> = files.iter().filter_map(Checked::contents_after_cut).collect();
        let paths: Vec<&Path> = files.iter().filter(|file| file.contents.is_some()).map(|file| &*file.path).collect();
        let mut recovery = recover(&contents).or_else(|disagreement| self.stop(&format!("{disagreement}\n")))?;
        cut_to_prefix(&contents, &paths, &mut recovery.cuts)
            .or_else(|error| self.stop(&format!("Failed to read from AOF: {}, aborting...\n", os_reason(&error))))?;
        if !recovery.has_lost_bytes && !self.fix && self.to_timestamp == 0 {
            // Any start drops what the process was just writing when it died.
            return Ok(());
        }
        for file in files {
            let Some(&offset) = file.contents.as_ref().and_then(|contents| recovery.cuts.get(&contents.segment)) else {
                continue;
            };
            self.say(&format!("AOF {} goes on, at offset {offset}, from what other files have lost\n", file.name));
            if !self.fix && self.to_timestamp == 0 {
                return self.stop(&format!("AOF {} is not valid. Use the --fix option to try fixing it.\n", file.name));
            }
            file.end = offset;
        }
        Ok(())
    }

    /// Cuts the files that are to be shorter, after one question. The last is cut first, like a start does it.
    pub(super) fn cut_all(&mut self, files: &[Checked]) -> Result<(), Stop> {
        let (files, to): (Vec<&Checked>, _) = (files.iter().filter(|file| file.end < file.size).collect(), self.to_timestamp);
        if to == 0 && !files.is_empty() {
            for Checked { name, size, end, .. } in &files {
                self.say(&format!(
                    "This will shrink the AOF {name} from {size} bytes, with {} bytes, to {end} bytes\n",
                    size - end
                ));
            }
            if !self.confirmed() {
                return self.stop("Aborting...\n");
            }
        }
        for Checked { name, path, end, .. } in files.into_iter().rev() {
            match cut_off(&mut Disk, path, *end) {
                Ok(kept) => kept.iter().for_each(|kept| eprintln!("What is cut off {name} is kept in {}", kept.display())),
                Err(error) => return self.stop(&format!("Failed to truncate AOF {name}: {}\n", os_reason(&error))),
            }
            self.say(&match to {
                0 => format!("Successfully truncated AOF {name}\n"),
                to => format!("Successfully truncated AOF {name} to timestamp {to}\n"),
            });
        }
        Ok(())
    }
}
