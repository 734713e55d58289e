//! Finds the problems that concern clients: requests and watches that fail again and again, and an open v2 API.

use super::{Findings, Kind, Severity, format_count, format_list, label};
use crate::wire::kontikipb::{MemberReport, RefusedRequests};

/// How many requests with an invalid token in a minute are reported. A client sends one whenever its token has expired.
const INVALID_TOKENS_MIN: u64 = 20;

/// How many watches in a minute must need compacted revisions. A single client that was away for long is no problem.
const WATCHES_COMPACTED_MIN: u64 = 10;

impl Findings<'_> {
    pub(super) fn check_clients(&mut self) {
        if let Some(requests) = self.describe_refused(|report| report.too_large.as_ref(), 1) {
            let summary = format!("In the last minute, a client exceeded --max-request-bytes in {requests}.");
            let advice = "Have it send less at once, or restart the members one at a time with a higher --max-request-bytes.";
            self.add(Severity::Warning, Kind::RequestsTooLarge, 0, summary, advice);
        }
        if let Some(requests) =
            self.describe_refused(|report| report.invalid_tokens.as_ref(), INVALID_TOKENS_MIN)
        {
            let summary =
                format!("In the last minute, a client sent an invalid or expired token in {requests}.");
            let advice = "If that client does not log in again by itself, restart it.";
            self.add(Severity::Notice, Kind::InvalidTokens, 0, summary, advice);
        }

        let watches: u64 = self.reports().map(|(_, report)| report.watches_compacted).sum();
        if watches >= WATCHES_COMPACTED_MIN {
            let summary = format!(
                "In the last minute, {watches} watches were canceled because they needed compacted revisions. Their \
                 clients must read all their keys again."
            );
            let advice = "Have the clients ask for progress notifications, or keep more history. A client that repeats \
                the same revision never recovers.";
            self.add(Severity::Notice, Kind::WatchesCompacted, 0, summary, advice);
        }

        let names: Vec<String> = self
            .reports()
            .filter(|(_, report)| report.v2.is_some_and(|v2| v2.is_open))
            .map(|(member, _)| label(member))
            .collect();
        if !names.is_empty() {
            let summary = format!(
                "Authentication is on, but anybody may write through the v2 API of {}, which has its own users.",
                format_list(names)
            );
            let advice = "If no client needs that API, restart the members without --enable-v2. Otherwise enable v2 \
                authentication, and revoke the write permission of its role guest.";
            self.add(Severity::Warning, Kind::V2Open, 0, summary, advice);
        }
    }

    /// Describes the requests in the given `part` of all reports, if there are at least `count_min`.
    fn describe_refused(
        &self,
        part: fn(&MemberReport) -> Option<&RefusedRequests>,
        count_min: u64,
    ) -> Option<String> {
        let all: Vec<&RefusedRequests> = self.reports().filter_map(|(_, report)| part(report)).collect();
        let count = all.iter().map(|refused| refused.count).sum();
        if count < count_min {
            return None;
        }
        let requests = format_count(count, "request");
        let most_refused = all.iter().max_by_key(|refused| refused.count)?;
        match most_refused.last_host.as_str() {
            "" => Some(requests),
            host => Some(format!("{requests}, most recently from {host}")),
        }
    }
}
