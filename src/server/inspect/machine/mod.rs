//! Measures how close this process is to the limits of its machine or container: open files, memory and CPU time.
#![allow(clippy::disallowed_methods, reason = "the kernel's files, and no member's")]

mod cgroups;
mod memory_limit;

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use rustix::io::Errno;

pub(crate) use self::memory_limit::memory_limit;
use crate::server::metrics::file_descriptor_limit;

/// The limits are read again after this many readings. They rarely change, and take a dozen files to read.
const READINGS_PER_LIMITS: u64 = 4;

/// One reading of the process's resources. A limit of 0 means none.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Resources {
    /// The number of open files, or 0 if it is too far below the limit to be worth counting.
    pub open_files: u64,
    pub open_files_max: u64,
    /// The resident memory that the kernel can't reclaim, in bytes.
    pub memory_bytes: u64,
    pub memory_bytes_max: u64,
    /// The number of scheduling periods in which a CPU limit has throttled the process since the first reading.
    pub throttled_periods: u64,
}

/// Takes readings of the process's [`Resources`].
#[derive(Debug, Default)]
pub(super) struct Machine {
    readings: u64,
    last: Resources,
    /// The directories of the control groups that limit the process's CPU time.
    cpu_limits: Vec<PathBuf>,
    /// The sum of those groups' counters of throttled periods, at the last reading.
    throttled_total: u64,
}

impl Machine {
    pub fn read(&mut self) -> Resources {
        let open_files_max = u64::try_from(file_descriptor_limit()).unwrap_or(0);
        let status = match fs::read_to_string("/proc/self/status") {
            Ok(status) => status,
            Err(error) if is_out_of_files(&error) => {
                return Resources { open_files: open_files_max, open_files_max, ..self.last };
            }
            Err(_) => String::new(),
        };

        let throttled_total = throttled_periods(&self.cpu_limits);
        self.last.throttled_periods += throttled_total.saturating_sub(self.throttled_total);
        self.throttled_total = throttled_total;
        if self.readings.is_multiple_of(READINGS_PER_LIMITS) {
            self.last.memory_bytes_max = memory_limit().unwrap_or(0);
            self.cpu_limits = cpu_limits(Path::new("/"));
            // The groups may be different ones now, so the next reading needs a new baseline.
            self.throttled_total = throttled_periods(&self.cpu_limits);
        }
        self.readings += 1;

        self.last.memory_bytes = parse_field(&status, "RssAnon:") * 1024;
        self.last.open_files_max = open_files_max;
        // Counting takes time for each file, and the size of the kernel's table is an upper bound.
        let may_be_many = parse_field(&status, "FDSize:") > open_files_max / 2;
        self.last.open_files = if may_be_many { count_open_files() } else { 0 };
        self.last
    }
}

fn is_out_of_files(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::MFILE | Errno::NFILE))
}

fn count_open_files() -> u64 {
    fs::read_dir("/proc/self/fd").map_or(0, |files| files.count() as u64)
}

/// Returns the number after `name` at the start of a line of `text`, or 0 if there is none.
fn parse_field(text: &str, name: &str) -> u64 {
    let Some(rest) = text.lines().find_map(|line| line.strip_prefix(name)) else { return 0 };
    let number = rest.split_whitespace().next().unwrap_or_default();
    number.parse().unwrap_or(0)
}

/// Returns the directories of the process's control groups that have a CPU limit.
fn cpu_limits(root: &Path) -> Vec<PathBuf> {
    let mut directories = cgroups::directories(root, "cpu");
    directories.retain(|directory| has_cpu_limit(directory));
    directories
}

/// Returns whether the control group in `directory` has a CPU limit.
fn has_cpu_limit(directory: &Path) -> bool {
    ["cpu.max", "cpu.cfs_quota_us"].iter().any(|file| {
        // Without a limit, cgroup v2's file begins with "max", and v1's with "-1".
        let text = cgroups::read(&directory.join(file));
        text.starts_with(|letter: char| letter.is_ascii_digit())
    })
}

fn throttled_periods(groups: &[PathBuf]) -> u64 {
    groups.iter().map(|group| parse_field(&cgroups::read(&group.join("cpu.stat")), "nr_throttled ")).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn throttled(files: &[(&str, &str)]) -> u64 {
        let root = tempfile::tempdir().expect("a directory");
        for (path, text) in files {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().expect("it has a parent")).expect("there is room");
            fs::write(path, text).expect("there is room");
        }
        throttled_periods(&cpu_limits(root.path()))
    }

    #[test]
    fn throttling_is_read_from_the_groups_that_have_a_cpu_limit() {
        let version_2 = [
            ("proc/self/cgroup", "0::/pod/etcd\n"),
            ("sys/fs/cgroup/pod/etcd/cpu.max", "max 100000\n"),
            ("sys/fs/cgroup/pod/etcd/cpu.stat", "nr_periods 9\nnr_throttled 5\n"),
            ("sys/fs/cgroup/pod/cpu.max", "20000 100000\n"),
            ("sys/fs/cgroup/pod/cpu.stat", "nr_periods 90\nnr_throttled 70\nthrottled_usec 1\n"),
        ];
        assert_eq!(throttled(&version_2), 70);
        let version_1 = [
            ("proc/self/cgroup", "5:cpu,cpuacct:/docker/1f2e\n0::/\n"),
            ("sys/fs/cgroup/cpu/cpu.cfs_quota_us", "5000\n"),
            ("sys/fs/cgroup/cpu/cpu.stat", "nr_periods 9\nnr_throttled 3\n"),
        ];
        assert_eq!(throttled(&version_1), 3);
        assert_eq!(throttled(&[]), 0);
    }
}
