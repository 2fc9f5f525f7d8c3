//! The change of a password in `docs/security.md`, rehearsed on a primary with replicas and Sentinels while a client writes.
//!
//! A shell runs the page's own blocks. The client logs in anew for each write, at a Sentinel and at the primary, and may never be refused.

use crate::harness::following::{FOLLOWING, ONE, TWO};
use crate::harness::sentinels::{NAME, hurry, knows, primary_port};
use crate::harness::{Client, Ends, Server, Value, free_port, wait_until};
use std::path::Path;
use std::process::Command;
use std::sync::RwLock;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering::SeqCst};

const PAGE: &str = include_str!("../../docs/security.md");
const OLD: &str = "old-password";
const NEW: &str = "a new \"pass'word$";

struct Site {
    /// The first is the primary.
    nodes: Vec<Server>,
    /// Empty if each node has its Sentinel inside.
    sentinels: Vec<Server>,
    sentinel_ports: [u16; 3],
}

fn log_in(port: u16, password: &str) -> Result<Client, Value> {
    let mut client = Client::connect(port).expect("it listens");
    let reply = client.command(&["AUTH", password]);
    if reply.is_error() { Err(reply) } else { Ok(client) }
}

impl Site {
    fn start(dir: &Path, are_embedded: bool) -> Site {
        let mut site = Site { nodes: Vec::new(), sentinels: Vec::new(), sentinel_ports: [0; 3] };
        let file = |name: String, text: String| {
            std::fs::write(dir.join(&name), text).unwrap();
            dir.join(name).to_str().unwrap().to_owned()
        };
        for at in 0..3 {
            let mut text = format!("requirepass {OLD}\nmasterauth {OLD}\n");
            text.extend(site.nodes.first().map(|primary| format!("replicaof 127.0.0.1 {}\n", primary.port)));
            if are_embedded {
                site.sentinel_ports[at] = free_port();
                text += &format!("sentinel-port {}\n", site.sentinel_ports[at]);
            }
            site.nodes.push(Server::start(TWO, &[&[&*file(format!("node{at}.conf"), text)], FOLLOWING].concat()));
            if !are_embedded {
                let file = file(format!("sentinel{at}.conf"), format!("requirepass {OLD}\n"));
                site.sentinels.push(Server::start(ONE, &[&file, "--sentinel"]));
                site.sentinel_ports[at] = site.sentinels[at].port;
            }
        }
        for port in site.sentinel_ports {
            wait_until("the Sentinel listens", || Client::connect(port).is_ok());
            let monitor = format!("SENTINEL MONITOR {NAME} 127.0.0.1 {} 2", site.nodes[0].port);
            let mut sentinel = log_in(port, OLD).unwrap();
            for line in [monitor, format!("SENTINEL SET {NAME} auth-pass {OLD}")] {
                assert_eq!(sentinel.run(&line), Value::ok());
            }
        }
        site.settle(OLD);
        site
    }

    /// Waits until the replicas follow, and each Sentinel has a quorum and gets answers from all others.
    fn settle(&self, password: &str) {
        for replica in &self.nodes[1..] {
            let mut client = log_in(replica.port, password).unwrap();
            wait_until("the link is up", || client.info("replication", "master_link_status") == "up");
        }
        let mut sentinels = self.sentinel_ports.map(|port| log_in(port, password).unwrap());
        sentinels.iter_mut().for_each(hurry);
        for sentinel in &mut sentinels {
            wait_until("the Sentinel is in touch", || {
                let others =
                    ["SENTINELS", "REPLICAS"].map(|list| sentinel.run(&format!("SENTINEL {list} {NAME}")).items()).concat();
                let is_well = |other: &Value| ["sentinel", "slave"].contains(&&*other.field("flags").unwrap().text());
                knows(sentinel, 2, "2") && others.iter().all(is_well)
            });
        }
    }

    /// Runs the page's first block, which defines a function, and the block of a step.
    fn run_step(&self, step: usize) {
        let section = PAGE.split("\n## ").find(|section| section.starts_with("Changing the password")).expect("the section");
        let blocks: Vec<_> = section.split("```sh\n").skip(1).map(|rest| rest.split("```").next().unwrap()).collect();
        let addresses = |ports: &[u16]| ports.iter().map(|port| format!("127.0.0.1:{port} ")).collect::<String>();
        let output = Command::new("bash")
            .args(["-ec", &[blocks[0], blocks[step]].concat()])
            .env("NODES", addresses(&Vec::from_iter(self.nodes.iter().map(|node| node.port))))
            .env("SENTINELS", addresses(&self.sentinel_ports))
            .envs([("OLD", OLD), ("NEW", NEW)])
            .output()
            .expect("bash runs");
        let text = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success() && text.lines().all(|line| line == "OK"), "step {step}: {text}");
    }

    fn ports(&self) -> Vec<u16> {
        self.nodes.iter().map(|node| node.port).chain(self.sentinel_ports).collect()
    }

    /// The audit lines of wrong passwords.
    fn refused_logins(&self) -> usize {
        self.nodes.iter().chain(&self.sentinels).map(|server| server.log().matches("result=WRONGPASS").count()).sum()
    }

    /// A replica and a Sentinel start from their files, and so log in anew.
    fn restart(&mut self, at: usize, password: &str) {
        for server in [Some(&mut self.nodes[at]), self.sentinels.get_mut(at)].into_iter().flatten() {
            server.kill();
            server.start_again();
        }
        wait_until("the Sentinel listens", || Client::connect(self.sentinel_ports[at]).is_ok());
        self.settle(password);
    }
}

fn rehearse(are_embedded: bool) {
    let dir = tempfile::tempdir().unwrap();
    let mut site = Site::start(dir.path(), are_embedded);
    let first_sentinel = site.sentinel_ports[0];
    let password = RwLock::new(OLD);
    let writes = AtomicI64::new(0);
    let has_ended = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let _ends = Ends(&has_ended);
        let writer = scope.spawn(|| {
            while !has_ended.load(SeqCst) {
                {
                    let password = password.read().unwrap();
                    let port = primary_port(&mut log_in(first_sentinel, &password).unwrap());
                    assert_eq!(log_in(port, &password).unwrap().run("INCR writes").integer(), writes.fetch_add(1, SeqCst) + 1);
                }
                std::thread::sleep(std::time::Duration::from_millis(5));
            }
        });
        let goes_on = || {
            let before = writes.load(SeqCst);
            wait_until("the client writes", || writer.is_finished() || writes.load(SeqCst) > before + 3);
        };
        goes_on();
        site.run_step(1);
        site.restart(1, OLD);
        *password.write().unwrap() = NEW;
        site.run_step(2);
        goes_on();
        site.run_step(3);
        site.restart(2, NEW);
        site.restart(1, NEW);
        goes_on();
    });
    assert_eq!(site.refused_logins(), 0);
    assert!(site.ports().into_iter().all(|port| log_in(port, OLD).is_err()));
    assert_eq!(site.refused_logins(), 6);

    // Each part of a failover takes the new password: the election, the orders, and the former primary's link.
    let mut sentinel = log_in(site.sentinel_ports[1], NEW).unwrap();
    wait_until("the failover begins", || sentinel.run(&format!("SENTINEL FAILOVER {NAME} COORDINATED")) == Value::ok());
    wait_until("the former primary follows", || {
        let Ok(mut client) = Client::connect(site.nodes[0].port) else { return false };
        let asked = client.try_send_raw(&[crate::harness::encode(&["AUTH", NEW]), b"INFO replication\r\n".to_vec()].concat());
        asked
            .and_then(|()| client.try_message())
            .and_then(|_| client.try_message())
            .is_ok_and(|info| info.text().contains("master_link_status:up"))
    });
    assert_eq!(site.refused_logins(), 6);
}

#[test]
fn the_password_changes_under_traffic() {
    rehearse(false);
}

#[test]
fn the_password_changes_with_a_sentinel_inside_each_node() {
    rehearse(true);
}
