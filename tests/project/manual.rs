//! The manual: the commands of its pages print what the pages show, every link leads somewhere, and the contents list every page.
//!
//! `crates/kvconfig/src/reference.rs` holds `docs/configuration.md` current.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::harness::busy::key_of;
use crate::harness::following::{REDIS, TWO, caught_up};
use crate::harness::{Server, free_port, kvcore_path, wait_until};

const README_WORDS_MAX: usize = 900;

/// The parts of `docs/README.md`, in their order. The first `READ_PARTS` are read from end to end, and the others are looked up.
const PARTS: [&str; 6] = ["Start", "Move", "Operate", "Data", "Reference", "Internals"];
const READ_PARTS: usize = 4;
const READ_WORDS_MAX: usize = 34_000;

/// The ports of `first-steps.md`: the node's, which stands in its file, and the replica's.
const PAGE_PORTS: [&str; 2] = ["7000", "7001"];

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

fn read(path: impl AsRef<Path>) -> String {
    let path = root().join(path);
    fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

// ---- first steps ----

/// A command of a `console` block, and the output shown below it.
struct Step {
    command: String,
    output: String,
}

/// The commands of all `console` blocks. A command begins with `$ `, and includes its here-document.
fn steps(page: &str) -> Vec<Step> {
    let mut steps: Vec<Step> = Vec::new();
    for block in page.split("```console\n").skip(1) {
        let mut lines = block.lines().take_while(|line| *line != "```");
        while let Some(line) = lines.next() {
            let Some(command) = line.strip_prefix("$ ") else {
                steps.last_mut().expect("a block begins with a command").output += &format!("{line}\n");
                continue;
            };
            let mut command = command.to_owned();
            if command.ends_with("<<'END'") {
                command.extend(lines.by_ref().take_while(|line| *line != "END").map(|line| format!("\n{line}")));
                command += "\nEND";
            }
            steps.push(Step { command, output: String::new() });
        }
    }
    steps
}

/// The reader's directory. Dropping it kills the daemons that a failed test has left there.
struct Terminal {
    dir: tempfile::TempDir,
    /// A program with its arguments, through which the shell is started.
    launcher: Vec<PathBuf>,
}

impl Terminal {
    /// Runs `command` in a shell and returns all that it prints. redis-cli prints as it does on a terminal.
    fn run(&self, command: &str) -> String {
        let prelude = r#"exec 2>&1; kvcore() { "$KVCORE" "$@"; }; redis-cli() { command redis-cli --no-raw "$@"; }"#;
        let output = Command::new("env")
            .args(&self.launcher)
            .args(["/bin/bash", "-c", &format!("{prelude}\n{command}")])
            .env("KVCORE", kvcore_path())
            .current_dir(self.dir.path())
            .stdin(Stdio::null())
            .output()
            .expect("bash runs");
        let text = String::from_utf8_lossy(&output.stdout).replace('\r', "");
        assert!(output.status.success(), "`{command}` has failed: {text}");
        text
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        // A node removes its pid file when it shuts down.
        if std::thread::panicking() {
            let kill = "kill -9 $(find . -name '*.pid' -exec cat {} +)";
            let _ = Command::new("bash").args(["-c", kill]).current_dir(self.dir.path()).output();
        }
    }
}

fn answers_ping(port: u16) -> bool {
    let mut reply = [0; 5];
    let asked = TcpStream::connect(("127.0.0.1", port)).and_then(|mut stream| {
        stream.write_all(b"PING\r\n")?;
        stream.read_exact(&mut reply)
    });
    asked.is_ok() && &reply == b"+PONG"
}

fn wait_until_closed(port: u16) {
    wait_until("the port is free", || TcpStream::connect(("127.0.0.1", port)).is_err());
}

#[test]
fn first_steps_print_what_the_page_shows() {
    follow("docs/first-steps.md", 10, &[], answers_ping);
}

#[test]
fn a_snapshot_is_backed_up_and_restored_as_the_page_shows() {
    follow("docs/backups.md", 9, &[], answers_ping);
}

#[test]
fn the_first_document_prints_what_the_page_shows() {
    follow("docs/json.md", 7, &[], answers_ping);
}

#[test]
fn the_first_filters_and_sketches_print_what_the_pages_show() {
    follow("docs/filters.md", 7, &[], answers_ping);
    follow("docs/sketches.md", 10, &[], answers_ping);
}

#[test]
fn the_first_search_prints_what_the_page_shows() {
    follow("docs/search.md", 8, &[], answers_ping);
}

#[test]
fn the_commands_for_tls_print_what_the_page_shows() {
    follow("docs/tls.md", 6, &[], |port| TcpStream::connect(("127.0.0.1", port)).is_ok());
}

#[test]
fn the_commands_for_containers_print_what_the_page_shows() {
    follow("docs/containers.md", 6, &["tests/tools/confine", "tests/tools/no-io-uring.json"], answers_ping);
}

/// Runs the commands of a page, which has at least `steps_min` of them. `launcher`: files of the project.
fn follow(page: &str, steps_min: usize, launcher: &[&str], is_up: fn(u16) -> bool) {
    let ports = PAGE_PORTS.map(|_| free_port());
    // In two passes, because a free port may contain the digits of a page's port.
    let page = PAGE_PORTS.iter().fold(read(page), |page, port| page.replace(port, &format!("<{port}>")));
    let page = PAGE_PORTS.iter().zip(ports).fold(page, |page, (old, new)| page.replace(&format!("<{old}>"), &new.to_string()));
    let steps = steps(&page);
    assert!(steps.len() >= steps_min, "only {} commands were found", steps.len());

    let terminal = Terminal {
        dir: tempfile::tempdir().expect("a directory"),
        launcher: launcher.iter().map(|file| root().join(file)).collect(),
    };
    for Step { command, output } in &steps {
        // A reader types slowly enough for a node to end or to start. The test has to wait for that.
        let is_replica = command.contains(&format!("--port {}", ports[1]));
        let starts_on =
            (command.starts_with("kvcore ") && !command.ends_with("echo $?")).then_some(ports[usize::from(is_replica)]);
        if let Some(port) = starts_on {
            wait_until_closed(port);
        }
        assert_eq!(&terminal.run(command), output, "the output of `{command}`");
        if let Some(port) = starts_on {
            wait_until("the node answers", || is_up(port));
        }
    }
    ports.into_iter().for_each(wait_until_closed);
}

// ---- links ----

/// All Markdown files below `folder`, except in build output and hidden folders.
fn markdown_files(folder: &Path, found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(folder).expect("a folder").map(|entry| entry.expect("an entry")) {
        let (path, name) = (entry.path(), entry.file_name().to_string_lossy().into_owned());
        if entry.file_type().expect("a file type").is_dir() {
            if !name.starts_with('.') && name != "target" && name != "node_modules" {
                markdown_files(&path, found);
            }
        } else if name.ends_with(".md") {
            found.push(path);
        }
    }
}

/// The lines outside fenced code blocks.
fn prose(page: &str) -> impl Iterator<Item = &str> {
    let mut is_code = false;
    page.lines().filter(move |line| {
        let is_fence = line.trim_start().starts_with("```");
        is_code ^= is_fence;
        !is_code && !is_fence
    })
}

/// The anchors that GitHub gives the page's headings. A repeated heading gets a number.
fn anchors(page: &str) -> BTreeSet<String> {
    let mut seen = BTreeMap::new();
    let headings = prose(page).filter(|line| line.starts_with('#')).map(|line| line.trim_start_matches('#').trim());
    let anchor = |heading: &str| {
        let kept = heading.to_lowercase().replace(|c: char| !c.is_alphanumeric() && !" -_".contains(c), "").replace(' ', "-");
        let earlier = *seen.entry(kept.clone()).and_modify(|count| *count += 1).or_insert(0);
        if earlier == 0 { kept } else { format!("{kept}-{earlier}") }
    };
    headings.map(anchor).collect()
}

/// The targets of the page's links, without those to other sites.
fn links(page: &str) -> Vec<String> {
    let without_code = |line: &str| line.split('`').step_by(2).collect::<String>();
    let text: String = prose(page).map(without_code).collect();
    let targets = text.split("](").skip(1).filter_map(|rest| rest.split_once(')')).map(|(target, _)| target);
    targets.filter(|target| !target.contains("://")).map(str::to_owned).collect()
}

/// Whether `link`, which stands in the file `from`, leads to a file or folder, and to a heading if it names one.
fn leads_somewhere(from: &Path, link: &str) -> bool {
    let (file, anchor) = link.split_once('#').map_or((link, None), |(file, anchor)| (file, Some(anchor)));
    let target = if file.is_empty() { from.to_owned() } else { from.with_file_name(file) };
    target.exists() && anchor.is_none_or(|anchor| anchors(&read(&target)).contains(anchor))
}

#[test]
fn every_link_leads_somewhere() {
    let mut files = Vec::new();
    markdown_files(root(), &mut files);
    let all: Vec<_> = files.iter().flat_map(|file| links(&read(file)).into_iter().map(move |link| (file, link))).collect();
    assert!(all.len() >= 100, "only {} links were found", all.len());
    let broken: Vec<_> = all.iter().filter(|(file, link)| !leads_somewhere(file, link)).collect();
    assert!(broken.is_empty(), "broken links: {broken:#?}");
}

#[test]
fn broken_links_are_noticed() {
    let page = "# The `#KV` lines\n[a](x.md#y) `[b](code)` [`c`](#z) [d](https://example.org)\n```\n# no heading\n[e](block)\n```\n## A\n## A";
    assert_eq!(links(page), ["x.md#y", "#z"]);
    assert_eq!(anchors(page), BTreeSet::from(["the-kv-lines", "a", "a-1"].map(String::from)));
    let readme = root().join("README.md");
    assert!(leads_somewhere(&readme, "#kvcore"));
    assert!(!leads_somewhere(&readme, "#no-such-heading"));
    assert!(!leads_somewhere(&readme, "docs/no-such-page.md"));
}

// ---- the README and the contents ----

/// Each part of the manual's contents, with the pages in `docs/` that it lists.
fn parts() -> Vec<(String, Vec<String>)> {
    let part = |text: &str| {
        let name = text.lines().next().expect("a heading").to_owned();
        (name, links(text).into_iter().filter(|link| !link.contains('/')).collect())
    };
    read("docs/README.md").split("\n## ").skip(1).map(part).collect()
}

#[test]
fn the_readme_is_short_and_leads_to_each_part() {
    let readme = read("README.md");
    let words = readme.split_whitespace().count();
    assert!(words < README_WORDS_MAX, "the README has {words} words: move details to docs/");
    assert!(links(&readme).contains(&"docs/README.md".to_owned()), "the README does not link to the contents");
    for part in PARTS {
        assert!(readme.contains(&format!("\n| {part} | [")), "the README has no row for {part}");
    }
}

#[test]
fn the_contents_list_every_page_once() {
    let parts = parts();
    assert_eq!(parts.iter().map(|(name, _)| name).collect::<Vec<_>>(), PARTS);
    for entry in fs::read_dir(root().join("docs")).expect("the manual") {
        let page = entry.expect("an entry").file_name().to_string_lossy().into_owned();
        if page.ends_with(".md") && page != "README.md" {
            let count = parts.iter().flat_map(|(_, pages)| pages).filter(|listed| **listed == page).count();
            assert_eq!(count, 1, "how often docs/README.md lists {page}");
        }
    }
}

#[test]
fn the_parts_that_people_read_are_short() {
    let pages = parts().into_iter().take(READ_PARTS).flat_map(|(_, pages)| pages);
    let words: usize = pages.map(|page| read(Path::new("docs").join(page)).split_whitespace().count()).sum();
    assert!(words < READ_WORDS_MAX, "they have {words} words: move what is looked up to Reference");
}

#[test]
fn measured_tables_come_from_their_records() {
    let output = Command::new("python3").arg(root().join("tests/project/figures.py")).output().expect("python3 is installed");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[test]
fn raw_numbers_that_the_manual_cites_have_no_local_paths() {
    let cited: Vec<_> = links(&read("docs/performance.md")).into_iter().filter(|link| link.ends_with(".json")).collect();
    assert!(!cited.is_empty(), "docs/performance.md cites no raw numbers");
    for file in cited {
        assert!(!read(Path::new("docs").join(&file)).contains("\"/"), "{file} contains an absolute path");
    }
}

/// replication.md lists no difference from Redis for such commands.
#[test]
fn a_command_on_keys_of_several_cores_reaches_a_replica_as_it_is() {
    let [primary, replica] = [TWO, REDIS].map(|program| Server::following(program, &[]));
    replica.follow(primary.port);
    replica.linked();
    let (a, b) = (key_of(0, 2, "a"), key_of(1, 2, "b"));
    [format!("MSET {a} 1 {b} 2"), format!("DEL {a} {b}")].iter().for_each(|line| _ = primary.client().run(line));
    caught_up(&primary, &[&replica]);
    let calls = ["mset", "del", "multi"].map(|name| replica.info(&format!("cmdstat_{name}")));
    assert!(calls[0].starts_with("calls=1,") && calls[1].starts_with("calls=1,") && calls[2].is_empty(), "{calls:?}");
}
