//! Runs a consistency check on demand. The continuous backup uses it to confirm that this member's data match the
//! cluster's before it uploads them as a full snapshot.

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

/// The number of inconclusive consistency checks after which a backup accepts this member's data unconfirmed.
const CHECKS_MAX: usize = 3;

fn unconfirmed(why: &str) -> Fault {
    Fault::Refused(format!("this member's data can't stand for the cluster's: {why}"))
}

impl<R: Runtime> CheckedMember<R> {
    /// Confirms that a backend view matches the other members' data. The caller has taken the view at `index`, when the
    /// compaction revision was `compacted`. Also returns `true` if too few members respond, because an unchecked backup
    /// is better than none.
    ///
    /// A compaction after the view may have removed a wrong row that the view still has. In that case a check from
    /// before the view must have agreed, too. If none has, this returns `false`. The caller then takes another view,
    /// which the check made here covers.
    ///
    /// # Errors
    /// Fails if the data differ from another member's, if a snapshot has replaced them, or if the member has no quorum.
    pub async fn confirm_contents(&self, index: Index, compacted: Revision) -> Result<bool, Fault> {
        if self.others().is_empty() {
            return Ok(true);
        }
        for _ in 0..CHECKS_MAX {
            let verdict = match self.catch_up().await {
                Ok(()) if !self.compares_contents() => Some(hash_kv::compare_current_data(self).await),
                Ok(()) => self.check_now().await,
                Err(_) => None,
            };
            let Some(verdict) = verdict else { return Err(unconfirmed("it has no quorum")) };
            if self.integrity.findings().opened_at > index {
                return Err(unconfirmed("a snapshot has just replaced them"));
            }
            match verdict {
                Verdict::Agreed => return Ok(self.covers(index, compacted)),
                Verdict::Outvoted | Verdict::Split => {
                    self.integrity.findings().is_disputed = true;
                    return Err(unconfirmed("they differ from another member's"));
                }
                Verdict::Unknown => {}
            }
        }
        tracing::warn!(
            "too few members have responded to a check; the full snapshot is not compared with their data"
        );
        Ok(true)
    }

    /// Returns whether a check for a backup has found that this member's data differ from a peer's, and no check has
    /// confirmed the current backend.
    pub fn is_disputed(&self) -> bool {
        let findings = self.integrity.findings();
        findings.is_disputed && findings.agreed_by.is_none()
    }

    /// Returns whether the consistency check that has just agreed also vouches for the backend view at `index`. It does
    /// if no compaction has followed `compacted`, or a check from before the view agreed, too.
    fn covers(&self, index: Index, compacted: Revision) -> bool {
        let applied = self.applied();
        let is_unchanged = self.state().store().compacted() == compacted;
        let mut findings = self.integrity.findings();
        findings.note_agreement(index, applied);
        is_unchanged || findings.agreed_by.is_some_and(|agreed| agreed <= index)
    }

    /// Proposes an urgent consistency check, and returns its verdict or that of a check that supersedes it. Returns
    /// `None` if the proposal fails.
    async fn check_now(&self) -> Option<Verdict> {
        let previous_check = *self.integrity.newest.borrow();
        let mut verdicts = self.integrity.verdict.subscribe();
        let (id, entry) = self.check_entry(Check { restarts_hash: false, urgent: true });
        self.submit(id, entry).await.ok()?;

        let ended = async {
            let (_, verdict) = *verdicts.wait_for(|(index, _)| *index > previous_check).await.ok()?;
            Some(verdict)
        };
        let clock = self.runtime().clock();
        tokio::select! {
            biased;
            verdict = ended => verdict,
            () = clock.sleep(Duration::from_millis(2 * self.pending_ms())) => Some(Verdict::Unknown),
        }
    }
}
