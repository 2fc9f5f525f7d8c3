//! Upgrades from what an earlier release has written. The programs are in `tests/upgrade`.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::harness::kvcore_path;

#[test]
fn a_group_starts_from_the_files_of_the_first_release() {
    run("files.py", "0.1.0", &[kvcore_path()]);
}

#[test]
fn a_group_starts_from_the_files_of_the_second_release() {
    run("files.py", "0.2.0", &[kvcore_path()]);
}

#[test]
fn a_group_starts_from_the_files_of_the_third_release() {
    run("files.py", "0.3.0", &[kvcore_path()]);
}

#[test]
fn the_archive_of_the_third_release_is_restored_and_continued() {
    run("archive.py", "0.3.0", &[kvcore_path()]);
}

#[test]
fn the_chart_takes_the_values_of_the_first_release() {
    run("values.py", "0.1.0", &[]);
}

#[test]
fn the_chart_takes_the_values_of_the_second_release() {
    run("values.py", "0.2.0", &[]);
}

#[test]
fn the_chart_takes_the_values_of_the_third_release() {
    run("values.py", "0.3.0", &[]);
}

fn run(program: &str, release: &str, arguments: &[PathBuf]) {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let output = Command::new(root.join("target/python/bin/python"))
        .arg("-B")
        .arg(root.join("tests/upgrade").join(program))
        .arg(root.join(format!("tests/fixtures/release-{release}")))
        .args(arguments)
        .output()
        .expect("target/python, which tests/run installs");
    let text = [output.stdout, output.stderr].concat();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&text));
}
