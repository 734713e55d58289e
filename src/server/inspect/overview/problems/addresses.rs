//! Finds the problems with the members' addresses: a member that has moved, and host names that resolve slowly or not
//! at all.

use super::{Findings, Kind, Severity, label};
use crate::types::NodeId;

/// A lookup is slow from this many seconds on. A name server that is down costs five by default.
const LOOKUP_SECONDS_MAX: f64 = 1.0;

impl Findings<'_> {
    pub(super) fn check_moved_members(&mut self) {
        let links = self.links;
        for (member, report) in self.reports().filter(|(_, report)| !report.other_peer_urls.is_empty()) {
            let advertised = report.other_peer_urls.join(",");
            let registered = member.peer_urls.join(",");
            let mut summary = format!(
                "Member {} advertises the peer URL {advertised}, but the cluster has {registered} for it.",
                label(member)
            );
            // A machine may have both addresses.
            let has_moved = !report.is_at_registered_url;
            let is_lost =
                has_moved && links.iter().any(|link| link.to.id == member.id && !link.state.is_connected);
            if is_lost {
                summary += " Other members can't connect to it there.";
            }
            let advice = if self.has_leader() || !has_moved {
                format!(
                    "If it has moved, run kontiki ctl member update {} --peer-urls {advertised}. Otherwise correct its \
                     --initial-advertise-peer-urls.",
                    NodeId(member.id)
                )
            } else {
                "Without a quorum, no address can be changed. Bring a majority of the members back to their old addresses. If \
                 those are gone for good, keep all data directories, stop the members, and force the one that kontiki utl \
                 survivors names: --force-new-cluster gives it its new address."
                    .to_owned()
            };
            let severity = if is_lost || (has_moved && !self.has_leader()) {
                Severity::Critical
            } else {
                Severity::Warning
            };
            self.add(severity, Kind::AddressMismatch, member.id, summary, &advice);
        }
    }

    /// Reports, for each member, its worst lookup of another member's name.
    pub(super) fn check_lookups(&mut self) {
        let links = self.links;
        for (member, _) in self.reports() {
            let mut lookups = Vec::new();
            for link in links.iter().filter(|link| link.from.id == member.id) {
                // Orchestrators remove the name of a member that is down.
                let is_expected = !self.is_running(link.to);
                for lookup in &link.state.lookups {
                    if lookup.is_unknown_name && is_expected {
                        continue;
                    }
                    lookups.push((link, lookup));
                }
            }

            let failed = lookups.iter().find(|(_, lookup)| !lookup.error.is_empty());
            let slow = lookups.iter().find(|(_, lookup)| lookup.seconds >= LOOKUP_SECONDS_MAX);
            let name = label(member);
            let (kind, link, summary) = if let Some((link, lookup)) = failed {
                let summary =
                    format!("Member {name} can't look up the host name {} ({}).", lookup.name, lookup.error);
                (Kind::LookupFailed, link, summary)
            } else if let Some((link, lookup)) = slow {
                let summary = format!(
                    "Member {name} waits {:.1} s to look up the host name {}.",
                    lookup.seconds, lookup.name
                );
                (Kind::SlowLookup, link, summary)
            } else {
                continue;
            };
            let advice = "Repair the name servers in its /etc/resolv.conf, or their record of that name. Each new connection \
                between members needs it.";
            let is_cause =
                !link.state.is_connected && (kind == Kind::LookupFailed || self.is_running(link.to));
            let severity = if is_cause { Severity::Critical } else { Severity::Warning };
            self.add(severity, kind, member.id, summary, advice);
        }
    }
}
