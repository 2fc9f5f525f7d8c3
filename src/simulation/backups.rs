//! BACKUP beside writes, rewrites and crashes.

use super::scripted::scripted;
use super::workload::{self, Grammar};
use super::{End, Simulation, network};

const LINES: &[&str] = &["SET k u", "MSET k u k u", "RPUSH l u", "LMOVE l l LEFT RIGHT", "RENAME k k"];

impl Simulation {
    fn order_backup(&mut self, subcommand: &str) -> Result<String, String> {
        let replies = self.ask(&self.world.clone(), &[format!("BACKUP {subcommand}")])?;
        Ok(workload::text(&replies[0]))
    }

    /// Clients write until the base is complete, and then during a rewrite.
    fn back_up_under_writes(&mut self) -> Result<(), String> {
        self.rest()?;
        assert!(self.order_backup("START")?.starts_with("+OK"));
        for _ in 0..500 {
            let has_base = self.order_backup("STATUS")?.contains("incrementing");
            (0..200).try_for_each(|_| self.step(false))?;
            if has_base {
                self.ask(&self.world.clone(), &["BGREWRITEAOF".to_owned()])?;
                return (0..300).try_for_each(|_| self.step(false));
            }
        }
        Err(format!("the backup gets no base: {}", self.order_backup("STATUS")?))
    }
}

fn begin(simulation: &mut Simulation) {
    simulation.grammar = Grammar::of(LINES, 10);
    simulation.config.maxmemory = 0;
    simulation.begin();
}

#[test]
fn a_backup_has_the_data_of_its_seal() {
    scripted(12, 3, 3, |simulation| {
        begin(simulation);
        simulation.back_up_under_writes()?;
        simulation.rest()?;
        let (sealed, _) = simulation.data_set(&simulation.world.clone())?;
        assert!(simulation.order_backup("SEAL")?.starts_with("+OK"));
        (0..500).try_for_each(|_| simulation.step(false))?;
        simulation.rest()?;

        simulation.life = None;
        network::end(&simulation.worlds(), super::PORT);
        simulation.world.borrow_mut().end();
        simulation.clients.iter_mut().for_each(|client| client.forget(&mut simulation.world.borrow_mut()));
        let manifest = simulation.world.borrow().disk.root().join("backupdir/appendonly.aof.manifest");
        let preload = format!("aof:{}", manifest.display());
        simulation.config.preload_file = kvconfig::values::Text::new(preload);
        simulation.begin_again();
        let (restored, _) = simulation.data_set(&simulation.world.clone())?;
        assert_eq!(restored, sealed);
        Ok(())
    });
}

#[test]
fn a_crash_during_a_backup_loses_no_write() {
    for end in [End::Killed, End::PowerCut, End::Shutdown] {
        scripted(6, 3, 3, |simulation| {
            begin(simulation);
            simulation.back_up_under_writes()?;
            simulation.end(end)?;
            simulation.rest()
        });
    }
}
