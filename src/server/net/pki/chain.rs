//! Verifies a certificate by searching for a valid chain to a trusted certificate, as Go's `crypto/x509` does. TLS
//! handshakes use it for both server and client certificates.
//!
//! A trusted certificate is checked like any other: its dates, whether it may sign, its path length, its extended key
//! usages and its name constraints all count. A leaf that is itself trusted needs no issuer.

use std::collections::BTreeMap;

use thiserror::Error;

use super::{
    certificate::{Certificate, rfc3339},
    constraints, policies,
    public_key::{PublicKey, RSA_BITS_MAX},
};

/// The maximum number of candidate issuers tried while verifying one certificate, over all its chains. This also bounds
/// the length of a chain.
const SIGNATURE_CHECKS_MAX: usize = 100;

const ANY_USAGE: &[u8] = b"\x55\x1d\x25\x00";
const SERVER_AUTH: &[u8] = b"\x2b\x06\x01\x05\x05\x07\x03\x01";
const CLIENT_AUTH: &[u8] = b"\x2b\x06\x01\x05\x05\x07\x03\x02";

/// Whether a certificate is verified as that of a TLS server or of a TLS client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role<'a> {
    /// A server, whose certificate must be valid for the given host name or IP address.
    Server(&'a str),
    Client,
}

/// Why a certificate failed verification. The variants correspond to different TLS alerts, and their messages begin
/// like Go's.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum VerifyError {
    /// No chain leads to a trusted certificate. The string, if any, explains why a candidate with the issuer's name was
    /// rejected.
    #[error("x509: certificate signed by unknown authority{}", .0.as_deref().unwrap_or(""))]
    UnknownAuthority(Option<String>),
    #[error("x509: certificate has expired or is not yet valid: {0}")]
    Expired(String),
    #[error("{0}")]
    Invalid(String),
}

impl VerifyError {
    /// Ranks how far the verification of a chain got before this error.
    fn progress(&self) -> u8 {
        match self {
            Self::UnknownAuthority(None) => 0,
            Self::UnknownAuthority(Some(_)) => 1,
            Self::Expired(_) | Self::Invalid(_) => 2,
        }
    }
}

/// A set of trusted or intermediate certificates, indexed by their DER-encoded subject.
#[derive(Clone, Debug, Default)]
pub struct Pool(BTreeMap<Vec<u8>, Vec<Certificate>>);

impl FromIterator<Certificate> for Pool {
    fn from_iter<I: IntoIterator<Item = Certificate>>(certificates: I) -> Self {
        let mut pool = Self::default();
        for certificate in certificates {
            if !pool.contains(&certificate) {
                pool.0.entry(certificate.subject.clone()).or_default().push(certificate);
            }
        }
        pool
    }
}

impl Pool {
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Certificate> {
        self.0.values().flatten()
    }

    /// Returns the distinct DER-encoded subjects of the certificates in the pool.
    pub(crate) fn subjects(&self) -> impl Iterator<Item = &Vec<u8>> {
        self.0.keys()
    }

    fn contains(&self, certificate: &Certificate) -> bool {
        self.with_subject(&certificate.subject).iter().any(|found| found.der == certificate.der)
    }

    fn with_subject(&self, subject: &[u8]) -> &[Certificate] {
        self.0.get(subject).map(Vec::as_slice).unwrap_or_default()
    }

    /// Returns the certificates whose subject is `child`'s issuer. Those whose key identifier matches `child`'s
    /// authority key identifier come first.
    fn issuers_of(&self, child: &Certificate) -> Vec<&Certificate> {
        let wanted = &child.extensions.authority_key_id;
        let mut issuers: Vec<_> = self.with_subject(&child.issuer).iter().collect();
        issuers.sort_by_key(|issuer| {
            let id = &issuer.extensions.subject_key_id;
            // Among the others, those come first for which only one of the two identifiers is known.
            (id != wanted, id.is_empty() == wanted.is_empty())
        });
        issuers
    }

    /// Verifies `leaf` against the trusted certificates in this pool. `intermediates` are the other certificates that
    /// the remote end sent, in any order. `now` is in Unix seconds.
    pub fn verify(
        &self,
        leaf: &Certificate,
        intermediates: &[Certificate],
        role: Role<'_>,
        now: i64,
    ) -> Result<(), VerifyError> {
        if intermediates.iter().chain([leaf]).any(has_oversized_key) {
            let why = format!("tls: certificate contains an RSA key larger than {RSA_BITS_MAX} bits");
            return Err(VerifyError::Invalid(why));
        }
        check_alone(leaf, now)?;
        if let Role::Server(host) = role {
            leaf.check_host(host).map_err(VerifyError::Invalid)?;
        }
        if self.contains(leaf) {
            return check_chain(&[leaf], role);
        }
        let intermediates = intermediates.iter().cloned().collect();
        let mut search = Search { roots: self, intermediates: &intermediates, role, now, checks: 0 };
        search.extend(&mut vec![leaf])
    }
}

fn has_oversized_key(certificate: &Certificate) -> bool {
    matches!(certificate.key, PublicKey::Rsa { bits, .. } if bits > RSA_BITS_MAX)
}

/// The state of a depth-first search for a valid chain from a leaf to a trusted certificate.
struct Search<'a> {
    roots: &'a Pool,
    intermediates: &'a Pool,
    role: Role<'a>,
    now: i64,
    /// The number of candidate issuers tried so far, which `SIGNATURE_CHECKS_MAX` limits.
    checks: usize,
}

impl<'a> Search<'a> {
    /// Tries to extend the partial `chain`, which starts at the leaf, into a valid chain that ends at a trusted
    /// certificate.
    fn extend(&mut self, chain: &mut Vec<&'a Certificate>) -> Result<(), VerifyError> {
        let child = chain[chain.len() - 1];
        let roots = self.roots.issuers_of(child).into_iter().map(|issuer| (issuer, true));
        let intermediates = self.intermediates.issuers_of(child).into_iter().map(|issuer| (issuer, false));
        let mut failure = VerifyError::UnknownAuthority(None);
        for (issuer, is_root) in roots.chain(intermediates) {
            self.checks += 1;
            if self.checks > SIGNATURE_CHECKS_MAX {
                let why = "x509: signature check attempts limit reached while verifying certificate chain";
                return Err(VerifyError::Invalid(why.into()));
            }
            if chain.iter().any(|link| is_same_entity(link, issuer)) {
                continue;
            }
            let Err(error) = self.try_issuer(chain, issuer, is_root) else { return Ok(()) };
            // Report the first of the attempts that got furthest.
            if error.progress() > failure.progress() {
                failure = error;
            }
        }
        Err(failure)
    }

    fn try_issuer(
        &mut self,
        chain: &mut Vec<&'a Certificate>,
        issuer: &'a Certificate,
        is_root: bool,
    ) -> Result<(), VerifyError> {
        let child = chain[chain.len() - 1];
        if let Err(why) = child.check_signed_by(issuer) {
            let name = issuer.common_name.as_ref().unwrap_or(&issuer.subject_text);
            let hint = format!(
                " (possibly because of {why:?} while trying to verify candidate authority certificate {name:?})"
            );
            return Err(VerifyError::UnknownAuthority(Some(hint)));
        }
        check_alone(issuer, self.now)?;

        let constraints = issuer.extensions.basic_constraints;
        if !is_root && constraints.is_none() {
            let why = "x509: certificate is not authorized to sign other certificates";
            return Err(VerifyError::Invalid(why.into()));
        }
        let intermediates_below = chain.len() - 1;
        let path_length = constraints.and_then(|constraints| constraints.path_length);
        if path_length.is_some_and(|max| intermediates_below > max) {
            return Err(VerifyError::Invalid(
                "x509: too many intermediates for path length constraint".into(),
            ));
        }

        chain.push(issuer);
        let result = if is_root { check_chain(chain, self.role) } else { self.extend(chain) };
        chain.pop();
        result
    }
}

/// Returns whether two certificates have the same subject, key and alternative names. The chain search uses this to
/// avoid cycles among cross-signed CAs.
fn is_same_entity(a: &Certificate, b: &Certificate) -> bool {
    a.subject == b.subject && a.key == b.key && a.extensions.raw_names == b.extensions.raw_names
}

/// Runs the checks that don't depend on a certificate's position in a chain: it must be valid at `now`, and have no
/// unhandled critical extension.
fn check_alone(certificate: &Certificate, now: i64) -> Result<(), VerifyError> {
    let subject = &certificate.subject_text;
    if let Some(oid) = &certificate.extensions.unhandled {
        return Err(VerifyError::Invalid(format!("x509: unhandled critical extension {oid} in {subject:?}")));
    }
    let (relation, limit) = if now < certificate.not_before {
        ("before", certificate.not_before)
    } else if now > certificate.not_after {
        ("after", certificate.not_after)
    } else {
        return Ok(());
    };
    let now = rfc3339(now);
    let limit = rfc3339(limit);
    Err(VerifyError::Expired(format!("current time {now} is {relation} {limit} ({subject:?})")))
}

/// Checks the policies, extended key usages and name constraints of a complete chain, ordered from the leaf to the
/// trusted certificate.
fn check_chain(chain: &[&Certificate], role: Role<'_>) -> Result<(), VerifyError> {
    if !policies::are_valid(chain) {
        let why = "x509: no valid chains built: a CA requires a certificate policy that the chain lacks";
        return Err(VerifyError::Invalid(why.into()));
    }
    let (usage, name) =
        if role == Role::Client { (CLIENT_AUTH, "clientAuth") } else { (SERVER_AUTH, "serverAuth") };
    for certificate in chain {
        let usages = &certificate.extensions.extended_key_usages;
        if !usages.is_empty() && !usages.iter().any(|found| found == usage || found == ANY_USAGE) {
            return Err(VerifyError::Invalid(format!(
                "x509: certificate specifies an incompatible key usage: {:?} lacks {name}",
                certificate.subject_text
            )));
        }
    }
    constraints::check(chain).map_err(|why| {
        VerifyError::Invalid(format!(
            "x509: a root or intermediate certificate is not authorized to sign for this name: {why}"
        ))
    })
}
