//! Loads certificates, private keys and revocation lists from the operator's files, for the TLS configuration. It
//! builds on the parsers in `pki`, and each error names the file.
#![allow(clippy::disallowed_methods, reason = "the operator's files, which no member writes")]

use std::{collections::BTreeSet, fmt, io, net::IpAddr, sync::Arc};

use rustls::{
    crypto::CryptoProvider,
    pki_types::{CertificateDer, PrivateKeyDer, UnixTime},
    sign::CertifiedKey,
};
use thiserror::Error;
use x509_parser::{prelude::FromDer, revocation_list::CertificateRevocationList};

use super::pki::{Certificate, PrivateKey, pem, rfc3339, without_leading_zeros};

/// Why a certificate, key or revocation list could not be loaded from its file.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum FileError {
    /// The file could not be opened or read.
    #[error("open {path}: {why}")]
    Open {
        /// The path of the unreadable file.
        path: String,
        /// The operating system's error message.
        why: String,
    },
    /// The file was read, but its content is invalid.
    #[error("{path}: {why}")]
    Content {
        /// The path of the invalid file.
        path: String,
        /// A description of what is wrong with the file's content.
        why: String,
    },
}

impl FileError {
    pub(super) fn content(path: &str, why: impl fmt::Display) -> Self {
        Self::Content { path: path.into(), why: why.to_string() }
    }
}

fn read(path: &str) -> Result<Vec<u8>, FileError> {
    std::fs::read(path).map_err(|error| {
        let why = match error.kind() {
            io::ErrorKind::NotFound => "no such file or directory".into(),
            io::ErrorKind::PermissionDenied => "permission denied".into(),
            _ => error.to_string(),
        };
        FileError::Open { path: path.into(), why }
    })
}

/// The certificates of a PEM file.
struct CertificateBlocks {
    /// The DER of each complete block. There is at least one.
    complete: Vec<Vec<u8>>,
    /// The number of blocks that are cut off or malformed.
    skipped: usize,
}

/// Reads the blocks of a PEM file whose label satisfies `is_wanted`. Fails if none of them is complete.
fn read_certificate_blocks(path: &str, is_wanted: fn(&str) -> bool) -> Result<CertificateBlocks, FileError> {
    let file = read(path)?;
    let complete: Vec<_> = pem::blocks(&file)
        .into_iter()
        .filter(|block| is_wanted(&block.label))
        .map(|block| block.der)
        .collect();
    if complete.is_empty() {
        return Err(FileError::content(path, "no certificate found (PEM, BEGIN CERTIFICATE)"));
    }
    // etcd starts with such a file, so it is no error.
    let skipped = pem::count_begun(&file, is_wanted).saturating_sub(complete.len());
    Ok(CertificateBlocks { complete, skipped })
}

/// Call this only once the file has been accepted. A rejected file is read again at each handshake.
fn warn_of_skipped_blocks(path: &str, skipped: usize) {
    if skipped > 0 {
        tracing::warn!(path, skipped, "ignoring certificates whose PEM block is cut off or malformed");
    }
}

/// The content of a file of trusted CAs.
pub(super) struct TrustedCas {
    pub certificates: Vec<Certificate>,
    /// The number of PEM blocks that are cut off or malformed.
    pub skipped_blocks: usize,
}

/// Reads a PEM file of trusted CA certificates. Like etcd, it also accepts older labels such as `X509 CERTIFICATE`.
/// Fails if more than `skipped_blocks_max` of its blocks are cut off or malformed.
pub(super) fn read_trusted_cas(path: &str, skipped_blocks_max: usize) -> Result<TrustedCas, FileError> {
    let blocks = read_certificate_blocks(path, |label| label.ends_with("CERTIFICATE"))?;
    if blocks.skipped > skipped_blocks_max {
        return Err(FileError::content(path, "the PEM block of a certificate is cut off or malformed"));
    }
    let mut certificates = Vec::new();
    for (index, der) in blocks.complete.iter().enumerate() {
        match Certificate::parse(der) {
            Ok(certificate) => certificates.push(certificate),
            Err(why) => return Err(FileError::content(path, format!("certificate {}: {why}", index + 1))),
        }
    }
    warn_of_skipped_blocks(path, blocks.skipped);
    Ok(TrustedCas { certificates, skipped_blocks: blocks.skipped })
}

/// Reads a certificate chain from a PEM file. Returns the parsed leaf, and the blocks of all certificates including the
/// leaf. The others are not parsed, because the remote end verifies them.
fn read_chain(path: &str) -> Result<(Certificate, CertificateBlocks), FileError> {
    let blocks = read_certificate_blocks(path, |label| label == "CERTIFICATE")?;
    let leaf = Certificate::parse(&blocks.complete[0]).map_err(|why| FileError::content(path, why))?;
    Ok((leaf, blocks))
}

/// Loads a certificate chain and its private key from the two files, and checks that the key matches. Returns the
/// parsed leaf certificate, and the chain and key in the form that rustls needs.
pub(super) fn load_identity(
    certificate: &str,
    key: &str,
    provider: &CryptoProvider,
) -> Result<(Certificate, Arc<CertifiedKey>), FileError> {
    let (leaf, blocks) = read_chain(certificate)?;
    let private = PrivateKey::from_pem(&read(key)?).map_err(|why| FileError::content(key, why))?;
    if private.public_key() != leaf.key {
        let why = format!("private key does not match public key of the certificate in {certificate}");
        return Err(FileError::content(key, why));
    }
    let der = private.to_pkcs8().map_err(|why| FileError::content(key, why))?;
    let signer = provider
        .key_provider
        .load_private_key(PrivateKeyDer::Pkcs8(der.into()))
        .map_err(|error| FileError::content(key, error))?;
    warn_of_skipped_blocks(certificate, blocks.skipped);
    let chain = blocks.complete.into_iter().map(CertificateDer::from).collect();
    Ok((leaf, Arc::new(CertifiedKey::new(chain, signer))))
}

/// Reads a certificate revocation list, in PEM or DER, and returns the revoked serial numbers. As in etcd, the list's
/// issuer and dates are not checked.
pub(super) fn read_revoked_serials(path: &str) -> Result<BTreeSet<Vec<u8>>, FileError> {
    let bytes = read(path)?;
    let blocks: Vec<_> = pem::blocks(&bytes).into_iter().filter(|block| block.label == "X509 CRL").collect();
    // Reject a malformed list: skipping it would accept the certificates that it revokes.
    let begun = String::from_utf8_lossy(&bytes)
        .lines()
        .filter(|line| line.trim_start_matches('\u{feff}').starts_with("-----BEGIN X509 CRL"))
        .count();
    if begun != blocks.len() {
        return Err(FileError::content(path, "malformed PEM block in certificate revocation list"));
    }

    // A file without PEM blocks is a single list in DER.
    let lists: Vec<&[u8]> =
        if blocks.is_empty() { vec![&bytes] } else { blocks.iter().map(|block| &block.der[..]).collect() };
    let mut serials = BTreeSet::new();
    for list in lists {
        let (_, list) = CertificateRevocationList::from_der(list).map_err(|error| {
            FileError::content(path, format!("failed to parse certificate revocation list: {error}"))
        })?;
        for revoked in list.iter_revoked_certificates() {
            serials.insert(without_leading_zeros(revoked.raw_serial()));
        }
    }
    Ok(serials)
}

/// The common name of the certificate's subject. If there are several, the last one counts, as in Go.
pub(super) fn common_name(certificate: &CertificateDer<'_>) -> Option<String> {
    Certificate::parse(certificate).ok()?.common_name
}

/// Fails if the certificate in the file at `path` has a common name. A proxy that presented such a certificate would
/// authenticate all its clients as that user.
pub fn without_name(path: &str) -> Result<(), String> {
    let (leaf, _) = read_chain(path).map_err(|error| error.to_string())?;
    match leaf.common_name.filter(|name| !name.is_empty()) {
        Some(name) => Err(format!("cert has non empty Common Name ({name}): {path}")),
        None => Ok(()),
    }
}

/// Returns the IP addresses and DNS names that a certificate is valid for. Both are empty if it can't be parsed.
pub(super) fn certificate_hosts(certificate: &CertificateDer<'_>) -> (Vec<IpAddr>, Vec<String>) {
    match Certificate::parse(certificate) {
        Ok(parsed) => (parsed.addresses().collect(), parsed.dns_names().to_vec()),
        Err(_) => (Vec::new(), Vec::new()),
    }
}

pub(super) fn unix_seconds(time: UnixTime) -> i64 {
    i64::try_from(time.as_secs()).unwrap_or(i64::MAX)
}

/// Logs that `certificate` was loaded from `path`, or warns if it has expired or is not yet valid.
pub(super) fn log_loaded(path: &str, certificate: &Certificate) {
    let subject = &certificate.subject_text;
    let now = unix_seconds(UnixTime::now());
    let until = rfc3339(certificate.not_after);
    let why = if now > certificate.not_after {
        format!("expired: it was valid until {until}")
    } else if now < certificate.not_before {
        format!("not valid yet: it is valid from {}", rfc3339(certificate.not_before))
    } else {
        tracing::info!(file = path, subject, until, "loaded a certificate");
        return;
    };
    tracing::warn!(file = path, subject, "the certificate is {why}; clients and peers will reject it");
}
