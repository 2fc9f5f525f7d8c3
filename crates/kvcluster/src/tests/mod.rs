//! Simulated clusters: checks the guarantees that clients and administrators rely on, under all kinds of failures.

mod data;
mod elections;
mod migration;
mod valkey;
mod world;

use super::Cluster;
use super::node::Node;
use super::packet::{Body, GOSSIP_BYTES, HEAD_BYTES, Head, Kind, Packet};
use kvshard::keyspace::slot::SlotId;
use std::env;
use world::{Files, Host, PORT, TIMEOUT_MS, World};

#[test]
fn a_replica_follows_its_primary_to_an_address_that_only_gossip_tells() {
    let mut world = World::with_cluster(1, 3, 1);
    let primary = 0;
    let replica = 3;
    world.cut.extend([(primary, replica), (replica, primary)]);
    let member = &mut world.members[replica];
    let topology = &mut member.machine.as_mut().unwrap().view.topology;
    topology.get_mut(topology.own().primary.unwrap()).address.port += 1;
    member.follows = None;
    world.run_until(10 * TIMEOUT_MS, |world| world.members[replica].follows == Some(primary));
}

#[test]
fn nodes_that_meet_become_a_cluster() {
    let world = World::with_cluster(1, 3, 1);
    assert_eq!(world.disagreement(), None);
    assert_eq!(
        world.machine(4).view.topology.own().primary.map(|key| world.machine(4).view.topology.get(key).id.to_string()),
        Some(world.id(1))
    );
}

#[test]
fn a_replica_replaces_a_primary_that_fails_and_that_follows_it_when_it_returns() {
    let mut world = World::with_cluster(2, 3, 1);
    let old = world.id(0);
    let new = world.id(3);
    let shard = |world: &World, host| world.machine(host).view.topology.own().shard_id;
    let shards = [0, 1, 2].map(|host| shard(&world, host));
    assert!(shards[0] != shards[1] && shards[0] == shard(&world, 3));
    world.run(1000);
    let offset = world.members[3].data.offset;
    world.stop(0);
    let took_ms = world.run_until(20_000, |world| world.disagreement().is_none());
    assert!(took_ms < 2 * TIMEOUT_MS, "{took_ms} ms\n{}", world.story(40));
    assert_eq!(world.owner(1, 0), Some(new.clone()));
    assert!(offset > 0 && world.members[3].data.offset >= offset, "it has kept what it had copied");
    world.start(0, Files::All);
    world.run_until(20_000, |world| world.disagreement().is_none() && world.members[0].follows == Some(3));
    assert_eq!(world.id(0), old);
    assert_eq!([0, 3].map(|host| shard(&world, host)), [shards[0]; 2]);
    // A node that leaves its shard gets a new shard id.
    world.ok(0, Cluster::reset, "reset");
    assert!(shard(&world, 0).is_some() && shard(&world, 0) != shards[0]);
}

#[test]
fn siblings_with_equal_offsets_do_not_split_the_votes() {
    for seed in 0..20 {
        let mut world = World::with_cluster(seed, 3, 2);
        world.stop(0);
        world.members[6].data.offset = world.members[3].data.offset;
        world.delay_ms = 100;
        world.run_until(20_000, |world| world.disagreement().is_none());
        let elections = world.told.iter().filter(|(_, _, line)| line.starts_with("Starting a failover election"));
        assert_eq!(elections.count(), 1, "seed {seed}\n{}", world.story(40));
    }
}

#[test]
fn a_node_that_imports_a_slot_follows_the_failover_of_its_source() {
    let mut world = World::with_cluster(2, 3, 1);
    world.run(2 * TIMEOUT_MS);
    world.ok(1, Cluster::set_slot, &format!("setslot 5 importing {}", world.id(0)));
    world.stop(0);
    world.run_until(20_000, |world| world.disagreement().is_none());
    assert_eq!(world.owner(1, 5), Some(world.id(3)));
}

/// The former owner, now a replica, leaves the slot without an owner until the elected node is heard.
#[test]
fn a_node_that_imports_a_slot_hears_of_its_source_s_demotion_before_the_election() {
    let mut world = World::with_cluster(2, 3, 1);
    world.run(2 * TIMEOUT_MS);
    world.ok(1, Cluster::set_slot, &format!("setslot 5 importing {}", world.id(0)));
    let head = Head { primary: world.head(3).sender, ..world.head(0) };
    let body = Body::Beat { gossip: Vec::new(), extensions: Default::default() };
    world.ok(3, Cluster::fail_over, "failover");
    assert!(deliver(&mut world, 1, Packet { kind: Some(Kind::Ping), head, body }).is_replica());
    assert_eq!(world.owner(1, 5), None);
    world.run(2 * TIMEOUT_MS);
    assert_eq!(world.owner(1, 5), Some(world.id(3)));
}

#[test]
fn the_log_has_the_names_that_people_use() {
    let mut world = World::with_cluster(2, 3, 1);
    world.configure(5, |config| config.cluster_announce_human_nodename = kvconfig::values::Text::new("last-one"));
    world.run(5000);
    let line = format!("Marking node {} (last-one) as failing (quorum reached).", world.id(5));
    world.stop(5);
    world.run_until(20_000, |world| world.told.iter().any(|(_, _, told)| *told == line));
}

/// Two replicas of one primary request a manual failover in quick succession. `data` checks on every write that nothing is lost.
#[test]
fn a_manual_failover_loses_nothing() {
    for seed in 0..30 {
        let mut world = World::with_cluster(seed, 3, 2);
        let delay = world.random.below(2000) as i64;
        let pause = world.random.below(15) as i64;
        world.run(delay);
        world.ok(3, Cluster::fail_over, "failover");
        world.run(pause);
        // Refused if the first replica has already taken over.
        drop(world.ask(6, Cluster::fail_over, "failover"));
        world.run_until(10_000, |world| world.disagreement().is_none() && world.members[0].follows.is_some());
        world.run(6000);
        assert!(!world.members[0].is_paused);
    }
}

/// The first election fails, and the primary restarts and accepts writes before the second one. `data` checks that they stay.
#[test]
fn a_manual_failover_ends_with_its_primary_s_pause() {
    let mut world = World::with_cluster(3, 3, 1);
    // The voters have moved on to an epoch that the replica has not heard of.
    world.cut = [(1, 3), (2, 3), (1, 0), (2, 0)].into();
    for member in &mut world.members[1..3] {
        let Cluster { view, out, .. } = member.machine.as_mut().expect("it runs");
        view.raise_current_epoch(out, view.current_epoch() + 2);
    }
    world.ok(3, Cluster::fail_over, "failover");
    world.run_finely_until(300, |world| world.machine(3).failover.is_ordered());
    world.run(20);
    world.calm();
    world.stop(0);
    world.start(0, Files::All);
    world.run(6000);
    assert!(world.machine(3).is_replica(), "{}", world.story(20));
}

/// The replica has won, but its primary has not heard of that. `data` checks that the replica's writes stay.
#[test]
fn a_primary_that_hands_over_refuses_what_would_raise_its_epoch() {
    let mut world = World::with_cluster(3, 3, 1);
    let old = world.id(0);
    let new = world.id(3);
    let source = world.id(2);
    let slot = 16383;
    world.ok(0, Cluster::set_slot, &format!("setslot {slot} importing {source}"));
    world.ok(3, Cluster::fail_over, "failover");
    world.run_finely_until(1000, |world| !world.machine(3).is_replica());
    assert!(world.machine(0).failover.is_handing_over());

    let refusal = Err("TRYAGAIN A manual failover is in progress".to_owned());
    assert_eq!(world.ask(0, Cluster::set_slot, &format!("setslot {slot} node {old}")), refusal);
    assert_eq!(world.ask(0, Cluster::bump, "bumpepoch"), refusal);
    world.run_until(10_000, |world| world.disagreement().is_none());
    assert_eq!([0, slot].map(|slot| world.owner(1, slot)), [Some(new), Some(source)]);
}

/// The node that has the slots now may have acknowledged writes that the copy lacks.
#[test]
fn a_source_that_loses_its_slots_between_two_ticks_does_not_hand_them_over() {
    let mut world = World::with_cluster(3, 3, 1);
    world.move_slots(0, 1).expect("node 0 has slots");
    world.run_finely_until(5000, |world| world.members[0].is_paused);
    let source = world.members[0].machine.as_mut().expect("it runs");
    let successor =
        source.view.topology.iter().find(|(_, node)| node.primary == Some(source.view.topology.own_key())).map(|(key, _)| key);
    source.view.topology.assign(SlotId(0), successor);
    world.run_finely_until(5000, |world| !world.machine(0).exports.is_any());
    assert_ne!(world.owner(1, 0), Some(world.id(1)), "{}", world.story(10));
}

/// Node 2 still lists node 1 as a primary. The first packet that node 1 sends as a replica is no heartbeat, and carries the epoch
/// of its new primary.
#[test]
fn a_replica_s_epoch_is_not_taken_for_its_former_slots() {
    let mut world = World::with_cluster(3, 3, 1);
    let head = Head { sender: world.head(1).sender, config_epoch: 100, ..world.head(3) };
    let body = Body::Publish { channel: b"news".as_slice().into(), message: b"late".as_slice().into() };
    assert_eq!(deliver(&mut world, 2, Packet { kind: Some(Kind::Publish), head, body }).config_epoch, 2);
}

#[test]
fn a_heartbeat_from_before_an_election_does_not_demote_the_winner() {
    let mut world = World::with_cluster(3, 3, 1);
    let head = world.head(3);
    world.ok(3, Cluster::fail_over, "failover");
    world.run(1000);
    let body = Body::Beat { gossip: Vec::new(), extensions: Default::default() };
    assert!(deliver(&mut world, 2, Packet { kind: Some(Kind::Ping), head, body }).is_voter());
}

/// Gives `host` a packet on its link from the packet's sender. Returns its view of the sender afterwards.
fn deliver(world: &mut World, host: Host, packet: Packet) -> &Node {
    let machine = world.members[host].machine.as_mut().expect("it runs");
    let sender = packet.head.sender.and_then(|id| machine.view.topology.find(id)).expect("a known node");
    let before = machine.bus.counts().received;
    machine.received(world.now, machine.view.topology.get(sender).inbound.expect("a link"), &packet.write());
    assert_ne!(machine.bus.counts().received, before);
    machine.view.topology.get(sender)
}

#[test]
fn a_minority_serves_nobody() {
    let mut world = World::with_cluster(4, 3, 1);
    world.cut_off(&[0]);
    world.run(TIMEOUT_MS * 2 + 500);
    assert!(!world.machine(0).view.is_up());
    world.run_until(20_000, |world| world.members[3].follows.is_none() && world.machine(3).view.is_up());
    world.cut.clear();
    world.run_until(30_000, |world| world.disagreement().is_none());
    assert_eq!(world.members[0].follows, Some(3));
}

#[test]
fn a_forgotten_node_stays_away_and_clusters_do_not_merge() {
    let mut world = World::with_cluster(5, 3, 1);
    let gone = world.id(5);
    world.stop(5);
    // FORGET spreads by gossip. Repeating it on other nodes, as redis-server 7.0 requires, still returns OK.
    world.ok(0, Cluster::forget_node, &format!("forget {gone}"));
    world.run(10_000);
    world.ok(1, Cluster::forget_node, &format!("forget {gone}"));
    assert!((0..5).all(|host| world.machine(host).view.topology.len() == 5), "{}", world.story(30));
    // The forgotten node still knows the others, but cannot rejoin by itself.
    world.start(5, Files::All);
    world.run(10_000);
    assert!((0..5).all(|host| world.machine(host).view.topology.len() == 5));
    // An explicit MEET brings it back and overrides the earlier FORGET.
    world.ok(0, Cluster::meet, &format!("meet 10.0.0.5 {PORT}"));
    world.run(10_000);
    assert_eq!(world.machine(0).view.topology.len(), 6, "{}", world.story(30));
    world.run_until(90_000, |world| (0..5).all(|host| world.machine(host).view.topology.len() == 6));
}

#[test]
fn a_replica_moves_to_a_primary_without_any() {
    let mut world = World::with_cluster(6, 3, 2);
    // Node 0 loses both of its replicas.
    [3, 6].into_iter().for_each(|host| world.stop(host));
    let follows_first = |world: &World| [4, 5, 7, 8].iter().any(|host| world.members[*host].follows == Some(0));
    world.run_until(30_000, |world| follows_first(world) && world.disagreement().is_none());
}

#[test]
fn replicas_stay_where_they_are_wanted() {
    // (cluster-migration-barrier, cluster-allow-replica-migration)
    for (barrier, allows) in [(2, true), (1, false)] {
        let mut world = World::with_cluster(6, 3, 2);
        for host in 0..9 {
            world.configure(host, |config| {
                config.cluster_migration_barrier = barrier;
                config.cluster_allow_replica_migration = allows;
            });
        }
        [3, 6].into_iter().for_each(|host| world.stop(host));
        world.run(30_000);
        assert!((1..9).all(|host| world.members[host].follows != Some(0) || !world.is_up(host)));
    }
}

#[test]
fn a_replica_that_has_skipped_writes_is_elected_last() {
    for seed in 0..4 {
        let mut world = World::with_cluster(seed, 3, 2);
        // Its sibling falls behind.
        world.cut = [(0, 6), (6, 0)].into();
        world.run(1000);
        world.members[3].has_skipped_writes = true;
        world.stop(0);
        world.run_until(20_000, |world| world.members[3].follows == Some(6));
        world.run(1000);
        world.stop(6);
        world.run_until(20_000, |world| world.members[3].follows.is_none());
    }
}

#[test]
fn with_if_empty_a_replica_takes_over_only_if_it_has_data() {
    let mut world = World::with_cluster(9, 3, 1);
    world.configure(3, |config| config.cluster_replica_no_failover = kvconfig::values::NoFailover::IfEmpty);
    world.stop(0);
    world.members[3].data.offset = 0;
    world.run(10_000);
    assert_eq!(world.members[3].follows, Some(0));
    world.members[3].data.offset = 1;
    world.run_until(20_000, |world| world.members[3].follows.is_none());
}

#[test]
fn a_replica_that_must_not_take_over_or_knows_too_little_does_not() {
    let mut world = World::with_cluster(9, 3, 1);
    world.configure(3, |config| config.cluster_replica_no_failover = kvconfig::values::NoFailover::Yes);
    world.stop(0);
    world.run(20_000);
    assert_eq!(world.members[3].follows, Some(0));
    world.configure(3, |_| {});
    world.run_until(20_000, |world| world.members[3].follows.is_none());

    let mut world = World::with_cluster(9, 3, 1);
    world.configure(3, |config| config.cluster_replica_validity_factor = 1);
    // The replica is cut off from its primary for 20 seconds, while the other nodes are not.
    world.cut = [(0, 3), (3, 0)].into();
    world.run(20_000);
    world.stop(0);
    world.run(20_000);
    assert_eq!(world.members[3].follows, Some(0), "{}", world.story(20));
    assert!(world.told.iter().any(|(_, host, line)| *host == 3 && line.contains("cluster-replica-validity-factor")));
}

/// `cluster-link-sendbuf-limit`: a node that does not read its links cannot exhaust the other nodes' memory.
#[test]
fn a_link_that_is_not_read_is_closed() {
    let mut world = World::with_cluster(10, 3, 0);
    world.configure(0, |config| config.cluster_link_sendbuf_limit = 100_000);
    world.keeps_unsent = true;
    let machine = world.members[0].machine.as_mut().expect("it runs");
    (0..50).for_each(|_| machine.publish(false, b"news", &[0; 5000]));
    world.run(1000);
    assert!(world.told.iter().any(|(_, host, line)| *host == 0 && line.contains("exceeding send buffer memory limit")));
}

#[test]
fn huge_numbers_do_not_overflow() {
    let mut world = World::with_cluster(1, 3, 1);
    let refused = world.ask(0, Cluster::meet, &format!("meet 10.0.0.9 {}", i64::MAX));
    assert_eq!(refused, Err(format!("ERR Invalid node address specified: 10.0.0.9:{}", i64::MAX)));
    world.configure(1, |config| config.cluster_node_timeout = i64::MAX as u64);
    let owner = world.owner(1, 0);
    world.stop(0);
    world.run(4 * TIMEOUT_MS);
    assert_eq!(world.owner(1, 0), owner, "one of two primaries never suspects the third");
}

#[test]
fn hostile_bytes_change_nothing() {
    let mut world = World::with_cluster(8, 3, 0);
    let file = world.machine(0).stored();
    let packet = |bytes: &mut Vec<u8>, world: &mut World| {
        let at = world.random.below(bytes.len() as u64) as usize;
        bytes[at] = world.random.next() as u8;
    };
    let head = world.head(1);
    let extensions = super::packet::Extensions {
        forgotten: vec![(head.sender.expect("its name"), u64::MAX)],
        shard_id: head.sender,
        wanted: head.sender.map(|id| (id, world.machine(0).view.topology.own().slots.clone())),
        ..Default::default()
    };
    let good = Packet {
        kind: Some(Kind::Ping),
        head: Head { sender: super::node::NodeId::parse(&[b'0'; 40]), ..head },
        body: Body::Beat { gossip: Vec::new(), extensions: Box::new(extensions) },
    };
    for number in 0..2000 {
        let mut bytes = good.write();
        packet(&mut bytes, &mut world);
        let connection = kvshard::keyspace::ClientId(1 << 40 | number);
        let now = world.now;
        let machine = world.members[0].machine.as_mut().expect("it runs");
        machine.accepted(now, connection, "10.9.9.9".to_owned(), "10.0.0.0".to_owned());
        machine.received(now, connection, &bytes);
        machine.closed(now, connection);
        machine.view.topology.check_invariants();
        // Discard the replies: the connection has no peer.
        let _unsent = machine.take_outputs();
    }
    let without_times =
        |text: &str| text.lines().map(|line| line.split(' ').next().unwrap_or_default().to_owned()).collect::<Vec<_>>();
    assert_eq!(without_times(&world.machine(0).stored()), without_times(&file));
}

/// Nodes and the network fail at random, several at a time; afterwards all agree again, and no epoch had two winners.
#[test]
fn random_faults_end_in_agreement() {
    for seed in seeds(30) {
        let mut world = World::with_cluster(seed, 3 + seed as usize % 4, 1 + seed as usize % 2);
        println!("seed {seed}");
        (0..10).for_each(|_| fail_somehow(&mut world));
        recover(&mut world);
    }
}

/// Faults at random times rarely meet the few milliseconds in which slots change hands. These are aimed at them.
#[test]
fn faults_during_a_handover_end_in_agreement() {
    for seed in seeds(30) {
        let primaries = 3 + seed as usize % 3;
        let mut world = World::with_cluster(seed, primaries, 1);
        println!("seed {seed}");
        assert_eq!(world.move_slots(0, 1), Ok("+OK\r\n".to_owned()));
        match world.random.below(3) {
            0 => world.run_finely_until(1000, |world| world.members[0].data.is_exporting()),
            1 => world.run_finely_until(1000, |world| world.members[0].is_paused),
            _ => world.run_finely_until(1000, |world| world.machine(0).exports.has_sent_end()),
        };
        for longest_ms in [10, 6000, 3000] {
            disturb_handover(&mut world, primaries);
            let pause = world.random.below(longest_ms) as i64;
            world.run(pause);
            world.check_claims();
        }
        recover(&mut world);
    }
}

/// Something happens to node 0, node 1 or both. Each has its replica `primaries` hosts further on.
fn disturb_handover(world: &mut World, primaries: usize) {
    let host = world.random.below(2) as usize;
    match world.random.below(9) {
        0 => world.stop(host),
        1 => world.members[host].is_frozen = true,
        2 => world.cut_off(&[host]),
        3 => world.cut_off(&[0, 1]),
        4 => drop(world.cut.insert((host, 1 - host))),
        5 => drop(world.ask(primaries + host, Cluster::fail_over, "failover")),
        6 => world.delay_ms = 300,
        7 => world.calm(),
        _ => {}
    }
}

/// Random faults with a hundred nodes, for more than a hundred thousand steps.
#[test]
fn a_hundred_nodes_survive_what_a_few_do() {
    for seed in seeds(1) {
        let mut world = World::restarted(seed, 5 * TIMEOUT_MS, 50);
        println!("seed {seed}");
        while world.steps <= 100_000 {
            fail_somehow(&mut world);
        }
        recover(&mut world);
    }
}

/// The replicas all request votes at the same moment, and a primary has only one vote per epoch.
#[test]
fn ten_of_fifty_primaries_that_fail_together_are_replaced_soon() {
    const PRIMARIES: usize = 50;
    for seed in seeds(1) {
        let mut world = World::restarted(seed, 5 * TIMEOUT_MS, PRIMARIES);
        (0..PRIMARIES).step_by(5).for_each(|host| world.stop(host));
        let took_ms = world.run_until(3 * 5 * TIMEOUT_MS, |world| world.disagreement().is_none());
        println!("seed {seed}: ten primaries were replaced after {took_ms} ms");
    }
}

/// Compares idle bus traffic with Redis's rules: each node pings every other node within half the timeout, plus one extra ping a
/// second; every ping is answered; each packet gossips about a tenth of the nodes.
#[test]
fn a_hundred_idle_nodes_send_no_more_than_redis() {
    const NODES: u64 = 100;
    const TIMEOUT_S: u64 = 15;
    let mut world = World::restarted(3, TIMEOUT_S as i64 * 1000, NODES as usize / 2);
    world.run(TIMEOUT_S as i64 * 500);
    let before = world.bytes_sent;
    world.run(TIMEOUT_S as i64 * 1000);
    let bytes = (world.bytes_sent - before) / TIMEOUT_S / NODES;
    let redis = 2 * (2 * (NODES - 1) / TIMEOUT_S + 1) * (HEAD_BYTES as u64 + NODES / 10 * GOSSIP_BYTES as u64);
    println!("{bytes} bytes per node and second; by Redis's rules {redis}");
    assert!(bytes <= redis && bytes > redis / 4);
}

/// The seeds of this run: one after the other from `KVCORE_SIMULATE_SEED` on.
fn seeds(number: u64) -> std::ops::Range<u64> {
    let set = |name: &str| env::var(name).ok().and_then(|value| value.parse().ok());
    let first = set("KVCORE_SIMULATE_SEED").unwrap_or(0);
    first..first + set("KVCORE_SIMULATE_CLUSTERS").unwrap_or(number)
}

/// Something fails, or works again, or somebody changes the cluster; then time passes.
fn fail_somehow(world: &mut World) {
    let hosts = world.members.len();
    let draw = |world: &mut World| world.random.below(hosts as u64) as usize;
    let host = draw(world);
    let other = draw(world);
    let can_spare = |world: &World| (0..hosts).filter(|host| world.works(*host)).count() > hosts / 2 + 1;
    match world.random.below(18) {
        0 | 1 if world.is_up(host) && can_spare(world) => world.stop(host),
        2 | 3 if !world.is_up(host) => {
            let files = [Files::All, Files::Synced][draw(world) % 2];
            world.start(host, files);
        }
        4 => drop(world.cut.insert((host, other))),
        5 => world.cut_off(&[host]),
        // One-way partition: some nodes receive, but their packets do not arrive.
        6 => world.cut.extend((0..hosts / 4).flat_map(|mute| (hosts / 4..hosts).map(move |other| (mute, other)))),
        7 => world.calm(),
        // The nodes refuse a failover that does not apply.
        8 | 9 => {
            for host in [host, other].into_iter().filter(|host| world.works(*host)).collect::<Vec<_>>() {
                drop(world.ask(host, Cluster::fail_over, "failover"));
            }
        }
        10 | 11 if world.works(host) && world.is_up(other) => drop(world.move_slots(host, other)),
        12 if can_spare(world) => world.members[host].is_frozen = true,
        13 => world.delay_ms = 300,
        14 => world.loss = 200,
        15 if world.is_up(host) && can_spare(world) => lose_files(world, host),
        16 if world.works(host) && world.is_up(other) => drop(world.import_slots(host, other)),
        17 if world.works(host) => drop(world.ask(host, Cluster::migration, "migration cancel all")),
        _ => {}
    }
    let pause = world.random.below(4000) as i64;
    world.run(pause);
    world.check_claims();
}

/// Restarts a node without its files, provided that another node has all its data.
fn lose_files(world: &mut World, host: Host) {
    let slots = |seen: Host, of: Host| (0..16384).filter(|slot| world.owner(seen, *slot) == Some(world.id(of))).count();
    let has_heir =
        |heir: &Host| world.works(*heir) && world.members[*heir].follows == Some(host) && slots(*heir, host) == slots(host, host);
    let hosts = world.members.len();
    // The remaining primaries must form a majority.
    let can_lose = world.forgetful < hosts.div_ceil(20) && (0..hosts).any(|heir| has_heir(&heir));
    // Once a primary has lost its files, replicas must keep theirs.
    let is_spare = world.members[host].follows.is_some() && world.forgetful == 0;
    if is_spare || can_lose {
        world.forgetful += usize::from(world.members[host].follows.is_none());
        world.stop(host);
        world.start(host, Files::None);
    }
}

/// Heals all faults, reintroduces nodes that lost their configuration, and waits until all nodes agree.
#[track_caller]
fn recover(world: &mut World) {
    let hosts = world.members.len();
    world.calm();
    (0..hosts).filter(|host| !world.is_up(*host)).collect::<Vec<_>>().into_iter().for_each(|host| world.start(host, Files::All));
    world.bring_back();
    world.run_until(90_000, |world| world.disagreement().is_none());
    // Further writes check that no acknowledged write was lost.
    world.run(1000);
    world.run_until(90_000, |world| world.disagreement().is_none());
    world.check_owners();
}
