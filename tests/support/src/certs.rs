//! Generates a temporary certificate authority, certificates and revocation lists for the TLS tests, and the
//! command-line flags that refer to them.

use std::fs;

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DnType, IsCa, Issuer, KeyIdMethod,
    KeyPair, KeyUsagePurpose, RevokedCertParams, SerialNumber, date_time_ymd,
};
use tempfile::TempDir;

/// A certificate authority for a test, with a temporary directory that holds its certificate and the files that it
/// issues.
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    folder: TempDir,
}

impl Default for Authority {
    fn default() -> Self {
        Self::new()
    }
}

impl Authority {
    /// Creates a self-signed CA, and writes its certificate to `ca.pem` in a new temporary directory.
    pub fn new() -> Self {
        let folder = tempfile::tempdir().expect("a folder");
        let mut params = named("the CA", &[]);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let key = KeyPair::generate().expect("a key");
        let certificate = params.self_signed(&key).expect("a certificate");
        fs::write(folder.path().join("ca.pem"), certificate.pem()).expect("a file");
        Self { issuer: Issuer::new(params, key), folder }
    }

    /// Issues a certificate for `hosts` with the common name `name`, and writes `NAME.pem` and `NAME.key` to the CA's
    /// directory.
    pub fn issue(&self, name: &str, hosts: &[&str]) {
        self.issue_as(name, named(name, hosts));
    }

    /// Issues a certificate with the given parameters, and writes `NAME.pem` and `NAME.key` to the CA's directory.
    pub fn issue_as(&self, name: &str, params: CertificateParams) {
        let key = KeyPair::generate().expect("a key");
        let certificate = params.signed_by(&key, &self.issuer).expect("a certificate");
        fs::write(self.folder.path().join(format!("{name}.key")), key.serialize_pem()).expect("a file");
        fs::write(self.folder.path().join(format!("{name}.pem")), certificate.pem()).expect("a file");
    }

    /// Writes `revoked.crl` to the CA's directory: a DER certificate revocation list with the given serial numbers.
    pub fn revoke(&self, serials: &[u64]) {
        let revoked = |serial: &u64| RevokedCertParams {
            serial_number: SerialNumber::from(*serial),
            revocation_time: date_time_ymd(2020, 1, 1),
            reason_code: None,
            invalidity_date: None,
        };
        let list = CertificateRevocationListParams {
            this_update: date_time_ymd(2020, 1, 1),
            next_update: date_time_ymd(2021, 1, 1),
            crl_number: SerialNumber::from(1_u64),
            issuing_distribution_point: None,
            revoked_certs: serials.iter().map(revoked).collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        let list = list.signed_by(&self.issuer).expect("a list");
        fs::write(self.folder.path().join("revoked.crl"), list.der().as_ref()).expect("a file");
    }

    /// Returns the path of the file `name` in the CA's directory.
    pub fn file(&self, name: &str) -> String {
        self.folder.path().join(name).display().to_string()
    }

    /// Returns the argument `--FLAG=PATH`, where the path is that of the file `name` in the CA's directory.
    pub fn flag(&self, flag: &str, name: &str) -> String {
        format!("--{flag}={}", self.file(name))
    }

    /// The flags of a server that presents the certificate `name` and trusts this CA. `prefix` is `""` or `"peer-"`.
    pub fn server(&self, prefix: &str, name: &str) -> Vec<String> {
        vec![
            self.flag(&format!("{prefix}cert-file"), &format!("{name}.pem")),
            self.flag(&format!("{prefix}key-file"), &format!("{name}.key")),
            self.flag(&format!("{prefix}trusted-ca-file"), "ca.pem"),
        ]
    }

    /// Returns the `etcdctl` flags of a client that trusts this CA and presents the certificate `name`, or no
    /// certificate if `name` is empty.
    pub fn client(&self, name: &str) -> Vec<String> {
        let trusted = self.flag("cacert", "ca.pem");
        if name.is_empty() {
            return vec![trusted];
        }
        vec![trusted, self.flag("cert", &format!("{name}.pem")), self.flag("key", &format!("{name}.key"))]
    }
}

/// Returns certificate parameters with the common name `name`, and `hosts` as the subject alternative names.
pub fn named(name: &str, hosts: &[&str]) -> CertificateParams {
    let hosts: Vec<String> = hosts.iter().map(|host| (*host).to_owned()).collect();
    let mut params = CertificateParams::new(hosts).expect("names of hosts");
    params.distinguished_name.push(DnType::CommonName, name);
    params
}
