//! Finds the problems with the members' disks: one that is full, low, filling or too small, and one that hangs.

use super::{Findings, Kind, Severity, format_duration, format_forecast, label};
use crate::{
    go::human_size,
    storage::snapshot_space::MARGIN_BYTES,
    wire::kontikipb::{DiskState, MemberState},
};

/// A disk counts as stalled when one batch of WAL writes has waited for this many election timeouts.
const STALL_ELECTIONS: u64 = 2;

/// Returns which of a member's directories has less free space, and how many bytes that is.
fn fuller_directory(disk: &DiskState) -> (&'static str, u64) {
    if disk.wal_free_bytes < disk.data_free_bytes {
        ("WAL", disk.wal_free_bytes)
    } else {
        ("data", disk.data_free_bytes)
    }
}

impl Findings<'_> {
    pub(super) fn check_disks(&mut self) {
        for (member, report) in self.reports() {
            let Some(disk) = &report.disk else { continue };
            // A member also counts as low while the snapshot that it needs does not fit.
            let lacks_snapshot = disk.refused_snapshot_bytes > disk.data_free_bytes;
            if disk.is_full || (disk.is_low && !lacks_snapshot) {
                self.report_out_of_space(member, disk);
            } else {
                self.check_disk_filling(member, disk);
                self.check_disk_too_small(member, disk);
            }
            if disk.waiting_millis > STALL_ELECTIONS * report.election_timeout_millis {
                let summary = format!(
                    "The disk of member {} hangs: a write to its WAL has waited for {}.",
                    label(member),
                    format_duration(disk.waiting_millis / 1000)
                );
                let advice = "Repair the disk or the volume; the kernel's log may have the cause. The member resumes by itself.";
                self.add(Severity::Critical, Kind::DiskStalled, member.id, summary, advice);
            }
        }
    }

    fn report_out_of_space(&mut self, member: &MemberState, disk: &DiskState) {
        let (directory, free_bytes) = fuller_directory(disk);
        let (severity, kind, state, effect) = if disk.is_full {
            (Severity::Critical, Kind::DiskFull, "is full", "The member stores no more writes.")
        } else if disk.refuses_writes {
            (
                Severity::Critical,
                Kind::DiskLow,
                "is nearly full",
                "No quorum has more, so writes that add data are refused.",
            )
        } else {
            (
                Severity::Warning,
                Kind::DiskLow,
                "is nearly full",
                "Once no quorum has more, writes that add data are refused.",
            )
        };
        let summary = format!(
            "The {directory} disk of member {} {state}: {} are free. {effect}",
            label(member),
            human_size(free_bytes)
        );
        let advice = format!(
            "Enlarge that disk, or free more than {} on it without touching the member's own files. No restart is needed. If df \
             shows free space, df -i shows that the inodes have run out.",
            human_size(disk.missing_bytes)
        );
        self.add(severity, kind, member.id, summary, &advice);
    }

    fn check_disk_filling(&mut self, member: &MemberState, disk: &DiskState) {
        let forecasts = [("data", disk.data_forecast), ("WAL", disk.wal_forecast)];
        let known = forecasts.into_iter().filter_map(|(directory, forecast)| Some((directory, forecast?)));
        let Some((directory, forecast)) = known.min_by_key(|(_, forecast)| forecast.seconds_left) else {
            return;
        };
        let summary = format!(
            "The {directory} disk of member {} will be full {}.",
            label(member),
            format_forecast(&forecast)
        );
        let advice =
            "Stop what fills it, or enlarge it. If that is the store, kontiki ctl top shows who writes.";
        self.add(Severity::Warning, Kind::DiskFilling, member.id, summary, advice);
    }

    /// Reports a member that could not receive a snapshot, which it needs after a long absence.
    fn check_disk_too_small(&mut self, member: &MemberState, disk: &DiskState) {
        let senders = self.reports().filter(|(sender, _)| sender.id != member.id);
        let largest = senders.filter_map(|(_, report)| Some(report.disk?.snapshot_bytes)).max();
        let (severity, needed, effect) = if disk.refused_snapshot_bytes > disk.data_free_bytes {
            (
                Severity::Critical,
                disk.refused_snapshot_bytes,
                "It is waiting for one, and stores no writes meanwhile.",
            )
        } else if let Some(bytes) = largest {
            (
                Severity::Warning,
                bytes + MARGIN_BYTES,
                "After an absence or a damaged file, it could not catch up.",
            )
        } else {
            return;
        };
        if needed <= disk.data_free_bytes {
            return;
        }
        let summary = format!(
            "The data disk of member {} is too small to receive a snapshot: that needs {}, and {} are free. {effect}",
            label(member),
            human_size(needed),
            human_size(disk.data_free_bytes)
        );
        let advice = "Give that disk two and a half times the size of the data.";
        self.add(severity, Kind::DiskTooSmall, member.id, summary, advice);
    }
}
