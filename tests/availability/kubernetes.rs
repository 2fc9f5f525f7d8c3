//! The Helm chart. The programs in `tests/kubernetes` do the work, each in namespaces of its own.

use std::path::Path;
use std::process::Command;

use crate::harness::kvcore_path;

#[track_caller]
fn run(script: &str, args: &[&str]) {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let output = Command::new(root.join("target/python/bin/python"))
        .arg("-B")
        .arg(root.join("tests/kubernetes").join(script))
        .arg(kvcore_path())
        .args(args)
        .output()
        .expect("target/python, which tests/run installs");
    let text = [output.stdout, output.stderr].concat();
    assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&text));
}

#[test]
fn an_api_server_accepts_the_chart() {
    run("api_server.py", &[]);
}

#[test]
fn a_single_pod_serves_a_user_of_the_bitnami_chart() {
    run("standalone.py", &[]);
}

#[test]
fn replicated_pods_with_tls_keep_their_writes() {
    run("replication.py", &["tls"]);
}

#[test]
fn replicated_pods_return_after_all_were_down() {
    run("replication.py", &["outages"]);
}

#[test]
fn replicated_pods_without_volumes_keep_their_writes() {
    run("replication.py", &["memory"]);
}

#[test]
fn a_cluster_of_pods_forms_and_keeps_its_writes() {
    run("cluster.py", &["volumes"]);
}

#[test]
fn a_cluster_without_replicas_recovers_and_grows() {
    run("cluster.py", &["memory"]);
}
