//! Divides a stream that comes in pieces into its commands.

use crate::Trouble;
use kvprotocol::{Args, Limits, Parsed, Parser};

pub(crate) struct Commands {
    /// The offset of the first byte in `unfinished`.
    offset: u64,
    unfinished: Vec<u8>,
    parser: Parser,
    args: Args,
}

pub(crate) struct Command<'a> {
    pub bytes: &'a [u8],
    /// The offset after it.
    pub end: u64,
    args: &'a Args,
}

impl Command<'_> {
    pub(crate) fn is(&self, name: &str) -> bool {
        self.args.get(self.bytes, 0).eq_ignore_ascii_case(name.as_bytes())
    }

    /// With the name.
    pub(crate) fn words(&self) -> kvshard::Args<'_> {
        kvshard::Args::new(self.args.bytes(self.bytes), self.args.ranges())
    }

    /// Without the name.
    pub(crate) fn arguments(&self) -> impl ExactSizeIterator<Item = &[u8]> {
        self.args.iter(self.bytes).skip(1)
    }
}

impl Commands {
    /// A command must begin at `offset`.
    pub(crate) fn starting_at(offset: u64) -> Commands {
        Commands { offset, unfinished: Vec::new(), parser: Parser::new(), args: Args::new() }
    }

    /// The offset at which the next piece must begin.
    pub(crate) fn end(&self) -> u64 {
        self.offset + self.unfinished.len() as u64
    }

    /// Calls `each` for the commands that this piece completes.
    pub(crate) fn read(
        &mut self,
        piece: &[u8],
        mut each: impl FnMut(&Command<'_>) -> Result<(), Trouble>,
    ) -> Result<(), Trouble> {
        let limits = Limits::new(u32::MAX.into(), u32::MAX.into(), true);
        self.unfinished.extend_from_slice(piece);
        let mut at = 0;
        loop {
            let input = &self.unfinished[at..];
            match self.parser.parse(input, &limits, &mut self.args) {
                Parsed::Command { consumed } => {
                    at += consumed;
                    each(&Command { bytes: &input[..consumed], end: self.offset + at as u64, args: &self.args })?;
                }
                Parsed::Empty { consumed } => at += consumed,
                Parsed::Incomplete { .. } => break,
                Parsed::Fatal(_) => {
                    return Err(format!("The archive's stream is malformed at offset {}.", self.offset + at as u64));
                }
            }
        }
        self.unfinished.drain(..at);
        self.offset += at as u64;
        Ok(())
    }
}
