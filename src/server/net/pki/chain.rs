//! Builds the chains from a certificate to the trusted ones, and accepts the certificate if one of them is valid.
//!
//! A trusted certificate is checked like any other: its dates, whether it may sign, its path length, its extended key
//! usages and its name constraints all count. A certificate that is trusted itself needs no issuer.

use std::collections::BTreeMap;

use thiserror::Error;

use super::{
    certificate::{Certificate, rfc3339},
    constraints, policies,
    public_key::{PublicKey, RSA_BITS_MAX},
};

/// How many possible issuers are tried for one certificate, over all its chains. This also limits their length.
const SIGNATURE_CHECKS_MAX: usize = 100;

const ANY_USAGE: &[u8] = b"\x55\x1d\x25\x00";
const SERVER_AUTH: &[u8] = b"\x2b\x06\x01\x05\x05\x07\x03\x01";
const CLIENT_AUTH: &[u8] = b"\x2b\x06\x01\x05\x05\x07\x03\x02";

/// What the holder of a certificate claims to be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role<'a> {
    /// The server at this host name or IP address.
    Server(&'a str),
    Client,
}

/// The variants are the cases that TLS has alerts for. The texts begin as Go's do.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum VerifyError {
    /// With the reason why a certificate that has the issuer's name was not used.
    #[error("x509: certificate signed by unknown authority{}", .0.as_deref().unwrap_or(""))]
    UnknownAuthority(Option<String>),
    #[error("x509: certificate has expired or is not yet valid: {0}")]
    Expired(String),
    #[error("{0}")]
    Invalid(String),
}

/// A set of certificates, by subject.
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

    /// The encoded subjects.
    pub(crate) fn subjects(&self) -> impl Iterator<Item = &Vec<u8>> {
        self.0.keys()
    }

    fn contains(&self, certificate: &Certificate) -> bool {
        self.0.get(&certificate.subject).into_iter().flatten().any(|found| found.der == certificate.der)
    }

    /// The certificates that have the name of `child`'s issuer. Those whose key identifier fits come first.
    fn issuers_of(&self, child: &Certificate) -> Vec<&Certificate> {
        let wanted = &child.extensions.authority_key_id;
        let mut issuers: Vec<_> = self.0.get(&child.issuer).into_iter().flatten().collect();
        issuers.sort_by_key(|issuer| {
            let id = &issuer.extensions.subject_key_id;
            (id != wanted, id.is_empty() == wanted.is_empty())
        });
        issuers
    }

    /// Verifies `leaf` with this pool as the trusted certificates. `intermediates` came with it, in any order. `now` is
    /// in seconds since 1970.
    pub fn verify(
        &self,
        leaf: &Certificate,
        intermediates: &[Certificate],
        role: Role<'_>,
        now: i64,
    ) -> Result<(), VerifyError> {
        let is_oversized =
            |sent: &Certificate| matches!(sent.key, PublicKey::Rsa { bits, .. } if bits > RSA_BITS_MAX);
        if intermediates.iter().chain([leaf]).any(is_oversized) {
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

/// A depth-first search for a valid chain.
struct Search<'a> {
    roots: &'a Pool,
    intermediates: &'a Pool,
    role: Role<'a>,
    now: i64,
    /// How many possible issuers have been tried.
    checks: usize,
}

impl<'a> Search<'a> {
    /// Looks for a valid chain that begins with `chain`, whose first certificate is the leaf.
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
            let progress = |error: &VerifyError| match error {
                VerifyError::UnknownAuthority(hint) => u8::from(hint.is_some()),
                VerifyError::Expired(_) | VerifyError::Invalid(_) => 2,
            };
            if progress(&error) > progress(&failure) {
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
        chain[chain.len() - 1].check_signed_by(issuer).map_err(|why| {
            let name = issuer.common_name.as_ref().unwrap_or(&issuer.subject_text);
            VerifyError::UnknownAuthority(Some(format!(
                " (possibly because of {why:?} while trying to verify candidate authority certificate {name:?})"
            )))
        })?;
        check_alone(issuer, self.now)?;
        let constraints = issuer.extensions.basic_constraints;
        if !is_root && constraints.is_none() {
            let why = "x509: certificate is not authorized to sign other certificates";
            return Err(VerifyError::Invalid(why.into()));
        }
        if constraints
            .and_then(|constraints| constraints.path_length)
            .is_some_and(|max| chain.len() - 1 > max)
        {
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

/// CAs that have signed each other would otherwise lead in a circle.
fn is_same_entity(a: &Certificate, b: &Certificate) -> bool {
    a.subject == b.subject && a.key == b.key && a.extensions.raw_names == b.extensions.raw_names
}

/// The checks of a certificate that do not depend on its place in a chain.
fn check_alone(certificate: &Certificate, now: i64) -> Result<(), VerifyError> {
    let subject = &certificate.subject_text;
    if let Some(oid) = &certificate.extensions.unhandled {
        return Err(VerifyError::Invalid(format!("x509: unhandled critical extension {oid} in {subject:?}")));
    }
    let (relation, limit) = match now {
        _ if now < certificate.not_before => ("before", certificate.not_before),
        _ if now > certificate.not_after => ("after", certificate.not_after),
        _ => return Ok(()),
    };
    let (now, limit) = (rfc3339(now), rfc3339(limit));
    Err(VerifyError::Expired(format!("current time {now} is {relation} {limit} ({subject:?})")))
}

/// The checks of a whole chain, from the leaf to a trusted certificate.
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
