//! Commands that multiply their input, on a real node. One JSON.SET of 1 MB used to take 929 MB at a `maxmemory` of 200.

use crate::harness::{Server, ok};

fn peak_resident_mb(server: &Server) -> u64 {
    server.status_bytes("VmHWM") as u64 >> 20
}

#[test]
fn they_are_refused_on_each_route_in_little_memory() {
    let long = "x".repeat(1 << 20);
    let lines = [
        format!("JSON.SET json $[*] \"{long}\""),
        format!("JSON.MSET b2 $ 1 c2 $ 1 json $[*] \"{long}\""),
        format!("JSON.GET json INDENT {long}"),
        format!("MGET a b c d{}", " v1".repeat(900)),
        "SETRANGE new 500000000 x".to_owned(),
        "SORT list GET v* STORE new".to_owned(),
        "SRANDMEMBER set -900".to_owned(),
    ];
    for cores in [1, 3] {
        let server = Server::kvcore(cores, &["--maxmemory", "64mb", "--maxmemory-policy", "allkeys-lru"]);
        let mut client = server.client();
        ok(&mut client, &format!("MSET a 1 b 1 c 1 d 1 v1 {long}"));
        ok(&mut client, &format!("JSON.SET json $ [{}0]", "0,".repeat(900)));
        client.run(&format!("RPUSH list{}", " 1".repeat(900)));
        client.command(&["SADD", "set", &long]);
        let before = peak_resident_mb(&server);
        for line in &lines {
            let words: Vec<_> = line.split(' ').collect();
            let alone = client.command(&words);
            let queued = client.pipeline(&[vec!["MULTI"], words.clone(), vec!["EXEC"]])[2].items().remove(0);
            let scripted = client.command(&[&["EVAL", "return redis.pcall(unpack(ARGV))", "0"], &words[..]].concat());
            for reply in [alone, queued, scripted] {
                assert!(reply.is_error() && reply.text().starts_with("OOM"), "{line:.40} on {cores} cores");
            }
        }
        assert_eq!(client.run("DBSIZE").integer(), 8);
        let grown = peak_resident_mb(&server) - before;
        assert!(grown < 200, "{grown} MB on {cores} cores");
    }
}
