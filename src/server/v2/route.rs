//! Maps URL paths to the v2 API's routes, and defines for each route the allowed HTTP methods and whether it requires
//! root. The v2 request dispatcher applies these rules before it calls a handler.

use hyper::Method;

use crate::v2;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Route {
    /// A path under `/v2/keys`, with the normalized key. The key ends with a slash if the request's path does, and is
    /// empty for `/v2/keys` itself.
    Keys(String),
    /// A path under `/v2/members`, with the remainder of the path: a member id, `leader`, or empty.
    Members(String),
    Machines,
    SelfStats,
    LeaderStats,
    StoreStats,
    AuthEnable,
    Users,
    User(String),
    Roles,
    Role(String),
    /// A path with extra segments after a user or role name, such as `/v2/auth/users/a/b`. It gets a 400 response.
    InvalidAuthPath,
}

impl Route {
    /// Returns the route for a percent-decoded URL path, or `None` if there is none. Keys and names are normalized, so
    /// that escaped dots and slashes cannot reach outside the route's directory in the store.
    pub fn of(path: &str) -> Option<Self> {
        if let Some(rest) = below(path, "/v2/keys") {
            let clean = v2::clean(rest);
            let ends_with_slash = rest.ends_with('/') || (clean == "/" && !rest.is_empty());
            let suffix = if ends_with_slash { "/" } else { "" };
            return Some(Self::Keys(format!("{}{suffix}", clean.trim_end_matches('/'))));
        }
        if let Some(rest) = below(path, "/v2/members") {
            return Some(Self::Members(rest.strip_prefix('/').unwrap_or(rest).to_owned()));
        }
        if let Some(rest) = below(path, "/v2/auth/users") {
            return Some(Self::of_records(rest, Self::Users, Self::User));
        }
        if let Some(rest) = below(path, "/v2/auth/roles") {
            return Some(Self::of_records(rest, Self::Roles, Self::Role));
        }
        match path {
            "/v2/machines" => Some(Self::Machines),
            "/v2/stats/self" => Some(Self::SelfStats),
            "/v2/stats/leader" => Some(Self::LeaderStats),
            "/v2/stats/store" => Some(Self::StoreStats),
            "/v2/auth/enable" => Some(Self::AuthEnable),
            _ => None,
        }
    }

    /// Returns the route for the `rest` of a path below the users or roles: `all` if it has no name, and otherwise
    /// `one` with that name.
    fn of_records(rest: &str, all: Self, one: fn(String) -> Self) -> Self {
        match &v2::clean(rest)[1..] {
            "" => all,
            name if name.contains('/') => Self::InvalidAuthPath,
            name => one(name.to_owned()),
        }
    }

    /// Returns the HTTP methods that this route allows, formatted for the `Allow` header, or `None` if it allows all
    /// methods.
    pub fn methods(&self) -> Option<&'static str> {
        match self {
            Self::Keys(_) => Some("HEAD,GET,PUT,POST,DELETE"),
            Self::Members(_) => Some("GET,POST,DELETE,PUT"),
            Self::Machines => Some("GET,HEAD"),
            Self::SelfStats | Self::LeaderStats | Self::StoreStats | Self::Users | Self::Roles => Some("GET"),
            Self::AuthEnable | Self::User(_) | Self::Role(_) => Some("GET,PUT,DELETE"),
            Self::InvalidAuthPath => None,
        }
    }

    /// Returns whether a request to this route with `method` requires the role `root` while v2 authentication is
    /// enabled. Keys never do, because they have their own permission check.
    pub fn needs_root(&self, method: &Method) -> bool {
        match self {
            Self::Users | Self::User(_) | Self::Roles | Self::Role(_) => true,
            Self::Members(_) | Self::AuthEnable => method != Method::GET,
            Self::Keys(_)
            | Self::Machines
            | Self::SelfStats
            | Self::LeaderStats
            | Self::StoreStats
            | Self::InvalidAuthPath => false,
        }
    }

    /// Returns whether responses for this route carry the `X-Etcd-Cluster-Id` header.
    pub fn sends_cluster_id(&self) -> bool {
        !matches!(
            self,
            Self::Machines | Self::SelfStats | Self::LeaderStats | Self::StoreStats | Self::InvalidAuthPath
        )
    }
}

/// Returns the rest of `path` after `directory`, if it is that directory or lies below it.
fn below<'p>(path: &'p str, directory: &str) -> Option<&'p str> {
    let rest = path.strip_prefix(directory)?;
    if rest.is_empty() || rest.starts_with('/') { Some(rest) } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_stays_in_the_directory_of_its_route() {
        for (path, route) in [
            ("/v2/keys", Route::Keys(String::new())),
            ("/v2/keys/", Route::Keys("/".into())),
            ("/v2/keys/a//b/", Route::Keys("/a/b/".into())),
            ("/v2/keys/..", Route::Keys("/".into())),
            ("/v2/keys/../2/users/root", Route::Keys("/2/users/root".into())),
            ("/v2/keys/public/../private", Route::Keys("/private".into())),
            ("/v2/auth/users/..", Route::Users),
            ("/v2/auth/roles/../enabled", Route::Role("enabled".into())),
            ("/v2/auth/users/a/b", Route::InvalidAuthPath),
        ] {
            assert_eq!(Route::of(path), Some(route), "{path}");
        }
    }
}
