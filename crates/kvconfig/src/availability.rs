//! Reports at the start which features of the configuration kvcore lacks, and which directives have no effect.
//!
//! The list below is the only place that names missing features. This module checks a loaded configuration and logs nothing
//! itself.

use super::directive::Effect;
use super::load::Loaded;
use super::modules;
use super::table::{Config, DIRECTIVES, Directive};
use super::values::GroupsMode;

/// A missing feature, and whether a configuration asks for it.
struct Missing {
    part: &'static str,
    asked_for_by: fn(&Loaded) -> bool,
}

const NO_SENTINEL: &str = "The lines 'sentinel ...' have no effect: this process runs no Sentinel. Add 'sentinel-port 26379' to run one \
beside the data, or start one of its own with 'kvcore --sentinel FILE'.";

/// Missing features that the operator relies on: the node does not start.
const REFUSED: &[Missing] = &[
    Missing { part: "RDMA (rdma-port)", asked_for_by: |l| l.config.rdma_port > 0 },
    Missing {
        part: "Checking peers' names (tls-expected-peer-name)",
        asked_for_by: |l| !l.config.tls_expected_peer_name.is_empty(),
    },
    Missing {
        part: "Insisting on a post-quantum key exchange (tls-groups-mode strict)",
        asked_for_by: |l| l.config.tls_groups_mode == GroupsMode::Strict,
    },
    Missing {
        part: "Loading modules (loadmodule)",
        asked_for_by: |l| l.declared.modules.iter().any(|line| modules::by_path(&line.words[0]).is_none()),
    },
];

/// Why the node must not start, if the configuration asks for a missing feature that cannot be ignored.
pub fn refusal(loaded: &Loaded) -> Option<String> {
    let missing = REFUSED.iter().find(|missing| (missing.asked_for_by)(loaded))?;
    Some(not_available(missing.part))
}

/// The message about a missing feature.
fn not_available(part: &str) -> String {
    format!("{part} is not available in this version of kvcore.")
}

/// The lines to log, as warnings, when the node starts.
pub fn notices(loaded: &Loaded) -> Vec<String> {
    let has_sentinel = !loaded.mode.has_data() || loaded.config.embeds_sentinel();
    let is_ignored = !has_sentinel && !loaded.declared.sentinel.is_empty();
    let mut notices: Vec<String> = is_ignored.then(|| NO_SENTINEL.to_owned()).into_iter().collect();
    let built_in = loaded.declared.modules.iter().filter_map(|line| modules::by_path(&line.words[0]));
    notices.extend(built_in.map(|module| format!("'loadmodule' and its arguments have no effect: {} is built in.", module.name)));
    let mentioned = DIRECTIVES.iter().filter(|directive| loaded.mentioned.contains(directive.name));
    notices.extend(without_effect(&loaded.config, mentioned));
    notices.extend(loaded.config.check_priority_subnets().err().map(|why| format!("priority-subnets: {why}, and is ignored.")));
    notices
}

/// A warning for each directive without effect whose value is not the default. Defaults need none: Redis's own sample file spells
/// out many of them.
pub fn without_effect<'a>(config: &Config, set: impl Iterator<Item = &'a Directive>) -> Vec<String> {
    let defaults = Config::default();
    let changed = set.filter(|directive| directive.text(config) != directive.text(&defaults));
    let warning = |directive: &Directive| match directive.spec.effect {
        Effect::Accepted(why) => Some(format!("'{}' is accepted but has no effect: {why}.", directive.name)),
        Effect::Honoured => None,
    };
    changed.filter_map(warning).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::load::{Sources, load};

    fn read(text: &str) -> Loaded {
        load(&Sources { input: Some(text.as_bytes()), ..Sources::default() }).expect("a good file")
    }

    #[test]
    fn defaults_ask_for_nothing_that_is_missing() {
        let loaded = read("appendonly no\ntls-port 0\nmaxmemory 1gb\nactiverehashing yes\n");
        assert_eq!(refusal(&loaded), None);
        assert!(notices(&loaded).is_empty());
    }

    #[test]
    fn missing_parts_are_named() {
        let loaded = read("io-threads 4\nsentinel monitor m 127.0.0.1 1 1");
        let expected = [NO_SENTINEL, "'io-threads' is accepted but has no effect: the number of threads is set by cores."];
        assert_eq!(notices(&loaded), expected);
        for text in ["rdma-port 6380", "loadmodule x.so"] {
            assert!(refusal(&read(text)).is_some(), "{text}");
        }
    }
}
