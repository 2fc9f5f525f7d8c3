//! What users have stored must open in every later release: the files in `tests/fixtures`, which earlier builds have written.
//!
//! `tests/fixtures/write` says what is in them. If a test here fails, change the code and not the fixture.

use crate::harness::{Client, Program, Server, Value, encode, free_port, names, ok, words};
use kvshard::codec::crc64::crc64;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use tempfile::TempDir;

/// The data sets were written on three cores.
const CORES: [usize; 4] = [1, 2, 3, 4];
/// A longer description of a value is given by its beginning, length and checksum.
const SHOWN_BYTES_MAX: usize = 500;

fn fixture(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures").join(path)
}

/// A copy of a fixture's folder, in which a node may write.
fn copy_of(folder: &str) -> TempDir {
    fn copy(from: &Path, to: &Path) {
        if from.is_dir() {
            fs::create_dir_all(to).expect("a directory");
            names(from).iter().for_each(|name| copy(&from.join(name), &to.join(name)));
        } else {
            fs::copy(from, to).expect("a copy");
        }
    }
    let directory = tempfile::tempdir().expect("a temporary directory");
    copy(&fixture(folder), directory.path());
    directory
}

/// Replaces the ports of other nodes in a file by ports of this test, so that the node calls no stranger. Returns the new text.
fn use_own_ports(file: &Path) -> String {
    let recorded = fs::read_to_string(fixture("format-2/ports")).expect("the list of ports");
    let own: BTreeMap<&str, u16> = recorded.lines().map(|port| (port, free_port())).collect();
    let is_between = |letter: char| !letter.is_ascii_alphanumeric();
    let replace = |piece: &str| {
        let word = piece.trim_end_matches(is_between);
        own.get(word).map_or(piece.to_owned(), |port| format!("{port}{}", &piece[word.len()..]))
    };
    let text: String = fs::read_to_string(file).expect("a fixture").split_inclusive(is_between).map(replace).collect();
    fs::write(file, &text).expect("a copy");
    text
}

/// Strings and arrays of them at their full length; `Display` shortens them.
fn whole(value: &Value) -> String {
    match value {
        Value::Bulk(bytes) => format!("\"{}\"", bytes.escape_ascii()),
        array => format!("[{}]", array.items().iter().map(whole).collect::<Vec<_>>().join(", ")),
    }
}

/// All that a client can see of a value, except its encoding and how long ago something happened to it.
fn describe(client: &mut Client, kind: &str, key: &[u8]) -> String {
    let mut ask = |before: &str, after: &[&[u8]]| {
        let reply = client.command(&[&before.split(' ').map(str::as_bytes).collect::<Vec<_>>()[..], &[key], after].concat());
        assert!(!reply.is_error(), "{before} {}: {reply}", key.escape_ascii());
        reply
    };
    let fields = |of: &Value, names: &[&str]| {
        names.iter().map(|name| format!("{name} {}", of.field(name).expect("a field"))).collect::<Vec<_>>().join(" ")
    };
    match kind {
        "string" => whole(&ask("GET", &[])),
        "list" => whole(&ask("LRANGE", &[b"0", b"-1"])),
        "set" => {
            let members = ask("SMEMBERS", &[]).sorted();
            let times = members.items().into_iter().filter_map(|member| {
                let at_ms = ask("SPEXPIRETIME", &[b"MEMBERS", b"1", member.bytes()]).items()[0].integer();
                (at_ms > 0).then(|| format!("; {member} until {at_ms}"))
            });
            whole(&members) + &String::from_iter(times)
        }
        "zset" => whole(&ask("ZRANGE", &[b"0", b"-1", b"WITHSCORES"])),
        "hash" => {
            let mut pairs = ask("HGETALL", &[]).pairs();
            pairs.sort_by_key(|(field, _)| field.bytes().to_vec());
            let described = pairs.iter().map(|(field, value)| {
                format!("{} {} {}", whole(field), whole(value), ask("HPEXPIRETIME", &[b"FIELDS", b"1", field.bytes()]).items()[0])
            });
            described.collect::<Vec<_>>().join(", ")
        }
        "stream" => {
            let counts = fields(&ask("XINFO STREAM", &[]), &["last-generated-id", "max-deleted-entry-id", "entries-added"]);
            let mut text = format!("{} {counts}", whole(&ask("XRANGE", &[b"-", b"+"])));
            for group in ask("XINFO GROUPS", &[]).items() {
                let name = group.field("name").expect("a name");
                text += &format!("; group {name} {}", fields(&group, &["last-delivered-id", "entries-read"]));
                for consumer in ask("XINFO CONSUMERS", &[name.bytes()]).items() {
                    text += &format!(", {}", fields(&consumer, &["name"]));
                }
                for entry in ask("XPENDING", &[name.bytes(), b"-", b"+", b"100"]).items().iter().map(Value::items) {
                    text += &format!(", pending {} {} {}", entry[0], entry[1], entry[3]);
                }
            }
            text
        }
        "array" => {
            let elements = ask("ARSCAN", &[b"0", b"18446744073709551614"]).items();
            let described = elements.iter().map(Value::items).map(|element| format!("{} {}", element[0], whole(&element[1])));
            format!("{}; next {}", described.collect::<Vec<_>>().join(", "), ask("ARNEXT", &[]))
        }
        "ReJSON-RL" => whole(&ask("JSON.GET", &[])),
        "trietype0" => ask("FT.SUGGET", &[b"hel", b"WITHSCORES", b"WITHPAYLOADS"]).to_string(),
        "MBbloom--" => format!("{} {}", ask("BF.CARD", &[]), ask("BF.MEXISTS", &[b"1", b"2", b"39", b"40"])),
        "MBbloomCF" => format!("{} {}", ask("CF.COUNT", &[b"1"]), ask("CF.MEXISTS", &[b"1", b"2", b"39", b"40"])),
        "CMSk-TYPE" => format!("{} {}", ask("CMS.INFO", &[]), ask("CMS.QUERY", &[b"1", b"2", b"3"])),
        "TopK-TYPE" => ask("TOPK.LIST", &[b"WITHCOUNT"]).to_string(),
        "TDIS-TYPE" => ask("TDIGEST.QUANTILE", &[b"0", b"0.5", b"0.9", b"1"]).to_string(),
        "vectorset" => {
            format!("{} {}", ask("VEMB", &[b"1"]), ask("VSIM", &[b"VALUES", b"3", b"1", b"3", b"-2", b"WITHATTRIBS"]))
        }
        "TSDB-TYPE" => {
            let info = ask("TS.INFO", &[]);
            let definition = fields(&info, &["retentionTime", "chunkType", "duplicatePolicy", "labels", "sourceKey", "rules"]);
            format!("{} {definition}", ask("TS.RANGE", &[b"-", b"+", b"LATEST"]))
        }
        "bitmap" => format!("{} {} {}", ask("BITCOUNT", &[]), ask("BITPOS", &[b"1"]), ask("BITPOS", &[b"1", b"1"])),
        "pathhash" => ask("PHPREFIXES", &[b"/api/bills/7", b"WITHVALUES"]).to_string(),
        other => panic!("a value of the type {other}"),
    }
}

/// A line for each key (database, name, type, expiry, value), for each function with what it returns, and some for each index.
fn content(server: &Server) -> String {
    let (mut client, mut lines) = (server.client(), Vec::new());
    for db in 0..16 {
        ok(&mut client, &format!("SELECT {db}"));
        for key in client.run("KEYS *").items() {
            let kind = client.command(&[b"TYPE", key.bytes()]).text();
            let expiry = client.command(&[b"PEXPIRETIME", key.bytes()]).integer();
            let mut value = describe(&mut client, &kind, key.bytes());
            if value.len() > SHOWN_BYTES_MAX {
                let beginning: String = value.chars().take(60).collect();
                value = format!("{beginning}... {} bytes, CRC-64 {:016x}", value.len(), crc64(0, value.as_bytes()));
            }
            lines.push(format!("{db} {} {kind} {expiry} {value}\n", key.bytes().escape_ascii()));
        }
    }
    for library in client.run("FUNCTION LIST").items() {
        for function in library.field("functions").expect("a list").items() {
            let name = function.field("name").expect("a name").text();
            lines.push(format!("function {name} {}\n", client.run(&format!("FCALL {name} 0"))));
        }
    }
    ok(&mut client, "SELECT 0");
    for name in client.run("FT._LIST").items().iter().map(Value::text) {
        let info = client.run(&format!("FT.INFO {name}"));
        let mut parts = info.field("attributes").expect("a list").items();
        parts.extend(["index_definition", "stopwords_list"].iter().filter_map(|part| info.field(part)));
        parts.push(client.run(&format!("FT.SEARCH {name}-alias \"red @n:[-9 0]\" NOCONTENT")));
        parts.push(client.run(&format!("FT.DICTDUMP {name}")));
        lines.extend(parts.iter().map(|part| format!("index {name} {part}\n")));
    }
    lines.sort();
    lines.concat()
}

fn check_content(format: &str, append_only: &str) {
    for cores in CORES {
        let directory = copy_of(&format!("{format}/data"));
        if append_only == "yes" {
            fs::remove_file(directory.path().join("dump.rdb")).expect("the snapshot");
        }
        let mut server = Server::kvcore(cores, &["--dir", &directory.path().to_string_lossy(), "--appendonly", append_only]);
        let found = content(&server);
        let Ok(expected) = fs::read_to_string(fixture(&format!("{format}/content.txt"))) else {
            let draft = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("{format}-content.txt"));
            fs::write(&draft, found).expect("a draft");
            panic!("{format} has no content.txt; {} is a draft", draft.display());
        };
        let only_in = |one: &str, other: &str| -> Vec<String> {
            one.lines().filter(|line| !other.lines().any(|theirs| theirs == *line)).map(str::to_owned).collect()
        };
        assert!(
            found == expected,
            "{cores} cores: lost {:#?}, new {:#?}",
            only_in(&expected, &found),
            only_in(&found, &expected)
        );
        // The start may have changed the files, or added its own.
        server.kill();
        server.start_again();
        assert!(content(&server) == expected, "{cores} cores: the second start finds something else");
    }
}

#[test]
fn a_snapshot_of_format_1_opens() {
    check_content("format-1", "no");
}

#[test]
fn append_only_files_of_format_1_open() {
    check_content("format-1", "yes");
}

#[test]
fn a_snapshot_of_format_2_opens() {
    check_content("format-2", "no");
}

#[test]
fn append_only_files_of_format_2_open() {
    check_content("format-2", "yes");
}

#[test]
fn the_files_of_format_3_open_in_both_dialects() {
    for folder in ["format-3", "format-3/valkey"] {
        check_content(folder, "no");
        check_content(folder, "yes");
    }
}

#[test]
fn the_arrays_of_format_4_open() {
    check_content("format-4", "no");
    check_content("format-4", "yes");
}

#[test]
fn the_documents_and_indexes_of_format_5_open() {
    check_content("format-5", "no");
    check_content("format-5", "yes");
}

#[test]
fn the_sketches_and_vector_sets_of_format_6_open() {
    check_content("format-6", "no");
    check_content("format-6", "yes");
}

#[test]
fn the_time_marks_of_format_7_open() {
    check_content("format-7", "yes");
}

#[test]
fn the_transactions_of_format_8_open() {
    check_content("format-8", "yes");
}

#[test]
fn the_checkpoints_of_format_9_open() {
    check_content("format-9", "yes");
    let directory = copy_of("format-9/data");
    let server = Server::kvcore(2, &["--dir", &directory.path().to_string_lossy(), "--appendonly", "yes"]);
    crate::harness::wait_until("the node has the position of its files", || server.info_number("master_repl_offset") == 164);
}

#[test]
fn the_graphs_and_definitions_of_format_10_open() {
    check_content("format-10", "no");
    check_content("format-10", "yes");
}

#[test]
fn the_series_members_bitmaps_and_paths_of_format_11_open() {
    for folder in ["format-11", "format-11/valkey"] {
        check_content(folder, "no");
        check_content(folder, "yes");
    }
}

#[test]
fn the_places_of_format_12_open() {
    check_content("format-12", "no");
    check_content("format-12", "yes");
}

#[test]
fn the_leader_of_format_13_opens() {
    check_content("format-13", "no");
    check_content("format-13", "yes");
}

#[test]
fn the_windows_of_format_14_open() {
    check_content("format-14", "no");
    check_content("format-14", "yes");
}

#[test]
fn users_of_format_11_have_their_roles() {
    let directory = copy_of("format-11/acl");
    let server = Server::kvcore(2, &["--aclfile", &directory.path().join("users.acl").to_string_lossy()]);
    let mut client = server.client();
    ok(&mut client, "AUTH di fourth");
    assert_eq!(["GET app:1", "GET other", "SET app:1 v"].map(|line| client.run(line).is_error()), [false, true, true]);
}

/// Format 6 has this command only for sets above 2 GB, which make no small fixture.
#[test]
fn an_element_of_a_huge_vector_set_of_format_6_opens() {
    let lines = ["VADD set VALUES 2 1 0 a", r#"VADD set STORED "\x00\x7f" "\x00\x00\x00\x40" "\x00\x00\x80\x3f" b [7]"#];
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("appendonly.aof"), lines.map(|line| encode(&words(line))).concat()).unwrap();
    let server = Server::kvcore(2, &["--dir", &directory.path().to_string_lossy(), "--appendonly", "yes"]);
    assert_eq!(["VEMB set b", "VGETATTR set b"].map(|line| whole(&server.client().run(line))), [r#"["0", "2"]"#, r#""[7]""#]);
}

#[test]
fn users_of_format_3_have_their_databases() {
    let directory = copy_of("format-3/acl");
    let server = Server::kvcore(2, &["--aclfile", &directory.path().join("users.acl").to_string_lossy()]);
    let mut client = server.client();
    ["AUTH cy third", "SET key value", "SELECT 3"].into_iter().for_each(|line| ok(&mut client, line));
    for line in ["SELECT 1", "FLUSHALL"] {
        assert!(client.run(line).text().starts_with("NOPERM"), "{line}");
    }
}

/// Of each line about a node: its name, whether it is a primary, its primary, its epoch and its slots, and the address of another node.
fn cluster_nodes(text: &str) -> Vec<String> {
    let nodes = text.lines().filter(|line| !line.starts_with("vars ")).map(|line| {
        let words: Vec<&str> = line.split(' ').collect();
        let address = if words[2].contains("myself") { "myself" } else { words[1].split(',').next().expect("an address") };
        format!("{} {address} {} {} {} {:?}", words[0], words[2].contains("master"), words[3], words[6], &words[8..])
    });
    let mut nodes: Vec<String> = nodes.collect();
    nodes.sort();
    nodes
}

#[test]
fn a_cluster_node_of_format_2_knows_its_cluster() {
    for cores in [1, 2] {
        let (directory, bus) = (copy_of("format-2/cluster"), free_port().to_string());
        let stored = cluster_nodes(&use_own_ports(&directory.path().join("nodes.conf")));
        let options = ["--cluster-enabled", "yes", "--cluster-port", &bus, "--cluster-node-timeout", "600000"];
        let server = Server::kvcore(cores, &[&options[..], &["--dir", &directory.path().to_string_lossy()]].concat());
        let mut client = server.client();
        assert_eq!(stored.len(), 3);
        assert_eq!(cluster_nodes(&client.run("CLUSTER NODES").text()), stored);
        assert!(client.run("CLUSTER INFO").text().contains("cluster_current_epoch:2\r\n"));
        assert_eq!(client.run("CLUSTER GETKEYSINSLOT 3300 9").sorted().to_string(), r#"["{b}1", "{b}2"]"#);
    }
}

#[test]
fn a_sentinel_of_format_2_knows_its_group() {
    let directory = copy_of("format-2/sentinel");
    let file = directory.path().join("sentinel.conf");
    let text = use_own_ports(&file);
    let stored = |directive: &str| text.lines().find_map(|line| line.strip_prefix(directive)).expect("a line of the file");
    let fields = |of: &Value, names: &str| {
        names.split(' ').map(|name| of.field(name).expect("a field").text()).collect::<Vec<_>>().join(" ")
    };
    let options = [&file.to_string_lossy(), "--sentinel", "--dir", &directory.path().to_string_lossy()];
    let sentinel = Server::start(Program::Kvcore { cores: 1 }, &options);
    let mut client = sentinel.client();
    assert_eq!(client.run("SENTINEL MYID").text(), stored("sentinel myid "));
    let group = client.run("SENTINEL MASTER shop");
    assert_eq!(fields(&group, "name ip port quorum"), stored("sentinel monitor "));
    assert_eq!(fields(&group, "config-epoch down-after-milliseconds parallel-syncs"), "1 45000 3");
    let mut known = |kind: &str, names: &str| -> Vec<String> {
        client.run(&format!("SENTINEL {kind} shop")).items().iter().map(|one| fields(one, names)).collect()
    };
    assert_eq!(known("REPLICAS", "ip port"), [stored("sentinel known-replica shop ")]);
    assert_eq!(known("SENTINELS", "ip port runid"), [stored("sentinel known-sentinel shop ")]);
}

#[test]
fn users_of_format_2_have_their_rights() {
    let directory = copy_of("format-2/acl");
    let file = directory.path().join("users.acl");
    for cores in [1, 2] {
        let server = Server::kvcore(cores, &["--aclfile", &file.to_string_lossy()]);
        let mut client = server.client();
        let listed: Vec<String> = client.run("ACL LIST").items().iter().map(Value::text).collect();
        assert_eq!(listed, fs::read_to_string(&file).expect("a fixture").lines().collect::<Vec<_>>());
        assert!(client.run("AUTH bob other").is_error(), "bob is switched off");
        ok(&mut client, "AUTH ann secret");
        for line in ["SET app:1 v", "GET shared:1", "LPUSH queue:1 v", "CONFIG GET port"] {
            assert!(!client.run(line).is_error(), "{line}");
        }
        for line in ["SET shared:1 v", "GET other", "KEYS *", "LPUSH app:2 v", "CONFIG SET hz 20"] {
            assert!(client.run(line).text().starts_with("NOPERM"), "{line}");
        }
    }
}

/// These folders have what the real server wrote for `commands.txt`, in which `?` stands for 16,378 bytes.
#[test]
fn the_snapshot_and_the_log_of_the_newest_servers_hold_what_their_commands_give_here() {
    for folder in ["redis-8.12", "valkey-9.2"] {
        let own = Server::kvcore(2, &[]);
        let mut client = own.client();
        let commands = fs::read_to_string(fixture(&format!("{folder}/commands.txt"))).expect("the commands");
        for line in commands.lines().filter(|line| !line.starts_with("BLESS")) {
            let reply = client.run(&line.replace('?', &"x".repeat(16_378)));
            assert!(!reply.is_error(), "{line}: {reply}");
        }
        for (cores, append_only) in [(2, "no"), (1, "yes"), (3, "yes")] {
            let directory = copy_of(&format!("{folder}/data"));
            let path = directory.path().to_string_lossy();
            let server =
                Server::kvcore(cores, &["--dir", &path, "--appendonly", append_only, "--propagation-error-behavior", "panic"]);
            assert_eq!(content(&server), content(&own), "{folder}, appendonly {append_only}");
        }
    }
}
