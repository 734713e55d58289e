//! Reads and writes the v2 API's auth state for the handlers. It is kept in the v2 store at the same paths as in etcd:
//! `/2/enabled`, `/2/users/NAME` and `/2/roles/NAME`.

use hyper::StatusCode;

use super::model::{ROOT, Record, Role, User, refused};
use crate::{
    go,
    server::{
        api::{V2Api, V2Error},
        v2::failure::Failure,
    },
    v2::{AUTH, ErrorCode, Method, Node, Request},
};

/// The consistency level of a read of a v2 user or role.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Read {
    /// Reads the state that this member has applied, which may be stale.
    Local,
    /// A linearizable read, used when a subsequent change depends on the result.
    Quorum,
}

#[derive(Clone, Copy)]
pub struct Records<'a>(pub &'a dyn V2Api);

fn path<T: Record>(name: &str) -> String {
    format!("{AUTH}/{}/{name}", T::DIRECTORY)
}

fn enabled_path() -> String {
    format!("{AUTH}/enabled")
}

fn put(path: String, value: String, exists: bool) -> Request {
    let mut request = Request::new(Method::Put, path);
    request.value = value;
    request.prev_exist = Some(exists);
    request
}

pub fn missing<T: Record>(name: &str) -> Failure {
    refused(StatusCode::NOT_FOUND, format!("{} {name} does not exist.", T::KIND))
}

impl Records<'_> {
    /// Executes `request` on the v2 store, and returns the node of the resulting event. Returns `None` instead of an
    /// error if the request fails with the code `expected`.
    async fn attempt(self, request: Request, expected: ErrorCode) -> Result<Option<Node>, Failure> {
        match self.0.request(request).await {
            Ok(event) => Ok(event.node),
            Err(V2Error::Store(error)) if error.code == expected => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    async fn node(self, path: String, read: Read) -> Result<Option<Node>, Failure> {
        let mut request = Request::new(Method::Get, path);
        request.quorum = read == Read::Quorum;
        self.attempt(request, ErrorCode::KEY_NOT_FOUND).await
    }

    /// Returns whether v2 authentication is enabled. If the setting cannot be read, the error fails the request rather
    /// than letting it through.
    pub async fn enabled(self) -> Result<bool, Failure> {
        let node = self.node(enabled_path(), Read::Local).await?;
        Ok(node.is_some_and(|node| node.value.as_deref() == Some("true")))
    }

    pub async fn set_enabled(self, enabled: bool) -> Result<(), Failure> {
        self.create_directories().await?;
        self.0.request(put(enabled_path(), enabled.to_string(), true)).await?;
        Ok(())
    }

    /// Creates the auth directories in the v2 store, unless `/2/enabled` exists. That key is created last, so its
    /// presence shows that the setup is complete.
    async fn create_directories(self) -> Result<(), Failure> {
        if self.node(enabled_path(), Read::Local).await?.is_some() {
            return Ok(());
        }
        for directory in [AUTH.to_owned(), path::<User>(""), path::<Role>("")] {
            let mut request = put(directory, String::new(), false);
            request.dir = true;
            self.attempt(request, ErrorCode::NODE_EXIST).await?;
        }
        let request = put(enabled_path(), false.to_string(), false);
        self.attempt(request, ErrorCode::NODE_EXIST).await?;
        Ok(())
    }

    async fn get<T: Record>(self, name: &str, read: Read) -> Result<Option<T>, Failure> {
        // A name from credentials or from a user's role list is unvalidated, and must not escape the directory.
        if matches!(name, "" | "." | "..") || name.contains('/') {
            return Ok(None);
        }
        let Some(node) = self.node(path::<T>(name), read).await? else { return Ok(None) };
        match T::parse(node.value.unwrap_or_default().as_bytes()) {
            Some(record) => Ok(Some(record)),
            None => Err(Failure::Internal(format!("invalid JSON in the v2 store at {:?}", node.key))),
        }
    }

    pub async fn user(self, name: &str, read: Read) -> Result<Option<User>, Failure> {
        Ok(self.get(name, read).await?.map(User::with_implied_role))
    }

    /// Returns the v2 role `name`, or `None` if it does not exist. The role `root` is built in rather than stored.
    pub async fn role(self, name: &str, read: Read) -> Result<Option<Role>, Failure> {
        if name == ROOT { Ok(Some(Role::unrestricted(ROOT))) } else { self.get(name, read).await }
    }

    /// Returns the v2 roles with the given `names`, skipping any that do not exist.
    pub async fn roles(self, names: &[String]) -> Result<Vec<Role>, Failure> {
        let mut roles = Vec::new();
        for name in names {
            roles.extend(self.role(name, Read::Local).await?);
        }
        Ok(roles)
    }

    /// Returns the sorted names of all stored users or roles. As in any v2 directory, names that begin with `_` are
    /// hidden.
    pub async fn names<T: Record>(self) -> Result<Vec<String>, Failure> {
        let nodes = self.node(path::<T>(""), Read::Local).await?.unwrap_or_default().nodes;
        let mut names: Vec<_> =
            nodes.iter().filter_map(|node| node.key.rsplit('/').next()).map(str::to_owned).collect();
        names.sort();
        Ok(names)
    }

    pub async fn create<T: Record + Sync>(self, record: &T) -> Result<(), Failure> {
        self.create_directories().await?;
        let request = put(path::<T>(record.name()), go::json(record), false);
        match self.attempt(request, ErrorCode::NODE_EXIST).await? {
            Some(_) => Ok(()),
            None => {
                Err(refused(StatusCode::CONFLICT, format!("{} {} already exists.", T::KIND, record.name())))
            }
        }
    }

    pub async fn update<T: Record + Sync>(self, record: &T) -> Result<(), Failure> {
        let request = put(path::<T>(record.name()), go::json(record), true);
        match self.attempt(request, ErrorCode::KEY_NOT_FOUND).await? {
            Some(_) => Ok(()),
            None => Err(missing::<T>(record.name())),
        }
    }

    /// Deletes the v2 user or role `name`, and returns whether it existed.
    pub async fn delete<T: Record>(self, name: &str) -> Result<bool, Failure> {
        self.create_directories().await?;
        let request = Request::new(Method::Delete, path::<T>(name));
        Ok(self.attempt(request, ErrorCode::KEY_NOT_FOUND).await?.is_some())
    }
}
