//! Remembers the certificates that a member's clients use, so that the problem list can warn before one expires. A
//! connection outlives its certificate, so the client itself notices nothing until it reconnects.

use std::{collections::BTreeMap, sync::Arc};

use super::pki::Certificate;
use crate::sync::{Mutex, lock};

/// For how many seconds a certificate is remembered after its last handshake if no connection uses it. This covers
/// clients that connect for each request, and those that are rejected and retry.
const UNUSED_SECONDS: i64 = 30;

/// The maximum number of different certificates that are remembered. Further ones are ignored.
const CERTIFICATES_MAX: usize = 16_384;

/// What identifies a certificate in the problem list. Times are in Unix seconds.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Validity {
    pub subject: String,
    pub not_before: i64,
    pub not_after: i64,
}

impl Validity {
    pub(super) fn new(certificate: &Certificate) -> Self {
        Self {
            subject: certificate.subject_text.clone(),
            not_before: certificate.not_before,
            not_after: certificate.not_after,
        }
    }

    /// Describes a client's certificate `leaf`, with the dates of one of its `intermediates` if that expires first.
    pub(super) fn of_chain<'c>(
        leaf: &Certificate,
        intermediates: impl Iterator<Item = &'c Certificate>,
    ) -> Self {
        match intermediates.min_by_key(|intermediate| intermediate.not_after) {
            Some(first) if first.not_after < leaf.not_after => Self {
                subject: format!("{} (by its intermediate CA)", leaf.subject_text),
                ..Self::new(first)
            },
            _ => Self::new(leaf),
        }
    }
}

/// Keeps a certificate in [`ClientCertificates`] for as long as a connection holds it.
#[derive(Clone, Debug, Default)]
pub(crate) struct InUse(Arc<()>);

#[derive(Debug, Default)]
struct Use {
    connections: InUse,
    /// When a client last presented the certificate, in Unix seconds.
    presented_at: i64,
}

/// The certificates of a listener's connected and recent clients. It holds only those that a trusted CA has issued.
#[derive(Debug, Default)]
pub(super) struct ClientCertificates(Mutex<BTreeMap<Validity, Use>>);

impl ClientCertificates {
    /// Records that a client has presented the certificate `validity` at `now`, in Unix seconds.
    pub fn note(&self, validity: Validity, now: i64) -> InUse {
        let mut known = lock(&self.0);
        if known.len() >= CERTIFICATES_MAX && !known.contains_key(&validity) {
            return InUse::default();
        }
        let used = known.entry(validity).or_default();
        used.presented_at = now;
        used.connections.clone()
    }

    /// Forgets the certificates that are out of use at `now`. Returns those others that `is_wanted` accepts, given the
    /// time of their last handshake.
    pub fn list(&self, now: i64, is_wanted: impl Fn(&Validity, i64) -> bool) -> Vec<Validity> {
        let mut known = lock(&self.0);
        known.retain(|_, used| {
            let is_connected = Arc::strong_count(&used.connections.0) > 1;
            is_connected || (now - used.presented_at).abs() < UNUSED_SECONDS
        });
        known
            .iter()
            .filter(|(validity, used)| is_wanted(validity, used.presented_at))
            .map(|(validity, _)| validity.clone())
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificate_is_listed_while_connected_and_briefly_after_its_handshake() {
        let made = rcgen::generate_simple_self_signed(Vec::new()).expect("a certificate");
        let certificate = Certificate::parse(made.cert.der()).expect("it is valid");
        let known = ClientCertificates::default();
        let count = |now| known.list(now, |_, _| true).len();

        let connection = known.note(Validity::new(&certificate), 0);
        assert_eq!(count(1_000_000), 1);
        drop(connection);
        assert_eq!(count(1_000_000), 0);

        drop(known.note(Validity::new(&certificate), 2_000_000));
        assert_eq!(count(2_000_000 + UNUSED_SECONDS - 1), 1);
        assert_eq!(count(2_000_000 + UNUSED_SECONDS), 0);
    }
}
