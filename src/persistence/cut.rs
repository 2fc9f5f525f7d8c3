//! Cutting the end off an append-only file. What is cut off is first kept in a file beside it.

use super::disk::{FileLayer, directory_of, owner_writes};
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

/// Bytes that are read at a time.
const BLOCK_BYTES: u64 = 1 << 20;

/// Cuts the file at `offset`. Returns the file that has the rest, `<name>.cut-<offset>`; `None`: the rest was all zeros. If the
/// rest cannot be kept, nothing is cut.
pub(crate) fn cut_off(disk: &mut impl FileLayer, path: &Path, offset: u64) -> io::Result<Option<PathBuf>> {
    let file = File::options().read(true).write(true).open(path)?;
    let len = file.metadata()?.len();
    let kept = (without_zeros(&file, len)? > offset).then(|| unused_name(path, offset));
    if let Some(kept) = &kept {
        copy(disk, &file, offset..len, kept).inspect_err(|_| _ = disk.remove(kept))?;
    }
    file.set_len(offset)?;
    disk.sync(&file)?;
    Ok(kept)
}

/// Like [`cut_off`], for a disk without room for the copy. The rest is held in memory while the file is cut, and is then written
/// to the space that the cut has freed. Returns the file that has as much of it as fits, and the number of bytes that did not.
pub(crate) fn cut_off_in_place(disk: &mut impl FileLayer, path: &Path, offset: u64) -> io::Result<(PathBuf, u64)> {
    let mut file = File::options().read(true).write(true).open(path)?;
    let mut rest = Vec::new();
    file.seek(SeekFrom::Start(offset))?;
    let rest_bytes = file.read_to_end(&mut rest)? as u64;
    file.set_len(offset)?;
    disk.sync(&file)?;
    let kept = unused_name(path, offset);
    if let Ok(copy) = create_like(disk, &file, &kept) {
        let _as_much_as_fits = disk.write(&copy, rest, 0);
        let _as_far_as_it_can = disk.sync(&copy).and_then(|()| disk.sync_directory(directory_of(&kept)));
    }
    let kept_bytes = kept.metadata().map_or(0, |copy| copy.len());
    if kept_bytes == 0 {
        let _may_not_exist = disk.remove(&kept);
    }
    Ok((kept, rest_bytes.saturating_sub(kept_bytes)))
}

fn unused_name(path: &Path, offset: u64) -> PathBuf {
    let name = |attempt: u64| {
        let mut name = path.as_os_str().to_owned();
        name.push(if attempt == 1 { format!(".cut-{offset}") } else { format!(".cut-{offset}-{attempt}") });
        PathBuf::from(name)
    };
    (1..).map(name).find(|name| name.symlink_metadata().is_err()).expect("a directory has fewer names")
}

fn copy(disk: &mut impl FileLayer, from: &File, range: std::ops::Range<u64>, to: &Path) -> io::Result<()> {
    let file = create_like(disk, from, to)?;
    let mut block = Vec::new();
    for at in range.clone().step_by(BLOCK_BYTES as usize) {
        block.resize(BLOCK_BYTES.min(range.end - at) as usize, 0);
        from.read_exact_at(&mut block, at)?;
        let result;
        (block, result) = disk.write(&file, block, at - range.start);
        result?;
    }
    disk.sync(&file)?;
    disk.sync_directory(directory_of(to))
}

/// Creates a file that no more users can read than `model`.
fn create_like(disk: &mut impl FileLayer, model: &File, path: &Path) -> io::Result<File> {
    let file = disk.create(path)?;
    file.set_permissions(model.metadata()?.permissions())?;
    owner_writes(&file)?;
    Ok(file)
}

/// The length of a file of `len` bytes without its trailing zeros, which a crash may leave.
pub(crate) fn without_zeros(file: &File, len: u64) -> io::Result<u64> {
    let (mut end, mut block) = (len, Vec::new());
    while end > 0 {
        let start = end.saturating_sub(BLOCK_BYTES);
        block.resize((end - start) as usize, 0);
        file.read_exact_at(&mut block, start)?;
        match block.iter().rposition(|&byte| byte != 0) {
            Some(last) => return Ok(start + last as u64 + 1),
            None => end = start,
        }
    }
    Ok(0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::persistence::disk::Disk;

    #[test]
    fn zeros_at_the_end_are_no_part_of_a_file() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let path = directory.path().join("file");
        let block = BLOCK_BYTES as usize;
        for (data, zeros) in
            [(0, 0), (0, 5), (1, 0), (7, 3), (7, block), (block, block), (block - 1, 3 * block + 1), (3 * block, 1)]
        {
            std::fs::write(&path, [vec![b'x'; data], vec![0; zeros]].concat()).expect("written");
            let file = File::open(&path).expect("opened");
            assert_eq!(without_zeros(&file, (data + zeros) as u64).expect("read"), data as u64, "{data} and {zeros}");
        }
    }

    #[test]
    fn no_cut_replaces_what_an_earlier_one_has_kept() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let path = directory.path().join("file");
        let long = "long".repeat(BLOCK_BYTES as usize);
        let kept = ["first", &long, "\0\0"].map(|rest| {
            std::fs::write(&path, format!("head{rest}")).expect("written");
            let kept = cut_off(&mut Disk, &path, 4).expect("cut");
            assert_eq!(std::fs::read(&path).expect("read"), b"head");
            kept
        });
        let texts = kept.map(|kept| kept.map(|kept| std::fs::read_to_string(kept).expect("read")));
        assert!(texts == [Some("first".to_owned()), Some(long), None]);
    }

    #[test]
    fn a_cut_in_place_keeps_what_fits() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let path = directory.path().join("file");
        std::fs::write(&path, "head, rest").expect("written");
        let (kept, lost_bytes) = cut_off_in_place(&mut Disk, &path, 6).expect("cut");
        assert_eq!((std::fs::read(kept).expect("read"), lost_bytes), (b"rest".to_vec(), 0));
        let (kept, lost_bytes) = cut_off_in_place(&mut Full, &path, 4).expect("cut");
        assert_eq!((kept.exists(), lost_bytes), (false, 2));
        assert_eq!(std::fs::read(&path).expect("read"), b"head");
    }

    struct Full;

    impl FileLayer for Full {
        fn create(&mut self, path: &Path) -> io::Result<File> {
            Disk.create(path)
        }

        fn write(&mut self, _: &File, bytes: Vec<u8>, _: u64) -> (Vec<u8>, io::Result<()>) {
            (bytes, Err(io::ErrorKind::StorageFull.into()))
        }

        fn sync(&mut self, file: &File) -> io::Result<()> {
            Disk.sync(file)
        }
    }

    #[test]
    fn nothing_is_cut_that_cannot_be_kept() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let path = directory.path().join("file");
        std::fs::write(&path, "head, rest").expect("written");
        assert!(cut_off(&mut Full, &path, 4).is_err());
        assert_eq!(std::fs::read(&path).expect("read"), b"head, rest");
        assert_eq!(std::fs::read_dir(directory.path()).expect("listed").count(), 1);
    }
}
