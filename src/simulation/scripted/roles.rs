//! Role changes in which the simulation itself has to act as an administrator would.

use super::scripted;
use crate::simulation::PORT;
use crate::simulation::disk::Fault;
use crate::simulation::replica::Replica;

/// The simulation once reported this as a FAILOVER that does not end. After a failed save the replica answers PING with MISCONF,
/// so its former primary cannot follow it until somebody saves. redis-server does the same.
#[test]
fn a_failover_to_a_replica_whose_save_has_failed_ends_after_a_save() {
    scripted(1, 0, 1, |simulation| {
        simulation.config.maxmemory = 0;
        simulation.begin();
        let tls = simulation.world.borrow().tls.clone();
        simulation.replicas.push(Replica::new(&simulation.plan, PORT + 1, PORT, false, &tls));
        simulation.rest()?;
        let replica = simulation.replicas[0].world.clone();
        simulation.ask_until_heard(&replica, &["CONFIG SET appendonly no save '3600 1'".to_owned()])?;
        simulation.ask_until(&replica, &["SAVE".to_owned()], |reply| reply.starts_with(b"+OK"))?;
        replica.borrow_mut().disk.fault = Some(Fault::Full);
        simulation.ask(&replica, &["BGSAVE".to_owned()])?;
        simulation.wait_for(|simulation| simulation.replicas[0].life().needs_a_save(), |_| "no save fails".to_owned())?;

        simulation.hand_over()?;
        assert_eq!(simulation.world.borrow().port, PORT + 1);
        Ok(())
    });
}
