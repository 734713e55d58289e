//! Finds the problems with a member's process: it crashes again and again, is paused or throttled, or is close to its
//! limit on open files or memory.

use super::{Findings, Kind, Severity, label, percent};
use crate::{
    go::human_size,
    wire::kontikipb::{MemberState, ProcessState},
};

/// The usage of connections or open files, in percent of the limit, at which the list starts to warn.
const FILES_PERCENT_MAX: u64 = 80;

/// The same for memory. A full cache takes half of the limit by default.
const MEMORY_PERCENT_MAX: u64 = 85;

/// In how many scheduling periods of a minute a CPU limit must throttle a process. A minute usually has 600.
const THROTTLED_PERIODS_MIN: u64 = 100;

/// Short pauses are reported once they add up to this many election timeouts in a minute.
const PAUSED_ELECTIONS: u64 = 3;

/// How many crashes in ten minutes are reported.
const CRASHES_MIN: u64 = 3;

impl Findings<'_> {
    pub(super) fn check_processes(&mut self) {
        for (member, report) in self.reports() {
            let Some(process) = &report.process else { continue };
            self.check_open_files(member, process);
            self.check_memory(member, process);
            self.check_cpu(member, process, report.election_timeout_millis);
        }

        let links = self.links;
        for member in &self.cluster.members {
            let counts = links.iter().filter(|link| link.to.id == member.id).map(|link| link.state.crashes);
            let crashes = counts.max().unwrap_or(0);
            if crashes < CRASHES_MIN {
                continue;
            }
            let summary = format!(
                "The process of member {} has ended {crashes} times in ten minutes without warning.",
                label(member)
            );
            let advice = "Find what ends it. The end of its log names a fatal error, the kernel's log a lack of memory, and \
                its supervisor a failed probe.";
            self.add(Severity::Warning, Kind::CrashLoop, member.id, summary, advice);
        }
    }

    fn check_open_files(&mut self, member: &MemberState, process: &ProcessState) {
        let ProcessState { connections, connections_max, open_files, open_files_max, .. } = *process;
        let name = label(member);
        let connections_percent = percent(connections, connections_max);
        let files_percent = percent(open_files, open_files_max);
        let (used, summary) = if connections_percent >= files_percent {
            let summary = format!(
                "Member {name} has {connections} client connections, and its limit on open files leaves room for \
                 {connections_max}. Further ones are closed."
            );
            (connections_percent, summary)
        } else {
            let summary = format!(
                "Member {name} has {open_files} open files, and its limit is {open_files_max}. There, it can neither \
                 accept connections nor create files."
            );
            (files_percent, summary)
        };
        if used >= FILES_PERCENT_MAX {
            let advice = "Unless a client leaks connections, raise the member's hard limit on open files, such as systemd's \
                LimitNOFILE, and restart it.";
            let severity = if used >= 100 { Severity::Critical } else { Severity::Warning };
            self.add(severity, Kind::FewOpenFiles, member.id, summary, advice);
        }
    }

    fn check_memory(&mut self, member: &MemberState, process: &ProcessState) {
        if percent(process.memory_bytes, process.memory_bytes_max) < MEMORY_PERCENT_MAX {
            return;
        }
        let summary = format!(
            "Member {} uses {} of memory, and its limit is {}. There, the kernel kills it.",
            label(member),
            human_size(process.memory_bytes),
            human_size(process.memory_bytes_max)
        );
        let advice = "Give it more memory. It needs some for each key, lease and watch, and kontiki ctl top shows who has them.";
        self.add(Severity::Warning, Kind::LowMemory, member.id, summary, advice);
    }

    fn check_cpu(&mut self, member: &MemberState, process: &ProcessState, election_millis: u64) {
        let name = label(member);
        if process.throttled_periods >= THROTTLED_PERIODS_MIN {
            let summary = format!(
                "Member {name} was throttled by a CPU limit {} times in the last minute.",
                process.throttled_periods
            );
            let advice = "Raise or remove the CPU limit of its container or service.";
            self.add(Severity::Warning, Kind::CpuThrottled, member.id, summary, advice);
        } else if process.longest_pause_millis > election_millis
            || process.paused_millis > PAUSED_ELECTIONS * election_millis
        {
            let summary = format!(
                "The process of member {name} was paused or got no CPU. Its pauses that ended in the last minute took {:.1} s, and \
                 the longest {:.1} s.",
                process.paused_millis as f64 / 1000.0,
                process.longest_pause_millis as f64 / 1000.0
            );
            let advice = "Find what stops it: busy neighbours, swapping, a CPU limit, or snapshots and migrations of its \
                virtual machine.";
            self.add(Severity::Warning, Kind::ProcessPaused, member.id, summary, advice);
        }
    }
}
