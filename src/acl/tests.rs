//! Rules and permissions as in redis-server 7.0.15 (checked against a live server).

use super::*;
use crate::commands;
use kvconfig::Mode;
use kvshard::Version;
use kvshard::command::ArgsBuf;

const LATER: Version = Version(7, 4, 0);

fn users() -> Users {
    Users::new(commands::registry(Mode::Standalone).for_rules(), b"", Unknown::Refused).with_databases(4)
}

fn set(users: &mut Users, name: &str, rules: &str) -> Result<(), String> {
    let rules: Vec<&[u8]> = rules.split(' ').filter(|rule| !rule.is_empty()).map(str::as_bytes).collect();
    users.set(name.as_bytes(), &rules, false).map_err(|error| error.text().into_owned())
}

fn shown(users: &Users, name: &str) -> String {
    shown_in(Version::BASE, users, name)
}

fn shown_in(version: Version, users: &Users, name: &str) -> String {
    let line = users.get(name.as_bytes()).expect("a user").rules(users.commands(), version);
    String::from_utf8(line).expect("ASCII")
}

#[test]
fn rules_are_shown_in_their_shortest_form() {
    let table = [
        ("", "off resetchannels -@all"),
        ("on nopass ~* &* +@all", "on nopass ~* &* +@all"),
        ("+@all -@all +get", "off resetchannels -@all +get"),
        ("+@bitmap -bitcount", "off resetchannels -@all +@bitmap -bitcount"),
        ("+@all -@read +get", "off resetchannels +@all -@read +get"),
        ("+@all -config|set", "off resetchannels +@all -config|set"),
        ("+config -config|set", "off resetchannels -@all +config -config|set"),
        ("+select|0 +SELECT|1 +select|0", "off resetchannels -@all +select|0 +select|1"),
        ("+select|0 +select", "off resetchannels -@all +select"),
        ("%R~a ~b %W~a %w~c &x", "off ~a ~b %W~c resetchannels &x -@all"),
        ("(+get ~a) ( ~b )", "off resetchannels -@all (~a resetchannels -@all +get) (~b resetchannels -@all)"),
        ("reset", "off sanitize-payload resetchannels -@all"),
    ];
    for (rules, expected) in table {
        let mut users = users();
        assert_eq!(set(&mut users, "u", rules), Ok(()), "{rules}");
        assert_eq!(shown(&users, "u"), expected, "{rules}");
        // The displayed rules recreate the same user.
        assert_eq!(set(&mut users, "v", expected), Ok(()), "{expected}");
        assert_eq!(shown(&users, "v"), expected);
    }
}

#[test]
fn later_versions_show_rules_as_given() {
    let table = [
        ("+@list -@geo", "-@all +@list -@geo"),
        ("+get -@read +GET +@hash -@hash", "-@all -@read +get -@hash"),
        ("+config|get +select|A -config +getex +get", "-@all +select|a -config +getex +get"),
        ("+get allcommands -Set", "+@all -set"),
    ];
    for (rules, expected) in table {
        let mut users = users();
        set(&mut users, "u", rules).expect("good rules");
        assert_eq!(shown_in(LATER, &users, "u"), format!("off sanitize-payload resetchannels {expected}"));
    }
}

#[test]
fn rules_about_what_only_other_servers_have_are_kept() {
    let (mut users, rules) = (users(), "-@all +get -search.clusterset +timeseries.clusterset +_ft.config|get");
    set(&mut users, "u", &rules.replace("timeseries", "TIMESERIES")).expect("good rules");
    for version in [Version::BASE, LATER] {
        assert!(shown_in(version, &users, "u").ends_with(rules), "{version}");
    }
    for typo in ["+@jsno", "-json.gte", "+ar", "+json.", "+json.get|", "+@", "+"] {
        assert!(set(&mut users, "u", typo).is_err(), "{typo}");
    }
}

#[test]
fn only_limits_on_databases_are_shown() {
    let mut users = users();
    let table = [("db=3,1,1", "db=1,3 "), ("DB=2", "db=2 "), ("resetdbs", "resetdbs "), ("alldbs", "")];
    for (rule, expected) in table {
        set(&mut users, "u", rule).expect("a good rule");
        assert_eq!(shown(&users, "u"), format!("off resetchannels {expected}-@all"));
    }
    for rule in ["db=", "db=1,", "db=a", "db=-1", "db=2147483648"] {
        assert!(set(&mut users, "u", rule).is_err(), "{rule}");
    }
}

#[test]
fn a_command_needs_every_database_that_it_uses() {
    let (registry, mut users) = (commands::registry(Mode::Standalone), users());
    set(&mut users, "u", "~* &* +@all db=1,3 (~s +get db=0)").expect("good rules");
    let table = [
        (1, "get k", Ok(())),
        (0, "get s", Ok(())),
        (0, "ping", Ok(())),
        (0, "spublish c m", Ok(())),
        (0, "swapdb 1 3", Ok(())),
        (0, "select 9", Ok(())),
        (1, "copy db 2", Ok(())),
        (2, "get k", Err(Denied::Database(0))),
        (2, "dbsize", Err(Denied::Database(0))),
        (2, "copy a b db 1", Err(Denied::Database(4))),
        (2, "move a 1", Err(Denied::Database(2))),
        (1, "flushall", Err(Denied::Database(0))),
        (1, "select 2", Err(Denied::Database(1))),
        (1, "move a 2", Err(Denied::Database(2))),
        (1, "swapdb 1 2", Err(Denied::Database(2))),
        (1, "copy a b replace db 3 db 2", Err(Denied::Database(7))),
    ];
    for (db, line, expected) in table {
        let (words, user) = (ArgsBuf::from_line(line), users.get(b"u").expect("a user"));
        assert_eq!(registry.find(words.args()).expect("a command").is_allowed(user, words.args(), db), expected, "{db}: {line}");
    }
}

#[test]
fn sort_does_not_carry_the_keys_of_one_database_into_another() {
    let mut users = users();
    set(&mut users, "u", "~* +sort db=1").expect("good rules");
    assert!(users.get(b"u").expect("a user").reads_all_keys());
    set(&mut users, "u", "(~list +sort db=2)").expect("good rules");
    assert!(!users.get(b"u").expect("a user").reads_all_keys());
}

#[test]
fn later_versions_keep_the_users_that_a_file_still_has() {
    let mut before = users();
    ["stays", "goes"].into_iter().for_each(|name| set(&mut before, name, "on").expect("good rules"));
    let text = "\u{feff}# ours\r\nuser new on\r\n  # more\r\nuser stays off\r\n";
    let after = before.loaded(text.as_bytes(), "f", false, LATER).expect("good lines");
    let same = |name: &[u8]| after.same(before.get(name).expect("a user")).map(|user| user.is_enabled);
    assert_eq!((same(b"stays"), same(b"goes"), after.iter().len()), (Some(false), None, 3));
}

#[test]
fn of_refused_rules_none_is_applied() {
    let mut users = users();
    let error = set(&mut users, "u", "on +nosuch").expect_err("no such command");
    assert_eq!(error, "ERR Error in ACL SETUSER modifier '+nosuch': Unknown command or category name in ACL");
    assert!(users.get(b"u").is_none());
    // redis-server accepts the first two, and crashes when it shows the user. Of the third it drops a part.
    for rule in ["%~x", "%", "(+get (+set )"] {
        assert!(set(&mut users, "u", rule).is_err(), "{rule}");
    }
}

#[test]
fn a_user_may_do_what_a_selector_allows() {
    let (registry, mut users) = (commands::registry(Mode::Standalone), users());
    set(&mut users, "u", "~r* +get (%W~w* +set +incr) (&c* +publish +psubscribe)").expect("good rules");
    let check = |line: &str| {
        let words = ArgsBuf::from_line(line);
        registry.find(words.args()).expect("a command").is_allowed(users.get(b"u").expect("a user"), words.args(), 0)
    };
    for line in ["get r1", "set w1 x", "publish c1 x", "psubscribe c*", "auth x", "hello 3 auth r w"] {
        assert_eq!(check(line), Ok(()), "{line}");
    }
    let table = [
        ("get w1", Denied::Key(1)),
        ("set r1 x", Denied::Key(1)),
        ("set w1 x get", Denied::Key(1)),
        ("incr w1", Denied::Key(1)),
        ("del r1", Denied::Command),
        ("publish d x", Denied::Channel(1)),
        ("psubscribe c* c1", Denied::Channel(2)),
    ];
    for (line, expected) in table {
        assert_eq!(check(line), Err(expected), "{line}");
    }
}

#[test]
fn keys_are_allowed_as_their_patterns_match_at_any_length() {
    let registry = commands::registry(Mode::Standalone);
    let patterns = ["*", "a", "ab*", "a?c*", "\\a*", "[ab]b*", "abcdefg*", "abcdefgh", "abcdefgh*", "abcdefghi*", "abcdefghx*"];
    for pattern in patterns {
        let mut users = users();
        set(&mut users, "u", &format!("+get ~other ~{pattern}")).expect("good rules");
        for key in (1..=10).map(|len| &b"abcdefghij"[..len]).chain([&b"a\0"[..], b"bb"]) {
            let words = ArgsBuf::from_slices(&[b"get", key]);
            let allowed = registry.find(words.args()).expect("GET").is_allowed(users.get(b"u").expect("a user"), words.args(), 0);
            assert_eq!(allowed.is_ok(), kvshard::glob::matches(pattern.as_bytes(), key, false), "{pattern} {key:?}");
        }
    }
}

#[test]
fn passwords_open_enabled_users_only() {
    let mut users = users();
    set(&mut users, "u", "on >one >two").expect("good rules");
    let admits = |users: &Users, password: &str| users.get(b"u").expect("a user").admits(password.as_bytes());
    assert!(admits(&users, "one") && admits(&users, "two") && !admits(&users, "three") && !admits(&users, ""));
    set(&mut users, "u", "<one").expect("good rules");
    assert!(!admits(&users, "one") && admits(&users, "two"));
    set(&mut users, "u", "off nopass").expect("good rules");
    assert!(!admits(&users, "two"));
}

#[test]
fn users_that_are_read_again_are_new_ones() {
    let mut before = users();
    set(&mut before, "u", "on nopass").expect("good rules");
    let text =
        before.lines(Version::BASE).map(|line| format!("user {}\n", String::from_utf8(line).expect("ASCII"))).collect::<String>();
    let after = before.loaded(text.as_bytes(), "f", false, Version::BASE).expect("good lines");
    assert!(after.lines(Version::BASE).eq(before.lines(Version::BASE)));
    assert!(after.same(before.get(b"u").expect("a user")).is_none());
    assert!(after.same(before.default_user()).is_some());
}

#[test]
fn all_faults_of_a_file_are_told() {
    let text = b"user a on\nno\n\nuser a off\nuser b +nosuch #pw !pw\nuser c (x\n";
    let Err(errors) = users().loaded(text, "f.acl", false, Version::BASE) else { panic!("a bad file") };
    assert_eq!(
        errors,
        "f.acl:2 should start with user keyword followed by the username. WARNING: Duplicate user 'a' found on line 4. f.acl:5: Error in \
         applying operation '+nosuch': Unknown command or category name in ACL. f.acl:5: The password hash must be exactly 64 characters and \
         contain only lowercase hexadecimal characters. f.acl:6: Unmatched parenthesis in selector definition.WARNING: ACL errors detected, \
         no change to the previously active ACL rules was performed"
    );
}

#[test]
fn equal_refusals_are_one_entry_for_a_minute() {
    let mut log = Log::default();
    let mut add = |object: &[u8], at_ms| {
        log.add(Entry::new(Reason::Key, Context::TopLevel, object, b"u", at_ms, Vec::new()), 3);
        log.newest(9).iter().map(|entry| (entry.object.clone(), entry.count)).collect::<Vec<_>>()
    };
    add(b"a", 0);
    add(b"b", 1);
    assert_eq!(add(b"a", 60_000), [(b"a".to_vec(), 2), (b"b".to_vec(), 1)]);
    assert_eq!(add(b"b", 60_002), [(b"b".to_vec(), 1), (b"a".to_vec(), 2), (b"b".to_vec(), 1)]);
    assert_eq!(add(b"c", 60_003).len(), 3);
}
