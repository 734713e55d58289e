//! Creates a member's self-signed certificates for `--auto-tls` and `--peer-auto-tls`, and stores them where etcd does.
//! They are reused across restarts until they expire.
#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "files beside a member's, dated by the wall clock"
)]

use std::{
    fs,
    io::{self, Write},
    os::unix::fs::{DirBuilderExt, OpenOptionsExt},
    path::{Path, PathBuf},
    time::Duration,
};

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair,
    KeyUsagePurpose,
};
use rustls::{crypto::aws_lc_rs, pki_types::UnixTime};

use super::certificates::{self, FileError};
use crate::{
    server::settings::TlsFiles,
    storage::{Disk as _, OsDisk},
};

const YEAR: Duration = Duration::from_secs(365 * 86_400);

const FILES: [&str; 2] = ["cert.pem", "key.pem"];

/// Returns the paths of a self-signed certificate and key in `folder`, creating them for `hosts` with a validity of
/// `years` if needed.
///
/// An existing pair is reused, because clients may trust it. If it has expired, is damaged or lacks one of its two
/// files, it is moved to `replaced-N` in `folder`, and a new one is created. No file is ever overwritten.
pub fn self_signed(folder: &Path, hosts: Vec<String>, years: u64) -> Result<TlsFiles, FileError> {
    let [cert, key] = FILES.map(|name| folder.join(name).display().to_string());
    let folder_error = |error: io::Error| FileError::content(&folder.display().to_string(), error);
    let unusable = match certificates::load_identity(&cert, &key, &aws_lc_rs::default_provider()) {
        Ok((leaf, _)) if leaf.not_after >= certificates::unix_seconds(UnixTime::now()) => None,
        Ok(_) => Some("the certificate has expired".to_owned()),
        // An unreadable file may still be valid, so don't replace it.
        Err(FileError::Open { path, why }) if Path::new(&path).exists() => {
            return Err(FileError::Open { path, why });
        }
        Err(error) => Some(error.to_string()),
    };
    if let Some(reason) = unusable {
        // The data directory, a parent of `folder`, may not exist yet. etcd creates both with the same mode.
        OsDisk.create_dir_all(folder).map_err(folder_error)?;
        if let Some(destination) = move_aside(folder).map_err(folder_error)? {
            let to = destination.display().to_string();
            tracing::warn!(reason, to, "moved aside an unusable self-signed certificate");
        }
        generate_certificate(&cert, &key, hosts, years)?;
        fs::File::open(folder).and_then(|folder| folder.sync_all()).map_err(folder_error)?;
    }
    Ok(TlsFiles { cert, key, auto: true, trust_any: true, ..TlsFiles::default() })
}

/// Moves any existing certificate and key file in `folder` into a new `replaced-N` subdirectory, and returns its path.
/// Returns `None` if neither file exists.
fn move_aside(folder: &Path) -> io::Result<Option<PathBuf>> {
    let found: Vec<_> = FILES.iter().filter(|name| folder.join(name).symlink_metadata().is_ok()).collect();
    if found.is_empty() {
        return Ok(None);
    }

    let mut number = 1_u64;
    let destination = loop {
        let candidate = folder.join(format!("replaced-{number}"));
        match fs::DirBuilder::new().mode(0o700).create(&candidate) {
            Ok(()) => break candidate,
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => number += 1,
            Err(error) => return Err(error),
        }
    };
    for name in found {
        fs::rename(folder.join(name), destination.join(name))?;
    }
    fs::File::open(&destination)?.sync_all()?;
    Ok(Some(destination))
}

fn generate_certificate(cert: &str, key: &str, hosts: Vec<String>, years: u64) -> Result<(), FileError> {
    let generation_error =
        |error: rcgen::Error| FileError::content(cert, format!("failed to generate a certificate: {error}"));
    let hosts: Vec<String> = hosts.iter().map(|host| host.trim_matches(['[', ']']).to_owned()).collect();
    let mut params = CertificateParams::new(hosts).map_err(generation_error)?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::OrganizationName, "etcd");
    let now = std::time::SystemTime::now();
    let valid_years = years.min(1_000) as u32;
    params.not_before = now.into();
    params.not_after = (now + YEAR * valid_years).into();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages =
        vec![KeyUsagePurpose::KeyEncipherment, KeyUsagePurpose::DigitalSignature, KeyUsagePurpose::CrlSign];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];

    let pair = KeyPair::generate().map_err(generation_error)?;
    let certificate = params.self_signed(&pair).map_err(generation_error)?;
    write(key, &pair.serialize_pem(), 0o600).map_err(|error| FileError::content(key, error))?;
    write(cert, &certificate.pem(), 0o644).map_err(|error| FileError::content(cert, error))?;
    tracing::warn!(file = cert, years, "generated a self-signed certificate");
    Ok(())
}

fn write(path: &str, text: &str, mode: u32) -> io::Result<()> {
    let mut file = fs::OpenOptions::new().write(true).create_new(true).mode(mode).open(path)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()
}
