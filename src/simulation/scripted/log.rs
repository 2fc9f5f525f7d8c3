//! The append-only log: failing disks, rewrites, and what a restart loads.

use super::scripted;
use crate::simulation::disk::Fault;
use crate::simulation::workload::Grammar;
use crate::simulation::{End, Simulation};
use kvconfig::values::AppendFsync;

/// Regression: with the disk full, a transaction that ran for a client of another core was acknowledged before it was written, and a
/// restart lost the write. Only the clients of the transaction's own core were held.
#[test]
fn a_caller_on_another_core_waits_for_a_full_disk() {
    // The script goes to the core of "a", and becomes a transaction there because it also writes "b".
    const SCRIPT: &str = r#"EVAL "redis.call('incr','b') return redis.call('incr',KEYS[1])" 1 a"#;
    scripted(4, 0, 1, |simulation| {
        simulation.config.appendonly = true;
        simulation.config.appendfsync = AppendFsync::Always;
        simulation.begin_on_two_cores()?;
        simulation.world.borrow_mut().disk.fault = Some(Fault::Full);
        let caller = simulation.send_lines(&[SCRIPT]);
        let node = simulation.life().node.clone();
        simulation.wait_for(|_| node.persistence.aof_error().is_some(), |_| "no write fails".to_owned())?;
        simulation.pass_ms(500)?;
        assert_eq!(String::from_utf8_lossy(&simulation.world.borrow().sockets[caller].to_client), "");

        simulation.world.borrow_mut().disk.fault = None;
        assert_eq!(simulation.next_reply(caller)?, ":1");
        Ok(())
    });
}

/// The full disk tears a write at random, and has room for neither new segments nor a copy of what is cut off.
#[test]
fn a_start_on_a_full_disk_goes_on_in_the_last_segments() {
    scripted(20, 0, 1, |simulation| {
        simulation.config.appendonly = true;
        simulation.config.appendfsync = AppendFsync::EverySec;
        simulation.begin_on_two_cores()?;
        for value in ["1", "2", "3"] {
            assert_eq!(simulation.reply_to(&format!("MSET a {value} b {value}"))?, "+OK");
            assert_eq!(simulation.reply_to("WAITAOF 1 0 0")?, "*2 :1 :0");
            simulation.pass_ms(1500)?;
            simulation.world.borrow_mut().disk.fault = Some(Fault::Full);
            simulation.send_lines(&["MSET a torn b torn"]);
            let node = simulation.life().node.clone();
            simulation.wait_for(|_| node.persistence.aof_error().is_some(), |_| "no write fails".to_owned())?;
            simulation.life = None;
            simulation.world.borrow_mut().end();

            simulation.begin_on_two_cores()?;
            let found = simulation.reply_to("MGET a b")?;
            assert!(found == format!("*2 $1 {value} $1 {value}") || found == "*2 $4 torn $4 torn", "{found}");
            simulation.world.borrow_mut().disk.fault = None;
            simulation.pass_ms(1500)?;
        }
        Ok(())
    });
}

/// Regression: while the disk was full, a log that another one waited for woke the other cores in each turn, and they woke it.
#[test]
fn cores_sleep_while_their_logs_wait_for_a_full_disk() {
    scripted(4, 0, 1, |simulation| {
        simulation.config.appendonly = true;
        simulation.config.appendfsync = AppendFsync::Always;
        simulation.begin_on_two_cores()?;
        simulation.world.borrow_mut().disk.fault = Some(Fault::Full);
        let caller = simulation.send_lines(&[r#"EVAL "return redis.call('incr','b')" 1 a"#]);
        let node = simulation.life().node.clone();
        simulation.wait_for(|_| node.persistence.aof_error().is_some(), |_| "no write fails".to_owned())?;
        simulation.pass_ms(500)?;

        simulation.world.borrow_mut().disk.fault = None;
        assert_eq!(simulation.next_reply(caller)?, ":1");
        let info = simulation.reply_to("INFO stats")?;
        let messages = info.split(' ').find_map(|line| line.strip_prefix("kvcore_mesh_messages:")?.parse::<u64>().ok());
        assert!(messages.is_some_and(|messages| messages < 200), "{messages:?}");
        Ok(())
    });
}

/// Regression: a log whose sync had failed, and that had nothing left to write, stayed failing after `appendonly no`.
#[test]
fn a_failed_sync_is_forgotten_when_appending_stops() {
    scripted(10, 0, 1, |simulation| {
        let config = &mut simulation.config;
        (config.appendonly, config.appendfsync, config.maxmemory) = (true, AppendFsync::EverySec, 0);
        simulation.begin();
        simulation.wait_for_log()?;
        let world = simulation.world.clone();
        let node = simulation.life().node.clone();
        // The second write comes just after a sync, so its own sync is a second away.
        for line in ["SET a 1", "WAITAOF 1 0 0", "SET a 2"] {
            simulation.ask_until_heard(&world, &[line.to_owned()])?;
        }
        world.borrow_mut().disk.fault = Some(Fault::Broken);
        simulation.wait_for(|_| node.persistence.aof().consecutive_failures > 0, |_| "no rewrite fails".to_owned())?;
        world.borrow_mut().disk.fault = None;
        // The sync is repeated after a second, and the rewrite after five.
        simulation.pass_ms(2000)?;
        assert!(node.persistence.aof_error().is_some());
        simulation.ask_until_heard(&world, &["CONFIG SET appendonly no".to_owned()])?;
        simulation.wait_for(|_| node.persistence.aof_error().is_none(), |_| "the error stays".to_owned())
    });
}

/// Regression: the headers of new segments counted as growth, so a small log was rewritten for ever, and no save had its turn.
#[test]
fn a_log_without_writes_is_not_rewritten_again() {
    scripted(10, 0, 1, |simulation| {
        let config = &mut simulation.config;
        (config.appendonly, config.auto_aof_rewrite_percentage, config.auto_aof_rewrite_min_size) = (true, 1, 1);
        simulation.begin();
        simulation.wait_for_log()?;
        simulation.ask_until_heard(&simulation.world.clone(), &["SET a 1".to_owned()])?;
        simulation.pass_ms(5000)?;
        let rewrites = simulation.life().node.persistence.aof().rewrites;
        if (1..=3).contains(&rewrites) { Ok(()) } else { Err(format!("{rewrites} rewrites")) }
    });
}

/// If the first base is in place but its directory cannot be synced, the node must retry. Otherwise a power cut could lose the
/// whole log.
#[test]
fn a_first_base_is_written_again_wherever_the_disk_fails() {
    scripted(40, 0, 1, |simulation| {
        simulation.config.appendonly = false;
        simulation.begin();
        simulation.ask_until_heard(&simulation.world.clone(), &["CONFIG SET appendonly yes".to_owned()])?;
        let manifest = simulation.world.borrow().disk.root().join("appendonlydir/appendonly.aof.manifest");
        let fails_at = simulation.steps + simulation.plan.seed.pow(3);
        let is_time = |simulation: &mut Simulation| simulation.steps >= fails_at || manifest.exists();
        simulation.wait_for(is_time, |_| "there is no manifest".to_owned())?;
        simulation.world.borrow_mut().disk.fault = Some(Fault::Broken);
        (0..200).try_for_each(|_| simulation.step(true))?;
        simulation.world.borrow_mut().disk.fault = None;
        simulation.wait_for_log()
    });
}

/// Random histories rarely grow a filter to its limit, where a command adds only some of its items.
#[test]
fn a_filter_at_its_limit_is_the_same_after_a_restart() {
    const LINES: &[&str] = &[
        "DEL k",
        "CF.RESERVE k 4 EXPANSION 256",
        "CF.INSERT k NOCREATE ITEMS v A A A A A v",
        "CF.ADD k A",
        "BF.INSERT k CAPACITY 2 EXPANSION 32768 ERROR 0.0001 ITEMS v v v",
        "BF.ADD k v",
    ];
    scripted(12, 4, 4, |simulation| {
        simulation.grammar = Grammar::of(LINES, 20);
        (simulation.config.appendonly, simulation.config.maxmemory) = (true, 0);
        simulation.begin();
        (0..5000).try_for_each(|_| simulation.step(false))?;
        simulation.rest()?;
        let errors = simulation.ask_until_heard(&simulation.world.clone(), &["INFO errorstats".to_owned()])?;
        assert!(String::from_utf8_lossy(&errors[0]).contains("errorstat_OOM"), "no filter has reached its limit");
        simulation.end(End::Shutdown)?;
        simulation.rest()
    });
}
