//! Long strings, which a node shares with its sockets, its log and its replicas instead of copying them.

use crate::harness::busy::key_of;
use crate::harness::following::check_same;
use crate::harness::{Program, Random, Server, Value, encode, ok, seed};

fn random_bytes(random: &mut Random, len: usize) -> Vec<u8> {
    (0..len.div_ceil(8)).flat_map(|_| random.next().to_le_bytes()).take(len).collect()
}

/// The replies wait in the server while their value is changed.
#[test]
fn a_reply_keeps_the_value_that_was_read() {
    let value = random_bytes(&mut Random::new(seed()), 3 << 20);
    let server = Server::kvcore(2, &[]);
    let (mut reader, mut writer) = (server.client(), server.client());
    for core in [0, 1] {
        let key = key_of(core, 2, "key");
        for change in
            ["SETRANGE # 5 changed", "APPEND # more", "SETBIT # 7 1", "BITFIELD # INCRBY u8 0 1", "SET # short", "DEL #"]
        {
            assert_eq!(writer.command(&[b"SET", key.as_bytes(), &value]), Value::ok());
            reader.send_raw(
                &[encode(&["GET", &key]).repeat(4), encode(&change.replace('#', &key).split(' ').collect::<Vec<_>>())].concat(),
            );
            (0..4).for_each(|_| assert!(reader.reply().bytes() == value, "{change}"));
            assert!(!reader.reply().is_error());
        }
    }
}

/// Arguments of any length, between other commands and in any place, give what redis-server gives; so do the log and a replica.
#[test]
fn long_arguments_mix_with_other_commands() {
    let mut random = Random::new(seed());
    for cores in [1, 2] {
        let options = ["--appendonly", "yes", "--enable-debug-command", "yes", "--repl-diskless-sync-delay", "0"];
        let (mut server, replica) = (Server::kvcore(cores, &options), Server::following(Program::Redis, &[]));
        replica.follow(server.port);
        replica.linked();
        let reference = Server::redis(&options);
        let (mut client, mut expects) = (server.client(), reference.client());
        for round in 0..40 {
            let len = *random.pick(&[4 << 10, 8 << 10, 16 << 10, 64 << 10, 600 << 10]) + random.up_to(80) - 40;
            let (value, [key, other]) = (random_bytes(&mut random, len), [(); 2].map(|()| format!("key:{}", random.below(6))));
            let (value, key, other) = (&value[..], key.as_bytes(), other.as_bytes());
            let writes: [Vec<&[u8]>; 6] = [
                vec![b"SET", key, value],
                vec![b"SET", key, value, b"GET", b"KEEPTTL"],
                vec![b"MSET", key, value, other, value],
                vec![b"APPEND", key, value],
                vec![b"GETSET", key, value],
                vec![b"SETRANGE", key, b"100", value],
            ];
            let mut commands = vec![vec![&b"INCR"[..], b"rounds"], random.pick(&writes).clone(), vec![b"GET", key]];
            commands.extend([vec![&b"COPY"[..], key, other, b"REPLACE"], vec![b"MGET", key, other], vec![b"STRLEN", other]]);
            if random.chance(30) {
                commands.insert(0, vec![b"MULTI"]);
                commands.push(vec![b"EXEC"]);
            }
            assert!(client.pipeline(&commands) == expects.pipeline(&commands), "round {round} at --cores {cores}");
        }
        check_same(&server, &[&replica]);
        ok(&mut client, "SET last 1");
        ok(&mut expects, "SET last 1");
        server.kill();
        server.start_again();
        assert_eq!(server.digest(), reference.digest());
    }
}
