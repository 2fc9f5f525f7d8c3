//! Generated commands, run against Redis 7.0, 7.4 or 8.8 and a kvcore that reports the same version: the same replies, the same contents.
//!
//! A failure prints its seed; `KVCORE_SEED=… KVCORE_STEPS=… cargo nextest run --test commands differential::<name>` repeats it.

mod run;
mod statistics;

use crate::generated::{self, Group, arrays, collections, extreme, generic, later, scripts, sorted_sets, streams, strings};
use crate::harness::{Later, Program, Random, Server, seed};
use run::{Plan, run, run_default, run_later, run_tiered, run_tiered_later};

/// Steps of a run of one group. All runs of this file together take about 20 seconds on two CPUs.
const STEPS: u64 = 2500;
/// Steps of a run of all groups.
const STEPS_OF_ALL: u64 = 8000;
/// Steps of a run that compares statistics after each.
const STEPS_OF_STATISTICS: u64 = 1000;

const ALL: &[(usize, Group)] = &[
    (10, strings::string),
    (4, strings::bitmap),
    (2, strings::hyperloglog),
    (10, collections::list),
    (10, collections::hash),
    (12, collections::set),
    (14, sorted_sets::sorted_set),
    (4, sorted_sets::geo),
    (10, streams::stream),
    (20, generic::generic),
    (3, generic::connection),
];

/// The four settings every run is made in.
macro_rules! settings {
    ($groups:expr, $steps:expr, $events:expr) => {
        settings!(run, $groups, $steps, $events);
    };
    ($run:ident, $groups:expr, $steps:expr, $events:expr) => {
        settings!(@one one_core_resp2, 1, false, $run, $groups, $steps, $events);
        settings!(@one one_core_resp3, 1, true, $run, $groups, $steps, $events);
        settings!(@one two_cores_resp2, 2, false, $run, $groups, $steps, $events);
        settings!(@one two_cores_resp3, 2, true, $run, $groups, $steps, $events);
    };
    (@one $name:ident, $cores:expr, $resp3:expr, $run:ident, $groups:expr, $steps:expr, $events:expr) => {
        #[test]
        fn $name() {
            let plan = Plan { groups: $groups, cores: $cores, resp3: $resp3, steps: $steps, events: $events };
            $run(concat!(module_path!(), "::", stringify!($name)), plan);
        }
    };
}

/// A group's own commands, with some on keys of any type and some of other groups, so that types meet.
macro_rules! group {
    ($name:ident, $first:path $(, $other:path)*) => {
        mod $name {
            use super::*;
            const GROUPS: &[(usize, Group)] = &[(20, $first), $((20, $other),)* (3, generic::generic)];
            settings!(GROUPS, STEPS, false);
        }
    };
}

group!(string, strings::string);
group!(bitmap, strings::bitmap);
group!(hyperloglog, strings::hyperloglog);
group!(list, collections::list);
group!(hash, collections::hash);
group!(set, collections::set);
group!(sorted_set, sorted_sets::sorted_set);
group!(geo, sorted_sets::geo);
group!(stream, streams::stream);
group!(any_type, generic::generic, strings::string, collections::list, collections::set);
group!(connection, generic::connection);

/// Scripts use keys of all cores, whether they declare them or not.
mod scripted {
    use super::*;
    const GROUPS: &[(usize, Group)] = &[(40, scripts::script), (30, generated::any)];
    settings!(GROUPS, STEPS, false);

    #[test]
    fn three_cores() {
        run("scripted::three_cores", Plan { groups: GROUPS, cores: 3, resp3: false, steps: STEPS, events: false });
    }
}

/// Every command, with scripts and with events, where the reported version changes the replies.
macro_rules! beside {
    ($name:ident, $run:ident, $later:expr, $absent:expr) => {
        mod $name {
            use super::*;
            const GROUPS: &[(usize, Group)] = &[(10, scripts::script), (10, extreme::keys_by_words), (80, generated::any)];
            settings!(@one replies_resp2, 2, false, $run, GROUPS, STEPS_OF_ALL, false);
            settings!(@one replies_resp3, 1, true, $run, GROUPS, STEPS_OF_ALL, false);
            settings!(@one edges, 1, false, $run, at_the_edges::GROUPS, STEPS_OF_ALL, false);
            settings!(@one events, 2, true, $run, ALL, STEPS, true);
            settings!(@one streams, 1, false, $run, &[(1, streams::stream)], STEPS, true);

            #[test]
            fn counted() {
                statistics::run(concat!(module_path!(), "::counted"), Program::Later($later), ALL, 2, STEPS_OF_STATISTICS);
            }

            #[test]
            fn clients_that_wait() {
                [1, 2, 3].into_iter().for_each(|cores| statistics::run_waits(Program::Later($later), cores));
            }

            #[test]
            fn sections_and_fields() {
                statistics::run_outline(Program::Later($later), ALL, $absent);
            }
        }
    };
}

beside!(beside_7_4, run_default, Later::Redis74, &[]);
beside!(beside_8_8, run_later, Later::Redis88, ABSENT_OF_8_8);

/// What INFO lacks of Redis 8.8: the sizes of keys unless they are asked for, and figures of Redis's own event loop.
const ABSENT_OF_8_8: &[&str] = &[
    "# Keysizes*",
    "# Stats avg_pipeline_length*",
    "# Stats eventloop_cycles_with_clients_processing",
    "# Stats total_client_processing_events",
];

mod tiered {
    use super::*;
    const LATER: &[(usize, Group)] = &[(2, later::timed_fields), (1, later::conditions), (1, later::stream), (1, arrays::array)];
    const ANY: &[(usize, Group)] = &[(10, scripts::script), (10, extreme::keys_by_words), (80, generated::any)];
    settings!(@one one_core, 1, true, run_tiered, ANY, STEPS_OF_ALL, false);
    settings!(@one three_cores, 3, false, run_tiered, ANY, STEPS_OF_ALL, false);
    settings!(@one events, 2, true, run_tiered, ALL, STEPS, true);
    settings!(@one later_types, 2, false, run_tiered_later, LATER, STEPS, false);
}

mod later_hash {
    use super::*;
    settings!(run_later, &[(2, later::timed_fields), (1, collections::hash)], STEPS, true);
}

mod later_string {
    use super::*;
    settings!(run_later, &[(1, later::conditions)], STEPS, true);
}

mod later_stream {
    use super::*;
    settings!(run_later, &[(1, later::stream)], STEPS, true);
}

mod array {
    use super::*;
    const GROUPS: &[(usize, Group)] = &[(30, arrays::array), (1, strings::string)];
    settings!(run_later, GROUPS, STEPS, true);

    #[test]
    fn counted() {
        statistics::run("array::counted", Program::Later(Later::Redis88), GROUPS, 2, STEPS_OF_STATISTICS);
    }
}

mod at_the_edges {
    use super::*;
    /// The generators of ordinary commands fill the keys.
    pub(crate) const GROUPS: &[(usize, Group)] = &[(40, extreme::extreme), (10, extreme::keys_by_words), (30, generated::any)];
    settings!(GROUPS, STEPS_OF_ALL, false);
}

/// With three cores all keys of a command may be on other shards than the client's own.
mod keys_by_words {
    use super::*;
    const GROUPS: &[(usize, Group)] =
        &[(30, extreme::keys_by_words), (10, collections::set), (10, sorted_sets::sorted_set), (5, collections::list)];

    #[test]
    fn one_core() {
        run("keys_by_words::one_core", Plan { groups: GROUPS, cores: 1, resp3: false, steps: STEPS, events: false });
    }

    #[test]
    fn two_cores() {
        run("keys_by_words::two_cores", Plan { groups: GROUPS, cores: 2, resp3: false, steps: STEPS, events: false });
    }

    #[test]
    fn three_cores() {
        run("keys_by_words::three_cores", Plan { groups: GROUPS, cores: 3, resp3: false, steps: STEPS, events: false });
    }
}

mod all {
    use super::*;
    settings!(ALL, STEPS_OF_ALL, false);
}

mod events {
    use super::*;
    settings!(ALL, STEPS, true);
}

mod counted {
    use super::*;

    #[test]
    fn one_core() {
        statistics::run("counted::one_core", Program::Redis, ALL, 1, STEPS_OF_STATISTICS);
    }

    #[test]
    fn two_cores() {
        statistics::run("counted::two_cores", Program::Redis, ALL, 2, STEPS_OF_STATISTICS);
    }

    #[test]
    fn three_cores() {
        statistics::run("counted::three_cores", Program::Redis, ALL, 3, STEPS_OF_STATISTICS);
    }

    #[test]
    fn clients_that_wait() {
        [1, 2, 3].into_iter().for_each(|cores| statistics::run_waits(Program::Redis, cores));
    }

    #[test]
    fn sections_and_fields() {
        statistics::run_outline(Program::Redis, ALL, &[]);
    }
}

/// Which of several equal items a COUNT or a LIMIT selects depends on the sorting algorithm.
#[test]
fn ties_are_cut_off_as_in_redis() {
    let servers = [Server::redis(&[]), Server::kvcore(2, &[])];
    let mut clients = servers.each_ref().map(Server::client);
    let mut both = |line: String| {
        let [reference, tested] = clients.each_mut().map(|client| client.run(&line));
        assert!(!reference.is_error(), "{line}: {reference:?}");
        assert_eq!(tested, reference, "{line}");
    };
    let mut random = Random::new(seed());
    for len in 1..=200 {
        let weight = random.below(1 + len / 8);
        both(format!("GEOADD places 13.{weight:03} 38 m{len}"));
        both(format!("RPUSH list m{len}"));
        both(format!("SET weight:m{len} w{weight}"));
        for order in ["ASC", "DESC"] {
            let (skipped, count) = (random.below(len), 1 + random.below(len + 1));
            both(format!("GEOSEARCH places FROMLONLAT 13 38 BYRADIUS 100 km {order} COUNT {count}"));
            both(format!("SORT list BY weight:* ALPHA {order} LIMIT {skipped} {count}"));
            both(format!("SORT list BY weight:* ALPHA {order} LIMIT 0 {count}"));
        }
    }
}
