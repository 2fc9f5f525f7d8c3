//! Search across a cluster. `src/simulation/fleet/cluster_search.rs` searches during each step of a slot's move.

use crate::harness::clusters::{Clustered, address, gather, id, lone, redis_cli, replicate, wait_for_primary};
use crate::harness::following::{FOLLOWING, ONE, THREE, TWO, caught_up};
use crate::harness::{Client, Server, Value, ok, wait_until};
use crate::search::keys;

const CREATE: &str = "FT.CREATE i PREFIX 1 doc: SCHEMA t TEXT n NUMERIC";
const DOCUMENTS: usize = 300;

fn write(key: usize) -> String {
    format!("HSET doc:{key} t \"word{}\" n {}", " more".repeat(key % 7), key % 11)
}

fn filled(extra: &[&str]) -> Clustered {
    let cluster = Clustered::with(&[ONE, TWO, THREE], 0, extra);
    ok(&mut cluster.nodes[1].client(), CREATE);
    let mut client = cluster.client();
    (0..DOCUMENTS).for_each(|key| assert_eq!(client.run(&write(key)).integer(), 2));
    drop(client);
    cluster
}

fn names(node: &Server) -> Vec<String> {
    node.client().run("FT._LIST").items().iter().map(Value::text).collect()
}

fn replies(node: &Server) -> Vec<Value> {
    let mut client = node.client();
    let mut all = ["FT.SEARCH i mo* WITHSCORES LIMIT 10 50", "FT.AGGREGATE i * GROUPBY 1 @n REDUCE COUNT 0"]
        .map(|line| client.run(line))
        .to_vec();
    let first = client.run("FT.AGGREGATE i * LOAD 1 __key WITHCURSOR COUNT 100");
    let read = crate::harness::words(&format!("FT.CURSOR READ i {}", first.items()[1].integer()));
    all.extend(client.pipeline(&[read.clone(), read]).iter().chain([&first]).map(|page| page.items()[0].clone()));
    all
}

#[test]
fn every_node_answers_as_one_node_would_while_slots_move() {
    let nodes = &filled(&[]).nodes;
    let single = Server::kvcore(1, &[]);
    ok(&mut single.client(), CREATE);
    (0..DOCUMENTS).for_each(|key| _ = single.client().run(&write(key)));
    let expected = replies(&single);
    let reshard = format!(
        "--cluster reshard {} --cluster-from {} --cluster-to {} --cluster-slots 300 --cluster-yes",
        address(&nodes[0]),
        id(&nodes[0]),
        id(&nodes[2])
    );
    let mover = std::thread::spawn(move || redis_cli(&reshard.split(' ').collect::<Vec<_>>()));
    nodes.iter().cycle().take_while(|_| !mover.is_finished()).for_each(|node| assert_eq!(replies(node), expected));
    mover.join().unwrap();
    ok(&mut nodes[1].client(), &format!("CLUSTER MIGRATESLOTS SLOTSRANGE 5462 10922 NODE {}", id(&nodes[0])));
    wait_until("the slots have left", || {
        nodes.iter().for_each(|node| assert_eq!(replies(node), expected));
        nodes[1].client().run("DBSIZE").integer() < 3
    });
    ok(&mut nodes[1].client(), "FT.DROPINDEX i DD");
    assert!(nodes.iter().all(|node| names(node).is_empty()));
    wait_until("no document is left", || nodes.iter().all(|node| node.client().run("DBSIZE").integer() == 0));
}

#[test]
fn definitions_reach_nodes_that_were_down_or_join_later() {
    let nodes = &mut filled(&[]).nodes;
    assert_eq!(nodes[0].client().run(CREATE).text(), "Index already exists");
    ok(&mut nodes[2].client(), "SAVE");
    nodes[2].kill();
    for line in ["FT.SEARCH i word", "FT.INFO i", "FT.DROPINDEX i DD"] {
        assert!(nodes[0].client().run(line).is_error(), "{line}");
    }
    ["FT.DROPINDEX i", "FT.CREATE new SCHEMA n NUMERIC"].iter().for_each(|line| ok(&mut nodes[0].client(), line));
    // The others know of the drop only from their files.
    for node in &mut nodes[..2] {
        ok(&mut node.client(), "SAVE");
        node.kill();
    }
    nodes.iter_mut().for_each(Server::start_again);
    nodes.push(lone(ONE, &[]));
    let bus = nodes[0].client().run("CONFIG GET cluster-port").items()[1].text();
    ok(&mut nodes[3].client(), &format!("CLUSTER MEET 127.0.0.1 {} {bus}", nodes[0].port));
    wait_until("all have the new index alone", || nodes.iter().all(|node| names(node) == ["new"]));
    wait_until("all documents are found", || keys(&nodes[3], "new * LIMIT 0 999").matches("doc:").count() == DOCUMENTS);
}

#[test]
fn a_flush_drops_the_definitions_only_if_it_reaches_all_nodes() {
    let nodes = &filled(&[]).nodes;
    ok(&mut nodes[0].client(), "FLUSHALL");
    wait_until("the node has the index again", || names(&nodes[0]) == ["i"]);
    nodes.iter().for_each(|node| ok(&mut node.client(), "FLUSHALL"));
    ok(&mut nodes[2].client(), CREATE);
}

#[test]
fn a_silent_node_gives_an_error_and_never_a_part() {
    let nodes = &filled(&["--cluster-node-timeout", "60000", "--search-on-timeout", "return"]).nodes;
    nodes[2].signal("STOP");
    let error = keys(&nodes[0], "i word TIMEOUT 300");
    nodes[2].signal("CONT");
    assert!(error.contains(&address(&nodes[2])) && error.ends_with("Timeout limit was reached"), "{error}");
    assert_eq!(keys(&nodes[0], "i word LIMIT 0 1"), "doc:0");
}

#[test]
fn each_node_checks_the_user_and_admits_only_other_nodes() {
    let nodes = &filled(&[]).nodes;
    let mut admins: Vec<_> = nodes.iter().map(Server::client).collect();
    admins[..2].iter_mut().for_each(|admin| ok(admin, "ACL SETUSER app on nopass ~doc:* +@search"));
    let mut app = nodes[0].client();
    ok(&mut app, "AUTH app any");
    for admin in &mut admins {
        ok(admin, "CONFIG SET requirepass secret");
        ok(admin, "AUTH secret");
    }
    for rules in ["other", "app on +@search ~elsewhere", "app %R~doc:* -ft.search"] {
        ok(&mut admins[2], &format!("ACL SETUSER {rules}"));
        assert!(app.run("FT.SEARCH i word").text().starts_with("NOPERM"), "{rules}");
    }
    ok(&mut admins[2], "ACL SETUSER app +ft.search");
    assert!(admins[2].run("CLIENT KILL TYPE normal").integer() > 0);
    assert!(app.run("FT.DROPINDEX i DD").text().starts_with("NOPERM"));
    assert_eq!(app.run("FT.SEARCH i word LIMIT 0 0").items()[0].integer(), DOCUMENTS as i64);
    for client in [&mut app, &mut admins[0], &mut nodes[0].client()] {
        for line in [&format!("_FT.PEER AUTH {}", "x".repeat(32)), "_FT.PEER LIST", "_FT.PEERWRITE ASK a b 0 c d"] {
            assert!(client.run(line).text().starts_with("NOPERM"), "{line}");
        }
    }
}

#[test]
fn a_script_searches_its_own_node_completely_or_not_at_all() {
    let [first, second] = [TWO, THREE].map(|program| lone(program, &[]));
    gather(&[&first, &second]);
    let in_script = |node: &Server, line: &str| node.client().run(&format!("EVAL \"return redis.call(unpack(ARGV))\" 0 {line}"));
    for line in ["FT.CREATE all SCHEMA t TEXT", "FT.CREATE tagged PREFIX 1 {la2} SCHEMA t TEXT"] {
        assert_eq!(in_script(&first, line), Value::ok());
    }
    let mut client = first.client();
    client.run("HSET {la2}a t word");
    client.run("HSET b t word");
    wait_until("the other node has the indexes", || keys(&second, "tagged word") == "{la2}a");
    ok(&mut client, &format!("CLUSTER SETSLOT 0 MIGRATING {}", id(&second)));
    assert!(in_script(&first, "FT.SEARCH tagged word").text().starts_with("TRYAGAIN"));
    assert_eq!([keys(&first, "all word"), keys(&first, "tagged word")], ["b {la2}a", "{la2}a"]);
    ok(&mut client, "CLUSTER SETSLOT 0 STABLE");
    ok(&mut client, &format!("CLUSTER MIGRATESLOTS SLOTSRANGE 0 0 NODE {}", id(&second)));
    wait_until("the slot has moved", || !in_script(&second, "FT.SEARCH tagged word").is_error());
    for line in ["FT.SEARCH all word", "FT.AGGREGATE all word", "FT.SPELLCHECK all wort", "FT.DROPINDEX all DD"] {
        assert!(in_script(&first, line).text().contains("only a part"), "{line}");
    }
    wait_until("the source has forgotten the key", || first.info_number("search_total_num_docs_in_indexes") == 1);
}

#[test]
fn each_primary_accepts_a_change_of_a_tagged_index_once() {
    let nodes = &filled(&[]).nodes;
    let create = "FT.CREATE tagged PREFIX 1 {shop} SCHEMA t TEXT";
    let rest = ["FT.ALTER tagged SCHEMA ADD n NUMERIC", "FT.ALIASADD a tagged", "FT.ALIASDEL a", "FT.DROPINDEX tagged DD"];
    for line in [create].into_iter().chain(rest) {
        for node in nodes {
            ok(&mut node.client(), line);
            assert!(node.client().run(line).is_error(), "{line}");
        }
    }
    ok(&mut nodes[0].client(), create);
    assert_eq!(nodes[1].client().run(&create.replace("TEXT", "TAG")).text(), "Index already exists");
}

#[test]
fn answers_beyond_the_budget_of_queries_fail_the_query_alone() {
    let cluster = filled(&["--maxmemory-policy", "allkeys-lru"]);
    let node = &cluster.nodes[0];
    let mut writer = cluster.client();
    (0..DOCUMENTS).for_each(|key| _ = writer.run(&format!("HSET doc:{{a}}{key} t large blob {}", "x".repeat(200_000))));
    let mut client = node.client();
    let limit = node.info_number("used_memory") + (1 << 20);
    ok(&mut client, &format!("CONFIG SET maxmemory {limit} maxmemory-headroom 16mb"));
    assert!(client.run("FT.SEARCH i large LIMIT 0 1000").text().starts_with("OOM the query"));
    assert_eq!(client.run("FT.SEARCH i large LIMIT 0 2").items().len(), 5);
    assert!(node.info_number("used_memory_peak") < limit + (16 << 20));
    assert_eq!(node.info_number("evicted_keys"), 0);
}

#[test]
fn a_half_moved_slot_is_searched_after_a_failover_of_either_side() {
    for (fails, is_late) in [(0, false), (1, false), (0, true)] {
        let nodes = [ONE, TWO, ONE].map(|program| lone(program, FOLLOWING));
        let [source, target, heir] = &nodes;
        gather(&[source, target, heir]);
        let mut client = source.client();
        ok(&mut client, &format!("CLUSTER MIGRATESLOTS SLOTSRANGE 1 1 NODE {}", id(target)));
        wait_until("the target has a slot", || client.run("CLUSTER SLOTS").items().len() == 3);
        if !is_late {
            replicate(heir, &nodes[fails]);
        }
        ok(&mut client, "FT.CREATE i SCHEMA t TEXT");
        for key in ["{la2}moved", "{la2}left", "other"] {
            client.run(&format!("HSET {key} t word"));
        }
        ok(&mut target.client(), &format!("CLUSTER SETSLOT 0 IMPORTING {}", id(source)));
        ok(&mut client, &format!("CLUSTER SETSLOT 0 MIGRATING {}", id(target)));
        ok(&mut client, &format!("MIGRATE 127.0.0.1 {} {{la2}}moved 0 5000", target.port));
        if is_late {
            replicate(heir, &nodes[fails]);
        }
        caught_up(&nodes[fails], &[heir]);
        ok(&mut heir.client(), "CLUSTER FAILOVER");
        wait_for_primary(heir);
        for node in [heir, &nodes[1 - fails]] {
            let mut found = Value::Null;
            wait_until("a search is answered", || {
                found = node.client().run("FT.SEARCH i word LIMIT 0 0");
                !found.is_error()
            });
            assert_eq!(found.items()[0].integer(), 3, "{fails} {is_late}");
        }
        let [source, target] = if fails == 0 { [heir, target] } else { [source, heir] };
        assert_eq!(source.client().run("HGET {la2}moved t").text(), format!("ASK 0 {}", address(target)));
    }
}

#[test]
fn links_between_nodes_take_no_places_of_clients() {
    const CLIENTS: usize = 20;
    let nodes = &filled(&[]).nodes;
    let mut clients = Vec::new();
    for node in nodes {
        let mut first = node.client();
        wait_until("earlier clients have gone", || first.info("clients", "connected_clients") == "1");
        ok(&mut first, &format!("CONFIG SET maxclients {CLIENTS}"));
        clients.extend([first].into_iter().chain((1..CLIENTS).map(|_| node.client())));
        assert!(clients.iter_mut().all(|client| client.run("PING").text() == "PONG"));
    }
    for _ in 0..3 {
        for client in &mut clients {
            client.send(&["FT.SEARCH", "i", "word", "LIMIT", "0", "0"]);
        }
        for client in &mut clients {
            assert_eq!(client.reply(), Value::Array(vec![Value::Integer(DOCUMENTS as i64)]));
        }
    }
    const REFUSAL: &str = "ERR max number of clients reached";
    assert_eq!(nodes[1].client().run("PING").text(), REFUSAL);
    assert_eq!(nodes[1].client().reply().text(), REFUSAL);
    assert_eq!(clients[CLIENTS].info("clients", "connected_clients"), CLIENTS.to_string());
}

/// A client of the node, logged in with these words.
fn logged_in(node: &Server, login: &str) -> Client {
    let mut client = node.client();
    ok(&mut client, &format!("AUTH {login}"));
    client
}

/// Any node can join the bus. One that did could read and delete the documents, read the time series, and ask for the slots.
#[test]
fn a_node_without_the_password_gets_no_data() {
    let nodes = &filled(&[]).nodes;
    assert_eq!(nodes[0].client().run("TS.ADD {la2}series 1 1 LABELS kind private").integer(), 1);
    let bus = nodes[0].client().run("CONFIG GET cluster-port").items()[1].text();
    for node in nodes {
        let mut client = node.client();
        ok(&mut client, "ACL SETUSER reader on >reading ~* +@read");
        ok(&mut client, "CONFIG SET requirepass secret");
    }
    let mut admin = logged_in(&nodes[0], "secret");
    let stranger = lone(ONE, &[]);
    let mut client = stranger.client();
    ok(&mut client, "FT.CREATE foreign SCHEMA t TEXT");
    ok(&mut client, &format!("CLUSTER MEET 127.0.0.1 {} {bus}", nodes[0].port));
    wait_until("the stranger has joined", || client.run("CLUSTER INFO").text().contains("cluster_state:ok"));
    for password in ["", "wrong", "reading"] {
        assert_eq!(client.command(&["CONFIG", "SET", "masterauth", password]), Value::ok());
        for line in ["FT.SEARCH foreign *", "TS.MRANGE - + FILTER kind=private", "FT.DROPINDEX foreign DD"] {
            wait_until(&format!("{line} is refused with {password}"), || {
                let reply = client.run(line);
                assert!(reply.is_error(), "{line} with {password}: {reply}");
                reply.text().contains("no password in common")
            });
        }
    }
    assert!(!client.run("CLUSTER MIGRATION IMPORT 0 100").is_error());
    wait_until("the source has refused", || {
        let jobs = admin.run("CLUSTER GETSLOTMIGRATIONS").items();
        jobs.iter().any(|job| job.field("message").is_some_and(|message| message.text().contains("password")))
    });
    assert_eq!(client.run("DBSIZE").integer(), 0);
    assert_eq!(names(&stranger), ["foreign"]);
    assert_eq!(Vec::from_iter(admin.run("FT._LIST").items().iter().map(Value::text)), ["i"]);
    assert_eq!(admin.run("FT.SEARCH i word LIMIT 0 0").items()[0].integer(), DOCUMENTS as i64);

    ok(&mut client, "CONFIG SET masterauth secret");
    wait_until("the password admits it", || client.run("TS.QUERYINDEX kind=private").to_string().contains("{la2}series"));
}

#[test]
fn nodes_that_have_only_hashes_of_passwords_search_each_other() {
    let nodes = &filled(&[]).nodes;
    for node in nodes {
        let mut client = node.client();
        ok(&mut client, "ACL SETUSER admin on >secret ~* +@all");
        ok(&mut client, "AUTH admin secret");
        ok(&mut client, "ACL SETUSER default off");
        client.run("CLIENT KILL TYPE normal");
    }
    let found = logged_in(&nodes[0], "admin secret").run("FT.SEARCH i word LIMIT 0 0");
    assert_eq!(found.items()[0].integer(), DOCUMENTS as i64);
}
