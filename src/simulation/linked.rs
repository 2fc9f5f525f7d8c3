//! Compaction rules between the keys of any cores. Random histories rarely have two series and a rule at once.

use super::End;
use super::scripted::scripted;
use super::workload::{self, Grammar};

const LINES: &[&str] = &[
    "TS.ADD k * v ON_DUPLICATE SUM LABELS A B",
    "TS.ADD k at v ON_DUPLICATE LAST",
    "TS.ADD k at v ON_DUPLICATE LAST",
    "TS.MADD k at v k at v",
    "TS.INCRBY k n",
    "TS.DEL k at at",
    "TS.CREATERULE k k AGGREGATION SUM 3",
    "TS.CREATERULE k k AGGREGATION TWA 2 1",
    "TS.DELETERULE k k",
    "TS.REVRANGE k - + LATEST COUNT 9",
    "TS.NREVRANGE 2 k k - + COUNT 9",
    "TS.GET k LATEST",
    "RENAME k k",
    "PEXPIRE k ms",
];

#[test]
fn rules_are_atomic_with_their_samples_and_survive_crashes() {
    let linked = std::cell::Cell::new(0);
    scripted(24, 3, 4, |simulation| {
        simulation.grammar = Grammar::of(LINES, 5).with_transactions(5);
        simulation.config.spread_connections = true;
        simulation.config.appendonly = true;
        simulation.begin();
        for end in [End::Killed, End::Shutdown, End::Killed] {
            (0..700).try_for_each(|_| simulation.step(false))?;
            let (_, dumps) = simulation.data_set(&simulation.world.clone())?;
            // A key's name is a string field of one byte.
            let names =
                |dump: &[u8]| dump.windows(3).filter(|field| field[..2] == [5, 1] && workload::is_key(&field[2..])).count();
            linked.set(linked.get() + dumps.iter().flatten().filter(|dump| names(dump) > 1).count());
            (0..100).try_for_each(|_| simulation.step(false))?;
            simulation.end(end)?;
        }
        simulation.rest()
    });
    assert!(linked.get() > 20, "{linked:?}");
}
