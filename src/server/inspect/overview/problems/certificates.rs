//! Finds the TLS certificates in the members' reports that have expired, expire soon or are not valid yet, and adds
//! them to the overview's problems.

use std::collections::{BTreeMap, BTreeSet};

use super::{DAY, Findings, Severity, label, listed, span};
use crate::wire::kontikipb::MemberState;

/// A certificate gets a warning when it expires within this many seconds and is also in the last fifth of its lifetime.
/// The second condition spares short-lived certificates, which tools renew before then.
const SOON_SECONDS: u64 = 30 * DAY;
const SOON_PART: u64 = 5;

/// The members that use one certificate, and the flags through which they load it.
#[derive(Default)]
struct Uses<'c> {
    flags: BTreeSet<&'c str>,
    members: Vec<&'c MemberState>,
}

impl Findings<'_> {
    pub(super) fn certificates(&mut self) {
        let mut all: BTreeMap<(i64, i64, &str), Uses<'_>> = BTreeMap::new();
        for (member, report) in self.reports() {
            for one in &report.certificates {
                let uses = all.entry((one.not_after, one.not_before, one.subject.as_str())).or_default();
                uses.flags.insert(&one.flag);
                uses.members.push(member);
                uses.members.dedup_by_key(|member| member.id);
            }
        }
        let now = self.cluster.unix_seconds;
        for ((end, start, subject), Uses { flags, members }) in all {
            let (left, life) = (end.abs_diff(now), end.abs_diff(start));
            let (severity, kind, what) = if now > end {
                let what = format!("expired {} ago. New connections that rely on it fail", span(left));
                (Severity::Critical, "certificate_expired", what)
            } else if now < start {
                let what = format!("is not valid for another {}", span(start.abs_diff(now)));
                (Severity::Critical, "certificate_not_yet_valid", what)
            } else if left < SOON_SECONDS.min(life / SOON_PART) {
                (Severity::Warning, "certificate_expires", format!("expires in {}", span(left)))
            } else {
                continue;
            };
            let advice = if now < start {
                "Correct the member's clock. If that is right, the issuer's was wrong: have the certificate issued again."
            } else if flags.iter().all(|flag| flag.ends_with("auto-tls")) {
                "Stop the member, move the directory fixtures out of its data directory, and start it. It makes a new certificate, \
                 which clients that trust the old one then need."
            } else {
                // A CA with another key or subject would reject all certificates that are in use.
                "Renew it with the same key and subject, and replace it in the same file. The member uses it for the next \
                 connection, without a restart."
            };
            let id = if let [only] = members[..] { only.id } else { 0 };
            let (flags, names) =
                (listed(flags.into_iter().map(Into::into)), listed(members.into_iter().map(label)));
            self.add(
                severity,
                kind,
                id,
                format!("The certificate \"{subject}\" ({flags} of {names}) {what}."),
                advice,
            );
        }
    }
}
