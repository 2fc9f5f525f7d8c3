//! A check that a command uses only the keys by which it was routed to its shard.
//!
//! The node sends a command to the shards of the keys that [`key_uses`](crate::command::key_uses) finds. A handler that used
//! another key would read and write it on a shard that does not own it: the command would succeed, but no later lookup would find
//! the key. Debug builds, and with them all tests, therefore compare each key that a handler asks for with the keys that routing
//! finds. Release builds do not check.

use crate::command::{Args, Spec};

/// The keys by which the running command was routed.
#[derive(Default)]
pub(crate) struct RoutedKeys {
    /// Sorted; `None`: any key may be used.
    #[cfg(debug_assertions)]
    keys: Option<Vec<Box<[u8]>>>,
}

#[cfg(debug_assertions)]
impl RoutedKeys {
    pub(crate) fn of(spec: &Spec, args: Args<'_>) -> Self {
        let more_follow = spec.dynamic_keys.is_some_and(|dynamic| dynamic.possible(args));
        if spec.route != crate::command::Route::Keys || more_follow {
            return RoutedKeys::default();
        }
        let mut uses = Vec::new();
        if crate::command::key_uses(spec, args, &mut uses).is_err() {
            // The arguments name no valid keys: the command can only answer an error, and may use no key.
            uses.clear();
        }
        let mut keys: Vec<Box<[u8]>> = uses.iter().map(|used| args.at(used.index).into()).collect();
        keys.sort_unstable();
        RoutedKeys { keys: Some(keys) }
    }

    /// Panics if the command was not routed by this key.
    pub(crate) fn check(&self, spec: &Spec, key: &[u8]) {
        let is_known = self.keys.as_ref().is_none_or(|keys| keys.binary_search_by(|known| (**known).cmp(key)).is_ok());
        assert!(is_known, "{} uses the key \"{}\", by which it was not routed", spec.name, key.escape_ascii());
    }
}

#[cfg(not(debug_assertions))]
impl RoutedKeys {
    #[inline]
    pub(crate) fn of(_: &Spec, _: Args<'_>) -> Self {
        RoutedKeys {}
    }

    #[inline]
    pub(crate) fn check(&self, _: &Spec, _: &[u8]) {}
}

#[cfg(all(test, debug_assertions))]
mod tests {
    use super::*;
    use crate::command::ArgsBuf;
    use crate::family::commands;

    fn check(line: &str, key: &str) {
        let args = ArgsBuf::from_line(line);
        let name = args.args().at(0).to_ascii_lowercase();
        let spec = &commands().find(|command| command.spec.name.as_bytes() == name).expect("a command").spec;
        RoutedKeys::of(spec, args.args()).check(spec, key.as_bytes());
    }

    #[test]
    fn the_last_destination_is_the_one() {
        check("GEORADIUS g 15 37 200 km STORE d0 COUNT STORE STOREDIST d1", "d1");
        check("GEORADIUSBYMEMBER g STORE 200 km STORE d0 STORE d1", "d1");
        check("SORT l STORE d0 STORE d1", "d1");
        check("SORT l BY w* STORE d0", "w1");
    }

    #[test]
    #[should_panic(expected = "georadius uses the key \"d0\", by which it was not routed")]
    fn another_key_is_found_out() {
        check("GEORADIUS g 15 37 200 km STORE d0 STORE d1", "d0");
    }

    #[test]
    #[should_panic(expected = "zunion uses the key")]
    fn wrong_counts_name_no_key() {
        check("ZUNION 3 a b", "a");
    }
}
