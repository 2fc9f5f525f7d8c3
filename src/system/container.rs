//! What the process can tell about a container or control group around it.

use std::fs;
use std::path::Path;

/// The kernel gives the host's own PID namespace this fixed number.
const HOST_PID_NAMESPACE: &str = "pid:[4026531836]";
/// Version 1 of control groups shows "no limit" as a number above this.
const LIMIT_MAX: u64 = 1 << 62;

/// Whether the process has other namespaces than the host, so that it cannot know who else uses its CPUs.
pub(crate) fn is_isolated() -> bool {
    let namespace = |path| fs::read_link(Path::new("/proc").join(path)).ok();
    let has_own_network = namespace("1/ns/net").is_some_and(|first| Some(first) != namespace("self/ns/net"));
    has_own_network || namespace("self/ns/pid").is_some_and(|own| own != Path::new(HOST_PID_NAMESPACE))
}

/// A warning if the kernel would kill the process before `maxmemory` (0: none) makes it evict or refuse writes.
pub(crate) fn memory_warning(maxmemory: u64) -> Option<String> {
    warning_below(Path::new("/"), maxmemory)
}

fn warning_below(root: &Path, maxmemory: u64) -> Option<String> {
    let limit = memory_limit(root).filter(|&limit| maxmemory == 0 || maxmemory >= limit)?;
    let (state, megabytes) = (if maxmemory == 0 { "not set" } else { "not below that" }, limit >> 20);
    Some(format!(
        "The control group allows {megabytes} MB of memory, and maxmemory is {state}. The kernel kills a node that needs more: set maxmemory to at most {}mb.",
        megabytes * 3 / 4
    ))
}

/// The lowest limit of the process's control group and those above it, bytes. A container sees its own group as the top one.
fn memory_limit(root: &Path) -> Option<u64> {
    let groups = fs::read_to_string(root.join("proc/self/cgroup")).ok()?;
    let of_line = |line: &str| {
        let (controllers, group) = line.split_once(':')?.1.split_once(":/")?;
        let (top, file) = match controllers {
            "" => ("sys/fs/cgroup", "memory.max"),
            "memory" => ("sys/fs/cgroup/memory", "memory.limit_in_bytes"),
            _ => return None,
        };
        let limit = |group: &Path| fs::read_to_string(root.join(top).join(group).join(file)).ok()?.trim().parse::<u64>().ok();
        Path::new(group).ancestors().filter_map(limit).min()
    };
    groups.lines().filter_map(of_line).min().filter(|&limit| limit < LIMIT_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn machine(groups: &str, files: &[(&str, &str)]) -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        let files = files.iter().map(|(path, text)| (format!("sys/fs/cgroup/{path}"), *text));
        for (path, text) in files.chain([("proc/self/cgroup".to_owned(), groups)]) {
            fs::create_dir_all(root.path().join(&path).parent().unwrap()).unwrap();
            fs::write(root.path().join(path), text).unwrap();
        }
        root
    }

    #[test]
    fn the_lowest_limit_of_either_version_counts() {
        let limit = |groups, files| memory_limit(machine(groups, files).path());
        assert_eq!(limit("0::/\n", &[("memory.max", "1000\n")]), Some(1000));
        assert_eq!(limit("0::/pod/node\n", &[("pod/node/memory.max", "max\n"), ("pod/memory.max", "700\n")]), Some(700));
        assert_eq!(limit("5:cpu:/a\n4:memory:/docker/1\n0::/\n", &[("memory/memory.limit_in_bytes", "500\n")]), Some(500));
        assert_eq!(limit("4:memory:/\n", &[("memory/memory.limit_in_bytes", "9223372036854771712\n")]), None);
        assert_eq!(limit("0::/\n", &[("memory.max", "max\n")]), None);
    }

    #[test]
    fn maxmemory_must_be_below_the_limit() {
        let root = machine("0::/\n", &[("memory.max", "1073741824\n")]);
        let warning = |maxmemory| warning_below(root.path(), maxmemory);
        assert!(warning(0).is_some_and(|text| text.contains("1024 MB") && text.contains("not set") && text.contains("768mb")));
        assert!(warning(2 << 30).is_some_and(|text| text.contains("not below")));
        assert_eq!(warning(512 << 20), None);
    }
}
