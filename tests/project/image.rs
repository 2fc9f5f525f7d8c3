//! The program as the image runs it: the password in force, and the files of a volume.
//! `src/cli/image/tests.rs` has the variables one by one.

use std::fs;
use std::path::Path;
use std::process::Command;

use crate::harness::{Program, Server, kvcore_path, ok};

const NODE: Program = Program::Kvcore { cores: 1 };
const IMAGE: (&str, &str) = ("KVCORE_IMAGE", "yes");

/// Those of the passwords `old` and `new` that the default user accepts.
fn accepted(server: &Server) -> Vec<&'static str> {
    ["old", "new"].into_iter().filter(|word| !server.client().command(&["AUTH", "default", word]).is_error()).collect()
}

fn write(directory: &Path, text: &str) -> String {
    let path = directory.join("file");
    fs::write(&path, text).unwrap();
    path.to_str().unwrap().to_owned()
}

/// A rewritten file has a line for the default user, which used to prevail over a changed variable.
#[test]
fn a_changed_password_is_in_force_after_a_rewrite() {
    let directory = tempfile::tempdir().unwrap();
    for (mode, rewrite) in [(&[][..], "CONFIG REWRITE"), (&["--sentinel"], "SENTINEL FLUSHCONFIG")] {
        let file = write(directory.path(), "");
        let start = |more: &[&str], password| {
            Server::with_environment(NODE, &[&[&*file], mode, more].concat(), &[IMAGE, ("REDIS_PASSWORD", password)])
        };
        let first = start(&[], "old");
        let mut client = first.client();
        ok(&mut client, "AUTH old");
        ok(&mut client, rewrite);
        assert_eq!(accepted(&start(&[], "new")), ["new"], "{rewrite}");
        assert_eq!(accepted(&start(&["--requirepass", "old"], "")), ["old"], "{rewrite}");
    }
}

#[test]
fn the_password_holds_beside_an_acl_file_and_after_loading_it() {
    let directory = tempfile::tempdir().unwrap();
    for (users, expected) in [
        ("", &["new"][..]),
        ("user default on nopass +@all", &["new"]),
        ("user default on >old +@all", &["new"]),
        ("user default on >old >new +@all", &["old", "new"]),
        ("user default off", &[]),
    ] {
        let file = write(directory.path(), &format!("user app on >secret +@all\n{users}"));
        let server = Server::with_environment(NODE, &[], &[IMAGE, ("VALKEY_PASSWORD", "new"), ("VALKEY_ACLFILE", &file)]);
        assert_eq!(accepted(&server), expected, "{users}");
        let mut client = server.client();
        ok(&mut client, "AUTH app secret");
        ok(&mut client, "ACL LOAD");
        assert_eq!(accepted(&server), expected, "{users}");
    }
}

#[test]
fn outside_the_image_a_requirepass_without_effect_gets_a_warning() {
    let directory = tempfile::tempdir().unwrap();
    let open = Server::start(NODE, &["--requirepass", "new", "--aclfile", &write(directory.path(), "")]);
    open.logs("requirepass has no effect: the ACL file lets clients in without a password");
    let other = Server::start(NODE, &["--requirepass", "new", "--user", "default", "on", ">old"]);
    other.logs("requirepass has no effect: the line 'user default'");
}

#[test]
fn a_node_that_would_lack_a_protection_does_not_start() {
    let directory = tempfile::tempdir().unwrap();
    let no_default_user = write(directory.path(), "user app on >secret\n");
    for (variables, message) in [
        (&[("REDIS_REPLICATION_MODE", "master")][..], "set REDIS_PASSWORD"),
        (&[("ALLOW_EMPTY_PASSWORD", "no"), ("REDIS_ACLFILE", &no_default_user)], "set REDIS_PASSWORD"),
        (&[("REDIS_DISABLE_COMMANDS", "FLUSHAL")], "REDIS_DISABLE_COMMANDS sets rename-command FLUSHAL: No such command"),
    ] {
        let mut command = Command::new(kvcore_path());
        // A node that passed the checks would end too, because it has nowhere to listen.
        command.args(["--port", "0"]);
        let output = command.envs([IMAGE]).envs(variables.iter().copied()).current_dir(directory.path()).output().unwrap();
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        assert!(output.status.code() == Some(1) && text.contains(message), "{variables:?}: {text}");
    }
}

/// Copying a backup into a volume is the usual attempt at a restore.
#[test]
fn data_files_that_are_not_loaded_get_a_warning() {
    let source = Server::start(NODE, &[]);
    ok(&mut source.client(), "SAVE");
    let directory = source.dir.path().to_str().unwrap();
    let start = |appendonly| Server::start(NODE, &["--dir", directory, "--appendonly", appendonly]);
    let first = start("yes");
    first.logs("# dump.rdb is ignored, because appendonly is yes: the node starts empty.");
    ok(&mut first.client(), "SET a 1");
    drop(first);
    start("yes").logs("# dump.rdb is ignored, because appendonly is yes: the data comes from appendonlydir.");
    assert!(!start("no").log().contains("is ignored"));
    fs::remove_file(source.dir.path().join("dump.rdb")).unwrap();
    start("no").logs("# appendonlydir is ignored, because appendonly is no");
}

/// With a byte order mark in its password, the check got NOAUTH, and called a node healthy that was still loading.
#[test]
fn the_health_check_reads_a_password_file_as_the_node_does() {
    let (functions, _) = include_str!("../../packaging/image/kvcore-health").split_once("\nping() {").unwrap();
    let file = tempfile::NamedTempFile::new().unwrap();
    let marked = "\u{feff}sécret\r\n";
    let utf16 = |unit: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(unit).collect::<Vec<_>>();
    for content in [b"s\n".to_vec(), marked.into(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
        fs::write(&file, &content).unwrap();
        let mut shell = Command::new("sh");
        shell.args(["-c", &format!("{functions}\nvariable PASSWORD")]).env("REDIS_PASSWORD_FILE", file.path());
        assert_eq!(shell.output().unwrap().stdout, kvconfig::plain_value(&content));
    }
}
