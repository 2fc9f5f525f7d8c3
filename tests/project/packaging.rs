//! The Debian package and the container image, made from the program under test. The tests are the programs in `tests/packaging`.

use crate::harness::kvcore_path;
use std::path::Path;
use std::process::Command;

fn run(test: &str) {
    let program = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/packaging").join(test);
    let output = Command::new(program).arg(kvcore_path()).output().expect("python3 is installed");
    let text = [output.stdout, output.stderr].concat();
    assert!(output.status.success(), "tests/packaging/{test}: {}", String::from_utf8_lossy(&text));
}

#[test]
fn the_package_is_installed_upgraded_and_removed_without_loss() {
    run("deb");
}

#[test]
fn the_image_runs_as_those_of_redis_do() {
    run("image");
}
