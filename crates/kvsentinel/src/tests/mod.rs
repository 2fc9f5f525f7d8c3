//! Sentinels in a simulated network: what they do when nodes and Sentinels fail, in scripted cases and in random ones.

mod world;

use super::{Name, Sentinel};
use std::collections::BTreeMap;
use world::{DOWN_AFTER_MS, FAILOVER_TIMEOUT_MS, World};

/// Steps of random faults in each history.
const FAULTS: usize = 40;

/// Three Sentinels with the quorum 2 that have found each other and the replicas.
fn settled(seed: u64, nodes: usize) -> World {
    settled_with(seed, 3, nodes, 2)
}

fn settled_with(seed: u64, sentinels: usize, nodes: usize, quorum: usize) -> World {
    let mut world = World::new(seed, sentinels, nodes, quorum);
    world.run_for(15_000);
    world
}

#[test]
fn a_dead_primary_is_replaced() {
    let mut world = settled(1, 3);
    world.told.clear();
    world.nodes[1].priority = 101;
    world.run_for(11_000);
    world.stop_node(0);
    let died_ms = world.now;
    while world.primary_of(0) == 0 || world.primary_of(1) == 0 || world.primary_of(2) == 0 {
        world.run_for(10);
        assert!(world.now - died_ms < 10 * DOWN_AFTER_MS, "{:?}", world.told);
    }
    let took_ms = world.now - died_ms;
    assert!(took_ms <= DOWN_AFTER_MS + 400, "it took {took_ms} ms");
    assert_eq!(world.primary_of(0), 2, "the replica with the lowest priority figure");
    world.run_for(5000);
    assert_eq!(world.nodes[1].follows, Some(3 + 2), "{:#?}", world.told);
    let leader = world.told.iter().find(|(_, name, _)| *name == "+elected-leader").map(|(host, _, _)| *host).expect("a leader");
    let expected = [
        "+sdown",
        "+odown",
        "+new-epoch",
        "+try-failover",
        "+vote-for-leader",
        "+elected-leader",
        "+failover-state-select-slave",
        "+selected-slave",
        "+failover-state-send-slaveof-noone",
        "+failover-state-wait-promotion",
        "+promoted-slave",
        "+failover-state-reconf-slaves",
        "+slave-reconf-sent",
        "+slave-reconf-inprog",
        "+slave-reconf-done",
        "+failover-end",
        "+switch-master",
        "+slave",
        "+slave",
        "+sdown",
    ];
    // The timing of INFO replies, and of the other Sentinels' switch to the new primary, is random.
    let is_chance = |name: &&str| ["-role-change", "+role-change", "-odown"].contains(name);
    let names: Vec<_> = world.names(leader).into_iter().filter(|name| !is_chance(name)).collect();
    assert_eq!(names, expected);
    // The old primary returns with its old configuration.
    world.start_node(0);
    world.run_for(30_000);
    assert_eq!(world.disagreement(), None);
    assert!(world.told.iter().any(|(_, name, _)| *name == "+convert-to-slave"));
}

/// However many Sentinels detect the failure at the same moment, the primary is replaced quickly and only once. A split vote must
/// not delay the retry by twice the `failover-timeout`, and a new primary must not be marked down before any Sentinel has
/// connected to it.
#[test]
fn elections_end_soon() {
    for (sentinels, quorum) in [(3, 2), (4, 2), (5, 3), (9, 5)] {
        let mut times = Vec::new();
        for seed in 0..40 {
            let mut world = settled_with(seed, sentinels, 2, quorum);
            world.told.clear();
            world.stop_node(0);
            let died_ms = world.now;
            while (0..sentinels).any(|host| world.primary_of(host) == 0) {
                world.run_for(10);
                assert!(world.now - died_ms < DOWN_AFTER_MS + 2000, "{sentinels} with seed {seed}: {:#?}", world.told);
            }
            times.push(world.now - died_ms);
            world.run_for(5000);
            let promotions = world.told.iter().filter(|(_, name, _)| *name == "+promoted-slave").count();
            assert_eq!(promotions, 1, "{sentinels} with seed {seed}: {:#?}", world.told);
        }
        times.sort_unstable();
        assert!(times[times.len() / 2] <= DOWN_AFTER_MS + 250, "{sentinels}: {times:?}");
    }
}

/// Even with a short `down-after-milliseconds`, PING, reconnects and the switch to a new primary leave an instance time to reply.
#[test]
fn half_a_second_of_patience_is_enough() {
    for seed in 0..20 {
        let mut world = settled(seed, 3);
        for host in 0..3 {
            let words: [&[u8]; 5] = [b"SENTINEL", b"set", b"m", b"down-after-milliseconds", b"500"];
            world.request(host, Sentinel::set, &words).expect("a good value");
        }
        world.told.clear();
        world.run_for(60_000);
        assert!(!world.told.iter().any(|(_, name, _)| *name == "+sdown"), "seed {seed}: {:#?}", world.told);
        world.stop_node(0);
        world.run_for(10_000);
        world.start_node(0);
        world.run_for(30_000);
        let promotions = world.told.iter().filter(|(_, name, _)| *name == "+promoted-slave").count();
        let is_false = |text: &str| text.starts_with("master") && text != "master m 10.0.0.3 6379";
        let is_alarmed = world.told.iter().any(|(_, name, text)| *name == "+sdown" && is_false(text));
        assert_eq!((promotions, is_alarmed), (1, false), "seed {seed}: {:#?}", world.told);
        assert_eq!(world.disagreement(), None);
    }
}

/// With quorum 1, the Sentinel with the shortest `down-after-milliseconds` leads; once it is stopped, the next one does.
#[test]
fn the_least_patient_sentinel_leads() {
    for seed in 0..20 {
        let mut world = World::new(seed, 3, 2, 1);
        for (host, patience) in [&b"1000"[..], b"1500", b"2000"].into_iter().enumerate() {
            let words: [&[u8]; 5] = [b"SENTINEL", b"set", b"m", b"down-after-milliseconds", patience];
            world.request(host, Sentinel::set, &words).expect("a good value");
        }
        world.run_for(15_000);
        for leader in 0..2 {
            world.told.clear();
            world.stop_node(leader);
            world.run_for(8000);
            let leaders: Vec<_> =
                world.told.iter().filter(|(_, name, _)| *name == "+elected-leader").map(|(host, ..)| *host).collect();
            assert_eq!(leaders, [leader], "seed {seed}: {:#?}", world.told);
            world.start_node(leader);
            world.run_for(30_000);
            world.stop_sentinel(leader);
        }
    }
}

#[test]
fn a_minority_replaces_nothing() {
    let mut world = settled(2, 2);
    world.told.clear();
    // One Sentinel alone does not reach the primary.
    world.cut.extend([(0, 3), (3, 0)]);
    world.run_for(20_000);
    assert_eq!(world.names(0), ["+sdown"]);
    world.cut.clear();
    world.run_for(5000);
    assert_eq!(world.names(0), ["+sdown", "-sdown"]);
    // With two Sentinels stopped, the remaining one cannot reach the quorum.
    world.stop_sentinel(1);
    world.stop_sentinel(2);
    world.stop_node(0);
    world.run_for(20_000);
    assert_eq!(world.primary_of(0), 0);
    assert!(!world.told.iter().any(|(_, name, _)| *name == "+odown"));
}

/// Regression: a primary was down for all Sentinels, came back, and was then lost by one of them. That one still counted the others'
/// reports of the first outage, and replaced a primary whose lease they had just extended. Two fenced nodes took writes.
#[test]
fn reports_of_an_earlier_outage_do_not_count() {
    const PRIMARY: usize = 3;
    let run_until_told = |world: &mut World, event: &str| {
        world.told.clear();
        let until_ms = world.now + 5 * DOWN_AFTER_MS;
        while !world.told.iter().any(|(host, name, text)| *host == 0 && *name == event && text.starts_with("master")) {
            assert!(world.now < until_ms, "no {event}: {:#?}", world.told);
            world.run_for(10);
        }
    };
    for are_late in [false, true] {
        // Connections this young are not replaced when their replies are late.
        let mut world = World::new(1, 3, 1, 2);
        world.run_for(5000);
        if are_late {
            world.cut.extend([(1, 0), (2, 0)]);
        }
        world.cut.extend((0..3).map(|host| (host, PRIMARY)));
        run_until_told(&mut world, if are_late { "+sdown" } else { "+odown" });
        if are_late {
            // The first Sentinel asks, and the others' reports stay in the network.
            world.run_for(DOWN_AFTER_MS);
        }

        // The primary returns. The first Sentinel hears no more of the others, and then loses the primary again.
        world.cut = [(1, 0), (2, 0)].into();
        run_until_told(&mut world, "-sdown");
        world.cut.insert((0, PRIMARY));
        run_until_told(&mut world, "+sdown");
        world.cut = [(0, PRIMARY)].into();
        world.run_for(DOWN_AFTER_MS);
        assert!(!world.names(0).contains(&"+odown"), "late: {are_late}, {:#?}", world.told);
    }
}

#[test]
fn a_replica_with_priority_zero_is_never_promoted() {
    let mut world = settled(3, 2);
    world.nodes[1].priority = 0;
    world.run_for(11_000);
    world.stop_node(0);
    world.run_for(10_000);
    assert!(world.told.iter().any(|(_, name, _)| *name == "-failover-abort-no-good-slave"));
    assert_eq!(world.primary_of(0), 0, "nobody was promoted");
}

#[test]
fn a_restarted_sentinel_knows_what_it_knew() {
    let mut world = settled(4, 3);
    world.stop_node(0);
    world.run_for(10_000);
    let primary = world.primary_of(1);
    for host in 0..3 {
        world.stop_sentinel(host);
    }
    world.run_for(1000);
    for host in 0..3 {
        world.start_sentinel(host);
        assert_eq!(world.primary_of(host), primary);
        let reply = world.request(host, Sentinel::check_quorum, &[b"SENTINEL", b"ckquorum", b"m"]).expect("a quorum");
        assert!(reply.starts_with(b"+OK 3 usable Sentinels"), "{}", reply.escape_ascii());
    }
}

#[test]
fn the_longest_timeout_does_not_overflow() {
    let (mut world, longest) = (settled(5, 3), i64::MAX.to_string());
    let order: [&[u8]; 5] = [b"SENTINEL", b"set", b"m", b"failover-timeout", longest.as_bytes()];
    (0..3).for_each(|host| drop(world.request(host, Sentinel::set, &order).expect("accepted")));
    world.request(1, Sentinel::force_failover, &[b"SENTINEL", b"failover", b"m"]).expect("accepted");
    world.run_for(30_000);
    let primary = world.primary_of(1);
    world.stop_node(primary);
    world.run_for(30_000);
    assert!(world.names(1).contains(&"+odown"));
}

/// SENTINEL MASTERS, by which some clients find the primary, named the old one until all replicas were reconfigured.
#[test]
fn all_replies_name_a_promoted_replica_at_once() {
    let mut world = settled(1, 3);
    world.stop_node(0);
    let leader = loop {
        world.run_for(1);
        if let Some((host, ..)) = world.told.iter().find(|(_, name, _)| *name == "+promoted-slave") {
            break *host;
        }
    };
    let new = 3 + world.primary_of(leader);
    let reply = world.request(leader, Sentinel::masters, &[b"SENTINEL", b"masters"]).expect("a reply");
    let text = String::from_utf8_lossy(&reply);
    let words: Vec<&str> = text.lines().filter(|line| !line.starts_with(['*', '$'])).collect();
    assert_eq!(words[..4], ["name", "m", "ip", &format!("10.0.0.{new}")]);
    assert_eq!(words[8..10], ["flags", "master,failover_in_progress"]);
}

#[test]
fn a_forced_failover_needs_no_failure() {
    let mut world = settled(5, 3);
    let order: [&[u8]; 3] = [b"SENTINEL", b"failover", b"m"];
    world.request(1, Sentinel::force_failover, &order).expect("accepted");
    assert_eq!(world.request(1, Sentinel::force_failover, &order), Err("INPROG Failover already in progress".to_owned()));
    world.run_for(30_000);
    assert_ne!(world.primary_of(0), 0);
    assert_eq!(world.disagreement(), None);
}

/// One random fault, or the end of one. `turns_clocks`: clocks of Sentinels jump, too.
fn disturb(world: &mut World, turns_clocks: bool) {
    let (machines, nodes) = (3 + world.nodes.len() as u64, world.nodes.len() as u64);
    let (one, other) = (world.random.below(machines) as usize, world.random.below(machines) as usize);
    let node = world.random.below(nodes) as usize;
    match world.random.below(12) {
        0..=2 => world.stop_node(node),
        3 | 4 => world.start_node(node),
        5 => {
            world.cut.insert((one, other));
        }
        6 => world.cut.extend([(one, other), (other, one)]),
        7 => world.cut.clear(),
        8 if world.is_running(one % 3) => world.stop_sentinel(one % 3),
        9 if !world.is_running(one % 3) => world.start_sentinel(one % 3),
        10 if turns_clocks => {
            let by_ms = world.random.below(10_000) as i64 - 5000;
            world.turn_clock(one % 3, by_ms);
        }
        _ => {}
    }
    let pause_ms = world.random.below(6000) as i64;
    world.run_for(pause_ms);
}

/// At most one Sentinel is elected in an epoch.
fn check_leaders(world: &World) {
    let (mut epochs, mut leaders) = (BTreeMap::new(), BTreeMap::new());
    for (host, name, text) in &world.told {
        match *name {
            "+new-epoch" => drop(epochs.insert(*host, text.clone())),
            "+elected-leader" => {
                let epoch = epochs.get(host).cloned().unwrap_or_default();
                let earlier = leaders.insert(epoch.clone(), *host);
                assert!(earlier.is_none(), "{host} and {earlier:?} lead in epoch {epoch}");
            }
            _ => {}
        }
    }
}

fn seeds() -> std::ops::Range<u64> {
    let setting = |name: &str, default: u64| std::env::var(name).ok().and_then(|text| text.parse().ok()).unwrap_or(default);
    let (count, first) = (setting("KVCORE_SIMULATE_SENTINELS", 30), setting("KVCORE_SIMULATE_SEED", 1));
    first..first + count
}

/// `KVCORE_SIMULATE_SENTINELS` histories, each from its own seed; `KVCORE_SIMULATE_SEED`: the first.
#[test]
fn random_faults_end_in_agreement() {
    for seed in seeds() {
        println!("KVCORE_SIMULATE_SEED={seed}");
        let mut world = settled(seed, 3);
        (0..FAULTS).for_each(|_| disturb(&mut world, true));
        check_leaders(&world);
        world.cut.clear();
        (0..3).for_each(|node| world.start_node(node));
        (0..3)
            .filter(|host| !world.is_running(*host))
            .collect::<Vec<_>>()
            .into_iter()
            .for_each(|host| world.start_sentinel(host));
        let end = world.now + 30_000 + 20 * FAILOVER_TIMEOUT_MS;
        while let Some(why) = world.disagreement() {
            assert!(world.now < end, "{why}");
            world.run_for(1000);
        }
    }
}

/// Without faults a primary's lease never lapses, even with the shortest timeout tested; after a failover the new primary gets a
/// lease quickly.
#[test]
fn a_lease_does_not_end_without_a_reason() {
    for seed in 0..10 {
        let mut world = settled(seed, 3);
        for _ in 0..600 {
            world.run_for(100);
            assert_eq!(world.writable(), [0], "seed {seed}");
        }
        world.stop_node(0);
        let died_ms = world.now;
        while world.writable() != [world.primary_of(0)] {
            world.run_for(10);
            assert!(world.now - died_ms < DOWN_AFTER_MS + 1500, "seed {seed}: {:#?}", world.told);
        }
    }
}

/// Two nodes never accept writes at the same time, however nodes, Sentinels and the network fail and however long a node is
/// suspended.
/// `KVCORE_SIMULATE_SENTINELS` histories; `KVCORE_SIMULATE_SEED`: the first.
#[test]
fn two_fenced_nodes_never_write_at_the_same_time() {
    let (mut promotions, mut written) = (0, 0);
    for seed in seeds() {
        let mut world = settled(seed, 3);
        for _ in 0..FAULTS {
            let chosen = world.random.below(3) as usize;
            match world.random.below(4) {
                0 => world.nodes[chosen].is_stopped = true,
                1 => world.nodes.iter_mut().for_each(|node| node.is_stopped = false),
                _ => disturb(&mut world, false),
            }
            let until = world.now + world.random.below(5000) as i64;
            while world.now < until {
                world.run_for(20);
                let writable = world.writable();
                let why = || writable.iter().map(|node| world.lease_of(*node)).collect::<Vec<_>>().join("\n");
                assert!(writable.len() < 2, "KVCORE_SIMULATE_SEED={seed}: {:#?}\n{}", world.told, why());
                written += writable.len();
            }
        }
        promotions += world.told.iter().filter(|(_, name, _)| *name == "+promoted-slave").count();
    }
    assert!(promotions > 0 && written > 0, "something has happened: {promotions}, {written}");
}

/// The primary returns before, during or after its failover, or no replica can take its place.
#[test]
fn a_restarted_primary_is_confirmed_only_if_it_stays_the_primary() {
    let mut outcomes = [0, 0];
    for seed in (0..150).step_by(3) {
        let mut world = settled(seed, 2);
        world.nodes[1].priority = if seed % 5 == 0 { 0 } else { 100 };
        world.run_for(11_000);
        world.stop_node(0);
        world.run_for(seed as i64 * DOWN_AFTER_MS / 100);
        world.start_node(0);
        let mut has_written = false;
        for _ in 0..1000 {
            world.run_for(20);
            has_written |= world.nodes[0].follows.is_none() && world.nodes[0].confirmation.is_confirmed();
        }
        assert_eq!(has_written, world.primary_of(0) == 0, "seed {seed}: {:#?}", world.told);
        outcomes[usize::from(has_written)] += 1;
    }
    assert!(outcomes.iter().all(|count| *count > 5), "{outcomes:?}");
}

/// Malformed or forged input neither panics the state machine nor misleads it.
#[test]
fn hostile_instances_are_survived() {
    let id = Name::from("f".repeat(40));
    let hello = |text: &str| format!("*3\r\n$7\r\nmessage\r\n$1\r\nc\r\n${}\r\n{text}\r\n", text.len());
    let forged = format!("10.0.0.9,1,{id},18446744073709551615,m,10.0.0.9,1,18446744073709551615");
    let texts = [
        hello(&forged),
        hello(",,,,,,,"),
        "*3\r\n$7\r\nmessage\r\n:1\r\n:1\r\n".to_owned(),
        "*-1\r\n*0\r\n".to_owned(),
        "garbage\r\n".to_owned(),
        "$5\r\nrole:\r\n".to_owned(),
        ":1\r\n+OK\r\n-ERR\r\n".repeat(300),
    ];
    for text in texts {
        let mut world = settled(6, 2);
        world.inject(&text);
        world.run_for(10_000);
        assert_eq!(world.disagreement(), None, "{text}");
    }
}
