//! Discovers the endpoints for `ctl --discovery-srv` from DNS SRV records. Both the v2 and the v3 commands use it.

use crate::server::discovery::srv;

/// Returns the client URLs from the SRV records of `domain` in order of preference, or an empty list if `domain` is
/// empty. Unless `insecure` is set, URLs without TLS are skipped with a warning.
pub async fn discover(domain: &str, suffix: &str, insecure: bool) -> Result<Vec<String>, String> {
    if domain.is_empty() {
        return Ok(Vec::new());
    }
    let mut endpoints: Vec<String> =
        srv::endpoints(domain, suffix).await?.iter().map(srv::Endpoint::url).collect();
    endpoints.retain(|endpoint| {
        let accepted = insecure || endpoint.starts_with("https://");
        if !accepted {
            diag!("ignoring discovered insecure endpoint {endpoint:?}");
        }
        accepted
    });
    Ok(endpoints)
}
