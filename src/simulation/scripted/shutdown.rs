//! The end of a node: a shutdown keeps every acknowledged write, and may come at any time.

use super::scripted;
use crate::simulation::workload::Grammar;
use crate::simulation::{End, Simulation};
use kvconfig::values::AppendFsync;

/// Starts a node, then shuts it down and restarts it `times` times while clients write.
fn shut_down_under_writes(simulation: &mut Simulation, appendonly: bool, times: usize) -> Result<(), String> {
    simulation.grammar = Grammar::of(&["SET k u", "SET k u", "MSET k u k u"], 0);
    let config = &mut simulation.config;
    (config.appendonly, config.appendfsync, config.maxmemory) = (appendonly, AppendFsync::No, 0);
    simulation.begin();
    for _ in 0..times {
        (0..100).try_for_each(|_| simulation.step(false))?;
        simulation.end(End::Shutdown)?;
    }
    simulation.rest()
}

/// Random histories rarely have a client write in a node's last milliseconds.
#[test]
fn what_is_answered_until_the_end_is_logged() {
    scripted(60, 10, 1, |simulation| shut_down_under_writes(simulation, true, 3));
}

/// Writes acknowledged during shutdown, without an append-only file. Sometimes SHUTDOWN ABORT arrives just as the shutdown is
/// decided.
#[test]
fn what_is_answered_until_the_end_is_in_the_last_save() {
    scripted(100, 10, 4, |simulation| shut_down_under_writes(simulation, false, 8));
}

/// Other histories rarely end a node while its start writes the first base.
#[test]
fn a_node_can_be_shut_down_at_any_step_of_its_first_start() {
    scripted(100, 0, 1, |simulation| {
        simulation.config.appendonly = true;
        simulation.begin();
        (0..simulation.plan.seed).try_for_each(|_| simulation.step(true))?;
        // As when all cores have ended before the coordinator's next step.
        let node = &simulation.life().node;
        node.shutdown.request();
        node.persistence.give_up.store(true, std::sync::atomic::Ordering::Relaxed);
        simulation.wait_for(|simulation| simulation.life().end().is_some(), |_| "the node does not end".to_owned())?;
        simulation.life().end().unwrap_or(Ok(()))
    });
}
