//! The wall clock is stepped. Expiries follow it; periods and timeouts do not.

use super::scripted;
use crate::observe::clock::SteadyMs;
use crate::observe::clock::simulated::STEPPED_MS;
use crate::simulation::{Simulation, workload};
use kvconfig::values::AppendFsync;

const STEP_MS: i64 = 600_000;

/// Runs `history` with a step back, and with a step forward.
fn with_steps(history: impl Fn(&mut Simulation, i64) -> Result<(), String>) {
    for step_ms in [-STEP_MS, STEP_MS] {
        scripted(4, 0, 1, |simulation| {
            simulation.config.appendonly = true;
            simulation.config.appendfsync = AppendFsync::EverySec;
            simulation.begin_on_two_cores()?;
            history(simulation, step_ms)
        });
    }
}

/// Sends `lines`, whose last one has to wait for two seconds, and steps the clock meanwhile.
fn check_wait(simulation: &mut Simulation, step_ms: i64, lines: &[&str], expected: &str) -> Result<(), String> {
    let began = SteadyMs::now();
    let socket = simulation.send_lines(lines);
    for _ in 1..lines.len() {
        simulation.next_reply(socket)?;
    }
    simulation.pass_ms(200)?;
    STEPPED_MS.set(STEPPED_MS.get() + step_ms);
    assert_eq!(simulation.next_reply(socket)?, expected, "{lines:?}");
    let waited_ms = SteadyMs::now() - began;
    assert!((1999..3000).contains(&waited_ms), "{lines:?} has waited {waited_ms} ms beside a step of {step_ms} ms");
    Ok(())
}

#[test]
fn waits_last_as_long_as_they_were_told() {
    with_steps(|simulation, step_ms| {
        check_wait(simulation, step_ms, &["BLPOP jobs 2"], "*-1")?;
        check_wait(simulation, step_ms, &["SET a 1", "WAIT 1 2000"], ":0")?;
        check_wait(simulation, step_ms, &["CLIENT PAUSE 2000", "GET a"], "$1 1")
    });
}

#[test]
fn the_log_is_synced_each_second() {
    with_steps(|simulation, step_ms| {
        for _ in 0..2 {
            let socket = simulation.send_lines(&["SET a 1", "WAITAOF 1 0 0"]);
            assert_eq!([simulation.next_reply(socket)?, simulation.next_reply(socket)?], ["+OK", "*2 :1 :0"]);
            STEPPED_MS.set(step_ms);
        }
        Ok(())
    });
}

#[test]
fn keys_expire_unread_after_the_clock_is_corrected() {
    with_steps(|simulation, step_ms| {
        STEPPED_MS.set(step_ms);
        simulation.pass_ms(300)?;
        STEPPED_MS.set(0);
        assert_eq!(simulation.reply_to("SET a 1 PX 100")?, "+OK");
        simulation.pass_ms(1000)?;
        assert_eq!(simulation.reply_to("DBSIZE")?, ":0");
        Ok(())
    });
}

#[test]
fn idle_clients_and_save_points_count_real_time() {
    with_steps(|simulation, step_ms| {
        let socket = simulation.send_lines(&["CONFIG SET timeout 3 save \"3 1\"", "SET a 1"]);
        assert_eq!([simulation.next_reply(socket)?, simulation.next_reply(socket)?], ["+OK", "+OK"]);
        STEPPED_MS.set(step_ms);
        for (ms, is_due) in [(1000, false), (4000, true)] {
            simulation.pass_ms(ms)?;
            let info = simulation.ask_until_heard(&simulation.world.clone(), &["INFO persistence".to_owned()])?;
            let is_closed = simulation.world.borrow().sockets[socket].is_closed;
            assert_eq!((is_closed, workload::field(&info[0], "rdb_saves") > 0), (is_due, is_due), "{step_ms}");
        }
        Ok(())
    });
}
