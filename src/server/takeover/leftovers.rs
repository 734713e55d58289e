//! Judges the settings that etcd has ignored, and that take effect with a takeover. One that would let more clients or
//! peers in, or lose writes, prevents the takeover. This module does no I/O.

use crate::interchange::Inspection;
use crate::server::settings::{Config, Extensions, unlike_etcd::IgnoredByEtcd};

/// What is wrong with the settings that etcd has ignored.
#[derive(Default)]
pub(super) struct Leftovers {
    pub problems: Vec<String>,
    pub warnings: Vec<String>,
}

/// Judges the settings for a takeover of the etcd member that `inspection` describes.
pub(super) fn check(inspection: &Inspection, config: &Config, extensions: &Extensions) -> Leftovers {
    let mut leftovers = Leftovers::default();
    // No member runs an older etcd than the cluster's version.
    let minor =
        inspection.roster.version().and_then(|version| version.split('.').nth(1)?.parse().ok()).unwrap_or(5);
    for ignored in &extensions.ignored_by_etcd.0 {
        if !ignored.applies_to(minor) {
            continue;
        }
        let setting = &ignored.setting;
        match harm(ignored, config, extensions, inspection.has_auth) {
            Some(effect) => leftovers.problems.push(format!(
                "etcd has ignored {setting}, but Kontiki would obey it, and then {effect}: remove it for the takeover"
            )),
            None => leftovers.warnings.push(format!("etcd has ignored {setting}, and Kontiki obeys it")),
        }
    }
    leftovers
}

/// Returns whether `flag` is not among the settings that etcd has ignored.
fn was_obeyed(extensions: &Extensions, flag: &str) -> bool {
    extensions.ignored_by_etcd.0.iter().all(|ignored| ignored.flag != flag)
}

/// Returns the harm that obeying `ignored` would do, if any. `has_auth` is whether the cluster has authentication on.
fn harm(
    ignored: &IgnoredByEtcd,
    config: &Config,
    extensions: &Extensions,
    has_auth: bool,
) -> Option<&'static str> {
    let demanded_of_clients =
        config.client_tls.client_cert_auth && was_obeyed(extensions, "client-cert-auth");
    let demanded_of_peers =
        config.peer_tls.client_cert_auth && was_obeyed(extensions, "peer-client-cert-auth");
    match ignored.flag {
        "enable-v2" if has_auth => Some("anybody could write through the v2 API without a login"),
        "client-cert-auth" if has_auth => Some("a certificate's common name would log in without a password"),
        // If etcd has demanded no certificates, a CA lets in fewer, and not more.
        "trusted-ca-file" if demanded_of_clients => Some("that CA's clients would get in"),
        "peer-trusted-ca-file" if demanded_of_peers => Some("that CA's certificates would pass as peers"),
        flag if flag.ends_with("peer-skip-client-san-verification") => {
            Some("a peer's certificate would work from any address")
        }
        // etcd obeys the following at the top level, so these are inside a TLS section.
        flag if flag.starts_with("listen-") => Some("the member would listen at other addresses"),
        "cors" | "host-whitelist" => Some("other web pages could reach the member"),
        "auth-token" => Some("other tokens would be valid"),
        "enable-pprof" => Some("anybody could read the member's profiles"),
        "force-new-cluster" | "unsafe-no-fsync" => Some("acknowledged writes could be lost"),
        _ => None,
    }
}
