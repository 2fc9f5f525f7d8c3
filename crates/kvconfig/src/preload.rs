//! The value of `preload-file`: a kind of file and a path.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// The file that a start loads instead of the node's own.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Preload<'a> {
    Rdb(&'a Path),
    /// A manifest, or a single append-only file.
    Aof(&'a Path),
}

impl<'a> Preload<'a> {
    /// Reads `rdb:PATH` or `aof:PATH`. `None` for anything else, such as the empty default.
    pub fn parse(value: &'a [u8]) -> Option<Preload<'a>> {
        let (kind, path) = value.split_at_checked("rdb:".len()).filter(|(_, path)| !path.is_empty())?;
        let path = Path::new(OsStr::from_bytes(path));
        match kind {
            b"rdb:" => Some(Preload::Rdb(path)),
            b"aof:" => Some(Preload::Aof(path)),
            _ => None,
        }
    }
}

pub(crate) fn check(value: &[u8]) -> Result<(), &'static str> {
    if value.is_empty() || Preload::parse(value).is_some() { Ok(()) } else { Err("preload-file must be aof:PATH or rdb:PATH") }
}
