//! Finds the TLS certificates that have expired, expire soon or are not valid yet: the members' own, their trusted CAs,
//! and those of their clients. It also finds TLS files that can't be loaded, and CA files that differ.

use std::collections::{BTreeMap, BTreeSet};

use super::{DAY, Findings, Kind, Severity, format_count, format_duration, format_list, label};
use crate::wire::kontikipb::{CertificateState, MemberReport, MemberState};

/// A certificate gets a warning when it expires within this many seconds and is also in the last fifth of its lifetime.
/// The second condition spares short-lived certificates, which tools renew before then.
const SOON_SECONDS: i64 = 30 * DAY as i64;
const SOON_PART: i64 = 5;

/// Returns the time after which a certificate with the given validity gets a warning. All times are in Unix seconds.
pub(in crate::server::inspect::overview) fn warning_begins(not_before: i64, not_after: i64) -> i64 {
    not_after - SOON_SECONDS.min(not_after.saturating_sub(not_before) / SOON_PART)
}

/// Returns whether a trusted CA that has not issued the member's own certificate is a problem at `now`. One that
/// expired a month ago is a leftover, which nobody has missed.
pub(in crate::server::inspect::overview) fn warns_of_other_authority(
    not_before: i64,
    not_after: i64,
    now: i64,
) -> bool {
    now > warning_begins(not_before, not_after) && now.saturating_sub(not_after) < SOON_SECONDS
}

/// Returns whether a client's certificate is a problem at `now`. A connection routinely outlives a short-lived
/// certificate that its client has long replaced, so such a certificate is judged as of its last handshake.
pub(in crate::server::inspect::overview) fn warns_of_client(
    not_before: i64,
    not_after: i64,
    presented_at: i64,
    now: i64,
) -> bool {
    let is_short_lived = not_after.saturating_sub(not_before) < SOON_SECONDS;
    let judged_at = if is_short_lived { presented_at } else { now };
    judged_at > warning_begins(not_before, not_after)
}

/// One certificate, with the members that report it and the flags through which they load it.
struct Uses<'c> {
    certificate: &'c CertificateState,
    flags: BTreeSet<&'c str>,
    members: Vec<&'c MemberState>,
}

impl Uses<'_> {
    /// Returns what tells this certificate from others over time.
    fn subject(&self) -> String {
        format!("{} {}", self.certificate.not_after, self.certificate.subject)
    }

    fn member_id(&self) -> u64 {
        if let [only] = self.members[..] { only.id } else { 0 }
    }

    fn member_names(&self) -> String {
        format_list(self.members.iter().copied().map(label))
    }

    /// Returns the start of a sentence about a certificate in the members' files.
    fn in_files(&self, noun: &str) -> String {
        let flags = format_list(self.flags.iter().map(|flag| (*flag).to_owned()));
        format!("The {noun} \"{}\" ({flags} of {})", self.certificate.subject, self.member_names())
    }
}

impl<'c> Findings<'c> {
    /// Returns each certificate in the part `list` of the reports once, the first to expire first.
    fn uses(&self, list: fn(&MemberReport) -> &[CertificateState]) -> Vec<Uses<'c>> {
        let mut all = BTreeMap::new();
        for (member, report) in self.reports() {
            for certificate in list(report) {
                let key = (certificate.not_after, certificate.not_before, certificate.subject.as_str());
                let uses = all.entry(key).or_insert(Uses {
                    certificate,
                    flags: BTreeSet::new(),
                    members: Vec::new(),
                });
                uses.flags.insert(&certificate.flag);
                uses.members.push(member);
                uses.members.dedup_by_key(|member| member.id);
            }
        }
        all.into_values().collect()
    }

    pub(super) fn check_certificates(&mut self) {
        for (member, report) in self.reports() {
            let Some(error) = report.tls_file_errors.first() else { continue };
            let summary = format!(
                "Member {} can't load its TLS files ({error}). It goes on with their earlier content, which a restart would lose.",
                label(member)
            );
            let advice = "Put complete and valid files in place, readable for the member, before it restarts. A \
                          certificate and its key must match.";
            self.add(Severity::Warning, Kind::TlsFilesInvalid, member.id, summary, advice);
        }
        for uses in self.uses(|report| &report.certificates) {
            self.check_own_certificate(&uses);
        }
        for uses in self.uses(|report| &report.other_authorities) {
            self.check_other_authority(&uses);
        }
        for uses in self.uses(|report| &report.client_certificates) {
            self.check_client_certificate(&uses);
        }
    }

    /// Reports a port for which the members trust different CAs, as when a step of a rotation has missed one.
    pub(super) fn check_differing_authorities(&mut self) {
        let mut files: BTreeMap<&str, BTreeMap<(u64, u64), Vec<String>>> = BTreeMap::new();
        for (member, report) in self.reports() {
            for trusted in &report.trusted_authorities {
                let groups = files.entry(&trusted.flag).or_default();
                groups.entry((trusted.count, trusted.digest)).or_default().push(label(member));
            }
        }
        for (flag, groups) in files.into_iter().filter(|(_, groups)| groups.len() > 1) {
            let phrases: Vec<String> = groups
                .into_iter()
                .map(|((count, _), names)| format!("{} on {}", format_count(count, "CA"), format_list(names)))
                .collect();
            let summary = format!("The members trust different CAs in {flag}: {}.", phrases.join("; "));
            let advice = "Copy the same CAs to all members, before the next step of a rotation. A member that has a retired CA \
                still admits its certificates.";
            let finding = self.add(Severity::Warning, Kind::TrustedCasDiffer, 0, summary, advice);
            finding.subject = flag.to_owned();
        }
    }

    fn check_own_certificate(&mut self, uses: &Uses<'_>) {
        let now = self.cluster.unix_seconds;
        let CertificateState { not_before, not_after, .. } = *uses.certificate;
        let distance = format_duration(not_after.abs_diff(now));
        let (severity, kind, what) = if now > not_after {
            let what = format!("expired {distance} ago. New connections that rely on it fail");
            (Severity::Critical, Kind::CertificateExpired, what)
        } else if now < not_before {
            let what = format!("is not valid for another {}", format_duration(not_before.abs_diff(now)));
            (Severity::Critical, Kind::CertificateNotYetValid, what)
        } else if now > warning_begins(not_before, not_after) {
            (Severity::Warning, Kind::CertificateExpires, format!("expires in {distance}"))
        } else {
            return;
        };
        let advice = if now < not_before {
            "Correct the member's clock. If that is right, the issuer's was wrong: have the certificate issued again."
        } else if uses.flags.iter().all(|flag| flag.ends_with("auto-tls")) {
            "Stop the member, move the directory fixtures out of its data directory, and start it. It makes a new certificate, \
             which clients that trust the old one then need."
        } else {
            // A CA with another key or subject would reject all certificates that are in use.
            "Renew it with the same key and subject, and replace it in the same file. The member uses it for the next \
             connection, without a restart."
        };
        let summary = format!("{} {what}.", uses.in_files("certificate"));
        let finding = self.add(severity, kind, uses.member_id(), summary, advice);
        finding.subject = uses.subject();
    }

    fn check_other_authority(&mut self, uses: &Uses<'_>) {
        let now = self.cluster.unix_seconds;
        let distance = format_duration(uses.certificate.not_after.abs_diff(now));
        let (kind, what) = if now > uses.certificate.not_after {
            (
                Kind::CertificateExpired,
                format!("expired {distance} ago. Certificates that it has issued are rejected"),
            )
        } else {
            (
                Kind::CertificateExpires,
                format!("expires in {distance}, and with it all certificates that it has issued"),
            )
        };
        let summary = format!("{} {what}.", uses.in_files("trusted CA"));
        let advice = "If no client or member relies on it, remove it from that file. Otherwise replace it there by one with \
            the same key and subject. Neither needs a restart.";
        let finding = self.add(Severity::Warning, kind, uses.member_id(), summary, advice);
        finding.subject = uses.subject();
    }

    fn check_client_certificate(&mut self, uses: &Uses<'_>) {
        let now = self.cluster.unix_seconds;
        let distance = format_duration(uses.certificate.not_after.abs_diff(now));
        let (severity, kind, what) = if now > uses.certificate.not_after {
            let what = format!("expired {distance} ago. Its new connections are rejected");
            (Severity::Critical, Kind::ClientCertificateExpired, what)
        } else {
            (Severity::Warning, Kind::ClientCertificateExpires, format!("expires in {distance}"))
        };
        let summary = format!(
            "The certificate \"{}\" of a client of {} {what}.",
            uses.certificate.subject,
            uses.member_names()
        );
        let advice =
            "Give the client a new certificate, and have it connect again, for example by restarting it.";
        let finding = self.add(severity, kind, uses.member_id(), summary, advice);
        finding.subject = uses.subject();
    }
}
