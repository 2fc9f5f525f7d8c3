//! Nodes in network namespaces of the test's own, the way between them blocked with iptables as an administrator would try it out.
//!
//! Each namespace has one end of a veth pair, whose other end is a port of a bridge in a further one. Nothing of the machine's own network is touched.

use super::{kvcore_path, wait_until};
use std::fs::File;
use std::process::{Child, Command, Stdio};

/// Runs `ip` with these words.
fn ip(words: &str) -> Result<(), String> {
    let output = Command::new("ip").args(words.split(' ')).output().map_err(|error| format!("ip: {error}"))?;
    if output.status.success() {
        return Ok(());
    }
    Err(format!("ip {words}: {}", String::from_utf8_lossy(&output.stderr).trim()))
}

/// Namespaces that end with the test.
pub(crate) struct Network {
    name: String,
    nodes: usize,
}

impl Network {
    /// Fails where the machine forbids namespaces.
    fn of(test: &str, nodes: usize) -> Result<Network, String> {
        let network = Network { name: format!("kvt-{}-{test}", std::process::id()), nodes };
        let hub = network.hub();
        ip(&format!("netns add {hub}"))?;
        ip(&format!("-n {hub} link add bridge0 type bridge"))?;
        ip(&format!("-n {hub} link set bridge0 up"))?;
        for number in 0..nodes {
            let space = network.space(number);
            ip(&format!("netns add {space}"))?;
            ip(&format!("-n {space} link set lo up"))?;
            ip(&format!("-n {hub} link add port{number} type veth peer name eth0 netns {space}"))?;
            ip(&format!("-n {hub} link set port{number} master bridge0 up"))?;
            ip(&format!("-n {space} address add {}/24 dev eth0", address(number)))?;
            ip(&format!("-n {space} link set eth0 up"))?;
        }
        Ok(network)
    }

    fn hub(&self) -> String {
        format!("{}-hub", self.name)
    }

    fn space(&self, number: usize) -> String {
        format!("{}-{number}", self.name)
    }

    /// `iptables` in a node's namespace.
    #[track_caller]
    pub(crate) fn filter(&self, number: usize, words: &str) {
        let output = Command::new("ip")
            .args(["netns", "exec", &self.space(number), "iptables"])
            .args(words.split(' '))
            .output()
            .expect("iptables: tests/run installs it");
        assert!(output.status.success(), "iptables {words}: {}", String::from_utf8_lossy(&output.stderr));
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        let spaces = (0..self.nodes).map(|number| self.space(number)).chain([self.hub()]);
        spaces.for_each(|space| drop(ip(&format!("netns del {space}"))));
    }
}

pub(crate) fn address(number: usize) -> String {
    format!("10.77.0.{}", number + 1)
}

pub(crate) const PORT: &str = "6379";

/// A kvcore in a namespace.
pub(crate) struct Node {
    space: String,
    pub address: String,
    port: String,
    child: Child,
    dir: tempfile::TempDir,
}

impl Node {
    pub(crate) fn start(network: &Network, number: usize, extra: &[&str]) -> Node {
        let options = [
            &["--cores", "2", "--port", PORT, "--bind", "0.0.0.0", "--protected-mode", "no", "--save", ""][..],
            &["--repl-diskless-sync-delay", "0", "--repl-ping-replica-period", "1", "--repl-timeout", "3"],
            extra,
        ];
        Node::run_program(network, number, PORT, None, &options.concat())
    }

    /// A Sentinel with the lines `text` in its configuration file.
    pub(crate) fn watching(network: &Network, number: usize, port: &str, text: &str) -> Node {
        let options = ["--sentinel", "--port", port, "--bind", "0.0.0.0", "--protected-mode", "no"];
        Node::run_program(network, number, port, Some(text), &options)
    }

    /// A node with the default `protected-mode`, and a Sentinel in its process at this port.
    pub(crate) fn with_sentinel(network: &Network, number: usize, port: &str) -> Node {
        let options = ["--cores", "1", "--port", PORT, "--bind", "0.0.0.0", "--save", "", "--sentinel-port", port];
        Node::run_program(network, number, PORT, Some(""), &options)
    }

    fn run_program(network: &Network, number: usize, port: &str, file: Option<&str>, options: &[&str]) -> Node {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let log = File::create(dir.path().join("out.log")).expect("a log file");
        file.into_iter().for_each(|text| std::fs::write(dir.path().join("own.conf"), text).expect("written"));
        let child = Command::new("ip")
            .args(["netns", "exec", &network.space(number)])
            .arg(kvcore_path())
            .args(file.map(|_| "own.conf"))
            .args(options)
            .current_dir(dir.path())
            .stdin(Stdio::null())
            .stdout(log.try_clone().expect("a second handle of the log"))
            .stderr(log)
            .spawn()
            .expect("ip netns exec");
        let node = Node { space: network.space(number), address: address(number), port: port.to_owned(), child, dir };
        wait_until("it answers", || node.run("PING") == "PONG");
        node
    }

    /// What redis-cli in the node's own namespace says.
    pub(crate) fn run(&self, line: &str) -> String {
        let output = Command::new("ip")
            .args(["netns", "exec", &self.space, "redis-cli", "-p", &self.port])
            .args(line.split(' '))
            .output()
            .expect("redis-cli");
        String::from_utf8_lossy(&output.stdout).trim().to_owned()
    }

    pub(crate) fn info(&self, field: &str) -> String {
        let text = self.run("INFO all");
        let found = text.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
        found.unwrap_or_default().trim().to_owned()
    }

    pub(crate) fn log(&self) -> String {
        std::fs::read_to_string(self.dir.path().join("out.log")).unwrap_or_default()
    }

    #[track_caller]
    pub(crate) fn follow(&self, primary: &Node) {
        assert!(self.run(&format!("REPLICAOF {} {PORT}", primary.address)).starts_with("OK"));
    }

    #[track_caller]
    pub(crate) fn linked(&self) {
        wait_until("the link is up", || self.info("master_link_status") == "up");
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        let _ended = (self.child.kill(), self.child.wait());
        let log = self.log();
        if std::thread::panicking() {
            eprintln!("{}:\n{log}", self.address);
        }
        assert!(std::thread::panicking() || !log.contains("panicked at"), "{log}");
    }
}

/// A network of so many nodes. The test must stand in `tests/needs`.
pub(crate) fn network(test: &str, nodes: usize) -> Network {
    Network::of(test, nodes)
        .unwrap_or_else(|why| panic!("this test needs network namespaces; tests/run skips it without them: {why}"))
}
