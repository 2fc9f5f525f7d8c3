//! A node with ten times its `maxmemory` in the tier, whose real allocations count. Every step is held to the budgets.

use super::scripted;
use crate::observe::memory::simulated::{REAL_BEYOND, WITHOUT_KEYS};
use crate::simulation::{Simulation, tiering, workload};
use kvheap::Account;

const DATA_BYTES: i64 = 1 << 20;
const VALUE_BYTES: usize = 50_000;
const KEYS: usize = 10 * DATA_BYTES as usize / VALUE_BYTES;
/// What each account may hold beyond the empty node's. The data may exceed its limit by the reads in flight; the other account
/// has those reads, and the segments on their way to the disk.
const BUDGETS: [(Account, i64); 6] = [
    (Account::Data, DATA_BYTES + (1 << 20)),
    (Account::Other, 6 << 20),
    (Account::Clients, 1 << 20),
    (Account::Mesh, 1 << 20),
    (Account::Scripts, 1 << 20),
    (Account::Queries, 1 << 20),
];

struct Budgeted<'a> {
    simulation: &'a mut Simulation,
    /// The balances of the empty node, in the order of [`BUDGETS`].
    empty: [i64; BUDGETS.len()],
}

impl Budgeted<'_> {
    fn begin(simulation: &mut Simulation) -> Result<Budgeted<'_>, String> {
        simulation.config.appendonly = true;
        tiering::configure(&mut simulation.config);
        simulation.config.tiering_eager = false;
        simulation.begin_on_two_cores()?;
        simulation.world.borrow_mut().tier.delays = 70;
        REAL_BEYOND.set(Some(Account::Data.of_this_thread()));
        let mut node = Budgeted { simulation, empty: BUDGETS.map(|(account, _)| account.of_this_thread()) };
        node.run(&[format!("CONFIG SET maxmemory {} maxmemory-policy noeviction", WITHOUT_KEYS as i64 + DATA_BYTES)])?;
        for key in 0..KEYS {
            node.run(&[format!("SETRANGE {key} {} x", VALUE_BYTES - 1)])?;
        }
        Ok(node)
    }

    /// Sends the commands in one pipeline, and returns the last reply.
    fn run(&mut self, lines: &[String]) -> Result<String, String> {
        let socket = self.simulation.send_lines(&Vec::from_iter(lines.iter().map(String::as_str)));
        let mut reply = String::new();
        for line in lines {
            let empty = self.empty;
            let has_reply = |simulation: &mut Simulation| {
                for ((account, budget), empty) in BUDGETS.into_iter().zip(empty) {
                    let bytes = account.of_this_thread() - empty;
                    assert!(bytes <= budget, "{account:?} holds {bytes} bytes during {line}");
                }
                workload::reply_len(&simulation.world.borrow().sockets[socket].to_client).is_some()
            };
            self.simulation.wait_for(has_reply, |_| format!("nobody answers {line}"))?;
            reply = self.simulation.next_reply(socket)?;
            assert!(!reply.starts_with('-') && !reply.contains(" -"), "{line}: {reply}");
        }
        Ok(reply)
    }
}

impl Drop for Budgeted<'_> {
    fn drop(&mut self) {
        REAL_BEYOND.set(None);
    }
}

fn for_all_keys(line: &str) -> Vec<String> {
    (0..KEYS).map(|key| line.replace("KEY", &key.to_string())).collect()
}

fn in_multi(lines: Vec<String>) -> Vec<String> {
    [vec!["MULTI".to_owned()], lines, vec!["EXEC".to_owned()]].concat()
}

#[test]
fn pipelines_transactions_and_scripts_over_all_cold_values_keep_to_the_budgets() {
    scripted(3, 0, 1, |simulation| {
        let mut node = Budgeted::begin(simulation)?;
        node.run(&for_all_keys("APPEND KEY a"))?;
        node.run(&in_multi(for_all_keys("APPEND KEY b")))?;
        node.run(&[format!(r#"EVAL "for key = 0, {} do redis.call('append', key, 'c') end" 0"#, KEYS - 1)])?;
        node.run(&in_multi(for_all_keys("COPY KEY copy:KEY")))?;
        let ends = node.run(&in_multi(for_all_keys("GETRANGE copy:KEY -4 -1")))?;
        assert_eq!(ends.matches("xabc").count(), KEYS);
        let info = node.run(&["INFO tiering".to_owned()])?;
        assert!(info.contains("tiering_blocking_reads:0 "), "{info}");
        Ok(())
    });
}
