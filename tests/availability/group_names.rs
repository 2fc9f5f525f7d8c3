//! `replication-group`: a node of another group may turn up at a known address, with the same password. It must get no orders and give
//! no data.

use crate::harness::following::{ONE, REDIS, TWO, check_same};
use crate::harness::sentinels::{NAME, Watched, follows, hand_over, master, monitoring, primary_port};
use crate::harness::{Program, Server, Value, free_port, http, ok, wait_until};
use crate::majority_group::{ALL, Group, MAJORITY, STATE, field};

fn node(program: Program, group: &str, options: &[&str]) -> Server {
    Server::following(program, &[&["--replication-group", group], options].concat())
}

fn sentinel_line(group: &str) -> String {
    format!("sentinel replication-group {NAME} {group}\n")
}

/// A primary and a replica, and three Sentinels.
fn watched(group: &str) -> Watched {
    let nodes = vec![node(TWO, group, &[]), node(ONE, group, &[])];
    ok(&mut nodes[0].client(), &format!("SET owner {group}"));
    nodes[1].follow(nodes[0].port);
    nodes[1].linked();
    Watched::over(nodes, &[ONE; 3], 2, &sentinel_line(group))
}

#[test]
fn a_replica_keeps_its_data_from_another_group_s_primary() {
    let metrics = free_port();
    let primary = node(TWO, "blog", &["--metrics-port", &metrics.to_string()]);
    let replica = node(ONE, "shop", &[]);
    ok(&mut replica.client(), "SET owner shop");
    replica.follow(primary.port);
    replica.logs("WRONGGROUP This node has the replication-group blog, not shop");
    assert_eq!(replica.client().run("GET owner"), Value::bulk("shop"));
    assert_eq!(primary.info("connected_slaves"), "0");

    let probe = |header: &str| http::get(metrics, "/readyz?role=primary", &[header]).status;
    assert_eq!(["Replication-Group: shop", "Replication-Group: blog"].map(probe), [503, 200]);

    assert!(replica.client().command(&["CONFIG", "SET", "replication-group", "a\r\nrole:master"]).is_error());
    ok(&mut replica.client(), "CONFIG SET replication-group blog");
    replica.linked();
    check_same(&primary, &[&replica]);
    assert_eq!(replica.info("kvcore_replication_group"), "blog");
}

/// So a running group gains its name one process at a time.
#[test]
fn nodes_and_sentinels_without_a_name_work_with_named_ones() {
    let nodes = vec![node(TWO, "shop", &[]), Server::following(REDIS, &[]), node(ONE, "shop", &[]), Server::following(ONE, &[])];
    ok(&mut nodes[0].client(), "SET owner shop");
    for (replica, primary) in [(1, 0), (2, 1), (3, 2)] {
        nodes[replica].follow(nodes[primary].port);
        nodes[replica].linked();
    }
    assert_eq!(nodes[3].client().run("GET owner"), Value::bulk("shop"));

    let mut watched = Watched::over(nodes, &[ONE, REDIS], 2, "");
    watched.add_sentinel(ONE, &(monitoring(watched.nodes[0].port, 2) + &sentinel_line("shop")));
    ok(&mut watched.sentinels[0].client(), &format!("SENTINEL SET {NAME} replication-group shop"));
    watched.settle();
    watched.nodes[0].kill();
    assert_eq!(watched.new_primary(0), 1);
    assert!(std::fs::read_to_string(watched.file(0)).unwrap().contains(&sentinel_line("shop")));
}

#[test]
fn a_sentinel_leaves_another_group_s_nodes_and_sentinels_alone() {
    let blog = watched("blog");
    // Its file is from a time when its replica and another Sentinel had the addresses of blog's. Its configuration is the newer one.
    let mut shop = Watched::over(vec![node(ONE, "shop", &[])], &[], 1, "");
    let known = format!(
        "sentinel config-epoch {NAME} 9\nsentinel known-replica {NAME} 127.0.0.1 {}\nsentinel known-sentinel {NAME} 127.0.0.1 {} {}\n",
        blog.nodes[0].port,
        blog.sentinels[0].port,
        "a".repeat(40)
    );
    shop.add_sentinel(ONE, &(monitoring(shop.nodes[0].port, 1) + &sentinel_line("shop") + &known));
    for line in [
        "Another instance has the address of slave",
        "Another instance has the address of sentinel",
        "+sdown slave",
        "+sdown sentinel",
    ] {
        shop.sentinels[0].logs(line);
    }
    let seen = master(&mut shop.sentinels[0].client());
    assert_eq!(["num-slaves", "num-other-sentinels", "flags"].map(|name| seen.field(name).unwrap().text()), ["1", "1", "master"]);
    for sentinel in &blog.sentinels {
        assert_eq!(primary_port(&mut sentinel.client()), blog.nodes[0].port);
    }
    assert!(follows(&blog.nodes[1], blog.nodes[0].port));
    blog.settle();
    assert_eq!(hand_over(&blog, 0, 0), 1);
}

#[test]
fn a_primary_whose_address_another_group_has_is_replaced() {
    let shop = watched("shop");
    ok(&mut shop.nodes[0].client(), "CONFIG SET replication-group blog");
    assert_eq!(shop.new_primary(0), 1);
    wait_until("the replica is promoted", || shop.nodes[1].info("role") == "master");
    assert_eq!(shop.nodes[0].info("role"), "master");
}

#[test]
fn a_new_member_joins_only_its_own_group() {
    let group = Group::start(&["--replication-group", "blog"]);
    let port = group[0].port.to_string();
    let stranger = node(ONE, "shop", &[MAJORITY, &["--replicaof", "127.0.0.1", &port]].concat());
    stranger.logs("takes no part in this node's group. It says: WRONGGROUP");
    assert_ne!(field(&stranger, STATE), "follower");
    assert_eq!(field(&group[0], "connected_slaves"), "2");
    assert_eq!(group.whole(ALL), 0);
}
