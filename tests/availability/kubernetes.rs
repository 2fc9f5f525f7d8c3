//! The templates of the Helm chart. `tests/tools/deployment` shows the chart to an API server, and runs its pods.

use std::path::Path;
use std::process::Command;

use crate::harness::kvcore_path;

#[test]
fn the_chart_renders_and_refuses_nonsense() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let output = Command::new(root.join("target/python/bin/python"))
        .arg("-B")
        .arg(root.join("tests/kubernetes/templates.py"))
        .arg(kvcore_path())
        .output()
        .expect("target/python, which tests/run installs");
    let text = [output.stdout, output.stderr].concat();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&text));
}
