//! The commands of a pipeline take effect in their order, on whichever cores they run.

use super::scripted;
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
