//! What somebody at a terminal sees: progress bars, help, completions, and the demo.

use crate::harness::following::TWO;
use crate::harness::{Client, Server, free_port, free_ports, http, kvcore_path, ok, wait_until};
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, Command, Stdio};

/// A node on a pseudo-terminal of `script`.
struct OnTerminal {
    script: Child,
    port: u16,
    dir: tempfile::TempDir,
}

impl OnTerminal {
    fn start(dir: tempfile::TempDir, options: &str) -> OnTerminal {
        let port = free_port();
        let line = format!(r#"exec "$KVCORE" --cores 2 --bind 127.0.0.1 --port {port} --save '' --pidfile pid {options}"#);
        let mut command = Command::new("script");
        command.args(["-qfc", &line, "screen"]).env("KVCORE", kvcore_path()).env("TERM", "xterm").current_dir(dir.path());
        OnTerminal {
            script: command.stdin(Stdio::piped()).stdout(Stdio::null()).spawn().expect("script is installed"),
            port,
            dir,
        }
    }

    fn screen(&self) -> String {
        String::from_utf8_lossy(&fs::read(self.dir.path().join("screen")).unwrap_or_default()).into_owned()
    }

    fn shows(&self, words: &str) {
        wait_until(&format!("the terminal shows {words:?}"), || self.screen().contains(words));
    }
}

impl Drop for OnTerminal {
    fn drop(&mut self) {
        let pid = fs::read_to_string(self.dir.path().join("pid")).unwrap_or_default();
        let _ = (Command::new("kill").args(["-9", pid.trim()]).status(), self.script.kill(), self.script.wait());
    }
}

#[test]
fn a_load_and_a_synchronization_show_a_bar() {
    let dir = tempfile::tempdir().expect("a directory");
    let primary = Server::following(TWO, &["--dir", dir.path().to_str().expect("text")]);
    let mut client = primary.client();
    for line in ["DEBUG POPULATE 20000", "SAVE", "CONFIG SET rdb-key-save-delay 10000"] {
        ok(&mut client, line);
    }
    let node = OnTerminal::start(dir, "--key-load-delay 10000");
    node.shows("Loading [");
    Client::connect(node.port).expect("a connection").send(&["SHUTDOWN", "NOSAVE"]);
    node.shows("User requested shutdown");
    let screen = node.screen();
    let line = screen.lines().find(|line| line.contains("User requested shutdown")).expect("it was seen");
    assert!(
        line.rsplit("\x1b[2K").next().is_some_and(|visible| !visible.contains("Loading [")),
        "the bar is erased first: {line:?}"
    );

    let replica =
        OnTerminal::start(tempfile::tempdir().expect("a directory"), &format!("--replicaof 127.0.0.1 {}", primary.port));
    replica.shows("Synchronizing ");
    assert!(!primary.log().contains('\x1b'));
}

fn printed(arguments: &[&str]) -> String {
    let output = Command::new(kvcore_path()).args(arguments).output().expect("it runs");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).expect("text")
}

#[test]
fn bash_completes_flags_directives_and_their_words() {
    let complete = |words: &str| {
        let ask = r#"COMP_CWORD=$((${#COMP_WORDS[@]} - 1)); _kvcore kvcore "${COMP_WORDS[-1]}" "${COMP_WORDS[-2]}"; echo "${COMPREPLY[*]}""#;
        let script = format!(r#"source <("$0" --generate complete-bash); COMP_WORDS=({words}); {ask}"#);
        let output = Command::new("bash").args(["-c", &script]).arg(kvcore_path()).output().expect("bash runs");
        String::from_utf8_lossy(&output.stdout).trim().to_owned()
    };
    assert_eq!(complete("kvcore --check-s"), "--check-system");
    assert_eq!(complete("kvcore node.conf --appendfs"), "--appendfsync");
    assert_eq!(complete("kvcore --appendfsync e"), "everysec");
    assert!(printed(&["--generate", "man"]).contains(".TH kvcore 1"));
    assert!(printed(&["--help"]).contains("\nChecking files:\n      --check-rdb <FILE>"));
}

#[test]
fn the_demo_fails_over_and_cleans_up() {
    run_demo(&[], |client| assert_eq!(client.run("WAIT 2 0").integer(), 2));
}

#[test]
fn the_demo_with_a_majority_keeps_a_write_without_wait() {
    run_demo(&["--majority"], |client| assert!(client.run("INFO replication").text().contains("kvcore_majority_state:leader")));
}

#[test]
fn the_demo_undoes_a_flush() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut command = Command::new("sh");
    command
        .args(["-c", "yes '' | timeout 240 conf/demo --undo $0", &free_ports(9).to_string()])
        .current_dir(env!("CARGO_MANIFEST_DIR"));
    let output = command.env("KVCORE", kvcore_path()).env("TMPDIR", dir.path()).output().expect("it starts");
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(
        output.status.success() && text.contains("It has 0 keys.") && text.contains("It has 10000 keys again."),
        "{output:?}"
    );
    assert!(text.contains("0 are lost, and 0 are there twice."), "{output:?}");
    assert!(fs::read_dir(dir.path()).expect("its folder").next().is_none());
}

/// `before_kill` gets the primary's client, which has just written.
fn run_demo(options: &[&str], before_kill: impl FnOnce(&mut Client)) {
    /// The demo ends its nodes on SIGTERM.
    struct Demo(Child);
    impl Drop for Demo {
        fn drop(&mut self) {
            if self.0.try_wait().is_ok_and(|status| status.is_none()) {
                let _ = (Command::new("kill").arg(self.0.id().to_string()).status(), self.0.wait());
            }
        }
    }
    let (first, dir) = (free_ports(9), tempfile::tempdir().expect("a directory"));
    let mut command = Command::new("timeout");
    command.arg("240").arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("conf/demo")).args(options).arg(first.to_string());
    command.env("KVCORE", kvcore_path()).env("TMPDIR", dir.path()).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut demo = Demo(command.spawn().expect("it starts"));
    let (mut keys, screen) = (demo.0.stdin.take().expect("its input"), demo.0.stdout.take().expect("its output"));
    let mut lines = BufReader::new(screen).lines().map_while(Result::ok);
    let mut port_in = |words: &str| -> u16 {
        let line = lines.find(|line| line.contains(words)).expect("the demo goes on");
        line.split([' ', '.']).find_map(|word| word.parse().ok()).expect("a port")
    };
    let mut client = Client::connect(port_in("The primary is")).expect("a connection");
    ok(&mut client, "SET kept yes");
    before_kill(&mut client);
    writeln!(keys).expect("it reads");
    let promoted = port_in("have promoted");
    assert_eq!(Client::connect(promoted).expect("a connection").run("GET kept").text(), "yes");
    assert_eq!([http::get(promoted + 6, "/readyz?role=primary", &[]).status, http::get(promoted + 6, "/", &[]).status], [200; 2]);
    writeln!(keys).expect("it reads");
    assert_eq!(port_in("The primary is"), promoted);
    drop(keys);
    assert!(demo.0.wait().is_ok_and(|status| status.success()));
    assert!(fs::read_dir(dir.path()).expect("its folder").next().is_none());
    // The kernel closes the ring of a killed process, and with it the listening socket, a moment after the process is gone.
    wait_until("the port is closed", || Client::connect(promoted).is_err());
}
