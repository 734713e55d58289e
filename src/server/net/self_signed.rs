//! Creates the certificates that a member signs itself (`--auto-tls`, `--peer-auto-tls`), where etcd keeps them.
#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "files beside a member's, dated by the wall clock"
)]

use std::{fs, io::Write, os::unix::fs::OpenOptionsExt, path::Path, time::Duration};

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair,
    KeyUsagePurpose,
};
use rustls::{crypto::aws_lc_rs, pki_types::UnixTime};

use super::certificates::{self, FileError};
use crate::server::settings::TlsFiles;

const YEAR: Duration = Duration::from_secs(365 * 86_400);

/// Returns the files of a self-signed certificate for `hosts` in `folder`. Creates it if it is missing, has expired, or is
/// etcd's, whose keys can't be used here.
#[allow(deprecated, reason = "only what reads keys is used")]
pub fn self_signed(folder: &Path, hosts: Vec<String>, years: u64) -> Result<TlsFiles, FileError> {
    let text = |name: &str| folder.join(name).display().to_string();
    let (cert, key) = (text("cert.pem"), text("key.pem"));
    let found = certificates::identity(&cert, &key, &aws_lc_rs::default_provider());
    if !found.is_ok_and(|found| certificates::is_current(&found.cert[0], UnixTime::now()).is_ok()) {
        make(folder, &cert, &key, hosts, years)?;
    }
    Ok(TlsFiles { cert, key, auto: true, trust_any: true, ..TlsFiles::default() })
}

fn make(folder: &Path, cert: &str, key: &str, hosts: Vec<String>, years: u64) -> Result<(), FileError> {
    let wrong = |error: rcgen::Error| FileError::content(cert, format!("can't make a certificate: {error}"));
    let mut params = CertificateParams::new(hosts).map_err(wrong)?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::OrganizationName, "etcd");
    let now = std::time::SystemTime::now();
    params.not_before = now.into();
    params.not_after = (now + YEAR * u32::try_from(years).unwrap_or(u32::MAX).min(1_000)).into();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages =
        vec![KeyUsagePurpose::KeyEncipherment, KeyUsagePurpose::DigitalSignature, KeyUsagePurpose::CrlSign];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    let pair = KeyPair::generate().map_err(wrong)?;
    let made = params.self_signed(&pair).map_err(wrong)?;
    fs::create_dir_all(folder).map_err(|error| FileError::content(&folder.display().to_string(), error))?;
    write(key, &pair.serialize_pem(), 0o600)?;
    write(cert, &made.pem(), 0o644)?;
    tracing::warn!(file = cert, years, "made a self-signed certificate");
    Ok(())
}

fn write(path: &str, text: &str, mode: u32) -> Result<(), FileError> {
    let file = fs::OpenOptions::new().write(true).create(true).truncate(true).mode(mode).open(path);
    file.and_then(|mut file| file.write_all(text.as_bytes())).map_err(|error| FileError::content(path, error))
}
