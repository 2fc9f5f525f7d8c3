//! Every command on data obeys the node's rules. The commands come from the node's own table, so a new one cannot be left out.

mod examples;

use crate::harness::clusters::{field, gather, id, lone};
use crate::harness::following::{FOLLOWING, ONE, THREE, TWO};
use crate::harness::{Client, EAGER_TIER, Server, Value, ok, wait_until, words};
use examples::{Example, FEW, VERSION, examples, set_up};

const SPLIT: [&str; 2] = ["--merge-shards", "no"];

/// A reply, and the digests of the example's keys after it.
type Outcome = (Value, Value);

fn digests(client: &mut Client, example: &Example) -> Value {
    client.run(&format!("DEBUG DIGEST-VALUE {}", example.keys().join(" ")))
}

fn outcomes(server: &Server, examples: &[Example], mut run: impl FnMut(&mut Client, &Example) -> Value) -> Vec<Outcome> {
    let mut client = server.client();
    examples.iter().map(|example| (run(&mut client, example), digests(&mut client, example))).collect()
}

fn plainly(client: &mut Client, example: &Example) -> Value {
    client.command(&example.request())
}

/// Whether the clock, chance or the memory's layout decide the outcome.
fn varies(example: &Example) -> bool {
    let is_random = example.flags.iter().any(|flag| flag.starts_with("nondeterministic_output"));
    is_random || example.line.contains("100000") || !example.has_keys || VARYING.contains(&&*example.name)
}

/// Their tips do not say so.
const VARYING: [&str; 2] = ["cl.throttle", "vrandmember"];

/// Compares with the outcomes on one core, in memory and outside of transactions. `compares_replies`: not only whether they are errors.
#[track_caller]
fn check(examples: &[Example], found: &[Outcome], compares_replies: bool) {
    let plain = Server::following(ONE, &VERSION);
    set_up(&mut plain.client(), examples, FEW);
    let mut wrong = Vec::new();
    for ((example, found), expected) in examples.iter().zip(found).zip(outcomes(&plain, examples, plainly)) {
        let is_equal = found.1 == expected.1 && (!compares_replies || found.0 == expected.0);
        if found.0.is_error() || !(is_equal || varies(example)) {
            wrong.push(format!("{example}: {} instead of {}", found.0, expected.0));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn each_works_on_cold_values() {
    let examples = examples("k");
    let server = Server::following(THREE, &[EAGER_TIER, &VERSION, &SPLIT].concat());
    set_up(&mut server.client(), &examples, FEW);
    // A series with a rule stays in memory.
    let keys = server.client().run("DBSIZE").integer();
    let linked = 4 * examples.iter().filter(|example| example.kind.create.contains("CREATERULE")).count() as i64;
    wait_until("the values are cold", || server.info_number("tiering_values") >= keys - linked);
    wait_until("they are written", || server.info_number("tiering_buffered_bytes") == 0);
    check(&examples, &outcomes(&server, &examples, plainly), true);
    assert!(server.info_number("tiering_reads") > examples.len() as i64 / 2);
}

#[test]
fn each_works_in_a_transaction() {
    let examples = examples("k");
    let server = Server::following(THREE, &[VERSION, SPLIT].concat());
    set_up(&mut server.client(), &examples, FEW);
    let found = outcomes(&server, &examples, |client, example| {
        let mut replies = client.pipeline(&[words("MULTI"), example.request(), words("GET other"), words("EXEC")]);
        replies.remove(3).items().remove(0)
    });
    check(&examples, &found, true);
}

#[test]
fn each_works_in_a_script_with_and_without_declared_keys() {
    let mut examples = examples("k");
    examples.retain(|example| !example.has("noscript"));
    for declares in [true, false] {
        let server = Server::following(THREE, &[VERSION, SPLIT].concat());
        set_up(&mut server.client(), &examples, FEW);
        let found = outcomes(&server, &examples, |client, example| {
            // A text of its own, so that no example inherits all shards from an earlier one.
            let script = format!("return redis.call(unpack(ARGV)) -- {}", example.key);
            let keys = if declares { format!("3 {}", example.keys()[..3].join(" ")) } else { "0".to_owned() };
            client.command(&[vec![b"EVAL".to_vec(), script.into()], words(&keys), example.request()].concat())
        });
        check(&examples, &found, false);
    }
}

/// The node is beyond its limit by what the commands that Redis runs on a full node may take.
#[test]
fn each_is_refused_on_a_full_node_or_takes_no_more_than_it_sends() {
    const ROUNDING_BYTES: i64 = 128;
    // A consumer must be able to take over what another has left, and the definitions of indexes are copied as a whole.
    const EXEMPT: [&str; 3] = ["xclaim", "xautoclaim", "ft."];
    // A table grows now and then, so the least of three runs counts.
    let runs = ["a", "b", "c"].map(examples);
    let server = Server::following(ONE, &[&VERSION[..], &["--activedefrag", "no"]].concat());
    let mut client = server.client();
    set_up(&mut client, &runs.concat(), FEW);
    ok(&mut client, &format!("CONFIG SET maxmemory {}", server.info_number("used_memory") + (1 << 20)));
    assert_eq!(client.command(&["SET", "ballast", &"b".repeat(16 << 20)]), Value::ok());
    let mut grow = |example: &Example| {
        let replies = client.pipeline(&[words("INFO memory"), example.request(), words("INFO memory")]);
        assert!(!replies[1].is_error() || replies[1].text().starts_with("OOM"), "{example}: {}", replies[1]);
        data_bytes(&replies[2]) - data_bytes(&replies[0]) - example.request().concat().len() as i64
    };
    let mut wrong = Vec::new();
    for (at, example) in runs[0].iter().enumerate() {
        let is_exempt = example.has("write") && EXEMPT.iter().any(|name| example.name.starts_with(name));
        if runs.iter().all(|examples| grow(&examples[at]) > ROUNDING_BYTES) && !is_exempt {
            wrong.push(example.to_string());
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

fn data_bytes(info: &Value) -> i64 {
    let number = |name| field(&info.text(), name).parse::<i64>().expect("a number");
    number("used_memory") - number("mem_not_counted_for_evict")
}

/// The values are large, so the target repeats the commands that change them after their copy.
#[test]
fn each_write_follows_its_moving_slot() {
    const LARGE: usize = 1100;
    let mut examples = examples("{b}");
    examples.retain(|example| example.has("write") && example.has_keys && example.name != "move");
    // A command for any type is tried on the last kind alone.
    let kinds = examples.chunk_by(|one, next| one.name == next.name);
    let mut examples = Vec::from_iter(kinds.flat_map(|all| if all.len() > 4 { &all[all.len() - 1..] } else { all }).cloned());
    let [source, target] =
        [TWO, THREE].map(|program| lone(program, &[FOLLOWING, &VERSION, &["--cluster-node-timeout", "15000"]].concat()));
    let plain = Server::following(ONE, &VERSION);
    gather(&[&source, &target]);
    for server in [&source, &plain] {
        set_up(&mut server.client(), &examples, LARGE);
    }
    let mut client = source.client3();
    let slot = client.run("CLUSTER KEYSLOT {b}").integer();
    ok(&mut client, &format!("CLUSTER MIGRATESLOTS SLOTSRANGE {slot} {slot} NODE {}", id(&target)));
    let job = |client: &mut Client, name| client.run("CLUSTER GETSLOTMIGRATIONS").items()[0].field(name).expect("a field").text();
    let mut at_plain = plain.client();
    // In a transaction no command waits.
    let run =
        |client: &mut Client, example: &Example| client.pipeline(&[words("MULTI"), example.request(), words("EXEC")]).remove(2);
    let mut ran = 0;
    for example in examples.iter().cycle().take(20 * examples.len()) {
        if run(&mut client, example).is_error() {
            break;
        }
        run(&mut at_plain, example);
        ran += 1;
    }
    wait_until("the migration ends", || ["success", "failed"].contains(&&*job(&mut client, "state")));
    assert_eq!(job(&mut client, "state") + &job(&mut client, "message"), "success");
    assert!(ran > 0);
    let mut at_target = target.client();
    examples.retain(|example| !varies(example) && digests(&mut at_target, example) != digests(&mut at_plain, example));
    assert!(examples.is_empty(), "{}", Vec::from_iter(examples.iter().map(Example::to_string)).join("\n"));
}

#[test]
fn each_that_waits_fails_once_its_user_has_lost_the_key() {
    let mut examples = examples("k");
    examples.retain(|example| example.has("blocking"));
    assert!(examples.len() > 10);
    let server = Server::following(THREE, &[VERSION, SPLIT].concat());
    let mut client = server.client();
    for example in &examples {
        set_up(&mut client, std::slice::from_ref(example), 0);
        ok(&mut client, "ACL SETUSER guest on nopass +@all allkeys");
        let mut guest = server.client();
        ok(&mut guest, "AUTH guest any");
        guest.send(&example.request());
        wait_until(&format!("{example} waits"), || client.info("clients", "blocked_clients") == "1");
        ok(&mut client, "ACL SETUSER guest resetkeys");
        client.pipeline(&example.elements(&example.key, FEW));
        let reply = guest.reply();
        assert!(reply.is_error() && reply.text().starts_with("NOPERM"), "{example}: {reply}");
    }
}
