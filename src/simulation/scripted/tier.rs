//! What happens to a command while it waits for a value from the tier. The read takes as long as the history wants.

use super::scripted;
use crate::simulation::{Simulation, tiering};

impl Simulation {
    fn begin_with_tier(&mut self) -> Result<(), String> {
        self.config.appendonly = false;
        tiering::configure(&mut self.config);
        self.begin_on_two_cores()
    }

    /// Waits until the node's only value is in the tier's file. From then on no transfer ends before [`Self::resume_tier`].
    fn stall_tier(&mut self) -> Result<(), String> {
        let tier = self.life().node.tiering.as_ref().expect("the node has a tier").tier.clone();
        let is_stored = |simulation: &mut Self| {
            let size = tier.size();
            size.values == 1 && size.buffered_bytes == 0 && simulation.world.borrow().tier.len() == 0
        };
        self.wait_for(is_stored, |_| format!("the value is not stored: {:?}", tier.size()))?;
        self.world.borrow_mut().tier.delays = 100;
        Ok(())
    }

    /// Waits until the stalled tier has a transfer under way.
    fn wait_for_transfer(&mut self) -> Result<(), String> {
        self.wait_for(|simulation| simulation.world.borrow().tier.len() > 0, |_| "nothing is read".to_owned())
    }

    fn resume_tier(&mut self) {
        self.world.borrow_mut().tier.delays = 0;
    }

    /// Blocks a client in BLMOVE and fills its source, while the tier holds back its destination. Returns its socket and its id.
    fn move_to_a_stalled_list(&mut self, timeout_s: u32) -> Result<(usize, String), String> {
        self.begin_with_tier()?;
        assert_eq!(self.reply_to("RPUSH b old")?, ":1");
        let blocked = self.send_lines(&["CLIENT ID", &format!("BLMOVE a b LEFT RIGHT {timeout_s}")]);
        let id = self.next_reply(blocked)?.replace(':', "");
        let has_blocked = |reply: &[u8]| String::from_utf8_lossy(reply).contains("\nblocked_clients:1");
        self.ask_until(&self.world.clone(), &["INFO clients".to_owned()], has_blocked)?;
        self.stall_tier()?;
        assert_eq!(self.reply_to("RPUSH a new")?, ":1");
        self.wait_for_transfer()?;
        self.pass_ms(20)?;
        Ok((blocked, id))
    }
}

/// Regression: SCRIPT KILL stopped a script that had not written yet, but waited for the value of its first write. When the value
/// came, the killed script ran that write.
#[test]
fn a_killed_script_does_not_run_the_command_for_which_it_has_waited() {
    scripted(2, 0, 1, |simulation| {
        simulation.begin_with_tier()?;
        assert_eq!(simulation.reply_to("RPUSH b old")?, ":1");
        simulation.stall_tier()?;
        // The value of a declared key would be read before the script starts.
        let caller = simulation.send_lines(&[r#"EVAL "redis.call('rpush','b','new') while true do end" 0"#]);
        simulation.wait_for_transfer()?;
        let node = simulation.life().node.clone();
        let is_long = |_: &mut Simulation| node.per_core.iter().any(|core| core.script().is_some());
        simulation.wait_for(is_long, |_| "the script does not wait".to_owned())?;
        assert_eq!(simulation.reply_to("SCRIPT KILL")?, "+OK");
        simulation.pass_ms(200)?;

        simulation.resume_tier();
        let reply = simulation.next_reply(caller)?;
        assert!(reply.contains("Script killed"), "{reply}");
        assert_eq!(simulation.reply_to("LRANGE b 0 -1")?, "*1 $3 old");
        Ok(())
    });
}

/// Regression: a blocked BLMOVE got its element, and waited for its destination's value. The client was answered meanwhile, as if
/// nothing had come. When the value came, the element was moved all the same.
#[test]
fn a_blocked_client_that_is_answered_during_a_read_is_not_served() {
    scripted(2, 0, 1, |simulation| {
        let (blocked, _) = simulation.move_to_a_stalled_list(3)?;
        simulation.pass_ms(3000)?;
        assert_eq!(simulation.next_reply(blocked)?, "*-1");

        simulation.resume_tier();
        assert_eq!(simulation.reply_to("LRANGE a 0 -1")?, "*1 $3 new");
        assert_eq!(simulation.reply_to("LRANGE b 0 -1")?, "*1 $3 old");
        Ok(())
    });
}

#[test]
fn a_client_whose_key_has_been_filled_cannot_be_unblocked() {
    scripted(2, 0, 1, |simulation| {
        let (blocked, id) = simulation.move_to_a_stalled_list(0)?;
        assert_eq!(simulation.reply_to(&format!("CLIENT UNBLOCK {id} ERROR"))?, ":0");

        simulation.resume_tier();
        assert_eq!(simulation.next_reply(blocked)?, "$3 new");
        assert_eq!(simulation.reply_to("LRANGE b 0 -1")?, "*2 $3 old $3 new");
        Ok(())
    });
}
