//! What has arrived at the server runs, and a script's cost and clock follow its work.

use crate::harness::{Server, Value, encode, wait_until, words};
use std::io::Write;
use std::net::TcpStream;

const SPREAD: [&str; 2] = ["--spread-connections", "yes"];

#[test]
fn all_commands_of_a_client_run_that_closes_without_reading() {
    const ROUNDS: i64 = 20;
    for between in
        ["PUBLISH news 1", "INFO", "LMOVE a b LEFT LEFT", "EVAL return(1) 2 a b", "WATCH a b", "BLPOP full 0", "KEYS x"]
    {
        let server = Server::kvcore(3, &SPREAD);
        let mut client = server.client();
        client.command(&["EVAL", "for i = 1, 999 do redis.call('rpush', KEYS[1], i) end", "1", "full"]);
        for round in 0..ROUNDS {
            let lines = (0..10).flat_map(|at| [format!("SET key:{round}:{at} 1"), between.to_owned()]);
            let bytes: Vec<u8> = lines.flat_map(|line| encode(&words(&line))).collect();
            TcpStream::connect(("127.0.0.1", server.port)).unwrap().write_all(&bytes).unwrap();
        }
        wait_until(&format!("all have run between {between}"), || client.run("DBSIZE") == Value::Integer(1 + 10 * ROUNDS));
        wait_until("the connections are gone", || client.info("clients", "connected_clients") == "1");
    }
}

/// Celery stores a result and publishes it in one transaction. Its client waits for ever if that message is lost.
#[test]
fn a_message_reaches_a_subscriber_that_has_not_waited_for_its_reply() {
    let server = Server::kvcore(2, &SPREAD);
    let mut publisher = server.client();
    for (round, [subscribe, publish]) in
        [["SUBSCRIBE", "PUBLISH"], ["PSUBSCRIBE", "PUBLISH"], ["SSUBSCRIBE", "SPUBLISH"]].iter().cycle().take(600).enumerate()
    {
        let (mut subscriber, channel) = (server.client(), round.to_string());
        let began = std::time::Instant::now();
        subscriber.run("PING");
        subscriber.send(&[subscribe, &*channel]);
        let line = format!("{publish} {channel} message");
        // Each subscriber is on the other core than the last.
        let receivers = match round / 2 % 2 {
            0 => publisher.run(&line),
            _ => publisher.pipeline(&["MULTI", &format!("SET {channel} result"), &line, "EXEC"].map(words))[3].items()[1].clone(),
        };
        // The order is kept for a second after a connection is made.
        assert!(receivers == Value::Integer(1) || began.elapsed().as_millis() > 900, "round {round}");
    }
}

#[test]
fn time_stands_still_in_a_script_but_not_for_ever() {
    let script = "local function now() local time = redis.call('time') return time[1] * 1e6 + time[2] end
        redis.call('set', KEYS[1], 1)
        local first, second = now(), now()
        repeat until now() > first + 1e5
        return second - first";
    for cores in [1, 2] {
        assert_eq!(
            Server::kvcore(cores, &["--redis-version", "7.4.0"]).client().command(&["EVAL", script, "1", "key"]),
            Value::Integer(0)
        );
    }
}

/// With quadratic cost this takes many minutes.
#[test]
fn a_script_may_make_one_call_for_each_of_many_arguments() {
    const COUNT: usize = 200_000;
    let server = Server::kvcore(2, &["--redis-version", "7.0.15", "--busy-reply-threshold", "600000"]);
    let (mut client, numbers) = (server.client3(), (0..COUNT).map(|number| number.to_string()));
    client.run("CLIENT TRACKING ON");
    let script = "for i = 1, #KEYS do redis.call('exists', KEYS[i]) end return #KEYS";
    let request: Vec<String> = ["EVAL".to_owned(), script.to_owned(), COUNT.to_string()].into_iter().chain(numbers).collect();
    assert_eq!(client.command(&request), Value::Integer(COUNT as i64));
}
