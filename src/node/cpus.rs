//! Chooses the CPUs that threads are pinned to.
//!
//! Several nodes on one machine must not all take the first CPUs. So a node claims each of its cores' CPUs with a socket in the
//! abstract namespace, which the kernel releases when the process ends. Nodes in other network namespaces do not see the claims,
//! so a node in a container is pinned only on request.

use crate::observe::log;
use crate::system::container;
use crate::system::cpu_set::CpuSet;
use core_affinity::CoreId;
use kvconfig::Config;
use kvconfig::values::Pinning;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

/// The CPUs that a node's threads are pinned to. Other nodes avoid those of the cores until this is dropped.
pub(crate) struct Cpus {
    /// For the coordinator and the executor for other nodes. `None`: these are not pinned.
    pub own: Option<CpuSet>,
    /// One for each core. Empty: the cores are not pinned.
    cores: Vec<CoreId>,
    /// Where cores run that are not pinned. `None`: anywhere.
    shared: Option<CpuSet>,
    _claims: Vec<UnixDatagram>,
}

impl Cpus {
    /// Chooses from the process's affinity mask. A `coordinator_cpu` or a list outside the mask is logged and ignored.
    pub(crate) fn choose(cores: usize, coordinator_cpu: Option<usize>, config: &Config) -> Cpus {
        let mut cpus = core_affinity::get_core_ids().unwrap_or_default();
        let own = coordinator_cpu.and_then(|cpu| cpus.iter().position(|id| id.id == cpu)).map(|index| cpus.remove(index));
        if let (Some(cpu), None) = (coordinator_cpu, own) {
            log::warning(&format!("coordinator-cpu {cpu} is none of the CPUs that this process may use."));
        }
        let own = own.map(|cpu| CpuSet::of([cpu.id])).or_else(|| listed("bio-cpulist", &config.bio_cpulist));
        let shared = listed("server-cpulist", &config.server_cpulist);
        cpus.retain(|cpu| shared.is_none_or(|shared| shared.contains(cpu.id)));
        let pinning = config.pin_cores;
        let pins = pinning == Pinning::Yes || (pinning == Pinning::Auto && !container::is_isolated());
        let cpus = siblings_last(&cpus, |cpu| {
            std::fs::read(format!("/sys/devices/system/cpu/cpu{cpu}/topology/thread_siblings_list")).ok()
        });
        let (cores, _claims) = claim(&cpus, if pins { cores } else { 0 }).into_iter().unzip();
        Cpus { own, cores, shared, _claims }
    }

    /// Where the core with this number runs. `None`: anywhere.
    pub(crate) fn of_core(&self, index: usize) -> Option<CpuSet> {
        self.cores.get(index).map(|cpu| CpuSet::of([cpu.id])).or(self.shared)
    }

    /// For a Sentinel in the node's process: all its threads run where the coordinator does.
    pub(crate) fn of_embedded(&self) -> Cpus {
        Cpus { own: self.own, cores: Vec::new(), shared: self.own, _claims: Vec::new() }
    }
}

fn listed(directive: &str, list: &[u8]) -> Option<CpuSet> {
    CpuSet::usable(list).inspect_err(|why| log::warning(&format!("{directive} is ignored: {why}."))).ok()?
}

/// Puts one thread of each physical core first. `siblings` gives the same for the threads of one physical core.
fn siblings_last(cpus: &[CoreId], siblings: impl Fn(usize) -> Option<Vec<u8>>) -> Vec<CoreId> {
    let (mut cpus, mut seen) = (cpus.to_vec(), std::collections::HashMap::new());
    cpus.sort_by_cached_key(|cpu| {
        siblings(cpu.id).map_or(1, |list| *seen.entry(list).and_modify(|count| *count += 1).or_insert(1))
    });
    cpus
}

/// Claims `count` of `cpus`. Claims none if too few are free, or if that would be all: with no CPU to spare, a pinned core could be
/// delayed by other processes on its CPU, so placement is left to the scheduler.
fn claim(cpus: &[CoreId], count: usize) -> Vec<(CoreId, UnixDatagram)> {
    let claim_one = |cpu: &CoreId| {
        let name = SocketAddr::from_abstract_name(format!("kvcore-cpu-{}", cpu.id)).ok()?;
        Some((*cpu, UnixDatagram::bind_addr(&name).ok()?))
    };
    let claims: Vec<_> = cpus.iter().filter(|_| count < cpus.len()).filter_map(claim_one).take(count).collect();
    if claims.len() == count { claims } else { Vec::new() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn physical_cores_are_used_before_their_second_threads() {
        let order = |siblings: fn(usize) -> Option<Vec<u8>>| {
            let cpus: Vec<CoreId> = (1..6).map(|id| CoreId { id }).collect();
            siblings_last(&cpus, siblings).iter().map(|cpu| cpu.id).collect::<Vec<_>>()
        };
        assert_eq!(order(|cpu| Some(vec![cpu as u8 / 2])), [1, 2, 4, 3, 5]);
        assert_eq!(order(|_| None), [1, 2, 3, 4, 5]);
    }

    #[test]
    fn nodes_on_one_machine_take_different_cpus() {
        // Numbers that no other process claims.
        let cpus: Vec<CoreId> = (0..5).map(|cpu| CoreId { id: 10_000 * std::process::id() as usize + cpu }).collect();
        let numbers = |claims: &[(CoreId, UnixDatagram)]| claims.iter().map(|(cpu, _)| cpu.id % 10).collect::<Vec<_>>();
        assert!(claim(&cpus, 5).is_empty(), "none would be spare");
        let (first, second) = (claim(&cpus, 2), claim(&cpus, 2));
        assert_eq!([numbers(&first), numbers(&second)], [[0, 1], [2, 3]]);
        assert!(claim(&cpus, 2).is_empty(), "only one is free");
    }
}
