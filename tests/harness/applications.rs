//! Programs in `tests/python` and `tests/node`, with the packages that `tests/run` installs. A program gets a port first, and fails if it does not
//! see what it should.

use std::path::Path;
use std::process::Command;

#[track_caller]
fn run(program: &Path, script: &str, port: u16, args: &[&str]) {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let output = Command::new(program)
        .arg(root.join("tests").join(script))
        .arg(port.to_string())
        .args(args)
        .env("NODE_PATH", root.join("target/node/node_modules"))
        .output()
        .unwrap_or_else(|error| panic!("{}: {error}; tests/run installs it", program.display()));
    let text = [output.stdout, output.stderr].concat();
    assert!(output.status.success(), "{script} {port}: {}", String::from_utf8_lossy(&text));
}

/// A script of `tests/python`.
#[track_caller]
pub(crate) fn python(port: u16, script: &str, args: &[&str]) {
    let interpreter = Path::new(env!("CARGO_MANIFEST_DIR")).join("target/python/bin/python");
    run(&interpreter, &format!("python/{script}"), port, args);
}

/// A script of `tests/node`.
#[track_caller]
pub(crate) fn node(port: u16, script: &str, args: &[&str]) {
    let interpreter = Path::new(env!("CARGO_MANIFEST_DIR")).join("target/node/bin/node");
    run(&interpreter, &format!("node/{script}"), port, args);
}
