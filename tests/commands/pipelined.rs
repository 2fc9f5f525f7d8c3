//! Commands that do not wait for their client's earlier ones, and keep their order all the same: scripts, PUBLISH and WATCH.

use crate::harness::busy::{key_of, slow_read};
use crate::harness::{Client, Server, Value, ok, words};

const SPREAD: [&str; 2] = ["--spread-connections", "yes"];
/// Uses only its declared key, so it travels like a command.
const APPEND: &str = "redis.call('append', KEYS[1], ARGV[1]) return redis.call('get', KEYS[1])";

fn load(client: &mut Client, script: &str) -> String {
    client.command(&["SCRIPT", "LOAD", script]).text()
}

/// Makes every core count as loaded, which is when scripts are sent to their shards, and runs `test` again and again.
fn under_load(server: &Server, mut test: impl FnMut(&mut Client, usize)) {
    let mut clients: Vec<Client> = (0..4).map(|_| server.client()).collect();
    for round in 0..40 {
        clients[1..].iter_mut().for_each(|client| client.send(&["EVAL", "for i = 1, 300000 do end", "0"]));
        test(&mut clients[0], round);
        clients[1..].iter_mut().for_each(|client| assert_eq!(client.reply(), Value::Null));
    }
}

#[test]
fn scripts_and_commands_of_a_pipeline_run_in_order() {
    for (cores, appendonly) in [(1, "no"), (2, "no"), (3, "yes")] {
        let server = Server::kvcore(cores, &[&SPREAD[..], &["--appendonly", appendonly]].concat());
        under_load(&server, |client, round| {
            let (digest, key) = (load(client, APPEND), format!("key:{round}"));
            let script = |text: &str| format!("EVALSHA {digest} 1 {key} {text}");
            let lines = [&script("a"), &format!("APPEND {key} b"), &script("c"), &format!("MSET {key} d other 1"), &script("e")];
            let last = ["SCRIPT FLUSH", &script("f")];
            let replies = client.pipeline(&lines.into_iter().map(String::as_str).chain(last).map(words).collect::<Vec<_>>());
            assert_eq!([0, 2, 4].map(|at| replies[at].text()), ["a", "abc", "de"], "at --cores {cores}");
            assert!(replies[6].text().starts_with("NOSCRIPT"), "{}", replies[6]);
        });
    }
}

/// Such a pipeline's commands for the client's own core wait until the others are sent.
#[test]
fn a_pipeline_of_long_commands_keeps_the_order_of_each_key() {
    let server = Server::kvcore(2, &[]);
    let mut client = server.client();
    let slow = [0, 1].map(|core| slow_read(&mut client, &key_of(core, 2, "slow"), 60));
    let [here, there] = [0, 1].map(|core| key_of(core, 2, "count"));
    let counting = [format!("INCR {here}"), format!("INCR {there}"), format!("EVAL return(redis.call('incr',KEYS[1])) 1 {here}")];
    for round in 0..40 {
        let mut commands: Vec<_> = slow.iter().rev().cycle().take(12).cloned().collect();
        commands.extend(counting.iter().map(|line| line.split(' ').map(|word| word.as_bytes().to_vec()).collect()));
        commands.push(words(&format!("MGET {here} {there}")));
        let replies = client.pipeline(&commands);
        assert_eq!(replies[12..15], [2 * round + 1, round + 1, 2 * round + 2].map(Value::Integer));
        assert_eq!(replies[15].items(), [2 * round + 2, round + 1].map(|count| Value::bulk(count.to_string())));
    }
}

/// Such a script needs no copy of the value, and so no other shard.
#[test]
fn a_script_on_a_large_value_of_another_core_borrows_nothing() {
    let server = Server::kvcore(2, &[]);
    let (mut client, key) = (server.client(), key_of(1, 2, "list"));
    client.pipeline(&vec![vec!["RPUSH", &key, "element"]; 2000]);
    let digest = load(&mut client, "return redis.call('rpush', KEYS[1], ARGV[1])");
    let push = vec!["EVALSHA", &digest, "1", &key, "element"];
    assert_eq!(client.command(&push), Value::Integer(2001));
    let borrowed = server.info_number("kvcore_transactions_on_lent_keys");
    assert_eq!(client.pipeline(&vec![push; 100]), (2002..2102).map(Value::Integer).collect::<Vec<_>>());
    assert_eq!(server.info_number("kvcore_transactions_on_lent_keys"), borrowed);
}

#[test]
fn a_long_script_stays_atomic_among_transactions_on_its_shard() {
    let server = Server::kvcore(2, &SPREAD);
    let [here, there, beside] = [(0, "a"), (1, "b"), (1, "c")].map(|(core, name)| key_of(core, 2, name));
    let (mut mover, mut reader) = (server.client(), server.client());
    mover.run(&format!("RPUSH {here} element"));
    let slow = "redis.call('incr', KEYS[1]) for i = 1, 400000 do end return redis.call('incr', KEYS[1])";
    let [forth, back] = [(&here, &beside), (&beside, &here)].map(|(from, to)| format!("LMOVE {from} {to} LEFT LEFT"));
    under_load(&server, |client, round| {
        (0..20).for_each(|_| [&forth, &back].into_iter().for_each(|line| mover.send(&words(line))));
        client.send(&["EVAL", slow, "1", &there]);
        let seen = reader.run(&format!("MGET {there} {here}")).items().swap_remove(0);
        assert!(seen == Value::Null || seen.text().parse::<u64>().expect("a number") % 2 == 0, "{seen}");
        assert_eq!(client.reply(), Value::Integer(2 * round as i64 + 2));
        (0..40).for_each(|_| assert_eq!(mover.reply().text(), "element"));
    });
}

#[test]
fn a_pipeline_of_messages_arrives_in_order_and_counts_its_receivers() {
    for cores in [1, 2, 5] {
        let server = Server::kvcore(cores, &SPREAD);
        let mut subscribers: Vec<Client> = (0..6).map(|_| server.client()).collect();
        subscribers.iter_mut().for_each(|subscriber| _ = subscriber.run("SUBSCRIBE news"));
        let lines = |number| [format!("PUBLISH news {number}"), format!("INCR count:{number}"), "PUBLISH nobody x".into()];
        let commands: Vec<_> = (0..300).flat_map(lines).map(|line| words(&line)).collect();
        for replies in server.client().pipeline(&commands).chunks(3) {
            assert_eq!(replies, [6, 1, 0].map(Value::Integer), "at --cores {cores}");
        }
        for subscriber in &mut subscribers {
            (0..300).for_each(|number| assert_eq!(subscriber.message().items()[2].text(), number.to_string()));
        }
    }
}

/// A subscriber that reads a key as soon as it hears of it must find it.
#[test]
fn a_message_does_not_overtake_its_publishers_earlier_writes() {
    let server = Server::kvcore(4, &SPREAD);
    let (mut publisher, mut subscriber, mut reader) = (server.client(), server.client(), server.client());
    subscriber.run("SUBSCRIBE written");
    for number in 0..300 {
        let write = if number % 2 == 0 { format!("SET key:{number} 1") } else { format!("MSET key:{number} 1 a 1 b 1") };
        [write, format!("PUBLISH written key:{number}")].iter().for_each(|line| publisher.send(&words(line)));
        let key = subscriber.message().items()[2].text();
        assert_eq!(reader.command(&["GET", &key]).text(), "1");
        assert_eq!([publisher.reply(), publisher.reply()], [Value::ok(), Value::Integer(1)]);
    }
}

#[test]
fn watch_sees_the_writes_after_it_and_none_of_those_before() {
    let server = Server::kvcore(3, &SPREAD);
    let (mut client, mut other) = (server.client(), server.client());
    for round in 0..60 {
        let key = format!("key:{round}");
        let before = [format!("MSET {key} 1 a 1 b 1"), format!("WATCH {key} a b")];
        assert_eq!(client.pipeline(&before.each_ref().map(|line| words(line))), [Value::ok(), Value::ok()]);
        let is_changed = round % 2 == 0;
        if is_changed {
            ok(&mut other, &format!("MSET {key} 2 c 2"));
        }
        let replies = client.pipeline(&["MULTI", &format!("INCR {key}"), "EXEC"].map(words));
        assert_eq!(matches!(replies[2], Value::Array(_)), !is_changed, "{}", replies[2]);
    }
}
