//! Rules and permissions as in redis-server 7.0.15 (checked against a live server).

use super::*;
use crate::commands;
use crate::config::Mode;
use kvshard::command::ArgsBuf;

fn users() -> Users {
    Users::new(commands::registry(Mode::Standalone).for_rules(), b"", Unknown::Refused)
}

fn set(users: &mut Users, name: &str, rules: &str) -> Result<(), String> {
    let rules: Vec<&[u8]> = rules.split(' ').filter(|rule| !rule.is_empty()).map(str::as_bytes).collect();
    users.set(name.as_bytes(), &rules, false).map_err(|error| error.text().into_owned())
}

fn shown(users: &Users, name: &str) -> String {
    let line = users.get(name.as_bytes()).expect("a user").rules(users.commands());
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
fn of_refused_rules_none_is_applied() {
    let mut users = users();
    let error = set(&mut users, "u", "on +nosuch").expect_err("no such command");
    assert_eq!(error, "ERR Error in ACL SETUSER modifier '+nosuch': Unknown command or category name in ACL");
    assert!(users.get(b"u").is_none());
    // redis-server accepts these two, and crashes when it shows the user.
    for rule in ["%~x", "%"] {
        assert!(set(&mut users, "u", rule).is_err(), "{rule}");
    }
}

#[test]
fn a_user_may_do_what_a_selector_allows() {
    let (registry, mut users) = (commands::registry(Mode::Standalone), users());
    set(&mut users, "u", "~r* +get (%W~w* +set +incr) (&c* +publish +psubscribe)").expect("good rules");
    let check = |line: &str| {
        let words = ArgsBuf::from_line(line);
        registry.find(words.args()).expect("a command").is_allowed(users.get(b"u").expect("a user"), words.args())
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
            let allowed = registry.find(words.args()).expect("GET").is_allowed(users.get(b"u").expect("a user"), words.args());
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
    let text = before.lines().map(|line| format!("user {}\n", String::from_utf8(line).expect("ASCII"))).collect::<String>();
    let after = before.loaded(text.as_bytes(), "f", false).expect("good lines");
    assert!(after.lines().eq(before.lines()));
    assert!(after.same(before.get(b"u").expect("a user")).is_none());
    assert!(after.same(before.default_user()).is_some());
}

#[test]
fn all_faults_of_a_file_are_told() {
    let text = b"user a on\n# no\n\nuser a off\nuser b +nosuch #pw !pw\nuser c (x\n";
    let Err(errors) = users().loaded(text, "f.acl", false) else { panic!("a bad file") };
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
