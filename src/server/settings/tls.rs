//! The server's TLS options and their validation: certificates, which clients may connect, protocol versions and cipher
//! suites.
//!
//! This module reads no files. `server::net` loads them when the listeners are opened.

use thiserror::Error;

use crate::membership::urls::Url;

/// The certificate files and verification options for one kind of TLS connection, either with clients or with peers. An
/// empty path means that the file is not configured.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsFiles {
    /// The path of the server's certificate, which may be followed in the file by its intermediate certificates.
    pub cert: String,
    /// The path of the private key for `cert`.
    pub key: String,
    /// The path of the certificate to present on outgoing connections. If it is empty, `cert` is used.
    pub client_cert: String,
    /// The path of the private key for `client_cert`.
    pub client_key: String,
    /// The path of the file with the trusted CA certificates. If it is empty, the system's CAs are trusted.
    pub trusted_ca: String,
    /// The path of a certificate revocation list. Certificates on the list are rejected.
    pub crl: String,
    /// Whether clients must present a certificate, whose common name is then used as the user name. Setting
    /// `trusted_ca` also requires a certificate, but does not make its common name the user.
    pub client_cert_auth: bool,
    /// The common names that the other side's certificate may have. An empty list allows all.
    pub allowed_names: Vec<String>,
    /// The host names or IP addresses, for one of which the other side's certificate must be valid. An empty list
    /// allows all.
    pub allowed_hosts: Vec<String>,
    /// Whether to skip the check that a connecting peer's address is among the subject alternative names of its
    /// certificate.
    pub skip_client_san: bool,
    /// Whether the server generates a self-signed certificate if none is configured (`--auto-tls`, `--peer-auto-tls`).
    pub auto: bool,
    /// Whether outgoing connections accept any server certificate without verifying it.
    pub trust_any: bool,
    /// The name for which a server's certificate must be valid on outgoing connections. If it is empty, the dialled
    /// host is used.
    pub server_name: String,
}

impl TlsFiles {
    /// Returns whether a server certificate is configured or generated automatically, so that a listener can use TLS.
    pub fn is_given(&self) -> bool {
        self.auto || !self.cert.is_empty() || !self.key.is_empty()
    }

    /// Returns whether clients must present a certificate, which both `client_cert_auth` and `trusted_ca` imply.
    pub fn requests_certificates(&self) -> bool {
        self.client_cert_auth || !self.trusted_ca.is_empty()
    }

    /// Checks that each certificate has a key, and that `allowed_names` and `allowed_hosts` are not both set.
    pub fn check(&self) -> Result<(), TlsError> {
        self.check_key_pairs()?;
        let Self { allowed_names, allowed_hosts, .. } = self;
        if !allowed_names.is_empty() && !allowed_hosts.is_empty() {
            return Err(TlsError::NamesAndHosts {
                names: go_list(allowed_names),
                hosts: go_list(allowed_hosts),
            });
        }
        Ok(())
    }

    /// Checks that each certificate is given together with its key.
    fn check_key_pairs(&self) -> Result<(), TlsError> {
        let Self { cert, key, client_cert, client_key, .. } = self;
        if cert.is_empty() != key.is_empty() {
            return Err(TlsError::Pair { key: key.clone(), cert: cert.clone() });
        }
        if client_cert.is_empty() != client_key.is_empty() {
            return Err(TlsError::ClientPair { key: client_key.clone(), cert: client_cert.clone() });
        }
        Ok(())
    }
}

/// Formats a list of strings as in etcd's error messages: `["a" "b"]`.
fn go_list(words: &[String]) -> String {
    let quoted: Vec<String> = words.iter().map(|word| format!("{word:?}")).collect();
    format!("[{}]", quoted.join(" "))
}

/// The TLS protocol versions that Kontiki supports. Versions before 1.2 are not supported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[allow(missing_docs)]
pub enum TlsVersion {
    V12,
    V13,
}

/// The TLS options that apply to both client and peer connections: versions, cipher suites, and the validity of
/// self-signed certificates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsRules {
    /// The allowed TLS 1.2 cipher suites, by their names in Go (`--cipher-suites`). An empty list allows all. The
    /// suites of TLS 1.3 are not configurable.
    pub cipher_suites: Vec<String>,
    /// The minimum TLS version, `TLS1.2` or `TLS1.3`. Empty means TLS 1.2.
    pub min_version: String,
    /// The maximum TLS version, `TLS1.2` or `TLS1.3`. Empty means TLS 1.3.
    pub max_version: String,
    /// The validity in years of the self-signed certificates that the server generates.
    pub self_signed_years: u64,
}

impl Default for TlsRules {
    fn default() -> Self {
        Self {
            cipher_suites: Vec::new(),
            min_version: "TLS1.2".into(),
            max_version: String::new(),
            self_signed_years: 1,
        }
    }
}

/// The cipher suites that etcd accepts, with Go's names and in Go's order. The flag says whether rustls supports the
/// suite.
const SUITES: [(&str, bool); 25] = [
    ("TLS_AES_128_GCM_SHA256", true),
    ("TLS_AES_256_GCM_SHA384", true),
    ("TLS_CHACHA20_POLY1305_SHA256", true),
    ("TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA", false),
    ("TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA", false),
    ("TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA", false),
    ("TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA", false),
    ("TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256", true),
    ("TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384", true),
    ("TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256", true),
    ("TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384", true),
    ("TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256", true),
    ("TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256", true),
    ("TLS_RSA_WITH_RC4_128_SHA", false),
    ("TLS_RSA_WITH_3DES_EDE_CBC_SHA", false),
    ("TLS_RSA_WITH_AES_128_CBC_SHA", false),
    ("TLS_RSA_WITH_AES_256_CBC_SHA", false),
    ("TLS_RSA_WITH_AES_128_CBC_SHA256", false),
    ("TLS_RSA_WITH_AES_128_GCM_SHA256", false),
    ("TLS_RSA_WITH_AES_256_GCM_SHA384", false),
    ("TLS_ECDHE_ECDSA_WITH_RC4_128_SHA", false),
    ("TLS_ECDHE_RSA_WITH_RC4_128_SHA", false),
    ("TLS_ECDHE_RSA_WITH_3DES_EDE_CBC_SHA", false),
    ("TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256", false),
    ("TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256", false),
];

/// Go's legacy names of the two ChaCha20-Poly1305 cipher suites, which lack the suffix `_SHA256`.
const OLD_NAMES: [&str; 2] =
    ["TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305", "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305"];

/// Returns the canonical name of the cipher suite `name`, or `None` if rustls does not support it.
fn known_suite(name: &str) -> Option<String> {
    let full = if OLD_NAMES.contains(&name) { format!("{name}_SHA256") } else { name.to_owned() };
    if SUITES.contains(&(full.as_str(), true)) { Some(full) } else { None }
}

/// Returns whether etcd knows the cipher suite `name`.
fn is_etcd_suite(name: &str) -> bool {
    OLD_NAMES.contains(&name) || SUITES.iter().any(|(suite, _)| *suite == name)
}

fn parse_version(text: &str, default: TlsVersion) -> Result<TlsVersion, TlsError> {
    match text {
        "" => Ok(default),
        "TLS1.2" => Ok(TlsVersion::V12),
        "TLS1.3" => Ok(TlsVersion::V13),
        other => Err(TlsError::Version(other.into())),
    }
}

impl TlsRules {
    /// Parses the allowed TLS versions into `(minimum, maximum)`. Fails if one is unknown, or if the minimum is above
    /// the maximum.
    pub fn versions(&self) -> Result<(TlsVersion, TlsVersion), TlsError> {
        let min = parse_version(&self.min_version, TlsVersion::V12)?;
        let max = parse_version(&self.max_version, TlsVersion::V13)?;
        if min > max {
            return Err(TlsError::VersionOrder(self.min_version.clone(), self.max_version.clone()));
        }
        Ok((min, max))
    }

    /// Returns the canonical names of the configured cipher suites that rustls supports.
    pub fn known_suites(&self) -> Vec<String> {
        self.cipher_suites.iter().filter_map(|name| known_suite(name)).collect()
    }

    /// Returns the configured cipher suites that rustls does not support, and that are therefore ignored.
    fn dropped_suites(&self) -> impl Iterator<Item = &str> {
        self.cipher_suites.iter().map(String::as_str).filter(|name| known_suite(name).is_none())
    }

    /// Validates the TLS versions and cipher suites. If suites are configured, at least one must be a TLS 1.2 suite
    /// that rustls supports.
    pub fn check(&self) -> Result<(), TlsError> {
        self.check_as_etcd()?;
        // Only the names of TLS 1.2 suites contain `_WITH_`.
        let has_usable_suite = self.known_suites().iter().any(|name| name.contains("_WITH_"));
        if !self.cipher_suites.is_empty() && !has_usable_suite {
            return Err(TlsError::NoSuite(self.cipher_suites.join(",")));
        }
        Ok(())
    }

    /// Checks that etcd would accept these TLS versions and cipher suites, regardless of whether Kontiki supports the
    /// suites.
    fn check_as_etcd(&self) -> Result<(), TlsError> {
        let (min, _) = self.versions()?;
        if min == TlsVersion::V13 && !self.cipher_suites.is_empty() {
            return Err(TlsError::SuitesOf13);
        }
        if let Some(unknown) = self.cipher_suites.iter().find(|name| !is_etcd_suite(name)) {
            return Err(TlsError::Suite(unknown.clone()));
        }
        Ok(())
    }
}

/// The reason why the TLS options are invalid. The messages match etcd's where it has the same check.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[allow(missing_docs)]
pub enum TlsError {
    #[error("KeyFile and CertFile must both be present[key: {key}, cert: {cert}]")]
    Pair { key: String, cert: String },
    #[error(
        "ClientKeyFile and ClientCertFile must both be present or both absent: key: {key}, cert: {cert}]"
    )]
    ClientPair { key: String, cert: String },
    #[error("AllowedCNs and AllowedHostnames are mutually exclusive (cns={names}, hostnames={hosts})")]
    NamesAndHosts { names: String, hosts: String },
    #[error("cannot listen on TLS for {0}: KeyFile and CertFile are not presented")]
    PeerCertificate(String),
    #[error("TLS key/cert (--cert-file, --key-file) must be provided for client url {0} with HTTPS scheme")]
    ClientCertificate(Url),
    #[error("client TLS key/cert (--cert-file, --key-file) must be provided for metrics secure url")]
    MetricsCertificate,
    #[error("unexpected TLS version {0:?} (must be one of: TLS1.2, TLS1.3)")]
    Version(String),
    #[error("min version ({0}) is greater than max version ({1})")]
    VersionOrder(String, String),
    #[error("cipher suites cannot be configured when only TLS1.3 is enabled")]
    SuitesOf13,
    #[error("unexpected TLS cipher suite {0:?}")]
    Suite(String),
    #[error("none of --cipher-suites={0} is supported; use ECDHE with AES-GCM or ChaCha20-Poly1305")]
    NoSuite(String),
    #[error("selfSignedCertValidity is invalid,it should be greater than 0")]
    Validity,
}

/// The parts of a `Config` that the validation of TLS needs: the TLS options and the listen URLs.
pub(super) struct TlsConfig<'a> {
    pub(super) client_tls: &'a TlsFiles,
    pub(super) peer_tls: &'a TlsFiles,
    pub(super) tls: &'a TlsRules,
    pub(super) listen_peer: &'a [Url],
    pub(super) listen_client: &'a [Url],
    pub(super) listen_client_http: &'a [Url],
    pub(super) listen_metrics: &'a [Url],
}

/// Validates the TLS options, and checks that every listen URL with a TLS scheme has a certificate.
pub(super) fn check(config: &TlsConfig<'_>) -> Result<(), TlsError> {
    let TlsConfig { client_tls, peer_tls, tls, .. } = config;
    // As in etcd, options that only a listener with a certificate would use don't stop a member without one.
    if client_tls.is_given() || peer_tls.is_given() {
        tls.check()?;
    } else {
        tls.check_as_etcd()?;
    }
    if (client_tls.auto || peer_tls.auto) && tls.self_signed_years == 0 {
        return Err(TlsError::Validity);
    }
    // The key pairs are checked even without a TLS listener, because outgoing peer connections use them, too.
    if peer_tls.is_given() {
        peer_tls.check()?;
    } else {
        peer_tls.check_key_pairs()?;
    }

    if let Some(url) = first_tls_url(config.listen_peer)
        && !peer_tls.is_given()
    {
        return Err(TlsError::PeerCertificate(url.address().into()));
    }

    let client_url = first_tls_url(config.listen_client).or_else(|| first_tls_url(config.listen_client_http));
    if client_url.is_none() && first_tls_url(config.listen_metrics).is_none() {
        return Ok(());
    }
    client_tls.check()?;
    if client_tls.is_given() {
        return Ok(());
    }
    match client_url {
        Some(url) => Err(TlsError::ClientCertificate(url.clone())),
        None => Err(TlsError::MetricsCertificate),
    }
}

fn first_tls_url(urls: &[Url]) -> Option<&Url> {
    urls.iter().find(|url| url.scheme().is_tls())
}

/// Returns the warnings to log at startup about TLS options that have no effect.
pub(super) fn warnings(config: &TlsConfig<'_>) -> Vec<String> {
    let mut warnings = Vec::new();
    let sides = [
        ("peer", config.peer_tls, [config.listen_peer, &[]]),
        ("client", config.client_tls, [config.listen_client, config.listen_client_http]),
    ];
    for (who, files, urls) in sides {
        for url in urls.into_iter().flatten().filter(|url| !url.scheme().is_tls()) {
            if files.is_given() {
                warnings.push(format!(
                    "scheme is http or unix while key and cert files are present; ignoring key and cert files \
                     ({who} url {url})"
                ));
            }
            if files.client_cert_auth {
                warnings.push(format!(
                    "scheme is http or unix while client cert auth is enabled; connections to this URL need \
                     no certificate ({who} url {url})"
                ));
            }
        }
        if files.auto && !files.cert.is_empty() {
            warnings.push(format!("ignoring {who} auto TLS since certs given"));
        } else if files.auto && files.requests_certificates() {
            warnings.push(format!(
                "{who} auto TLS does not request client certificates, regardless of other flags"
            ));
        }
    }
    let dropped: Vec<&str> = config.tls.dropped_suites().collect();
    if !dropped.is_empty() {
        warnings.push(format!("--cipher-suites: ignoring unsupported cipher suites: {}", dropped.join(",")));
    }
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rules(suites: &str, min: &str, max: &str) -> Result<(), String> {
        let cipher_suites = suites.split(',').filter(|name| !name.is_empty()).map(Into::into).collect();
        let rules = TlsRules {
            cipher_suites,
            min_version: min.into(),
            max_version: max.into(),
            ..TlsRules::default()
        };
        rules.check().map_err(|error| error.to_string())
    }

    #[test]
    fn suites_and_versions_have_gos_names() {
        assert_eq!(rules("", "", ""), Ok(()));
        let old = "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305,TLS_RSA_WITH_AES_128_CBC_SHA";
        assert_eq!(rules(old, "TLS1.2", "TLS1.2"), Ok(()));
        let refused = |suites, min, max, text: &str| {
            let error = rules(suites, min, max).expect_err("it makes no sense");
            assert!(error.contains(text), "{error}");
        };
        refused("TLS_NOPE", "", "", "unexpected TLS cipher suite \"TLS_NOPE\"");
        refused("", "TLS1.1", "", "unexpected TLS version \"TLS1.1\" (must be one of: TLS1.2, TLS1.3)");
        refused("", "TLS1.3", "TLS1.2", "min version (TLS1.3) is greater than max version (TLS1.2)");
        refused("TLS_AES_128_GCM_SHA256", "TLS1.3", "", "cipher suites cannot be configured");
        refused("TLS_RSA_WITH_RC4_128_SHA", "", "", "is supported");
    }
}
