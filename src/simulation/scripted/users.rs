//! The statistics of users, and the limit on audit lines.

use super::scripted;
use crate::observe::clock::simulated::STEPPED_MS;

/// Running a command also asserts that its own user is charged.
#[test]
fn interleaved_users_are_charged_for_their_own_commands() {
    scripted(20, 0, 1, |simulation| {
        simulation.begin_on_two_cores()?;
        for user in ["u", "v"] {
            simulation.reply_to(&format!("ACL SETUSER {user} on nopass ~* +@all"))?;
        }
        let work = ["SET a 1", "SET b 1", "MGET a b", "MULTI", "INCR a", "INCR b", "EXEC", "COPY a b", "LPUSH a 1", "FLUSHDB x"];
        let mut sockets = Vec::new();
        for [first, second] in [["AUTH u x", "AUTH v x"], ["AUTH v x", "AUTH u x"]] {
            sockets.push(simulation.send_lines(&[&[first], &work[..], &[second], &work].concat()));
        }
        for socket in sockets {
            for _ in 0..2 * (1 + work.len()) {
                simulation.next_reply(socket)?;
            }
        }
        let info = simulation.reply_to("INFO userstats")?;
        for user in ["u", "v"] {
            let line = info.split(' ').find(|line| line.starts_with(&format!("userstat_{user}:"))).unwrap_or_default();
            assert!(line.contains(":commands=22,") && line.contains(",errors=4,"), "{info}");
        }
        assert_eq!(simulation.life().node.audit.counts(), (2 + 4, 0));
        Ok(())
    });
}

#[test]
fn the_limit_on_audit_lines_goes_by_the_steady_clock() {
    scripted(1, 0, 1, |simulation| {
        simulation.config.audit_log_max_lines = 10;
        simulation.begin_on_two_cores()?;
        let mut counts = Vec::new();
        for (stepped_ms, passed_ms) in [(0, 0), (3_600_000, 0), (-3_600_000, 60_000)] {
            STEPPED_MS.set(stepped_ms);
            simulation.pass_ms(passed_ms)?;
            simulation.reply_to("AUTH nobody x")?;
            counts.push(simulation.life().node.audit.counts());
        }
        assert_eq!(counts, [(1, 0), (1, 1), (2, 1)]);
        Ok(())
    });
}
