//! A check on demand, before this member's contents are passed on as the cluster's.

use std::time::Duration;

use super::hash_kv;
use crate::{
    error::Fault,
    node::Verdict,
    runtime::{Clock as _, Runtime},
    server::integrity::checked::CheckedMember,
    state::Check,
    types::{Index, Revision},
};

/// After so many checks without a result, the contents are taken as they are.
const CHECKS_MAX: usize = 3;

impl<R: Runtime> CheckedMember<R> {
    /// Compares the contents with the other members', after the caller has taken a view of them at `index`, when they were
    /// `compacted` so far. It also succeeds if too few members respond: a backup that is unchecked is better than none.
    ///
    /// A compaction after the view may have removed a wrong row that the view has. Then a check from before the view must
    /// have agreed, too. If none has, this returns false, and the caller takes another view, for which this check is one.
    ///
    /// # Errors
    /// If they differ, or the member has no quorum.
    pub async fn confirm_contents(&self, index: Index, compacted: Revision) -> Result<bool, Fault> {
        let refuse = |why: &str| {
            Err(Fault::Refused(format!("this member's data can't stand for the cluster's: {why}")))
        };
        if self.others().is_empty() {
            return Ok(true);
        }
        for _ in 0..CHECKS_MAX {
            let verdict = match self.catch_up().await {
                Ok(()) if !self.compares_contents() => Some(hash_kv::compare_present(self).await),
                Ok(()) => self.check_now().await,
                Err(_) => None,
            };
            match verdict {
                None => return refuse("it has no quorum"),
                _ if self.integrity.findings().opened_at > index => {
                    return refuse("a snapshot has just replaced them");
                }
                Some(Verdict::Agreed) => return Ok(self.covers(index, compacted)),
                Some(Verdict::Outvoted | Verdict::Split) => {
                    self.integrity.findings().is_disputed = true;
                    return refuse("they differ from another member's");
                }
                Some(Verdict::Unknown) => {}
            }
        }
        tracing::warn!(
            "too few members have responded to a check; the full snapshot is not compared with their data"
        );
        Ok(true)
    }

    /// Whether a check has found a difference, and none has found this process's contents right.
    pub fn is_disputed(&self) -> bool {
        let findings = self.integrity.findings();
        findings.is_disputed && findings.agreed_by.is_none()
    }

    /// Whether the check that has just agreed speaks for the view at `index`.
    fn covers(&self, index: Index, compacted: Revision) -> bool {
        let (applied, is_unchanged) = (self.applied(), self.state().store().compacted() == compacted);
        let mut findings = self.integrity.findings();
        findings.note_agreement(index, applied);
        is_unchanged || findings.agreed_by.is_some_and(|agreed| agreed <= index)
    }

    /// The result of a new check, or of one that supersedes it. None if it can't be proposed.
    async fn check_now(&self) -> Option<Verdict> {
        let (before, mut verdicts) = (*self.integrity.newest.borrow(), self.integrity.verdict.subscribe());
        let (id, entry) = self.check_entry(Check { restarts_hash: false, urgent: true });
        self.submit(id, entry).await.ok()?;
        let ended = async { verdicts.wait_for(|(index, _)| *index > before).await.ok().map(|ended| ended.1) };
        let clock = self.runtime().clock();
        tokio::select! {
            biased;
            verdict = ended => verdict,
            () = clock.sleep(Duration::from_millis(2 * self.pending_ms())) => Some(Verdict::Unknown),
        }
    }
}
