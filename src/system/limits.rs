//! The process's resource limits: raising them, and telling the user which one is in the way.

use crate::observe::{log, memory};
use kvconfig::Config;
use kvconfig::structures::os_reason;
use libc::{RLIMIT_MEMLOCK, RLIMIT_NOFILE, RLIMIT_NPROC, rlimit};
use std::io;

/// Descriptors kept back for files and the node itself, as Redis does.
const RESERVED_DESCRIPTORS: u64 = 32;
/// Descriptors kept back for each core: its ring and wake, its segments of the append-only file, its own port.
const DESCRIPTORS_PER_CORE: u64 = 8;
/// The limit on locked memory that `tuning/` sets, bytes.
const LOCKED_BYTES_WANTED: u64 = 64 << 20;

#[cfg(target_env = "gnu")]
type Resource = libc::__rlimit_resource_t;
#[cfg(not(target_env = "gnu"))]
type Resource = libc::c_int;

/// Raises the soft limits on locked memory, threads and descriptors to the hard ones. A burst of connections takes descriptors
/// before the node can refuse them, and links to other nodes do not count against `maxclients`. Under a limit on addresses,
/// makes the C library thrifty with them.
pub(crate) fn raise_soft_limits() {
    raise(RLIMIT_MEMLOCK, LOCKED_BYTES_WANTED);
    for resource in [RLIMIT_MEMLOCK, RLIMIT_NPROC, RLIMIT_NOFILE] {
        raise(resource, get(resource).rlim_max);
    }
    if get(libc::RLIMIT_AS).rlim_cur != libc::RLIM_INFINITY {
        memory::share_c_heap();
    }
}

/// Raises the limit on descriptors for `maxclients`, or lowers `maxclients` to what the limit allows. An embedded Sentinel
/// may have as many clients as the node.
pub(crate) fn fit_clients(mut config: Config, cores: usize) -> Result<Config, String> {
    let nodes = 1 + u64::from(config.embeds_sentinel());
    let for_metrics = if config.metrics_port == 0 { 0 } else { kvops::monitor::DESCRIPTORS_MAX };
    let reserved = RESERVED_DESCRIPTORS * nodes + DESCRIPTORS_PER_CORE * cores as u64 + for_metrics;
    let wanted = u64::from(config.maxclients) * nodes + reserved;
    let before = get(RLIMIT_NOFILE).rlim_cur;
    let available = raise(RLIMIT_NOFILE, wanted);
    if available >= wanted {
        if before < wanted {
            log::notice(&format!("Increased maximum number of open files to {wanted} (it was originally set to {before})."));
        }
        return Ok(config);
    }
    if available < reserved + nodes {
        return Err(format!(
            "Your current 'ulimit -n' of {available} is not enough for the server to start. Please increase your open file limit to at least {}. Exiting.",
            reserved + nodes
        ));
    }
    let clients = ((available - reserved) / nodes) as u32;
    log::warning(&format!(
        "You requested maxclients of {} requiring at least {wanted} max file descriptors. Current maximum open files is {available}. maxclients has been reduced to {clients} to compensate for low ulimit. If you need higher maxclients increase 'ulimit -n'.",
        config.maxclients
    ));
    config.maxclients = clients;
    Ok(config)
}

/// The cause of a failure to obtain a thread, ring or descriptor, with its remedy.
pub(crate) fn explain(error: &io::Error) -> String {
    if let Some(lack) = lack_of_locked_memory().filter(|_| error.raw_os_error() == Some(libc::ENOMEM)) {
        return lack;
    }
    let remedy = match error.raw_os_error() {
        Some(libc::ENOMEM) => "raise the memory limit of the container or free memory on this host",
        Some(libc::EMFILE) => "raise the limit on open files (`ulimit -n`, or LimitNOFILE in the systemd unit)",
        Some(libc::EAGAIN) => {
            "raise the limit on threads (`ulimit -u`, TasksMax in the systemd unit, or the container's limit on pids), or use fewer cores"
        }
        _ => return os_reason(error),
    };
    format!("{}: {remedy}", os_reason(error))
}

/// The remedy if the limit on locked memory is lower than a node wants it.
pub(crate) fn lack_of_locked_memory() -> Option<String> {
    let (limit, wanted) = (get(RLIMIT_MEMLOCK).rlim_cur >> 10, LOCKED_BYTES_WANTED >> 10);
    let remedy = format!("raise it to {wanted} kB (`ulimit -l {wanted}`, or LimitMEMLOCK=64M in the systemd unit)");
    (limit < wanted).then(|| format!("RLIMIT_MEMLOCK is {limit} kB: {remedy}"))
}

/// Raises a soft limit to `wanted`, or as far as the process may. Returns the soft limit.
fn raise(resource: Resource, wanted: u64) -> u64 {
    let rlimit { rlim_cur, rlim_max } = get(resource);
    // SAFETY: plain values are passed by a pointer to a live one.
    let set = |soft: u64| unsafe { libc::setrlimit(resource, &rlimit { rlim_cur: soft, rlim_max: rlim_max.max(soft) }) } == 0;
    [wanted, wanted.min(rlim_max)].into_iter().find(|&soft| soft > rlim_cur && set(soft)).unwrap_or(rlim_cur)
}

fn get(resource: Resource) -> rlimit {
    let mut limit = rlimit { rlim_cur: libc::RLIM_INFINITY, rlim_max: libc::RLIM_INFINITY };
    // SAFETY: `limit` is a live value of the type that the call fills. Where it fails, there is taken to be no limit.
    unsafe { libc::getrlimit(resource, &mut limit) };
    limit
}
