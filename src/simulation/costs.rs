//! Counts what a request costs a node with a log. With merged shards that must be what it costs one core, and the two lines of a place.
//! With split ones, work on one key or channel must take the same few messages on any number of cores.
//! `cargo test --lib simulation::costs -- --nocapture` prints the table.

use super::node::Life;
use super::scripted::scripted;
use super::{Simulation, workload};
use crate::observe::allocator::ALLOCATIONS;
use kvconfig::Config;
use kvconfig::structures::Directory;
use kvconfig::values::{AppendFsync, MergeShards};
use kvheap::Account;
use std::cell::Cell;

const REQUESTS: usize = 32;

/// Of [`REQUESTS`] requests, one after the other.
#[derive(Clone, Copy, Default, Debug)]
struct Cost {
    messages: i64,
    log_writes: u64,
    logged_bytes: u64,
    /// For the mesh and the log. The simulation's own blocks are in other accounts.
    allocations: u64,
}

impl Simulation {
    fn messages(&mut self) -> Result<i64, String> {
        let info = self.ask_until_heard(&self.world.clone(), &["INFO stats".to_owned()])?;
        Ok(workload::field(&info[0], "kvcore_mesh_messages") as i64)
    }

    /// Gives each request's channel a subscriber. These spread over the cores.
    fn subscribe_all(&mut self) -> Result<(), String> {
        for number in 0..REQUESTS {
            let socket = self.send_lines(&[&format!("SUBSCRIBE channel:{number}")]);
            self.next_reply(socket)?;
        }
        // For a second after a subscription, PUBLISH lets that core read its sockets.
        self.pass_ms(1100)
    }

    /// Each `?` of the request becomes a number.
    fn cost(&mut self, request: &[&str]) -> Result<Cost, String> {
        let allocations =
            || ALLOCATIONS.with(|counts| counts[Account::Mesh as usize].get() + counts[Account::Log as usize].get());
        let messages = self.messages()?;
        let world = self.world.clone();
        let count = || Cost {
            messages,
            log_writes: world.borrow().disk.writes,
            logged_bytes: world.borrow().disk.written_bytes,
            allocations: allocations(),
        };
        let before = count();
        for number in 0..REQUESTS {
            let lines: Vec<_> = request.iter().map(|line| line.replace('?', &number.to_string())).collect();
            let replies = self.ask(&world, &lines)?;
            assert!(!replies.iter().any(|reply| reply.starts_with(b"-")), "{request:?}");
        }
        let after = count();
        // Asking for the counter takes messages too.
        let with_asking = self.messages()? - messages;
        let asking = self.messages()? - messages - with_asking;
        Ok(Cost {
            messages: with_asking - asking,
            log_writes: after.log_writes - before.log_writes,
            logged_bytes: after.logged_bytes - before.logged_bytes,
            allocations: after.allocations - before.allocations,
        })
    }
}

fn cost(cores: usize, merge_shards: MergeShards, request: &[&str]) -> Cost {
    let cost = Cell::default();
    scripted(1, 0, 1, |simulation| {
        let dir = Directory(simulation.world.borrow().disk.root());
        let config = Config {
            port: simulation.config.port,
            dir,
            appendonly: true,
            appendfsync: AppendFsync::No,
            merge_shards,
            ..Config::default()
        };
        simulation.life = Some(Life::begin(&simulation.world, config, cores));
        simulation.life().has_no_load = true;
        let is_ready =
            |simulation: &mut Simulation| simulation.life().node.layout.switches() == u64::from(merge_shards == MergeShards::Yes);
        simulation.wait_for(is_ready, |_| "the shards are not merged".to_owned())?;
        simulation.cost(&["RPUSH waiting:? a b c"])?;
        if request[0].starts_with("PUBLISH") {
            simulation.subscribe_all()?;
        }
        // The first round grows the buffers.
        simulation.cost(request)?;
        cost.set(simulation.cost(request)?);
        Ok(())
    });
    println!("{request:?}, {cores} cores, merged: {merge_shards:?}: {:?}", cost.get());
    cost.get()
}

#[test]
fn entangled_work_costs_merged_shards_what_it_costs_one_core() {
    let requests: [&[&str]; 5] = [
        &["MSET a:? 1 b:? 2 c:? 3"],
        &["LMOVE waiting:? active:? LEFT RIGHT"],
        &["MULTI", "INCR a:?", "INCR b:?", "EXEC"],
        &["WATCH a:?", "MULTI", "INCR a:?", "INCR b:?", "EXEC"],
        &["EVAL \"redis.call('hset', 'job:' .. redis.call('incr', KEYS[1]), 'a', 1)\" 1 id:?"],
    ];
    for request in requests {
        let one = cost(1, MergeShards::No, request);
        assert_eq!(one.log_writes, REQUESTS as u64);
        for cores in [2, 8] {
            let merged = cost(cores, MergeShards::Yes, request);
            assert_eq!((merged.messages, merged.log_writes), (0, one.log_writes), "{request:?}");
            assert!(merged.logged_bytes <= one.logged_bytes + (REQUESTS * "#KV[999\r\n#KV]\r\n".len()) as u64, "{request:?}");
            assert!(merged.allocations <= one.allocations, "{request:?}");
        }
        let split = cost(8, MergeShards::No, request);
        assert!(split.messages > 0 && split.log_writes <= one.log_writes, "{request:?}");
    }
}

#[test]
fn work_on_one_key_or_channel_visits_one_core() {
    let requests: [(&[&str], i64); 6] = [
        (&["GET a:?"], 2),
        (&["SET a:? 1"], 2),
        (&["EVAL \"return redis.call('incr', KEYS[1])\" 1 a:?"], 2),
        (&["EVAL \"return redis.call('incr', KEYS[1] .. ':n')\" 1 {queue:?}"], 2),
        (&["WATCH a:?", "MULTI", "INCR a:?", "EXEC"], 4),
        (&["PUBLISH channel:? text"], 2),
    ];
    for (request, messages_max) in requests {
        for cores in [2, 8, 32] {
            let messages = cost(cores, MergeShards::No, request).messages;
            assert!((1..=messages_max * REQUESTS as i64).contains(&messages), "{request:?} on {cores} cores: {messages}");
        }
    }
}
