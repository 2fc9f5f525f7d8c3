//! A panic in a pure computation fails its command or document, and the node goes on.

use crate::harness::{Client, Server, free_port, http, ok, words};

const FAILURE: &str = "internal error";

fn start(cores: usize, extra: &[&str]) -> (Server, Client) {
    let server = Server::kvcore(cores, &[&["--enable-debug-command", "yes"], extra].concat());
    let client = server.client();
    (server, client)
}

#[track_caller]
fn succeeds(client: &mut Client, line: &str) {
    let reply = client.run(line);
    assert!(!reply.is_error(), "{line}: {reply}");
}

#[track_caller]
fn count(client: &mut Client, query: &str) -> i64 {
    client.run(&format!("FT.SEARCH idx {query} LIMIT 0 0")).items()[0].integer()
}

#[test]
fn a_panic_fails_only_its_command() {
    let cases = [
        ("query", "FT.AGGREGATE idx *"),
        ("query", "ARGREP array - + RE a+"),
        ("query", "VSIM vectors ELE a"),
        ("query", "FT.SUGGET suggestions ap"),
        ("word", "FT.SEARCH idx apples"),
        // The path is parsed already, so this one fails in a shard's slice.
        ("path", "FT.SEARCH idx * RETURN 1 t"),
        ("path", "JSON.GET doc $.t"),
        ("path", "JSON.NUMINCRBY doc $.n 1"),
        ("decoder", "JSON.SET doc $.n 7"),
    ];
    for cores in [1, 3] {
        let port = free_port();
        let (server, mut client) = start(cores, &["--metrics-port", &port.to_string()]);
        for line in [
            "FT.CREATE idx ON JSON SCHEMA $.t AS t TEXT",
            r#"JSON.SET doc $ "{\"t\":\"apple\",\"n\":1}""#,
            "ARSET array 0 a",
            "VADD vectors VALUES 2 1 1 a",
            "FT.SUGADD suggestions apple 1",
        ] {
            succeeds(&mut client, line);
        }
        for (work, line) in cases {
            let digest = client.run("DEBUG DIGEST");
            ok(&mut client, &format!("DEBUG INJECT-PANIC {work}"));
            let script = format!("EVAL \"return redis.call(unpack(ARGV))\" 0 {line}");
            let replies = client.pipeline(&[line, &script, "MULTI", line, "EXEC"].map(words));
            for reply in [&replies[0], &replies[1], &replies[4].items()[0]] {
                assert!(reply.is_error() && reply.text().contains(FAILURE), "{line}: {reply}");
            }
            ok(&mut client, "DEBUG INJECT-PANIC none");
            assert_eq!(client.run("DEBUG DIGEST"), digest, "{line}");
            succeeds(&mut client, line);
        }
        let panics = 3 * cases.len();
        assert_eq!(client.info("stats", "kvcore_contained_panics"), panics.to_string());
        assert!(http::get(port, "/metrics", &[]).body.contains(&format!("\nkvcore_contained_panics_total {panics}\n")));
        assert_eq!(server.log().matches("Contained panic").count(), panics);
    }
}

#[test]
fn a_panic_in_a_decoder_fails_the_restore() {
    let (_server, mut client) = start(2, &["--rdbcompression", "no"]);
    // The worker decodes the larger value.
    for elements in [1, 150_000] {
        let push = ["RPUSH".to_owned(), "list".to_owned()].into_iter().chain((0..elements).map(|n| format!("element:{n}")));
        let len = client.command(&push.collect::<Vec<_>>());
        let payload = client.run("DUMP list");
        ok(&mut client, "DEBUG INJECT-PANIC decoder");
        assert_eq!(
            client.command(&[b"RESTORE".as_slice(), b"list", b"0", payload.bytes(), b"REPLACE"]).text(),
            "ERR Bad data format"
        );
        assert_eq!(client.run("LLEN list"), len);
    }
    assert_eq!(client.info("stats", "kvcore_contained_panics"), "2");
}

#[test]
fn a_panic_leaves_its_document_out_of_the_index() {
    for cores in [1, 3] {
        let (_server, mut client) = start(cores, &[]);
        // Only words of four letters or more are stemmed, so the panic comes in the middle of the text.
        let write = |client: &mut Client, key: &str| succeeds(client, &format!("HSET {key} n 1 t \"ox owl walking\""));
        let check = |client: &mut Client| {
            assert_eq!([count(client, "*"), count(client, "\"@n:[1 1]\""), count(client, "ox VERBATIM")], [1; 3]);
            assert_eq!(count(client, "owl VERBATIM"), 0);
            let info = client.run("FT.INFO idx");
            let errors = info.field("Index Errors").expect("a field");
            assert!(errors.to_string().contains(FAILURE), "{errors}");
            assert_eq!(info.field("num_terms").expect("a field").integer(), 1);
        };
        ok(&mut client, "DEBUG INJECT-PANIC word");
        write(&mut client, "backfilled");
        ok(&mut client, "FT.CREATE idx SCHEMA t TEXT n NUMERIC");
        succeeds(&mut client, "HSET good n 1 t ox");
        succeeds(&mut client, "HSET changed n 1 t ox");
        write(&mut client, "changed");
        write(&mut client, "new");
        check(&mut client);
        ok(&mut client, "DEBUG RELOAD");
        check(&mut client);
        for (work, documents) in [("document", 1), ("none", 2)] {
            ok(&mut client, &format!("DEBUG INJECT-PANIC {work}"));
            write(&mut client, "new");
            assert_eq!(count(&mut client, "ox"), documents);
        }
        assert_eq!(client.run("DBSIZE").integer(), 4);
    }
}
