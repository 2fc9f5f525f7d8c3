//! A store in a directory. Only its owner can read what is written there. All calls block.

use crate::catalog::Object;
use crate::object::{MAIN_SHARD, Name, OBJECT_BYTES_MAX, is_id};
use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

#[derive(Clone)]
pub(crate) struct Directory(PathBuf);

impl Directory {
    pub(crate) fn open(path: &str) -> io::Result<Directory> {
        fs::read_dir(path)?;
        Ok(Directory(path.into()))
    }

    pub(crate) fn create(path: &str) -> io::Result<Directory> {
        create_durably(Path::new(path))?;
        Directory::open(path)
    }

    /// Looks only where objects can be. What cannot be read there is an error, and not an absence.
    pub(crate) fn list(&self) -> io::Result<Vec<Object>> {
        let mut objects = Vec::new();
        for shard in names(&self.0)?.iter().filter(|shard| *shard == MAIN_SHARD || is_id(shard)) {
            for id in self.names_in(shard)?.iter().filter(|id| is_id(id)) {
                let history = format!("{shard}/{id}");
                for file in self.names_in(&history)? {
                    let Some(name) = Name::parse(&format!("{history}/{file}")) else { continue };
                    let path = self.path(&name);
                    let metadata = unless_gone(&path, fs::metadata(&path))?.filter(fs::Metadata::is_file);
                    objects.extend(metadata.map(|metadata| Object { name, bytes: metadata.len() }));
                }
            }
        }
        Ok(objects)
    }

    pub(crate) fn put(&self, name: &Name, frame: &[u8]) -> io::Result<()> {
        let history = self.0.join(&name.shard).join(&name.id);
        create_durably(&history)?;
        let mut file = tempfile::NamedTempFile::new_in(&history)?;
        file.write_all(frame)?;
        file.as_file().sync_all()?;
        file.persist(self.path(name))?;
        File::open(history)?.sync_all()
    }

    /// Of a file that is too long for an object, it reads just enough to show that.
    pub(crate) fn get(&self, name: &Name) -> io::Result<Vec<u8>> {
        let mut frame = Vec::new();
        File::open(self.path(name))?.take(OBJECT_BYTES_MAX + 1).read_to_end(&mut frame)?;
        Ok(frame)
    }

    pub(crate) fn delete(&self, name: &Name) -> io::Result<()> {
        let path = self.path(name);
        fs::remove_file(&path)?;
        for directory in path.ancestors().skip(1).take(2) {
            let _is_not_empty = fs::remove_dir(directory);
        }
        Ok(())
    }

    fn path(&self, name: &Name) -> PathBuf {
        self.0.join(name.to_string())
    }

    fn names_in(&self, inner: &str) -> io::Result<Vec<String>> {
        let path = self.0.join(inner);
        Ok(unless_gone(&path, names(&path))?.unwrap_or_default())
    }
}

fn names(directory: &Path) -> io::Result<Vec<String>> {
    fs::read_dir(directory)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
}

/// `None`: it has expired meanwhile, or a foreign file has a directory's name.
fn unless_gone<T>(path: &Path, outcome: io::Result<T>) -> io::Result<Option<T>> {
    match outcome {
        Ok(found) => Ok(Some(found)),
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(None),
        Err(error) => Err(io::Error::new(error.kind(), format!("{}: {error}", path.display()))),
    }
}

/// Creates the directory and its parents, so that they survive a power cut.
fn create_durably(directory: &Path) -> io::Result<()> {
    let Some(parent) = directory.parent().filter(|_| !directory.is_dir()) else { return Ok(()) };
    create_durably(parent)?;
    DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    File::open(parent)?.sync_all()
}
