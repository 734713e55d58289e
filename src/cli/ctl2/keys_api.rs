//! Builds requests to `/v2/keys` and decodes their responses, for the commands that use the v2 key-value API.

use hyper::{Method, StatusCode};
use serde::Deserialize;
use serde_json::value::RawValue;

use super::client::{Error, Request, Response, decode};
use crate::{
    cli::words,
    v2::{Action, DEPTH_MAX, Node},
};

/// Builds a request to `/v2/keys/<key>` with the query parameters `query`.
pub fn request(
    method: Method,
    key: &str,
    query: impl IntoIterator<Item = (&'static str, String)>,
) -> Request {
    let slash = if key.is_empty() || key.starts_with('/') { "" } else { "/" };
    let query = query.into_iter().map(|(name, value)| (name, words::bytes(&value))).collect();
    Request { query, ..Request::new(method, format!("/v2/keys{slash}{key}")) }
}

/// A decoded, successful response of the v2 keys API.
#[derive(Debug)]
pub struct Reply {
    pub action: Action,
    pub node: Node,
    pub prev_node: Option<Node>,
    /// The current index of the v2 store, from the `X-Etcd-Index` header; 0 if the header is missing.
    pub index: u64,
}

impl Reply {
    /// Decodes a response of the v2 keys API. An error response is returned as `Error::Store`.
    pub fn of(response: &Response) -> Result<Self, Error> {
        #[derive(Deserialize)]
        #[serde(rename_all = "camelCase")]
        struct Event<'a> {
            action: Action,
            #[serde(borrow)]
            node: &'a RawValue,
            prev_node: Option<Node>,
        }
        if !matches!(response.status(), StatusCode::OK | StatusCode::CREATED) {
            return Err(Error::Store(decode(response)?));
        }
        if response.body().is_empty() {
            return Err(Error::EmptyBody);
        }
        let Event { action, node, prev_node } =
            serde_json::from_slice(response.body()).map_err(|_| Error::InvalidJson)?;
        let index = response.headers().get("x-etcd-index").and_then(|text| text.to_str().ok()?.parse().ok());
        Ok(Self { action, node: decode_tree(node, 0)?, prev_node, index: index.unwrap_or(0) })
    }
}

/// Decodes a v2 node and its descendants one level at a time, because serde_json's recursion limit allows only 63
/// nested directories in one call.
fn decode_tree(json: &RawValue, depth: usize) -> Result<Node, Error> {
    #[derive(Deserialize)]
    struct Level<'a> {
        #[serde(borrow, default)]
        nodes: Vec<&'a RawValue>,
        #[serde(flatten)]
        node: Node,
    }
    if depth > DEPTH_MAX {
        return Err(Error::Refused(format!(
            "the directory is more than {DEPTH_MAX} levels deep: list its parts"
        )));
    }
    let Level { nodes, mut node } = serde_json::from_str(json.get()).map_err(|_| Error::InvalidJson)?;
    node.nodes = nodes.into_iter().map(|child| decode_tree(child, depth + 1)).collect::<Result<_, _>>()?;
    Ok(node)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_deepest_directory_can_be_listed() {
        let listing = |depth: usize| {
            let open = r#"{"dir":true,"nodes":["#.repeat(depth);
            let close = "]}".repeat(depth);
            let json = format!(r#"{{"action":"get","node":{open}{{"key":"/k","ttl":5}}{close}}}"#);
            Reply::of(&Response::new(json.into()))
        };
        let root = listing(DEPTH_MAX).unwrap().node;
        let deepest = std::iter::successors(Some(&root), |node| node.nodes.first()).last().unwrap();
        assert_eq!((deepest.key.as_str(), deepest.ttl), ("/k", 5));
        assert!(matches!(listing(DEPTH_MAX + 1), Err(Error::Refused(_))));
    }
}
