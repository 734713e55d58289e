//! Knows which of the server's settings etcd ignores in a configuration file or the environment. On the command line
//! etcd refuses what it does not know, so a flag is never a leftover.

use crate::{
    cli::{
        flags::{Flag, Value},
        server_flags::Settings,
    },
    go,
    server::settings::unlike_etcd::{IgnoredByEtcd, WhyIgnored},
};

/// Kontiki's own flags, other than those that begin with `backup-`, and `take-over-etcd` itself.
const OWN: [&str; 9] = [
    "auto-repair",
    "enable-console",
    "enable-relay",
    "leader-priority",
    "memory-budget-bytes",
    "metrics-prefixes",
    "reported-version",
    "scrub-bytes-per-second",
    "snap-db-interval",
];

/// Returns why etcd ignores the setting for `flag` at its usual place, or `None` if etcd 3.7 obeys it.
pub(in crate::cli) fn why_ignored(flag: &str) -> Option<WhyIgnored> {
    if flag.starts_with("backup-") || OWN.contains(&flag) {
        Some(WhyIgnored::KontikisOwn)
    } else if flag.starts_with("proxy") || matches!(flag, "enable-v2" | "experimental-enable-v2v3") {
        Some(WhyIgnored::RemovedIn(6))
    } else if flag.starts_with("experimental-") {
        Some(WhyIgnored::RemovedIn(7))
    } else {
        None
    }
}

/// Records that `setting` has given `flag` the value `text`, which etcd would ignore for the reason `why`. The default
/// value changes nothing, and is not recorded.
pub(in crate::cli) fn note(
    settings: &mut Settings,
    flag: &Flag<Settings>,
    setting: &str,
    text: &str,
    why: WhyIgnored,
) {
    let is_default = if flag.value.is_bool() {
        go::parse_bool(text) == go::parse_bool(flag.default_text())
    } else {
        text == flag.default
    };
    let has_effect = !matches!(flag.value, Value::Ignored(_));
    if has_effect && !is_default {
        let ignored = IgnoredByEtcd { flag: flag.name, setting: setting.to_owned(), why };
        settings.extensions.ignored_by_etcd.0.push(ignored);
    }
}

/// Returns the warning about `ignored`. Kontiki's own settings get one only at a takeover.
pub(super) fn warning(ignored: &IgnoredByEtcd) -> Option<String> {
    let setting = &ignored.setting;
    match ignored.why {
        WhyIgnored::Misplaced => Some(format!(
            "this server obeys {setting}, although etcd ignores it at that place in a configuration file"
        )),
        WhyIgnored::RemovedIn(minor) => {
            Some(format!("this server obeys {setting}, although etcd ignores it since 3.{minor}"))
        }
        WhyIgnored::KontikisOwn => None,
    }
}
