//! Counts the RESP2 replies from the target of a slot migration. Only error texts are kept.

use kvshard::number::parse_u64;

/// Longer lines are truncated to this many bytes.
const LINE_MAX: usize = 1 << 10;

#[derive(Default)]
pub(crate) struct Answers {
    /// The part of the current line received so far.
    line: Vec<u8>,
    /// Bytes of the current bulk string still to skip. Its trailing CRLF is read as an empty line.
    string: usize,
    /// Lines still expected for the current reply, not counting the next one.
    lines: usize,
}

impl Answers {
    /// Consumes `bytes` up to the end of the next reply. Returns `None` if the input runs out first.
    pub(crate) fn next(&mut self, bytes: &mut &[u8]) -> Option<Result<(), String>> {
        loop {
            let skipped = self.string.min(bytes.len());
            self.string -= skipped;
            *bytes = &bytes[skipped..];
            let end = memchr::memchr(b'\n', bytes);
            let part = bytes.split_off(..end.map_or(bytes.len(), |end| end + 1))?;
            self.line.extend_from_slice(&part[..part.len().min(LINE_MAX - self.line.len())]);
            end?;
            let (kind, text) = self.line.trim_ascii_end().split_first().unwrap_or((&b'+', b""));
            let answer = if *kind == b'-' { Err(String::from_utf8_lossy(text).into_owned()) } else { Ok(()) };
            let size = || parse_u64(text).filter(|_| !text.starts_with(b"-")).map(|size| size as usize);
            let announced = match kind {
                b'*' => size().unwrap_or(0),
                b'$' => size().inspect(|size| self.string = *size).map_or(0, |_| 1),
                _ => 0,
            };
            self.line.clear();
            match self.lines.saturating_add(announced).checked_sub(1) {
                Some(lines) => self.lines = lines,
                None => return Some(answer),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_are_counted_however_they_are_cut() {
        let replies = b"+OK\r\n$4\r\n\r\n-x\r\n*2\r\n*1\r\n$0\r\n\r\n$-1\r\n*0\r\n*-1\r\n-ERR no\r\n:1\r\n";
        for size in 1..=replies.len() {
            let mut answers = Answers::default();
            let mut found = Vec::new();
            replies.chunks(size).for_each(|mut bytes| found.extend(std::iter::from_fn(|| answers.next(&mut bytes))));
            assert_eq!(found, [Ok(()), Ok(()), Ok(()), Ok(()), Ok(()), Err("ERR no".to_owned()), Ok(())], "{size}");
        }
    }
}
