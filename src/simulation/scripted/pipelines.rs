//! The commands of a pipeline take effect in their order, on whichever cores they run.

use super::scripted;
use crate::simulation::memory;
use crate::simulation::workload::Grammar;

/// Random histories rarely restart a script on one core while an earlier command of its client is in flight to a third core.
#[test]
fn no_script_overtakes_its_client_s_commands() {
    scripted(80, 4, 8, |simulation| {
        simulation.grammar = Grammar::of(&["GETSET k u"], 10);
        (simulation.config.spread_connections, simulation.config.appendonly) = (true, true);
        simulation.begin();
        (0..20_000).try_for_each(|_| simulation.step(false))
    });
}

/// Every write has a value of its own, so the oracle finds each in the stream.
#[test]
fn the_stream_has_each_connection_s_writes_in_their_order() {
    scripted(10, 3, 12, |simulation| {
        simulation.grammar = Grammar::of(&["SET k u", "SET k u", "MSET k u k u", "RENAME k k"], 0);
        simulation.plan.has_replica = true;
        simulation.begin();
        simulation.begin_others();
        for _ in 0..4 {
            (0..1000).try_for_each(|_| simulation.step(false))?;
            simulation.rest()?;
        }
        simulation.oracle.borrow().precedence.check()
    });
}

/// The stream could reverse two changes of a key. Random histories hid that: their next SET or flush made the nodes equal again
/// before they were compared. Here writes only add to lists, and the nodes are compared often.
#[test]
fn replicas_agree_under_deep_pipelines_of_mixed_transactions() {
    const LINES: &[&str] = &["RPUSH k u", "RPUSH k u", "RPUSH l u", "LPUSH l u", "LMOVE k k LEFT RIGHT", "PUBLISH ch 0"];
    scripted(12, 10, 100, |simulation| {
        simulation.grammar = Grammar::of(LINES, 2).with_transactions(40).with_blocking(2);
        simulation.plan.has_replica = true;
        simulation.plan.pipelining = 100;
        simulation.config.spread_connections = true;
        let limit = memory::some_limit(&mut simulation.world.borrow_mut().random);
        let limit = if simulation.plan.seed % 2 == 0 { limit.as_bytes() } else { b"0" };
        let memory = [(&b"maxmemory"[..], limit), (b"maxmemory-policy", b"allkeys-random")];
        simulation.config.set(&memory, Default::default()).expect("directives");
        simulation.begin();
        simulation.begin_others();
        for _ in 0..4 {
            for _ in 0..400 {
                simulation.step(false)?;
            }
            simulation.rest()?;
        }
        Ok(())
    });
}

/// Regression: a blocked BLMOVE was served after later commands on its source, which took or trimmed its element.
#[test]
fn a_blocked_client_is_served_at_the_place_of_the_write() {
    const LINES: &[&str] = &["RPUSH l u", "LPOP l", "LPOP l", "DEL l", "LLEN l", "LMOVE l l LEFT RIGHT", "ZADD z 1 u", "DEL z"];
    scripted(24, 8, 4, |simulation| {
        simulation.grammar = Grammar::of(LINES, 5).with_transactions(10).with_blocking(10);
        simulation.config.spread_connections = true;
        simulation.begin();
        (0..6000).try_for_each(|_| simulation.step(false))
    });
}

/// With `maxmemory`, shards withhold reads whose replies would be too much. Each is answered once all the same, and in its order.
#[test]
fn withheld_reads_keep_their_order() {
    const READS: &[&str] = &["GET k", "GET k", "MGET k k k", "LRANGE l 0 -1", "EXISTS k k", "STRLEN k"];
    scripted(16, 6, 30, |simulation| {
        let lines = [READS, READS, READS, &["SET k u", "MSET k u k u", "RPUSH l u", "LMOVE l l LEFT RIGHT"]].concat();
        simulation.grammar = Grammar::of(lines.leak(), 0);
        simulation.plan.pipelining = 100;
        simulation.config.spread_connections = true;
        simulation.config.maxmemory = 1 << 40;
        simulation.begin();
        for _ in 0..3 {
            (0..1000).try_for_each(|_| simulation.step(false))?;
            simulation.rest()?;
        }
        Ok(())
    });
}
