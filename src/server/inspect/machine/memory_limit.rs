//! Determines how much memory the process may use before the kernel kills or throttles it. The default memory budget is
//! derived from this limit.
#![allow(clippy::disallowed_methods, reason = "the kernel's files, and no member's")]

use std::path::Path;

use rustix::process::{Resource, getrlimit};

use super::cgroups::{self, read};

/// Returns the process's memory limit in bytes: the lowest of the machine's memory, `RLIMIT_DATA`, and the limits of
/// its cgroup and that cgroup's ancestors. Returns `None` if the system reports none of them.
pub(crate) fn memory_limit() -> Option<u64> {
    let system_limit = limit_below(Path::new("/"));
    let process_limit = getrlimit(Resource::Data).current;
    [system_limit, process_limit].into_iter().flatten().min()
}

/// Returns the lowest of the machine's memory and the cgroups' limits. `root` is the root of the file system.
fn limit_below(root: &Path) -> Option<u64> {
    let machine = read(&root.join("proc/meminfo")).lines().find_map(|line| {
        let kib = line.strip_prefix("MemTotal:")?.trim().strip_suffix(" kB")?;
        kib.parse::<u64>().ok().map(|kib| kib.saturating_mul(1024))
    });
    let mut limits = Vec::from_iter(machine);
    for group in cgroups::directories(root, "memory") {
        let is_version_1 = group.starts_with(root.join("sys/fs/cgroup/memory"));
        let files = if is_version_1 {
            ["memory.limit_in_bytes", "memory.stat"]
        } else {
            ["memory.max", "memory.high"]
        };
        for text in files.map(|file| read(&group.join(file))) {
            // In cgroup v1, `memory.stat` includes the limits of groups that a container can't see.
            for line in text.lines() {
                let number = line.trim_start_matches("hierarchical_memory_limit ");
                if let Ok(limit) = number.parse::<u64>() {
                    limits.push(limit);
                }
            }
        }
    }
    limits.into_iter().min()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn limit(files: &[(&str, &str)]) -> Option<u64> {
        let root = tempfile::tempdir().expect("a directory");
        for (path, text) in files {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().expect("it has a parent")).expect("there is room");
            fs::write(path, text).expect("there is room");
        }
        limit_below(root.path())
    }

    #[test]
    fn memory_limit_is_the_lowest_of_machine_and_cgroup_limits() {
        let machine = ("proc/meminfo", "MemTotal:        8000 kB\nMemFree: 1 kB\n");
        assert_eq!((limit(&[]), limit(&[machine])), (None, Some(8_192_000)));
        let pod = [
            machine,
            ("proc/self/cgroup", "0::/kubepods/pod/etcd\n"),
            ("sys/fs/cgroup/kubepods/pod/etcd/memory.max", "max\n"),
            ("sys/fs/cgroup/kubepods/pod/memory.max", "5000\n"),
            ("sys/fs/cgroup/kubepods/memory.max", "7000\n"),
        ];
        assert_eq!(limit(&pod), Some(5000));
        let namespaced = [machine, ("proc/self/cgroup", "0::/\n"), ("sys/fs/cgroup/memory.max", "6000\n")];
        assert_eq!(limit(&namespaced), Some(6000));
        assert_eq!(
            limit(&[&pod[..], &[("sys/fs/cgroup/kubepods/memory.high", "4500\n")]].concat()),
            Some(4500)
        );
    }

    #[test]
    fn cgroup_v1_memory_limits_are_read() {
        let groups = ("proc/self/cgroup", "5:cpu,cpuacct:/other\n4:memory:/docker/1f2e\n0::/\n");
        assert_eq!(limit(&[groups, ("sys/fs/cgroup/memory/memory.limit_in_bytes", "4000\n")]), Some(4000));
        let stat = "rss 7\nhierarchical_memory_limit 3000\nhierarchical_memsw_limit 9\n";
        assert_eq!(limit(&[groups, ("sys/fs/cgroup/memory/memory.stat", stat)]), Some(3000));
    }
}
