//! Finds the problems between members: links that are down or slow, connections that could not be opened again, and
//! clocks that differ.
//!
//! One fault usually affects several links, so each kind is listed once. If all affected links have one member in
//! common, the problem is about that member.

use std::collections::BTreeMap;

use super::{Findings, Kind, Severity, format_duration, format_list, format_short_list, label};
use crate::wire::kontikipb::{LinkState, MemberReport, MemberState, OverviewResponse, link_state::Rejected};

/// How many seconds a member may run after its start before a missing link is reported.
const CONNECT_SECONDS: u64 = 10;

/// A probe is slow if its round trip is above this part of the election timeout. etcd's tuning guide asks for the same.
const ROUND_TRIP_PART: f64 = 0.1;

/// How many of a link's probes in a minute must be slow. Its two members send 30 in all.
const SLOW_PROBES_MIN: usize = 4;

/// The difference between two clocks, in seconds, above which it is reported. etcd logs the same.
const CLOCK_SECONDS_MAX: f64 = 1.0;

/// A smaller difference between two clocks, in seconds, is not taken for the cause of an invalid certificate.
const CERTIFICATE_CLOCK_SECONDS: f64 = 60.0;

const CLOCK_ADVICE: &str = "Correct the wrong clock, and keep all of them right with NTP. Certificates, signed tokens, the TTLs \
    of v2 keys and the times in backups depend on it.";

/// The link from one member to another, as the first reports it.
#[derive(Clone, Copy)]
pub(super) struct Link<'c> {
    pub from: &'c MemberState,
    pub report: &'c MemberReport,
    pub to: &'c MemberState,
    pub state: &'c LinkState,
}

impl Link<'_> {
    fn joins(&self, id: u64) -> bool {
        self.from.id == id || self.to.id == id
    }

    /// Returns the ids of the two members, in the same order for both directions.
    fn pair(&self) -> (u64, u64) {
        (self.from.id.min(self.to.id), self.from.id.max(self.to.id))
    }

    /// Returns the names of the two members as a phrase, in the same order for both directions.
    fn ends(&self) -> String {
        let mut names = [label(self.from), label(self.to)];
        names.sort();
        format_list(names)
    }

    pub fn rejects_certificate(&self) -> bool {
        self.state.rejected() != Rejected::None
    }
}

/// Returns whether `member` has run for long enough to have connected. A member without a report is assumed to have.
fn is_settled(member: &MemberState) -> bool {
    member.report.as_ref().is_none_or(|report| report.uptime_seconds >= CONNECT_SECONDS)
}

/// Groups `links` by their two members.
fn by_pair<'c>(links: impl IntoIterator<Item = Link<'c>>) -> Vec<Vec<Link<'c>>> {
    let mut pairs: BTreeMap<(u64, u64), Vec<Link<'c>>> = BTreeMap::new();
    for link in links {
        pairs.entry(link.pair()).or_default().push(link);
    }
    pairs.into_values().collect()
}

/// Returns one link of `links` for each two members.
fn one_per_pair<'c>(links: impl IntoIterator<Item = Link<'c>>) -> Vec<Link<'c>> {
    by_pair(links).into_iter().map(|pair| pair[0]).collect()
}

/// Returns each link that a member of `cluster` reports to another one.
pub(super) fn of_cluster(cluster: &OverviewResponse) -> Vec<Link<'_>> {
    let mut links = Vec::new();
    for from in &cluster.members {
        let Some(report) = &from.report else { continue };
        for state in &report.links {
            if let Some(to) = cluster.members.iter().find(|member| member.id == state.member_id) {
                links.push(Link { from, report, to, state });
            }
        }
    }
    links
}

impl<'c> Findings<'c> {
    /// Records the one problem of `kind` that concerns `links`, unless there are none.
    fn add_for_links(
        &mut self,
        severity: Severity,
        kind: Kind,
        links: &[Link<'c>],
        summary: String,
        advice: &str,
    ) {
        let Some(first) = links.first() else { return };
        let in_all_links: Vec<&MemberState> = [first.from, first.to]
            .into_iter()
            .filter(|member| links.iter().all(|link| link.joins(member.id)))
            .collect();
        let (member_id, summary) = match in_all_links[..] {
            [common] => (common.id, format!("{summary} Member {} is part of each such link.", label(common))),
            _ => (0, summary),
        };
        self.add_once(severity, kind, member_id, summary, advice);
    }

    pub(super) fn check_rejected_certificates(&mut self) {
        let mut links = self.links.to_vec();
        links.retain(Link::rejects_certificate);
        // Two members usually find the same fault, one as the client and one as the server.
        let mut failures = BTreeMap::new();
        for link in &links {
            let (judge, owner) = match link.state.rejected() {
                Rejected::Peer => (link.from, link.to),
                Rejected::Own | Rejected::OwnAsExpired | Rejected::None => (link.to, link.from),
            };
            let phrase =
                format!("{} rejects that of {} ({})", label(judge), label(owner), link.state.connect_error);
            // The member that rejects a certificate knows best why.
            if link.state.rejected() == Rejected::Peer || !failures.contains_key(&(judge.id, owner.id)) {
                failures.insert((judge.id, owner.id), phrase);
            }
        }
        let mut summary = format!(
            "New connections fail because of peer certificates: {}.",
            format_short_list(failures.into_values())
        );
        if links.iter().all(|link| link.state.is_connected) {
            summary += " The open connections still work.";
        }
        let advice = "Until this is fixed, a member that restarts can't rejoin. Give each member a valid --peer-cert-file for its \
            peer address, as a server and as a client, from a CA in every member's --peer-trusted-ca-file. Changed files take effect without a restart.";
        self.add_for_links(Severity::Critical, Kind::PeerCertificateRejected, &links, summary, advice);
    }

    /// Reports members that run, but have no Raft streams between them for a reason that no earlier rule has found.
    pub(super) fn check_links_down(&mut self) {
        let down: Vec<Link<'c>> = self
            .links
            .iter()
            .filter(|link| self.is_down(link) && !self.is_outage_explained(link))
            .copied()
            .collect();
        let phrases = down.iter().map(|link| match link.state.connect_error.as_str() {
            "" => format!("from {} to {}", label(link.from), label(link.to)),
            error => format!("from {} to {} ({error})", label(link.from), label(link.to)),
        });
        let summary = format!("Members run, but have no connection {}.", format_short_list(phrases));
        let advice = "Repair the network between them: each member must reach the peer URLs of all others. Check firewalls, \
            routes, DNS records and --listen-peer-urls.";
        let severity = if self.has_leader() { Severity::Warning } else { Severity::Critical };
        self.add_for_links(severity, Kind::LinkDown, &down, summary, advice);
    }

    /// Returns whether `link` is not connected, although both of its members run and have had time to connect.
    fn is_down(&self, link: &Link<'_>) -> bool {
        // A new member accepts streams only from the members that it has learned of.
        let has_joined = !link.to.client_urls.is_empty();
        !link.state.is_connected
            && self.is_running(link.to)
            && has_joined
            && is_settled(link.from)
            && is_settled(link.to)
    }

    /// Returns whether an earlier rule has found why `link` is down.
    fn is_outage_explained(&self, link: &Link<'_>) -> bool {
        let is_rejected =
            self.links.iter().any(|other| other.pair() == link.pair() && other.rejects_certificate());
        let has_moved =
            self.has(Kind::AddressMismatch, link.to.id) && self.has_critical(Kind::AddressMismatch);
        is_rejected || has_moved || self.has(Kind::LookupFailed, link.from.id)
    }

    /// Returns whether the process of `member` was found to be paused or throttled.
    fn is_starved(&self, member: &MemberState) -> bool {
        self.has(Kind::ProcessPaused, member.id) || self.has(Kind::CpuThrottled, member.id)
    }

    pub(super) fn check_slow_links(&mut self) {
        let mut links = self.links.to_vec();
        // A member that can't run responds late to everybody.
        links.retain(|link| {
            link.state.is_connected && !self.is_starved(link.from) && !self.is_starved(link.to)
        });

        let mut slow = Vec::new();
        let mut phrases = Vec::new();
        for pair in by_pair(links) {
            let limit = pair[0].report.election_timeout_millis as f64 / 1000.0 * ROUND_TRIP_PART;
            let mut seconds: Vec<f64> =
                pair.iter().flat_map(|link| link.state.round_trip_seconds.clone()).collect();
            seconds.sort_by(f64::total_cmp);
            let slow_count = seconds.iter().filter(|seconds| **seconds > limit).count();
            if slow_count < SLOW_PROBES_MIN {
                continue;
            }
            slow.push(pair[0]);
            phrases.push(format!(
                "between {} ({slow_count} of {} round trips in the last minute took over {:.0} ms; the median was \
                 {:.0} ms, the longest {:.0} ms)",
                pair[0].ends(),
                seconds.len(),
                limit * 1000.0,
                seconds[seconds.len() / 2] * 1000.0,
                seconds[seconds.len() - 1] * 1000.0,
            ));
        }
        let summary = format!("The network is slow or loses packets {}.", format_short_list(phrases));
        let advice = "Find what drops or delays packets on that path, such as a saturated interface. If the members are just \
            that far apart, restart them one at a time with an --election-timeout above ten round trips.";
        self.add_for_links(Severity::Warning, Kind::SlowLink, &slow, summary, advice);
    }

    /// Reports links that work only because their connections are still open.
    pub(super) fn check_failing_connections(&mut self) {
        let mut links = self.links.to_vec();
        links.retain(|link| {
            let is_explained = link.rejects_certificate()
                || [Kind::LookupFailed, Kind::SlowLookup].iter().any(|kind| self.has(*kind, link.from.id))
                || self.has_any(Kind::SlowLink);
            // A member that has just begun to hang is not told from one that refuses connections.
            link.state.is_connected
                && !link.state.is_silent
                && !link.state.connect_error.is_empty()
                && !is_explained
        });
        let phrases = links.iter().map(|link| {
            format!("from {} to {} ({})", label(link.from), label(link.to), link.state.connect_error)
        });
        let summary = format!("The open connections work, but new ones fail {}.", format_short_list(phrases));
        let advice = "Allow new connections to that peer URL before a member restarts: a firewall may let only the open \
            ones pass.";
        self.add_for_links(Severity::Warning, Kind::NewConnectionsFail, &links, summary, advice);
    }

    pub(super) fn check_clocks(&mut self) {
        self.check_measured_clocks();
        if !self.has_any(Kind::ClockDifference) {
            self.check_inferred_clocks();
        }
    }

    /// Reports a member that rejects valid certificates for their dates. No probe gets through to read its clock.
    fn check_inferred_clocks(&mut self) {
        if self.has_any(Kind::CertificateExpired) {
            return;
        }
        let now = self.cluster.unix_seconds;
        let misjudged = self.links.iter().find(|link| {
            link.state.rejected() == Rejected::OwnAsExpired
                && link.report.certificates.iter().all(|certificate| certificate.not_before <= now)
        });
        let Some(link) = misjudged else { return };
        let summary = format!(
            "The clock of member {} is probably wrong: it rejects the certificate of {} for its dates, which are valid \
             by this member's clock. Its copy of the CA may also have expired.",
            label(link.to),
            label(link.from)
        );
        self.add_once(Severity::Critical, Kind::ClockDifference, link.to.id, summary, CLOCK_ADVICE);
    }

    fn check_measured_clocks(&mut self) {
        let mut links = self.links.to_vec();
        links.retain(|link| {
            link.state.is_connected && link.state.clock_ahead_seconds.abs() > CLOCK_SECONDS_MAX
        });
        let links = one_per_pair(links);
        let phrases = links.iter().map(|link| {
            let seconds = link.state.clock_ahead_seconds;
            let (ahead, behind) = if seconds > 0.0 { (link.to, link.from) } else { (link.from, link.to) };
            format!(
                "that of {} is {} ahead of {}'s",
                label(ahead),
                format_duration(seconds.abs().round() as u64),
                label(behind)
            )
        });
        let summary = format!("The members' clocks differ: {}.", format_short_list(phrases));

        let is_large =
            links.iter().any(|link| link.state.clock_ahead_seconds.abs() > CERTIFICATE_CLOCK_SECONDS);
        let certificate_kinds =
            [Kind::CertificateExpired, Kind::CertificateNotYetValid, Kind::PeerCertificateRejected];
        let breaks_certificates = is_large && certificate_kinds.iter().any(|kind| self.has_any(*kind));
        let severity = if breaks_certificates { Severity::Critical } else { Severity::Warning };
        self.add_for_links(severity, Kind::ClockDifference, &links, summary, CLOCK_ADVICE);
    }
}
