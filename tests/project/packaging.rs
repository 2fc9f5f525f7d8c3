//! The files of the Debian package and of the container image. `tests/tools/deployment` builds and runs both.

use std::path::Path;
use std::process::Command;

#[test]
fn the_files_fit_together() {
    let program = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/packaging/files");
    let output = Command::new(program).output().expect("python3 is installed");
    let text = [output.stdout, output.stderr].concat();
    assert!(output.status.success(), "tests/packaging/files: {}", String::from_utf8_lossy(&text));
}
