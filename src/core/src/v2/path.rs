//! Helpers and limits for paths in the v2 store, and its top-level directories for the cluster, clients' keys, and
//! users. Paths are normalized as Go's `path` package does it for etcd.

/// The directory of the clients' keys: `/v2/keys/a` is `/1/a`.
pub const KEYS: &str = "/1";

/// The v2 store's directory for the users and roles of the v2 API.
pub const AUTH: &str = "/2";

/// The directory in which etcd keeps the cluster's members and version.
pub(super) const CLUSTER: &str = "/0";

/// The maximum length in bytes of the path in a v2 put, post or watch.
pub(super) const PATH_BYTES_MAX: usize = 64 << 10;

/// The maximum nesting depth of a v2 key, in path elements.
pub const DEPTH_MAX: usize = 256;

/// Normalizes `path` to an absolute path without empty elements, `.` and `..`, like Go's `path.Join("/", path)`.
pub fn clean(path: &str) -> String {
    let mut elements = Vec::new();
    for element in path.split('/') {
        match element {
            "" | "." => {}
            ".." => {
                elements.pop();
            }
            name => elements.push(name),
        }
    }
    format!("/{}", elements.join("/"))
}

/// Returns the paths of the directories above a normalized `path`, outermost first and excluding the root `/`.
pub(super) fn ancestors(path: &str) -> impl Iterator<Item = &str> {
    path.match_indices('/').skip(1).map(|(slash, _)| &path[..slash])
}

/// Returns the last element of `path`.
pub(super) fn name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

/// Returns whether the node's name begins with `_`, which hides it from directory listings.
pub(super) fn is_hidden(path: &str) -> bool {
    name(path).starts_with('_')
}

/// Whether `path` is `dir` or below it.
pub(super) fn is_within(path: &str, dir: &str) -> bool {
    path.strip_prefix(dir).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}
