//! Parses URL query strings for the HTTP endpoints, such as `/health` and `/debug/pprof/`.

/// Returns the percent-decoded values of every parameter called `name` in the URL query `query`.
pub(super) fn query_values(query: Option<&str>, name: &str) -> Vec<String> {
    let pairs = form_urlencoded::parse(query.unwrap_or_default().as_bytes());
    pairs.filter(|(key, _)| key == name).map(|(_, value)| value.into_owned()).collect()
}
