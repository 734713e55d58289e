//! Discovers the endpoints for `ctl --discovery-srv` from DNS SRV records. Both the v2 and the v3 commands use it.

use crate::server::discovery::srv;

/// Returns the client URLs from the SRV records of `domain` in order of preference, or an empty list if `domain` is
/// empty. Unless `insecure` is set, URLs without TLS are skipped with a warning.
pub async fn discover(domain: &str, suffix: &str, insecure: bool) -> Result<Vec<String>, String> {
    if domain.is_empty() {
        return Ok(Vec::new());
    }
    let mut endpoints = Vec::new();
    for discovered in srv::endpoints(domain, suffix).await? {
        let endpoint = discovered.url();
        if insecure || endpoint.starts_with("https://") {
            endpoints.push(endpoint);
        } else {
            diag!("ignoring discovered insecure endpoint {endpoint:?}");
        }
    }
    Ok(endpoints)
}
