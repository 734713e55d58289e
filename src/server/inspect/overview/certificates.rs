//! Keeps the description of a member's certificates current, for its report and its metrics.

use std::sync::Arc;

use xxhash_rust::xxh3::Xxh3;

use super::problems::{warning_begins, warns_of_client, warns_of_other_authority};
use crate::{
    server::{
        metrics::ProblemMetrics,
        net::{LoadedCertificates, Tls, Validity},
    },
    sync::{Mutex, lock},
    wire::kontikipb::{CertificateState, MemberReport, TrustedAuthorities},
};

/// The maximum number of clients' certificates, and of other CAs, in a report.
const LISTED_MAX: usize = 16;

/// The TLS files of the client port or of the peer port.
struct Port {
    tls: Arc<Tls>,
    /// The start of the names of the port's flags: `--` or `--peer-`.
    prefix: &'static str,
    loaded: Mutex<LoadedCertificates>,
}

/// The certificates that one port has loaded.
struct PortCertificates {
    essential: Vec<CertificateState>,
    /// The trusted CAs that are not among the essential certificates.
    other_authorities: Vec<CertificateState>,
}

impl Port {
    /// Returns the full name of this port's flag `name`, such as `--peer-cert-file` for `cert-file`.
    fn flag(&self, name: &str) -> String {
        format!("{}{name}", self.prefix)
    }

    fn certificates(&self) -> PortCertificates {
        let loaded = lock(&self.loaded);
        let essential =
            loaded.essential.iter().map(|(name, validity)| state(self.flag(name), validity)).collect();
        let other_authorities = loaded
            .other_authorities
            .iter()
            .map(|validity| state(self.flag("trusted-ca-file"), validity))
            .collect();
        PortCertificates { essential, other_authorities }
    }

    /// Returns what the members compare of their CA files, or `None` if the port has none.
    fn trusted(&self) -> Option<TrustedAuthorities> {
        let loaded = lock(&self.loaded);
        if loaded.trusted_keys.is_empty() {
            return None;
        }
        let mut digest = Xxh3::new();
        for key in &loaded.trusted_keys {
            digest.update(key);
        }
        let flag = self.flag("trusted-ca-file");
        Some(TrustedAuthorities { flag, count: loaded.trusted_keys.len() as u64, digest: digest.digest() })
    }
}

fn state(flag: String, validity: &Validity) -> CertificateState {
    let Validity { subject, not_before, not_after } = validity.clone();
    CertificateState { flag, subject, not_before, not_after }
}

/// Returns the [`LISTED_MAX`] of `certificates` whose warnings have begun first.
fn most_urgent(mut certificates: Vec<CertificateState>) -> Vec<CertificateState> {
    certificates.sort_by_key(|certificate| warning_begins(certificate.not_before, certificate.not_after));
    certificates.truncate(LISTED_MAX);
    certificates
}

/// The certificates of a member's two ports.
pub(super) struct Certificates {
    clients: Port,
    peers: Port,
    gauges: ProblemMetrics,
}

impl Certificates {
    pub fn new(client_tls: Arc<Tls>, peer_tls: Arc<Tls>, gauges: ProblemMetrics) -> Self {
        Self {
            clients: Port { tls: client_tls, prefix: "--", loaded: Mutex::default() },
            peers: Port { tls: peer_tls, prefix: "--peer-", loaded: Mutex::default() },
            gauges,
        }
    }

    /// Loads the TLS files that have changed.
    pub async fn refresh(&self) {
        tokio::join!(self.refresh_port(&self.clients), self.refresh_port(&self.peers));
    }

    async fn refresh_port(&self, port: &Port) {
        let known_version = lock(&port.loaded).version;
        if let Some(loaded) = port.tls.certificates_unless(known_version).await {
            *lock(&port.loaded) = loaded;
            self.update_gauge();
        }
    }

    /// Sets the gauge of expiry times. A subject may be a user's name, so the certificates of a file are numbered.
    fn update_gauge(&self) {
        let gauge = &self.gauges.certificate_expiry;
        gauge.reset();
        for port in [&self.clients, &self.peers] {
            let PortCertificates { essential, other_authorities } = port.certificates();
            for certificate in &essential {
                gauge.with_label_values(&[certificate.flag.as_str(), "0"]).set(certificate.not_after);
            }
            for (certificate, number) in other_authorities.iter().zip(1..) {
                gauge.with_label_values(&[&certificate.flag, &number.to_string()]).set(certificate.not_after);
            }
        }
    }

    /// Returns the version of the TLS files of the peer port.
    pub fn peer_tls_version(&self) -> u64 {
        lock(&self.peers.loaded).version
    }

    /// Fills in the certificates of `report`. `now` is in Unix seconds.
    pub fn add_to(&self, report: &mut MemberReport, now: i64) {
        let mut other_authorities = Vec::new();
        for port in [&self.clients, &self.peers] {
            let certificates = port.certificates();
            report.certificates.extend(certificates.essential);
            other_authorities.extend(certificates.other_authorities);
            report.trusted_authorities.extend(port.trusted());
            report.tls_file_errors.extend(port.tls.file_errors().iter().map(ToString::to_string));
        }
        other_authorities.retain(|ca| warns_of_other_authority(ca.not_before, ca.not_after, now));
        report.other_authorities = most_urgent(other_authorities);

        let clients = self.clients.tls.client_certificates(|validity, presented_at| {
            warns_of_client(validity.not_before, validity.not_after, presented_at, now)
        });
        let client_certificates = clients.iter().map(|validity| state(String::new(), validity)).collect();
        report.client_certificates = most_urgent(client_certificates);
        report.peer_tls_version = self.peer_tls_version();
    }
}
