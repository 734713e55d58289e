//! Finds the directories of the control groups whose limits apply to this process, in cgroup v1 and v2.
#![allow(clippy::disallowed_methods, reason = "the kernel's files, and no member's")]

use std::{
    fs,
    path::{Path, PathBuf},
};

/// Returns the text of the kernel's file at `path`, or nothing if it can't be read.
pub(super) fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_default()
}

/// Returns the directories of this process's group of `controller`, such as `cpu`, and of that group's ancestors. Some
/// may not exist. `root` is the root of the file system.
pub(super) fn directories(root: &Path, controller: &str) -> Vec<PathBuf> {
    let mut directories = Vec::new();
    for line in read(&root.join("proc/self/cgroup")).lines() {
        let mount = root.join("sys/fs/cgroup");
        // A line has the form `hierarchy:controllers:path`. That of cgroup v2 has the hierarchy 0 and no controllers.
        let fields: Vec<&str> = line.splitn(3, ':').collect();
        let (mount, group) = match fields[..] {
            ["0", "", group] => (mount, group),
            [_, controllers, group] if controllers.split(',').any(|name| name == controller) => {
                (mount.join(controller), group)
            }
            _ => continue,
        };
        // Try all ancestors: a container may see the host's path for its cgroup, but have that cgroup mounted as the
        // root.
        let groups = Path::new(group.trim_start_matches('/')).ancestors();
        directories.extend(groups.map(|group| mount.join(group)));
    }
    directories
}
