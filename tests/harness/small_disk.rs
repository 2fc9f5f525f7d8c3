//! A disk that can be filled.

use std::path::{Path, PathBuf};
use std::process::Command;

/// A small disk of a test's own, which can be filled.
pub(crate) struct SmallDisk {
    pub path: PathBuf,
}

impl SmallDisk {
    /// A disk of `kib` KiB below `folder`. The test must stand in `tests/needs`: mounting takes root.
    pub(crate) fn new(folder: &Path, kib: u32) -> SmallDisk {
        let path = folder.join("small");
        std::fs::create_dir(&path).expect("a directory");
        let mounted =
            Command::new("mount").args(["-t", "tmpfs", "-o", &format!("size={kib}k,mode=777"), "tmpfs"]).arg(&path).output();
        let mounted = mounted.expect("the program mount");
        let why = String::from_utf8_lossy(&mounted.stderr);
        assert!(
            mounted.status.success(),
            "this test has to mount a small tmpfs, which takes root; tests/run skips it otherwise: {why}"
        );
        SmallDisk { path }
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // Lazily: a failing test's server may still be in it.
        let unmounted = Command::new("umount").arg("-l").arg(&self.path).status();
        assert!(unmounted.is_ok_and(|status| status.success()) || std::thread::panicking());
    }
}
