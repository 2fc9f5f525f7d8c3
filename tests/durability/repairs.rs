//! Edited and damaged append-only files: an edit works or is refused, every remedy that a message names works, and nothing is cut off
//! without a copy.

use crate::harness::busy::key_of;
use crate::harness::layout::SPLIT;
use crate::harness::{Server, Value, encode, kvcore_path, names, ok, words};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

const APPENDS: [&str; 2] = ["--appendonly", "yes"];
const STRICT: [&str; 4] = ["--appendonly", "yes", "--aof-load-truncated", "no"];
const MANIFEST: &str = "appendonlydir/appendonly.aof.manifest";

fn shut_down(server: &mut Server) {
    server.client().send(&["SHUTDOWN"]);
    assert_eq!(server.wait_for_exit(), Some(0));
}

/// The files of the append-only directory whose names contain `part`.
fn files(server: &Server, part: &str) -> Vec<PathBuf> {
    let directory = server.dir.path().join("appendonlydir");
    let is_meant = |name: &String| name.contains(part) && name.contains(".cut-") == part.contains(".cut-");
    names(&directory).into_iter().filter(is_meant).map(|name| directory.join(name)).collect()
}

fn edit(path: &Path, change: impl FnOnce(String) -> String) {
    std::fs::write(path, change(std::fs::read_to_string(path).unwrap())).unwrap();
}

fn text_of(line: &str) -> String {
    String::from_utf8(encode(&words(line))).unwrap()
}

/// Runs `kvcore --check-aof` in the server's directory, and says yes once.
fn check_aof(server: &Server, args: &[&str]) -> String {
    let mut command = Command::new(kvcore_path());
    command.arg("--check-aof").args(args).current_dir(server.dir.path());
    let mut tool = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let _may_not_ask = tool.stdin.take().unwrap().write_all(b"y\n");
    let output = tool.wait_with_output().unwrap();
    let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.success(), "{printed}");
    printed
}

#[test]
fn a_removed_command_changes_nothing_else_whatever_came_after_it() {
    let library = "#!lua name=app\nredis.register_function('f', function() return 1 end)";
    let later: [&[&str]; 4] = [
        &["FUNCTION", "LOAD", library],
        &["SWAPDB", "1", "2"],
        &["EVAL", "redis.call('select', 3) redis.call('set', 'a', 1) return redis.call('flush' .. 'db')", "0"],
        &["RENAME", "large", "{other}"],
    ];
    for (cores, later) in [1, 2, 3].into_iter().flat_map(|cores| later.map(|later| (cores, later))) {
        let mut server = Server::kvcore(cores, &APPENDS);
        let mut client = server.client();
        client.command(&["EVAL", "for i = 1, 20000 do redis.call('sadd', KEYS[1], 'm' .. i) end", "1", "large"]);
        ["SET precious value", "MSET a 1 b 2 c 3 d 4"].iter().for_each(|line| ok(&mut client, line));
        ["DEL precious", "DEL a b c d"].iter().for_each(|line| drop(client.run(line)));
        assert!(!client.command(later).is_error());
        (0..100).for_each(|number| ok(&mut client, &format!("SET order:{number} 1")));
        shut_down(&mut server);
        files(&server, ".incr.").iter().for_each(|path| edit(path, |text| text.replace(&text_of("DEL precious"), "")));
        server.start_again();
        assert_eq!(server.client().run("GET precious"), Value::bulk("value"), "{cores}: {later:?}");
        assert_eq!(server.client().run("DBSIZE"), Value::Integer(102), "{cores}: {later:?}");
    }
}

/// Up to format 11. The start would cut the other block, with all that was written after it.
#[test]
fn a_block_that_is_removed_from_one_file_only_is_refused() {
    let mut server = Server::kvcore(2, &APPENDS);
    shut_down(&mut server);
    let segments = files(&server, ".incr.");
    let block =
        [text_of("MULTI"), "#KV:0:1/1:c8d7b9b55b055f0d @1 @2^16 +\r\n".into(), text_of("mset b 2 d 4"), text_of("EXEC")].concat();
    edit(&segments[0], |_| ["#KVSEGMENT:1/2\r\n", &block, "#KVEND:0\r\n", &text_of("SET b later")].concat());
    edit(&segments[1], |_| ["#KVSEGMENT:2/2\r\n#KVEND:0\r\n", &text_of("SET a later")].concat());
    let (code, log) = Server::kvcore_to_its_end(server.dir.path(), 2, &APPENDS);
    assert!(code == Some(1) && log.contains("remove the blocks with '#KV:0:' from the other files too"), "{log}");
    edit(&segments[0], |text| text.replace(&block, ""));
    server.start_again();
    assert_eq!(server.client().run("MGET a b d").items(), [Value::bulk("later"), Value::bulk("later"), Value::Null]);
}

/// The files with commands.
fn written(server: &Server) -> Vec<PathBuf> {
    files(server, ".incr.").into_iter().filter(|path| std::fs::read_to_string(path).unwrap().contains("#KV[")).collect()
}

#[test]
fn a_window_that_is_removed_with_its_lines_takes_no_later_write_with_it() {
    for is_killed in [false, true] {
        let mut server = Server::kvcore(3, &[&APPENDS[..], &SPLIT].concat());
        let mut client = server.client();
        let [first, second] = [0, 1].map(|core| key_of(core, 3, "key"));
        ok(&mut client, &format!("MSET {first} old {second} old"));
        let mistake = format!("DEL {first} {second}");
        assert_eq!(client.run(&mistake), Value::Integer(2));
        ok(&mut client, &format!("SET {} 1", key_of(2, 3, "later")));
        if is_killed {
            server.kill();
            server.start_again();
        }
        shut_down(&mut server);
        for path in written(&server) {
            edit(&path, |text| match text.split_once(&(text_of(&mistake) + "#KV]\r\n")) {
                Some((before, behind)) => [&before[..before.rfind("#KV[").unwrap()], behind].concat(),
                None => text,
            });
        }
        server.start_again();
        assert_eq!(server.client().run(&format!("MGET {first} {second}")).items(), [Value::bulk("old"), Value::bulk("old")]);
        assert_eq!(server.client().run("DBSIZE"), Value::Integer(3));
    }
}

#[test]
fn the_remedy_that_a_start_names_repairs_the_files_and_keeps_what_it_cuts() {
    let damages: [fn(String) -> String; 6] = [
        |text| text[..text.len() - 3].to_owned(),
        |text| text.replacen("*2\r\n", "?2\r\n", 1),
        |text| text.replacen("#KV[", "#KV[f", 1),
        |text| text + "#TS:17",
        |text| text + "*0\r\n",
        |text| text.replacen("#KVSEGMENT", "?KVSEGMENT", 1),
    ];
    for (cores, (at, damage)) in [2, 4].into_iter().flat_map(|cores| damages.iter().enumerate().map(move |of| (cores, of))) {
        let mut server = Server::kvcore(cores, &STRICT);
        let (mut client, keys) = (server.client(), (0..cores).map(|core| key_of(core, cores, "key")).collect::<Vec<_>>());
        ok(&mut client, &format!("MSET {}", keys.iter().map(|key| format!("{key} 1")).collect::<Vec<_>>().join(" ")));
        (0..cores).for_each(|core| drop(client.run(&format!("HSET {} filename 1", key_of(core, cores, "file")))));
        shut_down(&mut server);
        written(&server).iter().take(cores / 2).for_each(|path| edit(path, damage));
        let before: Vec<(Vec<u8>, PathBuf)> =
            files(&server, ".incr.").into_iter().map(|path| (std::fs::read(&path).unwrap(), path)).collect();
        let (code, log) = Server::kvcore_to_its_end(server.dir.path(), cores, &STRICT);
        let named = log.split("kvcore --check-aof --fix ").nth(1).unwrap_or_else(|| panic!("damage {at}: {code:?} {log}"));
        let printed = check_aof(&server, &["--fix", named.split_whitespace().next().unwrap().trim_end_matches('.')]);
        for (whole, path) in before {
            let left = std::fs::read(&path).unwrap();
            let kept = format!("{}.cut-{}", path.file_name().unwrap().to_str().unwrap(), left.len());
            let rest = std::fs::read(path.with_file_name(&kept)).unwrap_or_default();
            assert!([left, rest.clone()].concat() == whole && (rest.is_empty() || printed.contains(&kept)), "{at}: {printed}");
        }
        server.start_again();
        let found = server.client().run(&format!("EXISTS {}", keys.join(" "))).integer();
        assert!(found == 0 || found == cores as i64, "damage {at}: {found} keys of a transaction on {cores} cores");
    }
}

#[test]
fn the_tool_cuts_the_later_sets_too() {
    let mut server = Server::kvcore(2, &[&STRICT[..], &SPLIT].concat());
    let keys = [0, 1].map(|core| key_of(core, 2, "key")).join(" ");
    ok(&mut server.client(), &format!("MSET {} 1", keys.replace(' ', " 1 ")));
    shut_down(&mut server);
    server.start_again();
    ok(&mut server.client(), "SET later 1");
    shut_down(&mut server);
    edit(&written(&server)[0], |text| text.replacen("#KV[", "#KV[f", 1));
    check_aof(&server, &["--fix", MANIFEST]);
    server.start_again();
    assert_eq!(server.client().run(&format!("EXISTS {keys} later")), Value::Integer(0), "{}", server.log());
}

/// Regression: a command that was appended to the second core's segment ran before the first core's, which had all keys.
#[test]
fn commands_that_are_appended_follow_those_of_merged_shards() {
    let mut server = Server::kvcore(2, &[&APPENDS[..], &SPLIT, &["--maxmemory", "1gb"]].concat());
    server.switch_layout();
    let key = key_of(1, 2, "key");
    ok(&mut server.client(), &format!("SET {key} 1"));
    shut_down(&mut server);
    edit(files(&server, ".incr.").last().unwrap(), |text| text + &text_of(&format!("INCR {key}")));
    server.start_again();
    assert_eq!(server.client().run(&format!("GET {key}")), Value::bulk("2"));
}

#[test]
fn a_segment_is_repaired_by_itself_and_a_start_keeps_what_it_cuts() {
    for uses_tool in [true, false] {
        let mut server = Server::kvcore(2, &APPENDS);
        let key = key_of(0, 2, "key");
        (0..2).for_each(|_| drop(server.client().run(&format!("HINCRBY {key} filename 1"))));
        shut_down(&mut server);
        let is_last = |path: &PathBuf| std::fs::read_to_string(path).unwrap().contains("#KV[2");
        let segment = written(&server).into_iter().find(is_last).unwrap();
        edit(&segment, |text| text[..text.rfind("#KV]").unwrap() - 3].to_owned());
        let printed = if uses_tool { check_aof(&server, &["--fix", segment.to_str().unwrap()]) } else { String::new() };
        server.start_again();
        assert_eq!(server.client().run(&format!("HGET {key} filename")), Value::bulk("1"));
        let printed = printed + &server.log();
        let kept = files(&server, ".cut-");
        assert!(kept.iter().all(|path| printed.contains(path.file_name().unwrap().to_str().unwrap())), "{printed}");
        assert!(kept.iter().any(|path| std::fs::read_to_string(path).unwrap().contains("HINCRBY")), "{kept:?}");
    }
}

#[test]
fn a_timestamp_cuts_the_segments_of_all_cores() {
    for cores in [1, 3] {
        let mut server = Server::kvcore(cores, &[&STRICT[..], &["--aof-timestamp-enabled", "yes"]].concat());
        let mut client = server.client();
        (0..20).for_each(|number| ok(&mut client, &format!("MSET early:{number} 1 also:{number} 1")));
        let second = client.run("TIME").items()[0].text();
        crate::harness::wait_until("a second has passed", || client.run("TIME").items()[0].text() != second);
        std::thread::sleep(std::time::Duration::from_millis(200));
        (0..20).for_each(|number| ok(&mut client, &format!("MSET late:{number} 1 early:{number} 2")));
        ["FLUSHALL", "SET last 1"].iter().for_each(|line| ok(&mut client, line));
        shut_down(&mut server);
        check_aof(&server, &["--truncate-to-timestamp", &second, MANIFEST]);
        server.start_again();
        assert_eq!([server.client().run("DBSIZE"), server.client().run("GET early:7")], [Value::Integer(40), Value::bulk("1")]);
    }
}
