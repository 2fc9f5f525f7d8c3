//! INFO keysizes: all cores count their keys, one slice per turn.

use super::figures::Figures;
use crate::core::Core;
use crate::core::command::Gather;
use kvshard::keyspace::sizes::{KINDS, KeySizes, START, SizesCursor};

/// Keys that a core counts in one turn: about 0.2 ms.
const KEYS_A_TURN: usize = 2000;

/// Counts the keys on `cores` cores, then continues with the gather that `then` builds from the sizes.
pub(crate) fn counted(cores: usize, then: impl FnOnce(KeySizes) -> Gather + 'static) -> Gather {
    slice(vec![Some(START); cores], KeySizes::default(), Box::new(then))
}

/// `cursors` has one entry per core; `None` for a core that has finished.
fn slice(cursors: Vec<Option<SizesCursor>>, mut sum: KeySizes, then: Box<dyn FnOnce(KeySizes) -> Gather>) -> Gather {
    let job = move |core: &mut Core| {
        let mut sizes = KeySizes::default();
        // If a long-running script holds the shard, the core is asked again.
        let next = cursors[core.view.id()]
            .and_then(|at| core.store.shard().map_or(Some(at), |shard| sizes.count(shard, at, KEYS_A_TURN)));
        (next, sizes)
    };
    let gather = Gather::all_then(job, move |parts| {
        let (cursors, sizes): (Vec<_>, Vec<_>) = parts.into_iter().unzip();
        sizes.into_iter().for_each(|sizes| sum.add(sizes));
        if cursors.iter().any(Option::is_some) { slice(cursors, sum, then) } else { then(sum) }
    });
    gather.awaiting_all_keys().in_next_turn()
}

pub(crate) fn write(f: &Figures, text: &mut String) {
    text.push_str("# Keysizes\r\n");
    for ((db, kind), histogram) in &f.key_sizes.0 {
        let bins: Vec<String> = histogram.iter().map(|(size, keys)| format!("{}={keys}", with_unit(*size))).collect();
        text.push_str(&format!("db{db}_distrib_{}:{}\r\n", KINDS[*kind], bins.join(",")));
    }
}

/// A power of two: 512, 1K, 2K …
fn with_unit(size: usize) -> String {
    let power = size.checked_ilog2().unwrap_or(0) as usize / 10;
    format!("{}{}", size >> (10 * power), ["", "K", "M", "G", "T", "P", "E"][power])
}
