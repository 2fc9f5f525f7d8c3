//! Runs the histories of fleets from seeds.

use super::{Fleet, failovers, majority, replicas, search, slots};
use crate::coroutines::{self, Wait};
use crate::observe::{clock, story};
use crate::simulation::runs::{LINES, PANIC, Tally, is_as_is, keep_panics, number};
use crate::simulation::{leave, memory};
use crate::wait;
use std::panic::{self, AssertUnwindSafe};

type History = fn(&mut Fleet) -> Result<(), String>;

/// Returns the history's counts, and what has gone wrong in it.
fn run(history: History, seed: u64) -> (Tally, Option<String>) {
    keep_panics();
    coroutines::have_own_folder();
    clock::simulated::set(Some(clock::simulated::BEGINNING));
    wait::simulated::set(Some(|until| coroutines::pause(Wait::Change(until))));
    memory::set_unlimited();
    let mut fleet = Fleet::new(seed);
    let outcome = panic::catch_unwind(AssertUnwindSafe(|| history(&mut fleet)));
    let failure = outcome.map_or_else(|_| Some(PANIC.take().unwrap_or_default()), Result::err);
    let mut tally = std::mem::take(&mut fleet.tally);
    tally.add("steps", fleet.steps);
    drop(fleet);
    leave();
    (tally, failure)
}

/// Runs a history again, and returns its story.
fn told(history: History, seed: u64) -> Vec<String> {
    story::begin();
    run(history, seed);
    story::end()
}

/// Tries `KVCORE_SIMULATE_FLEETS` seeds, or else `count`, from `KVCORE_SIMULATE_SEED` on. `test` is the caller's name.
fn try_seeds(test: &str, history: History, count: u64) {
    let first = number("KVCORE_SIMULATE_SEED").unwrap_or_else(|| clock::wall_ms() as u64);
    let mut all = Tally::default();
    for seed in first..first + number("KVCORE_SIMULATE_FLEETS").unwrap_or(count) {
        let (tally, failure) = run(history, seed);
        all.add_all(&tally);
        if let Some(failure) = failure {
            let story = told(history, seed);
            let shown = if is_as_is() { &story } else { &story[story.len().saturating_sub(LINES)..] };
            panic!(
                "{}\nseed {seed}: {failure}\nReplay it: KVCORE_SIMULATE_SEED={seed} KVCORE_SIMULATE_FLEETS=1 cargo test --lib {test}",
                shown.join("\n")
            );
        }
    }
    all.print();
}

#[test]
fn slow_replicas_delay_nobody_and_show_only_what_was() {
    try_seeds("slow_replicas_delay_nobody", replicas::history, 6);
}

#[test]
fn moving_slots_survive_restarts() {
    try_seeds("moving_slots_survive_restarts", slots::with_restarts, 10);
}

#[test]
fn moving_slots_survive_failovers() {
    try_seeds("moving_slots_survive_failovers", slots::with_failovers, 6);
}

#[test]
fn replicated_data_survives_every_failover() {
    try_seeds("replicated_data_survives", failovers::history, 3);
}

#[test]
fn a_majority_survives_a_careless_sentinel() {
    try_seeds("a_majority_survives_a_careless_sentinel", majority::group::history, 4);
}

#[test]
fn a_majority_survives_failovers_and_moving_slots() {
    try_seeds("a_majority_survives_failovers_and_moving_slots", majority::cluster::history, 2);
}

#[test]
fn searches_find_what_a_scan_finds() {
    try_seeds("searches_find_what", search::history, 6);
}

#[test]
fn pages_are_full_beside_writes() {
    try_seeds("pages_are_full", super::queue::history, 3);
}

#[test]
fn a_cluster_is_searched_as_one_node() {
    try_seeds("a_cluster_is_searched", super::cluster_search::history, 3);
}

#[test]
fn a_seed_repeats_a_fleet_s_history() {
    for history in [replicas::history, slots::with_restarts, search::history, majority::group::history] {
        // The folder has another name each time.
        let [first, second] = [(); 2].map(|()| told(history, 1).into_iter().filter(|line| !line.contains("/.tmp")));
        assert_eq!(first.zip(second).find(|(first, second)| first != second), None);
    }
}
