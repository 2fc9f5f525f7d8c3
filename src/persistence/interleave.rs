//! Reads the segments of several cores as one log.
//!
//! Sets follow each other. Within one, the [windows](super::windows) come by their numbers. Other commands follow these, in the order
//! of the files: somebody has appended them, or the set has no windows.

use super::aof_reader::{Annotation, AofItem, AofReader};
use super::segment::{Line, sets};
use super::windows::{Opening, ends_window};
use kvshard::effects::select;
use kvshard::number::{parse_i64, parse_u64};
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Take};
use std::ops::Range;
use std::path::{Path, PathBuf};

const CHUNK_BYTES: u64 = 64 << 10;

/// A part of a file, which begins and ends between two windows or commands.
pub(crate) struct Span {
    pub path: PathBuf,
    pub range: Range<u64>,
}

impl Span {
    pub(crate) fn of(path: &Path, bytes: u64) -> Span {
        Span { path: path.to_owned(), range: 0..bytes }
    }
}

/// Where the reader of a segment stands in the order of its set.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Turn {
    /// The number of the current window: 0 before the first window, and `u64::MAX` for commands after the last.
    window: u64,
    is_inside: bool,
}

impl Turn {
    /// Returns true if the annotation begins a window, before which other segments may have their turn.
    #[inline]
    pub(crate) fn note_line(&mut self, line: &[u8]) -> bool {
        if let Some(Opening { number, .. }) = Opening::parse(line) {
            *self = Turn { window: number, is_inside: true };
            return true;
        }
        self.is_inside &= self.is_in_tail() || !ends_window(line);
        false
    }

    /// Call this before each item. True: the next one is the first command behind the windows, so the other segments come first.
    #[inline]
    pub(crate) fn meets_tail(&mut self, reader: &AofReader) -> bool {
        let meets = !self.is_inside && reader.is_at_command();
        if meets {
            *self = Turn { window: u64::MAX, is_inside: true };
        }
        meets
    }

    pub(crate) fn is_in_tail(self) -> bool {
        self.window == u64::MAX
    }
}

struct Cursor {
    file: Take<File>,
    reader: AofReader,
    turn: Turn,
    /// The line that opens the segment's next window, with its range. It has been read, and is passed on at the segment's next
    /// turn.
    opening: Option<(Vec<u8>, Range<u64>)>,
}

/// Passes the commands and annotations of `spans`, which are in the manifest's order, to `take`, each with the index of its span.
pub(crate) fn read_in_order(spans: &[Span], mut take: impl FnMut(usize, &AofItem<'_>) -> io::Result<()>) -> io::Result<()> {
    let lines = Vec::from_iter(spans.iter().map(|span| Line::of_file(&span.path)).enumerate());
    let mut chunk = Vec::new();
    for set in sets(&lines, |(at, line)| (*line, spans[*at].range.end)) {
        let mut cursors = set.iter().map(|(at, _)| Ok((*at, Cursor::open(&spans[*at])?))).collect::<io::Result<Vec<_>>>()?;
        while let Some(next) = (0..cursors.len()).min_by_key(|next| cursors[*next].1.turn) {
            let (at, cursor) = &mut cursors[next];
            if !cursor.read_turn(&mut chunk, |item| take(*at, item))? {
                cursors.remove(next);
            }
        }
    }
    Ok(())
}

impl Cursor {
    fn open(Span { path, range }: &Span) -> io::Result<Cursor> {
        let mut file = File::open(path)?;
        file.seek(SeekFrom::Start(range.start))?;
        let reader = AofReader::at(range.start).with_annotations();
        Ok(Cursor { file: file.take(range.end - range.start), reader, turn: Turn::default(), opening: None })
    }

    /// Passes on items up to the next window, or up to the commands after the last window. Returns false if the span has ended.
    fn read_turn(&mut self, chunk: &mut Vec<u8>, mut take: impl FnMut(&AofItem<'_>) -> io::Result<()>) -> io::Result<bool> {
        if let Some((line, Range { start, end })) = self.opening.take() {
            take(&AofItem::Annotation(Annotation { offset: start, end, line: &line, transaction: None }))?;
        }
        while !self.turn.meets_tail(&self.reader) {
            match self.reader.next().map_err(|corrupt| io::Error::other(corrupt.fault.to_string()))? {
                AofItem::Annotation(annotation) if self.turn.note_line(annotation.line) => {
                    self.opening = Some((annotation.line.to_vec(), annotation.offset..annotation.end));
                    break;
                }
                AofItem::NeedMore | AofItem::Preamble => {
                    chunk.clear();
                    if self.file.by_ref().take(CHUNK_BYTES).read_to_end(chunk)? == 0 {
                        return if self.file.limit() == 0 { Ok(false) } else { Err(io::ErrorKind::UnexpectedEof.into()) };
                    }
                    self.reader.feed(chunk);
                }
                item => take(&item)?,
            }
        }
        Ok(true)
    }
}

/// Like [`read_in_order`], but passes each command with its database, and drops SELECT. `dbs`: by span, the database at its beginning.
pub(crate) fn read_with_databases(
    spans: &[Span],
    mut dbs: Vec<usize>,
    mut take: impl FnMut(usize, &AofItem<'_>) -> io::Result<()>,
) -> io::Result<()> {
    read_in_order(spans, |at, item| match item {
        AofItem::Command(command) if command.args.is(0, "select") => {
            let db = command.args.get(1).and_then(parse_u64).ok_or_else(|| io::Error::other("SELECT names no database"))?;
            dbs[at] = db as usize;
            Ok(())
        }
        _ => take(dbs[at], item),
    })
}

/// Passes `spans` to `write` as the text of one file that any server loads. Of the annotations it has only the timestamps.
pub(crate) fn merge(spans: &[Span], mut write: impl FnMut(&[u8]) -> io::Result<()>) -> io::Result<()> {
    let mut selected = None;
    let mut latest = i64::MIN;
    let mut text = Vec::new();
    read_with_databases(spans, vec![0; spans.len()], |db, item| match item {
        AofItem::Command(command) => {
            text.clear();
            select(db, &mut selected, &mut text);
            write(&text)?;
            write(command.raw)
        }
        AofItem::Annotation(Annotation { line, transaction: None, .. })
            if let Some(seconds) = line.strip_prefix(b"#TS:").and_then(parse_i64) =>
        {
            latest = latest.max(seconds);
            write(format!("#TS:{latest}\r\n").as_bytes())
        }
        _ => Ok(()),
    })
}
